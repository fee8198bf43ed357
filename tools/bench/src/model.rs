//! Measures where the processor time of a request goes, and derives from it how much a larger
//! machine could do.
//!
//! A node has an event loop, I/O threads, and threads that write and sync. If every thread has a
//! core and every node a machine of its own, the leader's event loop is the first to run out of
//! time, unless the network is. That limit is where sharding begins to pay.

use std::time::Duration;

use crate::load::Work;
use crate::process::{Process, own_processor_time};
use crate::rows::median;
use crate::servers::ours::Cluster;
use crate::servers::{filling, writing};
use crate::table::number;
use crate::{Outcome, Settings, too_many};

const VALUE_BYTES: usize = 256;

/// The network of the larger machine, in bits per second.
const NETWORK_BITS: f64 = 25e9;

/// The approximate size of an entry on its way to a follower, without the value: the key, numbers,
/// and the headers of frames and packets.
const ENTRY_BYTES: usize = 100;

const HEADER: &str = "\
| µs of processor time per request | client | leader: loop | its threads | follower: loop | its threads | loop full at |
|---|--:|--:|--:|--:|--:|--:|
";

/// Number of places where a request takes processor time.
const PLACES: usize = 5;

/// Measures, and returns the table and its conclusion as Markdown.
pub fn measure(settings: &Settings) -> Outcome<String> {
    let cluster =
        Cluster::start(&settings.programs, &settings.dir.join("model"), 3, &["--io-threads=2"])?;
    let keys = 0..settings.keys;
    cluster.server.run_all(&filling(keys.clone(), VALUE_BYTES))?;
    let set = writing(keys, VALUE_BYTES, settings.duration);
    let get = Work { read_share: 1.0, ..set.clone() };
    let mut text = HEADER.to_owned();
    // The requests per second at which the event loop is full, for writes and for reads.
    let mut full_at = [Vec::new(), Vec::new()];
    for (title, work) in [
        ("SET, 50 clients", set.clone()),
        ("SET, 1,000 clients", Work { clients: 1000, ..set.clone() }),
        ("SET, 50 clients, pipeline 16", Work { pipeline: 16, ..set }),
        ("GET, 50 clients", get.clone()),
        ("GET, 50 clients, pipeline 16", Work { pipeline: 16, ..get }),
    ] {
        if let Some(why) = too_many(work.clients, settings.descriptors) {
            text += &format!("| {title} | {why} | | | | | |\n");
            continue;
        }
        eprintln!("model: {title}");
        let rounds = (0..settings.rounds.min(3)).map(|_| spend(&cluster, &work));
        let rounds = rounds.collect::<Outcome<Vec<_>>>()?;
        let middle = |place: usize| {
            let of: Vec<f64> = rounds.iter().map(|round| round[place]).collect();
            median(&of).expect("there is a round at least")
        };
        let full = 1e6 / middle(1);
        full_at[usize::from(work.read_share > 0.0)].push(full);
        let places: Vec<_> = (0..PLACES).map(|place| number(middle(place))).collect();
        text += &format!("| {title} | {} | {}/s |\n", places.join(" | "), number(full));
    }
    // A leader sends each entry to two followers.
    let network = NETWORK_BITS / 8.0 / (2 * (VALUE_BYTES + ENTRY_BYTES)) as f64;
    text += &format!(
        "\nWith 32 cores and 25 Gbit/s for each node, the leader's event loop is full at about \
         {} SET/s or {} GET/s. The figures depend on how many requests arrive together, and assume \
         that a core there is as fast as one here. The network would be full at {} SET/s. For more \
         requests, the keys would have to be divided among several event loops.\n",
        range(&full_at[0]),
        range(&full_at[1]),
        number((network / 1e5).round() * 1e5)
    );
    Ok(text)
}

/// Formats the smallest and the largest number, rounded to thousands.
fn range(of: &[f64]) -> String {
    let thousands = |of: f64| number((of / 1e3).round() * 1e3);
    let [low, high] = [f64::min, f64::max].map(|pick| of.iter().copied().reduce(pick));
    format!("{} to {}", thousands(low.unwrap_or(0.0)), thousands(high.unwrap_or(0.0)))
}

/// Returns the processor time per request in each place, in microseconds.
fn spend(cluster: &Cluster, work: &Work) -> Outcome<[f64; PLACES]> {
    let server = &cluster.server;
    let leader = &server.nodes[server.leader];
    let follower = &server.nodes[(server.leader + 1) % server.nodes.len()];
    let times = || {
        let threads = |node: &Process| {
            let event_loop = node.first_thread_time()?;
            Outcome::Ok([event_loop, node.processor_time()?.saturating_sub(event_loop)])
        };
        let ([a, b], [c, d]) = (threads(leader)?, threads(follower)?);
        Outcome::Ok([own_processor_time()?, a, b, c, d])
    };
    let mut before = Ok([Duration::ZERO; PLACES]);
    let tally = server.run_from(work, &mut || before = times())?;
    let (before, after) = (before?, times()?);
    let requests = tally.done().max(1) as f64;
    Ok(std::array::from_fn(|place| {
        after[place].saturating_sub(before[place]).as_secs_f64() * 1e6 / requests
    }))
}
