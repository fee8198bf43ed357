//! Bundles: the small writes that follow each other in a pipeline travel as one request, and share an
//! entry.
//!
//! Up to a third of the cost of a small write is the overhead of its request and its entry. A
//! bundle is refused or applied as a whole, so it takes only commands that would all have the same
//! fate by themselves: each is valid and allowed. If the group can't admit it whole, it is split. Its
//! keys get the same version. Therefore it takes only commands of Redis, whose replies name none.
//! Its entry has a mark, so that `cached rewind` can stop between its writes.
//!
//! Writes form a bundle only if all of these rules hold:
//!
//! | rule | reason |
//! |---|---|
//! | This node leads. Or there are 128 MiB of room below the memory limit and above the margin, or a policy that evicts any key and a limit of at least 8 MiB. | Only the node that has made a bundle can split it when it doesn't fit. |
//! | With shards, this node leads, and no slot is moving. | A slot that begins to move would refuse the commands on other slots. |
//! | No command has an absolute expiry time, or returns or tests a version. | The leader may refuse that time, and all keys of an entry get one version. |
//! | No command returns elements, or trims without a limit. | The commands of an entry share its limits on work and replies. |
//!
//! Small scripts form bundles of their own, at the leader and without shards, unless their client may
//! cache a reply or uses the cluster port. They run before they share an entry, so the last two
//! rules are checked afterwards.
//!
//! The leader checks the permissions again, and for the whole bundle. If a user loses one while its
//! bundle is in flight, all commands of that bundle are refused.

use std::collections::BTreeMap;
use std::time::Duration;
use std::vec::Drain;

use smallvec::SmallVec;

use super::replies::Clients;
use crate::acl::{AuthContext, Calls};
use crate::raft::Time;
use crate::replica::group::requests::pending::{PendingRequest, batch_of};
use crate::replica::group::{BUNDLE_TOO_LARGE, Group, Input, Now, RequestSource, Ticket};
use crate::request::shards::moved::Moved;
use crate::request::shards::slot_of;
use crate::request::{Batch, Call, Category, Command, Condition, Declaration, Key, Reply, Request};
use crate::types::{Flags, Script};

/// The largest number of commands in a bundle. It has to stay below the 64 expired keys that an
/// entry removes, or expiry would fall behind.
const MAX_COMMANDS: usize = 32;

/// The largest size of a command. A larger one would gain little.
const MAX_COMMAND_BYTES: usize = 2200;

/// The largest size of all its commands. In a burst, a larger request would wait longer for memory.
const MAX_BUNDLE_BYTES: usize = 62 << 10;

/// For how long a node forwards no bundle, after its leader had no memory for one.
const PAUSE: Duration = Duration::from_secs(60);

/// The bundles without a reply, by the ticket of the first command.
#[derive(Debug, Default)]
pub struct Bundles {
    open: BTreeMap<Ticket, Bundle>,
    /// The time before which no bundle is forwarded.
    paused_until: Time,
}

#[derive(Debug)]
struct Bundle {
    /// The number of commands.
    count: u64,
    /// At the cluster port, the slot of each command, because a MOVED has to name it.
    slots: Vec<usize>,
}

impl Bundles {
    /// Moves the commands of the next inputs into `first`, as far as they can share its entry.
    pub fn gather(
        &mut self,
        group: &Group,
        now: Now,
        clients: &Clients,
        first: &mut Input,
        rest: &mut Drain<Input>,
    ) {
        if now.time < self.paused_until && !group.may_append_bundle() {
            return;
        }
        let count = count_sharing(group, now, clients, first, rest.as_slice());
        let Input::Request { ticket, request: Request::Run { batch, .. }, auth } = first else {
            return;
        };
        if count < 2 {
            return;
        }

        let mut called = Vec::new();
        note_call(&mut called, auth);
        batch.commands.reserve_exact(count - 1);
        for input in rest.take(count - 1) {
            if let Input::Request { request: Request::Run { batch: mut next, .. }, auth, .. } =
                input
            {
                batch.commands.append(&mut next.commands);
                note_call(&mut called, &auth);
            }
        }
        // By this list, the leader tells two DELs from one DEL of two keys.
        auth.calls = Calls::Many(called.into());

        let mut slots = Vec::new();
        if clients.cluster_clients.has(ticket.connection) {
            slots.extend(batch.commands.iter().map(slot_of_write));
        }
        self.open.insert(*ticket, Bundle { count: count as u64, slots });
    }

    /// Whether a request is one of these bundles.
    #[inline]
    pub fn has(&self, pending: &PendingRequest) -> bool {
        matches!(pending.auth.calls, Calls::Many(_)) && self.open.contains_key(&pending.ticket)
    }

    /// Turns a bundle that has had no effect into the writes of which it was made.
    pub fn split(&mut self, bundle: PendingRequest) -> Vec<PendingRequest> {
        self.open.remove(&bundle.ticket);
        let Request::Run { batch, consistency, .. } = bundle.request else {
            unreachable!("a bundle is a batch")
        };

        let mut writes = Vec::with_capacity(batch.commands.len());
        let mut ticket = bundle.ticket;
        for (command, called) in batch.commands.into_iter().zip(bundle.auth.calls.of_each_command())
        {
            let calls = Calls::One(called.expect("a bundle lists all its commands"));
            writes.push(PendingRequest {
                ticket,
                request: Request::Run { batch: Batch::of(command), consistency, session: None },
                auth: AuthContext { calls, ..bundle.auth },
                cost: None,
                fast_path: None,
                ..bundle
            });
            ticket.number += 1;
        }
        writes
    }

    /// Replaces the reply to each bundle with the replies to its commands.
    pub fn split_replies(&mut self, now: Time, replies: &mut Vec<(Ticket, Reply)>) {
        if self.open.is_empty() {
            return;
        }

        for (first, reply) in std::mem::take(replies) {
            let Some(Bundle { count, slots }) = self.open.remove(&first) else {
                replies.push((first, reply));
                continue;
            };

            if matches!(&reply, Reply::Error(_, text) if text == BUNDLE_TOO_LARGE) {
                self.paused_until = now + PAUSE;
            }

            let tickets =
                (0..count).map(|offset| Ticket { number: first.number + offset, ..first });
            if let Some(moved) = Moved::of(&reply) {
                let errors = slots.into_iter().map(|slot| Moved { slot, ..moved }.reply());
                replies.extend(tickets.zip(errors));
                continue;
            }
            match reply {
                Reply::Answers(answers) => {
                    let singles = answers.into_iter().map(|answer| Reply::Answers(vec![answer]));
                    replies.extend(tickets.zip(singles));
                }
                error => replies.extend(tickets.map(|ticket| (ticket, error.clone()))),
            }
        }
    }

    /// Forgets the bundles of a connection that has ended.
    pub fn close(&mut self, connection: u64) {
        let all = Ticket { connection, number: 0 }..=Ticket { connection, number: u64::MAX };
        self.open.extract_if(all, |_, _| true).for_each(drop);
    }
}

/// The slot of a command in a bundle, each of which has one key.
fn slot_of_write(command: &Command) -> usize {
    let mut slot = 0;
    command.each_key(&mut |key| slot = slot_of(&key.name));
    slot
}

/// Adds a command of Redis to those of a bundle, each of which has its number of repetitions.
fn note_call(called: &mut Vec<(&'static Declaration, u32)>, auth: &AuthContext) {
    let Calls::One(command) = auth.calls else { unreachable!("a bundle has only such commands") };
    match called.last_mut() {
        Some((last, count)) if *last == command => *count += 1,
        _ => called.push((command, 1)),
    }
}

/// The number of inputs that can share an entry, from `first` on.
fn count_sharing(
    group: &Group,
    now: Now,
    clients: &Clients,
    first: &Input,
    rest: &[Input],
) -> usize {
    let Input::Request { ticket: first_ticket, request, auth: first_auth } = first else {
        return 0;
    };
    // Among reads, or the writes of one stream, this saves the look at the limits.
    let Some(Input::Request { ticket: next_ticket, request: next, .. }) = rest.first() else {
        return 0;
    };
    let has_next_write =
        next_ticket.connection == first_ticket.connection && may_share(request, next);
    if !has_next_write || first_ticket.source() != RequestSource::Client {
        return 0;
    }

    let of_scripts = batch_of(request).is_some_and(Batch::has_script);
    let may_bundle = if of_scripts {
        group.may_bundle_scripts(now)
            && !clients.cluster_clients.has(first_ticket.connection)
            && !clients.trackers.awaits_cached_reply(first_ticket.connection)
    } else {
        group.may_forward_bundle(*first_ticket) || group.may_append_bundle()
    };
    if !may_bundle {
        return 0;
    }
    let may_join = if of_scripts { is_small_script } else { is_quick_write };

    let mut streams = WrittenStreams::default();
    let mut count = 0;
    let mut bytes = 0;
    for input in std::iter::once(first).chain(rest).take(MAX_COMMANDS) {
        let Input::Request { ticket, request, auth } = input else { break };
        let next_ticket = Ticket { number: first_ticket.number + count as u64, ..*first_ticket };
        if *ticket != next_ticket || auth.login != first_auth.login {
            break;
        }

        let Some(command) = small_write_in(group, request, auth, may_join) else { break };
        bytes += command.size_bytes();
        if bytes > MAX_BUNDLE_BYTES || !streams.admit(command) {
            break;
        }
        count += 1;
    }
    count
}

/// Whether two requests are writes, and the second uses no stream of the first.
fn may_share(first: &Request, second: &Request) -> bool {
    let mut streams = WrittenStreams::default();
    [first, second].into_iter().all(|request| {
        let write = batch_of(request).filter(|batch| batch.is_write());
        write.and_then(|batch| batch.commands.first()).is_some_and(|command| streams.admit(command))
    })
}

/// The command of a request, if that is one small write of Redis which is valid and allowed, and which
/// `may_join` accepts.
fn small_write_in<'a>(
    group: &Group,
    request: &'a Request,
    auth: &AuthContext,
    may_join: fn(&Command) -> bool,
) -> Option<&'a Command> {
    let Request::Run { batch, session: None, .. } = request else { return None };
    let ([command], Calls::One(_)) = (&batch.commands[..], &auth.calls) else { return None };

    let is_small = batch.guards.is_empty()
        && may_join(command)
        && command.size_bytes() <= MAX_COMMAND_BYTES
        && !command.has_absolute_expiry();
    let is_valid = is_small
        && command.format() <= group.fsm().format()
        && group.fsm().check(batch).is_ok()
        && is_allowed(group, auth, batch);
    is_valid.then_some(command)
}

fn is_allowed(group: &Group, auth: &AuthContext, batch: &Batch) -> bool {
    auth.check_batch(group.users(), batch).is_ok()
}

/// Whether the work and the reply of a write are small, whatever its keys hold. The commands of an
/// entry share its limits on both.
fn is_quick_write(command: &Command) -> bool {
    match command {
        Command::Set { condition, .. } => {
            matches!(condition, Condition::Always | Condition::IfAbsent | Condition::IfPresent)
        }
        Command::Delete(_)
        | Command::Expire { .. }
        | Command::ExpireOnly { .. }
        | Command::Increment { .. }
        | Command::IncrementFloat { .. } => true,
        Command::Call(call) => is_quick_call(call),
        _ => false,
    }
}

/// Whether a command runs a script that may write, and names few keys. A function must not run a second
/// time after a split, because its library keeps its local variables.
fn is_small_script(command: &Command) -> bool {
    let Command::Call(call) = command else { return false };
    let definition = call.definition();
    matches!(definition.script(), Some(Script::Eval | Script::EvalSha))
        && !definition.has(Flags::READ_ONLY)
        && call.keys().len() <= MAX_COMMANDS
}

fn is_quick_call(call: &Call) -> bool {
    let definition = call.definition();
    let [(_, access)] = call.named_keys() else { return false };
    // A command that adds data, such as HINCRBY, reveals only a number.
    let returns_elements = access.reads() && !definition.has(Flags::GROWS);
    call.is_write()
        && definition.is_in(Category::Fast)
        && !returns_elements
        && definition.returns.is_none()
        && definition.blocking.is_none()
        && !definition.uses_reserve
        && call.visited_rows() == 0
        && (definition.removes)(call.args()) < usize::MAX
}

/// The streams that a bundle writes. A blocked XREAD has to get just what the first write adds, and
/// it is served only between entries. So no later command of the bundle may use such a stream.
#[derive(Default)]
struct WrittenStreams<'a>(SmallVec<&'a Key, 4>);

impl<'a> WrittenStreams<'a> {
    /// Notes the next command. Returns whether it can join the bundle.
    fn admit(&mut self, command: &'a Command) -> bool {
        let mut is_written = false;
        command.each_key(&mut |key| is_written |= self.0.contains(&key));
        if let Command::Call(call) = command
            && call.declaration().is_in(Category::Stream)
        {
            self.0.extend(call.named_keys().iter().map(|(key, _)| key));
        }
        !is_written
    }
}
