//! Runs the scripts. Each line of a script is a command to the cluster, and the output below it
//! records what follows from it.
//!
//! | command | what it does |
//! |---|---|
//! | `cluster N [learners=K] [off=true] [tail= append= window= lag= promise= reads=]` | creates machines 1 to N, with small limits if given; starts them unless `off` |
//! | `machine N [term=T] [vote=M] [commit=I] [TERM...]` | adds a machine, or takes one that is down, and fills its disk with one entry for each TERM |
//! | `start N...`, `crash N [kept=K]` | starts and crashes nodes; the first K pending writes still reach the disk |
//! | `roll-back N K` | makes the disk of a machine that is down lose all but its first K entries |
//! | `slow N...`, `disk N [count=K]`, `fast N...` | makes disks slow, completes their next K writes, makes them fast again |
//! | `slow-journal N`, `journal N` | makes a journal slow to read, and completes one read |
//! | `pass MS [N...]` | advances the clocks; the nodes don't look at them yet |
//! | `turn N...`, `wake N` | gives nodes a turn; `wake` first advances the clock to the node's next deadline |
//! | `run MS [step=10]` | lets everything run for a while, and records only the main events |
//! | `deliver [from= to= kind= nth= batch=true]`, `settle` | delivers the selected packets, or all until none is in flight |
//! | `drop [...]`, `duplicate [...]`, `reverse [...]` | loses, duplicates or reorders the selected packets |
//! | `cut A B`, `cut-one-way A B`, `heal` | cuts the link in both directions, or only that from A to B; restores all links |
//! | `propose N TEXT...`, `read N [count=K]` | sends clients' writes and reads to a node |
//! | `pipeline N [TEXT...]` | sends writes and then a read in one turn; without a write, the read follows an earlier one |
//! | `transfer N TO`, `change N [add= promote= remove=] [force=true]` | transfers leadership, changes a member |
//! | `link-lost N TO`, `snapshot-ended N TO` | tells a node that a link is lost, or that a snapshot is no longer in flight |
//! | `compact N [at=I]` | takes a snapshot and deletes the entries before it |
//! | `status [N...]`, `logs`, `flight` | shows the nodes, their logs, the packets in flight |

use std::time::Duration;

use bytes::Bytes;
use goldenscript::{Command, Context, Runner};
use raftcache::raft::{Change, Entry, EntryId, HardState, Index, NodeId, Payload, Raft, Term};

use super::arguments::{Args, settings};
use super::disk::Disk;
use super::harness::{Packet, initial_snapshot, member, n};
use super::script::{Outcome, Script};
use super::trace::{self, Summary};

impl Script {
    fn create_cluster(&mut self, args: &Args) -> Outcome {
        let count = u128::from(args.number_at(0)?);
        let learners = u128::from(args.number("learners")?.unwrap_or(0));
        let voters: Vec<NodeId> = (1..=count - learners).map(n).collect();
        let new_learners: Vec<NodeId> = (count - learners + 1..=count).map(n).collect();
        let initial_snapshot = initial_snapshot(&voters, &new_learners);
        for id in (1..=count).map(n) {
            let config = settings(id, args)?;
            self.cluster.add(config, Disk::new(initial_snapshot.clone()));
        }
        if args.key("off").is_none() {
            (1..=count).for_each(|id| self.cluster.start(n(id)));
        }
        Ok(())
    }

    fn fill_disk(&mut self, args: &Args) -> Outcome {
        let id = args.node(0)?;
        let known = self.cluster.nodes.get(&id);
        let config = match known {
            Some(node) => node.config.clone(),
            None => settings(id, args)?,
        };
        let mut disk =
            known.map_or_else(|| Disk::new(initial_snapshot(&[], &[])), |n| n.disk.clone());
        for (position, term) in args.positional[1..].iter().enumerate() {
            let id = EntryId::new(term.parse()?, position as u64 + 1);
            let payload = Payload::Command(Bytes::from(format!("{id}")));
            disk.entries.push(Entry { id, payload });
        }
        disk.hard_state = HardState {
            term: Term(args.number("term")?.unwrap_or(0)),
            vote: args.number("vote")?.map(|id| n(u128::from(id))),
            commit: Index(args.number("commit")?.unwrap_or(0)),
        };
        self.cluster.add(config, disk);
        Ok(())
    }

    fn run_for(&mut self, args: &Args) -> Outcome {
        let (length, step) = (args.number_at(0)?, args.number("step")?.unwrap_or(10));
        self.only_events = true;
        for _ in 0..length / step {
            for id in self.cluster.nodes.keys().copied().collect::<Vec<_>>() {
                self.cluster.advance_clock(id, Duration::from_millis(step));
            }
            for id in self.cluster.up() {
                self.step(id, |_| ());
            }
            self.settle()?;
        }
        self.only_events = false;
        Ok(())
    }

    fn change(&mut self, args: &Args) -> Outcome {
        let leader = args.node(0)?;
        let of =
            |key| -> Outcome<Option<NodeId>> { Ok(args.number(key)?.map(|id| n(u128::from(id)))) };
        let change = if let Some(id) = of("add")? {
            Change::AddLearner(id, member(id, false))
        } else if let Some(id) = of("promote")? {
            Change::Promote(id)
        } else {
            Change::Remove(of("remove")?.ok_or("`change` needs add=, promote= or remove=")?)
        };
        let force = args.key("force").is_some();
        let result = self.step(leader, |cluster| {
            let now = cluster.nodes[&leader].clock;
            cluster.raft(leader).change_membership(now, &change, force)
        });
        result.map(|_| ()).map_err(Into::into)
    }

    fn send_requests(&mut self, name: &str, args: &Args) -> Outcome {
        let id = args.node(0)?;
        match name {
            "propose" => {
                let texts = args.positional[1..].to_vec();
                self.step(id, |cluster| {
                    let raft = cluster.raft(id);
                    texts.into_iter().try_for_each(|text| raft.propose(text.into()).map(|_| ()))
                })?;
            }
            "read" => {
                for _ in 0..args.number("count")?.unwrap_or(1) {
                    let read = self.cluster.read(id);
                    let name = self.read_names.name(id, read);
                    self.record(format!("{id} receives read {name}"));
                }
                self.step(id, |_| ());
            }
            "pipeline" => {
                for text in args.positional[1..].iter().cloned() {
                    self.cluster.raft(id).propose(text.into())?;
                }
                let read = self.cluster.read_by(id, Raft::read_behind_write);
                let name = self.read_names.name(id, read);
                self.record(format!("{id} receives read {name} behind a write"));
                self.step(id, |_| ());
            }
            "transfer" => {
                let to = args.node(1)?;
                let is_started = self.step(id, |cluster| {
                    let now = cluster.nodes[&id].clock;
                    cluster.raft(id).transfer_leadership(now, to)
                });
                if !is_started {
                    return Err("the transfer was refused".into());
                }
            }
            "link-lost" => {
                let to = args.node(1)?;
                self.step(id, |cluster| cluster.raft(id).link_lost(to));
            }
            _ => {
                let to = args.node(1)?;
                self.step(id, |cluster| cluster.raft(id).snapshot_ended(to));
            }
        }
        Ok(())
    }

    fn control_machines(&mut self, name: &str, args: &Args) -> Outcome {
        match name {
            "start" => {
                for id in args.nodes(0, Vec::new())? {
                    self.cluster.start(id);
                    self.step(id, |_| ());
                }
            }
            "crash" => {
                let kept = usize::try_from(args.number("kept")?.unwrap_or(0))?;
                self.cluster.crash(args.node(0)?, kept);
            }
            "roll-back" => {
                let kept = usize::try_from(args.number_at(1)?)?;
                let disk = &mut self.cluster.node(args.node(0)?).disk;
                disk.entries.truncate(kept);
                disk.hard_state.commit = disk.hard_state.commit.min(disk.last().index);
            }
            "slow" => self.slow_disks.extend(args.nodes(0, Vec::new())?),
            "slow-journal" => self.slow_journals.extend(args.nodes(0, Vec::new())?),
            "fast" => {
                for id in args.nodes(0, Vec::new())? {
                    self.slow_disks.remove(&id);
                    while self.cluster.is_up(id)
                        && self.step(id, |cluster| cluster.complete_write(id))
                    {}
                }
            }
            "disk" => {
                let id = args.node(0)?;
                for _ in 0..args.number("count")?.unwrap_or(1) {
                    let write = self.cluster.nodes[&id]
                        .writes
                        .front()
                        .ok_or("the disk has no pending write")?;
                    let line = format!("{id} has written: {}", trace::write(write));
                    self.record(line);
                    self.step(id, |cluster| cluster.complete_write(id));
                }
            }
            _ => {
                let id = args.node(0)?;
                let before = Summary::of(self.cluster.raft(id));
                if !self.return_journal_read(id) {
                    return Err("the journal has no pending read".into());
                }
                self.take_turns(id, before);
            }
        }
        Ok(())
    }

    fn control_network(&mut self, name: &str, args: &Args) -> Outcome {
        match name {
            "deliver" => {
                let packets = self.select(args)?;
                let packets = self.take(&packets);
                self.deliver(packets, args.key("batch").is_some());
            }
            "drop" => {
                let packets = self.select(args)?;
                for packet in self.take(&packets) {
                    let line = trace::packet(&packet, &mut self.read_names);
                    self.record(format!("{line} (lost)"));
                    self.lose(&packet);
                }
            }
            "duplicate" => {
                let packets = self.select(args)?;
                let copies: Vec<Packet> =
                    packets.iter().map(|&i| self.in_flight[i].clone()).collect();
                self.in_flight.extend(copies);
            }
            "reverse" => {
                let packets = self.select(args)?;
                let mut packets = self.take(&packets);
                packets.reverse();
                self.in_flight.extend(packets);
            }
            "cut" => {
                let (a, b) = (args.node(0)?, args.node(1)?);
                self.cut_links.extend([(a, b), (b, a)]);
            }
            "cut-one-way" => {
                self.cut_links.insert((args.node(0)?, args.node(1)?));
            }
            _ => self.cut_links.clear(),
        }
        Ok(())
    }

    fn control_time(&mut self, name: &str, args: &Args) -> Outcome {
        match name {
            "pass" => {
                let all = self.cluster.nodes.keys().copied().collect();
                let time = Duration::from_millis(args.number_at(0)?);
                for id in args.nodes(1, all)? {
                    self.cluster.advance_clock(id, time);
                }
            }
            "turn" => {
                for id in args.nodes(0, self.cluster.up())? {
                    self.step(id, |_| ());
                }
            }
            _ => {
                let id = args.node(0)?;
                let due = self.cluster.raft(id).wake_at();
                let node = self.cluster.node(id);
                node.clock = node.clock.max(due);
                self.step(id, |_| ());
            }
        }
        Ok(())
    }

    fn show(&mut self, name: &str, args: &Args) -> Outcome {
        match name {
            "status" => {
                for id in args.nodes(0, self.cluster.nodes.keys().copied().collect())? {
                    let line = match &self.cluster.nodes[&id].raft {
                        Some(raft) => trace::status(raft),
                        None => format!("{id}: down"),
                    };
                    self.record(line);
                }
            }
            "logs" => {
                for id in self.cluster.nodes.keys().copied().collect::<Vec<_>>() {
                    let terms = self.cluster.nodes[&id].log.terms();
                    let terms: Vec<String> = terms.iter().map(Term::to_string).collect();
                    let base = self.cluster.nodes[&id].log.snapshot.last;
                    self.record(format!("{id}: after {base}: {}", terms.join(" ")));
                }
            }
            _ => {
                for packet in self.in_flight.clone() {
                    let line = trace::packet(&packet, &mut self.read_names);
                    self.record(line);
                }
            }
        }
        Ok(())
    }
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Outcome<String> {
        let args = Args::of(command);
        let name = command.name.as_str();
        self.lines.clear();
        match name {
            "cluster" => self.create_cluster(&args)?,
            "machine" => self.fill_disk(&args)?,
            "start" | "crash" | "roll-back" | "slow" | "fast" | "disk" | "slow-journal"
            | "journal" => {
                self.control_machines(name, &args)?;
            }
            "pass" | "turn" | "wake" => self.control_time(name, &args)?,
            "run" => self.run_for(&args)?,
            "settle" => self.settle()?,
            "deliver" | "drop" | "duplicate" | "reverse" | "cut" | "cut-one-way" | "heal" => {
                self.control_network(name, &args)?;
            }
            "propose" | "read" | "pipeline" | "transfer" | "link-lost" | "snapshot-ended" => {
                self.send_requests(name, &args)?;
            }
            "change" => self.change(&args)?,
            "compact" => {
                let id = args.node(0)?;
                if !self.cluster.compact(id, args.number("at")?.map(Index)) {
                    return Err("there is nothing to compact".into());
                }
            }
            "status" | "logs" | "flight" => self.show(name, &args)?,
            _ => return Err(format!("unknown command {name}").into()),
        }
        Ok(self.lines.iter().map(|line| format!("{line}\n")).collect())
    }
}

/// Runs all scripts of the directory, or only the one that `STORY` names.
#[test]
fn every_script_has_the_recorded_output() {
    let only = std::env::var("STORY").ok();
    let mut paths: Vec<_> = std::fs::read_dir("tests/raft/scripts")
        .expect("the folder with the scripts exists")
        .map(|entry| entry.expect("the folder can be read").path())
        .collect();
    paths.sort();
    for path in paths {
        let name = path.file_name().expect("each script is a file").to_string_lossy().into_owned();
        // File managers and editors leave hidden files, such as `.DS_Store`.
        if !name.starts_with('.') && only.as_ref().is_none_or(|only| *only == name) {
            eprintln!("script {name}");
            goldenscript::run(&mut Script::default(), &path).expect("the script can be read");
        }
    }
}
