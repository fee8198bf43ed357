//! The turns of a simulated node. Like the event loop, a turn passes all inputs to the router and
//! carries out its effects. Then the invariants are checked.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::iter;
use std::mem::take;

use raftcache::raft::{Index, NodeId};
use raftcache::replica::group::{CanWait, Effects, Input, PeerMessage, Ticket};
use raftcache::request::{ErrorKind, Reply};
use raftcache::util::mutants::{self, Mutant};
use rand::RngExt;

use super::World;
use super::events::Event;
use crate::clock::{self, Clock};
use crate::front_ends;
use crate::invariants::Invariants;
use crate::node::{CrashPoint, Process, StateFault};
use crate::plan::MS;
use crate::tunnels::End;

/// A time that no run reaches.
const NEVER_US: u64 = 1 << 50;

/// The interval at which a node stores the acknowledged indexes.
const STORE_ACKNOWLEDGED_US: u64 = 500 * MS;

/// The state of a node before a turn.
#[derive(Clone, Copy)]
struct BeforeTurn {
    was_leader: bool,
    commit: Index,
}

/// The events in a turn at which the node may be told to crash.
fn crash_points_in(effects: &Effects, before: BeforeTurn, process: &Process) -> Vec<CrashPoint> {
    let promises =
        effects.messages.iter().filter_map(|(_, message)| Invariants::crash_point_of(message));
    let mut points: Vec<CrashPoint> = promises.collect();
    if !effects.replies.is_empty() {
        points.push(CrashPoint::Reply);
    }
    if process.leads() && !before.was_leader {
        points.push(CrashPoint::Elected);
    }
    if process.leads() && process.raft().commit() > before.commit {
        points.push(CrashPoint::Commit);
    }
    points
}

/// Lets the router take a turn with all inputs that have arrived.
fn run_router(process: &mut Process, clock: &Clock, now_us: u64) -> Effects {
    // A process is suspended just before it takes its inputs. So until it has taken the last one,
    // its clocks show the time at which it was suspended.
    let suspended_at = process.paused.take().map(|(since, _)| clock.read(since));
    let current = clock.read(now_us);

    let is_drained = Cell::new(false);
    let end_of_inputs = iter::from_fn(|| {
        is_drained.set(true);
        None
    });
    let inputs = take(&mut process.inbox).into_iter().chain(end_of_inputs);

    let read_clock = || {
        let now = if is_drained.get() { current } else { suspended_at.unwrap_or(current) };
        clock::read_by_node(&mut process.last_reading, now)
    };
    process.router.turn(inputs, read_clock)
}

/// Moves the disk work of a turn into the queues of the node's disk threads.
fn queue_disk_jobs(process: &mut Process, effects: &mut Effects) {
    if let Some(journal) = &mut process.journal {
        process.feed.take_jobs(effects, |job| journal.queue.push_back(job));
    }
    if let Some(snapshots) = &mut process.snapshots {
        snapshots.queue.extend(take(&mut effects.snapshots));
    }
}

/// The index that the leader had applied, if the input is its reply. Later entries can overtake a
/// reply that comes by way of a relay, or is repeated after an inquiry.
fn index_of_reply(input: &Input) -> Option<u64> {
    let Input::Peer { message, .. } = input else { return None };
    let PeerMessage::ForwardReply { answer, .. } = message.content() else { return None };
    Some(answer.applied.index.0)
}

impl World {
    pub fn input(&mut self, number: usize, input: Input) {
        self.show_input_to_oracle(number, &input);
        let soon = self.now + self.rng.random_range(5..120);
        if let Some(process) = &mut self.machines[number].process {
            process.inbox.push(input);
            self.wake(number, soon);
        }
    }

    pub fn wake(&mut self, machine: usize, at: u64) {
        let Some(process) = &mut self.machines[machine].process else { return };
        if at < process.turn_at && at < NEVER_US {
            process.turn_at = at;
            let epoch = process.epoch;
            self.after(at.saturating_sub(self.now), Event::Turn { machine, epoch });
        }
    }

    pub(super) fn turn(&mut self, number: usize, epoch: u64) {
        self.complete_key_work(number);
        let now = self.now;
        let machine = &mut self.machines[number];
        let Some(process) = machine.process.as_mut() else { return };
        if process.epoch != epoch || process.turn_at != now {
            return;
        }

        let paused_until = process.paused.map_or(0, |(_, until)| until);
        let until = paused_until.max(process.costs.busy_until);
        if now < until {
            process.turn_at = until;
            self.after(until - now, Event::Turn { machine: number, epoch });
            return;
        }
        process.turn_at = u64::MAX;

        let reply_index = process.inbox.iter().filter_map(index_of_reply).min();
        let could_wait = process.can_wait != CanWait::default()
            && process.inbox.iter().all(|input| process.can_wait.covers(input));
        let before = BeforeTurn { was_leader: process.leads(), commit: process.raft().commit() };

        process.fences.lift_before(&mut process.inbox);
        process.invariants.note_inputs(&process.inbox);
        let mut effects = run_router(process, &machine.clock, now);
        process.invariants.check(&process.router, &effects);
        let front_end_outputs = front_ends::take_outputs(&mut effects);
        process.fences.note_replies(&effects.replies);
        process.can_wait = effects.can_wait;
        if could_wait {
            // The server would have taken this turn up to a heartbeat later.
            let commit = process.raft().commit();
            assert_eq!(commit, before.commit, "inputs that can wait have committed an entry");
        }

        if now >= process.acknowledged_due_us.max(machine.disk_stalled_until) {
            process.acknowledged_due_us = now + STORE_ACKNOWLEDGED_US;
            machine.acknowledged =
                Some((process.node(), process.router.group().acknowledged_indexes().clone()));
        }
        if process.first_clock_note.is_none() {
            process.first_clock_note = process.router.group().clock_note(machine.clock.read(now));
        }

        let points = crash_points_in(&effects, before, process);
        let crash_point = process.crash_point.filter(|point| points.contains(point));
        if crash_point == Some(CrashPoint::Elected) {
            effects.messages.clear();
        }

        let mut took_us = 1;
        if process.router.group().fsm().is_applying() {
            self.trace.count("pauses within entries");
            took_us = self.rng.random_range(1..5 * MS);
        }
        let wake_at = effects.wake_at.map(|at| machine.clock.moment_us(at).max(now + took_us));

        self.check_order(number, &effects);
        self.check_passwords(number, &effects);
        self.begin_key_work(number, epoch, &mut effects);
        self.charge_turn(number, effects.applied_bytes as u64);
        self.dispatch(number, epoch, effects, reply_index);
        if let Some(at) = wake_at {
            self.wake(number, at);
        }
        self.resume_reads(number, epoch);
        self.serve_mixed_clients(epoch, front_end_outputs);

        let machine = &self.machines[number];
        self.invariants.check_turn(number, machine, &self.plan, now, &mut self.trace);
        self.check_slots(number);
        self.check_removal(number);
        self.check_role(number);

        self.advance_scenarios(number);
        if let Some(point) = crash_point {
            self.crash_at_point(number, point);
        }
    }

    /// Checks the effects of a turn, and carries them out.
    fn dispatch(
        &mut self,
        number: usize,
        epoch: u64,
        mut effects: Effects,
        reply_index: Option<u64>,
    ) {
        self.check_formats(number, &effects);
        self.tell_subscribers(number, &effects);
        self.tell_trackers(number, &effects);
        self.check_state_fault(number, effects.fault.take());

        let machine = &mut self.machines[number];
        let Some(process) = machine.process.as_mut().filter(|process| process.epoch == epoch)
        else {
            return;
        };
        for (node, run) in take(&mut effects.closed_runs) {
            process.close_run(node, run);
        }
        if let Some(addresses) = effects.peer_addresses.take() {
            process.set_log_addresses(BTreeMap::from_iter(addresses));
        }

        if let Some(write) = &effects.write {
            self.invariants.writes(number, process.node(), write);
        }
        let applied = self.invariants.applied(number).min(reply_index.unwrap_or(u64::MAX));
        if !machine.is_copy {
            self.invariants.logs.check_turn(process.raft());
        }

        queue_disk_jobs(process, &mut effects);
        self.show_commits_to_oracle(number);
        self.begin_journal_work(number, epoch);
        self.begin_snapshot_work(number, epoch);

        self.send_messages(number, epoch, effects.messages);
        for (tunnel, event) in effects.tunnels {
            self.use_tunnel(End { shard: self.shard, machine: number, epoch, tunnel }, event);
        }

        for work in effects.work {
            let kind = if work.is_entry() { "long calls in entries" } else { "long queries" };
            self.trace.count(kind);
            let delay = self.within((10, 10 * MS));
            self.after(delay, Event::Worked { machine: number, epoch, work });
        }
        for probe in effects.probes {
            let delay = self.within((MS, 20 * MS));
            self.after(delay, Event::Probed { machine: number, epoch, probe });
        }

        if let Some(to) = effects.suspect {
            let delay = 2 * self.within(self.plan.delay_us);
            self.after(delay, Event::Dialled { machine: number, epoch, to });
        }

        self.send_replies(number, effects.replies, applied);
        if effects.removed {
            self.removed(number);
        }
    }

    /// Notes that a wrong state was detected or repaired, and checks that a fault has a reason.
    fn check_state_fault(&mut self, number: usize, fault: Option<String>) {
        let machine = &mut self.machines[number];
        machine.state_fault = match (machine.state_fault, &fault) {
            (StateFault::Undetected, Some(_)) => StateFault::Detected,
            (StateFault::Detected, None) => StateFault::None,
            (unchanged, _) => unchanged,
        };
        self.invariants.fault(number, &self.machines[number], fault);
    }

    /// Checks and sends the messages of a turn.
    fn send_messages(&mut self, number: usize, epoch: u64, messages: Vec<(NodeId, PeerMessage)>) {
        let mut asks_for_transfer = false;
        for (to, message) in messages {
            if mutants::on(Mutant::StateHashIgnored) && matches!(message, PeerMessage::State(_)) {
                continue;
            }

            if matches!(message, PeerMessage::PassedOn(..)) {
                self.trace.count("relayed requests");
            } else if matches!(message, PeerMessage::Inquiry(_)) {
                self.trace.count("inquiries");
            }
            self.note_forward(&message);
            self.capacity.note_sent(to, &message);

            self.check_copy(number, &message);
            self.invariants.check_vote(&message);
            self.send(number, epoch, to, &message);
            asks_for_transfer |= Invariants::is_transfer_request(&message);
        }

        if asks_for_transfer {
            self.lose_transfer(number);
        }
    }

    /// Checks and sends the replies of a turn. They must reflect the log at least up to `applied`.
    fn send_replies(&mut self, number: usize, replies: Vec<(Ticket, Reply)>, applied: u64) {
        for (ticket, reply) in replies {
            let reply = match reply {
                Reply::Error(ErrorKind::Unknown, why)
                    if mutants::on(Mutant::UnknownCalledRefused) =>
                {
                    Reply::Error(ErrorKind::NoLeader, why)
                }
                reply => reply,
            };

            self.show_reply_to_oracle(number, ticket, &reply);
            self.client_is_told(ticket, &reply, applied);
            crate::transactions::check_is_whole(ticket, &reply);
            self.check_reply_under_load(ticket, &reply);
            self.reply(ticket, reply);
        }
    }
}
