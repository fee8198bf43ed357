//! Executes CLIENT KILL, UNBLOCK, PAUSE and UNPAUSE for a client of any node, and answers that node.

use std::time::{Duration, Instant};

use super::common::Common;
use super::context::ConnectionContext;
use super::net::rounds::Connections;
use crate::protocol::node_context::Pause;
use crate::replica::group::{AskedCommand, Input, Ticket};
use crate::request::client_command::{ClientAnswer, ClientCommand, KillFilter};
use crate::types::Unblock;

/// An answer that isn't given yet. Only that to a pause waits for anything.
struct Unanswered {
    asked: AskedCommand,
    answer: ClientAnswer,
    /// The last write that each connection had passed on before the pause.
    writes: Vec<Ticket>,
    /// The time after which the asking node no longer waits.
    until: Instant,
}

/// The commands that the front end has executed, and not answered.
#[derive(Default)]
pub struct ClientCommands(Vec<Unanswered>);

impl ClientCommands {
    /// Executes a command for the clients of this node.
    #[cold]
    pub fn execute(
        &mut self,
        asked: AskedCommand,
        connections: &Connections,
        cx: &mut ConnectionContext,
    ) {
        let now = cx.read_clock();
        let mut answer = ClientAnswer { number: asked.number, parts: 1, ..Default::default() };
        let mut writes = Vec::new();

        let common = &mut *cx.common;
        match asked.command {
            ClientCommand::Kill(ref filter) => kill(filter, common, now, &mut answer),
            ClientCommand::Unblock { id, as_error } => {
                let how = if as_error { Unblock::Error } else { Unblock::Timeout };
                answer.is_found = common.clients.contains_key(&id);
                answer.count = common.unblock(id, how).into();
            }
            ClientCommand::Pause { length_ms, writes_only } => {
                let length = Duration::from_millis(length_ms);
                common.set_pause(Some(Pause { length, writes_only }), now);
                for (&connection, open) in &connections.open {
                    if let Some(number) = open.pipeline.last_write {
                        writes.push(Ticket { connection, number });
                    }
                }
            }
            ClientCommand::Unpause => common.set_pause(None, now),
        }

        let until = now + common.request_timeout;
        self.0.push(Unanswered { asked, answer, writes, until });
    }

    /// Answers the commands whose earlier writes have ended. An answer follows the inputs that its
    /// command has caused, so the router ends a blocking command before the asking node replies.
    #[inline]
    pub fn answer(&mut self, connections: &Connections, cx: &mut ConnectionContext) {
        self.0.retain_mut(|Unanswered { asked, answer, writes, until }| {
            writes.retain(|write| {
                let open = connections.open.get(&write.connection);
                open.is_some_and(|open| open.pipeline.awaits_reply_up_to(write.number))
            });
            if writes.is_empty() {
                cx.common.inputs.push(Input::ClientAnswer(asked.asker, Box::new(*answer)));
            }
            !writes.is_empty() && cx.now < *until
        });
    }
}

fn kill(filter: &KillFilter, common: &mut Common, now: Instant, answer: &mut ClientAnswer) {
    let mut victims = Vec::new();
    for (&id, client) in common.clients.iter().filter(|(_, client)| !client.is_killed) {
        let info = client.info(id, common.logins.users(), now);
        answer.is_found |= filter.id == Some(id);
        if info.matches(filter) {
            victims.push(id);
        }
    }

    answer.count = victims.len() as u64;
    for id in victims {
        common.kill(id);
    }
}
