//! What depends on the profile of a build: the warning of a slow one, and the end after a panic.

// Only a debug build is slow, and only it plants panics.
#![cfg(debug_assertions)]

use std::os::unix::process::ExitStatusExt;

use rustix::process::{Resource, Rlimit, setrlimit};

use crate::support::processes::{Cluster, Node, cachecli_command, run};
use crate::support::resp_client::{RespClient, command};

const PLANTED: &str = "RAFTCACHE_PLANTED_PANIC";

#[test]
fn a_debug_build_says_so_at_its_start_and_in_a_benchmark() {
    let cluster = Cluster::one(&[]);
    cluster.nodes[0].wait_log("this is a debug build");
    assert!(run("cached", &["--version"], 0).contains("debug build"));

    let address = &cluster.nodes[0].address;
    let said = run("cachecli", &["--addr", address, "bench", "--keys=10", "--duration=200ms"], 0);
    assert!(said.contains(&format!("the node at {address} is a debug build")), "{said}");
    assert!(said.contains("this tool is a debug build"), "{said}");
}

/// Keeps the children of this process from leaving core dumps in the source tree.
fn forbid_core_dumps() {
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
}

fn start_with_panic(name: &str) -> Cluster {
    forbid_core_dumps();
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    cluster.nodes[0].start_with_variables(&[(PLANTED, name)]);
    cluster
}

fn assert_aborts(node: &mut Node, message: &str) {
    assert_eq!(node.wait_for_end().signal(), Some(libc::SIGABRT));
    assert!(node.log().contains(message));
    assert_eq!(node.log().matches("panicked at").count(), 1, "the first panic has ended it");
}

#[test]
fn a_panic_in_a_task_aborts_the_node() {
    assert_aborts(&mut start_with_panic("task").nodes[0], "a panic in this task");
}

#[test]
fn a_panic_in_a_task_aborts_cachecli() {
    forbid_core_dumps();
    let cluster = Cluster::one(&[]);
    let mut cachecli = cachecli_command();
    cachecli.env(PLANTED, "task").args(["--addr", &cluster.nodes[0].address, "status"]);
    assert_eq!(cachecli.output().unwrap().status.signal(), Some(libc::SIGABRT));
}

#[test]
fn a_panic_in_the_command_of_a_script_aborts_the_node_and_the_script_has_no_effect() {
    let mut cluster = start_with_panic("INCR");
    cluster.wait_serving(0);

    let script = "redis.call('SET', 'k', 1) pcall(redis.call, 'INCR', 'k') return 'caught'";
    let mut client = RespClient::to(&cluster.nodes[0].address);
    client.send(&command(&["EVAL".into(), script.into(), "0".into()]));
    assert!(client.is_closed());
    assert_aborts(&mut cluster.nodes[0], "a panic in this command");

    cluster.nodes[0].start();
    cluster.wait_serving(0);
    assert_eq!(cluster.user().get("k"), Ok(None));
}
