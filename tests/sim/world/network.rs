//! The network between simulated nodes. Messages travel as bytes, and may be lost, delayed, repeated
//! or damaged.

use bytes::BytesMut;
use raftcache::raft::{ClusterId, NodeId};
use raftcache::replica::group::{Input, PeerMessage, Probe};
use raftcache::replica::peer::{Endpoints, LinkClass, decode_frame, encode_frame};
use raftcache::util::format::Format;
use rand::RngExt;

use super::World;
use super::events::Event;
use crate::old_version::is_too_new;
use crate::plan::{MS, SECOND};
use crate::rates::{PipeId, Transfer, User};

/// The largest frame between nodes.
pub const FRAME_BYTES: usize = 32 << 20;

/// A message in flight, as bytes.
#[derive(Debug)]
pub struct Frame {
    from: usize,
    /// The process that has sent it, and the identity and address that it gave.
    epoch: u64,
    sender: NodeId,
    reads: Format,
    address: String,
    cluster: ClusterId,
    to: usize,
    addressee: NodeId,
    /// For a repeated message: the process that must receive it. A connection ends with the
    /// processes at its ends, so a repetition never reaches a later process. Otherwise, a restarted
    /// node could execute a request again, or report that it was not executed.
    reaches: Option<u64>,
    bytes: Vec<u8>,
}

impl World {
    pub fn machine_at(&self, address: &str) -> Option<usize> {
        self.machines.iter().position(|machine| machine.peer_address() == address)
    }

    pub(super) fn send(&mut self, from: usize, epoch: u64, to: NodeId, message: &PeerMessage) {
        self.trace.messages += 1;
        let address = self.machines[from].peer_address();
        let Some(process) = self.process(from, epoch) else { return };
        let target_address = process.address_of(to).cloned();
        let Some(cluster) = process.identity.cluster else { return };
        let sender = process.node();
        let target = target_address.and_then(|address| self.machine_at(&address));
        let Some(target) = target else { return self.lose(from, epoch, to) };

        let class = LinkClass::of(message);
        let is_blocked = self.scenarios.drops(from, &self.machines[target], message)
            || self.machines[from].blocked_class == Some(class)
            || self.blocked.contains(&(from, target));
        if is_blocked || self.happens(self.plan.drop_ppm) {
            self.trace.count("messages lost");
            // Some connections break. On others, the message is just lost.
            if self.rng.random_bool(0.5) {
                self.lose(from, epoch, to);
            }
            return;
        }

        let mut bytes = Vec::new();
        encode_frame(&Endpoints::new(cluster, sender, to), message, &mut bytes);
        if self.happens(self.plan.corrupt_ppm) {
            let at = self.rng.random_range(0..bytes.len());
            bytes[at] ^= 1 << self.rng.random_range(0..8);
        }

        let copies: u32 = if self.happens(self.plan.double_ppm) { 2 } else { 1 };
        for copy in 0..copies {
            let is_late = copy > 0 && self.rng.random_bool(0.3);
            let late_us = if is_late { self.within((0, SECOND)) } else { 0 };
            let frame = Frame {
                from,
                epoch,
                sender,
                reads: self.machines[from].program.reads,
                address: address.clone(),
                cluster,
                to: target,
                addressee: to,
                reaches: (copies > 1).then_some(self.machines[target].epoch),
                bytes: bytes.clone(),
            };
            let event = Event::Frame(Box::new(frame));
            let transfer = Transfer { bytes: bytes.len() as u64, late_us, event };
            self.use_pipe(PipeId::Link { from, to: target }, User::Connection(class), transfer);
        }
    }

    /// The time until a message arrives that leaves in `wait_us`.
    pub fn delay(&mut self, from: usize, to: usize, class: LinkClass, wait_us: u64) -> u64 {
        let factor = self.machines[from].network_slowdown.max(self.machines[to].network_slowdown);
        let late =
            self.machines[to].late.map_or(0, |(since, late)| late.min((self.now - since) / 2));
        let mut arrives = self.now + wait_us + self.within(self.plan.delay_us) * factor + late;
        if class == LinkClass::Entries {
            arrives = arrives.max(self.machines[from].link_stalled_until);
        }

        let last = self.links.entry((from, to, class)).or_default();
        let arrives = if self.plan.reorder { arrives } else { arrives.max(*last) };
        *last = arrives;
        arrives - self.now
    }

    /// Lets the sender learn that its connection is broken.
    fn lose(&mut self, machine: usize, epoch: u64, to: NodeId) {
        if self.losing.insert((machine, to)) {
            let delay = self.within((MS, 200 * MS));
            self.after(delay, Event::Lost { machine, epoch, to });
        }
    }

    pub(super) fn arrive(&mut self, frame: Frame) {
        let Frame { from, epoch, sender, reads, address, cluster, to, addressee, reaches, bytes } =
            frame;

        let is_same_sender = self.machines[from].epoch == epoch;
        if reaches.is_some_and(|reaches| !is_same_sender || reaches != self.machines[to].epoch) {
            return;
        }
        if epoch <= self.machines[from].silent_up_to || self.severed.contains(&(from, to)) {
            return;
        }

        let disk = self.machines[to].disk.clone();
        let receiver_reads = self.machines[to].program.reads;
        let Some(process) = &mut self.machines[to].process else {
            return self.lose(from, epoch, addressee);
        };
        if process.node() != addressee {
            return self.lose(from, epoch, addressee);
        }

        match process.identity.cluster {
            Some(ours) if ours != cluster => return self.lose(from, epoch, addressee),
            Some(_) => {}
            None => {
                let adopted = process.adopt(&disk, &self.plan, cluster);
                self.trace.count("nodes that joined");
                if let Err(error) = adopted {
                    return self.on_disk_failure(to, &error);
                }
            }
        }

        let is_live = self.process(from, epoch).is_some();
        if is_live && !(self.admits(to, from) && self.admits(from, to)) {
            return self.lose(from, epoch, addressee);
        }
        let process = self.machines[to].process.as_mut().expect("the receiver still runs");
        if !is_live && !process.can_receive_from_exited(sender, epoch) {
            return;
        }

        let endpoints = Endpoints::new(cluster, sender, addressee);
        let mut bytes = BytesMut::from(&bytes[..]);
        match decode_frame(&endpoints, FRAME_BYTES, &mut bytes) {
            Ok(Some(message)) if is_too_new(receiver_reads, &message) => {
                self.trace.count("messages too new for their receiver");
                self.lose(from, epoch, addressee);
            }
            Ok(Some(message)) => {
                process.note_connection(sender, epoch, reads, is_live);
                process.announced_addresses.insert(sender, address);
                self.note_commit_notice(&message);
                self.capacity.note_received(sender, &message);
                self.input(to, Input::Peer { from: sender, message });
            }
            // A damaged message ends the connection.
            Ok(None) | Err(_) => {
                self.trace.count("messages damaged");
                self.lose(from, epoch, addressee);
            }
        }
    }

    /// Tells a node if its attempt to connect was refused: by a machine without a process, or by a
    /// firewall.
    pub(super) fn dialled(&mut self, number: usize, epoch: u64, to: NodeId) {
        let address = self.process(number, epoch).and_then(|it| it.address_of(to).cloned());
        let Some(target) = address.and_then(|address| self.machine_at(&address)) else { return };

        let machine = &self.machines[target];
        let has_exited = machine.process.is_none() && machine.silent_up_to < machine.epoch;
        let is_blocked = self.blocked.contains(&(number, target));
        if is_blocked && self.plan.has_firewalls {
            self.trace.count("dials that a firewall refused");
        } else if has_exited && !is_blocked {
            self.trace.count("dials that an exited leader refused");
        } else {
            return;
        }
        self.input(number, Input::DialRefused(to));
    }

    pub(super) fn probed(&mut self, number: usize, epoch: u64, probe: Probe) {
        let Probe { id, address, .. } = probe;
        let reachable = self.machine_at(&address).filter(|&target| {
            !self.blocked.contains(&(number, target)) && !self.blocked.contains(&(target, number))
        });
        let mut found = None;
        if let Some(target) = reachable
            && self.admits(number, target)
        {
            let machine = &self.machines[target];
            found = machine.process.as_ref().map(|process| process.peer(machine));
        }

        let Some(process) = self.process(number, epoch) else { return };
        if let Some(peer) = &found
            && process.log_addresses.contains_key(&peer.node)
            && peer.cluster == process.identity.cluster
        {
            process.probed_addresses.insert(peer.node, address.clone());
        }

        let found = found.ok_or_else(|| format!("cannot reach {address}"));
        self.input(number, Input::Probed { id, found });
    }
}
