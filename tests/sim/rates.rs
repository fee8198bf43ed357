//! Links and disks with a finite rate.
//!
//! Each direction between two machines is a *pipe*, and so is each disk. The users of a pipe take
//! turns, as connections do on a link and threads on a disk. The work of one user keeps its order.

use std::collections::{BTreeMap, VecDeque};

use raftcache::replica::group::{ARRIVAL_BYTES, Input};
use raftcache::replica::peer::LinkClass;

use super::plan::{MS, SECOND};
use super::world::{Event, World};

/// The longest turn of one user.
const TURN_US: u64 = 5 * MS;

/// The bytes per second of each link and each disk.
#[derive(Debug, Clone, Copy)]
pub struct Rates {
    pub link: u64,
    pub disk: u64,
}

/// A link or a disk, by the numbers of its machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PipeId {
    Link { from: usize, to: usize },
    Disk(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum User {
    Connection(LinkClass),
    Journal,
    Snapshots,
}

/// Bytes that have to pass a pipe, and the event that follows `late_us` after them.
pub struct Transfer {
    pub bytes: u64,
    pub late_us: u64,
    pub event: Event,
}

#[derive(Default)]
struct Pipe {
    /// The users that wait, in the order of their turns.
    waiting: VecDeque<(User, VecDeque<Transfer>)>,
    /// The end of the present turn.
    free_at: u64,
    /// The bytes on the connection for entries that its receiver hasn't been told of.
    unreported_bytes: u64,
}

/// All pipes, by their shards.
#[derive(Default)]
pub struct Pipes(BTreeMap<(usize, PipeId), Pipe>);

impl World {
    /// Queues a transfer behind the earlier ones of its user.
    pub fn use_pipe(&mut self, id: PipeId, user: User, transfer: Transfer) {
        if self.plan.rates.is_none() {
            return self.finish_transfer(id, user, transfer, 0);
        }

        let pipe = self.pipes.0.entry((self.shard, id)).or_default();
        let was_idle = pipe.waiting.is_empty();
        match pipe.waiting.iter_mut().find(|(other, _)| *other == user) {
            Some((_, transfers)) => transfers.push_back(transfer),
            None => pipe.waiting.push_front((user, [transfer].into())),
        }
        if was_idle {
            self.run_pipe(id);
        }
    }

    /// Plans the turns that begin soon, and an event for the others.
    pub fn run_pipe(&mut self, id: PipeId) {
        loop {
            let pipe = &self.pipes.0[&(self.shard, id)];
            if pipe.waiting.is_empty() {
                return;
            }
            if pipe.free_at >= self.now + MS {
                return self.after(pipe.free_at - self.now, Event::Pipe(id));
            }
            self.take_turn(id);
        }
    }

    fn take_turn(&mut self, id: PipeId) {
        let rates = self.plan.rates.unwrap();
        let rate = if let PipeId::Disk(_) = id { rates.disk } else { rates.link };
        let pipe = self.pipes.0.get_mut(&(self.shard, id)).unwrap();
        let (user, mut transfers) = pipe.waiting.pop_front().unwrap();

        let turn_bytes = rate * TURN_US / SECOND;
        let mut bytes = 0;
        let mut finished = Vec::new();
        while bytes < turn_bytes
            && let Some(first) = transfers.front_mut()
        {
            let part_bytes = first.bytes.min(turn_bytes - bytes);
            first.bytes -= part_bytes;
            bytes += part_bytes;
            if let Some(transfer) = transfers.pop_front_if(|first| first.bytes == 0) {
                finished.push(transfer);
            }
        }

        if !transfers.is_empty() {
            pipe.waiting.push_back((user, transfers));
        }
        pipe.free_at = pipe.free_at.max(self.now) + bytes * SECOND / rate;
        let wait_us = pipe.free_at - self.now;

        if let (PipeId::Link { from, to }, User::Connection(LinkClass::Entries)) = (id, user) {
            pipe.unreported_bytes += bytes;
            if pipe.unreported_bytes >= ARRIVAL_BYTES as u64 {
                pipe.unreported_bytes = 0;
                self.report_arrival(from, to);
            }
        }
        for transfer in finished {
            self.finish_transfer(id, user, transfer, wait_us);
        }
    }

    fn report_arrival(&mut self, from: usize, to: usize) {
        if let Some(sender) = &self.machines[from].process {
            self.input(to, Input::BytesArrived(sender.node()));
        }
    }

    /// Schedules the event of a transfer that leaves its pipe in `wait_us`.
    fn finish_transfer(&mut self, id: PipeId, user: User, transfer: Transfer, wait_us: u64) {
        let delay_us = match (id, user) {
            (PipeId::Link { from, to }, User::Connection(class)) => {
                self.delay(from, to, class, wait_us)
            }
            _ => wait_us,
        };
        self.after(delay_us + transfer.late_us, transfer.event);
    }
}
