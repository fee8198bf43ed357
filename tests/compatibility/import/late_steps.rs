//! The steps that a killed tool had sent can arrive after the next tool has read the position.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use super::doubles::Gate;
use super::{Import, assert_same, import, node, save, server, two_shards, url, wait_for};
use crate::differential::{REDIS_8, Redis, ask};
use crate::export::{numbered, run};
use crate::support::processes::eventually;
use crate::support::resp_client::RespClient;

fn state(ours: &mut RespClient) -> String {
    ask(ours, "IMPORT STATE").text()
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
    let tool = import(&gate.address, words);
    gate.wait_until_holding();

    let mut ours = RespClient::to(address);
    let before = state(&mut ours);
    late.open();
    eventually("the late step is stored", || {
        if state(&mut ours) == before { Err(before.clone()) } else { Ok(()) }
    });
    gate.open();
    tool
}

#[test]
fn following_continues_behind_a_late_step() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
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
    let Some((theirs, _client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let late = kill_follower(&address, &theirs);

    start_overtaken(&address, &["--finish"], &late).ends(0, &["has ended as it is"]);
    assert_eq!(state(&mut ours), "*[$ :0]");
}

#[test]
fn a_copy_is_repeated_behind_a_late_step() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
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
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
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
fn following_waits_for_a_late_step_that_only_one_shard_has() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let cluster = two_shards();
    let address = &cluster.nodes[0].address;
    let mut ours = RespClient::to(address);
    run(&mut client, &format!("SET large {}", "x".repeat(2 << 20)));
    drop(Import::follow(address, &theirs));

    // The second shard has the large key and no room for the step, so only the first stores it.
    let stored = state(&mut ours);
    let old = stored.trim_start_matches("*[$").trim_end_matches(" :0]");
    let new = old.replacen("follow ", "follow 0", 1);
    let mut second = RespClient::to(&cluster.nodes[1].address);
    run(&mut second, "CONFIG SET maxmemory 1mb");
    run(&mut ours, "MULTI");
    ours.ask(&["IMPORT", "STEP", old, &new]);
    run(&mut ours, "APPEND large x");
    let reply = ask(&mut ours, "EXEC").text();
    assert!(reply.contains("OOM"), "{reply}");
    run(&mut second, "CONFIG SET maxmemory 100mb");
    assert_eq!(state(&mut ours), "*[$follow mixed :0]");

    // The tool sees the different positions once. Then the step reaches the second shard.
    let gate = Gate::before(address);
    gate.close_for("STATE", 1);
    let mut tool = import(&gate.address, &[&url(&theirs), "--follow"]);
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
