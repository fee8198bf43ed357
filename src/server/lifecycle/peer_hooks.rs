//! Passes what other nodes ask of this folder to the file that handles it.

use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use super::bootstrap::{self, questions};
use super::{invitation, rebuild_approval};
use crate::group::Peer;
use crate::protocol::peer::{Hello, Intent};
use crate::server::peers::Peers;
use crate::server::peers::auth::handshake::{Conversation, out_of_turn};
use crate::server::peers::hooks::{Caller, Lifecycle, LocalFuture};

/// The [`Lifecycle`] of a running node.
pub(crate) struct PeerHooks {
    bootstrap: Rc<bootstrap::Shared>,
    invitations: Rc<invitation::Shared>,
}

impl PeerHooks {
    /// Uses this state of the invitations, and the state of bootstrapping that it refers to.
    pub fn new(invitations: Rc<invitation::Shared>) -> Self {
        Self { bootstrap: Rc::clone(&invitations.bootstrap), invitations }
    }
}

impl Lifecycle for PeerHooks {
    fn is_restored(&self) -> bool {
        self.bootstrap.is_restored()
    }

    fn is_stopping(&self) -> bool {
        self.bootstrap.is_stopping.get()
    }

    fn on_cluster_joined(&self) {
        self.bootstrap.end_waiting();
    }

    fn on_hello(&self, hello: &Hello, intent: Intent, source: IpAddr, peers: &Peers) {
        self.bootstrap.calls.note(hello, intent, source, peers.access.cluster());
    }

    fn on_link_answered(&self, hello: &Hello, source: IpAddr, peers: &Peers) {
        invitation::note_claim(hello, source, &self.invitations, peers);
    }

    fn answer<'a>(
        &'a self,
        talk: &'a mut Conversation,
        Caller { hello, source, intent, is_proved }: Caller<'a>,
        peers: &'a Peers,
    ) -> LocalFuture<'a, io::Result<()>> {
        let Self { bootstrap, invitations } = self;
        Box::pin(async move {
            match intent {
                Intent::Ask => questions::answer(talk, hello, is_proved, bootstrap, peers).await,
                Intent::Found => questions::consider(talk, hello, bootstrap, peers).await,
                // A node with the same key is in the same cluster, so there is nothing to move.
                Intent::Invite if is_proved => Ok(()),
                Intent::Invite => invitation::answer(talk, hello, source, invitations, peers).await,
                Intent::Rebuild => rebuild_approval::answer(talk, hello, is_proved, peers).await,
                _ => Err(out_of_turn()),
            }
        })
    }

    fn probe_and_invite<'a>(
        &'a self,
        address: &'a str,
        name: &'a str,
        peers: &'a Peers,
    ) -> LocalFuture<'a, Result<Peer, String>> {
        Box::pin(invitation::probe(address, name, &self.invitations, peers))
    }
}
