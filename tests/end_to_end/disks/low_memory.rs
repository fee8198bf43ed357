//! Three nodes stay within their memory, although their limit leaves little of it free.
//!
//! The nodes only believe in their containers, so the tests compare their peaks.

use std::thread;

use crate::support::processes::Cluster;
use crate::support::processes::disk::is_permitted;
use crate::support::resp_client::{RespClient, command};

const MIB: u64 = 1 << 20;

const MACHINE_BYTES: u64 = 128 * MIB;

fn three(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::empty(&[flags, &["--request-timeout-ms=60000"]].concat());
    for number in 0..3 {
        match number {
            0 => cluster.add(),
            _ => cluster.add_joining(),
        };
        cluster.nodes[number].show_memory(MACHINE_BYTES);
        cluster.nodes[number].start_afresh();
        cluster.wait_voter(number);
    }
    cluster.hold_leader();
    cluster
}

/// Writes new keys in pipelines, until one is refused. Returns the number of those that were stored.
fn store(cluster: &Cluster, name: &str, rest: &[String], count: usize) -> usize {
    let mut client = RespClient::to(&cluster.nodes[0].address);
    let mut args = vec![name.as_bytes().to_vec(), Vec::new()];
    args.extend(rest.iter().map(|arg| arg.as_bytes().to_vec()));

    let mut stored = 0;
    for first in (0..count).step_by(50) {
        for number in first..first + 50 {
            args[1] = format!("{name}:{number}").into_bytes();
            client.send(&command(&args));
        }
        let replies = Vec::from_iter((0..50).map(|_| client.receive().text()));
        let errors = Vec::from_iter(replies.iter().filter(|reply| reply.starts_with('-')));
        assert!(errors.iter().all(|error| error.starts_with("-OOM")), "{errors:?}");
        stored += replies.len() - errors.len();
        if !errors.is_empty() {
            break;
        }
    }
    stored
}

fn store_strings(cluster: &Cluster, count: usize) -> usize {
    store(cluster, "SET", &["v".repeat(1000)], count)
}

fn store_sorted_sets(cluster: &Cluster, count: usize) -> usize {
    let members = (0..200).flat_map(|number| [number.to_string(), format!("member:{number:012}")]);
    store(cluster, "ZADD", &Vec::from_iter(members), count)
}

/// Sends a command on a hundred connections at once.
fn burst(cluster: &Cluster, args: &[&str]) {
    let address = &cluster.nodes[0].address;
    thread::scope(|scope| {
        for _ in 0..100 {
            scope.spawn(|| assert!(!RespClient::to(address).ask(args).text().starts_with('-')));
        }
    });
}

fn info(cluster: &Cluster, name: &str) -> u64 {
    let text = RespClient::to(&cluster.nodes[0].address).ask(&["INFO"]).text();
    let (_, rest) = text.split_once(&format!("{name}:")).unwrap();
    rest.split('\\').next().unwrap().parse().unwrap()
}

#[track_caller]
fn assert_all_have_fitted(cluster: &Cluster) {
    let peaks = Vec::from_iter(cluster.nodes.iter().map(|node| node.peak_own_bytes()));
    assert!(peaks.iter().all(|&bytes| bytes < MACHINE_BYTES), "{peaks:?}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_cache_survives_when_sorted_sets_replace_its_strings() {
    if !is_permitted() {
        return;
    }
    let cluster = three(&["--max-memory-bytes=102mb", "--max-memory-policy=allkeys-lru"]);
    assert_eq!(store_strings(&cluster, 110_000), 110_000);
    assert_eq!(store_sorted_sets(&cluster, 9000), 9000);

    assert_all_have_fitted(&cluster);
    assert!(info(&cluster, "used_memory") > 40 * MIB);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn with_the_default_limit_a_burst_of_large_requests_leaves_the_cache_full() {
    if !is_permitted() {
        return;
    }
    let cluster = three(&["--max-memory-policy=allkeys-lru"]);
    store_strings(&cluster, 90_000);
    burst(&cluster, &["SET", "page", &"x".repeat(1_000_000)]);
    burst(&cluster, &["GET", "page"]);

    assert_all_have_fitted(&cluster);
    assert!(info(&cluster, "used_memory") > 62 * MIB);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn without_eviction_writes_are_refused_before_the_memory_ends() {
    if !is_permitted() {
        return;
    }
    let cluster = three(&["--max-memory-bytes=120mb"]);
    let stored = store_sorted_sets(&cluster, 100_000);

    assert_all_have_fitted(&cluster);
    assert!((50 * MIB..115 * MIB).contains(&info(&cluster, "used_memory")));
    cluster.nodes[0].wait_warning("has lowered its limit");
    let keys = RespClient::to(&cluster.nodes[2].address).ask(&["DBSIZE"]).integer();
    assert_eq!(keys, Some(stored as i64));
}
