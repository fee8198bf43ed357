//! Compares the forecast of a lagging state machine with one that applies each entry at once.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::calls::{any_command, call, many, node};
use super::preview::apply_some;
use super::*;
use crate::fsm::costs::forecast::{Basis, Cost, Forecast, Measuring, Reserve};
use crate::request::{Call, Many, Verb};
use crate::templates;

/// Generates a command that adds far more than the constants in a bound can hide.
pub fn large_command(rng: &mut SmallRng) -> Option<Command> {
    let keys: Vec<_> = templates::keys().collect();
    let [from, to] = [(); 2].map(|()| keys.choose(rng).unwrap().as_str());
    let [a, b] = [(); 2].map(|()| rng.random_range(0..3));
    let long = format!("{}{}", "x".repeat(30_000), rng.random::<u8>());
    Some(match rng.random_range(0..22) {
        0 => Command::set(key(to), long),
        1 => Command::Append { key: key(to), value: long.into() },
        2 => Command::Copy { from: key(from), to: key(to), replace: true },
        3 => Command::Rename { from: key(from), to: key(to), replace: true },
        4 => Command::Delete(key(to)),
        5 => Command::Many(
            Many::new(Verb::Set, 0, [to, &long].map(str::as_bytes).into_iter()).unwrap(),
        ),
        6 => call(&format!("SADD set:{a} {}", many("#", 1500))),
        7 => call(&format!("ZUNIONSTORE zset:{a} 1 set:{b} WEIGHTS 0.123")),
        8 => call(&format!("LMOVE list:{a} list:{b} LEFT LEFT")),
        9 => call(&format!("SORT list:{a} BY none LIMIT 0 3 GET # GET # GET # GET # STORE {to}")),
        10 => call(&format!("SETBIT {to} {} 1", rng.random_range(0..900_000))),
        11 => call(&format!("XREADGROUP GROUP all {long} STREAMS stream:{a} >")),
        12 => call(&format!("XGROUP CREATE stream:{a} all 0 MKSTREAM")),
        13 => Command::Append { key: key(to), value: "x".into() },
        14 => Command::SetRange { key: key(to), offset: a * 20_000, value: "x".into() },
        _ => {
            let mut args = templates::ALL.choose(rng)?.draw(rng, 0.0);
            let at = rng.random_range(2..args.len().max(3));
            *args.get_mut(at)? = long;
            Command::Call(Call::parse(0, &args).ok()?)
        }
    })
}

/// The memory of each key that the commands use.
fn sizes(fsm: &Fsm) -> Vec<u64> {
    templates::keys()
        .map(|name| fsm.find(&key(&name)).map_or(0, |item| item.weight_bytes()))
        .collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn no_write_adds_more_than_its_bound_whatever_is_pending() {
    for seed in 0..std::env::var("SEEDS").map_or(8, |count| count.parse().unwrap()) {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut plain = node();
        let mut leader = node().fsm;
        let mut forecast = Forecast::default();
        let mut log = Vec::<Proposal>::new();

        for stamp_ms in 1_700_000_000_000..1_700_000_001_000 {
            while leader.applied() < plain.fsm.applied() && rng.random_bool(0.55) {
                apply_some(&mut leader, &log, rng);
            }

            let count = rng.random_range(1..3);
            let generate =
                |_| if rng.random_bool(0.5) { large_command(rng) } else { any_command(rng) };
            let batch = Batch::all((0..count).filter_map(generate).collect());
            forecast.end_turn();
            let cost = forecast.cost(&leader, &batch, Measuring { above_bytes: 0, rows: 100 });
            if rng.random_bool(0.1) {
                continue;
            }

            let moves = batch.commands.iter().any(|command| match command {
                Command::Call(call) => call.definition().uses_reserve,
                _ => matches!(command, Command::Rename { .. }),
            });
            let before = sizes(&plain.fsm);
            let total_before = plain.fsm.memory_bytes();
            let action = Action::Run { batch, session: None };
            plain.apply(stamp_ms, action.clone());

            // What one key loses must not hide what another gains, unless it has moved there.
            let gains = sizes(&plain.fsm).into_iter().zip(before);
            let gained: u64 = gains.map(|(after, before)| after.saturating_sub(before)).sum();
            let added =
                if moves { plain.fsm.memory_bytes().saturating_sub(total_before) } else { gained };
            let text: String = format!("{action:?}").replace("xx", "").chars().take(2000).collect();
            assert!(added <= cost.growth.max_bytes, "seed {seed}: {added} > {cost:?} for {text}");

            log.push(Proposal { stamp_ms, action });
            forecast.on_proposed(plain.fsm.applied());
        }
    }
}

fn cost_of(node: &Node, commands: Vec<Command>, measuring: Measuring) -> Cost {
    Forecast::default().cost(&node.fsm, &Batch::all(commands), measuring)
}

#[test]
fn the_bound_of_a_delivery_covers_a_stream_of_tiny_entries() {
    let mut node = node();
    node.run(1, call("XGROUP CREATE s g 0 MKSTREAM"));
    for id in 1..3000 {
        node.run(1, call(&format!("XADD s {id} f v")));
    }
    for read in ["COUNT 1000 STREAMS s >", "STREAMS s >", "STREAMS s 0"] {
        let command = call(&format!("XREADGROUP GROUP g c {read}"));
        let cost = cost_of(&node, vec![command.clone()], Measuring::NEVER);
        let before = node.fsm.memory_bytes();
        node.run(1_700_000_000_000, command);
        assert!(node.fsm.memory_bytes() - before <= cost.growth.max_bytes, "{read}");
        assert_eq!(cost.reserve, Reserve::Whole);
    }
}

#[test]
fn a_transaction_may_use_the_reserve_only_if_each_command_that_adds_may() {
    let cost = |lines: &[&str]| {
        let cost =
            cost_of(&node(), lines.iter().map(|line| call(line)).collect(), Measuring::NEVER);
        (cost.reserve, cost.basis)
    };
    assert_eq!(cost(&["LMOVE a b LEFT LEFT", "LREM b 0 x"]), (Reserve::Whole, Basis::Args));
    assert_eq!(cost(&["LMOVE a b LEFT LEFT", "SADD s x"]), (Reserve::None, Basis::Args));
    assert_eq!(cost(&["SETBIT a 8000000 1"]), (Reserve::None, Basis::Sources));
}

#[test]
fn the_work_of_a_call_is_measured_where_its_keys_give_a_high_bound() {
    let mut node = node();
    node.run(1, call(&format!("RPUSH l {}", many("#", 20_000))));
    let work = |line: &str| {
        let measuring = Measuring { above_bytes: 10_000, rows: 100 };
        cost_of(&node, vec![call(line)], measuring).work_bytes
    };
    assert!(work("LREM l 1 0") < 10_000, "the first element is the one");
    assert!(work("SORT l STORE sorted") > 2_000_000);
    assert!(work("RPUSH l x") < 10_000);
}

#[test]
fn the_bounds_of_a_pipeline_on_one_key_do_not_grow() {
    let mut node = node();
    node.run(1, call("XGROUP CREATE s g 0 MKSTREAM"));
    for line in ["PFADD h x", "SETBIT b 100000 1", "XREADGROUP GROUP g c STREAMS s >"] {
        let mut forecast = Forecast::default();
        let batch = Batch::of(call(line));
        for index in 10..110 {
            let cost = forecast.cost(&node.fsm, &batch, Measuring::NEVER);
            assert!(cost.growth.max_bytes < 500_000, "{line}: {cost:?}");
            forecast.on_proposed(index);
        }
    }
}

#[test]
fn small_results_of_a_large_source_stay_short_in_a_pipeline() {
    let mut node = node();
    node.run(1, call(&format!("ZADD z {}", many("# member#", 20_000))));
    let mut forecast = Forecast::default();
    let batch = Batch::of(call("ZRANGESTORE top z 0 9"));
    // The first one comes when the turn has no rows left for measuring.
    forecast.cost(&node.fsm, &batch, Measuring::NEVER);
    for index in 10..110 {
        forecast.on_proposed(index);
        let cost = forecast.cost(&node.fsm, &batch, Measuring { above_bytes: 10_000, rows: 100 });
        assert!(cost.work_bytes < 10_000, "{cost:?}");
    }
}

#[test]
fn clearing_a_small_database_counts_the_work_on_its_keys() {
    let mut node = node();
    for number in 0..1000 {
        node.run(1, Command::set(key(&format!("k{number}")), "v"));
    }
    let work = |node: &_, db| cost_of(node, vec![Command::Clear { db }], Measuring::NEVER);
    assert!(work(&node, Some(1)).work_bytes < 1000);
    let estimated_bytes = work(&node, None).work_bytes;
    assert!(estimated_bytes > 256_000, "{estimated_bytes}");
    assert_eq!(work(&node, Some(0)).work_bytes, estimated_bytes);
}
