//! Snapshots: taking them, sending them to followers, and receiving them.
//!
//! This module decides what to do. The files themselves are written and read elsewhere: each task
//! is a [`SnapshotJob`], and its result comes back as a [`SnapshotReport`].
//!
//! - *Taking* a snapshot of this node's own state is in `take`.
//! - *Sending:* the leader offers its newest snapshot to a follower that needs entries which the
//!   journal no longer has. The follower requests the chunks, so a slow one sets the pace; see
//!   `download`.
//! - *Receiving:* once the file is checked and durable, Raft decides whether it is newer than what
//!   this node has.
//! - *Loading:* if so, the node drops its keys and loads the new ones, a few pieces per turn. So it
//!   never holds both.
//! - *Requesting:* a follower may want a snapshot that its log doesn't need; see `wanted`.
//! - *Refusing:* a snapshot that doesn't fit on the disk waits while the node frees space; see
//!   `disk_space`. If that doesn't help, the node ignores offers for a while, and twice as long each
//!   time. If the data shrinks meanwhile, the leader offers a smaller snapshot; see `shrunk_data`.
//!
//! A chunk has 1 MiB. The wait after a snapshot that didn't fit grows from 2 seconds to 5 minutes,
//! and the part that has arrived is deleted.

mod disk_space;
mod loading;
mod shrunk_data;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::backups::Backups;
use super::download::Download;
use super::jobs::{SnapshotInfo, SnapshotJob, SnapshotMessage, SnapshotReport};
use super::outgrown::{Outgrown, replica_machine_bytes};
use super::skip;
use super::take::OwnSnapshots;
use crate::fsm::{Fsm, Restore};
use crate::raft::{EntryId, Index, NodeId, Raft, SnapshotMeta, Term, Time};
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::integrity::state_check::StateChecks;
use crate::replica::group::members::lag::Lag;
use crate::replica::group::messages::PeerMessage;
use crate::replica::group::outputs::Outputs;
use crate::replica::group::time::log_clock::Now;
use crate::request::warnings::{self, Warning};

/// How long to wait for the other node before an offer is sent again.
const RESEND_DELAY: Duration = Duration::from_secs(1);

/// A transfer is given up if the other node is silent for this long.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long offers are refused after the first snapshot that didn't fit on the disk.
const FIRST_REFUSAL: Duration = Duration::from_secs(2);

/// A snapshot that this leader sends to a follower. It doesn't change as long as its file can be
/// read, even if messages get lost. If each newer snapshot replaced it, a follower might never get
/// a complete one.
#[derive(Debug, Clone, Copy)]
struct Sending {
    snapshot: SnapshotInfo,
    /// How far the file was sent. The first chunk doesn't count, unless it is the whole file.
    sent_bytes: u64,
    /// Whether the follower has requested any chunk of it.
    was_requested: bool,
    /// Whether the follower has the snapshot. Then the journal still keeps the entries after it,
    /// until the follower has caught up with the entries in memory.
    has_arrived: bool,
    /// Whether the follower has requested the snapshot to replace a wrong state, or to skip its
    /// backlog. Its log doesn't need one.
    is_repair: bool,
    last_contact_at: Time,
    offered_at: Time,
}

impl Sending {
    /// Creates a transfer. The snapshot is offered in this turn.
    fn new(snapshot: SnapshotInfo, is_repair: bool, now: Time) -> Self {
        Self {
            snapshot,
            sent_bytes: 0,
            was_requested: false,
            has_arrived: false,
            is_repair,
            last_contact_at: now,
            offered_at: Time::ZERO,
        }
    }
}

/// A snapshot that this node receives.
#[derive(Debug)]
struct Receiving {
    from: NodeId,
    /// The term in which the sender leads.
    term: Term,
    last: EntryId,
    size_bytes: u64,
    /// The bytes that were available on the disk when the download began.
    available_bytes: u64,
    download: Download,
    last_contact_at: Time,
}

/// The last snapshot that didn't fit on the disk, and the time in which offers are refused.
#[derive(Debug, Clone, Copy)]
struct OfferRefusal {
    snapshot: SnapshotInfo,
    since: Time,
    length: Duration,
    /// The bytes that had seemed available for the download that has failed, or 0 if none was begun.
    failed_with_bytes: u64,
    /// Whether space was freed since, which ends the wait. The next refusal is longer nevertheless.
    is_lifted: bool,
}

/// What a node knows about snapshots, its own and those in transfer.
#[derive(Debug, Default)]
pub struct Snapshots {
    pub own: OwnSnapshots,
    pub backups: Backups,
    pub(in crate::replica::group) outgrown: Outgrown,
    sending: BTreeMap<NodeId, Sending>,
    /// The last entry of the snapshot that was too large for a stuck follower, until there is a newer one.
    too_large: Option<Index>,
    receiving: Option<Receiving>,
    /// The last offer that had to wait for disk space, and its time.
    waiting_offer: Option<(SnapshotInfo, Time)>,
    refusal: Option<OfferRefusal>,
    /// The state of the snapshot that is being loaded; `None` also after a piece was invalid.
    loading: Option<Box<Restore>>,
}

impl Snapshots {
    /// Begins with the snapshot from which `fsm` was restored, if any.
    pub fn new(newest: Option<SnapshotInfo>, fsm: &Fsm) -> Self {
        Self { own: OwnSnapshots::new(newest, fsm), ..Self::default() }
    }

    /// When a message has to be sent again, or a step of a backup is late.
    pub fn wake_at(&self) -> Option<Time> {
        let sending = self.sending.values().map(|sending| sending.offered_at + RESEND_DELAY);
        let receiving = self.receiving.as_ref().map(|receiving| receiving.download.check_at());
        sending.chain(receiving).chain(self.backups.deadlines()).min()
    }

    /// The journal has to keep the entries after this index, for followers that get a snapshot or
    /// have dropped entries. A node that is low on disk space keeps none for them.
    pub fn pinned(&self, raft: &Raft, now: Time) -> Option<Index> {
        if self.own.disk.is_low_on_space() {
            return None;
        }
        let after_snapshots = self.sending.values().map(|sending| sending.snapshot.last.index);
        after_snapshots.chain(raft.pinned(now)).min()
    }

    /// Says that this node needs a snapshot which doesn't fit on its disk, if so.
    pub fn warning(&self) -> Option<Warning> {
        let OfferRefusal { snapshot, length, .. } = self.refusal?;
        Some(warnings::snapshot_too_large(snapshot.size_bytes, length.as_secs()))
    }

    /// Does the work that is due for all snapshots. Returns whether there is more for the next
    /// turn.
    pub fn take_and_transfer(&mut self, core: &mut Core, now: Now) -> bool {
        // Another leader may still have had the entries.
        self.refusal.take_if(|refusal| refusal.snapshot.last.index < core.applied.index);

        self.own.start(core, now.time, self.receiving.is_some());
        let is_sending =
            self.sending.values().any(|sending| !sending.has_arrived) || self.backups.are_reading();
        let has_more = self.own.continue_or_abandon(core, now.time, is_sending);

        self.offer_smaller_snapshot(core, now.time);
        self.repeat_offers_or_end_transfers(&mut core.outputs, &mut core.raft, now.time);
        self.request_snapshot_and_chunks(core, now.time);
        has_more
    }

    /// Decides whether a snapshot is quicker than applying this follower's backlog.
    pub fn skip_backlog(&self, core: &mut Core, now: Time, lag: &Lag) {
        if self.receiving.is_none() {
            core.wanted_snapshot.wish = skip::wish(core, now, lag);
        } else if !skip::is_worthwhile(lag) {
            core.wanted_snapshot.wish = None;
        }
    }

    fn refuses_offers(&self, now: Time) -> bool {
        self.refusal
            .is_some_and(|refusal| !refusal.is_lifted && now < refusal.since + refusal.length)
    }

    /// Starts to send the newest snapshot to followers that need entries which the journal no
    /// longer has.
    pub fn send_snapshots(&mut self, raft: &mut Raft, now: Time, nodes: &[NodeId]) {
        for &node in nodes {
            match self.own.newest {
                Some(snapshot) => {
                    let is_repair = false;
                    self.sending.insert(node, Sending::new(snapshot, is_repair, now));
                }
                None => raft.snapshot_ended(node),
            }
        }
    }

    /// Sends a snapshot to a follower that has requested one. If the newest one is too old, a new one
    /// is taken first.
    fn send_repair(&mut self, core: &Core, now: Time, from: NodeId, since: Index) {
        if !core.leads || core.fault.is_some() || !core.raft.membership().contains(from) {
            return;
        }

        let Some(newest) = self.own.newest.filter(|newest| newest.last.index >= since) else {
            self.own.needed_since = since;
            return;
        };

        // A transfer in flight continues if its snapshot is new enough.
        let is_repair = true;
        let new = Sending::new(newest, is_repair, now);
        let sending = self.sending.entry(from).or_insert(new);
        if sending.snapshot.last.index >= since {
            sending.is_repair = true;
        } else {
            *sending = new;
        }
    }

    /// Repeats the offers that followers haven't acted on, and ends the transfers that are finished
    /// or have timed out.
    fn repeat_offers_or_end_transfers(
        &mut self,
        outputs: &mut Outputs,
        raft: &mut Raft,
        now: Time,
    ) {
        let mut ended = Vec::new();
        for (&node, sending) in &mut self.sending {
            let has_snapshot = !sending.is_repair && !raft.needs_snapshot(node);
            if has_snapshot {
                // No offer is sent. This only keeps `wake_at` from returning a time in the past.
                sending.offered_at = now;
                if !sending.has_arrived {
                    sending.has_arrived = true;
                    outputs.effects.snapshots.push(SnapshotJob::Close(node));
                }
                if raft.heard_lately(node, now) {
                    sending.last_contact_at = now;
                }
            }

            // The journal keeps the entries behind the snapshot until the follower needs none of
            // them. It falls behind while it loads the keys.
            let is_done = has_snapshot && !raft.needs_journal(node) && raft.is_serving(node);
            if is_done || now.since(sending.last_contact_at) >= TRANSFER_TIMEOUT {
                ended.push(node);
            } else if !has_snapshot && now.since(sending.offered_at) >= RESEND_DELAY {
                sending.offered_at = now;
                let SnapshotInfo { last, size_bytes } = sending.snapshot;
                let offer = SnapshotMessage::Offer { last, size_bytes };
                outputs.send(node, PeerMessage::Snapshot(offer));
            }
        }

        for node in ended {
            self.end_sending(outputs, raft, node);
        }
    }

    fn end_sending(&mut self, outputs: &mut Outputs, raft: &mut Raft, node: NodeId) {
        self.sending.remove(&node);
        outputs.effects.snapshots.push(SnapshotJob::Close(node));
        raft.snapshot_ended(node);
    }

    /// Ends all transfers. It keeps receiving a snapshot that has to replace its state.
    pub fn give_up_transfers(&mut self, core: &mut Core) {
        let nodes: Vec<NodeId> = self.sending.keys().copied().collect();
        for node in nodes {
            self.end_sending(&mut core.outputs, &mut core.raft, node);
        }
        if !core.wanted_snapshot.replaces_state() {
            self.give_up_download(&mut core.outputs);
        }
    }

    /// Ends the download, and deletes its file. The worker does that itself for each end that it reports.
    fn give_up_download(&mut self, outputs: &mut Outputs) {
        if self.receiving.take().is_some() {
            outputs.effects.snapshots.push(SnapshotJob::AbandonReceived);
        }
    }

    /// Requests the wanted snapshot, and the next chunks.
    pub fn request_snapshot_and_chunks(&mut self, core: &mut Core, now: Time) {
        // The snapshot in transfer may be too old to replace the state.
        let is_needed = self.receiving.is_none() || core.wanted_snapshot.replaces_state();
        if is_needed
            && !self.refuses_offers(now)
            && let Some((leader, request)) = core.wanted_snapshot.take_request(&core.raft, now)
        {
            core.outputs.send(leader, request);
        }

        let Some(receiving) = &mut self.receiving else { return };
        if now.since(receiving.last_contact_at) >= TRANSFER_TIMEOUT {
            let sender = receiving.from;
            self.give_up_download(&mut core.outputs);
            log::warn!(
                "{} gives up receiving a snapshot, because {} sent nothing for {} s: it waits for \
                 another offer",
                core.config.name,
                core.raft.name_of(sender),
                TRANSFER_TIMEOUT.as_secs()
            );
            return;
        }

        for offset in receiving.download.take_requests(now) {
            let request = SnapshotMessage::RequestChunk { last: receiving.last, offset };
            core.outputs.send(receiving.from, PeerMessage::Snapshot(request));
        }
    }

    /// Handles a message about a snapshot.
    pub fn on_message(
        &mut self,
        core: &mut Core,
        now: Now,
        from: NodeId,
        message: SnapshotMessage,
    ) {
        match message {
            SnapshotMessage::Offer { last, size_bytes } => {
                // The state is to be replaced by one that has at least this index.
                let since = core.wanted_snapshot.since(core.applied.index);
                let is_needed = needs_offered(&mut core.raft, now.time, from, last, since);
                let may_fit = !self.refuses_offers(now.time) || self.is_much_smaller(size_bytes);
                if is_needed && may_fit {
                    self.receive(core, now.time, from, SnapshotInfo { last, size_bytes });
                }
            }
            SnapshotMessage::RequestSnapshot { since } => {
                self.send_repair(core, now.time, from, since)
            }
            SnapshotMessage::RequestChunk { last, offset } => {
                self.on_chunk_requested(&mut core.outputs, now.time, from, last, offset)
            }
            SnapshotMessage::Chunk { last, offset, bytes } => {
                if let Some(receiving) = &mut self.receiving
                    && (receiving.from, receiving.last) == (from, last)
                {
                    receiving.last_contact_at = now.time;
                    receiving.download.on_chunk(now.time, offset, bytes);
                    while let Some((offset, bytes)) = receiving.download.take_chunk() {
                        core.outputs.effects.snapshots.push(SnapshotJob::StoreChunk {
                            last,
                            offset,
                            bytes,
                        });
                    }
                }
            }
        }
    }

    /// Starts to read the chunk that a follower asks for, of the snapshot that ends at `last`. If
    /// the follower should get another snapshot, that one is offered in this turn instead.
    fn on_chunk_requested(
        &mut self,
        outputs: &mut Outputs,
        now: Time,
        from: NodeId,
        last: EntryId,
        offset: u64,
    ) {
        let Some(sending) = self.sending.get_mut(&from) else { return };
        if sending.has_arrived && !sending.is_repair {
            return;
        }
        sending.last_contact_at = now;

        // The follower doesn't know yet which snapshot it gets now, so the offer is repeated.
        if sending.snapshot.last != last {
            sending.offered_at = Time::ZERO;
            return;
        }

        // A follower that starts again at the first byte can as well get the newest snapshot. The
        // last one may be damaged, so that no state can be built from it.
        let starts_again = offset == 0 && sending.sent_bytes > 0;
        if starts_again
            && let Some(newest) = self.own.newest
            && newest != sending.snapshot
        {
            *sending = Sending::new(newest, sending.is_repair, now);
            outputs.effects.snapshots.push(SnapshotJob::Close(from));
            return;
        }

        // While the follower asks for chunks, the offer needn't be repeated.
        sending.offered_at = now;
        sending.was_requested = true;
        outputs.effects.snapshots.push(SnapshotJob::Read { to: from, last, offset });
    }

    /// Starts or continues to receive an offered snapshot.
    fn receive(&mut self, core: &mut Core, now: Time, from: NodeId, offered: SnapshotInfo) {
        let SnapshotInfo { last, size_bytes } = offered;
        let term = core.raft.term();
        if let Some(known) = &mut self.receiving
            && (known.from, known.last, known.size_bytes) == (from, last, size_bytes)
        {
            // A repeated offer only shows that the leader is there.
            known.last_contact_at = now;
            known.term = term;
            return;
        }

        // The file of an earlier download counts as free, because this one replaces it.
        if !self.own.fits_download(core, size_bytes) {
            self.give_up_download(&mut core.outputs);
            return self.await_disk_space(&core.config, now, offered);
        }

        self.waiting_offer = None;
        let download = Download::new(size_bytes, now);
        let available_bytes = self.own.disk.available_bytes();
        self.receiving = Some(Receiving {
            from,
            term,
            last,
            size_bytes,
            available_bytes,
            download,
            last_contact_at: now,
        });
        let machine_bytes = replica_machine_bytes(&core.config, &core.raft);
        core.outputs.effects.snapshots.push(SnapshotJob::Receive {
            last,
            size_bytes,
            machine_bytes,
        });
    }

    /// Handles the result of a job.
    pub fn on_report(
        &mut self,
        core: &mut Core,
        state_checks: &mut StateChecks,
        now: Now,
        report: SnapshotReport,
    ) {
        match report {
            SnapshotReport::PieceWritten => {
                self.own.on_piece_written(now.time);
                self.backups.on_piece_written(now.time);
            }
            SnapshotReport::Written { last, size_bytes } => {
                self.own.on_written(core, now.time, last, size_bytes);
            }
            SnapshotReport::NotWritten { written_bytes } => {
                self.own.on_not_written(&mut core.fsm, &core.raft, now.time, written_bytes);
            }
            SnapshotReport::Verifying(last) => {
                core.outputs.effects.snapshots.push(SnapshotJob::Verify(last))
            }
            SnapshotReport::Verified { last, verdict } => {
                self.own.on_verified(&core.config, now.time, last, verdict);
            }
            // If the snapshot was given up, its state may have been replaced already.
            SnapshotReport::Damaged(last) if self.own.is_taking(last) => {
                state_checks.on_damage(core)
            }
            SnapshotReport::Damaged(_) => {}
            SnapshotReport::Read { to, last, offset, bytes: Some(bytes) } => {
                self.send_chunk(&mut core.outputs, to, last, offset, bytes);
            }
            SnapshotReport::Read { to, last, bytes: None, .. } => {
                // The file was replaced by a newer snapshot, which is offered in this turn.
                if let Some(sending) = self.sending.get_mut(&to)
                    && let Some(newest) = self.own.newest
                    && newest != sending.snapshot
                    && sending.snapshot.last == last
                {
                    *sending = Sending::new(newest, sending.is_repair, now.time);
                }
            }
            SnapshotReport::BackupRead { connection, offset, bytes } => {
                self.backups.on_read(core, now.time, connection, offset, bytes);
            }
            SnapshotReport::Received { last, bytes } => {
                if let Some(receiving) = &mut self.receiving
                    && receiving.last == last
                {
                    receiving.download.on_stored(bytes);
                }
            }
            SnapshotReport::Complete { meta, size_bytes, restore } => {
                self.on_complete(core, now.time, meta, size_bytes, restore);
            }
            SnapshotReport::Loaded { pieces, is_last } => {
                self.load(core, state_checks, now.time, pieces, is_last);
            }
            SnapshotReport::NotReceived(last) => {
                self.receiving.take_if(|receiving| receiving.last == last);
            }
            SnapshotReport::NoSpace(snapshot) => {
                let ended = self.receiving.take_if(|receiving| receiving.last == snapshot.last);
                if let Some(ended) = ended {
                    self.refuse_offers(&core.config, now.time, snapshot, ended.available_bytes);
                }
            }
            SnapshotReport::NoMemory { last, memory_bytes } => {
                self.receiving.take_if(|receiving| receiving.last == last);
                self.outgrown.on_large_snapshot(core, last.index, memory_bytes);
            }
        }
    }

    fn send_chunk(
        &mut self,
        outputs: &mut Outputs,
        to: NodeId,
        last: EntryId,
        offset: u64,
        bytes: Bytes,
    ) {
        let length = bytes.len() as u64;
        if let Some(sending) = self.sending.get_mut(&to)
            && sending.snapshot.last == last
            && length > 0
            && (offset > 0 || length == sending.snapshot.size_bytes)
        {
            sending.sent_bytes = sending.sent_bytes.max(offset + length);
        }

        let chunk = SnapshotMessage::Chunk { last, offset, bytes };
        outputs.send(to, PeerMessage::Snapshot(chunk));
    }

    /// Hands a received snapshot to Raft, and prepares to load it if Raft takes it over.
    fn on_complete(
        &mut self,
        core: &mut Core,
        now: Time,
        meta: SnapshotMeta,
        size_bytes: u64,
        restore: Box<Restore>,
    ) {
        let last = meta.last;
        self.refusal = None;
        // If this node has reached that entry by itself meanwhile, the file has replaced its own.
        if let Some(own) = &mut self.own.newest
            && own.last == last
        {
            own.size_bytes = size_bytes;
        }

        let receiving = self.receiving.take_if(|receiving| receiving.last == last);
        let is_taken_over =
            receiving.is_some_and(|receiving| take_over(core, now, receiving.term, meta));
        if !is_taken_over {
            return self.remove_unused(&mut core.outputs, last);
        }

        if core.wanted_snapshot.skips_backlog() {
            core.wanted_snapshot.wish = None;
        }
        self.own.newest = Some(SnapshotInfo { last, size_bytes });
        self.loading = Some(restore);
        core.raft.set_loading(now, true);
    }

    /// Deletes a received file, unless one of this node's own snapshots may have its name. It would
    /// otherwise take the space of the next snapshot, and only that would let the journal delete it.
    fn remove_unused(&self, outputs: &mut Outputs, last: EntryId) {
        let is_newer = self.own.newest.is_none_or(|newest| newest.last.index < last.index);
        if is_newer && !self.own.is_taking(last) {
            outputs.effects.snapshots.push(SnapshotJob::Remove(last));
        }
    }

    fn refuse_offers(
        &mut self,
        config: &Config,
        now: Time,
        snapshot: SnapshotInfo,
        failed_with_bytes: u64,
    ) {
        let length = self.refusal.map_or(FIRST_REFUSAL, |last| 2 * last.length);
        let length = length.min(config.longest_snapshot_refusal);
        self.refusal = Some(OfferRefusal {
            snapshot,
            since: now,
            length,
            failed_with_bytes,
            is_lifted: false,
        });
        if let Some(warning) = self.warning() {
            log::error!("{}: {warning}", config.name);
        }
    }
}

/// Tells Raft about a snapshot from the leader of `term`. Returns whether it replaces the state.
fn take_over(core: &mut Core, now: Time, term: Term, meta: SnapshotMeta) -> bool {
    if core.raft.is_loading() {
        return false;
    }
    if core.raft.snapshot_received(now, term, meta.clone()) {
        return true;
    }

    // A snapshot that the log doesn't need may still spare this node its backlog.
    core.wanted_snapshot.skips_backlog() && core.raft.skip_to_snapshot(meta)
}

/// Tells Raft about an offered snapshot. Returns whether this node needs it. A node that has requested
/// one that is not older than `since` takes no other. Otherwise it takes one that its log needs.
fn needs_offered(
    raft: &mut Raft,
    now: Time,
    from: NodeId,
    last: EntryId,
    since: Option<Index>,
) -> bool {
    if raft.leader() != Some(from) || !last.index.is_sane() {
        return false;
    }
    let is_later = raft.snapshot_offered(now, last);
    since.map_or(is_later, |since| last.index >= since)
}
