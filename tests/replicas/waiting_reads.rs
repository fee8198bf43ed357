//! Reads that wait for their read index in the input of their connection, with a real front end.

use std::time::Duration;

use raftcache::raft::{Message, NodeId};
use raftcache::replica::group::PeerMessage;

use crate::cluster::Cluster;
use crate::front_end::{Client, ONE_WAY_MS};
use crate::members::settled;
use crate::{get, is_stored, set, value};

const ROUND_TRIP_MS: u64 = 2 * ONE_WAY_MS;

/// The time that turns and the front end may add to a round trip.
const SLACK_MS: u64 = 8;

const OLD: &str = "$3\r\nold\r\n";
const NEW: &str = "$3\r\nnew\r\n";

fn commands(text: &str, count: usize) -> Vec<String> {
    vec![text.to_owned(); count]
}

/// Connects to the leader (0) or a follower (1) of a cluster in which `k` is `old`. Also returns the
/// leader and the followers.
fn connect(role: usize) -> (Client, [NodeId; 3]) {
    let mut cluster: Cluster = settled(3);
    let roles = cluster.roles();
    assert!(is_stored(&cluster.call(roles[0], 2, set("k", "old"))));
    (Client::connect(cluster, roles[role]), roles)
}

#[test]
fn a_pipeline_of_reads_takes_one_round_trip_and_enters_no_queue() {
    for role in [0, 1] {
        for count in [1, 16, 2000] {
            let (mut client, _) = connect(role);
            client.send(&commands("GET k", count));
            client.run_ms(ROUND_TRIP_MS - 1);
            assert_eq!(client.take_replies(), "", "no majority has confirmed the leader yet");

            client.run_ms(SLACK_MS);
            assert_eq!(client.take_replies(), OLD.repeat(count), "role {role}");
            assert_eq!(client.passed_on, 0, "role {role}, {count} reads");
        }
    }
}

/// The second read arrives after a write is acknowledged, and before the read index of the first.
#[test]
fn a_read_index_covers_no_bytes_that_arrive_after_it_was_requested() {
    let (mut client, [leader, follower, _]) = connect(1);
    client.cluster.send(leader, 2, set("k", "new"));
    client.run_ms(ONE_WAY_MS / 2);
    client.send(&commands("GET k", 1));

    client.run_ms(ROUND_TRIP_MS - ONE_WAY_MS / 4);
    let written = client.cluster.raft(leader).last();
    assert_eq!(client.cluster.raft(leader).applied(), written, "the write is acknowledged");
    client.send(&commands("GET k", 1));

    client.run_ms(ONE_WAY_MS / 4 + SLACK_MS);
    assert!(client.cluster.raft(follower).applied() < written);
    assert_eq!(client.take_replies(), OLD);

    client.run_ms(ROUND_TRIP_MS - ONE_WAY_MS / 4);
    assert_eq!(client.take_replies(), NEW, "the two rounds overlap");
    assert_eq!(client.passed_on, 0);
}

#[test]
fn no_other_request_is_held_behind_waiting_reads() {
    for other in ["SET k new", "SUBSCRIBE news", "BLPOP list 0", "EVAL return(1) 0"] {
        for arrives_later in [false, true] {
            let (mut client, _) = connect(0);
            client.send(&commands("GET k", 2));
            if arrives_later {
                client.run_ms(5);
                assert_eq!(client.passed_on, 0, "the reads wait in the input");
            }

            client.send(&commands(other, 1));
            client.run_ms(2);
            assert_eq!(client.passed_on, 3, "{other}");
            client.run_ms(3 * ROUND_TRIP_MS);
            assert!(client.take_replies().starts_with(&OLD.repeat(2)), "{other}");
        }
    }
}

/// At a distant read replica, every read waits for longer than it may stay in the input.
#[test]
fn reads_that_are_passed_on_keep_their_read_index() {
    let (mut client, _) = connect(1);
    client.send(&commands("GET k", 3));
    client.run_ms(ROUND_TRIP_MS - 10);
    client.instant += Duration::from_millis(100);
    client.run_ms(10 + SLACK_MS);
    assert_eq!((client.passed_on, client.take_replies()), (3, OLD.repeat(3)));
}

#[test]
fn a_stale_read_waits_for_no_read_index() {
    let (mut client, _) = connect(1);
    client.send(&["READONLY".to_owned(), "GET k".to_owned()]);
    client.run_ms(SLACK_MS);
    assert_eq!(client.take_replies(), format!("+OK\r\n{OLD}"));
}

#[test]
fn the_reads_of_a_node_that_is_cut_off_are_passed_on_and_fail() {
    for role in [0, 1] {
        let (mut client, roles) = connect(role);
        for other in roles.into_iter().filter(|&other| other != roles[role]) {
            client.cluster.cut(roles[role], other);
        }
        client.send(&commands("GET k", 3));
        client.run_ms(99);
        assert_eq!(client.passed_on, 0);

        client.instant += Duration::from_millis(100);
        client.run_ms(1);
        assert_eq!(client.passed_on, 3);

        // The request timeout is three seconds from the arrival.
        client.run_ms(2890);
        assert_eq!(client.take_replies(), "", "role {role}");
        client.run_ms(20);
        // The last reply of the pipeline waits for its fence.
        assert_eq!(client.take_replies().matches("-BUSY no leader").count(), 2, "role {role}");
    }
}

#[test]
fn a_read_behind_a_write_of_its_pipeline_needs_no_round() {
    let has_heartbeat = |cluster: &Cluster| {
        cluster.network.iter().any(|(_, _, message)| {
            matches!(message, PeerMessage::Raft { envelope, .. }
                if matches!(envelope.message, Message::Heartbeat(_)))
        })
    };

    for (reader, needs_round) in [(1, false), (2, true)] {
        let mut cluster = settled(3);
        let leader = cluster.leader().unwrap();
        cluster.call(leader, 1, set("k", "v"));
        // The next regular heartbeat is far away then.
        cluster.run_until("a heartbeat", has_heartbeat);
        cluster.run_until("its delivery", |cluster| !has_heartbeat(cluster));

        cluster.send(leader, 1, set("k", "v"));
        let read = cluster.send(leader, reader, get("k"));
        let mut had_round = false;
        while cluster.reply(read).is_none() {
            cluster.run_ms(1);
            had_round |= has_heartbeat(&cluster);
        }
        assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("v"));
        assert_eq!(had_round, needs_round, "a read of connection {reader}");
    }
}

/// The read of `k` would share the read index of the read before it, which precedes the write.
#[test]
fn a_read_behind_another_one_sees_a_write_whose_outcome_was_unknown() {
    let (mut client, [_, follower, third]) = connect(1);
    let run_without_entries = |client: &mut Client, millis| {
        for _ in 0..millis {
            client.run_ms(1);
            client.cluster.network.retain(|(_, to, message)| {
                let PeerMessage::Raft { envelope, .. } = message else { return true };
                *to != follower || !matches!(envelope.message, Message::Append(_))
            });
        }
    };

    client.cluster.stuck_disks.insert(third);
    client.send(&commands("SET k new", 1));
    run_without_entries(&mut client, 3100);
    assert!(client.take_replies().starts_with("-UNKNOWN"));

    client.send(&["GET other", "GET k"].map(String::from));
    run_without_entries(&mut client, 2 * ROUND_TRIP_MS);
    assert_eq!(client.take_replies(), "$-1\r\n");

    // The leader commits the write and settles it, before the follower has any of these entries.
    client.cluster.stuck_disks.clear();
    run_without_entries(&mut client, 4 * ROUND_TRIP_MS);
    client.run_ms(2000);
    assert_eq!(client.take_replies(), NEW);
}

#[test]
fn reads_wait_in_the_input_again_once_a_lost_write_is_settled_without_a_read_of_its_key() {
    let (mut client, [leader, follower, _]) = connect(1);
    client.send(&commands("SET k new", 1));
    for _ in 0..3100 {
        client.run_ms(1);
        let is_lost = |message: &PeerMessage| {
            matches!(message, PeerMessage::Forward(_) | PeerMessage::Inquiry(_))
        };
        client.cluster.network.retain(|(_, _, message)| !is_lost(message));
    }
    assert!(client.take_replies().starts_with("-UNKNOWN"));
    client.run_ms(1000);
    assert_eq!(client.cluster.raft(follower).leader(), Some(leader));

    let passed_on = client.passed_on;
    client.send(&commands("GET other", 10));
    client.run_ms(ROUND_TRIP_MS + SLACK_MS);
    assert_eq!(client.take_replies(), "$-1\r\n".repeat(10));
    assert_eq!(client.passed_on, passed_on, "the reads have entered the router's queues");
}
