//! The changes of the replicated state that this node asks for by itself.
//!
//! Their requests join the inputs of a turn, and are handled like a client's, so a follower forwards
//! them. Their replies are taken out of the effects. No timer is needed: a request can only succeed
//! while there is a leader, and then each heartbeat causes a turn.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::acl::AuthContext;
use crate::raft::{NodeId, Time};
use crate::replica::group::{Group, Input, Ticket};
use crate::request::{Command, Reply, Request, SecurityChange};
use crate::types::hidden::backups;

/// The time between two looks at the group, and so the least time between two attempts.
const INTERVAL: Duration = Duration::from_millis(50);

/// The state of all such changes.
#[derive(Debug, Default)]
pub struct OwnChanges {
    look_at: Time,
    tickets: Tickets,
    backup_note: BackupNote,
    exposed_key: ExposedKey,
}

impl OwnChanges {
    /// Adds the requests that are due to the inputs of a turn.
    pub fn add_requests(&mut self, group: &Group, now: Time, inputs: &mut Vec<Input>) {
        if now < self.look_at {
            return;
        }
        self.look_at = now + INTERVAL;

        inputs.extend(self.backup_note.next_input(group, &mut self.tickets));
        inputs.extend(self.exposed_key.next_input(group, &mut self.tickets));
    }

    /// Takes the replies to these requests from the replies of a turn.
    pub fn take_replies(&mut self, replies: &mut Vec<(Ticket, Reply)>) {
        self.backup_note.take_reply(replies);
        self.exposed_key.take_reply(replies);
    }
}

/// Numbers the requests.
#[derive(Debug, Default)]
struct Tickets {
    count: u64,
}

impl Tickets {
    fn next(&mut self, connection: u64) -> Ticket {
        self.count += 1;
        Ticket { connection, number: Ticket::FIRST_NUMBER_OF_OWN_CHANGES + self.count }
    }
}

fn remove_reply(replies: &mut Vec<(Ticket, Reply)>, awaited: Ticket) -> Option<Reply> {
    let position = replies.iter().position(|(ticket, _)| *ticket == awaited)?;
    let (_, reply) = replies.remove(position);
    Some(reply)
}

/// Puts the time of each backup that this node has served into the log.
#[derive(Debug, Default)]
struct BackupNote {
    /// The last time that was committed, in milliseconds since 1970.
    noted_ms: u64,
    /// The request in flight, and the time that it carries.
    in_flight: Option<(Ticket, u64)>,
}

impl BackupNote {
    fn next_input(&mut self, group: &Group, tickets: &mut Tickets) -> Option<Input> {
        let backup_ms = group.last_backup_ms();
        let is_due = backup_ms != self.noted_ms && group.is_migrated();
        if !is_due || self.in_flight.is_some() {
            return None;
        }

        let ticket = tickets.next(Ticket::OWN_CHANGES);
        self.in_flight = Some((ticket, backup_ms));
        let request = Request::run(Command::Call(backups::note(backup_ms)));
        Some(Input::Request { ticket, request, auth: AuthContext::OF_NODE })
    }

    fn take_reply(&mut self, replies: &mut Vec<(Ticket, Reply)>) {
        let Some((ticket, backup_ms)) = self.in_flight else { return };
        let Some(reply) = remove_reply(replies, ticket) else { return };

        self.in_flight = None;
        if matches!(reply, Reply::Answers(_)) {
            self.noted_ms = backup_ms;
        }
    }
}

/// Asks for a new node key if this node demands a password in a cluster that admits any node.
///
/// Any caller may have obtained the present key, and a proof of it would spare that caller this node's
/// password. Each such node asks after its start, and again whenever a member has left. So the key also
/// changes after the last member has stopped handing it out.
#[derive(Debug, Default)]
struct ExposedKey {
    progress: Replacement,
    /// The members at the last look.
    members: BTreeSet<NodeId>,
}

/// The progress of the request for a new key.
#[derive(Debug, Clone, Copy, Default)]
enum Replacement {
    /// The request has to be made if the key is exposed.
    #[default]
    Due,
    /// The node catches up first, because during a replay it sees users that the cluster has long replaced.
    CatchingUp(Ticket),
    CaughtUp,
    Requested(Ticket),
    Done,
}

impl ExposedKey {
    fn next_input(&mut self, group: &Group, tickets: &mut Tickets) -> Option<Input> {
        // A member that leaves now is noticed after the reply, and causes another request.
        if matches!(self.progress, Replacement::CatchingUp(_) | Replacement::Requested(_)) {
            return None;
        }

        let applied = group.raft().applied_membership();
        let members = applied.iter().map(|(node, _)| node).collect();
        if !self.members.is_subset(&members) {
            self.progress = Replacement::Due;
        }
        self.members = members;

        match (self.progress, group.has_exposed_node_key()) {
            (Replacement::Due, true) => {
                let ticket = tickets.next(Ticket::CATCH_UP);
                self.progress = Replacement::CatchingUp(ticket);
                Some(Input::CatchUp { connection: ticket.number })
            }
            (Replacement::CaughtUp, true) => {
                let ticket = tickets.next(Ticket::OWN_CHANGES);
                self.progress = Replacement::Requested(ticket);
                let request = Request::Secure(SecurityChange::NewNodeKey);
                Some(Input::Request { ticket, request, auth: AuthContext::OF_NODE })
            }
            (Replacement::CaughtUp, false) => {
                self.progress = Replacement::Due;
                None
            }
            _ => None,
        }
    }

    fn take_reply(&mut self, replies: &mut Vec<(Ticket, Reply)>) {
        let (ticket, on_success) = match self.progress {
            Replacement::CatchingUp(ticket) => (ticket, Replacement::CaughtUp),
            Replacement::Requested(ticket) => (ticket, Replacement::Done),
            Replacement::Due | Replacement::CaughtUp | Replacement::Done => return,
        };
        match remove_reply(replies, ticket) {
            None => {}
            Some(Reply::Error(..)) => self.progress = Replacement::Due,
            Some(_) => self.progress = on_success,
        }
    }
}
