//! Publishers and subscribers of one channel, at all nodes.
//!
//! Each message is published together with an increment, whose result is its *place* in the order of
//! the log. A subscriber has to get consecutive places until its connection ends. They begin with the
//! messages that aren't committed when its node gets SUBSCRIBE, or with shards at the reply.
//!
//! With shards, scripts publish too, wherever their key is. Their messages are relayed to the first
//! shard, so they have no place. Each has to arrive once.

use std::collections::{BTreeMap, BTreeSet};

use raftcache::raft::Time;
use raftcache::replica::group::{Effects, Input, Ticket};
use raftcache::request::call::pubsub::{TopicKind, request_for};
use raftcache::request::{
    Answer, Availability, Batch, Call, Command, Consistency, Reply, Request, Value,
};
use rand::RngExt;

use super::collections::{input_for, script};
use super::plan::{MS, SECOND};
use super::world::{Event, World};

/// The connection of the publisher at each node. Those of subscribers have the following numbers.
const PUBLISHER: u64 = 1 << 24;

/// The connection that runs scripts at each node.
const SCRIPTS: u64 = PUBLISHER - 1;

#[derive(Debug, Default)]
struct Subscriber {
    shard: usize,
    machine: usize,
    epoch: u64,
    is_closed: bool,
    /// The first message that was published together with SUBSCRIBE, if its node has to collect it.
    first_concurrent: Option<u64>,
    /// The first message that it has to get; `None` until the reply to SUBSCRIBE.
    first_expected: Option<u64>,
    messages: Vec<u64>,
    from_scripts: BTreeSet<u64>,
}

#[derive(Default)]
pub struct Subscribers {
    all: BTreeMap<u64, Subscriber>,
    /// The number of messages so far. Each contains its number.
    published: u64,
    /// The place of each acknowledged message, and the count that PUBLISH has returned.
    acknowledged: BTreeMap<u64, (i64, i64)>,
    /// The acknowledged messages of scripts.
    scripted: BTreeSet<u64>,
}

impl World {
    /// Publishes at some node, and sometimes subscribes or disconnects there, while faults happen.
    pub fn use_channel(&mut self) {
        if !self.has_faults || !self.plan.has_collections {
            return;
        }

        let machine = self.enter_any_machine();
        let shard = self.shard;
        let open = self
            .open_subscribers()
            .filter(|(_, subscriber)| (subscriber.shard, subscriber.machine) == (shard, machine));
        let open: Vec<u64> = open.map(|(&connection, _)| connection).collect();

        // These messages are ahead of the SUBSCRIBE in the log.
        let process = self.machines[machine].process.as_ref();
        let is_serving = process.is_some_and(|process| {
            process.router.availability(Time::ZERO) == Availability::Serving
        });
        let collects = is_serving && !self.plan.has_shards();
        let first_concurrent = collects.then_some(self.subscribers.published + 1);
        for _ in 0..self.rng.random_range(0..2) {
            self.publish(machine);
        }

        if open.len() < 2 {
            self.subscribe(machine, first_concurrent);
        } else if self.rng.random_bool(0.1) {
            self.close_subscriber(open[1]);
        }

        for _ in 0..self.rng.random_range(1..4) {
            self.publish(machine);
        }
        if self.plan.has_shards() {
            self.publish_by_script(machine);
        } else {
            self.use_cache(machine);
        }

        let pause = self.within((MS, 300 * MS));
        self.after(pause, Event::PubSub);
    }

    fn subscribe(&mut self, machine: usize, first_concurrent: Option<u64>) {
        let connection = PUBLISHER + 1 + self.subscribers.all.len() as u64;
        let epoch = self.machines[machine].epoch;
        let subscriber = Subscriber {
            shard: self.shard,
            machine,
            epoch,
            first_concurrent,
            ..Default::default()
        };
        self.subscribers.all.insert(connection, subscriber);

        let kind = [TopicKind::Channel, TopicKind::Pattern][connection as usize % 2];
        let is_subscribed = true;
        let request = request_for(&[((kind, "news".into()), is_subscribed)].into());
        let ticket = Ticket { connection, number: 0 };
        self.input(machine, Input::Request { ticket, request, auth: Default::default() });
    }

    fn open_subscribers(&self) -> impl Iterator<Item = (&u64, &Subscriber)> {
        self.subscribers.all.iter().filter(|(_, subscriber)| {
            !subscriber.is_closed
                && self.runs(subscriber.shard, (subscriber.machine, subscriber.epoch))
        })
    }

    fn close_subscriber(&mut self, connection: u64) {
        let Some(subscriber) = self.subscribers.all.get_mut(&connection) else { return };
        subscriber.is_closed = true;
        let machine = subscriber.machine;
        self.input(machine, Input::ConnectionClosed { connection });
    }

    fn publish(&mut self, machine: usize) {
        self.subscribers.published += 1;
        let ticket = Ticket { connection: PUBLISHER, number: self.subscribers.published };
        let call = |args: &[&str]| Command::Call(Call::parse(11, args).unwrap());
        let publish = call(&["PUBLISH", "news", &format!("#{}", ticket.number)]);
        let batch = Batch::all(vec![call(&["HINCRBY", "places", "news", "1"]), publish]);
        let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
        self.input(machine, Input::Request { ticket, request, auth: Default::default() });
    }

    fn publish_by_script(&mut self, machine: usize) {
        self.subscribers.published += 1;
        let ticket = Ticket { connection: SCRIPTS, number: self.subscribers.published };
        let key = format!("{}@{}", self.plan.tag("news"), ticket.number);
        let text = "return redis.call('PUBLISH', 'news', KEYS[1]:match('@.*'))";
        self.input(machine, input_for(ticket, Batch::of(script(text, &[&key]))));
    }

    /// Takes the replies, messages and closed connections of a turn.
    pub fn tell_subscribers(&mut self, machine: usize, effects: &Effects) {
        let refused = self.note_pubsub_replies(effects);
        self.deliver_pushes(machine, effects);
        for &connection in effects.closed.iter().chain(&refused) {
            self.close_subscriber(connection);
        }
    }

    /// Notes the replies of a turn. Returns the connections whose SUBSCRIBE has failed.
    fn note_pubsub_replies(&mut self, effects: &Effects) -> Vec<u64> {
        let mut refused = Vec::new();
        let Subscribers { all, published, acknowledged, scripted } = &mut self.subscribers;
        for (ticket, reply) in &effects.replies {
            match (all.get_mut(&ticket.connection), reply) {
                (Some(subscriber), Reply::Done) => {
                    subscriber.first_expected = subscriber.first_concurrent.or(Some(*published + 1))
                }
                (Some(_), _) => refused.push(ticket.connection),
                (None, Reply::Answers(answers)) if ticket.connection == PUBLISHER => {
                    let integer = |i: usize| match answers[i] {
                        Answer::Value(Value::Integer(number)) => number,
                        _ => panic!("a publisher got {answers:?}"),
                    };
                    acknowledged.insert(ticket.number, (integer(0), integer(1)));
                }
                (None, Reply::Answers(answers)) if ticket.connection == SCRIPTS => {
                    let has_run = matches!(answers[0], Answer::Value(Value::Integer(_)));
                    if has_run {
                        scripted.insert(ticket.number);
                    }
                }
                _ => {}
            }
        }
        refused
    }

    fn deliver_pushes(&mut self, machine: usize, effects: &Effects) {
        let Subscribers { all, published, .. } = &mut self.subscribers;
        for push in effects.pushes.iter().filter(|push| push.lost_slots.is_empty()) {
            let is_resp3 = true;
            let bytes = push.joined(is_resp3);

            // If there are users, a task carries the SUBSCRIBE, and the confirmation names no request.
            let is_confirmation = push.confirms.is_some() || bytes.is_empty();
            if is_confirmation {
                // In a tunnel, this confirmation and the first messages are ahead of the reply.
                if let Some(subscriber) = all.get_mut(&push.to[0])
                    && self.shard > 0
                {
                    subscriber.first_expected = Some(*published + 1);
                }
                continue;
            }

            let lines = str::from_utf8(&bytes).unwrap().lines();
            let marked = |mark: char| {
                lines.clone().filter_map(move |line| line.strip_prefix(mark)?.parse::<u64>().ok())
            };
            if push.precedes.is_some() {
                // This is an invalidation for a tracking client.
                continue;
            }

            for connection in push.to.iter() {
                let subscriber = all.get_mut(connection).unwrap();
                if subscriber.is_closed && self.plan.has_shards() {
                    // The reply to a closed connection is dropped before its shard learns that it
                    // is closed.
                    continue;
                }

                let is_expected =
                    subscriber.first_expected.is_some() && subscriber.machine == machine;
                assert!(is_expected, "a message has come before the reply to SUBSCRIBE");
                subscriber.messages.extend(marked('#'));
                for message in marked('@') {
                    let is_new = subscriber.from_scripts.insert(message);
                    assert!(is_new, "twice: {message}");
                    self.trace.count("messages of scripts");
                }
                self.trace.count("pushes to subscribers");
            }
        }
    }

    /// Whether a new message reaches all open subscribers, and PUBLISH counts no others.
    fn reaches_all(&mut self) -> bool {
        self.publish(self.leader().unwrap_or(0));
        let last = self.subscribers.published;
        self.run_until(self.now + 2 * SECOND, |world| {
            let count = world.subscribers.acknowledged.get(&last).map(|&(_, count)| count as usize);
            count.is_some_and(|count| count == world.open_subscribers().count())
                && world
                    .open_subscribers()
                    .all(|(_, subscriber)| subscriber.messages.contains(&last))
        })
    }

    /// Checks all that subscribers have got. The cluster has to be healthy.
    pub fn check_subscribers(&mut self) {
        if !self.plan.has_collections {
            return;
        }
        let is_settled = (0..15).any(|_| self.reaches_all());
        assert!(is_settled, "PUBLISH counts other subscribers than it reaches");

        let Subscribers { all, acknowledged, scripted, .. } = &self.subscribers;
        for (_, subscriber) in self.open_subscribers() {
            let mut expected = scripted.range(subscriber.first_expected.unwrap()..);
            let lost = expected.find(|id| !subscriber.from_scripts.contains(id));
            assert_eq!(lost, None, "lost: {subscriber:?}");
        }

        for subscriber @ Subscriber { messages, first_expected, .. } in all.values() {
            assert_eq!(
                BTreeSet::from_iter(messages).len(),
                messages.len(),
                "twice: {subscriber:?}"
            );

            // Only acknowledged messages have a known place. `at` counts all that have arrived.
            let mut places: Vec<(i64, i64)> = Vec::new();
            for (at, message) in (0..).zip(messages) {
                if let Some(&(place, _)) = acknowledged.get(message) {
                    places.push((at, place));
                }
            }
            assert!(places.is_sorted_by_key(|&(_, place)| place), "out of order: {subscriber:?}");

            let Some(first) = places.first().map(|(at, place)| place - at) else { continue };
            assert!(places.iter().all(|&(at, place)| place == first + at), "a gap: {subscriber:?}");
            let mut expected = acknowledged.range(first_expected.unwrap()..);
            assert!(
                expected.all(|(_, &(place, _))| place >= first),
                "a late start: {subscriber:?}"
            );
        }
    }
}
