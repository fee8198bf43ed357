//! What the connections between nodes need from the code that gets a node into a cluster.
//!
//! That code talks to other nodes through this folder, and also has to answer them. So the event
//! loop passes it in as a [`Lifecycle`], and this folder doesn't import it.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;

use super::Peers;
use super::auth::handshake::{Conversation, out_of_turn};
use crate::raft::ClusterId;
use crate::replica::group::Peer;
use crate::replica::peer::{Hello, Intent};

/// A future on the event loop's thread. It is boxed so that [`Lifecycle`] can be a trait object.
pub(crate) type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A node that has connected to this one, after the exchange of proofs.
pub(crate) struct ProvedCaller<'a> {
    pub hello: &'a Hello,
    /// The address from which it has connected.
    pub source: IpAddr,
    /// Whether it is on another machine.
    pub is_remote: bool,
    /// The purpose of its connection.
    pub intent: Intent,
    /// Whether it has proved knowledge of a node key.
    pub is_proved: bool,
}

/// This node's part in bootstrapping a cluster, in invitations and in rebuilds.
pub(crate) trait Lifecycle {
    /// Whether this node waits to bootstrap a cluster from restored data. No other cluster may add
    /// it meanwhile.
    fn is_restored(&self) -> bool;

    /// Whether this node has begun to stop.
    fn is_stopping(&self) -> bool;

    /// Notes that this node's data directory now belongs to a cluster.
    fn on_cluster_joined(&self, cluster: ClusterId);

    /// Notes a hello before it is checked. One from another cluster suggests that this node has
    /// lost its disk.
    fn on_hello(&self, hello: &Hello, intent: Intent, source: IpAddr);

    /// Notes a link or a probe that this node has accepted or refused. One from another cluster
    /// counts as an invitation.
    fn on_link_answered(&self, hello: &Hello, source: IpAddr, peers: &Peers);

    /// Serves a caller whose intent is about bootstrapping, an invitation or a rebuild.
    fn answer<'a>(
        &'a self,
        talk: &'a mut Conversation,
        caller: ProvedCaller<'a>,
        peers: &'a Peers,
    ) -> LocalFuture<'a, io::Result<()>>;

    /// Finds the node at an address, and invites it if it belongs to another cluster. `name` is the
    /// name that it must have; empty if any will do.
    fn probe_and_invite<'a>(
        &'a self,
        address: &'a str,
        name: &'a str,
        peers: &'a Peers,
    ) -> LocalFuture<'a, Result<Peer, String>>;
}

/// The lifecycle of new [`Peers`]: the node only serves links, and invites no other node.
pub(super) struct OnlyLinks;

impl Lifecycle for OnlyLinks {
    fn is_restored(&self) -> bool {
        false
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn on_cluster_joined(&self, _: ClusterId) {}

    fn on_hello(&self, _: &Hello, _: Intent, _: IpAddr) {}

    fn on_link_answered(&self, _: &Hello, _: IpAddr, _: &Peers) {}

    fn answer<'a>(
        &'a self,
        _: &'a mut Conversation,
        _: ProvedCaller<'a>,
        _: &'a Peers,
    ) -> LocalFuture<'a, io::Result<()>> {
        Box::pin(async { Err(out_of_turn()) })
    }

    fn probe_and_invite<'a>(
        &'a self,
        address: &'a str,
        _: &'a str,
        peers: &'a Peers,
    ) -> LocalFuture<'a, Result<Peer, String>> {
        Box::pin(async { peers.probe_address(address).await.map_err(String::from) })
    }
}
