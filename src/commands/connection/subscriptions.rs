//! SUBSCRIBE and its relatives.
//!
//! The session has the topics of its connection, so a reply is known at once. It is sent when the
//! router has made the changes.

use bytes::Bytes;

use crate::acl::{Denial, User};
use crate::commands::context::node_context::NodeContext;
use crate::commands::plan::{Confirmation, Invocation, Plan, PlanResult, Spec};
use crate::commands::reply::shape::{ReplyShape, write_error};
use crate::commands::reply::writer::ReplyWriter;
use crate::commands::state::{ClientState, Port};
use crate::request::Reply;
use crate::request::call::pubsub::{Changes, Topic, TopicKind, is_replicated};
use crate::request::declaration::Access;
use crate::request::shards::{Slots, slot_of};
use crate::request::syntax::CommandError;
use crate::types::{Args, Flags, commands};

commands! {
    static COMMANDS: [Spec];

    group "pubsub"
    /// Subscribes to the channels that match patterns.
    "PSUBSCRIBE pattern [pattern ...]"
    "psubscribe" -2 [LOCAL AT_EXEC NO_SCRIPT NEEDS_RESP SUBSCRIBES FOR_SENTINELS FOR_GUESTS] [PubSub] =>
        |call| subscribe(call, TopicKind::Pattern),
        check_limits: |call| check_limits(call, TopicKind::Pattern);
    /// Unsubscribes from some patterns, or from all.
    "PUNSUBSCRIBE [pattern ...]"
    "punsubscribe" -1 [LOCAL AT_EXEC NO_SCRIPT NEEDS_RESP SUBSCRIBES FOR_SENTINELS FOR_GUESTS] [PubSub] =>
        |call| change(call, TopicKind::Pattern, SubscriptionVerb::Unsubscribe);
    /// Subscribes to shard channels.
    "SSUBSCRIBE shardchannel [shardchannel ...]"
    "ssubscribe" -2 [LOCAL AT_EXEC NO_SCRIPT NEEDS_RESP SUBSCRIBES] [PubSub],
        shard_channels: Some(Access::CHANNEL.rest(1, 1)) =>
        |call| subscribe(call, TopicKind::Shard),
        check_limits: |call| check_limits(call, TopicKind::Shard);
    /// Subscribes to channels.
    "SUBSCRIBE channel [channel ...]"
    "subscribe" -2 [LOCAL AT_EXEC NO_SCRIPT NEEDS_RESP SUBSCRIBES FOR_SENTINELS FOR_GUESTS] [PubSub] =>
        |call| subscribe(call, TopicKind::Channel),
        check_limits: |call| check_limits(call, TopicKind::Channel);
    /// Unsubscribes from some shard channels, or from all.
    "SUNSUBSCRIBE [shardchannel ...]"
    "sunsubscribe" -1 [LOCAL AT_EXEC NO_SCRIPT NEEDS_RESP SUBSCRIBES] [PubSub],
        shard_channels: Some(Access::CHANNEL.rest(1, 1)) =>
        |call| change(call, TopicKind::Shard, SubscriptionVerb::Unsubscribe);
    /// Unsubscribes from some channels, or from all.
    "UNSUBSCRIBE [channel ...]"
    "unsubscribe" -1 [LOCAL AT_EXEC NO_SCRIPT NEEDS_RESP SUBSCRIBES FOR_SENTINELS FOR_GUESTS] [PubSub] =>
        |call| change(call, TopicKind::Channel, SubscriptionVerb::Unsubscribe);
}

/// The maximum number of subscriptions of a connection.
const MAX_SUBSCRIPTIONS: usize = 100_000;

/// The same at the sentinel port, where the limits on the subscriptions in the log don't apply.
const MAX_SENTINEL_SUBSCRIPTIONS: usize = 100;

/// Checks that the connection can subscribe to the topics that a command names.
fn check_limits(call: &Invocation<'_>, kind: TopicKind) -> Result<(), CommandError> {
    call.from(1).try_for_each(|name| kind.check(name))?;
    let queued = call.state.transaction.as_ref().map_or(0, |transaction| transaction.topics);
    let limit = match call.state.port {
        Port::Sentinel => MAX_SENTINEL_SUBSCRIPTIONS,
        _ => MAX_SUBSCRIPTIONS,
    };
    if call.state.subscriptions.len() + queued + call.len() - 1 > limit {
        return Err(format!("ERR a connection can have at most {limit} subscriptions").into());
    }
    Ok(())
}

fn subscribe(call: &mut Invocation<'_>, kind: TopicKind) -> PlanResult {
    // In a transaction, the user may have lost a permission since the command was authorised.
    if !call.node.is_sentinel_guest()
        && let Some(client) = call.node.own_client()
        && let Some(user) = call.node.view().users.find(client.user.as_bytes())
    {
        let is_pattern = kind == TopicKind::Pattern;
        (1..call.len()).try_for_each(|i| user.check_channel(&call[i], is_pattern))?;
    }
    check_limits(call, kind)?;

    change(call, kind, SubscriptionVerb::Subscribe)
}

#[derive(Clone, Copy)]
enum SubscriptionVerb {
    Subscribe,
    Unsubscribe,
}

/// The kind of a command's topics at a port. The sentinel port has channels of its own, because
/// clients subscribe to `*` there, and would get the messages of all applications from each node.
fn kind_at(port: Port, kind: TopicKind) -> TopicKind {
    match (port, kind) {
        (Port::Sentinel, TopicKind::Channel) => TopicKind::SentinelChannel,
        (Port::Sentinel, TopicKind::Pattern) => TopicKind::SentinelPattern,
        _ => kind,
    }
}

/// Changes the subscriptions to the topics that a command names, or else to all of this kind.
fn change(call: &mut Invocation<'_>, kind: TopicKind, change: SubscriptionVerb) -> PlanResult {
    let topic_kind = kind_at(call.state.port, kind);
    let ClientState { subscriptions, subscription_counts: counts, dialect, .. } = &mut *call.state;
    let names: Vec<Bytes> = match call.args.len() {
        1 => {
            let of_kind = subscriptions.iter().filter(|(other, _)| *other == topic_kind);
            of_kind.map(|(_, name)| name.clone()).collect()
        }
        count => (1..count).map(|i| Bytes::copy_from_slice(&call.args[i])).collect(),
    };

    let mut changes = Changes::new();
    let reply = dialect.encode(|out| {
        // An UNSUBSCRIBE that finds no subscription still gets one reply, without a name.
        if names.is_empty() {
            write_confirmation(call.spec, None, kind, *counts, out);
        }
        for name in &names {
            let topic = (topic_kind, name.clone());
            match change {
                SubscriptionVerb::Subscribe => {
                    let is_new = subscriptions.insert(topic.clone());
                    if is_new {
                        counts[kind as usize] += 1;
                        changes.insert(topic, true);
                    }
                }
                SubscriptionVerb::Unsubscribe => {
                    let was_subscribed = subscriptions.remove(&topic);
                    if was_subscribed {
                        counts[kind as usize] -= 1;
                        changes.insert(topic, false);
                    }
                }
            }
            write_confirmation(call.spec, Some(name), kind, *counts, out);
        }
    });

    call.state.publish_description(call.node);
    Ok(Plan::Request(Confirmation::new(reply, changes, call.state.dialect).step()))
}

/// Confirms the change of one topic, given the connection's number of subscriptions of each kind.
fn write_confirmation(
    spec: &Spec,
    name: Option<&Bytes>,
    kind: TopicKind,
    [channels, patterns, shard_channels]: [usize; 3],
    out: &mut ReplyWriter<'_>,
) {
    out.push(3);
    out.bulk(spec.name);
    match name {
        Some(name) => out.bulk(name),
        None => out.null(),
    }
    let count = if kind == TopicKind::Shard { shard_channels } else { channels + patterns };
    out.integer(count as i64);
}

/// Plans a command that ends all subscriptions without confirming that to the client.
pub fn end_all(state: &mut ClientState, reply: Bytes) -> Plan {
    if state.subscriptions.is_empty() {
        return Plan::Reply(reply);
    }

    state.subscription_counts = [0; 3];
    let changes = std::mem::take(&mut state.subscriptions).into_iter().map(|topic| (topic, false));
    Plan::Request(Confirmation::new(reply, changes.collect(), state.dialect).step())
}

/// Returns the SUNSUBSCRIBE for the shard channels of these slots, if the connection has any.
pub fn leaving(state: &ClientState, slots: &Slots) -> Option<(&'static Spec, Args)> {
    let spec = COMMANDS.iter().find(|spec| spec.name == "sunsubscribe")?;
    let is_lost = |(kind, name): &&Topic| *kind == TopicKind::Shard && slots.has(slot_of(name));
    let names = state.subscriptions.iter().filter(is_lost).map(|(_, name)| &name[..]);
    let args = Args::of([spec.name.as_bytes()].into_iter().chain(names));
    (args.len() > 1).then_some((spec, args))
}

/// Writes the error of a SUBSCRIBE, and removes its topics again.
pub fn fail(changes: &Changes, reply: &Reply, state: &mut ClientState, out: &mut ReplyWriter<'_>) {
    for topic @ (kind, _) in changes.keys() {
        let was_subscribed = state.subscriptions.remove(topic);
        if was_subscribed {
            state.subscription_counts[kind.at_usual_port() as usize] -= 1;
        }
    }

    match reply {
        Reply::Answers(answers) => ReplyShape::Bulk.write("subscribe", &mut answers.iter(), out),
        _ => write_error(reply, out),
    }
}

/// Whether the reply to a command waits for an entry of this node's own log, or with shards for a read
/// of it. The node has current users by then, so it needn't catch up first, during which it would miss
/// messages.
pub fn is_confirmed_by_log(call: &mut Invocation<'_>) -> bool {
    let kind = kind_at(call.state.port, TopicKind::Channel);
    let is_local = |i| !is_replicated(&(kind, call.args.bytes(i)));
    !call.state.is_in_transaction() && !(1..call.len()).any(is_local)
}

/// Checks the user's permissions for the topics whose subscriptions the log has just confirmed. If
/// a permission is missing, the change that revoked it has also closed the connection.
pub fn check_confirmed(changes: &Changes, node: &dyn NodeContext) -> Result<(), Denial> {
    if node.is_sentinel_guest() {
        return Ok(());
    }
    let Some(client) = node.own_client() else { return Ok(()) };
    let users = node.view().users;
    let user = users.find(client.user.as_bytes());
    let mut added = changes.iter().filter(|(_, is_on)| **is_on);
    added.try_for_each(|(topic, _)| check_topic(user.ok_or(Denial::NoLogin)?, topic))
}

/// Whether a user may get messages on all these topics. `None` means that the login is no longer
/// valid.
pub fn may_listen<'a>(mut topics: impl Iterator<Item = &'a Topic>, user: Option<&User>) -> bool {
    topics.all(|topic| user.is_some_and(|user| check_topic(user, topic).is_ok()))
}

fn check_topic(user: &User, (kind, name): &Topic) -> Result<(), Denial> {
    let command = match kind {
        TopicKind::Channel | TopicKind::SentinelChannel => "subscribe",
        TopicKind::Pattern | TopicKind::SentinelPattern => "psubscribe",
        TopicKind::Shard => "ssubscribe",
    };
    let spec = COMMANDS.iter().find(|spec| spec.name == command).expect("the table has this row");
    user.check_command(spec)?;
    user.check_channel(name, kind.at_usual_port() == TopicKind::Pattern)
}

/// Refuses a command of a subscriber in RESP2, unless its reply can't be taken for a message.
pub fn check_allowed(spec: &Spec) -> Result<(), CommandError> {
    if spec.has(Flags::SUBSCRIBES | Flags::FOR_SUBSCRIBERS) {
        return Ok(());
    }
    let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
    Err(format!("ERR Can't execute '{}': only {allowed} are allowed in this context", spec.name)
        .into())
}
