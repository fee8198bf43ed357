//! MULTI and EXEC: queueing the commands of a transaction, and writing their replies.

use bytes::Bytes;

use super::call::{Call, CommandError, Continuation, Plan, PlanResult};
use super::format::Format;
use super::parse::Words;
use super::session::ConnectionSettings;
use super::table::Spec;
use super::write::Writer;
use super::{RespCodec, info};
use crate::protocol::Limits;
use crate::protocol::node_context::NodeContext;
use crate::request::{Answer, Batch, Command, Request, Status};

/// The maximum number of commands in a transaction that take long while the reply to EXEC is
/// written. An LCS takes about a millisecond, and a CLIENT KILL that compares thousands of clients
/// takes longer. The node does nothing else meanwhile.
const MAX_SLOW_COMMANDS: usize = 32;

/// A transaction that is being executed.
#[derive(Debug)]
pub(super) struct Exec {
    /// The name of each command, and the format of its reply.
    formats: Vec<(&'static str, Format)>,
    /// The connection's new settings, if the transaction changes them.
    pub(super) settings: Option<ConnectionSettings>,
    /// The answers of the state machine, kept while the node's status is requested.
    pub(super) answers: Vec<Answer>,
}

impl Exec {
    /// Whether a command needs the node's status.
    pub(super) fn needs_status(&self) -> bool {
        self.formats.iter().any(|(_, format)| matches!(format, Format::RunAtExec { .. }))
    }
}

pub(super) fn exec(call: &mut Call<'_>) -> PlanResult {
    let Some(transaction) = call.session.transaction.take() else {
        return Err("ERR EXEC without MULTI".into());
    };
    let guards = std::mem::take(&mut call.session.watched);
    let after = std::mem::replace(&mut call.session.settings, transaction.previous_settings);
    let settings = (after != call.session.settings).then_some(after);
    if transaction.failed {
        return Err("EXECABORT Transaction discarded because of previous errors.".into());
    }
    let batch = Batch { guards, commands: transaction.commands };
    let consistency = call.session.settings.consistency;
    let request = Request::Run { batch, consistency, session: None };
    let exec = Exec { formats: transaction.formats, settings, answers: Vec::new() };
    Ok(Plan::Request(request, Continuation::Exec(exec)))
}

impl RespCodec {
    /// Queues a command. If its arguments are invalid, the error becomes its reply in EXEC, as in
    /// Redis, which checks arguments only when it executes a command.
    pub(super) fn queue(&mut self, spec: &'static Spec, planned: PlanResult) -> PlanResult {
        let (commands, format) = match planned.unwrap_or_else(CommandError::reply) {
            Plan::Execute(commands, format) => (commands, format),
            Plan::Reply(bytes) => (Vec::new(), Format::Encoded(bytes)),
            Plan::Request(..) | Plan::DelayedReply(..) => {
                unreachable!("commands with such a plan are not queued")
            }
        };
        self.enqueue(spec, commands, format)
    }

    /// Queues a command that is about the node.
    pub(super) fn queue_for_exec(&mut self, spec: &'static Spec, words: &Words) -> PlanResult {
        // INFO also shows the number of keys, which only the state machine knows.
        let counts = if spec.name == "info" { info::count_keys() } else { Vec::new() };
        let format = Format::RunAtExec { spec, words: words.copied(), answers: counts.len() };
        self.enqueue(spec, counts, format)
    }

    fn enqueue(&mut self, spec: &Spec, commands: Vec<Command>, format: Format) -> PlanResult {
        let Some(transaction) = &mut self.session.transaction else {
            unreachable!("commands are queued only in a transaction")
        };
        let is_slow = matches!(format, Format::Lcs(_) | Format::RunAtExec { .. });
        transaction.slow_commands += usize::from(is_slow);
        if transaction.slow_commands > MAX_SLOW_COMMANDS {
            transaction.failed = true;
            let most = format!("at most {MAX_SLOW_COMMANDS} LCS and commands about the node");
            return Err(format!("ERR a transaction can have {most}").into());
        }
        let batch = Batch::all(commands);
        let bytes = match &format {
            Format::Encoded(bytes) => bytes.len(),
            Format::RunAtExec { words, .. } => words.size_bytes(),
            _ => 0,
        };
        transaction.bytes += batch.size_bytes() + bytes + size_of::<(&str, Format)>();
        let count = transaction.formats.len() + transaction.commands.len() + batch.commands.len();
        if transaction.bytes > self.limits.request_bytes || count > 2 * self.limits.batch_commands {
            // EXEC will fail, so the queued commands needn't stay in memory.
            transaction.failed = true;
            (transaction.commands, transaction.formats) = Default::default();
            let Limits { request_bytes, batch_commands, .. } = self.limits;
            let limit = format!("{request_bytes} bytes or {batch_commands} commands");
            return Err(format!("ERR a transaction exceeds the limit of {limit}").into());
        }
        transaction.commands.extend(batch.commands);
        transaction.formats.push((spec.name, format));
        Ok(Plan::Reply(Bytes::from_static(b"+QUEUED\r\n")))
    }

    /// Handles a command that doesn't exist or has the wrong number of words. It makes EXEC fail.
    /// If the command is EXEC itself, the transaction ends here.
    pub(super) fn reject_in_transaction(
        &mut self,
        words: &Words,
        error: CommandError,
    ) -> CommandError {
        if !words.get(0).eq_ignore_ascii_case(b"exec") {
            self.fail_transaction();
            return error;
        }
        self.session.discard();
        let reason = error.0.trim_start_matches("ERR ");
        format!("EXECABORT Transaction discarded because of: {reason}").into()
    }

    /// Makes EXEC fail, because a command was refused.
    pub(super) fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.session.transaction {
            transaction.failed = true;
        }
    }

    /// Writes the replies of all commands.
    pub(super) fn write_exec(
        &mut self,
        exec: Exec,
        answers: &[Answer],
        status: Option<&Status>,
        out: &mut Writer<'_>,
        node: &mut dyn NodeContext,
    ) {
        let mut answers = answers.iter();
        let start = out.bytes.len();
        out.array(exec.formats.len());
        for (name, format) in &exec.formats {
            // The reply is too large already and will be replaced by an error.
            if out.bytes.len() - start > self.limits.reply_bytes {
                break;
            }
            match (format, status) {
                (Format::RunAtExec { spec, words, answers: count }, Some(status)) => {
                    let counts: Vec<Answer> = answers.by_ref().take(*count).cloned().collect();
                    self.run_at_exec(spec, words, status, &counts, out, node);
                }
                _ => format.write(name, &mut answers, out),
            }
        }
        self.apply_settings(exec.settings, node);
    }

    /// Applies the settings of a transaction that has succeeded.
    pub(super) fn apply_settings(
        &mut self,
        settings: Option<ConnectionSettings>,
        node: &mut dyn NodeContext,
    ) {
        if let Some(settings) = settings {
            self.session.settings = settings;
            self.session.publish_description(node);
        }
    }

    fn run_at_exec(
        &mut self,
        spec: &Spec,
        words: &Words,
        status: &Status,
        counts: &[Answer],
        out: &mut Writer<'_>,
        node: &mut dyn NodeContext,
    ) {
        match self.run(spec, words, node).unwrap_or_else(CommandError::reply) {
            Plan::Reply(bytes) => out.bytes.extend_from_slice(&bytes),
            Plan::Request(_, Continuation::Info(info)) => {
                info.with_status(status).write(counts, out)
            }
            Plan::Request(_, Continuation::Status(write)) => write(status, out),
            _ => unreachable!("the command is about the node"),
        }
    }
}
