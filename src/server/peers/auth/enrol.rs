//! Gives the node key to a node that has the password of a user with the permission `+join`.
//!
//! Members store only hashes, so SPAKE2 runs on the hash. It shows the newcomer that the member
//! knows the hash, and lets neither side test more than one guess for each of its messages. But the
//! hash is also in snapshots. So the newcomer then sends the password, encrypted with the result.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use spake2::{Ed25519Group, Identity, Password, Spake2};
use subtle::ConstantTimeEq;
use tokio::time::{Instant, sleep, sleep_until};

use super::access::Access;
use super::handshake::{Conversation, aside, out_of_turn};
use crate::replica::peer::{Binding, Proof, Step};
use crate::request::security::{DEFAULT_USER, PasswordHash};
use crate::server::system::platform;

/// The number of a user's newest passwords that admit a node. There are always this many
/// exchanges, so that they tell nothing about the user.
const PASSWORDS: usize = 4;

/// A node begins at most one admission for others in this time.
const DELAY: Duration = Duration::from_millis(50);

/// The time that each step of SPAKE2 appears to take.
const STEP_TIME: Duration = Duration::from_millis(20);

const NO_PASSWORD: &str = "the cluster requires authentication, and the node has no password: give \
                           it the password of a user with +join in CACHED_PASSWORD or --password-file";

const WRONG_PASSWORD: &str = "the node's password is wrong, or its user lacks +join: correct \
                              CACHED_PASSWORD, --password-file or CACHED_USER";

const UNPROVED: &str = "the cluster has proved neither the key nor the password of the node: name \
                        one of its members with --join";

const NO_PROOF: &str = "the member has --tls-client-ca, so it admits a node only with a node's \
                        certificate or with a password that the cluster has: give the node \
                        --tls-cert, --tls-key and --tls-ca, or run `cachecli passwd` and give it \
                        that password";

const NO_OWN_PASSWORD: &str = "the member was started with a password, and the node has none: give it \
                               the same one in CACHED_PASSWORD, --password-file or requirepass";

type Exchange = Spake2<Ed25519Group>;
type StartExchange = fn(&Password, &Identity, &Identity) -> (Exchange, Vec<u8>);

/// Starts SPAKE2 for one connection only, so that it can't be relayed.
fn start(
    side: StartExchange,
    hash: PasswordHash,
    user: &str,
    binding: Binding,
) -> (Exchange, Bytes) {
    let user = Identity::new(user.as_bytes());
    let connection = binding.confirm(b"admission");
    let (exchange, share) = side(&Password::new(hash.0), &user, &Identity::new(&connection));
    (exchange, share.into())
}

/// Runs a step of SPAKE2, whose duration may depend on the password. Returns after `STEP_TIME`,
/// also with an error, or after the next multiple of it on a machine that is too busy.
async fn in_fixed_time<T: Send + 'static>(
    step: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let began_at = Instant::now();
    let result = aside(step).await;
    let missed = began_at.elapsed().div_duration_f64(STEP_TIME) as u32;
    sleep_until(began_at + STEP_TIME * missed.saturating_add(1)).await;
    result
}

/// The newcomer's side: gets the ring and stores it. With `accepts_no_auth`, it also takes the ring
/// from a cluster that proves nothing.
pub async fn apply(
    talk: &mut Conversation,
    access: &Rc<Access>,
    accepts_no_auth: bool,
) -> io::Result<()> {
    let (Step::Ring(ring), _) = log_in(talk, access, accepts_no_auth).await? else {
        return Err(out_of_turn());
    };
    access.update(|file| file.ring.adopt(ring)).await.map_err(io::Error::other)
}

/// Proves the password of this node. Returns the step that follows, and whether the other node has
/// proved the password too. It is an error if it hasn't, unless `accepts_no_auth` is set.
pub async fn log_in(
    talk: &mut Conversation,
    access: &Access,
    accepts_no_auth: bool,
) -> io::Result<(Step, bool)> {
    let binding = talk.binding()?;
    let credentials = access.credentials.as_ref();
    let user = credentials.map_or(DEFAULT_USER, |credentials| &credentials.user).to_owned();
    let password = credentials.map(|credentials| credentials.password.0.clone());

    // The time that the exchanges take must not reveal the password.
    let (exchanges, shares) = match password.as_deref().map(PasswordHash::of) {
        Some(hash) => {
            let user = user.clone();
            in_fixed_time(async move { Ok(start_exchanges(hash, &user, binding)) }).await?
        }
        None => (Vec::new(), Vec::new()),
    };
    talk.send(Step::Apply(user, accepts_no_auth, shares)).await?;

    let (answers, password) = match (talk.receive().await?, password) {
        (Step::Answers(answers), Some(password)) => (answers, password),
        // The other node asks for no password, and has gone on to its next step.
        (step, _) if accepts_no_auth => return Ok((step, false)),
        _ => return talk.fail(UNPROVED).await,
    };
    let proved = in_fixed_time(async move { Ok(find_proved(exchanges, answers, binding)) }).await?;
    let Some((position, key)) = proved else { return talk.fail(WRONG_PASSWORD).await };

    // The member knows the hash, so it gets the password, encrypted with the exchange's key.
    talk.send(Step::Chosen(position)).await?;
    talk.channel()?.mix(&key);
    talk.send(Step::Password(password)).await?;
    Ok((talk.receive().await?, true))
}

/// Starts one exchange for each password that the member tries. Returns them and their shares.
fn start_exchanges(
    hash: PasswordHash,
    user: &str,
    binding: Binding,
) -> (Vec<Exchange>, Vec<Bytes>) {
    (0..PASSWORDS).map(|_| start(Exchange::start_a, hash, user, binding)).unzip()
}

/// Returns the position and the key of the first exchange in which the member has proved the hash.
fn find_proved(
    exchanges: Vec<Exchange>,
    answers: Vec<(Bytes, Proof)>,
    binding: Binding,
) -> Option<(u8, Vec<u8>)> {
    let answered = exchanges.into_iter().zip(answers);
    for (position, (exchange, (share, proof))) in (0..).zip(answered) {
        let Ok(key) = exchange.finish(&share) else { continue };
        if bool::from(binding.confirm(&key).ct_eq(&proof)) {
            return Some((position, key));
        }
    }
    None
}

/// The member's side: answers an application, and sends the ring if the newcomer may have it.
pub async fn admit(talk: &mut Conversation, access: &Access, application: Step) -> io::Result<()> {
    // The ring is taken first, so that it isn't newer than the users that decide about it.
    let ring = access.ring_to_send();

    // This node may have missed that authentication was turned on.
    wait_for_turn(access).await;
    if !access.requests.catch_up().await {
        return talk.fail("there is no leader to admit a node").await;
    }

    check_application(talk, access, application, Passwords::AlsoEdited).await?;
    talk.send(Step::Ring(ring)).await
}

/// The other side of [`log_in`]. It needs no leader, so it goes by the users that this node has.
pub async fn check_caller(
    talk: &mut Conversation,
    access: &Access,
    passwords: Passwords,
) -> io::Result<()> {
    let application = talk.receive().await?;
    wait_for_turn(access).await;
    check_application(talk, access, application, passwords).await
}

/// Limits the rate at which attackers can guess passwords.
pub async fn wait_for_turn(access: &Access) {
    let _turn = access.admitting.lock().await;
    sleep(DELAY).await;
}

/// The passwords that a caller may prove in a cluster with authentication.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Passwords {
    /// Only the cluster's passwords approve a rebuild or an invitation.
    OfCluster,
    /// A newcomer may also have this node's edited `requirepass`, as a client may.
    AlsoEdited,
}

/// Decides whether the caller of [`log_in`] has to prove a password, and checks that password. An
/// unknown user, or one without `+join`, has no hashes, and so fails like a wrong password.
async fn check_application(
    talk: &mut Conversation,
    access: &Access,
    application: Step,
    passwords: Passwords,
) -> io::Result<()> {
    let Step::Apply(name, accepts_no_auth, shares) = application else { return Err(out_of_turn()) };
    let users = access.users();
    let user = users.find(name.as_bytes()).filter(|user| user.may_add_nodes());
    let needs_no_auth = users.admits_any_node() || user.is_some_and(|user| user.needs_no_password);
    let mut hashes = user.map(|user| user.passwords.clone()).unwrap_or_default();
    if !needs_no_auth {
        if user.is_some() && passwords == Passwords::AlsoEdited {
            hashes.extend(access.edited_password(&name));
        }
        return check_password(talk, name, hashes, shares).await;
    }

    // This node's ports for clients may demand more than its cluster does. A caller that they refuse
    // must not get all data by joining.
    if let Some(own_password) = access.demanded_password() {
        if shares.is_empty() {
            return talk.fail(NO_OWN_PASSWORD).await;
        }
        hashes.push(own_password);
        return check_password(talk, name, hashes, shares).await;
    }
    let lacks_certificate = !access.may_skip_proof(talk.has_tls());
    if accepts_no_auth && !lacks_certificate {
        return Ok(());
    }

    // The cluster needs no password, but one has to stand in for the missing certificate, or the
    // caller wants this node to prove it. That works only if both sides have one.
    if hashes.is_empty() || shares.is_empty() {
        return talk.fail(if lacks_certificate { NO_PROOF } else { UNPROVED }).await;
    }
    check_password(talk, name, hashes, shares).await
}

/// The member's side of [`log_in`]: checks that the caller has a password with one of these hashes.
async fn check_password(
    talk: &mut Conversation,
    user: String,
    hashes: Vec<PasswordHash>,
    shares: Vec<Bytes>,
) -> io::Result<()> {
    if shares.is_empty() {
        return talk.fail(NO_PASSWORD).await;
    }

    // Random hashes fill the list, so that the answers don't show how many passwords the user has.
    let binding = talk.binding()?;
    let answer_shares = async move {
        let decoys = std::iter::repeat_with(|| PasswordHash(platform::random_key()));
        let candidates = hashes.into_iter().rev().chain(decoys);
        let mut answers = Vec::new();
        let mut secrets = Vec::new();
        for (hash, their_share) in candidates.zip(shares).take(PASSWORDS) {
            let (exchange, share) = start(Exchange::start_b, hash, &user, binding);
            let key = exchange.finish(&their_share).map_err(|_| out_of_turn())?;
            answers.push((share, binding.confirm(&key)));
            secrets.push((hash, key));
        }
        io::Result::Ok((answers, secrets))
    };
    let (answers, secrets) = in_fixed_time(answer_shares).await?;
    talk.send(Step::Answers(answers)).await?;

    // The hash is also in snapshots, so the caller has to show the password itself.
    let Step::Chosen(position) = talk.receive().await? else { return Err(out_of_turn()) };
    let (hash, key) = secrets.get(usize::from(position)).ok_or_else(out_of_turn)?;
    talk.channel()?.mix(key);
    match talk.receive().await? {
        Step::Password(password) if PasswordHash::of(&password) == *hash => Ok(()),
        _ => talk.fail(WRONG_PASSWORD).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_step_that_fails_or_is_late_still_waits_for_its_time() {
        for missed in 0..3 {
            let began_at = Instant::now();
            let step = in_fixed_time::<()>(async move {
                std::thread::sleep(STEP_TIME * missed);
                Err(out_of_turn())
            });
            assert!(step.await.is_err() && began_at.elapsed() >= STEP_TIME * (missed + 1));
        }
    }
}
