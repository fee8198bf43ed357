//! Writes the commands of an import to the cluster, each exactly once.
//!
//! Commands travel in transactions that begin with `IMPORT STEP old new`, which the cluster runs
//! only at the position `old`. So a transaction without a reply is simply sent again, to any node.
//! One is under way while the next is filled.

use std::io;
use std::time::Instant;

use raftcache::client::{Error, dialled};

use super::link::{Link, Reply, encode};
use super::{PATIENCE, PAUSE};
use crate::args::Options;
use crate::commands::Failure;

/// A transaction is full at this size.
const BATCH_BYTES: usize = 256 << 10;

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

/// Encoded commands.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    count: usize,
    /// The database that the last of them has selected.
    db: Option<u64>,
    /// The memory that they need beyond their words.
    memory_bytes: usize,
    work: usize,
}

/// The work that one entry of the log may do, counted in strings of the largest size.
const ENTRY_WORK: usize = 4;

/// The most work that a command can cause with the stored values, whatever its own size.
fn work_of(name: &[u8]) -> usize {
    match &name.to_ascii_lowercase()[..] {
        b"append" | b"copy" | b"move" | b"rename" | b"renamenx" | b"setrange" => 1,
        b"bitop" | b"georadius" | b"georadiusbymember" | b"sort" => ENTRY_WORK,
        name if name.ends_with(b"store") && name != b"restore" => ENTRY_WORK,
        _ => 0,
    }
}

impl Batch {
    fn push(&mut self, words: &[&[u8]]) {
        encode(words, &mut self.bytes);
        self.count += 1;
    }

    fn push_in(&mut self, db: u64, words: &[&[u8]]) {
        if self.db.replace(db) != Some(db) {
            self.push(&[b"SELECT", db.to_string().as_bytes()]);
        }
        self.push(words);
    }
}

pub struct Target<'a> {
    options: &'a Options,
    /// The addresses of nodes. The first is in use.
    addresses: Vec<String>,
    link: Option<Link>,
    has_connected: bool,
    /// The position after all steps that were sent.
    pub position: String,
    filling: Batch,
    /// The step whose reply is missing. A link that exists has sent it.
    sent: Option<Batch>,
    /// Whether a command has failed, or may have.
    pub may_have_failed: bool,
}

impl<'a> Target<'a> {
    pub fn new(options: &'a Options, addresses: Vec<String>) -> Self {
        let (link, has_connected, position, filling, sent, may_have_failed) = Default::default();
        Self { options, addresses, link, has_connected, position, filling, sent, may_have_failed }
    }

    /// Adds a command to the next step.
    pub fn push(&mut self, db: u64, words: &[&[u8]], memory_bytes: usize) {
        self.filling.push_in(db, words);
        self.filling.memory_bytes += memory_bytes;
        self.filling.work += words.first().map_or(0, |name| work_of(name));
    }

    pub fn is_full(&self) -> bool {
        let Batch { bytes, memory_bytes, work, .. } = &self.filling;
        bytes.len() + memory_bytes / 4 >= BATCH_BYTES || *work >= ENTRY_WORK
    }

    /// Sends the commands as one step to a new position, once the step before it has ended.
    pub fn step(&mut self, position: String) -> Result<(), Failure> {
        self.settle()?;
        let (mut batch, commands) = (Batch::default(), std::mem::take(&mut self.filling));
        batch.push(&[b"MULTI"]);
        batch.push(&[b"IMPORT", b"STEP", self.position.as_bytes(), position.as_bytes()]);
        batch.bytes.extend(commands.bytes);
        batch.count += commands.count;
        batch.push(&[b"EXEC"]);
        self.link.take_if(|link| link.write(&batch.bytes).is_err());
        (self.position, self.sent) = (position, Some(batch));
        Ok(())
    }

    /// Waits until the last step is stored, and names its commands that have failed.
    pub fn settle(&mut self) -> Result<(), Failure> {
        let Some(batch) = self.sent.take() else { return Ok(()) };
        let Reply::List(replies) = self.exchange(&batch, true)?.ok().map_err(refused)? else {
            // An earlier attempt may have stored it.
            self.may_have_failed = true;
            return match self.state()?.0 {
                position if position == self.position => Ok(()),
                position
                    if (position.is_empty() || position.ends_with(" mixed"))
                        && self.position.split(' ').skip(2).eq(["0"]) =>
                {
                    Err(refused("--follow needs a cluster without keys"))
                }
                _ => Err(refused("another command has ended this import, or has taken it over")),
            };
        };
        if replies.iter().any(|reply| matches!(reply, Reply::Error(_) | Reply::Nil)) {
            self.name_failures(&batch, &replies);
        }
        Ok(())
    }

    fn name_failures(&mut self, batch: &Batch, replies: &[Reply]) {
        let (mut rest, mut db) = (&batch.bytes[..], String::new());
        let commands = std::iter::from_fn(|| Reply::read(&mut rest, 0).ok());
        for (command, reply) in commands.skip(1).zip(replies) {
            let words = command.words();
            let (name, key) = (words[0].escape_ascii(), words.get(1).unwrap_or(&words[0]));
            let key = key[..key.len().min(200)].escape_ascii();
            let reason = match reply {
                _ if words[0] == b"SELECT" => {
                    db = key.to_string();
                    continue;
                }
                Reply::Nil if words[0] == b"SET" && words.ends_with(&[b"NX"]) => super::EXISTS,
                Reply::Error(text) if text.starts_with("BUSYKEY") => super::EXISTS,
                Reply::Error(text) => &format!("{name} has failed: {text}"),
                _ => continue,
            };
            self.may_have_failed = true;
            super::name_loss(&format!("key \"{key}\" of database {db}: {reason}"));
        }
    }

    /// Returns the stored position, and the number of commands that have failed so far.
    pub fn state(&mut self) -> Result<(String, u64), Failure> {
        match self.ask(0, &[b"IMPORT", b"STATE"])?.ok().map_err(refused)?.elements() {
            [position, count] => Ok((position.text().into(), count.text().parse().unwrap_or(0))),
            _ => Err(refused("the reply to IMPORT STATE is invalid")),
        }
    }

    /// Drops the pending commands, and goes to the stored position. Returns its number of failures.
    pub fn restart(&mut self) -> Result<u64, Failure> {
        let (position, failures) = self.state()?;
        (self.position, self.filling) = (position, Batch::default());
        Ok(failures)
    }

    pub fn has_library(&mut self, text: &[u8]) -> Result<bool, Failure> {
        let all = self.ask(0, &[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        Ok(all.elements().iter().any(|library| library.words().contains(&text)))
    }

    /// Runs a command that does no harm if it is repeated, after all steps that were sent.
    pub fn ask(&mut self, db: u64, words: &[&[u8]]) -> Result<Reply, Failure> {
        let mut batch = Batch::default();
        batch.push_in(db, words);
        self.settle().and_then(|()| self.exchange(&batch, false))
    }

    /// Returns the first error of a batch, or else its last reply. It tries other nodes until one
    /// gives a final answer.
    fn exchange(&mut self, batch: &Batch, is_sent: bool) -> Result<Reply, Failure> {
        let start = Instant::now();
        for attempts in 1.. {
            let reason = match self.attempt(batch, is_sent && attempts == 1) {
                Ok(Reply::Error(text)) if !FINAL.iter().any(|it| text.starts_with(it)) => text,
                Ok(reply) => return Ok(reply),
                Err(error) => error.to_string(),
            };
            let reason = format!("{}: {reason}", self.addresses[0]);
            if !self.has_connected && attempts == self.addresses.len() {
                return Err(Error::Unreachable(reason).into());
            } else if start.elapsed() > PATIENCE {
                return Err(Error::Unknown(reason).into());
            }
            self.link = None;
            self.addresses.rotate_left(1);
            std::thread::sleep(PAUSE);
        }
        unreachable!("the patience ends first")
    }

    fn attempt(&mut self, batch: &Batch, is_sent: bool) -> io::Result<Reply> {
        let Options { trust, login, .. } = self.options;
        let is_sent = is_sent && self.link.is_some();
        let link = match &mut self.link {
            Some(link) => link,
            None => {
                let address = dialled(&self.addresses[0]);
                let mut link = Link::open(&address, trust.as_ref(), self.options.timeout())?;
                if let Some(it) = login
                    && let error @ Reply::Error(_) =
                        link.ask(&[b"AUTH", it.user.as_bytes(), &it.password.0])?
                {
                    return Ok(error);
                }
                self.link.insert(link)
            }
        };
        if !is_sent {
            link.write(&batch.bytes)?;
        }
        let mut result = Reply::Nil;
        for _ in 0..batch.count {
            let reply = link.receive()?;
            result = if let Reply::Error(_) = result { result } else { reply };
        }
        self.has_connected = true;
        Ok(result)
    }
}

fn refused(reason: impl ToString) -> Failure {
    Failure::Condition(reason.to_string())
}
