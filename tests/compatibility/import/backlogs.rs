//! Backlogs whose commands exceed a limit together, although each of them fits.

use std::path::Path;

use raftcache::util::format::Format;

use super::{Import, import, server, url, wait_for};
use crate::differential::values::{exact, pipeline};
use crate::differential::{REDIS_8, Redis, ask};
use crate::export::{numbered, run};
use crate::support::processes::{CACHED, Cluster, cachecli_command};
use crate::support::resp_client::RespClient;

/// An unoptimised node needs seconds for the largest steps.
const PATIENT: &str = "--request-timeout-ms=60000";

/// With two shards, the keys with these tags are in different ones.
const TAGS: [&str; 2] = ["{a}", "{b}"];

/// Starts shards of one node each.
fn shards(binary: &Path, count: usize) -> Cluster {
    let mut cluster = Cluster::empty(&[PATIENT]);
    for number in 0..count {
        cluster.add();
        cluster.nodes[number].program = binary.to_owned();
        if number == 0 {
            cluster.nodes[0].start();
            cluster.wait_serving(0);
            continue;
        }
        cluster.nodes[number].flags.push(format!("--shard=s{number}"));
        cluster.nodes[number].start();
        cluster.nodes[number].wait_warning("shards add");
        let mut add = cachecli_command();
        add.args(["--addr", &cluster.nodes[0].address, "shards", "add", "--yes"]);
        let output = add.arg(&cluster.nodes[number].address).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    cluster
}

/// Follows a source, and lets these commands pile up while the tool is suspended.
fn follow_backlog(cluster: &Cluster, source: &Redis, lines: &[String]) -> Import {
    let words = [&url(source), "--follow", "--read-only", "--timeout-ms=60000"];
    let running = import(&cluster.nodes[0].address, &words).after("can be switched");
    running.signal("-STOP");
    let commands = Vec::from_iter(lines.iter().map(|line| exact(line)));
    pipeline(&mut RespClient::to(&source.address), &commands);
    running.signal("-CONT");
    running
}

/// Checks that a backlog arrives, each command once and in order. The source gets the commands
/// `before` for each tag, which `#` stands for, and then the `costly` ones.
fn assert_backlog_arrives(cluster: &Cluster, before: &[String], costly: &[String], read: &str) {
    let Some((source, mut client)) = server(REDIS_8, &[]) else { return };
    let mut lines = Vec::new();
    for tag in TAGS {
        before.iter().for_each(|line| run(&mut client, &line.replace('#', tag)));
        for (number, line) in costly.iter().enumerate() {
            // Both shards have a part in each step, but it is too much for only one of them.
            lines.push(line.replace('#', tag));
            lines.extend(TAGS.map(|tag| format!("RPUSH {tag}log {number}")));
        }
    }
    let running = follow_backlog(cluster, &source, &lines);
    running.signal("-INT");
    running.ends(0, &[]);
    let ours = &mut RespClient::to(&cluster.nodes[0].address);
    for line in
        TAGS.iter().flat_map(|tag| [read, "LRANGE #log 0 -1"].map(|it| it.replace('#', tag)))
    {
        assert_eq!(ask(ours, &line).text(), ask(&mut client, &line).text(), "{line}");
    }
    run(ours, "FLUSHALL");
}

/// These copies change 80 MiB of strings.
fn assert_copies_arrive(cluster: &Cluster) {
    let before = [format!("SETRANGE #text {} x", 4 << 20)];
    let copies = vec!["COPY #text #copy REPLACE".to_owned(); 20];
    assert_backlog_arrives(cluster, &before, &copies, "STRLEN #copy");
}

/// These pops return 80 MB.
fn assert_pops_arrive(cluster: &Cluster) {
    let before = [format!("RPUSH #jobs {}", "x".repeat(1_000_000))];
    let pops = vec!["RPOPLPUSH #jobs #jobs".to_owned(); 80];
    assert_backlog_arrives(cluster, &before, &pops, "LLEN #jobs");
}

/// The 200 of these searches that fit into one step count as more than 8,000,000 visited elements.
fn assert_removals_arrive(cluster: &Cluster) {
    let job = |number: usize| format!("{number:x<1000}");
    let mut before = vec![format!("RPUSH #jobs {}", numbered(1000, |_| job(0))); 42];
    before.push(format!("RPUSH #jobs {}", numbered(220, |number| job(number + 1))));
    let removals = Vec::from_iter((1..=220).map(|number| format!("LREM #jobs 1 {}", job(number))));
    assert_backlog_arrives(cluster, &before, &removals, "LLEN #jobs");
}

#[test]
fn a_refused_step_is_split_also_if_another_shard_has_stored_it() {
    for count in [1, 2] {
        assert_copies_arrive(&shards(Path::new(CACHED), count));
    }
}

#[test]
fn a_backlog_of_pops_arrives_in_two_shards() {
    assert_pops_arrive(&shards(Path::new(CACHED), 2));
}

#[test]
fn before_format_5_no_step_can_exceed_a_limit_by_what_it_merges() {
    let cluster = Cluster::in_format(Format::V4, 1, &[PATIENT]);
    assert_pops_arrive(&cluster);

    // Removals that reach the limit would take an unoptimised node minutes, so this counts the steps.
    let Some((source, mut client)) = server(REDIS_8, &[]) else { return };
    run(&mut client, &format!("RPUSH jobs {}", numbered(101, |number| number.to_string())));
    let removals = Vec::from_iter((0..100).map(|number| format!("LREM jobs 1 {number}")));
    let _running = follow_backlog(&cluster, &source, &removals);
    let ours = &mut RespClient::to(&cluster.nodes[0].address);
    wait_for(ours, "LRANGE jobs 0 -1", "*[$100]");
    let state = ask(ours, "IMPORT STATE").text();
    let steps: u64 = state.split(' ').nth(3).unwrap().parse().unwrap();
    assert!(steps >= 100, "{state}");
}

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn backlogs_arrive_at_leaders_of_version_0_4() {
    let released = std::env::var_os("RELEASED").expect("`make upgrades` sets RELEASED");
    for count in [1, 2] {
        let cluster = shards(&Path::new(&released).join("cached"), count);
        assert_copies_arrive(&cluster);
        assert_pops_arrive(&cluster);
        assert_removals_arrive(&cluster);
    }
}

#[test]
fn a_transaction_of_the_source_is_never_split() {
    let Some((source, mut client)) = server(REDIS_8, &[]) else { return };
    let cluster = shards(Path::new(CACHED), 1);
    run(&mut client, &format!("SETRANGE text {} x", 4 << 20));
    let mut lines = vec!["INCR before", "MULTI", "INCR within"];
    lines.extend(["COPY text copy REPLACE"; 20]);
    lines.extend(["EXEC", "INCR after"]);
    let running =
        follow_backlog(&cluster, &source, &Vec::from_iter(lines.into_iter().map(String::from)));
    running.signal("-INT");
    running.ends(4, &[]);
    let ours = &mut RespClient::to(&cluster.nodes[0].address);
    assert_eq!(ask(ours, "GET before").text(), "$1");
    assert_eq!(ask(ours, "EXISTS within copy after").integer(), Some(0));
}
