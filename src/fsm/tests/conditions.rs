//! Commands that are executed only under a condition.

use super::edit::{add, failed, get_with_expiry, run_without_effect};
use super::*;
use crate::request::{Failure, Only, Test, Ttl};
use crate::util::encoding::digest;

const ALL_CONDITIONS: [Only; 5] =
    [Only::IfNone, Only::IfAny, Only::IfLater, Only::IfEarlier, Only::IfAnyAndEarlier];

/// Each row is for one current expiry time, with the expected answer for each condition. The new
/// expiry time is 60.
#[test]
fn an_expiry_time_is_changed_only_under_its_condition() {
    let table = [
        (None, [0, 0, 0, 0, 0]),
        (Some(Expiry::Never), [1, 0, 0, 1, 0]),
        (Some(Expiry::AtMs(50)), [0, 1, 1, 0, 0]),
        (Some(Expiry::AtMs(60)), [0, 1, 0, 0, 0]),
        (Some(Expiry::AtMs(70)), [0, 1, 0, 1, 1]),
    ];

    for (old, expected) in table {
        for (only, expected) in ALL_CONDITIONS.into_iter().zip(expected) {
            for expiry in [Expiry::AtMs(60), Expiry::AfterMs(40)] {
                let mut node = Node::new();
                if let Some(old) = old {
                    node.run(1, set("a", "1", old));
                }
                node.tick(20);

                let before = get_with_expiry(&node, &key("a"));
                let index = node.fsm.applied() + 1;
                let answer = node.run(20, Command::ExpireOnly { key: key("a"), expiry, only });
                assert_eq!(answer, Answer::Integer(expected), "{old:?} {only:?}");
                let changed = Some(("1".into(), index, Ttl::Ms(60)));
                let after = if expected == 1 { changed } else { before };
                assert_eq!(get_with_expiry(&node, &key("a")), after, "{old:?} {only:?}");
                copy(&mut node.fsm);
            }
        }
    }
}

#[test]
fn an_expiry_time_in_the_past_deletes_the_key_only_under_its_condition() {
    for past in [Expiry::AtMs(0), Expiry::AtMs(20), Expiry::AfterMs(0)] {
        for (only, expected) in ALL_CONDITIONS.into_iter().zip([0, 1, 0, 1, 1]) {
            let mut node = Node::new();
            node.run(1, set("a", "1", Expiry::AtMs(70)));
            let answer = node.run(20, Command::ExpireOnly { key: key("a"), expiry: past, only });
            assert_eq!(answer, Answer::Integer(expected), "{past:?} {only:?}");
            assert_eq!(node.value("a").is_none(), expected == 1, "{past:?} {only:?}");
            assert_eq!(node.fsm.keys() == 0, expected == 1);
        }
    }
}

#[test]
fn an_expiry_time_that_is_too_large_fails_under_any_condition() {
    let mut node = Node::new();
    node.run(1, set("a", "1", Expiry::Never));
    for only in ALL_CONDITIONS {
        for expiry in [Expiry::AtMs(MAX_TIME_MS + 1), Expiry::AfterMs(u64::MAX)] {
            let command = Command::ExpireOnly { key: key("a"), expiry, only };
            assert_eq!(run_without_effect(&mut node, command), failed(Failure::InvalidExpiry));
        }
    }
}

pub fn when(tests: &[(&str, Condition)], then: Vec<Command>) -> Command {
    let test = |(name, condition): &(&str, Condition)| Test {
        key: key(name),
        condition: condition.clone(),
    };
    Command::When { tests: tests.iter().map(test).collect(), then }
}

#[test]
fn commands_run_only_if_all_tests_succeed() {
    let mut node = Node::new();
    node.run(1, set("a", "1", Expiry::Never));
    let holds = [
        ("a", Condition::Always),
        ("absent", Condition::Always),
        ("a", Condition::IfPresent),
        ("absent", Condition::IfAbsent),
        ("a", Condition::IfValue("1".into())),
        ("a", Condition::IfVersion(1)),
        ("absent", Condition::IfVersion(0)),
        ("a", Condition::UnlessValue("2".into())),
        ("absent", Condition::UnlessValue("".into())),
        ("a", Condition::IfDigest(digest(b"1"))),
        ("a", Condition::UnlessDigest(digest(b"2"))),
        ("absent", Condition::UnlessDigest(digest(b""))),
    ];
    let fails = [
        ("absent", Condition::IfPresent),
        ("a", Condition::IfAbsent),
        ("a", Condition::IfValue("2".into())),
        ("absent", Condition::IfValue("".into())),
        ("a", Condition::IfVersion(2)),
        ("absent", Condition::IfVersion(1)),
        ("a", Condition::UnlessValue("1".into())),
        ("a", Condition::IfDigest(digest(b"2"))),
        ("absent", Condition::IfDigest(digest(b""))),
        ("a", Condition::UnlessDigest(digest(b"1"))),
    ];

    for one in fails {
        for at in 0..=holds.len() {
            let mut tests = holds.to_vec();
            tests.insert(at, one.clone());
            let answer = run_without_effect(&mut node, when(&tests, vec![increment("b", 1)]));
            assert_eq!(answer, Answer::Nested(None), "{tests:?}");
        }
    }

    let then = || vec![increment("b", 1), Command::Get(key("b")), add("a", "x")];
    let answer = node.run(1, when(&holds, then()));
    let got = Item { value: "1".into(), version: node.fsm.applied() };
    let expected = vec![Answer::Integer(1), Answer::Item(Some(got)), failed(Failure::NotAFloat)];
    assert_eq!(answer, Answer::Nested(Some(expected)));
    assert_eq!(node.run(1, when(&[], vec![])), Answer::Nested(Some(vec![])));
    assert_eq!(
        node.run(1, when(&[], vec![increment("b", 1)])),
        Answer::Nested(Some(vec![Answer::Integer(2)]))
    );
}

/// A rate limiter increments a counter and then sets its expiry time. If the increment fails
/// because the value is not a number, the key must not get an expiry time.
#[test]
fn a_chain_stops_at_the_first_failure() {
    let mut node = Node::new();
    node.run(1, set("text", "x", Expiry::Never));
    let chain = |tests: &[(&str, Condition)], then| match when(tests, then) {
        Command::When { tests, then } => Command::Chain { tests, then },
        _ => unreachable!("`when` returns a `When`"),
    };
    let expire = |name| Command::Expire { key: key(name), expiry: Expiry::AfterMs(50) };
    let hit = |name| vec![increment(name, 1), expire(name), Command::Ttl(key(name))];

    let answer = node.run(1, chain(&[("text", Condition::IfPresent)], hit("text")));
    assert_eq!(answer, Answer::Nested(Some(vec![failed(Failure::NotAnInteger)])));
    assert_eq!(node.run(1, Command::Ttl(key("text"))), Answer::Ttl(Ttl::Never));

    let all = || vec![Answer::Integer(1), Answer::Integer(1), Answer::Ttl(Ttl::Ms(50))];
    assert_eq!(node.run(1, chain(&[], hit("n"))), Answer::Nested(Some(all())));

    // The commands before the one that fails keep their effect.
    let answer = node.run(1, chain(&[], [hit("m"), hit("text"), hit("n")].concat()));
    let expected = [all(), vec![failed(Failure::NotAnInteger)]].concat();
    assert_eq!(answer, Answer::Nested(Some(expected)));
    assert_eq!((node.value("m"), node.value("n")), (Some("1".into()), Some("1".into())));

    let fails = chain(&[("text", Condition::IfAbsent)], hit("n"));
    assert_eq!(run_without_effect(&mut node, fails), Answer::Nested(None));

    let reads = chain(&[], vec![Command::Exists(key("n")), Command::Ttl(key("x"))]);
    assert!(!reads.is_write());
    let there = vec![Answer::Integer(1), Answer::Ttl(Ttl::Absent)];
    assert_eq!(node.ask(1, reads), Answer::Nested(Some(there)));
    assert!(chain(&[], hit("n")).is_write());
}

#[test]
fn tests_see_the_effects_of_earlier_commands() {
    let mut node = Node::new();
    let commands = vec![
        when(&[("a", Condition::IfPresent)], vec![increment("n", 1)]),
        set("a", "1", Expiry::Never),
        when(
            &[("a", Condition::IfVersion(1))],
            vec![Command::Delete(key("a")), increment("n", 10)],
        ),
        when(&[("a", Condition::IfAbsent)], vec![increment("n", 100)]),
        when(&[("a", Condition::IfPresent)], vec![increment("n", 1000)]),
    ];
    let batch = Batch::all(commands);
    let Reply::Answers(answers) = node.apply(1, Action::Run { batch, session: None }) else {
        panic!("answers")
    };

    let integer = |number| Answer::Integer(number);
    let expected = [
        Answer::Nested(None),
        Answer::Stored { version: 1 },
        Answer::Nested(Some(vec![integer(1), integer(10)])),
        Answer::Nested(Some(vec![integer(110)])),
        Answer::Nested(None),
    ];
    assert_eq!(answers, expected);
}

#[test]
fn reads_can_have_tests() {
    let mut node = Node::new();
    node.run(1, set("a", "1", Expiry::AtMs(50)));
    let reads = |condition| {
        when(&[("a", condition)], vec![Command::Exists(key("a")), Command::Deadline(key("a"))])
    };
    assert!(!reads(Condition::IfPresent).is_write());
    let there = vec![Answer::Integer(1), Answer::Ttl(Ttl::Ms(50))];
    assert_eq!(node.ask(0, reads(Condition::IfPresent)), Answer::Nested(Some(there.clone())));
    assert_eq!(node.ask(50, reads(Condition::IfPresent)), Answer::Nested(None));
    assert_eq!(
        node.run(1, reads(Condition::IfPresent)),
        Answer::Nested(Some(there)),
        "as a log entry"
    );

    // A `When` with a write is a write, even if its tests fail.
    for tests in [&[("a", Condition::IfAbsent)][..], &[]] {
        let write = when(tests, vec![Command::Exists(key("a")), increment("n", 1)]);
        assert!(write.is_write());
        let reply = node.fsm.query(&Batch::of(write), 0);
        assert!(matches!(reply, Reply::Error(ErrorKind::Invalid, _)), "{reply:?}");
    }
}
