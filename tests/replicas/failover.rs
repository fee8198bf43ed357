//! Elections after the connection to the leader has closed, and the cluster's election timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use raftcache::raft::{Message, NodeId, ReadMode};
use raftcache::replica::group::{Input, PeerMessage};
use raftcache::request::{ElectionTimeout, Reply, Request, SettingsChange};
use raftcache::util::format::Program;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, id};
use crate::members::settled;
use crate::read_permits::read_without_turn;
use crate::{is_stored, set, with_small_journals};

fn set_election_timeout(millis: u32) -> Request {
    let election_timeout = ElectionTimeout::from_millis(millis);
    Request::Configure(SettingsChange { election_timeout, ..SettingsChange::default() })
}

/// Crashes the leader's process and starts it again once another node leads. Returns the
/// milliseconds and the number of terms that the election took.
fn replace_leader(cluster: &mut Cluster) -> (u64, u64) {
    let old = cluster.leader().unwrap();
    let (begun, term) = (cluster.now_ms, cluster.raft(old).term());
    let journal = cluster.crash_process(old);
    cluster.run_until("another leader", |cluster| cluster.leader().is_some());
    let took = (cluster.now_ms - begun, cluster.raft(cluster.leader().unwrap()).term().0 - term.0);
    cluster.start(old.0, journal);
    cluster.run_ms(2000 + cluster.now_ms % 37);
    took
}

/// Starts voters with these settings, and waits until the promises of their start have ended.
fn settled_with(voters: u128, set: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::with(voters, set);
    cluster.run_ms(1000);
    cluster
}

fn with_leases() -> Cluster {
    settled_with(3, |cluster| cluster.read_mode = ReadMode::Lease)
}

/// Closes the connections from the leader to its followers, which get no message from it any more.
fn close_links(cluster: &mut Cluster) {
    let [leader, one, another] = cluster.roles();
    for follower in [one, another] {
        cluster.cut(leader, follower);
        cluster.input(follower, Input::PeerDisconnected(leader));
    }
}

fn reopen_links(cluster: &mut Cluster, leader: NodeId) {
    cluster.cut_links.clear();
    for follower in (1..=3).map(id).filter(|&node| node != leader) {
        cluster.input(follower, Input::PeerConnected(leader, Program::current()));
    }
}

#[test]
fn a_leader_whose_process_crashes_is_replaced_at_once() {
    for mut cluster in [settled(3), settled(5)] {
        for _ in 0..4 {
            // Each message and each sync takes a millisecond.
            let (took_ms, terms) = replace_leader(&mut cluster);
            assert!(took_ms <= 12 && terms == 1, "{took_ms} ms, {terms} terms");
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_that_has_asked_for_promises_is_replaced_when_they_have_expired() {
    let five_with_leases = settled_with(5, |cluster| cluster.read_mode = ReadMode::Lease);
    for mut cluster in [with_leases(), five_with_leases] {
        for _ in 0..20 {
            let (took_ms, terms) = replace_leader(&mut cluster);
            // The last heartbeat was sent up to 25 ms before the crash.
            assert!((75..=115).contains(&took_ms) && terms == 1, "{took_ms} ms, {terms} terms");
        }
    }
}

/// A proxy accepts connections for a process that has exited.
#[test]
fn without_a_refusal_the_election_follows_the_patience() {
    let mut cluster = settled(3);
    let [leader, ..] = cluster.roles();
    let closed_at = cluster.now_ms;
    close_links(&mut cluster);
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    let took_ms = cluster.now_ms - closed_at;
    assert!((75..=115).contains(&took_ms), "{took_ms} ms");
}

#[test]
fn links_that_are_reset_and_come_back_cause_no_election() {
    let mut cluster = settled(3);
    let [leader, ..] = cluster.roles();
    let term = cluster.raft(leader).term();
    for reset in 0..20 {
        close_links(&mut cluster);
        cluster.run_ms(50);
        reopen_links(&mut cluster, leader);
        cluster.run_ms(100 + reset);
    }
    assert!((1..=3).all(|number| cluster.raft(id(number)).term() == term));
}

/// A firewall makes one follower believe that the leader has exited, while the other one only waits
/// for its link.
#[test]
fn a_patient_follower_grants_no_pre_vote() {
    let mut cluster = settled(3);
    let [leader, first, _] = cluster.roles();
    let term = cluster.raft(leader).term();
    close_links(&mut cluster);
    cluster.input(first, Input::DialRefused(leader));
    cluster.run_until("a pre-vote", |cluster| cluster.raft(first).leader().is_none());
    cluster.run_ms(40);

    reopen_links(&mut cluster, leader);
    cluster.run_ms(500);
    assert_eq!((cluster.leader(), cluster.raft(first).term()), (Some(leader), term));
}

#[test]
fn a_refusal_counts_only_if_the_leaders_own_connections_have_closed() {
    let mut cluster = settled(3);
    let [leader, one, another] = cluster.roles();
    let term = cluster.raft(leader).term();
    for _ in 0..25 {
        for follower in [one, another] {
            cluster.input(follower, Input::LinkLost(leader));
            cluster.input(follower, Input::DialRefused(leader));
        }
        cluster.run_ms(21);
    }
    assert_eq!((cluster.leader(), cluster.raft(one).term()), (Some(leader), term));
}

#[test]
fn a_voter_with_a_longer_log_campaigns_as_soon_as_it_refuses_the_first() {
    let mut cluster = settled(3);
    let [leader, first, second] = cluster.roles();
    cluster.cut(leader, first);
    cluster.call(leader, 1, set("k", "v"));
    let (took_ms, terms) = replace_leader(&mut cluster);
    assert_eq!((cluster.leader(), terms), (Some(second), 1));
    assert!(took_ms <= 14, "{took_ms} ms");
}

/// The second voter gets no refusal, so it rejects the first attempts of the only possible leader.
#[test]
fn a_voter_with_a_longer_log_tries_again_when_the_patience_of_the_other_ends() {
    for offset_ms in 0..10 {
        let mut cluster = settled(3);
        let [leader, first, second] = cluster.roles();
        cluster.run_ms(offset_ms * 7);
        cluster.cut(leader, second);
        cluster.call(leader, 1, set("k", "v"));

        let closed_at = cluster.now_ms;
        close_links(&mut cluster);
        cluster.input(first, Input::DialRefused(leader));
        cluster.run_until("another leader", |cluster| cluster.leader() == Some(first));
        assert!(cluster.now_ms - closed_at <= 130, "{} ms", cluster.now_ms - closed_at);
    }
}

#[test]
fn several_voters_with_longer_logs_do_not_split_the_votes() {
    let mut cluster = settled(5);
    let leader = cluster.leader().unwrap();
    cluster.cut(leader, cluster.follower());
    cluster.call(leader, 1, set("k", "v"));
    let (took_ms, terms) = replace_leader(&mut cluster);
    assert!(took_ms <= 14 && terms == 1, "{took_ms} ms, {terms} terms");
}

/// A candidate that tried again before the votes for it were durable would never be elected.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn slow_disks_cost_a_failover_no_further_term() {
    for fsync_ms in [20, 50, 150, 300, 500, 900] {
        let mut cluster = settled(3);
        cluster.fsync_ms = fsync_ms;
        for _ in 0..5 {
            // The candidate's vote just misses a sync, so it needs as long as the other one.
            cluster.run_until("the moment", |it| (it.now_ms + 2).is_multiple_of(fsync_ms));
            let (took_ms, terms) = replace_leader(&mut cluster);
            let is_in_time = took_ms <= 12 + 2 * fsync_ms;
            assert!(
                is_in_time && terms == 1,
                "syncs of {fsync_ms} ms: {took_ms} ms, {terms} terms"
            );
        }
    }
}

#[test]
fn a_split_vote_is_repeated_after_a_short_wait() {
    let mut cluster = settled(3);
    let [leader, first, second] = cluster.roles();
    let term = cluster.raft(leader).term();
    cluster.crash_process(leader);
    cluster.run_ms(1);
    // Both are late, so they campaign at the same moment.
    cluster.paused.extend([first, second]);
    cluster.run_ms(150);
    cluster.paused.clear();
    let begun = cluster.now_ms;
    cluster.run_until("another leader", |cluster| cluster.leader().is_some());
    assert_eq!(cluster.raft(first).term().0, term.0 + 2);
    assert!(cluster.now_ms < begun + 70, "{} ms", cluster.now_ms - begun);
}

#[test]
fn a_follower_that_cannot_win_tries_again_after_growing_random_waits() {
    let mut cluster = settled(3);
    let [leader, first, second] = cluster.roles();
    cluster.cut(first, second);
    cluster.crash_process(leader);
    let mut times_ms = BTreeMap::<NodeId, Vec<u64>>::new();
    for _ in 0..2000 {
        cluster.run_ms(1);
        for (from, to, message) in &cluster.network {
            if let PeerMessage::Raft { envelope, .. } = message
                && *to == leader
                && matches!(envelope.message, Message::PreVote { .. })
            {
                times_ms.entry(*from).or_default().push(cluster.now_ms);
            }
        }
    }
    let waits = |node| times_ms[&node].windows(2).take(4).map(|at| at[1] - at[0]).collect();
    let [one, another]: [Vec<u64>; 2] = [first, second].map(waits);
    for (doublings, wait_ms) in one.iter().enumerate() {
        assert!((25 << doublings..=51 << doublings).contains(wait_ms), "{one:?}");
    }
    assert!(one.len() == 4 && one != another, "{one:?}, {another:?}");
}

/// A firewall closes and refuses the connections while the leader lives. The followers' own read mode
/// doesn't shorten their promises.
#[test]
fn no_other_node_leads_while_the_lease_holds_although_the_connections_are_closed() {
    let mut cluster = with_leases();
    let [leader, one, another] = cluster.roles();
    cluster.read_mode = ReadMode::ReadIndex;
    for follower in [one, another] {
        cluster.restart(follower);
        cluster.run_ms(500);
    }

    close_links(&mut cluster);
    for follower in [one, another] {
        cluster.input(follower, Input::DialRefused(leader));
    }
    assert!(read_without_turn(&mut cluster, leader, 1, "k").is_some());
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    assert_eq!(read_without_turn(&mut cluster, leader, 1, "k"), None);
}

/// One follower also loses its connection to the leader again and again, and campaigns early.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn an_hour_of_slow_syncs_and_pauses_causes_no_election() {
    let mut cluster = settled(3);
    let [leader, follower, _] = cluster.roles();
    let (term, end_ms) = (cluster.raft(leader).term(), cluster.now_ms + 3_600_000);
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    while cluster.now_ms < end_ms {
        cluster.fsync_ms = rng.random_range(50..=500);
        cluster.send(id(rng.random_range(1..=3)), 1, set("k", "v"));
        cluster.paused.insert(id(rng.random_range(1..=3)));
        cluster.run_ms(10);
        cluster.input(follower, Input::LinkLost(leader));
        cluster.run_ms(190);
        cluster.paused.clear();
        cluster.run_ms(rng.random_range(50..3000));
    }
    assert!((1..=3).all(|number| cluster.raft(id(number)).term() == term));
    assert!(cluster.replies.values().all(is_stored));
}

#[test]
fn a_transfer_ends_with_the_link_to_the_successor() {
    for is_asked_to_campaign in [false, true] {
        let mut cluster = settled(3);
        let [leader, successor, _] = cluster.roles();
        cluster.crash_process(successor);
        if !is_asked_to_campaign {
            cluster.call(leader, 1, set("k", "missing on the successor"));
        }
        cluster.send(leader, 2, Request::Transfer { to: Some(format!("node{}", successor.0)) });
        cluster.run_ms(5);
        let write = cluster.send(leader, 1, set("k", "v"));
        cluster.run_ms(20);
        assert!(cluster.raft(leader).is_transferring() && cluster.reply(write).is_none());
        cluster.input(leader, Input::LinkLost(successor));
        cluster.run_ms(10);
        assert!(cluster.reply(write).is_some_and(is_stored));
    }
}

#[test]
fn a_stopping_leader_passes_over_a_voter_whose_link_is_lost() {
    for is_first_gone in [false, true] {
        let mut cluster = settled(3);
        let [leader, first, second] = cluster.roles();
        let (gone, left) = if is_first_gone { (first, second) } else { (second, first) };
        cluster.crash_process(gone);
        cluster.input(leader, Input::LinkLost(gone));
        cluster.input(leader, Input::Stop);
        cluster.run_ms(15);
        assert_eq!(cluster.leader(), Some(left));
    }
}

fn election_timeouts(cluster: &Cluster) -> Vec<Duration> {
    cluster.nodes.keys().map(|&node| cluster.raft(node).election_timeout()).collect()
}

#[test]
fn the_election_timeout_is_one_setting_of_the_cluster() {
    let mut cluster = with_small_journals(3);
    assert_eq!(cluster.call(cluster.follower(), 1, set_election_timeout(2000)), Reply::Done);
    // The entry leaves the log, so the nodes start with the timeout of their snapshots.
    (0..100).for_each(|_| drop(cluster.call(id(1), 1, set("k", &"v".repeat(200)))));
    (1..=3).for_each(|number| cluster.restart(id(number)));
    cluster.run_ms(1);
    assert_eq!(election_timeouts(&cluster), [Duration::from_secs(2); 3]);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    cluster.run_ms(500);

    let leader = cluster.leader().unwrap();
    cluster.paused.insert(leader);
    cluster.run_ms(1900);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.run_ms(2200);
    assert_ne!(cluster.leader(), Some(leader));
}

/// The followers have promised 100 ms. They never get a heartbeat that asks for more.
#[test]
fn a_longer_election_timeout_does_not_lengthen_the_present_lease() {
    let mut cluster = with_leases();
    let [leader, one, another]: [NodeId; 3] = cluster.roles();
    let change = cluster.send(leader, 1, set_election_timeout(3000));
    cluster.wait_for(change);
    [one, another].into_iter().for_each(|follower| cluster.cut(leader, follower));
    cluster.run_ms(100);
    assert_eq!(cluster.raft(leader).election_timeout(), Duration::from_secs(3));
    assert_eq!(read_without_turn(&mut cluster, leader, 1, "k"), None);
    cluster.cut_links.clear();
    cluster.run_ms(100);
    [one, another].into_iter().for_each(|follower| cluster.cut(leader, follower));
    cluster.run_ms(150);
    assert!(read_without_turn(&mut cluster, leader, 1, "k").is_some(), "the lease is longer now");
}
