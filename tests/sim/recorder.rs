//! Writes `recordings.tar.gz`: the directories of clusters in the formats 1 to 5, which are killed
//! under load. Only a version that still runs those formats can do that.
//!
//! `cargo test --test sim recorder -- --ignored` writes the archive.

use std::fmt::Write;
use std::fs::File;

use flate2::Compression;
use flate2::write::GzEncoder;
use raftcache::replica::group::{Input, KeyRing, Tunnel};
use raftcache::request::security::{PasswordHash, Rule, SecurityChange};
use raftcache::request::shards::{Change, Order, SLOTS};
use raftcache::request::{
    Answer, Batch, Command, Condition, Consistency, Expiry, Key, Reply, Request, SessionStamp,
};
use raftcache::util::encoding::Wire;
use raftcache::util::format::Format;
use raftcache::wal::Disk;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::TIMEOUT_US;
use super::collections::{call, script};
use super::faulty_disk::Crash;
use super::node::{Machine, Process};
use super::node_keys::NodeKeys;
use super::plan::{MS, Plan, SECOND};
use super::starts::Start;
use super::world::{Event, World};

type Archive = tar::Builder<GzEncoder<File>>;

/// The TTL of the keys that outlive every run, which is ten years.
const LONG_TTL_MS: u64 = 3650 * 24 * 3_600_000;

struct Recorder {
    world: World,
    format: Format,
    /// The description of the data, with one fact in each line.
    facts: String,
}

fn set_for(name: &str, ttl_ms: u64) -> Request {
    let expiry = Expiry::AfterMs(ttl_ms);
    let key = Key::new(name.to_owned());
    Request::run(Command::Set { key, value: "1".into(), expiry, condition: Condition::Always })
}

fn has_snapshot_from(machine: &Machine, index: u64) -> bool {
    let first = format!("snapshot-{index:016x}");
    machine.disk.list().unwrap().iter().any(|name| *name >= first && !name.ends_with(".tmp"))
}

fn is_piece(input: &Input) -> bool {
    let Input::Tunnel(_, event) = input else { return false };
    let Tunnel::Request(_, Request::Shards(order), _) = &**event else { return false };
    matches!(**order, Order::Change(Change::Piece { .. }))
}

fn append(archive: &mut Archive, path: &str, content: &[u8]) {
    let mut header = tar::Header::new_ustar();
    header.set_size(content.len() as u64);
    header.set_mode(0o644);
    archive.append_data(&mut header, path, content).unwrap();
}

impl Recorder {
    fn new(start: Start, shards: usize) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(start.format.0.into());
        let mut plan = Plan::calm(&mut rng, shards);
        plan.start = start;
        plan.wall_off_ms = 50;
        plan.segment_bytes = 32 << 10;
        plan.snapshot_log_bytes = 48 << 10;
        plan.slots_per_move = SLOTS / 4;
        let mut world = World::with_plan(plan, rng, false);

        // A later run must not give one of its processes the id of a recorded one.
        while world.next_number() < 50_000_000 {}

        if shards == 1 && start.format >= Format::V2 {
            world.node_keys = Some(NodeKeys::default());
        }
        world.in_each_shard(World::wait_until_formed);
        world.pass(SECOND);
        Self { world, format: start.format, facts: String::new() }
    }

    fn note(&mut self, fact: String) {
        writeln!(self.facts, "{fact}").unwrap();
    }

    fn set(&mut self, name: &str, value: &str) -> u64 {
        let set = Command::set(Key::new(name.to_owned()), value.to_owned());
        match self.world.insist(0, Request::run(set))[..] {
            [Answer::Stored { version }] => version,
            ref other => panic!("a SET got {other:?}"),
        }
    }

    fn write_strings(&mut self, part: &str, count: usize) {
        for number in 0..count {
            let name = format!("old.{part}.string{number}");
            let value = format!("{part}{number}");
            let version = self.set(&name, &value);
            self.note(format!("string {name} {value} {version}"));
        }
    }

    fn write_in_session(&mut self, part: &str) {
        let Reply::SessionOpened { session } = self.world.ask(0, Request::OpenSession) else {
            panic!("no session was opened");
        };
        let name = format!("old.{part}.counter");
        for sequence in 1..=2 {
            let batch = Batch::of(Command::Increment { key: Key::new(name.clone()), by: 1 });
            let session = Some(SessionStamp { session, sequence });
            let request = Request::Run { batch, consistency: Consistency::Linearizable, session };
            assert_eq!(self.world.insist(0, request), [Answer::Integer(sequence as i64)]);
        }
        self.note(format!("counter {name} 2 {session}"));
    }

    fn write_collections(&mut self, part: &str) {
        for (write, read, answer) in [
            ("HSET # a 1 b 2", "HGET # b", "2"),
            ("RPUSH # a b c", "LINDEX # 2", "c"),
            ("SADD # a b c", "SCARD #", "3"),
            ("ZADD # 2 a 1 b", "ZRANK # a", "1"),
            ("XADD # * a 1", "XLEN #", "1"),
        ] {
            let name = format!("old.{part}.{}", write.split(' ').next().unwrap().to_lowercase());
            self.world.insist(0, Request::run(call(&write.replace('#', &name))));
            self.note(format!("answer {answer} {}", read.replace('#', &name)));
        }

        let name = format!("old.{part}.scripted");
        let push = script("return redis.call('RPUSH', KEYS[1], 1, 2)", &[&name]);
        self.world.insist(0, Request::run(push));
        self.note(format!("answer 2 LLEN {name}"));
    }

    /// Writes data of all kinds that the format has.
    fn write_all_kinds(&mut self, part: &str) {
        self.write_strings(part, 6);
        self.write_in_session(part);

        let name = format!("old.{part}.deleted");
        self.set(&name, "1");
        self.world.insist(0, Request::run(Command::Delete(Key::new(name.clone()))));
        self.note(format!("absent {name}"));

        let name = format!("old.{part}.expired");
        self.world.insist(0, set_for(&name, 200));
        self.note(format!("absent {name}"));

        let name = format!("old.{part}.expiring");
        self.world.insist(0, set_for(&name, LONG_TTL_MS));
        self.note(format!("expiring {name} {LONG_TTL_MS}"));

        if self.format >= Format::V2 {
            let name = format!("{part}-user");
            let rules = vec![Rule::Enable(true), Rule::AddPassword(PasswordHash::of(b"secret"))];
            let change = SecurityChange::SetUser { name: name.clone(), rules };
            let reply = self.world.ask(0, Request::Secure(change));
            assert!(!matches!(reply, Reply::Error(..)), "{reply:?}");
            self.note(format!("user {name} secret"));
        }
        if self.format >= Format::V3 {
            self.write_collections(part);
        }
        self.world.pass(SECOND);
    }

    fn restart(&mut self) {
        for machine in 0..3 {
            self.world.crash(machine, Crash::Killed);
            self.world.after(MS, Event::Start { machine });
        }
        self.world.wait_until_healthy();
        self.world.pass(SECOND);
    }

    /// Leaves data of all kinds in a snapshot, and in the log after it.
    fn fill(&mut self) {
        self.write_all_kinds("snapshot");
        let index = self.world.invariants.commit;
        while !self.world.machines.iter().all(|machine| has_snapshot_from(machine, index)) {
            self.set("old.overwritten", "earlier");
            self.world.pass(10 * MS);
        }
        self.world.pass(SECOND);

        // All further writes stay in the log.
        self.world.plan.snapshot_log_bytes = 1 << 20;
        self.restart();

        let version = self.set("old.overwritten", "last");
        self.note(format!("string old.overwritten last {version}"));
        self.write_all_kinds("log");
    }

    /// Sends writes to a machine, and doesn't wait for their replies.
    fn send_writes(&mut self, machine: usize, part: &str) {
        for number in 0..3 {
            let name = format!("old.{part}.string{number}");
            let set = Command::set(Key::new(name.clone()), part.to_owned());
            self.world.send_as_operator(machine, Request::run(set));
            self.note(format!("unacknowledged {name} {part}"));
            self.world.pass(2 * MS);
        }
    }

    fn await_next_leader(&mut self, former: usize) -> usize {
        self.world.wait_for("the next leader", TIMEOUT_US, |world| {
            world.leader().is_some_and(|leader| leader != former)
        });
        self.world.leader().unwrap()
    }

    /// Gives each node another tail. A former leader has entries that will be replaced. The follower
    /// has acknowledged writes that it doesn't know to be committed, and the leader has further ones.
    fn diverge(&mut self) {
        let former = self.world.leader().unwrap();
        self.world.cut_off(former);
        self.send_writes(former, "replaced");

        let leader = self.await_next_leader(former);
        self.write_in_session("tail");
        self.write_strings("tail", 3);

        self.world.cut_off(leader);
        self.send_writes(leader, "uncommitted");
    }

    fn ring_at(world: &World, machine: usize) -> Option<&KeyRing> {
        let node = world.machines[machine].process.as_ref()?.node();
        world.node_keys.as_ref()?.files.get(&node).filter(|ring| !ring.keys.is_empty())
    }

    /// Lets a leader generate a key for an upgrade, and crashes it before any member has that key.
    fn interrupt_upgrade(&mut self) {
        self.world.pass(2 * SECOND);
        self.world.wait_until_healthy();
        let leader = self.world.leader().unwrap();
        assert!(Self::ring_at(&self.world, leader).is_none(), "the leader has a key already");

        self.world.send_as_operator(leader, Request::Upgrade { check: false });
        self.world.wait_for("a key", TIMEOUT_US, |world| Self::ring_at(world, leader).is_some());
        self.world.crash(leader, Crash::Killed);
        self.await_next_leader(leader);
        self.world.after(1, Event::Start { machine: leader });
    }

    /// Leaves two nodes with different keys, and the third without any.
    fn scatter_keys(&mut self) {
        self.world.node_keys = Some(NodeKeys::default());
        self.restart();
        self.interrupt_upgrade();
        self.interrupt_upgrade();
        self.world.pass(2 * SECOND);
        self.world.wait_until_healthy();

        let rings = Vec::from_iter((0..3).filter_map(|at| Self::ring_at(&self.world, at)));
        assert!(rings.len() == 2 && rings[0].keys != rings[1].keys, "{rings:?}");
    }

    /// Adds the second shard, up to the moment at which it has committed a piece of the first move.
    fn begin_move(&mut self) {
        fn targets(world: &World) -> impl Iterator<Item = &Process> {
            world.machines_of(1).iter().flat_map(|machine| &machine.process)
        }
        self.world.shards.wanted.insert(1);
        self.world.reshard();
        self.world.wait_for("a piece", TIMEOUT_US, |world| {
            targets(world).any(|process| process.inbox.iter().any(is_piece))
        });

        let last = targets(&self.world).map(|process| process.raft().last().index).max().unwrap();
        self.world.wait_for("the piece's commit", TIMEOUT_US, |world| {
            targets(world).any(|process| process.raft().commit() > last)
        });
        let map = self.world.shards.map();
        assert!(map.open_move().is_some() && map.moved_at == 0, "the first move is over: {map:?}");
    }

    /// Kills all nodes, and adds their files to the archive.
    fn kill(mut self, archive: &mut Archive, name: &str) {
        for shard in 0..self.world.plan.shards {
            self.world.enter(shard);
            for (number, machine) in self.world.machines.iter().enumerate() {
                let directory = format!("{name}/s{shard}/{}", machine.name);
                for file in machine.disk.list().unwrap() {
                    let content = machine.disk.content(&file).unwrap();
                    append(archive, &format!("{directory}/disk/{file}"), &content);
                }

                if let Some(ring) = Self::ring_at(&self.world, number) {
                    append(archive, &format!("{directory}/node-key"), &ring.encoded());
                }
                if self.format == Format::V1 {
                    continue;
                }

                let process = machine.process.as_ref().unwrap();
                let note = process.first_clock_note.unwrap();
                append(archive, &format!("{directory}/clock-note"), &note.encoded());

                let mut lines = String::new();
                let (_, indexes) = machine.acknowledged.as_ref().unwrap();
                for (node, known) in &indexes.acknowledged {
                    let entry = known.entry;
                    writeln!(
                        lines,
                        "{} {} {} {}",
                        node.0, entry.term.0, entry.index.0, known.run.0
                    )
                    .unwrap();
                }
                append(archive, &format!("{directory}/acknowledged"), lines.as_bytes());
            }
        }

        append(archive, &format!("{name}/data.txt"), self.facts.as_bytes());
        assert!(self.world.now < 40 * SECOND, "{name} has taken {} µs", self.world.now);
    }
}

#[test]
#[ignore = "replaces the recordings"]
fn record() {
    let file = File::create(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sim/recordings.tar.gz"));
    let mut archive = Archive::new(GzEncoder::new(file.unwrap(), Compression::best()));

    for format in (1..=5).map(Format) {
        // Only the nodes of format 1 behave like their own release, which has a longer lease.
        let mut recorder = Recorder::new(Start { format, is_upgraded: format == Format::V1 }, 1);
        recorder.fill();
        recorder.diverge();
        recorder.kill(&mut archive, &format!("format-{}", format.0));
    }

    let mut recorder = Recorder::new(Start::staying_in(Format::V1), 1);
    recorder.fill();
    recorder.scatter_keys();
    recorder.diverge();
    recorder.kill(&mut archive, "format-1-with-keys");

    let mut recorder = Recorder::new(Start::staying_in(Format::V3), 2);
    recorder.fill();
    recorder.begin_move();
    recorder.kill(&mut archive, "format-3-in-a-move");

    archive.into_inner().unwrap().finish().unwrap();
}
