//! Continues a command once its request has a reply.

use super::connection::{clients, subscriptions};
use super::context::limits::Limits;
use super::context::node_context::NodeContext;
use super::node::info;
use super::peek::Peeked;
use super::plan::{Confirmation, Continuation, PlanStep, batch_request};
use super::reply::shape;
use super::reply::writer::ReplyWriter;
use super::state::ClientState;
use super::{before_exec, exec};
use crate::request::shards::moved::Moved;
use crate::request::{Consistency, Reply, Request};

/// Replaces a reply that exceeds the limit. The command has been executed.
pub const REPLY_TOO_LARGE: &str = "UNKNOWN done, but the reply is too large to send";

/// Writes the reply to the command `name`, or returns the next request that it needs.
/// `has_later` says that later commands are pending.
pub fn write(
    state: &mut ClientState,
    limits: &Limits,
    has_later: bool,
    (name, continuation): (&str, Continuation),
    reply: &Reply,
    out: &mut ReplyWriter<'_>,
    node: &mut dyn NodeContext,
) -> Option<PlanStep> {
    // The reply to WATCH doesn't contain the values, so their size doesn't matter.
    // KEYS has an error of its own.
    let is_exempt = matches!(continuation, Continuation::Watch(_) | Continuation::Then(..));
    if !is_exempt && reply.size_bytes() > limits.reply_bytes {
        // This shape is that of MGET, which has changed nothing, so its error can say "not applied".
        if let Continuation::Write(shape::ReplyShape::Bulks(_)) = continuation {
            shape::write_error(&Reply::too_large_to_answer(limits.reply_bytes), out);
            return None;
        }
        if let Continuation::Exec(exec) = continuation {
            // The transaction has run, so commands such as SELECT in it still take effect.
            exec::apply_settings(*exec, state, node);
        }
        out.error(REPLY_TOO_LARGE);
        return None;
    }

    match (continuation, reply) {
        (Continuation::Write(shape), Reply::Answers(answers)) => {
            shape.write(name, &mut answers.iter(), out)
        }
        (Continuation::Then(_, resume), Reply::Answers(answers)) => {
            return resume(answers, out);
        }

        (Continuation::Watch(keys), Reply::Answers(answers)) => {
            for (key, answer) in keys.into_iter().zip(answers) {
                node.note_watched(&key);
                state.watched.add(key, Peeked::of(answer).answer.version());
            }
            state.publish_description(node);
            out.ok();
        }
        // The client goes to the other node without an UNWATCH, and may use this connection again later.
        (Continuation::Watch(_), _) if Moved::of(reply).is_some() => shape::write_error(reply, out),
        (Continuation::Watch(_), _) => {
            // The keys aren't watched, so the next EXEC has to fail as if they had changed.
            state.watched.has_failed = true;
            shape::write_error(reply, out);
        }

        (Continuation::Info(write, None), Reply::Status(status)) => {
            let request = batch_request(info::count_keys(), Consistency::Stale);
            return Some((request, Continuation::Info(write, Some(status.clone()))));
        }
        (Continuation::Info(write, Some(status)), Reply::Answers(counts)) => {
            write(&status, counts, node, out)
        }
        // The keys can't be counted now, but INFO can still report the node's status.
        (Continuation::Info(write, Some(status)), Reply::Error(..)) => {
            write(&status, &[], node, out)
        }
        (Continuation::Status(write), Reply::Status(status)) => write(status, node, out),

        (Continuation::OtherNodes(executed), _) => clients::write_total(&executed, reply, out),
        (Continuation::Configure(apply), Reply::Done) => {
            apply(node);
            out.ok();
        }

        // After its batch, EXEC makes up to three more requests, in this order: it counts the nodes
        // with the writes on disk for WAIT, changes the cluster's settings for CONFIG SET, and gets
        // the node's status for commands such as INFO. It skips those that no queued command needs.
        // Meanwhile, `exec.answers` keeps the answers of the batch.
        (Continuation::BeforeExec(before), Reply::Answers(answers)) => {
            return Some(before_exec::resume(before, answers, state));
        }
        (Continuation::Exec(_), Reply::GuardFailed) => out.null_array(),
        (Continuation::Exec(mut exec), Reply::Answers(answers)) if exec.needs_disks() => {
            exec.answers.clone_from(answers);
            return Some((exec::request_for_disks(&exec), Continuation::ExecAfterWait(exec)));
        }
        (Continuation::ExecAfterWait(mut exec), _) => {
            exec.disks = Some(match reply {
                Reply::Answers(disks) => disks.clone(),
                _ => Vec::new(),
            });
            // With `disks` set, the batch's answers now reach one of the arms below.
            let reply = Reply::Answers(std::mem::take(&mut exec.answers));
            let command = (name, Continuation::Exec(exec));
            return write(state, limits, has_later, command, &reply, out, node);
        }
        (Continuation::Exec(mut exec), Reply::Answers(answers)) if exec.needs_status() => {
            exec.answers.clone_from(answers);
            return Some(match exec::cluster_change(&exec, state, node, limits) {
                Some(change) => {
                    (Request::Configure(change), Continuation::ExecAfterConfigure(exec))
                }
                None => (Request::Status, Continuation::Exec(exec)),
            });
        }
        (Continuation::ExecAfterConfigure(mut exec), _) => {
            exec.configure_error = (*reply != Reply::Done).then(|| reply.clone());
            return Some((Request::Status, Continuation::Exec(exec)));
        }
        (Continuation::Exec(exec), Reply::Answers(answers)) => {
            // No request follows: a queued change of subscriptions would have needed the status.
            exec::write_exec(*exec, answers, None, state, node, limits, out);
        }
        (Continuation::Exec(mut exec), Reply::Status(status)) => {
            let answers = std::mem::take(&mut exec.answers);
            let status = Some(&**status);
            return exec::write_exec(*exec, &answers, status, state, node, limits, out);
        }

        (Continuation::Confirm(confirmation), _) => {
            confirm(&confirmation, reply, has_later, state, node, out);
        }
        _ => shape::write_error(reply, out),
    }
    None
}

/// Writes a reply that has waited for a change of subscriptions, given the router's `reply`.
fn confirm(
    confirmation: &Confirmation,
    reply: &Reply,
    has_later: bool,
    state: &mut ClientState,
    node: &mut dyn NodeContext,
    out: &mut ReplyWriter<'_>,
) {
    if matches!(reply, Reply::Done) {
        match subscriptions::check_confirmed(&confirmation.changes, node) {
            Err(denial) if !confirmation.is_of_exec => {
                shape::write_error(&denial.into(), out);
                state.is_closing = true;
            }
            _ => out.bytes.extend_from_slice(&confirmation.reply),
        }
        return;
    }

    // An error would deny the effects of the transaction.
    if confirmation.is_of_exec {
        state.is_closing = true;
        return;
    }

    subscriptions::fail(&confirmation.changes, reply, state, out);
    state.publish_description(node);
    // The replies to later commands have counted the topics.
    state.is_closing |= has_later;
}
