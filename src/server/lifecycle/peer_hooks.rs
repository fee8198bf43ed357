//! Passes what other nodes ask of this folder to the file that handles it.

use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use super::bootstrap::questions;
use super::handle::Handle;
use super::{invitation, rebuild_approval};
use crate::raft::ClusterId;
use crate::replica::group::Peer;
use crate::replica::lifecycle::calls::{CallKind, PeerCall};
use crate::replica::peer::{Hello, Intent};
use crate::server::peers::Peers;
use crate::server::peers::auth::handshake::{Conversation, out_of_turn};
use crate::server::peers::hooks::{Lifecycle, LocalFuture, ProvedCaller};
use crate::util::address;

/// The [`Lifecycle`] of a running node.
pub(crate) struct PeerHooks(pub Rc<Handle>);

/// Returns what a hello shows about the data of its sender, if anything.
fn call_of(hello: &Hello, intent: Intent, source: IpAddr) -> Option<PeerCall> {
    let sender = &hello.sender;
    let kind = match (intent, hello.to) {
        (Intent::Tunnel, _) => CallKind::Tunnel,
        (Intent::Inspect, Some(_)) if !sender.member => CallKind::Restored,
        (_, Some(_)) => CallKind::Expecting,
        (_, None) if !sender.member => return None,
        (Intent::Link, None) => CallKind::Probe,
        (_, None) => CallKind::Question,
    };
    let address = address::with_host(&sender.client_address, source);
    Some(PeerCall { kind, cluster: sender.cluster?, name: sender.name.clone(), address })
}

impl Lifecycle for PeerHooks {
    fn is_restored(&self) -> bool {
        self.0.machine().is_restored()
    }

    fn is_stopping(&self) -> bool {
        self.0.machine().is_ending()
    }

    fn on_cluster_joined(&self, cluster: ClusterId) {
        self.0.machine().on_joined(self.0.facts(), cluster);
    }

    fn on_hello(&self, hello: &Hello, intent: Intent, source: IpAddr) {
        if let Some(call) = call_of(hello, intent, source) {
            self.0.machine().on_call(self.0.facts(), call);
        }
    }

    fn on_link_answered(&self, hello: &Hello, source: IpAddr, peers: &Peers) {
        invitation::note_claim(hello, source, &self.0, peers);
    }

    fn answer<'a>(
        &'a self,
        talk: &'a mut Conversation,
        caller: ProvedCaller<'a>,
        peers: &'a Peers,
    ) -> LocalFuture<'a, io::Result<()>> {
        let Self(lifecycle) = self;
        let ProvedCaller { hello, intent, is_proved, .. } = caller;
        Box::pin(async move {
            match intent {
                Intent::Ask => questions::answer(talk, is_proved, lifecycle, peers).await,
                Intent::Found => questions::consider(talk, hello, lifecycle, peers).await,
                // A node with the same key is in the same cluster, so there is nothing to move.
                Intent::Invite if is_proved => Ok(()),
                Intent::Invite => invitation::answer(talk, caller, lifecycle, peers).await,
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
        Box::pin(invitation::probe(address, name, &self.0, peers))
    }
}
