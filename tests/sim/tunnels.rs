//! The connections between shards. They keep their order, but they stall and break, and either end
//! may not be told. A node that is cut off from its own shard still reaches the others.

use std::collections::BTreeMap;

use bytes::BytesMut;
use raftcache::replica::group::{Input, Tunnel, TunnelEnd};
use raftcache::replica::peer::{decode_tunnel, encode_tunnel};
use raftcache::request::Request;
use raftcache::request::shards::{Change, Order, ShardId};
use raftcache::util::format::Format;
use rand::RngExt;

use super::plan::{MS, SECOND};
use super::world::{Event, FRAME_BYTES, World};

/// An end of a tunnel: a process, and its number for the tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    pub shard: usize,
    pub machine: usize,
    pub epoch: u64,
    pub tunnel: u64,
}

/// A fault of all tunnels of one shard.
#[derive(Debug, Clone, Copy)]
enum Trouble {
    /// Nothing arrives in the shard, or leaves it.
    CutOff,
    /// A tunnel breaks when it would bring a map.
    NoMaps,
    /// All that is sent to the shard arrives when the fault ends.
    Stalled,
}

#[derive(Default)]
pub struct Tunnels {
    /// The other end of each end that can still send.
    peers: BTreeMap<End, End>,
    /// The arrival time of the last event for each end that hasn't closed.
    arrivals: BTreeMap<End, u64>,
    /// The format that the sender of each hello in flight reads, by the receiving end.
    hellos: BTreeMap<End, Format>,
    /// The last fault of each shard, and the time at which it ends.
    troubles: BTreeMap<usize, (Trouble, u64)>,
    /// The next batch arrives only at this time, and its sender finds the tunnel closed at once.
    pub delays_next_batch_until: Option<u64>,
}

impl Tunnels {
    /// The time at which the last fault ends.
    pub fn troubled_until(&self) -> u64 {
        self.troubles.values().map(|&(_, until)| until).max().unwrap_or(0)
    }

    /// Lets all that is sent to a shard arrive only at this time.
    pub fn stall(&mut self, shard: usize, until: u64) {
        self.troubles.insert(shard, (Trouble::Stalled, until));
    }

    /// Lets nothing arrive in a shard, or leave it, until this time.
    pub fn cut_off(&mut self, shard: usize, until: u64) {
        self.troubles.insert(shard, (Trouble::CutOff, until));
    }
}

impl World {
    pub fn disturb_tunnels(&mut self) {
        let (trouble, name) = match self.rng.random_range(0..3) {
            0 => (Trouble::CutOff, "shards cut off"),
            1 => (Trouble::NoMaps, "shards without maps"),
            _ => (Trouble::Stalled, "stalled tunnels"),
        };
        let shard = self.rng.random_range(0..self.plan.shards);
        let until = self.now + self.within((50 * MS, 4 * SECOND));

        self.trace.log(self.now, || format!("{trouble:?} s{shard} until {until}"));
        self.trace.count(name);
        self.tunnels.troubles.insert(shard, (trouble, until));
    }

    /// Carries out an effect of a turn.
    pub fn use_tunnel(&mut self, from: End, event: Tunnel) {
        self.trace.log(self.now, || format!("{from:?}: {event:?}"));
        self.trace.count("events in tunnels");

        match event {
            Tunnel::Open(shard, address) => self.open_tunnel(from, shard, &address),
            Tunnel::Closed => {
                self.transmit(from, event);
                self.tunnels.peers.remove(&from);
                self.tunnels.arrivals.remove(&from);
            }
            _ => {
                if matches!(event, Tunnel::Request(_, Request::Run { .. }, _)) {
                    self.trace.count("batches in tunnels");
                }
                self.check_format(from, &event);

                let mut bytes = Vec::new();
                encode_tunnel(&event, FRAME_BYTES, &mut bytes);
                let decoded = decode_tunnel(&mut BytesMut::from(&bytes[..]), FRAME_BYTES);
                self.transmit(from, decoded.unwrap().unwrap());
            }
        }
    }

    /// Connects to a node of this cluster, if its map has the sending node's shard and thus its
    /// key. Otherwise the receiving node may reply with its own view of that shard.
    fn open_tunnel(&mut self, from: End, cluster: ShardId, address: &str) {
        let sender = &self.machines[from.machine];
        let Some(own) = sender.process.as_ref().and_then(|process| process.identity.cluster) else {
            return;
        };
        let open = Tunnel::Open(own.0, sender.peer_address());
        let reads = sender.program.reads;
        let tunnel = TunnelEnd::Host.number(self.next_number());

        let receiver = (0..self.plan.shards).find_map(|shard| {
            let machines = self.machines_of(shard);
            let machine = machines.iter().position(|machine| machine.peer_address() == address)?;
            let process = machines[machine].process.as_ref()?;
            let shard_state = process.router.group().fsm().shard_state()?.clone();
            let end = End { shard, machine, epoch: process.epoch, tunnel };
            (process.identity.cluster?.0 == cluster).then_some((end, shard_state))
        });

        self.tunnels.arrivals.insert(from, 0);
        let Some((to, shard_state)) = receiver else {
            return self.deliver(from, Tunnel::Closed, 0);
        };
        if shard_state.map.get(own.0).is_none() {
            if shard_state.id == cluster && shard_state.is_listed() {
                self.trace.count("tunnels refused with a shard's view");
                self.deliver(from, Tunnel::Dismissed(shard_state.view_of(own.0)), 0);
            }
            return self.deliver(from, Tunnel::Closed, 0);
        }

        self.tunnels.arrivals.insert(to, 0);
        self.tunnels.peers.extend([(from, to), (to, from)]);
        self.tunnels.hellos.insert(to, reads);
        self.transmit(from, open);
    }

    /// Checks that the version at the other end can decode an event.
    fn check_format(&self, from: End, event: &Tunnel) {
        let Some(&to) = self.tunnels.peers.get(&from) else { return };
        let Tunnel::Request(_, request, _) = event else { return };

        let reads = self.machines_of(to.shard)[to.machine].program.reads;
        let is_read = request.format() <= reads || !self.runs(to.shard, (to.machine, to.epoch));
        assert!(is_read, "{to:?} can't read {event:?}");
    }

    fn transmit(&mut self, from: End, event: Tunnel) {
        let Some(&to) = self.tunnels.peers.get(&from) else { return };
        let is_batch = matches!(event, Tunnel::Request(_, Request::Run { .. }, _));
        if is_batch && let Some(until) = self.tunnels.delays_next_batch_until.take() {
            self.deliver(to, event, until);
            return self.deliver(from, Tunnel::Closed, 0);
        }

        let trouble = |end: End| {
            self.tunnels.troubles.get(&end.shard).filter(|&&(_, until)| until > self.now)
        };
        let is_map = matches!(&event, Tunnel::Request(_, Request::Shards(order), _)
            if matches!(**order, Order::Change(Change::Map(..))));
        let (is_lost, not_before) = match (trouble(from), trouble(to)) {
            (Some((Trouble::CutOff, _)), _) | (_, Some((Trouble::CutOff, _))) => (true, 0),
            (_, Some((Trouble::NoMaps, _))) => (is_map, 0),
            (_, Some(&(Trouble::Stalled, until))) => (false, until),
            (_, None) => (self.happens(self.plan.drop_ppm / 10), 0),
        };
        if !is_lost && self.runs(to.shard, (to.machine, to.epoch)) {
            return self.deliver(to, event, not_before);
        }

        self.trace.count("broken tunnels");
        self.tunnels.peers.remove(&from);
        for end in [from, to] {
            if self.rng.random_bool(0.7) {
                self.deliver(end, Tunnel::Closed, 0);
            }
        }
    }

    fn deliver(&mut self, to: End, event: Tunnel, not_before: u64) {
        let slowdown = self.machines_of(to.shard)[to.machine].network_slowdown;
        let arrives = not_before.max(self.now + self.within(self.plan.delay_us) * slowdown);
        if let Some(last) = self.tunnels.arrivals.get_mut(&to) {
            *last = arrives.max(*last);
            let delay = *last - self.now;
            self.after(delay, Event::Tunnel(to, Box::new(event)));
        }
    }

    /// Hands an event to the process at this end, unless that has closed the tunnel.
    pub fn leave_tunnel(&mut self, end: End, event: Box<Tunnel>) {
        self.enter(end.shard);
        let is_open = self.tunnels.arrivals.contains_key(&end);
        if !is_open || !self.runs(end.shard, (end.machine, end.epoch)) {
            return;
        }

        if *event == Tunnel::Closed {
            self.tunnels.peers.remove(&end);
            self.tunnels.arrivals.remove(&end);
        }
        let is_hello = matches!(*event, Tunnel::Open(..));
        self.input(end.machine, Input::Tunnel(end.tunnel, event));

        // The server makes both inputs from one hello, so no turn comes between them.
        let sender_reads = self.tunnels.hellos.remove(&end);
        if is_hello && let Some(reads) = sender_reads {
            self.input(end.machine, Input::Tunnel(end.tunnel, Box::new(Tunnel::Reads(reads))));
        }
    }
}
