//! Tests of the connections between nodes: what they carry, what they refuse, and what the router
//! is told when messages are lost.
//!
//! Each node uses the server's own code between its sockets and its router, and the test takes the
//! place of the router. All nodes run on one thread, as the parts of a server do.

mod sealing;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use raftcache::raft::message::Append;
use raftcache::raft::{ClusterId, Entry, EntryId, Envelope, Index, Message, NodeId, Payload, Term};
use raftcache::replica::group::{
    Input, KeyRing, LeaderReply, NodeKey, Peer, PeerMessage, Probe, Run, RunVerdict,
};
use raftcache::replica::peer::{
    Endpoints, Hello, Intent, LinkClass, Refusal, Side, Step, Welcome, decode_frame, encode_frame,
};
use raftcache::request::{Answer, ErrorKind, Item, Reply, TOO_LARGE_TO_SEND, max_answer_bytes};
use raftcache::server::config::PeerLimits;
use raftcache::server::disk::journal::{Journal, Unjoined};
use raftcache::server::frontend::Durations;
use raftcache::server::peers::auth::access::Access;
use raftcache::server::peers::auth::handshake::{Conversation, Stream};
use raftcache::server::peers::dial::{self, open};
use raftcache::server::peers::sockets::Sockets;
use raftcache::server::peers::{Peers, incoming};
use raftcache::server::queues::inbox::Inbox;
use raftcache::util::format::{Format, Program};
use raftcache::wal::{Identity, StdDisk};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

const CLUSTER: ClusterId = ClusterId(77);
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const TIMEOUT: Duration = Duration::from_secs(10);

/// The byte that fills the node key with which each member starts.
const KEY: u8 = 1;

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(LocalSet::new().run_until(async {
        timeout(Duration::from_secs(60), test).await.expect("the test ends in time");
    }));
}

struct Node {
    id: NodeId,
    inbox: Rc<Inbox>,
    peers: Rc<Peers>,
    address: String,
    accepting: JoinHandle<()>,
    arrived: RefCell<VecDeque<Input>>,
    /// The versions of the connected nodes, as the router would know them.
    versions: RefCell<BTreeMap<NodeId, Program>>,
    /// The sender of each report that many bytes have arrived.
    arrivals: RefCell<Vec<NodeId>>,
    /// The router's verdict on every process instance of another node.
    verdict: Rc<Cell<RunVerdict>>,
}

impl Node {
    async fn start(id: NodeId, cluster: ClusterId) -> Self {
        Self::start_at(id, "127.0.0.1:0", Some(cluster), None, PeerLimits::default()).await
    }

    async fn start_with(id: NodeId, limits: PeerLimits) -> Self {
        Self::start_at(id, "127.0.0.1:0", Some(CLUSTER), None, limits).await
    }

    async fn start_at(
        id: NodeId,
        address: &str,
        cluster: Option<ClusterId>,
        unjoined: Option<Unjoined>,
        limits: PeerLimits,
    ) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let inbox = Rc::new(Inbox::default());
        let sync_duration = Durations::default().sync;
        let journal = Rc::new(Journal::new(unjoined, Default::default(), sync_duration));
        let own = peer(id, cluster);
        let access = match cluster {
            Some(cluster) => access_with(ring(cluster, &[KEY])).await,
            None => Rc::default(),
        };
        let mut peers =
            Peers::new(own, address.clone(), limits, Rc::clone(&inbox), journal, access, |_| None);
        let verdict = Rc::new(Cell::new(RunVerdict::Admitted));
        let shared = Rc::clone(&verdict);
        peers.run_verdict = Box::new(move |_, _| shared.get());
        let poll = mio::Poll::new().unwrap();
        peers.sockets = Sockets::new(poll.registry().try_clone().unwrap());
        let peers = Rc::new(peers);
        spawn_local(serve_sockets(poll, Rc::clone(&peers)));
        let accepting = spawn_local(incoming::accept(listener, Rc::clone(&peers)));
        Self {
            id,
            inbox,
            peers,
            address,
            accepting,
            arrived: RefCell::default(),
            versions: RefCell::default(),
            arrivals: RefCell::default(),
            verdict,
        }
    }

    fn set_peers(&self, others: &[&Node]) {
        let addresses = others.iter().map(|other| (other.id, other.address.clone())).collect();
        self.peers.dispatch(Some(addresses), Vec::new(), Vec::new());
    }

    fn send(&self, to: NodeId, message: Message) {
        self.send_all(to, vec![message]);
    }

    fn send_all(&self, to: NodeId, messages: Vec<Message>) {
        let messages = messages.into_iter().map(|message| (to, raft_message(self.id, to, message)));
        self.peers.dispatch(None, messages.collect(), Vec::new());
    }

    fn collect_inputs(&self) {
        let mut versions = self.versions.borrow_mut();
        for input in self.inbox.open().drain(..) {
            match input {
                Input::PeerConnected(node, program) => drop(versions.insert(node, program)),
                Input::PeerDisconnected(node) => drop(versions.remove(&node)),
                Input::BytesArrived(node) => self.arrivals.borrow_mut().push(node),
                Input::Run(..) => {}
                input => self.arrived.borrow_mut().push_back(input),
            }
        }
    }

    async fn wait_for_version(&self, node: NodeId, program: Option<&Program>) {
        while self.versions.borrow().get(&node) != program {
            self.inbox.turn_requested().await;
            self.collect_inputs();
        }
    }

    /// Returns the next input that the router would receive.
    async fn next_input(&self) -> Input {
        timeout(TIMEOUT, async {
            loop {
                self.collect_inputs();
                let first = self.arrived.borrow_mut().pop_front();
                match first {
                    Some(input) => return input,
                    None => self.inbox.turn_requested().await,
                }
            }
        })
        .await
        .expect("an input arrives")
    }

    async fn next_message(&self) -> (NodeId, Message) {
        match self.next_input().await {
            Input::Peer { from, message: PeerMessage::Raft { envelope, .. } } => {
                assert_eq!((envelope.from, envelope.to), (from, self.id));
                (from, envelope.message)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns all inputs that have arrived.
    fn take_inputs(&self) -> Vec<Input> {
        self.collect_inputs();
        self.arrived.borrow_mut().drain(..).collect()
    }

    async fn stop(self) {
        self.accepting.abort();
        self.peers.close(TIMEOUT).await;
        sleep(Duration::from_millis(50)).await;
    }
}

/// Polls the sockets of a node as its event loop would.
async fn serve_sockets(mut poll: mio::Poll, peers: Rc<Peers>) {
    let mut events = mio::Events::with_capacity(256);
    loop {
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        peers.sockets.serve(events.iter().map(|event| (event.token().0, event.into())));
        if peers.sockets.have_work() || !events.is_empty() {
            tokio::task::yield_now().await;
        } else {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

fn peer(id: NodeId, cluster: Option<ClusterId>) -> Peer {
    let (name, client_address) = (format!("node{}", id.0), "0.0.0.0:3001".to_owned());
    Peer {
        node: id,
        cluster,
        name,
        client_address,
        rebuild: false,
        member: false,
        program: Program::current(),
        run: Default::default(),
        machine_limit_bytes: None,
        read_replica: false,
    }
}

fn hello(from: NodeId, cluster: ClusterId, to: Option<NodeId>) -> Hello {
    let (class, sender) = (LinkClass::Urgent, peer(from, Some(cluster)));
    Hello { class, sender, peer_address: "127.0.0.1:1".into(), to }
}

fn raft_message(from: NodeId, to: NodeId, message: Message) -> PeerMessage {
    PeerMessage::Raft { envelope: Envelope { from, to, term: Term(1), message }, clock: None }
}

fn append(index: u64, size: usize) -> Message {
    let payload = Payload::Command(vec![index as u8; size].into());
    let entries = vec![Entry { id: EntryId::new(1, index + 1), payload }];
    Message::Append(Append { prev: EntryId::new(1, index), entries, commit: Index(0) })
}

/// A ring with a key for each byte.
fn ring(cluster: ClusterId, keys: &[u8]) -> KeyRing {
    let keys = keys.iter().map(|&byte| NodeKey([byte; 32])).collect();
    KeyRing { cluster: cluster.0, keys, is_demanded: true, ..KeyRing::default() }
}

async fn access_with(ring: KeyRing) -> Rc<Access> {
    let access = Rc::new(Access::default());
    access.update(|file| file.ring = ring).await.unwrap();
    access
}

/// The version of a node that reads no later format than this one.
fn reader_of(format: Format) -> Program {
    Program { version: format!("0.{}.0", format.0), reads: format }
}

/// Connects as a node with the first key of [`CLUSTER`], and without a certificate.
async fn dial(address: &str, hello: &Hello, time: Duration) -> Result<(Stream, Peer), String> {
    let access = access_with(ring(CLUSTER, &[KEY])).await;
    let (opened, peer) = dial::dial(address, hello, &access, time).await?;
    Ok((opened.talk.stream, peer))
}

/// Writes bytes, of which TLS would otherwise keep the last ones if the socket is full.
async fn write(stream: &mut Stream, bytes: &[u8]) -> std::io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn is_closed(stream: &mut (impl AsyncRead + Unpin)) -> bool {
    let mut rest = Vec::new();
    timeout(TIMEOUT, stream.read_to_end(&mut rest)).await.is_ok()
}

#[test]
fn messages_arrive_in_order() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        let sizes = [10, 2 << 20, 3, 0, 1 << 20];
        let said: Vec<Message> = (0..50).map(|i| append(i, sizes[i as usize % 5])).collect();
        for few in said.chunks(7) {
            a.send_all(B, few.to_vec());
        }
        for message in said {
            assert_eq!(b.next_message().await, (A, message));
        }
        // Urgent messages have a link of their own in the same direction.
        a.send(B, Message::TimeoutNow);
        assert_eq!(b.next_message().await, (A, Message::TimeoutNow));
        assert!(a.take_inputs().is_empty(), "no message was lost");
    });
}

#[test]
fn small_messages_do_not_show_that_large_packets_arrive() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        a.send(B, append(1, 1000));
        b.next_message().await;
        assert_eq!(*b.arrivals.borrow(), []);

        a.send(B, append(2, 20_000));
        b.next_message().await;
        assert_eq!(*b.arrivals.borrow(), [A]);
    });
}

/// Gives a node these keys, as a leader would.
async fn give_keys(node: &Node, keys: &[u8]) {
    node.peers.access.update(|file| file.ring = ring(CLUSTER, keys)).await.unwrap();
}

#[test]
fn a_link_survives_new_keys_only_if_it_proves_them() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        let greeting = hello(NodeId(9), CLUSTER, Some(B));
        let (mut stranger, _) = dial(&b.address, &greeting, TIMEOUT).await.unwrap();
        let stages: [&[u8]; 3] = [&[KEY], &[KEY, 2], &[2]];
        for keys in stages {
            for node in [&b, &a] {
                give_keys(node, keys).await;
            }
            // The new proofs arrive before the second message.
            for _ in 0..2 {
                a.send(B, Message::Outdated);
                assert_eq!(b.next_message().await, (A, Message::Outdated));
            }
        }
        assert!(a.take_inputs().is_empty(), "the link was never lost");
        assert!(is_closed(&mut stranger).await);
        assert!(dial(&b.address, &greeting, TIMEOUT).await.unwrap_err().contains("node key"));
        give_keys(&b, &[3]).await;
        a.send(B, Message::TimeoutNow);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        assert!(b.take_inputs().is_empty());
    });
}

/// A dying process accepts connections for a moment after it has closed its other ones.
#[test]
fn a_suspect_is_dialled_again_until_its_port_refuses() {
    run(async {
        // The usual pause would outlast the test.
        let long = Duration::from_secs(600);
        let limits = PeerLimits { backoff_min: long, backoff_max: long, ..PeerLimits::default() };
        let a = Node::start_with(A, limits).await;
        let dying = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = vec![(B, dying.local_addr().unwrap().to_string())];
        a.peers.dispatch(Some(addresses), Vec::new(), Vec::new());

        a.send(B, Message::Outdated);
        drop(dying.accept().await.unwrap());
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));

        a.peers.set_suspect(Some(B));
        for _ in 0..3 {
            drop(dying.accept().await.unwrap());
            assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        }
        drop(dying);
        while !matches!(a.next_input().await, Input::DialRefused(B)) {}
    });
}

#[test]
fn a_member_sends_nothing_to_a_node_without_the_key() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        give_keys(&b, &[]).await;
        a.set_peers(&[&b]);
        a.send(B, Message::TimeoutNow);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        assert!(b.take_inputs().is_empty());
    });
}

/// The leader visits the predecessor of a repaired node until it is removed, at the same address.
#[test]
fn a_delivery_for_another_node_blames_the_key_only_if_the_sender_lacks_it() {
    run(async {
        let leader = Node::start(A, CLUSTER).await;
        let repaired = Node::start(B, CLUSTER).await;

        let for_predecessor = hello(A, CLUSTER, Some(NodeId(9)));
        for (key, is_member, expected) in [
            (KEY, false, "a new node has the address of a member"),
            (KEY, true, "it is another node"),
            (2, true, "no node key in common"),
        ] {
            give_keys(&leader, &[key]).await;
            repaired.peers.set_member(is_member);

            let access = &leader.peers.access;
            let opened =
                open(&repaired.address, &for_predecessor, Intent::Deliver, access, TIMEOUT);
            let refusal = opened.await.unwrap().talk.receive().await.err().unwrap().to_string();
            assert!(refusal.contains(expected), "{refusal}");
        }
    });
}

/// Otherwise a port scanner could stop a node.
#[test]
fn garbage_closes_only_its_own_connection() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        a.send(B, Message::Outdated);
        b.next_message().await;
        let garbage: [&[u8]; 4] = [
            b"GET / HTTP/1.1\r\n\r\n",
            b"\0",
            b"*1\r\n$4\r\nPING\r\n",
            b"RAFTPEER\x01\0\xff\xff....",
        ];
        for bytes in garbage {
            let mut stream = TcpStream::connect(&b.address).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            assert!(is_closed(&mut stream).await, "{bytes:?}");
        }
        // The same holds for garbage after a valid hello.
        let greeting = hello(NodeId(9), CLUSTER, Some(B));
        let (mut stream, _) = dial(&b.address, &greeting, TIMEOUT).await.unwrap();
        stream.write_all(&[0xff; 100]).await.unwrap();
        assert!(is_closed(&mut stream).await);
        a.send(B, Message::TimeoutNow);
        assert_eq!(b.next_message().await, (A, Message::TimeoutNow));
        assert!(a.take_inputs().is_empty(), "the valid connection stayed open");
    });
}

/// A frame doesn't name its sender and its addressee, but its checksum depends on them.
#[test]
fn a_frame_for_another_connection_is_refused() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        let greeting = hello(A, CLUSTER, Some(B));
        let (mut stream, _) = dial(&b.address, &greeting, TIMEOUT).await.unwrap();
        let mut bytes = Vec::new();
        let stray = Endpoints::new(CLUSTER, NodeId(3), B);
        encode_frame(&stray, &raft_message(NodeId(3), B, Message::TimeoutNow), &mut bytes);
        stream.write_all(&bytes).await.unwrap();
        assert!(is_closed(&mut stream).await);
        assert!(b.take_inputs().is_empty());
    });
}

/// Two separate clusters must not mix when a node of one is given an address of the other.
#[test]
fn a_node_of_another_cluster_is_refused() {
    run(async {
        let (a, b) = (Node::start(A, ClusterId(5)).await, Node::start(B, CLUSTER).await);
        let greeting = hello(A, ClusterId(5), Some(B));
        let error = dial(&b.address, &greeting, TIMEOUT).await.unwrap_err();
        assert!(error.contains("another cluster"), "{error}");
        a.set_peers(&[&b]);
        a.send(B, Message::TimeoutNow);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        assert!(b.take_inputs().is_empty());
    });
}

#[test]
fn a_hello_for_another_node_is_refused() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        for (from, to) in [(A, NodeId(3)), (B, B)] {
            let error =
                dial(&b.address, &hello(from, CLUSTER, Some(to)), TIMEOUT).await.unwrap_err();
            assert!(error.contains("has a new disk; its incarnation is n2"), "{error}");
        }
    });
}

#[test]
fn a_hello_of_another_version_is_refused() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        for version in [1, 9] {
            let mut other = hello(A, CLUSTER, Some(B)).encode();
            other[8] = version;
            let mut stream = TcpStream::connect(&b.address).await.unwrap();
            stream.write_all(&other).await.unwrap();

            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).await.unwrap();
            assert_eq!(answer, Welcome::Refused(Refusal::UnknownVersion).encode());
            assert_eq!(answer[8], 1, "a node of version 1 can read the refusal");
        }
        b.collect_inputs();
        assert!(b.versions.borrow().is_empty());
    });
}

#[test]
fn no_connection_leads_to_or_from_a_node_that_does_not_read_the_floor() {
    run(async {
        const REASON: &str = "runs 0.6.0, which can't read format 7: start it with 0.9 or later";
        let old = Peer { program: reader_of(Format::V6), ..peer(B, Some(CLUSTER)) };
        let a = Node::start(A, CLUSTER).await;

        for to in [Some(A), None] {
            let greeting = Hello { sender: old.clone(), ..hello(B, CLUSTER, to) };
            let refusal = dial(&a.address, &greeting, TIMEOUT).await.unwrap_err();
            assert_eq!(refusal, format!("{}: node2 {REASON}", a.address));
        }

        let (_accepting, address) = start_unreading_peer(old.clone()).await;
        let probe = Probe { id: 1, address: address.to_string(), invites: None };
        a.peers.dispatch(None, Vec::new(), vec![probe]);
        let Input::Probed { found: Err(reason), .. } = a.next_input().await else { panic!() };
        assert_eq!(reason, format!("the node at {address} {REASON}"));

        let (accepting, address) = start_unreading_peer(old).await;
        a.peers.dispatch(Some(vec![(B, address.to_string())]), Vec::new(), Vec::new());
        a.send(B, Message::TimeoutNow);
        let mut stream = accepting.await.unwrap();
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "no message was sent");
        assert!(a.versions.borrow().is_empty());
    });
}

/// Otherwise any caller could make a waiting node a member of its own cluster.
#[test]
fn a_link_without_a_proof_is_refused_also_by_a_node_without_a_cluster() {
    run(async {
        let without_key = Access::default();
        for cluster in [Some(CLUSTER), None] {
            let b = Node::start_at(B, "127.0.0.1:0", cluster, None, PeerLimits::default()).await;
            let link = hello(A, CLUSTER, Some(B));
            let dialled = dial::dial(&b.address, &link, &without_key, TIMEOUT).await;
            let refusal = dialled.err().unwrap().to_string();
            assert!(refusal.contains("no node key in common"), "{refusal}");

            // The node has refused the link itself, and hasn't left that to the caller.
            let opened = open(&b.address, &link, Intent::Link, &without_key, TIMEOUT).await;
            assert!(opened.is_err());
            assert_eq!(b.peers.access.cluster(), cluster);
            assert!(b.take_inputs().is_empty());

            let probe = hello(A, CLUSTER, None);
            let probed = dial::dial(&b.address, &probe, &without_key, TIMEOUT).await;
            assert_eq!(probed.is_ok(), cluster.is_none(), "only a waiting node answers a probe");
        }
    });
}

#[test]
fn a_connection_without_a_hello_is_closed() {
    run(async {
        let hello_timeout = Duration::from_millis(100);
        let limits = PeerLimits { hello_timeout, ..PeerLimits::default() };
        let b = Node::start_with(B, limits).await;
        let mut first = TcpStream::connect(&b.address).await.unwrap();
        let mut second = TcpStream::connect(&b.address).await.unwrap();
        second.write_all(b"RAFTP").await.unwrap();
        assert!(is_closed(&mut first).await);
        assert!(is_closed(&mut second).await);
        dial(&b.address, &hello(A, CLUSTER, Some(B)), TIMEOUT).await.unwrap();
    });
}

/// Otherwise a member that has lost its connection for a moment couldn't connect again.
#[test]
fn silent_connections_do_not_keep_a_member_out() {
    run(async {
        let hello_timeout = Duration::from_secs(3600);
        let limits = PeerLimits {
            hello_timeout,
            unidentified_connections: 2,
            incoming_connections: 2,
            ..PeerLimits::default()
        };
        let b = Node::start_with(B, limits).await;
        let mut silent = Vec::new();
        for _ in 0..2 {
            silent.push(TcpStream::connect(&b.address).await.unwrap());
        }
        let (mut member, _) = dial(&b.address, &hello(A, CLUSTER, Some(B)), TIMEOUT).await.unwrap();
        assert!(is_closed(&mut silent[0]).await, "the oldest silent connection is closed");
        for _ in 0..4 {
            silent.push(TcpStream::connect(&b.address).await.unwrap());
        }
        for stranger in &mut silent[1..4] {
            assert!(is_closed(stranger).await);
        }
        let mut bytes = Vec::new();
        encode_frame(
            &Endpoints::new(CLUSTER, A, B),
            &raft_message(A, B, Message::TimeoutNow),
            &mut bytes,
        );
        member.write_all(&bytes).await.unwrap();
        assert_eq!(
            b.next_message().await,
            (A, Message::TimeoutNow),
            "the member is still connected"
        );

        // Connections with a hello have a limit of their own. A closed one frees its place as soon
        // as the node has noticed its end.
        let closed = dial(&b.address, &hello(NodeId(3), CLUSTER, Some(B)), TIMEOUT).await.unwrap();
        b.wait_for_version(NodeId(3), Some(&Program::current())).await;
        drop(closed);
        b.wait_for_version(NodeId(3), None).await;
        let _held = dial(&b.address, &hello(NodeId(3), CLUSTER, Some(B)), TIMEOUT).await.unwrap();
        let fourth = dial(&b.address, &hello(NodeId(4), CLUSTER, Some(B)), TIMEOUT).await;
        assert!(fourth.unwrap_err().contains("as many connections"));
    });
}

/// Otherwise each of 128 connections could hold almost a whole frame of 64 MiB.
#[test]
fn incomplete_frames_have_a_common_limit() {
    run(async {
        let limits = PeerLimits { partial_frames_total_bytes: 3 << 20, ..PeerLimits::default() };
        let b = Node::start_with(B, limits).await;
        let half = |from: NodeId| {
            let mut bytes = Vec::new();
            encode_frame(
                &Endpoints::new(CLUSTER, from, B),
                &raft_message(from, B, append(0, 4 << 20)),
                &mut bytes,
            );
            let rest = bytes.split_off(2 << 20);
            (bytes, rest)
        };
        let holds = async |least: usize| {
            while b.peers.partial_frame_bytes.get() < least {
                tokio::task::yield_now().await;
            }
        };
        let (mut first, _) = dial(&b.address, &hello(A, CLUSTER, Some(B)), TIMEOUT).await.unwrap();
        write(&mut first, &half(A).0).await.unwrap();
        holds(2 << 20).await;
        let other = NodeId(3);
        let (mut second, _) =
            dial(&b.address, &hello(other, CLUSTER, Some(B)), TIMEOUT).await.unwrap();
        let _ = write(&mut second, &half(other).0).await;
        assert!(is_closed(&mut second).await, "both together exceed the limit");
        first.write_all(&half(A).1[..64]).await.unwrap();
        assert!(b.take_inputs().is_empty());
        drop(first);
        while b.peers.partial_frame_bytes.get() > 0 {
            tokio::task::yield_now().await;
        }
        // The closed connections have freed their share.
        let (mut third, _) =
            dial(&b.address, &hello(other, CLUSTER, Some(B)), TIMEOUT).await.unwrap();
        write(&mut third, &half(other).0).await.unwrap();
        holds(2 << 20).await;
    });
}

#[test]
fn a_probe_finds_the_node_at_an_address() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        let ask = |id, address: &str| {
            let probe = Probe { id, address: address.to_owned(), invites: None };
            a.peers.dispatch(None, Vec::new(), vec![probe]);
        };
        ask(1, &b.address);
        let Input::Probed { id: 1, found: Ok(found) } = a.next_input().await else { panic!() };
        let client_address = "127.0.0.1:3001".to_owned();
        assert_eq!(found, Peer { client_address, ..peer(B, Some(CLUSTER)) });
        // This socket reserves the port, and never listens.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let unused = socket.local_addr().unwrap().to_string();
        ask(2, &unused);
        let Input::Probed { id: 2, found: Err(why) } = a.next_input().await else { panic!() };
        assert_eq!(why, format!("cannot reach {unused}: connection refused"));
        assert!(b.take_inputs().is_empty());
    });
}

/// A new member learns the members' addresses from the log, but has to reply before it has received
/// these entries. It uses the address in the leader's hello.
#[test]
fn a_new_member_joins_the_cluster_and_can_reply() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(directory.path()).unwrap();
        let name = "node2".to_owned();
        let identity = Identity {
            node: B,
            cluster: None,
            founder: false,
            has_journal: false,
            name,
            format: Format::V1,
        };
        identity.save(&disk).unwrap();
        let unjoined = Unjoined { disk: disk.clone(), identity, segment_bytes: 1 << 20 };
        let limits = PeerLimits::default();
        let b = Node::start_at(B, "127.0.0.1:0", None, Some(unjoined), limits).await;
        let a = Node::start(A, CLUSTER).await;

        // A probe doesn't decide which cluster the node belongs to.
        let probe = Probe { id: 1, address: b.address.clone(), invites: None };
        a.peers.dispatch(None, Vec::new(), vec![probe]);
        let Input::Probed { found: Ok(found), .. } = a.next_input().await else { panic!() };
        assert_eq!(found.cluster, None);
        assert_eq!(Identity::load(&disk).unwrap().unwrap().cluster, None);

        give_keys(&b, &[KEY]).await;
        a.set_peers(&[&b]);
        a.send(B, Message::Outdated);
        assert!(
            matches!(b.next_input().await, Input::JoinedCluster(CLUSTER)),
            "the node joins before it accepts a message"
        );
        assert_eq!(b.next_message().await, (A, Message::Outdated));
        let identity = Identity::load(&disk).unwrap().unwrap();
        assert_eq!(
            (identity.cluster, identity.founder, identity.has_journal),
            (Some(CLUSTER), false, true)
        );
        b.send(A, Message::TimeoutNow);
        assert_eq!(a.next_message().await, (B, Message::TimeoutNow));

        let error = dial(&b.address, &hello(NodeId(3), ClusterId(5), Some(B)), TIMEOUT).await;
        assert!(
            error.unwrap_err().contains("another cluster"),
            "the node can't join another cluster"
        );
    });
}

/// Starts a node that accepts a connection and then doesn't read.
async fn start_unreading_node(id: NodeId) -> (JoinHandle<Stream>, SocketAddr) {
    start_unreading_peer(peer(id, Some(CLUSTER))).await
}

/// Like [`start_unreading_node`], for a node that describes itself as `own`.
async fn start_unreading_peer(own: Peer) -> (JoinHandle<Stream>, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = spawn_local(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut talk = Conversation::new(Stream::Left(stream), TIMEOUT);
        let hello = talk.read(Hello::decode).await.unwrap();
        let received_challenge = None;
        let binding = talk.exchange_keys(&hello, received_challenge).await.unwrap();
        assert!(matches!(talk.receive().await.unwrap(), Step::Open(Intent::Link, _)));

        let proofs = binding.prove(Side::Acceptor, &ring(CLUSTER, &[KEY]));
        talk.send(Step::Proofs(proofs)).await.unwrap();
        if own.program.reads >= Format::FLOOR {
            talk = talk.seal().await.unwrap();
        }
        talk.send(Step::Welcome(Welcome::Accepted(own).encode().into())).await.unwrap();
        talk.stream
    });
    (accepting, address)
}

fn count_lost_links(node: &Node) -> usize {
    let received = node.take_inputs();
    assert!(received.iter().all(|input| matches!(input, Input::LinkLost(B))), "{received:?}");
    received.len()
}

#[test]
fn a_full_queue_drops_messages_and_reports_it_once() {
    run(async {
        let limits = PeerLimits {
            entries_queue_bytes: 4 << 20,
            stall_timeout: TIMEOUT,
            ..PeerLimits::default()
        };
        let a = Node::start_with(A, limits).await;
        let (accepting, address) = start_unreading_node(B).await;
        a.peers.dispatch(Some(vec![(B, address.to_string())]), Vec::new(), Vec::new());
        a.send(B, append(0, 1));
        let mut stream = accepting.await.unwrap();
        let mut last = 0;
        while a.inbox.open().drain(..).len() == 0 {
            last += 1;
            assert!(last < 1000, "the queue never filled up");
            a.send(B, append(last, 1 << 20));
            tokio::task::yield_now().await;
        }
        // The last message was dropped. These are dropped as well, and the router isn't told
        // again.
        for more in 0..100 {
            a.send(B, append(last + more, 1 << 20));
        }
        assert_eq!(count_lost_links(&a), 0);

        let (mut input, mut arrived) = (BytesMut::new(), 0);
        let endpoints = Endpoints::new(CLUSTER, A, B);
        while arrived < last {
            while let Some(message) = decode_frame(&endpoints, 2 << 20, &mut input).unwrap() {
                // Each new connection proves the node key once more.
                if matches!(message, PeerMessage::KeyProofs(_)) {
                    continue;
                }
                let size = if arrived == 0 { 1 } else { 1 << 20 };
                assert_eq!(
                    message,
                    raft_message(A, B, append(arrived, size)),
                    "messages arrive complete and in order"
                );
                arrived += 1;
            }
            if arrived < last {
                assert_ne!(stream.read_buf(&mut input).await.unwrap(), 0);
            }
        }
        // The queue is empty now, so the router learns that further messages were dropped.
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        a.send(
            B,
            Message::Append(Append { prev: EntryId::ZERO, entries: vec![], commit: Index(0) }),
        );
        assert_ne!(stream.read_buf(&mut input).await.unwrap(), 0, "the link can be used again");
        assert_eq!(count_lost_links(&a), 0);
    });
}

/// Otherwise large values that were read through a follower would take the place of the replies
/// behind them, and those clients would never get an answer.
#[test]
fn a_reply_that_does_not_fit_is_replaced_by_an_error() {
    run(async {
        let limits = PeerLimits { replies_queue_bytes: 140 << 20, ..PeerLimits::default() };
        let (a, b) = (Node::start_with(A, limits).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        let answer = |id: u64| {
            // The second is the largest reply that there can be.
            let largest_bytes = max_answer_bytes(Format::NEWEST) - size_of::<Answer>();
            let size_bytes = if id == 2 { largest_bytes } else { 8 << 20 };
            let item = Item { value: vec![0; size_bytes].into(), version: id };
            let reply = Reply::Answers(vec![Answer::Item(Some(item))]);
            (
                B,
                PeerMessage::ForwardReply {
                    id,
                    answer: LeaderReply { reply, applied: EntryId::ZERO },
                },
            )
        };
        a.peers.dispatch(None, (1..=3).map(answer).collect(), Vec::new());
        for expected in 1..=3 {
            let received = b.next_input().await;
            let Input::Peer { message: PeerMessage::ForwardReply { id, answer }, .. } = received
            else {
                panic!("{received:?}")
            };
            assert_eq!(id, expected);
            let is_whole = matches!(answer.reply, Reply::Answers(_));
            assert_eq!(is_whole, id < 3, "{id}");
        }
        assert!(a.take_inputs().is_empty(), "no message was lost");
    });
}

#[test]
fn a_node_that_reads_nothing_is_disconnected() {
    run(async {
        let stall_timeout = Duration::from_millis(200);
        let a = Node::start_with(A, PeerLimits { stall_timeout, ..PeerLimits::default() }).await;
        let (accepting, address) = start_unreading_node(B).await;
        a.peers.dispatch(Some(vec![(B, address.to_string())]), Vec::new(), Vec::new());
        a.send(B, append(0, 30 << 20));
        let _stream = accepting.await.unwrap();
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
    });
}

/// The queue may contain the reply to a forwarded request.
#[test]
fn queued_messages_are_sent_before_a_node_stops() {
    run(async {
        let a = Node::start(A, CLUSTER).await;
        let (accepting, address) = start_unreading_node(B).await;
        a.peers.dispatch(Some(vec![(B, address.to_string())]), Vec::new(), Vec::new());
        // These are more bytes than the system buffers for a node that doesn't read.
        a.send(B, append(0, 40 << 20));
        let mut stream = accepting.await.unwrap();
        assert_ne!(stream.read(&mut [0; 1]).await.unwrap(), 0);
        let mut read = 0;
        {
            let mut closing = std::pin::pin!(a.peers.close(TIMEOUT));
            let mut input = vec![0; 1 << 20];
            loop {
                tokio::select! {
                    biased;
                    () = &mut closing => break,
                    count = stream.read(&mut input) => read += count.unwrap(),
                }
            }
        }
        assert!(read > 10 << 20, "the link closed after only {read} bytes");

        // A node that doesn't read delays the end only for the given time.
        let a = Node::start(A, CLUSTER).await;
        let (accepting, address) = start_unreading_node(B).await;
        a.peers.dispatch(Some(vec![(B, address.to_string())]), Vec::new(), Vec::new());
        a.send(B, append(0, 40 << 20));
        let _stream = accepting.await.unwrap();
        a.peers.close(Duration::from_millis(10)).await;
    });
}

#[test]
fn a_reply_by_way_of_a_relay_is_replaced_too() {
    run(async {
        let limits = PeerLimits { replies_queue_bytes: 1, ..PeerLimits::default() };
        let (a, b) = (Node::start_with(A, limits).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        let passed_on = |reply| {
            let answer = LeaderReply { reply, applied: EntryId::ZERO };
            PeerMessage::PassedOn(A, Box::new(PeerMessage::ForwardReply { id: 1, answer }))
        };
        a.peers.dispatch(None, vec![(B, passed_on(Reply::Done)); 2], Vec::new());
        let error = Reply::Error(ErrorKind::Unknown, TOO_LARGE_TO_SEND.to_owned());
        for expected in [Reply::Done, error].map(passed_on) {
            let received = b.next_input().await;
            assert!(matches!(received, Input::Peer { message, .. } if message == expected));
        }
    });
}

/// The voters' promises to a leader could expire during a pause, and the leader would be deposed.
#[test]
fn a_link_that_has_lasted_connects_again_without_a_pause() {
    run(async {
        let (backoff_min, dial_timeout) = (Duration::from_secs(3600), Duration::from_secs(1));
        let limits = PeerLimits {
            backoff_min,
            backoff_max: Duration::ZERO,
            dial_timeout,
            ..PeerLimits::default()
        };
        let (a, b) = (Node::start_with(A, limits).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        a.send(B, Message::Outdated);
        b.next_message().await;
        sleep(dial_timeout).await;
        b.peers.close(Duration::ZERO).await;
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        a.send(B, Message::TimeoutNow);
        assert_eq!(b.next_message().await, (A, Message::TimeoutNow));
    });
}

#[test]
fn a_restarted_node_is_reconnected() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        a.send(B, Message::Outdated);
        b.next_message().await;
        let address = b.address.clone();
        b.stop().await;
        assert!(
            matches!(a.next_input().await, Input::LinkLost(B)),
            "the closed connection is noticed without sending anything"
        );
        a.send(B, Message::Outdated);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)), "no node is at the address");
        sleep(Duration::from_millis(300)).await;
        assert!(a.take_inputs().is_empty(), "the link doesn't connect without a message");

        let limits = PeerLimits::default();
        let b = Node::start_at(B, &address, Some(CLUSTER), None, limits).await;
        a.send(B, Message::TimeoutNow);
        assert_eq!(b.next_message().await, (A, Message::TimeoutNow));
    });
}

/// Otherwise two nodes that come back could elect a leader before this one has told them what it
/// knows.
#[test]
fn a_link_ends_its_pause_when_the_other_node_connects() {
    run(async {
        let hour = Duration::from_secs(3600);
        let limits = PeerLimits {
            backoff_min: Duration::from_millis(1),
            backoff_max: hour,
            ..PeerLimits::default()
        };
        let (a, b) = (Node::start_with(A, limits).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        let address = b.address.clone();
        b.stop().await;
        // Each failure doubles the pause, until it is far longer than this test waits.
        for _ in 0..20 {
            a.send(B, Message::Outdated);
            assert!(matches!(a.next_input().await, Input::LinkLost(B)));
            a.peers.retry_links_to(B);
        }
        a.send(B, Message::Outdated);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        let b = Node::start_at(B, &address, Some(CLUSTER), None, PeerLimits::default()).await;
        a.send(B, Message::TimeoutNow);
        b.set_peers(&[&a]);
        b.send(A, Message::Outdated);
        assert_eq!(b.next_message().await, (A, Message::TimeoutNow));
    });
}

#[test]
fn a_link_follows_a_changed_address() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        a.send(B, Message::Outdated);
        b.next_message().await;
        let moved = Node::start(B, CLUSTER).await;
        a.set_peers(&[&moved]);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        a.send(B, Message::TimeoutNow);
        assert_eq!(moved.next_message().await, (A, Message::TimeoutNow));
        assert!(b.take_inputs().is_empty());

        // A node that is removed in the same turn still receives its last message.
        let last = (B, raft_message(A, B, Message::Outdated));
        a.peers.dispatch(Some(Vec::new()), vec![last], Vec::new());
        assert_eq!(moved.next_message().await, (A, Message::Outdated));
        a.send(B, Message::TimeoutNow);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)), "the address was forgotten");
    });
}

#[test]
fn a_new_connection_replaces_an_older_one() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        let greeting = hello(A, CLUSTER, Some(B));
        let (mut old, _) = dial(&b.address, &greeting, TIMEOUT).await.unwrap();
        let (mut new, _) = dial(&b.address, &greeting, TIMEOUT).await.unwrap();
        assert!(is_closed(&mut old).await);
        let mut bytes = Vec::new();
        encode_frame(
            &Endpoints::new(CLUSTER, A, B),
            &raft_message(A, B, Message::TimeoutNow),
            &mut bytes,
        );
        for byte in bytes {
            new.write_all(&[byte]).await.unwrap();
            tokio::task::yield_now().await;
        }
        assert_eq!(b.next_message().await, (A, Message::TimeoutNow));
    });
}

/// All nodes of a cluster may have moved, and then no address in the log is right.
#[test]
fn a_link_uses_the_address_that_a_probe_has_found() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        a.set_peers(&[&b]);
        let look = async |address: &str| {
            a.peers.dispatch(
                None,
                Vec::new(),
                vec![Probe { id: 1, address: address.to_owned(), invites: None }],
            );
            let Input::Probed { found, .. } = a.next_input().await else { panic!() };
            found
        };
        // A node of another cluster isn't the member, even if it has the same identity.
        let foreign = Node::start(B, ClusterId(5)).await;
        look(&foreign.address).await.unwrap_err();
        a.send(B, Message::Outdated);
        assert_eq!(b.next_message().await, (A, Message::Outdated));

        let moved = Node::start(B, CLUSTER).await;
        look(&moved.address).await.unwrap();
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        a.send(B, Message::TimeoutNow);
        assert_eq!(moved.next_message().await, (A, Message::TimeoutNow));

        // The member has returned to its address in the log, before any other node noticed.
        moved.stop().await;
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        a.send(B, Message::Outdated);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)), "no node is at the address");
        a.send(B, Message::TimeoutNow);
        assert_eq!(b.next_message().await, (A, Message::TimeoutNow));

        // An address that the log learns later is newer than the one that the probe has found.
        let found = Node::start(B, CLUSTER).await;
        look(&found.address).await.unwrap();
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        a.send(B, Message::Outdated);
        assert_eq!(found.next_message().await, (A, Message::Outdated));
        let written = Node::start(B, CLUSTER).await;
        a.set_peers(&[&written]);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        a.send(B, Message::TimeoutNow);
        assert_eq!(written.next_message().await, (A, Message::TimeoutNow));
    });
}

#[test]
fn the_version_of_a_node_is_known_while_it_is_connected() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        for program in [Program::current(), reader_of(Format::FLOOR)] {
            let mut hello = hello(A, CLUSTER, Some(B));
            hello.sender.program = program.clone();
            let (stream, found) = dial(&b.address, &hello, TIMEOUT).await.unwrap();
            assert_eq!(found.program, Program::current());
            b.wait_for_version(A, Some(&program)).await;
            drop(stream);
            b.wait_for_version(A, None).await;
        }
    });
}

/// Otherwise the version that a closed connection has reported could count for one that is still
/// open.
#[test]
fn connections_of_a_node_that_have_named_another_version_are_closed() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        let mut hello = hello(A, CLUSTER, Some(B));
        let (mut first, _) = dial(&b.address, &hello, TIMEOUT).await.unwrap();
        (hello.class, hello.sender.program) = (LinkClass::Entries, reader_of(Format::FLOOR));
        let _second = dial(&b.address, &hello, TIMEOUT).await.unwrap();
        assert!(is_closed(&mut first).await);
    });
}

#[test]
fn a_new_process_instance_closes_all_connections_of_the_earlier_one() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        let mut greeting = hello(A, CLUSTER, Some(B));
        greeting.sender.run = Run(1);
        let (mut old, _) = dial(&b.address, &greeting, TIMEOUT).await.unwrap();
        (greeting.sender.run, greeting.class) = (Run(2), LinkClass::Entries);
        let _new = dial(&b.address, &greeting, TIMEOUT).await.unwrap();
        assert!(is_closed(&mut old).await);
    });
}

/// A proxy may keep a connection open after the process behind it has died.
#[test]
fn a_new_process_instance_closes_a_link_to_an_earlier_one_that_has_no_connection_of_its_own() {
    run(async {
        let a = Node::start(A, CLUSTER).await;
        let (accepting, address) = start_unreading_node(B).await;
        a.peers.dispatch(Some(vec![(B, address.to_string())]), Vec::new(), Vec::new());
        a.send(B, Message::TimeoutNow);
        let mut old = accepting.await.unwrap();
        // The message shows that the link has finished connecting.
        old.read_u8().await.unwrap();
        let mut greeting = hello(B, CLUSTER, Some(A));
        greeting.sender.run = Run(2);
        // Another address would also close the link.
        greeting.peer_address = address.to_string();
        let _new = dial(&a.address, &greeting, TIMEOUT).await.unwrap();
        assert!(is_closed(&mut old).await);
    });
}

#[test]
fn no_connection_leads_to_or_from_a_process_instance_that_is_refused() {
    run(async {
        let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
        a.verdict.set(RunVerdict::Refused);
        let refusal = dial(&a.address, &hello(B, CLUSTER, Some(A)), TIMEOUT).await.unwrap_err();
        assert!(refusal.contains("the same identity"), "{refusal}");
        a.set_peers(&[&b]);
        a.send(B, Message::TimeoutNow);
        assert!(matches!(a.next_input().await, Input::LinkLost(B)));
        assert!(b.take_inputs().is_empty());
    });
}
