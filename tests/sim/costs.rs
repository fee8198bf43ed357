//! In the seeds with load, applying takes virtual time in proportion to its work: on the ordering
//! thread, which takes no turn meanwhile, and on the workers. The work that a leader really does
//! also shows how large its backlog was, whatever it had estimated.

use std::collections::VecDeque;

use raftcache::raft::Index;
use raftcache::replica::group::{Input, Work};

use super::world::{Event, World};

/// The work on a row of a collection, in the unit of `Config::applied_bytes_per_turn`.
pub const ROW_BYTES: u64 = 100;

/// The end of a leader's log at some moment.
struct Mark {
    last: Index,
    /// The work that the node had done until then.
    done_bytes: u64,
    /// The largest piece of work since then: one entry, or what one turn has applied.
    largest_bytes: u64,
}

/// The work of a process.
#[derive(Default)]
pub struct Costs {
    /// The time until which its event loop is applying entries.
    pub busy_until: u64,
    done_bytes: u64,
    /// The last applied entry, and the work on the next one, which may take several turns and jobs.
    applied: Index,
    entry_bytes: u64,
    /// The last entries that its log had at various moments while it led, unless they are applied
    /// by now.
    marks: VecDeque<Mark>,
}

impl Costs {
    fn add(&mut self, bytes: u64) {
        self.done_bytes += bytes;
        self.entry_bytes += bytes;
        for mark in &mut self.marks {
            mark.largest_bytes = mark.largest_bytes.max(self.entry_bytes);
        }
    }
}

impl World {
    /// The time that some work takes on a machine.
    fn time_for_us(&self, machine: usize, bytes: u64) -> u64 {
        self.plan.load.map_or(0, |load| bytes * load.nanos_per_byte(machine) / 1000)
    }

    /// Keeps a node busy with the work of its turn, and checks the backlog of a leader.
    pub fn charge_turn(&mut self, machine: usize, bytes: u64) {
        let Some(load) = self.plan.load else { return };
        let busy_until = self.now + self.time_for_us(machine, bytes);
        let Some(process) = &mut self.machines[machine].process else { return };
        let applied = process.raft().applied().index;
        let last = process.raft().last().index;
        // A new leader can't help the backlog that it has inherited.
        let admits_writes = process.leads() && process.router.group().is_current();
        let is_applying = process.router.group().fsm().is_applying();

        let costs = &mut process.costs;
        costs.busy_until = busy_until;
        costs.add(bytes);
        if costs.applied != applied {
            costs.applied = applied;
            // The turn may have begun the next entry too.
            costs.entry_bytes = if is_applying { bytes } else { 0 };
        }

        if !admits_writes {
            return costs.marks.clear();
        }

        // The work between a mark and the application of its entry was the backlog at that mark.
        while let Some(mark) = costs.marks.pop_front_if(|mark| mark.last <= applied) {
            let backlog_bytes = costs.done_bytes - mark.done_bytes;
            let most_bytes = load.tolerated_backlog_bytes() + mark.largest_bytes;
            assert!(
                backlog_bytes <= most_bytes,
                "n{} had a backlog of {backlog_bytes} bytes of work up to index {}, more than \
                 {most_bytes}",
                machine + 1,
                mark.last
            );
        }

        if last > costs.marks.back().map_or(applied, |mark| mark.last) {
            costs.marks.push_back(Mark { last, done_bytes: costs.done_bytes, largest_bytes: 0 });
        }
    }

    /// Runs a job, and returns it to its node after the time that it has taken.
    pub fn run_job(&mut self, machine: usize, epoch: u64, work: Work) {
        let Some(process) = self.process(machine, epoch) else { return };
        let is_applied = work.is_entry() && process.router.group().fsm().awaits_job();

        let rows_before = work.rows_left();
        let work = work.run();
        let bytes = (rows_before - work.rows_left()) as u64 * ROW_BYTES;
        if is_applied {
            process.costs.add(bytes);
        }

        match self.time_for_us(machine, bytes) {
            0 => self.input(machine, Input::Worked(work)),
            time_us => self.after(time_us, Event::JobDone { machine, epoch, work }),
        }
    }
}
