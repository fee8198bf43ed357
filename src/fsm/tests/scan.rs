//! A complete scan returns each key that exists all the time exactly once, even if other keys come
//! and go.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::fsm::data::hash_table::LEAF_KEYS;
use crate::fsm::data::key_hash::{SLOTS, slot_of};
use crate::fsm::entries::limits::SCANNED_KEYS;

fn scan(fsm: &Fsm, cursor: u64, count: u32, pattern: Option<&str>) -> (u64, Vec<Bytes>) {
    let pattern = pattern.map(|pattern| pattern.to_owned().into());
    let command = Command::Scan { db: 0, cursor, count, pattern };
    match one(fsm.query(&Batch::of(command), 0)) {
        Answer::Names { cursor, names } => (cursor, names),
        answer => panic!("{answer:?}"),
    }
}

/// Scans the database with steps of `count` and returns all names. `meanwhile` runs between the
/// steps.
fn walk(node: &mut Node, count: u32, mut meanwhile: impl FnMut(&mut Node)) -> Vec<Bytes> {
    let mut cursor = 0;
    let mut met = Vec::new();
    loop {
        let (next, names) = scan(&node.fsm, cursor, count, None);
        met.extend(names);
        if next == 0 {
            return met;
        }
        assert!(next > cursor, "the cursor must advance");
        cursor = next;
        meanwhile(node);
    }
}

/// Nine of ten names are in the same slot, and the others are spread over all slots.
fn name(number: usize) -> String {
    if number.is_multiple_of(10) { format!("{number}") } else { format!("{{t}}{number}") }
}

fn put(node: &mut Node, number: usize) {
    node.run(1, set(&name(number), "v", Expiry::Never));
}

fn delete(node: &mut Node, number: usize) {
    node.run(1, Command::Delete(key(&name(number))));
}

/// Hundreds of keys come or go between two steps, so the leaves of the common slot are split and
/// merged many times. Sometimes a snapshot is begun, which prevents leaves from being merged.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_key_that_stays_is_returned_once() {
    const STAY: usize = 50;
    const ALL: usize = 3000;
    for (seed, count) in [1, 2, 3, 7, 10, 30, 64, 65, 100, 333, 1000].into_iter().enumerate() {
        let mut rng = SmallRng::seed_from_u64(seed as u64);
        let mut node = Node::new();
        for number in 0..ALL {
            put(&mut node, number);
        }

        let mut there = ALL;
        // With a large count there are only a few steps, so each of them makes more changes.
        let most = (500 + 20 * count as usize).min(ALL - STAY);
        let met = walk(&mut node, count, |node| {
            if rng.random_bool(0.02) {
                node.fsm.begin_snapshot();
            }
            if rng.random_bool(0.05) {
                node.fsm.abandon_snapshot();
            }
            let aim = STAY + rng.random_range(0..=ALL - STAY);
            for _ in 0..most.min(aim.abs_diff(there)) {
                if there < aim {
                    put(node, there);
                    there += 1;
                } else {
                    there -= 1;
                    delete(node, there);
                }
            }
        });

        let mut times = BTreeMap::new();
        for name in &met {
            *times.entry(name.clone()).or_insert(0) += 1;
        }
        let twice: Vec<_> = times.iter().filter(|(_, times)| **times > 1).collect();
        // A key that is deleted and written again has the same position, so it must not be returned
        // twice either.
        assert!(twice.is_empty(), "count {count}: {twice:?}");
        let missed: Vec<_> =
            (0..STAY).map(name).filter(|name| !times.contains_key(name.as_bytes())).collect();
        assert!(missed.is_empty(), "count {count}: {missed:?}");
    }
}

/// The number of leaves changes in the middle of a scan. The numbers include powers of two, at
/// which all leaves have been split equally often, and others.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_scan_continues_after_the_number_of_leaves_changed() {
    let names: Vec<String> = (0..20 * LEAF_KEYS).map(|number| format!("{{t}}{number}")).collect();
    // These keys are so few that they end up in one leaf when all others are deleted.
    let (stay, others) = names.split_at(LEAF_KEYS / 4);
    let set = |node: &mut Node, name: &String| drop(node.run(1, set(name, "v", Expiry::Never)));
    let fill = |node: &mut Node, leaves: usize| {
        for name in others {
            node.run(1, Command::Delete(key(name)));
        }
        for name in &others[..leaves * LEAF_KEYS - stay.len()] {
            set(node, name);
        }
    };

    for (before, after) in [(1, 20), (20, 1), (3, 4), (4, 3), (5, 16), (16, 5), (7, 13), (13, 7)] {
        for steps in 1..=before {
            let context = format!("{before} leaves, {after} after {steps} steps");
            let mut node = Node::new();
            for name in stay {
                set(&mut node, name);
            }
            fill(&mut node, before);

            let mut step = 0;
            let met = walk(&mut node, 1, |node| {
                step += 1;
                if step == steps {
                    fill(node, after);
                }
            });

            assert!(step >= steps.min(before - 1), "{context}: {step}");
            let distinct: BTreeSet<_> = met.iter().collect();
            assert_eq!(distinct.len(), met.len(), "{context}");
            let is_met = |name: &String| distinct.contains(&Bytes::from(name.clone()));
            assert!(stay.iter().all(is_met), "{context}");
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn every_cursor_is_valid() {
    let mut node = Node::new();
    for number in 0..3000 {
        put(&mut node, number);
    }

    let mut rng = SmallRng::seed_from_u64(1);
    let slot = slot_of(b"t") as u64;
    let ends = [0, 1, u64::MAX, u64::MAX >> 32, (SLOTS as u64) << 32, ((SLOTS as u64) << 32) - 1];
    let near = ends.into_iter().flat_map(|end| [end.wrapping_sub(1), end, end.wrapping_add(1)]);
    let within = (0..2000).map(|_| slot << 32 | u64::from(rng.random::<u32>()));
    let mut cursors: Vec<u64> = near.chain(within).collect();
    cursors.extend((0..2000).map(|_| rng.random::<u64>() >> rng.random_range(0..64)));

    for cursor in cursors {
        for count in [0, 1, 100, u32::MAX] {
            let (next, _) = scan(&node.fsm, cursor, count, None);
            assert!(next == 0 || next > cursor, "{next} after {cursor}");
            assert!(next < (SLOTS as u64) << 32, "{next} is beyond the last slot");
        }
    }
}

#[test]
fn a_step_returns_about_as_many_keys_as_requested() {
    let mut node = Node::new();
    for number in 0..6000 {
        put(&mut node, number);
    }
    for count in [0, 1, 10, 500] {
        let mut cursor = 0;
        loop {
            let (next, names) = scan(&node.fsm, cursor, count, None);
            assert!(names.len() < count as usize + 4 * LEAF_KEYS, "{}", names.len());
            cursor = next;
            if cursor == 0 {
                break;
            }
            assert!(names.len() >= count as usize, "{}", names.len());
        }
    }
    assert_eq!(scan(&Node::new().fsm, 0, 10, None), (0, Vec::new()), "the database is empty");
}

/// Without this limit, a scan of ten million keys in one step would delay every node, and its reply
/// would be too large to send.
#[test]
fn a_step_returns_a_limited_number_of_keys() {
    let mut node = Node::new();
    for number in 0..2 * SCANNED_KEYS as usize {
        put(&mut node, number);
    }
    let (cursor, names) = scan(&node.fsm, 0, u32::MAX, None);
    assert!(cursor > 0);
    let bound = SCANNED_KEYS as usize..SCANNED_KEYS as usize + 4 * LEAF_KEYS;
    assert!(bound.contains(&names.len()), "{}", names.len());
}

#[test]
fn only_names_that_match_the_pattern_are_returned() {
    let mut node = Node::new();
    for name in ["a1", "a2", "b1", "a"] {
        node.run(1, set(name, "v", Expiry::Never));
    }
    node.run(1, set("a3", "v", Expiry::AtMs(50)));
    node.run(
        1,
        Command::Copy { from: key("a1"), to: Key { db: 1, name: "a9".into() }, replace: false },
    );

    let names = |pattern| {
        let mut names = scan(&node.fsm, 0, 1000, pattern).1;
        names.sort();
        names
    };
    assert_eq!(names(Some("a?")), ["a1", "a2", "a3"]);
    assert_eq!(names(Some("x*")), [""; 0]);
    assert_eq!(names(None), ["a", "a1", "a2", "a3", "b1"]);
    let command = Command::Scan { db: 0, cursor: 0, count: 1000, pattern: Some("a3".into()) };
    let late = Answer::Names { cursor: 0, names: Vec::new() };
    assert_eq!(node.ask(50, command), late, "the key has expired");
}

/// A scan must skip slots and leaves without keys. Otherwise, RANDOMKEY in a transaction may find
/// no key although there is one.
#[test]
fn empty_slots_and_leaves_are_skipped() {
    for clears in [false, true] {
        let mut node = Node::new();
        for i in 0..200 {
            node.run(1, set(&format!("{i}"), "v", Expiry::Never));
        }
        if clears {
            node.run(1, Command::Clear { db: Some(0) });
        } else {
            for i in 0..200 {
                node.run(1, Command::Delete(key(&format!("{i}"))));
            }
        }
        node.run(1, set("x", "v", Expiry::Never));
        let found = node.ask(1, Command::Scan { db: 0, cursor: 0, count: 1, pattern: None });
        assert_eq!(found, Answer::Names { cursor: 0, names: vec!["x".into()] });
    }
}
