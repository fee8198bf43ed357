//! The follower: it appends the leader's entries and reports how much of its log is durable.
//!
//! `verified` is the index up to which the follower's log agrees with the leader's, as far as it
//! knows in this term. Entries after it may come from an earlier leader. `matched` is the smaller
//! of `verified` and the durable index, and it is what the leader counts. The follower calculates
//! it for each response and sends a new one whenever it grows. So no response has to wait in a
//! queue until the disk is done.
//!
//! If a leader's log contradicts an entry that is committed here, this node stops and names both
//! entries. One of the two has lost acknowledged data, and guessing could spread the loss.

use super::core::RaftCore;
use super::entry::{Entry, EntryId, Index, NodeId, Payload};
use super::message::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, Message, ReadId, ReadIndex,
    ReadIndexResponse,
};
use super::ready::Fault;
use super::room::stored_bytes;
use super::time::Time;

/// The state of a follower. It follows a leader or waits for one.
#[derive(Debug, Clone, Default)]
pub struct Follower {
    /// The leader of the current term. `None` until it has sent a message.
    pub leader: Option<NodeId>,
    /// The log agrees with the leader's up to here, durable or not.
    pub(super) verified: Index,
    /// The `matched` of the last response to an append.
    sent_matched: Index,
    /// Whether the leader needs a response to an append, even if `matched` hasn't grown.
    response_due: bool,
    /// The first of the entries that it has last dropped for lack of room.
    dropped: Option<Dropped>,
    /// The time from which it asks again to watch commits.
    watch_due: Time,
    /// The last commit index that it got for that. It may have overtaken its entries.
    announced: Index,
    /// The commit index in the leader's last heartbeat. This node's log may be shorter.
    pub(super) leader_commit: Option<Index>,
}

/// An entry that a follower has dropped.
#[derive(Debug, Clone, Copy)]
struct Dropped {
    index: Index,
    /// The grant that it needs.
    bytes: u64,
    /// Whether the follower has asked for it again.
    is_requested: bool,
}

impl Follower {
    /// Creates a follower of `leader`, or one that waits for a leader.
    pub fn new(leader: Option<NodeId>) -> Self {
        Self { leader, ..Self::default() }
    }

    /// The log agrees with the leader's and is durable up to here.
    pub fn matched(&self, core: &RaftCore) -> Index {
        let durable = core.durability.durable_index();
        self.verified.min(durable)
    }

    /// Whether it has dropped entries, and has yet to ask for them again.
    fn drops_entries(&self) -> bool {
        self.dropped.is_some_and(|dropped| !dropped.is_requested)
    }

    /// The grant that the next entry needs, if that was dropped; otherwise 0.
    #[inline]
    pub(super) fn dropped_bytes(&self) -> u64 {
        let lacking = self.dropped.filter(|dropped| dropped.index > self.verified);
        lacking.map_or(0, |dropped| dropped.bytes)
    }

    /// Handles AppendEntries as in Figure 2. `Err` if the leader's log has another entry where this
    /// node has a committed one.
    pub fn on_append(
        &mut self,
        core: &mut RaftCore,
        now: Time,
        from: NodeId,
        append: Append,
    ) -> Result<(), Fault> {
        core.on_leader_message(now);
        let Append { prev, mut entries, commit } = append;

        if !core.is_consecutive(prev, &entries) {
            log::warn!("ignored a malformed append from {}", core.name_of(from));
            return Ok(());
        }
        if !Self::has_previous_entry(core, prev)? {
            self.reject(core, from, prev);
            return Ok(());
        }

        // Entries for which memory or the disk has no room are dropped, and asked for again later.
        let is_probe = entries.is_empty();
        let has_backlog = core.backlog_exceeds(core.config.backlog_limit_bytes());
        let count = Self::count_that_fit(core, &entries, has_backlog);
        if let Some(entry) = entries.get(count) {
            self.dropped = Some(Dropped {
                index: entry.id.index,
                bytes: stored_bytes(entry),
                is_requested: false,
            });
        }
        entries.truncate(count);

        let last = entries.last().map_or(prev.index, |entry| entry.id.index);
        if self.contradicts_itself(core, &entries) {
            log::error!(
                "ignored an append from {}: it contradicts an earlier one of the same term",
                core.name_of(from)
            );
            return Ok(());
        }
        for entry in entries {
            core.append_or_replace(entry)?;
        }

        // A late or duplicated append can end before `verified`. It takes nothing back.
        self.verified = self.verified.max(last);
        // If the entries aren't durable yet, the response is sent when they are.
        self.response_due |= is_probe || core.durability.durable_index() >= self.verified;
        // A commit index that the leader has announced separately may have overtaken these entries.
        core.commit_to(commit.max(self.announced).min(self.verified));
        // Until the next heartbeat, deletes could use up the reserve.
        if core.is_down_to_reserve() {
            self.report_delivery(core, from);
        }
        Ok(())
    }

    /// Number of entries that fit into memory and on the disk. The leader sends the others again.
    ///
    /// Entries stay in memory until they are durable and applied. Without this limit, each new leader
    /// and each new connection could add a window full of entries while the disk hangs, and a node
    /// that applies entries more slowly than the majority would grow without end.
    fn count_that_fit(core: &RaftCore, entries: &[Entry], has_backlog: bool) -> usize {
        let has_to_wait = has_backlog || core.disk_lags();
        let room_bytes = if has_to_wait { 0 } else { core.room_for_commands() };

        let mut bytes = 0;
        let mut granted_bytes = 0;
        for (position, entry) in entries.iter().enumerate() {
            if core.log.holds(entry.id) {
                continue;
            }
            if matches!(entry.payload, Payload::Command(_)) {
                bytes += entry.size();
                granted_bytes += stored_bytes(entry);
            }
            // A new cluster format takes disk space outside of the journal.
            let lacks_space = entry.payload.format().is_some() && !core.journal_has_room();
            if bytes > room_bytes || granted_bytes > core.grant_bytes || lacks_space {
                return position;
            }
        }
        entries.len()
    }

    /// Whether the leader sends another entry than before at the same index in the same term.
    fn contradicts_itself(&self, core: &RaftCore, entries: &[Entry]) -> bool {
        let mut verified = entries.iter().take_while(|entry| entry.id.index <= self.verified);
        verified.any(|entry| {
            let differs = core.log.id_at(entry.id.index).is_some_and(|ours| ours != entry.id);
            differs && entry.id.index > core.commit()
        })
    }

    /// Whether this log has `prev`, the entry before those in an append. Up to the commit index it
    /// agrees with the log of every later leader, so `prev` may have left memory. `Err` if it is
    /// known to differ there.
    fn has_previous_entry(core: &RaftCore, prev: EntryId) -> Result<bool, Fault> {
        if prev.index > core.commit() {
            return Ok(core.log.holds(prev));
        }
        match core.log.id_at(prev.index) {
            Some(ours) if ours != prev => Err(Fault::Diverged { ours, theirs: prev }),
            _ => Ok(true),
        }
    }

    /// Tells the leader that this log doesn't have `prev`, and where the two may agree.
    fn reject(&self, core: &mut RaftCore, from: NodeId, prev: EntryId) {
        let hint = core.log.last_possible_match(prev.index.prev(), prev.term);
        let response = AppendResponse::Rejected { at: prev.index, hint };
        core.send(from, Message::AppendResponse(response));
    }

    /// Renews the promise to vote for no other node, advances the commit index, and responds at once.
    /// A heartbeat that asks for too long a promise is ignored.
    pub fn on_heartbeat(
        &mut self,
        core: &mut RaftCore,
        now: Time,
        from: NodeId,
        heartbeat: Heartbeat,
    ) {
        if heartbeat.promise > core.config.longest_promise {
            // When this node restarts, it promises only the length in its own settings. The
            // leader's lease could then last longer than that promise.
            log::warn!(
                "ignored a heartbeat from {}: it asks for a promise of {:?}, but this node gives \
                 at most {:?}. Run the same version on all nodes",
                core.name_of(from),
                heartbeat.promise,
                core.config.longest_promise
            );
            return;
        }

        core.promise.set_length(heartbeat.promise);
        core.on_leader_message(now);
        core.commit_to(heartbeat.commit.min(self.verified));
        self.leader_commit = Some(heartbeat.commit);

        let response = HeartbeatResponse {
            round: heartbeat.round,
            matched: self.matched(core),
            received: self.verified,
            // An installed snapshot counts as durable, although the journal doesn't know it yet.
            // Without this, the leader would think that the disk has lost entries.
            durable: core.durability.durable_index().max(core.log.base().index),
            has_room: core.has_room(),
            is_serving: !core.suspended && !core.is_loading,
        };
        core.send(from, Message::HeartbeatResponse(response));

        // Otherwise the leader would blame its link for the entries that this node has dropped.
        // And it would send a full node no entries, although only the deletes among them can free it.
        if self.drops_entries() || (core.is_full && core.journal_has_room()) {
            self.report_delivery(core, from);
        }
    }

    /// Tells the leader that its link isn't the reason why this log doesn't grow.
    pub(super) fn report_delivery(&self, core: &mut RaftCore, leader: NodeId) {
        let drops_entries = self.drops_entries() || core.is_down_to_reserve();
        core.send(leader, Message::Receiving { drops_entries });
    }

    /// Handles the read index that this node has asked for. That index is committed, so the node
    /// can also apply entries up to it.
    pub fn on_read_index(&mut self, core: &mut RaftCore, response: ReadIndexResponse) {
        if response.id == ReadId::WATCH {
            self.announced = response.index;
        }
        core.reads.confirm(response.id, response.index);
        core.commit_to(response.index.min(self.verified));
    }

    /// Notes that this node has everything up to `last`, the end of a snapshot of the leader. So
    /// the two logs agree up to there. The leader gets a response.
    pub fn note_verified(&mut self, last: Index) {
        self.verified = self.verified.max(last);
        self.response_due = true;
    }

    /// Makes the leader send the dropped entries again, once this node has room for them.
    /// By itself, the leader would retry only after pauses that grow to many seconds, and commits may
    /// depend on this node.
    fn ask_for_dropped_entries(&mut self, core: &mut RaftCore, leader: NodeId) {
        if !self.drops_entries() || !core.has_regained_room(self.dropped_bytes()) {
            return;
        }

        self.dropped = self.dropped.map(|dropped| Dropped { is_requested: true, ..dropped });
        let hint = core.log.id_at(self.verified).unwrap_or(core.log.base());
        let response = AppendResponse::Rejected { at: hint.index.next(), hint };
        core.send(leader, Message::AppendResponse(response));
    }

    /// Tells the leader how much of the log is durable, if that has grown or a response is due.
    /// Asks it for a read index, if reads wait for one.
    pub fn send_updates(&mut self, core: &mut RaftCore, now: Time) {
        let Some(leader) = self.leader else { return };
        let matched = self.matched(core);
        if self.response_due || matched > self.sent_matched {
            self.response_due = false;
            self.sent_matched = matched;
            let response = AppendResponse::Accepted { matched, received: self.verified };
            core.send(leader, Message::AppendResponse(response));
        }
        self.ask_for_dropped_entries(core, leader);

        let retry_interval = core.config.election_timeout_min / 3;
        if core.watches_commits && now >= self.watch_due {
            self.watch_due = now + retry_interval;
            core.send(leader, Message::ReadIndex(ReadIndex { id: ReadId::WATCH }));
        }
        if let Some(id) = core.reads.request_due(leader, retry_interval, now) {
            core.send(leader, Message::ReadIndex(ReadIndex { id }));
        }
    }
}
