//! The open connections, and the order in which a round serves them.

mod memory_waits;
mod pooled;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Instant;

#[cfg(test)]
pub use self::memory_waits::OVERFLOW_TIMEOUT;
use super::connection::{Connection, Ended, earlier};
use super::pool::SocketPool;
use crate::acl::Users;
use crate::commands::state::Port;
use crate::protocol::Protocol;
use crate::protocol::node_context::NodeContext;
use crate::replica::group::requests::account::ALWAYS_BYTES;
use crate::replica::group::{Claim, Input, SharedPush, Ticket};
use crate::request::Reply;
use crate::server::frontend::common::{ByConnection, Common};
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::logins::revocation::UsersUpdate;
use crate::server::frontend::pipeline::codecs::port_of;
use crate::server::frontend::pipeline::replies::SlotReply;

/// Maximum number of sockets that are closed in one round.
pub const CLOSES_PER_ROUND: usize = 128;

/// Serving this many connections in one round uses up the budget. Each of them takes system calls,
/// even if it has sent only one byte or has disconnected.
pub const CONNECTIONS_PER_ROUND: usize = 1024;

/// The name by which StackExchange.Redis introduces itself. It asks for a node's role only once a
/// minute, and writes to no node that was a replica then, not even after MOVED.
const KEEPS_ROLES: &str = "SE.Redis";

/// Times at which connections are woken, at most one for each.
type Timers = BTreeSet<(Instant, u64)>;

/// The open connections, and the order in which they are served.
#[derive(Default)]
pub struct Connections {
    pub open: ByConnection<Box<Connection>>,
    /// Connections that have work left, the first deferred one first.
    deferred: VecDeque<u64>,
    /// Sockets of ended connections. Closing thousands in one round would delay heartbeats.
    ended: VecDeque<Ended>,
    timers: Timers,
    /// While the buffers exceed the budget: the time at which one of these connections is closed.
    overflow_ends_at: Option<Instant>,
    /// The time from which stalled clients are closed for the oldest waiter, if that is still to come.
    starves_at: Option<Instant>,
}

impl Connections {
    /// The number of sockets that aren't closed yet.
    pub fn count(&self) -> usize {
        self.open.len() + self.ended.len()
    }

    /// Whether a socket has to be closed, or a deferred connection could continue.
    pub fn have_work(&self, has_budget: bool) -> bool {
        (has_budget && !self.deferred.is_empty()) || !self.ended.is_empty()
    }

    /// The time at which a round is needed even if nothing happens.
    pub fn wake_at(&self) -> Option<Instant> {
        earlier(
            self.timers.first().map(|&(at, _)| at),
            earlier(self.overflow_ends_at, self.starves_at),
        )
    }

    /// Ends the logins that are no longer valid. Closes the connections of deleted users, and those
    /// that are no longer permitted to receive their pushes, after their last replies.
    pub fn set_users(&mut self, users: Arc<Users>, common: &mut Common) {
        let old = Arc::clone(common.logins.users());
        let change = UsersUpdate { old: &old, new: &users };
        // These are the connections to which CLIENT TRACKING REDIRECT sends invalidations.
        change.close_targets(common);

        for (id, client) in &mut common.clients {
            if users.get(client.gate.login.user).is_none()
                && let Some(connection) = self.open.get_mut(id)
                // The next request over HTTP may be of another user.
                && !matches!(connection.pipeline.codec, Some((Protocol::Http, _)))
            {
                connection.pipeline.is_closing = true;
            }

            if let Some(connection) = self.open.get_mut(id)
                && let Some((_, codec)) = &connection.pipeline.codec
                && change.revokes(client, &**codec)
            {
                connection.pipeline.is_closing = true;
                // A blocked client is closed at once, without waiting for its last reply.
                client.is_killed |= common.blocked.contains(id);
                common.woken.push(*id);
            }

            client.gate.set_users(&old, &users);
            // The login timeout starts now if the cluster had no authentication until now.
            if users.user_of(client.gate.login).is_err() {
                common.woken.push(*id);
            }
        }

        common.logins.set_users(users);
    }

    /// Closes the connections at the cluster port whose clients would keep taking this node for a
    /// replica, after their last replies. They connect again at once, and ask for its role.
    pub fn end_with_outdated_role(&mut self, cx: &mut ConnectionContext) {
        for (&id, connection) in &mut self.open {
            cx.id = id;
            let description = &cx.client().description;
            let keeps_role =
                description.library.starts_with(KEEPS_ROLES) && !description.is_subscriber();
            if keeps_role && port_of(cx) == Port::Cluster {
                connection.pipeline.is_closing = true;
                cx.common.woken.push(id);
            }
        }
    }

    pub fn push(&mut self, push: &SharedPush, cx: &mut ConnectionContext) {
        for &id in push.to.iter() {
            let Some(connection) = self.open.get_mut(&id) else { continue };
            cx.id = id;
            connection.pipeline.push(push, cx);
            if !connection.is_woken_by_push {
                connection.is_woken_by_push = true;
                cx.common.woken.push(id);
            }
        }
    }

    pub fn pause(&mut self, ticket: Ticket, common: &mut Common) {
        if let Some(connection) = self.open.get_mut(&ticket.connection) {
            connection.pipeline.pause(ticket.number);
            common.woken.push(ticket.connection);
        }
    }

    pub fn claim(&mut self, claim: Claim, common: &mut Common) {
        if let Some(connection) = self.open.get_mut(&claim.ticket.connection) {
            connection.set_reply_claim(claim);
            common.woken.push(claim.ticket.connection);
        }
    }

    /// Hands the router's replies to their connections, and wakes those connections.
    pub fn set_replies(&mut self, replies: Vec<(Ticket, Reply)>, cx: &mut ConnectionContext) {
        let common = &mut *cx.common;
        let mut with_large_replies = Vec::new();
        for (ticket, mut reply) in replies {
            // The ticket of a catch-up has the connection in the place of the request's number.
            if ticket.connection == Ticket::CATCH_UP {
                if let Some(client) = common.clients.get_mut(&ticket.number) {
                    common.monitors.note_caught_up(ticket.number);
                    client.gate.is_caught_up = Some(matches!(reply, Reply::Answers(_)));
                    common.woken.push(ticket.number);
                }
                continue;
            }

            if let Reply::Status(status) = &mut reply {
                status.add_warnings(common.warnings().iter().cloned());
            }
            common.count_reply(&reply);
            // The client may have disconnected.
            if let Some(connection) = self.open.get_mut(&ticket.connection) {
                connection.pipeline.set_reply(ticket, SlotReply::Reply(reply), common);
                common.woken.push(ticket.connection);
                if connection.pipeline.unsent_bytes() > ALWAYS_BYTES {
                    with_large_replies.push(ticket.connection);
                }
            }
        }
        common.woken.dedup();

        // The router's claims for these replies have ended, so their memory would seem free in this round.
        with_large_replies.dedup();
        for id in with_large_replies {
            cx.id = id;
            self.open.get_mut(&id).expect("it has just got a reply").count_memory(cx);
        }
    }

    /// Serves deferred connections while the budget lasts, and then all woken ones. Without a
    /// budget, those only check their limits and are deferred.
    pub fn serve(&mut self, pool: &SocketPool, cx: &mut ConnectionContext) {
        let mut round = Vec::from_iter(cx.common.woken.drain(..));
        round.extend(self.timers.iter().map_while(|&(at, id)| (at <= cx.now).then_some(id)));
        let woken_count = round.len();

        cx.uses_pool = pool.is_worth_using(woken_count + self.deferred.len());
        let mut pushed = Vec::new();
        if cx.uses_pool {
            let has_push = |id: &&u64| self.open.get(*id).is_some_and(|open| open.is_woken_by_push);
            pushed.extend(round.iter().filter(has_push));
            self.read_in_pool(pool, &round, cx);
        }

        let mut served = 0;
        let mut begin_round = |connection: &mut Connection, cx: &mut ConnectionContext| {
            let result = connection.begin_round(cx);
            served += 1;
            if served == CONNECTIONS_PER_ROUND {
                cx.common.budget = 0;
            }
            result
        };

        // In the first half of the round, all connections read. In the second half, they write.
        while cx.has_budget()
            && let Some(id) = self.deferred.pop_front()
        {
            round.push(id);
            self.visit(id, cx, |connection, cx| {
                connection.is_deferred = false;
                begin_round(connection, cx)
            });
        }
        for &id in &round[..woken_count] {
            self.visit(id, cx, &mut begin_round);
        }

        if cx.uses_pool {
            self.write_in_pool(pool, &pushed, &round, cx);
        }
        for id in round {
            let Some(timer) = self.visit(id, cx, Connection::end_round) else { continue };
            let connection = self.open.get_mut(&id).expect("the connection wasn't closed");
            set_timer(&mut self.timers, id, connection, timer);
            if connection.has_work(cx) && !connection.is_deferred {
                connection.is_deferred = true;
                self.deferred.push_back(id);
            }
        }

        self.limit_buffers(cx);
        self.serve_waitlist(cx);

        // Dropping a socket closes it. Closing thousands in one round would delay heartbeats.
        let closed_count = self.ended.len().min(CLOSES_PER_ROUND);
        self.ended.drain(..closed_count);

        // CLIENT UNPAUSE has ended a pause early. Without this, the paused clients would sleep
        // until its planned end.
        let Common { is_unpaused, woken, blocked, .. } = &mut *cx.common;
        if *is_unpaused {
            *is_unpaused = false;
            woken.extend(&*blocked);
        }
    }

    /// Lets a connection take a step, and closes it if it was killed, has failed or has ended.
    /// Returns `None` if it is closed.
    fn visit<T>(
        &mut self,
        id: u64,
        cx: &mut ConnectionContext,
        step: impl FnOnce(&mut Connection, &mut ConnectionContext) -> io::Result<T>,
    ) -> Option<T> {
        let connection = self.open.get_mut(&id)?;
        cx.id = id;
        if !cx.client().is_killed {
            match step(connection, cx) {
                Ok(result) if !connection.has_ended => return Some(result),
                Ok(_) => {}
                Err(error) => log::debug!("lost the connection of {cx}: {error}"),
            }
        }

        set_timer(&mut self.timers, id, connection, None);
        connection.forget_usage(cx);
        cx.set_monitor(false);
        if !cx.client().description.name.is_empty() {
            cx.common.named.has_changed = true;
        }
        cx.common.remove_client(id);
        cx.common.inputs.push(Input::ConnectionClosed { connection: id });
        let connection = self.open.remove(&id)?;
        self.ended.push_back(connection.end());
        None
    }
}

fn set_timer(timers: &mut Timers, id: u64, connection: &mut Connection, at: Option<Instant>) {
    if let Some(old) = connection.timer {
        timers.remove(&(old, id));
    }
    connection.timer = at;
    if let Some(at) = at {
        timers.insert((at, id));
    }
}
