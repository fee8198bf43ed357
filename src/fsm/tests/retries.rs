//! A write that is sent twice in a session is executed once.

use super::*;

fn count(node: &Node) -> i64 {
    node.value("n").map_or(0, |value| String::from_utf8_lossy(&value).parse().unwrap())
}

fn done(reply: &Reply) -> i64 {
    match one(reply.clone()) {
        Answer::Integer(number) => number,
        answer => panic!("{answer:?}"),
    }
}

/// Whether the write was refused because its session is unknown.
fn is_session_expired(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(ErrorKind::SessionExpired, _))
}

/// Whether the outcome of the write is unknown, so the client must not send it in another session.
fn is_outcome_unknown(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(ErrorKind::Unknown, _))
}

#[test]
fn a_retry_gets_the_same_reply() {
    let mut node = Node::new();
    let session = node.open(1);
    for sequence in 1..=5 {
        let first = node.retry(1, session, sequence, increment("n", 1));
        node.run(1, increment("n", 100));
        assert_eq!(node.retry(1, session, sequence, increment("n", 1)), first);
    }
    assert_eq!(count(&node), 505);
}

#[test]
fn the_reply_of_a_failed_guard_is_kept() {
    let mut node = Node::new();
    let session = node.open(1);
    let guard = crate::request::Guard { key: key("a"), version: 9 };
    let batch = Batch { guards: vec![guard], commands: vec![increment("n", 1)] };
    let stamp = Some(SessionStamp { session, sequence: 1 });
    let action = Action::Run { batch, session: stamp };
    assert_eq!(node.apply(1, action.clone()), Reply::GuardFailed);
    assert_eq!(node.apply(1, action), Reply::GuardFailed);
    assert_eq!(count(&node), 0);
}

#[test]
fn writes_can_arrive_in_any_order() {
    let mut node = Node::new();
    let session = node.open(1);
    for sequence in [3, 1, 3, 2, 1, 2] {
        node.retry(1, session, sequence, increment("n", 1));
    }
    assert_eq!(count(&node), 3);
}

#[test]
fn a_write_below_the_window_is_not_executed() {
    let mut node = Node::with(sessions(SessionLimits { window: 4, ..SessionLimits::FORMAT }));
    let session = node.open(1);
    assert!(
        is_outcome_unknown(&node.retry(1, session, 0, increment("n", 1))),
        "sequence numbers begin at 1"
    );

    node.retry(1, session, 1, increment("n", 1));
    node.retry(1, session, 100, increment("n", 1));
    assert!(
        is_outcome_unknown(&node.retry(1, session, 1, increment("n", 1))),
        "the reply was dropped"
    );
    assert!(
        is_outcome_unknown(&node.retry(1, session, 96, increment("n", 1))),
        "the number was skipped"
    );
    assert_eq!(
        done(&node.retry(1, session, 97, increment("n", 1))),
        3,
        "the number is in the window"
    );
    assert_eq!(count(&node), 3);

    node.retry(1, session, u64::MAX, increment("n", 1));
    assert!(is_outcome_unknown(&node.retry(1, session, 98, increment("n", 1))));
    assert_eq!(count(&node), 4);
}

#[test]
fn writes_of_unknown_and_expired_sessions_are_refused() {
    let mut node = Node::with(sessions(SessionLimits { idle_ms: 100, ..SessionLimits::FORMAT }));
    assert!(is_session_expired(&node.retry(1, 77, 1, increment("n", 1))));
    let used = node.open(1);
    let idle = node.open(1);
    node.retry(60, used, 1, increment("n", 1));
    node.retry(100, idle, 1, increment("n", 1));
    node.retry(159, used, 1, increment("n", 1));
    assert_eq!(node.fsm.sessions(), 2, "a retry counts as a use");

    node.tick(200);
    assert_eq!(node.fsm.sessions(), 1);
    assert!(is_session_expired(&node.retry(201, idle, 2, increment("n", 1))));
    assert_eq!(done(&node.retry(202, used, 2, increment("n", 1))), 3);
}

/// If more sessions expire than an entry removes, the others are refused as well.
#[test]
fn an_expired_session_is_refused_before_it_is_removed() {
    let mut node = Node::with(sessions(SessionLimits { idle_ms: 100, ..SessionLimits::FORMAT }));
    let sessions: Vec<u64> = (0..100).map(|_| node.open(1)).collect();
    let last = *sessions.last().unwrap();
    assert!(is_session_expired(&node.retry(101, last, 1, increment("n", 1))));
    assert_eq!(node.fsm.sessions(), 100 - MAX_EXPIRED_PER_ENTRY);
}

#[test]
fn the_session_that_is_idle_longest_is_removed_first() {
    let mut node = Node::with(sessions(SessionLimits { count: 2, ..SessionLimits::FORMAT }));
    let first = node.open(1);
    let second = node.open(1);
    node.retry(1, first, 1, increment("n", 1));
    let third = node.open(1);
    assert_eq!(node.fsm.sessions(), 2);
    assert!(is_session_expired(&node.retry(1, second, 1, increment("n", 1))));
    assert_eq!(done(&node.retry(1, first, 1, increment("n", 1))), 1);
    assert_eq!(done(&node.retry(1, third, 1, increment("n", 1))), 2);
}

/// If the reply of a write was dropped, the session still knows that the write was executed.
#[test]
fn the_kept_replies_of_a_session_have_a_maximum_size() {
    let limits = sessions(SessionLimits { replies_bytes: 3000, ..SessionLimits::FORMAT });
    let mut node = Node::with(limits);
    node.run(1, set("big", &"v".repeat(1000), Expiry::Never));
    let base = node.fsm.memory_bytes();
    let session = node.open(1);
    let get = || Command::Get(key("big"));
    for sequence in 1..=6 {
        node.retry(1, session, sequence, get());
        assert!(node.fsm.memory_bytes() - base <= 3000);
    }
    assert!(is_outcome_unknown(&node.retry(1, session, 1, increment("n", 1))));
    assert!(matches!(one(node.retry(1, session, 6, get())), Answer::Item(Some(_))));

    node.run(1, set("big", &"v".repeat(4000), Expiry::Never));
    node.retry(1, session, 7, get());
    assert!(
        is_outcome_unknown(&node.retry(1, session, 7, get())),
        "a reply above the limit is not kept"
    );
    assert!(
        !is_outcome_unknown(&node.retry(1, session, 6, get())),
        "the other replies are still kept"
    );
    assert_eq!(count(&node), 0);
    copy(&mut node.fsm);
}

#[test]
fn all_sessions_together_have_a_maximum_size() {
    let mut node =
        Node::with(sessions(SessionLimits { total_bytes: 5000, ..SessionLimits::FORMAT }));
    node.run(1, set("big", &"v".repeat(1000), Expiry::Never));
    let base = node.fsm.memory_bytes();
    for _ in 0..10 {
        let session = node.open(1);
        node.retry(1, session, 1, Command::Get(key("big")));
        assert!(node.fsm.memory_bytes() - base <= 5000);
    }
    assert_eq!(node.fsm.sessions(), 3);
}

#[test]
fn a_retry_is_recognized_after_restoring_a_snapshot() {
    let mut node = Node::new();
    let session = node.open(1);
    let first = node.retry(1, session, 2, increment("n", 1));
    let head = node.fsm.begin_snapshot();
    node.retry(1, session, 3, increment("n", 1));

    let pieces = rest_of_snapshot(&mut node.fsm, 10);
    let fsm = restore(&head, pieces, Limits::default()).unwrap();
    let mut restored = Node { fsm, log: Vec::new() };
    assert_eq!(restored.retry(1, session, 2, increment("n", 1)), first);
    assert_eq!(count(&restored), 1);
    assert_eq!(
        done(&restored.retry(1, session, 3, increment("n", 1))),
        2,
        "this write is not in the snapshot"
    );
}
