//! Commands that change an existing value, or rename or copy a key.

use super::conditions::when;
use super::*;
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::request::{Failure, Only, Ttl};

type Edit = fn(&str) -> Command;
type Move = fn(&Key, &Key, bool) -> Command;

fn append(name: &str, value: &str) -> Command {
    Command::Append { key: key(name), value: value.to_owned().into() }
}

fn set_range(name: &str, offset: usize, value: &str) -> Command {
    let key = key(name);
    let value = value.to_owned().into();
    Command::SetRange { key, offset: offset as u32, value }
}

pub fn add(name: &str, by: &str) -> Command {
    Command::IncrementFloat { key: key(name), by: by.to_owned().into() }
}

fn rename(from: &Key, to: &Key, replace: bool) -> Command {
    Command::Rename { from: from.clone(), to: to.clone(), replace }
}

fn copy_to(from: &Key, to: &Key, replace: bool) -> Command {
    Command::Copy { from: from.clone(), to: to.clone(), replace }
}

fn in_db(db: u8, name: &str) -> Key {
    Key { db, name: name.to_owned().into() }
}

/// A key's value, version and expiry time.
pub fn get_with_expiry(node: &Node, key: &Key) -> Option<(Bytes, u64, Ttl)> {
    let expiry_time = match node.ask(0, Command::Deadline(key.clone())) {
        Answer::Ttl(expiry_time) => expiry_time,
        answer => panic!("{answer:?}"),
    };
    match node.ask(0, Command::Get(key.clone())) {
        Answer::Item(item) => item.map(|item| (item.value, item.version, expiry_time)),
        answer => panic!("{answer:?}"),
    }
}

/// Runs a command, and checks that it changes no key.
pub fn run_without_effect(node: &mut Node, command: Command) -> Answer {
    let before = node.fsm.store.totals();
    let context = format!("{command:?}");
    let at_ms = node.fsm.log_time_ms();
    let answer = node.run(at_ms, command);
    assert_eq!(node.fsm.store.totals(), before, "{context}");
    answer
}

pub fn failed(failure: Failure) -> Answer {
    Answer::Failed(failure)
}

#[test]
fn values_are_appended_to_and_overwritten() {
    let mut node = Node::new();
    assert_eq!(node.run(1, append("a", "12")), Answer::Integer(2), "an absent key counts as empty");
    assert_eq!(node.run(1, append("a", "345")), Answer::Integer(5));
    assert_eq!(node.value("a"), Some("12345".into()));
    assert_eq!(node.run(1, set_range("a", 1, "xy")), Answer::Integer(5));
    assert_eq!(node.value("a"), Some("1xy45".into()));
    assert_eq!(node.run(1, set_range("a", 4, "yz")), Answer::Integer(6));
    assert_eq!(node.run(1, set_range("a", 8, "!")), Answer::Integer(9));
    assert_eq!(node.value("a"), Some("1xy4yz\0\0!".into()));
    assert_eq!(node.run(1, set_range("b", 2, "z")), Answer::Integer(3));
    assert_eq!(node.value("b"), Some("\0\0z".into()));
    assert_eq!(node.run(1, append("empty", "")), Answer::Integer(0));
    assert_eq!(node.value("empty"), Some("".into()), "as in Redis");
}

#[test]
fn a_small_edit_of_a_large_string_takes_little_work_from_format_4_on() {
    for (format, is_cheap) in [(Format::V3, false), (Format::V4, true)] {
        let mut node = Node::before_first_entry();
        node.fsm.apply_format(1, format, Some(Secret(7)));
        let mut expected = "a".repeat(1_000_000);
        node.run(1, set("k", &expected, Expiry::AtMs(50)));
        node.run(1, append("k", "b"));

        for edit in [append("k", "c"), set_range("k", 1023, "de"), set_range("k", 1_000_004, "f")] {
            assert!(matches!(node.run(1, edit), Answer::Integer(1_000_002..=1_000_005)));
            assert_eq!(node.fsm.last_work_bytes() < 10_000, is_cheap, "{format}");
        }

        expected.replace_range(1023..1025, "de");
        expected.push_str("bc\0\0f");
        let stored = get_with_expiry(&node, &key("k")).unwrap();
        assert!(stored == (expected.into(), node.fsm.applied(), Ttl::Ms(50)), "{format}");
    }
}

#[test]
fn a_peek_has_a_part_and_the_length_of_a_whole_string_and_of_one_in_chunks() {
    let mut node = calls::node();
    let text = "0123456789".repeat(5000);
    node.run(1, set("whole", &text, Expiry::Never));
    node.run(1, append("chunks", &text));
    node.run(1, calls::call("RPUSH list a"));
    let peek = |name, from, to| match node.ask(0, Command::Peek { key: key(name), from, to }) {
        Answer::Nested(Some(answers)) => <[Answer; 2]>::try_from(answers).unwrap(),
        answer => panic!("{answer:?}"),
    };

    for (name, index) in [("whole", 2), ("chunks", 3)] {
        let version = node.fsm.version_at(index);
        for (from, to, part) in [(1, 0, ""), (1022, 1025, "2345"), (-2, 99_999, "89")] {
            let item = Answer::Item(Some(Item { value: part.into(), version }));
            assert_eq!(peek(name, from, to), [item, Answer::Integer(50_000)], "{name}");
        }
    }
    assert_eq!(peek("absent", 0, -1), [Answer::Item(None), Answer::Integer(0)]);
    assert_eq!(peek("list", 0, -1)[0], node.ask(0, Command::Get(key("list"))));
}

#[test]
fn an_edit_keeps_the_expiry_time_and_sets_a_new_version() {
    let edits: [fn() -> Command; 4] =
        [|| append("a", "1"), || set_range("a", 0, "2"), || add("a", "1.5"), || append("a", "")];
    for (i, edit) in edits.into_iter().enumerate() {
        let mut node = Node::new();
        node.run(1, set("a", "1", Expiry::AtMs(50)));
        node.run(2, edit());
        let (_, version, expiry_time) = get_with_expiry(&node, &key("a")).unwrap();
        assert_eq!((version, expiry_time), (2, Ttl::Ms(50)), "{i}");
        node.tick(50);
        assert_eq!((node.fsm.keys(), node.fsm.next_deadline_ms()), (0, None), "{i}");
    }
}

/// A value that has expired but is not removed yet must not become a part of the new value.
#[test]
fn an_edit_of_an_expired_key_makes_a_new_key() {
    let edits: [(Edit, &str); 3] = [
        (|name| append(name, "1"), "1"),
        (|name| set_range(name, 1, "2"), "\0\u{32}"),
        (|name| add(name, "1.5"), "1.5"),
    ];
    for (edit, expected) in edits {
        let (name, mut node) = with_expiring_key(0);
        node.run(50, edit(&name));
        let (value, _, expiry_time) = get_with_expiry(&node, &key(&name)).unwrap();
        assert_eq!((value, expiry_time), (expected.into(), Ttl::Never));
    }
}

/// Returns a node with a key that expires at 50. Too many other keys expire before it, so the next
/// entry doesn't remove it.
fn with_expiring_key(at_ms: u64) -> (String, Node) {
    let mut node = Node::new();
    for i in 0..MAX_EXPIRED_PER_ENTRY * 2 {
        node.run(at_ms, set(&format!("{i}"), "7", Expiry::AtMs(10)));
    }
    node.run(at_ms, set("due", "7", Expiry::AtMs(50)));
    ("due".to_owned(), node)
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn values_have_a_maximum_length() {
    let full = "v".repeat(GROWN_VALUE_BYTES);
    let mut node = Node::new();
    node.run(1, set("a", &full[1..], Expiry::AtMs(50)));
    assert_eq!(run_without_effect(&mut node, append("a", "12")), failed(Failure::TooLong));
    assert_eq!(
        run_without_effect(&mut node, set_range("a", GROWN_VALUE_BYTES - 1, "12")),
        failed(Failure::TooLong)
    );
    assert_eq!(
        run_without_effect(&mut node, set_range("b", u32::MAX as usize, "1")),
        failed(Failure::TooLong)
    );

    let length = Answer::Integer(GROWN_VALUE_BYTES as i64);
    assert_eq!(node.run(1, append("a", "1")), length);
    assert_eq!(run_without_effect(&mut node, append("a", "1")), failed(Failure::TooLong));
    assert_eq!(
        run_without_effect(&mut node, set_range("a", GROWN_VALUE_BYTES, "1")),
        failed(Failure::TooLong)
    );
    assert_eq!(node.run(1, set_range("a", GROWN_VALUE_BYTES - 1, "2")), length);
    assert_eq!(node.run(1, set_range("b", GROWN_VALUE_BYTES - 1, "2")), length);
    assert_eq!(node.run(1, append("c", &full)), length);
    assert_eq!(GROWN_VALUE_BYTES, 16 << 20, "it is a part of the log's format");
}

#[test]
fn writing_no_bytes_changes_nothing() {
    let mut node = Node::new();
    node.run(1, set("a", "123", Expiry::Never));
    for offset in [0, 2, 3, 100, u32::MAX as usize] {
        assert_eq!(run_without_effect(&mut node, set_range("a", offset, "")), Answer::Integer(3));
        assert_eq!(run_without_effect(&mut node, set_range("b", offset, "")), Answer::Integer(0));
    }
    assert_eq!(get_with_expiry(&node, &key("a")), Some(("123".into(), 1, Ttl::Never)));
    assert_eq!(get_with_expiry(&node, &key("b")), None);
}

#[test]
fn decimal_numbers_are_added() {
    let mut node = Node::new();
    let item =
        |value: &str, version| Answer::Item(Some(Item { value: value.to_owned().into(), version }));
    assert_eq!(node.run(1, add("a", "0.1")), item("0.1", 1), "an absent key counts as 0");
    assert_eq!(node.run(1, add("a", "0.2")), item("0.3", 2));
    assert_eq!(node.run(1, add("a", "-1e3")), item("-999.7", 3));
    assert_eq!(node.run(1, add("a", "999.7")), item("0", 4));
    assert_eq!(node.run(1, increment("a", 4)), Answer::Integer(4), "the value is an integer again");
    assert_eq!(get_with_expiry(&node, &key("a")), Some(("4".into(), 5, Ttl::Never)));
}

#[test]
fn a_value_that_is_not_a_number_is_not_changed() {
    let mut node = Node::new();
    node.run(1, set("text", "1x", Expiry::AtMs(50)));
    node.run(1, set("empty", "", Expiry::Never));
    node.run(1, set("large", "1e20", Expiry::Never));
    node.run(1, set("one", "1", Expiry::Never));
    let failing = [
        ("text", "1"),
        ("empty", "1"),
        ("large", "1"),
        ("one", "x"),
        ("one", ""),
        ("absent", "1e21"),
    ];
    for (name, by) in failing {
        assert_eq!(
            run_without_effect(&mut node, add(name, by)),
            failed(Failure::NotAFloat),
            "{name} {by}"
        );
    }
    assert_eq!(node.value("absent"), None);
}

/// The new key has the value and the expiry time of the old one, also in another database.
#[test]
fn a_key_is_renamed_or_copied_with_its_expiry_time() {
    for (from, to) in [(in_db(0, "a"), in_db(0, "b")), (in_db(0, "a"), in_db(3, "a"))] {
        for (command, stays) in [(rename as Move, false), (copy_to, true)] {
            for replace in [false, true] {
                let mut node = Node::new();
                node.run(1, set("a", "1", Expiry::AtMs(50)));
                assert_eq!(node.run(2, command(&from, &to, replace)), Answer::Integer(1));
                assert_eq!(get_with_expiry(&node, &to), Some(("1".into(), 2, Ttl::Ms(50))));
                let original = stays.then(|| ("1".into(), 1, Ttl::Ms(50)));
                assert_eq!(get_with_expiry(&node, &from), original);
                copy(&mut node.fsm);
                node.tick(50);
                assert_eq!((node.fsm.keys(), node.fsm.next_deadline_ms()), (0, None));
            }
        }
    }
}

#[test]
fn an_existing_key_is_replaced_only_if_allowed() {
    for (command, stays) in [(rename as Move, false), (copy_to, true)] {
        let mut node = Node::new();
        node.run(1, set("a", "1", Expiry::Never));
        node.run(1, set("b", "2", Expiry::AtMs(50)));
        let refused = run_without_effect(&mut node, command(&key("a"), &key("b"), false));
        assert_eq!(refused, Answer::Integer(0));
        assert_eq!(node.run(1, command(&key("a"), &key("b"), true)), Answer::Integer(1));
        assert_eq!(get_with_expiry(&node, &key("b")), Some(("1".into(), 4, Ttl::Never)));
        assert_eq!(node.value("a").is_some(), stays);
        assert_eq!(
            node.fsm.next_deadline_ms(),
            None,
            "the expiry time of the replaced key is gone"
        );
    }
}

#[test]
fn renaming_or_copying_a_key_to_itself_changes_nothing() {
    for command in [rename, copy_to] {
        let mut node = Node::new();
        node.run(1, set("a", "1", Expiry::AtMs(50)));
        let a = key("a");
        assert_eq!(run_without_effect(&mut node, command(&a, &a, true)), Answer::Integer(1));
        assert_eq!(run_without_effect(&mut node, command(&a, &a, false)), Answer::Integer(0));
        assert_eq!(get_with_expiry(&node, &a), Some(("1".into(), 1, Ttl::Ms(50))));
    }
}

#[test]
fn an_absent_key_can_not_be_renamed_or_copied() {
    for command in [rename, copy_to] {
        for replace in [false, true] {
            let mut node = Node::new();
            node.run(1, set("b", "1", Expiry::Never));
            for to in ["absent", "b", "c"] {
                let answer =
                    run_without_effect(&mut node, command(&key("absent"), &key(to), replace));
                assert_eq!(answer, failed(Failure::NoSuchKey));
            }

            let (name, mut node) = with_expiring_key(1);
            node.tick(50);
            let answer =
                run_directly_without_effect(&mut node, command(&key(&name), &key("c"), replace));
            assert_eq!(answer, failed(Failure::NoSuchKey), "the key has expired");
        }
    }
}

/// Does the same as [`run_without_effect`], but doesn't remove expired keys first, as an entry
/// would.
fn run_directly_without_effect(node: &mut Node, command: Command) -> Answer {
    let before = node.fsm.store.totals();
    let now_ms = node.fsm.log_time_ms;
    let index = node.fsm.applied;
    let answer = one(Execution::new(&mut node.fsm.store, now_ms, 0, index)
        .run(&Batch::of(command))
        .unwrap());
    assert_eq!(node.fsm.store.totals(), before);
    answer
}

/// An expired key is absent, so it doesn't prevent another key from getting its name.
#[test]
fn an_expired_key_can_be_replaced() {
    for command in [rename, copy_to] {
        let (name, mut node) = with_expiring_key(1);
        node.run(1, set("a", "1", Expiry::Never));
        let index = node.fsm.applied() + 1;
        let answer = node.run(50, command(&key("a"), &key(&name), false));
        assert_eq!(answer, Answer::Integer(1));
        assert_eq!(get_with_expiry(&node, &key(&name)), Some(("1".into(), index, Ttl::Never)));
        for _ in 0..4 {
            node.tick(60);
        }
        assert!(node.value(&name).is_some());
        copy(&mut node.fsm);
    }
}

/// Compares totals instead of the state hash, because the hash includes versions.
#[test]
fn undoing_a_change_restores_the_totals() {
    let mut node = Node::new();
    node.run(1, set("a", "12", Expiry::AtMs(1000)));
    node.run(1, set("b", &"b".repeat(2000), Expiry::Never));
    let numbers =
        |node: &Node| (node.fsm.keys(), node.fsm.memory_bytes(), node.fsm.next_deadline_ms());
    let before = numbers(&node);

    let a = key("a");
    let b = key("b");
    let c = in_db(7, "a longer name");
    let rounds: Vec<Vec<Command>> = vec![
        vec![append("a", &"x".repeat(5000)), set("a", "12", Expiry::Keep)],
        vec![set_range("a", 3000, "x"), set("a", "12", Expiry::Keep)],
        vec![add("a", "0.5"), add("a", "-.5")],
        vec![add("c", "1e19"), Command::Delete(key("c"))],
        vec![rename(&a, &c, false), rename(&c, &a, false)],
        vec![rename(&b, &c, true), rename(&c, &b, true)],
        vec![copy_to(&a, &c, false), copy_to(&b, &c, true), Command::Clear { db: Some(7) }],
        vec![
            Command::ExpireOnly { key: b.clone(), expiry: Expiry::AtMs(9), only: Only::IfNone },
            expire("b", Expiry::Never),
        ],
        vec![
            Command::ExpireOnly { key: a.clone(), expiry: Expiry::AtMs(2000), only: Only::IfLater },
            Command::ExpireOnly {
                key: a.clone(),
                expiry: Expiry::AtMs(1000),
                only: Only::IfEarlier,
            },
        ],
        vec![when(
            &[],
            vec![append("c", "1"), rename(&key("c"), &c, true), Command::Delete(c.clone())],
        )],
    ];

    for round in rounds {
        let context = format!("{round:?}");
        for command in round {
            let answer = node.run(1, command);
            assert!(
                !matches!(answer, Answer::Failed(_) | Answer::Integer(0)),
                "{context}: {answer:?}"
            );
        }
        assert_eq!(numbers(&node), before, "{context}");
        copy(&mut node.fsm);
    }
    assert_eq!(
        (node.value("a"), node.value("b")),
        (Some("12".into()), Some("b".repeat(2000).into()))
    );
}

/// The snapshot keeps the old values, and the size of the data set is still correct.
#[test]
fn edits_do_not_change_a_snapshot_that_was_begun() {
    let mut node = Node::new();
    for i in 0..50 {
        node.run(1, set(&format!("{i}"), "1", Expiry::AtMs(1000)));
    }

    let hash = node.fsm.state_hash(1);
    let head = node.fsm.begin_snapshot();
    for i in 0..50 {
        let name = format!("{i}");
        let other = key(&format!("{}", (i * 7 + 1) % 60));
        let only = Only::IfLater;
        node.run(1, append(&name, "2"));
        node.run(1, add(&name, "0.5"));
        node.run(1, Command::ExpireOnly { key: key(&name), expiry: Expiry::AtMs(2000), only });
        node.run(1, copy_to(&key(&name), &other, true));
        node.run(1, rename(&other, &key(&name), true));
    }

    let pieces = rest_of_snapshot(&mut node.fsm, 10);
    let restored = restore(&head, pieces, Limits::default()).unwrap();
    assert_eq!((restored.state_hash(1), restored.keys()), (hash, 50));
    copy(&mut node.fsm);
}

/// Without sessions, an APPEND that is repeated after a timeout would append twice.
#[test]
fn a_repeated_append_is_executed_once() {
    let mut node = Node::new();
    let session = node.open(1);
    let first = node.retry(1, session, 1, append("a", "12"));
    assert_eq!(first, Reply::Answers(vec![Answer::Integer(2)]));
    let head = node.fsm.begin_snapshot();
    node.run(1, append("a", "3"));
    assert_eq!(node.retry(1, session, 1, append("a", "12")), first);
    assert_eq!(node.value("a"), Some("123".into()));

    let pieces = rest_of_snapshot(&mut node.fsm, 10);
    let fsm = restore(&head, pieces, Limits::default()).unwrap();
    let mut restored = Node { fsm, log: Vec::new() };
    assert_eq!(restored.retry(1, session, 1, append("a", "12")), first);
    assert_eq!(restored.value("a"), Some("12".into()));
    assert_eq!(
        restored.retry(1, session, 2, append("a", "3")),
        Reply::Answers(vec![Answer::Integer(3)])
    );
}

/// A session also keeps failures and the answers of commands with conditions.
#[test]
fn a_repeated_edit_gets_the_same_reply() {
    let mut node = Node::new();
    let session = node.open(1);
    let commands = [
        add("a", "1.5"),
        add("a", "x"),
        when(&[("a", Condition::IfAbsent)], vec![increment("n", 1)]),
        when(&[("a", Condition::IfPresent)], vec![append("a", "1")]),
        rename(&key("absent"), &key("b"), true),
        append("a", &"x".repeat(GROWN_VALUE_BYTES)),
    ];
    let replies: Vec<Reply> = (1..)
        .zip(&commands)
        .map(|(at, command)| node.retry(1, session, at, command.clone()))
        .collect();

    node.run(1, Command::Clear { db: None });
    for (sequence, (command, reply)) in (1..).zip(commands.into_iter().zip(&replies)) {
        assert_eq!(node.retry(1, session, sequence, command), *reply);
    }
    assert_eq!(node.fsm.keys(), 0);
}
