//! The events of the simulation: their kinds, their order in time, and what handles each.

use std::cmp::Reverse;

use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Probe, Ticket, Tunnel, Work};
use raftcache::request::{Reply, Request};

use super::World;
use super::network::Frame;
use crate::plan::Fault;
use crate::rates::PipeId;
use crate::tunnels::End;
use crate::{unknown, watches};

/// The largest number of events in a run. More mean that it is stuck in a loop.
const EVENTS: u64 = 3_000_000;

/// Something that will happen.
#[derive(Debug)]
pub enum Event {
    Start {
        machine: usize,
    },
    Turn {
        machine: usize,
        epoch: u64,
    },
    Frame(Box<Frame>),
    /// A link or a disk is free for its next user.
    Pipe(PipeId),
    /// A client writes a large value.
    BulkWrite,
    /// A node learns that its connection to `to` is broken.
    Lost {
        machine: usize,
        epoch: u64,
        to: NodeId,
    },
    /// A node's attempt to connect to a leader that it suspects has ended.
    Dialled {
        machine: usize,
        epoch: u64,
        to: NodeId,
    },
    JournalDone {
        machine: usize,
        epoch: u64,
    },
    JournalIdle {
        machine: usize,
        epoch: u64,
    },
    /// The disk thread measures the disk, because other programs may have changed it.
    MeasureDisk {
        machine: usize,
        epoch: u64,
    },
    SnapshotsDone {
        machine: usize,
        epoch: u64,
    },
    /// A worker completes a long call, unless its process has exited.
    Worked {
        machine: usize,
        epoch: u64,
        work: Work,
    },
    /// The time has passed that a long call takes.
    JobDone {
        machine: usize,
        epoch: u64,
        work: Work,
    },
    Probed {
        machine: usize,
        epoch: u64,
        probe: Probe,
    },
    /// A node sends a join request, if the cluster doesn't have it as a member with its current
    /// address.
    AskToJoin {
        machine: usize,
        epoch: u64,
    },
    Request {
        machine: usize,
        epoch: u64,
        ticket: Ticket,
        request: Box<Request>,
    },
    Reply {
        client: usize,
        ticket: Ticket,
        reply: Box<Reply>,
    },
    Client {
        client: usize,
    },
    Worker(usize),
    ClientTimeout {
        client: usize,
        ticket: Ticket,
    },
    ConnectionBroken {
        client: usize,
        ticket: Ticket,
    },
    RestartVoters {
        leader: usize,
        deaf: usize,
    },
    /// From now on, all messages of a leader are lost. Until now, the messages to it were delayed.
    Silence {
        machine: usize,
        late: u64,
    },
    /// A disk loses data, as soon as the cluster can do without it.
    Lose {
        machine: usize,
        fault: Fault,
        tries: u32,
    },
    /// A node crashes after its disk was stalled.
    End {
        machine: usize,
    },
    /// All nodes that were cut off are connected again.
    Reconnect,
    Fault,
    FaultInMove,
    Heal,
    Operate,
    /// The operator asks for the promotion of a read replica, or sees that it is done.
    Promote,
    /// A client subscribes, leaves or publishes.
    PubSub,
    /// The operator looks after two machines with the same name.
    SettleNames,
    /// The operator goes on with a mistake about a disk, or corrects it.
    SettleDisks,
    /// The operator replaces a binary, or asks for an upgrade.
    RollOut,
    /// An event arrives at this end of a tunnel.
    Tunnel(End, Box<Tunnel>),
    /// The operator takes a step to add or remove shards.
    Reshard,
    /// A client sends requests without waiting for replies.
    Pipeline,
    Order,
    /// A client sends a pipeline and closes, or the time for the requests of that connection is over.
    SendAndClose,
    ClosedSocketTimeout(u64),
    /// A client sends one write, or looks at its key after UNKNOWN.
    WriteOnce,
    LookAfterUnknown(unknown::Client),
    /// The steps of a client that watches an absent key, and the writes of other clients.
    Watch,
    DisturbWatch,
    ExecWatched(watches::Client),
    ExplainFailedExec(watches::Client),
    /// All mixed clients act soon.
    MixedBurst,
    /// The mixed client with this connection acts, or a timer of its front end expires.
    MixedClient(u64),
    MixedFrontEnd(u64),
    /// A client sends a command on keys of two slots.
    Split,
    /// Clients send a burst of long or growing writes.
    Load,
    /// The other nodes notice that this process is gone.
    KeepAliveFailed {
        node: NodeId,
        epoch: u64,
    },
}

pub(super) struct Scheduled {
    at: u64,
    number: u64,
    shard: usize,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.number) == (other.at, other.number)
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

impl World {
    pub fn after(&mut self, delay_us: u64, event: Event) {
        let number = self.next_number();
        let at = self.now + delay_us;
        self.events.push(Reverse(Scheduled { at, number, shard: self.shard, event }));
    }

    /// A number that grows with each call. It orders events that happen at the same time.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Runs all events until a time, or until a condition holds. Returns whether it holds.
    pub fn run_until(&mut self, until: u64, holds: impl Fn(&Self) -> bool) -> bool {
        while let Some(Reverse(next)) = self.events.peek() {
            if next.at > until {
                break;
            }
            let Some(Reverse(Scheduled { at, shard, event, .. })) = self.events.pop() else {
                break;
            };

            self.now = at;
            self.event_count += 1;
            assert!(self.event_count < EVENTS, "the run is stuck in a loop:\n{}", self.states());

            self.in_shard(shard, |world| world.handle(event));
            if holds(self) {
                return true;
            }
        }

        // After the wait for one shard, the time that is named for the next may have passed.
        self.now = self.now.max(until);
        holds(self)
    }

    /// Lets this much time pass, and runs all events in it.
    pub fn pass(&mut self, time_us: u64) {
        self.run_until(self.now + time_us, |_| false);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Start { machine } => self.start(machine),
            Event::Turn { machine, epoch } => self.turn(machine, epoch),
            Event::Frame(frame) => self.arrive(*frame),
            Event::Pipe(id) => self.run_pipe(id),
            Event::BulkWrite => self.write_bulk(),
            Event::Lost { machine, epoch, to } => {
                self.losing.remove(&(machine, to));
                if let Some(process) = self.process(machine, epoch) {
                    process.announced_addresses.remove(&to);
                    self.input(machine, Input::LinkLost(to));
                }
            }
            Event::Dialled { machine, epoch, to } => self.dialled(machine, epoch, to),
            Event::JournalDone { machine, epoch } => self.journal_done(machine, epoch),
            Event::MeasureDisk { machine, epoch } => self.measure_disk(machine, epoch),
            Event::JournalIdle { machine, epoch } => self.journal_idle(machine, epoch),
            Event::SnapshotsDone { machine, epoch } => self.snapshots_done(machine, epoch),
            Event::Worked { machine, epoch, work } => self.run_job(machine, epoch, work),
            Event::JobDone { machine, epoch, work } => {
                if self.process(machine, epoch).is_some() {
                    self.input(machine, Input::Worked(work));
                }
            }
            Event::Probed { machine, epoch, probe } => self.probed(machine, epoch, probe),
            Event::AskToJoin { machine, epoch } => self.ask_to_join(machine, epoch),
            Event::Request { machine, epoch, ticket, request } => {
                self.request(machine, epoch, ticket, *request);
            }
            Event::Reply { client, ticket, reply } => self.client_reply(client, ticket, *reply),
            Event::Client { client } => self.client_acts(client),
            Event::Worker(worker) => self.worker_acts(worker),
            Event::ClientTimeout { client, ticket } => self.client_times_out(client, ticket),
            Event::ConnectionBroken { client, ticket } => self.client_disconnected(client, ticket),
            Event::RestartVoters { leader, deaf } => self.restart_others(leader, deaf),
            Event::Silence { machine, late } => self.silence(machine, late),
            Event::Lose { machine, fault, tries } => self.lose_something(fault, machine, tries),
            Event::End { machine } => self.end(machine),
            Event::Reconnect => self.blocked.clear(),
            Event::Fault => self.fault(),
            Event::FaultInMove => self.fault_in_move(),
            Event::Heal => self.heal_some(),
            Event::Operate => self.operate(),
            Event::Promote => self.continue_promotion(),
            Event::PubSub => self.use_channel(),
            Event::SettleNames => self.settle_names(),
            Event::SettleDisks => self.settle_disks(),
            Event::Tunnel(end, event) => self.leave_tunnel(end, event),
            Event::Reshard => self.reshard(),
            Event::Pipeline => self.send_pipeline(),
            Event::Order => self.send_in_order(),
            Event::SendAndClose => self.send_and_close(),
            Event::ClosedSocketTimeout(connection) => self.closed_socket_times_out(connection),
            Event::WriteOnce => self.write_once(),
            Event::LookAfterUnknown(client) => self.look_after_unknown(client),
            Event::Watch => self.begin_watch(),
            Event::DisturbWatch => self.disturb_watch(),
            Event::ExecWatched(client) => self.exec_watched(client),
            Event::ExplainFailedExec(client) => self.explain_failed_exec(client),
            Event::MixedBurst => self.send_mixed_burst(),
            Event::MixedClient(connection) => self.mixed_client_acts(connection),
            Event::MixedFrontEnd(connection) => self.run_mixed_front_end(connection),
            Event::Split => self.send_split_request(),
            Event::Load => self.send_load(),
            Event::RollOut => self.roll_out(),
            Event::KeepAliveFailed { node, epoch } => self.disconnect(node, epoch),
        }
    }
}
