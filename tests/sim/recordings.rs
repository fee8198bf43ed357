//! The directories of simulated clusters in the formats below the floor. Version 0.9 has recorded
//! format 6, and version 0.8 the earlier formats. This version can't make new ones.
//!
//! Each cluster has data of all kinds that its format has, in a snapshot and in the log after it,
//! and was killed under load. Except in the recording with shards, each node has another tail: a
//! former leader has entries that will be replaced, the follower has acknowledged writes that it
//! doesn't know to be committed, and the leader has entries that no other node has.
//!
//! ```text
//! format-3/data.txt             what clients were told; see `check_fact`
//! format-3/s0/n1/disk/…         the identity, the journal and the snapshots of a node
//! format-3/s0/n1/node-key       its key ring, if it has one
//! format-3/s0/n1/clock-note     its note about its clocks, from format 2 on
//! format-3/s0/n1/acknowledged   node, term, index and process instance, from format 2 on
//! ```

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::LazyLock;

use bytes::Bytes;
use flate2::read::GzDecoder;
use raftcache::raft::{EntryId, NodeId};
use raftcache::replica::group::{Acknowledged, AcknowledgedIndexes, ClockNote, KeyRing, Run};
use raftcache::request::security::PasswordHash;
use raftcache::request::{
    Answer, Batch, Command, Consistency, Item, Key, Reply, Request, SessionStamp, Ttl, Value,
};
use raftcache::util::encoding::Wire;
use raftcache::util::format::Format;
use raftcache::wal::{Disk, DiskFile, Identity};

use super::collections::call;
use super::faulty_disk::{Crash, FaultyDisk};
use super::node::Machine;
use super::plan::{Fault, SECOND};
use super::starts::Start;
use super::world::{Event, World};

/// The number of nodes in each recorded cluster.
pub const NODES: usize = 3;

/// The time from the beginning of a recording to that of a run that starts from it. A recording
/// took less than 40 seconds, and a wall clock is wrong by at most 20.
pub const AGE_MS: i64 = 60_000;

/// More than all jumps of the wall clocks in a run add up to.
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// A directory of the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Recording {
    pub name: &'static str,
    pub format: Format,
    /// The number of clusters.
    pub shards: usize,
}

pub const OF_EACH_FORMAT: [Recording; 6] = [
    Recording { name: "format-1", format: Format::V1, shards: 1 },
    Recording { name: "format-2", format: Format::V2, shards: 1 },
    Recording { name: "format-3", format: Format::V3, shards: 1 },
    Recording { name: "format-4", format: Format::V4, shards: 1 },
    Recording { name: "format-5", format: Format::V5, shards: 1 },
    Recording { name: "format-6", format: Format::V6, shards: 1 },
];

/// After two interrupted upgrades, two nodes have different node keys, and the third has none.
pub const WITH_KEYS: Recording =
    Recording { name: "format-1-with-keys", format: Format::V1, shards: 1 };

/// The second shard has committed a piece of the first move, which is still open.
pub const IN_A_MOVE: Recording =
    Recording { name: "format-3-in-a-move", format: Format::V3, shards: 2 };

/// The unpacked archive.
#[derive(Default)]
struct Archive {
    /// The disk of each node, by the path of its directory. Runs use only copies.
    disks: BTreeMap<String, FaultyDisk>,
    /// All other files, by their paths.
    files: BTreeMap<String, Bytes>,
}

static ARCHIVE: LazyLock<Archive> = LazyLock::new(|| {
    let packed: &[u8] = include_bytes!("recordings.tar.gz");
    let mut archive = Archive::default();
    for entry in tar::Archive::new(GzDecoder::new(packed)).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = String::from_utf8(entry.path_bytes().into_owned()).unwrap();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();

        if let Some((directory, name)) = path.split_once("/disk/") {
            let disk = archive.disks.entry(directory.to_owned()).or_default();
            let file = disk.create(name).unwrap();
            file.write_at(0, &content).unwrap();
            file.sync_data().unwrap();
        } else {
            archive.files.insert(path, content.into());
        }
    }
    archive
});

fn parse_acknowledged(text: &[u8]) -> AcknowledgedIndexes {
    let mut indexes = AcknowledgedIndexes::default();
    for line in str::from_utf8(text).unwrap().lines() {
        let [node, term, index, run] = Vec::from_iter(line.split(' '))[..] else {
            panic!("invalid acknowledged index: {line}");
        };
        let entry = EntryId::new(term.parse().unwrap(), index.parse().unwrap());
        let acknowledged = Acknowledged { entry, run: Run(run.parse().unwrap()) };
        indexes.acknowledged.insert(NodeId(node.parse().unwrap()), acknowledged);
    }
    indexes
}

/// Reads a recorded identity from a copy of the disk, so that all operations of the disk itself are
/// the node's.
pub fn identity_of(machine: &Machine) -> Identity {
    Identity::load(&machine.disk.crash(Crash::Kept)).unwrap().unwrap()
}

impl Recording {
    fn directory(self, shard: usize, machine: &Machine) -> String {
        format!("{}/s{shard}/{}", self.name, machine.name)
    }

    /// The ring in the key file of a recorded machine; `None` if it has no such file.
    pub fn ring(self, shard: usize, machine: &Machine) -> Option<KeyRing> {
        let file = ARCHIVE.files.get(&format!("{}/node-key", self.directory(shard, machine)))?;
        Some(KeyRing::decode_all(file.clone()).unwrap())
    }

    /// Gives a machine the files of the recorded one with its name.
    fn install(self, shard: usize, machine: &mut Machine) {
        let directory = self.directory(shard, machine);
        machine.disk = ARCHIVE.disks[&directory].crash(Crash::Kept);
        machine.bootstraps = false;

        let node = identity_of(machine).node;
        let file = |name| ARCHIVE.files.get(&format!("{directory}/{name}"));
        machine.acknowledged = file("acknowledged").map(|text| (node, parse_acknowledged(text)));
        if let Some(note) = file("clock-note") {
            let note = ClockNote::decode_all(note.clone()).unwrap();
            machine.clock_note = Some((node, note));
            // The machine's monotonic clock doesn't continue the recorded one.
            machine.boot = note.boot + 1;
        }
    }
}

fn key(name: &str) -> Key {
    Key::new(name.to_owned())
}

impl World {
    /// Whether the present shard starts from recorded directories.
    pub fn is_recorded(&self) -> bool {
        self.plan.start.recording().is_some_and(|recording| self.shard < recording.shards)
    }

    /// Gives the first machines of the present shard their recorded directories, if it has any.
    /// Further machines join as usual.
    pub fn install_recording(&mut self) {
        let Start::Recorded { recording, late_member, .. } = self.plan.start else { return };
        if !self.is_recorded() {
            return;
        }
        for machine in &mut self.machines[..NODES] {
            recording.install(self.shard, machine);
        }

        if let Some(machine) = late_member {
            self.trace.count("recorded members that start late");
            let downtime = self.within((2 * SECOND, 12 * SECOND));
            self.machines[machine].off_until = downtime;
            self.after(downtime, Event::Start { machine });
        }
    }

    /// Checks that a healthy cluster has all data of its recording.
    pub fn check_recorded_data(&mut self) {
        let Some(recording) = self.plan.start.recording() else { return };
        let facts = &ARCHIVE.files[&format!("{}/data.txt", recording.name)];
        for fact in str::from_utf8(facts).unwrap().lines() {
            self.check_fact(fact);
        }
        self.trace.count("recordings found whole");
    }

    fn check_fact(&mut self, fact: &str) {
        match Vec::from_iter(fact.split(' '))[..] {
            ["string", name, value, version] => {
                let item = self.item(name).unwrap_or_else(|| panic!("lost: {fact}"));
                assert_eq!(item.value, value, "{fact}");

                // A move raises the version.
                let version: u64 = version.parse().unwrap();
                let is_raised = self.plan.has_shards() && item.version > version;
                assert!(item.version == version || is_raised, "{fact}: {item:?}");
            }
            ["absent", name] => assert_eq!(self.item(name), None, "{fact}"),
            ["unacknowledged", name, value] => {
                let item = self.item(name);
                assert!(item.as_ref().is_none_or(|item| item.value == value), "{fact}: {item:?}");
            }
            ["expiring", name, ttl_ms] => {
                let ttl_ms: u64 = ttl_ms.parse().unwrap();
                let answer = self.answer_to(Command::Ttl(key(name)));
                let Answer::Ttl(Ttl::Ms(left_ms)) = answer else { panic!("{fact}: {answer:?}") };
                assert!((ttl_ms - YEAR_MS..ttl_ms).contains(&left_ms), "{fact}: {answer:?}");
            }
            ["counter", name, count, session] => {
                let session = session.parse().unwrap();
                let sequence = count.parse().unwrap();
                self.repeat_increment(name, SessionStamp { session, sequence });
                assert!(self.item(name).is_some_and(|item| item.value == count), "{fact}");
            }
            ["answer", expected, ref command @ ..] => {
                let answer = self.answer_to(call(&command.join(" ")));
                let Answer::Value(value) = answer else { panic!("{fact}: {answer:?}") };
                match value.unpacked().unwrap() {
                    Value::Integer(number) => assert_eq!(number.to_string(), expected, "{fact}"),
                    Value::Bytes(bytes) => assert_eq!(bytes, expected, "{fact}"),
                    other => panic!("{fact}: {other:?}"),
                }
            }
            ["user", name, password] => {
                let hash = PasswordHash::of(password.as_bytes());
                for process in self.machines_of(0).iter().flat_map(|machine| &machine.process) {
                    let users = process.router.group().fsm().users();
                    assert!(users.log_in(name.as_bytes(), hash).is_ok(), "lost: {fact}");
                }
            }
            _ => panic!("invalid fact: {fact}"),
        }
    }

    /// Repeats the last write of a recorded session. Each of its writes has added 1 to the counter.
    fn repeat_increment(&mut self, name: &str, stamp: SessionStamp) {
        let batch = Batch::of(Command::Increment { key: key(name), by: 1 });
        let consistency = Consistency::Linearizable;
        let request = Request::Run { batch, consistency, session: Some(stamp) };
        let stored = vec![Answer::Integer(stamp.sequence as i64)];

        // A jump of log time ends sessions, and a move carries no replies.
        let is_jump =
            |fault: &Fault| matches!(fault, Fault::WallJump | Fault::CrashWithWrongClocks);
        if self.plan.has_shards() || self.plan.faults.iter().any(is_jump) {
            let reply = self.ask(0, request);
            let is_error = matches!(reply, Reply::Error(..));
            assert!(is_error || reply == Reply::Answers(stored), "{name}: {reply:?}");
        } else {
            assert_eq!(self.insist(0, request), stored, "{name}");
        }
    }

    fn answer_to(&mut self, command: Command) -> Answer {
        self.insist(0, Request::run(command)).remove(0)
    }

    fn item(&mut self, name: &str) -> Option<Item> {
        match self.answer_to(Command::Get(key(name))) {
            Answer::Item(item) => item,
            other => panic!("GET {name} got {other:?}"),
        }
    }
}
