//! How each of our four clients opens, changes and releases its session.

use crate::drivers::{Driver, concurrently};
use crate::pipelines::clock_micros;
use crate::proxy::{
    BELOW_WINDOW, Cut, Fault, NO_LEADER, OUT_OF_MEMORY, Plan, Proxied, SESSION_EXPIRED,
};
use crate::support::processes::{Cluster, eventually, run};

const INCR: &str = "INCRBY,KEY,1";

/// Runs a check with each client, all at one node. `KEY` in a command is the client's name.
fn with_each_client(check: impl Fn(&mut Proxied) + Sync) {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let has_session = true;
    concurrently(&mut Proxied::start_all(&cluster.nodes[0].address, has_session), check);
}

fn no_fault() -> Plan {
    Plan::default()
}

#[test]
fn the_numbers_of_a_session_begin_at_the_clock() {
    with_each_client(|client| {
        // JavaScript has only milliseconds.
        let before = clock_micros() - 1000;
        let stamps = client.expect(no_fault(), &[INCR; 2].join(" "), "1 2").stamps;
        assert!((before..=clock_micros()).contains(&stamps[0].sequence), "{stamps:?}");
        assert_eq!(stamps[1].sequence, stamps[0].sequence + 1);
    });
}

#[test]
fn a_long_pipeline_is_sent_before_its_first_reply() {
    const PAIRS: usize = 1100;
    with_each_client(|client| {
        if !client.driver.pipelines_stamped_writes() {
            return;
        }
        client.expect(no_fault(), INCR, "1");
        let commands = [[INCR, "GET,KEY"]; PAIRS].concat().join(" ");
        let expected = Vec::from_iter((2..PAIRS + 2).map(|count| format!("{count} {count}")));
        client.expect(Plan { gathered: 2 * PAIRS, ..no_fault() }, &commands, &expected.join(" "));
    });
}

#[test]
fn a_read_behind_a_write_sees_it_after_the_session_has_ended() {
    with_each_client(|client| {
        client.expect(no_fault(), INCR, "1");
        let commands = [INCR, "GET,KEY", INCR, "GET,KEY"].join(" ");
        let seen = client.expect(Plan::of([(0, Fault::SessionEnds)]), &commands, "2 2 3 3");
        assert_eq!(seen.opened_sessions, 1);
    });
}

#[test]
fn a_read_is_not_repeated_behind_the_write_that_deletes_its_data() {
    with_each_client(|client| {
        // The Rust client has the reply to the read before it sends the write.
        if !client.driver.pipelines_stamped_writes() {
            return;
        }
        // The clients don't know whether the last of these writes.
        let reads =
            [("LRANGE,KEY,0,-1", "failed"), ("GETEX,KEY", "failed"), ("WAIT,0,0", "unknown")];
        for (read, error) in reads {
            client.expect(no_fault(), "RPUSH,KEY,job", "1");
            let commands = format!("{read} DEL,KEY");
            client.expect(Plan::cutting(Cut::Replies(0)), &commands, &format!("{error} 1"));
        }
    });
}

#[test]
fn a_first_pipeline_of_writes_is_sent_at_once_and_survives_a_lost_reply() {
    const OPENED_SESSION_BYTES: usize = 13;
    with_each_client(|client| {
        let plan = Plan::cutting(Cut::Replies(OPENED_SESSION_BYTES));
        let seen = client.expect(plan, "RPUSH,KEY,a RPUSH,KEY,b LPOP,KEY DEL,KEY", "1 2 a 1");
        // Each write of a pipeline is cancelled before it is sent again.
        let repeated = if client.driver.pipelines_stamped_writes() { 2 * 4 } else { 1 };
        assert_eq!((seen.cuts, seen.stamps.len()), (1, 4 + repeated));
    });
}

#[test]
fn a_write_is_not_repeated_behind_a_later_one_that_has_run() {
    with_each_client(|client| {
        if !client.driver.pipelines_stamped_writes() {
            return;
        }
        client.expect(no_fault(), INCR, "1");
        let commands = "SET,KEY,old SET,KEY,new";
        for (fault, expected) in [
            (Fault::Refusal(NO_LEADER), "failed OK"),
            (Fault::Refusal(SESSION_EXPIRED), "failed OK"),
            (Fault::Unknown("timed out"), "unknown OK"),
        ] {
            client.expect(Plan::of([(0, fault)]), commands, expected);
            client.expect(no_fault(), "GETDEL,KEY", "new");
        }

        // The first is refused, the second is executed, and both replies are lost.
        let cuts = [Cut::Replies(0)].into();
        let plan = Plan { cuts, ..Plan::of([(0, Fault::Refusal(OUT_OF_MEMORY))]) };
        client.expect(plan, commands, "failed OK");
        client.expect(no_fault(), "GETDEL,KEY", "new");
    });
}

#[test]
fn a_write_that_is_still_in_flight_does_not_follow_a_later_one() {
    with_each_client(|client| {
        if !client.driver.pipelines_stamped_writes() {
            return;
        }
        client.expect(no_fault(), INCR, "1");

        // Only the first write lacks its outcome. The next node refuses the first request that it
        // gets, and its replies are lost.
        const ERROR_BYTES: usize = 12;
        let faults = [
            (0, Fault::DelayedUntil(4)),
            (1, Fault::Refusal(NO_LEADER)),
            (2, Fault::Refusal(OUT_OF_MEMORY)),
        ];
        let plan = Plan { cuts: [Cut::Replies(2 * ERROR_BYTES)].into(), ..Plan::of(faults) };
        let seen = client.expect(plan, "SET,KEY,old SET,KEY,new", "OK OK");
        assert_eq!((seen.cuts, seen.delayed), (1, 1));
        client.expect(no_fault(), "GET,KEY", "new");
    });
}

#[test]
fn writes_that_never_arrived_are_executed_once_although_their_cancellations_are_lost() {
    with_each_client(|client| {
        if !client.driver.pipelines_stamped_writes() {
            return;
        }
        client.expect(no_fault(), INCR, "1");

        // The first cancellation has its reply, and the other two have none.
        const GUARD_FAILED_BYTES: usize = 26;
        let cuts = [Cut::Requests(0), Cut::Replies(GUARD_FAILED_BYTES)].into();
        let seen = client.expect(Plan { cuts, ..no_fault() }, &[INCR; 3].join(" "), "2 3 4");
        assert_eq!((seen.cuts, seen.keys_without_effect.len()), (2, 3 + 2));
    });
}

#[test]
fn a_write_whose_cancellation_fails_has_an_unknown_outcome_and_holds_up_no_other() {
    const NO_PERMISSION: u8 = 19;
    with_each_client(|client| {
        if !client.driver.pipelines_stamped_writes() {
            return;
        }
        client.expect(no_fault(), "DEL,KEY", "0");

        for fault in [Fault::Refusal(NO_PERMISSION), Fault::Unknown("the reply was dropped")] {
            let plan = Plan { cuts: [Cut::Replies(0)].into(), ..Plan::of([(2, fault)]) };
            client.expect(plan, &[INCR; 2].join(" "), "unknown 2");
            client.expect(no_fault(), "GETDEL,KEY", "2");
        }
    });
}

#[test]
fn reads_succeed_although_no_session_can_be_opened() {
    with_each_client(|client| {
        let commands = [INCR, "GET,KEY", INCR, "GET,KEY"].join(" ");
        let full = Plan::of([(0, Fault::Refusal(OUT_OF_MEMORY))]);
        let leaderless = Plan::of((0..4).map(|request| (request, Fault::Refusal(NO_LEADER))));
        for plan in [full, leaderless] {
            let seen = client.expect(plan, &commands, "failed nil failed nil");
            assert_eq!(seen.stamps, []);
        }
        client.expect(no_fault(), &commands, "1 1 2 2");
    });
}

#[test]
fn a_write_moves_to_a_new_session_if_another_client_holds_its_id() {
    with_each_client(|client| {
        client.expect(no_fault(), INCR, "1");
        let seen = client.expect(Plan::of([(0, Fault::Rival)]), &[INCR; 2].join(" "), "2 3");
        assert!(seen.displaced > 0 && seen.opened_sessions == 1, "{seen:?}");
    });
}

#[test]
fn a_write_that_may_have_run_stays_in_its_session() {
    with_each_client(|client| {
        client.expect(no_fault(), INCR, "1");

        // The first attempt was executed.
        let repeated = Plan { cuts: [Cut::Replies(0)].into(), ..Plan::of([(1, Fault::Rival)]) };
        assert_eq!(client.expect(repeated, INCR, "unknown").displaced, 1);
        assert_eq!(client.expect(no_fault(), INCR, "3").displaced, 0);

        // Only the exact text counts.
        let other = Fault::Unknown("the sequence is below the session's window.");
        let plan = Plan::of((0..4).map(|request| (request, other)));
        assert_eq!(client.expect(plan, INCR, "unknown").opened_sessions, 0);
        assert_eq!(client.expect(no_fault(), INCR, "5").opened_sessions, 0);

        // A node may repeat a write by itself, after later ones of the client have moved the window.
        if client.driver.pipelines_stamped_writes() {
            let plan = Plan::of([(0, Fault::Unknown(BELOW_WINDOW))]);
            client.expect(plan, &[INCR; 2].join(" "), "unknown 7");
        }
    });
}

/// With shards, a clear flushed only those that still had the session, however often it was called.
#[test]
fn a_clear_with_an_unknown_outcome_ends_the_session_and_is_not_sent_in_the_next() {
    with_each_client(|client| {
        for (clear, done) in [("clear", "nil"), ("flushdb", "OK"), ("FLUSHALL,SYNC", "OK")] {
            client.expect(no_fault(), clear, done);
            for fault in [Fault::Unknown("one shard has refused"), Fault::Rival] {
                let plan = Plan::of((0..4).map(|request| (request, fault)));
                assert_eq!(client.expect(plan, clear, "unknown").opened_sessions, 0);
                assert_eq!(client.expect(no_fault(), clear, done).opened_sessions, 1);
            }
        }
    });
}

/// Makes a client's session store about 100 kB of replies, and leaves one byte in the key.
fn store_large_replies(client: &mut Proxied, key: &str) {
    let write = format!("GETSET,{key},{}", "x".repeat(10_000));
    let commands = format!("{} GETSET,{key},1", [write.as_str(); 10].join(" "));
    let outcomes = client.driver.pipeline(&commands);
    assert!(outcomes.len() > 100_000, "{outcomes}");
}

fn memory_bytes(cluster: &Cluster) -> u64 {
    cluster.user().status().unwrap().memory_bytes
}

fn wait_released(cluster: &Cluster, before_bytes: u64) {
    eventually("the replies are released", || {
        let added_bytes = memory_bytes(cluster).saturating_sub(before_bytes);
        if added_bytes < 1000 { Ok(()) } else { Err(format!("{added_bytes} bytes are left")) }
    });
}

#[test]
fn a_client_that_closes_releases_its_large_replies_and_can_be_used_again() {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let has_session = true;
    for client in &mut Proxied::start_all(&cluster.nodes[0].address, has_session) {
        let key = client.driver.name.clone();
        client.expect(no_fault(), INCR, "1");
        assert_eq!(client.under(no_fault(), Driver::close).1.requests, 0, "{key}");
        assert_eq!(client.expect(no_fault(), INCR, "2").opened_sessions, 0);

        // The second release has an unknown outcome, and the third gets no reply.
        let silence = Plan { gathered: 2, ..no_fault() };
        for plan in [no_fault(), Plan::cutting(Cut::Replies(0)), silence] {
            let before_bytes = memory_bytes(&cluster);
            store_large_replies(client, &key);
            assert!(memory_bytes(&cluster) > before_bytes + 100_000);

            client.under(plan, |driver| {
                driver.close();
                wait_released(&cluster, before_bytes);
            });
            assert_eq!(client.expect(no_fault(), INCR, "2").opened_sessions, 1);
        }
    }
}

#[test]
fn cachecli_releases_its_large_replies_when_it_exits() {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let address = &cluster.nodes[0].address;
    cluster.user().set_patiently("page", "1");
    let before_bytes = memory_bytes(&cluster);
    cluster.user().set_patiently("page", "x".repeat(100_000));

    let printed = run("cachecli", &["--addr", address, "call", "getset", "page", "1"], 0);
    assert!(printed.len() >= 100_000);
    wait_released(&cluster, before_bytes);
    assert_eq!(cluster.user().get("page"), Ok(Some("1".into())));

    // An operator who looks for the deletion of a key must not find the release.
    let directory = cluster.nodes[0].data_dir.display().to_string();
    let history = run("cached", &["history", "--data-dir", &directory], 0);
    assert!(history.contains("page") && !history.contains(" del "), "{history}");
}
