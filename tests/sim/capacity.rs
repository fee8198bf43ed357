//! A load of half the capacity, which goes on after the faults.
//!
//! Under that load each member has to catch up, serve and finish a snapshot, and so has one that
//! joins. Meanwhile, few bytes may be sent twice.

mod tests;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use raftcache::raft::message::AppendResponse;
use raftcache::raft::{EntryId, Index, Message, NodeId, Term};
use raftcache::replica::group::{PeerMessage, SnapshotMessage, Ticket};
use raftcache::request::{Batch, Command, Expiry, Key, Reply};
use rand::RngExt;

use super::TIMEOUT_US;
use super::collections::input_for;
use super::node::{Machine, Process};
use super::plan::{MS, SECOND};
use super::world::{Event, World};

/// The connections of these clients begin here.
const FIRST_CONNECTION: u64 = 1 << 49;

const KEYS: u64 = 100;
const VALUE_BYTES: u64 = 10_000;

/// Each write also renews this many TTLs, which costs a snapshot far more than the log.
const RENEWALS: u64 = 10;

/// A disk handles each byte about this often: in segments and snapshots, which it also prepares, pads
/// and reads.
const DISK_FACTOR: u64 = 8;

/// The entries and chunks that were sent to one member.
#[derive(Debug, Default)]
struct Sent {
    bytes: usize,
    /// The bytes without the copies.
    new_bytes: usize,
    /// The term of the leader, and the last index that it has sent.
    last: (Term, Index),
    chunks: BTreeSet<(EntryId, u64)>,
}

impl Sent {
    fn add(&mut self, bytes: usize, is_new: bool) {
        self.bytes += bytes;
        self.new_bytes += if is_new { bytes } else { 0 };
    }
}

#[derive(Default)]
pub struct Capacity {
    is_writing: bool,
    /// What each member was sent; `None` while faults may justify copies.
    sent: Option<BTreeMap<NodeId, Sent>>,
    /// For each request with a reply, whether it has succeeded.
    replies: BTreeMap<Ticket, bool>,
}

impl Capacity {
    pub fn note_sent(&mut self, to: NodeId, message: &PeerMessage) {
        let Some(sent) = &mut self.sent else { return };
        let sent = sent.entry(to).or_default();

        if let PeerMessage::Snapshot(SnapshotMessage::Chunk { last, offset, bytes }) = message {
            let is_new = sent.chunks.insert((*last, *offset));
            sent.add(bytes.len(), is_new);
        }

        if let PeerMessage::Raft { envelope, .. } = message
            && let Message::Append(append) = &envelope.message
        {
            for entry in &append.entries {
                let place = (envelope.term, entry.id.index);
                sent.add(entry.size(), place > sent.last);
                sent.last = sent.last.max(place);
            }
        }
    }

    /// Lets the entries that a follower has rejected count as new when they are sent again.
    pub fn note_received(&mut self, from: NodeId, message: &PeerMessage) {
        if let Some(sent) = self.sent.as_mut().and_then(|sent| sent.get_mut(&from))
            && let PeerMessage::Raft { envelope, .. } = message
            && let Message::AppendResponse(AppendResponse::Rejected { hint, .. }) = envelope.message
        {
            sent.last = sent.last.min((envelope.term, hint.index));
        }
    }

    pub fn note_reply(&mut self, ticket: Ticket, reply: &Reply) {
        if (FIRST_CONNECTION..2 * FIRST_CONNECTION).contains(&ticket.connection) {
            self.replies.insert(ticket, matches!(reply, Reply::Answers(_)));
        }
    }

    fn count_copies(&mut self) {
        self.sent = Some(BTreeMap::new());
    }

    fn check_copies(&mut self) {
        let all = self.sent.take().unwrap();
        assert!(all.values().any(|sent| sent.bytes > 0), "nothing was sent");
        for (node, Sent { bytes, new_bytes, .. }) in all {
            assert!(2 * bytes <= 3 * new_bytes, "{node} was sent {bytes} bytes for {new_bytes}");
        }
    }
}

fn key(number: u64) -> Key {
    Key::new(format!("bulk{number}"))
}

fn snapshots_of(machine: &Machine) -> Option<u64> {
    Some(machine.process.as_ref()?.router.counts().snapshots_written)
}

impl World {
    fn send_bulk(&mut self, machine: usize, commands: Vec<Command>) -> Ticket {
        let ticket = Ticket { connection: FIRST_CONNECTION + self.next_number(), number: 0 };
        self.input(machine, input_for(ticket, Batch::all(commands)));
        ticket
    }

    /// A SET of a value that no compression makes smaller.
    fn set_random(&mut self, key: Key, bytes: u64) -> Command {
        let mut value = vec![0u8; bytes as usize];
        self.rng.fill(&mut value[..]);
        Command::set(key, value)
    }

    /// Sends a write to the leader, and plans the next one.
    pub fn write_bulk(&mut self) {
        if !self.capacity.is_writing {
            return;
        }

        let rates = self.plan.rates.unwrap();
        let rate = rates.link.min(rates.disk / DISK_FACTOR) / 2;
        let number = self.rng.random_range(0..KEYS);
        let bytes = if number < 2 { 10 * VALUE_BYTES } else { VALUE_BYTES };
        self.after(bytes * SECOND / rate, Event::BulkWrite);

        let mut commands = vec![self.set_random(key(number), bytes)];
        for _ in 0..RENEWALS {
            let key = key(self.rng.random_range(0..KEYS));
            commands.push(Command::Expire { key, expiry: Expiry::AfterMs(3_600_000) });
        }
        if let Some(leader) = self.leader() {
            self.send_bulk(leader, commands);
        }
    }

    fn start_bulk_load(&mut self) {
        self.capacity.is_writing = true;
        self.write_bulk();
    }

    /// Sends a request, and returns whether it succeeds.
    fn succeeds_at(&mut self, machine: usize, command: Command) -> bool {
        let ticket = self.send_bulk(machine, vec![command]);
        self.run_until(self.now + 5 * SECOND, |world| world.capacity.replies.contains_key(&ticket));
        self.capacity.replies.get(&ticket) == Some(&true)
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        self.machines.iter().filter_map(|machine| machine.process.as_ref())
    }

    /// Whether all members apply within two seconds what any log has now, and then serve a read.
    fn keeps_up(&mut self) -> bool {
        let goal = self.processes().map(|process| process.raft().last()).max().unwrap();
        self.pass(2 * SECOND);
        let has_applied = self.processes().all(|process| process.raft().applied() >= goal);
        if !has_applied {
            return false;
        }

        for machine in 0..self.machines.len() {
            if !self.machines[machine].retired
                && !self.succeeds_at(machine, Command::Exists(key(0)))
            {
                return false;
            }
        }
        true
    }

    fn wait_until_all_keep_up(&mut self) {
        let until = self.now + 4 * TIMEOUT_US;
        while !self.keeps_up() {
            assert!(self.now < until, "a member doesn't catch up under load:\n{}", self.states());
        }
    }

    fn wait_for_snapshots(&mut self) {
        let before = Vec::from_iter(self.machines.iter().map(snapshots_of));
        let until = self.now + 4 * TIMEOUT_US;
        let is_unchanged = |(machine, before): (&Machine, &Option<u64>)| {
            before.is_some() && snapshots_of(machine) == *before
        };
        while self.machines.iter().zip(&before).any(is_unchanged) {
            assert!(self.now < until, "a member finishes no snapshot:\n{}", self.states());
            self.pass(500 * MS);
        }
    }

    /// Runs a seed with slow links and disks.
    pub fn run_at_half_capacity(&mut self) {
        self.wait_until_formed();
        self.start_bulk_load();
        self.begin_faults();
        self.pass(self.plan.faults_us());

        self.heal_all();
        // The usual clients would take an unknown share of the capacity.
        self.rest_all(true);
        self.pass(4 * SECOND);
        self.end_rollout();

        self.capacity.count_copies();
        self.wait_until_all_keep_up();
        self.wait_for_snapshots();
        self.add_machine();
        self.wait_until_all_keep_up();
        self.capacity.check_copies();

        self.capacity.is_writing = false;
        self.wait_until_healthy();
        self.read_everywhere();
        self.check();
    }
}
