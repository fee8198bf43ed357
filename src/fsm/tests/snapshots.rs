//! A snapshot has the state at the index at which it was begun, whatever is written later.

use rand::RngExt;

use super::oracle::Oracle;
use super::random::{Generator, assert_same, small_window};
use super::*;
use crate::fsm::data::hash_table::LEAF_KEYS;
use crate::fsm::data::walk::Walk;
use crate::tiers::few_or_all;

/// The memory that only the current snapshot keeps.
fn retained_bytes(fsm: &Fsm) -> u64 {
    fsm.store.walk.as_ref().map_or(0, Walk::retained_bytes)
}

/// Takes a snapshot of a random log while entries are applied, restores it, and applies the later
/// entries to the result.
#[test]
fn a_snapshot_during_writes_has_the_state_at_its_beginning() {
    for seed in 0..few_or_all(4, 60) {
        let mut generator = Generator::new(seed);
        let mut node = Node { fsm: bootstrapped(small_window()), log: Vec::new() };
        let mut oracle = Oracle::new(16);
        for _ in 0..generator.rng.random_range(0..800) {
            let proposal = generator.proposal();
            oracle.apply(&proposal);
            node.apply(proposal.stamp_ms, proposal.action);
        }

        let hash = node.fsm.state_hash(5);
        let head = node.fsm.begin_snapshot();
        let mut pieces = Vec::new();
        while let SnapshotProgress::Piece(piece) = node.fsm.next_snapshot_piece(3) {
            let mut bytes = Vec::new();
            piece.encode(&mut bytes);
            pieces.push(bytes.into());
            for _ in 0..generator.rng.random_range(0..20) {
                let proposal = generator.proposal();
                node.apply(proposal.stamp_ms, proposal.action);
            }
        }

        let mut restored = restore(&head, pieces, small_window())
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(restored.state_hash(5), hash, "seed {seed}");
        for key in oracle.keys() {
            for command in [Command::Get(key.clone()), Command::Ttl(key)] {
                let batch = Batch::of(command);
                assert_eq!(restored.query(&batch, 0), oracle.query(&batch, 0), "seed {seed}");
            }
        }

        for index in restored.applied() + 1..=node.fsm.applied() {
            let proposal = &node.log[index as usize - 2];
            assert_same(
                &restored.apply(index, proposal),
                &oracle.apply(proposal),
                "after restoring the snapshot",
            );
        }
        assert_eq!(restored.state_hash(5), node.fsm.state_hash(5), "seed {seed}");
        assert_eq!(restored.memory_bytes(), node.fsm.memory_bytes(), "seed {seed}");
    }
}

#[test]
fn a_single_slot_is_split_into_pieces() {
    let mut node = Node::new();
    for i in 0..5000 {
        node.run(1, set(&format!("{{tag}}{i}"), "old", Expiry::Never));
    }

    let head = node.fsm.begin_snapshot();
    let SnapshotProgress::Piece(first) = node.fsm.next_snapshot_piece(1024) else {
        panic!("there should be a piece")
    };
    assert!((1024..1024 + 4 * LEAF_KEYS).contains(&first.keys()), "{}", first.keys());

    // Write new keys, and keys that the snapshot has visited or not. This splits leaves, and the
    // deletes after it merge them.
    for i in 0..10_000 {
        node.run(1, set(&format!("{{tag}}{i}"), "new", Expiry::Never));
    }
    for i in 0..9_900 {
        node.run(1, Command::Delete(key(&format!("{{tag}}{i}"))));
    }

    let mut bytes = Vec::new();
    first.encode(&mut bytes);
    let mut pieces = vec![bytes.into()];
    pieces.extend(rest_of_snapshot(&mut node.fsm, 1024));
    let restored = restore(&head, pieces, Limits::default()).unwrap();
    assert_eq!(restored.keys(), 5000);
    let old = restored.query(&Batch::of(Command::Get(key("{tag}4999"))), 0);
    assert_eq!(one(old), Answer::Item(Some(Item { value: "old".into(), version: 5000 })));
}

/// Leaves are merged when keys are deleted. If a visited leaf were merged with one that is not
/// visited yet, the snapshot would lose keys. This is tested with different numbers of leaves.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn merging_leaves_during_a_snapshot_loses_no_keys() {
    let name = |i: usize| format!("{{tag}}{i}");
    for before in (0..300).step_by(3) {
        let mut node = Node::new();
        for i in 0..300 {
            node.run(1, set(&name(i), "v", Expiry::Never));
        }
        for i in 0..before {
            node.run(1, Command::Delete(key(&name(i))));
        }

        let head = node.fsm.begin_snapshot();
        for i in before..300.min(before + 4) {
            node.run(1, Command::Delete(key(&name(i))));
        }
        let pieces = rest_of_snapshot(&mut node.fsm, 10);
        let restored = restore(&head, pieces, Limits::default());
        assert!(restored.is_ok(), "{before} deleted before: {restored:?}");
    }
}

#[test]
fn a_snapshot_includes_a_database_that_is_cleared_later() {
    let mut node = Node::new();
    for i in 0..1000 {
        node.run(1, set(&format!("{i}"), "old", Expiry::Never));
    }

    let head = node.fsm.begin_snapshot();
    node.run(1, set("1", "new", Expiry::Never));
    node.run(1, Command::Clear { db: None });
    node.run(1, set("2", "new", Expiry::Never));
    assert!(retained_bytes(&node.fsm) >= 1000 * (27 + 3));

    let pieces = rest_of_snapshot(&mut node.fsm, 10);
    assert_eq!(retained_bytes(&node.fsm), 0);
    let restored = restore(&head, pieces, Limits::default()).unwrap();
    assert_eq!((restored.keys(), node.fsm.keys()), (1000, 1));
    while node.fsm.reclaim(10) {}
}

#[test]
fn a_snapshot_adds_memory_only_when_its_old_items_are_replaced() {
    let mut node = Node::new();
    let fill = |node: &mut Node, count| {
        for i in 0..count {
            node.run(1, set(&format!("{i}"), &"v".repeat(1000), Expiry::Never));
        }
    };
    fill(&mut node, 100);
    let head = node.fsm.begin_snapshot();
    fill(&mut node, 50);
    let growth_bytes = node.fsm.snapshot_growth_bytes();
    assert!((50_000..60_000).contains(&growth_bytes));

    node.run(1, Command::Clear { db: None });
    assert!(node.fsm.snapshot_growth_bytes() <= growth_bytes);
    fill(&mut node, 100);
    assert!(node.fsm.snapshot_growth_bytes() > 100_000);

    let pieces = rest_of_snapshot(&mut node.fsm, 10);
    assert_eq!(restore(&head, pieces, Limits::default()).unwrap().keys(), 100);
    assert_eq!(node.fsm.snapshot_growth_bytes(), 0);
}

#[test]
fn a_damaged_snapshot_is_refused() {
    let mut node = Node::new();
    for i in 0..50 {
        node.run(1, set(&format!("{i}"), "v", Expiry::AfterMs(100)));
    }
    let session = node.open(1);
    node.retry(1, session, 1, increment("n", 1));
    let head = node.fsm.begin_snapshot();
    let pieces = rest_of_snapshot(&mut node.fsm, 10);
    let restore = |head: &SnapshotHead, pieces| restore(head, pieces, Limits::default());
    assert!(restore(&head, pieces.clone()).is_ok());

    let mismatch = |what| RestoreError::Mismatch { applied: 52, what };
    let missing = restore(&head, pieces[1..].to_vec()).unwrap_err();
    assert_eq!(missing, mismatch("numbers of keys"));
    assert_eq!(
        missing.to_string(),
        "the snapshot of index 52 is damaged: its numbers of keys differ from its header"
    );
    let twice = [&pieces[..], &pieces[..1]].concat();
    assert!(matches!(restore(&head, twice), Err(RestoreError::Malformed(_))));

    let mut altered = pieces.clone();
    let mut bytes = altered[0].to_vec();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    altered[0] = bytes.into();
    assert_eq!(restore(&head, altered).unwrap_err(), mismatch("contents"));

    let mut later = head.clone();
    later.log_time_ms += 1;
    assert_eq!(
        restore(&later, pieces.clone()).unwrap_err(),
        mismatch("users, sessions or log time")
    );

    let mut bytes = Vec::new();
    head.encode(&mut bytes);
    for end in 0..bytes.len() {
        assert!(SnapshotHead::decode(bytes[..end].to_vec().into()).is_err(), "cut at {end}");
    }
}

/// Snapshot files contain these bytes.
#[test]
fn the_encoding_of_a_piece_does_not_change() {
    let mut node = Node::before_first_entry();
    node.run(1, set("key", "v", Expiry::AtMs(0x0203)));
    let head = node.fsm.begin_snapshot();
    let pieces = rest_of_snapshot(&mut node.fsm, 1);
    let expected = [
        &[1, 0, 0, 0, 0][..],      // one item, of database 0
        &[3, 2, 0, 0, 0, 0, 0, 0], // expiry time
        &[1, 0, 0, 0, 0, 0, 0, 0], // version
        &[3, 0, 0, 0, b'k', b'e', b'y', 1, 0, 0, 0, b'v'],
    ];
    assert_eq!(pieces, [expected.concat()]);

    let mut bytes = Vec::new();
    head.encode(&mut bytes);
    assert_eq!(bytes.len(), 1 + 3 * 8 + 16 * 3 * 8 + 4, "the head has no sessions");
    assert_eq!(bytes[..17], [1, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn a_piece_can_be_sent_to_another_thread() {
    fn is_send<T: Send + 'static>() {}
    is_send::<Piece>();
    is_send::<SnapshotHead>();
    is_send::<Restore>();
}
