//! A light load at a fixed rate, as most applications have it: nine GETs to one SET.
//!
//! Each request has its time in a schedule, and its latency counts from then. So a server that stalls
//! is charged for all requests that it has delayed, which the generator's closed loop would hide.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::template::SMALL_BYTES;
use crate::Outcome;
use crate::load::histogram;
use crate::load::values::PREFIX;
use crate::resp_client::Connection;

/// The time between two requests of all clients together.
const INTERVAL: Duration = Duration::from_millis(1);

const CLIENTS: u32 = 50;

/// Returns the latencies in nanoseconds. All keys below `keys` have to exist. Rounds with the same number
/// send the same requests.
pub fn run(
    address: SocketAddr,
    keys: u64,
    round: u64,
    duration: Duration,
) -> Outcome<Histogram<u64>> {
    let connections =
        (0..CLIENTS).map(|_| Connection::open(address)).collect::<Outcome<Vec<_>>>()?;
    let requests = duration.div_duration_f64(INTERVAL) as u32;
    // The threads have started by then.
    let start = Instant::now() + 20 * INTERVAL;

    let send = |mut connection: Connection, first: u32| -> Outcome<Histogram<u64>> {
        let mut latencies_ns = histogram::new();
        for number in (first..requests).step_by(CLIENTS as usize) {
            let mut hasher = DefaultHasher::new();
            (round, number).hash(&mut hasher);
            let random = hasher.finish();
            let key = format!("{PREFIX}{:012}", random % keys);
            let value = format!("{random:0SMALL_BYTES$}");

            let due_at = start + number * INTERVAL;
            thread::sleep(due_at.saturating_duration_since(Instant::now()));
            if number.is_multiple_of(10) {
                connection.call(&["SET", &key, &value])?;
            } else {
                connection.call(&["GET", &key])?;
            }
            latencies_ns.saturating_record(due_at.elapsed().as_nanos() as u64);
        }
        Ok(latencies_ns)
    };

    thread::scope(|scope| {
        let spawn = |(connection, first)| scope.spawn(move || send(connection, first));
        let clients = Vec::from_iter(connections.into_iter().zip(0..).map(spawn));
        let mut all = histogram::new();
        for client in clients {
            all += client.join().expect("a client doesn't panic")?;
        }
        Ok(all)
    })
}
