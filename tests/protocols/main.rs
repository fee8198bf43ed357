//! One suite of requests and replies, which runs through every protocol.
//!
//! [`suite`] has the requests and their replies, without any protocol. An implementation of
//! [`Client`] for each protocol encodes and decodes them. A new protocol needs one more. Each
//! client lists the requests that its protocol doesn't support, and the replies that it can't tell
//! apart. Nothing else is left out.
//!
//! The suite runs on a real cluster, through its leader and through a follower: one request after
//! the other, pipelined, and byte by byte.
//!
//! [`client_limits`] and [`peer_links`] test the connections of clients and of nodes.

mod binary;
mod client;
mod client_limits;
mod codecs;
#[path = "../support/counted_memory.rs"]
#[expect(dead_code, reason = "this suite measures only peaks")]
mod counted_memory;
mod http;
#[path = "../support/lone_router.rs"]
mod lone_router;
mod peer_links;
#[path = "../support/properties.rs"]
mod properties;
mod resp;
mod suite;
#[expect(dead_code, reason = "other suites use the rest")]
#[path = "../support/mod.rs"]
mod support;
mod text;

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::thread;

use client::{Client, all};
use raftcache::request::{Command, Condition, Expiry, Key};
use suite::{
    Call, Exchange, Outcome, Scenario, absent, found, get, number, one, set, set_with, stored,
};

use crate::support::processes::{Cluster, PATIENCE, eventually};

/// Scenarios whose requests are larger together are not sent byte by byte.
const MAX_BYTE_BY_BYTE: usize = 16 << 10;

/// A connection that speaks one protocol.
struct Connection {
    client: &'static dyn Client,
    stream: TcpStream,
    /// Received bytes that are not decoded yet.
    input: Vec<u8>,
}

impl Connection {
    fn to(client: &'static dyn Client, address: &str) -> Self {
        let mut connection = Self { client, stream: open_stream(address), input: Vec::new() };
        connection.stream.write_all(&client.handshake()).unwrap();
        connection.take(|input| Some(((), client.handshake_reply_bytes(input)?)));
        connection
    }

    /// Reads until `complete` returns a result and its length.
    fn take<T>(&mut self, complete: impl Fn(&[u8]) -> Option<(T, usize)>) -> T {
        loop {
            if let Some((taken, length)) = complete(&self.input) {
                self.input.drain(..length);
                return taken;
            }
            let mut piece = [0; 64 << 10];
            let count = match self.stream.read(&mut piece) {
                // A read with a timeout ends like this if the process was suspended.
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read.expect("the node answers"),
            };
            assert!(
                count > 0,
                "{} closes the connection: {}",
                self.client.name(),
                self.input.escape_ascii()
            );
            self.input.extend(&piece[..count]);
        }
    }

    fn receive(&mut self, call: &Call) -> Outcome {
        let client = self.client;
        self.take(|input| client.decode(call, input))
    }

    /// Receives the reply to an exchange and checks it.
    fn expect_outcome(&mut self, exchange: &Exchange) {
        let outcome = self.receive(&exchange.call);
        let expected = visible_outcome(self.client, exchange).unwrap();
        let (client, name) = (self.client.name(), &exchange.name);
        assert!(outcome.is(&expected), "{client}, {name}: {outcome:?}, not {expected:?}");
    }

    /// Sends a request that the protocol supports, and returns its outcome.
    fn call(&mut self, call: &Call) -> Outcome {
        self.stream.write_all(&self.client.encode(call).unwrap()).unwrap();
        self.receive(call)
    }

    /// Runs an exchange. Returns false if the protocol doesn't support it.
    fn try_exchange(&mut self, exchange: &Exchange) -> bool {
        let Some(request) = encode(self.client, exchange) else { return false };
        self.stream.write_all(&request).unwrap();
        self.expect_outcome(exchange);
        true
    }
}

fn open_stream(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// A connection in each protocol.
fn connect_all(address: &str) -> Vec<Connection> {
    all().into_iter().map(|client| Connection::to(client, address)).collect()
}

/// Encodes a request. `None` if the protocol doesn't support it, or can't show its outcome.
fn encode(client: &dyn Client, exchange: &Exchange) -> Option<Vec<u8>> {
    visible_outcome(client, exchange)?;
    client.encode(&exchange.call).filter(|request| client.fits(request))
}

fn visible_outcome(client: &dyn Client, exchange: &Exchange) -> Option<Outcome> {
    client.visible_outcome(&exchange.call, &exchange.outcome)
}

/// A cluster of three nodes, and the addresses of the leader and of both followers.
struct Nodes {
    leader: String,
    follower: String,
    other: String,
    _cluster: Cluster,
}

impl Nodes {
    fn start() -> Self {
        let cluster = Cluster::of(3, &[]);
        let leader = cluster.hold_leader();
        let address = |number: usize| cluster.nodes[number % 3].address.clone();
        let [leader, follower, other] = [leader, leader + 1, leader + 2].map(address);
        Self { leader, follower, other, _cluster: cluster }
    }

    /// Calls `run` for each protocol, once with the leader and once with a follower. Each call gets
    /// scenarios with keys of its own.
    fn for_each_client(&self, run: impl Fn(&'static dyn Client, &str, Vec<Scenario>)) {
        for client in all() {
            for (role, address) in [("leader", &self.leader), ("follower", &self.follower)] {
                let prefix = format!("{}/{role}", client.name());
                run(client, address, suite::scenarios(&prefix, &self.leader));
            }
        }
    }
}

/// If a protocol doesn't support a request, another protocol sends it, so that the scenario can go
/// on.
#[test]
fn all_protocols_get_the_same_replies() {
    let nodes = Nodes::start();
    nodes.for_each_client(|client, address, scenarios| {
        let mut connections = connect_all(address);
        connections.sort_by_key(|connection| connection.client.name() != client.name());
        for exchange in all_exchanges(&scenarios) {
            let is_done =
                connections.iter_mut().any(|connection| connection.try_exchange(exchange));
            assert!(is_done, "no protocol supports {}", exchange.name);
        }
    });
}

/// The tests leave out only what is in these lists.
#[test]
fn the_gaps_of_each_protocol_are_listed() {
    let scenarios = suite::scenarios("prefix", "127.0.0.1:3001");
    for client in all() {
        let list = |holds: &dyn Fn(&Exchange) -> bool| {
            let names = scenarios.iter().filter_map(|scenario| scenario.names(holds));
            names.map(|line| line + "\n").collect::<String>()
        };
        let is_supported = |exchange: &Exchange| encode(client, exchange).is_some();
        let is_precise = |exchange: &Exchange| {
            visible_outcome(client, exchange).as_ref() == Some(&exchange.outcome)
        };
        let unsupported = list(&|exchange| !is_supported(exchange));
        let imprecise = list(&|exchange| is_supported(exchange) && !is_precise(exchange));
        assert_eq!(unsupported, client.unsupported(), "not supported by {}", client.name());
        assert_eq!(imprecise, client.imprecise(), "imprecise in {}", client.name());
    }
}

fn all_exchanges(scenarios: &[Scenario]) -> impl Iterator<Item = &Exchange> {
    scenarios.iter().flat_map(|scenario| &scenario.exchanges)
}

/// The scenarios of which a protocol supports every request.
fn supported_scenarios(client: &dyn Client, scenarios: Vec<Scenario>) -> Vec<Scenario> {
    let is_supported = |scenario: &Scenario| encode_scenario(client, scenario).is_some();
    scenarios.into_iter().filter(is_supported).collect()
}

fn encode_scenario(client: &dyn Client, scenario: &Scenario) -> Option<Vec<u8>> {
    let requests = scenario.exchanges.iter().map(|exchange| encode(client, exchange));
    Some(requests.collect::<Option<Vec<_>>>()?.concat())
}

/// Sends all requests in pieces of this size, while the replies are read.
fn pipeline(client: &'static dyn Client, address: &str, scenarios: &[Scenario], piece: usize) {
    let mut connection = Connection::to(client, address);
    let requests: Vec<_> =
        scenarios.iter().filter_map(|scenario| encode_scenario(client, scenario)).collect();
    let requests = requests.concat();
    let mut stream = connection.stream.try_clone().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| requests.chunks(piece).for_each(|piece| stream.write_all(piece).unwrap()));
        all_exchanges(scenarios).for_each(|exchange| connection.expect_outcome(exchange));
    });
    assert!(connection.input.is_empty(), "{} gets more replies than requests", client.name());
}

#[test]
fn pipelined_replies_come_in_order() {
    let nodes = Nodes::start();
    nodes.for_each_client(|client, address, scenarios| {
        let scenarios = supported_scenarios(client, scenarios);
        assert!(!scenarios.is_empty(), "{} supports no scenario", client.name());
        pipeline(client, address, &scenarios, usize::MAX);
    });
}

#[test]
fn requests_can_arrive_byte_by_byte() {
    let nodes = Nodes::start();
    nodes.for_each_client(|client, address, scenarios| {
        let mut scenarios = supported_scenarios(client, scenarios);
        scenarios.retain(|scenario| {
            encode_scenario(client, scenario).is_some_and(|b| b.len() < MAX_BYTE_BY_BYTE)
        });
        pipeline(client, address, &scenarios, 1);
    });
}

fn exchange(name: &str, command: Command, outcome: Outcome) -> Exchange {
    Exchange { name: name.to_owned(), call: one(command), outcome }
}

/// Runs an exchange on each connection that supports it, and returns their number.
fn exchange_with_all(connections: &mut [Connection], exchange: &Exchange) -> usize {
    connections.iter_mut().map(|connection| usize::from(connection.try_exchange(exchange))).sum()
}

/// Writes through one node, and reads through the others as soon as the write is acknowledged.
#[test]
fn all_protocols_read_what_one_has_written() {
    let nodes = Nodes::start();
    let mut writers = connect_all(&nodes.follower);
    let mut readers = connect_all(&nodes.leader);
    readers.extend(connect_all(&nodes.other));
    let values = ["two words".into(), "".into(), suite::every_byte(), suite::large()];
    let mut reads = 0;
    for writer in &mut writers {
        for value in &values {
            let key = Key::new(format!("{}/{}", writer.client.name(), value.len()));
            if writer.try_exchange(&exchange("set", set(&key, value.clone()), stored())) {
                let read = exchange("get", get(&key), found(value.clone()));
                reads += exchange_with_all(&mut readers, &read);
            }
        }
    }
    // The text protocol can write one of the values, and read those without a line feed.
    assert_eq!(reads, 2 * (5 * (6 + 6 + 5 + 6) + 6));
}

/// Stores a key for a second. Protocols without an option for that send EXPIRE after SET.
fn set_with_ttl(connection: &mut Connection, key: &Key) -> bool {
    let second = Expiry::AfterMs(1000);
    let with_expiry = set_with(key, "v", second, Condition::Always);
    let expire = Command::Expire { key: key.clone(), expiry: second };
    connection.try_exchange(&exchange("set for a second", with_expiry, stored()))
        || connection.try_exchange(&exchange("set", set(key, "v"), stored()))
            && connection.try_exchange(&exchange("expire", expire, number(1)))
}

/// Once a key has expired for one client, no client finds it, on any node.
#[test]
fn an_expired_key_is_gone_in_all_protocols() {
    let nodes = Nodes::start();
    let addresses = [&nodes.leader, &nodes.follower, &nodes.other];
    let mut connections: Vec<_> =
        addresses.into_iter().flat_map(|node| connect_all(node)).collect();
    let keys: Vec<_> =
        (0..connections.len()).map(|number| Key::new(format!("soon/{number}"))).collect();
    for (connection, key) in connections.iter_mut().zip(&keys) {
        assert!(
            set_with_ttl(connection, key),
            "{} can't store a key for a second",
            connection.client.name()
        );
    }
    for (number, key) in keys.iter().enumerate() {
        let read = one(get(key));
        // This isn't the connection that wrote the key.
        let first = (number + 1) % keys.len();
        eventually("the key expires", || match connections[first].call(&read) {
            outcome if outcome == found("v") => Err("the key still exists".to_owned()),
            _ => Ok(()),
        });
        let gone = exchange("gone", get(key), absent());
        assert_eq!(exchange_with_all(&mut connections, &gone), keys.len());
    }
}

/// Everything that a node sends after these bytes, which are written in pieces of this size.
fn raw_replies(address: &str, bytes: &[u8], piece: usize) -> String {
    let mut stream = open_stream(address);
    let mut output = stream.try_clone().unwrap();
    let mut replies = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            // The node can close the connection before all is sent.
            let _ = bytes.chunks(piece).try_for_each(|piece| output.write_all(piece));
            let _ = output.shutdown(Shutdown::Write);
        });
        match stream.read_to_end(&mut replies) {
            Err(error) if error.kind() != ErrorKind::ConnectionReset => panic!("{error}"),
            _ => {}
        }
    });
    let replies = String::from_utf8(replies).unwrap();
    // This header of HTTP differs every second.
    replies.split_inclusive('\n').filter(|line| !line.starts_with("Date: ")).collect()
}

/// The beginnings of connections, and everything that a node replies.
const OPENINGS: [(&[u8], &str); 19] = [
    (b"\x10\0\0\0\0\x10\0\0\0\0", "\x01\0\0\0\0\x01\0\0\0\0"),
    (b"\x02\x04\0\0\0none", "\x03\0\0\0\0"),
    (
        b"*1\r\n$4\r\nPING\r\nPING\r\n\r\nGET / HTTP/1.1\r\n",
        "+PONG\r\n+PONG\r\n-ERR wrong number of arguments for 'get' command\r\n",
    ),
    (b"GET /health HTTP/1.0\r\n\r\nPING\r\n", HEALTH),
    (b"\r\nPING\r\n", "+PONG\r\n"),
    (b"\nPING\r\n", "message must atleast have command, key or nodeID and remoteAddr\n+PONG\r\n"),
    (b"\tPING\nNOPE none\r\n", "+PONG\r\nInvalid command in message\n"),
    (b"PING\r\n*2\r\n$3\r\nGET\r\n$4\r\nnone\r\n", "+PONG\r\n$-1\r\n"),
    (
        b"PING\r\nGET / HTTP/1.1\r\n",
        "+PONG\r\n-ERR wrong number of arguments for 'get' command\r\n",
    ),
    (b"GET none\n", "\n"),
    (b"GET /none\n", "\n"),
    (b"GET /none HTTP/2\n", "ERR too many words\n"),
    (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", NOT_HTTP_2),
    (b"POST none HTTP/1.1\r\nGET none\n", ""),
    (b"Host: n\r\nGET none\n", ""),
    (b"\x16\x03\x01\0", ""),
    (b"\0", ""),
    (b"\x7f", ""),
    (b"\xff\xfe", ""),
];

const HEALTH: &str = "HTTP/1.1 200 OK\r\n\
    Cache-Control: no-cache\r\n\
    Content-Type: text/plain; charset=utf-8\r\n\
    Content-Length: 2\r\n\
    Connection: close\r\n\r\nOK";

const NOT_HTTP_2: &str = "HTTP/1.1 505 HTTP Version Not Supported\r\n\
    Cache-Control: no-cache\r\n\
    Content-Type: application/json\r\n\
    Content-Length: 67\r\n\
    Connection: close\r\n\r\n\
    {\"message\":\"only HTTP/1.0 and HTTP/1.1 are supported\",\"status\":505}";

#[test]
fn the_first_bytes_choose_the_protocol() {
    let cluster = Cluster::one(&[]);
    for (bytes, expected) in OPENINGS {
        for piece in [usize::MAX, 1] {
            let found = raw_replies(&cluster.nodes[0].address, bytes, piece);
            assert_eq!(found, expected, "to {} in pieces of {piece}", bytes.escape_ascii());
        }
    }
}

#[test]
fn all_protocols_refuse_what_exceeds_a_limit() {
    let nodes = Nodes::start();
    let long_key = one(get(&Key::new(vec![b'k'; suite::KEY_BYTES + 1])));
    let key = Key::new("large");
    let long_value = one(set(&key, vec![b'v'; suite::VALUE_BYTES + 1]));
    for client in all() {
        let behind = client.encode(&one(get(&Key::new("none")))).unwrap();
        let replies_to = |call| {
            let requests = [client.handshake(), client.encode(call).unwrap(), behind.clone()];
            let replies = raw_replies(&nodes.follower, &requests.concat(), usize::MAX);
            replies[client.handshake_reply_bytes(replies.as_bytes()).unwrap()..].to_owned()
        };
        assert_eq!(replies_to(&long_key), client.reply_to_long_key(), "{}", client.name());
        assert_eq!(replies_to(&long_value), client.reply_to_long_value(), "{}", client.name());
    }
    exchange_with_all(&mut connect_all(&nodes.leader), &exchange("nothing", get(&key), absent()));
}
