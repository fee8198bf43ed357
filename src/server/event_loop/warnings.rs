//! Computes the warnings and notices that the server has about this node. A new one is added here.
//!
//! A status has the router's warnings first, which follow from the state of the cluster and so are
//! known to the simulator too.

use super::EventLoop;
use super::periodic::Periodic;
use crate::replica::group::Group;
use crate::request::Status;
use crate::request::warnings::Warning;
use crate::server::lifecycle::handle::facts_of;
use crate::server::peers::tunnels;

impl Periodic {
    /// Computes the lasting warnings and notices. A timer does this instead of a request,
    /// because some have to be logged when they arise.
    pub(super) fn warnings(&mut self, group: &Group) -> Vec<Warning> {
        let mut all = self.settings.mistakes.clone();
        all.extend(self.history.as_ref().and_then(|history| history.warning()));
        all.extend(self.directory.warnings(&self.settings.data_dir, group));
        all.extend(self.risks.warnings(&self.settings, group, self.peers.has_remote_peer()));
        all.extend(group.volume_notice());
        if let Some(watch) = &mut self.like_redis {
            all.extend(watch.warnings(group.fsm()));
        }
        all
    }
}

impl EventLoop {
    /// Adds the warnings about bootstrapping and joining. They are computed for each status, so that
    /// they agree with its role and its members.
    pub(super) fn add_lifecycle_warnings(&self, status: &mut Status, group: &Group) {
        let members = group.raft().membership();
        let has_remote_peer = self.peers.has_remote_peer();
        let machine = self.lifecycle.machine();
        status.add_warnings(machine.warnings(facts_of(group), members, has_remote_peer));

        // A node that replays its log may not have reached the map with the caller yet.
        if group.is_current() {
            status.add_warnings(tunnels::warnings(&self.peers));
        }
    }
}
