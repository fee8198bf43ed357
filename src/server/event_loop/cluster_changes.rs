//! The event loop's part in the node's [lifecycle](crate::replica::lifecycle).

use std::io;

use super::EventLoop;
use crate::os;
use crate::replica::group::{Input, Ticket};
use crate::request::{Reply, Request};
use crate::server::error::StartError;
use crate::server::lifecycle::directory;
use crate::server::lifecycle::handle::facts_of;
use crate::server::system::logging;

impl EventLoop {
    /// Keeps requests from a cluster that may exist only because disks were lost.
    pub(super) fn restrict_requests(&mut self) {
        let facts = facts_of(self.router.group());
        let restrictions = self.lifecycle.machine().restrict(facts);
        self.router.set_hold(restrictions.hold);
        self.router.set_protected(self.peers.is_protected_among_machines());
        if restrictions.awaits_link != facts.awaits_link {
            self.inbox.submit(Input::AwaitLink(restrictions.awaits_link));
        }
    }

    /// Takes the requests to bootstrap a cluster, which only a node without one serves.
    pub(super) fn take_bootstrap_requests(&mut self) {
        let users = self.peers.access.users();
        self.inputs.retain_mut(|input| {
            // The requests of clients that lack the permission stay, so that the router refuses
            // them.
            if let Input::Request { ticket, request, auth } = input
                && auth.check(&users, request).is_ok()
                && let Request::Found { without } = request
            {
                self.driver.force(*ticket, std::mem::take(without));
                return false;
            }
            true
        });
    }

    /// Adds the replies and the warnings of the lifecycle to the replies of a turn.
    pub(super) fn complete_replies(&self, replies: &mut Vec<(Ticket, Reply)>) {
        self.driver.take_replies(replies);
        for (_, reply) in replies {
            if let Reply::Status(status) = reply {
                self.add_lifecycle_warnings(status, self.router.group());
            }
        }
    }

    /// If a stopped node has to start over, this replaces the process with a new one with the same
    /// arguments. That leaves no state of the old cluster.
    pub(super) fn restart_if_due(&self) -> Result<(), StartError> {
        let restart = self.lifecycle.machine().restart(facts_of(self.router.group()));
        let Some(restart) = restart else { return Ok(()) };
        directory::prepare_restart(&self.settings, &restart)
            .map_err(|error| StartError::DataDir(self.settings.data_dir.clone(), error))?;

        logging::finish(String::new());
        let error = os::start_over();
        Err(io::Error::other(format!("cannot start over ({error}): start this node again")).into())
    }
}
