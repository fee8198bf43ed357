//! Tests how the scripts in `tools` choose the flags of a node. `.ci/run` tests that they start
//! and stop whole clusters.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

/// Runs lines of bash with the functions of `tools/nodes.sh`.
fn bash(nodes: &str, data: &Path, lines: &str) -> Output {
    let mut command = Command::new("bash");
    command.current_dir(env!("CARGO_MANIFEST_DIR")).env("NODES", nodes).env("DATA", data);
    command.env("HOST", "127.0.0.1").env("PORT_BASE", "3001").env("PEER_BASE", "4001");
    command.env("CACHED", "cached").env("CACHECLI", "cachecli").env_remove("SHARDS");
    let lines = format!("set -euo pipefail; source tools/nodes.sh; {lines}");
    command.args(["-c", &lines]).output().unwrap()
}

/// Returns the flags that a node is started with.
fn flags(node: usize, nodes: &str, data: &Path) -> String {
    let output = bash(nodes, data, &format!("flags_of {node}; echo \"${{flags[*]}}\""));
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Without `--join`, a first node that lost its data would create a second, empty cluster.
#[test]
fn the_first_node_joins_if_only_its_own_data_is_gone() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("my data");
    let first = |nodes| flags(1, nodes, &data);
    let member = |number: usize| {
        let dir = data.join(format!("node{number}"));
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("journal-0000000000000001"), "").unwrap();
    };
    assert!(!first("3").contains("--join"), "the very first start");
    // node2 was started before node1 and waits for a cluster that it can join.
    fs::create_dir_all(data.join("node2")).unwrap();
    fs::write(data.join("node2/identity"), "").unwrap();
    assert!(!first("3").contains("--join"), "one node has to create the cluster");
    member(2);
    assert!(first("3").ends_with("--join 127.0.0.1:3002,127.0.0.1:3003\n"));
    // node1 has started to join, but isn't a member yet.
    fs::create_dir_all(data.join("node1")).unwrap();
    fs::write(data.join("node1/identity"), "").unwrap();
    assert!(first("3").contains("--join"));
    assert!(!first("1").contains("--join"), "a single node has no other to join");
    member(1);
    assert!(!first("3").contains("--join"), "node1 is a member again");
    assert!(flags(2, "3", &data).ends_with("--join 127.0.0.1:3001,127.0.0.1:3003\n"));
}

#[test]
fn nodes_that_start_together_get_the_same_list() {
    let script =
        "TOGETHER=1; for n in $(seq $NODES); do flags_of $n; echo ${flags[${#flags[@]} - 1]}; done";
    let last_flags = |nodes| String::from_utf8(bash(nodes, Path::new("d"), script).stdout).unwrap();
    assert_eq!(last_flags("2"), "127.0.0.1:3001,127.0.0.1:3002\n".repeat(2));
    assert_eq!(last_flags("1"), "d/node1\n", "a list of one node bootstraps no cluster");
}

#[test]
fn each_shard_is_a_cluster_of_its_own() {
    let script = "SHARDS=2; for n in 1 3 4; do flags_of $n; echo ${flags[@]:8}; done";
    let expected = "--listen-cluster 127.0.0.1:4005\n\
                    --listen-cluster 127.0.0.1:4007 --shard b\n\
                    --listen-cluster 127.0.0.1:4008 --shard b --join 127.0.0.1:3003\n";
    assert_eq!(String::from_utf8(bash("2", Path::new("d"), script).stdout).unwrap(), expected);
}

#[test]
fn the_number_of_nodes_is_checked() {
    for wrong in ["0", "-1", "three", "1 2"] {
        let output = bash(wrong, Path::new("data"), "echo started");
        assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.starts_with(&format!("NODES={wrong}: ")), "{stderr}");
    }
}

/// `make cluster` prints how to start a node again. With other ports or nodes, the command only
/// works if it repeats them.
#[test]
fn hints_repeat_the_variables_of_make() {
    let mut make = Command::new("make");
    make.current_dir(env!("CARGO_MANIFEST_DIR"));
    // Otherwise this `make` would use the variables of the `make check` that runs the test.
    make.env_remove("MAKEFLAGS").env_remove("MAKELEVEL");
    make.args(["--no-print-directory", "--dry-run", "node5", "NODES=5", "PORT_BASE=5001"]);
    let output = make.output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let line = stdout.lines().last().unwrap();
    let (_, said) = line.split_once("OVERRIDES='").unwrap();
    let (said, script) = said.split_once("' ").unwrap();
    let mut said: Vec<_> = said.split(' ').collect();
    said.sort_unstable();
    assert_eq!((said, script), (vec!["NODES=5", "PORT_BASE=5001"], "bash tools/node.sh 5"));
}
