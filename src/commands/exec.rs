//! Writes the reply to EXEC. The queued commands about the node run only now.

use std::time::Duration;

use super::context::limits::Limits;
use super::context::node_context::NodeContext;
use super::context::statistics::CommandEvent;
use super::node::config;
use super::plan::{Confirmation, Continuation, Invocation, Plan, PlanStep, Spec};
use super::reply::shape::write_error;
use super::reply::writer::ReplyWriter;
use super::state::{ClientState, Exec, Queued};
use super::table;
use crate::request::call::pubsub::Changes;
use crate::request::{Answer, Request, SettingsChange, Status};
use crate::types::Args;

/// The largest encoded reply. Besides the answers, a transaction may have replies that were made
/// when their commands were queued.
pub fn max_encoded_bytes(limits: &Limits) -> usize {
    limits.reply_bytes + limits.request_bytes
}

/// What the commands of a transaction change of the cluster's settings together, if anything.
pub fn cluster_change(
    exec: &Exec,
    state: &mut ClientState,
    node: &mut dyn NodeContext,
    limits: &Limits,
) -> Option<SettingsChange> {
    let mut all = SettingsChange::default();
    for queued in &exec.queued {
        let Queued::AtExec(args, _) = queued else { continue };
        let call = Invocation { spec: spec_of(args), args, packed: None, state, node, limits };
        if let Some(change) = config::cluster_change(&call) {
            all = all.followed_by(change);
        }
    }
    (all != SettingsChange::default()).then_some(all)
}

/// The one request that counts the disks for each WAIT and WAITAOF of a transaction.
pub fn request_for_disks(exec: &Exec) -> Request {
    let mut most_others = 0;
    let mut needs_own = false;
    let mut longest = Duration::ZERO;
    for queued in &exec.queued {
        if let Queued::Wait(query) = queued
            && let Request::AwaitDurable { others, own, within } = query.request
        {
            most_others = most_others.max(others);
            needs_own |= own;
            longest = longest.max(within);
        }
    }
    Request::AwaitDurable { others: most_others, own: needs_own, within: longest }
}

fn spec_of(args: &Args) -> &'static Spec {
    table::look_up(args).expect("only known commands are queued")
}

/// Writes the reply to EXEC from the `answers` of its batch, runs the queued commands about the node,
/// and applies the connection's new settings. If the transaction changes subscriptions, it writes
/// nothing, and returns the request for that change, whose continuation holds the reply.
pub fn write_exec(
    exec: Exec,
    answers: &[Answer],
    status: Option<&Status>,
    state: &mut ClientState,
    node: &mut dyn NodeContext,
    limits: &Limits,
    out: &mut ReplyWriter<'_>,
) -> Option<PlanStep> {
    let mut answers = answers.iter();
    let mut changes = Changes::new();
    let start = out.bytes.len();

    out.array(exec.queued.len());
    for queued in &exec.queued {
        let own_start = out.bytes.len();
        let name = match queued {
            Queued::Planned(name, _) => name,
            Queued::AtExec(args, _) => spec_of(args).name,
            Queued::Usage(query) => query.command.name,
            Queued::Wait(query) => query.name,
        };
        node.count_command(name, CommandEvent::Called);

        match queued {
            // The reply is too large already and will be replaced by an error.
            _ if own_start - start > max_encoded_bytes(limits) => {}
            Queued::Planned(name, shape) => shape.write(name, &mut answers, out),
            // OBJECT IDLETIME and FREQ have an EXISTS in the batch. An absent key gives nil.
            Queued::Usage(query) if answers.next() == Some(&Answer::Integer(1)) => {
                let usage = [query.idle_s, query.frequency].map(Answer::Integer);
                query.shape.write(name, &mut usage.iter(), out);
            }
            Queued::Usage(_) => out.null(),
            Queued::Wait(query) => {
                let disks = exec.disks.as_deref().unwrap_or_default();
                query.shape.write(name, &mut disks.iter(), out);
            }
            Queued::AtExec(args, count) => {
                let status = status.expect("such a command has made EXEC request the status");
                let spec = spec_of(args);
                let own_answers: Vec<Answer> = answers.by_ref().take(*count).cloned().collect();
                let mut call = Invocation { spec, args, packed: None, state, node, limits };
                run_at_exec(&mut call, &exec, status, &own_answers, &mut changes, out);
            }
        }

        if let Some(error) = out.dialect.error_in(&out.bytes[own_start..]) {
            node.count_command(name, CommandEvent::Failed(error));
        }
    }

    apply_settings(exec, state, node);
    if changes.is_empty() {
        return None;
    }

    // The whole reply waits until the router has changed the subscriptions.
    let reply = out.bytes.split_off(start).freeze();
    Some(Confirmation { reply, changes, dialect: out.dialect, is_of_exec: true }.step())
}

/// Runs a queued command about the node, and writes its reply. `answers` are its part of the batch.
/// Its changes of subscriptions are added to `changes`.
fn run_at_exec(
    call: &mut Invocation<'_>,
    exec: &Exec,
    status: &Status,
    answers: &[Answer],
    changes: &mut Changes,
    out: &mut ReplyWriter<'_>,
) {
    let continuation = match call.plan() {
        Err(error) => return out.error(&error.0),
        Ok(Plan::Reply(bytes)) => return out.bytes.extend_from_slice(&bytes),
        // The request is dropped, because EXEC makes each kind of request once for all of its commands.
        Ok(Plan::Request((_, continuation))) => continuation,
        Ok(_) => unreachable!("the command is about the node"),
    };

    match continuation {
        Continuation::Info(write, _) => write(status, answers, call.node, out),
        Continuation::Status(write) => write(status, call.node, out),
        Continuation::Configure(apply) => match &exec.configure_error {
            Some(error) => write_error(error, out),
            None => {
                apply(call.node);
                out.ok();
            }
        },
        // The reply to EXEC doesn't wait for the other nodes, so it counts only this one.
        Continuation::OtherNodes(executed) => {
            (executed.write)(executed.count, out);
            call.node.send_to_other_nodes(executed.command);
        }
        Continuation::Confirm(confirmation) => {
            out.bytes.extend_from_slice(&confirmation.reply);
            changes.extend(confirmation.changes);
        }
        _ => unreachable!("the command is about the node"),
    }
}

/// Applies the settings of a transaction that has succeeded.
pub fn apply_settings(exec: Exec, state: &mut ClientState, node: &mut dyn NodeContext) {
    if let Some(settings) = exec.settings {
        state.settings = settings;
        state.publish_description(node);
    }
}
