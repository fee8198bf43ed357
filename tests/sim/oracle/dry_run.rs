//! Executes commands on a state without changing it.
//!
//! A write runs on an empty state machine, into which its keys are copied by DUMP and RESTORE. So this
//! shares no code with the product's speculative state, or with its answers to writes without effect.

use std::collections::BTreeSet;
use std::slice;

use bytes::Bytes;
use raftcache::fsm::{Action, Fsm, Limits, Proposal};
use raftcache::request::{Answer, Batch, Call, Command, Condition, Key, Reply, Test, Ttl, Value};

use super::operation::keys_of;
use super::replay::Applied;

/// What a key holds, and when it expires.
#[derive(Debug, PartialEq, Eq)]
pub struct Content {
    dump: Answer,
    expiry: Answer,
}

/// Answers a command that only reads, as of a log time.
pub fn read(fsm: &Fsm, command: Command, time_ms: u64) -> Answer {
    match fsm.query(&Batch::of(command), time_ms) {
        Reply::Answers(mut answers) => answers.remove(0),
        refusal => Answer::Value(Value::Error(format!("{refusal:?}"))),
    }
}

/// The version of a key as of a log time, or 0 if it is absent.
pub fn version_of(fsm: &Fsm, key: &Key, time_ms: u64) -> u64 {
    fsm.find(key).filter(|item| item.is_live(time_ms)).map_or(0, |item| item.version())
}

pub fn content_of(fsm: &Fsm, key: &Key, time_ms: u64) -> Content {
    let dump = Call::parse(key.db, &[&b"DUMP"[..], &key.name]).unwrap();
    Content {
        dump: read(fsm, Command::Call(dump), time_ms),
        expiry: read(fsm, Command::Deadline(key.clone()), time_ms),
    }
}

/// A sequence of commands, each of which sees the effects of the earlier ones.
pub struct DryRun<'a> {
    source: &'a Fsm,
    /// The log time at which all commands run.
    time_ms: u64,
    /// The state with the copied keys; `None` before the first write.
    scratch: Option<Fsm>,
    copied: BTreeSet<Key>,
    pub has_effect: bool,
}

impl<'a> DryRun<'a> {
    pub fn new(source: &'a Fsm, time_ms: u64) -> Self {
        let time_ms = time_ms.max(source.log_time_ms());
        Self { source, time_ms, scratch: None, copied: BTreeSet::new(), has_effect: false }
    }

    pub fn execute(&mut self, command: &Command) -> Answer {
        let keys = keys_of(slice::from_ref(command));
        let mut command = command.clone();

        // A copy has another version, so the source answers for as long as it can.
        if !keys.iter().any(|key| self.copied.contains(key)) {
            if !command.is_write() {
                return read(self.source, command, self.time_ms);
            }
            if let Command::Set { key, condition, .. } = &mut command {
                if !self.holds(key, condition) {
                    let version = version_of(self.source, key, self.time_ms);
                    return Answer::NotStored { version };
                }
                *condition = Condition::Always;
            }
        }

        for key in keys {
            self.copy(key);
        }
        let applied = self.apply(command);
        self.has_effect |= applied.changes_any(&[]);
        match applied.reply {
            Some(Reply::Answers(mut answers)) => answers.remove(0),
            refusal => Answer::Value(Value::Error(format!("{refusal:?}"))),
        }
    }

    /// Executes a command. If it chooses a member of a set at random, it chooses this one if it can.
    pub fn execute_with_choice(&mut self, command: &Command, member: &Bytes) -> Answer {
        let Command::Call(call) = command else { return self.execute(command) };
        let without_choice: &[u8] = match call.declaration().name {
            "spop" => b"SREM",
            "srandmember" => b"SISMEMBER",
            _ => return self.execute(command),
        };

        let (key, _) = &call.keys()[0];
        let call = Call::parse(key.db, &[without_choice, &key.name, member]).unwrap();
        match self.execute(&Command::Call(call)) {
            Answer::Value(Value::Integer(1)) => Answer::Value(Value::Bytes(member.clone())),
            _ => self.execute(command),
        }
    }

    /// The keys that the writes so far have named.
    pub fn written_keys(&self) -> impl Iterator<Item = &Key> {
        self.copied.iter()
    }

    /// What a key holds after the commands so far.
    pub fn content_of(&self, key: &Key) -> Content {
        let scratch = self.scratch.as_ref().filter(|_| self.copied.contains(key));
        content_of(scratch.unwrap_or(self.source), key, self.time_ms)
    }

    /// Whether a key of the source meets a condition.
    fn holds(&self, key: &Key, condition: &Condition) -> bool {
        let tests = vec![Test { key: key.clone(), condition: condition.clone() }];
        let test = Command::When { tests, then: Vec::new() };
        read(self.source, test, self.time_ms) != Answer::Nested(None)
    }

    fn copy(&mut self, key: &Key) {
        if !self.copied.insert(key.clone()) {
            return;
        }
        let Content { dump, expiry } = content_of(self.source, key, self.time_ms);
        let Answer::Value(Value::Bytes(payload)) = dump else { return };

        let expiry_ms = if let Answer::Ttl(Ttl::Ms(ms)) = expiry { ms } else { 0 };
        let expiry_ms = expiry_ms.to_string();
        let arguments = [&b"RESTORE"[..], &key.name, expiry_ms.as_bytes(), &payload, b"ABSTTL"];
        let restored = self.apply(Command::Call(Call::parse(key.db, &arguments).unwrap()));
        assert!(restored.changes_any(&[key]), "{key:?} can't be copied: {:?}", restored.reply);
    }

    fn apply(&mut self, command: Command) -> Applied {
        let stamp_ms = self.time_ms;
        let scratch = self.scratch.get_or_insert_with(|| {
            let mut scratch = Fsm::new(Limits::default());
            scratch.apply_format(1, self.source.format(), None);
            let action = Action::SetWallOffset(self.source.wall_offset_ms());
            scratch.apply(2, &Proposal { stamp_ms, action });
            scratch.listen(true);
            scratch
        });

        let action = Action::Run { batch: Batch::of(command), session: None };
        let reply = scratch.apply(scratch.applied() + 1, &Proposal { stamp_ms, action });
        Applied::take_from(scratch, Some(reply))
    }
}
