//! Replication: the leader sends entries to its followers, and handles their responses.
//!
//! This is a part of [`Leader`]. Each follower's [`Progress`] says how much the leader can send to
//! it. From that, this module decides which entries to send, which ones the journal has to read
//! first, and which followers need a snapshot.

use std::time::Duration;

use super::core::RaftCore;
use super::entry::{Entry, EntryId, Index, NodeId};
use super::leader::Leader;
use super::message::{Append, AppendResponse, HeartbeatResponse, Message};
use super::progress::{Progress, State};
use super::ready::{Fetch, Ready};
use super::time::Time;

/// How long the leader collects entries for a read replica that has been sent the whole log.
const BATCH_TIME: Duration = Duration::from_millis(10);

/// How long the journal keeps dropped entries for a follower that doesn't advance.
const DROPPED_ENTRIES_KEPT: Duration = Duration::from_secs(60);

impl Leader {
    /// Handles the response to an append.
    pub fn on_append_response(
        &mut self,
        core: &mut RaftCore,
        now: Time,
        from: NodeId,
        response: AppendResponse,
    ) {
        let Some(progress) = self.progress.get_mut(&from) else { return };
        progress.heard_at = Some(now);
        progress.is_link_lost = false;

        match response {
            AppendResponse::Accepted { matched, received } => {
                let is_possible = matched <= received && core.has_index(received);
                if is_possible {
                    // The follower loads its snapshot until a heartbeat response says otherwise.
                    if matches!(progress.state, State::Snapshot { .. }) {
                        progress.is_serving = false;
                    }
                    progress.on_accepted(matched, received, self.rounds.latest(), now);
                }
            }
            AppendResponse::Rejected { at, hint } => {
                // The terms of entries that have left memory can't be compared with the hint.
                let last_match = if hint.index < core.log.base().index {
                    hint.index
                } else {
                    core.log.last_possible_match(hint.index, hint.term).index
                };
                progress.on_rejected(at, last_match.next(), now);
            }
        }
    }

    /// Handles the response to a heartbeat. It extends the lease, confirms reads, and acknowledges
    /// entries like the response to an append. It also shows whether the follower has restarted, has
    /// lost acknowledged entries, or has stopped receiving entries.
    pub fn on_heartbeat_response(
        &mut self,
        core: &mut RaftCore,
        now: Time,
        from: NodeId,
        response: HeartbeatResponse,
    ) {
        let was_silent = !self.heard_lately(core, from, now);
        let Some(progress) = self.progress.get_mut(&from) else { return };
        let HeartbeatResponse { round, matched, received, durable, has_room, is_serving } =
            response;
        if round > self.rounds.latest() || matched > received || !core.has_index(received) {
            log::warn!("ignored an impossible heartbeat response from {}", core.name_of(from));
            return;
        }
        progress.heard_at = Some(now);
        progress.is_link_lost = false;

        // A late response must not overwrite what a newer one has reported.
        if round > progress.confirmed {
            if (has_room && !progress.has_room) || (is_serving && !progress.is_serving) {
                // Entries that the follower had no room for are sent again soon.
                progress.retries = 0;
            }
            progress.has_room = has_room;
            progress.is_serving = is_serving;
            progress.received_when_asked = received;
            progress.confirmed = round;

            let sent_at = self.rounds.sent_at(round);
            progress.promised_at = sent_at.or(progress.promised_at);
            progress.round_trip = sent_at.map(|sent_at| now.since(sent_at));
        }

        // The response is compared with what the follower has acknowledged before. If its round began
        // before that acknowledgement arrived, it may be the older of the two, and would look like a loss.
        let acknowledged = progress.matched;
        if round > progress.matched_round {
            if durable < acknowledged && !progress.rolled_back {
                log::error!(
                    "{name} has lost acknowledged entries: its disk had them up to {acknowledged}, \
                     and now only up to {durable}. It no longer helps to commit; restart it \
                     with an empty data directory, --rebuild and --join",
                    name = core.name_of(from),
                );
                progress.rolled_back = true;
            } else if received < acknowledged {
                // The follower has restarted, and doesn't know yet how far the logs agree.
                if matches!(progress.state, State::Replicate(_)) {
                    progress.probe();
                }
            } else if received > Index(0) {
                // A follower reports 0 until it has accepted an append of this leader.
                progress.on_accepted(matched, received, self.rounds.latest(), now);
            }
        }

        // The time in which a follower was down says nothing about its link.
        if was_silent {
            progress.delivered_at = now;
        }
        progress.on_heartbeat(received, now);
        if progress.is_stalled(core.config.election_timeout_min, now) {
            Self::send_check(core, from, progress, now);
        }
        self.confirm_waiting_reads(core, now);
    }

    /// Sends an empty append behind those in flight.
    fn send_check(core: &mut RaftCore, node: NodeId, progress: &mut Progress, now: Time) {
        let Some(prev) = progress.begin_check(now) else { return progress.probe() };
        let check = Append { prev, entries: Vec::new(), commit: core.commit() };
        core.send(node, Message::Append(check));
    }

    /// Notes that the link for entries to a follower works, although its log doesn't grow.
    pub(super) fn on_receiving(&mut self, now: Time, from: NodeId, drops_entries: bool) {
        let Some(progress) = self.progress.get_mut(&from) else { return };
        progress.delivered_at = now;
        progress.drops_entries = drops_entries;
        if !progress.has_room {
            progress.reported_full_at = Some(now);
        }
        if drops_entries && progress.last_drop.is_none_or(|(index, _)| index < progress.matched) {
            progress.last_drop = Some((progress.matched, now));
        }
    }

    /// The index after which followers still need the entries that they have dropped. Without those,
    /// a follower that only waits for its own snapshot would need one of the leader.
    pub(super) fn dropped_after(&self, now: Time) -> Option<Index> {
        let takers = self.progress.values().filter(|progress| progress.takes_entries());
        let drops = takers.filter_map(|progress| progress.last_drop);
        drops.filter(|&(_, at)| now.since(at) < DROPPED_ENTRIES_KEPT).map(|(index, _)| index).min()
    }

    /// The full followers that have been dropping the same entry for at least this long.
    pub(super) fn stuck_followers(
        &self,
        core: &RaftCore,
        now: Time,
        time: Duration,
    ) -> Vec<NodeId> {
        let is_stuck = |node, progress: &Progress| {
            let has_waited = |(index, at)| index == progress.matched && now.since(at) >= time;
            !progress.has_room
                && progress.drops_entries
                && progress.matched < core.log.last().index
                && progress.last_drop.is_some_and(has_waited)
                && self.heard_lately(core, node, now)
        };
        let stuck = self.progress.iter().filter(|&(&node, progress)| is_stuck(node, progress));
        stuck.map(|(&node, _)| node).collect()
    }

    /// Sends entries that the journal has read, if the follower still needs them.
    pub fn on_entries_read(
        &mut self,
        core: &mut RaftCore,
        now: Time,
        fetch: Fetch,
        read: Option<(EntryId, Vec<Entry>)>,
    ) {
        let Some(progress) = self.progress.get_mut(&fetch.node) else { return };
        let was_fetching = std::mem::take(&mut progress.is_fetching);
        if !was_fetching || fetch.from != progress.next {
            return;
        }

        match read {
            Some((prev, entries))
                if prev.index == progress.next.prev() && core.is_consecutive(prev, &entries) =>
            {
                progress.fetched = Some((prev, entries));
                Self::send_fetched(core, fetch.node, progress, now);
            }
            Some(_) => {}
            None => progress.state = State::Snapshot { announced: false },
        }
    }

    /// Sends entries that the journal has read, as far as the window allows.
    fn send_fetched(core: &mut RaftCore, node: NodeId, progress: &mut Progress, now: Time) {
        while progress.can_send(core.config.inflight_bytes)
            && let Some((prev, entries)) = progress.take_fetched(core.config.append_bytes)
        {
            Self::append_to(core, node, progress, prev, entries, now);
        }
    }

    /// Sends each follower as much as its progress allows.
    ///
    /// All voters get new entries at once. Sending to one of them less often gains no throughput,
    /// and makes each commit depend on one particular follower. No commit waits for a read replica,
    /// so it gets them in batches, which saves both nodes a message and a wake-up for each.
    pub(super) fn replicate(&mut self, core: &mut RaftCore, now: Time, ready: &mut Ready) {
        let majority_has_room = self.majority_has_room(core, now);
        for (&node, progress) in &mut self.progress {
            progress.end_batch_if_due(now);
            if progress.batch_until.is_some() {
                continue;
            }
            if majority_has_room && !progress.wants_entries(now, 2 * core.config.heartbeat_interval)
            {
                // The majority has room without this follower. The little that fits on its disk is
                // kept for a time when it is needed. A full follower asks for entries after each
                // heartbeat, so the leader stops sending soon after it has stopped asking.
                continue;
            }

            if matches!(progress.state, State::Snapshot { announced: false }) {
                progress.state = State::Snapshot { announced: true };
                ready.snapshot_to.push(node);
            }
            Self::send_fetched(core, node, progress, now);
            Self::send_from_log(core, node, progress, now, ready);
        }
    }

    /// Sends entries from memory, as far as the window allows. If the next one has left memory, the
    /// journal is asked for it.
    fn send_from_log(
        core: &mut RaftCore,
        node: NodeId,
        progress: &mut Progress,
        now: Time,
        ready: &mut Ready,
    ) {
        while progress.can_send(core.config.inflight_bytes) {
            let is_probing = matches!(progress.state, State::Probe { .. });
            let Some(prev) = core.log.id_at(progress.next.prev()) else {
                progress.is_fetching = true;
                let from = progress.next;
                let to = core.log.base().index;
                // A read waits for the journal's next sync, so it has to fill the whole window.
                let limit_bytes = core.config.inflight_bytes;
                ready.fetch.push(Fetch { node, from, to, limit_bytes });
                break;
            };

            let mut entries = core.log.slice(progress.next, core.config.append_bytes);
            // A member mustn't act on its own removal before that is committed.
            if let Some(removal) = progress.removal {
                entries.retain(|entry| entry.id.index <= last_visible(core, removal));
            }
            // A probe is sent even without entries, to learn whether the follower has `prev`.
            if entries.is_empty() && !is_probing {
                break;
            }
            Self::append_to(core, node, progress, prev, entries, now);

            // Once a read replica has caught up, further entries gather for it, to save messages.
            let has_whole_log = !is_probing && progress.next > core.log.last().index;
            if has_whole_log && core.membership().is_read_replica(node) {
                progress.batch_until = Some(now + BATCH_TIME);
            }
        }
    }

    /// All followers that can continue from the log in memory have it up to here.
    ///
    /// Without this, half of what a follower needs after a short interruption would have left
    /// memory. The journal returns entries more slowly than clients write new ones, so it might
    /// never catch up.
    pub(super) fn held_by_all(&self, core: &RaftCore, now: Time) -> Index {
        let can_continue = |(node, progress): &(&NodeId, &Progress)| {
            let needs_snapshot = matches!(progress.state, State::Snapshot { .. });
            !needs_snapshot && !progress.rolled_back && self.heard_lately(core, **node, now)
        };
        let matched =
            self.progress.iter().filter(can_continue).map(|(_, progress)| progress.matched);
        matched.min().unwrap_or(Index(u64::MAX))
    }

    pub(super) fn append_to(
        core: &mut RaftCore,
        node: NodeId,
        progress: &mut Progress,
        prev: EntryId,
        entries: Vec<Entry>,
        now: Time,
    ) {
        let last = entries.last().map_or(prev, |entry| entry.id);
        progress.on_sent(last, entries.iter().map(Entry::size).sum(), now);
        core.send(node, Message::Append(Append { prev, entries, commit: core.commit() }));
    }

    /// Forgets removed members whose removal is committed, once they have stored it. Those that
    /// haven't responded for ten election timeouts, or never in this term, are forgotten, too.
    pub(super) fn forget_removed_members(&mut self, core: &RaftCore, now: Time) {
        let timeout = core.config.election_timeout_max * 10;
        self.progress.retain(|_, progress| match progress.removal {
            Some(removal) if core.commit() >= removal => {
                let is_gone = progress.heard_at.is_none_or(|at| now.since(at) >= timeout);
                progress.matched < removal && !is_gone
            }
            _ => true,
        });
    }

    /// Whether a follower can continue only from a snapshot.
    pub fn needs_snapshot(&self, node: NodeId) -> bool {
        let progress = self.progress.get(&node);
        progress.is_some_and(|progress| matches!(progress.state, State::Snapshot { .. }))
    }

    /// Whether the next entry that a follower needs isn't in memory.
    pub fn needs_journal(&self, core: &RaftCore, node: NodeId) -> bool {
        let progress = self.progress.get(&node);
        progress.is_some_and(|progress| progress.next <= core.log.base().index)
    }
}

/// The last entry to send to a member that the entry at `removal` removes. The member gets that
/// entry only once it is committed. Otherwise it would stop starting elections because of a removal
/// that may never be committed.
fn last_visible(core: &RaftCore, removal: Index) -> Index {
    if core.commit() >= removal { removal } else { removal.prev() }
}
