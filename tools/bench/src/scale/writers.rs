//! The two loads on a large data set: a bulk load that fills the log quickly, and ordinary clients.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::load::resp::Resp;
use crate::load::values::{PREFIX, put_key};
use crate::load::{Order, Tally, Work};
use crate::resp_client::Connection;
use crate::resp_codec::put_command;
use crate::servers::{Speaks, run, writing};
use crate::{Outcome, noise};

/// The values are small, so that four nodes with twenty million keys fit on one machine.
pub const VALUE_BYTES: usize = 16;

/// The bulk load sends this many MSETs at once, and each has this many keys.
const MSETS_PER_STEP: u64 = 100;
const KEYS_PER_MSET: u64 = 100;

/// How often a step is sent if it gets errors, as it may during an election.
const TRIES: usize = 5;

/// How long the ordinary clients write before they check whether to stop.
const SLICE: Duration = Duration::from_millis(250);

/// Writes all keys in their order with random values, again and again.
pub struct Bulk {
    connection: Connection,
    keys: u64,
    /// Number of writes of a key so far.
    written: u64,
    /// Number of MSETs that got an error and were repeated.
    pub errors: usize,
}

impl Bulk {
    pub fn open(address: SocketAddr, keys: u64) -> Outcome<Self> {
        Ok(Self { connection: Connection::open(address)?, keys, written: 0, errors: 0 })
    }

    /// Writes until every key exists.
    pub fn fill(&mut self) -> Outcome<()> {
        while self.written < self.keys {
            self.step()?;
        }
        Ok(())
    }

    /// Writes the next ten thousand keys.
    pub fn step(&mut self) -> Outcome<()> {
        let mut requests = Vec::new();
        for _ in 0..MSETS_PER_STEP {
            self.put_mset(self.written..self.written + KEYS_PER_MSET, &mut requests);
            self.written += KEYS_PER_MSET;
        }
        let mut last_error = String::new();
        for _ in 0..TRIES {
            self.connection.send_encoded(&requests)?;
            let errors: Vec<_> =
                (0..MSETS_PER_STEP).filter_map(|_| self.connection.receive().err()).collect();
            let Some(error) = errors.last() else { return Ok(()) };
            last_error = error.to_string();
            self.errors += errors.len();
        }
        Err(format!("MSET has failed {TRIES} times: {last_error}").into())
    }

    fn put_mset(&self, writes: Range<u64>, output: &mut Vec<u8>) {
        let mut args = vec![b"MSET".to_vec()];
        for write in writes {
            put_key(PREFIX, write % self.keys, args.push_mut(Vec::new()));
            noise::put(VALUE_BYTES, args.push_mut(Vec::new()));
        }
        put_command(&args.iter().map(Vec::as_slice).collect::<Vec<_>>(), output);
    }
}

/// Lets clients send one SET after the other for as long as `task` runs. Returns the task's result,
/// and the clients' latencies and errors.
pub fn write_during<T>(
    address: SocketAddr,
    keys: u64,
    clients: usize,
    task: impl FnOnce() -> Outcome<T>,
) -> Outcome<(T, Tally)> {
    let is_over = AtomicBool::new(false);
    let write = || -> Outcome<Tally> {
        let mut sum = Tally::new(Order::Random);
        // Each slice has another range, because the generator would otherwise repeat its keys.
        for first_key in 0.. {
            let work = Work { clients, ..writing(first_key..keys, VALUE_BYTES, SLICE) };
            let tally = run(Speaks::Wire(&Resp { db: 0, stale: false }), &[address], &work)?;
            sum.writes.add(&tally.writes)?;
            for (kind, count) in tally.errors {
                *sum.errors.entry(kind).or_default() += count;
            }
            if is_over.load(Ordering::Relaxed) {
                break;
            }
        }
        Ok(sum)
    };
    thread::scope(|scope| {
        let writers = scope.spawn(write);
        let result = task();
        is_over.store(true, Ordering::Relaxed);
        let tally = writers.join().expect("the generator does not panic")?;
        Ok((result?, tally))
    })
}
