//! A node lives within its disk, and frees itself when it is low on space.

use raftcache::raft::{DiskWrite, Entry, EntryId, HardState, Index, Payload, Term, WriteSeq};
use raftcache::request::{BackupStep, Batch, Command, ErrorKind, Expiry, Reply, Request};
use raftcache::wal::{self, Disk, SnapshotWriter, Wal};

use crate::faulty_disk::{Crash, FaultyDisk};
use crate::node::{CLUSTER, NEVER, Node, SEGMENT_BYTES, VALUE_BYTES, key, value, wal_config};
use crate::tiers::few_or_all;

const KEYS: u64 = 150;
const DATA_BYTES: u64 = KEYS * VALUE_BYTES;
const LARGE_DISK: u64 = 1 << 30;

/// The volume on which no write may fail.
const PROMISED_VOLUME: u64 = 3 * DATA_BYTES + 16 * SEGMENT_BYTES;

/// The space that a lone write takes in the log.
const BATCH_BYTES: u64 = 4096;

/// Overwrites the keys in turn, with the seeds in this range.
#[track_caller]
fn write(node: &mut Node, seeds: std::ops::Range<u64>) {
    for seed in seeds {
        node.set(seed % KEYS, seed);
    }
}

/// Writes until the node has written this many snapshots, and the journal has listed the last.
fn write_until_snapshots(node: &mut Node, count: u64) -> u64 {
    let mut next = 0;
    while node.snapshots_written() < count {
        write(node, next..next + 1);
        next += 1;
    }
    node.run_ms(10);
    next
}

/// Writes until the disk is full. Returns the seed of the refused write.
fn write_until_full(node: &mut Node, first: u64) -> u64 {
    let refusal = (first..).find_map(|seed| Some((seed, node.try_set(seed % KEYS, seed).err()?)));
    let (seed, refusal) = refusal.unwrap();
    assert!(matches!(refusal, Reply::Error(ErrorKind::DiskFull, _)), "{refusal:?}");
    seed
}

/// The bytes that the node's warning asks for.
fn missing_bytes(node: &mut Node) -> Option<u64> {
    let warnings = node.status().warnings;
    let warning = warnings.iter().find(|warning| warning.starts_with("the disk is too small"))?;
    warning.split(' ').find_map(|word| word.parse().ok())
}

#[test]
fn the_padding_of_lone_writes_counts_towards_a_snapshot_also_across_restarts() {
    let disk = FaultyDisk::default();
    let mut most_bytes = 0;
    for _ in 0..20 {
        let mut node = Node::open(&disk, 4 * SEGMENT_BYTES);
        for _ in 0..25 {
            let reply = node.call(Request::run(Command::set(key(0), "small")));
            assert!(matches!(reply, Reply::Answers(_)), "{reply:?}");
            most_bytes = most_bytes.max(disk.used_bytes());
        }

        node.run_ms(200);
        assert!(node.status().log_bytes < SEGMENT_BYTES, "the entries alone would cause none");
        let counted_bytes = node.router.counts().disk_used_bytes;
        assert!(disk.used_bytes().abs_diff(counted_bytes) < 1000, "{counted_bytes}");
    }
    assert!(most_bytes <= 14 * SEGMENT_BYTES, "{most_bytes}");
}

#[test]
fn a_small_disk_refuses_no_write_and_each_snapshot_frees_a_good_part_of_it() {
    let writes = few_or_all(6, 30) * KEYS;
    let mut node = Node::on_volume_of(PROMISED_VOLUME);
    write(&mut node, 0..writes);

    let log_bytes = writes * BATCH_BYTES;
    let snapshots = node.snapshots_written();
    assert!((2..=2 * log_bytes / DATA_BYTES).contains(&snapshots), "{snapshots}");
    assert_eq!(node.status().warnings, [""; 0]);
}

/// The writes would otherwise take the space of the snapshot, and no later one would fit.
#[test]
fn writes_wait_for_a_slow_snapshot_that_needs_the_rest_of_the_disk() {
    let mut node = Node::on_disk_of(3 * DATA_BYTES + 5 * SEGMENT_BYTES, NEVER);
    node.snapshot_job_ms = 100;
    write(&mut node, 0..4 * KEYS);
    assert!(node.snapshots_written() >= 2);
}

/// One batch would otherwise take that space before the node has noticed that it is low on space.
#[test]
fn a_sudden_pipeline_does_not_take_the_space_of_the_next_snapshot() {
    let mut node = Node::on_disk_of(3 * DATA_BYTES + 5 * SEGMENT_BYTES, NEVER);
    let set = |seed| Request::run(Command::set(key(seed % KEYS), value(seed)));
    for length in [KEYS, 2 * KEYS, 4 * KEYS] {
        write(&mut node, 0..KEYS);
        for reply in node.pipeline((0..length).map(set).collect()) {
            assert!(matches!(reply, Reply::Answers(_)), "{length}: {reply:?}");
        }
        node.run_ms(500);
        assert_eq!(node.status().warnings, [""; 0], "{length}");
    }
}

/// The ordinary rule would otherwise begin a snapshot that fits only once the older one is deleted.
#[test]
fn a_snapshot_that_is_due_waits_until_the_node_has_freed_itself() {
    let mut node = Node::on_disk_of(3 * DATA_BYTES + 5 * SEGMENT_BYTES, SEGMENT_BYTES);
    node.snapshot_job_ms = 50;
    let large = |seed| (0..10).flat_map(|part| value(10 * seed + part)).collect::<Vec<_>>();
    for seed in 0..100 {
        let reply = node.call(Request::run(Command::set(key(seed % (KEYS / 10)), large(seed))));
        assert!(matches!(reply, Reply::Answers(_)), "{seed}: {reply:?}");
    }
    assert!(node.snapshots_written() >= 4);
}

/// The journal would otherwise prepare its next segment in the space of the snapshot.
#[test]
fn a_slow_snapshot_that_just_fits_on_a_full_disk_is_finished() {
    let (disk, writes) = full_directory(0);
    let mut node = Node::open(&disk, NEVER);
    node.snapshot_job_ms = 100;
    node.knows_free_space = false;
    node.run_ms(1000);
    node.knows_free_space = true;
    node.leave_free(DATA_BYTES + SEGMENT_BYTES / 2);
    node.measure_disk();

    node.run_ms(4000);
    assert_eq!(node.snapshots_written(), 1);
    write(&mut node, writes..writes + 10);
}

/// A node that waited until it is low on space would have no grant left for these writes.
#[test]
fn a_snapshot_begins_early_enough_that_no_write_waits_for_it() {
    let mut node = Node::on_volume_of(PROMISED_VOLUME);
    node.snapshot_job_ms = 8;
    for seed in 0..6 * KEYS {
        let began_ms = node.now_ms;
        write(&mut node, seed..seed + 1);
        assert!(node.now_ms - began_ms <= 2, "write {seed} has waited");
    }
    assert!(node.snapshots_written() >= 3);
}

#[test]
fn no_write_waits_for_a_grant_on_a_roomy_disk() {
    // A node that doesn't know its free space grants everything.
    let virtual_ms = |disk_bytes, knows_free_space| {
        let mut node = Node::on_disk_of(disk_bytes, DATA_BYTES);
        node.knows_free_space = knows_free_space;
        node.snapshot_job_ms = 8;
        let set = |seed| Request::run(Command::set(key(seed % KEYS), value(seed)));
        for _ in 0..4 {
            node.pipeline((0..4 * KEYS).map(set).collect());
            write(&mut node, 0..KEYS);
        }
        assert!(node.snapshots_written() >= 2);
        node.now_ms
    };

    let unlimited_ms = virtual_ms(LARGE_DISK, false);
    assert_eq!(virtual_ms(LARGE_DISK, true), unlimited_ms);
    assert!(virtual_ms(PROMISED_VOLUME, true) > unlimited_ms, "no waiting would show");
}

/// The last snapshot says nothing about the next one, if the new values don't compress.
#[test]
fn data_that_stops_compressing_does_not_fill_the_disk() {
    let mut node = Node::on_volume_of(PROMISED_VOLUME);
    for number in 0..3 * KEYS {
        let zeros = Command::set(key(number % KEYS), vec![0; VALUE_BYTES as usize]);
        assert!(matches!(node.call(Request::run(zeros)), Reply::Answers(_)));
    }
    assert!(node.router.counts().last_snapshot_bytes < DATA_BYTES / 4);
    write(&mut node, 0..4 * KEYS);
}

#[test]
fn a_large_value_waits_for_room_and_one_that_cannot_fit_is_refused_alone() {
    let mut node = Node::on_volume_of(PROMISED_VOLUME);
    let large = |count| {
        let value: Vec<u8> = (0..count).flat_map(value).collect();
        Request::run(Command::set(key(KEYS), value))
    };
    for round in 0..8 {
        write(&mut node, 0..KEYS + 17 * round);
        let reply = node.call(large(KEYS / 2));
        assert!(matches!(reply, Reply::Answers(_)), "{round}: {reply:?}");

        let reply = node.call(large(3 * KEYS));
        assert!(matches!(reply, Reply::Error(ErrorKind::DiskFull, _)), "{round}: {reply:?}");
        assert_eq!(node.status().warnings, [""; 0], "{round}");
    }
}

/// Their entries are tiny, so the size of the log doesn't show that they enlarge the next snapshot.
#[test]
fn copies_are_refused_before_their_snapshot_outgrows_the_volume() {
    let mut node = Node::on_volume_of(PROMISED_VOLUME);
    write(&mut node, 0..KEYS);

    let copy = |number| {
        let to = key(KEYS + number);
        Request::run(Command::Copy { from: key(number % KEYS), to, replace: true })
    };
    let replies = node.pipeline((0..5 * KEYS).map(copy).collect());
    assert!(matches!(replies[0], Reply::Answers(_)), "{:?}", replies[0]);
    assert!(matches!(replies.last(), Some(Reply::Error(ErrorKind::DiskFull, _))));
    assert!(2 * node.status().memory_bytes < PROMISED_VOLUME);
}

/// Before its first measurement and during its replay, a node once took entries without any limit.
#[test]
fn a_start_grants_no_more_than_a_running_node() {
    let mut node = Node::on_volume_of(PROMISED_VOLUME);
    write(&mut node, 0..KEYS);

    let mut node = Node::open(&node.disk.crash(Crash::Killed), NEVER);
    let set = |seed| Request::run(Command::set(key(seed % KEYS), value(seed)));
    for reply in node.pipeline((0..6 * KEYS).map(set).collect()) {
        assert!(matches!(reply, Reply::Answers(_)), "{reply:?}");
    }
}

#[test]
fn the_bound_begins_at_the_last_file_so_that_compressed_data_fits() {
    let mut node = Node::on_disk_of(12 * SEGMENT_BYTES, NEVER);
    let zeros = vec![0; 20_000];
    for number in 0..200 {
        let reply = node.call(Request::run(Command::set(key(number), zeros.clone())));
        assert!(matches!(reply, Reply::Answers(_)), "{number}: {reply:?}");
    }
    assert!(node.status().memory_bytes > 5 * 12 * SEGMENT_BYTES);
}

#[test]
fn a_node_with_room_gives_up_nothing() {
    let mut node = Node::on_disk_of(LARGE_DISK, DATA_BYTES);
    write_until_snapshots(&mut node, 3);
    let used_bytes = node.disk.used_bytes();

    node.leave_free(DATA_BYTES + 7 * SEGMENT_BYTES);
    node.run_ms(1000);
    assert_eq!(node.snapshot_files().len(), 2);
    assert!(node.disk.used_bytes() >= used_bytes);
}

#[test]
fn a_foreign_file_causes_no_loop_of_snapshots_and_the_missing_bytes_are_enough() {
    let mut node = Node::on_disk_of(LARGE_DISK, DATA_BYTES);
    let next = write_until_snapshots(&mut node, 3);

    // The other program takes whatever the node frees. A snapshot would still fit, but the few writes
    // give it nothing to free.
    for _ in 0..10 {
        node.leave_free(DATA_BYTES + SEGMENT_BYTES);
        node.run_ms(500);
    }
    assert_eq!((node.snapshots_written(), node.snapshot_files().len()), (3, 1));
    let refused = write_until_full(&mut node, next);
    assert_eq!((refused, node.snapshots_written()), (next, 3));

    node.run_ms(500);
    let missing_bytes = missing_bytes(&mut node).expect("a warning");
    node.leave_free(node.disk.free_bytes().unwrap() + missing_bytes);
    node.run_ms(6000);
    write(&mut node, refused..refused + 2 * KEYS);
}

#[test]
fn a_backup_gives_up_its_deleted_file_if_the_next_snapshot_needs_the_space() {
    let mut node = Node::on_disk_of(LARGE_DISK, DATA_BYTES);
    write(&mut node, 0..KEYS);
    assert_eq!(node.call(Request::Backup(BackupStep::Begin)), Reply::Done);
    node.run_ms(100);
    let read = |node: &mut Node| node.call(Request::Backup(BackupStep::Read(0)));
    assert!(matches!(read(&mut node), Reply::Backup(chunk) if !chunk.bytes.is_empty()));
    let open_files = node.disk.open_files();
    let snapshots = node.snapshots_written();
    write_until_snapshots(&mut node, snapshots + 2);
    assert!(matches!(read(&mut node), Reply::Backup(chunk) if !chunk.bytes.is_empty()));

    for _ in 0..2 {
        node.leave_free(0);
        node.run_ms(500);
    }
    assert!(matches!(read(&mut node), Reply::Error(ErrorKind::DiskFull, _)));
    assert!(node.disk.open_files() < open_files);
}

#[test]
fn a_node_whose_newest_snapshot_is_damaged_keeps_the_older_one() {
    let mut node = Node::on_disk_of(LARGE_DISK, DATA_BYTES);
    let next = write_until_snapshots(&mut node, 3);
    let files = node.snapshot_files();
    let end = node.disk.content(&files[1]).unwrap().len() as u64;
    node.disk.flip_bit(&files[1], end - 1000, 0).unwrap();

    node.leave_free(0);
    node.run_ms(2000);
    assert!(missing_bytes(&mut node).is_some());
    assert_eq!(node.snapshot_files(), files);

    let mut restarted = Node::open(&node.disk.crash(Crash::Lost), NEVER);
    assert_eq!(restarted.get((next - 1) % KEYS), Some(value(next - 1)));
}

/// Fills a disk with a log behind this many snapshots, as a node does that never frees itself. Returns
/// the disk, and the number of writes.
fn full_directory(snapshots: u64) -> (FaultyDisk, u64) {
    let mut node = Node::on_disk_of(LARGE_DISK, 2 * DATA_BYTES);
    let next = write_until_snapshots(&mut node, snapshots);

    let mut node = Node::open(&node.disk, NEVER);
    node.knows_free_space = false;
    node.leave_free(3 * DATA_BYTES);
    let writes = write_until_full(&mut node, next);
    assert_eq!(node.snapshot_files().len() as u64, snapshots);
    (node.disk, writes)
}

#[test]
fn a_full_directory_frees_itself_or_resumes_once_the_missing_bytes_are_free() {
    for snapshots in 0..=2 {
        let (disk, writes) = full_directory(snapshots);
        let mut node = Node::open(&disk, NEVER);
        node.run_ms(2000);

        // Without a snapshot, the node has nothing to give up.
        let missing_bytes = missing_bytes(&mut node);
        assert_eq!(missing_bytes.is_some(), snapshots == 0, "{snapshots}: {missing_bytes:?}");
        if let Some(bytes) = missing_bytes {
            node.leave_free(disk.free_bytes().unwrap() + bytes);
            node.run_ms(6000);
        }

        assert_eq!(node.get((writes - 1) % KEYS), Some(value(writes - 1)), "{snapshots}");
        write(&mut node, writes..writes + 2 * KEYS);
    }
}

#[test]
fn no_crash_of_a_node_that_frees_itself_loses_a_write() {
    for snapshots in 1..=2 {
        let (disk, writes) = full_directory(snapshots);
        let used_bytes = disk.used_bytes();
        let disk = disk.crash(Crash::Kept);
        disk.set_capacity(Some(used_bytes));

        let mut node = Node::open(&disk, NEVER);
        node.run_ms(1000);
        assert!(disk.used_bytes() < used_bytes - DATA_BYTES, "the node has freed itself");

        for at in (0..=disk.operations()).step_by(few_or_all(7, 1)) {
            for crash in [Crash::Lost, Crash::Kept, Crash::Killed, Crash::Torn(at as u64)] {
                let context = format!("{snapshots}, {crash:?} after {at}: {}", disk.operation(at));
                let mut node = Node::open(&disk.image(at, crash), NEVER);
                for seed in writes - KEYS..writes {
                    assert_eq!(node.get(seed % KEYS), Some(value(seed)), "{context}");
                }
                assert_eq!(node.status().keys, KEYS, "{context}");
            }
        }
    }
}

/// Appends an entry that fills most of a segment, and takes a snapshot of it if that is asked for.
fn append(wal: &mut Wal<FaultyDisk>, takes_snapshot: bool) {
    let last = EntryId::new(1, wal.last().index.0 + 1);
    let entries = vec![Entry { id: last, payload: Payload::Command(vec![7; 35_000].into()) }];
    let hard_state = HardState { term: Term(1), vote: None, commit: last.index };
    let seq = WriteSeq(last.index.0);
    wal.write_and_sync(&[DiskWrite { seq, hard_state, base: None, entries }]).unwrap();

    if takes_snapshot {
        let meta = raftcache::raft::SnapshotMeta { last, membership: Default::default() };
        let mut writer = SnapshotWriter::create(wal.disk(), CLUSTER, &meta, b"").unwrap();
        writer.finish(last.index).unwrap();
        wal.snapshot_taken(last).unwrap();
    }
}

/// Commands use the reserve while the next segment is ready, and a start deletes that segment.
#[test]
fn a_start_restores_the_room_for_votes_even_if_a_snapshot_needs_the_space() {
    let write = |wal: &mut Wal<FaultyDisk>, seq, term, entries| {
        let hard_state = HardState { term: Term(term), vote: None, commit: Index(0) };
        wal.write_and_sync(&[DiskWrite { seq: WriteSeq(seq), hard_state, base: None, entries }])
    };

    for commands in 1..=SEGMENT_BYTES / BATCH_BYTES {
        let disk = FaultyDisk::default();
        let config = wal::Config { create: true, ..wal_config() };
        let (mut wal, _) = Wal::open(disk.clone(), config).unwrap();
        for index in 1..=commands {
            let payload = Payload::Command(vec![7; 100].into());
            write(&mut wal, index, 1, vec![Entry { id: EntryId::new(1, index), payload }]).unwrap();
        }
        drop(wal);

        let (mut wal, _) = Wal::open(disk.clone(), wal_config()).unwrap();
        wal.spare_disk(true);
        while wal.do_idle_work().unwrap() {}
        disk.set_capacity(Some(0));
        for term in 2..=5 {
            let stored = write(&mut wal, term, term, Vec::new());
            assert!(stored.is_ok(), "term {term} after {commands} commands: {stored:?}");
        }
    }
}

#[test]
fn a_pin_is_limited_by_what_it_adds_and_not_by_the_whole_log() {
    let config = wal::Config { create: true, pin_limit_bytes: 4 * SEGMENT_BYTES, ..wal_config() };
    let (mut wal, _) = Wal::open(FaultyDisk::default(), config).unwrap();
    wal.pin(Index(1));
    for index in 1..=20 {
        append(&mut wal, index == 4 || index == 20);
    }
    assert!(wal.disk_bytes() > 16 * SEGMENT_BYTES);
    assert_eq!((wal.first(), wal.pinned_bytes()), (Index(2), 3 * SEGMENT_BYTES));

    append(&mut wal, true);
    assert_eq!((wal.first(), wal.pinned_bytes()), (Index(21), 0));
}

/// A node that is low on space would otherwise wait for ever until the journal has deleted that segment.
#[test]
fn a_segment_without_entries_does_not_count_as_pinned() {
    let config = wal::Config { create: true, segment_bytes: 32 << 10, ..wal_config() };
    let (mut wal, _) = Wal::open(FaultyDisk::default(), config).unwrap();
    append(&mut wal, false);
    assert!(wal.disk().open("journal-0000000000000002").is_ok(), "the entry didn't fit");
    assert_eq!(wal.pinned_bytes(), 0);
}

#[test]
fn the_fallback_is_given_up_only_for_the_newest_snapshot_and_not_the_log_after_it() {
    let config = wal::Config { create: true, ..wal_config() };
    let (mut wal, _) = Wal::open(FaultyDisk::default(), config).unwrap();
    for index in 1..=9 {
        append(&mut wal, index == 3 || index == 6);
    }
    wal.do_idle_work().unwrap();
    let occupied_bytes = wal.occupied_bytes();
    let previous_snapshot_bytes = wal.previous_snapshot_bytes();

    wal.give_up_previous_snapshot(EntryId::new(1, 3)).unwrap();
    assert_eq!(wal.occupied_bytes(), occupied_bytes);

    wal.give_up_previous_snapshot(EntryId::new(1, 6)).unwrap();
    assert_eq!(
        (wal.occupied_bytes(), wal.previous_snapshot_bytes()),
        (occupied_bytes - previous_snapshot_bytes, 0)
    );
    assert_eq!(wal.first(), Index(7));
}

#[test]
fn only_a_recovery_deletes_the_segment_before_the_current_one_whatever_their_size() {
    for segment_bytes in [SEGMENT_BYTES, SEGMENT_BYTES + 1000] {
        let config = wal::Config { create: true, segment_bytes, ..wal_config() };
        let (mut wal, _) = Wal::open(FaultyDisk::default(), config).unwrap();
        for index in 1..=9 {
            append(&mut wal, index == 9);
        }

        wal.give_up_previous_snapshot(EntryId::new(1, 9)).unwrap();
        let first_kept = wal.first();
        wal.delete_all_before(EntryId::new(1, 9)).unwrap();
        assert!(first_kept < wal.first(), "{segment_bytes}: {first_kept:?} is the first anyway");
    }
}

/// Later entries in its segment would keep a large batch on the disk after the snapshot that covers it.
#[test]
fn a_snapshot_frees_the_segment_of_a_large_batch() {
    let mut node = Node::on_disk_of(LARGE_DISK, NEVER);
    let large: Vec<u8> = (0..KEYS).flat_map(value).collect();
    node.call(Request::run(Command::set(key(0), large)));
    assert_eq!(node.call(Request::Backup(BackupStep::Begin)), Reply::Done);
    node.run_ms(100);
    write(&mut node, 1..3);

    node.leave_free(0);
    node.run_ms(500);
    assert_eq!(node.snapshots_written(), 1);
    assert!(node.disk.used_bytes() < DATA_BYTES + 3 * SEGMENT_BYTES, "{:?}", node.disk.list());
}

fn delete(node: &mut Node, number: u64) -> Reply {
    node.call(Request::run(Command::Delete(key(number))))
}

/// Adds keys until the node refuses one, and returns their number.
fn outgrow(node: &mut Node) -> u64 {
    let is_refused = |&number: &u64| node.try_set(number, number).is_err();
    (0..).find(is_refused).unwrap()
}

#[test]
fn data_that_outgrows_its_volume_is_refused_and_lone_deletes_empty_it() {
    let mut node = Node::on_volume_of(PROMISED_VOLUME);
    // Their deletes take twenty segments of log, and free next to nothing.
    let small_keys = 10_000..10_000 + 20 * SEGMENT_BYTES / BATCH_BYTES;
    node.pipeline(
        small_keys.clone().map(|number| Request::run(Command::set(key(number), ""))).collect(),
    );

    let keys = outgrow(&mut node);
    assert!(keys > KEYS && missing_bytes(&mut node).is_some(), "{keys}");
    assert!(matches!(node.try_set(0, 0), Err(Reply::Error(ErrorKind::DiskFull, _))));
    assert!(!matches!(node.call(Request::OpenSession), Reply::Error(..)));
    assert_eq!(node.call(Request::Backup(BackupStep::Begin)), Reply::Done);

    for number in small_keys {
        let reply = delete(&mut node, number);
        assert!(matches!(reply, Reply::Answers(_)), "{number}: {reply:?}");
    }
    for number in 0..keys {
        let reply = delete(&mut node, number);
        assert!(matches!(reply, Reply::Answers(_)), "{number}: {reply:?}");
    }
    write(&mut node, 0..2 * KEYS);
    assert_eq!(node.status().warnings, [""; 0]);
}

#[test]
fn a_node_takes_deletes_and_expires_keys_beside_a_foreign_file_that_leaves_nothing() {
    let mut node = Node::on_volume_of(PROMISED_VOLUME);
    write(&mut node, 0..KEYS);
    node.call(Request::run(Command::Expire { key: key(0), expiry: Expiry::AfterMs(4000) }));
    for _ in 0..10 {
        node.run_ms(500);
        node.leave_free(0);
    }

    assert!(missing_bytes(&mut node).is_some());
    assert_eq!(node.get(0), None);
    assert!(matches!(delete(&mut node, 1), Reply::Answers(_)));

    node.disk.set_capacity(None);
    node.run_ms(1000);
    write(&mut node, 0..2 * KEYS);
}

/// Earlier versions let the data take so much of a volume that no snapshot fits.
#[test]
fn deletes_get_all_free_bytes_of_a_volume_on_which_no_snapshot_can_fit() {
    let mut node = Node::on_disk_of(LARGE_DISK, NEVER);
    let set = |seed| Request::run(Command::set(key(seed), value(seed)));
    node.pipeline((0..4 * KEYS).map(set).collect());

    let disk = node.disk.crash(Crash::Kept);
    disk.set_volume(Some(disk.used_bytes() + 2 * DATA_BYTES));
    let mut node = Node::open(&disk, NEVER);
    node.run_ms(2000);
    assert!(matches!(node.try_set(0, 0), Err(Reply::Error(ErrorKind::DiskFull, _))));

    // These deletes take more log than the journal has prepared.
    for first in (0..4 * KEYS).step_by(10) {
        let deletes = (first..first + 10).map(|number| Command::Delete(key(number)));
        let batch = Batch::all(deletes.collect());
        let reply =
            node.call(Request::Run { batch, consistency: Default::default(), session: None });
        assert!(matches!(reply, Reply::Answers(_)), "{first}: {reply:?}");
    }
    node.run_ms(2000);
    write(&mut node, 0..KEYS);
}

#[track_caller]
fn delete_for_segments(node: &mut Node, count: u64) {
    for number in 0..count * SEGMENT_BYTES / BATCH_BYTES {
        let reply = delete(node, number);
        assert!(matches!(reply, Reply::Answers(_)), "{number}: {reply:?}");
    }
}

/// The tail of its segment is all that such a node could grant without taking the room of a snapshot.
#[test]
fn a_node_whose_only_snapshot_takes_most_of_its_volume_takes_small_deletes() {
    let mut node = Node::on_disk_of(LARGE_DISK, NEVER);
    let set = |seed| Request::run(Command::set(key(seed), value(seed)));
    node.pipeline((0..4 * KEYS).map(set).collect());
    node.call(Request::Backup(BackupStep::Begin));
    node.run_ms(500);
    node.leave_free(0);
    node.run_ms(500);

    let disk = node.disk.crash(Crash::Kept);
    disk.set_volume(Some(disk.used_bytes() + 2 * DATA_BYTES));
    let mut node = Node::open(&disk, NEVER);
    node.run_ms(2000);
    delete_for_segments(&mut node, 5);
}

#[test]
fn deletes_get_two_segments_beside_a_foreign_file_that_has_the_room_of_the_snapshot() {
    let mut node = Node::on_volume_of(10 * PROMISED_VOLUME);
    let set = |seed| Request::run(Command::set(key(seed), value(seed)));
    node.pipeline((0..4 * KEYS).map(set).collect());
    node.leave_free(2 * DATA_BYTES);
    node.run_ms(3000);

    assert!(missing_bytes(&mut node).is_some());
    delete_for_segments(&mut node, 2);
}
