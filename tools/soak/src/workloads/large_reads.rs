//! After many small replies, a client sends a pipeline of reads whose replies exceed every buffer.
//! It takes them as they come, so the node has to slow it down, and must not close its connection.

use fastrand::Rng;
use redis::Value;

use super::{any_node, clean_up, noise};
use crate::checkers::answers::Kind;
use crate::client::{Client, Outcome};
use crate::plan::MIB;
use crate::report::Check;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "large_reads";

const KEY: &str = "app:archive";
const READS: usize = 200;

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    let mut client = Client::new(run, NAME, any_node(run, rng));
    let file = noise(rng, 2 * MIB);
    client.insist::<()>(Kind::Write, command!["HSET", KEY, "file", &file])?;
    for _ in 0..100 {
        if !client.read(command!["HEXISTS", KEY, "file"]).is_done() {
            break;
        }
    }

    // The reads wait for this write, so they all become ready at the same moment.
    let mut pipeline = vec![command!["HSET", KEY, "state", "exported"]];
    pipeline.extend(vec![command!["HGET", KEY, "file"]; READS]);
    let expected = Value::BulkString(file);
    let mut is_read = false;
    let kind = |place| if place == 0 { Kind::Write } else { Kind::Read };
    client.stream(kind, &pipeline, |answer| {
        if is_read && matches!(&answer.outcome, Outcome::Done(value) if *value != expected) {
            run.report.fail(Check::Values, format!("{KEY} has wrong bytes ({})", answer.span));
        }
        is_read = true;
    });
    clean_up(run, &mut client, command!["DEL", KEY])
}
