//! Connections between processes. A simulated frame needs none, so each frame is checked as the
//! handshake of its connection would be. The number of a process serves as the id of that process
//! instance.

use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Run, RunEvent, RunVerdict};
use raftcache::util::format::{Format, Program};

use super::node::Process;
use super::plan::SECOND;
use super::world::{Event, World};

/// How long a real node needs to notice that the other end of an idle connection is gone.
const KEEPALIVE_US: u64 = 8 * SECOND;

impl Process {
    /// Tells the router about a process when its first message arrives. The messages of one that
    /// has exited may arrive after those of its successor.
    pub fn note_connection(&mut self, node: NodeId, epoch: u64, reads: Format, is_live: bool) {
        let is_new = |&(known, _): &(u64, _)| known < epoch || (known > epoch && is_live);
        if self.connected.get(&node).is_none_or(is_new) {
            self.connected.insert(node, (epoch, reads));
            self.inbox.push(Input::PeerConnected(node, Program { reads, ..Program::current() }));
            self.inbox.push(Input::Run(node, RunEvent::Connected(Run(epoch))));
        }
    }

    /// Closes the connections of a process instance. Its next frame that is admitted opens a new
    /// one.
    pub fn close_run(&mut self, node: NodeId, run: Run) {
        if let Some((known, _)) = self.connected.get_mut(&node)
            && *known == run.0
        {
            *known = 0;
            self.inbox.push(Input::PeerDisconnected(node));
        }
    }

    /// Whether a frame of a process that has exited can still arrive.
    pub fn can_receive_from_exited(&self, node: NodeId, epoch: u64) -> bool {
        let is_replaced =
            self.connected.get(&node).is_some_and(|&(known, _)| known > epoch || known == 0);
        let verdict = self.router.group().run_verdict(node, Run(epoch));
        !is_replaced && verdict == RunVerdict::Admitted
    }
}

impl World {
    /// Whether the process of one machine admits that of another. If it hasn't decided yet, it is
    /// asked to.
    pub fn admits(&mut self, own: usize, other: usize) -> bool {
        let Some(process) = &self.machines[own].process else { return true };
        let Some(peer) = &self.machines[other].process else { return true };
        let own_node = process.node();
        let node = peer.node();
        let run = peer.run;

        match process.router.group().run_verdict(node, run) {
            RunVerdict::Admitted => return true,
            RunVerdict::Pending => self.input(own, Input::Run(node, RunEvent::Appeared(run))),
            RunVerdict::Refused => {
                self.trace.count("second instances refused");
                self.input(other, Input::Run(own_node, RunEvent::Refuses));
            }
        }
        false
    }

    /// Closes the connections of a process that has crashed. If its machine went down without
    /// closing them, the other nodes notice that only by TCP keep-alive.
    pub fn close_connections(&mut self, machine: usize, node: NodeId) {
        let epoch = self.machines[machine].epoch;
        if self.machines[machine].silent_up_to < epoch {
            self.disconnect(node, epoch);
        }
        self.after(KEEPALIVE_US, Event::KeepAliveFailed { node, epoch });
    }

    /// Resets the connections from a running process, as a firewall does.
    pub fn reset_connections(&mut self, machine: usize) {
        let Some(process) = &self.machines[machine].process else { return };
        let (node, run) = (process.node(), process.run);
        for number in 0..self.machines.len() {
            let Some(other) = &mut self.machines[number].process else { continue };
            other.close_run(node, run);
            self.wake(number, self.now + 1);
        }
    }

    /// Tells the nodes to which this process was connected that it no longer is.
    pub fn disconnect(&mut self, node: NodeId, epoch: u64) {
        for number in 0..self.machines.len() {
            let Some(process) = &self.machines[number].process else { continue };
            if process.connected.get(&node).is_some_and(|&(known, _)| known == epoch) {
                self.input(number, Input::PeerDisconnected(node));
            }
        }
    }
}
