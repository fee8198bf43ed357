//! Tests of the journal with damaged files, failing syncs, and full disks: what recovery refuses,
//! and what it survives.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use proptest::prelude::*;
use raftcache::raft::*;
use raftcache::wal::{
    Config, Disk, KeptSnapshots, SnapshotReader, SnapshotReceiver, SnapshotWriter, StdDisk, Wal,
    WalError,
};

use crate::faulty_disk::{Crash, FaultyDisk};

const CLUSTER: ClusterId = ClusterId(0xc1);
const SECTOR: u64 = 4096;
/// The offset of the first batch in a segment.
const DATA: u64 = 3 * SECTOR;

fn config() -> Config {
    Config {
        create: true,
        segment_bytes: 64 << 10,
        reserve_bytes: 8 << 10,
        watermark_every_batches: 1,
        zeros_bytes: 2 * SECTOR as usize,
        window_bytes: 1,
        ..Config::new(NodeId(1), CLUSTER)
    }
}

fn segment(number: u64) -> String {
    format!("journal-{number:016x}")
}

fn snapshot_name(index: u64, term: u64) -> String {
    format!("snapshot-{index:016x}-{term:016x}")
}

fn open(disk: &FaultyDisk) -> Result<(Wal<FaultyDisk>, Recovered), WalError> {
    Wal::open(disk.clone(), config())
}

fn new_journal() -> (FaultyDisk, Wal<FaultyDisk>) {
    let disk = FaultyDisk::default();
    let wal = open(&disk).unwrap().0;
    (disk, wal)
}

fn write(seq: u64, indexes: RangeInclusive<u64>, bytes: usize) -> DiskWrite {
    let entry = |index| Entry {
        id: EntryId::new(1, index),
        payload: Payload::Command(Bytes::from(vec![index as u8; bytes])),
    };
    DiskWrite {
        seq: WriteSeq(seq),
        hard_state: HardState { term: Term(seq), vote: Some(NodeId(1)), commit: Index(0) },
        base: None,
        entries: indexes.map(entry).collect(),
    }
}

/// Writes four batches. Each takes one sector, and holds the entry with the number of the batch.
fn four_batches() -> (FaultyDisk, Wal<FaultyDisk>) {
    let (disk, mut wal) = new_journal();
    for index in 1..=4 {
        wal.write_and_sync(&[write(index, index..=index, 100)]).unwrap();
    }
    (disk, wal)
}

fn batch(number: u64) -> Range<u64> {
    DATA + (number - 1) * SECTOR..DATA + number * SECTOR
}

fn last(recovered: &Recovered) -> u64 {
    recovered.entries.last().map_or(0, |entry| entry.id.index.0)
}

#[track_caller]
fn damage_error(disk: &FaultyDisk) -> String {
    let before = disk.operations();
    match open(disk) {
        Err(error @ WalError::Damaged { .. }) => {
            assert_eq!(disk.operations(), before, "a refused start has changed the disk");
            error.to_string()
        }
        Err(error) => panic!("not reported as damage: {error}"),
        Ok((_, found)) => panic!("recovered {found:?}"),
    }
}

fn take_snapshot(wal: &mut Wal<FaultyDisk>, index: u64) {
    make_snapshot(wal.disk(), index);
    wal.snapshot_taken(EntryId::new(1, index)).unwrap();
}

fn make_snapshot(disk: &FaultyDisk, index: u64) {
    let meta = SnapshotMeta { last: EntryId::new(1, index), membership: Membership::default() };
    let mut writer = SnapshotWriter::create(disk, CLUSTER, &meta, b"hash").unwrap();
    for block in 1..=5u8 {
        writer.write_block(&[block; 1000]).unwrap();
    }
    writer.finish(Index(index)).unwrap();
}

/// Writes twelve entries, three per segment, with snapshots at 5 and 10.
fn compacted() -> (FaultyDisk, Wal<FaultyDisk>) {
    let (disk, mut wal) = new_journal();
    for index in 1..=12 {
        wal.write_and_sync(&[write(index, index..=index, 15_000)]).unwrap();
        if index % 5 == 0 {
            take_snapshot(&mut wal, index);
        }
    }
    (disk, wal)
}

/// A power cut interrupts a write of several sectors, and only a part of the batch reaches the
/// disk.
#[test]
fn an_interrupted_batch_is_erased() {
    let (disk, mut wal) = four_batches();
    wal.append(&[write(5, 5..=7, 5000)]).unwrap();
    let disk = disk.crash(Crash::Kept);
    disk.zero(&segment(1), DATA + 5 * SECTOR..DATA + 6 * SECTOR).unwrap();
    let (mut wal, found) = open(&disk).unwrap();
    assert_eq!((last(&found), found.hard_state.term), (4, Term(4)));
    let tail = &disk.crash(Crash::Lost).content(&segment(1)).unwrap()[batch(5).start as usize..];
    assert!(tail.iter().all(|&byte| byte == 0), "the rest of the interrupted batch was not erased");
    wal.write_and_sync(&[write(6, 5..=5, 10)]).unwrap();
    assert_eq!(last(&open(&disk.crash(Crash::Lost)).unwrap().1), 5);
}

#[test]
fn zeros_before_a_later_batch_are_damage() {
    let (disk, _wal) = four_batches();
    disk.zero(&segment(1), batch(2)).unwrap();
    let text = damage_error(&disk);
    for part in ["journal-0000000000000001", "byte 16384", "log index 2", "cached --rebuild"] {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
}

/// etcd 3.4 starts in this situation without an error, votes, and serves old data.
#[test]
fn a_zeroed_tail_is_damage_once_the_mark_is_synced() {
    let (disk, mut wal) = four_batches();
    while wal.do_idle_work().unwrap() {}
    disk.zero(&segment(1), batch(4)).unwrap();
    assert!(damage_error(&disk).contains("log index 4"));
    let (disk, mut wal) = four_batches();
    while wal.do_idle_work().unwrap() {}
    disk.zero(&segment(1), batch(1).start..64 << 10).unwrap();
    assert!(damage_error(&disk).contains("log index 1"));
}

/// The first write to a part of the reserved space makes the file system update its metadata. The
/// zeros let the next batches share that update.
#[test]
fn zeros_are_written_behind_a_small_batch() {
    let (disk, mut wal) = new_journal();
    let mut written = |index| {
        let before = disk.operations();
        wal.write_and_sync(&[write(index, index..=index, 100)]).unwrap();
        disk.operation(before + 1)
    };
    for (index, sectors) in [3, 1, 1, 3, 1, 1, 3].into_iter().enumerate() {
        let written = written(index as u64 + 1);
        assert!(written.ends_with(&format!(" {} bytes }}", sectors * SECTOR)), "{written}");
    }
}

/// Most of a small batch is padding. If entries kept it in memory, a restarted node could need
/// twenty times as much memory for its log.
#[test]
fn recovered_entries_do_not_keep_the_padding_in_memory() {
    let (disk, wal) = four_batches();
    drop(wal);
    let config = Config { window_bytes: 1 << 20, ..config() };
    let entries = Wal::open(disk, config).unwrap().1.entries;
    let address = |entry: &Entry| match &entry.payload {
        Payload::Command(bytes) => bytes.as_ptr() as usize,
        other => panic!("{other:?}"),
    };
    let apart = entries.windows(2).map(|pair| address(&pair[1]).abs_diff(address(&pair[0])));
    assert_eq!(apart.filter(|&bytes| bytes < 200).count(), 3);
}

#[test]
fn a_mark_is_durable_after_idle_work_and_after_a_start() {
    let (disk, mut wal) = four_batches();
    wal.do_idle_work().unwrap();
    let disk = disk.crash(Crash::Lost);
    disk.zero(&segment(1), batch(4)).unwrap();
    assert!(damage_error(&disk).contains("log index 4"));
    // The last batch was acknowledged, but the durable watermark covers only the one before it.
    let disk = four_batches().0.crash(Crash::Lost);
    assert_eq!(last(&open(&disk).unwrap().1), 4, "the node relies on batch 4 from now on");
    let disk = disk.crash(Crash::Lost);
    disk.zero(&segment(1), batch(4)).unwrap();
    assert!(damage_error(&disk).contains("log index 4"));
}

/// A watermark isn't written after every batch. Zeros are damage if the last durable watermark covers
/// them, if a later batch follows, or if the journal was idle since.
#[test]
fn a_mark_covers_all_earlier_batches() {
    let rarely = |disk: &FaultyDisk, batches: u64| {
        let config = Config { watermark_every_batches: 3, ..config() };
        let mut wal = Wal::open(disk.clone(), config).unwrap().0;
        for index in 1..=batches {
            wal.write_and_sync(&[write(index, index..=index, 100)]).unwrap();
        }
        wal
    };
    let zeros_from = |number: u64| batch(number).start..64 << 10;
    // The sync of batch 7 has made the watermark for batch 6 durable.
    for (damaged, batches, refused_at) in
        [(zeros_from(6), 7, Some(6)), (zeros_from(7), 7, None), (batch(7), 8, Some(7))]
    {
        let disk = FaultyDisk::default();
        rarely(&disk, batches);
        let disk = disk.crash(Crash::Lost);
        disk.zero(&segment(1), damaged.clone()).unwrap();
        match refused_at {
            Some(index) => assert!(damage_error(&disk).contains(&format!("log index {index}"))),
            None => assert_eq!(last(&open(&disk).unwrap().1), 6, "batch 7 counts as interrupted"),
        }
    }
    let disk = FaultyDisk::default();
    rarely(&disk, 7).do_idle_work().unwrap();
    let disk = disk.crash(Crash::Lost);
    disk.zero(&segment(1), zeros_from(7)).unwrap();
    assert!(damage_error(&disk).contains("log index 7"));
}

/// The disk acknowledged a write but didn't store it, so an older batch is still in its place.
#[test]
fn an_older_batch_in_place_of_the_marked_one_is_damage() {
    let (disk, mut wal) = new_journal();
    let (other, mut former) = new_journal();
    for index in 1..=3 {
        wal.write_and_sync(&[write(index, index..=index, 100)]).unwrap();
        former.write_and_sync(&[write(index, index..=index, 100)]).unwrap();
    }
    wal.write_and_sync(&[write(5, 4..=4, 100)]).unwrap();
    former.write_and_sync(&[write(4, 4..=4, 100)]).unwrap();
    wal.do_idle_work().unwrap();
    let place = batch(4).start as usize..batch(4).end as usize;
    let stale = other.content(&segment(1)).unwrap()[place.clone()].to_vec();
    disk.damage(&segment(1), |content| content[place.clone()].copy_from_slice(&stale)).unwrap();
    assert!(damage_error(&disk).contains("the mark contradicts"));
}

/// Under load, the durable watermark is one batch behind. So after a power cut, only damage to the very
/// last batch can't be recognized.
#[test]
fn under_load_only_damage_to_the_last_batch_is_not_recognized() {
    let lost = |range: Range<u64>| {
        let disk = four_batches().0.crash(Crash::Lost);
        disk.zero(&segment(1), range).unwrap();
        disk
    };
    assert_eq!(last(&open(&lost(batch(4))).unwrap().1), 3, "batch 4 counts as interrupted");
    damage_error(&lost(batch(3)));
    damage_error(&lost(batch(3).start..batch(4).end));
}

/// The power goes when batch 5 has reached the disk, but the watermark for batch 4 has not. Batch 5 was
/// only written after batch 4 was synced, so batch 4 was acknowledged.
#[test]
fn a_later_batch_proves_that_a_batch_was_synced() {
    let (disk, mut wal) = four_batches();
    wal.append(&[write(5, 5..=5, 100)]).unwrap();
    let disk = disk.crash(Crash::Kept);
    disk.zero(&segment(1), 2 * SECTOR..3 * SECTOR).unwrap();
    disk.zero(&segment(1), batch(4)).unwrap();
    assert!(damage_error(&disk).contains("a later batch"));
}

/// A power cut can destroy the sector that is being written, here the one with the watermark for batch
/// 4. The other sector still has the watermark for batch 3.
#[test]
fn after_a_destroyed_mark_the_previous_one_counts() {
    let (disk, _wal) = four_batches();
    let content = |crash| disk.crash(crash).content(&segment(1)).unwrap();
    let (before, after) = (content(Crash::Lost), content(Crash::Kept));
    let differs = |at: &u64| before[*at as usize..][..512] != after[*at as usize..][..512];
    let at = [SECTOR, 2 * SECTOR].into_iter().find(differs).unwrap();
    let disk = disk.crash(Crash::Lost);
    disk.zero(&segment(1), at..at + SECTOR).unwrap();
    disk.zero(&segment(1), batch(3).start..batch(4).end).unwrap();
    assert!(damage_error(&disk).contains("log index 3"));
}

/// A start writes a watermark, too: the one for batch 4 replaces the one for batch 2.
#[test]
fn after_a_mark_destroyed_at_a_start_the_previous_one_counts() {
    let disk = four_batches().0.crash(Crash::Lost);
    let before = disk.content(&segment(1)).unwrap();
    open(&disk).unwrap();
    let after = disk.content(&segment(1)).unwrap();
    let differs = |at: &u64| before[*at as usize..][..512] != after[*at as usize..][..512];
    let at: Vec<_> = [SECTOR, 2 * SECTOR].into_iter().filter(differs).collect();
    assert_eq!(at.len(), 1);
    disk.zero(&segment(1), at[0]..at[0] + SECTOR).unwrap();
    disk.zero(&segment(1), batch(3).start..batch(4).end).unwrap();
    assert!(damage_error(&disk).contains("log index 3"));
}

/// A crash destroys at most one of the two watermarks. If recovery accepted the loss of both, it would
/// take a zeroed tail for the end of the log, and drop acknowledged batches.
#[test]
fn two_destroyed_marks_are_damage() {
    let scribble = |disk: &FaultyDisk, at: u64| {
        disk.damage(&segment(1), |content| content[at as usize..][..512].fill(0xa5)).unwrap();
    };
    let (disk, mut wal) = four_batches();
    while wal.do_idle_work().unwrap() {}
    scribble(&disk, SECTOR);
    assert_eq!(last(&open(&disk.crash(Crash::Lost)).unwrap().1), 4, "one mark is left");
    scribble(&disk, 2 * SECTOR);
    let text = damage_error(&disk);
    for part in ["journal-0000000000000001", "byte 4096", "marks", "cached --rebuild"] {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
    disk.zero(&segment(1), batch(3).start..64 << 10).unwrap();
    assert!(damage_error(&disk).contains("marks"));
    // If the very first mark was torn, nothing was known to be synced, and nothing is lost.
    let (disk, mut wal) = new_journal();
    wal.write_and_sync(&[write(1, 1..=1, 100)]).unwrap();
    let disk = disk.crash(Crash::Lost);
    for _ in 0..2 {
        // The watermark that replaces it can be torn, too.
        scribble(&disk, SECTOR);
        assert_eq!(last(&open(&disk).unwrap().1), 1);
    }
}

/// A crash between the start of a segment and the closing of the last one hid such a loss.
#[test]
fn a_missing_last_segment_is_damage_also_if_a_crash_has_interrupted_its_start() {
    let (disk, mut wal) = four_batches();
    let before = disk.operations();
    wal.write_and_sync(&[write(5, 5..=5, 50_000)]).unwrap();
    for at in before..=disk.operations() {
        for crash in [Crash::Killed, Crash::Lost, Crash::Torn(at as u64)] {
            let disk = disk.image(at, crash);
            open(&disk).unwrap().0.write_and_sync(&[write(6, 5..=5, 100)]).unwrap();
            let disk = disk.crash(Crash::Lost);
            if disk.remove(&segment(2)).is_ok() {
                assert!(damage_error(&disk).contains("missing"), "{crash:?} at {at}");
            }
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn closing_a_segment_at_the_start_replaces_a_destroyed_mark_and_not_the_only_good_one() {
    let (disk, mut wal) = four_batches();
    let before = disk.operations();
    wal.write_and_sync(&[write(5, 5..=5, 50_000)]).unwrap();
    for (at, slot) in (before..=disk.operations()).flat_map(|at| [(at, 1), (at, 2)]) {
        let disk = disk.image(at, Crash::Lost);
        disk.flip_bit(&segment(1), slot * SECTOR + 8, 0).unwrap();
        let start = disk.operations();
        open(&disk).unwrap();
        for (at, seed) in (start..=disk.operations()).flat_map(|at| (0..8).map(move |it| (at, it)))
        {
            open(&disk.image(at, Crash::Torn(seed))).unwrap();
        }
    }
}

/// The newest segment may hold the last acknowledged entries, and the last vote.
#[test]
fn a_missing_last_segment_is_damage() {
    let (disk, mut wal) = four_batches();
    wal.write_and_sync(&[write(5, 5..=5, 50_000)]).unwrap();
    let disk = disk.crash(Crash::Lost);
    disk.remove(&segment(2)).unwrap();
    let text = damage_error(&disk);
    assert!(text.contains(&segment(2)) && text.contains("missing"), "{text}");
}

/// If the power goes before the next segment has its name, the current one is the last.
#[test]
fn a_mark_is_durable_before_the_next_segment_is_named() {
    let (disk, mut wal) = four_batches();
    wal.write_and_sync(&[write(5, 5..=5, 50_000)]).unwrap();
    let named = |at: &usize| disk.operation(*at).contains(&segment(2));
    let at = (1..=disk.operations()).find(named).unwrap();
    let disk = disk.image(at, Crash::Lost);
    assert!(disk.content(&segment(2)).is_err());
    disk.zero(&segment(1), batch(4)).unwrap();
    assert!(damage_error(&disk).contains("log index 4"));
}

#[test]
fn a_segment_under_another_name_is_refused() {
    let (disk, _wal) = four_batches();
    disk.rename(&segment(1), &segment(2)).unwrap();
    assert!(damage_error(&disk).contains("contains another segment"));
}

/// Both checksums are right, so this can't be a damaged sector.
#[test]
fn a_header_that_contradicts_the_previous_segment_is_refused() {
    let (disk, mut wal) = four_batches();
    wal.write_and_sync(&[write(5, 5..=5, 50_000)]).unwrap();
    disk.damage(&segment(2), |content| {
        content[96] ^= 1; // the term
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&content[..12]);
        hasher.update(&content[16..SECTOR as usize]);
        content[12..16].copy_from_slice(&hasher.finalize().to_le_bytes());
    })
    .unwrap();
    assert!(damage_error(&disk).contains("header contradicts"));
}

#[test]
fn damage_before_a_later_segment_is_refused() {
    let (disk, mut wal) = new_journal();
    for index in 1..=8 {
        wal.write_and_sync(&[write(index, index..=index, 18_000)]).unwrap();
    }
    let whole = disk.crash(Crash::Lost);
    assert!(whole.content(&segment(3)).is_ok(), "there are too few segments for this test");
    for at in [DATA, DATA + 3 * SECTOR] {
        let disk = whole.crash(Crash::Lost);
        disk.zero(&segment(1), at..64 << 10).unwrap();
        assert!(damage_error(&disk).contains("later segment"));
    }
    for number in 2..=3 {
        let disk = whole.crash(Crash::Lost);
        disk.damage(&segment(number), |content| content.truncate(40_000)).unwrap();
        assert!(damage_error(&disk).contains("length"));
    }
    whole.remove(&segment(2)).unwrap();
    assert!(damage_error(&whole).contains("missing"));
}

#[test]
fn a_missing_journal_is_not_created_again() {
    let (disk, _wal) = four_batches();
    disk.remove(&segment(1)).unwrap();
    let config = Config { create: false, ..config() };
    assert!(matches!(Wal::open(disk.clone(), config), Err(WalError::Damaged { .. })));
    assert!(open(&disk).is_ok(), "the first start has to create the journal");
    let (disk, _wal) = new_journal();
    make_snapshot(&disk, 3);
    disk.remove(&segment(1)).unwrap();
    assert!(
        damage_error(&disk).contains("the write-ahead log is missing"),
        "a snapshot shows that there was a journal"
    );
}

#[test]
fn the_directory_of_another_node_is_refused() {
    let (disk, _wal) = four_batches();
    let other =
        [Config { node: NodeId(2), ..config() }, Config { cluster: ClusterId(2), ..config() }];
    for config in other {
        let error = Wal::open(disk.clone(), config).err().unwrap();
        assert!(matches!(error, WalError::Foreign { .. }), "{error}");
    }
}

/// Flips one bit of a journal with three segments, for every byte of the headers and a sample of
/// the rest. Either the start is refused, or nothing but the very last batch may be missing.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_flipped_bit_is_refused_or_harmless() {
    let (disk, mut wal) = new_journal();
    for index in 1..=7 {
        wal.write_and_sync(&[write(index, index..=index, 20_000)]).unwrap();
    }
    let whole = disk.crash(Crash::Lost);
    let found = open(&whole.crash(Crash::Lost)).unwrap().1;
    let without_the_last_batch = open(&{
        let (disk, mut wal) = new_journal();
        for index in 1..=6 {
            wal.write_and_sync(&[write(index, index..=index, 20_000)]).unwrap();
        }
        disk
    });
    let before = without_the_last_batch.unwrap().1;
    for number in 1..=3 {
        let size = whole.content(&segment(number)).unwrap().len() as u64;
        // Every byte of headers and marks, and every 41st byte of the rest.
        let used = [0..200, SECTOR..SECTOR + 50, 2 * SECTOR..2 * SECTOR + 50, DATA..DATA + 200];
        for at in used.into_iter().flatten().chain((0..size).step_by(41)) {
            let disk = whole.crash(Crash::Lost);
            disk.flip_bit(&segment(number), at, (at % 8) as u8).unwrap();
            match open(&disk) {
                Ok((_, recovered)) if recovered == found => {}
                Ok((_, recovered)) => {
                    assert_eq!(number, 3);
                    assert_eq!(recovered, before, "segment {number} byte {at}");
                }
                Err(WalError::Damaged { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// Writes a fixed journal, and then overwrites some places with one byte each. Returns what it held
/// before.
fn damage_journal(places: &[(u64, u64, u64, u8)]) -> (FaultyDisk, Recovered) {
    let (disk, mut wal) = new_journal();
    for index in 1..=9 {
        wal.write_and_sync(&[write(index, index..=index, 8000)]).unwrap();
    }
    while wal.do_idle_work().unwrap() {}
    let whole = open(&disk).unwrap().1;
    for &(number, at, length, byte) in places {
        let end = (at + length).min(64 << 10) as usize;
        disk.damage(&segment(number), |content| content[at as usize..end].fill(byte)).unwrap();
    }
    (disk, whole)
}

proptest! {
    #![proptest_config(crate::properties::cases(300))]

    /// After idle work the watermark covers everything, so recovery has to return all of it or refuse.
    #[test]
    fn random_damage_is_refused_or_harmless(
        places in prop::collection::vec((1..=2u64, 0..(64u64 << 10), 1..9000u64, any::<u8>()), 1..4)
    ) {
        let (disk, whole) = damage_journal(&places);
        match open(&disk) {
            Ok((_, found)) => {
                // If both watermarks of the last segment were hit, its end can't be recognized.
                let watermarks = places.iter().any(|&(number, at, length, _)| {
                    number == 2 && at < DATA && at + length > SECTOR
                });
                let kept = found.entries.len();
                prop_assert_eq!(&found.entries[..], &whole.entries[..kept], "recovery returned entries that were not written");
                prop_assert!(watermarks || found == whole, "entries that the mark covers are lost: {:?}", found);
            }
            Err(WalError::Damaged { .. }) => {}
            Err(error) => prop_assert!(false, "{error}"),
        }
    }
}

/// When recovery finds a batch, it concludes that all earlier ones were synced.
#[test]
#[should_panic(expected = "the previous batch must be synced first")]
fn a_batch_can_not_be_written_before_the_previous_one_is_synced() {
    let (_disk, mut wal) = four_batches();
    wal.append(&[write(5, 5..=5, 10)]).unwrap();
    wal.append(&[write(6, 6..=6, 10)]).unwrap();
}

#[test]
#[should_panic(expected = "the term must not decrease")]
fn the_term_must_not_decrease() {
    let (_disk, mut wal) = four_batches();
    wal.write_and_sync(&[write(3, 5..=5, 10)]).unwrap();
}

/// PostgreSQL learned in 2018 that a second sync reports success for pages that are already lost.
#[test]
fn a_failed_sync_stops_the_journal() {
    let (disk, mut wal) = four_batches();
    disk.fail_sync_after(0);
    assert!(matches!(wal.write_and_sync(&[write(5, 5..=5, 10)]), Err(WalError::Sync { .. })));
    assert!(matches!(wal.write_and_sync(&[write(6, 6..=6, 10)]), Err(WalError::Stopped)));
    assert!(matches!(wal.sync(), Err(WalError::Stopped)));
    assert!(matches!(wal.do_idle_work(), Err(WalError::Stopped)));
    assert!(matches!(wal.read_entries(Index(1), Index(1), 1), Err(WalError::Stopped)));
    assert!(!wal.has_room());
}

/// After a failed sync, the next process still finds the batch in the page cache, which treats the
/// pages as clean. It must write them again before it relies on them.
#[test]
fn batches_from_the_page_cache_are_written_again() {
    let (disk, mut wal) = four_batches();
    disk.fail_sync_after(0);
    wal.write_and_sync(&[write(5, 5..=5, 10)]).unwrap_err();
    let (_, found) = open(&disk).unwrap();
    assert_eq!(last(&found), 5);
    assert_eq!(
        open(&disk.crash(Crash::Lost)).unwrap().1,
        found,
        "recovered entries must be durable"
    );
}

/// Each sync on the way to the next segment fails once.
#[test]
fn a_failed_sync_before_a_new_segment_loses_nothing() {
    for count in 0..8 {
        let (disk, mut wal) = four_batches();
        disk.fail_sync_after(count);
        let mut acknowledged = 4;
        for index in 5..=9 {
            match wal.write_and_sync(&[write(index, index..=index, 15_000)]) {
                Ok(seq) => acknowledged = seq.0,
                Err(error) => {
                    assert!(matches!(error, WalError::Sync { .. } | WalError::Stopped), "{error}");
                }
            }
        }
        for crash in [Crash::Lost, Crash::Kept, Crash::Killed] {
            let found = open(&disk.crash(crash)).unwrap().1;
            assert!(last(&found) >= acknowledged, "{count} {crash:?}: {found:?}");
        }
    }
}

#[test]
fn a_full_disk_is_noticed_while_the_reserve_is_free() {
    let (disk, mut wal) = new_journal();
    disk.set_capacity(Some(disk.used_bytes()));
    let mut index = 0;
    while wal.has_room() {
        index += 1;
        wal.write_and_sync(&[write(index, index..=index, 3000)]).unwrap();
    }
    // There is still room for a hard state.
    wal.write_and_sync(&[DiskWrite { entries: Vec::new(), ..write(index + 1, 1..=1, 0) }]).unwrap();
    let error = wal.write_and_sync(&[write(index + 2, index + 1..=index + 1, 30_000)]).unwrap_err();
    assert!(matches!(error, WalError::Full { .. }), "{error}");
    assert_eq!(wal.last().index, Index(index), "a refused write has changed the log");
    assert!(!wal.do_idle_work().unwrap(), "on a full disk there must be no idle work left to do");
    assert_eq!(last(&open(&disk.crash(Crash::Lost)).unwrap().1), index);
    // When there is space again, the journal continues by itself.
    disk.set_capacity(None);
    while wal.do_idle_work().unwrap() {}
    assert!(wal.has_room());
    wal.write_and_sync(&[write(index + 2, index + 1..=index + 1, 30_000)]).unwrap();
    assert_eq!(last(&open(&disk.crash(Crash::Lost)).unwrap().1), index + 1);
}

#[test]
fn if_a_queue_does_not_fit_its_first_write_is_written() {
    let (disk, mut wal) = four_batches();
    disk.set_capacity(Some(disk.used_bytes()));
    let queue = [write(5, 5..=5, 100), write(6, 6..=6, 60_000)];
    assert_eq!(wal.write_and_sync(&queue).unwrap(), WriteSeq(5));
    assert!(matches!(wal.write_and_sync(&queue[1..]), Err(WalError::Full { .. })));
}

#[test]
fn if_the_newest_snapshot_is_damaged_the_previous_one_is_used() {
    let newest = snapshot_name(10, 1);
    assert_falls_back(|disk| disk.flip_bit(&newest, 2000, 3).unwrap());
    for offset in [0, 50, 2000] {
        assert_falls_back(|disk| disk.fail_reads(&newest, offset).unwrap());
    }
}

#[test]
fn an_unreadable_sector_is_damage() {
    for offset in [0, 20_000] {
        let (disk, _wal) = four_batches();
        disk.fail_reads(&segment(1), offset).unwrap();
        assert!(damage_error(&disk).contains("unreadable"));
    }
}

#[test]
fn one_unreadable_sector_of_an_interrupted_write_is_repaired() {
    let interrupted = |offsets: &[u64]| {
        let (disk, mut wal) = four_batches();
        wal.append(&[write(5, 5..=7, 3000)]).unwrap();
        let disk = disk.crash(Crash::Kept);
        offsets.iter().for_each(|&offset| disk.fail_reads(&segment(1), offset).unwrap());
        disk
    };
    // The power cut can hit each sector of the batch, the zeros behind it, or a watermark.
    let of_batch = (5..=7).map(|number| (batch(number).start + 9, 4));
    for (offset, expected) in of_batch.chain([(batch(8).start, 7), (SECTOR, 7), (2 * SECTOR, 7)]) {
        let disk = interrupted(&[offset]);
        assert_eq!(last(&open(&disk).unwrap().1), expected, "{offset}");
        let file = disk.open(&segment(1)).unwrap();
        raftcache::wal::DiskFile::read_at(&file, offset, &mut [0]).unwrap();
    }
    assert!(damage_error(&interrupted(&[batch(4).start])).contains("log index 4"));
    assert!(damage_error(&interrupted(&[batch(5).start, batch(6).start])).contains("unreadable"));
}

fn assert_falls_back(damage: impl FnOnce(&FaultyDisk)) {
    let (disk, wal) = compacted();
    assert!(wal.first() > Index(1) && wal.first() <= Index(6), "{}", wal.first());
    damage(&disk);
    let (wal, found) = open(&disk).unwrap();
    assert_eq!(found.snapshot.map(|meta| meta.last), Some(EntryId::new(1, 5)));
    assert_eq!(found.entries.len(), 7);
    assert_eq!(
        wal.kept_snapshots(),
        KeptSnapshots { previous: None, newest: Some(EntryId::new(1, 5)) }
    );
    // The node continues from there, in new segments, and starts from the same snapshot again.
    let mut wal = wal;
    for index in 13..=20 {
        wal.write_and_sync(&[write(index, index..=index, 15_000)]).unwrap();
    }
    let (_, found) = open(&disk.crash(Crash::Lost)).unwrap();
    assert_eq!((found.snapshot.unwrap().last.index, found.entries.len()), (Index(5), 15));
    // Now the older snapshot is the only one.
    disk.remove(&snapshot_name(5, 1)).unwrap();
    assert!(damage_error(&disk).contains("snapshot"));
}

/// The file is intact, but it doesn't contain a valid state. Each file is read only once, and the
/// state that was built from it is returned.
#[test]
fn a_snapshot_without_a_valid_state_counts_as_damaged() {
    let disk = compacted().0;
    let refusing = |refused: &[u64]| {
        let mut asked = Vec::new();
        let image = disk.crash(Crash::Lost);
        let opened = Wal::open_with(image, config(), |reader| {
            let last = reader.meta().last.index;
            asked.push(last.0);
            if refused.contains(&last.0) { Err(reader.damaged("no state")) } else { Ok(last) }
        });
        (opened.map(|(wal, found, state)| (wal.kept_snapshots(), found.snapshot, state)), asked)
    };
    let id = |index| EntryId::new(1, index);
    let (opened, asked) = refusing(&[]);
    let (kept, snapshot, state) = opened.unwrap();
    assert_eq!(kept, KeptSnapshots { previous: Some(id(5)), newest: Some(id(10)) });
    assert_eq!((snapshot.unwrap().last, state), (id(10), Some(Index(10))));
    assert_eq!(asked, [10]);
    let (opened, asked) = refusing(&[10]);
    let (kept, snapshot, state) = opened.unwrap();
    assert_eq!(kept, KeptSnapshots { previous: None, newest: Some(id(5)) });
    assert_eq!((snapshot.unwrap().last, state), (id(5), Some(Index(5))));
    assert_eq!(asked, [10, 5]);
    let error = refusing(&[10, 5]).0.unwrap_err().to_string();
    assert!(error.contains(&snapshot_name(10, 1)) && error.contains("no state"), "{error}");
}

#[test]
fn if_the_first_snapshot_is_damaged_the_whole_log_is_used() {
    let (disk, mut wal) = four_batches();
    take_snapshot(&mut wal, 3);
    disk.flip_bit(&snapshot_name(3, 1), 50, 0).unwrap();
    let (_, found) = open(&disk).unwrap();
    assert_eq!((&found.snapshot, last(&found)), (&None, 4));
    let (mut wal, _) = open(&disk).unwrap();
    for index in 5..=12 {
        wal.write_and_sync(&[write(index, index..=index, 15_000)]).unwrap();
    }
    assert_eq!(last(&open(&disk.crash(Crash::Lost)).unwrap().1), 12);
}

#[test]
fn an_installed_snapshot_has_no_previous_snapshot() {
    let (disk, mut wal) = four_batches();
    make_snapshot(&disk, 50);
    let last = EntryId::new(1, 50);
    let base = SnapshotMeta { last, membership: Membership::default() };
    wal.write_and_sync(&[DiskWrite { base: Some(base.clone()), ..write(5, 51..=52, 10) }]).unwrap();
    let (_, found) = open(&disk.crash(Crash::Lost)).unwrap();
    assert_eq!((found.snapshot, found.entries.len()), (Some(base), 2));
    disk.remove(&snapshot_name(50, 1)).unwrap();
    assert!(damage_error(&disk).contains("missing"));
}

/// A snapshot can replace a wrong state. The snapshots of the wrong state must not serve as a
/// fallback then.
#[test]
fn an_installed_snapshot_in_the_middle_of_the_log_has_no_previous_snapshot() {
    let (disk, mut wal) = compacted();
    make_snapshot(&disk, 12);
    let base = SnapshotMeta { last: EntryId::new(1, 12), membership: Membership::default() };
    wal.write_and_sync(&[DiskWrite { base: Some(base.clone()), ..write(13, 13..=13, 10) }])
        .unwrap();
    assert_eq!(wal.kept_snapshots(), KeptSnapshots { previous: None, newest: Some(base.last) });
    let (_, found) = open(&disk.crash(Crash::Lost)).unwrap();
    assert_eq!((found.snapshot, found.entries.len()), (Some(base), 1));
}

#[test]
fn an_installed_snapshot_must_exist_and_reach_the_log() {
    let (disk, mut wal) = compacted();
    let base =
        |index| SnapshotMeta { last: EntryId::new(1, index), membership: Membership::default() };
    let nothing = DiskWrite { entries: Vec::new(), ..write(13, 1..=1, 0) };
    let install = |index| DiskWrite { base: Some(base(index)), ..nothing.clone() };
    make_snapshot(&disk, 2);
    for index in [50, 2] {
        let error = wal.write_and_sync(&[install(index)]).unwrap_err();
        assert!(matches!(error, WalError::SnapshotRejected { .. }), "{index}: {error}");
    }
    assert_eq!(
        (wal.last().index, wal.kept_snapshots().newest.unwrap().index),
        (Index(12), Index(10))
    );
}

/// The log begins behind the older snapshot, so the node can't start from that one any more.
#[test]
fn a_snapshot_that_the_log_does_not_continue_is_no_previous_snapshot() {
    let (disk, wal) = compacted();
    let front = segment(2);
    assert_eq!(wal.first(), Index(4));
    disk.remove(&front).unwrap();
    assert!(open(&disk.crash(Crash::Killed)).is_ok(), "the newest snapshot is intact");
    disk.flip_bit(&snapshot_name(10, 1), 2000, 3).unwrap();
    assert!(damage_error(&disk).contains("snapshot"));
}

/// Everything in a snapshot is committed, so it must not be lost.
#[test]
fn a_log_that_ends_before_the_newest_snapshot_is_refused() {
    let (disk, mut wal) = four_batches();
    take_snapshot(&mut wal, 4);
    wal.write_and_sync(&[write(5, 3..=3, 10)]).unwrap();
    assert!(damage_error(&disk).contains("doesn't continue"));
}

#[test]
fn a_snapshot_that_the_journal_does_not_list_is_deleted() {
    let (disk, mut wal) = four_batches();
    take_snapshot(&mut wal, 3);
    make_snapshot(&disk, 50);
    disk.create("snapshot-x.tmp").unwrap();
    let (wal, found) = open(&disk).unwrap();
    assert_eq!(found.snapshot.map(|meta| meta.last.index), Some(Index(3)));
    let names = wal.disk().list().unwrap();
    assert_eq!(names, [segment(1), snapshot_name(3, 1)]);
}

#[test]
fn a_snapshot_that_does_not_match_the_log_is_rejected() {
    let (disk, mut wal) = four_batches();
    let meta = SnapshotMeta { last: EntryId::new(1, 4), membership: Membership::default() };
    let mut writer = SnapshotWriter::create(&disk, CLUSTER, &meta, b"").unwrap();
    assert!(matches!(writer.finish(Index(3)), Err(WalError::SnapshotTooEarly { .. })));
    assert!(
        matches!(wal.snapshot_taken(meta.last), Err(WalError::SnapshotRejected { .. })),
        "a snapshot whose file doesn't exist yet was accepted"
    );
    writer.finish(Index(4)).unwrap();
    let assert_rejected = |wal: &mut Wal<FaultyDisk>, last, why| {
        let error = wal.snapshot_taken(last).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    };
    for index in [2, 5] {
        make_snapshot(&disk, index);
    }
    disk.rename(&snapshot_name(2, 1), &snapshot_name(4, 2)).unwrap();
    for other in [EntryId::new(2, 4), EntryId::new(1, 5)] {
        assert_rejected(&mut wal, other, "not in the log");
    }
    wal.snapshot_taken(meta.last).unwrap();
    make_snapshot(&disk, 3);
    assert_rejected(&mut wal, EntryId::new(1, 3), "there is a newer one");
}

#[test]
fn a_snapshot_is_received_in_chunks_over_broken_connections() {
    let (from, to) = (FaultyDisk::default(), FaultyDisk::default());
    make_snapshot(&from, 7);
    let last = EntryId::new(1, 7);
    let reader = SnapshotReader::open(&from, CLUSTER, last).unwrap();
    assert_eq!(&reader.state()[..], b"hash");
    let mut receiver = SnapshotReceiver::create(&to, CLUSTER, last, 1 << 20).unwrap();
    let first = reader.chunk(0, 1500).unwrap();
    assert_eq!(receiver.chunk(0, &first).unwrap(), 1500);
    assert_eq!(
        receiver.chunk(9000, &first).unwrap(),
        1500,
        "a chunk that comes too early must be dropped"
    );
    assert_eq!(receiver.chunk(0, &first).unwrap(), 1500, "a repeated chunk must be dropped");
    loop {
        let offset = receiver.received_bytes();
        // A sender on a new connection may start a little earlier.
        let again = offset.saturating_sub(100);
        let chunk = reader.chunk(again, 1000).unwrap();
        if receiver.chunk(again, &chunk).unwrap() == offset {
            break;
        }
    }
    assert_eq!(receiver.finish(|_| Ok(())).unwrap().0.last, last);
    let mut copy = SnapshotReader::open(&to.crash(Crash::Lost), CLUSTER, last).unwrap();
    for block in 1..=5u8 {
        assert_eq!(copy.next_block().unwrap().unwrap()[..], [block; 1000]);
    }
    assert_eq!(copy.next_block().unwrap(), None);
}

#[test]
fn a_received_snapshot_with_a_flipped_bit_is_refused() {
    let from = FaultyDisk::default();
    make_snapshot(&from, 7);
    let last = EntryId::new(1, 7);
    let bytes = from.content(&snapshot_name(7, 1)).unwrap();
    for at in 0..=bytes.len() {
        let mut bytes = bytes.clone();
        match bytes.get_mut(at) {
            Some(byte) => *byte ^= 1 << (at % 8),
            None => bytes.truncate(at - 1),
        }
        let to = FaultyDisk::default();
        let mut receiver = SnapshotReceiver::create(&to, CLUSTER, last, 1 << 20).unwrap();
        receiver.chunk(0, &bytes).unwrap();
        assert!(receiver.finish(|_| Ok(())).is_err(), "byte {at} is not noticed");
        assert!(to.list().unwrap().is_empty(), "the refused file was not deleted");
    }
    let to = FaultyDisk::default();
    let mut receiver = SnapshotReceiver::create(&to, CLUSTER, last, 100).unwrap();
    assert_eq!(receiver.chunk(0, &bytes).unwrap(), 0, "more bytes than the limit were accepted");
}

/// All checksums are right, but it isn't the requested snapshot.
#[test]
fn another_snapshot_than_the_requested_one_is_refused() {
    let disk = FaultyDisk::default();
    make_snapshot(&disk, 7);
    let (last, other) = (EntryId::new(1, 7), EntryId::new(1, 8));
    let bytes = disk.content(&snapshot_name(7, 1)).unwrap();
    let foreign = SnapshotReader::open(&disk, ClusterId(2), last).err().unwrap();
    assert!(matches!(foreign, WalError::Foreign { .. }), "{foreign}");
    disk.rename(&snapshot_name(7, 1), &snapshot_name(8, 1)).unwrap();
    let misnamed = SnapshotReader::open(&disk, CLUSTER, other).err().unwrap();
    assert!(misnamed.to_string().contains("another snapshot"), "{misnamed}");
    let receive = |last, more: &[u8]| {
        let to = FaultyDisk::default();
        let mut receiver = SnapshotReceiver::create(&to, CLUSTER, last, 1 << 20).unwrap();
        receiver.chunk(0, &bytes).unwrap();
        receiver.chunk(bytes.len() as u64, more).unwrap();
        receiver.finish(|_| Ok(())).map(|(meta, ())| meta.last)
    };
    assert_eq!(receive(last, &[]).unwrap(), last);
    assert!(receive(last, &[0]).unwrap_err().to_string().contains("footer"));
    assert!(receive(other, &[]).unwrap_err().to_string().contains("another snapshot"));
}

/// If a snapshot were synced only at its end, that sync would have to write gigabytes, and the
/// syncs of the journal would have to wait for it.
#[test]
fn a_snapshot_is_synced_as_it_grows() {
    let disk = FaultyDisk::default();
    let meta = SnapshotMeta { last: EntryId::new(1, 7), membership: Membership::default() };
    let mut writer = SnapshotWriter::create(&disk, CLUSTER, &meta, b"").unwrap();
    for block in 1..=10 {
        writer.write_block(&[block; 1 << 20]).unwrap();
    }
    writer.write_block(&[11; 10 << 20]).unwrap();
    let syncs = (1..=disk.operations()).filter(|&at| disk.operation(at).starts_with("Sync {"));
    assert_eq!(syncs.count(), 20, "there must be a sync after every MiB");
}

#[test]
fn old_entries_are_read_from_the_disk() {
    let (disk, mut wal) = new_journal();
    let mut all = Vec::new();
    for index in (1..=60).step_by(3) {
        let write = write(index, index..=index + 2, 50 * index as usize);
        all.extend(write.entries.clone());
        wal.write_and_sync(&[write]).unwrap();
    }
    let read = |wal: &Wal<FaultyDisk>, from, to, bytes| {
        wal.read_entries(Index(from), Index(to), bytes).unwrap()
    };
    let (again, _) = open(&disk).unwrap();
    for wal in [&wal, &again] {
        for from in 1..=60 {
            let to = (from + 25).min(60);
            let expected = &all[from as usize - 1..to as usize];
            assert_eq!(read(wal, from, to, usize::MAX), expected);
        }
        assert_eq!(read(wal, 5, 60, 0).len(), 1, "at least one entry must be returned");
        assert_eq!(read(wal, 58, 99, usize::MAX).len(), 3, "the log ends at 60");
        assert_eq!(read(wal, 61, 99, usize::MAX), []);
        let some = read(wal, 1, 60, 5000);
        assert!(some.iter().map(Entry::size).sum::<usize>() <= 5000 && some.len() > 3);
    }
    disk.flip_bit(&segment(1), DATA + 60, 1).unwrap();
    let error = wal.read_entries(Index(1), Index(3), usize::MAX).unwrap_err();
    assert!(error.to_string().contains("log index 1"), "{error}");
}

/// A pin or a slow snapshot can keep many segments. If all were open, no descriptors would be left
/// for clients and peers.
#[test]
fn only_the_last_segments_are_open() {
    let (disk, mut wal) = new_journal();
    for index in 1..=40 {
        wal.write_and_sync(&[write(index, index..=index, 30_000)]).unwrap();
    }
    while wal.do_idle_work().unwrap() {}
    assert!(wal.disk_bytes() > 20 * config().segment_bytes);
    assert_eq!(disk.open_files(), 2, "the last segment and the next one are open");
    let all = wal.read_entries(Index(1), Index(40), usize::MAX).unwrap();
    assert_eq!((all.len(), disk.open_files()), (40, 2));
    drop(wal);
    let (_wal, found) = open(&disk).unwrap();
    assert_eq!((found.entries, disk.open_files()), (all, 1));
}

#[test]
fn segments_begin_small_and_double_up_to_their_limit() {
    let (disk, config) = (FaultyDisk::default(), Config { segment_bytes: 12 << 20, ..config() });
    let mut wal = Wal::open(disk.clone(), config.clone()).unwrap().0;
    while wal.do_idle_work().unwrap() {}
    assert_eq!(disk.used_bytes(), 6 << 20);
    let mut sizes_mib = Vec::new();
    for index in 1..=30 {
        wal.write_and_sync(&[write(index, index..=index, 1_000_000)]).unwrap();
        sizes_mib.push(wal.disk_bytes() >> 20);
    }
    sizes_mib.dedup();
    assert_eq!(sizes_mib, [2, 2 + 4, 2 + 4 + 8, 2 + 4 + 8 + 12, 2 + 4 + 8 + 12 + 12]);
    drop(wal);
    assert_eq!(Wal::open(disk, config).unwrap().1.entries.len(), 30);
}

/// Without a reserve, the node could not vote any more.
#[test]
fn the_segment_of_a_large_batch_has_a_reserve() {
    let (disk, mut wal) = new_journal();
    disk.set_capacity(Some(disk.used_bytes() + 330_000));
    wal.write_and_sync(&[write(1, 1..=1, 300_000)]).unwrap();
    while wal.do_idle_work().unwrap() {}
    assert!(!wal.has_room());
    wal.write_and_sync(&[write(2, 2..=2, 0)]).unwrap();
}

/// The last bytes of a seal are zeros. If they are all that a sector holds, it may be a hole.
#[test]
fn a_batch_that_ends_in_a_hole_is_complete() {
    for bytes in 3800..4100 {
        let (disk, mut wal) = new_journal();
        wal.write_and_sync(&[write(1, 1..=1, bytes)]).unwrap();
        drop(wal);
        assert_eq!(open(&disk).unwrap().1.entries.len(), 1, "{bytes}");
    }
}

#[test]
fn a_pin_keeps_the_log_up_to_a_limit() {
    let (_disk, mut wal) = new_journal();
    let mut index = 0;
    let mut fill = |wal: &mut Wal<FaultyDisk>, count| {
        for _ in 0..count {
            index += 1;
            wal.write_and_sync(&[write(index, index..=index, 20_000)]).unwrap();
        }
        take_snapshot(wal, index);
    };
    wal.pin(Index(2));
    fill(&mut wal, 10);
    fill(&mut wal, 10);
    fill(&mut wal, 1);
    assert!(wal.first() <= Index(3));
    assert!(wal.read_entries(Index(3), Index(20), usize::MAX).is_ok());
    assert_eq!(wal.log_bytes(), 0);
    wal.unpin().unwrap();
    assert!(wal.first() > Index(10));
    assert!(matches!(
        wal.read_entries(Index(3), Index(20), usize::MAX),
        Err(WalError::Compacted { .. })
    ));
    // A peer that never catches up must not fill the disk.
    let limited = Config { pin_limit_bytes: 200_000, ..config() };
    let mut wal = Wal::open(FaultyDisk::default(), limited).unwrap().0;
    index = 0;
    let mut fill = |wal: &mut Wal<FaultyDisk>| {
        index += 1;
        wal.write_and_sync(&[write(index, index..=index, 20_000)]).unwrap();
        take_snapshot(wal, index);
    };
    wal.pin(Index(0));
    for _ in 0..6 {
        fill(&mut wal);
    }
    assert_eq!(wal.first(), Index(1), "the pin must keep all entries");
    for _ in 0..8 {
        fill(&mut wal);
    }
    assert!(wal.first() > Index(1), "above the limit, the pin must have no effect");
}

/// The snapshot thread has given the file its name, but the journal doesn't list it yet.
#[test]
fn compaction_keeps_a_snapshot_that_is_about_to_be_listed() {
    let (disk, mut wal) = compacted();
    make_snapshot(&disk, 12);
    wal.write_and_sync(&[write(13, 13..=13, 10)]).unwrap();
    take_snapshot(&mut wal, 11);
    wal.snapshot_taken(EntryId::new(1, 12)).unwrap();
    let names: Vec<_> =
        disk.list().unwrap().into_iter().filter(|name| name.starts_with("snapshot")).collect();
    assert_eq!(names, [snapshot_name(11, 1), snapshot_name(12, 1)]);
}

#[test]
fn an_installed_snapshot_replaces_older_files() {
    let (disk, mut wal) = compacted();
    make_snapshot(&disk, 50);
    let last = EntryId::new(1, 50);
    let base = SnapshotMeta { last, membership: Membership::default() };
    wal.write_and_sync(&[DiskWrite { base: Some(base), ..write(13, 51..=51, 50_000) }]).unwrap();
    while wal.do_idle_work().unwrap() {}
    let names = [segment(5), "journal-next.tmp".to_owned(), snapshot_name(50, 1)];
    assert_eq!(disk.list().unwrap(), names);
}

/// The space is free for the journal again, and a later snapshot succeeds.
#[test]
fn a_snapshot_that_does_not_fit_is_given_up() {
    let (disk, mut wal) = four_batches();
    disk.set_capacity(Some(disk.used_bytes() + 2000));
    let meta = SnapshotMeta { last: EntryId::new(1, 4), membership: Membership::default() };
    let mut writer = SnapshotWriter::create(&disk, CLUSTER, &meta, b"").unwrap();
    writer.write_block(&[1; 1000]).unwrap();
    let error = writer.write_block(&[2; 1000]).unwrap_err();
    assert!(matches!(error, WalError::Full { .. }), "{error}");
    writer.abandon();
    assert_eq!(disk.list().unwrap(), [segment(1)]);
    disk.set_capacity(None);
    take_snapshot(&mut wal, 4);
}

/// Recovery must not allocate memory for a size that no journal has.
#[test]
fn a_huge_file_is_refused_without_reading_it() {
    let temp = tempfile::tempdir().unwrap();
    let disk = StdDisk::open(temp.path()).unwrap();
    drop(Wal::open(disk.clone(), config()).unwrap());
    let file = std::fs::File::options().write(true).open(temp.path().join(segment(1))).unwrap();
    file.set_len(8 << 40).unwrap();
    let error = Wal::open(disk, config()).err().unwrap().to_string();
    assert!(error.contains("length has changed"), "{error}");
}

/// Runs a journal on the file system, with several restarts.
#[test]
fn a_journal_works_on_the_file_system() {
    let temp = tempfile::tempdir().unwrap();
    let mut expected = Vec::new();
    for round in 1..=4 {
        let disk = StdDisk::open(temp.path().join("data")).unwrap();
        let (mut wal, found) = Wal::open(disk, config()).unwrap();
        assert_eq!(found.entries, expected);
        for index in 5 * round - 4..=5 * round {
            let write = write(index, index..=index, 9000);
            expected.extend(write.entries.clone());
            assert_eq!(wal.write_and_sync(&[write]).unwrap(), WriteSeq(index));
        }
        while round % 2 == 0 && wal.do_idle_work().unwrap() {}
        let all = wal.read_entries(Index(1), wal.last().index, usize::MAX).unwrap();
        assert_eq!(all, expected);
    }
}

#[test]
fn a_start_does_not_read_the_zeros_at_the_end_of_a_segment() {
    let (disk, config) = (FaultyDisk::default(), Config { segment_bytes: 4 << 20, ..config() });
    let mut wal = Wal::open(disk.clone(), config.clone()).unwrap().0;
    wal.write_and_sync(&[write(1, 1..=1, 100)]).unwrap();
    let disk = disk.crash(Crash::Killed);
    assert_eq!(Wal::open(disk.clone(), config).unwrap().1.entries.len(), 1);
    assert!(disk.read_bytes() < 1 << 20, "{} bytes", disk.read_bytes());
}
