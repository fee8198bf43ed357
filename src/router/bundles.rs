//! Bundles: the SETs that follow each other in a pipeline travel as one request, and share an entry.
//!
//! Half of the cost of a small write is that of its request and its entry. A bundle is refused or
//! applied as a whole, so it takes only commands that would all have the same fate by themselves.
//! Its keys get the same version. Therefore it takes only commands of Redis, whose replies name none.

use std::collections::BTreeMap;
use std::vec::Drain;

use crate::acl::Calls;
use crate::format::Format;
use crate::group::{Group, Input, Ticket};
use crate::request::{Command, Condition, Expiry, Reply, Request};

/// The largest number of commands in a bundle. It has to stay below the 64 expired keys that an
/// entry removes, or expiry would fall behind.
const MAX_COMMANDS: usize = 32;

/// The largest size of a key with its value. A larger one would gain little.
const MAX_COMMAND_BYTES: usize = 2048;

/// The bundles without a reply: the ticket of the first command, and the number of commands.
#[derive(Debug, Default)]
pub struct Bundles(BTreeMap<Ticket, u64>);

impl Bundles {
    /// Moves the commands of the next inputs into `first`, as far as they can share its entry.
    pub fn gather(&mut self, group: &Group, first: &mut Input, rest: &mut Drain<Input>) {
        let Input::Request { ticket, request, claim } = first else { return };
        let follows = |&(input, number): &(&Input, u64)| {
            matches!(input, Input::Request { ticket: next, request, claim: same }
                if *next == Ticket { number, ..*ticket } && same == claim && is_plain_set(group, request))
        };
        let Some(Input::Request { ticket: next, .. }) = rest.as_slice().first() else { return };
        let (fsm, config) = (group.fsm(), group.config());
        let may_bundle = next.connection == ticket.connection
            && matches!(claim.calls, Calls::One(_))
            && is_plain_set(group, request)
            && fsm.format() >= Format::V3
            && group.users().user_of(claim.login).is_ok_and(|user| user.has_all_keys())
            // Near the memory limit, each write has to be admitted by itself.
            && fsm.fits(2 * config.max_pending_bytes as u64, 0, config.memory.bytes);
        let (true, Request::Run { batch, .. }) = (may_bundle, request) else { return };
        let numbered = rest.as_slice().iter().zip(ticket.number + 1..);
        let count = numbered.take(MAX_COMMANDS - 1).take_while(follows).count();
        batch.commands.reserve_exact(count);
        for input in rest.take(count) {
            if let Input::Request { request: Request::Run { batch: mut next, .. }, .. } = input {
                batch.commands.append(&mut next.commands);
            }
        }
        self.0.extend((count > 0).then_some((*ticket, 1 + count as u64)));
    }

    /// Replaces the reply to each bundle by those to its commands.
    pub fn split(&mut self, replies: &mut Vec<(Ticket, Reply)>) {
        if self.0.is_empty() {
            return;
        }
        for (first, reply) in std::mem::take(replies) {
            let Some(count) = self.0.remove(&first) else {
                replies.push((first, reply));
                continue;
            };
            let tickets = (0..count).map(|at| Ticket { number: first.number + at, ..first });
            match reply {
                Reply::Answers(all) => {
                    replies.extend(tickets.zip(all.into_iter().map(|it| Reply::Answers(vec![it]))));
                }
                error => replies.extend(tickets.map(|ticket| (ticket, error.clone()))),
            }
        }
    }

    /// Forgets the bundles of a connection that has ended.
    pub fn close(&mut self, connection: u64) {
        let all = Ticket { connection, number: 0 }..=Ticket { connection, number: u64::MAX };
        self.0.extract_if(all, |_, _| true).for_each(drop);
    }
}

/// Whether a request is a small and valid SET, without a condition or an absolute deadline.
fn is_plain_set(group: &Group, request: &Request) -> bool {
    let Request::Run { batch, session: None, .. } = request else { return false };
    let [Command::Set { key, value, expiry, condition: Condition::Always }] = &batch.commands[..]
    else {
        return false;
    };
    key.name.len() + value.len() <= MAX_COMMAND_BYTES
        && !matches!(expiry, Expiry::AtMs(_))
        && batch.guards.is_empty()
        && group.fsm().check(batch).is_ok()
}
