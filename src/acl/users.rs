//! All users of a cluster, the changes to them, and logins.
//!
//! ```text
//! users | password is optional u8 | had a password u8 | flags u8 | key epoch u64 |
//!       | number of users u32 | user … | with flag 2: for each user, times turned off u64 |
//! flags   1: requires TLS; 2: a user was turned off (format 3)
//! user  | id u64 | name | number of rules u32 | rule …
//! ```
//!
//! The limits in this file decide what an entry does, so they are a part of the log's format.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;

use super::user::{Denial, User};
use crate::request::security::{DEFAULT_USER, LoginMode, PasswordHash, Rule, SecurityChange};
use crate::util::encoding::{Malformed, Reader, Wire, digest};
use crate::util::format::{Format, Stored};

const MAX_USERS: usize = 1024;
const MAX_NAME_BYTES: usize = 256;

/// The maximum number of rules of a user, and of a change.
const MAX_RULES: usize = 512;

/// The maximum size of the encoding of all users.
const MAX_BYTES: usize = 1 << 20;

const REQUIRES_TLS: u8 = 1;
const HAS_TIMES_OFF: u8 = 2;

/// The user that a client acts as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Login {
    /// The [id](User::id) of the user.
    pub user: u64,
    /// The fingerprint of a password that has to be valid whenever a request is authorised. In a
    /// [lasting](Self::lasting) login, it is how often the user had been turned off before.
    pub password: Option<NonZeroU64>,
}

impl Login {
    /// A client that hasn't logged in: the user `default` with a wrong password.
    pub const ANONYMOUS: Self = Self { user: 0, password: Some(NonZeroU64::MAX) };

    /// Stands for the password of a login that has ended permanently.
    const ENDED: Option<NonZeroU64> = NonZeroU64::new(u64::MAX - 1);

    /// The login of a client that has proved its password to current users. As in Redis, it stays
    /// valid when that password is removed. It ends when the user is turned off.
    pub fn lasting(user: &User) -> Self {
        Self { user: user.id, password: NonZeroU64::new(user.times_off) }
    }

    /// This login after a change of the users. If that ends it, no later change brings it back.
    pub(crate) fn after_change(self, old: &Users, new: &Users) -> Self {
        // An empty first shard creates all users anew, so an id can pass to another name.
        let [before, after] =
            [old, new].map(|users| users.get(self.user).map(|user| (&user.name, user.times_off)));
        let was_off = !old.is_provisional && before != after;
        let has_ended = self != Self::ANONYMOUS && (was_off || new.user_of(self).is_err());
        if has_ended && !new.is_provisional { Self { password: Self::ENDED, ..self } } else { self }
    }

    /// Whether the client has given a password of this user.
    pub fn is_proved_for(self, user: &User) -> bool {
        let is_given =
            |hash: &PasswordHash| self.password.map(u64::from) == Some(hash.fingerprint());
        self == Self::lasting(user)
            || (self != Self::ANONYMOUS && user.passwords.iter().any(is_given))
    }
}

impl Default for Login {
    fn default() -> Self {
        Self::ANONYMOUS
    }
}

/// The password of a node that its cluster lacks or doesn't require. Only that node admits it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalPassword {
    /// The user to whom it belongs.
    pub user: String,
    pub hash: PasswordHash,
    /// Whether the cluster requires no login. A user that accepts any password then accepts only this
    /// one and its own at this node.
    pub is_cluster_open: bool,
    /// The passwords that the node is about to remove, each after the name of its user.
    pub removed: Vec<(String, PasswordHash)>,
}

/// The replicated state of security. A change makes a new value, so it can be shared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Users {
    /// Ordered by id, so `default` is the first.
    users: Vec<Arc<User>>,
    /// Whether `default` has a password, but accepts any other too.
    is_password_optional: bool,
    /// Whether a change has ever set or removed the passwords of `default`.
    pub had_password: bool,
    /// Whether nodes must use TLS with each other.
    pub requires_tls: bool,
    /// The index of the last entry that has asked for a new node key, or 0.
    pub key_epoch: u64,
    is_provisional: bool,
    /// The password that only this node admits. It isn't replicated.
    local_password: Option<LocalPassword>,
    hash: u64,
    size_bytes: usize,
}

/// The users before the first change: only `default`, with all permissions and no password.
impl Default for Users {
    fn default() -> Self {
        let mut user = User::new(0, DEFAULT_USER.to_owned());
        for rule in Rule::FULL_ACCESS.into_iter().chain([Rule::NoPassword]) {
            user.apply(&rule).expect("these rules are valid");
        }

        Self {
            users: vec![Arc::new(user)],
            is_password_optional: false,
            had_password: false,
            requires_tls: false,
            key_epoch: 0,
            is_provisional: false,
            local_password: None,
            hash: 0,
            size_bytes: 0,
        }
    }
}

impl Users {
    /// The hash of the whole value. It is 0 before the first change, and never afterwards.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Whether nothing was changed yet.
    pub fn is_initial(&self) -> bool {
        self.size_bytes == 0
    }

    /// Marks these users as a newcomer's stand-in for those of its cluster. They admit operators,
    /// but give access to no key. Their hash differs from that of equal real users.
    pub fn provisional(self) -> Self {
        Self { is_provisional: true, hash: !self.hash, ..self }
    }

    /// Whether the node doesn't know the users of its cluster yet.
    pub fn is_provisional(&self) -> bool {
        self.is_provisional
    }

    /// Returns these users as the front end of a node with a local password sees them. The hash differs
    /// from that of the replicated users.
    pub(crate) fn with_local_password(&self, local: LocalPassword) -> Self {
        let hash = digest(&(self.hash, local.removed.len() as u64).encoded());
        Self { local_password: Some(local), hash, ..self.clone() }
    }

    /// Whether the user with this name exists, and has this password.
    pub(crate) fn has_password(&self, name: &str, password: PasswordHash) -> bool {
        self.find(name.as_bytes()).is_some_and(|user| user.passwords.contains(&password))
    }

    /// The edited `requirepass` that this node admits for the user with this name, beside the
    /// passwords that the cluster requires.
    pub(crate) fn edited_password(&self, name: &str) -> Option<PasswordHash> {
        let local = self.local_password.as_ref()?;
        (!local.is_cluster_open && local.user == name).then_some(local.hash)
    }

    /// The node's password, if it takes the place of "any password".
    pub(crate) fn demanded_password(&self) -> Option<PasswordHash> {
        self.local_password.as_ref().filter(|local| local.is_cluster_open).map(|local| local.hash)
    }

    /// Whether neither `default` nor the node has a password.
    pub(crate) fn knows_no_password(&self) -> bool {
        self.default_user().needs_no_password && self.demanded_password().is_none()
    }

    /// The size of the encoding, or 0 before the first change.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// All users, the oldest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &User> {
        self.users.iter().map(|user| &**user)
    }

    /// Finds a user by name.
    pub fn find(&self, name: &[u8]) -> Option<&User> {
        self.iter().find(|user| user.name.as_bytes() == name)
    }

    /// Finds a user by id.
    pub fn get(&self, id: u64) -> Option<&User> {
        self.users.binary_search_by_key(&id, |user| user.id).ok().map(|at| &*self.users[at])
    }

    /// The user `default`, which always exists.
    pub fn default_user(&self) -> &User {
        &self.users[0]
    }

    /// Whether `default` has other rules than at first, or its passwords were ever set or removed.
    #[cfg(feature = "server")]
    pub(crate) fn has_changed_default(&self) -> bool {
        self.had_password || self.default_user() != Self::default().default_user()
    }

    fn accepts_any_password(&self, user: &User) -> bool {
        user.needs_no_password || (user.id == 0 && self.is_password_optional)
    }

    /// Whether a user accepts the password with this fingerprint, even if it isn't one of its own.
    fn accepts_foreign_password(&self, user: &User, fingerprint: Option<NonZeroU64>) -> bool {
        let is_given =
            |demanded: PasswordHash| fingerprint.map(u64::from) == Some(demanded.fingerprint());
        self.accepts_any_password(user) && self.demanded_password().is_none_or(is_given)
    }

    /// The user of a client without a login, as the cluster has it.
    fn anonymous_user(&self) -> Option<&User> {
        Some(self.default_user()).filter(|user| user.is_on && self.accepts_any_password(user))
    }

    /// Checks a name and a password. The login lasts as long as this password is accepted, unless that
    /// is the local one.
    pub fn log_in(&self, name: &[u8], password: PasswordHash) -> Result<Login, Denial> {
        let user = self.find(name).filter(|user| user.is_on).ok_or(Denial::WrongPassword)?;
        let is_removed = |(name, removed): &(String, _)| *name == user.name && *removed == password;
        if self.local_password.as_ref().is_some_and(|local| local.removed.iter().any(is_removed)) {
            return Err(Denial::BeingReplaced);
        }

        let fingerprint = NonZeroU64::new(password.fingerprint()).or(Login::ANONYMOUS.password);
        if self.accepts_foreign_password(user, fingerprint) || user.passwords.contains(&password) {
            return Ok(Login { user: user.id, password: fingerprint });
        }

        // The leader doesn't know this password, but checks none for a lasting login.
        if self.edited_password(&user.name) == Some(password) {
            return Ok(Login::lasting(user));
        }
        Err(Denial::WrongPassword)
    }

    /// Like [`Users::log_in`], but refuses a wrong password also while the right one is optional.
    #[cfg(feature = "server")]
    pub(crate) fn log_in_strictly(
        &self,
        name: &[u8],
        password: PasswordHash,
    ) -> Result<Login, Denial> {
        let login = self.log_in(name, password)?;
        let user = self.user_of(login)?;
        let is_right = user.needs_no_password
            || login.is_proved_for(user)
            || self.demanded_password() == Some(password);
        if is_right { Ok(login) } else { Err(Denial::WrongPassword) }
    }

    /// The user of a login that is still valid.
    pub fn user_of(&self, login: Login) -> Result<&User, Denial> {
        let accepts = |user: &User| {
            self.accepts_foreign_password(user, login.password) || login.is_proved_for(user)
        };
        let user = self.get(login.user).filter(|_| login.password != Login::ENDED);
        user.filter(|user| user.is_on && accepts(user)).ok_or(Denial::NoLogin)
    }

    /// Whether a node can join without a password.
    pub fn admits_any_node(&self) -> bool {
        self.user_of(Login::ANONYMOUS).is_ok_and(User::may_add_nodes)
    }

    /// Whether any client could still change these users.
    pub(crate) fn has_administrator(&self) -> bool {
        self.iter().any(User::is_administrator)
    }

    /// Whether clients have to log in.
    pub fn login_mode(&self) -> LoginMode {
        match self.anonymous_user().is_some_and(User::has_access) {
            false => LoginMode::Required,
            true if self.is_password_optional => LoginMode::Optional,
            true => LoginMode::Open,
        }
    }

    /// Checks the number of rules or names in a change.
    pub fn check_count(count: usize) -> Result<(), String> {
        if count > MAX_RULES {
            return Err(format!("a change can have {MAX_RULES} rules or names: split it"));
        }
        Ok(())
    }

    /// Checks the size of a change, before it is proposed or applied.
    pub fn check_size(change: &SecurityChange) -> Result<(), String> {
        if change.size_bytes() > MAX_BYTES {
            return Err("a change can have 1 MiB: split it".into());
        }
        match change {
            SecurityChange::SetUser { rules, .. } => Self::check_count(rules.len()),
            SecurityChange::DeleteUsers(names) => Self::check_count(names.len()),
            _ => Ok(()),
        }
    }

    /// Like [`Users::changed_in`], in the newest format.
    pub fn changed(&self, index: u64, change: &SecurityChange) -> Result<Self, String> {
        self.changed_in(Format::NEWEST, index, change)
    }

    /// Returns the users after the entry at `index`, or why its change is invalid. The index becomes
    /// the id of a new user, or the new `key_epoch`, which makes the leader generate a node key.
    pub fn changed_in(
        &self,
        format: Format,
        index: u64,
        change: &SecurityChange,
    ) -> Result<Self, String> {
        Self::check_size(change)?;

        let mut new = self.clone();
        match change {
            SecurityChange::SetUser { name, rules } => new.set_user(index, name, rules)?,
            SecurityChange::DeleteUsers(names) if names.iter().any(|name| name == DEFAULT_USER) => {
                return Err("The 'default' user cannot be removed".into());
            }
            SecurityChange::DeleteUsers(names) => {
                new.users.retain(|user| !names.contains(&user.name))
            }
            SecurityChange::OfferPassword(_) if self.user_of(Login::ANONYMOUS).is_err() => {
                return Err("the cluster requires a password already".into());
            }
            SecurityChange::OfferPassword(hash) => {
                let rules = [Rule::ResetPasswords, Rule::AddPassword(*hash)];
                new.set_user(index, DEFAULT_USER, &rules)?;
                new.is_password_optional = true;
            }
            SecurityChange::RequirePassword if self.default_user().needs_no_password => {
                return Err("the cluster has no password yet: run `cachecli passwd` first".into());
            }
            SecurityChange::RequirePassword => new.is_password_optional = false,
            SecurityChange::NewNodeKey => new.key_epoch = index,
            SecurityChange::RequireTls(is_required) => new.requires_tls = *is_required,
        }

        if format.has(Stored::EndedLogins) {
            new.count_turned_off(self);
        }

        if new.needs_new_node_key(self, format) {
            new.key_epoch = index;
        }

        new.update_hash_and_size();
        if new.users.len() > MAX_USERS || new.size_bytes > MAX_BYTES {
            return Err(format!("a cluster can have {MAX_USERS} users with 1 MiB: delete some"));
        }
        Ok(new)
    }

    /// Whether these users keep out a node that could get the node key from the users `before`. That
    /// node could otherwise return with the key alone.
    pub(crate) fn needs_new_node_key(&self, before: &Self, format: Format) -> bool {
        if self.admits_any_node() {
            return false;
        }
        if before.admits_any_node() {
            return true;
        }
        if !format.has(Stored::RetiringRotatesKey) {
            return false;
        }

        let Some(valid) = self.joining_passwords() else { return false };
        before.joining_passwords().is_none_or(|earlier| !earlier.is_subset(&valid))
    }

    /// The hashes of the passwords that can add a node; `None` if a user takes any password for that.
    fn joining_passwords(&self) -> Option<BTreeSet<[u8; 32]>> {
        let mut hashes = BTreeSet::new();
        for user in self.iter().filter(|user| user.may_add_nodes()) {
            if user.needs_no_password {
                return None;
            }
            hashes.extend(user.passwords.iter().map(|password| password.0));
        }
        Some(hashes)
    }

    /// Increments `times_off` of each user that is off now and was on before. That ends its logins.
    fn count_turned_off(&mut self, before: &Self) {
        for user in self.users.iter_mut().filter(|user| !user.is_on) {
            if before.get(user.id).is_some_and(|old| old.is_on) {
                Arc::make_mut(user).times_off = user.times_off.wrapping_add(1);
            }
        }
    }

    /// Applies rules to a user. If there is none of this name, it is created with the id `new_id`.
    ///
    /// An error can leave `self` partly changed. Callers work on a new copy, which they then discard.
    fn set_user(&mut self, new_id: u64, name: &str, rules: &[Rule]) -> Result<(), String> {
        use Rule::{AddPassword, NoPassword, RemovePassword, Reset, ResetPasswords};

        let has_blanks = name.contains(|c: char| c.is_whitespace() || c.is_control());
        if has_blanks || !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            let length = format!("need 1 to {MAX_NAME_BYTES} bytes");
            return Err(format!(
                "Usernames can't contain spaces or control characters, and {length}"
            ));
        }

        let place = self.iter().position(|user| user.name == name).unwrap_or(self.users.len());
        if place == self.users.len() {
            self.users.push(Arc::new(User::new(new_id, name.to_owned())));
        }
        let is_default = place == 0;
        let user = Arc::make_mut(&mut self.users[place]);

        for rule in rules {
            user.apply(rule)
                .map_err(|why| format!("Error in ACL SETUSER modifier '{rule}': {why}"))?;

            // As in Redis, a password that is set in this way is required at once.
            let sets_passwords = matches!(
                rule,
                AddPassword(_) | RemovePassword(_) | NoPassword | ResetPasswords | Reset
            );
            if is_default && sets_passwords {
                self.is_password_optional = false;
                self.had_password = true;
            }
        }

        if user.rules().len() > MAX_RULES {
            return Err(format!("a user can have {MAX_RULES} rules: use categories and patterns"));
        }
        Ok(())
    }

    fn has_times_off(&self) -> bool {
        self.iter().any(|user| user.times_off > 0)
    }

    /// Computes the hash and the size. The size leaves out the counts, so that `off` always fits.
    fn update_hash_and_size(&mut self) {
        let encoded = self.encoded();
        let counts_bytes = if self.has_times_off() { 8 * self.users.len() } else { 0 };
        self.hash = digest(&encoded).max(1);
        self.size_bytes = encoded.len() - counts_bytes;
    }

    /// Returns a copy of these users with another shard's key epoch, because each shard has its own
    /// node key.
    pub(crate) fn with_key_epoch(&self, key_epoch: u64) -> Self {
        let mut new = Self { key_epoch, ..self.clone() };
        new.update_hash_and_size();
        new
    }
}

impl Wire for Users {
    fn encode(&self, buffer: &mut Vec<u8>) {
        let flags = u8::from(self.requires_tls) * REQUIRES_TLS
            + u8::from(self.has_times_off()) * HAS_TIMES_OFF;
        (self.is_password_optional, self.had_password, flags).encode(buffer);
        self.key_epoch.encode(buffer);

        let users = self.iter().map(|user| (user.id, user.name.clone(), user.rules()));
        users.collect::<Vec<_>>().encode(buffer);
        if self.has_times_off() {
            for user in self.iter() {
                user.times_off.encode(buffer);
            }
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        const INVALID: Malformed = Malformed("invalid users");

        let (is_password_optional, had_password, flags) = <(bool, bool, u8)>::decode(reader)?;
        let mut new = Self { users: Vec::new(), key_epoch: reader.u64()?, ..Self::default() };
        let users = Vec::<(u64, String, Vec<Rule>)>::decode(reader)?;

        if !matches!(users.first(), Some((0, name, _)) if name == DEFAULT_USER)
            || !users.is_sorted_by(|(id, ..), (next_id, ..)| id < next_id)
            || flags & !(REQUIRES_TLS | HAS_TIMES_OFF) != 0
            || users.len() > MAX_USERS
            || users.iter().any(|(_, _, rules)| rules.len() > MAX_RULES)
        {
            return Err(INVALID);
        }

        for (id, name, rules) in users {
            new.set_user(id, &name, &rules).map_err(|_| INVALID)?;
        }
        if flags & HAS_TIMES_OFF != 0 {
            for user in &mut new.users {
                Arc::make_mut(user).times_off = reader.u64()?;
            }
        }

        // The flags come last, because the password rules of `default` change two of them.
        new.is_password_optional = is_password_optional;
        new.had_password = had_password;
        new.requires_tls = flags & REQUIRES_TLS != 0;
        new.update_hash_and_size();
        Ok(new)
    }
}
