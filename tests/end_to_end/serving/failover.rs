//! What the clients of the other nodes notice when a leader is killed.

use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{Reply, RespClient};

const CLIENTS: usize = 2000;
const KILLS: usize = 20;

/// The number of the node that has the clients, and is never killed.
const SURVIVOR: usize = 2;

/// A client that counts a key of its own up.
struct Counter {
    client: RespClient,
    key: usize,
    count: u64,
}

impl Counter {
    fn connect(address: &str, key: usize) -> Self {
        let mut client = RespClient::to(address);
        // After this, plain lines count as RESP.
        assert_eq!(client.ask(&["SELECT", "0"]).text(), "+OK");
        Self { client, key, count: 0 }
    }

    fn uses_transaction(&self) -> bool {
        self.key % 2 == 1
    }

    fn send(&mut self) {
        let mut request = format!("INCR {}\r\n", self.key);
        if self.uses_transaction() {
            request = format!("MULTI\r\n{request}EXEC\r\n");
        }
        self.client.send(request.as_bytes());
    }

    /// Checks that the increment has counted once, unless it was refused.
    fn receive(&mut self, refusals: &mut Vec<Reply>) {
        let mut expected = format!(":{}", self.count + 1);
        if self.uses_transaction() {
            assert_eq!(self.client.receive().text(), "+OK");
            assert_eq!(self.client.receive().text(), "+QUEUED");
            expected = format!("*[{expected}]");
        }
        if let Some(reply) = receive(&mut self.client, refusals) {
            assert_eq!(reply.text(), expected);
            self.count += 1;
        }
    }
}

/// Receives a reply. `None` if the request was refused, and so had no effect.
fn receive(client: &mut RespClient, refusals: &mut Vec<Reply>) -> Option<Reply> {
    let reply = client.receive();
    if matches!(reply, Reply::Line(b'-', _)) && reply.text().contains("not applied") {
        refusals.push(reply);
        return None;
    }
    Some(reply)
}

/// Waits until another node than the survivor leads, and returns its number.
fn wait_for_other_leader(cluster: &Cluster) -> usize {
    eventually("another node leads", || match cluster.wait_leader() {
        SURVIVOR => Err(format!("{:?}", cluster.user().ask(async |it| it.transfer(None).await))),
        leader => Ok(leader),
    })
}

/// Each kill comes at another point of a round in which all clients send a write. Just before it, one
/// more client asks for a value of 10 MB and deletes it.
///
/// The nodes set the pace: a round begins only when all of them have applied the one before it. So a
/// slow node has no more to catch up on than a fast one, and no write is in flight while the test
/// moves the leadership away from the survivor.
#[test]
fn clients_of_a_follower_notice_only_a_pause_when_leaders_are_killed() {
    raftcache::os::raise_descriptor_limit();
    let mut cluster = Cluster::of(3, &["--request-timeout-ms=60000"]);
    let address = cluster.nodes[SURVIVOR].address.clone();
    let term = |cluster: &Cluster| cluster.nodes[SURVIVOR].user().status().expect("a status").term;
    let mut counters = Vec::from_iter((0..CLIENTS).map(|key| Counter::connect(&address, key)));
    let (mut taker, value) = (RespClient::to(&address), "v".repeat(10_000_000));
    for kill in 1..=KILLS {
        // As a leader, the survivor could be deposed during this write.
        wait_for_other_leader(&cluster);
        assert_eq!(taker.ask(&["SET", "large", &value]).text(), "+OK");
        cluster.wait_caught_up();
        let leader = wait_for_other_leader(&cluster);
        let first_term = term(&cluster);

        let (before, after) = counters.split_at_mut(CLIENTS * kill / KILLS);
        before.iter_mut().for_each(Counter::send);
        taker.send(b"GETDEL large\r\n");
        cluster.nodes[leader].kill9();
        after.iter_mut().for_each(Counter::send);

        let mut refusals = Vec::new();
        counters.iter_mut().for_each(|counter| counter.receive(&mut refusals));
        let taken = receive(&mut taker, &mut refusals);
        assert!(taken.is_none_or(|taken| taken == Reply::Bulk(b'$', value.clone().into())));
        // A leader that is deposed refuses the writes whose entries were replaced. On a busy machine,
        // that can happen to the survivor, but only with a second election.
        let had_second_election = term(&cluster) > first_term + 1;
        if let Some(first) = refusals.first() {
            assert!(had_second_election, "{} requests were refused: {first:?}", refusals.len());
        }
        cluster.nodes[leader].start();
        cluster.wait_serving(leader);
    }
    // No write of the last round has been repeated after its reply.
    for Counter { client, key, count } in &mut counters {
        assert_eq!(client.ask(&["GET", &key.to_string()]).text(), format!("${count}"));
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
