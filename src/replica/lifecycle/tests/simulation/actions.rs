//! Performs the actions of a state machine, as `server/lifecycle/driver.rs` does.

use rand::RngExt;

use super::checks::Permission;
use super::consensus::Log;
use super::world::{Crashed, World, address, host_at};
use crate::raft::{ClusterId, NodeId, Time};
use crate::replica::lifecycle::calls::CallKind;
use crate::replica::lifecycle::decision::{Answer, Failure};
use crate::replica::lifecycle::machine::{Event, LifecycleAction};
use crate::replica::lifecycle::plan::Contents;
use crate::replica::peer::{JoinStage, JoinState};
use crate::wal::Identity;

/// The action that a process is performing.
pub enum Task {
    /// It has this result at this time.
    Waiting(Time, Event),
    Surveying(Vec<Question>),
    /// The voter at this position gets the offer at this time.
    Offering {
        first: Log,
        position: usize,
        at: Time,
    },
    /// The seed is loaded at this time.
    Loading(Time),
}

/// A survey's question to one host.
pub struct Question {
    host: usize,
    at: Time,
    /// The old cluster of a seed, if only a member of that counts.
    only_of: Option<u128>,
    answer: Option<Answer>,
}

impl World {
    pub fn continue_action(&mut self, host: usize) -> Result<(), Crashed> {
        let idle = Task::Waiting(Time::MAX, Event::Done);
        let next = match std::mem::replace(&mut self.process(host).task, idle) {
            Task::Waiting(at, event) if at <= self.now => self.step(host, event, None)?,
            Task::Surveying(questions) => self.continue_survey(host, questions),
            Task::Offering { first, position, at } if at <= self.now => {
                self.continue_offer(host, first, position)?
            }
            Task::Loading(at) if at <= self.now => self.create_from_seed(host)?,
            unfinished => unfinished,
        };
        self.process(host).task = next;
        Ok(())
    }

    /// Passes an event, and begins the next action. `offered` is the log that the voters have agreed to.
    fn step(&mut self, host: usize, event: Event, offered: Option<Log>) -> Result<Task, Crashed> {
        self.note_connections(host);
        match self.tell(host, |machine, facts| machine.step(facts, event)) {
            LifecycleAction::Sleep(duration) => {
                return Ok(Task::Waiting(self.now + duration, Event::Woke));
            }
            LifecycleAction::Survey => return Ok(Task::Surveying(self.questions_to_list(host))),
            LifecycleAction::SurveyWithSeed => return Ok(self.survey_with_seed(host)),
            LifecycleAction::AskToJoin(addresses) => self.ask_to_join(host, &addresses),
            LifecycleAction::Offer(voters) => {
                let cluster = ClusterId(self.rng.random());
                self.hosts[host].disk.key = Some(cluster);
                let seats =
                    voters.iter().map(|(node, voter)| (node, host_at(&voter.client_address)));
                let first = Log::first(cluster, seats);
                return Ok(Task::Offering { first, position: 1, at: self.arrival() });
            }
            LifecycleAction::Create => self.create(host, offered.unwrap())?,
            LifecycleAction::CreateFromSeed(_) => {
                self.check_may_create(host);
                return Ok(Task::Loading(self.within_ms(3000)));
            }
            LifecycleAction::GiveUpSeed(_) => return self.give_up_seed(host),
            LifecycleAction::HoldSeed(_) => {
                self.note(host, "holds its seed");
                let (seed, _) = self.hosts[host].disk.seed.as_mut().unwrap();
                seed.is_held = true;
            }
        }
        Ok(Task::Waiting(self.arrival(), Event::Done))
    }

    fn questions_to_list(&mut self, from: usize) -> Vec<Question> {
        let addresses = self.process(from).machine.addresses().to_vec();
        let hosts = addresses.iter().map(|address| host_at(address));
        hosts
            .map(|host| Question { host, at: self.arrival(), only_of: None, answer: None })
            .collect()
    }

    fn survey_with_seed(&mut self, host: usize) -> Task {
        let (seed, log) = self.hosts[host].disk.seed.clone().unwrap();
        self.tell(host, |machine, facts| machine.on_seed(facts, seed));

        let mut questions = self.questions_to_list(host);
        for seat in log.members.values().filter(|_| !seed.is_copy) {
            let only_of = Some(seed.original);
            questions.push(Question { host: seat.host, at: self.arrival(), only_of, answer: None });
        }
        Task::Surveying(questions)
    }

    fn continue_survey(&mut self, host: usize, mut questions: Vec<Question>) -> Task {
        for question in &mut questions {
            if question.at <= self.now && question.answer.is_none() {
                question.answer = Some(self.ask(host, question.host));
            }
        }
        if questions.iter().any(|question| question.answer.is_none()) {
            return Task::Surveying(questions);
        }

        let counted = questions.into_iter().filter_map(|Question { only_of, answer, .. }| {
            answer.filter(|answer| only_of.is_none() || only_of == cluster_in(answer))
        });
        let answers = Vec::from_iter(counted);
        self.process(host).last_survey = answers.clone();

        // A silent host may cost a timeout.
        let has_silence = answers.iter().any(|answer| answer.nodes.is_err());
        let end = if has_silence { self.within_ms(2000) } else { self.arrival() };
        Task::Waiting(end, Event::Surveyed(answers))
    }

    pub fn ask(&mut self, from: usize, to: usize) -> Answer {
        let address = address(to);
        let Some(NodeId(node)) = self.reach(from, to).map(|process| process.node) else {
            let nodes = Err(Failure::Silent(format!("cannot reach {address}")));
            return Answer { address, nodes, is_proved: false };
        };
        if let Some(log) = self.log(from) {
            self.receive_call(to, self.call_from(from, CallKind::Question, log.cluster));
        }

        let join_state = JoinState {
            node,
            name: self.hosts[to].flags.name.clone(),
            client_address: address.clone(),
            peer_address: format!("h{to}:2"),
            list: String::new(),
            stage: self.tell(to, |machine, facts| machine.stage(facts)),
        };
        Answer { address, nodes: Ok(vec![join_state]), is_proved: false }
    }

    fn continue_offer(
        &mut self,
        host: usize,
        first: Log,
        position: usize,
    ) -> Result<Task, Crashed> {
        let Some((&node, &seat)) = first.members.iter().nth(position) else {
            return self.step(host, Event::Offered(Ok(())), Some(first));
        };

        // A real voter answers once it has listened. This asks earlier too, and then again.
        let sender = self.process(host).node;
        let voters = Vec::from_iter(first.members.keys().map(|voter| voter.0));
        let is_there = self.reach(host, seat.host).is_some_and(|process| process.node == node);
        if !is_there
            || !self.tell(seat.host, |machine, facts| machine.agrees(facts, sender, &voters))
        {
            return Ok(Task::Waiting(self.arrival(), Event::Offered(Err("refused".to_owned()))));
        }

        self.check_is_expected_by_none(seat.host);
        self.hosts[seat.host].disk.key = Some(first.cluster);
        Ok(Task::Offering { first, position: position + 1, at: self.arrival() })
    }

    fn create(&mut self, host: usize, first: Log) -> Result<(), Crashed> {
        let cluster = first.cluster;
        if self.hosts[host].disk.key != Some(cluster) {
            return Ok(());
        }

        self.note(host, "creates a cluster with its list");
        self.check_may_create(host);
        let node = self.process(host).node;
        self.write_first_entries(host, node, first)?;
        self.bind(host, cluster);
        Ok(())
    }

    fn create_from_seed(&mut self, host: usize) -> Result<Task, Crashed> {
        self.note(host, "creates a cluster from its seed");
        self.set_aside(host, Permission::Command);
        self.may_crash()?;

        let (seed, old) = self.hosts[host].disk.seed.clone().unwrap();
        let cluster = ClusterId((self.rng.random::<u128>() << 64) | u128::from(seed.backup));
        let node = self.process(host).node;
        let first = Log { data: old.data, ..Log::first(cluster, [(node, host)]) };
        self.write_first_entries(host, node, first)?;

        self.delete_seed(host);
        self.may_crash()?;
        self.bind(host, cluster);
        Ok(Task::Waiting(self.now, Event::Done))
    }

    fn give_up_seed(&mut self, host: usize) -> Result<Task, Crashed> {
        self.note(host, "gives up its seed");
        self.set_aside(host, Permission::Command);
        self.may_crash()?;

        let node = self.process(host).node;
        self.hosts[host].disk.dir.contents = Contents::Node(self.identity(host, node));
        self.may_crash()?;

        self.delete_seed(host);
        self.step(host, Event::SeedGivenUp, None)
    }

    fn delete_seed(&mut self, host: usize) {
        let disk = &mut self.hosts[host].disk;
        if disk.dir.is_rebuilt {
            disk.dir.is_rebuilt = false;
            disk.dir.was_read_replica = None;
        }
        disk.seed = None;
    }

    pub fn write_first_entries(
        &mut self,
        host: usize,
        node: NodeId,
        first: Log,
    ) -> Result<(), Crashed> {
        let cluster = Some(first.cluster);
        let identity = Identity { cluster, founder: true, ..self.identity(host, node) };
        self.hosts[host].disk.dir.contents = Contents::Node(identity.clone());
        self.may_crash()?;

        let disk = &mut self.hosts[host].disk;
        disk.dir.contents = Contents::Node(Identity { has_journal: true, ..identity });
        disk.key = cluster;
        disk.log = Some(first.clone());
        self.clusters.insert(first.cluster.0, first);
        self.may_crash()
    }

    /// Makes a running node one of this cluster, permanently.
    pub fn bind(&mut self, host: usize, cluster: ClusterId) {
        if let Contents::Node(identity) = &mut self.hosts[host].disk.dir.contents {
            identity.cluster = Some(cluster);
            identity.has_journal = true;
        }
        self.process(host).cluster = Some(cluster);
        self.process(host).joined_at = self.now;
        self.tell(host, |machine, facts| machine.on_joined(facts, cluster));
    }
}

/// The cluster of the node that has answered.
pub fn cluster_in(answer: &Answer) -> Option<u128> {
    match answer.nodes.as_ref().ok()?[0].stage {
        JoinStage::Joined { cluster, .. } => Some(cluster),
        _ => None,
    }
}
