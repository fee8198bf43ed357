//! Clients that send a pipeline, and close their socket without reading. Each has a real front end
//! between its socket and its node.
//!
//! All writes of the pipeline have to run, in order, unless one fails or the request timeout passes.
//! After that, none may begin.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{self, Answer, Reply, Value};
use raftcache::server::frontend::{
    ClientLimits, Frontend, LISTENERS, Node, NumberedSocket, Output, Readiness, Socket, Sockets,
};
use rand::RngExt;

use super::plan::{MS, SECOND};
use super::world::{Event, World};

/// The connections of these clients begin here.
const FIRST_CONNECTION: u64 = 1 << 51;

const TIMEOUT_US: u64 = 3 * SECOND;

/// A socket that has the whole pipeline, and takes no reply.
struct Closed(BytesMut);

impl Socket for Closed {
    fn addresses(&self) -> (SocketAddr, SocketAddr) {
        (([127, 0, 0, 1], 2).into(), ([127, 0, 0, 1], 1).into())
    }

    fn receive(&mut self, input: &mut BytesMut, most: usize) -> io::Result<usize> {
        let count = self.0.len().min(most);
        input.extend_from_slice(&self.0.split_to(count));
        Ok(count)
    }

    fn is_at_end(&mut self) -> bool {
        self.0.is_empty()
    }

    fn send(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(ErrorKind::BrokenPipe.into())
    }

    fn send_parts(&mut self, _: &[io::IoSlice]) -> io::Result<usize> {
        self.send(&[])
    }

    fn close_sending_side(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The sockets of a front end with one client.
struct OneClient {
    waiting: Option<Closed>,
    id: u64,
}

impl Sockets for OneClient {
    fn poll(&mut self, _: Duration, mut report: impl FnMut(u64, Readiness)) -> io::Result<()> {
        report(self.id, Readiness { is_writable: true, has_hung_up: true, ..Readiness::default() });
        Ok(())
    }

    fn accept(&mut self) -> io::Result<Option<NumberedSocket>> {
        let Some(socket) = self.waiting.take() else { return Ok(None) };
        self.id = 1;
        Ok(Some((self.id, Box::new(socket))))
    }

    fn stop_listening(&mut self) {}
}

struct Client {
    shard: usize,
    machine: usize,
    epoch: u64,
    frontend: Frontend<OneClient>,
    polls: usize,
    /// The time at which the socket has failed, in the simulation and for the front end.
    closed_us: u64,
    closed_at: Instant,
    writes: usize,
    /// The length of the list after each write that has a reply; `None` after an error.
    lengths: BTreeMap<u64, Option<i64>>,
    /// Whether a write has failed in a way after which no other may begin.
    has_failed: bool,
}

impl Client {
    fn check_end(&self, now_us: u64) {
        let lengths = Vec::from_iter(self.lengths.values().flatten());
        assert!(lengths.is_sorted_by(|a, b| a < b), "writes are out of order: {:?}", self.lengths);

        let may_stop = self.has_failed || now_us >= self.closed_us + TIMEOUT_US;
        assert!(may_stop || self.lengths.len() == self.writes, "only {:?} have run", self.lengths);
    }
}

/// The clients whose connections haven't ended, by those connections.
#[derive(Default)]
pub struct Closing(BTreeMap<u64, Client>);

impl World {
    /// Lets a new client send its pipeline and close.
    pub fn send_and_close(&mut self) {
        if !self.has_faults {
            return;
        }
        let pause = self.within((MS, 2 * SECOND));
        self.after(pause, Event::SendAndClose);

        // The reply to the PING makes the socket fail at once.
        let connection = FIRST_CONNECTION + self.next_number();
        let key = format!("closed{}", connection % 8);
        let writes = self.rng.random_range(2..20);
        let mut pipeline = "*1\r\n$4\r\nPING\r\n".to_owned();
        for _ in 0..writes {
            pipeline += &match self.rng.random_bool(0.2) {
                true => format!("EVAL \"return redis.call('RPUSH', KEYS[1], 1)\" 1 {key}\r\n"),
                false => format!("RPUSH {key} 1\r\n"),
            };
        }

        let sockets = OneClient { waiting: Some(Closed(pipeline.as_str().into())), id: LISTENERS };
        let mut frontend = Frontend::new(sockets, &ClientLimits::default(), 1).unwrap();
        frontend.set_request_timeout(Duration::from_micros(TIMEOUT_US));

        let machine = self.enter_any_machine();
        let client = Client {
            shard: self.shard,
            machine,
            epoch: self.machines[machine].epoch,
            frontend,
            polls: 0,
            closed_us: self.now,
            closed_at: Instant::now(),
            writes,
            lengths: BTreeMap::new(),
            has_failed: false,
        };
        self.closing.0.insert(connection, client);
        self.after(TIMEOUT_US, Event::ClosedSocketTimeout(connection));
        self.run_front_end(connection, None);
    }

    pub fn closing_reply(&mut self, ticket: Ticket, reply: &Reply) {
        use request::ErrorKind::{Busy, NoLeader, NotServing, Unknown};
        let Some(client) = self.closing.0.get_mut(&ticket.connection) else { return };
        let length = match reply {
            Reply::Answers(answers) => match answers[0] {
                Answer::Value(Value::Integer(length)) => Some(length),
                _ => None,
            },
            _ => None,
        };

        client.lengths.insert(ticket.number, length);
        client.has_failed |=
            matches!(reply, Reply::Error(Busy | NoLeader | NotServing | Unknown, _));
        self.trace.count("writes of closed sockets");

        let own = Ticket { connection: client.frontend.sockets.id, ..ticket };
        self.run_front_end(ticket.connection, Some(Output::Replies(vec![(own, reply.clone())])));
    }

    pub fn closed_socket_times_out(&mut self, connection: u64) {
        self.run_front_end(connection, None);
        assert!(!self.closing.0.contains_key(&connection), "a closed socket outlives its timeout");
    }

    /// Runs a client's front end until it waits, and passes its inputs to the node.
    fn run_front_end(&mut self, connection: u64, mut output: Option<Output>) {
        let Some(mut client) = self.closing.0.remove(&connection) else { return };
        if !self.runs(client.shard, (client.machine, client.epoch)) {
            return;
        }

        let mut inputs = Vec::new();
        self.in_shard(client.shard, |world| {
            let instant = client.closed_at + Duration::from_micros(world.now - client.closed_us);
            let machine = &mut world.machines[client.machine];
            let now = machine.clock.read(world.now);
            let router = &mut machine.process.as_mut().expect("the node runs").router;
            loop {
                // One poll reports the client, and the next one its socket.
                let is_new = client.polls < 2;
                if is_new {
                    client.polls += 1;
                    client.frontend.wait(Duration::ZERO).unwrap();
                }

                let usage = Default::default;
                let node =
                    Node { router, clock: &|| now, instant: &|| instant, random: || 1, usage };
                client.frontend.deliver(output.take(), node);
                client.frontend.take_inputs(&mut inputs);
                if !is_new && !client.frontend.needs_round() {
                    break;
                }
            }
        });

        let mut has_ended = false;
        for mut input in inputs {
            match &mut input {
                Input::Request { ticket, .. } => {
                    assert!(!client.has_failed, "a closed socket's write follows a failed one");
                    ticket.connection = connection;
                }
                Input::ConnectionClosed { connection: closed } => {
                    client.check_end(self.now);
                    *closed = connection;
                    has_ended = true;
                }
                Input::HungUp { connection: gone } => *gone = connection,
                _ => continue,
            }
            self.in_shard(client.shard, |world| world.input(client.machine, input));
        }

        if !has_ended {
            self.closing.0.insert(connection, client);
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_seed_has_clients_that_close_early() {
    let outcome = super::run(super::plan::UNLISTED_SEEDS + 2, false);
    assert!(!outcome.failed && outcome.counts["writes of closed sockets"] > 0);
}
