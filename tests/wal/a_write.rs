//! The README's SET survives a power cut, in a cluster made of `protocol`, `raft`, `wal` and `fsm`.
//!
//! Those four modules are the real ones. [`Node`] stands in for the event loop and for everything
//! else between them, and serves one request at a time. Disks, network and clock are simulated, so
//! the test decides when each disk syncs. `src/docs/internals/a-write.md` follows the same SET
//! through a real node.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use raftcache::fsm::{Action, Fsm, Limits, Proposal};
use raftcache::protocol::binary::BinaryCodec;
use raftcache::protocol::{Codec, Decoded};
use raftcache::raft::{
    self, ClusterId, DiskWrite, Entry, EntryId, Envelope, HardState, Member, Membership, NodeId,
    Payload, Raft, ReadId, Term, Time, WriteSeq,
};
use raftcache::request::{Batch, Request};
use raftcache::wal::{self, Wal};

use crate::faulty_disk::{Crash, FaultyDisk};

const SET: &[u8] = b"\x01\x03\0\0\0K_0\x03\0\0\0V_0\0\0\0\0";
const OK: &[u8] = b"\x01";
const GET: &[u8] = b"\x02\x03\0\0\0K_0";
const OK_WITH_VALUE: &[u8] = b"\x01\x03\0\0\0V_0";

const CLUSTER: ClusterId = ClusterId(1);
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Enough time for several round trips, but not for an election timeout.
const A_MOMENT: Duration = Duration::from_millis(20);

/// Enough time to elect a leader.
const AN_ELECTION: Duration = Duration::from_secs(2);

#[test]
fn a_set_is_acknowledged_once_a_majority_has_synced_it_and_then_survives_a_power_cut() {
    // Three nodes start, and elect a leader.
    let mut cluster = Cluster::default();
    for id in NODES {
        cluster.start(id, bootstrapped_disk(id));
    }
    cluster.run(AN_ELECTION, &NODES);
    let leader = cluster.node(NODES[0]).raft.leader().unwrap();
    let followers = Vec::from_iter(NODES.into_iter().filter(|&id| id != leader));
    let [fast_follower, slow_follower] = followers[..] else { panic!("two nodes follow") };

    // The SET reaches the memory of all three nodes, but no disk syncs. The client has to wait.
    cluster.node(leader).receive_request(SET);
    cluster.run(A_MOMENT, &[]);
    let entry = cluster.node(leader).raft.last();
    assert_eq!(cluster.node(fast_follower).raft.last(), entry);
    assert_eq!(cluster.node(slow_follower).raft.last(), entry);
    assert!(cluster.node(leader).output.is_empty(), "a reply has preceded every sync");

    // One follower syncs. One disk of three is no majority, so the client still waits.
    cluster.run(A_MOMENT, &[fast_follower]);
    assert!(cluster.node(leader).output.is_empty(), "a reply has preceded a majority's sync");

    // The leader syncs too. Now the entry is committed and applied, and the client gets its OK.
    cluster.run(A_MOMENT, &[fast_follower, leader]);
    assert_eq!(cluster.node(leader).output, OK);

    // The power fails. Every node loses its memory, and every disk loses what it hasn't synced.
    cluster.crash(leader);
    let fast_disk = cluster.crash(fast_follower);
    let slow_disk = cluster.crash(slow_follower);

    // The leader never returns, so only one copy of the SET is left.
    cluster.start(fast_follower, fast_disk);
    cluster.start(slow_follower, slow_disk);
    assert_eq!(cluster.node(fast_follower).raft.last(), entry);
    assert!(cluster.node(slow_follower).raft.last().index < entry.index);

    // A node votes only for a log that is as up to date as its own. So the node with that copy wins.
    cluster.run(AN_ELECTION, &followers);
    assert_eq!(cluster.node(slow_follower).raft.leader(), Some(fast_follower));

    // Even the node that had lost the SET returns its value.
    cluster.node(slow_follower).receive_request(GET);
    cluster.run(A_MOMENT, &followers);
    assert_eq!(cluster.node(slow_follower).output, OK_WITH_VALUE);
}

/// A node with one client.
struct Node {
    codec: BinaryCodec,
    raft: Raft,
    wal: Wal<FaultyDisk>,
    fsm: Fsm,
    /// The writes that Raft has issued, and that the disk hasn't synced yet.
    unsynced: Vec<DiskWrite>,
    /// The entry of the client's write, until it is applied.
    pending_write: Option<EntryId>,
    /// The client's read, until Raft releases it.
    pending_read: Option<(ReadId, Batch)>,
    /// The bytes that the client has received.
    output: BytesMut,
}

impl Node {
    /// Recovers the log from a disk. The state machine starts empty, and gets its keys back when the
    /// committed entries are applied again.
    fn recover(id: NodeId, disk: FaultyDisk, now: Time) -> Self {
        let (wal, recovered) = Wal::open(disk, wal::Config::new(id, CLUSTER)).unwrap();

        // Raft needs another seed for each node and each start.
        let seed = now.micros() + id.0 as u64;
        Self {
            codec: BinaryCodec::default(),
            raft: Raft::new(raft::Config::new(id, seed), recovered, now),
            wal,
            fsm: Fsm::new(Limits::default()),
            unsynced: Vec::new(),
            pending_write: None,
            pending_read: None,
            output: BytesMut::new(),
        }
    }

    /// Decodes a request. A write is proposed as an entry, and a read asks for a read index.
    fn receive_request(&mut self, bytes: &[u8]) {
        let decoded = self.codec.decode(&mut BytesMut::from(bytes)).unwrap();
        let Some(Decoded::Request(Request::Run { batch, session, .. })) = decoded else {
            panic!("the bytes are not a SET or a GET: {decoded:?}");
        };

        if batch.is_write() {
            // No key expires in this test, so log time can stay at zero.
            let proposal = Proposal { stamp_ms: 0, action: Action::Run { batch, session } };
            self.pending_write = Some(self.raft.propose(proposal.encode()).unwrap());
        } else {
            self.pending_read = Some((self.raft.read(), batch));
        }
    }

    /// Does what Raft asks for, and returns the messages for the other nodes.
    fn turn(&mut self, now: Time) -> Vec<Envelope> {
        let ready = self.raft.ready(now);
        self.unsynced.extend(ready.write);

        while let Some(entry) = self.raft.next_committed() {
            self.apply(entry);
        }

        let released = self.raft.released_reads();
        if let Some((_, batch)) = self.pending_read.take_if(|(id, _)| Some(*id) <= released) {
            let reply = self.fsm.query(&batch, self.fsm.log_time_ms());
            self.codec.encode(&reply, &mut self.output);
        }
        ready.messages
    }

    /// Applies a committed entry, and replies if it is the client's write.
    fn apply(&mut self, entry: Entry) {
        let index = entry.id.index.0;
        let Payload::Command(command) = entry.payload else {
            return self.fsm.apply_non_command(index);
        };

        let proposal = Proposal::decode(command).unwrap();
        let reply = self.fsm.apply(index, &proposal);
        if self.pending_write == Some(entry.id) {
            self.pending_write = None;
            self.codec.encode(&reply, &mut self.output);
        }
    }

    /// Makes the issued writes durable, and only then tells Raft. A real node has a thread for this.
    fn sync(&mut self) {
        let synced = self.wal.write_and_sync(&self.unsynced).unwrap();
        self.unsynced.retain(|write| write.seq > synced);
        self.raft.durable(synced);
    }
}

/// The running nodes, and their clock.
#[derive(Default)]
struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    now: Time,
}

impl Cluster {
    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn start(&mut self, id: NodeId, disk: FaultyDisk) {
        self.nodes.insert(id, Node::recover(id, disk, self.now));
    }

    /// Cuts the power of a node, and returns what is left on its disk.
    fn crash(&mut self, id: NodeId) -> FaultyDisk {
        let node = self.nodes.remove(&id).unwrap();
        node.wal.disk().crash(Crash::Lost)
    }

    /// Lets each node take a turn per millisecond. Only the disks of the `syncing` nodes work.
    fn run(&mut self, duration: Duration, syncing: &[NodeId]) {
        for _ in 0..duration.as_millis() {
            self.now = self.now + Duration::from_millis(1);

            let mut messages = Vec::new();
            for node in self.nodes.values_mut() {
                messages.extend(node.turn(self.now));
            }
            for message in messages {
                if let Some(receiver) = self.nodes.get_mut(&message.to) {
                    receiver.raft.receive(self.now, message);
                }
            }

            for &id in syncing {
                self.node(id).sync();
            }
        }
    }
}

/// Returns a disk whose log has one entry, which makes all three nodes voters.
fn bootstrapped_disk(id: NodeId) -> FaultyDisk {
    let mut membership = Membership::default();
    for voter in NODES {
        let name = format!("node{}", voter.0);
        let peer_address = format!("{name}:4001");
        let client_address = format!("{name}:3001");
        membership.insert(voter, Member { name, peer_address, client_address, voter: true });
    }
    let entry = Entry { id: EntryId::new(1, 1), payload: Payload::Membership(membership) };
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let write = DiskWrite { seq: WriteSeq(0), hard_state, base: None, entries: vec![entry] };

    let disk = FaultyDisk::default();
    let config = wal::Config { create: true, ..wal::Config::new(id, CLUSTER) };
    let (mut wal, _) = Wal::open(disk.clone(), config).unwrap();
    wal.write_and_sync(&[write]).unwrap();
    disk
}
