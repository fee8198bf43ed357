//! Logins, and the front end's permission checks.
//!
//! A node may lag behind the cluster, so its users may be out of date. That does no harm if it
//! admits a request that the group authorises again. Before any other decision, the connection
//! waits until the node has *caught up*, as for a linearizable read. One such wait serves all
//! requests that had arrived by then. If no leader answers in time, the node's own users decide.
//!
//! A call that has to wait returns `Poll::Pending`. It is repeated when [`Gate::wait`] is over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use siphasher::sip128::SipHasher13;

use crate::acl::{Denial, Login, User, Users};
use crate::protocol::node_context::{Check, Judgement, LoginScope, Verdict};
use crate::replica::group::Input;
use crate::request::security::{LoginMode, MAX_PASSWORD_BYTES, PasswordHash};
use crate::server::frontend::worker::{Job, Worker};

/// The time after which a failed login gets its reply.
pub const FAILED_LOGIN_DELAY: Duration = Duration::from_millis(100);

/// The longest time for which a login waits while an edited `requirepass` replaces its password.
pub const EDIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time between two attempts of such a login.
const EDIT_INTERVAL: Duration = Duration::from_millis(20);

/// The users of a node, and what all its connections share about logins.
#[derive(Default)]
pub struct Logins {
    users: Arc<Users>,
    /// The thread that hashes passwords.
    pub worker: Worker,
    /// Makes a tag of a password, with a random key.
    pub tagger: SipHasher13,
    /// The hashes of valid passwords, by their tags. There are no more than the users and the node have.
    proved: BTreeMap<u128, PasswordHash>,
    /// Number of requests that were served without a valid password.
    pub anonymous_requests: u64,
    /// Number of refused logins.
    pub failed: u64,
}

impl Logins {
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The reply to a client without a valid login. The real users may still accept that client.
    pub fn unless_loading(&self, denial: Denial) -> Denial {
        if self.users.is_provisional() { Denial::Loading } else { denial }
    }

    pub fn set_users(&mut self, users: Arc<Users>) {
        self.users = users;
        self.proved.clear();
    }
}

/// The reason for which a connection waits.
pub enum Wait {
    /// The password with this tag is being hashed.
    Hash(u128, Job<PasswordHash>),
    /// The node is catching up.
    CatchUp,
    /// A login has failed, and gets its reply at this time.
    Delay(Instant),
}

/// The login of one connection.
#[derive(Default)]
pub struct Gate {
    pub login: Login,
    /// Whether the connection has ever logged in.
    pub had_login: bool,
    /// Whether a request or a login of the connection was ever refused.
    pub was_refused: bool,
    /// Whether the last request was served without a valid password.
    pub is_anonymous: bool,
    /// Whether the node has caught up since the client's last bytes arrived; `None` if it hasn't
    /// tried.
    pub is_caught_up: Option<bool>,
    pub wait: Option<Wait>,
    /// The tag and the hash of the client's last password.
    hashed: Option<(u128, PasswordHash)>,
    /// Whether the delay for a failed login has already been applied to the current attempt.
    was_delayed: bool,
    /// The time until which a login waits for its password to be replaced.
    edit_awaited_until: Option<Instant>,
    /// The hash of the users by which the login was last found to have all permissions.
    unrestricted_by: Option<u64>,
}

impl Gate {
    /// Replaces the login.
    pub fn set_login(&mut self, login: Login) {
        self.had_login |= login != Login::ANONYMOUS;
        self.login = login;
        self.unrestricted_by = None;
        self.is_anonymous = false;
    }

    /// Follows a change of the users. An earlier verdict is forgotten, because a later change may
    /// bring back users with the same hash.
    pub fn set_users(&mut self, old: &Users, new: &Users) {
        self.login = self.login.after_change(old, new);
        self.unrestricted_by = None;
    }

    /// Ends the wait if it is over.
    pub fn update_wait(&mut self, now: Instant) {
        let Some(wait) = &mut self.wait else { return };
        let is_over = match wait {
            Wait::Hash(tag, job) => {
                self.hashed = job.take().map(|hash| (*tag, hash));
                self.hashed.is_some()
            }
            Wait::CatchUp => self.is_caught_up.is_some(),
            Wait::Delay(until) => *until <= now,
        };
        if is_over {
            self.wait = None;
        }
    }

    /// The fast path for most requests: admits one that needs neither a check nor a wait.
    #[inline]
    pub fn admits_at_once(&self, logins: &mut Logins, judgement: Judgement) -> bool {
        let admits = self.unrestricted_by == Some(logins.users.hash())
            && !matches!(judgement, Judgement::Message | Judgement::Subscription)
            && !needs_current_users(&logins.users, judgement);
        logins.anonymous_requests += u64::from(admits && self.is_anonymous);
        admits
    }

    /// Keeps the facts about the login's user by which [`Self::admits_at_once`] decides about the
    /// next requests. `user` is absent if the login isn't valid.
    #[inline]
    fn remember_user(&mut self, users: &Users, user: Option<&User>) {
        self.is_anonymous = user.is_some_and(|user| !self.login.is_proved_for(user));
        let is_unrestricted = user.is_some_and(User::is_unrestricted);
        self.unrestricted_by = (is_unrestricted && !users.is_provisional()).then(|| users.hash());
    }
}

/// What the users that a node knows say about a request. All but `Admit` first wait until the node
/// has tried to catch up.
enum Decision {
    /// The request is admitted at once.
    Admit,
    /// The request is allowed, but it needs users that are as current as the node can get them.
    AdmitAfterCatchUp,
    /// The request is denied, whether or not the node catches up.
    Deny(Denial),
    /// The request is denied if the node catches up. Otherwise the user may have a permission that
    /// the node doesn't know of, so the request is passed on, and the group's own check decides.
    DenyIfCaughtUp(Denial),
}

/// Decides about a request of this user, or of a client whose login isn't valid.
#[inline]
fn decide(
    users: &Users,
    login: Login,
    user: Result<&User, Denial>,
    judgement: Judgement,
    check: Check<'_>,
) -> Decision {
    let is_checked_again = matches!(judgement, Judgement::Repeated | Judgement::Message);
    let verdict = user.and_then(check);
    // The users are provisional while the node doesn't know those of its cluster. Only a request of
    // `default`, whose id is 0, can wait in the group for the real ones, because no other id is known.
    if users.is_provisional() && is_checked_again && (verdict.is_err() || login.user != 0) {
        return Decision::Deny(Denial::Loading);
    }

    match verdict {
        Ok(()) if needs_current_users(users, judgement) => Decision::AdmitAfterCatchUp,
        Ok(()) => Decision::Admit,
        Err(Denial::NoLogin) => Decision::Deny(Denial::NoLogin),
        Err(denial) if is_checked_again => Decision::DenyIfCaughtUp(denial),
        Err(denial) => Decision::Deny(denial),
    }
}

/// In a cluster whose users were never changed, commands such as PING don't wait for the leader.
fn needs_current_users(users: &Users, judgement: Judgement) -> bool {
    match judgement {
        Judgement::Admin => true,
        Judgement::Final => !users.is_initial(),
        Judgement::Subscription => users.is_provisional() && !users.is_initial(),
        Judgement::Repeated | Judgement::Message => false,
    }
}

/// A gate, with all that it needs for one decision.
pub struct Authorizer<'a> {
    /// The number of the connection.
    pub id: u64,
    pub now: Instant,
    pub gate: &'a mut Gate,
    pub logins: &'a mut Logins,
    pub inputs: &'a mut Vec<Input>,
    /// Whether the node has caught up without asking another.
    pub has_lease: &'a dyn Fn() -> bool,
}

impl Authorizer<'_> {
    /// Waits until the node has caught up. Returns whether that has succeeded.
    pub fn catch_up(&mut self) -> Poll<bool> {
        if self.gate.is_caught_up.is_none() && !(self.has_lease)() {
            self.inputs.push(Input::CatchUp { connection: self.id });
            self.gate.wait = Some(Wait::CatchUp);
            return Poll::Pending;
        }
        Poll::Ready(*self.gate.is_caught_up.get_or_insert(!self.logins.users.is_provisional()))
    }

    /// Decides whether the connection may make a request. `check` tests the permissions of a user,
    /// and `judgement` says whether the group will test them again. A denial waits until the node
    /// has tried to catch up: the repeated call may then find newer users.
    pub fn authorize(&mut self, judgement: Judgement, check: Check<'_>) -> Verdict {
        let users = &self.logins.users;
        let login = self.gate.login;
        let user = users.user_of(login);
        let valid_user = user.as_ref().ok().copied();
        let decision = decide(users, login, user, judgement, check);
        self.gate.remember_user(users, valid_user);

        let mut is_caught_up = false;
        if !matches!(decision, Decision::Admit) {
            is_caught_up = ready!(self.catch_up());
        }

        let verdict = match decision {
            Decision::Admit | Decision::AdmitAfterCatchUp => Ok(()),
            Decision::Deny(denial) => Err(denial),
            Decision::DenyIfCaughtUp(denial) if is_caught_up => Err(denial),
            Decision::DenyIfCaughtUp(_) => Ok(()),
        };
        self.logins.anonymous_requests += u64::from(verdict.is_ok() && self.gate.is_anonymous);
        Poll::Ready(verdict)
    }

    /// Logs the connection in. After a failure, it keeps the login that it had. A failure takes two
    /// calls: the first starts [`FAILED_LOGIN_DELAY`], and the one after that returns the denial.
    pub fn log_in(&mut self, name: &[u8], password: &[u8], scope: LoginScope) -> Verdict {
        // A longer password stays wrong if it is cut off here.
        let password = &password[..password.len().min(MAX_PASSWORD_BYTES + 1)];
        let (tag, hash) = ready!(self.hash(password));
        let users = Arc::clone(&self.logins.users);
        let user = users.find(name);
        let result = match scope {
            LoginScope::Form => users.log_in_strictly(name, hash),
            LoginScope::Connection | LoginScope::Request => users.log_in(name, hash),
        };

        if result == Err(Denial::BeingReplaced) {
            if self.now >= *self.gate.edit_awaited_until.get_or_insert(self.now + EDIT_TIMEOUT) {
                return Poll::Ready(Err(Denial::BeingReplaced));
            }
            self.gate.wait = Some(Wait::Delay(self.now + EDIT_INTERVAL));
            return Poll::Pending;
        }

        // A refusal needs current users, and so does a login that lasts beyond this request.
        let is_lasting = scope == LoginScope::Connection && !users.is_initial();
        let mut is_caught_up = false;
        if is_lasting || result.is_err() {
            is_caught_up = ready!(self.catch_up());
        }

        let was_delayed = std::mem::take(&mut self.gate.was_delayed);
        // A proxy in front of a cluster without authentication may pass on credentials that are
        // meant for itself. A node with a password of its own admits no such request.
        let may_be_for_proxy =
            scope == LoginScope::Request && user.is_none() && users.demanded_password().is_none();
        let login = match result {
            Ok(login) if user.is_some_and(|user| user.passwords.contains(&hash)) => {
                // The next login with this password needs no worker to hash it.
                self.logins.proved.insert(tag, hash);
                match user {
                    // As in Redis, such a login stays valid when its password is removed.
                    Some(user) if is_caught_up => Login::lasting(user),
                    _ => login,
                }
            }
            Ok(login)
                if user.is_some_and(|user| users.edited_password(&user.name) == Some(hash)) =>
            {
                self.logins.proved.insert(tag, hash);
                login
            }
            // The user accepts a password that isn't its own, as with `nopass`.
            Ok(login) => login,
            Err(_) if may_be_for_proxy && users.login_mode() != LoginMode::Required => {
                Login::ANONYMOUS
            }
            Err(denial) if was_delayed => {
                self.logins.failed += 1;
                return Poll::Ready(Err(self.logins.unless_loading(denial)));
            }
            Err(_) => {
                self.gate.wait = Some(Wait::Delay(self.now + FAILED_LOGIN_DELAY));
                self.gate.was_delayed = true;
                return Poll::Pending;
            }
        };

        self.gate.set_login(login);
        Poll::Ready(Ok(()))
    }

    /// Returns the tag and the hash of a password. Unless it is known, the worker hashes it.
    fn hash(&mut self, password: &[u8]) -> Poll<(u128, PasswordHash)> {
        let tag = self.logins.tagger.hash(password).as_u128();
        if self.gate.hashed.is_none_or(|(known_tag, _)| known_tag != tag) {
            self.gate.hashed = self.logins.proved.get(&tag).map(|&hash| (tag, hash));
        }
        if let Some(hashed) = self.gate.hashed {
            return Poll::Ready(hashed);
        }

        let password = password.to_vec();
        let job = self.logins.worker.submit(self.id, move || PasswordHash::of(&password));
        self.gate.wait = Some(match job {
            Some(job) => Wait::Hash(tag, job),
            // The worker's queue is full, so the login is tried again later.
            None => Wait::Delay(self.now + FAILED_LOGIN_DELAY),
        });
        Poll::Pending
    }
}
