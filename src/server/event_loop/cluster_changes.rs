//! The event loop's part when this node bootstraps a cluster, is removed from one, or starts over.

use std::io;

use super::EventLoop;
use crate::group::Input;
use crate::raft::Membership;
use crate::request::Request;
use crate::server::disk::set_aside::{self, LEAVING};
use crate::server::disk::small_file;
use crate::server::error::StartError;
use crate::server::lifecycle::bootstrap::decision::Holdings;
use crate::server::lifecycle::bootstrap::holdings;
use crate::server::lifecycle::rebuild;
use crate::server::system::{logging, os};

impl EventLoop {
    /// Takes the requests to bootstrap a cluster, which only a node without one serves.
    pub(super) fn take_bootstrap_requests(&mut self) {
        let users = self.peers.access.users();
        self.inputs.retain_mut(|input| {
            // The requests of clients that lack the permission stay, so that the router refuses
            // them.
            if let Input::Request { ticket, request, claim } = input
                && claim.check(&users, request).is_ok()
                && let Request::Found { without } = request
            {
                self.founder.force(*ticket, std::mem::take(without));
                return false;
            }
            true
        });
    }

    /// Stops a removed node, or lets it start over if it has asked for a rebuild.
    pub(super) fn stop_if_removed(&mut self, removed: bool) {
        if removed && self.asks_for_rebuild {
            self.bootstrap.starts_over.set(true);
        } else if removed && !std::mem::replace(&mut self.removed, true) {
            log::warn!(
                "{}: this node was removed from its cluster and stops; its data directory can be \
                 deleted; {}",
                self.settings.name,
                Membership::WAY_BACK
            );
            if self.stop_by.is_none() {
                self.stop();
            }
        }
    }

    /// Sets the data directory of a stopped node aside, and replaces the process with a new one
    /// with the same arguments. That leaves no state of the old cluster.
    pub(super) fn start_over(&self) -> StartError {
        let dir = &self.settings.data_dir;
        let operator_files = &self.settings.extras.files;
        let moved = match holdings(self.router.borrow().group()) {
            _ if self.asks_for_rebuild => set_aside::put_aside(dir, operator_files)
                .and_then(|()| rebuild::mark(&self.settings)),
            // A write or an entry has arrived while the node was stopping.
            Holdings::Data => Ok(()),
            _ => match &*self.invitations.accepted.borrow() {
                Some(address) => small_file::write(dir, LEAVING, address.as_bytes(), None),
                None => set_aside::put_aside(dir, operator_files),
            },
        };
        if let Err(error) = moved {
            return StartError::DataDir(dir.clone(), error);
        }
        logging::finish(String::new());
        let error = os::start_over();
        io::Error::other(format!("cannot start over ({error}): start this node again")).into()
    }
}
