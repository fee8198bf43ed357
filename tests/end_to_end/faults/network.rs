//! A network between the nodes that can be cut, in one direction or in both.
//!
//! A proxy runs in front of each node, and the node announces the proxy's address to the others.
//! The proxy learns from the hello of a connection which node has opened it. So it knows the sender
//! and the receiver of each byte, and follows a common table of cuts. Clients connect to the nodes
//! directly.
//!
//! When a cut ends, the data that was in flight arrives late, as with TCP. This is harder for the
//! nodes than if it were lost.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::BytesMut;
use raftcache::replica::peer::{Hello, LinkClass};
use raftcache::tls::FIRST_BYTE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;

use crate::support::processes::{Cluster, Node};

/// The way in which one direction of a link is cut.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Cut {
    /// No data arrives, but the connections stay open.
    Stall,
    /// Connections are closed, and new ones as soon as they have sent their hello.
    Close,
    /// A snapshot stops after this number of bytes. Everything else arrives.
    SnapshotsAt(usize),
    /// No entries arrive, but everything else does.
    Entries,
    /// The hello of each new connection arrives this late.
    LateHello(Duration),
}

/// The names of the sender and the receiver.
type Direction = (String, String);

#[derive(Debug, Clone, Default)]
struct Cuts {
    by_direction: BTreeMap<Direction, Cut>,
    /// How often the connections that each node has opened were reset.
    resets: BTreeMap<String, u32>,
}

impl Cuts {
    fn are_closed(&self, direction: &Direction) -> bool {
        self.by_direction.get(direction) == Some(&Cut::Close)
    }

    fn let_through(&self, direction: &Direction, class: LinkClass, carried: usize) -> bool {
        match self.by_direction.get(direction) {
            None | Some(Cut::LateHello(_)) => true,
            Some(Cut::Stall | Cut::Close) => false,
            Some(Cut::Entries) => class != LinkClass::Entries,
            Some(Cut::SnapshotsAt(limit)) => class != LinkClass::Snapshot || carried < *limit,
        }
    }
}

/// The bytes that have passed since [`Network::record`]; `None` before it.
type Recording = Arc<Mutex<Option<Vec<u8>>>>;

/// The proxies of all nodes. They stop when this is dropped.
pub struct Network {
    cuts: Option<watch::Sender<Cuts>>,
    names: Vec<String>,
    proxies: Vec<JoinHandle<()>>,
    recording: Recording,
}

impl Network {
    /// Starts this many voters, each behind a proxy.
    pub fn around(count: usize, flags: &[&str]) -> (Cluster, Self) {
        let (mut cluster, mut network) = (Cluster::empty(flags), Self::empty());
        for number in 0..count {
            let node = if number == 0 { cluster.add() } else { cluster.add_joining() };
            network.put_before(&mut cluster.nodes[node]);
            cluster.nodes[node].start_afresh();
            cluster.wait_serving(node);
            cluster.wait_voter(node);
        }
        (cluster, network)
    }

    /// Starts a proxy only for the last node, which must not be running yet.
    pub fn before_last(cluster: &mut Cluster) -> Self {
        let (last, others) = cluster.nodes.split_last_mut().expect("a node");
        let mut network = Self::empty();
        network.names.extend(others.iter().map(|node| node.name.clone()));
        network.put_before(last);
        network
    }

    /// A network that has no proxy yet.
    pub fn empty() -> Self {
        let cuts = Some(watch::Sender::new(Cuts::default()));
        Self { cuts, names: Vec::new(), proxies: Vec::new(), recording: Recording::default() }
    }

    /// Starts a proxy for a node. The node must not be running yet.
    pub fn put_before(&mut self, node: &mut Node) {
        let address = node.peer_address.replace(":4", ":6");
        let listener = TcpListener::bind(&address).expect("an address of our own");
        listener.set_nonblocking(true).expect("a socket");
        node.flags.extend(["--peer-advertise".to_owned(), address]);
        let (name, target) = (node.name.clone(), node.peer_address.clone());
        let cuts = self.table().subscribe();
        self.names.push(name.clone());
        let recording = Arc::clone(&self.recording);
        self.proxies.push(thread::spawn(move || serve(listener, name, target, cuts, recording)));
    }

    /// Returns all bytes that pass during `action`, in any direction.
    pub fn record(&self, action: impl FnOnce()) -> Vec<u8> {
        *self.recording.lock().unwrap() = Some(Vec::new());
        action();
        self.recording.lock().unwrap().take().unwrap()
    }

    fn table(&self) -> &watch::Sender<Cuts> {
        self.cuts.as_ref().expect("the table exists until the network is dropped")
    }

    /// Cuts one direction between two nodes.
    pub fn cut(&self, from: usize, to: usize, cut: Cut) {
        let direction = (self.names[from].clone(), self.names[to].clone());
        self.table().send_modify(|cuts| _ = cuts.by_direction.insert(direction, cut));
    }

    /// Cuts everything that this node sends.
    pub fn cut_outgoing(&self, node: usize, cut: Cut) {
        self.others(node).for_each(|other| self.cut(node, other, cut));
    }

    /// Closes the connections that this node has opened. New ones work.
    pub fn reset_outgoing(&self, node: usize) {
        let name = self.names[node].clone();
        self.table().send_modify(|cuts| *cuts.resets.entry(name).or_default() += 1);
    }

    /// Cuts everything that is sent to this node.
    pub fn cut_incoming(&self, node: usize, cut: Cut) {
        self.others(node).for_each(|other| self.cut(other, node, cut));
    }

    /// Cuts both directions.
    pub fn isolate(&self, node: usize, cut: Cut) {
        self.cut_outgoing(node, cut);
        self.cut_incoming(node, cut);
    }

    fn others(&self, node: usize) -> impl Iterator<Item = usize> {
        (0..self.names.len()).filter(move |&other| other != node)
    }

    /// Removes all cuts.
    pub fn heal(&self) {
        self.table().send_modify(|cuts| cuts.by_direction.clear());
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.cuts = None;
        for proxy in self.proxies.drain(..) {
            let ended = proxy.join();
            assert!(ended.is_ok() || thread::panicking(), "a proxy has panicked");
        }
    }
}

/// Accepts connections to a node until the network is dropped.
fn serve(
    listener: TcpListener,
    to: String,
    target: String,
    mut cuts: watch::Receiver<Cuts>,
    recording: Recording,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let listener = tokio::net::TcpListener::from_std(listener).expect("a socket");
        loop {
            tokio::select! {
                accepted = listener.accept() => {
                    let (dialler, _) = accepted.expect("a connection");
                    tokio::spawn(connect(dialler, to.clone(), target.clone(), cuts.clone(), Arc::clone(&recording)));
                }
                changed = cuts.changed() => if changed.is_err() { return },
            }
        }
    });
}

/// Carries one connection until it ends. Returns `None` if it was closed or never opened.
async fn connect(
    mut dialler: TcpStream,
    to: String,
    target: String,
    mut cuts: watch::Receiver<Cuts>,
    recording: Recording,
) -> Option<()> {
    let (from, class, opening) = hello(&mut dialler).await?;
    let there = (from, to);
    let back = (there.1.clone(), there.0.clone());
    let cut = cuts.borrow().by_direction.get(&there).copied();
    if let Some(Cut::LateHello(delay)) = cut {
        tokio::time::sleep(delay).await;
    }

    let resets = |cuts: &Cuts| cuts.resets.get(&there.0).copied();
    let resets_before = resets(&cuts.borrow());
    let has_ended = |cuts: &Cuts| {
        cuts.are_closed(&there) || cuts.are_closed(&back) || resets(cuts) != resets_before
    };

    let direction = |direction: &Direction| {
        let (direction, cuts) = (direction.clone(), cuts.clone());
        Way { direction, class, carried: 0, cuts, recording: Arc::clone(&recording) }
    };
    let both = carry_both(dialler, opening, target, direction(&there), direction(&back));
    tokio::select! {
        done = both => done,
        _ = cuts.wait_for(has_ended) => None,
    }
}

/// Carries both directions until one side closes.
async fn carry_both(
    dialler: TcpStream,
    opening: BytesMut,
    target: String,
    mut there: Way,
    mut back: Way,
) -> Option<()> {
    there.open().await?;
    let acceptor = TcpStream::connect(target).await.ok()?;
    dialler.set_nodelay(true).ok()?;
    acceptor.set_nodelay(true).ok()?;
    let (from_dialler, to_dialler) = dialler.into_split();
    let (from_acceptor, mut to_acceptor) = acceptor.into_split();
    to_acceptor.write_all(&opening).await.ok()?;
    tokio::select! {
        done = there.carry(from_dialler, to_acceptor) => done,
        done = back.carry(from_acceptor, to_dialler) => done,
    }
}

/// Reads the hello, and returns the sender's name, the class and the bytes. A connection that begins
/// with TLS hides its sender, so no cut applies to it.
async fn hello(dialler: &mut TcpStream) -> Option<(String, LinkClass, BytesMut)> {
    let mut opening = BytesMut::new();
    loop {
        if opening.starts_with(&[FIRST_BYTE]) {
            return Some((String::new(), LinkClass::Urgent, opening));
        }
        if let Some(hello) = Hello::decode(&mut opening.clone()).ok()? {
            return Some((hello.sender.name, hello.class, opening));
        }
        if dialler.read_buf(&mut opening).await.ok()? == 0 {
            return None;
        }
    }
}

/// One direction of a connection.
struct Way {
    direction: Direction,
    class: LinkClass,
    carried: usize,
    cuts: watch::Receiver<Cuts>,
    recording: Recording,
}

impl Way {
    /// Waits until this direction isn't cut. Returns `None` if the network was dropped.
    async fn open(&mut self) -> Option<()> {
        let (direction, class, carried) = (&self.direction, self.class, self.carried);
        let open = self.cuts.wait_for(|cuts| cuts.let_through(direction, class, carried));
        open.await.ok().map(drop)
    }

    /// Carries data. The end of a connection has to wait for the end of a cut, too.
    async fn carry(&mut self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> Option<()> {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let count = from.read(&mut buffer).await.unwrap_or(0);
            self.open().await?;
            if count == 0 {
                return None;
            }
            if let Some(recorded) = &mut *self.recording.lock().unwrap() {
                recorded.extend_from_slice(&buffer[..count]);
            }
            to.write_all(&buffer[..count]).await.ok()?;
            self.carried += count;
        }
    }
}
