//! Bursts of writes of every size, which add up to several budgets.

use bytes::Bytes;
use raftcache::raft::Entry;
use raftcache::server::frontend::ClientLimits;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::crowd::{Client, Crowd};
use super::{
    Exchange, FAST, FIELDS, IDLE_CONNECTION_BYTES, MAX_STRING_BYTES, OK_BYTES, STALLED,
    assert_all_served, bulk_bytes, command, seeds, start,
};
use crate::cluster::Cluster;
use crate::counted_memory::{allocated_bytes, peak_memory};
use crate::{get, value};

const BUDGET_BYTES: usize = 32 << 20;
const HEADROOM_BYTES: usize = 2 * BUDGET_BYTES;

const SMALLEST_BYTES: usize = 100;
const LARGEST_BYTES: usize = 30_000_000;

/// The largest sizes of the bursts. Each seed has one of them.
const TOP_SIZES: [usize; 5] = [1_000_000, 30_000, 4_000_000, LARGEST_BYTES, 3000];

const MAX_CLIENTS: usize = 600;

/// The copies of one request: its entry, and its old and new value at each of the three nodes.
const COPIES: usize = 7;

const FSYNC_MS: u64 = 10;

/// A commit may wait for the sync in progress, and takes some messages.
const COMMIT_MS: u64 = 2 * FSYNC_MS + 5;

/// A write of this size: one value, one command with many values, or a transaction.
fn write_of(bytes: usize, rng: &mut Xoshiro256PlusPlus) -> Exchange {
    let parts = rng.random_range(2..40);
    let part = "p".repeat(bytes / parts);
    match rng.random_range(0..3) {
        0 if bytes <= MAX_STRING_BYTES => Exchange::set_page(bytes),
        0 | 1 => {
            let mut args = vec!["HSET", "parts"];
            args.extend(["field", &part].repeat(parts));
            Exchange::of(&args, ":0\r\n".len())
        }
        _ => {
            let sets = command(&["SET", "part", &part]).repeat(parts);
            let request = [&command(&["MULTI"]), &sets[..], &command(&["EXEC"])].concat().into();
            let each_bytes = "+QUEUED\r\n".len() + OK_BYTES;
            let reply_bytes = OK_BYTES + format!("*{parts}\r\n").len() + parts * each_bytes;
            Exchange { request, reply_bytes }
        }
    }
}

/// Draws a size, of which each order of magnitude is equally likely.
fn size_between(least: usize, most: usize, rng: &mut Xoshiro256PlusPlus) -> usize {
    rng.random_range((least as f64).ln()..(most as f64).ln()).exp() as usize
}

/// The memory of the nodes, without the entries that their simulated disks keep.
fn bytes_beside_disks(crowd: &Crowd) -> isize {
    // The nodes share the commands of their entries.
    let nodes = || crowd.cluster.nodes.values();
    let command_bytes = nodes().map(|node| node.journal_bytes()).max().unwrap() as usize;
    let places: usize = nodes().map(|node| node.journal.entries.capacity()).sum();
    allocated_bytes() - (command_bytes + places * size_of::<Entry>()) as isize
}

fn run_burst(seed: u64) {
    let rng = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
    let is_at_leader = seed & 1 == 0;
    let io_threads = if seed & 4 == 0 { 1 } else { 4 };
    let top_bytes = TOP_SIZES[seed as usize % TOP_SIZES.len()];
    let least_bytes = if seed & 8 == 0 { top_bytes / 2 } else { SMALLEST_BYTES };
    let who = &format!("SEED={seed}");

    let limits =
        ClientLimits { buffers_total_bytes: BUDGET_BYTES, io_threads, ..ClientLimits::default() };
    let crowd = &mut start(is_at_leader, &limits, FIELDS);
    crowd.cluster.fsync_ms = FSYNC_MS;

    // Each of many small requests counts far more than its size.
    let budgets = if top_bytes < 10_000 { 2 } else { rng.random_range(4..=10) };
    let mut writes = vec![write_of(top_bytes, rng)];
    writes.extend((0..7).map(|_| write_of(size_between(least_bytes, top_bytes, rng), rng)));
    let mut writers: Vec<Client> = Vec::new();
    let mut sent_bytes = 0;
    for (number, write) in writes.iter().cycle().enumerate() {
        if writers.len() < MAX_CLIENTS {
            writers.push(crowd.connect(FAST));
        }
        writers[number % MAX_CLIENTS].send(&write.request, write.reply_bytes);
        sent_bytes += write.request.len();
        if sent_bytes >= budgets * BUDGET_BYTES {
            break;
        }
    }

    let smaller = Exchange::of(&["SET", "small", &"s".repeat(least_bytes / 100)], OK_BYTES);
    let bystander = crowd.connect(FAST);
    let mut asked_at_ms = crowd.cluster.now_ms;
    let give_up_at_ms = crowd.cluster.now_ms + 200_000;
    let first_bytes = bytes_beside_disks(crowd);
    let (mut peak_bytes, mut longest_ms) = (0, 0);
    while !writers.iter().all(Client::is_done) && crowd.cluster.now_ms < give_up_at_ms {
        if bystander.is_done() {
            bystander.assert_served(who);
            bystander.send(&smaller.request, smaller.reply_bytes);
            asked_at_ms = crowd.cluster.now_ms;
        }

        let before_bytes = (bytes_beside_disks(crowd) - first_bytes).max(0) as usize;
        let ((), added_bytes) = peak_memory(|| crowd.run_ms(1));
        peak_bytes = peak_bytes.max(before_bytes + added_bytes);
        longest_ms = longest_ms.max(crowd.cluster.now_ms - asked_at_ms);
    }
    assert_all_served(&writers, who);

    // A connection has its buffer, and may always hold as much again.
    let connections_bytes = writers.len() * 2 * IDLE_CONNECTION_BYTES;
    let most_bytes = HEADROOM_BYTES + COPIES * top_bytes + connections_bytes;
    assert!(peak_bytes < most_bytes, "{who}: {peak_bytes} bytes at the peak");
    assert!(longest_ms <= 3 * COMMIT_MS, "{who}: a far smaller write took {longest_ms} ms");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn each_client_that_keeps_sending_is_served_within_the_headroom() {
    seeds().into_iter().for_each(run_burst);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn uploads_that_have_stalled_are_closed_once_another_client_has_waited_for_a_second() {
    let limits = ClientLimits { buffers_total_bytes: BUDGET_BYTES, ..ClientLimits::default() };
    let write = Exchange::set_page(4_000_000);
    let open_transaction: Bytes = [&command(&["MULTI"])[..], &write.request].concat().into();
    for beginning in [write.request.slice(..100_000), open_transaction] {
        let crowd = &mut start(true, &limits, FIELDS);
        let stalled = Exchange { request: beginning, reply_bytes: 100 }.send_from(crowd, 8, FAST);
        crowd.run_ms(5000);
        assert!(!stalled.iter().any(Client::is_done), "their memory isn't needed yet");

        let healthy = Exchange::set_page(10_000_000).send_from(crowd, 2, FAST);
        crowd.run_ms(900);
        assert!(!healthy.iter().any(Client::is_done), "the stalled clients leave room");
        crowd.run_ms(500);
        assert_all_served(&healthy, "a client that keeps sending");
    }
}

/// Lets a crowd of slow readers take the budget and its exemption for a minute.
fn with_full_budget() -> (Crowd, Vec<Client>) {
    const REPLY_BYTES: usize = 2_000_000;
    let limits = ClientLimits { buffers_total_bytes: BUDGET_BYTES, ..ClientLimits::default() };
    let mut crowd = start(true, &limits, REPLY_BYTES);
    let readers = Exchange::get_hash(REPLY_BYTES).send_from(&mut crowd, 17, 30);
    crowd.run_ms(100);
    (crowd, readers)
}

fn speed_up(clients: &[Client]) {
    for client in clients {
        client.wire().bytes_per_ms = FAST;
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_client_whose_pipeline_the_node_leaves_unread_has_not_stalled() {
    let (mut crowd, readers) = with_full_budget();
    let read = Exchange::of(&["GETRANGE", "string", "1", "600000"], bulk_bytes(600_000));
    let write = Exchange::set_page(3_000_000);
    let request = [read.request.clone(), write.request].concat().into();
    let pipeline = Exchange { request, reply_bytes: read.reply_bytes + OK_BYTES };

    // As redis-py, it reads nothing until it has sent everything.
    let client = pipeline.send_from(&mut crowd, 1, STALLED);
    crowd.run_ms(3000);
    assert!(client[0].is_sending(), "the budget isn't full");

    speed_up(&readers);
    speed_up(&client);
    crowd.run_until_done(&client, 1000);
    assert_all_served(&client, "the pipeline");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_that_has_long_waited_in_its_socket_is_dropped_if_its_client_has_hung_up() {
    let (mut crowd, readers) = with_full_budget();
    let outdated = Exchange::of(&["SET", "key", &"o".repeat(3_000_000)], OK_BYTES);
    let gone = outdated.send_from(&mut crowd, 1, FAST);
    crowd.run_ms(6000);
    assert!(gone[0].is_sending(), "the budget isn't full");
    let newer = Exchange::of(&["SET", "key", "newer"], OK_BYTES).send_from(&mut crowd, 1, FAST);
    crowd.run_until_done(&newer, 100);

    gone[0].hang_up();
    speed_up(&readers);
    crowd.run_ms(1000);
    let reply = crowd.cluster.call(crowd.node, 0, get("key"));
    assert!(value(&reply).as_deref() == Some("newer"));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_blocked_client_whose_hang_up_the_node_could_not_see_takes_no_job() {
    let (mut crowd, _readers) = with_full_budget();
    let wait = Exchange::of(&["BLPOP", "jobs", "0"], 1);
    let request = [wait.request, Exchange::set_page(3_000_000).request].concat().into();
    let gone = Exchange { request, reply_bytes: 1 }.send_from(&mut crowd, 1, FAST);
    gone[0].hang_up();
    let waiters = |crowd: &Crowd| crowd.cluster.nodes[&crowd.node].router.counts().waiters;

    crowd.run_ms(900);
    assert!(gone[0].is_sending(), "the budget isn't full");
    assert_eq!(waiters(&crowd), 1);
    crowd.run_ms(200);
    assert_eq!(waiters(&crowd), 0);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn idle_workers_take_no_share() {
    let mut cluster = Cluster::with(3, |it| it.max_pending_bytes = 3 * 100_000);
    cluster.run_ms(200);
    let leader = cluster.roles()[0];
    let mut crowd = Crowd::new(cluster, leader, &ClientLimits::default());
    let wait = Exchange::of(&["BLPOP", "jobs", "0"], 1);
    wait.send_from(&mut crowd, 1, FAST);
    crowd.run_ms(100);
    wait.send_from(&mut crowd, 500, FAST);
    crowd.run_ms(500);

    // Without room in the share, each of these would take a commit of its own.
    crowd.cluster.fsync_ms = 50;
    let write = Exchange::set_page(3000);
    let pipeline =
        Exchange { request: write.request.repeat(10).into(), reply_bytes: 10 * OK_BYTES };
    let client = pipeline.send_from(&mut crowd, 1, FAST);
    crowd.run_ms(120);
    assert_all_served(&client, "the pipeline");
}
