//! Finds the states that explain a reply without an entry: that to a read, or to a write without effect.
//!
//! A node reads by its own estimate of log time. The oracle takes that from the reply, as far as the
//! state allows it.

use raftcache::fsm::Fsm;
use raftcache::request::{Answer, Command, Ttl, Value};

use super::dry_run::{DryRun, read, version_of};
use super::operation::{Operation, Outcome, Position};
use super::replay::{Applied, Replay};
use super::scripts::Interpreter;

/// A request between its call and its return.
struct InFlight {
    number: usize,
    /// Whether the last state has explained its reply; `None` if it wasn't tried on any.
    was_explained: Option<bool>,
}

/// Replays the whole log, and returns the states for each operation, in the order of the log. It tries
/// only the operations whose numbers are `wanted`.
pub fn find(
    mut replay: Replay,
    operations: &[Operation],
    wanted: impl Fn(usize) -> bool,
) -> Vec<Vec<Position>> {
    let mut states = vec![Vec::new(); operations.len()];
    let mut interpreter = Interpreter::default();
    let is_tried = |&number: &usize| operations[number].outcome.is_checked() && wanted(number);
    let mut later = (0..operations.len()).filter(is_tried).peekable();
    let mut in_flight = Vec::new();
    let mut applied = Applied::default();

    loop {
        let steps = replay.steps;
        while let Some(number) = later.next_if(|&number| operations[number].called.steps <= steps) {
            in_flight.push(InFlight { number, was_explained: None });
        }
        in_flight.retain(|request| operations[request.number].last_steps() >= steps);

        for InFlight { number, was_explained } in &mut in_flight {
            // A dry run is slow, so a write without guards keeps its result until one of its keys changes.
            let operation = &operations[*number];
            let is_plain_write = operation.batch.is_write() && operation.batch.guards.is_empty();
            if !is_plain_write || applied.changes_any(&operation.keys()) {
                *was_explained = None;
            }
            let explain = || is_explained(&replay, &mut interpreter, operation);
            if *was_explained.get_or_insert_with(explain) {
                states[*number].push(Position::after(steps));
            }
        }

        if replay.is_at_end() {
            return states;
        }
        applied = replay.advance();
    }
}

/// Whether the present state gives a request its reply, and stays as it is.
fn is_explained(replay: &Replay, interpreter: &mut Interpreter, operation: &Operation) -> bool {
    replay.serving(operation.slot).any(|(shard, fsm)| {
        let mut is_right_at = |time_ms| has_reply(fsm, time_ms, interpreter, operation);

        // A read that precedes a write in its pipeline runs as of that write's stamp, and so does the
        // check of a guard.
        let next_stamp_ms = || replay.next_stamp_ms(shard, operation.last_steps());
        is_right_at(fsm.log_time_ms())
            || time_in_reply_ms(fsm, operation).is_some_and(&mut is_right_at)
            || next_stamp_ms().is_some_and(is_right_at)
    })
}

/// Whether a state gives a request its reply at a log time, and stays as it is.
fn has_reply(
    fsm: &Fsm,
    time_ms: u64,
    interpreter: &mut Interpreter,
    operation: &Operation,
) -> bool {
    let Operation { batch, outcome, .. } = operation;
    let time_ms = time_ms.max(fsm.log_time_ms());
    if batch.guards.iter().any(|guard| version_of(fsm, &guard.key, time_ms) != guard.version) {
        return *outcome == Outcome::GuardFailed;
    }

    let mut dry_run = DryRun::new(fsm, time_ms);
    let answers = interpreter.execute(&batch.commands, &outcome.values(), &mut dry_run);

    // An attempt of XREADGROUP that finds nothing still notes that its consumer was seen.
    let may_have_effect = *outcome == Outcome::Asleep;
    outcome.agrees_with(&answers) && (may_have_effect || !dry_run.has_effect)
}

/// The log time that the TTL in a reply implies, if it isn't before the time of this state.
fn time_in_reply_ms(fsm: &Fsm, operation: &Operation) -> Option<u64> {
    let commands = &operation.batch.commands;
    commands.iter().enumerate().find_map(|(place, command)| {
        let Command::Ttl(_) = command else { return None };
        let Answer::Ttl(Ttl::Ms(left_ms)) = read(fsm, command.clone(), 0) else { return None };
        let &Value::Integer(told_ms @ 1..) = operation.outcome.values().get(place)? else {
            return None;
        };
        Some(fsm.log_time_ms() + left_ms.checked_sub(told_ms as u64)?)
    })
}
