//! A client's session: it takes the arguments of commands, and later the replies to their requests.
//!
//! A session knows no wire format for commands. RESP, HTTP and the binary protocol each hold one.

use std::collections::VecDeque;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::connection::{subscriptions, tracking};
use super::context::limits::Limits;
use super::context::node_context::NodeContext;
use super::context::statistics::CommandEvent;
use super::node::{sentinel, slow};
use super::pending_commands::{Length, PendingCommands};
use super::plan::{Continuation, Invocation, Plan, PlanResult, PlanStep, Spec, batch_request};
use super::reply::shape::ReplyShape;
use super::reply::writer::{Dialect, ReplyWriter};
use super::state::{ClientState, Port, Transaction};
use super::{continuation, exec, permissions, table, transaction, unknown};
use crate::acl::{Calls, User};
use crate::request::shards::Slots;
use crate::request::syntax::CommandError;
use crate::request::tracking::Note;
use crate::request::{Answer, ErrorKind, Many, Reply, Request, Value};
use crate::types::{Args, Flags};

/// An idle session keeps the memory for at most this many pending replies.
const MAX_IDLE_CAPACITY: usize = 64;

/// A command as it arrives.
#[derive(Debug, PartialEq, Eq)]
pub struct Input {
    pub args: Args,
    /// The arguments of a command on very many keys as one command for database 0, if a parser has
    /// packed them while they arrived.
    pub packed: Option<Box<Many>>,
}

impl Input {
    fn memory_bytes(&self) -> usize {
        self.args.memory_bytes() + self.packed.as_ref().map_or(0, |many| many.list().len())
    }
}

/// What a session has made of a command.
pub enum SessionAction {
    /// The node has to execute this request, and to pass its reply to [`CommandSession::finish`].
    Request(Request),
    /// The command is done, and this is its encoded reply.
    Reply(Bytes),
    /// The command is done, and this encoded reply is sent after a delay.
    DelayedReply(Duration, Bytes),
    /// The command is done, and the client wants no reply.
    NoReply,
}

/// A request that has no reply yet, and what to do with the reply.
struct PendingReply {
    spec: &'static Spec,
    continuation: Continuation,
    dialect: Dialect,
    wants_reply: bool,
    /// The number under which the request was announced for tracking.
    read: Option<u64>,
    /// The size of the command in [`PendingCommands`].
    shown_length: Length,
}

/// The state of one client, and its commands that have no reply yet.
pub struct CommandSession {
    pub state: ClientState,
    limits: Limits,
    pending: VecDeque<PendingReply>,
    /// The text of the commands in `pending`, for SLOWLOG.
    pending_commands: PendingCommands,
    /// Whether the last request needs its reply before the next command can begin.
    awaits_reply: bool,
    /// The last command. Most often the next one is the same, which saves a search.
    last_spec: Option<&'static Spec>,
    /// The command that waits for its authorisation, or for the replies to earlier commands.
    held: Option<Input>,
}

impl CommandSession {
    /// Returns the session of the connection with the number `id`. `seed` determines its random
    /// choices.
    pub fn new(limits: Limits, id: u64, seed: u64) -> Self {
        Self {
            state: ClientState::new(id, seed),
            limits,
            pending: VecDeque::new(),
            pending_commands: PendingCommands::default(),
            awaits_reply: false,
            last_spec: None,
            held: None,
        }
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Executes a command that needs no request, or returns its request. Returns `None` if the
    /// command has to wait, for example for its authorisation. The session then holds it.
    #[inline(always)]
    pub fn begin(&mut self, input: Input, node: &mut dyn NodeContext) -> Option<SessionAction> {
        let action = self.try_command(&input, node);
        if action.is_none() {
            self.hold(input);
        }
        action
    }

    /// Returns the request that ends the subscriptions to the shard channels of these slots, if there
    /// are any. The client is told as if it had asked for that, as in Redis Cluster.
    pub fn leave_slots(&mut self, slots: &Slots, node: &mut dyn NodeContext) -> Option<Request> {
        let (spec, args) = subscriptions::leaving(&self.state, slots)?;
        let state = &mut self.state;
        let limits = &self.limits;
        let mut call = Invocation { spec, args: &args, packed: None, state, node, limits };
        let Ok(Plan::Request(step)) = call.plan() else { return None };
        let SessionAction::Request(request) = self.send(spec, &args, step, None) else {
            return None;
        };
        Some(request)
    }

    /// Keeps a command for a later [`Self::begin`].
    pub fn hold(&mut self, input: Input) {
        self.held = Some(input);
    }

    /// Returns the command that has to begin before any other.
    #[inline]
    pub fn take_held(&mut self) -> Option<Input> {
        if self.held.is_some() { self.held.take() } else { None }
    }

    /// Checks and plans a command. Returns `None` if it has to wait, and be tried again later.
    fn try_command(&mut self, input: &Input, node: &mut dyn NodeContext) -> Option<SessionAction> {
        let args = &input.args;
        let found = self.look_up(args, node);
        if self.has_to_follow_subscriptions(found.as_ref().ok().copied()) {
            self.awaits_reply = true;
            return None;
        }
        // A watched key that was absent has no version, so the node has to notice each write to it.
        // That includes the client's own writes, so those in flight finish before its transaction.
        if !self.pending.is_empty() && self.state.guards_absent_key() {
            self.awaits_reply = true;
            return None;
        }

        let spec = match found {
            Ok(spec) => spec,
            Err(error) => {
                // A command with the wrong number of arguments still counts under its name.
                let name = table::resolve(&args[0], args.get(1)).map_or("", |spec| spec.name);
                node.note_command(name);
                return Some(self.refuse(name, args, error, node));
            }
        };
        let is_monitored = node.note_command(spec.name);

        let state = &mut self.state;
        let limits = &self.limits;
        let packed = input.packed.as_deref();
        let mut call = Invocation { spec, args, packed, state, node, limits };
        match permissions::authorize(&mut call) {
            Poll::Pending => return None,
            Poll::Ready(Err(denial)) => {
                return Some(self.refuse(spec.name, args, denial.into(), node));
            }
            Poll::Ready(Ok(())) => {}
        }
        if call.state.only_listens()
            && let Err(error) = subscriptions::check_allowed(spec)
        {
            return Some(self.refuse(spec.name, args, error, node));
        }

        let is_queued = call.state.is_in_transaction() && !spec.has(Flags::IMMEDIATE);
        let plan = if is_queued { queue(&mut call) } else { plan(&mut call) };
        let mut tracked_read = None;
        if call.state.tracking.is_some() {
            tracked_read = tracking::announce(&plan, &mut call);
        }
        if is_monitored && !matches!(plan, Ok(Plan::Pending)) {
            slow::show_to_monitors(&mut call);
        }

        let step = match plan {
            Ok(Plan::Pending) => return None,
            Err(error) => return Some(self.fail(&error)),
            Ok(Plan::Reply(reply)) => return Some(self.answer(reply)),
            Ok(Plan::DelayedReply(after, reply)) => {
                let reply = if self.state.wants_reply() { reply } else { Bytes::new() };
                return Some(SessionAction::DelayedReply(after, reply));
            }
            Ok(Plan::Execute(commands, shape)) => {
                let request = batch_request(commands, self.state.settings.consistency);
                (request, Continuation::Write(shape))
            }
            Ok(Plan::Request(step)) => step,
        };
        Some(self.send(spec, args, step, tracked_read))
    }

    /// Returns the command that these arguments name, if it exists and takes this number of
    /// arguments.
    fn look_up(
        &mut self,
        args: &Args,
        node: &dyn NodeContext,
    ) -> Result<&'static Spec, CommandError> {
        let count = args.len();
        let spec = match self.last_spec {
            Some(spec) if args.is(0, spec.name) && spec.fits(count) => spec,
            _ => {
                let spec = table::look_up(args)?;
                if node.is_disabled(&spec.facts.declaration) {
                    return Err(unknown::disabled_command(args));
                }
                if self.state.port == Port::Sentinel {
                    sentinel::check_offered(spec)?;
                }
                let is_single_name =
                    spec.subcommands.is_empty() && spec.name.len() == args[0].len();
                self.last_spec = is_single_name.then_some(spec);
                spec
            }
        };

        // Each argument may become a command of the state machine, which takes more memory.
        let usual = 2 * self.limits.batch_commands + 16;
        if count > usual
            && spec.verb.is_none()
            && spec.call.is_none()
            && !transaction::is_watch(spec)
        {
            return Err(format!("ERR {count} arguments exceed the limit of {usual}").into());
        }
        Ok(spec)
    }

    /// Whether a command has to wait for an earlier change of subscriptions. Such changes share a
    /// commit, but take a different path from other commands.
    fn has_to_follow_subscriptions(&self, spec: Option<&Spec>) -> bool {
        let last = self.pending.back().map(|pending| &pending.continuation);
        matches!(last, Some(Continuation::Confirm(_)))
            && !spec.is_some_and(|spec| spec.has(Flags::SUBSCRIBES))
            && !self.state.only_listens()
    }

    /// Ends a command that may not run. That also fails its transaction.
    #[cold]
    fn refuse(
        &mut self,
        name: &'static str,
        args: &Args,
        error: CommandError,
        node: &mut dyn NodeContext,
    ) -> SessionAction {
        let error = transaction::reject(&mut self.state, args, error);
        count_rejected(name, &error, node);
        self.fail(&error)
    }

    /// Ends a command with an error.
    fn fail(&mut self, error: &CommandError) -> SessionAction {
        self.answer(self.state.dialect.encode(|out| out.error(&error.0)))
    }

    /// Ends a command with a reply.
    fn answer(&mut self, reply: Bytes) -> SessionAction {
        if self.state.wants_reply() { SessionAction::Reply(reply) } else { SessionAction::NoReply }
    }

    /// Remembers what to do with the reply to a command's request.
    #[inline]
    fn send(
        &mut self,
        spec: &'static Spec,
        args: &Args,
        step: PlanStep,
        read: Option<u64>,
    ) -> SessionAction {
        let (request, continuation) = step;
        // `wants_reply` counts the command for CLIENT REPLY SKIP, so it has to be called in any case.
        let mut wants_reply = self.state.wants_reply();
        wants_reply |= matches!(continuation, Continuation::Confirm(_));
        self.awaits_reply = match &continuation {
            Continuation::Confirm(_) => !spec.has(Flags::SUBSCRIBES),
            Continuation::Exec(exec) => {
                exec.settings.is_some() || exec.needs_status() || exec.needs_disks()
            }
            Continuation::Write(_) => request.blocking_call().is_some(),
            Continuation::Status(_) => false,
            _ => true,
        };

        let mut shown_length = self.pending_commands.push(spec, args);
        shown_length += match &continuation {
            Continuation::Exec(exec) => {
                self.pending_commands.push_transaction(&exec.first_commands)
            }
            Continuation::BeforeExec(before) => {
                self.pending_commands.push_transaction(&before.exec.first_commands)
            }
            _ => 0,
        };

        let dialect = self.state.dialect;
        let pending = PendingReply { spec, continuation, dialect, wants_reply, read, shown_length };
        self.pending.push_back(pending);
        SessionAction::Request(request)
    }

    /// Appends the reply to the oldest command, given the reply to its request. A command such as
    /// KEYS may return its next request instead.
    #[inline(always)]
    pub fn finish(
        &mut self,
        reply: &Reply,
        output: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Option<Request> {
        let pending = self.pending.pop_front().expect("each reply has a pending request");
        let PendingReply { spec, continuation, dialect, wants_reply, read, shown_length } = pending;

        let start = output.len();
        let mut out = ReplyWriter { bytes: output, dialect };
        let state = &mut self.state;
        let has_later = !self.pending.is_empty();
        let command = (spec.name, continuation);
        let next_step =
            continuation::write(state, &self.limits, has_later, command, reply, &mut out, node);
        if let Some((request, continuation)) = next_step {
            self.pending.push_front(PendingReply { continuation, ..pending });
            return Some(request);
        }

        self.clean_up_oldest_command(shown_length);
        // CLIENT TRACKING holds invalidations back until the read has its reply.
        if let Some(number) = read {
            node.track(Note::Replied(number));
        }
        // No command begins behind one that blocks.
        if !has_later {
            tracking::end_blocked_read(&mut self.state, node);
        }

        if output.len() - start > exec::max_encoded_bytes(&self.limits) {
            output.truncate(start);
            ReplyWriter { bytes: output, dialect }.error(continuation::REPLY_TOO_LARGE);
        }
        if let Some(error) = dialect.error_in(&output[start..]) {
            node.count_command(spec.name, error_event(reply, error));
            sentinel::dismiss_if_cut_off(&mut self.state, reply, node);
        }
        // After CLIENT REPLY OFF or SKIP, the reply was written only for the side effects above.
        if !wants_reply {
            output.truncate(start);
        }
        None
    }

    /// Like [`Self::finish`] in RESP, for a reply that is one string of this length. It leaves out
    /// the string, and returns its offset in `output`. If that isn't possible, it does nothing.
    pub fn finish_around(&mut self, length: usize, output: &mut BytesMut) -> Option<usize> {
        let pending = self.pending.pop_front_if(|pending| {
            pending.is_plain_value() && pending.wants_reply && pending.read.is_none()
        })?;
        self.clean_up_oldest_command(pending.shown_length);
        Some(ReplyWriter { bytes: output, dialect: pending.dialect }.around_bulk(length))
    }

    /// Ends the oldest command without writing its reply, if that is a finished value already.
    pub fn skip_value(&mut self, reply: &Reply, node: &mut dyn NodeContext) -> bool {
        let Reply::Answers(answers) = reply else { return false };
        let [Answer::Value(value)] = &answers[..] else { return false };

        let skipped = self.pending.pop_front_if(|pending| pending.is_plain_value());
        let Some(pending) = skipped else { return false };
        if let Value::Error(error) = value {
            node.count_command(pending.spec.name, CommandEvent::Failed(error.as_bytes()));
        }
        self.clean_up_oldest_command(pending.shown_length);
        true
    }

    /// Cleans up after the oldest command, which has left `pending`.
    #[inline(always)]
    fn clean_up_oldest_command(&mut self, shown_length: Length) {
        self.pending_commands.pop(shown_length);
        // Only the newest request can block later commands, so none is blocked once all are done.
        self.awaits_reply &= !self.pending.is_empty();
        if self.pending.is_empty() && self.pending.capacity() > MAX_IDLE_CAPACITY {
            self.pending.shrink_to(MAX_IDLE_CAPACITY);
        }
    }

    /// The commands of which the last request was made.
    pub fn calls(&self) -> Calls {
        self.state.calls.clone()
    }

    /// Whether the session holds a transaction that it hasn't sent yet, before or after its EXEC.
    pub fn holds_transaction(&self) -> bool {
        let last = || self.pending.back().map(|pending| &pending.continuation);
        self.state.is_in_transaction()
            || (self.awaits_reply && matches!(last(), Some(Continuation::BeforeExec(_))))
    }

    /// Whether the last request needs its reply before the next command can begin.
    pub fn awaits_reply(&self) -> bool {
        self.awaits_reply
    }

    /// The dialect in which the client expects pushed messages at the moment.
    pub fn dialect_of_pushes(&self) -> Dialect {
        match self.pending.back().map(|pending| &pending.continuation) {
            Some(Continuation::Confirm(confirmation)) => confirmation.dialect,
            _ => self.state.dialect,
        }
    }

    /// Whether a user may have all subscriptions of the session. `None` means that the login is no
    /// longer valid.
    pub fn may_listen(&self, user: Option<&User>) -> bool {
        // A topic gets messages before its confirmation, even if a later command has removed it.
        let unconfirmed = self.pending.iter().filter_map(|pending| match &pending.continuation {
            Continuation::Confirm(confirmation) => Some(&confirmation.changes),
            _ => None,
        });
        let added = unconfirmed.flatten().filter(|(_, is_on)| **is_on).map(|(topic, _)| topic);
        subscriptions::may_listen(self.state.subscriptions.iter().chain(added), user)
    }

    /// The oldest command without a reply, encoded for the slow log.
    pub fn oldest_command(&self) -> Box<[u8]> {
        let Some(pending) = self.pending.front() else { return Box::default() };
        self.pending_commands.first(pending.shown_length).into()
    }

    /// The memory of the commands that wait, and of the keys that are watched or gathered.
    pub fn buffered_bytes(&self) -> usize {
        let queued = self.state.transaction.as_ref().map_or(0, Transaction::memory_bytes);
        let watched = self.state.watched.memory_bytes();
        let gathered = match self.pending.back().map(|pending| &pending.continuation) {
            Some(Continuation::Then(bytes, _)) => *bytes,
            Some(Continuation::BeforeExec(before)) => before.memory_bytes,
            _ => 0,
        };
        let held = self.held.as_ref().map_or(0, Input::memory_bytes);
        held + queued + watched + gathered + self.pending_commands.size_bytes()
    }

    /// Whether the session keeps no more memory for pending replies than an idle one may.
    #[cfg(test)]
    pub fn has_idle_capacity(&self) -> bool {
        self.pending.capacity() <= MAX_IDLE_CAPACITY
    }
}

impl PendingReply {
    /// Whether the reply is the one answer as it is.
    fn is_plain_value(&self) -> bool {
        matches!(self.continuation, Continuation::Write(ReplyShape::Bulk))
    }
}

/// Plans a permitted command, and counts it.
#[inline]
fn plan(call: &mut Invocation<'_>) -> PlanResult {
    let name = call.spec.name;
    call.state.calls = Calls::One(&call.spec.facts.declaration);
    let plan = call.plan();

    let error = match &plan {
        Ok(Plan::Pending) => return plan,
        Ok(Plan::Execute(..) | Plan::Request(_) | Plan::DelayedReply(..)) => {
            call.node.count_command(name, CommandEvent::Called);
            return plan;
        }
        Ok(Plan::Reply(reply)) => call.state.dialect.error_in(reply),
        Err(error) => Some(error.0.as_bytes()),
    };

    call.node.count_command(name, CommandEvent::Answered);
    if let Some(error) = error {
        call.node.count_command(name, CommandEvent::Failed(error));
    }
    // For the slow log, a command that needs no request takes no time.
    if call.node.view().records.slow_log.settings.is_slow(Duration::ZERO) {
        call.node.note_slow_command(&PendingCommands::shown(call.spec, call.args));
    }
    plan
}

/// Queues a permitted command in the session's transaction.
fn queue(call: &mut Invocation<'_>) -> PlanResult {
    transaction::queue(call).inspect_err(|error| count_rejected(call.spec.name, error, call.node))
}

fn count_rejected(name: &'static str, error: &CommandError, node: &mut dyn NodeContext) {
    node.count_command(name, CommandEvent::Called);
    node.count_command(name, CommandEvent::Rejected(error.0.as_bytes()));
}

/// The event for a command that has received this error, given the reply to its request.
pub fn error_event<'a>(reply: &Reply, error: &'a [u8]) -> CommandEvent<'a> {
    match reply {
        Reply::Error(kind, _) if *kind != ErrorKind::Unknown => CommandEvent::Rejected(error),
        _ => CommandEvent::Failed(error),
    }
}
