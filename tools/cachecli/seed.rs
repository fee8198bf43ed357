//! Writes and reads generated keys: thousands for a test (`seed`, `read`), ten for a first look
//! (`runset`, `runget`).

use std::fmt::Write;
use std::time::Instant;

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use raftcache::client::Error;
use raftcache::request::{Answer, Batch, Command, Consistency, Key, Reply, Request, RoleName};
use serde_json::json;

use crate::across;
use crate::args::Many;
use crate::commands::{Failure, Outcome, Session};
use crate::load::values;
use crate::output::Shown;
use crate::status;

/// The maximum number of keys in one request.
const BATCH: u64 = 1000;
/// The number of read requests in flight. Writes of a session are sent one by one.
const PIPELINE: usize = 8;
/// The approximate number of value bytes in one request.
const BATCH_BYTES: u64 = 1 << 20;

/// Creates a progress bar on standard error. It is shown only on a terminal.
pub fn progress(length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} {rate} keys/s {eta}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    let style = style.with_key("rate", |state: &ProgressState, text: &mut dyn Write| {
        let _ = write!(text, "{:.0}", state.per_sec());
    });
    ProgressBar::new(length).with_style(style)
}

fn name_of(number: u64) -> Vec<u8> {
    let mut name = Vec::new();
    values::put_key(values::PREFIX, number, &mut name);
    name
}

/// Splits the keys into ranges, each small enough for one request.
fn batches(many: &Many) -> Vec<std::ops::Range<u64>> {
    let step = (BATCH_BYTES / u64::from(many.value_bytes)).clamp(1, BATCH);
    let starts = (0..many.keys).step_by(step as usize);
    starts.map(|start| start..(start + step).min(many.keys)).collect()
}

/// Sends one request per range of keys, several in flight, and passes each answer to `check`.
async fn sweep(
    Session { client, options, .. }: &mut Session,
    many: &Many,
    request: impl Fn(u64) -> Command,
    mut check: impl FnMut(u64, Answer),
) -> Result<(), Error> {
    let bar = progress(many.keys);
    let mut without_session = options.client(&options.addr);
    for ranges in batches(many).chunks(PIPELINE) {
        let batch = |range: &std::ops::Range<u64>| Request::Run {
            batch: Batch::all(range.clone().map(&request).collect()),
            consistency: Consistency::Linearizable,
            session: None,
        };
        let results = client.call_many(ranges.iter().map(batch).collect()).await;

        for (range, result) in ranges.iter().zip(results) {
            let answers = match result {
                Ok(Reply::Answers(answers)) => answers,
                Ok(_) => continue,
                Err(error) => {
                    // With shards, the batch is refused with CROSSSLOT, and is sent again slot by
                    // slot. `split` returns any other error.
                    let commands = range.clone().map(&request).collect();
                    across::split(error, &mut without_session, commands, Consistency::Linearizable)
                        .await?
                }
            };
            for (number, answer) in range.clone().zip(answers) {
                check(number, answer);
            }
            bar.inc(range.end - range.start);
        }
    }
    bar.finish_and_clear();
    Ok(())
}

/// Writes every key once.
async fn prepare(session: &mut Session, many: &Many) -> Result<(), Error> {
    let size = many.value_bytes as usize;
    let db = session.options.db;
    let set = |number| {
        let name = name_of(number);
        let mut value = Vec::with_capacity(size);
        values::put_value(&name, 0, size, &mut value);
        Command::set(Key { db, name: name.into() }, value)
    };
    sweep(session, many, set, |_, _| ()).await
}

/// Executes `seed`.
pub async fn write(session: &mut Session, many: &Many) -> Outcome {
    let start = Instant::now();
    prepare(session, many).await?;
    let seconds = start.elapsed().as_secs_f64();
    let rate = many.keys as f64 / seconds;
    let text = format!("{} keys written in {seconds:.1} s, {rate:.0} keys/s", many.keys);
    Ok(Shown::text(text, json!({ "keys": many.keys, "seconds": seconds })))
}

/// Executes `read`.
pub async fn read(session: &mut Session, many: &Many) -> Outcome {
    let start = Instant::now();
    let db = session.options.db;

    let mut good = 0u64;
    let mut missing = 0u64;
    let mut wrong = 0u64;
    let get = |number| Command::Get(Key { db, name: name_of(number).into() });
    sweep(session, many, get, |number, answer| {
        let Answer::Item(Some(item)) = answer else {
            missing += 1;
            return;
        };
        let has_size = item.value.len() == many.value_bytes as usize;
        match has_size && values::is_valid(&name_of(number), &item.value) {
            true => good += 1,
            false => wrong += 1,
        }
    })
    .await?;

    let seconds = start.elapsed().as_secs_f64();
    let text = format!("{good} keys verified in {seconds:.1} s, {missing} missing, {wrong} wrong");
    let json = json!({ "keys": good, "missing": missing, "wrong": wrong, "seconds": seconds });
    Ok(Shown::text(text, json).exiting(u8::from(good != many.keys)))
}

/// Executes `runset`: writes K_0 = V_0 to K_9 = V_9 through the leader.
pub async fn run_set(session: &mut Session) -> Outcome {
    let (name, address) = find(session, RoleName::Leader).await?;
    let mut client = session.options.client(&[&address]).with_session();
    let mut pairs = Vec::new();
    for number in 0..10 {
        let key = format!("K_{number}");
        let value = format!("V_{number}");
        let stored = Key { db: session.options.db, name: key.clone().into() };
        client.set(stored, Bytes::from(value.clone())).await?;
        pairs.push((key, value));
    }
    Ok(show_ten(&format!("written through the leader {name} at {address}"), &pairs))
}

/// Executes `runget`: reads the ten keys from a follower, or from the leader if there is none.
pub async fn run_get(session: &mut Session) -> Outcome {
    let (name, address) = match find(session, RoleName::Follower).await {
        Err(Failure::Condition(_)) => find(session, RoleName::Leader).await?,
        found => found?,
    };

    let mut client = session.options.client(&[&address]);
    let mut pairs = Vec::new();
    for number in 0..10 {
        let key = format!("K_{number}");
        let stored = Key { db: session.options.db, name: key.clone().into() };
        let item = client.get(stored).await?.ok_or_else(|| Failure::Missing(key.clone()))?;
        pairs.push((key, String::from_utf8_lossy(&item.value).into_owned()));
    }
    Ok(show_ten(&format!("read from {name} at {address}"), &pairs))
}

/// Shows one line per key. `source`, which goes to standard error, says which node was used.
fn show_ten(source: &str, pairs: &[(String, String)]) -> Shown {
    eprintln!("{source}");
    let lines: Vec<String> = pairs.iter().map(|(key, value)| format!("{key} = {value}")).collect();
    let json: serde_json::Map<_, _> =
        pairs.iter().map(|(key, value)| (key.clone(), json!(value))).collect();
    Shown::text(lines.join("\n"), json.into())
}

/// Returns the name and client address of a node that reports this role.
async fn find(session: &mut Session, role: RoleName) -> Result<(String, String), Failure> {
    let nodes = status::ask_all(session).await?;
    let home = status::home(&nodes);
    let has_role = |node: &&status::Node| node.of(home).is_some_and(|status| status.role == role);
    match nodes.iter().find(has_role) {
        Some(node) => Ok((node.member.name.clone(), node.member.client_address.clone())),
        None => {
            let role = role.name();
            Err(Failure::Condition(format!("no {role} answers; see cachecli status")))
        }
    }
}
