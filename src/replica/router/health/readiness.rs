//! Watches whether this node can serve clients, and which members work. This is what PING, `/status`
//! and the metrics tell balancers and operators. It refuses no request.

use std::collections::BTreeMap;
use std::time::Duration;

use super::directory::{MemberStates, durable_index};
use super::problems::{Problems, unresponsive};
use crate::raft::{Index, Message, NodeId, Raft, Role, Term, Time};
use crate::replica::group::{Group, PeerMessage};
use crate::replica::router::forwarding::peers::Peers;
use crate::replica::router::forwarding::relay::Path;
use crate::request::warnings::{self, Warning};
use crate::request::{Availability, Health, Problem, Replica, Severity, spare_voters};

/// A node without a leader says PONG for this long, and is ready for an election timeout.
/// Otherwise a balancer could take all nodes out during an ordinary election.
const ELECTION_GRACE: Duration = Duration::from_secs(2);

/// The age of the commit index that a starting node has to reach. Under a steady load, it may never
/// have the very latest one.
const COMMIT_AGE: Duration = Duration::from_millis(50);

/// The status names at most this many problems, the gravest first.
const MAX_WARNINGS: usize = 32;

/// Two commit indexes that leaders have sent, at least [`COMMIT_AGE`] apart.
#[derive(Debug, Clone, Copy)]
struct Commits {
    earlier: Index,
    later: Index,
    later_at: Time,
}

/// What this node has seen of its leaders.
#[derive(Debug, Default)]
pub struct Monitor {
    /// The time since which this node has no path to a leader.
    pub leaderless_since: Option<Time>,
    /// The time of each member's last message since then.
    heard_at: BTreeMap<NodeId, Time>,
    /// Whether it has caught up since its start.
    has_caught_up: bool,
    /// Whether it has been connected with every living voter since then. This is never taken back,
    /// so that the failure of a peer takes no further node out of service.
    pub was_reached: bool,
    commits: Option<Commits>,
    /// The latest term whose leader has named its silent members, and those members.
    reported_term: Term,
    reported_silent: Vec<NodeId>,
    pub problems: Problems,
    pub(super) members: MemberStates,
}

impl Monitor {
    /// Notes what a message tells about the members and the log.
    pub fn on_message(&mut self, raft: &Raft, now: Time, from: NodeId, message: &PeerMessage) {
        if self.leaderless_since.is_some() && raft.membership().is_voter(from) {
            self.heard_at.insert(from, now);
        }

        match message {
            PeerMessage::Report(report) if report.leads && report.term >= self.reported_term => {
                self.reported_term = report.term;
                self.reported_silent = report.silent.clone();
            }
            PeerMessage::Raft { envelope, .. }
                if !self.has_caught_up && envelope.term >= raft.term() =>
            {
                match &envelope.message {
                    Message::Heartbeat(heartbeat) => self.note_commit(now, heartbeat.commit),
                    Message::Append(append) => self.note_commit(now, append.commit),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn note_commit(&mut self, now: Time, commit: Index) {
        if self.commits.is_none_or(|known| now >= known.later_at + COMMIT_AGE) {
            let earlier = self.commits.map_or(commit, |known| known.later);
            self.commits = Some(Commits { earlier, later: commit, later_at: now });
        }
    }

    /// The highest index that is known to be committed, given the node's `own`. `None` says that no
    /// leader has sent the node a commit index since its start, so that its own may be arbitrarily
    /// old.
    pub fn recent_commit(&self, own: Index) -> Option<Index> {
        if self.has_caught_up {
            return Some(own);
        }
        self.commits.map(|commits| commits.later.max(own))
    }

    /// Notes the state in which a turn has left the group. Returns whether it has just caught up.
    pub fn end_turn(&mut self, group: &Group, now: Time, has_path: bool) -> bool {
        let raft = group.raft();
        let since = self.leaderless_since.unwrap_or(now);
        self.leaderless_since = (!has_path).then_some(since);
        if has_path && !self.heard_at.is_empty() {
            self.heard_at.clear();
        }

        if raft.is_loading() {
            self.has_caught_up = false;
            return false;
        }
        if self.has_caught_up || !group.is_current() {
            return false;
        }

        let held = raft.applied().index.min(raft.durable_index());
        self.has_caught_up = raft.leader() == Some(raft.id())
            || self.commits.is_some_and(|commits| held >= commits.earlier);
        self.has_caught_up
    }

    /// Whether this node has caught up, takes writes, and a committed entry makes it a voter or a
    /// read replica.
    pub fn is_ready(&self, group: &Group) -> bool {
        let raft = group.raft();
        let members = raft.applied_membership();
        let has_role = members.is_voter(raft.id()) || members.is_read_replica(raft.id());
        self.has_caught_up && has_role && group.is_migrated()
    }

    /// Tells the other members about the problems that this node sees, if that is due.
    pub fn report(&mut self, group: &mut Group, now: Time, out: &mut Vec<(NodeId, PeerMessage)>) {
        let is_ready = self.is_ready(group);
        if let Some(report) = self.problems.check_disks_and_report(group, now, is_ready) {
            group.send_report(now, report, out);
        }
    }

    /// Whether this node has been without a leader for longer than a slow election takes.
    fn has_given_up(&self, now: Time) -> bool {
        self.leaderless_since.is_some_and(|since| now.since(since) >= ELECTION_GRACE)
    }

    /// Whether clients should use this node.
    pub fn availability(&self, group: &Group, now: Time) -> Availability {
        let raft = group.raft();
        if !group.serves() {
            return Availability::NotServing;
        }
        if !self.is_ready(group) {
            return Availability::Loading;
        }
        if self.has_given_up(now) {
            return Availability::NoLeader;
        }
        if group.is_behind_leader() {
            return Availability::Lagging;
        }

        let is_leader_overdue =
            self.leaderless_since.is_some_and(|since| now.since(since) >= raft.election_timeout());
        if is_leader_overdue || raft.leads_without_majority(now) {
            return Availability::Interrupted;
        }
        Availability::Serving
    }

    /// The members that don't respond; `None` if the leader hasn't named them.
    pub(super) fn silent(&self, group: &Group, peers: &Peers, now: Time) -> Option<Vec<NodeId>> {
        match group.raft().leader() {
            None => {
                let mut silent = self.silent_in_election(group.raft(), now);
                silent.retain(|&node| peers.unreachable().all(|lost| lost != node));
                silent.extend(peers.unreachable());
                Some(silent)
            }
            Some(leader) if leader == group.raft().id() => Some(group.silent_members(now)),
            Some(_) if self.reported_term == group.raft().term() => {
                Some(self.reported_silent.clone())
            }
            Some(_) => None,
        }
    }

    /// The voters that don't answer this node's campaigns. A process that hangs keeps its connections.
    fn silent_in_election(&self, raft: &Raft, now: Time) -> Vec<NodeId> {
        let campaigns = matches!(raft.role(), Role::PreCandidate(_) | Role::Candidate(_));
        let Some(since) = self.leaderless_since.filter(|_| campaigns) else { return Vec::new() };

        // A node campaigns at least twice in this time.
        let patience = 4 * raft.election_timeout();
        let is_silent = |voter: &NodeId| {
            *voter != raft.id() && now.since(*self.heard_at.get(voter).unwrap_or(&since)) > patience
        };
        raft.membership().voters().filter(is_silent).collect()
    }

    /// Notes the members with which this node has been connected in both directions.
    pub fn note_linked(&mut self, group: &Group, peers: &Peers, now: Time, linked: &[NodeId]) {
        if self.was_reached || self.availability(group, now) != Availability::Serving {
            return;
        }

        let raft = group.raft();
        let silent = self.silent(group, peers, now).unwrap_or_default();
        let is_settled =
            |voter| voter == raft.id() || linked.contains(&voter) || silent.contains(&voter);
        self.was_reached = raft.leader().is_some() && raft.membership().voters().all(is_settled);
    }

    /// The problems of all members, the gravest first.
    pub fn all_problems(&self, group: &Group, peers: &Peers, now: Time) -> Vec<Problem> {
        let mut all = self.problems.all(group, now);
        // What a node without a leader can't reach may work for all others.
        if group.raft().leader().is_some()
            && let Some(silent) = self.silent(group, peers, now)
        {
            all.extend(silent.into_iter().map(|node| unresponsive(group.raft(), node)));
        }

        all.sort();
        all.dedup();
        all
    }

    /// The warnings about these problems. If a member is silent or broken, the links of other nodes
    /// to it would only repeat that.
    pub fn warnings(&self, group: &Group, peers: &Peers, now: Time) -> Vec<Warning> {
        let all = self.all_problems(group, peers, now);
        let is_out = |node| {
            all.iter().any(|problem| {
                problem.node == node
                    && problem.peer == node
                    && problem.severity != Severity::Warning
            })
        };
        let is_shown = |problem: &&Problem| {
            let is_link_of_others =
                problem.node != problem.peer && problem.node != group.raft().id().0;
            problem.severity != Severity::Absent && !(is_link_of_others && is_out(problem.peer))
        };

        let shown = all.iter().filter(is_shown).take(MAX_WARNINGS);
        shown.map(|problem| Warning::read(&problem.text)).collect()
    }

    /// What this node knows about the other members.
    pub fn health(&self, group: &Group, peers: &Peers, now: Time) -> Health {
        let raft = group.raft();
        let members = raft.membership();
        let known_silent = self.silent(group, peers, now);
        let silent: &[NodeId] = known_silent.as_deref().unwrap_or_default();

        let mut health = Health::default();
        for (node, member) in members.iter() {
            if silent.contains(&node) {
                health.silent_members.push(member.name.clone());
            } else if node != raft.id() && raft.leader().is_some() && !raft.has_rolled_back(node) {
                let durable = durable_index(group, node).0;
                let client_address = member.client_address.clone();
                health.replicas.push(Replica { client_address, durable });
            }
        }
        health.silent_members.sort();
        health.replicas.sort_by(|a, b| a.client_address.cmp(&b.client_address));

        let voters: Vec<_> = members.voters().map(|node| node.0).collect();
        let spare = spare_voters(&voters, &self.all_problems(group, peers, now));
        let spare = raft.leader().and(spare).unwrap_or(0);
        health.tolerated_failures = known_silent.is_some().then_some(spare);
        health
    }
}

/// The warning for a node without a leader, with a relay, or with members that don't respond.
pub fn warning(raft: &Raft, path: Option<Path>, health: &Health) -> Option<Warning> {
    if let Some(Path { leader, relay: Some(relay), .. }) = path {
        return Some(warnings::leader_link_lost(raft.name_of(leader), raft.name_of(relay)));
    }

    let members = raft.membership();
    let is_read_replica =
        |name: &&str| members.by_name(name).is_some_and(|(node, _)| members.is_read_replica(node));
    let silent = health.silent_members.iter().map(String::as_str);
    let (replicas, others): (Vec<_>, Vec<_>) = silent.partition(is_read_replica);
    let names = others.join(" and ");

    if raft.leader().is_none() {
        if members.is_empty() {
            return Some(warnings::not_joined());
        }
        if names.is_empty() {
            return Some(warnings::no_leader(""));
        }
        return Some(warnings::no_leader(format!(", but this node can't reach {names}")));
    }

    if !names.is_empty() {
        let voters = match health.tolerated_failures.unwrap_or(0) {
            0 => "no further voter".to_owned(),
            1 => "1 more voter".to_owned(),
            count => format!("{count} more voters"),
        };
        return Some(warnings::member_silent(names, voters));
    }
    if !replicas.is_empty() {
        return Some(warnings::read_replica_silent(replicas.join(" and ")));
    }
    None
}
