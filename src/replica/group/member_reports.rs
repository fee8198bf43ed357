//! What the members report about themselves: one record for each other member, and one table of the
//! times at which this node's own reports are due.
//!
//! Lag, health, Sentinel, the clocks, the memory settings and the passwords all read these records. A
//! report that is in a record counts, because each turn begins by removing those that have ended.
//!
//! | topic | receivers | interval | a report ends | because |
//! |---|---|--:|---|---|
//! | applied index, as a sign of life | all | 200 ms | after 2 s, or when its sender counts as down | its sender then hangs, or is cut off |
//! | applied index, for the lag | | | with its link | the index stays true however old it is, but the next process begins at its snapshot |
//! | problems | all | 500 ms | after 3 s | a member without problems sends nothing |
//! | Sentinel | all | 500 ms | never | clients are told the port of a sentinel that is down too |
//! | wall clock | voters | 1 s | after 3 s, unless this node has no current leader | the clock may have been set since, but no member reports during an election |
//! | memory | leader | 1 s | with its link, or the leadership | the member may come back with other flags |
//! | password tag | all | 250 ms | after 1 s, or with its link | a member that has crashed may get another file |
//!
//! A link also ends when a new process of the member connects. A record ends with its membership.
//! The [rollback check](super::integrity::rollback_check) has reports of its own, which are stored on disk.

use std::collections::BTreeMap;
use std::time::Duration;

use super::messages::{MemberReport, MemoryReport, PeerMessage};
use super::pursuit::Pursuit;
use super::time::log_clock::WallReading;
use crate::raft::{Index, NodeId, Raft, Role, Time};
use crate::request::{Problem, Severity};

/// A member that hasn't reported for this long is out of touch. A leader names a silent one sooner.
pub const OUT_OF_TOUCH_AFTER: Duration = Duration::from_secs(2);

/// The time for which problems and the reading of a wall clock count.
const LIFETIME: Duration = Duration::from_secs(3);

/// The time for which the tag of a password counts.
const TAG_LIFETIME: Duration = Duration::from_secs(1);

/// A follower's estimate of log time is precise if it has received a heartbeat of at most this age.
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(1);

/// A clock was set if its reading differs by more from the last one.
pub const CLOCK_STEP_MS: u64 = 1000;

/// A kind of [`MemberReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    Applied,
    Problems,
    Sentinel,
    WallClock,
    Memory,
    PasswordTag,
}

impl Topic {
    const COUNT: usize = Self::PasswordTag as usize + 1;

    fn of(report: &MemberReport) -> Self {
        match report {
            MemberReport::Applied(_) => Self::Applied,
            MemberReport::Problems(_) => Self::Problems,
            MemberReport::Sentinel(_) => Self::Sentinel,
            MemberReport::WallClock(_) => Self::WallClock,
            MemberReport::Memory(_) => Self::Memory,
            MemberReport::PasswordTag(_) => Self::PasswordTag,
        }
    }

    /// The time after which a report is repeated.
    fn interval(self) -> Duration {
        Duration::from_millis(match self {
            Self::Applied => 200,
            Self::PasswordTag => 250,
            Self::Problems | Self::Sentinel => 500,
            Self::WallClock | Self::Memory => 1000,
        })
    }

    fn is_for(self, raft: &Raft, member: NodeId) -> bool {
        match self {
            Self::WallClock => raft.membership().is_voter(member),
            Self::Memory => raft.leader() == Some(member),
            Self::Applied | Self::Problems | Self::Sentinel | Self::PasswordTag => true,
        }
    }
}

/// A report, and the time of its arrival.
#[derive(Debug, Clone, Copy)]
pub struct Dated<T> {
    pub value: T,
    pub at: Time,
}

/// The progress of a member whose reports arrive.
#[derive(Debug, Clone, Copy)]
pub struct Contact {
    pub applied: Index,
    /// The end of this node's log when they got in touch. A node that is still before the entry which
    /// has added it reports no problem of its own, so it serves only from this index on.
    pub goal: Index,
}

/// The reading of a member's wall clock.
#[derive(Debug, Clone, Copy)]
pub struct ReportedClock {
    pub reading: WallReading,
    /// Whether it is known to rest on a precise estimate of log time.
    pub is_precise: bool,
}

impl ReportedClock {
    /// Whether the clock was set, or its reading has become precise. A lock may be granted twice until
    /// the offset is corrected, so such news is checked at once.
    fn is_news(self, earlier: Option<Self>) -> bool {
        let Some(earlier) = earlier else { return self.is_precise };
        let was_set = earlier.reading.offset_ms.abs_diff(self.reading.offset_ms) > CLOCK_STEP_MS;
        was_set || (self.is_precise && !earlier.is_precise)
    }
}

/// How far a member's process is ahead of this node.
#[derive(Debug, Default)]
pub struct Lead {
    /// The last index that it is known to have applied.
    pub applied: Index,
    pub pursuit: Pursuit,
}

/// The reports of one member that count. `None` means that there is none.
#[derive(Debug, Default)]
pub struct MemberRecord {
    pub contact: Option<Dated<Contact>>,
    pub lead: Option<Lead>,
    problems: Option<Dated<Vec<Problem>>>,
    pub sentinel_port: Option<u16>,
    pub clock: Option<Dated<ReportedClock>>,
    pub memory: Option<MemoryReport>,
    pub password_tag: Option<Dated<u64>>,
}

impl MemberRecord {
    /// The problems that the member sees, including problems of other members.
    pub fn problems(&self) -> &[Problem] {
        self.problems.as_ref().map_or(&[], |problems| &problems.value)
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct MemberReports {
    records: BTreeMap<NodeId, MemberRecord>,
    /// The time at which this node's next report of each [`Topic`] is due.
    due_at: [Time; Topic::COUNT],
}

/// The reports of the other members.
impl MemberReports {
    /// The record of a member; `None` if it has never reported.
    pub fn of(&self, member: NodeId) -> Option<&MemberRecord> {
        self.records.get(&member)
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &MemberRecord)> {
        self.records.iter().map(|(&member, record)| (member, record))
    }

    /// Whether a member reports a problem that keeps it from serving.
    pub fn is_unfit(&self, member: NodeId) -> bool {
        let is_own = |problem: &Problem| {
            problem.node == member.0
                && problem.peer == member.0
                && problem.severity != Severity::Warning
        };
        self.of(member).is_some_and(|record| record.problems().iter().any(is_own))
    }

    pub fn leads_mut(&mut self) -> impl Iterator<Item = &mut Lead> {
        self.records.values_mut().filter_map(|record| record.lead.as_mut())
    }

    /// Stores a report, unless its sender is no member. News makes the check due that depends on it.
    pub fn insert(&mut self, raft: &Raft, now: Time, from: NodeId, report: MemberReport) {
        if !raft.membership().contains(from) {
            return;
        }

        let record = self.records.entry(from).or_default();
        match report {
            MemberReport::Applied(applied) => {
                // A process that has restarted begins at its snapshot, and a goal may have been replaced.
                let earlier = record.contact.filter(|contact| contact.value.applied <= applied);
                let last = raft.last().index;
                let goal = earlier.map_or(last, |contact| contact.value.goal.min(last));
                record.contact = Some(Dated { value: Contact { applied, goal }, at: now });

                let lead = record.lead.get_or_insert_default();
                lead.applied = lead.applied.max(applied);
            }
            MemberReport::Problems(value) => record.problems = Some(Dated { value, at: now }),
            MemberReport::Sentinel(report) => record.sentinel_port = Some(report.port),
            MemberReport::WallClock(reading) => {
                let is_precise = has_recent_heartbeat(raft, now, from);
                let value = ReportedClock { reading, is_precise };
                let earlier = record.clock.replace(Dated { value, at: now });
                if raft.membership().is_voter(from) && value.is_news(earlier.map(|old| old.value)) {
                    self.hasten(Topic::WallClock);
                }
            }
            MemberReport::Memory(report) if leads(raft) => {
                let earlier = record.memory.replace(report);
                if earlier != Some(report) {
                    self.hasten(Topic::Memory);
                }
            }
            MemberReport::Memory(_) => {}
            MemberReport::PasswordTag(value) => {
                record.password_tag = Some(Dated { value, at: now })
            }
        }
    }

    /// Removes the reports that have ended with time, with a membership or with this node's leadership.
    /// `is_current` says whether this node has applied an entry of the present term.
    #[inline]
    pub fn expire(&mut self, raft: &Raft, now: Time, is_current: bool) {
        self.records.retain(|&member, record| {
            record.contact.take_if(|contact| now >= contact.at + OUT_OF_TOUCH_AFTER);
            record.problems.take_if(|problems| now >= problems.at + LIFETIME);
            record.clock.take_if(|clock| is_current && now >= clock.at + LIFETIME);
            record.password_tag.take_if(|tag| now >= tag.at + TAG_LIFETIME);
            record.memory.take_if(|_| !leads(raft));
            raft.membership().contains(member)
        });
    }

    /// Removes the reports that end with a member's link, because its process may have exited.
    pub fn end_link(&mut self, member: NodeId) {
        if let Some(record) = self.records.get_mut(&member) {
            record.lead = None;
            record.memory = None;
            record.password_tag = None;
        }
    }

    /// Removes the sign of life of a member that counts as down. It has to catch up again.
    pub fn lose_touch(&mut self, member: NodeId) {
        if let Some(record) = self.records.get_mut(&member) {
            record.contact = None;
        }
    }
}

/// The reports of this node.
impl MemberReports {
    pub fn due_at(&self, topic: Topic) -> Time {
        self.due_at[topic as usize]
    }

    #[inline]
    pub fn is_due(&self, topic: Topic, now: Time) -> bool {
        self.due_at(topic) <= now
    }

    /// Makes the next report due at once.
    pub fn hasten(&mut self, topic: Topic) {
        self.due_at[topic as usize] = Time::ZERO;
    }

    /// Makes the next report due after the interval.
    pub fn postpone(&mut self, topic: Topic, now: Time) {
        self.due_at[topic as usize] = now + topic.interval();
    }

    /// Sends a report to its receivers, and postpones the next report.
    pub fn send(
        &mut self,
        raft: &Raft,
        now: Time,
        report: MemberReport,
        mut send: impl FnMut(NodeId, PeerMessage),
    ) {
        let topic = Topic::of(&report);
        for (member, _) in raft.membership().iter() {
            if member != raft.id() && topic.is_for(raft, member) {
                send(member, PeerMessage::Member(report.clone()));
            }
        }
        self.postpone(topic, now);
    }
}

fn leads(raft: &Raft) -> bool {
    matches!(raft.role(), Role::Leader(_))
}

/// Whether this node leads, and a follower has responded to one of its recent heartbeats.
fn has_recent_heartbeat(raft: &Raft, now: Time, follower: NodeId) -> bool {
    let Role::Leader(leader) = raft.role() else { return false };
    let progress = leader.progress().find(|&(node, _)| node == follower);
    let sent_at = progress.and_then(|(_, progress)| progress.promised_at);
    sent_at.is_some_and(|at| now.since(at) <= MAX_HEARTBEAT_AGE)
}
