//! A rewind gives exactly the state at its index, or an error, whatever has happened to the log.
//!
//! A seeded workload appends entries, replaces those that aren't committed, and takes and receives
//! snapshots. Its model is the list of the entries that have survived.

use std::collections::BTreeSet;
use std::io;

use raftcache::fsm::{Action, Fsm, Limits, Proposal, SnapshotProgress};
use raftcache::raft::*;
use raftcache::replica::storage::history::{History, Moment, RewindError, is_part_of_history};
use raftcache::request::{Batch, Command, Key};
use raftcache::wal::{Config, Disk, DiskFile, SnapshotWriter, Wal};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::faulty_disk::{FaultyDisk, FaultyFile};
use crate::tiers::few_or_all;

const CLUSTER: ClusterId = ClusterId(0xc1);

/// A data directory whose retired files are kept.
#[derive(Clone, Default)]
struct Keeping {
    own: FaultyDisk,
    retired: FaultyDisk,
}

impl Disk for Keeping {
    type File = FaultyFile;

    fn list(&self) -> io::Result<Vec<String>> {
        self.own.list()
    }

    fn create(&self, name: &str) -> io::Result<FaultyFile> {
        self.own.create(name)
    }

    fn open(&self, name: &str) -> io::Result<FaultyFile> {
        self.own.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.own.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.own.remove(name)
    }

    fn retire(&self, name: &str) -> io::Result<()> {
        let copy = self.retired.create(name)?;
        copy.write_at(0, &self.own.content(name)?).and_then(|()| copy.sync_data())?;
        self.own.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.own.sync_dir()
    }

    fn path(&self, name: &str) -> String {
        self.own.path(name)
    }
}

impl Keeping {
    fn files(&self) -> Vec<(&FaultyDisk, String)> {
        let named =
            |disk| FaultyDisk::list(disk).unwrap().into_iter().map(move |name| (disk, name));
        let all = named(&self.own).chain(named(&self.retired));
        all.filter(|(_, name)| is_part_of_history(name)).collect()
    }

    /// Returns the hash of the state before a moment.
    fn rewind(&self, before: Moment, takes_uncommitted: bool) -> Result<u64, RewindError> {
        let open = |(disk, name): (&FaultyDisk, String)| (name.clone(), disk.open(&name).unwrap());
        let history = History::of_files(CLUSTER, self.files().into_iter().map(open).collect())?;
        Ok(history.rewind(before, takes_uncommitted, |_| true)?.fsm.contents_hash())
    }
}

/// The time of the entry with this index.
fn time_ms(index: usize) -> u64 {
    1_800_000_000_000 + 10 * index as u64
}

struct Workload {
    rng: SmallRng,
    disk: Keeping,
    wal: Wal<Keeping>,
    /// The entries that have survived so far. The first has index 1.
    log: Vec<Entry>,
    term: u64,
    commit: usize,
    newest_snapshot: usize,
    /// The indexes that a received snapshot has skipped.
    skipped: BTreeSet<usize>,
    writes: u64,
}

impl Workload {
    fn run(seed: u64) -> Self {
        let disk = Keeping::default();
        let config = Config {
            create: true,
            segment_bytes: 32 << 10,
            reserve_bytes: 4 << 10,
            watermark_every_batches: 2,
            zeros_bytes: 8 << 10,
            ..Config::new(NodeId(1), CLUSTER)
        };
        let mut workload = Self {
            rng: SmallRng::seed_from_u64(seed),
            wal: Wal::open(disk.clone(), config).unwrap().0,
            disk,
            log: Vec::new(),
            term: 1,
            commit: 0,
            newest_snapshot: 0,
            skipped: BTreeSet::new(),
            writes: 0,
        };
        for _ in 0..60 {
            match workload.rng.random_range(0..20) {
                0..4 => workload.change_leader(),
                4..8 => workload.take_snapshot(),
                8 if seed % 2 == 1 => workload.receive_snapshot(),
                _ => workload.append(),
            }
            while workload.wal.do_idle_work().unwrap() {}
        }
        workload.append();
        workload
    }

    /// Adds entries to the model. Each has another effect than one that it replaces.
    fn generate_entries(&mut self) -> Vec<Entry> {
        let first = self.log.len();
        for index in first + 1..=first + self.rng.random_range(1..5) {
            let key = Key::new(format!("k{}", index % 7));
            let batch =
                Batch::of(Command::Increment { key, by: self.rng.random_range(1..1 << 30) });
            let action = Action::Run { batch, session: None };
            let payload = Payload::Command(Proposal { stamp_ms: time_ms(index), action }.encode());
            self.log.push(Entry { id: EntryId::new(self.term, index as u64), payload });
        }
        self.log[first..].to_vec()
    }

    fn write(&mut self, base: Option<SnapshotMeta>, entries: Vec<Entry>) {
        self.writes += 1;
        let (seq, commit) = (WriteSeq(self.writes), Index(self.commit as u64));
        let hard_state = HardState { term: Term(self.term), vote: None, commit };
        self.wal.write_and_sync(&[DiskWrite { seq, hard_state, base, entries }]).unwrap();
    }

    fn append(&mut self) {
        self.commit = self.rng.random_range(self.commit..=self.log.len());
        let entries = self.generate_entries();
        self.write(None, entries);
    }

    fn change_leader(&mut self) {
        self.term += 1;
        self.log.truncate(self.rng.random_range(self.commit..=self.log.len()));
        self.append();
    }

    fn take_snapshot(&mut self) {
        if self.commit > self.newest_snapshot {
            let meta = self.write_snapshot();
            self.wal.snapshot_taken(meta.last).unwrap();
        }
    }

    /// A new leader has replaced all entries that weren't committed here, and has gone further.
    fn receive_snapshot(&mut self) {
        self.term += 1;
        self.log.truncate(self.commit);
        self.generate_entries();
        self.skipped.extend(self.commit + 1..self.log.len());
        self.commit = self.log.len();
        let meta = self.write_snapshot();
        self.write(Some(meta), Vec::new());
    }

    fn write_snapshot(&mut self) -> SnapshotMeta {
        self.newest_snapshot = self.commit;
        let mut fsm = self.state_at(self.commit);
        let last = self.log[self.commit - 1].id;
        let meta = SnapshotMeta { last, membership: Membership::default() };
        let head = fsm.begin_snapshot().encoded();
        let mut writer = SnapshotWriter::create(&self.disk, CLUSTER, &meta, &head).unwrap();
        while let SnapshotProgress::Piece(piece) = fsm.next_snapshot_piece(100) {
            let mut block = Vec::new();
            piece.encode(&mut block);
            writer.write_block(&block).unwrap();
        }
        writer.finish(last.index).unwrap();
        meta
    }

    fn state_at(&self, index: usize) -> Fsm {
        let mut fsm = Fsm::new(Limits::default());
        for Entry { id, payload } in &self.log[..index] {
            let Payload::Command(command) = payload else { unreachable!() };
            fsm.apply(id.index.0, &Proposal::decode(command.clone()).unwrap());
        }
        fsm
    }

    /// Rewinds to the state after an index. Returns whether that worked, and fails if it is wrong.
    fn reaches(&self, index: usize, before: Moment, context: &str) -> bool {
        let Ok(hash) = self.disk.rewind(before, true) else { return false };
        assert_eq!(hash, self.state_at(index).contents_hash(), "{context}, before {before:?}");
        true
    }
}

#[test]
fn each_state_outside_a_gap_is_reached_by_its_index_and_its_time() {
    for seed in 0..few_or_all(2, 12) {
        let (workload, context) = (Workload::run(seed), format!("seed {seed}"));
        assert!(workload.disk.retired.list().unwrap().len() > 4, "{context}");
        for index in 1..=workload.log.len() {
            let is_reached = workload.reaches(index, Moment::Index(index as u64 + 1), &context);
            assert_eq!(is_reached, !workload.skipped.contains(&index), "{context}, index {index}");
            // Next to a gap, nothing shows that no other entry lies before that time.
            let is_timed = workload.reaches(index, Moment::WallMs(time_ms(index) + 5), &context);
            assert!(is_timed || seed % 2 == 1 || index == workload.log.len(), "{context}, {index}");
        }
    }
}

#[test]
fn a_rewind_does_not_stop_short_at_the_commit_index_or_at_the_end() {
    let Workload { disk, log, commit, .. } = Workload::run(2);
    let before = |index: usize| Moment::Index(index as u64);
    assert!(disk.rewind(before(commit + 1), false).is_ok());
    let error = disk.rewind(before(commit + 2), false).unwrap_err();
    assert!(matches!(error, RewindError::Uncommitted(at) if at == Index(commit as u64)), "{error}");
    for moment in [before(log.len() + 2), Moment::WallMs(time_ms(log.len()) + 1)] {
        assert!(matches!(disk.rewind(moment, true), Err(RewindError::BeyondEnd(_))), "{moment:?}");
    }
}

#[test]
fn a_missing_or_damaged_file_gives_an_error_and_never_another_state() {
    let (mut reached, mut missed) = (0, 0);
    for seed in 0..few_or_all(4, 40) {
        let (mut workload, context) = (Workload::run(seed), format!("seed {seed}"));
        for _ in 0..3 {
            let files = workload.disk.files();
            let (disk, name) = files.choose(&mut workload.rng).unwrap();
            let offset =
                workload.rng.random_range(0..disk.content(name).unwrap().len().min(20_000));
            match workload.rng.random() {
                true => disk.remove(name).unwrap(),
                false => disk.flip_bit(name, offset as u64, 3).unwrap(),
            }
        }
        for index in 1..=workload.log.len() {
            match workload.reaches(index, Moment::Index(index as u64 + 1), &context) {
                true => reached += 1,
                false => missed += 1,
            }
        }
    }
    assert!(reached > missed && missed > 100, "{reached} states are reached, {missed} aren't");
}
