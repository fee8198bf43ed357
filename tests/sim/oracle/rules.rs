//! Chooses a position for each reply, among those at which it is right, so that all rules hold.
//!
//! | rule | |
//! |---|---|
//! | order | Positions never decrease from one request of a connection to the next, within a slot |
//! | UNKNOWN | A request that begins after an UNKNOWN, at that process and on one of its keys, lies behind that write if it is ever committed |
//! | WATCH | No entry between the positions of a WATCH and its successful EXEC changes a watched key |
//! | one entry each | No two replies rest on the same command of the log |
//!
//! The first three rules only say that a position has to be late enough. So each reply begins at its
//! earliest position, and moves on while a rule demands that. If one runs out of positions, no choice
//! exists.

use std::collections::{BTreeMap, BTreeSet};

use raftcache::request::Key;

use super::operation::{Connection, Operation, Outcome, Position, Role};
use super::writes::Writes;

/// The earliest position that a request may have.
#[derive(Clone, Copy)]
struct Bound {
    position: Position,
    reason: Reason,
    /// The number of the other operation that the reason is about.
    other: usize,
}

#[derive(Clone, Copy)]
enum Reason {
    EarlierRequestOfConnection,
    WriteThatEndedWithUnknown,
    ExecThatPassedAfterChange,
}

/// A WATCH, and an EXEC that has passed after it.
struct Watched {
    watch: usize,
    exec: usize,
}

/// The operations, each with the positions at which its reply is right and with its bound.
struct Placement<'a> {
    operations: &'a [Operation],
    candidates: Vec<Vec<Position>>,
    bounds: Vec<Option<Bound>>,
}

/// Checks all rules. `states` has the positions without an entry for each operation. Returns the name of
/// a situation for each time that it was checked.
pub fn check(
    operations: &[Operation],
    writes: &Writes,
    states: &[Vec<Position>],
) -> Result<Vec<&'static str>, String> {
    let mut candidates = states.to_vec();
    for (positions, matches) in candidates.iter_mut().zip(&writes.matches) {
        positions.extend(matches.iter().map(|entry| entry.position));
        positions.sort_unstable();
    }
    let bounds = bounds_after_unknown(operations, writes);
    let mut placement = Placement { operations, candidates, bounds };

    let mut situations = Vec::new();
    for (number, operation) in operations.iter().enumerate() {
        if operation.outcome.is_checked() {
            placement.check_is_explained(number)?;
            situations.extend(placement.situations_of(number));
        }
    }

    let watches = watches_that_held(operations);
    loop {
        let positions = placement.earliest_in_order()?;
        if !placement.delay_watches(&watches, &positions, &writes.changes) {
            break;
        }
    }
    situations.extend(watches.iter().map(|_| "oracle: EXECs that passed after WATCH"));

    placement.check_one_entry_each()?;
    Ok(situations)
}

impl Placement<'_> {
    fn describe(&self, number: usize) -> String {
        let positions = Vec::from_iter(self.candidates[number].iter().map(Position::to_string));
        format!("{}\n  right at: [{:.500}]", self.operations[number], positions.join(", "))
    }

    fn describe_violation(
        &self,
        number: usize,
        Bound { position, reason, other }: Bound,
    ) -> String {
        let why = match reason {
            Reason::EarlierRequestOfConnection => "it follows another request of its connection",
            Reason::WriteThatEndedWithUnknown => "it follows a write that has ended with UNKNOWN",
            Reason::ExecThatPassedAfterChange => "its EXEC has passed although a key changed there",
        };
        let request = self.describe(number);
        let other = self.describe(other);
        format!("a request can't precede {position}, because {why}:\n{request}\n{other}")
    }

    fn check_is_explained(&self, number: usize) -> Result<(), String> {
        if !self.candidates[number].is_empty() {
            return Ok(());
        }
        let what = match self.operations[number].outcome {
            Outcome::Asleep => "a waiter sleeps beside a committed element",
            _ => "no position between the call and the return explains a reply",
        };
        Err(format!("{what}:\n{}", self.describe(number)))
    }

    fn situations_of(&self, number: usize) -> Vec<&'static str> {
        let operation = &self.operations[number];
        let is_logged = self.candidates[number].iter().any(|position| position.is_in_entry());
        let mut situations = vec![match operation.outcome {
            Outcome::Asleep => "oracle: waiters without an element",
            Outcome::GuardFailed => "oracle: guards that failed",
            _ if operation.has_script() && is_logged => "oracle: scripts with an entry",
            _ if operation.has_script() => "oracle: scripts without an entry",
            _ if is_logged => "oracle: writes with an entry",
            _ if operation.batch.is_write() => "oracle: writes without an entry",
            _ if operation.batch.commands.len() > 1 => "oracle: reads of several commands",
            _ => "oracle: reads",
        }];

        if self.bounds[number].is_some_and(|bound| bound.position.steps > operation.called.steps) {
            situations.push("oracle: requests that waited for the commit of an unknown write");
        }
        situations
    }

    /// The earliest position of each reply that respects its bound and the order of its connection.
    fn earliest_in_order(&self) -> Result<Vec<Position>, String> {
        let mut positions = vec![Position::default(); self.operations.len()];
        let mut last_requests = BTreeMap::new();
        for (number, operation) in self.operations.iter().enumerate() {
            if !operation.outcome.is_checked() || operation.outcome == Outcome::Asleep {
                continue;
            }

            let previous = last_requests.insert((operation.connection, operation.slot), number);
            let by_order = previous.map(|other| Bound {
                position: positions[other],
                reason: Reason::EarlierRequestOfConnection,
                other,
            });
            let bounds = by_order.into_iter().chain(self.bounds[number]);
            let Some(bound) = bounds.max_by_key(|bound| bound.position) else {
                positions[number] = self.candidates[number][0];
                continue;
            };

            let mut candidates = self.candidates[number].iter().copied();
            let Some(position) = candidates.find(|&position| position >= bound.position) else {
                return Err(self.describe_violation(number, bound));
            };
            positions[number] = position;
        }
        Ok(positions)
    }

    /// Moves each WATCH behind the last change of its keys before its EXEC. Returns whether any has moved.
    fn delay_watches(
        &mut self,
        watches: &[Watched],
        positions: &[Position],
        changes: &BTreeMap<Key, Vec<usize>>,
    ) -> bool {
        let mut has_moved = false;
        for &Watched { watch, exec } in watches {
            let keys = self.operations[watch].keys();
            let all_changes = keys.into_iter().filter_map(|key| changes.get(key)).flatten();
            let changed_states = all_changes.map(|&steps| Position::after(steps));
            let last_change = changed_states.filter(|&state| state <= positions[exec]).max();

            if let Some(position) = last_change.filter(|&state| state > positions[watch]) {
                let reason = Reason::ExecThatPassedAfterChange;
                self.bounds[watch] = Some(Bound { position, reason, other: exec });
                has_moved = true;
            }
        }
        has_moved
    }

    /// Checks that each reply that needs an entry can have a command of the log to itself.
    fn check_one_entry_each(&self) -> Result<(), String> {
        let mut owners = BTreeMap::new();
        for (number, operation) in self.operations.iter().enumerate() {
            let needs_entry = self.candidates[number].iter().all(|position| position.is_in_entry());
            if operation.outcome.is_checked()
                && needs_entry
                && !self.claim(number, &mut owners, &mut BTreeSet::new())
            {
                let request = self.describe(number);
                return Err(format!("more writes were answered than committed:\n{request}"));
            }
        }
        Ok(())
    }

    /// Gives an operation one of its positions, if necessary by moving their owners to other ones. This
    /// is the search for an augmenting path in a bipartite matching.
    fn claim(
        &self,
        number: usize,
        owners: &mut BTreeMap<Position, usize>,
        visited: &mut BTreeSet<Position>,
    ) -> bool {
        let candidates = &self.candidates[number];
        let free = candidates.iter().find(|position| !owners.contains_key(position));
        let found = free.or_else(|| {
            candidates.iter().find(|&position| {
                visited.insert(*position) && self.claim(owners[position], owners, visited)
            })
        });

        let Some(&position) = found else { return false };
        owners.insert(position, number);
        true
    }
}

/// Pairs each EXEC that has passed with each WATCH on which it depends.
fn watches_that_held(operations: &[Operation]) -> Vec<Watched> {
    let mut pairs = Vec::new();
    let mut watching: BTreeMap<Connection, Vec<usize>> = BTreeMap::new();
    for (number, Operation { connection, role, outcome, .. }) in operations.iter().enumerate() {
        if *role == Role::Watch && outcome.is_checked() {
            watching.entry(*connection).or_default().push(number);
        }
        if *role != Role::WatchedExec {
            continue;
        }

        let watches = watching.remove(connection).unwrap_or_default();
        if matches!(outcome, Outcome::Answers(_) | Outcome::Values(_)) {
            pairs.extend(watches.into_iter().map(|watch| Watched { watch, exec: number }));
        }
    }
    pairs
}

/// The bound of each operation by the rule for UNKNOWN.
fn bounds_after_unknown(operations: &[Operation], writes: &Writes) -> Vec<Option<Bound>> {
    // An entry that several requests may have made doesn't prove that any one of them was committed.
    let mut authors: BTreeMap<Position, usize> = BTreeMap::new();
    for (operation, matches) in operations.iter().zip(&writes.matches) {
        for Position { steps, command: first } in matches.iter().map(|entry| entry.position) {
            for command in first..first + operation.batch.commands.len() {
                *authors.entry(Position { steps, command }).or_default() += 1;
            }
        }
    }

    let mut by_process_and_key: BTreeMap<(u64, &Key), Vec<Bound>> = BTreeMap::new();
    for (number, operation) in operations.iter().enumerate() {
        // The manual promises nothing after a blocking pop whose node has lost the key's shard.
        let may_be_in_other_shard = operation.is_blocking() && operation.slot.is_some();
        if operation.outcome != Outcome::Unknown || may_be_in_other_shard {
            continue;
        }
        let mut matches = writes.matches[number].iter().filter(|entry| !entry.is_empty_attempt);
        let own = matches.find(|entry| entry.has_effect && authors[&entry.position] == 1);
        let Some(entry) = own else { continue };

        let reason = Reason::WriteThatEndedWithUnknown;
        let bound = Bound { position: entry.position, reason, other: number };
        for key in operation.keys() {
            by_process_and_key.entry((operation.connection.process, key)).or_default().push(bound);
        }
    }

    let bound_of = |operation: &Operation| {
        let process = operation.connection.process;
        let keys = operation.keys();
        let bounds = keys.iter().filter_map(|&key| by_process_and_key.get(&(process, key)));
        let precedes = |bound: &&Bound| {
            let returned = operations[bound.other].returned;
            returned.is_some_and(|returned| returned.order < operation.called.order)
        };
        bounds.flatten().filter(precedes).max_by_key(|bound| bound.position).copied()
    };
    operations.iter().map(bound_of).collect()
}
