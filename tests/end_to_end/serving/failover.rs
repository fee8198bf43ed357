//! What the clients of the other nodes notice when a leader is killed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{Reply, RespClient};

const CLIENTS: usize = 2000;
const KILLS: u64 = 20;

/// What the threads of the clients share with the one that kills.
#[derive(Default)]
struct Shared {
    /// Number of times that all counting clients have had their replies.
    rounds: AtomicU64,
    /// Number of requests that were refused as "not applied".
    refusals: AtomicU64,
    is_over: AtomicBool,
}

impl Shared {
    /// Receives a reply. `None` if the request was refused, and so had no effect.
    fn receive(&self, client: &mut RespClient) -> Option<Reply> {
        let reply = client.receive();
        let is_refused =
            matches!(reply, Reply::Line(b'-', _)) && reply.text().contains("not applied");
        self.refusals.fetch_add(is_refused.into(), Relaxed);
        (!is_refused).then_some(reply)
    }
}

/// Lets each client count a key of its own up, every second one in a transaction.
fn count(address: &str, shared: &Shared) {
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| (RespClient::to(address), 0)).collect();
    let starts = |number: usize| if number.is_multiple_of(2) { "" } else { "MULTI\r\n" };
    clients
        .iter_mut()
        .for_each(|(client, _)| assert_eq!(client.ask(&["SELECT", "0"]).text(), "+OK"));
    while !shared.is_over.load(Relaxed) {
        for (number, (client, _)) in clients.iter_mut().enumerate() {
            let end = if starts(number).is_empty() { "" } else { "EXEC\r\n" };
            client.send(format!("{}INCR {number}\r\n{end}", starts(number)).as_bytes());
        }
        for (number, (client, count)) in clients.iter_mut().enumerate() {
            let mut expected = format!(":{}", *count + 1);
            if !starts(number).is_empty() {
                assert_eq!([client.receive().text(), client.receive().text()], ["+OK", "+QUEUED"]);
                expected = format!("*[{expected}]");
            }
            if let Some(reply) = shared.receive(client) {
                assert_eq!(reply.text(), expected);
                *count += 1;
            }
        }
        shared.rounds.fetch_add(1, Relaxed);
    }
}

/// Clients of a node that is never killed work all the time. Just before each kill, one more asks
/// for a value of 10 MB and deletes it.
#[test]
fn clients_of_a_follower_notice_only_a_pause_when_leaders_are_killed() {
    raftcache::server::system::os::raise_descriptor_limit();
    let mut cluster = Cluster::of(3, &["--request-timeout-ms=60000"]);
    let (address, shared) = (cluster.nodes[2].address.clone(), Shared::default());
    let term = |cluster: &Cluster| cluster.nodes[2].user().status().expect("a status").term;
    let mut planned_term = term(&cluster) + KILLS;
    let (mut taker, value) = (RespClient::to(&address), "v".repeat(10_000_000));
    thread::scope(|scope| {
        let counter = scope.spawn(|| count(&address, &shared));
        let _stop = StopOnDrop(&shared.is_over);
        for _ in 0..KILLS {
            let round = shared.rounds.load(Relaxed);
            while cluster.wait_leader() == 2 {
                cluster.user().ask(async |client| client.transfer(None).await).ok();
                planned_term += 1;
            }
            let leader = cluster.wait_leader();
            assert_eq!(taker.ask(&["SET", "large", &value]).text(), "+OK");
            eventually("the clients count", || {
                let goes_on = shared.rounds.load(Relaxed) > round || counter.is_finished();
                goes_on.then_some(()).ok_or("they wait".to_owned())
            });
            taker.send(b"GETDEL large\r\n");
            cluster.nodes[leader].kill9();
            let taken = shared.receive(&mut taker);
            assert!(taken.is_none_or(|taken| taken == Reply::Bulk(b'$', value.clone().into())));
            cluster.nodes[leader].start();
            cluster.wait_serving(leader);
        }
    });
    // On a busy machine, the clients' node may have been deposed in the short times that it led.
    let refusals = shared.refusals.load(Relaxed);
    assert!(refusals == 0 || term(&cluster) > planned_term, "{refusals} requests were refused");
}

/// Ends the clients' thread, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn the_election_timeout_is_set_at_any_node_for_all() {
    let mut cluster = Cluster::of(3, &[]);
    let timeout_at = |cluster: &Cluster, node: usize| {
        let mut client = RespClient::to(&cluster.nodes[node].address);
        client.ask(&["CONFIG", "GET", "election-timeout-ms"]).text()
    };
    assert!(timeout_at(&cluster, 0).contains("300"));
    let mut client = RespClient::to(&cluster.nodes[1].address);
    let mut set = |millis| client.ask(&["CONFIG", "SET", "election-timeout-ms", millis]).text();
    assert!(set("299").contains("between 300 and 10000"));
    assert_eq!(set("1500"), "+OK");
    cluster.nodes[2].restart();
    cluster.wait_serving(2);
    cluster.wait_caught_up();
    assert!((0..3).all(|node| timeout_at(&cluster, node).contains("1500")));
}
