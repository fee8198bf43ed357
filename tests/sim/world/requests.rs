//! Takes a request to its node, and the reply back to the client that waits for it.

use raftcache::replica::group::Ticket;
use raftcache::request::{Reply, Request};
use rand::RngExt;

use super::World;
use super::events::Event;
use super::reads::Arrived;
use crate::plan::MS;

impl World {
    /// Sends a join request to some node, if this one isn't a member with its current address.
    pub(super) fn ask_to_join(&mut self, number: usize, epoch: u64) {
        let machine = &self.machines[number];
        let name = machine.name.clone();
        let peer_address = machine.peer_address();
        let Some(process) = self.process(number, epoch) else { return };
        let raft = process.raft();
        let known = raft.applied_membership().get(raft.id());
        let is_settled = known.is_some_and(|member| member.peer_address == peer_address)
            && raft.leader().is_some();

        self.after(700 * MS, Event::AskToJoin { machine: number, epoch });
        let asked = self.rng.random_range(0..self.machines.len());
        if is_settled || (asked == number && self.machines.len() > 1) {
            return;
        }

        let ticket = Ticket { connection: 1000 + number as u64, number: self.next_number() };
        let epoch = self.machines[asked].epoch;
        let request = Request::Join { name, peer_address };
        self.after(
            MS,
            Event::Request { machine: asked, epoch, ticket, request: Box::new(request) },
        );
    }

    pub(super) fn request(&mut self, machine: usize, epoch: u64, ticket: Ticket, request: Request) {
        if self.process(machine, epoch).is_none() {
            if let Some(client) = self.client_of(ticket) {
                self.client_disconnected(client, ticket);
            }
            return;
        }

        self.client_delivered(ticket);
        let auth = self.claim_of(ticket);
        self.take_request(machine, Arrived { ticket, request, auth });
    }

    pub(super) fn reply(&mut self, ticket: Ticket, reply: Reply) {
        if let Some(client) = self.client_of(ticket) {
            self.note_reply(client, ticket, &reply);
            let delay = self.within(self.plan.delay_us);
            return self.after(delay, Event::Reply { client, ticket, reply: Box::new(reply) });
        }

        // Each other kind of client ignores the tickets that aren't its own.
        self.operator_reply(ticket, &reply);
        self.console_reply(ticket, &reply);
        self.capacity.note_reply(ticket, &reply);
        self.closing_reply(ticket, &reply);
        self.unknown_reply(ticket, &reply);
        self.watch_reply(ticket, &reply);
        self.mixed_reply(ticket, &reply);
        self.split_reply(ticket, &reply);
        self.pipeline_reply(ticket, &reply);
        self.worker_reply(ticket, reply);
    }
}
