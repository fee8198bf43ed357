//! One redis without replicas, either with an append-only file that is synced before each write is
//! acknowledged, or without files.

use std::path::Path;

use super::{Promise, Server, Speaks, wait_for};
use crate::Outcome;
use crate::load::resp::Resp;
use crate::process::{Process, free_addresses, version_of};
use crate::resp_client::Connection;

const PROGRAM: &str = "redis-server";

/// Returns redis' version if it is installed.
pub fn version() -> Outcome<String> {
    version_of(PROGRAM, "--version")
}

/// Starts a redis that syncs its append-only file before it acknowledges a write. The words of
/// `launcher` stand before the program in its command.
pub fn start_durable(dir: &Path, launcher: &[String]) -> Outcome<Server> {
    let promise = Promise { writes: "on 1 disk", reads: "1 copy" };
    let flags = ["--appendonly", "yes", "--appendfsync", "always"];
    start("redis, fsync always", promise, dir, launcher, &flags)
}

/// Starts a redis that keeps everything in memory, unless it is told to `SAVE`.
pub fn start_volatile(dir: &Path) -> Outcome<Server> {
    let promise = Promise { writes: "in 1 memory", reads: "1 copy" };
    start("redis, no persistence", promise, dir, &[], &["--appendonly", "no"])
}

fn start(
    name: &'static str,
    promise: Promise,
    dir: &Path,
    launcher: &[String],
    flags: &[&str],
) -> Outcome<Server> {
    version()?;
    std::fs::create_dir_all(dir)?;
    let [address] = free_addresses()?;
    let mut command = [launcher, &[PROGRAM.to_owned()]].concat();
    let port = address.port().to_string();
    let dir_text = dir.display().to_string();
    let common = ["--bind", "127.0.0.1", "--port", &port, "--dir", &dir_text, "--save", ""];
    let common = common.iter().chain(&["--maxclients", "15000", "--tcp-backlog", "511"]);
    command.extend(common.chain(flags).map(|&flag| flag.to_owned()));
    let node = Process::start(command, &dir.join("log"))?;
    let is_up = || Connection::open(address).ok()?.call(&["PING"]).ok();
    wait_for(name, is_up).map_err(|error| format!("{error}\n{}", node.last_words()))?;
    let speaks = Speaks::Wire(&Resp { db: 0, stale: false });
    Ok(Server { name, promise, speaks, nodes: vec![node], addresses: vec![address], leader: 0 })
}
