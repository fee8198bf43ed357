//! Checks that every system keeps the promises of the interface.

use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::*;

#[test]
fn the_clock_advances_like_real_time() {
    let before = monotonic_micros();
    std::thread::sleep(Duration::from_millis(50));
    let elapsed = monotonic_micros() - before;
    assert!((45_000..45_000_000).contains(&elapsed), "{elapsed} µs");
}

#[test]
#[cfg(any(target_os = "linux", target_os = "macos", windows))]
fn the_statistics_are_plausible() {
    let total = total_memory_bytes().unwrap();
    let resident = resident_bytes().unwrap();
    assert!((1 << 20..total).contains(&resident), "{resident} of {total} bytes");

    let space = disk_space(&std::env::temp_dir()).unwrap();
    assert!((1..=space.size_bytes).contains(&space.free_bytes), "{space:?}");
    assert!(raise_descriptor_limit().is_none_or(|limit| limit > 256));

    while thread_time() < Duration::from_millis(50) {}
    let (user, kernel) = processor_times();
    assert!(user + kernel >= Duration::from_millis(30), "{user:?} and {kernel:?}");
}

#[test]
fn a_rename_replaces_its_target_and_a_new_file_does_not() {
    let temp = tempfile::tempdir().unwrap();
    // Windows needs a special form for a path of this length.
    let dir = temp.path().join("d".repeat(150)).join("e".repeat(150));
    create_private_dir(&dir).unwrap();
    let [old, new] = ["old", "new"].map(|name| dir.join(name));

    fs::write(&old, "old").unwrap();
    let refusal = create_new(&old, Readers::Owner).unwrap_err();
    assert_eq!(refusal.kind(), io::ErrorKind::AlreadyExists);

    create_new(&new, Readers::Owner).unwrap().write_all(b"new").unwrap();
    let id = file_id(&new).unwrap();
    assert_ne!(file_id(&old).unwrap(), id);

    rename(&new, &old).unwrap();
    sync_file(&old).unwrap();
    sync_directory(&dir).unwrap();
    assert_eq!((fs::read(&old).unwrap(), file_id(&old).unwrap()), (b"new".to_vec(), id));
}

/// rclone reads a backup while `cachecli` still has it locked.
#[test]
fn a_lock_keeps_out_other_locks_but_no_reader() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("backup");
    let mut file = create_new(&path, Readers::Owner).unwrap();
    try_lock(&file, Lock::Exclusive).unwrap();
    file.write_all(b"data").unwrap();

    assert_eq!(fs::read(&path).unwrap(), b"data");
    let second = try_lock(&File::open(&path).unwrap(), Lock::Shared);
    assert!(matches!(second, Err(TryLockError::WouldBlock)), "{second:?}");
}

#[test]
fn a_port_has_one_listener() {
    let new = || Socket::new(Domain::IPV4, Type::STREAM, None);
    let first = bind(new, ([127, 0, 0, 1], 0).into()).unwrap();
    first.listen(1).unwrap();

    let address = first.local_addr().unwrap().as_socket().unwrap();
    assert_eq!(bind(new, address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    assert!(TcpListener::bind(address).is_err());
}
