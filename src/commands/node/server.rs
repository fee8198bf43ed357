//! Commands about the node, its disks and the cluster.

use std::time::Duration;

use super::role;
use crate::commands::connection::clients;
use crate::commands::context::node_context::NodeContext;
use crate::commands::plan::{
    Continuation, Invocation, Plan, PlanResult, PlanStep, ShownToScript, Spec, WriteStatus,
    mismatch,
};
use crate::commands::reply::shape::ReplyShape;
use crate::commands::reply::writer::ReplyWriter;
use crate::commands::state::REDIS_VERSION;
use crate::request::syntax::CommandError;
use crate::request::{Answer, Request, Status, Value};
use crate::types::{Args, commands};

commands! {
    static COMMANDS: [Spec];

    group "server"
    /// Has no effect, because the write-ahead log is compacted automatically.
    "BGREWRITEAOF"
    "bgrewriteaof" 1 [LOCAL NO_SCRIPT] [Admin] =>
        |call| call.reply(|out| out.simple("Background append only file rewriting started"));
    /// Fails, because a node writes no dump.rdb.
    "BGSAVE [SCHEDULE]"
    "bgsave" -1 [LOCAL NO_SCRIPT] [Admin] => |_| Err(NO_DUMP_FILE.into());
    /// Returns the time of the node's start, because it writes no dump.rdb.
    "LASTSAVE"
    "lastsave" 1 [LOCAL NO_SCRIPT] [Admin Fast] => |call| {
        let started_s = call.node.view().started_s;
        call.reply(|out| out.integer(started_s.cast_signed()))
    };
    /// Returns the address of the leader for clients.
    "LEADER"
    "leader" 1 [LOCAL AT_EXEC NO_SCRIPT] [Fast] => |_| about_node(write_leader);
    /// Returns the version.
    "LOLWUT"
    "lolwut" -1 [LOCAL NO_SCRIPT] [Read Fast] => |call| {
        let text = format!("raftcache {}\nRedis ver. {REDIS_VERSION}\n", env!("CARGO_PKG_VERSION"));
        call.reply(|out| out.verbatim(&text))
    };
    /// Says how full the memory is.
    "MEMORY DOCTOR"
    "memory|doctor" 2 [LOCAL AT_EXEC NO_SCRIPT] [] => |_| about_node(write_memory_report);
    /// Says that the allocator has no statistics.
    "MEMORY MALLOC-STATS"
    "memory|malloc-stats" 2 [LOCAL NO_SCRIPT] [] =>
        |call| call.reply(|out| out.verbatim("Stats not supported for the current allocator"));
    /// Makes the node return its unused memory to the system, beginning within a second.
    "MEMORY PURGE"
    "memory|purge" 2 [LOCAL NO_SCRIPT] [] => |call| {
        call.node.records().is_purge_due = true;
        call.ok()
    };
    /// Returns figures about the memory.
    "MEMORY STATS"
    "memory|stats" 2 [LOCAL AT_EXEC NO_SCRIPT] [] => |_| about_node(write_memory_stats);
    /// Returns an empty list, because there are no modules.
    "MODULE LIST"
    "module|list" 2 [LOCAL NO_SCRIPT] [Admin] => |call| call.reply(|out| out.array(0));
    /// Returns the node's role, and the other nodes that work.
    "ROLE"
    "role" 1 [LOCAL AT_EXEC NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Admin Fast] =>
        |call| about_node(role::writer_for(call.state.port));
    /// Fails, because a node writes no dump.rdb.
    "SAVE"
    "save" 1 [LOCAL NO_MULTI NO_SCRIPT] [Admin] => |_| Err(NO_DUMP_FILE.into());
    /// Returns the cluster's time.
    "TIME"
    "time" 1 [LOCAL AT_EXEC] [Fast] => |_| about_node(write_time), in_script: Some(time_in_script);
    /// Waits until followers have the writes of this connection on disk.
    "WAIT numreplicas timeout"
    "wait" 3 [LOCAL] [Blocking Connection] => |call| {
        let others = u32::try_from(call.integer(1)?.max(0)).unwrap_or(u32::MAX);
        wait(call, others, None, parse_remaining(call, 2)?)
    }, in_script: Some(|_, _| NO_FOLLOWERS);
    /// Waits until the leader and followers have the writes of this connection on disk.
    "WAITAOF numlocal numreplicas timeout"
    "waitaof" 4 [LOCAL] [Blocking Connection] => |call| {
        let negative = CommandError::from("ERR value is out of range, must be positive");
        let own = match call.integer(1)? {
            own @ 0..=1 => own == 1,
            ..0 => return Err(negative),
            _ => return Err("ERR value is out of range, value must between 0 and 1".into()),
        };
        let others = u32::try_from(call.integer(2)?).map_err(|_| negative)?;
        wait(call, others, Some(own), parse_remaining(call, 3)?)
    }, in_script: Some(|_, _| Value::List(vec![NO_FOLLOWERS; 2]));
}

const NO_DUMP_FILE: &str = "ERR every write is on disk already, and a node writes no dump.rdb: take a \
    backup with `cachecli backup`, and make an RDB file with `cachecli export`";

/// The count of WAIT in a script. No node has the script's writes before it ends.
const NO_FOLLOWERS: Value = Value::Integer(0);

/// Requests the node's status, from which `write` builds the reply.
fn about_node(write: WriteStatus) -> PlanResult {
    Ok(Plan::Request((Request::Status, Continuation::Status(write))))
}

/// TIME returns the cluster's time, because keys expire by it.
fn write_time(status: &Status, node: &dyn NodeContext, out: &mut ReplyWriter<'_>) {
    out.array(2);
    let unix_us = node.time_us(status.log_time_ms);
    out.bulk((unix_us / 1_000_000).to_string());
    out.bulk((unix_us % 1_000_000).to_string());
}

fn time_in_script(&ShownToScript { unix_us, .. }: &ShownToScript, _: &Args) -> Value {
    let parts = [unix_us / 1_000_000, unix_us % 1_000_000];
    Value::List(parts.map(|part| Value::Bytes(part.to_string().into())).into())
}

fn write_memory_report(status: &Status, node: &dyn NodeContext, out: &mut ReplyWriter<'_>) {
    out.verbatim(&format!(
        "The data set takes {} of at most {} bytes. The process occupies {} bytes.\n",
        status.memory_bytes,
        status.memory_limit_bytes,
        node.usage().resident_bytes
    ));
}

fn write_memory_stats(status: &Status, node: &dyn NodeContext, out: &mut ReplyWriter<'_>) {
    let figures = [
        ("peak.allocated", node.counts().peak_memory_bytes),
        ("total.allocated", status.memory_bytes),
        ("clients.normal", node.view().buffered_bytes as u64),
        ("keys.count", status.keys),
        ("keys.bytes-per-key", status.memory_bytes.checked_div(status.keys).unwrap_or(0)),
        ("dataset.bytes", status.memory_bytes),
        ("fragmentation.bytes", node.usage().resident_bytes.saturating_sub(status.memory_bytes)),
    ];
    out.map(figures.len());
    for (name, figure) in figures {
        out.bulk(name);
        out.integer(figure.cast_signed());
    }
}

fn write_leader(status: &Status, _: &dyn NodeContext, out: &mut ReplyWriter<'_>) {
    match status.members.iter().find(|member| member.leader) {
        Some(leader) => out.bulk(&leader.client_address),
        None => out.null(),
    }
}

/// The timeout of one request to the leader. WAIT repeats the request, because the next leader has
/// to answer it if leadership changes.
const WAIT_STEP: Duration = Duration::from_secs(1);

/// The longest wait in a transaction. Redis doesn't wait there at all. But the leader counts the disks
/// that have its whole log, so without any wait, the writes of other clients would lower the count.
const WAIT_IN_TRANSACTION: Duration = Duration::from_millis(100);

/// Plans WAIT or WAITAOF. The arguments are those of [`wait_step`].
fn wait(
    call: &Invocation<'_>,
    others: u32,
    own: Option<bool>,
    remaining: Option<Duration>,
) -> PlanResult {
    if !call.state.is_in_transaction() {
        return Ok(Plan::Request(wait_step(others, own, remaining)));
    }

    let within = remaining.unwrap_or(Duration::MAX).min(WAIT_IN_TRANSACTION);
    let request = Request::AwaitDurable { others, own: own == Some(true), within };
    let shape = ReplyShape::Custom(Box::new(move |answers, out| match *answers.as_slice() {
        [Answer::Integer(followers), Answer::Integer(leader)] => {
            write_disks(followers, own.map(|_| leader), out);
        }
        // The transaction has taken effect, so a failed count must not look like its failure.
        _ => write_disks(0, own.map(|_| 0), out),
    }));
    Ok(Plan::Request((request, Continuation::Write(shape))))
}

/// Writes the reply to WAIT, or with the count of the `leader`, that to WAITAOF.
fn write_disks(followers: i64, leader: Option<i64>, out: &mut ReplyWriter<'_>) {
    if let Some(leader) = leader {
        out.array(2);
        out.integer(leader);
    }
    out.integer(followers);
}

/// Asks until `others` followers have the writes on disk, or the `remaining` time is up. For
/// WAITAOF, `own` says whether the leader must have them too, and the reply has two numbers.
fn wait_step(others: u32, own: Option<bool>, remaining: Option<Duration>) -> PlanStep {
    let within = remaining.map_or(WAIT_STEP, |remaining| remaining.min(WAIT_STEP));
    let remaining = remaining.map(|remaining| remaining - within);

    let resume = move |answers: &[Answer], out: &mut ReplyWriter<'_>| {
        let [Answer::Integer(followers), Answer::Integer(leader)] = *answers else {
            return mismatch(out);
        };
        let is_durable = followers >= i64::from(others) && leader >= i64::from(own == Some(true));
        if !is_durable && remaining != Some(Duration::ZERO) {
            return Some(wait_step(others, own, remaining));
        }
        write_disks(followers, own.map(|_| leader), out);
        None
    };

    let request = Request::AwaitDurable { others, own: own == Some(true), within };
    (request, Continuation::Then(0, Box::new(resume)))
}

/// Parses argument `i` as a timeout, where 0 means no limit.
fn parse_remaining(call: &Invocation<'_>, i: usize) -> Result<Option<Duration>, CommandError> {
    Ok(Some(clients::parse_timeout(call, i)?).filter(|remaining| !remaining.is_zero()))
}
