//! A follower learns the outcome of its forwarded writes from its own log.

use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, LeaderReply, PeerMessage, Ticket};
use raftcache::request::{Answer, Command, ErrorKind, Key, Reply, Request};

use crate::cluster::Cluster;
use crate::members::settled;
use crate::{error, get, increment, is_stored, set, stale, together, value, with_small_journals};

pub fn integer(number: i64) -> Reply {
    Reply::Answers(vec![Answer::Integer(number)])
}

/// Sends a read, an increment and a stale read, and checks later that they ran in this order.
#[derive(Default)]
pub struct Counter {
    asked: Vec<[(NodeId, Ticket); 3]>,
}

impl Counter {
    pub fn send(&mut self, cluster: &mut Cluster, node: NodeId) {
        let key = node.to_string();
        let requests = [get(&key), increment(&key), stale(&key)];
        self.asked.push(requests.map(|request| cluster.send(node, 1, request)));
    }

    pub fn check(self, cluster: &mut Cluster) {
        let count = |reply| value(&reply).map_or(0, |value| value.parse::<i64>().unwrap());
        for (number, asked) in (1..).zip(self.asked) {
            let [before, increment, after] = asked.map(|asked| cluster.wait_for(asked));
            assert_eq!(increment, integer(number));
            assert_eq!((count(before), count(after)), (number - 1, number));
        }
    }
}

/// One of the two followers becomes the leader, and the other one forwards to it.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn pipelines_at_followers_notice_only_a_pause_whenever_the_leader_crashes() {
    for (closes_connections, fsync_ms) in [(true, 1), (true, 7), (false, 1), (false, 7)] {
        for crashes_at_ms in 0..12 {
            let mut cluster = settled(3);
            cluster.fsync_ms = fsync_ms;
            let [leader, one, another] = cluster.roles();
            let mut counters = [(one, Counter::default()), (another, Counter::default())];
            for ms in 0..700 {
                if ms == crashes_at_ms && closes_connections {
                    cluster.crash_process(leader);
                } else if ms == crashes_at_ms {
                    cluster.kill(leader);
                }
                counters.iter_mut().for_each(|(node, counter)| counter.send(&mut cluster, *node));
                cluster.run_ms(1);
            }
            counters.into_iter().for_each(|(_, counter)| counter.check(&mut cluster));
        }
    }
}

/// The second write arrives at any moment of the election, also when the follower knows the next
/// leader but can't tell yet that the first write was lost. Without a chain, only the follower keeps
/// the order.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_waits_behind_one_whose_outcome_is_not_known_yet() {
    for pause_ms in (90..170).step_by(2) {
        write_twice_around_a_crash(1, pause_ms);
        write_twice_around_a_crash(UNCHAINED, pause_ms);
    }
}

/// Sends each follower a write that is lost with the leader, and another one after a pause. Checks
/// that they take effect in this order.
fn write_twice_around_a_crash(connection: u64, pause_ms: u64) {
    let mut cluster = settled(3);
    cluster.fsync_ms = 7;
    let [leader, one, another] = cluster.roles();
    let send = |cluster: &mut Cluster| {
        [one, another].map(|node| cluster.send(node, connection, increment(&node.to_string())))
    };
    cluster.cut_links.extend([(one, leader), (another, leader)]);
    let first = send(&mut cluster);
    cluster.run_ms(2);
    cluster.crash_process(leader);
    cluster.run_ms(pause_ms);
    let second = send(&mut cluster);
    for (asked, count) in [(first, 1), (second, 2)] {
        assert_eq!(asked.map(|it| cluster.wait_for(it)), [count; 2].map(integer), "{pause_ms}");
    }
}

/// Lets the leader commit what the follower has sent, and crashes the leader before any reply
/// arrives.
fn commit_and_crash(cluster: &mut Cluster, [leader, follower, _]: [NodeId; 3]) {
    cluster.cut_links.insert((leader, follower));
    cluster.run_ms(10);
    assert_eq!(cluster.raft(leader).applied(), cluster.raft(leader).last());
    cluster.crash_process(leader);
}

#[test]
fn a_value_that_a_dead_leader_took_out_reaches_the_client() {
    let mut cluster = settled(3);
    // The transaction takes several turns.
    cluster.applied_bytes_per_turn = 100;
    let roles @ [_, follower, _] = cluster.roles();
    cluster.restart(follower);
    cluster.call(follower, 1, set("k", "the only copy"));
    let take = vec![Command::Get(Key::new("k")), Command::Delete(Key::new("k"))];
    let asked = [together(take), Request::OpenSession].map(|it| cluster.send(follower, 1, it));
    commit_and_crash(&mut cluster, roles);
    let [taken, opened] = asked.map(|asked| cluster.wait_for(asked));
    let Reply::Answers(answers) = taken else { panic!("{taken:?}") };
    assert_eq!(value(&Reply::Answers(answers[..1].to_vec())).as_deref(), Some("the only copy"));
    assert!(matches!(opened, Reply::SessionOpened { .. }), "{opened:?}");
    assert_eq!(cluster.nodes[&follower].router.group().fsm().sessions(), 1);
}

#[test]
fn a_write_is_not_sent_again_if_a_snapshot_may_have_hidden_its_entry() {
    let mut cluster = with_small_journals(3);
    cluster.run_ms(200);
    let [leader, follower, third] = cluster.roles();
    let asked = [get("n"), increment("n")].map(|request| cluster.send(follower, 1, request));
    cluster.cut_links.insert((leader, follower));
    cluster.run_ms(10);
    (0..300).for_each(|n| _ = cluster.send(leader, n, set("k", &"v".repeat(100))));
    cluster.run_ms(100);
    cluster.crash_process(leader);
    let [read, write] = asked.map(|asked| cluster.wait_for(asked));
    assert!(cluster.nodes[&follower].files.received > 0, "the node needed no snapshot");
    assert_eq!((error(&read).0, error(&write).0), (ErrorKind::NoLeader, ErrorKind::Unknown));
    assert_eq!(value(&cluster.call(third, 1, get("n"))).as_deref(), Some("1"));
}

/// A connection whose forwarded writes don't name the one before them, so that they can overtake it.
pub const UNCHAINED: u64 = Ticket::OWN;

/// The link breaks for a moment, and the leader stays.
#[test]
fn a_lost_write_is_not_sent_again_after_a_later_one_has_taken_effect() {
    let mut cluster = settled(3);
    let [leader, follower, third] = cluster.roles();
    cluster.cut_links.insert((follower, leader));
    let first = cluster.send(follower, UNCHAINED, set("k", "first"));
    cluster.run_ms(2);
    cluster.cut_links.clear();
    assert!(is_stored(&cluster.call(follower, UNCHAINED, set("k", "second"))));
    cluster.crash_process(leader);
    assert_eq!(error(&cluster.wait_for(first)).0, ErrorKind::NoLeader);
    assert_eq!(value(&cluster.call(third, 1, get("k"))).as_deref(), Some("second"));
}

/// The leader was paused until the requests in its log had timed out there. If the read waited for its
/// deadline, the connection would stall for a second timeout, and a library would repeat its pipeline.
#[test]
fn a_read_that_the_leader_has_given_up_fails_as_soon_as_a_later_request_has_ended() {
    let mut cluster = settled(3);
    let [leader, follower, _] = cluster.roles();
    let requests = [set("k", "first"), get("k"), set("k", "second")];
    let [_, read, _] = requests.map(|request| cluster.send(follower, 1, request));
    cluster.run_ms(1);
    let forwards = cluster.network.drain(..).filter_map(|(_, _, message)| match message {
        PeerMessage::Forward(forward) => Some(forward.id),
        _ => None,
    });
    let [_, read_id, write_id] = Vec::from_iter(forwards)[..] else { panic!("all are forwarded") };

    let unknown = Reply::Error(ErrorKind::Unknown, "may or may not have been applied".to_owned());
    for (id, reply) in
        [(read_id, unknown), (write_id, Reply::Error(ErrorKind::Busy, String::new()))]
    {
        assert_eq!(cluster.reply(read), None);
        let answer = LeaderReply { reply, applied: cluster.raft(leader).applied() };
        let message = PeerMessage::ForwardReply { id, answer };
        cluster.input(follower, Input::Peer { from: leader, message });
        cluster.run_ms(1);
    }
    assert_eq!(cluster.reply(read).map(|reply| error(reply).0), Some(ErrorKind::NoLeader));
}

#[test]
fn the_entry_of_an_earlier_process_instance_answers_no_request() {
    let mut cluster = settled(3);
    let [leader, follower, _] = cluster.roles();
    let restart = |cluster: &mut Cluster, run| {
        // Both processes start in the same millisecond, so they generate the same ids.
        cluster.next_instance = Some(raftcache::replica::group::Run(run));
        cluster.restart(follower);
    };
    let begun_ms = cluster.now_ms;
    restart(&mut cluster, 1);
    assert_eq!(cluster.call(follower, 1, increment("n")), integer(1));
    let now_ms = std::mem::replace(&mut cluster.now_ms, begun_ms);
    restart(&mut cluster, 2);
    cluster.now_ms = now_ms;
    let asked = cluster.send(follower, 1, increment("n"));
    cluster.run_ms(100);
    cluster.crash_process(leader);
    assert_eq!(cluster.wait_for(asked), integer(2));
}

#[test]
fn the_writes_of_a_closed_connection_are_not_sent_again() {
    let mut cluster = settled(3);
    let [leader, follower, third] = cluster.roles();
    cluster.kill(leader);
    cluster.send(follower, 1, increment("n"));
    cluster.run_ms(5);
    cluster.input(follower, Input::ConnectionClosed { connection: 1 });
    cluster.run_ms(1000);
    assert_eq!(value(&cluster.call(third, 1, get("n"))), None);
}
