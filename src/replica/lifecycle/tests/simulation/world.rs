//! The hosts with their disks and processes, the time, and the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::consensus::Log;
use super::process::Process;
use crate::raft::{ClusterId, Time};
use crate::replica::lifecycle::calls::PeerCall;
use crate::replica::lifecycle::decision::Restored;
use crate::replica::lifecycle::plan::{Directory, StartFlags};

pub const HOSTS: Range<usize> = 0..5;

const TICK: Duration = Duration::from_millis(50);

pub fn address(host: usize) -> String {
    format!("h{host}:1")
}

pub fn host_at(address: &str) -> usize {
    address[1..2].parse().unwrap()
}

/// A data directory.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    pub dir: Directory,
    /// The cluster whose node key it has, and the hosts of the members that its key file names.
    pub key: Option<ClusterId>,
    pub remembered: Vec<usize>,
    /// The same of the files that were last set aside.
    pub old_key: (Option<ClusterId>, Vec<usize>),
    pub log: Option<Log>,
    pub seed: Option<(Restored, Log)>,
    pub is_damaged: bool,
}

#[derive(Default)]
pub struct Host {
    pub flags: StartFlags,
    pub disk: Disk,
    pub process: Option<Process>,
    /// The time at which its service manager starts a process.
    pub starts_at: Option<Time>,
    /// Hosts reach each other if this is equal.
    pub is_cut_off: bool,
}

/// The process has crashed in the middle of something.
pub struct Crashed;

pub struct World {
    pub rng: Xoshiro256PlusPlus,
    pub now: Time,
    pub hosts: Vec<Host>,
    /// The latest log of each cluster, by its id.
    pub clusters: BTreeMap<u128, Log>,
    /// The calls in flight, each with the time of its arrival and its host.
    pub calls: Vec<(Time, usize, PeerCall)>,
    pub network_changed_at: Time,
    /// Processes crash until this time.
    pub faults_until: Time,
    /// The probability that a client writes at a host during a tick.
    pub write_rate: f64,
    pub events: BTreeSet<String>,
    max_delay_ms: u64,
    is_verbose: bool,
}

impl World {
    pub fn new(seed: u64, is_verbose: bool) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self {
            max_delay_ms: rng.random_range(1..400),
            rng,
            now: Time::ZERO,
            hosts: HOSTS.map(|_| Host::default()).collect(),
            clusters: BTreeMap::new(),
            calls: Vec::new(),
            network_changed_at: Time::ZERO,
            faults_until: Time::ZERO,
            write_rate: 0.0,
            events: BTreeSet::new(),
            is_verbose,
        }
    }

    pub fn note(&mut self, host: usize, event: impl Display) {
        if self.is_verbose {
            println!("{:?} h{host} {event}", self.now);
        }
        self.events.insert(event.to_string());
    }

    /// Returns a random time in the next `max_ms`.
    pub fn within_ms(&mut self, max_ms: u64) -> Time {
        self.now + Duration::from_millis(self.rng.random_range(0..=max_ms))
    }

    /// Returns the time at which a message arrives that is sent now.
    pub fn arrival(&mut self) -> Time {
        self.within_ms(self.max_delay_ms)
    }

    /// The process at `to`, if `from` can reach one there.
    pub fn reach(&self, from: usize, to: usize) -> Option<&Process> {
        let is_reachable = self.hosts[from].is_cut_off == self.hosts[to].is_cut_off;
        self.hosts[to].process.as_ref().filter(|_| is_reachable)
    }

    /// Stands between two changes of a disk.
    pub fn may_crash(&mut self) -> Result<(), Crashed> {
        self.crash_with(0.15)
    }

    fn crash_with(&mut self, probability: f64) -> Result<(), Crashed> {
        let crashes = self.now < self.faults_until && self.rng.random_bool(probability);
        if crashes { Err(Crashed) } else { Ok(()) }
    }

    pub fn pass_until(&mut self, end: Time) {
        while self.now < end {
            self.tick();
        }
    }

    pub fn tick(&mut self) {
        self.now = self.now + TICK;
        let arrived = Vec::from_iter(self.calls.extract_if(.., |(at, ..)| *at <= self.now));
        for (_, host, call) in arrived {
            self.receive_call(host, call);
        }

        for host in HOSTS {
            if self.advance(host).is_err() {
                self.note(host, "crashes");
                self.hosts[host].process = None;
                self.hosts[host].starts_at = Some(self.within_ms(1000));
            }
        }
    }

    fn advance(&mut self, host: usize) -> Result<(), Crashed> {
        if self.hosts[host].starts_at.take_if(|at| *at <= self.now).is_some() {
            self.start_process(host)?;
        }
        if self.hosts[host].process.is_none() {
            return Ok(());
        }

        self.crash_with(0.002)?;
        self.take_turn(host);
        self.make_calls(host);
        self.continue_action(host)?;
        self.end_if_due(host)
    }
}
