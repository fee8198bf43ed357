//! The load generator. It drives many connections from one thread and verifies every reply.
//!
//! Each connection keeps `pipeline` requests in flight and sends the next one when a reply arrives
//! (a closed loop). So a slow server gets fewer requests, and the latencies are those of clients
//! that wait for their replies. A write whose reply is lost counts as an error and isn't repeated.
//!
//! The generator shares the machine with the server that it measures, so it has to be cheap. It
//! reads everything that a connection has received at once, parses replies in place, and sends the
//! requests that follow in one write. It allocates no memory per request.
//!
//! `cachecli bench` and the comparison in `tools/bench` both include this folder.

pub mod binary;
mod connection;
pub mod histogram;
pub mod requests;
pub mod resp;
pub mod tally;
pub mod values;
pub mod wire;

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};

use connection::{Connection, Shared};
use requests::Requests;
pub use tally::Tally;
use wire::Wire;

/// How long a connection pauses before it tries the next address. Timeouts are checked in the same
/// interval.
const PAUSE: Duration = Duration::from_millis(20);

/// The number of connections that are opened at once. More than the server's backlog would fail,
/// and the system would retry them only a second later.
const MAX_OPENING: usize = 100;

/// The size of the read buffer.
const READ_BYTES: usize = 256 << 10;

/// When keys are filled: the maximum number of writes in flight on a connection, and their maximum
/// size together, unless a single value is larger.
const PIPELINE: usize = 16;
const PIPELINE_BYTES: usize = 1 << 20;

/// The time limit for filling keys: an hour, which no run needs.
const FILL_LIMIT: Duration = Duration::from_secs(3600);

/// The order in which keys are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Each request picks a key at random.
    Random,
    /// Each key is used once, from the first to the last. The run ends then, or when requests have
    /// only failed for the timeout of its plan.
    Each,
}

/// The requests of a run, whichever server gets them.
#[derive(Debug, Clone)]
pub struct Work {
    /// Number of connections that send requests.
    pub clients: usize,
    /// Number of additional connections that stay idle.
    pub idle: usize,
    /// Number of requests in flight on each connection.
    pub pipeline: usize,
    /// The numbers of the keys.
    pub keys: Range<u64>,
    pub prefix: &'static str,
    pub order: Order,
    pub value_bytes: usize,
    /// Share of the requests that read, from 0 to 1.
    pub read_share: f64,
    /// The maximum duration of the run.
    pub duration: Duration,
}

/// Returns the work that writes each of these keys once.
pub fn filling(keys: Range<u64>, value_bytes: usize) -> Work {
    Work {
        clients: 50,
        idle: 0,
        pipeline: (PIPELINE_BYTES / value_bytes.max(1)).clamp(1, PIPELINE),
        read_share: 0.0,
        value_bytes,
        keys,
        prefix: values::PREFIX,
        order: Order::Each,
        duration: FILL_LIMIT,
    }
}

/// The TLS session of one connection. Both methods append to their second argument.
pub trait Cipher {
    fn decrypt(&mut self, received: &[u8], plain: &mut Vec<u8>) -> io::Result<()>;
    fn encrypt(&mut self, plain: &[u8], output: &mut Vec<u8>) -> io::Result<()>;
}

/// Begins a TLS session with the address at this index.
pub type BeginTls<'a> = &'a dyn Fn(usize) -> io::Result<Box<dyn Cipher>>;

/// The servers of a run, and how to talk to them.
#[derive(Clone)]
pub struct Plan<'a> {
    pub wire: &'a dyn Wire,
    /// Connections are spread over these addresses. If one fails, the next is tried.
    pub addresses: Vec<SocketAddr>,
    /// `None` without TLS.
    pub tls: Option<BeginTls<'a>>,
    /// How long to wait for a connection, and for each reply.
    pub timeout: Duration,
    pub work: Work,
}

/// Executes a plan. `watch` is called once all connections are open, and then regularly, with the
/// time since then and the number of replies.
///
/// # Errors
///
/// If the system can't wait for sockets. Errors of servers are counted in the tally.
pub fn run(plan: &Plan, mut watch: impl FnMut(Duration, u64)) -> io::Result<Tally> {
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(1024);
    let mut shared = Shared {
        plan,
        registry: poll.registry().try_clone()?,
        requests: Requests::new(&plan.work),
        tally: Tally::new(plan.work.order),
        scratch: vec![0; READ_BYTES],
        in_flight: 0,
        refusing_addresses: Default::default(),
    };

    let mut connections: Vec<_> = (0..plan.work.clients + plan.work.idle)
        .map(|number| Connection::new(Token(number), number < plan.work.clients))
        .collect();
    for group in 0..connections.len().div_ceil(MAX_OPENING) {
        let group = group * MAX_OPENING..connections.len().min((group + 1) * MAX_OPENING);
        for connection in &mut connections[group.clone()] {
            connection.open(&mut shared);
        }
        while connections[group.clone()].iter().any(Connection::is_opening) {
            handle_events(&mut poll, &mut events, &mut connections, &mut shared)?;
        }
    }

    // So far, only the commands that set a connection up are in flight. Waiting for their replies
    // keeps the TLS handshakes out of the measured time.
    while plan.wire.is_setup_awaited() && shared.in_flight > 0 && shared.tally.errors.is_empty() {
        handle_events(&mut poll, &mut events, &mut connections, &mut shared)?;
    }

    watch(Duration::ZERO, 0);
    let start = Instant::now();
    shared.requests.begin(start + plan.work.duration);
    shared.tally.begin(start);
    for connection in &mut connections {
        connection.continue_exchange(&mut shared, None);
    }

    while shared.requests.is_running() || shared.in_flight > 0 {
        let has_checked_timeouts =
            handle_events(&mut poll, &mut events, &mut connections, &mut shared)?;
        if !has_checked_timeouts {
            continue;
        }
        watch(start.elapsed(), shared.tally.done());

        // Without a server, no key is used up, so the run would last until its time limit.
        if plan.work.order == Order::Each && shared.tally.has_only_failed_for(plan.timeout) {
            shared.requests.stop();
        }
        if shared.tally.done() == 0 && shared.refusing_addresses.len() == plan.addresses.len() {
            shared.requests.stop();
        }
    }
    shared.tally.end(Instant::now());
    Ok(shared.tally)
}

/// Waits for events and handles them. Returns whether timeouts were checked.
fn handle_events(
    poll: &mut Poll,
    events: &mut Events,
    connections: &mut [Connection],
    shared: &mut Shared,
) -> io::Result<bool> {
    match poll.poll(events, Some(PAUSE)) {
        Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(false),
        result => result?,
    }

    for event in events.iter() {
        connections[event.token().0].continue_exchange(shared, Some(event));
    }

    let now = Instant::now();
    let is_time = shared.requests.check_clock(now);
    if is_time {
        for connection in connections {
            connection.check_clock(now, shared);
        }
    }
    Ok(is_time)
}
