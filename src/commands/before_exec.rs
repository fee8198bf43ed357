//! Answers OBJECT IDLETIME and OBJECT FREQ in a transaction.
//!
//! Each node has its own figures about the use of keys, so the state machine can't return them with
//! the other answers. After the transaction, a later command such as GET would have spoiled them. So
//! EXEC asks for them first, and corrects them for the commands that precede each question. The
//! transaction itself only finds out whether the key exists.

use std::collections::BTreeMap;

use super::plan::{Continuation, PlanStep};
use super::state::{BeforeExec, ClientState, Queued, UsageStage};
use super::{keys, table, transaction};
use crate::acl::Calls;
use crate::request::{Answer, Command, Key, Request};

/// Takes the answers to a request that precedes a transaction. Returns the next one, or the transaction.
pub fn resume(
    mut before: Box<BeforeExec>,
    answers: &[Answer],
    state: &mut ClientState,
) -> PlanStep {
    let search_from = match before.stage {
        UsageStage::FirstRead => {
            // A follower may forward the first read, so only a second one is sure to wait until
            // this node has applied the connection's earlier commands.
            before.stage = UsageStage::SecondRead;
            let read = keys::read_before_usage(state.settings.db, state.settings.consistency);
            return (read, Continuation::BeforeExec(before));
        }
        UsageStage::SecondRead => 0,
        UsageStage::Query(position) => {
            if let Queued::Usage(query) = &mut before.exec.queued[position]
                && let [Answer::Integer(idle_s), Answer::Integer(frequency)] = *answers
            {
                query.idle_s = idle_s;
                query.frequency = frequency;
            }
            position + 1
        }
    };

    if let Some((position, query)) = before.exec.usage_query_from(search_from) {
        let request = Request::Usage(query.key.clone());
        state.calls = Calls::One(query.command);
        before.stage = UsageStage::Query(position);
        return (request, Continuation::BeforeExec(before));
    }

    count_own_uses(&mut before, state.settings.no_touch);
    let BeforeExec { batch, calls, exec, .. } = *before;
    transaction::send(batch, calls, exec, state)
}

/// Clears the idle time of each key that the transaction uses before it asks about it.
fn count_own_uses(BeforeExec { batch, calls, exec, .. }: &mut BeforeExec, no_touch: bool) {
    const NEVER_USED: usize = usize::MAX;

    // This maps a key to the position of its first use in the batch. A transaction may name a
    // million keys, so only those that OBJECT asks about are kept.
    let mut first_uses = BTreeMap::new();
    let mut last_question = 0;
    for queued in &exec.queued {
        if let Queued::Usage(query) = queued {
            first_uses.insert(query.key.clone(), NEVER_USED);
            last_question = query.position;
        }
    }

    let commands = batch.commands[..last_question].iter().zip(calls.of_each_command());
    for (position, (command, called)) in commands.enumerate() {
        let spec = called.and_then(|called| table::find(called.name.as_bytes()));
        if !command.changes_keys() && !spec.is_some_and(|spec| spec.reads_are_uses(no_touch)) {
            continue;
        }

        let mut record_first_use = |key: &Key| {
            if let Some(first_use) = first_uses.get_mut(key) {
                *first_use = position.min(*first_use);
            }
        };
        command.each_key(&mut |key| record_first_use(key));
        if let Command::Many(many) = command {
            for single in Command::all_of(many) {
                single.each_key(&mut |key| record_first_use(key));
            }
        }
    }

    for queued in &mut exec.queued {
        if let Queued::Usage(query) = queued
            && first_uses[&query.key] < query.position
        {
            query.idle_s = 0;
        }
    }
}
