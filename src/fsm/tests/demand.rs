//! Compares the bounds on a transaction, and its dry run, with what it really does.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::calls::{any_command, call, many, node};
use super::forecast::large_command;
use super::preview::apply_some;
use super::*;
use crate::fsm::costs::demand::Demand;
use crate::fsm::costs::forecast::{Basis, Cost, Forecast, Measuring};
use crate::fsm::speculative::preview::dry_run::DryRun;
use crate::fsm::speculative::preview::{Delay, SpeculativeState};
use crate::request::{Call, Test, Value};
use crate::templates;
use crate::types::Budget;
use crate::types::base::data::ROW_BYTES;
use crate::types::base::limit_errors;

/// Runs a batch on the speculative state of a node that has applied its whole log.
fn dry_run(fsm: &Fsm, batch: &Batch, stamp_ms: u64, max_bytes: usize) -> (Reply, SpeculativeState) {
    let mut speculative = SpeculativeState::default();
    let mut run = DryRun::of(batch);
    speculative.release(fsm);
    speculative.begin(fsm, stamp_ms).unwrap();
    loop {
        match speculative.dry_run(fsm, &mut run, max_bytes) {
            Ok(reply) => return (reply, speculative),
            Err(Delay::Wait) => panic!("there is nothing to wait for"),
            Err(Delay::Pause) => {}
            Err(Delay::Job(mut job)) => {
                job.run();
                speculative.finish_job(job);
            }
        }
    }
}

/// Generates the commands that the templates lack, and those that have many rows to visit or
/// remove.
fn rare_command(rng: &mut SmallRng, fsm: &Fsm) -> Option<Command> {
    let keys: Vec<_> = templates::keys().collect();
    let name = keys.choose(rng).unwrap().as_str();
    let a = rng.random_range(0..3);
    let count = rng.random_range(1..600);
    let [from, to] = [(); 2].map(|()| rng.random_range(-40_000..40_000));
    let version = fsm.find(&key(name)).map_or(0, |item| item.version());
    Some(match rng.random_range(0..22) {
        0 => Command::Clear { db: Some(0) },
        1 => Command::Peek { key: key(name), from, to },
        2 => set_if(name, "v", Expiry::Never, Condition::UnlessDigest(1)),
        3 => Command::When {
            tests: vec![Test { key: key(name), condition: Condition::IfVersion(version) }],
            then: vec![Command::Delete(key(name)), Command::Get(key("string:0"))],
        },
        4 => call(&format!("XADD stream:{a} * {}", vec![""; 2 * count].join(" "))),
        5 => call(&format!("XREADGROUP GROUP all reader STREAMS stream:{a} 0")),
        6 => call(&format!("XREADGROUP GROUP all reader COUNT 1 COUNT 99 STREAMS stream:{a} >")),
        7 => call(&format!("RPUSH list:{a} {}", many("#", count))),
        8 => call(&format!("LTRIM list:{a} 0 1")),
        9 => call(&format!("ZADD zset:{a} {}", many("#.123456789 #", count))),
        10 => call(&format!("ZPOPMIN zset:{a} {count}")),
        11 => call(&format!("GEOADD geo:{a} {}", many("1.#3 2.#7 #", count))),
        12 => call(&format!("GEORADIUS geo:{a} 1 2 999 km WITHCOORD WITHDIST WITHHASH")),
        13 => call(&format!("HMGET hash:{a} {}", many("a", count))),
        14 => call(&format!("HSETEX hash:{a} PX 2 FIELDS {count} {}", many("# v", count))),
        15 => call(&format!("ZDIFFSTORE zset:{a} 4 set:0 zset:1 zset:2 zset:1")),
        16 => call(&format!("PUBLISH {} message", "c".repeat(count))),
        17 => call(&format!("DUMP {name}")),
        18 => Command::SetRange {
            key: key(name),
            offset: from.unsigned_abs() as u32,
            value: "x".into(),
        },
        19 => Command::Get(key(name)),
        _ => {
            let dumped = one(fsm.query(&Batch::of(call(&format!("DUMP {name}"))), 0));
            let Answer::Value(Value::Bytes(payload)) = dumped else { return None };
            let target = keys.choose(rng).unwrap().as_bytes();
            Command::Call(Call::parse(0, &[b"RESTORE", target, b"0", &payload, b"REPLACE"]).ok()?)
        }
    })
}

/// Shows the beginning of each command of a batch.
struct Shown<'a>(&'a Batch);

impl std::fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.commands.iter().try_for_each(|command| match command {
            Command::Call(call) => {
                let args = call.args();
                writeln!(f, "{:?}", Vec::from_iter((0..args.len().min(12)).map(|i| args.shown(i))))
            }
            _ => writeln!(f, "{:.200}", format!("{command:?}")),
        })
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn no_transaction_uses_more_than_its_bounds_and_its_dry_run_has_its_reply() {
    let mut bounded = 0;
    for seed in 0..std::env::var("SEEDS").map_or(6, |count| count.parse().unwrap()) {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut plain = node();
        let mut leader = node().fsm;
        let mut forecast = Forecast::default();
        let mut log = Vec::<Proposal>::new();

        for stamp_ms in 1_700_000_000_000..1_700_000_000_600 {
            while leader.applied() < plain.fsm.applied() && rng.random_bool(0.55) {
                apply_some(&mut leader, &log, rng);
            }

            // The slack in the bounds of some commands would hide the fault of another.
            let count = if rng.random_bool(0.5) { 1 } else { rng.random_range(2..8) };
            let generate = |_| match rng.random_range(0..4) {
                0 => large_command(rng),
                1 => rare_command(rng, &plain.fsm),
                _ => any_command(rng),
            };
            let batch = Batch::all((0..count).filter_map(generate).collect());
            let text = Shown(&batch);
            let mut demand = Demand::default();
            forecast.follow_batch(&leader, &batch, Measuring::NEVER, Some(&mut demand));

            let (dry_reply, speculative) =
                dry_run(&plain.fsm, &batch, stamp_ms, rng.random_range(1..50_000));
            let is_reliable =
                speculative.is_reliable(&plain.fsm, &DryRun::of(&batch), plain.fsm.applied() + 1);
            let action = Action::Run { batch: batch.clone(), session: None };
            let reply = plain.apply(stamp_ms, action.clone());
            let Reply::Answers(answers) = &reply else {
                panic!("seed {seed}: {reply:?} for {text}")
            };

            // The entry removes expired fields first, which changes versions and the random choices
            // of reads.
            if is_reliable && plain.fsm.last_expired_members() == 0 {
                assert!(dry_reply == reply, "seed {seed}: the dry run differs for {text}");
            }

            if !demand.is_unbounded {
                let used = speculative.progress();
                let steps = Budget::ENTRY.rows - used.budget.rows;
                let pairs = [
                    ("work", steps * ROW_BYTES, demand.call_work),
                    (
                        "replies",
                        Budget::ENTRY.reply_bytes - used.budget.reply_bytes,
                        demand.call_reply_bytes,
                    ),
                    ("strings", used.spent_bytes, demand.altered_bytes),
                    ("answers", answers.iter().map(Answer::size_bytes).sum(), demand.answer_bytes),
                ];
                for (what, real, bound) in pairs {
                    assert!(
                        real as u64 <= bound,
                        "seed {seed}: {what} {real} > {bound} for {text}"
                    );
                }
                assert_eq!(limit_errors::find_in(answers), None, "seed {seed}: {text}");
                bounded += 1;
            }

            log.push(Proposal { stamp_ms, action });
            forecast.on_proposed(plain.fsm.applied());
        }
    }
    assert!(bounded > 400, "only {bounded} transactions had bounds");
}

fn cost_of(forecast: &mut Forecast, node: &Node, commands: Vec<Command>) -> Cost {
    forecast.cost_with_limits(&node.fsm, &Batch::all(commands), Measuring::NEVER, 128 << 20)
}

/// Each of the collections is larger than any reply may be.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn ordinary_transactions_on_large_keys_need_no_dry_run() {
    let mut node = node();
    let job = "j".repeat(1000);
    for round in 0..60 {
        node.run(1, call(&format!("RPUSH queue {}", many(&job, 1000))));
        node.run(1, call(&format!("HSET hash {}", many(&format!("{round}.# {job}"), 1000))));
        node.run(1, call(&format!("ZADD schedule {}", many(&format!("# {round}.#{job}"), 500))));
    }
    for _ in 0..12_000 {
        node.run(1, call("XADD events * field value"));
    }
    node.run(1, call("SETBIT bloom 100000000 1"));
    node.run(1, call(&format!("HSET counters large {}", "v".repeat(100_000))));
    node.run(1, call(&format!("RPUSH jobs {}", "j".repeat(4 << 20))));

    let transactions: [(usize, &[&str]); 13] = [
        (1000, &["HINCRBY counters hits 1"]),
        (1, &["SADD queues default", &format!("LPUSH jobs {}", many(&job, 1000))]),
        (1, &["SADD queues default", &format!("LPUSH queue {}", many(&job, 1000))]),
        (1, &["SADD processes p", "HSET p beat 1", "RPOP signals", "LPUSH rtt 1", "LTRIM rtt 0 9"]),
        (
            1,
            &[
                "ZADD schedule 1 job",
                "ZREMRANGEBYSCORE schedule 0 0",
                "ZREMRANGEBYRANK schedule 0 -9",
            ],
        ),
        (1, &["LRANGE queue 0 999", "LTRIM queue 1000 -1"]),
        (1, &["ZRANGEBYSCORE schedule -inf 5 LIMIT 0 100", "ZREM schedule job"]),
        (1, &["ZUNIONSTORE all 2 schedule other", "ZRANGE all 0 9"]),
        (1000, &[&format!("HSET hash field {job}"), "HGET hash field", "HINCRBY hash count 1"]),
        (1000, &["RPOP queue", "LMOVE queue taken LEFT RIGHT"]),
        (1000, &["LPUSH queue job", "LTRIM queue 0 99999"]),
        (1000, &["XADD events MAXLEN ~ 12000 * field value", "PUBLISH news message"]),
        (1000, &["SETBIT bloom 99999999 1", "PFADD visitors someone"]),
    ];

    for (repetitions, lines) in transactions {
        let commands = Vec::from_iter(lines.iter().map(|line| call(line)));
        let commands = Vec::from_iter((0..repetitions).flat_map(|_| commands.clone()));
        // Other clients have the same transaction pending.
        let mut forecast = Forecast::default();
        for pending in 1..=if lines[0].starts_with("ZUNION") { 1 } else { 5 } {
            let cost = cost_of(&mut forecast, &node, commands.clone());
            assert!(!cost.may_exceed_limit, "{:.60} behind {pending}", lines[0]);
            forecast.on_proposed(node.fsm.applied() + pending);
        }
    }

    let drain = vec![call("LRANGE queue 0 -1"), Command::Delete(key("queue"))];
    assert!(cost_of(&mut Forecast::default(), &node, drain).may_exceed_limit);
    let read = call(&format!("XREADGROUP GROUP g {job} COUNT 1 STREAMS events >"));
    assert!(cost_of(&mut Forecast::default(), &node, vec![read]).may_exceed_limit);
}

#[test]
fn the_sizes_of_strings_are_followed_by_key() {
    let mut node = node();
    node.run(1, set("table", &"v".repeat(1 << 20), Expiry::Never));
    let name = |number: usize| key(&number.to_string());
    let kinds: [&dyn Fn(usize) -> Command; 4] = [
        &|n| Command::Rename { from: name(n), to: name(n + 1), replace: true },
        &|n| Command::Rename { from: name(n % 2), to: name((n + 1) % 2), replace: true },
        &|n| Command::Append { key: name(n), value: "x".repeat(100).into() },
        &|n| Command::SetRange {
            key: key("table"),
            offset: 1_000_000 + n as u32,
            value: "x".into(),
        },
    ];

    for (number, kind) in kinds.into_iter().enumerate() {
        let cost = cost_of(&mut Forecast::default(), &node, (0..1000).map(kind).collect());
        assert!(!cost.may_exceed_limit, "kind {number}");
        assert!(cost.growth.likely_bytes < 200_000, "kind {number}: {cost:?}");
    }
}

#[test]
fn no_key_is_evicted_for_a_guess_about_large_copies() {
    let mut node = node();
    node.run(1, set("large", &"v".repeat(1 << 20), Expiry::Never));
    let copy = Command::Copy { from: key("large"), to: key("copy"), replace: true };
    let cost = cost_of(&mut Forecast::default(), &node, vec![copy; 50]);
    assert_eq!((cost.basis, cost.growth.likely_bytes < 10_000), (Basis::Sources, true));
}
