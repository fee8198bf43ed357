//! Measures how long the write-ahead log takes to write and sync on this machine's disk. This
//! checks nothing:
//!
//! ```text
//! cargo test --release --test measure wal_latency -- --ignored --nocapture
//! ```
//!
//! Set `TMPDIR` to a directory on the disk that you want to measure.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raftcache::os::write_all_at;
use raftcache::raft::*;
use raftcache::wal::{Config, StdDisk, Wal};

const ROUNDS: u64 = 2000;

fn report(what: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let at = |part: usize| times[times.len() * part / 100];
    println!("{what:<44} median {:>9.1?}  p99 {:>9.1?}", at(50), at(99));
}

fn timed(mut act: impl FnMut(u64)) -> Vec<Duration> {
    (1..=ROUNDS)
        .map(|round| {
            let start = Instant::now();
            act(round);
            start.elapsed()
        })
        .collect()
}

fn write(index: u64) -> DiskWrite {
    let payload = Payload::Command(Bytes::from(vec![7; 1024]));
    let entries = vec![Entry { id: EntryId::new(1, index), payload }];
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(index - 1) };
    DiskWrite { seq: WriteSeq(index), hard_state, base: None, entries }
}

#[test]
#[ignore = "a measurement of this machine's disk"]
fn writes_of_1_kib() {
    let temp = tempfile::tempdir().unwrap();
    let config = Config { create: true, ..Config::new(NodeId(1), ClusterId(1)) };
    let disk = StdDisk::open(temp.path().join("wal")).unwrap();
    let (mut wal, _) = Wal::open(disk, config).unwrap();
    while wal.do_idle_work().unwrap() {}
    let times = timed(|index| {
        wal.write_and_sync(&[write(index)]).unwrap();
    });
    report("write and sync, batch and mark (two pages)", times);

    let times = timed(|round| {
        wal.write_and_sync(&[write(ROUNDS + 2 * round - 1), write(ROUNDS + 2 * round)]).unwrap();
        while wal.do_idle_work().unwrap() {}
    });
    report("two writes, then idle work (two syncs)", times);

    let path = temp.path().join("plain");
    fs::write(&path, vec![0; (ROUNDS as usize + 1) * 4096]).unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    file.sync_all().unwrap();
    let times = timed(|round| {
        write_all_at(&file, &[7; 4096], round * 4096).unwrap();
        file.sync_data().unwrap();
    });
    report("bare write and sync, pre-written file", times);

    let times = timed(|round| {
        write_all_at(&file, &[8; 4096], round * 4096).unwrap();
        file.sync_data().unwrap();
        write_all_at(&file, &[9; 4096], 0).unwrap();
    });
    report("the same with a second changed page", times);

    let file = File::create(temp.path().join("growing")).unwrap();
    let times = timed(|round| {
        write_all_at(&file, &[7; 4096], (round - 1) * 4096).unwrap();
        file.sync_data().unwrap();
    });
    report("bare write and sync, growing file", times);
}
