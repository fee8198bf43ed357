//! Bursts of large requests and replies, which wait for memory instead of failing.

mod crowd;
mod readers;
mod writers;

use bytes::Bytes;
use raftcache::replica::group::{ClientBuffers, Input};
use raftcache::request::{Call, Command, Consistency, Request};
use raftcache::server::frontend::ClientLimits;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use self::crowd::{Client, Crowd, SOCKET_BYTES};
use crate::cluster::Cluster;
use crate::counted_memory::peak_memory;
use crate::{get, set, value};

/// The four lowest bits of a seed choose the node, the machine, the number of I/O threads and that of
/// stalled clients. These seeds cover each pair of such choices.
const SEEDS: [u64; 6] = [0b0000, 0b0101, 0b1100, 0b1001, 0b0011, 0b1110];

/// The budgets for buffers of the smallest machine and of a usual one.
const SMALL_BUDGET_BYTES: usize = 64 << 20;
const USUAL_BUDGET_BYTES: usize = 512 << 20;

const REQUEST_TIMEOUT_MS: u64 = 3000;

/// The bytes that a client takes in each millisecond.
const FAST: usize = SOCKET_BYTES;
const SLOW: usize = 2000;
const STALLED: usize = 0;

const MAX_STRING_BYTES: usize = 16 << 20;
/// The buffer for requests that each connection keeps outside of the budget.
const IDLE_CONNECTION_BYTES: usize = 16 << 10;

const OK_BYTES: usize = "+OK\r\n".len();

/// The number of fields in the large hash.
const FIELDS: usize = 500;

fn command(args: &[&str]) -> Bytes {
    let mut text = format!("*{}\r\n", args.len());
    for arg in args {
        text += &format!("${}\r\n{arg}\r\n", arg.len());
    }
    text.into()
}

fn bulk_bytes(len: usize) -> usize {
    format!("${len}\r\n\r\n").len() + len
}

/// A request, and the size of its reply.
struct Exchange {
    request: Bytes,
    reply_bytes: usize,
}

impl Exchange {
    fn of(args: &[&str], reply_bytes: usize) -> Self {
        Self { request: command(args), reply_bytes }
    }

    fn get_string(large_bytes: usize) -> Self {
        Self::of(&["GET", "string"], bulk_bytes(large_bytes))
    }

    fn get_hash(large_bytes: usize) -> Self {
        let field_bytes = bulk_bytes(4) + bulk_bytes(large_bytes / FIELDS);
        Self::of(&["HGETALL", "hash"], "*1000\r\n".len() + FIELDS * field_bytes)
    }

    fn set_page(bytes: usize) -> Self {
        Self::of(&["SET", "page", &"p".repeat(bytes)], OK_BYTES)
    }

    /// Connects clients with this speed, and lets each send the request.
    fn send_from(&self, crowd: &mut Crowd, count: usize, bytes_per_ms: usize) -> Vec<Client> {
        let clients = Vec::from_iter((0..count).map(|_| crowd.connect(bytes_per_ms)));
        for client in &clients {
            client.send(&self.request, self.reply_bytes);
        }
        clients
    }
}

/// Starts a cluster with a string and a hash of `large_bytes` each, and the front end of one node.
fn start(is_at_leader: bool, limits: &ClientLimits, large_bytes: usize) -> Crowd {
    let mut cluster = Cluster::with(3, |it| it.max_pending_bytes = limits.buffers_total_bytes / 8);
    cluster.run_ms(200);
    let [leader, follower, _] = cluster.roles();
    cluster.call(leader, 0, set("string", &"s".repeat(large_bytes.min(MAX_STRING_BYTES))));

    let mut args = vec!["HSET".to_owned(), "hash".to_owned()];
    for field in 0..FIELDS {
        args.extend([format!("{field:04}"), "h".repeat(large_bytes / FIELDS)]);
    }
    cluster.call(leader, 0, Request::run(Command::Call(Call::parse(0, &args).unwrap())));
    cluster.run_ms(200);
    Crowd::new(cluster, if is_at_leader { leader } else { follower }, limits)
}

fn small_machine() -> ClientLimits {
    ClientLimits { buffers_total_bytes: SMALL_BUDGET_BYTES, ..ClientLimits::default() }
}

#[track_caller]
fn assert_all_served(clients: &[Client], who: &str) {
    for client in clients {
        client.assert_served(who);
    }
}

fn count_closed(clients: &[Client]) -> usize {
    clients.iter().filter(|client| client.wire().is_closed).count()
}

/// Lets one client send small requests until the others are done. None of them may wait for a burst.
fn run_beside_small_requests(crowd: &mut Crowd, others: &[Client], large_bytes: usize, who: &str) {
    let small = [
        Exchange::of(&["SET", "small", "1"], OK_BYTES),
        Exchange::of(&["GET", "small"], bulk_bytes(1)),
        Exchange::of(&["HGET", "hash", "0007"], bulk_bytes(large_bytes / FIELDS)),
    ];
    let client = [crowd.connect(FAST)];

    let give_up_at = crowd.cluster.now_ms + 200_000;
    for exchange in small.iter().cycle() {
        client[0].send(&exchange.request, exchange.reply_bytes);
        crowd.run_until_done(&client, 500);
        client[0].assert_served(&format!("{who}: a small request"));
        if others.iter().all(Client::is_done) || crowd.cluster.now_ms >= give_up_at {
            return;
        }
        crowd.run_ms(10);
    }
}

#[derive(Clone, Copy)]
enum Burst {
    Strings,
    Hashes,
    Writes,
    Message,
    StalledReaders,
}

/// The seed in `SEED`, the first `SEEDS` ones, or else the usual ones.
fn seeds() -> Vec<u64> {
    let setting = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    match (setting("SEED"), setting("SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, Some(count)) => (0..count).collect(),
        (None, None) => SEEDS.to_vec(),
    }
}

fn run_bursts(seed: u64) {
    let rng = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
    let is_at_leader = seed & 1 == 0;
    let budget_bytes = if seed & 2 == 0 { SMALL_BUDGET_BYTES } else { USUAL_BUDGET_BYTES };
    let io_threads = if seed & 4 == 0 { 1 } else { 4 };
    let is_memory_needed = seed & 8 != 0;
    let limits =
        ClientLimits { buffers_total_bytes: budget_bytes, io_threads, ..ClientLimits::default() };
    let who = &format!("SEED={seed}");

    // Each burst of reads asks for more than the budget.
    let large_bytes = budget_bytes / rng.random_range(33..50);
    let readers = rng.random_range(70..130);
    let message = "m".repeat(budget_bytes / 100);
    let message_bytes = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n".len() + bulk_bytes(message.len());
    let publish = Exchange::of(&["PUBLISH", "news", &message], ":200\r\n".len());
    let write = Exchange::set_page(budget_bytes / 128);
    let writers = rng.random_range(25..40);
    let stalled_readers = if is_memory_needed { 55 } else { 5 };

    let mut crowd = start(is_at_leader, &limits, large_bytes);
    let crowd = &mut crowd;
    let subscribe = Exchange::of(&["SUBSCRIBE", "news"], 33);
    let subscribers = subscribe.send_from(crowd, 200, FAST);
    crowd.run_until_done(&subscribers, 1000);
    assert_all_served(&subscribers, who);

    let half_sent = crowd.connect(FAST);
    let paused = Exchange::set_page(1000);
    half_sent.send(&paused.request.slice(..500), 0);

    let mut bursts =
        [Burst::Strings, Burst::Hashes, Burst::Writes, Burst::Message, Burst::StalledReaders];
    bursts.shuffle(rng);
    let mut reading = Vec::new();
    let mut stalled = Vec::new();
    let ((), peak_bytes) = peak_memory(|| {
        for burst in bursts {
            let clients = match burst {
                Burst::Strings | Burst::Hashes => {
                    let read = match burst {
                        Burst::Strings => Exchange::get_string(large_bytes),
                        _ => Exchange::get_hash(large_bytes),
                    };
                    reading.extend(read.send_from(crowd, rng.random_range(1..40), SLOW));
                    read.send_from(crowd, readers, FAST)
                }
                Burst::Writes => write.send_from(crowd, writers, FAST),
                Burst::Message => {
                    for subscriber in &subscribers {
                        subscriber.wire().missing_bytes += message_bytes;
                    }
                    reading.extend_from_slice(&subscribers);
                    publish.send_from(crowd, 1, FAST)
                }
                Burst::StalledReaders => {
                    stalled =
                        Exchange::get_hash(large_bytes).send_from(crowd, stalled_readers, STALLED);
                    Vec::new()
                }
            };
            reading.extend(clients);
            crowd.run_ms(rng.random_range(0..30));
        }
        run_beside_small_requests(crowd, &reading, large_bytes, who);
    });
    assert_all_served(&reading, who);

    // The simulated disks keep the writes in memory. A reply exists twice while it is encoded.
    let written_bytes = writers * write.request.len();
    let connections_bytes = (reading.len() + stalled.len()) * IDLE_CONNECTION_BYTES;
    let most_bytes = budget_bytes + budget_bytes / 4 + written_bytes + connections_bytes;
    assert!(peak_bytes < most_bytes, "{who}: {peak_bytes} bytes at the peak");

    // The timeouts of 30 and 60 s close only clients whose memory is needed.
    crowd.run_until_answered(&stalled, 60_000);
    crowd.skip_seconds(100);
    if is_memory_needed {
        let open_bytes = (stalled.len() - count_closed(&stalled)) * (large_bytes - SOCKET_BYTES);
        assert!(open_bytes <= budget_bytes / 4, "{who}: stalled clients keep {open_bytes} bytes");
        stalled.retain(|client| !client.wire().is_closed);
    }
    for client in &stalled {
        client.wire().bytes_per_ms = FAST;
    }
    half_sent.send(&paused.request.slice(500..), paused.reply_bytes);
    stalled.push(half_sent);
    crowd.run_until_done(&stalled, 1000);
    assert_all_served(&stalled, &format!("{who}: a client that has paused"));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn each_client_that_keeps_reading_is_served_within_the_budget() {
    seeds().into_iter().for_each(run_bursts);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn without_a_majority_waiting_requests_fail_within_the_request_timeout() {
    const LARGE_BYTES: usize = 2_000_000;
    for is_at_leader in [true, false] {
        let crowd = &mut start(is_at_leader, &small_machine(), LARGE_BYTES);
        // These clients keep reading for a minute, and the reads behind them wait for that.
        let read = Exchange::get_hash(LARGE_BYTES);
        let holders = read.send_from(crowd, 29, 30);
        crowd.run_ms(20_000);
        let mut waiting = read.send_from(crowd, 50, 30);
        crowd.run_ms(2 * REQUEST_TIMEOUT_MS);
        waiting.retain(|client| client.wire().missing_bytes == read.reply_bytes);
        assert!(waiting.len() > 30 && !waiting.iter().any(Client::is_done), "the reads don't wait");

        for other in crowd.cluster.roles().into_iter().filter(|&node| node != crowd.node) {
            crowd.cluster.kill(other);
        }
        // Larger writes would wait in their sockets, where they can get no reply.
        waiting.extend(Exchange::set_page(100_000).send_from(crowd, 5, FAST));
        // The leader may serve a read while its lease lasts.
        const LEASE_MS: u64 = 100;
        crowd.run_ms(LEASE_MS + REQUEST_TIMEOUT_MS);
        waiting.retain(|client| client.wire().error.is_none());
        assert!(
            waiting.len() <= 1,
            "{} requests wait, at the leader: {is_at_leader}",
            waiting.len()
        );
        assert!(waiting.iter().all(|client| client.wire().missing_bytes < read.reply_bytes));
        assert_eq!(count_closed(&holders), 0);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_burst_of_writes_that_nothing_commits_fails_within_the_request_timeout() {
    for is_at_leader in [true, false] {
        for are_others_dead in [true, false] {
            let crowd = &mut start(is_at_leader, &ClientLimits::default(), FIELDS);
            for other in crowd.cluster.roles().into_iter().filter(|&node| node != crowd.node) {
                if are_others_dead {
                    crowd.cluster.kill(other);
                } else {
                    crowd.cluster.stuck_disks.insert(other);
                }
            }

            // The node needs a few milliseconds to read the requests.
            let writers = Exchange::set_page(4_000_000).send_from(crowd, 30, FAST);
            crowd.run_ms(50 + REQUEST_TIMEOUT_MS);
            let waiting = writers.iter().filter(|client| client.wire().error.is_none()).count();
            assert_eq!(waiting, 0, "at the leader: {is_at_leader}, dead: {are_others_dead}");
        }
    }
}

/// Starts a burst of writes at a node whose disks take longer for them than the request timeout.
fn start_long_burst_of_writes(is_at_leader: bool) -> (Crowd, Vec<Client>) {
    let mut crowd = start(is_at_leader, &ClientLimits::default(), FIELDS);
    crowd.cluster.fsync_ms = 250;
    let writers = Exchange::set_page(12_000_000).send_from(&mut crowd, 30, FAST);
    crowd.run_ms(200);
    (crowd, writers)
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_waits_beyond_its_timeout_while_the_writes_ahead_of_it_succeed() {
    for is_at_leader in [true, false] {
        let (mut crowd, writers) = start_long_burst_of_writes(is_at_leader);
        let small = Exchange::of(&["SET", "small", "1"], OK_BYTES).send_from(&mut crowd, 1, FAST);
        crowd.run_ms(REQUEST_TIMEOUT_MS);
        assert_all_served(&small, "a small write passes");
        assert!(!writers.iter().all(Client::is_done), "the burst is too short");

        crowd.run_until_done(&writers, 60_000);
        assert_all_served(&writers, "a large write");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_waiting_write_of_a_client_that_has_hung_up_overwrites_no_later_value() {
    let (mut crowd, writers) = start_long_burst_of_writes(true);
    // A smaller write would pass the burst.
    let outdated = Exchange::of(&["SET", "key", &"o".repeat(12_000_000)], OK_BYTES);
    let gone = outdated.send_from(&mut crowd, 1, FAST);
    crowd.run_ms(200);
    assert!(!gone[0].is_sending() && !gone[0].is_done(), "the write has to wait in the node");
    gone[0].hang_up();
    crowd.run_ms(REQUEST_TIMEOUT_MS);

    let newer = Exchange::of(&["SET", "key", "newer"], OK_BYTES).send_from(&mut crowd, 1, FAST);
    crowd.run_until_done(&newer, REQUEST_TIMEOUT_MS);
    assert!(!writers.iter().all(Client::is_done), "the burst is too short");
    crowd.run_until_done(&writers, 60_000);
    crowd.run_ms(1000);
    let reply = crowd.cluster.call(crowd.node, 0, get("key"));
    assert!(value(&reply).as_deref() == Some("newer"));
}

/// Lets a fast client send 20 large reads, one after the other. None may wait for a second.
#[track_caller]
fn assert_large_reads_flow(crowd: &mut Crowd, large_bytes: usize) {
    let read = Exchange::get_string(large_bytes);
    let client = [crowd.connect(FAST)];
    for _ in 0..20 {
        client[0].send(&read.request, read.reply_bytes);
        crowd.run_until_done(&client, 200);
        client[0].assert_served("a large read");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn slow_or_stalled_clients_delay_the_large_reads_of_others_only_once() {
    const LARGE_BYTES: usize = 2_000_000;
    for (holders, bytes_per_ms) in [(22, 100), (31, STALLED)] {
        let crowd = &mut start(false, &small_machine(), LARGE_BYTES);
        let holders = Exchange::get_hash(LARGE_BYTES).send_from(crowd, holders, bytes_per_ms);
        crowd.run_ms(5000);
        assert!(!holders.iter().any(Client::is_done), "the holders have let go");

        assert_large_reads_flow(crowd, LARGE_BYTES);
        assert_eq!(count_closed(&holders), 0);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_crowd_that_never_reads_holds_up_no_smaller_read_and_others_only_briefly() {
    const LARGE_BYTES: usize = 2_000_000;
    let crowd = &mut start(true, &small_machine(), LARGE_BYTES);
    let read = Exchange::get_hash(LARGE_BYTES);
    let never_reading = read.send_from(crowd, 100, STALLED);
    crowd.run_ms(100);
    let as_large = read.send_from(crowd, 1, FAST);
    crowd.run_ms(500);
    assert!(!as_large[0].is_done(), "the budget isn't full");

    let smaller = Exchange::of(&["GETRANGE", "string", "1", "100000"], bulk_bytes(100_000));
    let smaller = smaller.send_from(crowd, 1, FAST);
    crowd.run_ms(20);
    assert_all_served(&smaller, "a far smaller read");

    // If each read had to starve first, this would take more than a minute.
    crowd.run_until_done(&as_large, 20_000);
    assert_all_served(&as_large, "a read as large as theirs");
    assert!(count_closed(&never_reading) > 0);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn idle_consumers_of_a_large_stream_reserve_no_memory() {
    const LARGE_BYTES: usize = 2_000_000;
    let crowd = &mut start(false, &small_machine(), LARGE_BYTES);
    let add = Exchange::of(&["XADD", "log", "1-1", "f", &"x".repeat(LARGE_BYTES)], bulk_bytes(3));
    let producer = add.send_from(crowd, 1, FAST);
    crowd.run_ms(200);
    assert_all_served(&producer, "the producer");

    let wait = Exchange::of(&["XREAD", "BLOCK", "0", "STREAMS", "log", "$"], 1);
    let consumers = wait.send_from(crowd, 40, FAST);
    crowd.run_ms(200);
    assert_large_reads_flow(crowd, LARGE_BYTES);
    assert!(!consumers.iter().any(Client::is_done));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_client_that_pauses_gets_no_further_replies() {
    // Two replies exceed the share of a client, but not a quarter of the budget.
    const LARGE_BYTES: usize = 7_000_000;
    let crowd = &mut start(false, &small_machine(), LARGE_BYTES);
    let read = Exchange::get_hash(LARGE_BYTES);
    let pipeline =
        Exchange { request: read.request.repeat(10).into(), reply_bytes: 10 * read.reply_bytes };
    let reader = pipeline.send_from(crowd, 1, STALLED);
    crowd.run_ms(100);
    crowd.skip_seconds(100);
    reader[0].wire().bytes_per_ms = FAST;
    crowd.run_until_done(&reader, 2000);
    assert_all_served(&reader, "a reader that has paused");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_burst_of_writes_does_not_hold_up_a_pipeline_of_medium_ones() {
    let (mut crowd, writers) = start_long_burst_of_writes(true);
    let write = Exchange::set_page(2100);
    let pipeline =
        Exchange { request: write.request.repeat(64).into(), reply_bytes: 64 * OK_BYTES };
    let client = pipeline.send_from(&mut crowd, 1, FAST);
    crowd.run_ms(1000);
    assert_all_served(&client, "the pipeline");
    assert!(!writers.iter().all(Client::is_done), "the burst is too short");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn without_a_leader_a_stale_read_proceeds_once_there_is_memory() {
    let mut cluster = start(false, &small_machine(), 2_000_000).cluster;
    let [leader, node, other] = cluster.roles();
    cluster.kill(leader);
    cluster.kill(other);
    cluster.run_ms(2000);

    let mut buffers = ClientBuffers::default();
    buffers.free_bytes = 0;
    cluster.input(node, Input::Buffers(buffers));
    let mut read = get("string");
    if let Request::Run { consistency, .. } = &mut read {
        *consistency = Consistency::Stale;
    }
    let asked = cluster.send(node, 1, read);
    cluster.run_ms(100);
    assert!(cluster.reply(asked).is_none());

    cluster.input(node, Input::Granted(cluster.claims[0].ticket));
    assert!(value(&cluster.wait_for(asked)).is_some());
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_huge_reply_is_not_starved_by_a_stream_of_smaller_ones() {
    const LARGE_BYTES: usize = 25_000_000;
    let crowd = &mut start(false, &small_machine(), LARGE_BYTES);
    let fields = Vec::from_iter((0..20).map(|field| format!("{field:04}")));
    let args = Vec::from_iter(["HMGET", "hash"].into_iter().chain(fields.iter().map(|it| &it[..])));
    let smaller = Exchange::of(&args, "*20\r\n".len() + 20 * bulk_bytes(LARGE_BYTES / FIELDS));
    let stream = smaller.send_from(crowd, 100, 10_000);
    crowd.run_ms(50);

    let huge = Exchange::get_hash(LARGE_BYTES).send_from(crowd, 1, FAST);
    // The smaller reads pass it for a second.
    for _ in 0..1500 {
        for client in stream.iter().filter(|client| client.is_done()) {
            client.assert_served("a smaller read");
            client.send(&smaller.request, smaller.reply_bytes);
        }
        crowd.run_ms(1);
    }
    assert_all_served(&huge, "the huge read");
}
