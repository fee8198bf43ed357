//! The state that all parts of a group share: consensus, the data set and log time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::auth::early_users::EarlyUsers;
use super::auth::key_holders::KeyHolders;
use super::capacity::copy_on_write::BudgetUsage;
use super::capacity::state::Capacity;
use super::config::Config;
use super::effects::{GroupOutput, RequestOutcome};
use super::member_reports::MemberReports;
use super::messages::MemberReport;
use super::outputs::Outputs;
use super::requests::proposals::Proposals;
use super::requests::ticket::Ticket;
use super::snapshots::replay::ReplayTime;
use super::snapshots::wanted::WantedSnapshot;
use super::time::log_clock::{ClockReading, LogClock, Now};
use crate::acl::Users;
use crate::fsm::{Action, Fsm, Origin, Proposal, to_log_ms};
use crate::raft::{EntryId, NodeId, ProposeError, Raft, Time};
use crate::request::{Counts, ErrorKind, Reply};
use crate::types::CommandFacts;
use crate::util::format::{Format, Program};

/// A member counts as silent if it hasn't responded to its leader for this long.
const SILENT_AFTER: Duration = Duration::from_secs(1);

/// The shared state. Each part of the group keeps its own state besides. A function borrows only the
/// members that it needs, unless it needs most of them.
pub struct Core {
    pub config: Config,
    pub raft: Raft,
    pub fsm: Fsm,
    /// The last entry that was applied to `fsm`.
    pub applied: EntryId,
    pub clock: LogClock,
    pub leads: bool,
    /// Why this node doesn't serve clients, if so.
    pub fault: Option<String>,
    pub capacity: Capacity,
    pub proposals: Proposals,
    pub outputs: Outputs,
    pub replay_time: ReplayTime,
    pub early_users: Option<EarlyUsers>,
    /// The command spec under which the last read was counted. Most often the next read has the same,
    /// which saves a search.
    pub last_facts: Option<&'static CommandFacts>,
    /// The versions that nodes have announced on their present connections to this one.
    pub programs: BTreeMap<NodeId, Program>,
    /// The counters that no other part of the group has.
    pub counts: Counts,
    pub reports: MemberReports,
    pub keys: KeyHolders,
    pub wanted_snapshot: WantedSnapshot,
}

impl Core {
    pub fn new(config: Config, mut raft: Raft, fsm: Fsm) -> Self {
        // No command is appended before the journal has measured the disk.
        let is_full = false;
        raft.set_grant(0, 0, is_full);

        let applied = raft.applied();
        assert_eq!(applied.index.0, fsm.applied(), "Raft and the state start from one snapshot");

        Self {
            applied,
            clock: LogClock::default(),
            leads: false,
            fault: None,
            capacity: Capacity::new(&config, raft.seed()),
            proposals: Proposals::default(),
            outputs: Outputs::default(),
            replay_time: ReplayTime::default(),
            early_users: EarlyUsers::at_start(&config, &raft, &fsm),
            last_facts: None,
            programs: BTreeMap::new(),
            counts: Counts::default(),
            reports: MemberReports::default(),
            keys: KeyHolders::default(),
            wanted_snapshot: WantedSnapshot::default(),
            config,
            raft,
            fsm,
        }
    }

    /// Sends a report about this node to its receivers.
    pub fn report(&mut self, now: Time, report: MemberReport) {
        self.reports.send(&self.raft, now, report, |to, message| self.outputs.send(to, message));
    }

    /// Follows the size of the data set in the counts.
    pub fn count_size(&mut self) {
        let Self { counts, fsm, .. } = self;
        counts.peak_memory_bytes = counts.peak_memory_bytes.max(fsm.memory_bytes());
        counts.weight_bytes = fsm.size().weight_bytes;
        let limit_bytes = fsm.memory_settings().map(|settings| settings.weight_limit_bytes());
        counts.weight_limit_bytes = limit_bytes.filter(|&bytes| bytes != u64::MAX).unwrap_or(0);
    }

    /// The current log time, by this node's estimate. It is never before the last applied stamp.
    pub fn log_time_ms(&self, now: Now) -> u64 {
        self.clock.estimate_ms(now).unwrap_or(0).max(self.fsm.log_time_ms())
    }

    /// What this node knows about log time, for a new leader.
    pub fn clock_reading(&self, now: Now) -> ClockReading {
        let wall_ms = match self.config.clock_note {
            Some(note) => note.guess_ms(now, self.config.boot),
            None => to_log_ms(now.wall_ms, self.fsm.wall_offset_ms()),
        };
        ClockReading { estimate_ms: self.clock.estimate_ms(now), wall_ms }
    }

    /// The users against which this node authorises requests.
    pub fn users(&self) -> &Arc<Users> {
        self.early_users.as_ref().map_or(self.fsm.users(), |early| &early.users)
    }

    /// Whether this node applies no further entry until its snapshot has freed memory.
    #[inline]
    pub fn holds_entries(&self) -> bool {
        !self.leads && self.capacity.copy_on_write.usage(&self.fsm) > BudgetUsage::Within
    }

    /// Whether this node takes and applies entries, as a follower must to reach a read index.
    #[inline]
    pub fn can_reach_read_index(&self) -> bool {
        let takes_entries = self.raft.has_room() && !self.raft.awaits_grant();
        takes_entries && !self.raft.is_loading() && !self.is_paced()
    }

    /// Whether this node lags because of its own snapshot.
    #[inline]
    pub fn is_paced(&self) -> bool {
        self.applied.index < self.capacity.copy_on_write.paced_until
    }

    /// Whether this member has a leader, and has applied the entries of all earlier ones.
    pub fn is_current(&self) -> bool {
        self.raft.leader().is_some()
            && self.applied.term == self.raft.term()
            && self.raft.membership().contains(self.raft.id())
    }

    /// The members of the configuration in use, without this node.
    pub fn other_members(&self) -> Vec<NodeId> {
        let members = self.raft.membership().iter().map(|(node, _)| node);
        members.filter(|&node| node != self.raft.id()).collect()
    }

    /// The members that don't respond to this node. There are none unless it leads.
    pub fn silent_members(&self, now: Time) -> Vec<NodeId> {
        let members = self.raft.membership().iter().map(|(node, _)| node);
        members.filter(|&node| self.raft.silence_of(node, now) >= SILENT_AFTER).collect()
    }

    /// The format that the cluster has once this node's whole log is applied.
    pub fn latest_format(&self) -> Format {
        self.raft.format().unwrap_or(self.fsm.format())
    }

    /// The stamp for a change of the users that a node makes by itself. It leaves log time at 0, which
    /// shows that no client has ever written, so that the node may still move to another cluster.
    pub fn own_change_stamp_ms(&self, now: Now) -> u64 {
        if self.fsm.log_time_ms() == 0 { 0 } else { self.log_time_ms(now) }
    }

    /// Proposes an entry of the node's own, which is stamped with the current log time. Returns
    /// `None` if the log takes no entry now.
    pub fn propose(&mut self, now: Now, action: Action) -> Option<EntryId> {
        // Followers without a grant drop the entry, and the leader then steps down. If each of them
        // proposed it in turn, the elections would never end.
        if self.raft.awaits_grant() {
            return None;
        }
        self.propose_admitted(now, action)
    }

    /// Does the same for an entry that has passed a check of the grant, even if none is left by now.
    pub fn propose_admitted(&mut self, now: Now, action: Action) -> Option<EntryId> {
        if self.proposals.is_write_locked() {
            return None;
        }

        let stamp_ms = match action {
            Action::Secure { .. } => self.own_change_stamp_ms(now),
            _ => self.log_time_ms(now),
        };
        let proposal = Proposal { stamp_ms, action };
        let is_bundle = false;
        let (entry, _) = self.append(None, proposal, is_bundle).ok()?;
        Some(entry)
    }

    /// Proposes an entry that has its stamp already, with the origin of a forwarded write. No other
    /// request may be holding back writes. Returns the id and the command of the entry.
    ///
    /// Only the encoded proposal is kept, and it is decoded again when it is applied. The decoded
    /// command would keep its client's whole input buffer in memory.
    pub fn append(
        &mut self,
        origin: Option<Origin>,
        proposal: Proposal,
        is_bundle: bool,
    ) -> Result<(EntryId, Bytes), ProposeError> {
        let command = self.proposals.encode(origin, &proposal, is_bundle);
        let entry = self.raft.propose(command.clone())?;

        // In an older format, the entry would have another effect, or make snapshots unreadable.
        assert!(self.latest_format() >= Format::FLOOR, "a leader raises the format first");
        self.clock.last_stamp_ms = self.clock.last_stamp_ms.max(proposal.stamp_ms);
        Ok((entry, command))
    }

    /// Stops serving clients.
    pub fn fail(&mut self, fault: String) {
        log::error!("{} stops serving clients: {fault}", self.config.name);
        self.fault = Some(fault);
    }

    pub fn end_request(&mut self, ticket: Ticket, outcome: RequestOutcome) {
        self.outputs.queue.push_back(GroupOutput::Ended(ticket, outcome, self.applied));
    }

    pub fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.end_request(ticket, RequestOutcome::Reply(reply));
    }

    pub fn refuse(&mut self, ticket: Ticket, kind: ErrorKind, reason: &str) {
        self.reply(ticket, Reply::Error(kind, reason.to_owned()));
    }
}
