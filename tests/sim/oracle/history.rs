//! The requests of all clients with their replies, in the order of their calls.
//!
//! | exempt | reason |
//! |---|---|
//! | stale reads, refusals, and scripts that end with an error | They promise nothing about the log |
//! | a nil from an EXEC with an absent watched key, or through a front end | A node may refuse an EXEC in doubt |
//! | a nil after CLIENT UNBLOCK | The command may have made no attempt |
//! | subscriptions, scripts that publish, and SCRIPT LOAD | They use data that isn't in keys |
//! | with shards, a request without a key, unless it is for a database of the first shard | It has no slot |

use std::collections::BTreeMap;

use raftcache::acl::{AuthContext, Calls};
use raftcache::request::shards::slot_of;
use raftcache::request::{Batch, Command, Consistency, Key, Request, Value};

use super::operation::{Connection, Moment, Operation, Outcome, Role, is_script, keys_of};
use super::scripts;

/// A request that has no reply yet.
struct Open {
    /// Its place in [`History::operations`].
    place: usize,
    is_unblocked: bool,
}

#[derive(Default)]
pub struct History {
    operations: Vec<Operation>,
    /// The requests without a reply, by their connections and their numbers there.
    open: BTreeMap<Connection, BTreeMap<u64, Open>>,
    last_order: u64,
}

impl History {
    fn moment(&mut self, steps: usize, time_us: u64) -> Moment {
        self.last_order += 1;
        Moment { steps, order: self.last_order, time_us }
    }

    /// Notes a request for a router, unless it is exempt.
    pub fn note_request(
        &mut self,
        connection: Connection,
        number: u64,
        request: &Request,
        auth: &AuthContext,
        steps: usize,
        time_us: u64,
    ) {
        let Request::Run { batch, consistency, .. } = request else { return };
        let may_be_stale = *consistency == Consistency::Stale || auth.follows_readonly;
        let is_unknown_script = |command| is_script(command) && !scripts::can_run(command);
        if (may_be_stale && !batch.is_write()) || batch.commands.iter().any(is_unknown_script) {
            return;
        }

        let role = match &auth.calls {
            Calls::One(command) if command.name == "watch" => Role::Watch,
            Calls::Many(_) if !batch.guards.is_empty() => Role::WatchedExec,
            _ => Role::None,
        };
        self.note_call(connection, number, batch, role, steps, time_us);
    }

    /// Notes that a client has sent a batch, when the committed log had this many steps.
    pub fn note_call(
        &mut self,
        connection: Connection,
        number: u64,
        batch: &Batch,
        role: Role,
        steps: usize,
        time_us: u64,
    ) {
        // A read that has waited outside of the router is noted a second time when it gets there.
        let open = self.open.entry(connection).or_default();
        if open.contains_key(&number) {
            return;
        }
        open.insert(number, Open { place: self.operations.len(), is_unblocked: false });

        let called = self.moment(steps, time_us);
        self.operations.push(Operation {
            connection,
            slot: None,
            batch: batch.clone(),
            role,
            called,
            returned: None,
            outcome: Outcome::Lost,
        });
    }

    /// Notes the reply to a request. It is ignored if the request is exempt.
    pub fn note_outcome(
        &mut self,
        connection: Connection,
        number: u64,
        outcome: Outcome,
        steps: usize,
        time_us: u64,
    ) {
        let open = self.open.get_mut(&connection).and_then(|open| open.remove(&number));
        let Some(Open { place, is_unblocked }) = open else { return };
        let returned = self.moment(steps, time_us);
        let operation = &mut self.operations[place];
        operation.returned = Some(returned);

        let has_absent_key = operation.batch.guards.iter().any(|guard| guard.version == 0);
        let is_error = |value: &Value| matches!(value, Value::Error(_));
        operation.outcome = match outcome {
            Outcome::GuardFailed if operation.role == Role::WatchedExec && has_absent_key => {
                Outcome::Refused
            }
            _ if is_unblocked && outcome.values() == [Value::Null] => Outcome::Refused,
            // The other commands of a batch with scripts have no versions either.
            Outcome::Answers(_) | Outcome::Values(_) if operation.has_script() => {
                let values = outcome.values();
                if values.iter().any(is_error) { Outcome::Lost } else { Outcome::Values(values) }
            }
            outcome => outcome,
        };
    }

    /// Notes that the blocking command of a connection has to end.
    pub fn note_unblock(&mut self, connection: Connection) {
        for open in self.open.entry(connection).or_default().values_mut() {
            open.is_unblocked = true;
        }
    }

    /// Notes that a connection is closed, so that its requests get no replies.
    pub fn note_end(&mut self, connection: Connection) {
        self.open.remove(&connection);
    }

    /// Adds a claim for each blocking command that waits at one of these processes: it would get nil.
    pub fn note_waiters(&mut self, processes: &[u64], steps: usize, time_us: u64) {
        let now = self.moment(steps, time_us);
        let running = self.open.iter().filter(|(open, _)| processes.contains(&open.process));
        for open in running.flat_map(|(_, requests)| requests.values()) {
            let waiter = &self.operations[open.place];
            if waiter.is_blocking() {
                let outcome = Outcome::Asleep;
                let claim =
                    Operation { called: now, returned: Some(now), outcome, ..waiter.clone() };
                self.operations.push(claim);
            }
        }
    }

    /// The requests that may have had an effect or have a reply to check, in the order of their calls.
    pub fn operations(&self, has_shards: bool) -> Vec<Operation> {
        let mut operations = Vec::new();
        for operation in &self.operations {
            // A refused EXEC still ends the watches of its connection.
            if operation.outcome == Outcome::Refused && operation.role != Role::WatchedExec {
                continue;
            }
            match has_shards {
                true => operations.extend(divide_by_slots(operation)),
                false => operations.push(operation.clone()),
            }
        }
        operations
    }
}

/// The slot of a key; `None` if it is in a database that only the first shard has.
pub fn slot_of_key(key: &Key) -> Option<usize> {
    (key.db == 0).then(|| slot_of(&key.name))
}

/// The slots of all data that commands need, each once.
fn slots_of(commands: &[Command]) -> Vec<Option<usize>> {
    let mut slots = Vec::from_iter(keys_of(commands).into_iter().map(slot_of_key));
    let needs_first_shard = |command: &Command| {
        matches!(command, Command::Count { db: 1.. } | Command::Clear { db: Some(1..) })
    };
    if commands.iter().any(needs_first_shard) {
        slots.push(None);
    }

    slots.sort_unstable();
    slots.dedup();
    slots
}

/// Gives an operation its slot. One with several slots, such as an MGET, is divided into its commands.
fn divide_by_slots(operation: &Operation) -> Vec<Operation> {
    if let [slot] = slots_of(&operation.batch.commands)[..] {
        return vec![Operation { slot, ..operation.clone() }];
    }

    let mut parts = Vec::new();
    for (place, command) in operation.batch.commands.iter().enumerate() {
        let batch = Batch::of(command.clone());
        let [slot] = slots_of(&batch.commands)[..] else { continue };
        let outcome = match &operation.outcome {
            Outcome::Answers(answers) => Outcome::Answers(vec![answers[place].clone()]),
            Outcome::Values(values) => Outcome::Values(vec![values[place].clone()]),
            outcome => outcome.clone(),
        };
        parts.push(Operation { slot, batch, outcome, ..*operation });
    }
    parts
}
