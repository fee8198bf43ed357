//! Expiry times, including cases that other caches got wrong.

use super::*;
use crate::request::{Failure, Ttl};

fn ttl(node: &Node, name: &str, at_ms: u64) -> Ttl {
    match node.ask(at_ms, Command::Ttl(key(name))) {
        Answer::Ttl(ttl) => ttl,
        answer => panic!("{answer:?}"),
    }
}

#[test]
fn log_time_never_goes_back() {
    let mut node = Node::new();
    node.run(100, set("a", "1", Expiry::AfterMs(50)));
    node.tick(150);
    assert_eq!(node.value("a"), None);
    node.tick(10);
    assert_eq!((node.fsm.log_time_ms(), node.value("a")), (150, None));
}

#[test]
fn a_key_is_absent_from_its_expiry_time_on() {
    let mut node = Node::new();
    node.run(100, set("a", "1", Expiry::AfterMs(50)));
    assert_eq!(ttl(&node, "a", 0), Ttl::Ms(50));
    assert_eq!(ttl(&node, "a", 149), Ttl::Ms(1));
    assert_eq!(ttl(&node, "a", 150), Ttl::Absent);
    assert_eq!(node.fsm.next_deadline_ms(), Some(150));
    node.tick(150);
    assert_eq!((node.fsm.keys(), node.fsm.next_deadline_ms()), (0, None));
}

/// If more keys expire than an entry removes, the others are absent as well.
#[test]
fn expired_keys_are_absent_before_they_are_removed() {
    let mut node = Node::new();
    for i in 0..200 {
        node.run(1, set(&format!("{i}"), "1", Expiry::AtMs(50)));
    }
    let last = set("stays", "1", Expiry::Never);
    assert_eq!(node.run(50, last), Answer::Stored { version: 201 });
    assert_eq!(node.fsm.keys(), 200 - MAX_EXPIRED_PER_ENTRY as u64 + 1);
    assert_eq!(node.ask(0, Command::Count { db: 0 }), Answer::Integer(1));
    for i in 0..200 {
        assert_eq!(node.value(&format!("{i}")), None);
    }

    assert_eq!(node.fsm.next_deadline_ms(), Some(50), "some expired keys are left");
    node.tick(50);
    node.tick(50);
    node.tick(50);
    assert_eq!((node.fsm.keys(), node.fsm.next_deadline_ms()), (1, None));
}

/// Returns a node whose keys have all expired, and the name of one that is not removed yet.
fn with_an_expired_key() -> (String, Node) {
    let mut node = Node::new();
    for i in 0..100 {
        node.run(1, set(&format!("{i}"), "7", Expiry::AtMs(50)));
    }
    node.tick(50);
    let is_stored = |name: &String| node.fsm.store.find(&key(name)).is_some();
    let name = (0..100).map(|i| format!("{i}")).find(is_stored).unwrap();
    (name, node)
}

/// In Redis issue 1026, EXPIRE made an expired key exist again. Here each write is executed before
/// the expired key is removed.
#[test]
fn no_command_brings_an_expired_key_back() {
    let writes = |name: &str| {
        [
            (expire(name, Expiry::AfterMs(100)), Answer::Integer(0)),
            (expire(name, Expiry::Never), Answer::Integer(0)),
            (expire(name, Expiry::Keep), Answer::Integer(0)),
            (Command::Delete(key(name)), Answer::Integer(0)),
            (
                set_if(name, "new", Expiry::Keep, Condition::IfPresent),
                Answer::NotStored { version: 0 },
            ),
            (
                set_if(name, "new", Expiry::Keep, Condition::IfValue("7".into())),
                Answer::NotStored { version: 0 },
            ),
        ]
    };

    for i in 0..writes("").len() {
        let (name, mut node) = with_an_expired_key();
        // Run the command without removing expired keys first, as an entry would.
        let (command, expected) = writes(&name).into_iter().nth(i).unwrap();
        let mut execution = Execution::new(&mut node.fsm.store, 50, 0, node.fsm.applied);
        assert_eq!(one(execution.run(&Batch::of(command)).unwrap()), expected);
        assert_eq!(node.value(&name), None);
    }
}

#[test]
fn a_write_to_an_expired_key_makes_a_new_key() {
    let writes = |name: &str| {
        [
            (set(name, "new", Expiry::Keep), "new"),
            (set_if(name, "new", Expiry::Never, Condition::IfAbsent), "new"),
            (set_if(name, "new", Expiry::Never, Condition::IfVersion(0)), "new"),
            (increment(name, 1), "1"),
        ]
    };

    for i in 0..writes("").len() {
        let (name, mut node) = with_an_expired_key();
        let (command, expected) = writes(&name).into_iter().nth(i).unwrap();
        let mut execution = Execution::new(&mut node.fsm.store, 50, 0, node.fsm.applied);
        execution.run(&Batch::of(command));
        assert_eq!(node.value(&name), Some(expected.to_owned().into()));
        assert_eq!(ttl(&node, &name, 0), Ttl::Never, "the old expiry time is gone too");
        for _ in 0..3 {
            node.tick(60);
        }
        assert_eq!(node.fsm.keys(), 1);
        copy(&mut node.fsm);
    }
}

#[test]
fn a_set_removes_the_expiry_time_unless_told_to_keep_it() {
    let mut node = Node::new();
    node.run(1, set("a", "1", Expiry::AfterMs(50)));
    node.run(2, set("a", "2", Expiry::Keep));
    assert_eq!(ttl(&node, "a", 0), Ttl::Ms(49));
    node.run(2, increment("a", 1));
    assert_eq!(ttl(&node, "a", 0), Ttl::Ms(49));
    node.run(2, set("a", "3", Expiry::Never));
    assert_eq!(ttl(&node, "a", 0), Ttl::Never);
    assert_eq!(node.fsm.next_deadline_ms(), None);
}

#[test]
fn an_expiry_time_that_is_not_in_the_future_deletes_the_key() {
    let mut node = Node::new();
    for expiry in [Expiry::AfterMs(0), Expiry::AtMs(0), Expiry::AtMs(100)] {
        node.run(100, set("a", "1", Expiry::Never));
        assert_eq!(node.run(100, expire("a", expiry)), Answer::Integer(1));
        assert_eq!((node.value("a"), node.fsm.keys()), (None, 0));
        node.run(100, set("a", "1", Expiry::Never));
        let version = node.fsm.applied() + 1;
        assert_eq!(node.run(100, set("a", "2", expiry)), Answer::Stored { version });
        assert_eq!((node.value("a"), node.fsm.keys()), (None, 0));
    }
}

#[test]
fn an_expiry_time_can_be_moved() {
    let mut node = Node::new();
    let later = |name, ms| expire(name, Expiry::LaterMs(ms));
    node.run(100, set("a", "1", Expiry::AtMs(150)));
    let version = node.fsm.applied();
    assert_eq!(node.run(120, later("a", 1000)), Answer::Integer(1));
    assert_eq!(ttl(&node, "a", 0), Ttl::Ms(1030), "the current time has no influence");
    assert_eq!(node.run(120, later("a", -900)), Answer::Integer(1));
    assert_eq!(ttl(&node, "a", 0), Ttl::Ms(130));
    assert_eq!(
        node.run(120, set("a", "2", Expiry::LaterMs(10))),
        Answer::Stored { version: version + 3 }
    );
    assert_eq!((node.value("a"), ttl(&node, "a", 0)), (Some("2".into()), Ttl::Ms(140)));

    for beyond in [i64::MAX, i64::MAX - 259] {
        assert_eq!(node.run(120, later("a", beyond)), Answer::Failed(Failure::InvalidExpiry));
    }
    assert_eq!(ttl(&node, "a", 0), Ttl::Ms(140));

    // A key without an expiry time stays without one.
    node.run(120, set("b", "1", Expiry::Never));
    let before = node.fsm.contents_hash();
    assert_eq!(node.run(120, later("b", 50)), Answer::Integer(0));
    assert_eq!(node.run(120, later("absent", 50)), Answer::Integer(0));
    assert_eq!(ttl(&node, "b", 0), Ttl::Never);
    assert_eq!(node.fsm.contents_hash(), before, "no key was changed");

    for over in [-140, -141, i64::MIN] {
        node.run(120, set("a", "1", Expiry::AtMs(260)));
        assert_eq!(node.run(120, later("a", over)), Answer::Integer(1));
        assert_eq!(node.value("a"), None, "{over}");
    }
}

#[test]
fn expiry_times_that_are_too_large_fail() {
    let mut node = Node::new();
    node.run(100, set("a", "1", Expiry::Never));
    let refused = Answer::Failed(Failure::InvalidExpiry);
    let beyond = [
        Expiry::AfterMs(u64::MAX),
        Expiry::AfterMs(u64::MAX - 99),
        Expiry::AfterMs(MAX_TIME_MS - 99),
        Expiry::AtMs(MAX_TIME_MS + 1),
        Expiry::AtMs(u64::MAX),
    ];
    for expiry in beyond {
        assert_eq!(node.run(100, set("a", "2", expiry)), refused);
        assert_eq!(node.run(100, set("absent", "2", expiry)), refused);
        assert_eq!(node.run(100, expire("a", expiry)), refused);
        assert_eq!(node.run(100, expire("absent", expiry)), refused);
    }
    assert_eq!(node.value("a"), Some("1".into()));

    for expiry in [Expiry::AfterMs(MAX_TIME_MS - 100), Expiry::AtMs(MAX_TIME_MS)] {
        node.run(100, set("a", "2", expiry));
        assert_eq!(ttl(&node, "a", 0), Ttl::Ms(MAX_TIME_MS - 100));
    }
    node.tick(MAX_TIME_MS);
    assert_eq!(node.value("a"), None, "even the latest expiry time is reached");
}

#[test]
fn all_commands_of_a_batch_have_one_time_and_one_version() {
    let mut node = Node::new();
    let commands = vec![
        set("a", "1", Expiry::AfterMs(10)),
        increment("a", 4),
        Command::Ttl(key("a")),
        expire("a", Expiry::AfterMs(0)),
        Command::Exists(key("a")),
    ];
    let batch = Batch::all(commands);
    let Reply::Answers(answers) = node.apply(5, Action::Run { batch, session: None }) else {
        panic!("answers")
    };
    let expected = [
        Answer::Stored { version: 1 },
        Answer::Integer(5),
        Answer::Ttl(Ttl::Ms(10)),
        Answer::Integer(1),
        Answer::Integer(0),
    ];
    assert_eq!(answers, expected);
}

#[test]
fn a_read_has_to_wait_for_an_expiry_time_after_log_time() {
    let mut node = Node::new();
    node.run(100, set("a", "1", Expiry::AtMs(150)));
    node.run(100, set("b", "1", Expiry::Never));
    let waits = |node: &Node, command, at_ms| node.fsm.has_deadline_by(&Batch::of(command), at_ms);
    assert!(!waits(&node, Command::Get(key("a")), 149));
    assert!(waits(&node, Command::Get(key("a")), 150));
    assert!(waits(&node, Command::Exists(key("a")), 200));
    assert!(waits(&node, Command::Ttl(key("a")), 200));
    assert!(!waits(&node, Command::Get(key("b")), 200));

    assert!(!waits(&node, Command::Count { db: 0 }, 149));
    assert!(waits(&node, Command::Count { db: 0 }, 150));
    assert!(!waits(&node, Command::Count { db: 1 }, 150));

    let when = |command| Command::When { tests: Vec::new(), then: vec![command] };
    let scan = || Command::Scan { db: 0, cursor: 0, count: 1, pattern: None };
    for command in [scan(), when(scan()), when(Command::Count { db: 0 })] {
        assert!(!waits(&node, command.clone(), 149));
        assert!(waits(&node, command, 150));
    }
    assert!(waits(&node, Command::Deadline(key("a")), 150));
    assert!(waits(&node, when(Command::Get(key("a"))), 150));

    let guard = crate::request::Guard { key: key("a"), version: 1 };
    let guarded = Batch { guards: vec![guard], commands: Vec::new() };
    assert!(node.fsm.has_deadline_by(&guarded, 150));

    node.tick(150);
    assert!(!waits(&node, Command::Get(key("a")), 200), "log time has reached the expiry time");
    assert!(!waits(&node, Command::Count { db: 0 }, 200));
}

#[test]
fn a_query_can_not_contain_a_write() {
    let node = Node::new();
    let reply = node.fsm.query(&Batch::of(increment("a", 1)), 0);
    assert!(matches!(reply, Reply::Error(ErrorKind::Invalid, _)));
}

#[test]
#[should_panic(expected = "in order, without gaps")]
fn applying_an_entry_twice_panics() {
    let mut node = Node::new();
    node.tick(1);
    node.fsm.apply_non_command(1);
}

/// Nodes of different versions compare these hashes. If this test fails, the state hash needs a new
/// version.
#[test]
fn the_state_hash_does_not_change() {
    let mut node = Node::before_first_entry();
    assert_eq!(node.fsm.state_hash(0), 0xf5cc_c8e4_b8f6_85b0);
    node.run(100, set("a", "1", Expiry::AfterMs(50)));
    node.run(100, set("b", &"v".repeat(5000), Expiry::Never));
    let session = node.open(110);
    node.retry(120, session, 1, increment("a", 1));
    assert_eq!(node.fsm.state_hash(7), 0xa083_5fef_2311_f6c3);
    assert_eq!(node.fsm.size().weight_bytes, 5506);
}
