//! Calls and collections in the store: jobs, snapshots, expiry times of fields, and string
//! commands.

use std::collections::BTreeSet;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;
use crate::request::{Call, Value};
use crate::templates;
use crate::types::tests::show;

pub fn node() -> Node {
    Node { fsm: bootstrapped(Limits::default()), log: Vec::new() }
}

pub fn call(line: &str) -> Command {
    Command::Call(Call::parse(0, &line.split(' ').collect::<Vec<_>>()).unwrap())
}

pub fn shown(answer: Answer) -> String {
    let Answer::Value(value) = answer else { panic!("{answer:?}") };
    show(&value)
}

/// Repeats a pattern with `#` replaced by the numbers below `count`.
pub fn many(pattern: &str, count: usize) -> String {
    (0..count).map(|i| pattern.replace('#', &i.to_string())).collect::<Vec<_>>().join(" ")
}

pub fn any_command(rng: &mut SmallRng) -> Option<Command> {
    let keys: Vec<_> = templates::keys().map(Key::new).collect();
    let [from, to] = [(); 2].map(|()| keys.choose(rng).unwrap().clone());
    Some(match rng.random_range(0..200) {
        0 => call(&format!("SADD set:0 {}", many("member#", 300))),
        1 => call(&format!("HSET hash:0 {}", many("field# #", 300))),
        2 => call(&format!("ZADD zset:0 {}", many("# member#", 300))),
        3 => call(&format!("RPUSH list:0 {}", many("#", 400))),
        4 => call(&format!("HPEXPIRE hash:0 20 FIELDS 200 {}", many("field#", 200))),
        5 => Command::Copy { from, to, replace: true },
        6 => Command::Rename { from, to, replace: true },
        7 => Command::Append { key: from, value: "1".into() },
        8..=13 => Command::Expire { key: from, expiry: Expiry::AfterMs(rng.random_range(0..40)) },
        14..=16 => Command::Get(from),
        17 => call(&format!("RPUSH list:1 {}", many("#", 100))),
        18 => call(&format!("ZADD zset:1 {}", many("# member#", 60))),
        19 => call(&format!("ZADD zset:1 {}", many(&format!("# {}#", "long".repeat(20)), 30))),
        _ => Command::Call(Call::parse(0, &templates::ALL.choose(rng)?.draw(rng, 0.2)).ok()?),
    })
}

/// One node applies each entry at once. The other makes jobs of most calls, takes snapshots all the
/// time, and continues from each of them.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn random_calls_never_panic_and_neither_jobs_nor_snapshots_change_a_result() {
    let mut succeeded = BTreeSet::new();
    for seed in 0..std::env::var("SEEDS").map_or(12, |count| count.parse().unwrap()) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut plain = node();
        let mut other = node().fsm;
        let mut head = other.begin_snapshot();
        let mut pieces = Vec::new();

        for stamp_ms in 1_700_000_000_000..1_700_000_001_500 {
            let Some(command) = any_command(&mut rng) else { continue };
            plain.tick(stamp_ms);
            let nothing_expires = plain.fsm.next_deadline_ms().is_none_or(|due| due > stamp_ms);
            let before = nothing_expires.then(|| plain.fsm.store.totals());
            let answer = plain.run(stamp_ms, command.clone());
            let has_failed = matches!(answer, Answer::Value(Value::Error(_)) | Answer::Failed(_));
            if let Some(before) = before.filter(|_| has_failed || !command.is_write()) {
                assert_eq!(plain.fsm.store.totals(), before, "seed {seed}: {command:?}");
            }
            if !has_failed {
                succeeded.insert(command.name());
            }

            let mut reply = None;
            let mut is_complete = false;
            while let Some(proposal) = plain.log.get(other.applied() as usize - 1) {
                reply = other.apply_part(other.applied() + 1, proposal, rng.random_range(1..1500));
                match rng.random_bool(0.3).then(|| other.next_snapshot_piece(3)) {
                    Some(SnapshotProgress::Piece(piece)) => pieces.push(piece),
                    Some(SnapshotProgress::Complete) => is_complete = true,
                    _ => {}
                }
                if let Some(mut job) = other.take_job() {
                    job.run();
                    other.finish_job(job);
                }
            }
            assert_eq!(reply.map(one), Some(answer), "seed {seed}: {command:?}");
            assert_eq!(
                other.contents_hash(),
                plain.fsm.contents_hash(),
                "seed {seed}: {command:?}"
            );
            let size = plain.fsm.size();
            assert_eq!(other.size(), size, "seed {seed}: {command:?}");
            assert!(size.charge_bytes <= size.weight_bytes, "seed {seed}: {command:?}");

            if is_complete {
                let encoded = pieces.drain(..).rev().map(|piece: Piece| {
                    let mut bytes = Vec::new();
                    piece.encode(&mut bytes);
                    bytes.into()
                });
                other = restore(&head, encoded.collect(), Limits::default()).unwrap();
                for proposal in &plain.log[other.applied() as usize - 1..] {
                    other.apply(other.applied() + 1, proposal);
                }
                head = other.begin_snapshot();
            }
        }
    }

    // The payloads of RESTORE have tests of their own.
    let on_keys = crate::types::definitions().filter(|definition| {
        !definition.declaration.keys.is_empty() && definition.group != "scripting"
    });
    let names =
        on_keys.map(|definition| definition.declaration.name).filter(|&name| name != "restore");
    let untested: Vec<_> = names.filter(|name| !succeeded.contains(name)).collect();
    assert!(untested.is_empty(), "no template succeeds for {untested:?}");
}

#[test]
fn a_long_query_answers_as_of_its_beginning() {
    let mut node = node();
    node.run(1, call(&format!("SADD s {}", many("#", 500))));
    let batch =
        Batch::all(vec![call("SINTERCARD 1 s"), Command::Exists(key("s")), call("SCARD s")]);
    let expected = node.fsm.query(&batch, 0);
    let mut job = node.fsm.try_query(&batch, 0, 0, &mut 100).unwrap_err();
    node.run(2, call("SPOP s 500"));
    job.run();
    assert_eq!((job.into_reply(), node.fsm.keys()), (expected, 0));
}

#[test]
fn due_fields_are_hidden_at_once_and_removed_in_steps() {
    let mut node = node();
    node.run(1, call(&format!("HSET h last 1 {}", many("# v", 100))));
    node.run(1, call(&format!("HPEXPIRE h 9 FIELDS 100 {}", many("#", 100))));
    let read = Batch::of(call("HLEN h"));
    assert!(!node.fsm.has_deadline_by(&read, 9) && node.fsm.has_deadline_by(&read, 10));

    node.tick(10);
    assert_eq!(shown(node.ask(0, call("HGETALL h"))), "[last 1]");
    assert_eq!(node.fsm.next_deadline_ms(), Some(10));

    node.run(10, call("HPEXPIRE h 10 FIELDS 1 last"));
    assert_eq!(copy(&mut node.fsm).next_deadline_ms(), Some(20));
    for command in [Command::Exists(key("h")), Command::Count { db: 0 }] {
        assert_eq!([19, 20].map(|ms| node.ask(ms, command.clone())), [1, 0].map(Answer::Integer));
    }

    node.tick(20);
    assert_eq!((node.fsm.memory_bytes(), node.fsm.next_deadline_ms()), (0, None));
}

#[test]
fn commands_on_strings_leave_a_collection_alone_and_join_a_large_bitmap() {
    let mut node = node();
    node.run(1, call("RPUSH l 1"));
    for command in [
        Command::exchange(key("l"), Command::Delete(key("l"))),
        Command::Append { key: key("l"), value: "x".into() },
        increment("l", 1),
        set_if("l", "x", Expiry::Never, Condition::UnlessValue("y".into())),
    ] {
        node.run(1, command);
        assert_eq!(shown(node.ask(0, call("LRANGE l 0 -1"))), "[1]");
    }

    node.run(1, call("SETBIT b 79999 1"));
    let reads = Batch::all(vec![Command::Get(key("b")); 14_000]);
    assert!(matches!(node.fsm.query(&reads, 0), Reply::Error(..)));
    node.run(1, Command::Append { key: key("b"), value: "x".into() });
    assert_eq!(node.value("b").unwrap(), [&[0; 9999][..], b"\x01x"].concat());
}

#[test]
fn a_busy_queue_costs_a_snapshot_no_memory_but_a_replaced_one_does() {
    let mut node = Node::with(Limits::default());
    node.run(1, call(&format!("RPUSH q {}", many("element-#", 5000))));

    let head = node.fsm.begin_snapshot();
    for i in 0..5000 {
        node.run(1, call(&format!("LSET q {i} changed")));
        node.run(1, call("RPUSH q element"));
        node.run(1, call("RPOP q"));
    }
    assert_eq!(node.fsm.snapshot_growth_bytes(), 0);

    let mut pieces = rest_of_snapshot(&mut node.fsm, 100);
    assert!(restore(&head, pieces.clone(), Limits::default()).is_ok());
    pieces[1] = [&pieces[1][..pieces[1].len() - 1], b"?"].concat().into();
    assert!(restore(&head, pieces, Limits::default()).is_err());

    node.fsm.begin_snapshot();
    node.run(1, Command::Delete(key("q")));
    node.run(1, call(&format!("RPUSH q {}", many("element-#", 5000))));
    assert!(node.fsm.snapshot_growth_bytes() > 50_000);
}

#[test]
fn no_key_is_evicted_in_advance_for_a_bitmap_or_a_stored_result() {
    let commands = vec![call("SETBIT a 8000000 1"), call("BITOP NOT b a")];
    let growth = node().fsm.growth(&Action::Run { batch: Batch::all(commands), session: None });
    assert!(growth.likely_bytes < 1000 && growth.max_bytes > 2_000_000, "{growth:?}");
}

#[test]
fn sorts_by_other_keys_share_one_limit_and_wait_only_for_an_expiry_time() {
    let mut node = node();
    node.run(1, call(&format!("RPUSH l {}", many("#", 10_000))));
    let batch = Batch::all(vec![call("SORT_RO l BY w* LIMIT 0 1"); 20]);
    assert!(!node.fsm.has_deadline_by(&batch, 9));
    let Reply::Answers(answers) = node.fsm.query(&batch, 0) else { panic!() };
    let replies: Vec<_> = answers.into_iter().map(shown).collect();
    assert!(replies[0] == "[0]" && replies[19].starts_with("ERR too many"), "{replies:?}");
}

#[test]
fn a_query_leaves_bitmaps_beyond_its_rows_to_a_job() {
    let mut node = node();
    node.run(1, call("SETBIT b 79999 1"));
    let get = || Command::Get(key("b"));
    let nested = Command::When { tests: vec![], then: vec![Command::Ttl(key("b")), get()] };
    let batch = Batch::all(vec![get(), nested, get()]);
    let expected = node.fsm.try_query(&batch, 0, 0, &mut 30).unwrap();
    let mut job = node.fsm.try_query(&batch, 0, 0, &mut 10).unwrap_err();
    node.run(2, call("SETBIT b 0 1"));
    job.run();
    assert_eq!(job.into_reply(), expected);
}

/// INFO asks between any two turns, so a large FUNCTION LOAD would crash the node.
#[test]
fn script_sources_can_be_asked_for_while_a_job_has_them() {
    let source = "x".repeat(2000);
    let put = |digest: &str| {
        let args = ["_putscript", digest, source.as_str(), "load"];
        Command::Call(Call::internal(args.map(str::as_bytes)))
    };
    let digest = "a".repeat(40);
    let evalsha = Call::parse(0, &["EVALSHA", digest.as_str(), "0"]).unwrap();
    let mut node = node();
    node.run(1, put(&digest));

    let action = Action::Run { batch: Batch::of(put(&"b".repeat(40))), session: None };
    let proposal = Proposal { stamp_ms: 2, action };
    let index = node.fsm.applied() + 1;
    assert_eq!(node.fsm.apply_part(index, &proposal, 1), None);
    let mut job = node.fsm.take_job().expect("the call is long");
    assert_eq!(node.fsm.script_sources().source_of(&evalsha), None);

    job.run();
    node.fsm.finish_job(job);
    node.fsm.apply(index, &proposal);
    assert_eq!(node.fsm.script_sources().source_of(&evalsha), Some(source.as_bytes()));
}
