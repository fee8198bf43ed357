//! Tests how the Makefile and the scripts in `tools` choose builds, flags and suites. `.ci/run` tests
//! that they start and stop whole clusters.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use crate::docs::{read, root};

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
    String::from_utf8(make(target, &format!("--dry-run {args}")).stdout).unwrap()
}

fn make(target: &Path, args: &str) -> Output {
    let mut make = Command::new("make");
    make.current_dir(env!("CARGO_MANIFEST_DIR")).env("CARGO_TARGET_DIR", target);
    // Otherwise this `make` would use the variables of the `make check` that runs the test.
    make.env_remove("MAKEFLAGS").env_remove("MAKELEVEL");
    make.arg("--no-print-directory").args(args.split(' ')).output().unwrap()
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
        ("dist PROFILE=release", "built/lto"),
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
    let cargo = "echo \"$*\"; test $# != 3 && exit
        printf 'skipped: a::b: no mkfs.%s\\n' xfs btrfs >&2
        echo 'test result: FAILED. 5 passed; 1 failed; 0 ignored'; exit 101";
    let output = with_stand_in("test.sh", "first second", cargo);

    let said = String::from_utf8(output.stdout).unwrap();
    assert!(said.ends_with("\n4 passed, 1 failed, 1 skipped\n"), "{said}");
    assert!(said.contains("--profile sim --lib --bin cachecli --test *"), "{said}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn the_help_has_headings_and_fits_into_100_columns() {
    let help = String::from_utf8(make(Path::new("built"), "help").stdout).unwrap();
    assert!(help.starts_with("To try it\n  make demo "), "{help}");
    assert!(help.contains("\n  make nodeN ") && help.contains("QUICK=1"), "{help}");
    for line in help.lines() {
        assert!(line.chars().count() <= 100, "{line}");
    }
}

#[test]
fn the_upgrade_tests_run_beside_the_last_release_alone() {
    let table = read("tools/releases.txt");
    let (version, commit) = table.lines().last().unwrap().split_once(' ').unwrap();
    let tests = read("tests/end_to_end/upgrades/mod.rs");
    assert!(tests.contains(&format!("const RELEASE: &str = \"{version}.0\";")), "{version}");

    for args in ["upgrades", "upgrades RELEASE=0.5"] {
        let commands = planned(Path::new("/built"), args);
        assert!(commands.contains(&format!("{commit} '/built/released/{version}'")), "{commands}");
        assert!(commands.contains("--test end_to_end upgrades:: "), "{commands}");
    }
}

#[test]
fn the_benchmark_takes_any_release_or_commit() {
    let table = read("tools/releases.txt");
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    let releases = Vec::from_iter(rows.map(|row| row.split_once(' ').unwrap()));
    assert!(releases.len() >= 8, "{releases:?}");

    for (version, commit) in &releases {
        let commands = planned(Path::new("built"), &format!("bench-release RELEASE={version}"));
        assert!(commands.contains(&format!("git archive {commit}")), "{commands}");
    }
    let (_, newest) = releases.last().unwrap();
    assert!(planned(Path::new("built"), "bench-release").contains(newest));

    let commands = planned(Path::new("built"), "bench-release RELEASE=1234abcd");
    assert!(commands.contains("git archive 1234abcd"), "{commands}");
}

/// Runs a script in `tools`, with these lines of bash in place of cargo.
fn with_stand_in(script: &str, args: &str, lines: &str) -> Output {
    let temp = tempfile::tempdir().unwrap();
    let stand_in = temp.path().join("stand-in");
    fs::write(&stand_in, lines).unwrap();

    let mut command = Command::new("bash");
    command.arg(root().join("tools").join(script)).args(args.split(' '));
    command.env("CARGO", format!("bash {}", stand_in.display()));
    command.env("CARGO_TARGET_DIR", temp.path()).env("SEED", "7").output().unwrap()
}

#[test]
fn a_filter_that_matches_no_test_is_a_failure() {
    let (some, none) = ("echo 'test result: ok. 10 passed'", "echo 'test result: ok. 0 passed'");
    let passes = |cargo: &str| with_stand_in("test-some.sh", "name", cargo).status.success();

    assert!(passes(some));
    for cargo in [none, "true", &format!("{some}; {none}"), &format!("{some}; exit 101")] {
        assert!(!passes(cargo), "{cargo}");
    }
}

#[test]
fn a_step_of_verify_ends_at_its_first_failure_and_the_next_step_runs() {
    let cargo = r#"echo "CI=$CI $*"; [[ $* != *protocols* ]] && echo 'test result: ok. 1 passed'"#;
    let output = with_stand_in("verify.sh", "cases longest", cargo);

    let said = String::from_utf8(output.stdout).unwrap();
    assert!(said.contains("CI=true") && !said.contains("chaos"), "{said}");
    assert!(said.contains(" s  FAILED\nlongest ") && said.contains(" s  passed\n"), "{said}");
    assert!(said.contains("make verify ONLY='cases' SEED="), "{said}");
    assert_eq!(output.status.code(), Some(1));

    // The simulator would take SEED for the only one to run.
    let seeds = r#"echo "[$SEED] from $FIRST"; echo 'test result: ok. 1 passed'"#;
    let said = String::from_utf8(with_stand_in("verify.sh", "seeds", seeds).stdout).unwrap();
    assert!(said.contains("\n[] from 7\n") && said.ends_with("passed\n"), "{said}");

    let output = with_stand_in("verify.sh", "longest typo", cargo);
    assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0));
}

/// Returns what `tools/cores.sh` says on a host with 64 cores that has these files.
fn cores_with(files: &[(&str, &str)]) -> String {
    let temp = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = temp.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    let mut bash = Command::new("bash");
    bash.args(["-c", r#"nproc() { echo 64; }; source tools/cores.sh "$0""#]).arg(temp.path());
    String::from_utf8(bash.current_dir(root()).output().unwrap().stdout).unwrap()
}

#[test]
fn the_quota_of_a_container_limits_the_number_of_cores() {
    let in_pod = ("proc/self/cgroup", "0::/pod/tests");
    let unlimited = ("sys/fs/cgroup/pod/tests/cpu.max", "max 100000");
    assert_eq!(cores_with(&[]), "64\n");
    assert_eq!(cores_with(&[in_pod, unlimited]), "64\n");
    assert_eq!(
        cores_with(&[in_pod, unlimited, ("sys/fs/cgroup/pod/cpu.max", "150000 100000")]),
        "2\n"
    );
    assert_eq!(
        cores_with(&[("proc/self/cgroup", "0::/"), ("sys/fs/cgroup/cpu.max", "2 1")]),
        "2\n"
    );

    // In version 1, a container has its own group at the top, but sees the name on the host.
    let version_1 = |quota| {
        cores_with(&[
            ("proc/self/cgroup", "5:memory:/docker/a\n4:cpu,cpuacct:/docker/a"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", quota),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000"),
        ])
    };
    assert_eq!([version_1("200000"), version_1("-1")], ["2\n", "64\n"]);
}
