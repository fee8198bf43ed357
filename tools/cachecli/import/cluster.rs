//! Finds the masters of a Redis Cluster, and checks that reading them gives each key once.
//!
//! Any node can name the masters, but its view may be old. So only the slots count that each master
//! claims itself, both before and after it is read.

use std::io;

use raftcache::request::shards::{SLOTS, Slots};

use super::examine::warn;
use super::nodes::{Claim, Node};
use super::server::Server;
use super::{Import, PATIENCE};
use crate::commands::Failure;

struct Master {
    server: Server,
    claim: Claim,
}

/// The masters that are read.
pub struct Masters(Vec<Master>);

impl Masters {
    /// Asks each master among these nodes for its slots. `typed` is the server that has named them.
    pub fn find(typed: &Server, nodes: &[Node], plan: &Import) -> Result<Self, Failure> {
        let mut masters = Vec::new();
        for node in nodes.iter().filter(|node| !node.claim.slots.is_empty()) {
            let server = typed.cluster_node(node, nodes.len());
            match claim_of(&server) {
                // It has become a replica, or has given its last slot away.
                Ok(claim) if claim.slots.is_empty() => {}
                Ok(claim) => masters.push(Master { server, claim }),
                Err(error) if plan.accept_stale => warn(format!("{}: {error}", server.address)),
                Err(error) => {
                    let advice = "To take only the other masters, add --accept-stale";
                    return Err(server.unreachable(&io::Error::other(format!("{error}. {advice}"))));
                }
            }
        }

        let masters = Self(masters);
        masters.check_slots(plan)?;
        Ok(masters)
    }

    pub fn servers(&self) -> impl Iterator<Item = Server> {
        self.0.iter().map(|master| master.server.clone())
    }

    /// Checks that each slot has exactly one master, and stays there.
    fn check_slots(&self, plan: &Import) -> Result<(), Failure> {
        let mut served = Slots::default();
        let mut doubled = 0;
        for Master { claim, .. } in &self.0 {
            doubled += claim.slots.within(&served).count();
            served = served.with(&claim.slots);
        }

        let missing = SLOTS - served.count();
        if missing > 0 {
            plan.refuse_unless_accepted(&format!(
                "{missing} slots of the Redis Cluster have no working master"
            ))?;
        }
        if doubled > 0 {
            plan.refuse_unless_accepted(&format!(
                "{doubled} slots of the Redis Cluster have several masters"
            ))?;
        }
        if self.0.iter().any(|master| master.claim.is_migrating) {
            plan.refuse_unless_accepted(
                "the Redis Cluster is moving slots, so keys can be missed: wait for its end",
            )?;
        }
        Ok(())
    }

    /// Checks that each master still has the slots that it had before it was read.
    pub fn check_unchanged(&self, plan: &Import) -> Result<(), Failure> {
        for Master { server, claim } in &self.0 {
            let change = match claim_of(server) {
                Ok(present) if present == *claim => continue,
                Ok(_) => "slots of the Redis Cluster have moved meanwhile".to_owned(),
                Err(error) => format!("{} no longer confirms its slots ({error})", server.address),
            };
            return plan.refuse_unless_accepted(&format!(
                "{change}, so keys may be missing: import it again (with --replace, unless clients \
                 have written here since)"
            ));
        }
        Ok(())
    }
}

fn claim_of(server: &Server) -> io::Result<Claim> {
    Ok(Node::answering(&mut server.connect(PATIENCE)?)?.claim)
}
