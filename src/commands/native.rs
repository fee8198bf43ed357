//! The requests that the binary protocol, HTTP and text make without a session. The statistics and
//! the slow log show them under the name of the command of Redis that does the same.

use super::context::node_context::NodeContext;
use super::context::protocol::Protocol;
use super::pending_commands::PendingCommands;
use super::reply::shape::{ReplyShape, write_error};
use super::reply::writer::Dialect;
use super::session::error_event;
use crate::acl::command_like;
use crate::request::{Answer, Command, Reply, Request, Value, Verb};

/// Returns the name under which a request counts.
pub fn name_of(request: &Request) -> &'static str {
    let Request::Run { batch, .. } = request else { return request.name() };
    match &batch.commands[..] {
        [Command::Many(many)] if many.verb() == Verb::Get => "mget",
        [Command::Many(many)] if many.verb() == Verb::Set => "mset",
        // The last step of a conditional command is its write.
        [command] => command_like(command.steps().last().unwrap_or(command)).name,
        [_, _, ..] if batch.commands.iter().all(|command| matches!(command, Command::Get(_))) => {
            "mget"
        }
        _ => request.name(),
    }
}

/// Returns a request in the form of the slow log: its name, and its protocol in brackets.
pub fn shown(name: &str, protocol: Protocol) -> Box<[u8]> {
    PendingCommands::of_args(&[name, &format!("({})", protocol.name())])
}

/// Returns the first answer that is an error for the client.
#[inline]
fn failure_in(answers: &[Answer]) -> Option<&Answer> {
    // Among several values, one of another type counts as absent, as in MGET.
    if let [wrong_type @ Answer::Collection(_)] = answers {
        return Some(wrong_type);
    }
    answers
        .iter()
        .find(|answer| matches!(answer, Answer::Failed(_) | Answer::Value(Value::Error(_))))
}

/// Counts the error in a reply, if there is one, with the error code that RESP has for it.
#[inline]
pub fn count_error(name: &'static str, reply: &Reply, node: &mut dyn NodeContext) {
    let written = match reply {
        Reply::Error(..) => Dialect::Tokens.encode(|out| write_error(reply, out)),
        Reply::Answers(answers) if let Some(failure) = failure_in(answers) => {
            let answers = &mut std::slice::from_ref(failure).iter();
            Dialect::Tokens.encode(|out| ReplyShape::Bulk.write(name, answers, out))
        }
        _ => return,
    };
    if let Some(error) = Dialect::Tokens.error_in(&written) {
        node.count_command(name, error_event(reply, error));
    }
}
