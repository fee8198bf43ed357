//! Whether a node can serve clients, and how healthy its cluster is.

use crate::util::encoding::{Malformed, Reader, wire_enum, wire_structs};

/// Whether clients should use a node. PING tells it to load balancers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Availability {
    /// The node serves clients, or has lost its leader only a moment ago.
    #[default]
    Serving,
    /// The node has had no leader for an election timeout, leads without a majority, or is new and
    /// listens for another cluster. Requests wait meanwhile.
    Interrupted,
    /// The node hasn't caught up with a leader since its start, or is neither a committed voter nor a
    /// read replica.
    Loading,
    /// The node has been without a leader for longer than a slow election takes.
    NoLeader,
    /// The node refuses requests, because its data may be wrong.
    NotServing,
    /// The node belongs to a shard that isn't added, or was restored.
    Unlisted,
    /// The node is so far behind its leader that its reads may time out.
    Lagging,
    /// The node's cluster has other machines, whose clients it refuses because it has no password.
    Protected,
}

impl Availability {
    /// The error that PING returns instead of PONG. Its first word is the error code that Redis
    /// uses.
    pub fn error(self) -> Option<&'static str> {
        match self {
            Self::Serving | Self::Interrupted => None,
            Self::Loading => Some(
                "LOADING this node hasn't caught up with a leader yet, or waits for a raise of the format: see its status",
            ),
            Self::Unlisted => {
                Some("LOADING this node's shard isn't a part of the cluster: see its status")
            }
            Self::Lagging => Some("LOADING this node lags behind its leader: use another node"),
            Self::Protected => Some(
                "MASTERDOWN this node is in protected mode, and refuses other machines: see its status",
            ),
            Self::NoLeader => Some("MASTERDOWN this node has no leader: use another node"),
            Self::NotServing => Some("MASTERDOWN this node doesn't trust its data: use another"),
        }
    }
}

/// What a node knows about the other members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The names of the members from which the leader receives no heartbeat responses. Without a
    /// leader, they are those that this node can't reach.
    pub silent_members: Vec<String>,
    /// The other members that respond to the leader's heartbeats.
    pub replicas: Vec<Replica>,
    /// The number of further voters that may fail before writes stop. `None` on a follower whose
    /// leader hasn't told it yet.
    pub tolerated_failures: Option<usize>,
}

/// A member that stores the log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replica {
    /// Its address for clients.
    pub client_address: String,
    /// The last entry that it is known to have on its disk; 0 if that isn't known.
    pub durable: u64,
}

/// What a [`Problem`] means for the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// The member or link doesn't count, and the status has a warning.
    Broken,
    /// The member doesn't count, because it is down or catches up. This adds no warning.
    Absent,
    /// The member or link still counts, but the status has a warning.
    Warning,
}

/// Something that is wrong with a member, or with the link between two.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Problem {
    /// Its consequence.
    pub severity: Severity,
    /// A sentence for the operator, which names the members.
    pub text: String,
    /// The member's incarnation.
    pub node: u128,
    /// The other end of the link; equal to `node` for a problem of the member itself.
    pub peer: u128,
}

impl Problem {
    /// Creates a problem. Its text is made safe to print.
    pub fn new([node, peer]: [u128; 2], severity: Severity, text: &str) -> Self {
        Self { severity, text: printable(text), node, peer }
    }

    /// Whether the problem is one of this member, or of a link of it.
    pub fn concerns(&self, node: u128) -> bool {
        self.node == node || self.peer == node
    }
}

fn printable(text: &str) -> String {
    const MAX_CHARS: usize = 500;
    text.chars().filter(|character| !character.is_control()).take(MAX_CHARS).collect()
}

fn decode_text(reader: &mut Reader) -> Result<String, Malformed> {
    Ok(printable(&reader.string()?))
}

wire_enum! { Severity, "unknown severity";
    0 (Severity::Broken);
    1 (Severity::Absent);
    2 (Severity::Warning);
}

wire_structs! { Problem { severity, node, peer, text = decode_text } }

/// The number of voters beyond a majority that work, and can all connect to each other. `None` if
/// they aren't a majority.
pub fn spare_voters(voters: &[u128], problems: &[Problem]) -> Option<usize> {
    // A cluster has at most 31 members, so a set of voters fits into the bits of a number.
    let known = &voters[..voters.len().min(31)];
    let bit_of = |node: u128| known.iter().position(|&voter| voter == node);
    let mut working: u32 = (1 << known.len()) - 1;
    // For each voter, this has the set of those to which it can't connect.
    let mut cut_off = vec![0_u32; known.len()];

    for problem in problems.iter().filter(|problem| problem.severity != Severity::Warning) {
        let Some(node) = bit_of(problem.node) else { continue };
        let Some(peer) = bit_of(problem.peer) else { continue };
        if node == peer {
            working &= !(1 << node);
        } else {
            cut_off[node] |= 1 << peer;
            cut_off[peer] |= 1 << node;
        }
    }

    let majority = voters.len() / 2 + 1;
    largest_connected(working, &cut_off).checked_sub(majority)
}

/// The size of the largest part of `set` in which no voter is cut off from another.
fn largest_connected(set: u32, cut_off: &[u32]) -> usize {
    // The search branches on the voter with the most broken links.
    let voters = (0..cut_off.len()).filter(|voter| set & (1 << voter) != 0);
    let worst = voters.map(|voter| ((cut_off[voter] & set).count_ones(), voter)).max();
    let Some((cuts @ 1.., voter)) = worst else { return set.count_ones() as usize };

    let others = set & !(1 << voter);
    let with_voter = 1 + largest_connected(others & !cut_off[voter], cut_off);
    // If no voter has two broken links, it doesn't matter which end of a link is left out.
    if cuts == 1 {
        return with_voter;
    }

    let without_voter = largest_connected(others, cut_off);
    with_voter.max(without_voter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_voters_agree_with_trying_every_subset_of_five() {
        let pairs: Vec<_> = (0..5).flat_map(|a| (a..5).map(move |b| [a, b])).collect();
        for chosen in 0..1_u32 << pairs.len() {
            let broken = (0..pairs.len()).filter(|at| chosen & (1 << at) != 0).map(|at| pairs[at]);
            let mut problems: Vec<_> =
                broken.map(|pair| Problem::new(pair, Severity::Broken, "")).collect();
            let works = |set: &u32| {
                problems
                    .iter()
                    .all(|problem| (set >> problem.node) & (set >> problem.peer) & 1 == 0)
            };
            let largest = (0..32).filter(works).map(u32::count_ones).max().unwrap() as usize;

            problems.push(Problem::new([0, 0], Severity::Warning, "is harmless"));
            problems.push(Problem::new([0, 9], Severity::Broken, "concerns a learner"));
            assert_eq!(spare_voters(&[0, 1, 2, 3, 4], &problems), largest.checked_sub(3));
        }
    }
}
