//! Tests that crash the journal between any two disk operations.
//!
//! A workload runs once on a [`FaultyDisk`]. After each step, the test notes what a recovery has to
//! return from then on. Then the disk crashes after every single operation, in every way that it
//! can crash, and the journal is recovered. The result has to be exactly one of two states: the
//! last one that was acknowledged before the crash, or the one that was being written. So nothing
//! acknowledged is lost, nothing is invented, and no term or vote is forgotten.
//!
//! After that, there is a second crash, during the recovery or just after it. What a complete
//! recovery has returned must still be there.
//!
//! The tests at the end check the simulated disk itself.

use bytes::Bytes;
use raftcache::raft::*;
use raftcache::wal::{Config, Disk, DiskFile, SnapshotWriter, Wal};

use crate::faulty_disk::{Crash, FaultyDisk};
use crate::tiers::few_or_all;

const CLUSTER: ClusterId = ClusterId(0xc1);

fn config() -> Config {
    Config {
        create: true,
        segment_bytes: 32 << 10,
        reserve_bytes: 4 << 10,
        watermark_every_batches: 2,
        zeros_bytes: 8 << 10,
        window_bytes: 1,
        ..Config::new(NodeId(1), CLUSTER)
    }
}

fn membership() -> Membership {
    let mut membership = Membership::default();
    let member = Member {
        name: "a".to_owned(),
        peer_address: "a:1".to_owned(),
        client_address: "a:2".to_owned(),
        voter: true,
    };
    membership.insert(NodeId(1), member);
    membership
}

fn meta(last: EntryId) -> SnapshotMeta {
    SnapshotMeta { last, membership: membership() }
}

fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let payload = match bytes {
        0 => Payload::Noop,
        1 => Payload::Membership(membership()),
        _ => Payload::Command(Bytes::from(vec![index as u8 ^ term as u8; bytes])),
    };
    Entry { id: EntryId::new(term, index), payload }
}

/// The steps that a test has done, and what a recovery has to return after each of them.
struct Workload {
    disk: FaultyDisk,
    wal: Wal<FaultyDisk>,
    expected: Recovered,
    seq: u64,
    /// For each step: the number of disk operations when it started and when it was acknowledged,
    /// and the state after it.
    states: Vec<(usize, usize, Recovered)>,
}

impl Workload {
    fn new() -> Self {
        let disk = FaultyDisk::default();
        let (wal, expected) = Wal::open(disk.clone(), config()).unwrap();
        let states = vec![(0, 0, Recovered::default())];
        Self { disk, wal, expected, seq: 0, states }
    }

    fn step(&mut self, act: impl FnOnce(&mut Wal<FaultyDisk>), after: impl FnOnce(&mut Recovered)) {
        let started_at = self.disk.operations();
        act(&mut self.wal);
        after(&mut self.expected);
        let mut state = self.expected.clone();
        let last = state.entries.last().map(|entry| entry.id);
        let last = last.or(state.snapshot.as_ref().map(|meta| meta.last)).unwrap_or(EntryId::ZERO);
        state.hard_state.commit = state.hard_state.commit.min(last.index);
        self.states.push((started_at, self.disk.operations(), state));
    }

    fn write_batch(&mut self, mut writes: Vec<DiskWrite>) {
        for write in &mut writes {
            self.seq += 1;
            write.seq = WriteSeq(self.seq);
        }
        let model = writes.clone();
        let seq = WriteSeq(self.seq);
        self.step(
            |wal| assert_eq!(wal.write_and_sync(&writes).unwrap(), seq),
            |expected| model.into_iter().for_each(|write| apply(expected, write)),
        );
    }

    fn append(&mut self, term: u64, indexes: std::ops::RangeInclusive<u64>, bytes: usize) {
        self.write_batch(vec![write(term, indexes, bytes)]);
    }

    fn idle(&mut self) {
        self.step(|wal| while wal.do_idle_work().unwrap() {}, |_| {});
    }

    fn snapshot_file(&mut self, last: EntryId) {
        let disk = self.disk.clone();
        self.step(
            |_| {
                let mut writer =
                    SnapshotWriter::create(&disk, CLUSTER, &meta(last), b"state").unwrap();
                writer.write_block(&[7; 3000]).unwrap();
                writer.write_block(&[8; 100]).unwrap();
                writer.finish(last.index).unwrap();
            },
            |_| {},
        );
    }

    fn snapshot(&mut self, term: u64, index: u64) {
        let last = EntryId::new(term, index);
        self.snapshot_file(last);
        self.step(
            |wal| wal.snapshot_taken(last).unwrap(),
            |expected| {
                expected.entries.retain(|entry| entry.id.index > last.index);
                expected.snapshot = Some(meta(last));
            },
        );
    }

    fn install(&mut self, term: u64, index: u64, then: Vec<Entry>) {
        let last = EntryId::new(term, index);
        self.snapshot_file(last);
        let hard_state = HardState { term: Term(term), vote: None, commit: Index(index) };
        self.write_batch(vec![DiskWrite {
            seq: WriteSeq(0),
            hard_state,
            base: Some(meta(last)),
            entries: then,
        }]);
        self.idle();
    }

    /// Crashes after every operation in every way. Then crashes during the recovery, too. The first
    /// tier takes only some operations.
    fn crash_after_every_operation(&self) {
        for at in (0..=self.disk.operations()).step_by(few_or_all(11, 1)) {
            let kinds = [Crash::Lost, Crash::Kept, Crash::Killed, Crash::Torn(1), Crash::Torn(2)];
            for crash in kinds {
                let image = self.disk.image(at, crash);
                let context = format!("{crash:?} after {at}: {}", self.disk.operation(at));
                let found = self.recover(&image, at, &context);
                let recovered_at = image.operations();
                for again in 0..=recovered_at {
                    for crash in [Crash::Lost, Crash::Torn(again as u64)] {
                        let context = format!("{context}; then {crash:?} after {again}");
                        let second = self.recover(&image.image(again, crash), at, &context);
                        assert!(
                            again < recovered_at || second == found,
                            "recovered, but not durable: {context}"
                        );
                    }
                }
                check_next_write(&image, &found, &context);
            }
        }
    }

    fn recover(&self, image: &FaultyDisk, at: usize, context: &str) -> Recovered {
        let (wal, found) = match Wal::open(image.clone(), config()) {
            Ok(opened) => opened,
            Err(error) => panic!("the start was refused: {error}. {context}"),
        };
        let acknowledged = self.states.iter().rposition(|&(_, done, _)| done <= at).unwrap();
        let started_at =
            self.states.iter().rposition(|&(started_at, ..)| started_at <= at).unwrap();
        let allowed = &self.states[acknowledged..=started_at];
        assert!(
            allowed.iter().any(|(.., state)| *state == found),
            "{context}\n  found {found:?}\n  allowed {:?}",
            allowed.iter().map(|(.., state)| state).collect::<Vec<_>>()
        );
        if let Some(last) = found.entries.last() {
            let read = wal.read_entries(found.entries[0].id.index, last.id.index, usize::MAX);
            assert_eq!(read.unwrap(), found.entries, "the entries read back differ. {context}");
        }
        found
    }
}

/// Checks that a recovered journal can be used: what is written next is durable.
fn check_next_write(image: &FaultyDisk, found: &Recovered, context: &str) {
    let (mut wal, _) = Wal::open(image.clone(), config()).unwrap();
    let next = wal.last().index.0 + 1;
    let more = write(1000, next..=next, 5000);
    wal.write_and_sync(std::slice::from_ref(&more)).unwrap();
    let mut expected = found.clone();
    apply(&mut expected, more);
    for crash in [Crash::Lost, Crash::Torn(next), Crash::Kept] {
        let (_, found) = Wal::open(image.crash(crash), config()).unwrap();
        assert_eq!(found, expected, "{context}; then a write and {crash:?}");
    }
}

/// Applies a write to the expected state, in the simplest way.
fn apply(expected: &mut Recovered, write: DiskWrite) {
    if let Some(base) = write.base {
        if expected.entries.iter().any(|entry| entry.id == base.last) {
            expected.entries.retain(|entry| entry.id.index > base.last.index);
        } else {
            expected.entries.clear();
        }
        expected.snapshot = Some(base);
    }
    for entry in write.entries {
        expected.entries.retain(|held| held.id.index < entry.id.index);
        expected.entries.push(entry);
    }
    expected.hard_state = write.hard_state;
}

fn write(term: u64, indexes: std::ops::RangeInclusive<u64>, bytes: usize) -> DiskWrite {
    let commit = Index(indexes.start() - 1);
    DiskWrite {
        seq: WriteSeq(0),
        hard_state: HardState { term: Term(term), vote: Some(NodeId(term.into())), commit },
        base: None,
        entries: indexes.map(|index| entry(term, index, bytes)).collect(),
    }
}

fn vote(term: u64, commit: u64) -> DiskWrite {
    let hard_state = HardState { term: Term(term), vote: Some(NodeId(9)), commit: Index(commit) };
    DiskWrite { seq: WriteSeq(0), hard_state, base: None, entries: Vec::new() }
}

#[test]
fn no_crash_loses_appended_entries() {
    let mut workload = Workload::new();
    workload.write_batch(vec![vote(1, 0)]);
    workload.append(1, 1..=1, 0);
    workload.append(1, 2..=3, 100);
    workload.write_batch(vec![write(1, 4..=4, 5000), write(1, 5..=6, 10), vote(2, 3)]);
    workload.idle();
    workload.append(2, 7..=7, 1);
    workload.write_batch(vec![vote(5, 99)]);
    workload.append(5, 8..=12, 1500);
    workload.crash_after_every_operation();
}

#[test]
fn no_crash_loses_the_entries_that_replace_others() {
    let mut workload = Workload::new();
    workload.append(1, 1..=6, 700);
    workload.append(2, 4..=5, 10);
    workload.write_batch(vec![write(2, 6..=8, 10), write(3, 7..=7, 20), write(4, 2..=3, 30)]);
    workload.idle();
    workload.append(5, 1..=2, 4000);
    workload.crash_after_every_operation();
}

/// Starts new segments that were prepared and some that were not, and writes a batch that is larger
/// than a segment.
#[test]
fn no_crash_loses_entries_in_new_segments() {
    let mut workload = Workload::new();
    for index in 1..=4 {
        workload.append(1, index..=index, 6000);
    }
    workload.idle();
    for index in 5..=8 {
        workload.append(2, index..=index, 6000);
    }
    workload.append(2, 9..=9, 50_000);
    workload.append(3, 8..=8, 10);
    workload.write_batch(vec![vote(4, 3)]);
    workload.crash_after_every_operation();
}

/// Installs a snapshot that replaces the log, one that ends within the log, and one with entries
/// behind it.
#[test]
fn no_crash_loses_an_installed_snapshot() {
    let mut workload = Workload::new();
    workload.append(1, 1..=5, 3000);
    workload.install(2, 20, vec![]);
    workload.append(2, 21..=25, 3000);
    workload.install(2, 23, vec![]);
    workload.append(2, 26..=27, 3000);
    workload.install(3, 26, vec![entry(3, 27, 50), entry(3, 28, 0)]);
    workload.append(3, 29..=30, 8000);
    workload.install(4, 29, vec![]);
    workload.crash_after_every_operation();
}

/// Takes snapshots of the log, so that old segments and snapshots are deleted.
fn compacted() -> Workload {
    let mut workload = Workload::new();
    for index in 1..=5 {
        workload.append(1, index..=index, 9000);
    }
    workload.snapshot(1, 2);
    workload.idle();
    for index in 6..=8 {
        workload.append(2, index..=index, 9000);
    }
    workload.snapshot(2, 6);
    workload.append(2, 9..=9, 9000);
    workload.snapshot(2, 9);
    workload.append(3, 10..=10, 9000);
    assert!(workload.wal.first() > Index(1), "no segment was deleted");
    workload
}

#[test]
fn no_crash_during_compaction_loses_entries() {
    compacted().crash_after_every_operation();
}

/// After any crash, the newest snapshot may turn out to be damaged. The previous one and the log
/// since, or the whole log, must be enough to start.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn after_any_crash_one_snapshot_may_be_damaged() {
    let workload = compacted();
    for at in 0..=workload.disk.operations() {
        for crash in [Crash::Lost, Crash::Kept, Crash::Killed, Crash::Torn(at as u64)] {
            let context = format!("{crash:?} after {at}: {}", workload.disk.operation(at));
            let image = workload.disk.image(at, crash);
            let (wal, found) = Wal::open(image.crash(Crash::Killed), config()).unwrap();
            let Some(newest) = wal.kept_snapshots().newest else { continue };
            let name = format!("snapshot-{:016x}-{:016x}", newest.index.0, newest.term.0);
            image.flip_bit(&name, 100, 0).unwrap();
            match Wal::open(image, config()) {
                Ok((again, _)) => assert_eq!(again.last(), wal.last(), "{context}"),
                Err(error) => panic!("{context}; then {newest} is damaged: {error}"),
            }
            assert_eq!(found.snapshot.map(|meta| meta.last), Some(newest), "{context}");
        }
    }
}

/// Starts the journal several times without a clean end.
#[test]
fn no_crash_after_unclean_restarts_loses_entries() {
    let mut workload = Workload::new();
    workload.append(1, 1..=3, 2000);
    for round in 0..4 {
        let (wal, found) = Wal::open(workload.disk.clone(), config()).unwrap();
        assert_eq!(found, workload.states.last().unwrap().2);
        workload.wal = wal;
        let index = 4 + 2 * round;
        workload.append(1 + round, index..=index + 1, 5000);
    }
    workload.crash_after_every_operation();
}

/// Creates a disk with a synced name, two synced sectors, and two newer versions of them that
/// are not synced.
fn half_synced_disk() -> FaultyDisk {
    let disk = FaultyDisk::default();
    let file = disk.create("a").unwrap();
    file.write_at(0, &[1; 1024]).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir().unwrap();
    file.write_at(0, &[2; 1024]).unwrap();
    disk
}

#[test]
fn a_power_cut_loses_any_part_of_what_was_not_synced() {
    assert_eq!(half_synced_disk().crash(Crash::Lost).content("a").unwrap(), [1; 1024]);
    assert_eq!(half_synced_disk().crash(Crash::Kept).content("a").unwrap(), [2; 1024]);
    let mixed = |seed| {
        let content = half_synced_disk().crash(Crash::Torn(seed)).content("a").unwrap();
        (content[0], content[512])
    };
    for outcome in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        assert!((0..50).any(|seed| mixed(seed) == outcome), "{outcome:?} never happens");
    }
}

#[test]
fn a_name_is_durable_when_the_directory_is_synced() {
    let disk = half_synced_disk();
    assert!(disk.image(3, Crash::Lost).content("a").is_err());
    assert!(disk.image(4, Crash::Lost).content("a").is_ok());
    disk.rename("a", "b").unwrap();
    assert!(disk.crash(Crash::Lost).content("a").is_ok());
    assert!(disk.crash(Crash::Kept).content("b").is_ok());
}

#[test]
fn a_killed_process_leaves_a_cache_that_a_power_cut_loses() {
    let killed = half_synced_disk().crash(Crash::Killed);
    assert_eq!(killed.content("a").unwrap(), [2; 1024]);
    assert_eq!(killed.crash(Crash::Lost).content("a").unwrap(), [1; 1024]);
}

#[test]
fn a_failed_sync_loses_pages_and_the_next_one_succeeds() {
    let disk = half_synced_disk();
    disk.fail_sync_after(0);
    let file = disk.open("a").unwrap();
    assert!(file.sync_data().is_err());
    assert!(file.sync_data().is_ok());
    assert_eq!(disk.content("a").unwrap(), [2; 1024]);
    assert_eq!(disk.crash(Crash::Lost).content("a").unwrap(), [1; 1024]);
}

#[test]
fn a_full_disk_refuses_only_growth() {
    let disk = half_synced_disk();
    disk.set_capacity(Some(1024));
    let file = disk.open("a").unwrap();
    file.write_at(512, &[3; 512]).unwrap();
    let error = file.write_at(512, &[3; 513]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
}
