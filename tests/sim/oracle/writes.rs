//! Finds the entries that each request may have made, and records the changes of watched keys.
//!
//! An entry doesn't name its client. So it matches each request that was in flight at its commit, has
//! its commands, and has got the answers that the oracle gets for them. The entry of a script matches
//! if the oracle's run of that script has the same answers and leaves the same keys behind.

use std::collections::BTreeMap;

use raftcache::fsm::{Action, Fsm, Proposal};
use raftcache::request::bytes::decode_reply;
use raftcache::request::{Answer, Command, Key, Reply, Value};
use raftcache::util::encoding::Reader;

use super::dry_run::{Content, DryRun, content_of, version_of};
use super::history::slot_of_key;
use super::operation::{Operation, Outcome, Position, Role, keys_of, may_block};
use super::replay::{Applied, Replay};
use super::scripts::Interpreter;
use crate::resp::shown;

/// An entry that a request may have made.
#[derive(Debug, Clone, Copy)]
pub struct Match {
    /// The position of the request's first command.
    pub position: Position,
    /// Whether the entry has changed a key of the request.
    pub has_effect: bool,
    /// Whether it is the attempt of a blocking command that has found nothing. Any waiter may have
    /// made it, whatever its later reply.
    pub is_empty_attempt: bool,
}

/// The result of a replay. Its lists have an element for each operation.
#[derive(Default)]
pub struct Writes {
    /// The matching entries, in the order of the log.
    pub matches: Vec<Vec<Match>>,
    /// Whether any of them has an effect.
    pub had_effect: Vec<bool>,
    /// For each key that a WATCH names, the numbers of steps after which it had just changed.
    pub changes: BTreeMap<Key, Vec<usize>>,
}

/// A request that would be this part of an entry.
struct Part {
    operation: usize,
    first_command: usize,
}

/// The requests with scripts that give the answers of an entry, and what they leave in the keys.
struct ScriptRun {
    parts: Vec<Part>,
    contents: Vec<(Key, Content)>,
}

/// Replays the whole log.
pub fn find(mut replay: Replay, operations: &[Operation]) -> Writes {
    let mut writes = Writes { matches: vec![Vec::new(); operations.len()], ..Writes::default() };
    let mut interpreter = Interpreter::default();
    let watches = operations.iter().filter(|operation| operation.role == Role::Watch);
    let mut versions = BTreeMap::from_iter(watches.flat_map(Operation::keys).map(|key| (key, 0)));

    let may_be_logged = |&number: &usize| {
        let Operation { batch, outcome, .. } = &operations[number];
        batch.is_write() && !matches!(outcome, Outcome::Asleep | Outcome::Refused)
    };
    let mut later = (0..operations.len()).filter(may_be_logged).peekable();
    let mut in_flight = Vec::new();

    while !replay.is_at_end() {
        let steps = replay.steps;
        while let Some(number) = later.next_if(|&number| operations[number].called.steps <= steps) {
            in_flight.push(number);
        }
        in_flight.retain(|&number| operations[number].last_steps() > steps);

        // Scripts have to run before their entry is applied.
        let mut script_runs = Vec::new();
        let mut action = None;
        if let Some((proposal, fsm)) = replay.next_proposal() {
            script_runs = run_scripts(&mut interpreter, fsm, &proposal, operations, &in_flight);
            action = Some(proposal.action);
        }
        let applied = replay.advance();

        let parts = match (action, &applied.reply) {
            (Some(Action::Run { batch, .. }), Some(Reply::Answers(answers))) => {
                parts_of_batch(&batch.commands, answers, operations, &in_flight)
            }
            (Some(Action::Scripted { .. }), Some(Reply::Answers(_))) => {
                script_runs.retain(|run| has_contents(replay.last_state(), &run.contents));
                script_runs.into_iter().flat_map(|run| run.parts).collect()
            }
            _ => Vec::new(),
        };
        for Part { operation, first_command } in parts {
            let position = Position { steps: replay.steps, command: first_command };
            let has_effect = applied.changes_any(&operations[operation].keys());
            let is_empty_attempt = operations[operation].is_blocking()
                && matches!(&applied.reply, Some(Reply::Answers(answers))
                    if answers.get(first_command).is_some_and(|answer| shown(answer) == Value::Null));
            writes.matches[operation].push(Match { position, has_effect, is_empty_attempt });
        }
        record_changes(&replay, &applied, &mut versions, &mut writes.changes);
    }

    let had_effect = |matches: &Vec<Match>| matches.iter().any(|entry| entry.has_effect);
    writes.had_effect = writes.matches.iter().map(had_effect).collect();
    writes
}

/// The requests that have some consecutive commands of an entry, with their answers.
fn parts_of_batch(
    logged: &[Command],
    answers: &[Answer],
    operations: &[Operation],
    in_flight: &[usize],
) -> Vec<Part> {
    let mut parts = Vec::new();
    for &number in in_flight {
        let Operation { batch, outcome, .. } = &operations[number];
        let count = batch.commands.len();
        for (first_command, commands) in logged.windows(count).enumerate() {
            if batch.commands.iter().zip(commands).all(is_logged_as)
                && outcome.agrees_with(&answers[first_command..][..count])
            {
                parts.push(Part { operation: number, first_command });
            }
        }
    }
    parts
}

/// Whether a client's command is this one of the log. A blocking command that follows its key to
/// another shard has a shorter timeout there.
fn is_logged_as((sent, logged): (&Command, &Command)) -> bool {
    let (Command::Call(sent_call), Command::Call(logged_call)) = (sent, logged) else {
        return sent == logged;
    };
    if sent_call.keys() != logged_call.keys() {
        return false;
    }

    let pairs = sent_call.arguments().zip(logged_call.arguments());
    let is_number =
        |argument| str::from_utf8(argument).is_ok_and(|text| text.parse::<f64>().is_ok());
    let mut differences = pairs.filter(|(sent, logged)| sent != logged);
    sent_call.arguments().count() == logged_call.arguments().count()
        && differences.all(|(timeout, _)| may_block(sent) && is_number(timeout))
}

/// Runs each request with scripts that may have made the next entry, on the state before that entry.
fn run_scripts(
    interpreter: &mut Interpreter,
    fsm: &Fsm,
    proposal: &Proposal,
    operations: &[Operation],
    in_flight: &[usize],
) -> Vec<ScriptRun> {
    let Action::Scripted { batch, reply, .. } = &proposal.action else { return Vec::new() };
    let Ok(Reply::Answers(stored)) = decode_reply(&mut Reader::new(reply.clone())) else {
        return Vec::new();
    };
    let told = Vec::from_iter(stored.iter().map(shown));
    let logged_keys = keys_of(&batch.commands);

    let mut runs = Vec::new();
    for (place, &first) in in_flight.iter().enumerate() {
        // A request without a reply stays in flight for good, so it is tried only for its own keys.
        let operation = &operations[first];
        let shares_key = || operation.keys().iter().any(|key| logged_keys.contains(key));
        if !operation.has_script() || !(operation.outcome.is_checked() || shares_key()) {
            continue;
        }
        let Some(parts) = parts_of_bundle(&stored, operations, &in_flight[place..]) else {
            continue;
        };

        let mut dry_run = DryRun::new(fsm, proposal.stamp_ms);
        let mut answers = Vec::new();
        for part in &parts {
            let commands = &operations[part.operation].batch.commands;
            answers.extend(interpreter.execute(
                commands,
                &told[part.first_command..],
                &mut dry_run,
            ));
        }
        if answers.iter().map(shown).eq(told.iter().cloned()) {
            let keys = dry_run.written_keys().chain(logged_keys.iter().copied());
            let contents = keys.map(|key| (key.clone(), dry_run.content_of(key))).collect();
            runs.push(ScriptRun { parts, contents });
        }
    }
    runs
}

/// The first of these requests and the next ones of its connection, if together they have got exactly
/// the answers that an entry stores.
fn parts_of_bundle(
    stored: &[Answer],
    operations: &[Operation],
    in_flight: &[usize],
) -> Option<Vec<Part>> {
    let connection = operations[in_flight[0]].connection;
    let mut own = in_flight.iter().filter(|&&number| operations[number].connection == connection);

    let mut parts = Vec::new();
    let mut first_command = 0;
    while first_command < stored.len() {
        let &number = own.next()?;
        let operation = &operations[number];
        let answers = stored[first_command..].get(..operation.batch.commands.len())?;
        if !operation.has_script() || !operation.outcome.agrees_with(answers) {
            return None;
        }
        parts.push(Part { operation: number, first_command });
        first_command += answers.len();
    }
    Some(parts)
}

fn has_contents(fsm: &Fsm, contents: &[(Key, Content)]) -> bool {
    contents.iter().all(|(key, content)| content_of(fsm, key, 0) == *content)
}

/// Notes the watched keys that the last step has changed. `versions` has their versions before it.
fn record_changes(
    replay: &Replay,
    applied: &Applied,
    versions: &mut BTreeMap<&Key, u64>,
    changes: &mut BTreeMap<Key, Vec<usize>>,
) {
    for (&key, version) in versions {
        let Some((_, fsm)) = replay.serving(slot_of_key(key)).next() else { continue };
        let version_before = std::mem::replace(version, version_of(fsm, key, fsm.log_time_ms()));

        // The versions don't show a key that one entry creates and deletes.
        if *version != version_before || applied.stored.contains(key) {
            changes.entry(key.clone()).or_default().push(replay.steps);
        }
    }
}
