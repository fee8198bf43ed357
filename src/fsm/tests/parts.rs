//! Entries that are applied in several parts.

use rand::RngExt;

use super::random::{Generator, small_window};
use super::*;
use crate::fsm::execution::execute;
use crate::request::many::{Many, Verb};
use crate::request::{DATABASES, Guard, Test};
use crate::tiers::few_or_all;

/// What nodes compare, and what the leader admits writes by.
pub fn summary(fsm: &Fsm) -> [u64; 4] {
    [fsm.applied(), fsm.contents_hash(), fsm.keys(), fsm.memory_bytes()]
}

/// Applies an entry in parts of this size. Returns the reply and the number of pauses.
pub fn apply_in_parts(fsm: &mut Fsm, proposal: &Proposal, max_bytes: usize) -> (Reply, usize) {
    let before = summary(fsm);
    let mut pauses = 0;
    loop {
        if let Some(reply) = fsm.apply_part(before[0] + 1, proposal, max_bytes) {
            return (reply, pauses);
        }
        assert_eq!(summary(fsm), before, "a part of the entry can be seen");
        fsm.reclaim(10);
        pauses += 1;
    }
}

pub fn proposal(batch: Batch) -> Proposal {
    Proposal { stamp_ms: 1, action: Action::Run { batch, session: None } }
}

#[test]
fn pauses_change_neither_replies_nor_the_state() {
    for seed in 0..few_or_all(6, 40) {
        let mut generator = Generator::new(seed);
        let mut whole = bootstrapped(small_window());
        let mut paused = bootstrapped(small_window());
        let mut all_pauses = 0;
        for index in 2..=1000 {
            let proposal = generator.proposal();
            let max_bytes = generator.rng.random_range(0..800);
            let (reply, pauses) = apply_in_parts(&mut paused, &proposal, max_bytes);
            assert_eq!(reply, whole.apply(index, &proposal), "seed {seed} index {index}");
            assert_eq!(summary(&paused), summary(&whole), "seed {seed} index {index}");
            all_pauses += pauses;
        }
        assert!(all_pauses > 100, "seed {seed} has only {all_pauses} pauses");
    }
}

#[test]
fn guards_and_tests_are_not_checked_again_after_a_pause() {
    let mut node = Node::new();
    let tests = vec![Test { key: key("a"), condition: Condition::IfAbsent }];
    let commands = vec![Command::When { tests, then: vec![increment("a", 1); 3] }];
    let batch = Batch { guards: vec![Guard { key: key("a"), version: 0 }], commands };
    assert_eq!(apply_in_parts(&mut node.fsm, &proposal(batch), 0).1, 2);
    assert_eq!(node.value("a"), Some("3".into()));
}

/// Otherwise a command would fail on a node that pauses rarely, and succeed on the others.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_limits_of_an_entry_count_over_all_its_parts() {
    let append = Command::Append { key: key("a"), value: "x".into() };
    let copy = Command::Copy { from: key("a"), to: key("b"), replace: true };
    let cases = [
        (Format::NEWEST, copy),
        // In stored entries of format 1, an append copies the value, and the reply has a limit.
        (Format::V1, append.clone()),
        (Format::V1, Command::Get(key("a"))),
    ];
    for (format, command) in cases {
        let entry = proposal(Batch::all([vec![command; 9], vec![append.clone()]].concat()));
        let [paused, whole] = [0, usize::MAX].map(|max_bytes| {
            let mut node = Node::before_first_entry();
            node.fsm.apply_format(1, format, None);
            node.run(1, set("a", &"v".repeat(8 << 20), Expiry::Never));
            apply_in_parts(&mut node.fsm, &entry, max_bytes).0
        });
        let too_much = Answer::Failed(Failure::TooMuch);
        assert!(!matches!(&whole, Reply::Answers(answers) if !answers.contains(&too_much)));
        assert!(paused == whole);
    }
}

/// Small databases are cleared key by key. Sixteen of them would take tens of milliseconds.
#[test]
fn clearing_pauses_between_keys_and_a_snapshot_goes_on_meanwhile() {
    let mut node = Node::new();
    for (db, n) in (0..DATABASES).flat_map(|db| (0..500).map(move |n| (db, n))) {
        node.run(1, Command::Increment { key: Key { db, name: format!("{n}").into() }, by: 1 });
    }

    let fsm = &mut node.fsm;
    let clear = proposal(Batch::of(Command::Clear { db: None }));
    let before = summary(fsm);
    let head = fsm.begin_snapshot();
    assert_eq!(fsm.apply_part(before[0] + 1, &clear, 32 << 10), None);
    let restored = restore(&head, rest_of_snapshot(fsm, 7), Limits::default()).unwrap();
    assert_eq!(summary(&restored), before);

    let (reply, pauses) = apply_in_parts(fsm, &clear, 32 << 10);
    assert_eq!((one(reply), fsm.keys()), (Answer::Done, 0));
    assert!((60..100).contains(&pauses), "{pauses} pauses");
}

#[test]
fn the_compaction_that_deletes_cause_counts_as_work() {
    let mut fsm = Node::new().fsm;
    let value = "v".repeat(1000);
    let names = || (0..20_000).map(|n| n.to_string());
    let sets = names().map(|name| set(&name, &value, Expiry::Never));
    fsm.apply(1, &proposal(Batch::all(sets.collect())));

    let deletes = names().step_by(2).map(|name| Command::Delete(key(&name)));
    let deletes = proposal(Batch::all(deletes.collect()));
    let mut moved = 0;
    while fsm.apply_part(2, &deletes, 100 * execute::COMMAND_COST_BYTES).is_none() {
        let before = std::mem::replace(&mut moved, fsm.store.moved_items(0));
        assert!(moved - before < 150, "{} items were moved in one part", moved - before);
    }
    assert!(moved > 1000, "only {moved} items were moved");
}

#[test]
fn a_long_deletion_moves_no_item_and_compaction_catches_up_in_few_turns() {
    let mut node = Node::new();
    let names = Vec::from_iter((0..20_000).map(|number| number.to_string()));
    for name in &names {
        node.run(1, set(name, "value", Expiry::Never));
    }

    let doomed = names.iter().filter(|name| !name.ends_with('0')).map(String::as_bytes);
    let deletion = Command::Many(Many::new(Verb::Delete, 0, doomed).unwrap());
    apply_in_parts(&mut node.fsm, &proposal(Batch::of(deletion)), 100_000);
    assert_eq!((node.fsm.keys(), node.fsm.store.moved_items(0)), (2000, 0));
    assert!((0..10).any(|_| !node.fsm.reclaim(256)));
    assert!(node.fsm.store.moved_items(0) > 500);
}
