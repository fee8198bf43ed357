//! Readers that wait for memory, and the clients that must not wait with them.

use raftcache::replica::router::Invariants;

use super::crowd::Client;
use super::{
    Exchange, FAST, SLOW, assert_all_served, bulk_bytes, count_closed, small_machine, start,
};

const LARGE_BYTES: usize = 2_000_000;

/// A client at this speed takes a minute for a large reply.
const CRAWLING: usize = 30;

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn slow_readers_hold_up_no_smaller_read_and_cost_a_turn_nothing() {
    for waiters in [50, 5000] {
        let crowd = &mut start(true, &small_machine(), LARGE_BYTES);
        let read = Exchange::get_hash(LARGE_BYTES);
        let mut slow = read.send_from(crowd, 35, CRAWLING);
        slow.extend(read.send_from(crowd, waiters, CRAWLING));
        crowd.run_ms(100);

        let page = Exchange::of(&["GETRANGE", "string", "1", "100000"], bulk_bytes(100_000));
        for _ in 0..20 {
            let client = page.send_from(crowd, 1, FAST);
            crowd.run_ms(10);
            assert_all_served(&client, "a far smaller read");
            crowd.skip_seconds(1);
        }

        let has_nothing = |client: &&Client| client.wire().missing_bytes == read.reply_bytes;
        assert!(slow.iter().filter(has_nothing).count() >= waiters, "the reads don't wait");
        assert_eq!(Invariants::tried_connections(&crowd.cluster.nodes[&crowd.node].router), 0);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn blocked_stream_readers_wait_for_memory_whether_their_entry_is_old_or_new() {
    let value = "x".repeat(LARGE_BYTES);
    let add = Exchange::of(&["XADD", "log", "1-1", "f", &value], bulk_bytes(3));
    let frame = "*1\r\n*2\r\n$3\r\nlog\r\n*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$1\r\nf\r\n";
    let reply_bytes = frame.len() + bulk_bytes(LARGE_BYTES);
    let read = Exchange::of(&["XREAD", "BLOCK", "0", "STREAMS", "log", "0"], reply_bytes);

    for is_at_leader in [true, false] {
        for is_entry_old in [true, false] {
            let crowd = &mut start(is_at_leader, &small_machine(), 1000);
            if is_entry_old {
                add.send_from(crowd, 1, FAST);
                crowd.run_ms(100);
            }
            let readers = read.send_from(crowd, 150, SLOW);
            if !is_entry_old {
                crowd.run_ms(100);
                add.send_from(crowd, 1, FAST);
            }

            crowd.run_until_done(&readers, 20_000);
            assert_all_served(&readers, &format!("{is_at_leader}, {is_entry_old}"));
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn pipelines_of_small_values_count_as_their_sum() {
    const VALUE_BYTES: usize = 10_000;
    const DEPTH: usize = 150;
    for is_at_leader in [true, false] {
        let crowd = &mut start(is_at_leader, &small_machine(), 500 * VALUE_BYTES);
        // A copy, which no two clients share. A write takes the pipeline through the router.
        let read = Exchange::of(&["HGET", "hash", "0007"], bulk_bytes(VALUE_BYTES));
        let write = Exchange::set_page(10);
        let request = [write.request.to_vec(), read.request.repeat(DEPTH)].concat().into();
        let reply_bytes = write.reply_bytes + DEPTH * read.reply_bytes;
        let mut readers = Exchange { request, reply_bytes }.send_from(crowd, 150, 500);
        let request = read.request.repeat(DEPTH).into();
        let only_reads = Exchange { request, reply_bytes: DEPTH * read.reply_bytes };
        readers.extend(only_reads.send_from(crowd, 150, 500));

        crowd.run_until_done(&readers, 30_000);
        assert_eq!(count_closed(&readers), 0);
        assert_all_served(&readers, "a pipeline");
    }
}
