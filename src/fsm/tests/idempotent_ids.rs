//! The removal of a stream's expired idempotent ids, which no client may notice.

use super::calls::{call, shown};
use super::*;

/// The ids of [`fill`] expire at this time.
const EXPIRY_MS: u64 = 101_000;

/// Adds this many messages with ids to a stream, and trims its entries away.
fn fill(node: &mut Node, name: &str, count: usize) {
    for number in 0..count {
        let line = format!("XADD {name} IDMP producer{number} id MAXLEN 0 * field value");
        assert!(shown(node.run(1000, call(&line))).starts_with("1000-"));
    }
}

fn remove_all(node: &mut Node) {
    assert_eq!(node.fsm.next_removal_ms(), Some(EXPIRY_MS));
    for _ in 0..node.fsm.entries_to_expire(EXPIRY_MS) {
        node.tick(EXPIRY_MS);
    }
    assert_eq!(node.fsm.next_removal_ms(), None);
}

#[test]
fn an_idle_stream_frees_its_expired_ids_and_nothing_else_changes() {
    for count in [1, 3 * MAX_EXPIRED_PER_ENTRY] {
        let mut node = Node::new();
        fill(&mut node, "s", count);
        let version = node.fsm.find(&key("s")).unwrap().version();
        let full_bytes = node.fsm.memory_bytes();
        assert_eq!(node.fsm.expiring_collections()[0], 0);
        assert!(!node.fsm.has_deadline_by(&Batch::of(call("XLEN s")), EXPIRY_MS));

        node.tick(EXPIRY_MS - 1);
        assert_eq!(node.fsm.memory_bytes(), full_bytes);

        node.fsm = copy(&mut node.fsm);
        node.fsm.listen(true);
        remove_all(&mut node);
        assert!(node.fsm.memory_bytes() < full_bytes.min(400), "{}", node.fsm.memory_bytes());
        assert_eq!(node.fsm.find(&key("s")).unwrap().version(), version);
        assert_eq!(node.fsm.last_expired_members(), 0);
        assert_eq!(node.fsm.take_events(), []);
    }
}

/// A snapshot tells old items from new ones by their versions, which this removal keeps.
#[test]
fn a_snapshot_has_each_stream_once_with_the_ids_from_its_beginning() {
    let mut node = Node::new();
    for number in 0..200 {
        fill(&mut node, &format!("s{number}"), if number % 50 == 0 { 100 } else { 1 });
    }
    let hash_before = node.fsm.contents_hash();

    let head = node.fsm.begin_snapshot();
    while node.fsm.next_removal_ms().is_some() {
        node.tick(EXPIRY_MS);
    }
    let pieces = rest_of_snapshot(&mut node.fsm, 7);
    let restored = restore(&head, pieces, Limits::default()).unwrap();
    assert_eq!(restored.contents_hash(), hash_before);
}

#[test]
fn a_stream_of_format_7_keeps_its_ids_until_its_first_write_after_the_raise() {
    let mut node = Node::before_first_entry();
    node.fsm.apply_format(1, Format::V7, None);
    fill(&mut node, "s", 10);
    node.fsm.apply_format(node.fsm.applied() + 1, Format::V8, None);
    assert_eq!(node.fsm.next_removal_ms(), None);

    node.run(2000, call("XADD s * field value"));
    remove_all(&mut node);
}
