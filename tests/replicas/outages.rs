//! Libraries send pipelines through a real front end while the cluster fails. Only a beginning of each
//! pipeline takes effect, no write runs twice, and a read shows exactly the writes before it.

use std::ops::Range;
use std::time::Duration;

use raftcache::raft::NodeId;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, id};
use crate::front_end::{Client, encode};

const SEEDS: u64 = 60;

#[derive(Debug, Clone, Copy)]
enum Library {
    GoRedis,
    RedisPy,
}

impl Library {
    /// Whether it sends the whole pipeline again, with its default options.
    fn repeats_after(self, replies: &[String]) -> bool {
        match self {
            Self::GoRedis => {
                let first_error = replies.iter().find(|reply| reply.starts_with('-'));
                let codes = ["-CLUSTERDOWN ", "-LOADING ", "-MASTERDOWN ", "-TRYAGAIN "];
                first_error.is_some_and(|error| codes.iter().any(|code| error.starts_with(code)))
            }
            Self::RedisPy => replies.iter().any(|reply| reply.starts_with("-LOADING ")),
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    None,
    /// The processes of the two other nodes are paused.
    OthersPaused,
    /// All messages of the client's node are lost.
    MessagesLost,
    StuckDisks,
}

/// An application with one connection, and the fault that it meets.
struct Application {
    client: Client,
    node: NodeId,
    fault: Fault,
    fault_ms: Range<u64>,
    /// The socket takes this many bytes, and the application refills it after this time.
    socket_bytes: usize,
    refill_ms: u64,
    /// The beginning of a reply that has arrived in part.
    unparsed: String,
}

impl Application {
    fn at(cluster: Cluster, node: NodeId) -> Self {
        Self {
            client: Client::connect(cluster, node),
            node,
            fault: Fault::None,
            fault_ms: 0..0,
            socket_bytes: usize::MAX,
            refill_ms: 1,
            unparsed: String::new(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.client.cluster.now_ms
    }

    fn fail(&mut self, fault: Fault, after_ms: u64, length_ms: u64) {
        self.fault = fault;
        self.fault_ms = self.now_ms() + after_ms..self.now_ms() + after_ms + length_ms;
    }

    fn run_ms(&mut self, millis: u64) {
        for _ in 0..millis {
            let cluster = &mut self.client.cluster;
            let others = (1..=3).map(id).filter(|&other| other != self.node);
            cluster.paused.clear();
            cluster.cut_links.clear();
            cluster.stuck_disks.clear();
            match self.fault {
                _ if !self.fault_ms.contains(&cluster.now_ms) => {}
                Fault::None => {}
                Fault::OthersPaused => cluster.paused.extend(others),
                Fault::MessagesLost => cluster.cut_links.extend(others.map(|to| (self.node, to))),
                Fault::StuckDisks => cluster.stuck_disks.extend(others),
            }

            self.client.instant += Duration::from_millis(1);
            self.client.run_ms(1);
            assert!(self.client.is_connected());
        }
    }

    /// Takes the complete replies. A string stands for itself, and an array is left out.
    fn take_replies(&mut self) -> Vec<String> {
        self.unparsed += &self.client.take_replies();
        let end = self.unparsed.rfind('\n').map_or(0, |last| last + 1);
        let complete = String::from_iter(self.unparsed.drain(..end));
        let is_length = |line: &&str| line.starts_with(['$', '*']) && *line != "$-1";
        complete.lines().filter(|line| !is_length(line)).map(str::to_owned).collect()
    }

    /// Sends all commands, and only then reads their replies.
    fn exchange(&mut self, commands: &[String]) -> Vec<String> {
        let give_up_at = self.now_ms() + 60_000;
        let bytes = encode(commands);
        let mut unsent = &bytes[..];
        loop {
            let room = self.socket_bytes - self.client.unread_bytes();
            self.client.send_bytes(unsent.split_off(..room.min(unsent.len())).unwrap());
            if unsent.is_empty() {
                break;
            }
            self.run_ms(self.refill_ms);
            assert!(self.now_ms() < give_up_at, "the node doesn't read");
        }

        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            self.run_ms(1);
            replies.extend(self.take_replies());
            assert!(self.now_ms() < give_up_at, "only {} replies have come", replies.len());
        }
        replies
    }

    /// Returns the list once the fault is over.
    fn final_list(&mut self) -> Vec<u64> {
        self.run_ms(self.fault_ms.end.saturating_sub(self.now_ms()) + 3000);
        let length = self.exchange(&["LLEN list".to_owned()]).remove(0);
        let length: usize = length[1..].parse().expect(&length);
        let reads = Vec::from_iter((0..length).map(|at| format!("LINDEX list {at}")));
        self.socket_bytes = usize::MAX;
        self.exchange(&reads).iter().map(|reply| reply.parse().expect(reply)).collect()
    }
}

fn number_in(command: &str) -> Option<u64> {
    command.strip_prefix("RPUSH list ")?.parse().ok()
}

/// Returns commands of about this size. The writes append rising numbers to a list.
fn pipeline(rng: &mut Xoshiro256PlusPlus, last_number: &mut u64, bytes: usize) -> Vec<String> {
    let mut commands = Vec::new();
    let mut size = 0;
    while size < bytes {
        let command = match rng.random_range(0..10) {
            0..4 => {
                *last_number += 1;
                format!("RPUSH list {last_number}")
            }
            4..6 => "LINDEX list -1".to_owned(),
            6 => "PING".to_owned(),
            _ => format!("SET padding {}", "x".repeat(bytes.min(2000))),
        };
        size += command.len() + 20;
        commands.push(command);
    }
    commands
}

/// Checks that each read shows the acknowledged writes before it, and none behind it.
fn check_reads(commands: &[String], replies: &[String], first_number: u64) {
    let mut last_sent = first_number - 1;
    let mut last_acknowledged = 0;
    for (command, reply) in commands.iter().zip(replies) {
        if let Some(number) = number_in(command) {
            last_sent = number;
            if reply.starts_with(':') {
                last_acknowledged = number;
            }
        } else if command.starts_with("LINDEX") && !reply.starts_with('-') {
            let found = reply.parse().unwrap_or(0);
            assert!((last_acknowledged..=last_sent).contains(&found), "a read has found {found}");
        }
    }
}

/// Returns the number of pipelines of which only a part has taken effect.
fn run_seed(seed: u64) -> usize {
    let rng = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
    let library = [Library::GoRedis, Library::RedisPy][seed as usize % 2];
    let cluster = Cluster::new(3);
    let node = cluster.roles()[rng.random_range(0..2)];
    let mut application = Application::at(cluster, node);
    application.socket_bytes = 4 << rng.random_range(10..=20);
    application.refill_ms = rng.random_range(1..190);

    let mut last_number = 0;
    let mut outcomes = Vec::new();
    for _ in 0..3 {
        let faults = [Fault::OthersPaused, Fault::MessagesLost, Fault::StuckDisks];
        let length_ms = [1..100, 2500..3500, 3000..6000][rng.random_range(0..3)].clone();
        let length_ms = rng.random_range(length_ms);
        let after_ms = if rng.random_bool(0.5) { 0 } else { rng.random_range(0..300) };
        application.fail(faults[rng.random_range(0..3)], after_ms, length_ms);
        if rng.random_bool(0.3) {
            application.run_ms(rng.random_range(0..length_ms));
        }

        // A pipeline that takes over a second to send counts as several.
        let largest = (5 * application.socket_bytes).min(3 << 20);
        let bytes = if rng.random_bool(0.3) { 100 } else { rng.random_range(100..largest) };
        let first_number = last_number + 1;
        let commands = pipeline(rng, &mut last_number, bytes);

        let mut replies = application.exchange(&commands);
        for _ in 0..3 {
            if library.repeats_after(&replies) {
                replies = application.exchange(&commands);
            }
        }
        check_reads(&commands, &replies, first_number);

        let writes = commands.iter().zip(replies);
        let writes = writes.filter_map(|(command, reply)| Some((number_in(command)?, reply)));
        outcomes.push(Vec::from_iter(writes));
    }

    let list = application.final_list();
    assert!(list.is_sorted_by(|a, b| a < b), "{library:?} has repeated or reordered a write");
    let mut partial_count = 0;
    for writes in outcomes {
        let is_stored = |(number, _): &&(u64, String)| list.binary_search(number).is_ok();
        let (stored, lost) = writes.split_at(writes.iter().take_while(is_stored).count());
        assert_eq!(lost.iter().find(is_stored), None, "it follows the hole {:?}", lost[0]);
        assert!(
            stored.iter().all(|(_, reply)| reply.starts_with(':') || reply.contains("UNKNOWN"))
        );
        assert!(lost.iter().all(|(_, reply)| reply.starts_with('-')));
        partial_count += usize::from(!stored.is_empty() && !lost.is_empty());
    }
    partial_count
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn only_a_beginning_of_a_pipeline_takes_effect_and_no_library_repeats_it() {
    let mut partial_count = 0;
    for seed in 0..SEEDS {
        println!("seed {seed}");
        partial_count += run_seed(seed);
    }
    assert!(partial_count > 0);
}

fn at_follower() -> Application {
    let cluster = Cluster::new(3);
    let follower = cluster.follower();
    Application::at(cluster, follower)
}

#[test]
fn a_client_that_reads_all_replies_and_sends_again_at_once_is_served() {
    for commands in [&["INCR a"][..], &["INCR a", "INCR b"]] {
        let commands = Vec::from_iter(commands.iter().map(|&command| command.to_owned()));
        let mut application = at_follower();
        application.fail(Fault::OthersPaused, 0, 4100);
        application.run_ms(1000);

        let code = if commands.len() == 1 { "-CLUSTERDOWN " } else { "-BUSY " };
        let replies = application.exchange(&commands);
        assert!(replies.iter().all(|reply| reply.starts_with(code)), "{replies:?}");
        assert!(application.exchange(&commands).iter().all(|reply| reply == ":1"));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_client_that_never_pauses_writes_again_soon_after_the_recovery() {
    for length_ms in (4000..5000).step_by(250) {
        let mut application = at_follower();
        application.fail(Fault::OthersPaused, 0, length_ms);

        let mut last_error_ms = None;
        let mut last_reply = String::new();
        while application.now_ms() < application.fault_ms.end + 3000 {
            application.client.send(&["INCR a".to_owned()]);
            application.run_ms(10);
            for reply in application.take_replies() {
                if reply.starts_with('-') {
                    last_error_ms = Some(application.now_ms());
                }
                last_reply = reply;
            }
        }
        assert!(last_error_ms.unwrap() < application.fault_ms.end + 1500);
        assert!(last_reply.starts_with(':'));
    }
}

#[test]
fn a_write_that_a_link_has_lost_is_sent_again_ahead_of_the_later_ones() {
    let mut application = at_follower();
    for number in 1..=20 {
        if number == 5 {
            application.fail(Fault::MessagesLost, crate::front_end::ONE_WAY_MS, 10);
        }
        application.client.send(&[format!("RPUSH list {number}")]);
        application.run_ms(5);
    }

    application.run_ms(2000);
    let lengths = Vec::from_iter((1..=20).map(|length| format!(":{length}")));
    assert_eq!(application.take_replies(), lengths);
}
