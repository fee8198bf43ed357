//! The oracle: a separate state machine that replays the committed log, and so knows every right reply.
//!
//! During a run, it only records the entries in the order of their commits, and the requests of all
//! clients with their replies. It takes no random numbers, so it changes no seed. At the end, it finds
//! the *positions* in the log at which each reply is right. Then it has to be possible to choose one
//! position for each reply, so that all rules hold.
//!
//! | file | job |
//! |---|---|
//! | `committed` | records the committed entries of all shards as one log |
//! | `history` | records the requests and their replies, and leaves out those that are exempt |
//! | `operation` | one such request, and the comparison of its reply |
//! | `replay` | applies the log to the oracle's state machines |
//! | `writes` | finds the entries that a request may have made, and records the changes of watched keys |
//! | `reads` | finds the states that explain a reply without an entry |
//! | `dry_run`, `scripts` | run commands and Lua on a state, without changing it |
//! | `rules` | the order on a connection, UNKNOWN, WATCH, and one request for each write in the log |
//!
//! The oracle executes commands with the product's state machine. So it checks all that lies between
//! a client and that state machine, but not what a command does.

mod committed;
mod dry_run;
mod history;
mod operation;
mod reads;
mod replay;
mod rules;
mod scripts;
#[cfg(test)]
mod tests;
mod writes;

use raftcache::acl::AuthContext;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{Reply, Request};

use super::front_ends;
use super::node::{StateFault, wal_config};
use super::trace::Trace;
use super::world::World;
use committed::CommittedLog;
use history::History;
pub use operation::{Connection, Outcome, Role};
use replay::Replay;

/// The records of one run.
#[derive(Default)]
pub struct Oracle {
    pub log: CommittedLog,
    pub history: History,
}

/// The writes for which the oracle tries whether they may have been answered without an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DryRuns {
    /// These are the writes that match no entry which has changed their keys.
    Likely,
    All,
}

impl Oracle {
    /// Checks all replies so far, and counts the situations that they were in.
    fn check(&self, has_shards: bool, trace: &mut Trace) -> Result<(), String> {
        let operations = self.history.operations(has_shards);
        let writes = writes::find(Replay::new(&self.log), &operations);

        let place = |dry_runs| {
            let needs_state =
                |number: usize| dry_runs == DryRuns::All || !writes.had_effect[number];
            let states = reads::find(Replay::new(&self.log), &operations, needs_state);
            rules::check(&operations, &writes, &states)
        };

        // Dry runs are slow. But a write without an entry may look like a part of another's entry.
        let situations = place(DryRuns::Likely).or_else(|_| place(DryRuns::All))?;
        for situation in situations {
            trace.count(situation);
        }
        Ok(())
    }
}

impl World {
    /// Notes that a node has started, perhaps with a snapshot of entries that the oracle hasn't seen.
    pub fn show_start_to_oracle(&mut self, number: usize) {
        let machine = &self.machines[number];
        let Some(process) = machine.process.as_ref().filter(|_| !machine.is_copy) else { return };
        let Some(cluster) = process.identity.cluster else { return };

        let config = wal_config(&self.plan, &process.identity, cluster);
        let index = process.router.group().fsm().applied();
        self.oracle.log.note_snapshot(self.shard, index, &machine.disk, config);
    }

    /// Notes the entries that a node's last turn has committed.
    pub fn show_commits_to_oracle(&mut self, number: usize) {
        let machine = &self.machines[number];
        let Some(process) = machine.process.as_ref().filter(|_| !machine.is_copy) else { return };

        let log = &mut self.oracle.log;
        for index in log.last_index(self.shard) + 1..=process.raft().commit().0 {
            let Some(entry) = self.invariants.logs.entry_of(process.node(), index) else { break };
            log.push(self.shard, entry.clone());
            self.trace.log(self.now, || format!("step {} commits {:?}", log.len(), entry.id));
        }
    }

    /// Notes an input of a router, if it comes from a client.
    pub fn show_input_to_oracle(&mut self, number: usize, input: &Input) {
        let process = self.machines[number].epoch;
        match *input {
            Input::Request { ticket, ref request, ref auth } => {
                self.show_request_to_oracle(number, ticket, request, auth);
            }
            Input::Unblock(number, _) => {
                self.oracle.history.note_unblock(Connection { process, number });
            }
            Input::ConnectionClosed { connection: number } => {
                self.oracle.history.note_end(Connection { process, number });
            }
            _ => {}
        }
    }

    /// Notes that a request has reached a node. The client of a front end reports its requests itself.
    pub fn show_request_to_oracle(
        &mut self,
        number: usize,
        ticket: Ticket,
        request: &Request,
        auth: &AuthContext,
    ) {
        let Some(process) = &self.machines[number].process else { return };
        if !front_ends::is_theirs(ticket.connection) {
            let connection = Connection { process: process.epoch, number: ticket.connection };
            let steps = self.oracle.log.len();
            let history = &mut self.oracle.history;
            history.note_request(connection, ticket.number, request, auth, steps, self.now);
        }
    }

    /// Notes a reply that a running node gives to a client without a front end.
    pub fn show_reply_to_oracle(&mut self, number: usize, ticket: Ticket, reply: &Reply) {
        let machine = &self.machines[number];
        let connection = Connection { process: machine.epoch, number: ticket.connection };

        // The simulator has given this node a wrong state, which the node notices only later.
        let is_trusted = machine.state_fault == StateFault::None;
        let outcome = if is_trusted { Outcome::of(reply) } else { Outcome::Lost };
        let steps = self.oracle.log.len();
        self.oracle.history.note_outcome(connection, ticket.number, outcome, steps, self.now);
    }

    /// Notes the blocking commands that still wait. The cluster has to be healthy, and their keys must
    /// not have changed for some seconds.
    pub fn show_waiters_to_oracle(&mut self) {
        let machines = (0..self.plan.shards).flat_map(|shard| self.machines_of(shard));
        let processes = machines.filter_map(|machine| machine.process.as_ref());
        let running = Vec::from_iter(processes.map(|process| process.epoch));
        self.oracle.history.note_waiters(&running, self.oracle.log.len(), self.now);
    }

    /// Checks all replies of the run against the committed log.
    pub fn check_with_oracle(&mut self) {
        if let Err(why) = self.oracle.check(self.plan.has_shards(), &mut self.trace) {
            panic!("the oracle disagrees: {why}");
        }
    }
}
