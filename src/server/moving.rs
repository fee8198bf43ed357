//! The event loop's part when this node founds a cluster, leaves one, or is claimed by another.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::founding::decision::Holdings;
use super::founding::holdings;
use super::peers::ForeignClaim;
use super::{EventLoop, StartError, logging, old_data, rebuild, start};
use crate::raft::Membership;

impl EventLoop {
    /// Takes the requests to found a cluster, which only a node without one serves.
    pub(super) fn take_founding_requests(&mut self) {
        let users = self.peers.access.users();
        for (ticket, without) in self.frontend.take_founding_requests(&users) {
            self.founder.force(ticket, without);
        }
    }

    /// Handles the claim of a node in another cluster that this node is a member there. The node
    /// stops only if its own cluster has no other member and no data, so that a message from
    /// outside can never end a node that is in use. A claim proves nothing, so it never ends a node
    /// of a closed cluster.
    pub(super) fn handle_claim(&self, claim: ForeignClaim) -> Result<(), StartError> {
        let (ForeignClaim { by, cluster }, router) = (claim, self.router.borrow());
        let is_unused = start::is_pristine(router.group());
        let problem = if !self.config.join.is_empty() && is_unused {
            "expects this node there: it moves if --join leads to that cluster"
        } else if is_unused && router.group().users().admits_any_node() {
            return Err(StartError::Claimed { by, cluster });
        } else {
            "expects this node there, but it belongs to another cluster and has data, a password \
             or other members: to move it anyway, start it with --join and an empty data directory"
        };
        let node = format!("node {by:?} of cluster {cluster}");
        self.peers.log_rate_limited(node, log::Level::Warn, problem);
        Ok(())
    }

    /// Stops a removed node, or lets it start over if it has asked for a rebuild.
    pub(super) fn stop_if_removed(&mut self, removed: bool) {
        if removed && self.asks_for_rebuild {
            self.peers.founding.starts_over.set(true);
        } else if removed && !std::mem::replace(&mut self.removed, true) {
            log::warn!(
                "{}: this node was removed from its cluster and stops; its data directory can be \
                 deleted; {}",
                self.config.name,
                Membership::WAY_BACK
            );
            if self.stop_by.is_none() {
                self.stop();
            }
        }
    }

    /// Sets the data directory of a stopped node aside, and replaces the process by a new one with
    /// the same arguments. That keeps the process id, and leaves no state of the old cluster.
    pub(super) fn start_over(&self) -> StartError {
        let dir = &self.config.data_dir;
        let moved = match holdings(self.router.borrow().group()) {
            _ if self.asks_for_rebuild => {
                old_data::put_aside(dir).and_then(|()| rebuild::mark(&self.config))
            }
            // A write or an entry has arrived while the node was stopping.
            Holdings::Data => Ok(()),
            _ => old_data::put_aside(dir),
        };
        if let Err(error) = moved {
            return StartError::DataDir(dir.clone(), error);
        }
        logging::finish(String::new());
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        let error = match std::env::current_exe() {
            Ok(program) => Command::new(program).arg0(name).args(arguments).exec(),
            Err(error) => error,
        };
        io::Error::other(format!("cannot start over ({error}): start this node again")).into()
    }
}
