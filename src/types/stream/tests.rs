//! Tests of streams that need a clock or many entries.

use crate::types::base::event::Events;
use crate::types::collection::Kind;
use crate::types::tests::{Keys, show};
use crate::types::{Budget, Call, Content};

#[test]
fn ids_rise_and_idle_times_are_not_negative_when_the_clock_goes_back() {
    let mut keys = Keys::default();
    keys.context.offset_ms = 500;
    keys.check(
        "XADD s * a 1 => 500-0
         XGROUP CREATE s g 0 => OK
         XREADGROUP GROUP g ada BLOCK 0 STREAMS s s > > => [s [[500-0 [a 1]]]]",
    );

    keys.context.offset_ms = 400;
    keys.check("XADD s * a 2 => 500-1 \n XPENDING s g - + 9 => [[500-0 ada 0 1]]");

    keys.context.now_ms = 130;
    keys.check(
        "XINFO CONSUMERS s g => [[name ada pending 1 idle 30 inactive 30]]
         XAUTOCLAIM s g bob 31 - => [0-0 [] []]
         XCLAIM s g bob 30 500 500 IDLE 7 => [[500-0 [a 1]]]
         XPENDING s g IDLE 7 - + 9 => [[500-0 bob 7 2]]
         XPENDING s g - + 9 ada => []",
    );
}

#[test]
fn a_rough_trim_removes_whole_blocks_and_an_emptied_stream_keeps_only_its_counters_and_field_names()
{
    let mut keys = Keys::default();
    for _ in 0..450 {
        keys.run("XADD s 1-* a b");
    }
    keys.run("XGROUP CREATE s g 0");
    keys.run("XREADGROUP GROUP g ada STREAMS s >");

    keys.check(
        "XRANGE s (1-254 + COUNT 2 => [[1-255 [a b]] [1-256 [a b]]]
         XTRIM s MAXLEN ~ 351 => 0
         XTRIM s MAXLEN ~ 0 LIMIT 199 => 100
         XTRIM s MINID ~ 1-399 => 200
         XTRIM s MAXLEN ~ 0 => 150
         XPENDING s g => [450 1-0 1-449 [[ada 450]]]
         XGROUP DESTROY s g => 1",
    );

    let content = keys.find(b"s").unwrap().content;
    assert!(matches!(content, Content::Rows(Kind::Stream, rows) if rows.len() == 2));
}

/// Makes the stream `s` with the ids from 1 to `len`, and the group `g`, which has read `read`.
fn stream_with_group(len: usize, read: usize) -> Keys {
    let mut keys = Keys::default();
    for id in 1..=len {
        keys.run(&format!("XADD s {id} a b"));
    }
    keys.run("XGROUP CREATE s g 0");
    keys.run(&format!("XREADGROUP GROUP g ada COUNT {read} STREAMS s >"));
    keys
}

fn call(line: &str) -> Call {
    Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap()
}

#[test]
fn a_rough_trim_with_a_policy_keeps_whole_blocks_only_for_its_limit() {
    stream_with_group(450, 450).check(
        "XTRIM s MAXLEN ~ 440 KEEPREF => 0
         XTRIM s MAXLEN ~ 440 DELREF => 10
         XTRIM s MAXLEN ~ 0 LIMIT 50 DELREF => 0
         XTRIM s MAXLEN ~ 0 LIMIT 150 DELREF => 100
         XPENDING s g => [340 111-0 450-0 [[ada 340]]]",
    );
}

#[test]
fn a_trim_of_acknowledged_entries_passes_over_pending_ones_and_stops_at_unread_ones() {
    stream_with_group(300, 290).check(
        "XACK s g 2 200 201 290 => 4
         XTRIM s MINID 200 ACKED => 1
         XADD s ACKED MAXLEN 299 301 a b => 301-0
         XRANGE s 199 201 => [[199-0 [a b]] [201-0 [a b]]]
         XTRIM s MAXLEN 0 ACKED => 2
         XLEN s => 297",
    );
}

#[test]
fn claim_takes_the_entries_that_have_been_idle_longest_before_new_ones() {
    let mut keys = stream_with_group(6, 4);
    keys.context.now_ms = 10;
    keys.run("XCLAIM s g ada 0 1");
    keys.run("XDEL s 2");
    keys.context.now_ms = 30;
    keys.check(
        "XREADGROUP GROUP g bob COUNT 1 CLAIM 20 STREAMS s > => [s [[3-0 [a b] 30 1]]]
         XREADGROUP GROUP g bob COUNT 3 CLAIM 20 NOACK STREAMS s > => \
           [s [[4-0 [a b] 30 1] [1-0 [a b] 20 2] [5-0 [a b] 0 0]]]
         XREADGROUP GROUP g bob CLAIM 0 STREAMS s 3 => [s [[4-0 [a b]]]]
         XPENDING s g - + 9 => [[1-0 bob 0 3] [2-0 ada 30 1] [3-0 bob 0 2] [4-0 bob 0 3]]",
    );
}

#[test]
fn a_blocked_claim_is_due_when_its_attempt_gets_an_entry() {
    let mut keys = stream_with_group(2, 2);
    let blocked = call("XREADGROUP GROUP g bob BLOCK 0 CLAIM 50 STREAMS s >");
    let [query] = &blocked.due_queries()[..] else { panic!("there is one stream") };
    keys.context.now_ms = 10;
    keys.run("XCLAIM s g ada 0 2");
    keys.run("XDEL s 1");

    for (now_ms, due, reply) in [(59, "1", "nil"), (60, "0", "[s [[2-0 [a b] 50 2]]]")] {
        keys.context.now_ms = now_ms;
        assert_eq!([query, &blocked].map(|call| show(&keys.call(call))), [due, reply]);
    }

    keys.run("XACK s g 2");
    assert_eq!(show(&keys.call(query)), "nil");
    assert!(call("XREADGROUP GROUP g bob BLOCK 0 STREAMS s >").due_queries().is_empty());
}

/// The leader bounds the work of a call by the size of its key, not by its ids times the groups.
#[test]
fn a_policy_states_its_visits_and_spends_in_proportion_to_the_stream() {
    let mut keys = stream_with_group(1000, 1000);
    for group in 0..1000 {
        keys.run(&format!("XGROUP CREATE s {group} $"));
    }
    let Content::Rows(_, rows) = keys.find(b"s").unwrap().content else { panic!("no stream") };
    let ids = Vec::from_iter((1..=1000).map(|id| id.to_string())).join(" ");

    for line in [
        &format!("XDELEX s DELREF IDS 1000 {ids}"),
        &format!("XACKDEL s g ACKED IDS 1000 {ids}"),
        "XTRIM s MAXLEN 0 DELREF",
        "XADD s ACKED MAXLEN 1000 2000 a b",
        "XREADGROUP GROUP g bob COUNT 1 CLAIM 5 STREAMS s >",
    ] {
        let call = call(line);
        let mut budget = Budget::ENTRY;
        let mut slots = call.slots(|key| keys.find(&key.name));
        call.run(&mut slots, &|_| None, keys.context, &mut budget, &mut Events::default());
        let spent = Budget::ENTRY.rows - budget.rows;
        assert!((1000..8 * rows.len()).contains(&spent), "{line:.40} has spent {spent}");
        assert_eq!(call.visited_rows(), usize::MAX, "{line:.40}");
    }

    assert_eq!(call("XADD s KEEPREF MAXLEN 5 * a b").visited_rows(), 0);
}

/// The counts of XINFO STREAM: producers, remembered ids, added ids and duplicates.
fn producer_counts(keys: &mut Keys) -> String {
    let info = keys.run("XINFO STREAM s");
    let words = Vec::from_iter(info.split(' '));
    let after = |name| words[words.iter().position(|word| *word == name).unwrap() + 1];
    ["pids-tracked", "iids-tracked", "iids-added", "iids-duplicates"].map(after).join(" ")
}

fn row_count(keys: &Keys) -> usize {
    let Content::Rows(_, rows) = keys.find(b"s").unwrap().content else { panic!("no stream") };
    rows.len()
}

#[test]
fn a_repeated_id_adds_nothing_until_it_expires() {
    let mut keys = Keys::default();
    keys.context.now_ms = 1000;
    keys.check(
        "XADD s IDMP p one * a 1 => 1000-0
         XADD s IDMP q one * a 1 => 1000-1
         XADD s MAXLEN 0 IDMP p one * a 2 => 1000-0
         XLEN s => 2
         XDEL s 1000-0 => 1",
    );

    keys.context.now_ms = 100_999;
    keys.check("XADD s IDMP p one * a 1 => 1000-0");
    assert_eq!(producer_counts(&mut keys), "2 2 2 2");

    keys.context.now_ms = 101_000;
    assert_eq!(producer_counts(&mut keys), "0 0 2 2");
    keys.check("XADD s IDMP p one * a 1 => 101000-0");
    assert_eq!(producer_counts(&mut keys), "1 1 3 2");
}

#[test]
fn plain_adds_remove_the_expired_ids() {
    let mut keys = Keys::default();
    for number in 0..40 {
        keys.run(&format!("XADD s MAXLEN 0 IDMP p{number} id * a 1"));
    }
    let rows_with_ids = row_count(&keys);

    keys.context.now_ms += 100_000;
    for _ in 0..10 {
        keys.run("XADD s MAXLEN 0 * a 1");
    }
    assert_eq!(row_count(&keys), rows_with_ids - 3 * 40);
}

#[test]
fn a_producer_keeps_its_newest_ids_and_only_a_changed_setting_forgets_them() {
    let mut keys = Keys::default();
    keys.context.now_ms = 5;
    keys.check(
        "XADD s * a 0 => 5-0
         XCFGSET s IDMP-MAXSIZE 2 => OK
         XADD s IDMP q one * a 1 => 5-1
         XADD s IDMP p one * a 1 => 5-2
         XADD s IDMP p two * a 1 => 5-3
         XADD s IDMP p three * a 1 => 5-4
         XCFGSET s IDMP-MAXSIZE 2 IDMP-DURATION 100 => OK
         XADD s IDMP q one * a 1 => 5-1
         XADD s IDMP p two * a 1 => 5-3
         XADD s IDMP p one * a 1 => 5-5
         XCFGSET s IDMP-DURATION 101 => OK
         XADD s IDMP p one * a 1 => 5-6
         XADD s IDMPAUTO p * a 1 b 2 => 5-7
         XADD s IDMPAUTO p * b 2 a 1 => 5-7
         XADD s IDMPAUTO p * a 2 b 1 => 5-8",
    );
}

#[test]
fn an_id_expires_by_log_time_whatever_the_wall_clock_does() {
    let mut keys = Keys::default();
    keys.check("XADD s IDMP p one * a 1 => 0-1");
    keys.context.offset_ms = 500_000;
    keys.check("XADD s IDMP p one * a 1 => 0-1");

    keys.context.offset_ms = -100_000;
    keys.context.now_ms = 100_000;
    keys.check("XADD s IDMP p one * a 1 => 0-2");
}

#[test]
fn an_id_keeps_its_ttl_in_a_shard_with_another_log_time() {
    let mut keys = Keys::default();
    keys.check("XADD s IDMP p one * a 1 => 0-1");
    let Content::Rows(_, rows) = keys.find(b"s").unwrap().content else { panic!("no stream") };
    let mut moved = crate::types::collection::Rows::default();
    rows.iter().for_each(|row| super::put_shifted(&mut moved, row, |ms| ms + 7));

    let args =
        crate::types::Args::of(["XADD", "s", "IDMP", "p", "one"].map(str::as_bytes).into_iter());
    let message = super::Naming::ById(3).message(&args, 0);
    assert_eq!(moved.len(), rows.len());
    assert_eq!([100_006, 100_007].map(|ms| message.find(&moved, ms).is_some()), [true, false]);
}

#[test]
fn released_entries_are_claimed_first_in_the_order_of_their_release() {
    let mut keys = stream_with_group(4, 3);
    keys.context.now_ms = 10_000;
    keys.run("XCLAIM s g ada 0 1 JUSTID");
    keys.check(
        "XNACK s g FAIL IDS 3 3 2 4 => 2
         XPENDING s g - + 9 => [[1-0 ada 0 1] [2-0  -1 1] [3-0  -1 1]]
         XREADGROUP GROUP g bob COUNT 1 CLAIM 9000 STREAMS s > => [s [[3-0 [a b] 10000 1]]]
         XAUTOCLAIM s g bob 9000 - JUSTID => [0-0 [2-0] []]
         XPENDING s g => [3 1-0 3-0 [[ada 1] [bob 2]]]",
    );
}
