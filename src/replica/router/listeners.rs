//! Lets the group apply entries, and tells the parts of the router that listen what these did.

use super::forwarding::forward::Forwarding;
use super::outbox::Outbox;
use super::requests::replies::Clients;
use super::router::Router;
use crate::raft::{EntryId, Time};
use crate::replica::group::requests::interests::Interests;
use crate::replica::group::requests::listener::{BetweenEntries, Listener};
use crate::replica::group::requests::pending::Reclaimed;
use crate::replica::group::{Now, Turn};

/// The parts of the router that act while the group applies entries.
struct WhileApplying<'a> {
    forwarding: &'a mut Forwarding,
    clients: &'a mut Clients,
}

impl Listener for WhileApplying<'_> {
    fn reclaim(&mut self, id: u64, entry: EntryId) -> Option<Reclaimed> {
        self.clients.indeterminate.note_committed(id, entry);
        self.forwarding.reclaim(&mut self.clients.connections, id)
    }

    fn after_entry(&mut self, state: &mut BetweenEntries<'_>) {
        self.clients.waiters.serve_readers(state, &mut self.clients.outbox.replies);
    }
}

impl Router {
    /// The phase of a turn in which the group applies entries and serves reads.
    pub(super) fn apply(&mut self, now: Now, turn: &mut Turn) {
        let Self { group, clients, forwarding, subscribers, .. } = self;
        let tracks = clients.trackers.listens();
        let watches = clients.watches.listens();
        group.listen(Interests {
            messages: subscribers.listens(),
            keys: tracks || watches || !clients.waiters.is_empty(),
            writers: tracks,
            entries: watches || !subscribers.starts.is_empty(),
        });

        group.apply_and_answer(now, turn, &mut WhileApplying { forwarding, clients });
        self.pass_on_events(now.time);
    }

    fn pass_on_events(&mut self, now: Time) {
        let Self { group, clients, forwarding, subscribers, sentinel, monitor, .. } = self;
        let mut events = group.take_events();
        subscribers.find_gaps(group, now, &mut events);

        clients.waiters.on_events(&events);
        clients.watches.on_events(&events, group.applied().index);

        let Clients { trackers, outbox: Outbox { pushes, closed, .. }, .. } = clients;
        trackers.on_events(&events, closed);
        trackers.send(|connection| subscribers.is_subscriber(connection), pushes, closed);

        // These replies have waited for the invalidations that were just made.
        forwarding.delayed.release(clients, now, group.applied());

        let has_new_directory =
            sentinel.refresh_directory(group, monitor, &subscribers.audiences, clients, now);
        if has_new_directory {
            self.shards.set_directory(&sentinel.directory);
        }

        subscribers.take_events(events);
    }
}
