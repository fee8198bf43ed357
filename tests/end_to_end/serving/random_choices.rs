//! SPOP and RANDOMKEY choose anew each time, and treat all candidates alike.

use std::collections::{BTreeMap, BTreeSet};

use super::notifications::{check, connect};
use crate::support::processes::Cluster;
use crate::support::resp_client::RespClient;

/// Runs commands in a transaction, and returns the words of its reply.
fn transaction(client: &mut RespClient, commands: &[&[&str]]) -> Vec<String> {
    client.ask(&["MULTI"]);
    for command in commands {
        assert_eq!(client.ask(command).text(), "+QUEUED");
    }
    let reply = client.ask(&["EXEC"]).text();
    assert!(reply.starts_with("*["), "{reply}");
    reply[2..reply.len() - 1].split(' ').map(str::to_owned).collect()
}

#[test]
fn each_spop_of_a_transaction_or_a_pipeline_draws_anew() {
    let cluster = Cluster::one(&[]);
    let [mut client] = connect(&cluster, [0]);
    let fill: &[&str] = &["SADD", "prizes", "a", "b", "c", "d", "e"];
    let distinct_prizes = |replies: Vec<String>| {
        BTreeSet::from_iter(replies.into_iter().filter(|reply| reply.starts_with('$'))).len()
    };

    let replies = transaction(&mut client, &[fill, &["SPOP", "prizes"]].repeat(200));
    assert_eq!(distinct_prizes(replies), 5);

    client.send("SADD prizes a b c d e\r\nSPOP prizes\r\n".repeat(200).as_bytes());
    let pops = Vec::from_iter((0..400).map(|_| client.receive().text()).skip(1).step_by(2));
    let repeats = pops.array_windows().filter(|[one, next]| one == next).count();
    assert!(repeats < 100, "{repeats} of 200 draws repeat the last one");
}

#[test]
fn randomkey_treats_crowded_and_lone_slots_alike_at_every_node() {
    let cluster = Cluster::of(3, &[]);
    let mut clients = connect(&cluster, [0, 1, 2]);
    let crowded = (0..9).map(|number| format!("0 SET {{crowd}}{number} v => +OK\n"));
    check(&mut clients, &(crowded.collect::<String>() + "0 SET lone v => +OK"));

    let read: &[&str] = &["RANDOMKEY"];
    let script: &[&str] = &["EVAL", "return redis.call('RANDOMKEY')", "0"];
    let write: &[&str] = &["DEL", "absent"];
    for client in &mut clients {
        for replies in [
            Vec::from_iter((0..1000).map(|_| client.ask(read).text())),
            transaction(client, &[read; 1000]),
            transaction(client, &[read, write].repeat(1000)),
            transaction(client, &[script; 1000]),
        ] {
            let mut counts = BTreeMap::new();
            for reply in replies.iter().filter(|reply| reply.starts_with('$')) {
                *counts.entry(reply).or_insert(0) += 1;
            }
            let is_even = counts.len() == 10 && counts.values().all(|n| (40..180).contains(n));
            assert!(is_even, "{counts:?}");
        }
    }
}

#[test]
fn randomkey_finds_the_only_key_that_a_script_has_left() {
    let cluster = Cluster::one(&[]);
    let mut clients = connect(&cluster, [0]);
    check(
        &mut clients,
        "0 EVAL \"for i = 0, 5000 do redis.call('SET', i, 1) end\" 0 => $-1
         0 MULTI => +OK
         0 EVAL \"for i = 1, 5000 do redis.call('DEL', i) end\" 0 => +QUEUED
         0 RANDOMKEY => +QUEUED
         0 DEL 0 => +QUEUED
         0 RANDOMKEY => +QUEUED
         0 EXEC => *[$-1 $0 :1 $-1]",
    );
}

#[test]
fn a_transaction_has_room_for_many_small_scans_but_not_for_many_large_ones() {
    let cluster = Cluster::one(&[]);
    let [mut client] = connect(&cluster, [0]);
    let scan: &[&str] = &["SCAN", "0", "COUNT", "10"];
    assert_eq!(transaction(&mut client, &[scan; 1000]).len(), 2000);

    let large = "0 SCAN 0 COUNT 10000 => +QUEUED\n".repeat(11);
    check(&mut [client], &format!("0 MULTI => +OK\n{large}0 EXEC => 100000"));
}
