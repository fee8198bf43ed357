//! MULTI, WATCH and EXEC, and the queue of a transaction. `exec.rs` writes the replies.
//!
//! A node answers no heartbeat while it encodes the reply to a transaction. That is why
//! transactions are limited: a million commands could cause an election.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::keys;
use super::peek::ByteRange;
use super::plan::{Continuation, Invocation, Plan, PlanResult, PlanStep, Spec, batch_request};
use super::reply::shape::ReplyShape;
use super::state::{
    BeforeExec, ClientState, DiskQuery, Exec, Queued, Transaction, UsageQuery, UsageStage,
};
use crate::acl::Calls;
use crate::request::syntax::CommandError;
use crate::request::{Batch, Category, Command, Key, MAX_PARTS, Request, USUAL_WATCHED_KEYS};
use crate::types::base::limit_errors;
use crate::types::hidden::import;
use crate::types::{Args, Flags, commands};

commands! {
    static COMMANDS: [Spec];

    group "transactions"
    /// Cancels a transaction.
    "DISCARD"
    "discard" 1 [LOCAL IMMEDIATE NO_SCRIPT NEEDS_RESP] [Fast Transaction] => |call| {
        if !call.state.is_in_transaction() {
            return Err("ERR DISCARD without MULTI".into());
        }
        call.state.discard();
        call.ok()
    };
    /// Executes a transaction atomically.
    "EXEC"
    "exec" 1 [LOCAL IMMEDIATE NO_SCRIPT NEEDS_RESP] [Transaction] => exec;
    /// Begins a transaction.
    "MULTI"
    "multi" 1 [LOCAL IMMEDIATE NO_SCRIPT NEEDS_RESP] [Fast Transaction] => multi;
    /// Forgets the watched keys.
    "UNWATCH"
    "unwatch" 1 [LOCAL NO_SCRIPT NEEDS_RESP] [Fast Transaction] => |call| {
        // In a transaction, UNWATCH would run after EXEC has checked the watched keys.
        if !call.state.is_in_transaction() {
            call.state.watched.clear();
        }
        call.ok()
    };
    /// Makes EXEC fail if one of these keys changes.
    "WATCH key [key ...]"
    "watch" -2 [LOCAL IMMEDIATE NO_SCRIPT NEEDS_RESP NO_TOUCH NO_HITS] [Fast Transaction]
        [INSPECT.rest(1, 1)] => watch;
}

/// The arguments of a queued command are copied up to this size. Otherwise a short command would
/// keep the whole input buffer in memory until EXEC.
const MAX_COPIED_BYTES: usize = 64 << 10;

/// The maximum number of commands in a transaction that take long while the reply to EXEC is
/// written. An LCS takes about a millisecond, and a CLIENT KILL that compares thousands of clients
/// takes longer. The node does nothing else meanwhile.
const MAX_SLOW_COMMANDS: usize = 32;

/// The reply to OBJECT FREQ for a key that was just created.
const NEW_KEY_FREQUENCY: i64 = 5;

/// About the memory that the allocator adds to a block, or that `Bytes` needs for sharing it.
const BLOCK_BYTES: usize = 24;

/// The blocks of a queued command: its arguments, their shared header, and its call or reply shape.
const BLOCKS_PER_COMMAND: usize = 3;

fn multi(call: &mut Invocation<'_>) -> PlanResult {
    if call.state.is_in_transaction() {
        return Err("ERR MULTI calls can not be nested".into());
    }
    let previous_settings = call.state.settings.clone();
    call.state.transaction = Some(Transaction { previous_settings, ..Transaction::default() });
    call.ok()
}

fn watch(call: &mut Invocation<'_>) -> PlanResult {
    if call.state.is_in_transaction() {
        return Err("ERR WATCH inside MULTI is not allowed".into());
    }
    let keys = match keys_to_watch(call) {
        Ok(keys) => keys,
        Err(error) => {
            call.state.watched.has_failed = true;
            return Err(error);
        }
    };

    let mut reads = Vec::from_iter(keys.iter().map(|key| ByteRange::NONE.read(key.clone())));
    // A final EXISTS tells the router to keep more watched keys than it usually does.
    let total = call.state.watched.len() + keys.len();
    if total > USUAL_WATCHED_KEYS.max(keys.len())
        && let Some(key) = keys.first()
    {
        reads.push(Command::Exists(key.clone()));
    }

    let request = batch_request(reads, call.state.settings.consistency);
    Ok(Plan::Request((request, Continuation::Watch(keys))))
}

/// Returns the keys of a WATCH that aren't watched yet, if a transaction has room for them.
fn keys_to_watch(call: &Invocation<'_>) -> Result<Vec<Key>, CommandError> {
    let max_bytes = call.limits.request_bytes;
    let too_many = || {
        Err(format!(
            "ERR the watched keys exceed the limit of {MAX_PARTS} keys or {max_bytes} bytes"
        )
        .into())
    };
    if call.len() > 1 + MAX_PARTS {
        return too_many();
    }

    // A slice of a name would keep the whole input buffer in memory.
    let watched = &call.state.watched;
    let key_at = |i| Key { db: call.state.settings.db, name: Bytes::copy_from_slice(&call[i]) };
    let keys =
        BTreeSet::from_iter((1..call.len()).map(key_at).filter(|key| !watched.contains(key)));

    let name_bytes: usize = keys.iter().map(|key| key.name.len()).sum();
    if watched.len() + keys.len() > MAX_PARTS || watched.name_bytes() + name_bytes > max_bytes {
        return too_many();
    }
    Ok(keys.into_iter().collect())
}

/// EXEC sends the queued commands as one batch, with the versions of the watched keys as its guards.
fn exec(call: &mut Invocation<'_>) -> PlanResult {
    // After READONLY, a lagging node would check an administrator's commands against outdated
    // permissions.
    let administers = |transaction: &Transaction| {
        transaction.previous_settings.is_readonly
            && transaction.calls.iter().any(|(command, _)| command.is_in(Category::Admin))
    };
    if call.state.transaction.as_ref().is_some_and(administers) && call.node.catch_up().is_pending()
    {
        return Ok(Plan::Pending);
    }
    // A follower applies the acknowledged writes first. It could otherwise miss that a watched key was
    // created and deleted, and the leader can't tell that after a large flush.
    if call.state.guards_absent_key() && call.node.catch_up().is_pending() {
        return Ok(Plan::Pending);
    }

    let transaction = call.state.transaction.take().ok_or("ERR EXEC without MULTI")?;
    let memory_bytes = transaction.memory_bytes();
    // Queued commands such as SELECT have changed the settings, which may last only if EXEC succeeds.
    let after = std::mem::replace(&mut call.state.settings, transaction.previous_settings);
    let settings = (after != call.state.settings).then_some(after);

    if transaction.failed {
        call.state.watched.clear();
        return Err("EXECABORT Transaction discarded because of previous errors.".into());
    }
    if call.state.watched.has_failed {
        // A program that has given up at the error of WATCH doesn't check a later EXEC for nil.
        call.state.watched.clear();
        return Err("EXECABORT Transaction discarded because of: an earlier WATCH failed".into());
    }

    // The group checks the permissions for MULTI and EXEC too. Each has 0 commands in the batch.
    let multi_and_exec = COMMANDS.iter().filter(|spec| matches!(spec.name, "multi" | "exec"));
    let calls = multi_and_exec.map(|spec| (&spec.declaration, 0)).chain(transaction.calls);
    let calls = Calls::Many(calls.collect::<Vec<_>>().into());
    let mut batch =
        Batch { guards: call.state.watched.take_guards(), commands: transaction.commands };
    keys::fall_back_to_scans(&mut batch);
    let exec = Exec {
        queued: transaction.queued,
        first_commands: transaction.first_commands,
        settings,
        answers: Vec::new(),
        configure_error: None,
        disks: None,
    };

    // OBJECT IDLETIME and FREQ need this node's own figures, which are fetched before the batch.
    let Some((_, query)) = exec.usage_query_from(0) else {
        return Ok(Plan::Request(send(batch, calls, exec, call.state)));
    };
    call.state.calls = Calls::One(query.command);
    let read = keys::read_before_usage(call.state.settings.db, call.state.settings.consistency);
    let before = BeforeExec { batch, calls, exec, stage: UsageStage::FirstRead, memory_bytes };
    Ok(Plan::Request((read, Continuation::BeforeExec(Box::new(before)))))
}

/// Returns the step that executes the batch of a transaction, which is made of these `calls`.
pub fn send(batch: Batch, calls: Calls, exec: Exec, state: &mut ClientState) -> PlanStep {
    state.calls = calls;
    let request = Request::Run { batch, consistency: state.settings.consistency, session: None };
    (request, Continuation::Exec(Box::new(exec)))
}

/// Whether a command is MULTI.
pub fn is_multi(spec: &Spec) -> bool {
    spec.name == "multi"
}

/// Whether a command is WATCH.
pub fn is_watch(spec: &Spec) -> bool {
    spec.name == "watch"
}

/// Queues a command. If its arguments are invalid, the error becomes its reply in EXEC, as in
/// Redis, which checks arguments only when it executes a command. If they exceed one of our limits,
/// EXEC fails.
pub fn queue(call: &mut Invocation<'_>) -> PlanResult {
    if call.memory_bytes() > MAX_COPIED_BYTES {
        return queue_without_copy(call);
    }
    let args = &call.compact();
    queue_without_copy(&mut Invocation { args, state: call.state, node: call.node, ..*call })
}

/// Does the work of [`queue`], keeping the arguments in the buffer that they are in. Most commands are
/// planned now. One with `AT_EXEC` is about the node, and is planned when EXEC writes its reply.
/// Each error that passes through `reject` also makes the later EXEC fail.
fn queue_without_copy(call: &mut Invocation<'_>) -> PlanResult {
    let spec = call.spec;
    if spec.has(Flags::NO_MULTI) {
        let error = "ERR Command not allowed inside a transaction".into();
        return Err(reject(call.state, call.args, error));
    }

    let fixed_reply = |reply| (Vec::new(), Queued::Planned(spec.name, ReplyShape::Encoded(reply)));
    let (commands, queued) = if spec.has(Flags::AT_EXEC) {
        if let Err(error) = (spec.check_limits)(call) {
            return Err(reject(call.state, call.args, error));
        }
        let commands = (spec.at_exec)(call);
        let queued = Queued::AtExec(Box::new(call.compact()), commands.len());
        (commands, queued)
    } else {
        match call.plan() {
            Ok(Plan::Execute(commands, shape)) => (commands, Queued::Planned(spec.name, shape)),
            Ok(Plan::Request((request, Continuation::Write(shape)))) => {
                queue_query(call, request, shape)
            }
            Ok(Plan::Reply(reply)) => fixed_reply(reply),
            Ok(Plan::Pending) => return Ok(Plan::Pending),
            Ok(_) => unreachable!("commands with such a plan are not queued"),
            Err(error) if cancels_transaction(&error) => {
                return Err(reject(call.state, call.args, error));
            }
            // An import has to learn of every error, even if the reply to its EXEC is lost.
            Err(error) if is_import(call.state) => {
                return Err(reject(call.state, call.args, error));
            }
            Err(error) => fixed_reply(call.state.dialect.encode(|out| out.error(&error.0))),
        }
    };

    if let Err(error) = append(call, commands, queued) {
        return Err(reject(call.state, call.args, error));
    }
    call.state.publish_description(call.node);
    Ok(Plan::Reply(call.state.dialect.status("+QUEUED\r\n")))
}

/// Adds a command and its part of the batch to the transaction, unless that exceeds a limit.
/// After an error, the counters stay raised, and the caller has to mark the transaction as failed.
#[inline]
fn append(
    call: &mut Invocation<'_>,
    commands: Vec<Command>,
    queued: Queued,
) -> Result<(), CommandError> {
    let spec = call.spec;
    let (queued_bytes, is_slow) = match &queued {
        Queued::AtExec(args, _) => (args.memory_bytes(), true),
        Queued::Planned(_, ReplyShape::Encoded(bytes)) => (bytes.len(), false),
        Queued::Planned(_, shape) => (0, matches!(shape, ReplyShape::Lcs(_))),
        Queued::Usage(_) => (size_of::<UsageQuery>(), false),
        Queued::Wait(_) => (size_of::<DiskQuery>(), false),
    };

    let transaction = call.state.transaction.as_mut().expect("MULTI has begun a transaction");
    if spec.has(Flags::SUBSCRIBES) {
        transaction.topics += call.args.len() - 1;
    }
    transaction.slow_commands += usize::from(is_slow);
    if transaction.slow_commands > MAX_SLOW_COMMANDS {
        let most = format!("at most {MAX_SLOW_COMMANDS} LCS and commands about the node");
        return Err(format!("ERR a transaction can have {most}").into());
    }

    let batch = Batch::all(commands);
    // A key or a value is a slice of the buffer with all of the command's arguments, and keeps it
    // allocated. So the whole buffer counts, even an option that a later one has overridden.
    let shared_bytes = if batch.commands.is_empty() { 0 } else { call.args.size_bytes() };
    let command_bytes = batch.size_bytes() - batch.commands.len() * Command::UNENCODED_BYTES;
    transaction.request_bytes += command_bytes.max(shared_bytes) + queued_bytes;
    transaction.heap_bytes += shared_bytes + queued_bytes + BLOCKS_PER_COMMAND * BLOCK_BYTES;
    transaction.heap_bytes += batch.commands.iter().map(heap_bytes_of).sum::<usize>();

    // A typical command counts twice, in `queued` and in the batch, so the limit is doubled too.
    let count = transaction.queued.len() + transaction.commands.len() + batch.commands.len();
    let request_bytes = call.limits.request_bytes;
    if transaction.request_bytes > request_bytes || count > 2 * MAX_PARTS {
        // EXEC will fail, so the queued commands needn't stay in memory.
        transaction.commands = Vec::new();
        transaction.queued = Vec::new();
        transaction.calls = Vec::new();
        transaction.heap_bytes = 0;
        let limit = format!("{request_bytes} bytes or {MAX_PARTS} commands");
        return Err(format!("ERR a transaction exceeds the limit of {limit}").into());
    }

    // The group checks the permissions for `calls`. A command that needs no login needs none.
    if !spec.has(Flags::NO_LOGIN) {
        transaction.calls.push((&spec.declaration, batch.commands.len() as u32));
    }
    transaction.commands.extend(batch.commands);
    transaction.queued.push(queued);
    transaction.first_commands.push(spec, call.args);
    Ok(())
}

/// Queues a command that needs a request of its own beside the batch. Also returns its part of
/// the batch.
fn queue_query(
    call: &Invocation<'_>,
    request: Request,
    shape: ReplyShape,
) -> (Vec<Command>, Queued) {
    let command = &call.spec.facts.declaration;
    let Request::Usage(key) = request else {
        let query = DiskQuery { name: command.name, request, shape };
        return (Vec::new(), Queued::Wait(Box::new(query)));
    };

    let transaction = call.state.transaction.as_ref().expect("MULTI has begun a transaction");
    let position = transaction.commands.len();
    let exists = Command::Exists(key.clone());
    // These figures stay if the transaction itself creates the key.
    let query =
        UsageQuery { command, key, position, shape, idle_s: 0, frequency: NEW_KEY_FREQUENCY };
    (vec![exists], Queued::Usage(Box::new(query)))
}

/// The memory that a command points to, besides its arguments.
fn heap_bytes_of(command: &Command) -> usize {
    match command {
        Command::Call(call) => call.overhead_bytes(),
        Command::When { tests, then } | Command::Chain { tests, then } => {
            size_of_val(&tests[..]) + size_of_val(&then[..])
        }
        Command::Many(many) => many.list().len(),
        Command::Operation(_) => command.size_bytes(),
        _ => 0,
    }
}

fn cancels_transaction(error: &CommandError) -> bool {
    limit_errors::is_limit(&error.0)
}

fn is_import(state: &ClientState) -> bool {
    let first = state.transaction.as_ref().and_then(|transaction| transaction.calls.first());
    first.is_some_and(|(command, _)| import::is_step(command))
}

/// Makes EXEC fail, because a command was refused. If that is EXEC, the transaction ends here.
pub fn reject(state: &mut ClientState, args: &Args, error: CommandError) -> CommandError {
    if args.is(0, "exec") {
        state.discard();
        let reason = error.0.trim_start_matches("ERR ");
        return format!("EXECABORT Transaction discarded because of: {reason}").into();
    }

    if let Some(transaction) = &mut state.transaction {
        transaction.failed = true;
    } else if args.is(0, "watch") {
        state.watched.has_failed = true;
    }
    error
}
