//! The output of scripts: one line for each message, write and event.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use raftcache::raft::message::AppendResponse;
use raftcache::raft::{
    DiskWrite, Entry, Envelope, HardState, Index, Message, NodeId, Raft, ReadId, Role, Term,
};

use super::harness::Packet;

/// Names reads in the order in which they arrived, because their real ids start at random.
#[derive(Default)]
pub struct ReadNames {
    names: BTreeMap<(NodeId, ReadId), usize>,
}

impl ReadNames {
    /// The name of a read. It gets one when it is first seen.
    pub fn name(&mut self, node: NodeId, id: ReadId) -> String {
        let next = self.names.keys().filter(|(other, _)| *other == node).count() + 1;
        format!("r{}", self.names.entry((node, id)).or_insert(next))
    }
}

/// The kind of a packet, as scripts call it.
pub fn kind(packet: &Packet) -> &'static str {
    let Packet::Message(envelope) = packet else { return "snapshot" };
    match &envelope.message {
        Message::PreVote(_) => "pre-vote",
        Message::PreVoteResponse(_) => "pre-vote-response",
        Message::RequestVote(_) => "vote",
        Message::VoteResponse(_) => "vote-response",
        Message::Append(_) => "append",
        Message::AppendResponse(_) => "append-response",
        Message::Heartbeat(_) => "heartbeat",
        Message::HeartbeatResponse(_) => "heartbeat-response",
        Message::ReadIndex(_) => "read-index",
        Message::ReadIndexResponse(_) => "read-index-response",
        Message::TimeoutNow => "timeout-now",
        Message::Outdated => "outdated",
        Message::Receiving { .. } => "receiving",
    }
}

/// A packet on one line.
pub fn packet(packet: &Packet, reads: &mut ReadNames) -> String {
    match packet {
        Packet::Message(envelope) => message(envelope, reads),
        Packet::Snapshot { from, to, term, meta } => {
            format!("{from} → {to} t{term} snapshot {} {}", meta.last, meta.membership)
        }
    }
}

fn message(envelope: &Envelope, reads: &mut ReadNames) -> String {
    let Envelope { from, to, term, message } = envelope;
    let text = match message {
        Message::PreVote(m) => {
            format!("pre-vote for term {}, last {}", m.next_term, m.last)
        }
        Message::PreVoteResponse(m) => {
            format!("pre-vote response for term {}: {}", m.next_term, yes_or_no(m.granted))
        }
        Message::RequestVote(m) if m.transfer => {
            format!("vote request for a transfer, last {}", m.last)
        }
        Message::RequestVote(m) => format!("vote request, last {}", m.last),
        Message::VoteResponse(m) => format!("vote response: {}", yes_or_no(m.granted)),
        Message::Append(m) => {
            format!("append after {} {} commit {}", m.prev, entries(&m.entries), m.commit)
        }
        Message::AppendResponse(AppendResponse::Accepted { matched, received }) => {
            format!("accepted, matched {matched} received {received}")
        }
        Message::AppendResponse(AppendResponse::Rejected { at, hint }) => {
            format!("rejected at {at}, try {hint}")
        }
        Message::Heartbeat(m) => format!("heartbeat {} commit {}", m.round, m.commit),
        Message::HeartbeatResponse(m) => format!(
            "heartbeat response {}, matched {} received {} durable {}",
            m.round, m.matched, m.received, m.durable
        ),
        Message::ReadIndex(m) => format!("read index request for {}", reads.name(*from, m.id)),
        Message::ReadIndexResponse(m) => {
            format!("read index for {} is {}", reads.name(*to, m.id), m.index)
        }
        Message::TimeoutNow => "start an election now".to_owned(),
        Message::Receiving { .. } => "your bytes arrive".to_owned(),
        Message::Outdated => "your term is over".to_owned(),
    };
    format!("{from} → {to} t{term} {text}")
}

fn yes_or_no(granted: bool) -> &'static str {
    if granted { "yes" } else { "no" }
}

/// Entries, each with its id and payload.
pub fn entries(entries: &[Entry]) -> String {
    let list: Vec<String> = entries.iter().map(|entry| format!("{entry:?}")).collect();
    format!("[{}]", list.join(" "))
}

/// The content of a write.
pub fn write(write: &DiskWrite) -> String {
    let HardState { term, vote, .. } = write.hard_state;
    let mut line = format!("term {term}");
    if let Some(vote) = vote {
        let _ = write!(line, " vote {vote}");
    }
    if let Some(base) = &write.base {
        let _ = write!(line, " base {}", base.last);
    }
    if !write.entries.is_empty() {
        let _ = write!(line, " {}", entries(&write.entries));
    }
    line
}

/// The part of a node's state whose changes are recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    role: &'static str,
    term: Term,
    leader: Option<NodeId>,
    members: String,
    commit: Index,
    removed: bool,
}

impl Summary {
    /// The current state.
    pub fn of(raft: &Raft) -> Self {
        Self {
            role: raft.role().name(),
            term: raft.term(),
            leader: raft.leader(),
            members: raft.membership().to_string(),
            commit: raft.commit(),
            removed: raft.is_removed(),
        }
    }

    /// One line for each change since `before`.
    pub fn changes(&self, before: &Self, id: NodeId) -> Vec<String> {
        let mut lines = Vec::new();
        let role = |summary: &Self| (summary.role, summary.term, summary.leader);
        if role(self) != role(before) {
            let of = match self.leader {
                Some(leader) if leader != id => format!(" of {leader}"),
                _ => String::new(),
            };
            lines.push(format!("{id} is {}{of} in term {}", self.role, self.term));
        }
        if self.members != before.members {
            lines.push(format!("{id} has the members {}", self.members));
        }
        if self.commit != before.commit {
            lines.push(format!("{id} has commit index {}", self.commit));
        }
        if self.removed && !before.removed {
            lines.push(format!("{id} is removed"));
        }
        lines
    }
}

/// The state of a node on one line, and of each of its followers on another one.
pub fn status(raft: &Raft) -> String {
    let mut line = Summary::of(raft).line(raft.id());
    let _ = write!(
        line,
        ", last {} commit {} applied {} durable {}",
        raft.last(),
        raft.commit(),
        raft.applied().index,
        raft.durable_index()
    );
    if let Role::Leader(leader) = raft.role() {
        for (node, progress) in leader.progress() {
            let state = match &progress.state {
                raftcache::raft::progress::State::Probe { .. } => "probe",
                raftcache::raft::progress::State::Replicate(_) => "replicate",
                raftcache::raft::progress::State::Snapshot { .. } => "snapshot",
            };
            let lost = if progress.rolled_back { " rolled back!" } else { "" };
            let (matched, next) = (progress.matched, progress.next);
            let _ = write!(line, "\n  {node}: {state} matched {matched} next {next}{lost}");
        }
    }
    line
}

impl Summary {
    fn line(&self, id: NodeId) -> String {
        let leader = self.leader.filter(|&leader| leader != id);
        let of = leader.map(|leader| format!(" of {leader}")).unwrap_or_default();
        let removed = if self.removed { " removed" } else { "" };
        format!("{id}: {}{of} in term {} of {}{removed}", self.role, self.term, self.members)
    }
}
