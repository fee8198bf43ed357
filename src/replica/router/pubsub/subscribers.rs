//! The subscribers of this node.
//!
//! A change of subscriptions goes through the log, and is confirmed when its event comes back. So a
//! subscriber gets all messages whose PUBLISH has counted it. All changes of a node travel on one
//! internal connection, which keeps their order even after a client's connection has closed.
//!
//! Clients send SUBSCRIBE, don't wait, and read on another connection whether they are too late for
//! the message. So the node *collects* the messages that such a read may not have seen, and delivers
//! them after the confirmation. `starts.rs` says where that begins. A change behind writes of its
//! connection is *announced* on arrival, and sent once those writes have ended. It collects meanwhile,
//! but skips the messages of those writes.
//!
//! A removal never fails. If its event doesn't come in time, it takes effect here at once, and is
//! repeated until the log has it. A connection that may have missed a message is closed. That
//! happens at a *gap*, where this node lacks the events of some entries, as after a snapshot.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::delivery::Audiences;
use super::held_messages::HeldMessages;
use super::starts::Starts;
use super::topics::{SubscribeStage, TopicState, Topics, state_in};
use crate::raft::{EntryId, Index, Time};
use crate::replica::group::{Group, SharedPush, Ticket};
use crate::replica::router::requests::replies::Clients;
use crate::request::call::pubsub::{
    Changes, Owner, Topic, is_replicated, may_get_notifications, request_to_end,
};
use crate::request::event::{Event, SubscriberCounts, Writer};
use crate::request::{Answer, ErrorKind, Reply, Request, Value};

/// The internal connection of the requests that change subscriptions.
const CONNECTION: u64 = Ticket::SUBSCRIPTIONS;

/// How long UNSUBSCRIBE waits for its event.
const UNSUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The time between two searches for passed deadlines or for process instances that have exited,
/// and before a retry.
const INTERVAL: Duration = Duration::from_millis(100);

/// The number of topics in one removal, and of requests at which removals wait.
const AT_ONCE: usize = 256;

/// The size of the names in one removal. It fits into the grant of a full node.
const REMOVAL_BYTES: usize = 16 << 10;

/// The steps of work after which the remaining messages wait for the next turn.
const STEPS_PER_TURN: usize = 100_000;

/// If the waiting events exceed this size, they are dropped like those of a gap.
const MAX_BACKLOG_BYTES: usize = 128 << 20;

/// A client's request whose event hasn't come yet.
#[derive(Debug)]
struct Pending {
    ticket: Ticket,
    changes: Changes,
    deadline: Time,
    is_collecting: bool,
}

/// A step of the delivery, in the order of the log.
#[derive(Debug)]
enum DeliveryStep {
    Event(Event),
    /// The change with this number collects messages from here on.
    Collect(u64),
    /// The next messages are caused by this subscriber's writes, or by no subscriber's.
    Writer(Option<u64>),
}

/// Subscriptions that have ended here, but may still be in the replicated state.
#[derive(Debug, Default)]
struct Removal {
    connection: u64,
    sequence: u64,
    topics: Vec<Topic>,
}

/// The subscribers, and the changes and messages on their way.
#[derive(Debug, Default)]
pub struct Subscribers {
    /// The topics of each connection that has any.
    topics: BTreeMap<u64, Topics>,
    pub audiences: Audiences,
    held: HeldMessages,
    pub starts: Starts,
    /// The number of the last change.
    sequence: u64,
    /// The changes whose events haven't come yet, by their numbers.
    pending: BTreeMap<u64, Pending>,
    /// The numbers of the changes that are announced, and not sent yet.
    announced: BTreeMap<Ticket, u64>,
    /// The number of the last request in [`CONNECTION`].
    last_request: u64,
    /// The requests without a reply, each with the part that is repeated if it fails.
    sent: BTreeMap<u64, Removal>,
    removals: Vec<Removal>,
    /// The number of the last request that removes the subscriptions of a process instance.
    instance_removal: u64,
    retry_at: Time,
    instances_due_at: Time,
    deadlines_due_at: Time,
    backlog: VecDeque<DeliveryStep>,
    backlog_bytes: usize,
    /// The last [`DeliveryStep::Writer`] that has left the backlog.
    writer: Option<u64>,
    /// The last applied entry, and the time since which the node seems unable to get further.
    stuck: Option<(EntryId, Time)>,
    replies: Vec<(Ticket, Reply)>,
    pushes: Vec<SharedPush>,
    deliveries: u64,
}

fn adds(changes: &Changes) -> bool {
    changes.values().any(|&is_on| is_on)
}

fn added(changes: &Changes) -> impl Iterator<Item = &Topic> {
    changes.iter().filter(|(_, is_on)| **is_on).map(|(topic, _)| topic)
}

fn size_bytes(event: &Event) -> usize {
    match event {
        Event::Message { channel, payload, .. } => {
            size_of_val(event) + channel.len() + payload.len()
        }
        _ => 0,
    }
}

impl Subscribers {
    /// Whether any connection needs events.
    pub fn listens(&self) -> bool {
        !self.topics.is_empty()
    }

    pub fn is_subscriber(&self, connection: u64) -> bool {
        self.topics.contains_key(&connection)
    }

    pub fn counts(&self) -> SubscriberCounts {
        let [channels, patterns, shard_channels] = self.audiences.counts();
        let clients = self.topics.len() as u64;
        let deliveries = self.deliveries;
        SubscriberCounts { clients, channels, patterns, shard_channels, deliveries }
    }

    /// Whether a change waits for its event, or for earlier writes.
    pub fn has_unconfirmed(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Announces a client's change that has to wait. [`Self::change`] follows, unless its connection
    /// ends. It gets no message of an entry up to `seen`.
    pub fn announce(&mut self, ticket: Ticket, changes: Changes, seen: Index) {
        let sequence = self.register(ticket, changes, seen);
        self.announced.insert(ticket, sequence);
    }

    /// Lets a change collect messages, and returns its number.
    fn register(&mut self, ticket: Ticket, changes: Changes, seen: Index) -> u64 {
        let topics = self.topics.entry(ticket.connection).or_default();
        for topic in added(&changes) {
            let asked = topics.entry(topic.clone()).or_default();
            asked.number = ticket.number;
            asked.stage = SubscribeStage::Sent;
        }

        self.sequence += 1;
        if added(&changes).any(is_replicated) {
            self.starts.add(self.sequence, seen);
        }
        let pending = Pending { ticket, changes, deadline: Time::MAX, is_collecting: false };
        self.pending.insert(self.sequence, pending);
        self.sequence
    }

    /// Takes a client's request to subscribe or unsubscribe. Returns the one that has to be
    /// submitted in its place, or `None` if no topic goes through the log, so that it is answered
    /// at once. Unless it was announced, it gets no message of an entry up to `seen`.
    pub fn change(
        &mut self,
        group: &Group,
        now: Time,
        ticket: Ticket,
        changes: Changes,
        seen: Index,
    ) -> Option<(Ticket, Request)> {
        let timeout =
            if adds(&changes) { group.config().request_timeout } else { UNSUBSCRIBE_TIMEOUT };
        let mut replicated = changes.clone();
        replicated.retain(|topic, _| is_replicated(topic));

        let announced = self.announced.remove(&ticket);
        let sequence = announced.unwrap_or_else(|| self.register(ticket, changes, seen));
        let mut pending = self.pending.remove(&sequence).expect("the change is registered");
        if replicated.is_empty() {
            self.finish(pending, Reply::Done);
            return None;
        }

        pending.deadline = now + timeout;
        self.pending.insert(sequence, pending);
        Some(self.send_changes(group, ticket.connection, sequence, replicated))
    }

    fn send_changes(
        &mut self,
        group: &Group,
        connection: u64,
        sequence: u64,
        changes: Changes,
    ) -> (Ticket, Request) {
        let node = group.raft().id().0;
        let run = group.config().run.0;
        let request = Owner { node, run, connection, sequence }.request(&changes);

        let removed = changes.into_iter().filter(|(_, is_on)| !is_on);
        let topics = removed.map(|(topic, _)| topic).collect();
        let ticket = self.next_ticket(Removal { connection, sequence, topics });
        (ticket, request)
    }

    fn next_ticket(&mut self, repeated: Removal) -> Ticket {
        self.last_request += 1;
        self.sent.insert(self.last_request, repeated);
        Ticket { connection: CONNECTION, number: self.last_request }
    }

    /// Begins to collect the messages on the topics that a request adds.
    fn collect(&mut self, sequence: u64) {
        let Some(pending) = self.pending.get_mut(&sequence) else { return };
        let Ticket { connection, number } = pending.ticket;
        let Some(topics) = self.topics.get_mut(&connection) else { return };
        pending.is_collecting = true;
        self.held.begin(connection);

        for topic in added(&pending.changes).filter(|topic| is_replicated(topic)) {
            let Some(asked) = topics.get_mut(topic) else { continue };
            if asked.number == number {
                asked.stage = SubscribeStage::Collecting;
            }
            self.audiences.add(topic, connection);
        }
    }

    /// Makes a request take effect here, and replies. After an error, it adds no subscription.
    fn finish(&mut self, pending: Pending, reply: Reply) {
        self.release_leaving(&pending);
        self.apply(pending, reply);
    }

    /// Updates the topics of a request's connection, releases its held messages, and queues the
    /// reply. The caller has already sent the messages on the topics that the request removes.
    fn apply(&mut self, pending: Pending, reply: Reply) {
        let Pending { ticket, changes, is_collecting, .. } = pending;
        let connection = ticket.connection;
        let topics = self.topics.entry(connection).or_default();
        for (topic, is_on) in changes {
            let Some(asked) = topics.get_mut(&topic) else { continue };
            if is_on && reply == Reply::Done {
                if asked.number == ticket.number {
                    asked.stage = SubscribeStage::Confirmed;
                }
                asked.is_live = true;
                self.audiences.add(&topic, connection);
            } else if asked.number <= ticket.number {
                // The request removes the topic or has failed to add it, and no later one adds it.
                topics.remove(&topic);
                self.audiences.remove(&topic, connection);
            } else if asked.stage != SubscribeStage::Confirmed {
                // A later request of the pipeline adds the topic again.
                asked.is_live = false;
                if asked.stage == SubscribeStage::Sent {
                    self.audiences.remove(&topic, connection);
                }
            }
        }

        if is_collecting {
            self.held.end(connection);
        }
        self.held.release(connection, |topic| state_in(Some(topics), topic), &mut self.pushes);
        if topics.is_empty() {
            self.topics.remove(&connection);
        }
        self.replies.push((ticket, reply));
    }

    /// Sends the held messages on the topics that a request removes. Their PUBLISH has counted the
    /// client, which expects none of them after the reply.
    fn release_leaving(&mut self, pending: &Pending) {
        let connection = pending.ticket.connection;
        let topics = self.topics.get(&connection);
        let is_leaving = |topic: &Topic| {
            pending.changes.get(topic) == Some(&false)
                && state_in(topics, topic) == TopicState::Live
        };
        if pending.changes.values().any(|is_on| !is_on) {
            self.held.release_leaving(connection, is_leaving, &mut self.pushes);
        }
    }

    /// Ends a request whose event has come. A push marks its place among the messages.
    fn confirm(&mut self, pending: Pending) {
        self.release_leaving(&pending);
        let Ticket { connection, number } = pending.ticket;
        let mark =
            SharedPush { to: [connection].into(), confirms: Some(number), ..SharedPush::default() };
        self.pushes.push(mark);
        self.apply(pending, Reply::Done);
    }

    /// Ends a request whose event will not come, or whose outcome is unknown if there is no error.
    fn give_up(&mut self, clients: &mut Clients, pending: Pending, error: Option<Reply>) {
        // A removal never fails.
        if !adds(&pending.changes) {
            return self.finish(pending, Reply::Done);
        }
        match error {
            Some(error) => self.finish(pending, error),
            None => self.disconnect(clients, pending.ticket.connection),
        }
    }

    fn disconnect(&mut self, clients: &mut Clients, connection: u64) {
        clients.outbox.closed.push(connection);
        self.close(connection);
    }

    /// Ends all subscriptions of a connection.
    pub fn close(&mut self, connection: u64) {
        self.held.close(connection);
        let tickets = Ticket { connection, number: 0 }..=Ticket { connection, number: u64::MAX };
        for (_, sequence) in self.announced.extract_if(tickets, |_, _| true) {
            self.pending.remove(&sequence);
        }

        let Some(topics) = self.topics.remove(&connection) else { return };
        for topic in topics.keys() {
            self.audiences.remove(topic, connection);
        }

        let topics = topics.into_keys().filter(is_replicated).collect();
        self.queue(Removal { connection, sequence: u64::MAX, topics });
    }

    fn queue(&mut self, removal: Removal) {
        let longest_bytes = removal.topics.iter().map(|(_, name)| name.len()).max().unwrap_or(0);
        let count = (REMOVAL_BYTES / longest_bytes.max(1)).clamp(1, AT_ONCE);
        let parts = removal.topics.chunks(count);
        self.removals.extend(parts.map(|part| Removal { topics: part.to_vec(), ..removal }));
    }

    /// Returns a request that removes subscriptions of this node or, on the leader, of a process
    /// instance that has exited.
    pub fn next_removal(&mut self, group: &Group, now: Time) -> Option<(Ticket, Request)> {
        if now < self.retry_at || !group.is_current() || self.sent.len() >= AT_ONCE {
            return None;
        }

        if let Some(Removal { connection, sequence, topics }) = self.removals.pop() {
            let changes = topics.into_iter().map(|topic| (topic, false)).collect();
            return Some(self.send_changes(group, connection, sequence, changes));
        }

        if now < self.instances_due_at || self.sent.contains_key(&self.instance_removal) {
            return None;
        }
        self.instances_due_at = now + INTERVAL;
        let request = request_to_end(group.ended_subscriber_instance(now)?);
        self.instance_removal = self.last_request + 1;
        Some((self.next_ticket(Removal::default()), request))
    }

    /// Adds the events that only the router can notice: the leader has removed the subscriptions of
    /// this process instance, or the node can't follow the log.
    pub fn find_gaps(&mut self, group: &Group, now: Time, events: &mut Vec<Event>) {
        let own_end = Event::RunEnded(group.config().run.0);
        for event in events.iter_mut() {
            if *event == own_end {
                *event = Event::Gap;
            }
        }

        if group.follows_log() {
            self.stuck = None;
            return;
        }

        // The time counts only while the node applies no entry.
        self.stuck.take_if(|(applied, _)| *applied != group.applied());
        let (_, since) = self.stuck.get_or_insert((group.applied(), now));
        if now.since(*since) >= group.config().request_timeout {
            *since = now;
            events.push(Event::Stalled);
        }
    }

    /// Keeps the events that concern subscribers, for the end of the turn.
    pub fn take_events(&mut self, events: Vec<Event>) {
        if self.backlog_bytes > MAX_BACKLOG_BYTES {
            log::warn!("messages arrive faster than this node can deliver them");
            self.backlog = [DeliveryStep::Writer(None), DeliveryStep::Event(Event::Gap)].into();
            self.backlog_bytes = 0;
        }

        let mut last_writer = None;
        for event in events {
            match event {
                Event::Entry { index, wall_ms } => {
                    while let Some(sequence) = self.starts.take_due(Index(index), wall_ms) {
                        self.backlog.push_back(DeliveryStep::Collect(sequence));
                    }
                }
                Event::Writer(writer) if self.has_unconfirmed() => {
                    let subscriber = self.subscriber_of(writer);
                    if std::mem::replace(&mut last_writer, subscriber) != subscriber {
                        self.backlog.push_back(DeliveryStep::Writer(subscriber));
                    }
                }
                Event::Message { .. }
                | Event::Subscriptions { .. }
                | Event::Gap
                | Event::Stalled => {
                    self.backlog_bytes += size_bytes(&event);
                    self.backlog.push_back(DeliveryStep::Event(event));
                }
                _ => {}
            }
        }
        if last_writer.is_some() {
            self.backlog.push_back(DeliveryStep::Writer(None));
        }
    }

    /// The connection that has made an entry, if it has or wants subscriptions at this node.
    fn subscriber_of(&self, writer: Option<Writer>) -> Option<u64> {
        let Some(Writer::Request { connection, .. }) = writer else { return None };
        self.is_subscriber(connection).then_some(connection)
    }

    /// Delivers messages, and ends requests. Makes `wake_at` earlier if work is left.
    pub fn end_turn(
        &mut self,
        group: &Group,
        clients: &mut Clients,
        now: Time,
        wake_at: &mut Option<Time>,
    ) {
        self.deliver(group, clients);

        // The replies on the internal connection must not leave the router.
        if !self.sent.is_empty() {
            let replies = &mut clients.outbox.replies;
            let own = replies.extract_if(.., |(ticket, _)| ticket.connection == CONNECTION);
            for (ticket, reply) in Vec::from_iter(own) {
                self.on_reply(clients, now, ticket.number, reply);
            }
        }

        if now >= self.deadlines_due_at {
            self.deadlines_due_at = now + INTERVAL;
            let late = self.pending.extract_if(.., |_, pending| pending.deadline <= now);
            for (_, pending) in Vec::from_iter(late) {
                self.give_up(clients, pending, None);
            }
        }
        self.starts.drop_ended(|sequence| !self.pending.contains_key(&sequence));

        clients.outbox.pushes.append(&mut self.pushes);
        for (ticket, reply) in self.replies.drain(..) {
            clients.answer(ticket, reply);
        }

        if self.backlog.len() + self.pending.len() + self.removals.len() > 0 {
            let at = if self.backlog.is_empty() { self.deadlines_due_at } else { now };
            *wake_at = Some(wake_at.map_or(at, |other| other.min(at)));
        }
    }

    fn deliver(&mut self, group: &Group, clients: &mut Clients) {
        let mut steps = 0;
        while steps < STEPS_PER_TURN && !self.backlog.is_empty() {
            self.deliver_messages(&mut steps);
            self.disconnect_overflowed(clients);

            // Any other step may change who gets the messages behind it.
            let is_other = |step: &mut DeliveryStep| {
                !matches!(step, DeliveryStep::Event(Event::Message { .. }))
            };
            match self.backlog.pop_front_if(is_other) {
                Some(DeliveryStep::Collect(sequence)) => self.collect(sequence),
                Some(DeliveryStep::Writer(writer)) => self.writer = writer,
                Some(DeliveryStep::Event(Event::Subscriptions { run, sequence })) => {
                    if run == group.config().run.0
                        && let Some(pending) = self.pending.remove(&sequence)
                    {
                        self.confirm(pending);
                    }
                }
                Some(DeliveryStep::Event(Event::Gap | Event::Stalled)) => {
                    self.disconnect_all(group, clients)
                }
                _ => {}
            }
        }
    }

    /// Delivers the messages at the front of the backlog, and adds the work to the turn's `steps`.
    fn deliver_messages(&mut self, steps: &mut usize) {
        let mut delivery = self.audiences.begin_delivery();
        while *steps < STEPS_PER_TURN
            && let Some(DeliveryStep::Event(event)) = self.backlog.front()
            && let Event::Message { channel, payload, is_shard } = event
        {
            *steps += delivery.add(channel, payload, *is_shard);
            self.backlog_bytes -= size_bytes(event);
            self.backlog.pop_front();
        }
        self.deliveries += delivery.count;

        let state = |id, topic: &Topic| state_in(self.topics.get(&id), topic);
        for (topic, mut push) in delivery.into_pushes() {
            // A write precedes the subscriptions of its connection that aren't confirmed yet.
            if let Some(writer) = self.writer
                && state(writer, &topic) == TopicState::Awaited
            {
                push.to = push.to.iter().copied().filter(|&id| id != writer).collect();
            }
            if let Some(push) = self.held.filter(topic, push, state) {
                self.pushes.push(push);
            }
        }
    }

    fn disconnect_overflowed(&mut self, clients: &mut Clients) {
        for connection in std::mem::take(&mut self.held.overflowed) {
            if self.is_subscriber(connection) {
                log::warn!("closing connection {connection}: too many messages wait for it");
                self.disconnect(clients, connection);
            }
        }
    }

    /// The connections that have a matching topic.
    fn connections_with(&self, matches: fn(&Topic) -> bool) -> Vec<u64> {
        let matching = self.topics.iter().filter(|(_, topics)| topics.keys().any(matches));
        matching.map(|(&connection, _)| connection).collect()
    }

    /// Closes the subscribers to keyspace notifications, which would miss those of a further shard.
    pub fn disconnect_notified(&mut self, clients: &mut Clients) {
        for connection in self.connections_with(may_get_notifications) {
            self.disconnect(clients, connection);
        }
    }

    fn disconnect_all(&mut self, group: &Group, clients: &mut Clients) {
        let connections = self.connections_with(is_replicated);
        let count = connections.len();
        if count > 0 {
            let name = &group.config().name;
            log::warn!("{name} may miss messages, so it closes {count} connections of subscribers");
        }
        for connection in connections {
            self.disconnect(clients, connection);
        }
    }

    fn on_reply(&mut self, clients: &mut Clients, now: Time, number: u64, reply: Reply) {
        let removal = self.sent.remove(&number).unwrap_or_default();
        let kind = match &reply {
            Reply::Error(kind, _) => *kind,
            Reply::Answers(answers) if matches!(answers[..], [Answer::Value(Value::Error(_))]) => {
                ErrorKind::Invalid
            }
            _ => return,
        };

        // Clients whose subscriptions are refused must not hold up the removals, which free space.
        if !removal.topics.is_empty() || number == self.instance_removal {
            self.retry_at = now + INTERVAL;
        }

        let sequence = removal.sequence;
        // A cluster whose format refuses the request has no subscriptions.
        if kind != ErrorKind::Refused {
            self.queue(removal);
        }
        if let Some(pending) = self.pending.remove(&sequence) {
            let error = if kind == ErrorKind::Unknown { None } else { Some(reply) };
            self.give_up(clients, pending, error);
        }
    }
}
