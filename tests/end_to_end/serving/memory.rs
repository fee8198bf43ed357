//! The memory settings belong to the cluster, whichever node is asked and whichever leads.

use raftcache::request::Request;

use crate::support::processes::{Cluster, Node, disk, eventually};
use crate::support::resp_client::RespClient;

const MIB: u64 = 1 << 20;

/// Sends a command whose arguments contain no spaces, and returns the reply as text.
fn ask(client: &mut RespClient, words: &str) -> String {
    client.ask(&words.split(' ').collect::<Vec<_>>()).text()
}

fn config_set(node: &Node, settings: &str) {
    assert_eq!(ask(&mut RespClient::to(&node.address), &format!("CONFIG SET {settings}")), "+OK");
}

fn shown(bytes: u64, policy: &str) -> String {
    format!("*[$maxmemory ${bytes} $maxmemory-policy ${policy}]")
}

fn settings(node: &Node) -> String {
    ask(&mut RespClient::to(&node.address), "CONFIG GET maxmemory maxmemory-policy")
}

#[track_caller]
fn assert_settings(cluster: &Cluster, bytes: u64, policy: &str) {
    for (number, node) in cluster.nodes.iter().enumerate() {
        cluster.wait_serving(number);
        assert_eq!(settings(node), shown(bytes, policy), "at {}", node.name);
    }
}

fn wait_settings(cluster: &Cluster, bytes: u64, policy: &str) {
    cluster.wait_serving(0);
    eventually("the settings change", || match settings(&cluster.nodes[0]) {
        found if found == shown(bytes, policy) => Ok(()),
        found => Err(found),
    });
    assert_settings(cluster, bytes, policy);
}

/// Stores keys of a kilobyte each.
fn fill(cluster: &Cluster, keys: std::ops::Range<u32>) {
    let (mut client, value) = (RespClient::to(&cluster.nodes[0].address), "x".repeat(1000));
    for first in keys.step_by(100) {
        let pairs: String = (first..first + 100).map(|key| format!(" {key} {value}")).collect();
        assert_eq!(ask(&mut client, &format!("MSET{pairs}")), "+OK");
    }
}

fn keys(node: &Node) -> String {
    ask(&mut RespClient::to(&node.address), "DBSIZE")
}

fn make_leader(cluster: &Cluster, number: usize) {
    eventually("the node leads", || {
        let request = Request::Transfer { to: Some(cluster.nodes[number].name.clone()) };
        let reply = cluster.user().ask(async |client| client.call(request).await);
        if cluster.wait_leader() == number { Ok(()) } else { Err(format!("{reply:?}")) }
    });
}

fn restart_with(cluster: &mut Cluster, number: usize, flags: &[&str]) {
    cluster.nodes[number].flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    cluster.nodes[number].restart();
    cluster.wait_serving(number);
}

#[test]
fn config_set_at_a_follower_changes_all_nodes() {
    let cluster = Cluster::of(3, &[]);
    let follower = &cluster.nodes[(cluster.wait_leader() + 1) % 3];
    config_set(follower, "maxmemory 2mb maxmemory-policy allkeys-lru slowlog-max-len 7");
    assert_settings(&cluster, 2 * MIB, "allkeys-lru");
    fill(&cluster, 0..3000);
    assert_ne!(keys(follower), ":3000", "the leader evicts");

    let mut client = RespClient::to(&follower.address);
    assert_eq!(ask(&mut client, "CONFIG GET slowlog-max-len"), "*[$slowlog-max-len $7]");
    client.send(b"CONFIG SET maxmemory 3mb\r\nCONFIG GET maxmemory\r\n");
    assert_eq!(client.receive().text(), "+OK");
    assert_eq!(client.receive().text(), "*[$maxmemory $3145728]");

    for words in ["MULTI", "CONFIG SET maxmemory 4mb", "CONFIG SET maxmemory 1", "SET k v"] {
        ask(&mut client, words);
    }
    let replies = ask(&mut client, "EXEC");
    assert!(replies.starts_with("*[+OK -ERR CONFIG SET failed") && replies.ends_with(" +OK]"));
    assert_settings(&cluster, 4 * MIB, "allkeys-lru");
}

#[test]
fn config_set_needs_only_its_own_permission() {
    let cluster = Cluster::of(2, &[]);
    let follower = &cluster.nodes[1 - cluster.wait_leader()];
    let mut client = RespClient::to(&follower.address);
    assert_eq!(ask(&mut client, "ACL SETUSER tuner on >a +config|set +multi +exec"), "+OK");
    assert_eq!(ask(&mut client, "ACL SETUSER app on >b ~* +@all -config|set"), "+OK");
    for (words, reply) in [
        ("AUTH tuner a", "+OK"),
        ("CONFIG SET maxmemory 2mb", "+OK"),
        ("MULTI", "+OK"),
        ("CONFIG SET maxmemory-policy allkeys-lfu", "+QUEUED"),
        ("EXEC", "*[+OK]"),
        ("AUTH app b", "+OK"),
        ("CONFIG SET maxmemory 3mb", "-NOPERM"),
    ] {
        let found = ask(&mut client, words);
        assert!(found.starts_with(reply), "{words}: {found}");
    }
    assert_settings(&cluster, 2 * MIB, "allkeys-lfu");
}

#[test]
fn without_a_majority_config_set_fails_and_changes_nothing_of_the_node() {
    let mut cluster = Cluster::of(2, &["--request-timeout-ms", "1000"]);
    cluster.nodes[1].kill9();
    let mut client = RespClient::to(&cluster.nodes[0].address);
    assert!(ask(&mut client, "CONFIG SET maxmemory 2mb slowlog-max-len 7").starts_with('-'));
    assert_eq!(ask(&mut client, "CONFIG GET slowlog-max-len"), "*[$slowlog-max-len $128]");
}

/// A follower with a limit of its own once became the leader, and evicted 4,034 of 5,000 keys.
#[test]
fn a_new_leader_does_not_evict_by_settings_of_its_own() {
    let mut cluster = Cluster::of(3, &["--max-memory-bytes", "64mb"]);
    config_set(&cluster.nodes[2], "maxmemory 1mb maxmemory-policy allkeys-lru");
    config_set(&cluster.nodes[0], "maxmemory 32mb maxmemory-policy noeviction");
    fill(&cluster, 0..5000);
    let small = ["--max-memory-bytes", "1mb", "--max-memory-policy", "allkeys-lru"];
    restart_with(&mut cluster, 1, &small);
    for (leader, first) in [(2, 5000), (1, 5100)] {
        make_leader(&cluster, leader);
        fill(&cluster, first..first + 100);
        assert_eq!(keys(&cluster.nodes[leader]), format!(":{}", first + 100));
    }
    assert_settings(&cluster, 32 * MIB, "noeviction");
    cluster.nodes[1].wait_warning("the memory flags of node2 (1048576 bytes and allkeys-lru)");
}

#[test]
fn the_settings_survive_restarts_and_travel_in_snapshots() {
    let flags =
        ["--max-memory-bytes", "64mb", "--snapshot-log-bytes", "64kb", "--segment-bytes", "64kb"];
    let mut cluster = Cluster::one(&flags);
    config_set(&cluster.nodes[0], "maxmemory 32mb maxmemory-policy volatile-ttl");
    cluster.nodes[0].restart();
    assert_settings(&cluster, 32 * MIB, "volatile-ttl");
    let first_segment = cluster.nodes[0].data_dir.join("journal-0000000000000001");
    eventually("snapshots have replaced the entry", || {
        fill(&cluster, 0..200);
        if first_segment.exists() { Err("it is in the write-ahead log".to_owned()) } else { Ok(()) }
    });
    cluster.nodes[0].restart();
    assert_settings(&cluster, 32 * MIB, "volatile-ttl");
    let newcomer = cluster.add_joining();
    cluster.nodes[newcomer].start();
    cluster.wait_voter(newcomer);
    make_leader(&cluster, newcomer);
    assert_settings(&cluster, 32 * MIB, "volatile-ttl");
    cluster.assert_equal_state_hashes();
}

#[test]
fn flags_change_the_settings_once_all_nodes_have_them() {
    let mut cluster = Cluster::of(3, &["--max-memory-bytes", "64mb"]);
    config_set(&cluster.nodes[0], "maxmemory-policy allkeys-lfu");
    let flags = ["--max-memory-bytes", "16mb"];
    (0..2).for_each(|number| restart_with(&mut cluster, number, &flags));
    make_leader(&cluster, 0);
    cluster.nodes[0].wait_warning("the memory flags of node2");
    assert_settings(&cluster, 64 * MIB, "allkeys-lfu");
    restart_with(&mut cluster, 2, &flags);
    // The flag of the policy hasn't changed, so the CONFIG SET stays.
    wait_settings(&cluster, 16 * MIB, "allkeys-lfu");
    let warnings = cluster.statuses().into_iter().flat_map(|(_, status)| status.warnings);
    assert_eq!(warnings.filter(|warning| warning.contains("memory")).count(), 0);
}

#[test]
fn the_smallest_machine_limits_the_cluster_unless_that_holds_more() {
    let mut cluster = Cluster::of(3, &["--max-memory-bytes", "64mb"]);
    if !disk::is_permitted() {
        return;
    }
    config_set(&cluster.nodes[0], "maxmemory-policy allkeys-lru");
    fill(&cluster, 0..3000);
    cluster.nodes[2].kill9();
    cluster.nodes[2].show_memory(4 * MIB);
    cluster.nodes[2].start();
    cluster.nodes[cluster.wait_leader()].wait_warning("the machine of node3 is too small");
    cluster.nodes[2].wait_log("the machine of node3 is too small");
    make_leader(&cluster, 2);
    cluster.nodes[2].wait_warning("the machine of node3 is too small");
    fill(&cluster, 3000..3100);
    assert_eq!(keys(&cluster.nodes[2]), ":3100");
    assert_settings(&cluster, 64 * MIB, "allkeys-lru");

    make_leader(&cluster, 0);
    assert_eq!(ask(&mut RespClient::to(&cluster.nodes[0].address), "FLUSHALL"), "+OK");
    wait_settings(&cluster, 2 * MIB, "allkeys-lru");
    cluster.nodes[0].wait_warning("the machine of node3 limits the data set to 2097152 bytes");
    fill(&cluster, 0..3000);
    assert_ne!(keys(&cluster.nodes[0]), ":3000");

    let leave = Request::Leave { name: "node3".to_owned() };
    cluster.user().ask(async |client| client.call(leave).await).expect("the node is removed");
    cluster.nodes[2].wait_for_end();
    cluster.nodes.pop();
    wait_settings(&cluster, 64 * MIB, "allkeys-lru");
}

#[test]
fn a_newcomer_is_admitted_only_if_its_machine_can_hold_the_data() {
    let mut cluster = Cluster::one(&[]);
    if !disk::is_permitted() {
        return;
    }
    fill(&cluster, 0..3000);
    let newcomer = cluster.add_joining();
    cluster.nodes[newcomer].show_memory(4 * MIB);
    cluster.nodes[newcomer].start();
    cluster.nodes[newcomer].wait_log("the machine of node2 is too small: its limit is 2097152");
    assert_eq!(cluster.user().status().expect("a status").members.len(), 1);

    cluster.nodes[newcomer].kill9();
    cluster.nodes[newcomer].show_memory(8 * MIB);
    cluster.nodes[newcomer].start();
    cluster.wait_voter(newcomer);
    wait_settings(&cluster, 4 * MIB, "noeviction");
    assert_eq!(keys(&cluster.nodes[newcomer]), ":3000");
}

/// The member has given up its copy of the data by the time that it asks to join.
#[test]
fn a_member_whose_machine_is_too_small_can_be_rebuilt() {
    let mut cluster = Cluster::of(3, &[]);
    if !disk::is_permitted() {
        return;
    }
    fill(&cluster, 0..3000);
    cluster.nodes[2].kill9();
    cluster.nodes[2].show_memory(4 * MIB);
    cluster.rebuild(2);
    assert_eq!(keys(&cluster.nodes[2]), ":3000");
}

/// The last key lies behind all others, so the allocator returns nothing by itself.
#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn a_node_above_a_gigabyte_returns_its_memory_after_flushall() {
    let cluster = Cluster::one(&["--max-memory-bytes=2gb", "--request-timeout-ms=30000"]);
    let node = &cluster.nodes[0];
    let client = &mut RespClient::to(&node.address);
    // These values take little room in the log.
    for key in 0..1200 {
        assert_eq!(ask(client, &format!("SETRANGE {key} 999999 x")), ":1000000");
    }
    for line in ["SELECT 1", "SETRANGE last 99999 x", "SELECT 0"] {
        ask(client, line);
    }
    assert!(node.own_resident_bytes() > 1100 * MIB);
    assert_eq!([ask(client, "FLUSHDB"), ask(client, "MEMORY PURGE")], ["+OK"; 2]);
    eventually("the node returns its memory", || match node.own_resident_bytes() / MIB {
        ..200 => Ok(()),
        mib => Err(format!("{mib} MiB")),
    });
}

/// The hashes grow in turns, so those that remain have rows on nearly every page.
#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn a_node_returns_the_memory_between_the_rows_of_remaining_collections() {
    let cluster = Cluster::one(&["--max-memory-bytes=1gb", "--request-timeout-ms=30000"]);
    let node = &cluster.nodes[0];
    let client = &mut RespClient::to(&node.address);
    let add_field = "local value = string.rep('x', 1500) \
        for key = 1, 1000 do redis.call('HSET', key, ARGV[1], value) end return 1";
    for field in 0..80 {
        assert_eq!(client.ask(&["EVAL", add_field, "0", &field.to_string()]).text(), ":1");
    }
    let full_mib = node.own_resident_bytes() / MIB;

    // These hashes hold 86 MiB.
    let deleted = (1..=1000).filter(|key| key % 4 != 0);
    let names: String = deleted.map(|key| format!(" {key}")).collect();
    assert_eq!(ask(client, &format!("DEL{names}")), ":750");
    eventually("the node returns its memory", || match node.own_resident_bytes() / MIB {
        mib if mib + 60 < full_mib => Ok(()),
        mib => Err(format!("{mib} of {full_mib} MiB")),
    });
}

/// Sets of numbers weigh nine times their memory, and their snapshots would outgrow this volume.
#[test]
fn a_cache_of_packed_sets_takes_writes_on_the_smallest_volume_for_its_memory_limit() {
    if !disk::is_permitted() {
        return;
    }
    let flags =
        ["--max-memory-bytes=8mb", "--max-memory-policy=allkeys-lru", "--segment-bytes=256kb"];
    // That is three times the limit, and 16 segments.
    let cluster = Cluster::on_disks(&[Some("28m")], &flags);
    let client = &mut RespClient::to(&cluster.nodes[0].address);
    let rng = &mut <rand::rngs::SmallRng as rand::SeedableRng>::seed_from_u64(1);
    for number in 0..6000 {
        let members = rand::seq::index::sample(rng, 30_000, 500).into_iter();
        let members = String::from_iter(members.map(|member| format!(" {member}")));
        assert_eq!(ask(client, &format!("SADD set{number}{members}")), ":500", "{number}");
    }

    eventually("a notice names the volume", || {
        let status = cluster.nodes[0].http_get("/status");
        if status.contains("the volume of node1 limits") { Ok(()) } else { Err(status) }
    });
    assert!(ask(client, "DBSIZE")[1..].parse::<u64>().unwrap() > 800);
}
