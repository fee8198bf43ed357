//! A queue on a stream with a consumer group. An entry stays until it is done, so no fault loses one.

use fastrand::Rng;
use redis::Value;

use super::queue::{self, Queue};
use crate::checkers::answers::Kind;
use crate::client::{Answer, Client};
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "groups";

const STREAM: &str = "app:groups";
const GROUP: &str = "workers";
/// Unlike the plain command, this script can be repeated after an unknown outcome.
const CREATE: &str = "
    if redis.call('EXISTS', KEYS[1]) == 1 then return end
    redis.call('XGROUP', 'CREATE', KEYS[1], ARGV[1], 0, 'MKSTREAM')";

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let create = command!["EVAL", CREATE, 1, STREAM, GROUP];
    Client::new(run, NAME, 0).insist::<()>(Kind::Write, create)?;
    let queue = Queue {
        name: NAME,
        is_at_most_once: false,
        push: |job| command!["XADD", STREAM, "*", "job", job],
        take: |worker| {
            command![
                "XREADGROUP",
                "GROUP",
                GROUP,
                worker,
                "COUNT",
                1,
                "BLOCK",
                1000,
                "STREAMS",
                STREAM,
                ">"
            ]
        },
        finish,
        left,
    };
    queue::perform(run, &queue)
}

fn finish(client: &mut Client, answer: &Answer) -> Option<usize> {
    let streams: Value = answer.reply()?;
    let entries = streams.as_sequence()?.first()?.as_sequence()?.get(1)?;
    let (id, job) = parse(entries.as_sequence()?.first()?)?;
    client.transaction([command!["XACK", STREAM, GROUP, &id], command!["XDEL", STREAM, &id]]);
    Some(job)
}

/// Returns the jobs that a worker can still get: the pending ones, and those that the group has yet
/// to deliver. An entry that the group has skipped is lost, although the stream has it.
fn left(client: &mut Client) -> Result<Vec<usize>> {
    client.insist::<()>(
        Kind::Write,
        command!["XREADGROUP", "GROUP", GROUP, "last", "STREAMS", STREAM, ">"],
    )?;
    let claim = command!["XAUTOCLAIM", STREAM, GROUP, "last", 0, 0, "COUNT", 100_000];
    let (_cursor, entries, _deleted): (Value, Vec<Value>, Value) =
        client.insist(Kind::Write, claim)?;
    Ok(entries.iter().filter_map(parse).map(|(_id, job)| job).collect())
}

/// Returns the id and the job of an entry.
fn parse(entry: &Value) -> Option<(String, usize)> {
    let (id, (_field, job)): (String, (String, usize)) = redis::from_redis_value_ref(entry).ok()?;
    Some((id, job))
}
