//! MULTI and EXEC: queueing the commands of a transaction, and writing their replies.

use bytes::Bytes;

use super::call::{Call, Confirmation, Continuation, Plan, PlanResult, Spec, Step, flags};
use super::format::{Format, write_error};
use super::session::{Exec, Queued, Session};
use super::write::Writer;
use super::{acl, config, info, table};
use crate::protocol::Limits;
use crate::protocol::node_context::NodeContext;
use crate::request::call::pubsub::Changes;
use crate::request::syntax::CommandError;
use crate::request::{Answer, Batch, MAX_PARTS, SettingsChange, Status};

/// The maximum number of commands in a transaction that take long while the reply to EXEC is
/// written. An LCS takes about a millisecond, and a CLIENT KILL that compares thousands of clients
/// takes longer. The node does nothing else meanwhile.
const MAX_SLOW_COMMANDS: usize = 32;

/// Queues a command. If its arguments are invalid, the error becomes its reply in EXEC, as in
/// Redis, which checks arguments only when it executes a command.
pub(super) fn queue(spec: &'static Spec, call: &mut Call<'_>) -> PlanResult {
    let (commands, queued) = match spec.flags {
        flags::NO_MULTI => {
            return Err(reject(call, "ERR Command not allowed inside a transaction".into()));
        }
        flags::NODE => {
            // INFO also shows the number of keys, which only the state machine knows.
            let counts =
                if spec.name == "info" { info::count_keys() } else { config::commands_of(call) };
            let queued = Queued::AtExec(call.words.copied(), counts.len());
            (counts, queued)
        }
        _ => match spec.plan(call) {
            Plan::Execute(commands, format) => (commands, Queued::Planned(spec.name, format)),
            // An import has to learn of every error, also if the reply to its EXEC is lost.
            Plan::Reply(bytes) if bytes.starts_with(b"-") && is_import(call.session) => {
                let error = String::from_utf8_lossy(bytes[1..].trim_ascii_end()).into_owned();
                return Err(reject(call, error.into()));
            }
            Plan::Reply(bytes) => (Vec::new(), Queued::Planned(spec.name, Format::Encoded(bytes))),
            Plan::Pending => return Ok(Plan::Pending),
            _ => unreachable!("commands with such a plan are not queued"),
        },
    };
    let (bytes, is_slow) = match &queued {
        Queued::AtExec(words, _) => (words.size_bytes(), true),
        Queued::Planned(_, Format::Encoded(bytes)) => (bytes.len(), false),
        Queued::Planned(_, format) => (0, matches!(format, Format::Lcs(_))),
    };
    let transaction = call.session.transaction.as_mut().expect("MULTI has begun a transaction");
    transaction.slow_commands += usize::from(is_slow);
    if transaction.slow_commands > MAX_SLOW_COMMANDS {
        let most = format!("at most {MAX_SLOW_COMMANDS} LCS and commands about the node");
        return Err(reject(call, format!("ERR a transaction can have {most}").into()));
    }
    let batch = Batch::all(commands);
    transaction.bytes += batch.size_bytes() + bytes + size_of::<Queued>();
    let count = transaction.queued.len() + transaction.commands.len() + batch.commands.len();
    let request_bytes = call.limits.request_bytes;
    if transaction.bytes > request_bytes || count > 2 * MAX_PARTS {
        // EXEC will fail, so the queued commands needn't stay in memory.
        (transaction.commands, transaction.queued, transaction.calls) = Default::default();
        let limit = format!("{request_bytes} bytes or {MAX_PARTS} commands");
        return Err(reject(call, format!("ERR a transaction exceeds the limit of {limit}").into()));
    }
    if !acl::needs_no_login(spec) {
        transaction.calls.push((&spec.declaration, batch.commands.len() as u32));
    }
    transaction.commands.extend(batch.commands);
    transaction.queued.push(queued);
    call.session.publish_description(call.node);
    Ok(Plan::Reply(Bytes::from_static(b"+QUEUED\r\n")))
}

fn is_import(session: &Session) -> bool {
    let first = session.transaction.as_ref().and_then(|it| it.calls.first());
    first.is_some_and(|(command, _)| command.name == "import|step")
}

/// Makes EXEC fail, because a command was refused. If that is EXEC, the transaction ends here.
pub(super) fn reject(call: &mut Call<'_>, error: CommandError) -> CommandError {
    if call.is(0, "exec") {
        call.session.discard();
        let reason = error.0.trim_start_matches("ERR ");
        return format!("EXECABORT Transaction discarded because of: {reason}").into();
    }
    if let Some(transaction) = &mut call.session.transaction {
        transaction.failed = true;
    }
    error
}

/// The largest encoded reply. Besides the answers, a transaction may have replies that were made
/// when their commands were queued.
pub(super) fn max_encoded_bytes(limits: &Limits) -> usize {
    limits.reply_bytes + limits.request_bytes
}

/// What the commands of a transaction change of the cluster's settings together, if anything.
pub(super) fn cluster_change(
    exec: &Exec,
    session: &mut Session,
    node: &mut dyn NodeContext,
    limits: &Limits,
) -> Option<SettingsChange> {
    let mut all = SettingsChange::default();
    for queued in &exec.queued {
        if let Queued::AtExec(words, _) = queued
            && let Ok(spec) = table::look_up(words)
            && let Some(it) =
                config::cluster_change(&Call { words, session, node, limits, name: spec.name })
        {
            all = all.followed_by(it);
        }
    }
    (all != SettingsChange::default()).then_some(all)
}

/// Writes the replies of all commands, or returns them in a step that changes subscriptions.
pub(super) fn write_exec(
    exec: Exec,
    answers: &[Answer],
    status: Option<&Status>,
    session: &mut Session,
    node: &mut dyn NodeContext,
    limits: &Limits,
    out: &mut Writer<'_>,
) -> Option<Step> {
    let (mut answers, start, mut changes) = (answers.iter(), out.bytes.len(), Changes::new());
    out.array(exec.queued.len());
    for queued in &exec.queued {
        match queued {
            // The reply is too large already and will be replaced by an error.
            _ if out.bytes.len() - start > max_encoded_bytes(limits) => break,
            Queued::Planned(name, format) => format.write(name, &mut answers, out),
            Queued::AtExec(words, count) => {
                let status = status.expect("such a command has made EXEC request the status");
                let spec = table::look_up(words).expect("only known commands are queued");
                let counts: Vec<Answer> = answers.by_ref().take(*count).cloned().collect();
                match spec.plan(&mut Call { words, session, node, limits, name: spec.name }) {
                    Plan::Reply(bytes) => out.bytes.extend_from_slice(&bytes),
                    Plan::Request((_, Continuation::Info(write, _))) => write(status, &counts, out),
                    Plan::Request((_, Continuation::Status(write))) => write(status, node, out),
                    Plan::Request((_, Continuation::Configure(apply))) => {
                        match &exec.configure_error {
                            Some(error) => write_error(error, out),
                            None => {
                                apply(node);
                                out.ok();
                            }
                        }
                    }
                    Plan::Request((_, Continuation::Confirm(it))) => {
                        out.bytes.extend_from_slice(&it.reply);
                        changes.extend(it.changes);
                    }
                    _ => unreachable!("the command is about the node"),
                }
            }
        }
    }
    apply_settings(exec, session, node);
    let reply = (!changes.is_empty()).then(|| out.bytes.split_off(start).freeze())?;
    Some(Confirmation { reply, changes, resp3: out.resp3 }.step())
}

/// Applies the settings of a transaction that has succeeded.
pub(super) fn apply_settings(exec: Exec, session: &mut Session, node: &mut dyn NodeContext) {
    if let Some(settings) = exec.settings {
        session.settings = settings;
        session.publish_description(node);
    }
}
