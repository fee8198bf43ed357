//! Pub/sub: messages, and the subscriptions of the whole cluster.
//!
//! A message is only an [event](crate::types::base::event), which each router delivers to its own
//! clients. The subscriptions are replicated so that PUBLISH and PUBSUB can count them. They are
//! the rows of one hidden collection. A subscription belongs to a process instance of a node, which
//! the code calls `run`.
//!
//! ```text
//! section      number    bytes                          value
//! 0 to 2: kind 0         channel or pattern             number of subscribers u64
//! 3            instance  connection u64, kind u8, name  sequence u64, node u128
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use super::outbox::{OUTBOX, post};
use crate::types::Call;
use crate::types::base::args::Args;
use crate::types::base::data::{Content, Data, Object, Outcome};
use crate::types::base::declaration::Access;
use crate::types::base::definition::Code::{Change, Query};
use crate::types::base::definition::Reach;
use crate::types::base::definition::{ALL_ROWS, Definition};
use crate::types::base::event::Event;
use crate::types::base::facts::{Route, commands};
use crate::types::base::glob::Pattern;
use crate::types::base::key::{HIDDEN, Key};
use crate::types::base::limit_errors::{CHANNEL_PATTERN_TOO_LONG, CHANNEL_TOO_LONG};
use crate::types::base::reply::{count, ok};
use crate::types::base::syntax::SYNTAX;
use crate::types::collection::{Kind, Name, Rows};
use crate::util::encoding::{Malformed, Reader, Wire, wire_structs};

commands! {
    static COMMANDS: [Definition];

    group "pubsub"
    /// Sends a message to the subscribers of a channel, on all nodes.
    "PUBLISH channel message"
    "publish" 3 [PUBLISHES] [PubSub Fast] =>
        Change(|args, data| publish(args, data, TopicKind::Channel)), hidden: &[KEYS[0], OUTBOX],
        visits: ALL_ROWS,
        reach: reach_of_message;
    /// Lists the channels that have subscribers.
    "PUBSUB CHANNELS [pattern]"
    "pubsub|channels" -2 [] [PubSub], route: Route::First =>
        Query(|args, data| channels(args, data, TopicKind::Channel)), hidden: KEYS;
    /// Counts the patterns that have subscribers.
    "PUBSUB NUMPAT"
    "pubsub|numpat" 2 [] [PubSub], route: Route::First =>
        Query(|_, data| Ok(count(data.get(KEY, Kind::Set)?.section(PATTERNS).len()))), hidden: KEYS;
    /// Counts the subscribers of channels.
    "PUBSUB NUMSUB [channel ...]"
    "pubsub|numsub" -2 [] [PubSub], route: Route::First =>
        Query(|args, data| numsub(args, data, TopicKind::Channel)), hidden: KEYS;
    /// Lists the shard channels that have subscribers.
    "PUBSUB SHARDCHANNELS [pattern]"
    "pubsub|shardchannels" -2 [] [PubSub], route: Route::First =>
        Query(|args, data| channels(args, data, TopicKind::Shard)), hidden: KEYS;
    /// Counts the subscribers of shard channels.
    "PUBSUB SHARDNUMSUB [shardchannel ...]"
    "pubsub|shardnumsub" -2 [] [PubSub], route: Route::First =>
        Query(|args, data| numsub(args, data, TopicKind::Shard)), hidden: KEYS;
    /// Sends a message to the subscribers of a shard channel, on all nodes.
    "SPUBLISH shardchannel message"
    "spublish" 3 [PUBLISHES] [PubSub Fast], shard_channels: Some(Access::CHANNEL.at(1)) =>
        Change(|args, data| publish(args, data, TopicKind::Shard)), hidden: &[KEYS[0], OUTBOX],
        visits: ALL_ROWS,
        reach: reach_of_message;
    /// Adds and removes subscriptions of a connection.
    "_SUBSCRIPTIONS owner [mark topic ...]"
    "_subscriptions" -2 [INTERNAL] [] => Change(change), hidden: KEYS;
    /// Removes all subscriptions of a node's process instance.
    "_ENDRUN run"
    "_endrun" 2 [INTERNAL] [] => Change(end_run), hidden: KEYS;
}

const KEYS: &[&str] = &["subscriptions"];
const KEY: &[u8] = KEYS[0].as_bytes();

const PATTERNS: u8 = TopicKind::Pattern as u8;
const SUBSCRIPTIONS: u8 = 3;

/// The longest name of a channel.
const MAX_CHANNEL_BYTES: usize = 64 << 10;

/// The size of the rows at which no subscription is added. A part of the log's format.
const MAX_BYTES: u64 = 128 << 20;

/// The maximum number of different patterns, each of which a PUBLISH tries. A part of the format.
const MAX_PATTERNS: usize = 50_000;

/// The separate spaces of names to which a client can subscribe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKind {
    /// The channels of PUBLISH.
    Channel,
    /// Patterns of these channels.
    Pattern,
    /// The channels of SPUBLISH.
    Shard,
    /// The channels at the sentinel port, which carry only the node's own events.
    SentinelChannel,
    /// Patterns of those channels.
    SentinelPattern,
}

impl TopicKind {
    /// All kinds, each at the index of its number.
    pub(crate) const ALL: [Self; 5] =
        [Self::Channel, Self::Pattern, Self::Shard, Self::SentinelChannel, Self::SentinelPattern];

    /// The kinds that an entry of the log can have. This is a part of the log's format.
    const LOGGED: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];

    /// The kind that the same command subscribes to at the usual port.
    pub(crate) fn at_usual_port(self) -> Self {
        match self {
            Self::SentinelChannel => Self::Channel,
            Self::SentinelPattern => Self::Pattern,
            usual => usual,
        }
    }

    /// Checks the length of a name. The limits are a part of the log's format.
    pub(crate) fn check(self, name: &[u8]) -> Outcome<()> {
        match self {
            Self::Pattern if name.len() > 1 << 10 => Err(CHANNEL_PATTERN_TOO_LONG.into()),
            _ if name.len() > MAX_CHANNEL_BYTES => Err(CHANNEL_TOO_LONG.into()),
            _ => Ok(()),
        }
    }

    fn row(self, name: &[u8]) -> Name<'_> {
        Name::new(self as u8, 0, name)
    }
}

/// A channel, a pattern or a shard channel.
pub type Topic = (TopicKind, Bytes);

/// The channel on which a sentinel announces a new master.
pub const SWITCH_CHANNEL: &str = "+switch-master";

/// The channels of tracking and of Sentinel. Their subscriptions stay out of the log, so that they
/// work without a leader.
const LOCAL_CHANNELS: &str = "__redis__:invalidate __sentinel__:hello +switch-master +sdown -sdown \
    +odown -odown +slave +sentinel +reboot +reset-master +failover-end +slave-reconf-done \
    +replica-reconf-done +convert-to-slave";

/// Whether the subscriptions to a topic go through the log.
pub(crate) fn is_replicated((kind, name): &Topic) -> bool {
    match kind {
        TopicKind::Channel => !LOCAL_CHANNELS.split(' ').any(|local| name == local),
        TopicKind::Pattern | TopicKind::Shard => true,
        TopicKind::SentinelChannel | TopicKind::SentinelPattern => false,
    }
}

/// Topics, each with whether a connection subscribes to it from now on.
pub type Changes = BTreeMap<Topic, bool>;

/// The connection whose subscriptions change.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Owner {
    pub node: u128,
    pub run: u64,
    pub connection: u64,
    /// Counts the changes of the process instance. A repeated removal spares the subscriptions of
    /// later changes.
    pub sequence: u64,
}

wire_structs! { Owner { node, run, connection, sequence } }

impl Owner {
    /// The call that makes these changes.
    pub fn call(self, changes: &Changes) -> Call {
        let owner = self.encoded();
        let marks: Vec<_> =
            changes.iter().map(|((kind, _), &is_on)| [*kind as u8, is_on.into()]).collect();
        let topics =
            marks.iter().zip(changes.keys()).flat_map(|(mark, (_, name))| [&mark[..], &name[..]]);
        Call::internal([&b"_subscriptions"[..], &owner].into_iter().chain(topics))
    }
}

/// Whether a call was made by [`Owner::call`].
#[inline]
pub fn is_change(call: &Call) -> bool {
    call.declaration().name == "_subscriptions"
}

/// Reads the changes of such a call. They don't keep its arguments in memory.
pub fn changes_in(call: &Call) -> Changes {
    let copy = |(kind, name, is_on)| ((kind, Bytes::copy_from_slice(name)), is_on);
    topics(call.args(), &TopicKind::ALL).map(copy).collect()
}

/// Reads the changes of a call that concern these kinds of topics.
fn topics<'a>(
    args: &'a Args,
    kinds: &'static [TopicKind],
) -> impl Iterator<Item = (TopicKind, &'a [u8], bool)> {
    args.pairs(2).filter_map(move |(mark, name)| {
        let &[kind, is_on] = mark else { return None };
        Some((*kinds.get(usize::from(kind))?, name, is_on != 0))
    })
}

/// The call that removes all subscriptions of a process instance.
pub fn call_to_end(run: u64) -> Call {
    Call::internal([&b"_endrun"[..], &run.to_le_bytes()])
}

/// Returns each process instance that has subscriptions, as a pair of node and instance. `find`
/// opens a key.
pub(crate) fn runs(find: impl FnOnce(&Key) -> Option<Object>) -> Vec<(u128, u64)> {
    let content = find(&Key { db: HIDDEN, name: KEY.into() }).map(|object| object.content);
    let Some(Content::Rows(_, rows)) = content else { return Vec::new() };

    let mut runs = Vec::new();
    let mut rank = rows.section(SUBSCRIPTIONS).start;
    while let Some(row) = rows.at(rank) {
        if let Some(&node) = row.value.last_chunk() {
            runs.push((u128::from_le_bytes(node), row.name.number));
        }
        rank = ranks_of(&rows, row.name.number).end.max(rank + 1);
    }
    runs
}

fn ranks_of(rows: &Rows, run: u64) -> std::ops::Range<usize> {
    let start = |run| rows.rank(Name::new(SUBSCRIPTIONS, run, &[]));
    start(run)..run.checked_add(1).map_or(rows.len(), start)
}

/// The number with which a value begins.
fn number(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |&bytes| u64::from_le_bytes(bytes))
}

fn subscribers(rows: &Rows, topic: Name) -> usize {
    rows.get(topic).map_or(0, number) as usize
}

fn add_subscribers(rows: &mut Rows, topic: Name, added: isize) {
    match subscribers(rows, topic).saturating_add_signed(added) {
        0 => rows.remove(topic),
        count => rows.put(topic, &(count as u64).to_le_bytes()),
    };
}

/// Adds and removes subscriptions of the connection whose [`Owner`] is argument 1. A removal spares
/// a subscription with a later sequence number, so it is safe to repeat.
fn change(args: &Args, data: &mut Data) -> Outcome {
    let Owner { node, run, connection, sequence } =
        Owner::decode(&mut Reader::new(args.bytes(1))).map_err(|_| SYNTAX)?;
    data.spend(2 * args.len())?;

    // The limits are checked first, because a call can't fail after an edit.
    let rows = data.get(KEY, Kind::Set)?;
    let mut patterns = rows.section(PATTERNS).len();
    for (kind, name, _) in topics(args, &TopicKind::LOGGED).filter(|&(_, _, subscribes)| subscribes)
    {
        if kind == TopicKind::Pattern && rows.get(kind.row(name)).is_none() {
            patterns += 1;
        }
        if patterns > MAX_PATTERNS {
            return Err(format!("ERR a cluster has at most {MAX_PATTERNS} patterns").into());
        }
        if rows.totals().weight_bytes >= MAX_BYTES {
            let limit = MAX_BYTES >> 20;
            return Err(format!("ERR the cluster's subscriptions have reached {limit} MiB").into());
        }
    }

    let rows = data.edit(KEY, Kind::Set);
    let value = [&sequence.to_le_bytes()[..], &node.to_le_bytes()].concat();
    for (kind, name, subscribes) in topics(args, &TopicKind::LOGGED) {
        let bytes = [&connection.to_le_bytes()[..], &[kind as u8], name].concat();
        let row = Name::new(SUBSCRIPTIONS, run, &bytes);
        if subscribes {
            let is_new = rows.put(row, &value);
            if is_new {
                add_subscribers(rows, kind.row(name), 1);
            }
        } else if rows.get(row).is_some_and(|value| number(value) <= sequence) {
            rows.remove(row);
            add_subscribers(rows, kind.row(name), -1);
        }
    }

    data.emit(|| Event::Subscriptions { run, sequence });
    Ok(ok())
}

fn end_run(args: &Args, data: &mut Data) -> Outcome {
    let run = number(&args[1]);
    let rows = data.get(KEY, Kind::Set)?;
    let ranks = ranks_of(rows, run);
    if !ranks.is_empty() {
        data.spend_all(rows)?;
        data.edit(KEY, Kind::Set).remove_range(ranks, |rows, row| {
            if let Some([kind @ ..SUBSCRIPTIONS, name @ ..]) = row.bytes.get(size_of::<u64>()..) {
                add_subscribers(rows, Name::new(*kind, 0, name), -1);
            }
        });
        data.emit(|| Event::RunEnded(run));
    }
    Ok(ok())
}

/// The number of rows that PUBLISH doesn't go through.
pub(crate) fn rows_besides_patterns(rows: &Rows) -> usize {
    rows.len() - rows.section(PATTERNS).len()
}

fn reach_of_message(args: &Args) -> Reach {
    if TopicKind::Channel.check(&args[1]).is_ok() { Reach::EachRow } else { Reach::Unbounded }
}

fn publish(args: &Args, data: &mut Data, kind: TopicKind) -> Outcome {
    let channel = &args[1];
    let is_shard = kind == TopicKind::Shard;
    kind.check(channel)?;
    // Some clients would connect, and log in, to any address in such a message.
    if channel == SWITCH_CHANNEL.as_bytes() {
        return Err(format!("ERR only nodes publish to {SWITCH_CHANNEL}").into());
    }

    // Only the first shard has subscriptions. Another one keeps the message in its outbox.
    if let Some(outcome) = post(args, data, is_shard) {
        return outcome;
    }

    let rows = data.get(KEY, Kind::Set)?;
    let mut receivers = subscribers(rows, kind.row(channel));
    for row in rows.range(if is_shard { 0..0 } else { rows.section(PATTERNS) }) {
        data.spend_row(row.name.bytes.len() * channel.len())?;
        if Pattern::new(row.name.bytes).matches(channel) {
            receivers = receivers.saturating_add(number(row.value) as usize);
        }
    }

    data.emit(|| Event::Message { channel: args.bytes(1), payload: args.bytes(2), is_shard });
    Ok(count(receivers))
}

fn channels(args: &Args, data: &Data, kind: TopicKind) -> Outcome {
    if args.len() > 3 {
        return Err(args.bad_options());
    }
    let rows = data.get(KEY, Kind::Set)?;
    let text = args.get(2).unwrap_or(b"*");
    TopicKind::Pattern.check(text)?;

    let names = rows.in_section(kind as u8).map(|row| row.name.bytes);
    for name in names.clone() {
        data.spend_row(name.len() * text.len())?;
    }
    let mut pattern = Pattern::new(text);
    data.list(names.filter(|name| pattern.matches(name)))
}

fn numsub(args: &Args, data: &Data, kind: TopicKind) -> Outcome {
    let rows = data.get(KEY, Kind::Set)?;
    data.flat(args.from(2).map(|name| (name, count(subscribers(rows, kind.row(name))))))
}
