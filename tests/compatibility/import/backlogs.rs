//! Backlogs whose commands exceed a limit together, although each of them fits.

use super::{Import, import, server, url};
use crate::differential::values::{exact, pipeline};
use crate::differential::{REDIS_8, Redis, ask};
use crate::export::run;
use crate::support::processes::{Cluster, cachecli_command};
use crate::support::resp_client::RespClient;

/// An unoptimised node needs seconds for the largest steps.
const PATIENT: &str = "--request-timeout-ms=60000";

/// With two shards, the keys with these tags are in different ones.
const TAGS: [&str; 2] = ["{a}", "{b}"];

/// Starts shards of one node each.
fn shards(count: usize) -> Cluster {
    let mut cluster = Cluster::empty(&[PATIENT]);
    for number in 0..count {
        cluster.add();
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

#[test]
fn a_refused_step_is_split_also_if_another_shard_has_stored_it() {
    for count in [1, 2] {
        assert_copies_arrive(&shards(count));
    }
}

#[test]
fn a_backlog_of_pops_arrives_in_two_shards() {
    assert_pops_arrive(&shards(2));
}

#[test]
fn a_transaction_of_the_source_is_never_split() {
    let Some((source, mut client)) = server(REDIS_8, &[]) else { return };
    let cluster = shards(1);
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
