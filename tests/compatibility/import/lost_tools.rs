//! The leader tells an import whose tool has died from one that only waits for its source.

use std::fs;
use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use super::{Import, import, save, server};
use crate::differential::REDIS_8;
use crate::export::{numbered, run};
use crate::support::processes::churn::COMPACTING;
use crate::support::processes::disk::is_permitted;
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;

const ABANDONED: &str = "an import has lost its tool";

fn warnings(cluster: &Cluster) -> String {
    cluster.statuses().iter().map(|(_, status)| status.warnings.concat()).collect()
}

#[test]
fn a_waiting_tool_at_a_follower_is_alive_beyond_a_failover_and_a_dead_one_is_noticed() {
    let Some((_source, mut client)) = server(REDIS_8, &[]) else { return };
    run(&mut client, &format!("MSET {}", numbered(9000, |i| format!("key{i} value{i}"))));
    let file = fs::read(save(&mut client)).unwrap();
    let mut cluster = Cluster::of(3, &[]);
    let first_leader = cluster.wait_leader();
    let follower = cluster.nodes[(first_leader + 1) % 3].address.clone();

    // The rest of the file never comes, so the tool blocks in a read.
    let mut tool = Import::start(&follower, &["-"], Stdio::piped());
    tool.0.stdin.as_mut().unwrap().write_all(&file[..file.len() / 2]).unwrap();
    cluster.nodes[first_leader].wait_warning("an import is unfinished");
    cluster.nodes[first_leader].kill9();
    let leader = cluster.wait_leader();
    cluster.nodes[leader].wait_warning("an import is unfinished");

    let elected_at = Instant::now();
    eventually("the time for a warning has passed", || {
        assert!(!warnings(&cluster).contains(ABANDONED), "{}", tool.log());
        let waited = elected_at.elapsed();
        if waited > Duration::from_secs(33) { Ok(()) } else { Err(format!("{waited:?}")) }
    });

    // The writes of clients don't hide the loss.
    drop(tool);
    let mut writer = RespClient::to(&follower);
    eventually(ABANDONED, || {
        writer.ask(&["INCR", "counter"]);
        if warnings(&cluster).contains(ABANDONED) { Ok(()) } else { Err(warnings(&cluster)) }
    });
    let leader = &cluster.nodes[cluster.wait_leader()];
    leader.wait_warning("an import is unfinished");
    assert!(leader.http_get("/metrics").contains("code=\"import_abandoned\""));

    import(&follower, &["--finish"]).ends(0, &[]);
    eventually("the warnings end", || match warnings(&cluster) {
        all if all.contains("import") => Err(all),
        _ => Ok(()),
    });
}

#[test]
fn a_tool_says_that_it_waits_for_a_full_disk() {
    let Some((_source, mut client)) = server(REDIS_8, &[]).filter(|_| is_permitted()) else {
        return;
    };
    run(&mut client, &format!("MSET {}", numbered(9000, |i| format!("key{i} value{i}"))));
    let file = save(&mut client);
    let cluster = Cluster::on_disks(&[Some("16m")], &COMPACTING);
    let node = &cluster.nodes[0];

    let mut writer = RespClient::to(&node.address);
    let value = "x".repeat(20_000);
    eventually("the disk is full", || {
        node.disk().fill();
        let replies = (0..50).map(|_| format!("{:?}", writer.ask(&["SET", "filler", &value])));
        replies.last().filter(|reply| reply.contains("MISCONF")).ok_or(String::new())
    });

    let tool = import(&node.address, &[file.to_str().unwrap()]).after("disk full");
    node.disk().make_room();
    tool.ends(0, &["the import waits"]);
}
