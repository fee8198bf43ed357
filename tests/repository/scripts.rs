//! Tests how the Makefile and the scripts in `tools` choose builds, flags and suites. `.ci/run` tests
//! that they start and stop whole clusters.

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
    let stdout = planned(Path::new("target"), "node5 NODES=5 PORT_BASE=5001");
    let line = stdout.lines().last().unwrap();
    let (_, said) = line.split_once("OVERRIDES='").unwrap();
    let (said, script) = said.split_once("' ").unwrap();
    let mut said: Vec<_> = said.split(' ').collect();
    said.sort_unstable();
    assert_eq!((said, script), (vec!["NODES=5", "PORT_BASE=5001"], "bash tools/node.sh 5"));
}

/// Returns the commands that `make` would run with this folder for its builds.
fn planned(target: &Path, args: &str) -> String {
    let mut make = Command::new("make");
    make.current_dir(env!("CARGO_MANIFEST_DIR")).env("CARGO_TARGET_DIR", target);
    // Otherwise this `make` would use the variables of the `make check` that runs the test.
    make.env_remove("MAKEFLAGS").env_remove("MAKELEVEL");
    let output =
        make.args(["--no-print-directory", "--dry-run"]).args(args.split(' ')).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn nodes_run_an_optimized_build_unless_another_is_named() {
    for (args, profile, folder) in [
        ("cluster", "optimized", "optimized"),
        ("run", "optimized", "optimized"),
        ("runfollower2", "optimized", "optimized"),
        ("node3", "optimized", "optimized"),
        ("demo cluster", "optimized", "optimized"),
        ("demo", "dev", "debug"),
        ("cluster PROFILE=test", "test", "debug"),
        ("node3 PROFILE=release", "release", "release"),
    ] {
        let commands = planned(Path::new("built"), args);
        assert!(commands.contains(&format!("--profile {profile} ")), "{args}: {commands}");
        assert!(commands.contains(&format!("'built/{folder}/cached'")), "{args}: {commands}");
    }
}

#[test]
fn the_packaged_build_is_packed_and_measured_unless_another_is_named() {
    for (args, folder) in [
        ("dist", "built/packaged"),
        ("dist PROFILE=test", "built/debug"),
        ("bench", "built/packaged"),
        ("bench PROFILE=release", "built/release"),
        ("bench PROGRAMS=ready", "ready"),
        ("soak", "built/release"),
        ("soak PROFILE=packaged", "built/packaged"),
        ("soak PROGRAMS=ready", "ready"),
    ] {
        let commands = planned(Path::new("built"), args);
        let uses = [format!("build.sh '{folder}'"), format!("CACHED='{folder}/cached'")];
        assert!(uses.iter().any(|text| commands.contains(text)), "{args}: {commands}");

        let is_packaged = folder == "built/packaged";
        assert_eq!(commands.contains("pgo.sh"), is_packaged, "{args}: {commands}");
        assert_eq!(commands.contains("--bins"), !is_packaged && folder != "ready", "{args}");
    }
}

#[test]
fn runset_and_runget_build_only_if_there_is_no_cachecli() {
    let temp = tempfile::tempdir().unwrap();
    let target = temp.path().join("my target");
    assert!(planned(&target, "runset").contains("cargo build"));

    fs::create_dir_all(target.join("optimized")).unwrap();
    fs::write(target.join("optimized/cachecli"), "").unwrap();
    let commands = planned(&target, "runset runget");
    assert!(!commands.contains("cargo build"), "{commands}");
    assert_eq!(commands.matches("my target/optimized/cachecli'").count(), 2, "{commands}");
    assert!(planned(&target, "runget PROFILE=release").contains("release/cachecli'"));
}

#[test]
fn the_summary_counts_a_skipped_test_once_and_a_failure_stops_no_suite() {
    let temp = tempfile::tempdir().unwrap();
    let cargo = "echo \"$SEEDS $*\"; test $# != 3 && exit
        printf 'skipped: a::b: no mkfs.%s\\n' xfs btrfs >&2
        echo 'test result: FAILED. 5 passed; 1 failed; 0 ignored'; exit 101";
    fs::write(temp.path().join("cargo"), cargo).unwrap();

    let mut script = Command::new("bash");
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/test.sh")).args(["first", "second"]);
    script.env("CARGO", format!("bash {}/cargo", temp.path().display())).env_remove("SEEDS");
    let output = script.output().unwrap();

    let said = String::from_utf8(output.stdout).unwrap();
    assert!(said.ends_with("\n4 passed, 1 failed, 1 skipped\n"), "{said}");
    assert!(said.contains("--test end_to_end") && said.contains("\n100 test"), "{said}");
    assert_eq!(output.status.code(), Some(1));
}
