//! A real front end with its I/O threads and a real router. A seed chooses the order in which the poll
//! reports the sockets, and whether a round or a turn comes next.

use std::sync::{Arc, LazyLock};

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::encrypted::self_signed;
use super::fake::{End, FakeSockets, RESP_PING};
use super::lone_node::LoneNode;
use crate::server::frontend::{ClientLimits, Frontend, Output, Worker};
use crate::tls::{Session, Tls, Trust};

static CERTIFICATE: LazyLock<(Arc<Tls>, Trust)> = LazyLock::new(self_signed);

/// One client, and the replies that it has read so far.
pub struct Client {
    pub socket: End,
    session: Option<Session>,
    pub replies: String,
}

impl Client {
    pub fn send(&mut self, lines: &str) {
        self.send_bytes(format!("{lines}\r\n").as_bytes());
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) {
        let Some(session) = &mut self.session else { return self.socket.write(bytes) };
        let mut encrypted = Vec::new();
        session.encrypt(bytes, &mut encrypted).unwrap();
        self.socket.write(encrypted);
    }

    /// Takes what has arrived, and continues the handshake of TLS.
    pub fn read(&mut self) {
        let Some(session) = &mut self.session else { return self.replies += &self.socket.read() };
        let was_handshaking = session.is_handshaking();
        let mut data = Vec::new();
        session.decrypt(&self.socket.read_bytes(), &mut data).unwrap();
        self.replies += str::from_utf8(&data).unwrap();
        if was_handshaking {
            self.send_bytes(&[]);
        }
    }
}

pub struct WholeNode {
    pub rng: Xoshiro256PlusPlus,
    node: LoneNode,
    frontend: Frontend<FakeSockets>,
    has_tls: bool,
}

impl WholeNode {
    /// Starts a node whose threads serve even a single socket. With an odd seed, its clients use TLS.
    pub fn start(seed: u64, io_threads: usize) -> Self {
        let limits = ClientLimits { io_threads, pool_from_sockets: 1, ..ClientLimits::default() };
        let mut frontend = Frontend::new(FakeSockets::default(), &limits, 1).unwrap();
        frontend.sockets.order = Some(Xoshiro256PlusPlus::seed_from_u64(!seed));
        let has_tls = seed % 2 == 1;
        if has_tls {
            frontend.offer_tls(Arc::clone(&CERTIFICATE.0), Worker::default());
        }

        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self { rng, node: LoneNode::leading(), frontend, has_tls }
    }

    /// Connects a client of RESP.
    pub fn connect(&mut self) -> Client {
        let socket = self.frontend.sockets.dial(Arc::default());
        let session = self.has_tls.then(|| CERTIFICATE.1.begin("node:1").unwrap());
        let mut client = Client { socket, session, replies: String::new() };

        client.send_bytes(RESP_PING.as_bytes());
        self.read_until(&mut client, "+PONG\r\n");
        client
    }

    /// Takes steps until the client has received this text. Returns its replies up to there.
    pub fn read_until(&mut self, client: &mut Client, end: &str) -> String {
        for _ in 0..100_000 {
            client.read();
            if let Some(at) = client.replies.find(end) {
                return client.replies.drain(..at + end.len()).collect();
            }
            self.step();
        }
        panic!("{end:?} doesn't follow {:?}", client.replies);
    }

    /// Sends a command, and returns the first line of its reply as soon as that has arrived.
    pub fn ask(&mut self, client: &mut Client, line: &str) -> String {
        client.send(line);
        self.read_until(client, "\r\n").trim_end().to_owned()
    }

    /// Takes a random number of steps, which may be none.
    pub fn run_briefly(&mut self) {
        for _ in 0..self.rng.random_range(0..4) {
            self.step();
        }
    }

    /// Takes steps until the requests so far have had their effects.
    pub fn settle(&mut self) {
        for _ in 0..40 {
            self.step();
        }
    }

    /// Polls the sockets. As in the event loop, a turn may follow.
    pub fn step(&mut self) {
        self.node.lend(|node| self.frontend.poll(node)).unwrap();
        if self.rng.random_bool(0.3) {
            return;
        }

        let mut inputs = Vec::new();
        self.frontend.take_inputs(&mut inputs);
        let effects = self.node.turn(inputs);
        let mut outputs = Vec::from_iter(effects.closed.into_iter().map(Output::Kill));
        outputs.extend(effects.pushes.into_iter().map(Output::Push));
        outputs.extend(effects.paused.into_iter().map(Output::Paused));
        outputs.extend(effects.claims.into_iter().map(Output::Claim));
        outputs.push(Output::Replies(effects.replies));
        self.node.lend(|node| self.frontend.deliver(outputs, node));
    }
}
