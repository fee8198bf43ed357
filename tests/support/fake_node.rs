//! A fake node: the real codec and the real state machine, without consensus or a disk.
//!
//! Several fakes share one state, so that they look like a cluster. Tests set the mode of each, to
//! make it refuse requests or lose replies. Each runs on a thread of its own, so that tests may wait
//! for child processes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::bytes::BytesMut;
use raftcache::fsm::{self, Action, Fsm, Proposal};
use raftcache::protocol::binary::BinaryCodec;
use raftcache::protocol::{Codec, Decoded};
use raftcache::request::*;
use raftcache::util::format::{Format, Program};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// How a fake node treats requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Mode {
    /// Executes requests and replies.
    Serve,
    /// Refuses to run batches and to open sessions, with this error.
    Refuse(ErrorKind),
    /// Refuses one request, and serves the next.
    RefuseOne(ErrorKind),
    /// Executes requests, but closes the connection instead of replying.
    SwallowReplies,
    /// Loses one reply in this way, and serves the next request.
    SwallowOneReply,
    /// Executes nothing and never replies.
    Hang,
    /// Executes a batch only after this time, and answers other connections meanwhile.
    DelayBatches(Duration),
    /// Refuses each login.
    RefuseLogins,
    /// Serves logins, but loses the replies to batches.
    SwallowBatchReplies,
}

/// The state that the fake nodes of one cluster share.
pub struct State {
    data: Fsm,
    /// The time of the next entry. It stands still unless a test changes it.
    now_ms: u64,
    pub members: Vec<MemberInfo>,
    /// The cluster format that the nodes report: the floor, unless a test changes it.
    pub format: Format,
    /// The format that replaces it once a node has reported it.
    pub next_format: Option<Format>,
    /// The number of connections that the nodes have accepted.
    pub connections: usize,
}

/// A fake node.
#[derive(Clone)]
pub struct Fake {
    pub address: String,
    pub state: Arc<Mutex<State>>,
    mode: Arc<Mutex<Mode>>,
    /// Each open connection has a receiver.
    hang_up: watch::Sender<()>,
    name: String,
    /// The cluster that it claims to belong to: 1, unless a test changes it.
    cluster: Arc<Mutex<u128>>,
}

/// Starts `count` fake nodes that share their state. The first one is the leader.
pub fn cluster(count: usize) -> Vec<Fake> {
    let data = Fsm::new(fsm::Limits::default());
    let state = State {
        data,
        now_ms: 1,
        members: Vec::new(),
        format: Format::FLOOR,
        next_format: None,
        connections: 0,
    };
    let state = Arc::new(Mutex::new(state));
    (1..=count).map(|number| start(&state, number)).collect()
}

fn start(state: &Arc<Mutex<State>>, number: usize) -> Fake {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let name = format!("n{number}");
    state.lock().unwrap().members.push(MemberInfo {
        name: name.clone(),
        node: number as u128,
        peer_address: format!("127.0.0.1:{}", 4000 + number),
        client_address: address.clone(),
        voter: true,
        leader: number == 1,
        durable: None,
    });

    let fake = Fake {
        address,
        state: state.clone(),
        mode: Arc::new(Mutex::new(Mode::Serve)),
        hang_up: watch::Sender::new(()),
        name,
        cluster: Arc::new(Mutex::new(1)),
    };
    let serving = fake.clone();
    std::thread::spawn(move || serve(listener, &serving));
    fake
}

fn serve(listener: std::net::TcpListener, fake: &Fake) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            fake.state.lock().unwrap().connections += 1;
            let fake = fake.clone();
            // The receiver outlives the socket, so that `hang_up` returns only after it is closed.
            let mut hang_up = fake.hang_up.subscribe();
            tokio::spawn(async move { fake.converse(stream, &mut hang_up).await });
        }
    });
}

impl Fake {
    pub fn set_mode(&self, mode: Mode) {
        *self.mode.lock().unwrap() = mode;
    }

    /// Makes the node claim to belong to this cluster.
    pub fn set_cluster(&self, cluster: u128) {
        *self.cluster.lock().unwrap() = cluster;
    }

    /// Closes all accepted connections, each as soon as it is idle, and waits for that.
    pub async fn hang_up(&self) {
        self.hang_up.send_replace(());
        self.hang_up.closed().await;
    }

    async fn converse(
        &self,
        mut stream: TcpStream,
        hang_up: &mut watch::Receiver<()>,
    ) -> Option<()> {
        let mut codec = BinaryCodec::default();
        let mut input = BytesMut::new();
        let mut output = BytesMut::new();

        loop {
            while let Some(incoming) = codec.decode(&mut input).ok()? {
                let mode = *self.mode.lock().unwrap();
                if let (Mode::DelayBatches(delay), Decoded::Request(Request::Run { .. })) =
                    (mode, &incoming)
                {
                    tokio::time::sleep(delay).await;
                }

                let reply = match incoming {
                    Decoded::Reply(reply) => reply,
                    Decoded::EncodedReply(_) | Decoded::DelayedReply(..) | Decoded::NoReply => {
                        unreachable!("the binary codec returns no such replies")
                    }
                    Decoded::Request(_) if mode == Mode::Hang => std::future::pending().await,
                    Decoded::Request(request) => self.answer(request, mode),
                };

                match mode {
                    Mode::SwallowReplies => return None,
                    Mode::SwallowBatchReplies if matches!(reply, Reply::Answers(_)) => return None,
                    Mode::SwallowOneReply => {
                        self.set_mode(Mode::Serve);
                        return None;
                    }
                    _ => {}
                }
                codec.encode(&reply, &mut output);
            }

            stream.write_all_buf(&mut output).await.ok()?;
            tokio::select! {
                read = stream.read_buf(&mut input) => if read.ok()? == 0 { return None },
                _ = hang_up.changed() => return None,
            }
        }
    }

    fn answer(&self, request: Request, mode: Mode) -> Reply {
        let mut state = self.state.lock().unwrap();
        match (request, mode) {
            (
                Request::Run { .. } | Request::OpenSession,
                Mode::Refuse(kind) | Mode::RefuseOne(kind),
            ) => {
                if mode == Mode::RefuseOne(kind) {
                    self.set_mode(Mode::Serve);
                }
                Reply::Error(kind, format!("{} says {kind:?}", self.name))
            }
            (Request::Run { batch, session, .. }, _) => state.run(batch, session),
            (Request::OpenSession, _) => state.apply(Action::OpenSession(0)),
            (Request::Ping, _) => Reply::Pong,
            (Request::Version, _) => {
                let format = state.format;
                state.format = state.next_format.take().unwrap_or(format);
                let program = Program { version: "0.9.7".to_owned(), reads: Format::NEWEST };
                Reply::Version(Box::new(Version { program, format }))
            }
            (Request::Upgrade { .. }, _) => {
                Reply::Upgrade(Upgrade { from: state.format, to: Format::NEWEST })
            }
            (Request::Login { .. }, Mode::RefuseLogins) => {
                Reply::Error(ErrorKind::WrongPassword, "wrong".to_owned())
            }
            (Request::Login { .. }, _) => Reply::Done,
            (Request::Security, _) => Reply::Security(Box::default()),
            (Request::Secure(change), _) => state.apply(Action::Secure { change, by: None }),
            (Request::Problems, _) => Reply::Problems(Vec::new()),
            (Request::Members, _) => Reply::Members(state.members.clone()),
            (Request::ReadReplicas, _) => Reply::Members(Vec::new()),
            (Request::Status, _) => Reply::Status(Box::new(self.status(&state))),
            (Request::Leave { name }, _)
                if state.members.iter().all(|member| member.name != name) =>
            {
                Reply::Error(ErrorKind::Refused, format!("no member is called {name}"))
            }
            (
                Request::AwaitDurable { .. }
                | Request::Usage(_)
                | Request::Rebuild { .. }
                | Request::Configure(_),
                _,
            ) => {
                unreachable!("the binary protocol has no such request")
            }
            (Request::Shards(_), _) => Reply::Error(ErrorKind::Refused, "no shards".to_owned()),
            (Request::Backup(_), _) => Reply::Error(ErrorKind::Refused, "no backups".to_owned()),
            (Request::Join { .. } | Request::Leave { .. } | Request::Transfer { .. }, _)
            | (Request::Replace { .. } | Request::Promote { .. } | Request::Found { .. }, _) => {
                Reply::Done
            }
            (request, _) => unreachable!("the fake node doesn't know {request:?}"),
        }
    }

    fn status(&self, state: &State) -> Status {
        let leads = self.name == "n1";
        let cluster = *self.cluster.lock().unwrap();

        let mut status = Status::default();
        status.name = self.name.clone();
        status.node = self.name[1..].parse().unwrap();
        status.cluster = cluster;
        status.role = if leads { RoleName::Leader } else { RoleName::Follower };
        status.leader = Some("n1".to_owned());

        status.term = 3;
        status.last = 100;
        status.durable = 100;
        status.commit = if cluster == 1 { 100 } else { 900 };
        status.applied = if leads { 100 } else { 97 };

        status.log_bytes = 3 << 20;
        status.keys = state.data.keys();
        status.memory_bytes = 2048;
        status.memory_limit_bytes = 1 << 30;
        status.members = state.members.clone();
        status
    }
}

impl State {
    /// Executes a batch as a leader does: a write as the next entry of the log.
    fn run(&mut self, batch: Batch, session: Option<SessionStamp>) -> Reply {
        match batch.is_write() {
            true => self.apply(Action::Run { batch, session }),
            false => self.data.query(&batch, self.now_ms),
        }
    }

    fn apply(&mut self, action: Action) -> Reply {
        let proposal = Proposal { stamp_ms: self.now_ms, action };
        self.data.apply(self.data.applied() + 1, &proposal)
    }

    /// Lets enough time pass for all sessions to expire.
    pub fn expire_sessions(&mut self) {
        self.now_ms += Duration::from_secs(365 * 24 * 3600).as_millis() as u64;
    }
}
