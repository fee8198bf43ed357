//! Journals in a format below the floor. Their first leader raises the format, and no write precedes
//! that entry.

use std::cell::RefCell;
use std::time::Duration;

use raftcache::fsm::{Action, Proposal};
use raftcache::raft::message::{Append, Heartbeat, ReadIndexResponse};
use raftcache::raft::{Entry, EntryId, Envelope, Message, NodeId, Payload, Recovered, Term};
use raftcache::replica::group::{Input, MemberReport, PeerMessage};
use raftcache::request::{
    Availability, Batch, Command, ErrorKind, EvictionPolicy, Key, MemoryLimit, Reply, Request,
};
use raftcache::util::format::Format;

use crate::cluster::{Cluster, WALL_MS, first_journal, id};
use crate::health::availability;
use crate::memory::limits;
use crate::old_version::release;
use crate::weights::note_space;
use crate::{error, get, increment, is_stored, set, value, warnings};

/// A format without an entry that names it, and a format with one.
const OLD_FORMATS: [Format; 2] = [Format::V1, Format::V3];

/// The journal that an earlier release has left on each of three voters. It sets the key `old`.
fn journal_in(format: Format) -> Recovered {
    let mut journal = first_journal(3, format);
    append(&mut journal, Command::set(Key::new("old"), "kept"));
    journal
}

fn append(journal: &mut Recovered, command: Command) {
    let batch = Batch::of(command);
    let proposal = Proposal { stamp_ms: WALL_MS, action: Action::Run { batch, session: None } };
    let id = EntryId::new(1, journal.entries.len() as u64 + 1);
    journal.entries.push(Entry { id, payload: Payload::Command(proposal.encode()) });
}

/// Starts the first `running` of three voters from old journals. No time has passed yet.
fn start(format: Format, running: u128) -> Cluster {
    let mut cluster = Cluster::without_nodes();
    for number in 1..=running {
        cluster.start(number, journal_in(format));
    }
    cluster
}

/// Runs until the turn in which a node is elected, and returns that node.
fn elect(cluster: &mut Cluster) -> NodeId {
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    cluster.leader().unwrap()
}

fn applied_format(cluster: &Cluster, node: NodeId) -> Format {
    cluster.nodes[&node].router.group().fsm().format()
}

fn is_raise(entry: &Entry) -> bool {
    entry.payload == Payload::Format { format: Format::FLOOR, secret: None }
}

/// Checks that all running nodes have applied one raise, which directly follows the no-op of its
/// term, and that only no-ops lie between the old entries and it. Returns that term.
#[track_caller]
fn assert_raised(cluster: &mut Cluster) -> Term {
    cluster.run_until("the raise", |cluster| {
        cluster.nodes.keys().all(|&node| applied_format(cluster, node) == Format::FLOOR)
    });
    cluster.run_ms(200);

    let mut terms = Vec::new();
    for node in cluster.nodes.values() {
        let is_new = |entry: &&Entry| entry.id.term > Term(1);
        let new = Vec::from_iter(node.journal_entries().iter().filter(is_new));
        let place = new.iter().position(|entry| is_raise(entry)).expect("the raise is stored");
        assert!(new[..place].iter().all(|entry| entry.payload == Payload::Noop), "{new:?}");
        assert_eq!(new[place - 1].id.term, new[place].id.term);
        assert!(!new[place + 1..].iter().any(|entry| is_raise(entry)), "{new:?}");
        terms.push(new[place].id.term);
    }
    terms.dedup();
    assert_eq!(terms.len(), 1, "{terms:?}");
    terms[0]
}

#[track_caller]
fn assert_serves(cluster: &mut Cluster, node: NodeId) {
    assert_eq!(value(&cluster.call(node, 1, get("old"))).as_deref(), Some("kept"));
    assert!(is_stored(&cluster.call(node, 1, set("new", "v"))));
}

#[test]
fn the_raise_directly_follows_the_no_op_although_a_member_is_down() {
    for format in OLD_FORMATS {
        let mut cluster = start(format, 2);
        let leader = elect(&mut cluster);
        assert_eq!(cluster.raft(leader).format(), Some(Format::FLOOR), "in the same turn");
        assert_eq!(assert_raised(&mut cluster), cluster.raft(leader).term());
        assert_serves(&mut cluster, id(2));

        cluster.start(3, journal_in(format));
        assert_raised(&mut cluster);
        assert_serves(&mut cluster, id(3));
    }
}

#[test]
fn writes_wait_for_the_raise_and_follow_it() {
    for format in OLD_FORMATS {
        let mut cluster = start(format, 3);
        let nodes = [1, 2, 3].map(id);
        let early = nodes.map(|node| cluster.send(node, 1, increment("n")));
        let leader = elect(&mut cluster);
        let raise = cluster.raft(leader).last();

        cluster.stuck_disks.extend(nodes);
        let late = nodes.map(|node| cluster.send(node, 2, increment("n")));
        cluster.run_ms(300);
        assert!(cluster.replies.is_empty(), "{:?}", cluster.replies);
        assert_eq!(cluster.raft(leader).last(), raise);

        cluster.stuck_disks.clear();
        for asked in [early, late].concat() {
            let reply = cluster.wait_for(asked);
            assert!(matches!(reply, Reply::Answers(_)), "{format}: {reply:?}");
        }
        assert_eq!(value(&cluster.call(leader, 1, get("n"))).as_deref(), Some("6"));
        assert_raised(&mut cluster);
    }
}

/// At first the raise dies with the leader. A few milliseconds later, the followers have it.
#[test]
fn the_next_leader_has_the_raise_of_a_dead_leader_or_appends_its_own() {
    for format in OLD_FORMATS {
        let mut was_inherited = Vec::new();
        for after_ms in 0..6 {
            let mut cluster = start(format, 3);
            let first = elect(&mut cluster);
            let term = cluster.raft(first).term();
            cluster.run_ms(after_ms);
            let journal = cluster.kill_after_writes(first);
            assert!(journal.entries.iter().any(is_raise));

            let next = elect(&mut cluster);
            assert_serves(&mut cluster, next);
            cluster.start(first.0, journal);
            was_inherited.push(assert_raised(&mut cluster) == term);
            assert_serves(&mut cluster, first);
        }
        was_inherited.dedup();
        assert_eq!(was_inherited, [false, true], "{format}");
    }
}

#[test]
fn the_followers_commit_the_raise_of_a_leader_whose_disk_hangs() {
    for format in OLD_FORMATS {
        let mut cluster = start(format, 3);
        let leader = elect(&mut cluster);
        cluster.stuck_disks.insert(leader);

        let follower = cluster.follower();
        assert_serves(&mut cluster, follower);
        assert!(!cluster.nodes[&leader].journal_entries().iter().any(is_raise));
        cluster.stuck_disks.clear();
        assert_raised(&mut cluster);
    }
}

/// An ordinary proposal would be refused, and then not even a delete could free space.
#[test]
fn a_leader_without_room_appends_the_raise() {
    for format in OLD_FORMATS {
        let mut cluster = start(format, 3);
        for node in cluster.nodes.values_mut() {
            node.set_room(0);
        }
        let leader = elect(&mut cluster);
        assert!(!cluster.raft(leader).has_room());
        assert_eq!(cluster.raft(leader).format(), Some(Format::FLOOR));

        for node in cluster.nodes.values_mut() {
            node.set_room(u64::MAX);
        }
        assert_raised(&mut cluster);
        assert_serves(&mut cluster, leader);
    }
}

#[test]
fn writes_get_disk_full_and_reads_work_while_no_majority_can_store_the_raise() {
    for format in OLD_FORMATS {
        let mut cluster = start(format, 3);
        // A leader stores its own raise in the journal's reserve, so one disk with room would do.
        for node in cluster.nodes.values_mut() {
            node.set_room(0);
        }
        elect(&mut cluster);
        cluster.run_ms(3000);

        for node in [1, 2, 3].map(id) {
            assert_eq!(applied_format(&cluster, node), format);
            assert_eq!(value(&cluster.call(node, 1, get("old"))).as_deref(), Some("kept"));
            for write in [set("new", "v"), Request::run(Command::Delete(Key::new("old")))] {
                let reply = cluster.call(node, 1, write);
                assert_eq!(error(&reply).0, ErrorKind::DiskFull, "{format}, {node}: {reply:?}");
            }
        }

        for node in cluster.nodes.values_mut() {
            node.set_room(u64::MAX);
        }
        assert_raised(&mut cluster);
        (1..=3).for_each(|number| assert_serves(&mut cluster, id(number)));
    }
}

#[test]
fn a_cluster_of_format_1_takes_the_memory_flags_of_its_first_leader() {
    let policies =
        [EvictionPolicy::NoEviction, EvictionPolicy::AllKeysLru, EvictionPolicy::VolatileLfu];
    let flags_of = |node: NodeId| MemoryLimit {
        bytes: (node.0 as u64) << 20,
        eviction: policies[node.0 as usize - 1],
    };
    let mut cluster = Cluster::without_nodes();
    for number in 1..=3 {
        cluster.memory = flags_of(id(number));
        cluster.start(number, journal_in(Format::V1));
    }
    assert_eq!(limits(&cluster), [1, 2, 3].map(id).map(flags_of));

    let first = elect(&mut cluster);
    assert_raised(&mut cluster);
    assert_eq!(limits(&cluster), [flags_of(first); 3]);

    assert_eq!(cluster.call(first, 1, Request::Transfer { to: None }), Reply::Done);
    cluster.run_ms(3000);
    assert_ne!(cluster.leader(), Some(first));
    assert_eq!(limits(&cluster), [flags_of(first); 3]);
}

/// Otherwise the first start of a version that knows the container's limit would evict keys.
#[test]
fn a_default_limit_grows_to_hold_the_data_of_format_1() {
    let mut journal = first_journal(1, Format::V1);
    for number in 0..100 {
        append(&mut journal, Command::set(Key::new(number.to_string()), vec![0; 1000]));
    }
    let mut cluster = Cluster::without_nodes();
    cluster.memory = MemoryLimit { bytes: 50_000, eviction: EvictionPolicy::AllKeysRandom };
    cluster.is_memory_default = true;
    cluster.machine_limit_bytes = 50_000;
    cluster.applied_bytes_per_turn = 5000;
    cluster.start(1, journal);
    assert_raised(&mut cluster);

    let fsm = cluster.nodes[&id(1)].router.group().fsm();
    let held_bytes = fsm.used_bytes();
    assert_eq!(fsm.keys(), 100);

    // The limit doesn't go on growing with the data.
    assert!(is_stored(&cluster.call(id(1), 1, set("more", &"x".repeat(5000)))));
    assert_eq!(limits(&cluster)[0].bytes, held_bytes + 1);
}

#[test]
fn a_node_is_not_ready_before_it_has_applied_the_raise() {
    for format in OLD_FORMATS {
        let mut cluster = start(format, 3);
        elect(&mut cluster);
        let [leader, follower, other] = cluster.roles();
        // These disks take the no-op and not the raise, so the nodes catch up without it.
        for node in [follower, other] {
            cluster.nodes.get_mut(&node).unwrap().set_room(0);
        }
        cluster.run_ms(1000);
        for node in [leader, follower] {
            assert!(cluster.nodes[&node].router.group().is_current());
            assert_eq!(availability(&cluster, node), Availability::Loading, "{format}, {node}");
        }

        for node in [follower, other] {
            cluster.nodes.get_mut(&node).unwrap().set_room(u64::MAX);
        }
        assert_raised(&mut cluster);
        for node in [leader, follower] {
            assert_eq!(availability(&cluster, node), Availability::Serving, "{format}, {node}");
        }
    }
}

/// Node 3 as a leader of the previous release, which keeps an old format. A simulated node would
/// raise the format, so the test makes this leader's messages.
struct OldLeader {
    /// The last entry of the old journals.
    prev: EntryId,
    /// The no-op of its term, which is its last entry.
    noop: EntryId,
    /// The volumes that its followers have reported.
    volumes: RefCell<Vec<u64>>,
}

impl OldLeader {
    const ID: NodeId = NodeId(3);

    /// Connects to the running nodes.
    fn connect(cluster: &mut Cluster) -> Self {
        for node in [id(1), id(2)] {
            cluster.input(node, Input::PeerConnected(Self::ID, release(Format::FLOOR)));
        }
        let prev = cluster.raft(id(1)).last();
        Self { prev, noop: EntryId::new(2, prev.index.0 + 1), volumes: RefCell::default() }
    }

    fn send(&self, cluster: &mut Cluster, to: NodeId, message: Message) {
        let envelope = Envelope { from: Self::ID, to, term: self.noop.term, message };
        let message = PeerMessage::Raft { envelope, clock: None };
        cluster.input(to, Input::Peer { from: Self::ID, message });
    }

    /// Sends the no-op, heartbeats and read indexes for this time. No write may be forwarded.
    fn lead_for_ms(&self, cluster: &mut Cluster, millis: u64) {
        let commit = self.noop.index;
        for _ in 0..millis {
            if cluster.now_ms.is_multiple_of(20) {
                let promise = Duration::from_millis(100);
                let heartbeat = Heartbeat { round: cluster.now_ms, commit, promise };
                let entries = vec![Entry { id: self.noop, payload: Payload::Noop }];
                let append = Append { prev: self.prev, entries, commit };
                for node in [id(1), id(2)] {
                    self.send(cluster, node, Message::Append(append.clone()));
                    self.send(cluster, node, Message::Heartbeat(heartbeat));
                }
            }
            cluster.run_ms(1);

            for (from, _, message) in cluster.network.clone() {
                assert!(!matches!(message, PeerMessage::Forward(_)), "{message:?}");
                if let PeerMessage::Member(MemberReport::Memory(report)) = message {
                    self.volumes.borrow_mut().push(report.volume_bytes);
                }
                if let PeerMessage::Raft { envelope, .. } = message
                    && let Message::ReadIndex(request) = envelope.message
                {
                    let response = ReadIndexResponse { id: request.id, index: commit };
                    self.send(cluster, from, Message::ReadIndexResponse(response));
                }
            }
        }
    }

    /// Sends a client's request to a follower, and returns the reply.
    fn call(&self, cluster: &mut Cluster, node: NodeId, request: Request) -> Reply {
        let asked = cluster.send(node, 1, request);
        self.lead_for_ms(cluster, 50);
        cluster.replies.remove(&asked).expect("the follower replies at once")
    }
}

#[test]
fn a_follower_of_an_old_leader_serves_reads_and_advises_the_transfer_that_raises_the_format() {
    for format in OLD_FORMATS {
        let mut cluster = start(format, 2);
        let old = OldLeader::connect(&mut cluster);
        old.lead_for_ms(&mut cluster, 1000);
        let follower = id(1);
        assert_eq!(cluster.raft(follower).leader(), Some(OldLeader::ID));
        assert_eq!(cluster.raft(follower).applied(), old.noop);

        assert_eq!(value(&old.call(&mut cluster, follower, get("old"))).as_deref(), Some("kept"));
        assert_eq!(availability(&cluster, follower), Availability::Loading);
        let advice = format!(
            "this node takes no writes until its cluster is raised from {format} to {}: run \
             `cachecli upgrade` or, if a member is down, let a voter of this version lead with \
             `cachecli transfer node1`",
            Format::FLOOR
        );
        assert!(warnings(&mut cluster, follower).contains(&advice));
        for write in [set("new", "v"), Request::OpenSession] {
            let reply = old.call(&mut cluster, follower, write);
            assert_eq!(error(&reply), (ErrorKind::Refused, advice.as_str()));
        }

        old.send(&mut cluster, follower, Message::TimeoutNow);
        assert_eq!(elect(&mut cluster), follower);
        assert_raised(&mut cluster);
        for node in [id(1), id(2)] {
            assert_serves(&mut cluster, node);
            assert_eq!(availability(&cluster, node), Availability::Serving);
            assert!(!warnings(&mut cluster, node).contains("takes no writes"));
        }
    }
}

/// The old leader would store the limit for the weight, and its own snapshots would then lose that.
#[test]
fn a_follower_reports_its_volume_only_after_the_raise() {
    let mut cluster = start(Format::V6, 2);
    let old = OldLeader::connect(&mut cluster);
    for node in [id(1), id(2)] {
        note_space(&mut cluster, node, 3 << 30);
    }
    old.lead_for_ms(&mut cluster, 3000);
    let volumes = old.volumes.take();
    assert!(!volumes.is_empty() && volumes.iter().all(|&bytes| bytes == 0), "{volumes:?}");

    old.send(&mut cluster, id(1), Message::TimeoutNow);
    assert_raised(&mut cluster);
    cluster.run_ms(2000);
    let settings = cluster.nodes[&id(2)].router.group().fsm().memory_settings().unwrap();
    assert_eq!(settings.volume_bytes, 1 << 30);
}
