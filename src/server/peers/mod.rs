//! The other nodes: their addresses, and the links to them.
//!
//! This folder owns the sockets between nodes. It leaves handshakes to [`auth`]. After that, the event
//! loop reads the [`sockets`] itself, and what arrives goes to its inbox.
//!
//! ```text
//!   messages of a turn --> urgent link  --connects to--> their listener
//!                     \--> entries link --connects to-->
//!                     \--> snapshot link --connects to->
//!   Input::Peer        <-- incoming     <--connect to us-- their links
//! ```
//!
//! Each node opens the connections on which it sends, and only receives on those that it accepts.
//! So two nodes have up to six connections, three classes of links in each direction.
//!
//! The log holds the address of every member. Two sources are newer than the log:
//!
//! - A node that is connected to this one has announced its address itself. A node that is about to
//!   join needs this, because it has to reply to the leader before any log entry tells it the
//!   leader's address.
//! - A probe may have found a member at another address. If all nodes have moved, they need this,
//!   because no leader can write the new addresses to the log before the nodes have found each
//!   other.

pub mod auth;
pub(crate) mod checks;
pub mod dial;
mod frame_queue;
pub(crate) mod hooks;
pub mod incoming;
pub(crate) mod names;
pub mod outgoing;
pub mod sockets;
pub(crate) mod tunnels;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::config::PeerLimits;
use super::disk::journal::Journal;
use super::queues::inbox::Inbox;
use crate::raft::{ClusterId, NodeId};
use crate::replica::group::{Input, Peer, PeerMessage, Probe, Run, RunEvent, RunVerdict};
use crate::replica::peer::{Endpoints, Hello, LinkClass, Refusal};
use crate::util::address;
use crate::util::format::Program;
use auth::access::Access;
use auth::handshake::Conversation;
use dial::{DialError, dial, dial_member};
use hooks::{Lifecycle, OnlyLinks};
use incoming::CloseRequest;
use outgoing::Link;
use sockets::Sockets;

/// The same warning is repeated only after this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Number of warnings whose time is remembered.
const MAX_WARNINGS: usize = 256;

/// Number of probes that may run at a time.
const MAX_PROBES: usize = 32;

/// Number of nodes whose announced address is kept.
const MAX_ANNOUNCED: usize = 64;

/// How long a handshake waits for the decision whether to admit a process instance. A dead leader
/// is given up before that.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two checks for that decision.
const VERDICT_INTERVAL: Duration = Duration::from_millis(20);

/// What a node has told about itself when it connected.
struct Announcement {
    name: String,
    address: String,
    program: Program,
    run: Run,
}

/// What this node knows about the others. Only the event loop's thread uses it.
pub struct Peers {
    /// Limits for the connections between nodes.
    pub limits: PeerLimits,
    /// Receives the messages of other nodes.
    pub inbox: Rc<Inbox>,
    /// Decides which nodes are let in.
    pub access: Rc<Access>,
    /// Handles what other nodes send about bootstrapping, invitations and rebuilds.
    pub(crate) lifecycle: Box<dyn Lifecycle>,
    /// Returns whether the group admits a process instance of a node.
    pub run_verdict: Box<dyn Fn(NodeId, Run) -> RunVerdict>,
    /// The sockets from which the event loop reads. They need its poll before a node connects.
    pub sockets: Sockets,
    tunnels: tunnels::Tunnels,
    /// Describes this node to the others.
    own: RefCell<Peer>,
    own_peer_address: String,
    journal: Rc<Journal>,
    /// Returns the name of a member, if the log knows it.
    member_name: Box<dyn Fn(NodeId) -> Option<String>>,
    peer_addresses: RefCell<BTreeMap<NodeId, String>>,
    /// Names and addresses that nodes have announced when they connected to this one.
    announced: RefCell<BTreeMap<NodeId, Announcement>>,
    /// Addresses where a probe has found members that have another address in the log.
    probed_addresses: RefCell<BTreeMap<NodeId, String>>,
    links: RefCell<BTreeMap<(NodeId, LinkClass), Rc<Link>>>,
    incoming: RefCell<BTreeMap<(NodeId, LinkClass), Rc<CloseRequest>>>,
    /// Bytes of frames that haven't arrived completely, on all connections.
    pub partial_frame_bytes: Cell<usize>,
    /// The cluster's election timeout, as far as this node knows it.
    pub(crate) election_timeout: Cell<Duration>,
    /// The leader whose process may have exited, as the last turn has named it.
    suspect: Cell<Option<NodeId>>,
    has_remote_peer: Cell<bool>,
    probe_permits: Semaphore,
    recent_warnings: RefCell<BTreeMap<String, Instant>>,
}

impl Peers {
    /// Starts without known nodes. `own` describes this node to the others, and `own_peer_address`
    /// is where they can reach it.
    pub fn new(
        own: Peer,
        own_peer_address: String,
        limits: PeerLimits,
        inbox: Rc<Inbox>,
        journal: Rc<Journal>,
        access: Rc<Access>,
        member_name: impl Fn(NodeId) -> Option<String> + 'static,
    ) -> Self {
        if let Some(cluster) = own.cluster {
            access.bind(cluster);
        }
        Self {
            limits,
            access,
            inbox,
            lifecycle: Box::new(OnlyLinks),
            run_verdict: Box::new(|_, _| RunVerdict::Admitted),
            sockets: Sockets::default(),
            tunnels: tunnels::Tunnels::default(),
            own: RefCell::new(own),
            own_peer_address,
            journal,
            member_name: Box::new(member_name),
            peer_addresses: RefCell::default(),
            announced: RefCell::default(),
            probed_addresses: RefCell::default(),
            links: RefCell::default(),
            incoming: RefCell::default(),
            partial_frame_bytes: Cell::new(0),
            election_timeout: Cell::default(),
            suspect: Cell::default(),
            has_remote_peer: Cell::new(false),
            probe_permits: Semaphore::new(MAX_PROBES),
            recent_warnings: RefCell::default(),
        }
    }

    /// Sends the messages of a turn and starts its probes. New addresses are known before the
    /// messages are sent, so that a new member can be reached. Removed ones are forgotten
    /// afterwards, so that a removed member still gets its last message.
    pub fn dispatch(
        self: &Rc<Self>,
        peer_addresses: Option<Vec<(NodeId, String)>>,
        messages: Vec<(NodeId, PeerMessage)>,
        probes: Vec<Probe>,
    ) {
        let new = peer_addresses.map(BTreeMap::from_iter);
        if let Some(new) = &new {
            let mut known = self.peer_addresses.borrow_mut();
            // An address that was probed before the log changed may be outdated.
            self.probed_addresses.borrow_mut().retain(|node, _| new.get(node) == known.get(node));
            known.extend(new.clone());
        }

        self.send(messages);

        if let Some(new) = new {
            self.peer_addresses.replace(new);
            self.update_links();
        }

        for probe in probes {
            tokio::task::spawn_local(Rc::clone(self).probe(probe));
        }
    }

    /// Sets the node that is dialled with hardly any pause, to find out whether its port refuses.
    pub fn set_suspect(self: &Rc<Self>, suspect: Option<NodeId>) {
        let is_new = self.suspect.replace(suspect) != suspect;
        if let Some(node) = suspect
            && is_new
            && let Some(link) = self.link_to(node, LinkClass::Urgent)
        {
            link.dial_suspect();
        }
    }

    /// Whether this link is the one that dials the suspect.
    fn is_link_to_suspect(&self, link: &Link) -> bool {
        link.class == LinkClass::Urgent && self.suspect.get() == Some(link.to)
    }

    fn send(self: &Rc<Self>, messages: Vec<(NodeId, PeerMessage)>) {
        let mut touched: Vec<Rc<Link>> = Vec::new();
        for (to, message) in messages {
            let class = LinkClass::of(&message);
            if let Some(link) = touched.iter().find(|link| link.to == to && link.class == class) {
                link.send(&message);
                continue;
            }

            let Some(link) = self.link_to(to, class) else {
                log::debug!(
                    "{}: the address of {} is unknown",
                    self.own.borrow().name,
                    self.describe(to)
                );
                self.inbox.submit(Input::LinkLost(to));
                continue;
            };
            link.send(&message);
            touched.push(link);
        }

        for link in &touched {
            link.flush_queue();
        }
    }

    fn link_to(self: &Rc<Self>, to: NodeId, class: LinkClass) -> Option<Rc<Link>> {
        let mut links = self.links.borrow_mut();
        if let Some(link) = links.get(&(to, class)) {
            return Some(Rc::clone(link));
        }

        self.address_of(to)?;
        let own = self.own.borrow();
        let endpoints = Endpoints::new(own.cluster?, own.node, to);
        let link = Rc::new(Link::new(to, class, endpoints, Rc::clone(self)));
        links.insert((to, class), Rc::clone(&link));
        tokio::task::spawn_local(Rc::clone(&link).run());
        Some(link)
    }

    /// Names a node in log lines: by the name that it has announced, or that the log gives it. Line
    /// breaks are escaped, because a forged name could otherwise add lines to the log.
    pub fn describe(&self, node: NodeId) -> String {
        let announced = self.announced.borrow().get(&node).map(|node| node.name.clone());
        match announced.or_else(|| (self.member_name)(node)) {
            Some(name) => name.escape_debug().to_string(),
            None => match self.address_of(node) {
                Some(address) => format!("the former member at {}", address.escape_debug()),
                None => format!("unknown node {node}"),
            },
        }
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        let announced = self.announced.borrow().get(&node).map(|node| node.address.clone());
        let found = || self.probed_addresses.borrow().get(&node).cloned();
        announced.or_else(found).or_else(|| self.peer_addresses.borrow().get(&node).cloned())
    }

    /// Closes the links to nodes that no source knows any more, and reconnects those whose address
    /// has changed.
    fn update_links(&self) {
        self.links.borrow_mut().retain(|&(to, _), link| match self.address_of(to) {
            Some(address) => {
                link.set_address(&address);
                true
            }
            None => {
                link.close();
                false
            }
        });
    }

    /// Moves the links away from addresses that a node with an old key may have named.
    pub fn forget_probed_addresses(&self) {
        self.probed_addresses.take();
        self.update_links();
    }

    /// Waits until the group has decided whether it admits this process instance of a node.
    pub async fn admit_run(&self, peer: &Peer) -> Result<(), Refusal> {
        let give_up_at = Instant::now() + VERDICT_TIMEOUT;
        loop {
            match (self.run_verdict)(peer.node, peer.run) {
                RunVerdict::Admitted => return Ok(()),
                RunVerdict::Refused => return Err(Refusal::OtherRun),
                RunVerdict::Pending if Instant::now() < give_up_at => {}
                RunVerdict::Pending => return Err(Refusal::NoVerdict),
            }
            self.inbox.submit(Input::Run(peer.node, RunEvent::Appeared(peer.run)));
            sleep(VERDICT_INTERVAL).await;
        }
    }

    /// Closes all connections with a process instance of a node.
    pub fn close_run(&self, node: NodeId, run: Run) {
        self.close_instances(node, |connected| connected == run);
    }

    fn close_instances(&self, node: NodeId, has_ended: impl Fn(Run) -> bool + Copy) {
        if self.announced.borrow().get(&node).is_some_and(|known| has_ended(known.run)) {
            for (&(sender, _), close_requested) in self.incoming.borrow().iter() {
                if sender == node {
                    close_requested.send();
                }
            }
        }

        for link in self.links.borrow().values().filter(|link| link.to == node) {
            link.leave_run(has_ended);
        }
    }

    /// The time for a step of a handshake. An operator raises the election timeout for a slow network.
    pub(crate) fn patience(&self, at_least: Duration) -> Duration {
        at_least.max(self.election_timeout.get())
    }

    /// Connects a link. Returns the connection, its address, and the peer's process instance.
    pub async fn dial(&self, link: &Link) -> Result<(Conversation, String, Run), String> {
        let address = self.address_of(link.to).ok_or("its address is unknown")?;
        let hello = self.hello(link.class, Some(link.to));
        let patience = self.patience(self.limits.dial_timeout);

        match dial_member(link.to, &address, &hello, &self.access, patience).await {
            Ok((opened, found)) => {
                self.admit_run(&found).await.map_err(|_| explain_duplicate(&address, &found))?;
                Ok((opened.talk, address, found.run))
            }
            Err(DialError::OtherRun(reason)) => {
                self.inbox.submit(Input::Run(link.to, RunEvent::Refuses));
                Err(reason)
            }
            Err(error) => {
                if matches!(error, DialError::Refused(_)) && self.is_link_to_suspect(link) {
                    self.inbox.submit(Input::DialRefused(link.to));
                }

                // The node may have moved since a probe found it there.
                let mut probed = self.probed_addresses.borrow_mut();
                if probed.get(&link.to) == Some(&address) {
                    probed.remove(&link.to);
                }
                Err(error.into())
            }
        }
    }

    fn is_peer(&self, found: &Peer) -> bool {
        found.cluster.is_some() && found.cluster == self.own.borrow().cluster
    }

    /// The hello of this node.
    pub fn hello(&self, class: LinkClass, to: Option<NodeId>) -> Hello {
        Hello { class, sender: self.own(), peer_address: self.own_peer_address.clone(), to }
    }

    /// Describes this node to the others.
    pub fn own(&self) -> Peer {
        self.own.borrow().clone()
    }

    /// The process instances of this node and of those that have a link to it.
    pub(crate) fn connected(&self) -> BTreeMap<NodeId, Run> {
        let own = self.own.borrow();
        let announced = self.announced.borrow();
        let others = announced.iter().map(|(&node, announcement)| (node, announcement.run));
        others.chain([(own.node, own.run)]).collect()
    }

    /// Notes a link or a tunnel that this node has admitted.
    fn note_admitted(&self, is_remote: bool) {
        self.has_remote_peer.update(|had_one| had_one || is_remote);
    }

    /// Whether this process has ever admitted a link or a tunnel from another machine.
    pub(crate) fn has_remote_peer(&self) -> bool {
        self.has_remote_peer.get()
    }

    /// Whether the node is protected, although its cluster has other machines. Their clients and load
    /// balancers must not count on it then.
    pub(crate) fn is_protected_among_machines(&self) -> bool {
        self.has_remote_peer() && self.access.is_protected()
    }

    /// The size of the frames that aren't sent yet, or have arrived in part.
    pub fn buffered_bytes(&self) -> usize {
        let queued_bytes: usize =
            self.links.borrow().values().map(|link| link.queued_bytes()).sum();
        queued_bytes + self.partial_frame_bytes.get()
    }

    /// Sets whether a committed entry makes this node a member.
    pub fn set_member(&self, member: bool) {
        self.own.borrow_mut().member = member;
    }

    async fn probe(self: Rc<Self>, probe: Probe) {
        let found = match (self.probe_permits.try_acquire(), &probe.invites) {
            (Ok(_permit), Some(name)) => {
                self.lifecycle.probe_and_invite(&probe.address, name, &self).await
            }
            (Ok(_permit), None) => self.probe_address(&probe.address).await.map_err(String::from),
            (Err(_), _) => Err(format!(
                "cannot check which node is at {}, because {MAX_PROBES} other checks are running; \
                 try again",
                probe.address
            )),
        };
        self.inbox.submit(Input::Probed { id: probe.id, found });
    }

    /// Finds out which node is at an address.
    pub async fn probe_address(&self, address: &str) -> Result<Peer, DialError> {
        let hello = self.hello(LinkClass::Urgent, None);
        let patience = self.patience(self.limits.probe_timeout);
        let (opened, peer) = dial(address, &hello, &self.access, patience).await?;

        let is_member = (self.member_name)(peer.node).is_some();
        if is_member && !opened.is_proved {
            let reason = format!("the node at {address} has a member's id, but not the node key");
            return Err(DialError::Failed(reason));
        }
        if self.is_peer(&peer) && self.admit_run(&peer).await.is_err() {
            return Err(DialError::Failed(explain_duplicate(address, &peer)));
        }

        // If the probe has found a member, its links use this address from now on.
        if self.peer_addresses.borrow().contains_key(&peer.node) && self.is_peer(&peer) {
            self.probed_addresses.borrow_mut().insert(peer.node, address.to_owned());
            self.update_links();
        }

        let client_address = address::with_host_of(&peer.client_address, address);
        Ok(Peer { client_address, ..peer })
    }

    /// Checks whether a hello is meant for this node. Returns the two nodes that the connection is
    /// between, `None` for a probe, or why the connection is refused. A node without a cluster
    /// joins that of the sender.
    pub fn check_hello(&self, hello: &Hello) -> Result<Option<Endpoints>, Refusal> {
        let Some(to) = hello.to else { return Ok(None) };
        let from = hello.sender.node;
        let own = self.own();
        // The sender has this node's identity if its data directory is a copy.
        if to != own.node || from == own.node {
            return Err(Refusal::WrongAddressee(own.node));
        }

        let theirs = hello.sender.cluster.ok_or(Refusal::NoCluster)?;
        let has_cluster = match own.cluster {
            Some(ours) if ours != theirs => return Err(Refusal::ForeignCluster(ours)),
            Some(_) => true,
            None => self.join_cluster(theirs, &hello.sender.name),
        };
        if !has_cluster {
            return Err(Refusal::NoCluster);
        }
        Ok(Some(Endpoints::new(theirs, from, to)))
    }

    fn join_cluster(&self, cluster: ClusterId, member: &str) -> bool {
        let has_joined = self.journal.adopt(cluster);
        if has_joined {
            log::info!(
                "{}: joined cluster {cluster} through {}",
                self.own.borrow().name,
                member.escape_debug()
            );
            self.bind(cluster);
        }
        has_joined
    }

    /// Notes that this node's data directory now belongs to a cluster.
    pub fn bind(&self, cluster: ClusterId) {
        self.own.borrow_mut().cluster = Some(cluster);
        self.access.bind(cluster);
        self.lifecycle.on_cluster_joined(cluster);
        self.inbox.submit(Input::JoinedCluster(cluster));
    }

    /// Registers a connection of another node. It replaces an older one of the same class, because
    /// the machine at its other end may be gone without having closed it. The connection has to
    /// close when the returned request is sent.
    pub fn register_incoming(&self, hello: &Hello, source: IpAddr) -> Rc<CloseRequest> {
        let close_requested = Rc::<CloseRequest>::default();
        let from = hello.sender.node;
        let program = hello.sender.program.clone();
        let run = hello.sender.run;
        self.close_instances(from, |connected| connected != run);

        // The group knows one version per node, so this closes connections that named another.
        let mut announced = self.announced.borrow_mut();
        let has_changed = announced.get(&from).is_some_and(|known| known.program != program);
        for (&(node, class), old) in self.incoming.borrow().iter() {
            if node == from && (has_changed || class == hello.class) {
                old.send();
            }
        }
        self.incoming.borrow_mut().insert((from, hello.class), Rc::clone(&close_requested));

        if announced.len() < MAX_ANNOUNCED || announced.contains_key(&from) {
            let address = address::with_host(&hello.peer_address, source);
            let name = hello.sender.name.clone();
            announced.insert(from, Announcement { name, address, program, run });
        }
        drop(announced);

        self.inbox.submit(Input::PeerConnected(from, hello.sender.program.clone()));
        self.inbox.submit(Input::Run(from, RunEvent::Connected(run)));
        self.update_links();
        self.retry_links_to(from);
        close_requested
    }

    /// Lets the links to a node connect without their usual pause.
    pub fn retry_links_to(&self, node: NodeId) {
        for link in self.links.borrow().values().filter(|link| link.to == node) {
            link.retry_soon();
        }
    }

    /// Removes a connection that was closed.
    pub fn unregister_incoming(&self, hello: &Hello, close_requested: &Rc<CloseRequest>) {
        let from = hello.sender.node;
        let mut incoming = self.incoming.borrow_mut();
        // A newer connection may have replaced this one.
        incoming.retain(|_, current| !Rc::ptr_eq(current, close_requested));
        if !incoming.keys().any(|(node, _)| *node == from) {
            self.announced.borrow_mut().remove(&from);
            self.inbox.submit(Input::PeerDisconnected(from));
        }
    }

    /// Logs a problem, at most once a minute for the same subject. In between, it is logged at
    /// level debug.
    pub fn log_rate_limited(&self, subject: String, level: log::Level, problem: &str) {
        let now = Instant::now();
        let mut warnings = self.recent_warnings.borrow_mut();
        if warnings.get(&subject).is_some_and(|&at| now.duration_since(at) < WARNING_INTERVAL) {
            log::debug!("{subject}: {problem}");
            return;
        }

        log::log!(level, "{subject}: {problem}");
        if warnings.len() >= MAX_WARNINGS {
            warnings.clear();
        }
        warnings.insert(subject, now);
    }

    /// Closes all connections. Queued messages are sent first, but for no longer than `patience`.
    /// They may contain the reply to a forwarded request, without which its client would never
    /// learn that it was executed.
    pub async fn close(&self, patience: Duration) {
        let links = self.links.take();
        for link in links.values() {
            link.close();
        }
        for close_requested in self.incoming.borrow().values() {
            close_requested.send();
        }

        let written = async {
            for link in links.values() {
                link.wait_flushed().await;
            }
        };
        if timeout(patience, written).await.is_err() {
            log::warn!(
                "{}: stopped before another node had received all messages; clients whose requests it \
                 forwarded may not learn the outcome",
                self.own.borrow().name
            );
        }
    }
}

fn explain_duplicate(address: &str, peer: &Peer) -> String {
    let name = peer.name.escape_debug();
    format!(
        "the process at {address} has the identity of {name}, but another process with that \
         identity is already admitted"
    )
}
