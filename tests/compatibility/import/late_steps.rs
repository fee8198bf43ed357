//! A tool meets the steps of another, which still runs, or which had sent them before it was killed.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use super::doubles::Gate;
use super::{Import, assert_same, import, node, save, server, two_shards, url, wait_for};
use crate::differential::{REDIS_8, Redis, ask};
use crate::export::{numbered, run};
use crate::support::processes::eventually;
use crate::support::resp_client::RespClient;

/// After a timeout, a tool would try the node's own address, and so get past its gate.
const NO_TIMEOUT: [&str; 2] = ["--timeout-ms", "60000"];

/// A ping of the source makes a step, which would disturb the order that a test arranges.
const NO_PINGS: [&str; 2] = ["--repl-ping-replica-period", "3600"];

fn position(ours: &mut RespClient) -> String {
    let state = ask(ours, "IMPORT STATE").text();
    state.strip_prefix("*[$").and_then(|rest| rest.strip_suffix(" :0]")).unwrap().to_owned()
}

/// The position after one more step without commands.
fn after_step(position: &str) -> String {
    let mut words = Vec::from_iter(position.split(' ').map(str::to_owned));
    words[2] = (words[2].parse::<u64>().unwrap() + 1).to_string();
    words.join(" ")
}

/// Kills a tool that follows a source, while the returned gate holds back its step with an INCR.
fn kill_follower(address: &str, theirs: &Redis) -> Gate {
    let gate = Gate::before(address);
    let _tool = Import::follow(&gate.address, theirs);
    gate.close_for("INCR", 0);
    run(&mut RespClient::to(&theirs.address), "INCR counter");
    gate.wait_until_holding();
    gate
}

/// Starts a tool, and lets the step at `late` arrive just before that tool's first step.
fn start_overtaken(address: &str, words: &[&str], late: &Gate) -> Import {
    let gate = Gate::before(address);
    gate.close_for("STEP", 0);
    let tool = import(&gate.address, &[words, &NO_TIMEOUT].concat());
    gate.wait_until_holding();

    let mut ours = RespClient::to(address);
    let before = position(&mut ours);
    late.open();
    eventually("the late step is stored", || {
        if position(&mut ours) == before { Err(before.clone()) } else { Ok(()) }
    });
    gate.open();
    tool
}

#[test]
fn following_continues_behind_a_late_step() {
    let Some((theirs, mut client)) = server(REDIS_8, &NO_PINGS) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let late = kill_follower(&address, &theirs);
    run(&mut client, "INCR counter");

    let tool = start_overtaken(&address, &[&url(&theirs), "--follow"], &late);
    let tool = tool.after("can be switched");
    tool.signal("-INT");
    tool.ends(0, &[" 1 commands"]);
    assert_eq!(ask(&mut ours, "GET counter").text(), "$2");
}

#[test]
fn finish_ends_an_import_behind_a_late_step() {
    let Some((theirs, _client)) = server(REDIS_8, &NO_PINGS) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let late = kill_follower(&address, &theirs);

    start_overtaken(&address, &["--finish"], &late).ends(0, &["has ended as it is"]);
    assert_eq!(position(&mut ours), "");
}

#[test]
fn a_copy_is_repeated_behind_a_late_step() {
    let Some((theirs, mut client)) = server(REDIS_8, &NO_PINGS) else { return };
    let (_cluster, address, _) = node(&[]);
    run(&mut client, &format!("MSET {}", numbered(99, |i| format!("key{i} v"))));
    let file = fs::read(save(&mut client)).unwrap();

    let late = Gate::before(&address);
    late.close_for("key1", 0);
    let mut killed = Import::start(&late.address, &["-"], Stdio::piped());
    killed.0.stdin.take().unwrap().write_all(&file).unwrap();
    late.wait_until_holding();
    drop(killed);

    start_overtaken(&address, &[&url(&theirs), "--replace"], &late).ends(0, &["99 keys"]);
    assert_same(&address, &theirs);
}

#[test]
fn a_tool_that_has_been_replaced_does_not_take_its_import_back() {
    let Some((theirs, mut client)) = server(REDIS_8, &NO_PINGS) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let first = Import::follow(&address, &theirs);
    let second = Import::follow(&address, &theirs);

    run(&mut client, "INCR counter");
    first.ends(4, &["has taken it over"]);
    wait_for(&mut ours, "GET counter", "$1");
    second.signal("-INT");
    second.ends(0, &[" 1 commands"]);
}

#[test]
fn a_tool_whose_import_was_finished_does_not_report_a_success() {
    let Some((theirs, _client)) = server(REDIS_8, &NO_PINGS) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let tool = Import::follow(&address, &theirs);
    import(&address, &["--finish"]).ends(0, &[]);

    run(&mut ours, "SET own 1");
    tool.signal("-INT");
    tool.ends(4, &["has ended this import"]);
}

#[test]
fn a_second_tool_sends_no_step_while_the_position_moves() {
    let Some((theirs, _client)) = server(REDIS_8, &NO_PINGS) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    drop(Import::follow(&address, &theirs));

    // This test is the busy tool. It takes a step before each look of the second one.
    for words in [&[&url(&theirs), "--follow"][..], &["--finish"]] {
        let gate = Gate::before(&address);
        gate.close_for("IMPORT", 0);
        let mut second = import(&gate.address, &[words, &NO_TIMEOUT].concat());
        eventually("the second tool exits", || {
            if gate.is_holding() {
                let old = position(&mut ours);
                let reply = ours.ask(&["IMPORT", "STEP", &old, &after_step(&old)]);
                assert_eq!(reply.text(), "+OK");
                gate.close_for("IMPORT", 1);
            }
            second.0.try_wait().unwrap().ok_or(second.log())
        });
        second.ends(4, &["is still writing"]);
    }
}

#[test]
fn following_waits_for_a_late_step_that_only_one_shard_has() {
    let Some((theirs, mut client)) = server(REDIS_8, &NO_PINGS) else { return };
    let cluster = two_shards();
    let address = &cluster.nodes[0].address;
    let mut ours = RespClient::to(address);
    run(&mut client, &format!("SET large {}", "x".repeat(2 << 20)));
    drop(Import::follow(address, &theirs));

    // The second shard has the large key and no room for the step, so only the first stores it.
    let old = &position(&mut ours);
    let new = after_step(old);
    let mut second = RespClient::to(&cluster.nodes[1].address);
    run(&mut second, "CONFIG SET maxmemory 1mb");
    run(&mut ours, "MULTI");
    ours.ask(&["IMPORT", "STEP", old, &new]);
    run(&mut ours, "APPEND large x");
    let reply = ask(&mut ours, "EXEC").text();
    assert!(reply.contains("OOM"), "{reply}");
    run(&mut second, "CONFIG SET maxmemory 100mb");
    assert_eq!(position(&mut ours), "follow mixed");

    // The tool sees the different positions once. Then the step reaches the second shard.
    let gate = Gate::before(address);
    gate.close_for("STATE", 1);
    let mut tool = import(&gate.address, &[&[&url(&theirs), "--follow"], &NO_TIMEOUT[..]].concat());
    eventually("the tool asks again", || {
        assert!(tool.0.try_wait().unwrap().is_none(), "{}", tool.log());
        gate.is_holding().then_some(()).ok_or(tool.log())
    });
    ours.ask(&["IMPORT", "STEP", old, &new]);
    gate.open();

    run(&mut client, "MSET a 1 b 2");
    let _tool = tool.after("can be switched");
    assert_same(address, &theirs);
}
