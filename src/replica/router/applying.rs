//! Drives the loop that applies entries, serves reads, and tells the parts of the router that listen
//! what the entries did.

use super::outbox::Outbox;
use super::requests::replies::Clients;
use super::router::Router;
use crate::raft::Time;
use crate::replica::group::requests::apply::Stop;
use crate::replica::group::requests::interests::Interests;
use crate::replica::group::{Now, RequestSource, Ticket, Turn};

impl Router {
    /// The phase of a turn in which entries are applied and reads are served.
    pub(super) fn apply(&mut self, now: Now, turn: &mut Turn) {
        let Self { group, clients, subscribers, .. } = self;
        let tracks = clients.trackers.listens();
        let watches = clients.watches.listens();
        group.listen(Interests {
            messages: subscribers.listens(),
            keys: tracks || watches || !clients.waiters.is_empty(),
            writers: tracks || subscribers.has_unconfirmed(),
            entries: watches || !subscribers.starts.is_empty(),
        });

        let mut pass = group.begin_applying(now, turn);
        // A snapshot may have ended writes. The reads before them must not be served for a later write.
        clients.take_outputs(group);
        while let Some(pass) = &mut pass
            && let Some(stop) =
                self.group.apply(now, pass, self.clients.connections.loads.reading > 0)
        {
            self.act_between_entries(now, stop);
        }
        self.group.end_applying(now, turn, pass);
        self.pass_on_events(now.time);

        // A write whose entry was replaced takes the reads behind it back, before they could be served.
        let Self { group, clients, .. } = self;
        clients.take_outputs(group);
        if group.confirm_reads() {
            clients.catch_ups.confirm(group.confirmed_read(), &mut clients.outbox.replies);
            turn.has_more_work |= clients.connections.serve_ready_reads(group, now);
            turn.has_more_work |= group.continue_listings();
        }
        group.look_after_state(now, turn);
    }

    #[inline]
    fn act_between_entries(&mut self, now: Now, stop: Stop) {
        let Self { group, clients, forwarding, .. } = self;
        match stop {
            Stop::BeforeWrite { ticket, stamp_ms } => {
                clients.connections.serve_reads_before(group, now, ticket, stamp_ms);
            }
            Stop::BeforeForward { id, entry, stamp_ms } => {
                clients.indeterminate.note_committed(id, entry);
                forwarding.reclaim(group, &mut clients.connections, now, (id, entry), stamp_ms);
            }
            Stop::AfterEvents { first_event } => {
                // The client of another shard's node has its buffers there.
                let totals = &mut clients.connections.totals;
                let has_room = |ticket: Ticket, bytes| {
                    ticket.source() != RequestSource::Client || totals.count_unclaimed(bytes)
                };

                let mut replies = Vec::new();
                let state = &mut group.between_entries(first_event);
                clients.waiters.serve_readers(state, has_room, &mut replies);
                for (ticket, reply) in replies {
                    clients.answer(ticket, reply);
                }
            }
        }
    }

    fn pass_on_events(&mut self, now: Time) {
        let Self { group, clients, forwarding, subscribers, sentinel, monitor, .. } = self;
        let mut events = group.take_events();
        subscribers.find_gaps(group, now, &mut events);
        clients.writers.resolve(&mut events);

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
