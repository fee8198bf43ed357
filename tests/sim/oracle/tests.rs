//! Short histories that the oracle has to accept, each beside a similar one that it has to refuse.

use raftcache::fsm::{Action, Proposal};
use raftcache::raft::{Entry, EntryId, Payload};
use raftcache::request::bytes::encode_reply;
use raftcache::request::{Answer, Batch, Command, Reply, Value};
use raftcache::util::format::Format;

use super::{Connection, Oracle, Outcome, Role};
use crate::collections::script;
use crate::resp::commands_of;
use crate::trace::Trace;

const PROCESS: u64 = 1;

/// A request in flight.
#[derive(Clone, Copy)]
struct Sent {
    connection: Connection,
    number: u64,
}

/// A run of one cluster, written by hand.
struct Story {
    oracle: Oracle,
    requests: u64,
}

/// The commands of lines that ` ; ` separates.
fn commands(lines: &str) -> Vec<Command> {
    let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
    lines.split(" ; ").flat_map(|line| commands_of(0, &words(line))).collect()
}

fn integers(numbers: &[i64]) -> Outcome {
    Outcome::Values(numbers.iter().copied().map(Value::Integer).collect())
}

impl Story {
    fn new() -> Self {
        let mut story = Self { oracle: Oracle::default(), requests: 0 };
        story.push(Payload::Format { format: Format::NEWEST, secret: None });
        story
    }

    fn push(&mut self, payload: Payload) {
        let id = EntryId::new(1, self.oracle.log.last_index(0) + 1);
        self.oracle.log.push(0, Entry { id, payload });
    }

    fn commit_action(&mut self, action: Action) {
        self.push(Payload::Command(Proposal { stamp_ms: 1000, action }.encode()));
    }

    fn commit(&mut self, lines: &str) {
        self.commit_action(Action::Run { batch: Batch::all(commands(lines)), session: None });
    }

    fn send_as(&mut self, role: Role, connection: u64, commands: Vec<Command>) -> Sent {
        self.requests += 1;
        let connection = Connection { process: PROCESS, number: connection };
        let steps = self.oracle.log.len();
        let batch = Batch::all(commands);
        self.oracle.history.note_call(connection, self.requests, &batch, role, steps, 0);
        Sent { connection, number: self.requests }
    }

    fn send(&mut self, connection: u64, lines: &str) -> Sent {
        self.send_as(Role::None, connection, commands(lines))
    }

    fn reply(&mut self, Sent { connection, number }: Sent, outcome: Outcome) {
        let steps = self.oracle.log.len();
        self.oracle.history.note_outcome(connection, number, outcome, steps, 0);
    }

    fn is_accepted(&self) -> bool {
        let has_shards = false;
        self.oracle.check(has_shards, &mut Trace::default()).is_ok()
    }
}

#[test]
fn a_read_of_two_keys_sees_one_state_between_its_call_and_its_return() {
    let is_accepted = |lengths: [i64; 2]| {
        let mut story = Story::new();
        story.commit("RPUSH a 1");
        let read = story.send(1, "LLEN a ; LLEN b");
        story.commit("RPUSH a 1 ; RPUSH b 1");
        story.reply(read, integers(&lengths));
        story.commit("RPUSH b 1");
        story.is_accepted()
    };
    assert_eq!([[1, 0], [2, 1]].map(is_accepted), [true; 2]);
    assert_eq!([[0, 0], [1, 1], [2, 2]].map(is_accepted), [false; 3]);
}

#[test]
fn only_another_connection_may_see_an_earlier_state() {
    let is_accepted = |second_connection| {
        let mut story = Story::new();
        let first = story.send(1, "LLEN a");
        let second = story.send(second_connection, "LLEN b");
        story.commit("RPUSH a 1 ; RPUSH b 1");
        story.reply(first, integers(&[1]));
        story.reply(second, integers(&[0]));
        story.is_accepted()
    };
    assert_eq!([2, 1].map(is_accepted), [true, false]);
}

#[test]
fn a_write_needs_an_entry_of_its_own_unless_it_changes_nothing() {
    let is_accepted = |second_answer| {
        let mut story = Story::new();
        story.commit("RPUSH a 1");
        let first = story.send(1, "DEL a");
        let second = story.send(2, "DEL a");
        story.commit("DEL a");
        story.reply(first, integers(&[1]));
        story.reply(second, integers(&[second_answer]));
        story.is_accepted()
    };
    assert_eq!([0, 1].map(is_accepted), [true, false]);
}

#[test]
fn a_write_is_not_committed_after_a_read_that_follows_its_unknown() {
    let is_accepted = |is_committed| {
        let mut story = Story::new();
        let write = story.send(1, "RPUSH a 1");
        story.reply(write, Outcome::Unknown);
        let read = story.send(2, "LLEN a");
        story.reply(read, integers(&[0]));
        if is_committed {
            story.commit("RPUSH a 1");
        }
        story.is_accepted()
    };
    assert_eq!([false, true].map(is_accepted), [true, false]);
}

/// Such an attempt changes its stream, because it creates its consumer.
#[test]
fn the_empty_attempt_of_a_later_waiter_is_not_taken_for_an_unknown_write() {
    const READ: &str = "XREADGROUP GROUP g b BLOCK 0 STREAMS a >";
    let mut story = Story::new();
    story.commit("XGROUP CREATE a g 0 MKSTREAM");
    let unknown = story.send(1, READ);
    story.reply(unknown, Outcome::Unknown);
    let read = story.send(2, "XLEN a");
    story.reply(read, integers(&[0]));

    let waiter = story.send(3, READ);
    story.commit(READ);
    story.reply(waiter, Outcome::Refused);
    assert!(story.is_accepted());
}

#[test]
fn an_exec_does_not_pass_after_one_entry_has_created_and_deleted_its_key() {
    let is_accepted = |other_write| {
        let mut story = Story::new();
        let watch = story.send_as(Role::Watch, 1, commands("WATCH a"));
        story.reply(watch, Outcome::Watched);
        story.commit(other_write);
        let exec = story.send_as(Role::WatchedExec, 1, commands("RPUSH a 2"));
        story.commit("RPUSH a 2");
        story.reply(exec, integers(&[1]));
        story.is_accepted()
    };
    assert_eq!(["RPUSH b 1 ; DEL a", "RPUSH a 1 ; DEL a"].map(is_accepted), [true, false]);
}

#[test]
fn the_entry_of_a_script_has_the_reply_and_the_writes_of_the_state_before_it() {
    let is_accepted = |(logged_write, length)| {
        let mut story = Story::new();
        story.commit("RPUSH a 1");
        let source = "local n = redis.call('LLEN', 'a') redis.call('SET', 'b', n) return n";
        let request = story.send_as(Role::None, 1, vec![script(source, &[])]);

        let mut reply = Vec::new();
        encode_reply(&mut reply, &Reply::Answers(vec![Answer::Value(Value::Integer(length))]));
        let batch = Batch::all(commands(logged_write));
        story.commit_action(Action::Scripted {
            batch,
            reply: reply.into(),
            seed: 0,
            write_id: None,
        });
        story.reply(request, integers(&[length]));
        story.is_accepted()
    };
    let entries = [("SET b 1", 1), ("SET b 0", 1), ("SET b 1", 0)];
    assert_eq!(entries.map(is_accepted), [true, false, false]);
}

#[test]
fn a_waiter_sleeps_only_beside_an_empty_key() {
    let is_accepted = |write| {
        let mut story = Story::new();
        story.send(1, "BLPOP a 0");
        story.commit(write);
        story.oracle.history.note_waiters(&[PROCESS], story.oracle.log.len(), 0);
        story.is_accepted()
    };
    assert_eq!(["RPUSH b 1", "RPUSH a 1"].map(is_accepted), [true, false]);
}
