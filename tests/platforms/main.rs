//! Tests with real processes of all that depends on the operating system or on the processor. They
//! need no shell, so they also run on Windows.
//!
//! `make platforms` runs them on Linux, with `TESTED_PROGRAMS` set to binaries for Windows under
//! Wine, or for arm64 under qemu.

mod same_state;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/mod.rs"]
mod support;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/templates.rs"]
mod templates;

use std::fs;
use std::path::Path;

use raftcache::client::Client;
use raftcache::request::Consistency::Linearizable;
use support::processes::churn::{SMALL_FILES, noise};
use support::processes::load::Load;
use support::processes::{CACHED, Cluster, Node, eventually, run, send_signal, tested};
use support::resp_client::RespClient;

fn path_in(cluster: &Cluster, name: &str) -> String {
    cluster.dir.path().join(name).display().to_string()
}

#[test]
fn two_processes_share_neither_a_directory_nor_a_port() {
    let cluster = Cluster::one(&[]);
    let (node, any_port) = (&cluster.nodes[0], "127.0.0.1:0");
    let second = |listen: &str, dir: &str| {
        let args = ["--id", "node1", "--listen", listen, "--peer-listen", any_port];
        run("cached", &[&args[..], &["--data-dir", &path_in(&cluster, dir)]].concat(), 1)
    };
    assert!(second(any_port, "node1").contains("in use by another process"));
    assert!(second(&node.address, "other").contains("another process uses this port"));
    cluster.wait_serving(0);
}

/// Sends what Ctrl-C in the node's terminal would.
fn interrupt(node: &Node) {
    if std::env::var_os("UNDER_WINE").is_none() {
        return node.signal_to_end();
    }
    // Wine turns SIGINT into Ctrl-C. A console sends that to the node and to its parent, which are
    // the two processes that name this data directory.
    let dir = format!("\0{}\0", node.data_dir.display());
    let processes = fs::read_dir("/proc").unwrap().flatten().filter(|process| {
        fs::read_to_string(process.path().join("cmdline")).is_ok_and(|line| line.contains(&dir))
    });
    let ids = Vec::from_iter(processes.map(|process| process.file_name()));
    assert_eq!(ids.len(), 2, "{ids:?}");
    for id in ids {
        send_signal(id.to_str().unwrap().parse().unwrap(), "-INT");
    }
}

#[test]
fn a_leader_that_is_asked_to_stop_hands_over() {
    let mut cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    interrupt(&cluster.nodes[leader]);
    assert!(cluster.nodes[leader].wait_for_end().success());
    let log = cluster.nodes[leader].log();
    assert!(log.split_once(": stopping").unwrap().1.contains("no longer leads"), "{log}");
    assert_ne!(cluster.wait_leader(), leader);
}

/// A node that is rebuilt while it runs sets its open files aside, and then needs a new process.
#[test]
fn a_node_starts_over() {
    let mut cluster = Cluster::of(3, &[]);
    cluster.user().set("key", "value").unwrap();
    cluster.nodes[2].kill9();
    cluster.rebuild(2);
    assert!(cluster.nodes[2].has_ended().is_none(), "the process that was started still runs");
    cluster.assert_equal_state_hashes();
}

#[test]
fn scripts_have_the_same_numbers_and_errors_everywhere() {
    let cluster = Cluster::one(&[]);
    let mut client = RespClient::to(&cluster.nodes[0].address);
    for (expression, expected) in [
        ("string.format('%d %x', 2^40, 2^40)", "1099511627776 10000000000"),
        // C leaves it to the processor how a number out of range becomes an integer.
        ("string.format('%x %u', bit.bnot(0), -2)", "ffffffffffffffff 18446744073709551614"),
        ("string.format('%d %d', 2^63, 0/0)", "-9223372036854775808 -9223372036854775808"),
        ("tonumber('10000000000', 16) .. ' ' .. 0x10000000000", "1099511627776 1099511627776"),
        ("1e100 .. ' ' .. 1e-5 .. ' ' .. 1/0 .. ' ' .. 0.1", "1e+100 1e-05 inf 0.1"),
        ("cjson.encode(cjson.decode('[1e20,1700000000000]'))", "[1e+20,1700000000000]"),
        ("tostring({}):sub(1, 15)", "table: 0x000000"),
        // An error unwinds the script's own stack with `longjmp`, here after a pause for a command.
        ("select(2, pcall(function() redis.call('SET', 'k', 1) error('caught', 0) end))", "caught"),
        ("select(2, pcall(redis.call, 'LPOP', 'k')):sub(1, 9)", "WRONGTYPE"),
        // The deepest recursion of C functions has to fit on that stack.
        ("(function() local function f() pcall(f) end f() return 'deep' end)()", "deep"),
    ] {
        let reply = client.ask(&["EVAL", &format!("return {expression}"), "0"]);
        assert_eq!(reply.text(), format!("${expected}"), "{expression}");
    }

    // An error that no `pcall` catches crosses the frames of Rust on its way out.
    let reply = client.ask(&["EVAL", "return redis.call('LPOP', 'k')", "0"]).text();
    assert!(reply.starts_with("-WRONGTYPE"), "{reply}");
}

/// On Windows, a socket that wasn't read until it was empty is never reported again.
#[test]
fn requests_of_all_sizes_are_served_with_and_without_tls() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let address = cluster.nodes[0].address.clone();
    let host = address.split(':').next().unwrap();
    run("cachecli", &["cert", &format!("node1={host}"), "--dir", &path_in(&cluster, "certs")], 0);
    let [ca, certificate, key] =
        ["ca.crt", "node1.crt", "node1.key"].map(|it| path_in(&cluster, &format!("certs/{it}")));
    let flags = ["--tls-ca", &ca, "--tls-cert", &certificate, "--tls-key", &key];
    cluster.nodes[0].flags = flags.map(str::to_owned).to_vec();
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    let mut user = cluster.user();
    for bytes in [1, 4096, 16_384, 65_536, 5 << 20, 1] {
        user.set("key", noise(bytes, 1)).unwrap();
        assert!(user.get("key").unwrap().unwrap() == noise(bytes, 1), "{bytes} bytes");
    }
    for tls in [&[][..], &["--tls-ca", &ca]] {
        let bench = ["--addr", &address, "bench", "--keys", "500", "--duration", "200ms"];
        assert!(run("cachecli", &[tls, &bench].concat(), 0).contains("GET "));
    }
}

#[test]
fn a_backup_replaces_the_last_one_and_is_restored() {
    let mut cluster = Cluster::one(&[]);
    let (file, address) = (path_in(&cluster, "all.backup"), cluster.nodes[0].address.clone());
    for value in ["old", "new"] {
        run("cachecli", &["--addr", &address, "set", "key", value], 0);
        run("cachecli", &["--addr", &address, "backup", &file], 0);
    }
    cluster.nodes[0].kill9();
    run("cached", &["restore", &file, "--data-dir", &path_in(&cluster, "restored")], 0);
    cluster.nodes[0].data_dir = cluster.dir.path().join("restored");
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    assert_eq!(cluster.user().get("key").unwrap().unwrap(), "new");
}

/// Starts three nodes. The second runs the binary of this machine, and the others the tested one.
fn mixed_cluster(flags: &[&str]) -> Cluster {
    let binaries = [tested("cached"), CACHED.into()];
    assert_ne!(binaries[0], binaries[1], "set TESTED_PROGRAMS");
    let mut cluster = Cluster::one(flags);
    for number in 1..3 {
        cluster.add_joining();
        cluster.nodes[number].program = binaries[number % 2].clone();
        cluster.nodes[number].start();
        cluster.wait_voter(number);
    }
    cluster
}

/// Transfers the leadership to a node, and waits until all nodes follow it.
fn make_leader(cluster: &Cluster, number: usize) {
    let name = &cluster.nodes[number].name;
    eventually("the node leads", || {
        let transfer = async |client: &mut _| Client::transfer(client, Some(name.clone())).await;
        let result = cluster.user().ask(transfer);
        if cluster.wait_leader() == number { Ok(()) } else { Err(format!("{result:?}")) }
    });
}

/// Kills a node of a mixed cluster, and starts the other platform's binary on its data directory.
fn swap_platform(node: &mut Node) {
    let is_native = node.program == Path::new(CACHED);
    node.program = if is_native { tested("cached") } else { CACHED.into() };
    node.restart();
}

#[test]
#[ignore = "it needs the binaries of a second platform; `make platforms` runs it"]
fn two_systems_form_one_cluster_and_open_each_others_directories() {
    let mut cluster = mixed_cluster(&SMALL_FILES);
    let load = Load::start(&cluster, "key", 2);
    // Each node leads once, and then goes on under the other system.
    for number in 0..3 {
        make_leader(&cluster, number);
        cluster.outrun_absent_nodes();
        swap_platform(&mut cluster.nodes[number]);
        cluster.wait_caught_up();
        assert_eq!(cluster.nodes[number].count_set_aside(), 0, "the node has kept its data");
    }
    load.wait_for(50);
    load.stop().verify(&mut cluster.user(), Linearizable);
    cluster.assert_equal_state_hashes();
}
