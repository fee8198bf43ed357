//! Tests of the small checkers, with observations that are right or wrong.

use crate::checkers::expiry::{Change, Key};
use crate::checkers::stale::Seen;
use crate::checkers::ttl::Event;
use crate::checkers::{atomicity, exactly_once, stale, ttl};

fn fails(verdict: Result<(), String>, why: &str) {
    let told = verdict.unwrap_err();
    assert!(told.contains(why), "not {why:?}: {told}");
}

#[test]
fn a_part_of_a_batch_is_an_error() {
    atomicity::check(&[]).unwrap();
    atomicity::check(&[None, None]).unwrap();
    atomicity::check(&[Some(1), Some(1), Some(1)]).unwrap();
    fails(atomicity::check(&[Some(1), Some(1), None]), "a part of a batch");
    fails(atomicity::check(&[Some(1), Some(2)]), "a part of a batch");
}

#[test]
fn an_increment_that_counts_twice_is_an_error() {
    exactly_once::check(&[], 0, 0).unwrap();
    exactly_once::check(&[2, 1, 3], 0, 3).unwrap();
    fails(exactly_once::check(&[1, 2, 2], 0, 3), "the same result");
    fails(exactly_once::check(&[1, 2, 3], 0, 4), "4 after 3 increments");
    fails(exactly_once::check(&[1, 4], 0, 3), "returned 4");
    fails(exactly_once::check(&[0, 1], 0, 2), "returned 0");
    fails(exactly_once::check(&[], 0, -1), "-1 after 0");
}

#[test]
fn an_unknown_increment_counts_once_or_never() {
    exactly_once::check(&[1, 3], 2, 3).unwrap();
    exactly_once::check(&[1, 2], 2, 4).unwrap();
    exactly_once::check(&[1, 2], 2, 2).unwrap();
    fails(exactly_once::check(&[1, 2], 2, 5), "5 after 2 increments and 2 unknown");
    fails(exactly_once::check(&[1, 3, 4], 2, 2), "returned 3");
}

/// Checks stale reads, given as connection, number of the process, key and version.
fn seen(observations: &[(u64, u64, &str, Option<u64>)]) -> Result<(), String> {
    let seen = |&(connection, incarnation, key, version): &(u64, u64, &str, Option<u64>)| Seen {
        connection,
        node: 1,
        incarnation,
        key: key.to_owned(),
        version,
    };
    stale::check(&observations.iter().map(seen).collect::<Vec<_>>())
}

#[test]
fn stale_reads_that_go_back_are_an_error() {
    seen(&[(1, 1, "a", None), (1, 1, "a", Some(5)), (1, 1, "a", Some(5)), (1, 1, "a", Some(7))])
        .unwrap();
    fails(seen(&[(1, 1, "a", Some(7)), (1, 1, "a", Some(5))]), "from version 7 to 5");
    // A deleted key that is written again gets a newer version.
    fails(seen(&[(1, 1, "a", Some(7)), (1, 1, "a", None), (1, 1, "a", Some(5))]), "from version 7");
}

#[test]
fn stale_reads_are_compared_per_connection_and_process() {
    seen(&[(1, 1, "a", Some(7)), (2, 1, "a", Some(5))]).unwrap();
    seen(&[(1, 1, "a", Some(7)), (1, 2, "a", Some(5))]).unwrap();
    seen(&[(1, 1, "a", Some(7)), (1, 1, "b", Some(5))]).unwrap();

    let on = |node, version| Seen {
        connection: 1,
        node,
        incarnation: 1,
        key: "a".to_owned(),
        version: Some(version),
    };
    stale::check(&[on(1, 7), on(2, 5), on(1, 8)]).unwrap();
    fails(stale::check(&[on(1, 7), on(2, 5), on(1, 6)]), "from version 7 to 6");
}

/// Checks events with a tolerance of 10 µs. All writes have a TTL of 1000 µs.
fn lives(events: &[Event]) -> Result<(), String> {
    ttl::check(events, 10)
}

fn wrote(value: u64, at_earliest_us: u64, at_latest_us: impl Into<Option<u64>>) -> Event {
    let at_latest_us = at_latest_us.into();
    Event::Wrote { key: "k".to_owned(), value, at_earliest_us, at_latest_us, ttl_us: 1_000 }
}

fn read(found: impl Into<Option<u64>>, called_us: u64, returned_us: u64) -> Event {
    Event::Read { key: "k".to_owned(), found: found.into(), called_us, returned_us }
}

fn deleted(at_earliest_us: u64, at_latest_us: impl Into<Option<u64>>) -> Event {
    Event::Deleted { key: "k".to_owned(), at_earliest_us, at_latest_us: at_latest_us.into() }
}

#[test]
fn reading_an_expired_value_is_an_error() {
    lives(&[wrote(1, 100, 200), read(1, 1_210, 1_300)]).unwrap();
    fails(lives(&[wrote(1, 100, 200), read(1, 1_211, 1_300)]), "read after it expired");
    lives(&[wrote(1, 100, None), read(1, 9_000, 9_001)]).unwrap();
}

#[test]
fn missing_a_value_that_has_not_expired_is_an_error() {
    lives(&[wrote(1, 100, 200), read(None, 201, 1_090)]).unwrap();
    fails(lives(&[wrote(1, 100, 200), read(None, 201, 1_089)]), "missing before");
    lives(&[wrote(1, 100, 200), read(None, 200, 300)]).unwrap();
    lives(&[wrote(1, 100, None), read(None, 300, 301)]).unwrap();
    lives(&[wrote(1, 0, 1), read(None, 5_000, 6_000)]).unwrap();
}

#[test]
fn other_clients_may_replace_or_delete_a_value() {
    let missed = read(None, 300, 400);
    lives(&[wrote(1, 100, 200), deleted(400, 500), missed.clone()]).unwrap();
    lives(&[deleted(50, None), wrote(1, 100, 200), missed.clone()]).unwrap();
    lives(&[deleted(50, 100), wrote(1, 100, 200), missed.clone()]).unwrap();
    lives(&[wrote(1, 100, 200), wrote(2, 250, 260), read(2, 300, 400)]).unwrap();
    fails(lives(&[deleted(50, 99), wrote(1, 100, 200), missed.clone()]), "missing before");
    fails(lives(&[wrote(1, 100, 200), deleted(401, 500), missed]), "missing before");
}

#[test]
fn a_value_that_comes_back_is_an_error() {
    let write = wrote(1, 100, 200);
    let gone = read(None, 1_100, 1_110);
    lives(&[write.clone(), gone.clone(), read(1, 1_110, 1_120)]).unwrap();
    fails(lives(&[write, gone.clone(), read(1, 1_111, 1_120)]), "read again");

    // The write was not acknowledged, but its value was read.
    lives(&[wrote(1, 100, None), gone.clone(), read(1, 2_000, 2_001)]).unwrap();
    let seen = read(1, 900, 1_000);
    fails(lives(&[wrote(1, 100, None), seen, gone, read(1, 2_000, 2_001)]), "read again");

    let overwritten = [wrote(1, 1, 2), wrote(2, 3, 4), read(2, 5, 6), read(1, 7, 8)];
    fails(lives(&overwritten), "read again");
}

#[test]
fn a_value_that_was_never_written_is_an_error() {
    fails(lives(&[read(1, 5, 6)]), "no client wrote");
    fails(lives(&[wrote(1, 100, 200), read(1, 98, 99)]), "before it was written");
    lives(&[wrote(1, 100, 200), read(1, 98, 100)]).unwrap();

    let Event::Wrote { value, at_earliest_us, at_latest_us, ttl_us, .. } = wrote(1, 1, 2) else {
        panic!("wrote() returns a write")
    };
    let key = "other".to_owned();
    let elsewhere = Event::Wrote { key, value, at_earliest_us, at_latest_us, ttl_us };
    fails(lives(&[elsewhere, read(1, 5, 6)]), "no client wrote");
}

/// A log in which the key is 7 from log time 1000 on, for 100 ms, and then expires.
fn log() -> Key {
    let mut key = Key::default();
    key.committed(0, None);
    key.committed(1000, Some(Change { to: Some((7, 100)), session: None }));
    key.committed(1099, None);
    key.committed(1100, None);
    key
}

#[test]
fn a_key_expires_with_the_first_entry_at_its_expiry_time() {
    let key = log();
    assert_eq!(key.next(), 4);
    assert!(key.explains(0, None) && key.explains(0, Some(7)));
    assert!(key.explains(2, Some(7)), "it expires in a millisecond");
    assert!(key.explains(2, None), "it expires by a later entry");
    assert!(key.explains(3, None) && !key.explains(3, Some(7)), "it has expired");
    assert!(!key.explains(0, Some(8)), "this value was never written");

    let mut alive = Key::default();
    alive.committed(0, Some(Change { to: Some((7, 100)), session: None }));
    alive.committed(99, None);
    assert!(!alive.explains(0, None), "it must not expire yet");
}

#[test]
fn log_time_never_decreases() {
    let mut key = log();
    key.committed(1050, None);
    assert!(!key.explains(4, Some(7)), "an expired key must not come back");
}

#[test]
fn a_repeated_write_takes_effect_once() {
    let mut key = log();
    let session = Some((1, 1));
    key.committed(1200, Some(Change { to: Some((8, 1000)), session }));
    key.committed(1300, Some(Change { to: None, session: None }));
    key.committed(1400, Some(Change { to: Some((8, 1000)), session }));
    assert!(key.explains(6, None) && !key.explains(6, Some(8)));

    // After an hour the session may have been forgotten, so the write may be refused.
    key.committed(3_600_000, Some(Change { to: Some((9, 1000)), session: Some((1, 2)) }));
    assert!(key.explains(7, None) && key.explains(7, Some(9)));
}
