//! Operations in the state machine. `tests/compatibility/differential/increx.txt` has the replies
//! of INCREX.

use super::*;
use crate::fsm::costs::growth::growth_bytes;
use crate::fsm::data::item;
use crate::request::{Operation, Ttl, Value, operation};

fn parse(line: &'static str) -> Command {
    let args: Vec<_> = line.split(' ').map(Bytes::from).collect();
    Command::Operation(Operation::parse(0, &args).unwrap())
}

fn counted(new: i64, added: i64) -> Answer {
    Answer::Value(Value::List(vec![Value::Integer(new), Value::Integer(added)]))
}

#[test]
fn increx_limits_a_rate_by_log_time() {
    let mut node = Node::new();
    let mut hit = |at_ms| node.run(at_ms, parse("INCREX k UBOUND 2 PX 100 ENX"));
    let expected = [counted(1, 1), counted(2, 1), counted(2, 0), counted(1, 1)];
    assert_eq!([hit(100), hit(150), hit(199), hit(200)], expected);
    assert_eq!(node.ask(0, Command::Deadline(key("k"))), Answer::Ttl(Ttl::Ms(300)));
}

#[test]
fn the_decimal_numbers_of_increx_end_at_ten_to_the_twentieth() {
    let mut node = Node::new();
    node.run(0, parse("INCREX k BYFLOAT 9e19"));
    node.run(0, parse("INCREX k BYFLOAT 9e19 UBOUND 1e300"));
    assert_eq!(node.value("k").unwrap(), "90000000000000000000");
    node.run(0, parse("INCREX k BYFLOAT 9e19 SATURATE"));
    assert_eq!(node.value("k").unwrap(), "100000000000000000000");
}

#[test]
fn a_repeated_operation_takes_effect_once_even_after_a_snapshot() {
    let mut node = Node::new();
    let session = node.open(0);
    for _ in 0..2 {
        assert_eq!(one(node.retry(0, session, 1, parse("INCREX k"))), counted(1, 1));
        node.fsm = copy(&mut node.fsm);
    }
    assert_eq!(node.value("k").unwrap(), "1");
}

#[test]
fn an_entry_with_an_unknown_operation_is_unreadable() {
    let mut node = Node::new();
    node.run(0, parse("INCREX k"));
    let mut bytes = node.log[0].encode().to_vec();
    // The number follows the head of the batch, the kind of command and the value type.
    bytes[18 + 2] = 255;
    assert_eq!(Proposal::decode(bytes.into()), Err(operation::UNKNOWN));
}

#[test]
fn increx_counts_for_the_limits_and_the_growth() {
    let batch = Batch::of(parse("INCREX key"));
    assert_eq!(growth_bytes(&batch), item::OVERHEAD_BYTES + 3 + 40);
    assert!(Limits { key_bytes: 2, ..Limits::default() }.check(&batch).is_err());
    let nested = Batch::of(Command::Chain { tests: vec![], then: batch.commands });
    assert!(Limits::default().check(&nested).is_err());
}
