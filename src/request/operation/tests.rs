//! The encodings of INCREX and of replies, and arguments that no parser has made.

use proptest::prelude::*;

use super::*;
use crate::request::{Answer, Command};

fn parse(line: &'static str) -> Operation {
    Operation::parse(2, &line.split(' ').map(Bytes::from).collect::<Vec<_>>()).unwrap()
}

fn encode(value: &impl Wire) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes
}

fn decode<T: Wire>(bytes: &[u8]) -> Result<T, Malformed> {
    T::decode(&mut Reader::new(Bytes::copy_from_slice(bytes)))
}

#[track_caller]
fn assert_encoding<T: Wire + PartialEq + std::fmt::Debug>(value: T, parts: &[&[u8]]) {
    let bytes = parts.concat();
    assert_eq!(encode(&value), bytes);
    assert_eq!(decode(&bytes), Ok(value));
    assert!((0..bytes.len()).all(|end| decode::<T>(&bytes[..end]).is_err()));
}

#[test]
fn the_encoding_of_an_operation_does_not_change() {
    let operation = parse("INCREX k BYFLOAT 3e-17 LBOUND -1e-17 UBOUND 1 PX 5 ENX");
    assert_eq!(operation.encoded_options().len(), OPTIONS_BYTES);

    let parts: [&[u8]; _] = [
        &[21, 0, 0, 1, 0, 0, 0, 2, 1, 0, 0, 0, b'k'], // operation, type, number, one key
        &[60, 0, 0, 0, 1],                            // length of the arguments, decimal
        &[3, -1, 10i128.pow(17)].map(i128::to_le_bytes).concat(),
        &[0, 2, 5, 0, 0, 0, 0, 0, 0, 0, 1], // no SATURATE, after 5 ms, ENX
    ];
    assert_encoding(Command::Operation(operation), &parts);
}

#[test]
fn the_encoding_of_values_does_not_change() {
    let value = Value::List(vec![
        Value::Set(vec![Value::Null, Value::Integer(7)]),
        Value::Map(vec![(Value::Bytes("b".into()), Value::Double("1".into()))]),
        Value::Status("s".into()),
        Value::Error("e".into()),
    ]);
    let parts: [&[u8]; _] = [
        &[13, 6, 4, 0, 0, 0],
        &[7, 2, 0, 0, 0, 0, 1, 7, 0, 0, 0, 0, 0, 0, 0],
        &[8, 1, 0, 0, 0, 3, 1, 0, 0, 0, b'b', 2, 1, 0, 0, 0, b'1'],
        &[4, 1, 0, 0, 0, b's', 5, 1, 0, 0, 0, b'e'],
    ];
    assert_encoding(Answer::Value(value), &parts);
}

/// The limit on the answers of an entry goes by this size, so it is a part of the log's format.
#[test]
fn the_size_of_an_answer_does_not_change() {
    assert_eq!(Answer::Done.size_bytes(), 48);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn values_are_limited_in_depth_and_length() {
    let deep = |levels| (1..levels).fold(Value::Null, |inner, _| Value::List(vec![inner]));
    let long = |parts: usize| Value::List(vec![Value::Null; parts - 1]);
    let most = 1 << 20;
    for (value, fits) in
        [(deep(16), true), (deep(17), false), (long(most), true), (long(most + 1), false)]
    {
        assert_eq!(decode::<Value>(&encode(&value)).is_ok(), fits);
    }
}

#[test]
fn unknown_numbers_and_unsuitable_parts_are_refused() {
    let valid = parse("INCREX k").encoded_options();
    let check = |id, keys, arguments: &[u8]| {
        Operation::from_parts(id, vec![Key::new("k"); keys], arguments.to_vec().into()).err()
    };
    assert_eq!(check((0, 0), 1, &valid), None);
    assert_eq!([(0, 255), (255, 0)].map(|id| check(id, 1, &valid)), [Some(UNKNOWN); 2]);
    assert_eq!([0, 2].map(|keys| check((0, 0), keys, &valid)), [Some(INVALID); 2]);
    assert_eq!(check((0, 0), 1, &[&valid[..], &[0]].concat()), Some(INVALID));
}

proptest! {
    #![proptest_config(crate::properties::cases(4000))]

    /// A panic here would stop every node, and again at each start.
    #[test]
    fn accepted_arguments_can_be_applied(
        changes in prop::collection::vec((0..60usize, prop_oneof![0..5u8, any::<u8>()]), 0..4),
        line in prop::sample::select(&[
            "INCREX k LBOUND 1 UBOUND 9 SATURATE EX 1",
            "INCREX k BYFLOAT 1e20 SATURATE EX 1",
        ]),
        value in prop::sample::select(&["0", "1e20", "-1e20", "-9223372036854775808"]),
    ) {
        let mut arguments = parse(line).encoded_options().to_vec();
        for (at, byte) in changes {
            arguments[at] = byte;
        }

        if let Ok(operation) = Operation::from_parts(ID, vec![Key::new("k")], arguments.into()) {
            prop_assert!(!matches!(operation.expiry(), Expiry::LaterMs(_)));
            let stored = operation.add_to(Some(value.as_bytes())).ok().and_then(|sum| sum.value);
            prop_assert!(stored.unwrap_or_default().len() as u64 <= NUMBER_BYTES);
        }
    }
}
