//! Checks that nodes of two platforms compute the same state from the same log.
//!
//! Each node calculates scores, distances and counts itself, so one different bit would make it
//! diverge. `SEED=7` chooses other commands.

use std::collections::BTreeSet;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::support::processes::Cluster;
use crate::support::processes::churn::COMPACTING;
use crate::support::resp_client::{Reply, RespClient, command};
use crate::templates::{self, Template};
use crate::{make_leader, mixed_cluster, swap_platform};

/// Number of batches that each leader gets.
const BATCHES_PER_LEADER: usize = 20;

/// Number of commands between two comparisons. A later command may overwrite a key that differs.
const COMMANDS_PER_BATCH: usize = 100;

/// Reads that calculate their reply, which therefore is in no state hash.
const READS: [&str; 4] = [
    "PFCOUNT float:sparse",
    "PFCOUNT float:sparse float:dense",
    "ZRANGE float:sums 0 -1 WITHSCORES",
    "GEOSEARCH float:places FROMLONLAT 1 2 BYRADIUS 20000 km ASC WITHDIST WITHCOORD",
];

/// Generates the templates of `floats.txt`, with new random numbers.
fn float_templates(rng: &mut SmallRng) -> Vec<Template> {
    let mut text = include_str!("floats.txt").to_owned();
    for (name, limit) in [("float", 1000.0), ("lon", 180.0), ("lat", 85.0)] {
        let numbers = (0..50).map(|_| rng.random_range::<f64, _>(-limit..limit).to_string());
        text += &format!("${name} = {}\n", Vec::from_iter(numbers).join("|"));
    }
    templates::parse(&text)
}

/// Whether a command may wait for another client.
fn may_block(template: &Template) -> bool {
    template.words.iter().any(|word| word == "$timeout" || word == "BLOCK")
}

/// Whether a reply shows that its command has succeeded, and has found something to work on.
fn has_result(reply: &Reply) -> bool {
    !matches!(reply, Reply::Line(b'-', _)) && reply.integer() != Some(0)
}

/// Sends a pipeline of random commands, half of them from `floats.txt`. Returns the positions of the
/// templates in that file that have had a result.
fn send_batch(client: &mut RespClient, rng: &mut SmallRng) -> BTreeSet<usize> {
    let floats = float_templates(rng);
    let others = Vec::from_iter(templates::ALL.iter().filter(|template| !may_block(template)));

    let mut positions = Vec::new();
    let mut pipeline = Vec::new();
    for _ in 0..COMMANDS_PER_BATCH / 2 {
        let position = rng.random_range(0..floats.len());
        positions.push(position);
        for template in [&floats[position], others.choose(rng).unwrap()] {
            let args = template.draw(rng, 0.0).into_iter().map(String::into_bytes);
            pipeline.extend(command(&Vec::from_iter(args)));
        }
    }
    client.send(&pipeline);

    let mut succeeded = BTreeSet::new();
    for position in positions {
        if has_result(&client.receive()) {
            succeeded.insert(position);
        }
        // The other command may fail, for example because its key has another type.
        client.receive();
    }
    succeeded
}

/// Adds so many elements to a HyperLogLog that it has the dense encoding.
fn fill_dense_hyperloglog(client: &mut RespClient, rng: &mut SmallRng) {
    let elements = Vec::from_iter((0..5000).map(|_| rng.random::<u64>().to_string()));
    let args = ["PFADD", "float:dense"].into_iter().chain(elements.iter().map(String::as_str));
    assert_eq!(client.ask(&Vec::from_iter(args)).text(), ":1");
    assert_eq!(client.ask(&["GETRANGE", "float:dense", "0", "4"]).text(), r"$HYLL\x00");
}

/// Checks that all nodes have the same state, and that each has computed it.
fn assert_same_state(cluster: &Cluster) {
    cluster.assert_equal_state_hashes();
    for node in &cluster.nodes {
        // A node that has diverged repairs itself with the leader's snapshot, which would hide it.
        assert!(!node.has_installed_snapshot(), "{} has needed a snapshot", node.name);
        assert_eq!(node.count_set_aside(), 0, "{} has lost its data", node.name);
    }
}

/// Checks that the nodes of both platforms give the same replies to [`READS`].
fn assert_same_replies(cluster: &Cluster) {
    let mut clients = [0, 1].map(|number| RespClient::to(&cluster.nodes[number].address));
    for read in READS {
        let args = Vec::from_iter(read.split(' '));
        let [first, second] = clients.each_mut().map(|client| client.ask(&args));
        assert!(!first.text().starts_with('-'), "{read}: {first:?}");
        assert_eq!(first, second, "{read}");
    }
}

/// Sends batches to a leader, and checks that each template of `floats.txt` has had a result.
fn run_commands(cluster: &Cluster, leader: usize, rng: &mut SmallRng) {
    let node = &cluster.nodes[leader];
    let term = node.user().status().unwrap().term;
    let mut client = RespClient::to(&node.address);
    fill_dense_hyperloglog(&mut client, rng);

    let mut succeeded = BTreeSet::new();
    for _ in 0..BATCHES_PER_LEADER {
        succeeded.extend(send_batch(&mut client, rng));
        assert_same_state(cluster);
        assert_same_replies(cluster);
    }

    for (position, template) in float_templates(rng).iter().enumerate() {
        assert!(succeeded.contains(&position), "this never succeeded: {:?}", template.words);
    }
    assert_eq!(cluster.wait_leader(), leader);
    assert_eq!(node.user().status().unwrap().term, term, "{} has led all the time", node.name);
}

/// Sends batches until a node has a snapshot, and a whole batch in its log after that snapshot.
fn write_past_snapshot(cluster: &Cluster, number: usize, rng: &mut SmallRng) {
    let node = &cluster.nodes[number];
    let mut client = RespClient::to(&node.address);
    for _ in 0..BATCHES_PER_LEADER {
        let applied_before = node.user().status().unwrap().applied;
        send_batch(&mut client, rng);
        assert_same_state(cluster);

        // The name of a snapshot is `snapshot-INDEX-TERM`, with hexadecimal numbers.
        let Some((name, _)) = node.snapshots().pop() else { continue };
        let index = u64::from_str_radix(name.split('-').nth(1).unwrap(), 16).unwrap();
        if index <= applied_before {
            return;
        }
    }
    panic!("{} has no snapshot that is older than a batch: {:?}", node.name, node.files(""));
}

#[test]
#[ignore = "it needs the binaries of a second platform; `make platforms` runs it"]
fn two_platforms_have_the_same_state_after_random_commands() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("SEED={seed} make platforms");
    let rng = &mut SmallRng::seed_from_u64(seed);
    let mut cluster = mixed_cluster(&COMPACTING);
    cluster.hold_leader();

    // Each platform leads once.
    assert_ne!(cluster.nodes[0].program, cluster.nodes[1].program);
    for leader in [0, 1] {
        make_leader(&cluster, leader);
        run_commands(&cluster, leader, rng);
    }

    // Each platform loads a snapshot of the other, and applies the log after it. The third node
    // leads, so that it keeps running and has the state to compare with.
    make_leader(&cluster, 2);
    for number in [0, 1] {
        write_past_snapshot(&cluster, number, rng);
        let log_bytes_before = cluster.nodes[number].log().len();
        swap_platform(&mut cluster.nodes[number]);
        cluster.wait_serving(number);

        let log = cluster.nodes[number].log();
        assert!(log[log_bytes_before..].contains("loading the snapshot at "), "{log}");
        assert_same_state(&cluster);
    }
}
