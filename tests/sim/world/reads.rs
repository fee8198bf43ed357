//! Reads that a node serves between its turns, as its front end does: at once, or after they have
//! waited outside of the router for their read index.

use std::time::Duration;

use raftcache::acl::AuthContext;
use raftcache::raft::ReadId;
use raftcache::replica::group::{Input, ReadPermit, Ticket, WaitedRead};
use raftcache::request::Request;
use rand::RngExt;

use super::World;
use crate::clock;
use crate::plan::MS;

/// The longest time for which a front end keeps a read.
const LONGEST_WAIT_US: u64 = 100 * MS;

/// A request at its node.
pub struct Arrived {
    pub ticket: Ticket,
    pub request: Request,
    pub auth: AuthContext,
}

/// A read that waits for its read index.
pub struct WaitingRead {
    read: Arrived,
    id: ReadId,
    until_us: u64,
}

impl World {
    /// Serves a read without a turn, lets it wait for that, or hands the request to the router.
    pub(super) fn take_request(&mut self, machine: usize, arrived: Arrived) {
        let Arrived { ticket, request, auth } = &arrived;
        self.show_request_to_oracle(machine, *ticket, request, auth);

        // Sometimes it doesn't try, because otherwise some nodes might never take a turn.
        let skips_attempt = self.rng.random_bool(0.3);
        let Some(process) = &self.machines[machine].process else { return };
        if skips_attempt || process.paused.is_some() || process.costs.busy_until > self.now {
            return self.pass_on(machine, arrived);
        }

        let mut permit = ReadPermit::default();
        if self.try_serve_read(machine, &arrived, &mut permit) {
            return self.trace.count("reads between turns");
        }

        // Only these clients send one request at a time, so that no other can overtake the read.
        let may_wait = self.client_of(arrived.ticket).is_some();
        let Some(process) = &mut self.machines[machine].process else { return };
        if may_wait
            && matches!(permit, ReadPermit::NeedsReadIndex)
            && let Some(id) = process.router.request_read_index(ticket.connection, request, auth)
        {
            let until_us = self.now + LONGEST_WAIT_US;
            process.waiting_reads.push(WaitingRead { read: arrived, id, until_us });
            return self.wake(machine, self.now + 1);
        }
        self.pass_on(machine, arrived);
    }

    /// Serves or passes on the reads whose wait is over. This follows each turn.
    pub(super) fn resume_reads(&mut self, machine: usize, epoch: u64) {
        let Some(process) = self.process(machine, epoch) else { return };
        for waiting in std::mem::take(&mut process.waiting_reads) {
            let client = self.client_of(waiting.read.ticket).map(|client| &self.clients[client]);
            if client.and_then(|it| it.waits_for(machine, epoch)) != Some(waiting.read.ticket) {
                continue;
            }

            let mut permit = ReadPermit::After(waiting.id);
            if self.try_serve_read(machine, &waiting.read, &mut permit) {
                self.trace.count("reads that waited outside of the router");
            } else if matches!(permit, ReadPermit::NeedsReadIndex) && self.now < waiting.until_us {
                self.wake(machine, waiting.until_us);
                let process = self.process(machine, epoch).expect("the process still runs");
                process.waiting_reads.push(waiting);
            } else {
                let WaitingRead { read, id: read_id, until_us } = waiting;
                let waited_us = (self.now + LONGEST_WAIT_US - until_us).min(LONGEST_WAIT_US);
                let waited = Duration::from_micros(waited_us);
                let ticket = read.ticket;
                self.input(machine, Input::Waited(WaitedRead { ticket, read_id, waited }));
                self.pass_on(machine, read);
            }
        }
    }

    fn pass_on(&mut self, machine: usize, Arrived { ticket, request, auth }: Arrived) {
        self.input(machine, Input::Request { ticket, request, auth });
    }

    /// Returns whether the read has its reply.
    fn try_serve_read(&mut self, number: usize, read: &Arrived, permit: &mut ReadPermit) -> bool {
        let Arrived { ticket, request, auth } = read;
        let machine = &mut self.machines[number];
        let now = machine.clock.read(self.now);
        let Some(process) = &mut machine.process else { return false };

        let read_clock = || clock::read_by_node(&mut process.last_reading, now);
        let router = &mut process.router;
        let served = router.try_serve_read(permit, ticket.connection, request, auth, read_clock);
        let Some(reply) = served else { return false };

        let applied = router.group().fsm().applied();
        self.show_reply_to_oracle(number, *ticket, &reply);
        self.client_is_told(*ticket, &reply, applied);
        self.reply(*ticket, reply);
        true
    }
}
