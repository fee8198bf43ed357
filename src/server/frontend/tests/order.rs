//! What a client may rely on once it has a reply, with four I/O threads, and with or without TLS.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::whole_node::{Client, WholeNode};

const SEEDS: u64 = if cfg!(unoptimized) { 8 } else { 200 };

/// Runs a test on a new node for each seed. `SEED` in the environment repeats one.
fn for_all_seeds(test: impl Fn(&mut WholeNode)) {
    let seeds = match std::env::var("SEED").map(|seed| seed.parse()) {
        Ok(Ok(seed)) => seed..seed + 1,
        _ => 0..SEEDS,
    };
    for seed in seeds {
        let outcome = catch_unwind(AssertUnwindSafe(|| test(&mut WholeNode::start(seed, 4))));
        assert!(outcome.is_ok(), "repeat it: SEED={seed} cargo test --lib tests::order");
    }
}

/// Checks that the push that `write` causes precedes the reply to a PING that follows its reply.
fn assert_push_precedes_ping(node: &mut WholeNode, listener: &mut Client, write: &str, push: &str) {
    let mut writer = node.connect();
    writer.send(write);

    node.run_briefly();
    listener.send("PING earlier");
    assert!(!node.read_until(&mut writer, "\r\n").starts_with('-'));

    listener.send("PING later");
    let replies = node.read_until(listener, "later\r\n");
    assert!(replies.contains(push), "{replies:?}");
}

#[test]
fn a_ping_after_an_acknowledged_publish_follows_the_message() {
    for_all_seeds(|node| {
        let mut subscriber = node.connect();
        subscriber.send("SUBSCRIBE news");
        node.read_until(&mut subscriber, ":1\r\n");
        for _ in 0..4 {
            assert_push_precedes_ping(node, &mut subscriber, "PUBLISH news story", "story");
        }
    });
}

#[test]
fn a_ping_after_an_acknowledged_write_follows_the_invalidation() {
    for_all_seeds(|node| {
        let mut reader = node.connect();
        reader.send("HELLO 3\r\nCLIENT TRACKING on");
        node.read_until(&mut reader, "+OK\r\n");
        for number in 0..4 {
            reader.send("GET page\r\nECHO read");
            node.read_until(&mut reader, "read\r\n");
            assert_push_precedes_ping(
                node,
                &mut reader,
                &format!("SET page {number}"),
                "invalidate",
            );
        }
    });
}

#[test]
fn a_write_after_the_reply_to_client_tracking_is_broadcast() {
    for_all_seeds(|node| {
        let mut reader = node.connect();
        reader.send("HELLO 3\r\nCLIENT TRACKING on BCAST");
        node.read_until(&mut reader, "+OK\r\n");
        assert_push_precedes_ping(node, &mut reader, "SET page 1", "invalidate");
    });
}

/// Celery subscribes to a result without waiting for the confirmation, and reads it on another connection.
#[test]
fn a_subscription_that_was_sent_before_a_read_gets_the_message_that_follows_that_read() {
    for_all_seeds(|node| {
        let [mut subscriber, mut reader, mut worker] = [(); _].map(|()| node.connect());
        subscriber.send("SUBSCRIBE result");
        assert_eq!(node.ask(&mut reader, "GET result"), "$-1");

        assert_eq!(node.ask(&mut worker, "PUBLISH result done"), ":1");
        node.read_until(&mut subscriber, "done\r\n");
    });
}

#[test]
fn no_job_is_popped_for_a_worker_that_has_closed_its_connection_before_the_push() {
    for_all_seeds(|node| {
        let [mut worker, mut producer] = [(); _].map(|()| node.connect());
        worker.send("BLPOP jobs 0");
        node.run_briefly();
        worker.socket.hang_up();

        assert_eq!(node.ask(&mut producer, "RPUSH jobs job"), ":1");
        node.settle();
        assert_eq!(node.ask(&mut producer, "LLEN jobs"), ":1");
        assert!(worker.socket.wire().pooled_calls > 0);
    });
}

/// Sends a worker's BLPOP, and repeats `command` with its id until that has replied 1. A third client
/// then pushes a job, which has to stay in the queue. Returns the worker.
fn assert_job_stays_after(node: &mut WholeNode, command: &str) -> Client {
    let [mut worker, mut admin, mut producer] = [(); _].map(|()| node.connect());
    let id = node.ask(&mut worker, "CLIENT ID");
    worker.send("BLPOP jobs 0");
    node.run_briefly();

    let command = format!("{command} {}", id.trim_start_matches(':'));
    while node.ask(&mut admin, &command) != ":1" {}
    assert_eq!(node.ask(&mut producer, "RPUSH jobs job"), ":1");

    node.settle();
    assert_eq!(node.ask(&mut producer, "LLEN jobs"), ":1");
    worker
}

#[test]
fn no_job_is_popped_for_a_worker_after_client_kill_has_replied() {
    for_all_seeds(|node| {
        let worker = assert_job_stays_after(node, "CLIENT KILL ID");
        assert!(worker.socket.is_closed());
    });
}

#[test]
fn no_job_is_popped_for_a_worker_by_a_push_right_after_client_kill() {
    for_all_seeds(|node| {
        let [mut worker, mut admin] = [(); _].map(|()| node.connect());
        let id = node.ask(&mut worker, "CLIENT ID");
        worker.send("BLPOP jobs 0");
        node.settle();

        admin.send(&format!("CLIENT KILL ID {}\r\nRPUSH jobs job", id.trim_start_matches(':')));
        node.read_until(&mut admin, ":1\r\n:1\r\n");
        node.settle();
        assert_eq!(node.ask(&mut admin, "LLEN jobs"), ":1");
    });
}

#[test]
fn a_plain_pop_takes_no_job_that_is_pushed_after_client_kill_has_replied() {
    for_all_seeds(|node| {
        let [mut worker, mut admin, mut producer] = [(); _].map(|()| node.connect());
        let id = node.ask(&mut worker, "CLIENT ID");
        admin.send(&format!("CLIENT KILL ID {}", id.trim_start_matches(':')));
        node.run_briefly();
        worker.send("LPOP jobs");

        assert_eq!(node.read_until(&mut admin, "\r\n"), ":1\r\n");
        assert_eq!(node.ask(&mut producer, "RPUSH jobs job"), ":1");
        node.settle();
        assert_eq!(node.ask(&mut producer, "LLEN jobs"), ":1");
    });
}

#[test]
fn no_job_is_popped_for_a_worker_after_client_unblock_has_replied() {
    for_all_seeds(|node| {
        let mut worker = assert_job_stays_after(node, "CLIENT UNBLOCK");
        assert_eq!(node.read_until(&mut worker, "\r\n"), "*-1\r\n");
    });
}

#[test]
fn the_statistics_count_exactly_the_answered_reads_since_their_reset() {
    for_all_seeds(|node| {
        let [mut reader, mut admin] = [(); _].map(|()| node.connect());
        assert_eq!(node.ask(&mut reader, "GET absent"), "$-1");
        assert_eq!(node.ask(&mut admin, "CONFIG RESETSTAT"), "+OK");
        assert_eq!(node.ask(&mut reader, "GET absent"), "$-1");

        admin.send("INFO stats");
        node.read_until(&mut admin, "keyspace_misses:");
        assert_eq!(node.read_until(&mut admin, "\r\n"), "1\r\n");
    });
}

#[test]
fn one_config_set_never_undoes_another() {
    for_all_seeds(|node| {
        let [mut first, mut second] = [(); _].map(|()| node.connect());
        // A setting of the cluster makes this command wait for a commit after its check.
        first.send("CONFIG SET maxmemory-policy allkeys-lru slowlog-max-len 7");
        node.run_briefly();
        assert_eq!(node.ask(&mut second, "CONFIG SET slowlog-log-slower-than 8"), "+OK");
        assert_eq!(node.read_until(&mut first, "\r\n"), "+OK\r\n");

        second.send("CONFIG GET slowlog-*\r\nECHO end");
        let settings = node.read_until(&mut second, "end\r\n");
        assert!(settings.contains("\r\n7\r\n") && settings.contains("\r\n8\r\n"), "{settings:?}");
    });
}

#[test]
fn reads_wait_for_a_slow_client_although_their_values_have_grown() {
    const VALUE_BYTES: usize = 100_000;
    const READS: usize = 200;
    let node = &mut WholeNode::start(0, 4);
    let [mut reader, mut admin] = [(); _].map(|()| node.connect());
    assert_eq!(node.ask(&mut admin, &format!("SETRANGE page {} x", VALUE_BYTES - 1)), ":100000");

    reader.send(&["GET page"; READS].join("\r\n"));
    node.settle();

    admin.send("INFO stats");
    node.read_until(&mut admin, "keyspace_hits:");
    let served: usize = node.read_until(&mut admin, "\r\n").trim_end().parse().unwrap();
    // The socket and the output hold 1 MiB each.
    assert!((10..=25).contains(&served), "{served} reads were served");

    for _ in 0..READS {
        node.read_until(&mut reader, "x\r\n");
    }
}

#[test]
fn a_client_that_reads_nothing_gets_few_of_600_large_replies() {
    for first in ["INCR n", "ECHO no-write"] {
        for read in ["GET string", "LRANGE list 0 -1"] {
            let node = &mut WholeNode::start(0, 4);
            let [mut reader, mut admin] = [(); _].map(|()| node.connect());
            assert_eq!(node.ask(&mut admin, "SETRANGE string 999999 x"), ":1000000");
            for length in 1..=20 {
                let push = format!("RPUSH list {}", "x".repeat(50_000));
                assert_eq!(node.ask(&mut admin, &push), format!(":{length}"));
            }

            reader.send(first);
            reader.send(&[read; 600].join("\r\n"));
            for _ in 0..5 {
                node.settle();
            }

            admin.send("INFO stats");
            node.read_until(&mut admin, "keyspace_hits:");
            let served: usize = node.read_until(&mut admin, "\r\n").trim_end().parse().unwrap();
            // Two replies may skip the turn, whose window takes five and a first, unmeasured one.
            assert!((1..=8).contains(&served), "{served} replies to {read} behind {first}");
        }
    }
}

#[test]
fn info_does_not_count_itself() {
    let node = &mut WholeNode::start(0, 1);
    let mut client = node.connect();
    assert_eq!(node.ask(&mut client, "CONFIG RESETSTAT"), "+OK");
    client.send("INFO stats commandstats\r\nECHO end");
    let info = node.read_until(&mut client, "end\r\n");
    assert!(info.contains("total_commands_processed:1\r\n"), "{info}");
    assert!(info.contains("cmdstat_config|resetstat") && !info.contains("cmdstat_info"), "{info}");
}
