//! SUBSCRIBE and its relatives.
//!
//! The session has the topics of its connection, so a reply is known at once. It is sent when the
//! router has made the changes.

use bytes::Bytes;

use super::call::{Call, Confirmation, Plan, PlanResult, Spec, commands};
use super::format::{Format, write_error};
use super::session::Session;
use super::write::{Writer, encode_reply};
use crate::request::Reply;
use crate::request::call::pubsub::{Changes, TopicKind};
use crate::request::syntax::CommandError;

commands! {
    group "pubsub"
    /// Subscribes to the channels that match patterns.
    "psubscribe" -2 NODE [PubSub] => |call| change(call, TopicKind::Pattern, true);
    /// Unsubscribes from some patterns, or from all.
    "punsubscribe" -1 NODE [PubSub] => |call| change(call, TopicKind::Pattern, false);
    /// Subscribes to shard channels.
    "ssubscribe" -2 NODE [PubSub] => |call| change(call, TopicKind::Shard, true);
    /// Subscribes to channels.
    "subscribe" -2 NODE [PubSub] => |call| change(call, TopicKind::Channel, true);
    /// Unsubscribes from some shard channels, or from all.
    "sunsubscribe" -1 NODE [PubSub] => |call| change(call, TopicKind::Shard, false);
    /// Unsubscribes from some channels, or from all.
    "unsubscribe" -1 NODE [PubSub] => |call| change(call, TopicKind::Channel, false);
}

/// The maximum number of subscriptions of a connection.
const MAX_SUBSCRIPTIONS: usize = 100_000;

fn change(call: &mut Call<'_>, kind: TopicKind, is_on: bool) -> PlanResult {
    // In a transaction, the user may have lost a right since the command was judged.
    if let (true, Some(client)) = (is_on, call.node.own_client())
        && let Some(user) = call.node.users().find(client.user.as_bytes())
    {
        let is_pattern = kind == TopicKind::Pattern;
        (1..call.count()).try_for_each(|i| user.check_channel(call.get(i), is_pattern))?;
    }
    let Session { subscriptions, subscription_counts: counts, resp3, .. } = &mut *call.session;
    let names: Vec<Bytes> = match call.words.count() {
        1 => subscriptions.iter().filter(|it| it.0 == kind).map(|it| it.1.clone()).collect(),
        count => (1..count).map(|i| Bytes::copy_from_slice(call.words.get(i))).collect(),
    };
    if is_on {
        names.iter().try_for_each(|name| kind.check(name))?;
        if subscriptions.len() + names.len() > MAX_SUBSCRIPTIONS {
            let most = format!("at most {MAX_SUBSCRIPTIONS} subscriptions");
            return Err(format!("ERR a connection can have {most}").into());
        }
    }
    let mut changes = Changes::new();
    let reply = encode_reply(*resp3, |out| {
        for name in names.iter().map(Some).chain(names.is_empty().then_some(None)) {
            out.push(3);
            out.bulk(call.name);
            match name {
                Some(name) => out.bulk(name),
                None => out.null(),
            }
            if let Some(topic) = name.map(|name| (kind, name.clone())) {
                if is_on && subscriptions.insert(topic.clone()) {
                    counts[kind as usize] += 1;
                    changes.insert(topic, true);
                } else if !is_on && subscriptions.remove(&topic) {
                    counts[kind as usize] -= 1;
                    changes.insert(topic, false);
                }
            }
            let [channels, patterns, shards] = *counts;
            out.integer(if kind == TopicKind::Shard { shards } else { channels + patterns } as i64);
        }
    });
    call.session.publish_description(call.node);
    Ok(Plan::Request(Confirmation { reply, changes, resp3: call.session.resp3 }.step()))
}

/// Plans a command that ends all subscriptions without a word about them.
pub(super) fn end_all(session: &mut Session, reply: Bytes) -> Plan {
    if session.subscriptions.is_empty() {
        return Plan::Reply(reply);
    }
    session.subscription_counts = [0; 3];
    let changes = std::mem::take(&mut session.subscriptions).into_iter().map(|it| (it, false));
    Plan::Request(Confirmation { reply, changes: changes.collect(), resp3: session.resp3 }.step())
}

/// Writes the error of a SUBSCRIBE, and takes its topics back.
pub(super) fn fail(changes: &Changes, reply: &Reply, session: &mut Session, out: &mut Writer<'_>) {
    for topic in changes.keys().filter(|topic| session.subscriptions.remove(*topic)) {
        session.subscription_counts[topic.0 as usize] -= 1;
    }
    match reply {
        Reply::Answers(answers) => Format::Bulk.write("subscribe", &mut answers.iter(), out),
        _ => write_error(reply, out),
    }
}

/// Refuses a command of a subscriber in RESP2, unless its reply can't be taken for a message.
pub(super) fn check_allowed(spec: &'static Spec) -> Result<&'static Spec, CommandError> {
    if spec.name.ends_with("subscribe") || matches!(spec.name, "ping" | "quit" | "reset") {
        return Ok(spec);
    }
    let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
    Err(format!("ERR Can't execute '{}': only {allowed} are allowed in this context", spec.name)
        .into())
}
