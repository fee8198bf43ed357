//! A lone node with a real router and real front ends, whose threads take one step at a time.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::fsm::{Fsm, Limits};
use crate::raft::{
    self, Entry, EntryId, HardState, Index, Member, Membership, NodeId, Payload, Raft, Recovered,
    Term,
};
use crate::replica::group::{self, Group, Input};
use crate::replica::router::Router;
use crate::server::client_io::io_thread::IoThread;
use crate::server::client_io::io_threads::IoThreads;
use crate::server::frontend::tests::fake::{End, FakeSockets, RESP_PING};
use crate::server::frontend::{ClientLimits, Frontend, Output};
use crate::server::queues::bell::Bell;
use crate::server::system::platform;
use crate::util::format::{Format, Secret};

pub const THREADS: usize = 3;

/// The shares of all steps that a thread may get. So one thread is often far behind another.
const SPEEDS: [u32; 3] = [1, 6, 40];

/// The step that an I/O thread takes next.
#[derive(Clone, Copy)]
enum Step {
    HandOver,
    Wait,
    TakeMail,
    Round,
}

/// One client, and the replies that it has read so far.
pub struct Client {
    pub socket: End,
    pub replies: String,
}

impl Client {
    pub fn send(&self, lines: &str) {
        self.socket.write(format!("{lines}\r\n"));
    }
}

pub struct Node {
    pub rng: Xoshiro256PlusPlus,
    router: Router,
    io_threads: IoThreads,
    threads: Vec<(IoThread<FakeSockets>, Step)>,
    /// The speeds of the I/O threads, and last that of the ordering thread.
    speeds: [u32; THREADS + 1],
    /// The reports of the disk, which the next turn gets.
    reports: Vec<Input>,
    /// The outputs of a turn, until the ordering thread delivers them.
    outputs: Option<Vec<Output>>,
}

fn lone_router() -> Router {
    let node = NodeId(1);
    let member = Member {
        name: "a".to_owned(),
        peer_address: "a:2".to_owned(),
        client_address: "a:1".to_owned(),
        voter: true,
    };
    let mut membership = Membership::default();
    membership.insert(node, member);

    let format = Payload::Format { format: Format::NEWEST, secret: Some(Secret(5)) };
    let entries = vec![
        Entry { id: EntryId::new(1, 1), payload: Payload::Membership(membership) },
        Entry { id: EntryId::new(1, 2), payload: format },
    ];
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    let recovered = Recovered { hard_state, entries, ..Recovered::default() };
    let raft = Raft::new(raft::Config::new(node, 1), recovered, platform::now().time);

    // The clock is real, so no timeout may depend on the speed of the machine.
    let request_timeout = Duration::from_secs(3600);
    let config = group::Config { request_timeout, ..group::Config::new("a", 1 << 30) };
    Router::new(Group::new(config, raft, Fsm::new(Limits::default()), None))
}

impl Node {
    pub fn start(seed: u64) -> Self {
        Self::with(seed, &ClientLimits::default())
    }

    pub fn with(seed: u64, limits: &ClientLimits) -> Self {
        let sockets = (0..THREADS).map(|_| FakeSockets::default()).collect();
        let frontends = Frontend::for_each(sockets, limits, 1);
        let (io_threads, threads) = IoThreads::new(frontends, Bell::default());

        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let speeds = [(); _].map(|()| SPEEDS[rng.random_range(0..SPEEDS.len())]);
        let mut node = Self {
            rng,
            router: lone_router(),
            io_threads,
            threads: threads.into_iter().map(|thread| (thread, Step::HandOver)).collect(),
            speeds,
            reports: vec![Input::DiskUsage(Box::default())],
            outputs: None,
        };
        node.settle();
        node
    }

    /// Connects a client of RESP to a random thread.
    pub fn connect(&mut self) -> Client {
        let (thread, _) = &mut self.threads[self.rng.random_range(0..THREADS)];
        let socket = thread.frontend.sockets_mut().dial(Arc::default());
        socket.write(RESP_PING);

        let mut client = Client { socket, replies: String::new() };
        self.read_until(&mut client, "+PONG\r\n");
        client
    }

    /// Takes steps until the client has received this text. Returns its replies up to there.
    pub fn read_until(&mut self, client: &mut Client, end: &str) -> String {
        for _ in 0..1_000_000 {
            client.replies += &client.socket.read();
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
        for _ in 0..self.rng.random_range(0..60) {
            self.step();
        }
    }

    /// Lets all threads run until the requests so far have had their effects.
    pub fn settle(&mut self) {
        for _ in 0..40 {
            for position in 0..=THREADS {
                self.step_of(position);
            }
        }
    }

    /// Lets the threads read and hand over their requests, and then only the ordering thread run.
    /// Returns the memory that the router takes the replies to have.
    pub fn run_ahead_of_threads(&mut self) -> usize {
        for (thread, _) in &mut self.threads {
            thread.wait(Duration::ZERO).unwrap();
            assert!(thread.take_mail());
            thread.run_round();
            thread.hand_over();
        }
        for _ in 0..200 {
            self.step_of_ordering_thread();
        }
        let budget = &self.threads[0].0.frontend.shared().budget;
        budget.total_bytes - budget.free_bytes()
    }

    fn step(&mut self) {
        let mut choice = self.rng.random_range(0..self.speeds.iter().sum::<u32>());
        let mut position = 0;
        while choice >= self.speeds[position] {
            choice -= self.speeds[position];
            position += 1;
        }
        self.step_of(position);
    }

    fn step_of(&mut self, position: usize) {
        let Some((thread, step)) = self.threads.get_mut(position) else {
            return self.step_of_ordering_thread();
        };
        *step = match *step {
            Step::HandOver => {
                thread.hand_over();
                Step::Wait
            }
            Step::Wait => {
                thread.wait(Duration::ZERO).unwrap();
                Step::TakeMail
            }
            Step::TakeMail => {
                assert!(thread.take_mail());
                Step::Round
            }
            Step::Round => {
                thread.run_round();
                Step::HandOver
            }
        };
    }

    /// Takes the mailboxes and a turn, or delivers the outputs of the last turn.
    fn step_of_ordering_thread(&mut self) {
        if let Some(outputs) = self.outputs.take() {
            return self.io_threads.deliver(outputs.into_iter(), &self.router);
        }

        // As in the event loop, reads that were served need no turn.
        let had_news = self.io_threads.has_news();
        self.io_threads.poll(&mut self.router).unwrap();
        if had_news && !self.io_threads.needs_turn() && self.reports.is_empty() {
            return;
        }

        let mut inputs = Vec::new();
        self.io_threads.take_inputs(&mut inputs);
        let effects = self.router.turn(self.reports.drain(..).chain(inputs), platform::now);
        if let Some(write) = effects.write {
            self.reports.push(Input::Durable {
                seq: write.seq,
                journal_bytes: 0,
                written_bytes: 0,
                room_bytes: u64::MAX,
            });
        }

        let mut outputs = Vec::from_iter(effects.closed.into_iter().map(Output::Kill));
        outputs.extend(effects.pushes.into_iter().map(Output::Push));
        outputs.extend(effects.paused.into_iter().map(Output::Paused));
        outputs.extend(effects.claims.into_iter().map(Output::Claim));
        outputs.push(Output::Replies(effects.replies));
        self.outputs = Some(outputs);
    }
}
