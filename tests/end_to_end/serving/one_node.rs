//! A single node keeps everything that it has acknowledged, whether it exits or is killed.

use std::time::{Duration, Instant};

use bytes::Bytes;
use raftcache::client::Error;
use raftcache::os;
use raftcache::request::{Condition, Consistency, ErrorKind, Expiry, Key, Ttl};
use raftcache::server::disk::clock_file;
use raftcache::util::encoding::Wire;

use crate::support::processes::load::Load;
use crate::support::processes::{Cluster, User, eventually};

const WRITERS: usize = 8;

/// The process is killed ten times under load. The segments are so small that it is also killed
/// while it changes to the next one.
#[test]
fn kill_9_loses_nothing_acknowledged() {
    let mut cluster = Cluster::one(&["--segment-bytes", "65536"]);
    let load = Load::start(&cluster, "load", WRITERS);
    for round in 0..10 {
        load.wait_for(100 + 37 * round);
        cluster.nodes[0].restart();
        cluster.wait_serving(0);
    }
    load.wait_for(100);
    let written = load.stop();
    let mut user = cluster.user();
    let found = written.verify(&mut user, Consistency::Linearizable);
    assert_eq!(found, written.verify(&mut user, Consistency::Stale));
    cluster.nodes[0].restart();
    cluster.wait_serving(0);
    assert_eq!(
        found,
        written.verify(&mut user, Consistency::Linearizable),
        "another restart changes nothing"
    );
}

/// A node that is asked to stop finishes its requests and exits successfully.
#[test]
fn sigterm_under_load_loses_nothing() {
    let mut cluster = Cluster::one(&[]);
    let load = Load::start(&cluster, "load", WRITERS);
    for _ in 0..3 {
        load.wait_for(200);
        let status = cluster.nodes[0].sigterm();
        assert!(status.success(), "{status}");
        cluster.nodes[0].start();
        cluster.wait_serving(0);
    }
    let written = load.stop();
    written.verify(&mut cluster.user(), Consistency::Linearizable);
}

/// An idle node logs that it has stopped, and exits successfully.
#[test]
fn sigterm_stops_an_idle_node() {
    let mut cluster = Cluster::one(&[]);
    let idle = cluster.user().ask(async |client| client.ping().await);
    assert_eq!(idle, Ok(()));
    assert!(cluster.nodes[0].sigterm().success());
    assert!(cluster.nodes[0].log().contains("stopped"));
}

/// Sets a key with a TTL of one second. Returns when it must have expired. Log time may be up to
/// 1/200 slower than the clock of this machine.
fn set_for_a_second(user: &mut User, key: &str) -> Instant {
    let key = Key::new(key.to_owned());
    let set = user.ask(async |client| {
        let expiry = Expiry::AfterMs(1000);
        client.set_with(key, Bytes::from("short"), expiry, Condition::Always).await
    });
    set.expect("the write succeeds");
    Instant::now() + Duration::from_millis(1006)
}

/// Waits until the key has expired and checks that it doesn't come back. A read that begins after
/// the expiry time must not see it.
fn assert_expires_in_time(user: &mut User, key: &str, expiry_time: Instant) {
    eventually("the key has expired", || {
        let begun = Instant::now();
        match user.get(key).map_err(|error| error.to_string())? {
            None => Ok(()),
            Some(_) if begun > expiry_time => panic!("{key} is seen after its expiry time"),
            Some(_) => Err("the key still exists".to_owned()),
        }
    });
    for _ in 0..20 {
        assert_eq!(user.get(key), Ok(None), "{key} came back");
    }
}

#[test]
fn an_expired_key_is_never_seen() {
    let mut cluster = Cluster::one(&[]);
    let mut user = cluster.user();
    let expiry_time = set_for_a_second(&mut user, "a");
    assert_expires_in_time(&mut user, "a", expiry_time);

    // A restart doesn't begin the second again.
    let expiry_time = set_for_a_second(&mut user, "b");
    cluster.nodes[0].restart();
    cluster.wait_serving(0);
    assert_expires_in_time(&mut user, "b", expiry_time);

    // The key also expires while the node isn't running.
    let expiry_time = set_for_a_second(&mut user, "c");
    cluster.nodes[0].kill9();
    eventually("the key must have expired", || match Instant::now() > expiry_time {
        true => Ok(()),
        false => Err("not yet".to_owned()),
    });
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    assert_expires_in_time(&mut user, "c", expiry_time);
    assert_eq!(user.get("a"), Ok(None), "an expired key doesn't come back after a restart");
}

/// A restart doesn't change the remaining time of a key.
#[test]
fn an_expiry_survives_a_restart() {
    let mut cluster = Cluster::one(&[]);
    let mut user = cluster.user();
    let key = || Key::new("a");
    let set = user.ask(async |client| {
        let expiry = Expiry::AfterMs(3_600_000);
        client.set_with(key(), Bytes::from("long"), expiry, Condition::Always).await
    });
    set.expect("the write succeeds");
    cluster.nodes[0].restart();
    cluster.wait_serving(0);
    let ttl = user.ask(async |client| client.ttl(key()).await);
    assert!(matches!(ttl, Ok(Ttl::Ms(1_000_000..=3_600_000))), "{ttl:?}");
}

/// At its memory limit, a node refuses only requests that need more memory.
#[test]
fn deletes_make_room_when_memory_is_full() {
    let cluster = Cluster::one(&["--max-memory-bytes", "4000000"]);
    let mut user = cluster.user();
    let value = Bytes::from(vec![b'x'; 100_000]);
    let mut stored = 0;
    let refused = loop {
        assert!(stored < 100, "the memory limit has no effect");
        match user.set(&format!("key {stored}"), value.clone()) {
            Ok(_) => stored += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, Error::Refused(ErrorKind::OutOfMemory, _)), "{refused:?}");
    assert!(stored > 10, "only {stored} values of 100 kB fit into 4 MB");
    assert_eq!(user.get("key 0"), Ok(Some(value.clone())), "reads continue");
    for number in 0..5 {
        let key = Key::new(format!("key {number}"));
        assert_eq!(user.ask(async |client| client.delete(key).await), Ok(true));
    }
    user.set("key 0", value).expect("there is space again");
    let status = user.status().expect("the node returns its status");
    assert!(status.memory_bytes <= status.memory_limit_bytes, "{status:?}");
}

/// A `log-time` file that is half an hour ahead simulates a wall clock that is half an hour behind.
#[test]
fn a_restart_takes_log_time_from_the_note_and_not_from_the_wall_clock() {
    let mut cluster = Cluster::one(&[]);
    let mut user = cluster.user();
    let set = user.ask(async |client| {
        let expiry = Expiry::AfterMs(3_600_000);
        client.set_with(Key::new("a"), Bytes::from("long"), expiry, Condition::Always).await
    });
    set.expect("the write succeeds");
    let node = &mut cluster.nodes[0];
    let mut note = eventually("the note is written", || {
        clock_file::load(&node.data_dir).ok_or("not yet".to_owned())
    });
    assert_eq!(note.boot, os::boot_id());
    node.kill9();
    (note.log_ms, note.offset_ms) = (note.log_ms + 1_800_000, note.offset_ms - 1_800_000);
    let body = note.encoded();
    let file = [&crc32fast::hash(&body).to_le_bytes(), &body[..]].concat();
    std::fs::write(node.data_dir.join("log-time"), file).expect("the file can be written");
    node.start();
    cluster.wait_serving(0);
    let ttl = user.ask(async |client| client.ttl(Key::new("a")).await);
    assert!(matches!(ttl, Ok(Ttl::Ms(1_000_000..=1_900_000))), "{ttl:?}");
}
