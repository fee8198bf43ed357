//! Writes the commands of an import to the cluster, each exactly once.
//!
//! Commands travel in transactions that begin with `IMPORT STEP old new`, which the cluster runs
//! only at the position `old`. So a transaction without a reply is simply sent again, to any node.
//! Several are in flight at once. If one isn't run, the later ones aren't either. A step that is
//! refused is [split](Step::split), and its parts are sent before the later ones.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use raftcache::client::{Error, dialled};
use raftcache::replica::group::TransferWindow;

use super::examine::warn;
use super::link::{Link, Reply};
use super::position::{Position, Progress};
use super::step::{Batch, Step};
use super::{PATIENCE, PAUSE};
use crate::args::Options;
use crate::commands::Failure;

/// A transaction is full at this size.
const BATCH_BYTES: usize = 256 << 10;

/// The largest number of transactions in flight.
const MAX_SENT_STEPS: usize = 128;

/// The bytes in flight to a near cluster. The window grows for a distant one.
const LEAST_WINDOW_BYTES: u64 = 4 * BATCH_BYTES as u64;

/// A key counts as expired if it has at most this much time left, because the clocks may differ.
const CLOCK_MARGIN_MS: i64 = 2000;

/// A position rests if it hasn't changed for this long.
const REST: Duration = Duration::from_secs(1);

/// If the position still moves after this long, a running process moves it, and not a killed one.
const REST_PATIENCE: Duration = Duration::from_secs(10);

/// The error for a position that another process has changed.
pub const TAKEN_OVER: &str = "another command has ended this import, or has taken it over";

/// The beginnings of the errors that another attempt wouldn't change.
const FINAL: [&str; 9] = [
    "ERR",
    "EXECABORT",
    "NOAUTH",
    "NOPERM",
    "OOM",
    "WRONGPASS",
    "WRONGTYPE",
    "BUSYKEY",
    "CROSSSLOT",
];

/// A step whose reply is missing.
struct Sent {
    step: Step,
    batch: Batch,
    at: Instant,
    /// The bytes that were in flight before it.
    earlier_bytes: u64,
}

impl Sent {
    fn of(step: Step) -> Self {
        Self { batch: step.encode(), step, at: Instant::now(), earlier_bytes: 0 }
    }
}

/// The reply to IMPORT STATE.
pub struct State {
    pub position: String,
    /// The commands of the import that have failed, and the writes of other clients that count.
    pub failures: u64,
}

pub struct Target<'a> {
    options: &'a Options,
    /// The addresses of nodes. The first is in use.
    pub addresses: Vec<String>,
    link: Option<Link>,
    has_connected: bool,
    /// Whether a step of this target is known to be stored.
    has_stored_step: bool,
    /// Whether the first step was skipped, because a step of another process had come before it.
    pub is_overtaken: bool,
    /// The position after all steps that were sent, and after those that are known to be stored.
    pub position: String,
    pub stored: String,
    filling: Step,
    /// The steps without a reply. A link that exists has sent them all.
    sent: VecDeque<Sent>,
    window: TransferWindow,
    /// Whether a reply has shown that a command has failed.
    pub has_failed: bool,
    /// Whether the reply to a stored step was lost, so that a command may have failed unseen.
    pub has_lost_reply: bool,
    /// Whether a probe has found a key or a field that hadn't expired, or may have.
    pub may_have_client_deletion: bool,
}

impl<'a> Target<'a> {
    pub fn new(options: &'a Options, addresses: Vec<String>) -> Self {
        Self {
            options,
            addresses,
            link: None,
            has_connected: false,
            has_stored_step: false,
            is_overtaken: false,
            position: String::new(),
            stored: String::new(),
            filling: Step::default(),
            sent: VecDeque::new(),
            window: TransferWindow::new(LEAST_WINDOW_BYTES),
            has_failed: false,
            has_lost_reply: false,
            may_have_client_deletion: false,
        }
    }

    /// A target for the same nodes that has sent nothing.
    pub fn renewed(&self) -> Self {
        Self::new(self.options, self.addresses.clone())
    }

    /// The address of the node that is in use.
    pub fn address(&self) -> &str {
        &self.addresses[0]
    }

    /// Adds PTTL or HPTTL to the next step. Its reply counts for [`Self::may_have_client_deletion`].
    pub fn push_probe(&mut self, db: u64, args: &[&[u8]]) {
        self.filling.push_probe(db, args);
    }

    /// Adds a command to the next step.
    pub fn push(&mut self, db: u64, args: &[&[u8]]) {
        self.push_with_memory(db, args, 0);
    }

    /// Adds a command that needs `memory_bytes` beyond its arguments, which fills the step sooner.
    pub fn push_with_memory(&mut self, db: u64, args: &[&[u8]], memory_bytes: usize) {
        self.filling.push(db, args, memory_bytes);
    }

    /// Allows the next step to be split behind the commands so far, which lead to this position.
    pub fn allow_split(&mut self, position: String) {
        self.filling.allow_split(position);
    }

    pub fn is_full(&self) -> bool {
        self.filling.weight_bytes() >= BATCH_BYTES
    }

    /// Sends the commands as one step to a new position, without waiting for its reply.
    pub fn step(&mut self, position: String) -> Result<(), Failure> {
        while self.sent.len() >= MAX_SENT_STEPS || !self.window.has_room(self.sent_bytes()) {
            self.settle_oldest()?;
        }

        let from = std::mem::replace(&mut self.position, position.clone());
        let step = std::mem::take(&mut self.filling).between(from, position);
        let sent = Sent { earlier_bytes: self.sent_bytes(), ..Sent::of(step) };

        // If the link fails, `settle_oldest` sends the step again.
        if let Some(link) = &mut self.link {
            let written = link.write(&sent.batch.bytes);
            if written.is_err() {
                self.link = None;
            }
        }
        self.sent.push_back(sent);
        Ok(())
    }

    /// Sends a step without commands that stays at this position, and waits for its reply.
    pub fn repeat_position(&mut self, position: String) -> Result<(), Failure> {
        let step = Step::default().between(position.clone(), position);
        self.ask_batch(&step.encode()).map(drop)
    }

    fn sent_bytes(&self) -> u64 {
        self.sent.iter().map(|sent| sent.step.weight_bytes() as u64).sum()
    }

    /// Waits until all steps are stored, and names their commands that have failed.
    pub fn settle(&mut self) -> Result<(), Failure> {
        while !self.sent.is_empty() {
            self.settle_oldest()?;
        }
        Ok(())
    }

    /// Waits for the reply to the oldest step in flight. Unless that confirms the step, all steps in
    /// flight are sent again. A step that is refused for good is split first, or else this fails.
    fn settle_oldest(&mut self) -> Result<(), Failure> {
        let Some(oldest) = self.sent.pop_front() else { return Ok(()) };
        match self.link.as_mut().map(|link| receive(link, &oldest.batch)) {
            Some(Ok(Reply::List(replies))) => {
                let in_flight_bytes = oldest.earlier_bytes + oldest.step.weight_bytes() as u64;
                self.window.on_reply(in_flight_bytes, oldest.at.elapsed());
                self.confirm(oldest, &replies);
                Ok(())
            }
            Some(Ok(Reply::Error(text))) if is_final(&text) => {
                // A shard that has stored its part may still run its parts of the later steps, so
                // their replies are awaited first.
                let mut unsettled = std::mem::take(&mut self.sent);
                for later in &unsettled {
                    let Some(link) = &mut self.link else { break };
                    let reply = receive(link, &later.batch);
                    if reply.is_err() {
                        self.link = None;
                    }
                }
                split(oldest.step, text, &mut unsettled)?;
                self.send_again(unsettled)
            }
            // The link is lost, the error is temporary, or the cluster wasn't at the step's position.
            _ => {
                self.link = None;
                let mut unsettled = std::mem::take(&mut self.sent);
                unsettled.push_front(oldest);
                self.send_again(unsettled)
            }
        }
    }

    /// Sends steps again, one at a time, and splits those that are refused. If the cluster skips one,
    /// this fails unless the stored position shows that all steps have taken effect.
    fn send_again(&mut self, mut unsettled: VecDeque<Sent>) -> Result<(), Failure> {
        let mut has_skipped_step = false;
        while let Some(sent) = unsettled.pop_front() {
            match self.exchange(&sent.batch)? {
                Reply::List(replies) => self.confirm(sent, &replies),
                Reply::Error(text) => split(sent.step, text, &mut unsettled)?,
                // The cluster has skipped the step, because it isn't at the step's old position. An
                // earlier attempt may have stored it, in all shards or in some.
                _ => {
                    has_skipped_step = true;
                    // The replies to its TTL probes are lost, so its deletions count as writes.
                    self.may_have_client_deletion |= !sent.batch.probes.is_empty();
                }
            }
        }

        if !has_skipped_step {
            return Ok(());
        }

        // Only the stored position shows whether the steps have taken effect.
        self.has_lost_reply = true;
        self.stored = self.state()?.position;
        if self.stored == self.position {
            self.has_stored_step = true;
            return Ok(());
        }

        // The cluster also skips the step that begins a new `--follow` if it has keys.
        let was_beginning = Position::parse(&self.position)
            .is_some_and(|position| position.step == 0 && position.progress == Progress::Copying);
        if was_beginning && Position::parse(&self.stored).is_none() {
            return Err(refused(
                "--follow needs a cluster without keys in any database: `cachecli flushall` deletes them",
            ));
        }

        self.is_overtaken = !self.has_stored_step;
        Err(refused(TAKEN_OVER))
    }

    fn confirm(&mut self, Sent { step, batch, .. }: Sent, replies: &[Reply]) {
        if replies.iter().any(|reply| matches!(reply, Reply::Error(_) | Reply::Nil)) {
            self.name_failures(&batch, replies);
        }
        let is_living = |&place: &usize| replies.get(place).is_none_or(|ttl| !has_expired(ttl));
        self.may_have_client_deletion |= batch.probes.iter().any(is_living);
        self.stored = step.to;
        self.has_stored_step = true;
    }

    fn name_failures(&mut self, batch: &Batch, replies: &[Reply]) {
        let mut rest = &batch.bytes[..];
        let mut db = String::new();
        let commands = std::iter::from_fn(|| crate::resp_codec::read::<Reply>(&mut rest).ok());

        // The first command is MULTI, which has no reply within that to EXEC.
        for (command, reply) in commands.skip(1).zip(replies) {
            let args = command.strings();
            let name = args[0].escape_ascii();
            let key = args.get(1).unwrap_or(&args[0]);
            let key = key[..key.len().min(200)].escape_ascii();
            if args[0] == b"SELECT" {
                db = key.to_string();
                continue;
            }

            let reason = match reply {
                Reply::Nil if args[0] == b"SET" && args.ends_with(&[b"NX"]) => super::EXISTS,
                Reply::Error(text) if text.starts_with("BUSYKEY") => super::EXISTS,
                Reply::Error(text) => &format!("{name} has failed: {text}"),
                _ => continue,
            };
            self.has_failed = true;
            super::name_loss(&format!("key \"{key}\" of database {db}: {reason}"));
        }
    }

    /// Asks for the state of the import, after all steps that were sent.
    pub fn state(&mut self) -> Result<State, Failure> {
        match self.ask(0, &[b"IMPORT", b"STATE"])?.ok().map_err(refused)?.elements() {
            [position, count] => Ok(State {
                position: position.text().to_owned(),
                failures: count.text().parse().unwrap_or(0),
            }),
            _ => Err(refused("the reply to IMPORT STATE is invalid")),
        }
    }

    /// Waits until the stored position rests, and fails if it keeps moving. The cluster may still run
    /// the steps of a killed process, or another process may be running. A step of this process could
    /// then come first in only some shards, which would leave them at different positions for good.
    pub fn wait_for_rest(&mut self) -> Result<(), Failure> {
        let start = Instant::now();
        let mut position = self.state()?.position;
        let mut moved_at = Instant::now();
        while !position.is_empty() && moved_at.elapsed() < REST {
            std::thread::sleep(PAUSE);
            let present = self.state()?.position;
            if present == position {
                continue;
            }

            if start.elapsed() > REST_PATIENCE {
                return Err(refused(
                    "another `cachecli import` is still writing: stop it, and repeat this command",
                ));
            }
            position = present;
            moved_at = Instant::now();
        }
        Ok(())
    }

    /// Drops the pending commands, and goes to the stored position. Returns its number of failures.
    pub fn reset_to_stored(&mut self) -> Result<u64, Failure> {
        let State { position, failures } = self.state()?;
        self.stored.clone_from(&position);
        self.position = position;
        self.filling = Step::default();
        Ok(failures)
    }

    pub fn has_library(&mut self, text: &[u8]) -> Result<bool, Failure> {
        let all = self.ask(0, &[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        Ok(all.elements().iter().any(|library| library.strings().contains(&text)))
    }

    /// Runs a command that does no harm if it is repeated, after all steps that were sent.
    pub fn ask(&mut self, db: u64, args: &[&[u8]]) -> Result<Reply, Failure> {
        let mut batch = Batch::default();
        batch.push_in(db, args);
        self.ask_batch(&batch)
    }

    /// Like [`Self::ask`], for a command that changes the functions. IMPORT STATE marks it as the
    /// import's own, which `--read-only` lets through.
    pub fn change_functions(&mut self, args: &[&[u8]]) -> Result<Reply, Failure> {
        let mut batch = Batch::default();
        batch.push(&[b"MULTI"]);
        batch.push(&[b"IMPORT", b"STATE"]);
        batch.push(args);
        batch.push(&[b"EXEC"]);
        match self.ask_batch(&batch)? {
            Reply::List(mut replies) => Ok(replies.pop().unwrap_or(Reply::Nil)),
            refusal => Ok(refusal),
        }
    }

    fn ask_batch(&mut self, batch: &Batch) -> Result<Reply, Failure> {
        self.settle()?;
        self.exchange(batch).map_err(|failure| match failure {
            // The outcome of such a command doesn't matter.
            Failure::Client(Error::Unknown(reason)) => refused(reason),
            other => other,
        })
    }

    /// Sends a batch, and returns what [`receive`] does. It tries other nodes until one gives a final
    /// answer.
    fn exchange(&mut self, batch: &Batch) -> Result<Reply, Failure> {
        let start = Instant::now();
        let mut has_warned = false;
        for attempts in 1.. {
            let reason = match self.attempt(batch) {
                Ok(Reply::Error(text)) if !is_final(&text) => text,
                Ok(reply) => return Ok(reply),
                Err(error) => error.to_string(),
            };

            // Unlike a failover, a full disk doesn't pass by itself.
            let is_disk_full = reason.starts_with("MISCONF");
            let reason = format!("{}: {reason}", self.addresses[0]);
            if is_disk_full && start.elapsed() > PATIENCE {
                return Err(refused(reason));
            }
            if is_disk_full && !has_warned {
                has_warned = true;
                warn(format!(
                    "the import waits for up to {PATIENCE:?}, and falls behind: {reason}"
                ));
            }

            if !self.has_connected && attempts == self.addresses.len() {
                return Err(Error::Unreachable(reason).into());
            }
            if start.elapsed() > PATIENCE {
                return Err(Error::Unknown(reason).into());
            }

            self.link = None;
            self.addresses.rotate_left(1);
            std::thread::sleep(PAUSE);
        }
        unreachable!("the patience ends first")
    }

    fn attempt(&mut self, batch: &Batch) -> io::Result<Reply> {
        let Options { trust, login, .. } = self.options;
        let link = match &mut self.link {
            Some(link) => link,
            None => {
                let address = dialled(&self.addresses[0]);
                let mut link = Link::open(&address, trust.as_ref(), self.options.timeout())?;
                if let Some(login) = login {
                    let reply = link.ask(&[b"AUTH", login.user.as_bytes(), &login.password.0])?;
                    if matches!(reply, Reply::Error(_)) {
                        return Ok(reply);
                    }
                }
                self.link.insert(link)
            }
        };

        link.write(&batch.bytes)?;
        let result = receive(link, batch)?;
        self.has_connected = true;
        Ok(result)
    }
}

/// Puts the halves of a refused step before the other unsettled ones. Fails if it can't be split.
fn split(step: Step, refusal: String, unsettled: &mut VecDeque<Sent>) -> Result<(), Failure> {
    let (first, second) = step.split().ok_or_else(|| refused(refusal))?;
    unsettled.push_front(Sent::of(second));
    unsettled.push_front(Sent::of(first));
    Ok(())
}

/// Reads the replies to a batch. Returns the first error, or else the last reply.
fn receive(link: &mut Link, batch: &Batch) -> io::Result<Reply> {
    let mut result = Reply::Nil;
    for _ in 0..batch.count {
        match (link.receive(), &result) {
            // A node that refuses a connection closes it after one error, which has the reason.
            (Err(_), Reply::Error(refusal)) => return Err(io::Error::other(refusal.clone())),
            (Ok(_), Reply::Error(_)) => {}
            (reply, _) => result = reply?,
        }
    }
    Ok(result)
}

fn is_final(error: &str) -> bool {
    FINAL.iter().any(|word| error.starts_with(word))
}

/// Whether the reply to PTTL or HPTTL shows only what is absent or past its expiry time.
fn has_expired(reply: &Reply) -> bool {
    match reply {
        Reply::List(ttls) => ttls.iter().all(has_expired),
        _ => matches!(reply.number(), Some(-2 | 0..=CLOCK_MARGIN_MS)),
    }
}

fn refused(reason: impl ToString) -> Failure {
    Failure::Condition(reason.to_string())
}
