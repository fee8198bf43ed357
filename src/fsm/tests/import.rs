//! The steps of an import, and the grace period of the keys that it follows.

use super::calls::{call, node, shown};
use super::*;
use crate::fsm::entries::import_step::is_kept_out;
use crate::request::{Call, Ttl, Value};
use crate::types::hidden::import::Mode;
use crate::types::tests::show;
use crate::util::format::{Format, Secret};

const NOW: u64 = 1_800_000_000_000;

fn step(old: &str, new: &str) -> Command {
    Command::Call(Call::parse(0, &["IMPORT", "STEP", old, new]).unwrap())
}

fn run_all(node: &mut Node, commands: Vec<Command>) -> Reply {
    node.apply(NOW, Action::Run { batch: Batch::all(commands), session: None })
}

#[test]
fn a_step_runs_once_and_its_failures_are_counted() {
    let mut node = node();
    node.run(NOW, step("", "copy 1"));
    let commands = vec![step("copy 1", "copy 2"), increment("n", 1), call("LPUSH n x")];
    assert!(matches!(run_all(&mut node, commands.clone()), Reply::Answers(_)));
    node.fsm = copy(&mut node.fsm);
    assert_eq!(run_all(&mut node, commands), Reply::GuardFailed);
    assert_eq!(node.value("n").unwrap(), "1");
    let expected = show(&Value::List(vec![Value::Bytes("copy 2".into()), Value::Integer(1)]));
    assert_eq!(shown(node.ask(0, call("IMPORT STATE"))), expected);
}

#[test]
fn followed_keys_and_fields_outlive_their_expiry_times_until_the_end() {
    let mut node = node();
    node.run(NOW, step("", "follow 1"));
    node.run(NOW, set("late", "v", Expiry::AtMs(NOW - 5)));
    node.run(NOW, set("renewed", "v", Expiry::AfterMs(10)));
    node.run(NOW, set("own", "v", Expiry::AfterMs(1000)));
    node.run(NOW, call("HSETEX h PX 10 FIELDS 3 a 1 b 2 c 3"));

    node.fsm = copy(&mut node.fsm);
    node.tick(NOW + 100);
    assert!(node.fsm.next_deadline_ms() > Some(NOW + 100), "no tick is due");
    assert_eq!(node.ask(NOW + 100, Command::Count { db: 0 }), Answer::Integer(4));

    node.run(NOW + 100, expire("renewed", Expiry::AtMs(NOW + 5000)));
    node.run(NOW + 100, call("HPERSIST h FIELDS 1 a"));
    node.run(NOW + 100, call("HGETDEL h FIELDS 1 b"));
    assert_eq!(node.ask(0, call("HLEN h")), Answer::Value(Value::Integer(2)));

    node.run(NOW + 200, step("follow 1", ""));
    assert_eq!(
        ["late", "renewed", "own"].map(|name| node.value(name).is_some()),
        [false, true, true]
    );
    assert_eq!(node.ask(0, call("HLEN h")), Answer::Value(Value::Integer(1)));
    assert_eq!(node.ask(0, Command::Ttl(key("own"))), Answer::Ttl(Ttl::Ms(800)));
}

#[test]
fn the_grace_brings_no_expired_key_back() {
    let mut node = node();
    for i in 0..=2 * MAX_EXPIRED_PER_ENTRY {
        node.run(NOW - 10, set(&i.to_string(), "v", Expiry::AfterMs(5)));
    }
    assert_eq!(run_all(&mut node, vec![step("", "follow 1")]), Reply::GuardFailed);
    assert_eq!(node.ask(0, Command::Count { db: 0 }), Answer::Integer(0));
}

#[test]
fn a_step_comes_first_and_changes_the_grace_only_alone() {
    let is_allowed = |commands| node().fsm.check(&Batch::all(commands)).is_ok();
    assert!(is_allowed(vec![step("follow 1", "follow 2"), increment("n", 1)]));
    assert!(!is_allowed(vec![increment("n", 1), step("copy 1", "copy 2")]));
    assert!(!is_allowed(vec![step("follow 1", ""), increment("n", 1)]));
    assert!(!is_allowed(vec![step("", "copy 1"), call("EVAL return 0")]));
    assert!(!is_allowed(vec![step("", &"x".repeat(257))]));
}

#[test]
fn a_read_only_import_keeps_out_every_write_but_its_own() {
    let is_out = |commands| is_kept_out(Some(Mode::FollowReadOnly), &Batch::all(commands));
    let writes = [increment("n", 1), call("LPOP l"), Command::Clear { db: None }];
    for write in writes {
        assert!(is_out(vec![Command::Get(key("k")), write.clone()]), "{write:?}");
        assert!(!is_out(vec![step("follow read-only 1", "follow read-only 2"), write.clone()]));
        assert!(!is_kept_out(Some(Mode::Follow), &Batch::of(write)));
    }
    assert!(!is_out(vec![Command::Get(key("k")), call("LLEN l"), call("PUBLISH news text")]));

    for change in ["FUNCTION FLUSH", "FUNCTION LOAD text"] {
        assert!(is_out(vec![call(change)]));
        assert!(!is_out(vec![call("IMPORT STATE"), call(change)]));
    }
    assert!(is_out(vec![call("IMPORT STATE"), increment("n", 1)]));
}

#[test]
fn from_format_4_on_a_write_beside_a_followed_import_is_counted_if_it_changes_a_key() {
    for (format, counted) in [(Format::V3, 0), (Format::V4, 2)] {
        let mut node = Node::before_first_entry();
        node.fsm.apply_format(1, format, Some(Secret(7)));
        node.run(NOW, step("", "follow 1"));
        run_all(&mut node, vec![step("follow 1", "follow 2"), call("RPUSH jobs a b")]);
        for write in [call("LPOP jobs"), call("LPOP idle"), increment("n", 1)] {
            node.run(NOW, write);
        }
        let state = Value::List(vec![Value::Bytes("follow 2".into()), Value::Integer(counted)]);
        assert_eq!(shown(node.ask(0, call("IMPORT STATE"))), show(&state), "{format:?}");
    }
}
