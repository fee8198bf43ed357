//! The simulated world: machines, the network between them, and clients. Everything is an event at
//! some time. Time only passes from one event to the next, and one seed decides everything.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::iter;
use std::mem::{swap, take};

use bytes::BytesMut;
use raftcache::format::Format;
use raftcache::group::{
    CanWait, Effects, Input, PeerMessage, Probe, ReadPermit, Ticket, Tunnel, Work,
};
use raftcache::mutants::{self, Mutant};
use raftcache::protocol::peer::{Endpoints, LinkClass, decode_frame, encode_frame};
use raftcache::raft::{ClusterId, Index, NodeId};
use raftcache::request::{ErrorKind, Reply, Request};
use raftcache::wal::{Disk, WalError};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::capacity::Capacity;
use super::clients::{Client, Told};
use super::clock::{self, Clock};
use super::closing::Closing;
use super::faulty_disk::Crash;
use super::invariants::Invariants;
use super::node::{CrashPoint, Machine, Process, StateFault, boot};
use super::old_version::is_too_new;
use super::operator::Operator;
use super::order::{self, Order};
use super::pipelines::Pipelines;
use super::plan::{Fault, MS, Plan, SECOND};
use super::queues::Queues;
use super::rates::{PipeId, Pipes, Transfer, User};
use super::scenarios::Scenarios;
use super::shards::Shards;
use super::splits::Splits;
use super::subscribers::Subscribers;
use super::trace::Trace;
use super::trackers::Trackers;
use super::tunnels::{End, Tunnels};
use super::unknown::{self, Unknown};
use super::versions::Rollout;

/// A time that no run reaches.
const NEVER_US: u64 = 1 << 50;

/// The largest number of events in a run. More mean that it is stuck in a loop.
const EVENTS: u64 = 3_000_000;

/// The interval at which a node stores the acknowledged indexes.
const STORE_ACKNOWLEDGED_US: u64 = 500 * MS;

/// The largest frame between nodes.
pub const FRAME_BYTES: usize = 32 << 20;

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
    JournalDone {
        machine: usize,
        epoch: u64,
    },
    JournalIdle {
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

/// A message in flight, as bytes.
#[derive(Debug)]
pub struct Frame {
    from: usize,
    /// The process that has sent it, and the identity and address that it gave.
    epoch: u64,
    sender: NodeId,
    reads: Format,
    address: String,
    cluster: ClusterId,
    to: usize,
    addressee: NodeId,
    /// For a repeated message: the process that must receive it. A connection ends with the
    /// processes at its ends, so a repetition never reaches a later process. Otherwise, a restarted
    /// node could execute a request again, or report that it was not executed.
    reaches: Option<u64>,
    bytes: Vec<u8>,
}

struct Scheduled {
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

/// The fields of [`World`] that each shard has for itself.
#[derive(Default)]
struct Cluster {
    machines: Vec<Machine>,
    invariants: Box<Invariants>,
    operator: Box<Operator>,
    rollout: Rollout,
    scenarios: Scenarios,
    blocked: BTreeSet<(usize, usize)>,
    severed: BTreeSet<(usize, usize)>,
    heals_from: u64,
    links: BTreeMap<(usize, usize, LinkClass), u64>,
    losing: BTreeSet<(usize, NodeId)>,
}

/// The state of the simulation. It shows the machines of one shard at a time, so faults and
/// invariants know only one cluster. An event happens in the shard in which it was scheduled.
pub struct World {
    /// The shard that is shown. Its element of `clusters` is empty meanwhile.
    pub shard: usize,
    clusters: Vec<Cluster>,
    pub shards: Shards,
    pub tunnels: Tunnels,
    pub pipelines: Pipelines,
    pub pipes: Pipes,
    pub capacity: Capacity,
    pub order: Order,
    pub closing: Closing,
    pub unknown: Unknown,
    pub splits: Splits,
    pub told: Told,
    pub plan: Plan,
    pub rng: Xoshiro256PlusPlus,
    pub now: u64,
    pub trace: Trace,
    pub machines: Vec<Machine>,
    pub clients: Vec<Client>,
    pub queues: Queues,
    pub invariants: Box<Invariants>,
    pub operator: Box<Operator>,
    pub rollout: Rollout,
    pub scenarios: Scenarios,
    pub subscribers: Subscribers,
    pub trackers: Trackers,
    /// The pairs of machines between which messages are lost, as sender and receiver.
    pub blocked: BTreeSet<(usize, usize)>,
    /// The pairs of machines between which even messages that are already in flight are lost.
    pub severed: BTreeSet<(usize, usize)>,
    /// The time before which faults are not healed at random.
    pub heals_from: u64,
    /// Whether faults may still happen.
    pub has_faults: bool,
    events: BinaryHeap<Reverse<Scheduled>>,
    last_number: u64,
    event_count: u64,
    /// The arrival time of the last message on each connection.
    pub links: BTreeMap<(usize, usize, LinkClass), u64>,
    /// The broken connections, as sender and receiver, of which the sender doesn't know yet.
    losing: BTreeSet<(usize, NodeId)>,
}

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
    pub fn new(seed: u64, verbose: bool) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let plan = Plan::generate(&mut rng, seed);
        Self::with_plan(plan, rng, verbose)
    }

    pub fn with_plan(plan: Plan, rng: Xoshiro256PlusPlus, verbose: bool) -> Self {
        let trace = Trace { verbose, ..Trace::default() };
        trace.log(0, || format!("{plan:?}"));

        let mut world = Self {
            shard: 0,
            clusters: iter::repeat_with(Cluster::default).take(plan.shards).collect(),
            shards: Shards::default(),
            tunnels: Tunnels::default(),
            pipelines: Pipelines::default(),
            pipes: Pipes::default(),
            capacity: Capacity::default(),
            order: Order::default(),
            closing: Closing::default(),
            unknown: Unknown::default(),
            splits: Splits::default(),
            told: Told::default(),
            rng,
            now: 0,
            trace,
            machines: Vec::new(),
            clients: Vec::new(),
            queues: Queues::default(),
            invariants: Box::default(),
            operator: Box::default(),
            rollout: Rollout::default(),
            scenarios: Scenarios::default(),
            subscribers: Subscribers::default(),
            trackers: Trackers::default(),
            blocked: BTreeSet::new(),
            severed: BTreeSet::new(),
            heals_from: 0,
            has_faults: false,
            events: BinaryHeap::new(),
            last_number: 0,
            event_count: 0,
            links: BTreeMap::new(),
            losing: BTreeSet::new(),
            plan,
        };

        world.in_each_shard(|world| {
            for number in 0..world.plan.nodes {
                world.add_machine();
                world.machines[number].bootstraps = number == 0;
                if world.plan.start.is_upgraded {
                    world.machines[number].program = world.old_version();
                }
            }
            for _ in 0..world.plan.read_replicas {
                world.add_read_replica();
            }
        });

        for number in 0..world.plan.clients {
            let client = Client::new(&mut world.rng, &world.plan);
            world.clients.push(client);
            world.client_later(number, SECOND + number as u64);
        }
        world
    }

    /// Shows another shard, at most until the end of the present event.
    pub fn enter(&mut self, shard: usize) {
        if shard == self.shard {
            return;
        }

        // The first round puts the shown cluster back, and the second takes the other one out.
        for number in [self.shard, shard] {
            let cluster = &mut self.clusters[number];
            swap(&mut self.machines, &mut cluster.machines);
            swap(&mut self.invariants, &mut cluster.invariants);
            swap(&mut self.operator, &mut cluster.operator);
            swap(&mut self.rollout, &mut cluster.rollout);
            swap(&mut self.scenarios, &mut cluster.scenarios);
            swap(&mut self.blocked, &mut cluster.blocked);
            swap(&mut self.severed, &mut cluster.severed);
            swap(&mut self.heals_from, &mut cluster.heals_from);
            swap(&mut self.links, &mut cluster.links);
            swap(&mut self.losing, &mut cluster.losing);
        }

        self.shard = shard;
        self.trace.shard = shard;
    }

    pub fn in_shard(&mut self, shard: usize, act: impl FnOnce(&mut Self)) {
        let before = self.shard;
        self.enter(shard);
        act(self);
        self.enter(before);
    }

    pub fn in_each_shard(&mut self, act: impl Fn(&mut Self)) {
        for shard in 0..self.plan.shards {
            self.in_shard(shard, &act);
        }
    }

    pub fn machines_of(&self, shard: usize) -> &[Machine] {
        if shard == self.shard { &self.machines } else { &self.clusters[shard].machines }
    }

    /// Whether a machine of any shard still runs the process with this number.
    pub fn runs(&self, shard: usize, (machine, epoch): (usize, u64)) -> bool {
        self.machines_of(shard)[machine]
            .process
            .as_ref()
            .is_some_and(|process| process.epoch == epoch)
    }

    pub fn add_machine(&mut self) -> usize {
        let Plan { drift_ppm: max_drift_ppm, wall_off_ms: max_offset_ms, .. } = self.plan;
        let drift_ppm = self.rng.random_range(-max_drift_ppm..=max_drift_ppm);
        let began_us = self.rng.random_range(1..1000 * SECOND);
        let wall_offset_ms = self.rng.random_range(-max_offset_ms..=max_offset_ms);
        let clock = Clock::new(drift_ppm, began_us, wall_offset_ms);

        let number = self.machines.len();
        self.machines.push(Machine::new(format!("n{}", number + 1), clock));
        self.after(1, Event::Start { machine: number });
        number
    }

    /// A random time within a range.
    pub fn within(&mut self, (shortest, longest): (u64, u64)) -> u64 {
        self.rng.random_range(shortest..=longest)
    }

    pub fn happens(&mut self, of_a_million: u32) -> bool {
        of_a_million > 0 && self.rng.random_range(0..1_000_000) < of_a_million
    }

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
            Event::JournalDone { machine, epoch } => self.journal_done(machine, epoch),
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
            Event::Split => self.send_split_request(),
            Event::Load => self.send_load(),
            Event::RollOut => self.roll_out(),
            Event::KeepAliveFailed { node, epoch } => self.disconnect(node, epoch),
        }
    }

    /// The process of a machine, if it is still the one with this number.
    pub fn process(&mut self, machine: usize, epoch: u64) -> Option<&mut Process> {
        self.machines[machine].process.as_mut().filter(|process| process.epoch == epoch)
    }

    // ---- processes

    fn start(&mut self, number: usize) {
        let node = NodeId(self.rng.random());
        let cluster = ClusterId(self.rng.random());
        let seed = self.rng.random();
        if self.machines[number].process.is_some() || self.machines[number].retired {
            return;
        }

        self.replace_refused_version(number);
        self.machines[number].epoch = self.next_number();
        let machine = &mut self.machines[number];
        let operations_before = machine.disk.operations();
        let mut process =
            match boot(machine, &self.plan, self.shard, (node, cluster, seed), self.now) {
                Ok(process) => process,
                Err(error) => return self.on_refused_start(number, &error),
            };
        let epoch = process.epoch;

        // Recovery must also work after a crash during a recovery.
        let crashes_in_recovery = self.has_faults && self.rng.random_bool(0.03);
        if crashes_in_recovery {
            process.reported_operations = operations_before;
        }

        machine.process = Some(process);
        machine.charged_disk_bytes =
            (machine.disk.read_bytes() + machine.disk.written_bytes()) as u64;

        self.check_start(number);
        self.trace.record(self.now, "start", &[number as u64, epoch]);
        self.invariants.started(number, &self.machines[number]);

        if crashes_in_recovery {
            self.trace.count("crashes while recovering");
            self.crash_randomly(number);
            return;
        }

        self.wake(number, self.now);
        self.after(50 * MS, Event::AskToJoin { machine: number, epoch });
    }

    /// Starts a node after a random time: mostly a few milliseconds, sometimes seconds.
    pub fn start_soon(&mut self, machine: usize) {
        let limits = [10 * MS, 100 * MS, SECOND, 3 * SECOND];
        let longest = limits[self.rng.random_range(0..limits.len())];
        let downtime = self.within((MS, longest));
        self.after(downtime, Event::Start { machine });
    }

    /// Handles a refused start. A node that has no room for its first segment tries again. Otherwise
    /// the disk must have been damaged, and the node is rebuilt from its peers.
    fn on_refused_start(&mut self, number: usize, error: &WalError) {
        let machine = &mut self.machines[number];
        self.trace.log(self.now, || format!("n{} does not start: {error}", number + 1));
        self.trace.record(self.now, "refused", &[number as u64]);

        let has_journal =
            machine.disk.list().unwrap().iter().any(|name| name.starts_with("journal-0"));
        if matches!(error, WalError::Full { .. }) && !has_journal {
            return self.after(SECOND, Event::Start { machine: number });
        }

        assert!(machine.damaged, "{} does not start: {error}", machine.name);
        self.trace.count("refused starts");
        self.rebuild(number);
        self.after(100 * MS, Event::Start { machine: number });
    }

    /// Gives the machine an empty disk. The next process is a new node that replaces this one.
    pub fn rebuild(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.disk = Default::default();
        machine.rebuild = true;
        machine.damaged = false;
        machine.bootstraps = false;
        machine.is_copy = false;
        self.trace.count("rebuilds");
    }

    /// Crashes a process. `crash` says what happens to writes that were not synced.
    pub fn crash(&mut self, number: usize, crash: Crash) -> bool {
        let machine = &mut self.machines[number];
        let Some(process) = machine.process.take() else { return false };

        // A node that isn't up to date writes no note about its clocks, but keeps an earlier one.
        if let Some(note) = process.router.group().clock_note(machine.clock.read(self.now)) {
            machine.clock_note = Some((process.node(), note));
        } else if let Some(note) = process.first_clock_note {
            machine.clock_note = Some((process.node(), note));
            self.trace.count("crashes with an old clock note");
        }
        if crash != Crash::Killed {
            machine.boot += 1;
        }

        // The crash can undo only those disk operations whose results weren't reported yet.
        let operations = machine.disk.operations();
        let reported = process.reported_operations.min(operations);
        let mut at = self.rng.random_range(reported..=operations);
        if let Crash::Torn(_) = crash {
            // Only a write that has started and isn't synced can be torn.
            let is_write =
                |&at: &usize| at > reported && machine.disk.operation(at).starts_with("Write");
            if let Some(torn) = (reported..=operations).rev().find(is_write) {
                at = torn;
                self.trace.count("torn writes");
            }
        }

        self.trace.log(self.now, || {
            let last = (at.saturating_sub(5)..=at).map(|at| machine.disk.operation(at));
            format!(
                "{} {crash:?} at {at} of {operations}: {:?}",
                machine.name,
                last.collect::<Vec<_>>()
            )
        });

        machine.disk = machine.disk.image(at, crash);
        if self.rng.random_bool(0.5) {
            machine.silent_up_to = process.epoch;
        }

        self.trace.log(self.now, || {
            let names = machine.disk.list();
            format!("{} has the files {names:?}", machine.name)
        });
        self.trace.record(self.now, "crash", &[number as u64, at as u64]);
        self.trace.count("crashes");

        self.invariants.ended(number);
        self.close_connections(number, process.node());
        for client in 0..self.clients.len() {
            if let Some(ticket) = self.clients[client].waits_for(number, process.epoch) {
                let delay = self.within(self.plan.delay_us);
                self.after(delay, Event::ConnectionBroken { client, ticket });
            }
        }
        true
    }

    pub fn crash_randomly(&mut self, number: usize) {
        let seed = self.rng.random();
        let crashes = [Crash::Lost, Crash::Kept, Crash::Torn(seed), Crash::Killed];
        let crash = crashes[self.rng.random_range(0..crashes.len())];
        if self.crash(number, crash) {
            self.start_soon(number);
        }
    }

    /// Handles a disk error, after which the process stops itself.
    fn on_disk_failure(&mut self, number: usize, error: &WalError) {
        self.trace.log(self.now, || format!("n{} stops itself: {error}", number + 1));

        // A full disk only stops a node that has no journal yet.
        let is_planned = match error {
            WalError::Sync { .. } => self.invariants.may_fail_sync(number),
            WalError::Full { .. } => self.machines[number].is_newcomer(),
            _ => false,
        };
        assert!(
            is_planned || self.machines[number].damaged,
            "n{} stopped itself without a fault: {error}",
            number + 1
        );

        self.trace.count("nodes that stopped themselves");
        self.crash(number, Crash::Killed);
        let downtime = self.within((5 * MS, 3 * SECOND));
        self.after(downtime, Event::Start { machine: number });
    }

    pub fn input(&mut self, number: usize, input: Input) {
        let soon = self.now + self.rng.random_range(5..120);
        if let Some(process) = &mut self.machines[number].process {
            process.inbox.push(input);
            self.wake(number, soon);
        }
    }

    fn wake(&mut self, machine: usize, at: u64) {
        let Some(process) = &mut self.machines[machine].process else { return };
        if at < process.turn_at && at < NEVER_US {
            process.turn_at = at;
            let epoch = process.epoch;
            self.after(at.saturating_sub(self.now), Event::Turn { machine, epoch });
        }
    }

    fn turn(&mut self, number: usize, epoch: u64) {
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
        let arrived_before = process.inbox.iter().filter_map(order::number_of).min();
        let could_wait = process.can_wait != CanWait::default()
            && process.inbox.iter().all(|input| process.can_wait.covers(input));
        let before = BeforeTurn { was_leader: process.leads(), commit: process.raft().commit() };

        let mut effects = run_router(process, &machine.clock, now);
        process.can_wait = effects.can_wait;
        if could_wait {
            // The server would have taken this turn up to a heartbeat later.
            let commit = process.raft().commit();
            assert_eq!(commit, before.commit, "inputs that can wait have committed an entry");
        }

        if now >= process.acknowledged_due_us.max(machine.disk_stalled_until) {
            process.acknowledged_due_us = now + STORE_ACKNOWLEDGED_US;
            machine.acknowledged =
                Some((process.node(), process.router.group().evidence().clone()));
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

        self.check_order(number, &effects, arrived_before.unwrap_or(u64::MAX));
        self.charge_turn(number, effects.applied_bytes as u64);
        self.dispatch(number, epoch, effects, reply_index);
        if let Some(at) = wake_at {
            self.wake(number, at);
        }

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

        self.send_replies(effects.replies, applied);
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
    fn send_replies(&mut self, replies: Vec<(Ticket, Reply)>, applied: u64) {
        for (ticket, reply) in replies {
            let reply = match reply {
                Reply::Error(ErrorKind::Unknown, why)
                    if mutants::on(Mutant::UnknownCalledRefused) =>
                {
                    Reply::Error(ErrorKind::NoLeader, why)
                }
                reply => reply,
            };

            self.client_is_told(ticket, &reply, applied);
            super::transactions::check_is_whole(ticket, &reply);
            self.check_reply_under_load(ticket, &reply);
            self.reply(ticket, reply);
        }
    }

    // ---- the disk

    fn disk_time(&mut self, number: usize) -> u64 {
        let time = self.within(self.plan.sync_us) * self.machines[number].disk_slowdown;
        time + self.machines[number].disk_stalled_until.saturating_sub(self.now)
    }

    /// Schedules the reports of a disk thread, after the time that its work takes.
    fn finish_disk_work(
        &mut self,
        machine: usize,
        outcome: Result<(), WalError>,
        late: u64,
        done: Event,
    ) {
        if let Err(error) = outcome {
            return self.on_disk_failure(machine, &error);
        }

        let Machine { disk, charged_disk_bytes, .. } = &mut self.machines[machine];
        let total_bytes = (disk.read_bytes() + disk.written_bytes()) as u64;
        let bytes = total_bytes.saturating_sub(*charged_disk_bytes);
        *charged_disk_bytes = total_bytes;

        let user =
            if let Event::JournalDone { .. } = done { User::Journal } else { User::Snapshots };
        let late_us = self.disk_time(machine) + late;
        self.use_pipe(PipeId::Disk(machine), user, Transfer { bytes, late_us, event: done });
    }

    fn begin_journal_work(&mut self, machine: usize, epoch: u64) {
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(journal) = &mut process.journal else { return };
        if journal.reports.is_some() || journal.queue.is_empty() {
            return;
        }

        let mut reports = Vec::new();
        let mut report = |input| reports.push(input);
        let mut outcome = Ok(());
        for job in take(&mut journal.queue) {
            outcome = outcome.and_then(|()| journal.worker.accept_job(job, &mut report));
        }
        outcome = outcome.and_then(|()| journal.worker.flush(&mut report));
        journal.reports = Some(reports);

        self.end_stall(machine);
        self.finish_disk_work(machine, outcome, 0, Event::JournalDone { machine, epoch });
    }

    fn journal_done(&mut self, machine: usize, epoch: u64) {
        let operations = self.machines[machine].disk.operations();
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(journal) = &mut process.journal else { return };
        let reports = journal.reports.take().unwrap_or_default();
        let idle_timeout = journal.worker.idle_timeout();
        process.reported_operations = operations;

        for input in reports {
            self.input(machine, input);
        }
        self.begin_journal_work(machine, epoch);

        if let Some(timeout) = idle_timeout {
            let delay_us = timeout.as_micros() as u64 + 1;
            self.after(delay_us, Event::JournalIdle { machine, epoch });
        }
    }

    fn journal_idle(&mut self, machine: usize, epoch: u64) {
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(journal) = &mut process.journal else { return };
        if journal.reports.is_some() || journal.worker.idle_timeout().is_none() {
            return;
        }

        let mut reports = Vec::new();
        let outcome = journal.worker.do_idle_work();
        let outcome = outcome.and_then(|()| journal.worker.flush(&mut |input| reports.push(input)));
        journal.reports = Some(reports);
        self.finish_disk_work(machine, outcome, 0, Event::JournalDone { machine, epoch });
    }

    fn begin_snapshot_work(&mut self, machine: usize, epoch: u64) {
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(snapshots) = &mut process.snapshots else { return };
        if snapshots.reports.is_some() {
            return;
        }
        let Some(job) = snapshots.queue.pop_front() else { return };

        let mut reports = Vec::new();
        let mut report = |report| reports.push(Input::Snapshot(report));
        let outcome = snapshots.worker.run_job(job, &mut report);

        let late = self.delay_snapshot_report(&reports);
        if let Some(snapshots) =
            self.process(machine, epoch).and_then(|process| process.snapshots.as_mut())
        {
            snapshots.reports = Some(reports);
        }
        self.finish_disk_work(machine, outcome, late, Event::SnapshotsDone { machine, epoch });
    }

    fn snapshots_done(&mut self, machine: usize, epoch: u64) {
        let operations = self.machines[machine].disk.operations();
        let Some(process) = self.process(machine, epoch) else { return };
        let Some(snapshots) = &mut process.snapshots else { return };
        let reports = snapshots.reports.take().unwrap_or_default();
        process.reported_operations = operations;

        for input in reports {
            self.invariants.snapshot(machine, &input, self.now, &mut self.trace);
            self.input(machine, input);
        }
        self.begin_snapshot_work(machine, epoch);
    }

    // ---- the network

    pub fn machine_at(&self, address: &str) -> Option<usize> {
        self.machines.iter().position(|machine| machine.peer_address() == address)
    }

    fn send(&mut self, from: usize, epoch: u64, to: NodeId, message: &PeerMessage) {
        self.trace.messages += 1;
        let address = self.machines[from].peer_address();
        let Some(process) = self.process(from, epoch) else { return };
        let target_address = process.address_of(to).cloned();
        let Some(cluster) = process.identity.cluster else { return };
        let sender = process.node();
        let target = target_address.and_then(|address| self.machine_at(&address));
        let Some(target) = target else { return self.lose(from, epoch, to) };

        let class = LinkClass::of(message);
        let is_blocked = self.scenarios.drops(from, &self.machines[target], message)
            || self.machines[from].blocked_class == Some(class)
            || self.blocked.contains(&(from, target));
        if is_blocked || self.happens(self.plan.drop_ppm) {
            self.trace.count("messages lost");
            // Some connections break. On others, the message is just lost.
            if self.rng.random_bool(0.5) {
                self.lose(from, epoch, to);
            }
            return;
        }

        let mut bytes = Vec::new();
        encode_frame(&Endpoints::new(cluster, sender, to), message, &mut bytes);
        if self.happens(self.plan.corrupt_ppm) {
            let at = self.rng.random_range(0..bytes.len());
            bytes[at] ^= 1 << self.rng.random_range(0..8);
        }

        let copies: u32 = if self.happens(self.plan.double_ppm) { 2 } else { 1 };
        for copy in 0..copies {
            let is_late = copy > 0 && self.rng.random_bool(0.3);
            let late_us = if is_late { self.within((0, SECOND)) } else { 0 };
            let frame = Frame {
                from,
                epoch,
                sender,
                reads: self.machines[from].program.reads,
                address: address.clone(),
                cluster,
                to: target,
                addressee: to,
                reaches: (copies > 1).then_some(self.machines[target].epoch),
                bytes: bytes.clone(),
            };
            let event = Event::Frame(Box::new(frame));
            let transfer = Transfer { bytes: bytes.len() as u64, late_us, event };
            self.use_pipe(PipeId::Link { from, to: target }, User::Connection(class), transfer);
        }
    }

    /// The time until a message arrives that leaves in `wait_us`.
    pub fn delay(&mut self, from: usize, to: usize, class: LinkClass, wait_us: u64) -> u64 {
        let factor = self.machines[from].network_slowdown.max(self.machines[to].network_slowdown);
        let late =
            self.machines[to].late.map_or(0, |(since, late)| late.min((self.now - since) / 2));
        let arrives = self.now + wait_us + self.within(self.plan.delay_us) * factor + late;

        let last = self.links.entry((from, to, class)).or_default();
        let arrives = if self.plan.reorder { arrives } else { arrives.max(*last) };
        *last = arrives;
        arrives - self.now
    }

    /// Lets the sender learn that its connection is broken.
    fn lose(&mut self, machine: usize, epoch: u64, to: NodeId) {
        if self.losing.insert((machine, to)) {
            let delay = self.within((MS, 200 * MS));
            self.after(delay, Event::Lost { machine, epoch, to });
        }
    }

    fn arrive(&mut self, frame: Frame) {
        let Frame { from, epoch, sender, reads, address, cluster, to, addressee, reaches, bytes } =
            frame;

        let is_same_sender = self.machines[from].epoch == epoch;
        if reaches.is_some_and(|reaches| !is_same_sender || reaches != self.machines[to].epoch) {
            return;
        }
        if epoch <= self.machines[from].silent_up_to || self.severed.contains(&(from, to)) {
            return;
        }

        let disk = self.machines[to].disk.clone();
        let receiver_reads = self.machines[to].program.reads;
        let Some(process) = &mut self.machines[to].process else {
            return self.lose(from, epoch, addressee);
        };
        if process.node() != addressee {
            return self.lose(from, epoch, addressee);
        }

        match process.identity.cluster {
            Some(ours) if ours != cluster => return self.lose(from, epoch, addressee),
            Some(_) => {}
            None => {
                let adopted = process.adopt(&disk, &self.plan, cluster);
                self.trace.count("nodes that joined");
                if let Err(error) = adopted {
                    return self.on_disk_failure(to, &error);
                }
            }
        }

        let is_live = self.process(from, epoch).is_some();
        if is_live && !(self.admits(to, from) && self.admits(from, to)) {
            return self.lose(from, epoch, addressee);
        }
        let process = self.machines[to].process.as_mut().expect("the receiver still runs");
        if !is_live && !process.can_receive_from_exited(sender, epoch, reads) {
            return;
        }

        let endpoints = Endpoints::new(cluster, sender, addressee);
        let mut bytes = BytesMut::from(&bytes[..]);
        match decode_frame(&endpoints, FRAME_BYTES, &mut bytes) {
            Ok(Some(message)) if is_too_new(receiver_reads, &message) => {
                self.trace.count("messages too new for their receiver");
                self.lose(from, epoch, addressee);
            }
            Ok(Some(message)) => {
                process.note_connection(sender, epoch, reads, is_live);
                process.announced_addresses.insert(sender, address);
                self.note_commit_notice(&message);
                self.capacity.note_received(sender, &message);
                self.input(to, Input::Peer { from: sender, message });
            }
            // A damaged message ends the connection.
            Ok(None) | Err(_) => {
                self.trace.count("messages damaged");
                self.lose(from, epoch, addressee);
            }
        }
    }

    fn probed(&mut self, number: usize, epoch: u64, probe: Probe) {
        let Probe { id, address, .. } = probe;
        let reachable = self.machine_at(&address).filter(|&target| {
            !self.blocked.contains(&(number, target)) && !self.blocked.contains(&(target, number))
        });
        let mut found = None;
        if let Some(target) = reachable
            && self.admits(number, target)
        {
            let machine = &self.machines[target];
            found = machine.process.as_ref().map(|process| process.peer(machine));
        }

        let Some(process) = self.process(number, epoch) else { return };
        if let Some(peer) = &found
            && process.log_addresses.contains_key(&peer.node)
            && peer.cluster == process.identity.cluster
        {
            process.probed_addresses.insert(peer.node, address.clone());
        }

        let found = found.ok_or_else(|| format!("cannot reach {address}"));
        self.input(number, Input::Probed { id, found });
    }

    /// Sends a join request to some node, if this one isn't a member with its current address.
    fn ask_to_join(&mut self, number: usize, epoch: u64) {
        let machine = &self.machines[number];
        let name = machine.name.clone();
        let peer_address = machine.peer_address();
        let Some(process) = self.process(number, epoch) else { return };
        let raft = process.raft();
        let known = raft.applied_membership().get(raft.id());
        let is_settled = known.is_some_and(|member| member.peer_address == peer_address)
            && raft.leader().is_some();

        self.after(700 * MS, Event::AskToJoin { machine: number, epoch });
        let asked = self.rng.random_range(0..self.machines.len());
        if is_settled || (asked == number && self.machines.len() > 1) {
            return;
        }

        let ticket = Ticket { connection: 1000 + number as u64, number: self.next_number() };
        let epoch = self.machines[asked].epoch;
        let request = Request::Join { name, peer_address };
        self.after(
            MS,
            Event::Request { machine: asked, epoch, ticket, request: Box::new(request) },
        );
    }

    fn request(&mut self, machine: usize, epoch: u64, ticket: Ticket, request: Request) {
        if self.process(machine, epoch).is_none() {
            if let Some(client) = self.client_of(ticket) {
                self.client_disconnected(client, ticket);
            }
            return;
        }

        self.client_delivered(ticket);
        if let Some(reply) = self.try_serve_read(machine, ticket, &request) {
            return self.reply(ticket, reply);
        }
        let claim = self.claim_of(ticket);
        self.input(machine, Input::Request { ticket, request, claim });
    }

    /// Tries to serve a read without a turn. Sometimes it doesn't try, because otherwise some nodes
    /// might never take a turn.
    fn try_serve_read(
        &mut self,
        machine: usize,
        ticket: Ticket,
        request: &Request,
    ) -> Option<Reply> {
        if self.rng.random_bool(0.3) {
            return None;
        }

        let machine = &mut self.machines[machine];
        let now = machine.clock.read(self.now);
        let process = machine.process.as_mut()?;
        if process.paused.is_some() || process.costs.busy_until > self.now {
            return None;
        }

        let mut permit = ReadPermit::default();
        let read_clock = || clock::read_by_node(&mut process.last_reading, now);
        let reply = process.router.try_serve_read(
            &mut permit,
            ticket.connection,
            request,
            &Default::default(),
            read_clock,
        )?;

        let applied = process.router.group().fsm().applied();
        self.client_is_told(ticket, &reply, applied);
        self.trace.count("reads between turns");
        Some(reply)
    }

    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        if let Some(client) = self.client_of(ticket) {
            self.note_reply(client, ticket, &reply);
            let delay = self.within(self.plan.delay_us);
            return self.after(delay, Event::Reply { client, ticket, reply: Box::new(reply) });
        }

        // Each other kind of client ignores the tickets that aren't its own.
        self.operator_reply(ticket, &reply);
        self.console_reply(ticket, &reply);
        self.capacity.note_reply(ticket, &reply);
        self.closing_reply(ticket, &reply);
        self.unknown_reply(ticket, &reply);
        self.split_reply(ticket, &reply);
        self.pipeline_reply(ticket, &reply);
        self.worker_reply(ticket, reply);
    }
}
