//! What the operator does: the procedures of the manual, and mistakes.

use std::time::Duration;

use rand::RngExt;

use super::consensus::Log;
use super::world::{Disk, HOSTS, World, address};
use crate::raft::Time;
use crate::replica::lifecycle::decision::Restored;
use crate::replica::lifecycle::plan::StartFlags;

const VOTERS: [usize; 3] = [0, 1, 2];
const READ_REPLICA: usize = 3;
const MEMBERS: [usize; 4] = [0, 1, 2, READ_REPLICA];

/// A host without a member.
const SPARE: usize = 4;

/// Processes crash for this long during a procedure. A restored node waits longer for a silent one.
const FAULTS_FOR: Duration = Duration::from_secs(6);

/// Returns the flags of a node with this list.
fn flags(host: usize, list: &[usize]) -> StartFlags {
    StartFlags {
        name: format!("h{host}"),
        join: list.iter().copied().map(address).collect(),
        repair: true,
        bootstrap: true,
        read_replica: host == READ_REPLICA && !list.is_empty(),
        ..StartFlags::default()
    }
}

/// The single steps.
impl World {
    fn stop(&mut self, host: usize) {
        self.hosts[host].process = None;
        self.hosts[host].starts_at = None;
    }

    fn start(&mut self, host: usize, flags: StartFlags) {
        self.stop(host);
        self.note(host, format!("gets {flags:?}"));
        self.hosts[host].flags = flags;
        self.hosts[host].starts_at = Some(self.within_ms(2000));
    }

    fn start_all(&mut self, hosts: &[usize], list: &[usize]) {
        for &host in hosts {
            self.start(host, flags(host, list));
        }
    }

    fn wipe(&mut self, hosts: &[usize]) {
        for &host in hosts {
            self.note(host, "is wiped");
            self.stop(host);
            self.hosts[host].disk = Disk::default();
        }
    }

    /// Does what `cached restore` and `cached recover` do.
    fn write_seed(&mut self, host: usize, log: &Log, is_copy: bool) {
        self.note(host, format!("gets a seed; as a copy: {is_copy}"));
        self.stop(host);
        let original = log.cluster.0;
        let backup = (original >> 64) as u64 ^ log.index;
        let seed = Restored { backup, index: log.index, original, is_copy, is_held: false };
        self.hosts[host].disk.seed = Some((seed, log.clone()));
    }

    /// Sends `cachecli bootstrap --without`.
    fn leave_out(&mut self, host: usize, silent: usize) {
        let Some(process) = self.reach(host, host) else { return };
        let listed = HOSTS.filter(|&other| process.machine.addresses().contains(&address(other)));
        let listed = Vec::from_iter(listed);
        let answers = Vec::from_iter(listed.into_iter().map(|other| self.ask(host, other)));
        self.tell(host, |machine, facts| machine.leave_out(facts, vec![address(silent)], &answers))
            .ok();
    }

    fn wait_up_to(&mut self, seconds: u64) {
        let end = self.within_ms(1000 * seconds);
        self.pass_until(end);
    }
}

/// The procedures. Each ends with a serving cluster of all [`MEMBERS`].
impl World {
    pub fn set_up(&mut self) {
        self.faults_until = self.now + FAULTS_FOR;
        match self.rng.random_range(0..5) {
            0 => self.start_all(&MEMBERS, &VOTERS),
            1 => self.start_all(&MEMBERS, &MEMBERS),
            2 => {
                self.start_all(&[0], &[]);
                self.start_all(&MEMBERS[1..], &[0]);
            }
            3 => {
                self.start_all(&[0, 1], &VOTERS);
                self.pass_until(self.faults_until + Duration::from_secs(2));
                self.leave_out(0, 2);
                self.await_one_cluster(&[0, 1], None);
                self.start_all(&MEMBERS[2..], &VOTERS);
            }
            _ => self.add_nodes_that_were_started_alone(),
        }

        self.await_one_cluster(&MEMBERS, None);
        self.commit(0, |log| log.data.writes += 1);
        self.write_rate = self.rng.random_range(0.001..0.03);
    }

    fn add_nodes_that_were_started_alone(&mut self) {
        self.start_all(&MEMBERS, &[]);
        // Repeating the request does no harm.
        while self.now < self.faults_until + FAULTS_FOR {
            self.wait_up_to(1);
            for host in 1..MEMBERS.len() {
                if self.served_at(0, 0).is_some() && self.reach(0, host).is_some() {
                    self.invite(0, host);
                }
            }
        }
    }

    pub fn follow_a_procedure(&mut self) {
        let host = self.rng.random_range(0..MEMBERS.len());
        let log = self.log(host).unwrap().clone();
        self.faults_until = self.now + FAULTS_FOR;
        match self.rng.random_range(0..10) {
            0 => {
                let rebuild = self.rng.random();
                self.wipe(&[host]);
                self.start(host, StartFlags { rebuild, ..flags(host, &VOTERS) });
            }
            1 => self.start(host, StartFlags { rebuild: true, ..flags(host, &VOTERS) }),
            2 => {
                self.hosts[host].disk.dir.is_rolled_back = true;
                self.start(host, StartFlags { rebuild: true, ..flags(host, &VOTERS) });
            }
            3 => {
                self.hosts[host].disk.is_damaged = true;
                self.start(host, self.hosts[host].flags.clone());
            }
            4 => self.restore(&log, &[host]),
            5 => self.restore(&log, &MEMBERS),
            6 => self.recover(host),
            7 => self.run_a_copy(&log),
            8 => {
                // Only members that run can call a node which has lost its disk and has no list.
                self.faults_until = self.now;
                self.wipe(&[host]);
                self.start_all(&[host], &[]);
            }
            _ => {
                // All nodes restart with their stale flags, such as `--read-replica`.
                self.promote(READ_REPLICA);
                for host in MEMBERS {
                    self.start(host, self.hosts[host].flags.clone());
                }
            }
        }
        self.await_one_cluster(&MEMBERS, Some(log.data));
    }

    /// Follows "All nodes are lost", with the backup on these hosts.
    fn restore(&mut self, backup: &Log, hosts: &[usize]) {
        self.wipe(&MEMBERS);
        for &host in hosts {
            self.write_seed(host, backup, false);
        }
        self.start_all(&MEMBERS, &MEMBERS);
    }

    /// Follows "A majority is lost".
    fn recover(&mut self, survivor: usize) {
        let log = self.hosts[survivor].disk.log.clone().unwrap();
        self.wipe(&Vec::from_iter(HOSTS.filter(|&host| host != survivor)));
        self.write_seed(survivor, &log, false);
        self.start_all(&MEMBERS, &MEMBERS);
    }

    /// Restores a copy whose list still names the original. Neither disturbs the other.
    fn run_a_copy(&mut self, backup: &Log) {
        // A copy forgets its original when it restarts, and then both warn about such a list.
        self.faults_until = self.now;
        self.write_seed(SPARE, backup, true);
        self.start_all(&[SPARE], &VOTERS);
        self.await_one_cluster(&[SPARE], Some(backup.data));
        self.await_one_cluster(&MEMBERS, Some(backup.data));
        self.wipe(&[SPARE]);
    }

    /// Recovers any directory that the mistakes have left.
    pub fn recover_from_mistakes(&mut self) {
        self.split_network(0.0);
        self.faults_until = self.now + FAULTS_FOR;
        let survivor = MEMBERS.into_iter().find_map(|host| {
            let disk = &self.hosts[host].disk;
            Some((host, disk.log.as_ref().filter(|_| !disk.is_damaged)?.data))
        });
        if let Some((host, data)) = survivor {
            self.recover(host);
            self.await_one_cluster(&MEMBERS, Some(data));
        }
    }
}

/// The mistakes. The third rule doesn't hold meanwhile.
impl World {
    pub fn make_mistakes(&mut self) {
        let old_disks = MEMBERS.map(|host| self.hosts[host].disk.clone());
        if self.rng.random() {
            self.faults_until = Time::MAX;
        }
        if self.rng.random_bool(0.3) {
            self.add_a_node_that_has_clients();
        }
        if self.rng.random_bool(0.6) {
            self.lose_all_voters();
        }

        for _ in 0..20 {
            self.make_a_mistake(&old_disks);
            let seconds = if self.rng.random_bool(0.2) { 25 } else { 3 };
            self.wait_up_to(seconds);
        }
    }

    fn add_a_node_that_has_clients(&mut self) {
        self.start_all(&[SPARE], &[]);
        self.wait_up_to(4);
        if self.reach(0, SPARE).is_some() {
            self.invite(0, SPARE);
        }
    }

    /// The lists of the new voters don't name the read replica, which may be recovered.
    fn lose_all_voters(&mut self) {
        self.wipe(&VOTERS);
        if self.rng.random_bool(0.7) {
            let log = self.hosts[READ_REPLICA].disk.log.clone().unwrap();
            self.write_seed(READ_REPLICA, &log, false);
        }
        let list = self.any_list();
        self.start_all(&[READ_REPLICA], &list);

        self.wait_up_to(40);
        self.start_all(&VOTERS, &VOTERS);
        self.wait_up_to(20);
    }

    fn any_list(&mut self) -> Vec<usize> {
        match self.rng.random_range(0..5) {
            0 => Vec::new(),
            1 | 2 => VOTERS.to_vec(),
            _ => HOSTS.filter(|_| self.rng.random()).collect(),
        }
    }

    fn split_network(&mut self, share: f64) {
        for host in &mut self.hosts {
            host.is_cut_off = self.rng.random_bool(share);
        }
        self.network_changed_at = self.now;
    }

    fn make_a_mistake(&mut self, old_disks: &[Disk]) {
        let [host, other] = [(); 2].map(|()| self.rng.random_range(HOSTS));
        let list = self.any_list();
        let mut flags = flags(host, &list);
        flags.rebuild = !list.is_empty() && self.rng.random_bool(0.15);
        flags.bootstrap = self.rng.random_bool(0.9);

        match self.rng.random_range(0..14) {
            0 => return self.split_network(0.3),
            1 | 2 => return self.split_network(0.0),
            3 => return self.stop(host),
            4 => return self.leave_out(host, other),
            5 if self.reach(other, host).is_some() => return self.invite(other, host),
            6 => {
                self.wipe(&list);
                return self.start_all(&list, &list);
            }
            7 | 8 => self.wipe(&[host]),
            9 => {
                let is_copy = self.rng.random_bool(0.3);
                self.wipe(&[host]);
                self.write_seed(host, old_disks[0].log.as_ref().unwrap(), is_copy);
            }
            10 => {
                if let Some(log) = self.hosts[host].disk.log.clone() {
                    self.write_seed(host, &log, false);
                }
            }
            11 => {
                // The spare host gets a clone.
                let source = host % old_disks.len();
                self.note(host, "gets an old copy of a disk");
                self.hosts[host].disk = old_disks[source].clone();
                self.hosts[host].disk.dir.is_rolled_back = true;
                flags.name = format!("h{source}");
            }
            12 => self.hosts[host].disk.is_damaged = self.hosts[host].disk.log.is_some(),
            _ => {}
        }
        self.start(host, flags);
    }
}
