//! Creates the cluster of a running node, with the voters of its list or from its seed.

use std::io;

use tokio::task::spawn_blocking;

use super::Driver;
use crate::os;
use crate::raft::{ClusterId, Membership};
use crate::replica::group::{Group, Input, KeyReport, KeyRing, Now};
use crate::replica::lifecycle::decision::Restored;
use crate::replica::router::Router;
use crate::server::disk::start_record::StartRecord;
use crate::server::lifecycle::bootstrap::questions::offer;
use crate::server::lifecycle::{from_backup, start};
use crate::server::peers::dial::explain_failure;
use crate::server::system::platform;
use crate::util::format::Format;

/// A new cluster whose key all its voters have stored.
pub(super) struct Offered {
    voters: Membership,
    ring: KeyRing,
    /// The newest format that all of them read.
    format: Format,
}

impl Driver {
    /// Generates the key of a new cluster, stores it, and has the other voters store it.
    pub(super) async fn offer(&self, voters: Membership) -> Result<Offered, String> {
        let peers = &self.peers;
        let ring = start::first_ring(&self.settings, ClusterId(platform::random_u128()));
        peers.access.update(|file| file.ring = ring.clone()).await?;

        let own = peers.own().node;
        let nodes: Vec<_> = voters.voters().map(|node| node.0).collect();
        let mut format = Format::NEWEST;
        for (node, member) in voters.iter().filter(|&(node, _)| node != own) {
            // Every voter has to read the first entries.
            let reads = peers.probe_address(&member.peer_address).await?.program.reads;
            format = format.min(reads);
            let offered = offer((node, &member.peer_address), &nodes, &ring, peers).await;
            offered.map_err(|error| explain_failure(&member.peer_address, &error))?;
        }
        Ok(Offered { voters, ring, format })
    }

    /// Writes the first entries, unless this node has stored another key since its offer.
    pub(super) fn create(&self, Offered { voters, ring, format }: Offered) {
        if self.peers.access.ring() != ring {
            return;
        }

        let cluster = ClusterId(ring.cluster);
        let write = |dir| start::found(&self.settings, dir, cluster, &voters, format);
        if let Some(group) = self.journal.begin(write) {
            self.hand_over(group, ring);
        }
    }

    /// Another thread copies and loads the data. If this node fell silent for that long, the next
    /// one with the same seed would bootstrap a cluster too.
    pub(super) async fn create_from_seed(&self, seed: Restored) -> io::Result<()> {
        let settings = self.settings.clone();
        let disk = self.disk().clone();
        let node = self.peers.own().node;
        let load = move || {
            // Only `cached recover` leaves a record beside the seed. It keeps the users too, so the
            // passwords that were retired stay so.
            let record = StartRecord::load(&settings.data_dir);
            let (opened, ring) = from_backup::found_cluster(&settings, &disk, node, seed.backup)?;
            if let Some(mut record) = record {
                record.node = node.0;
                record.passwords.cluster = ring.cluster;
                if let Err(error) = record.save(&settings.data_dir) {
                    log::warn!("cannot keep the record of earlier passwords: {error}");
                }
            }
            io::Result::Ok((opened, ring))
        };
        let (opened, ring) = spawn_blocking(load).await??;
        let stored = self.peers.access.update(|file| file.ring = ring.clone());
        stored.await.map_err(io::Error::other)?;

        // The files are complete, so the next start continues with them.
        if self.lifecycle.machine().is_ending() {
            return Ok(());
        }
        let build = |_| Ok(start::first_group(&self.settings, node, opened));
        if let Some(group) = self.journal.begin(build) {
            self.hand_over(group, ring);
        }
        Ok(())
    }

    /// Leaves a group that has read the journal of the new cluster for the event loop. All tasks see it
    /// from now on.
    fn hand_over(&self, group: Group, ring: KeyRing) {
        let peers = &self.peers;
        peers.access.observe(&group);
        self.view.renew(&group);
        self.new_group.set(Some(Box::new(group)));
        peers.bind(ClusterId(ring.cluster));

        // The new router has to be told everything that the old one was told.
        peers.inbox.submit(Input::ClockSynchronised(os::is_clock_synchronised()));
        peers.inbox.submit(Input::NodeKey(Box::new(KeyReport::Stored(ring))));
    }

    /// Replaces the empty router, if this node has just created a cluster. The event loop calls this
    /// after tasks have run, so that no turn comes in between.
    pub(crate) fn replace_router_if_due(&self, router: &mut Router) {
        let Some(group) = self.new_group.take() else { return };
        let settings = &self.settings;
        let mut old = std::mem::replace(router, Router::new(*group));

        // A turn at a time far enough ahead lets all requests in the old router time out.
        let late =
            || Now { time: platform::now().time + 2 * settings.request_timeout, ..platform::now() };
        self.replies.borrow_mut().extend(old.turn([].into_iter(), late).replies);
    }
}
