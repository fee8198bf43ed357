//! The commands that hand entries to readers: XREAD and XREADGROUP.

use std::collections::BTreeMap;
use std::ops::Range;

use super::info::idle_ms;
use super::*;
use crate::types::Reach;
use crate::types::base::definition::{ALL_ROWS, Blocking};
use crate::types::base::reply::Element;
use crate::types::base::syntax::CommandError;
use crate::types::base::value::Token;
use crate::types::blocking::check_timeout;
use crate::util::format::Stored;

/// The arguments of XREAD and XREADGROUP.
struct Read {
    limit: usize,
    /// The position of the group's name, which that of the consumer follows.
    group: Option<usize>,
    needs_ack: bool,
    timeout_ms: Option<u64>,
    /// The position of the timeout.
    timeout_at: Option<usize>,
    /// The argument of CLAIM: pending entries that have been idle for this long come first.
    min_idle_ms: Option<i64>,
    /// The positions of the keys. As many ids follow them.
    keys: Range<usize>,
}

impl Read {
    /// Parses the arguments of a call that doesn't run yet.
    fn of(args: &Args) -> Option<Self> {
        Self::parse(args, 0, Format::NEWEST).ok()
    }

    fn parse(args: &Args, unix_ms: u64, format: Format) -> Outcome<Self> {
        let is_xread = args.is(0, "xread");
        let mut limit = usize::MAX;
        let mut group = None;
        let mut needs_ack = true;
        let mut timeout_ms = None;
        let mut timeout_at = None;
        let mut min_idle_ms = None;

        // STREAMS ends the options. Without it, the call has a syntax error.
        let mut positions = 1..args.len();
        while let Some(i) = positions.next() {
            match &args.keyword(i)[..] {
                b"block" if positions.next().is_some() => {
                    let ms = args
                        .integer(i + 1)
                        .or(Err("ERR timeout is not an integer or out of range"))?;
                    timeout_ms = Some(check_timeout(ms, unix_ms)?);
                    timeout_at = Some(i + 1);
                }
                b"claim" if format.has(Stored::ReadGroupClaims) && positions.next().is_some() => {
                    if is_xread {
                        return Err(only_for_groups(args, i));
                    }
                    min_idle_ms = Some(parse_min_idle(args, i + 1)?);
                }
                b"count" if positions.next().is_some() => {
                    let count = args.integer(i + 1)?;
                    // A count of 0 or less means no limit.
                    limit = if count > 0 { count as usize } else { i64::MAX as usize };
                }
                b"group" if positions.nth(1).is_some() => group = Some(i + 1),
                b"noack" => needs_ack = false,
                b"streams" if positions.len() % 2 == 1 => return Err(unbalanced(args, is_xread)),
                b"streams" if !positions.is_empty() => {
                    let keys = i + 1..args.len().midpoint(i + 1);
                    return Ok(Self {
                        limit,
                        group,
                        needs_ack,
                        timeout_ms,
                        timeout_at,
                        min_idle_ms,
                        keys,
                    });
                }
                _ => break,
            }

            if is_xread && (group.is_some() || !needs_ack) {
                return Err(only_for_groups(args, i));
            }
        }
        Err(SYNTAX)
    }
}

/// The error for different numbers of keys and ids.
fn unbalanced(args: &Args, is_plain: bool) -> CommandError {
    let id = if is_plain { "ID, '+', or '$'" } else { "ID or '>'" };
    let rule = format!("for each stream key an {id} must be specified.");
    format!("ERR Unbalanced '{}' list of streams: {rule}", args.name()).into()
}

/// The error of XREAD for the option in argument `i`.
fn only_for_groups(args: &Args, i: usize) -> CommandError {
    let option = args.shown(i).to_ascii_uppercase();
    let rule = "is only supported by XREADGROUP. You called XREAD instead.";
    format!("ERR The {option} option {rule}").into()
}

fn parse_min_idle(args: &Args, i: usize) -> Outcome<i64> {
    let ms = args.integer(i).or(Err("ERR min-idle-time is not an integer or out of range"))?;
    if ms < 0 { Err("ERR min-idle-time must be a positive integer".into()) } else { Ok(ms) }
}

pub const BLOCKING: Option<Blocking> = Some(Blocking {
    timeout_ms: |args| Read::of(args)?.timeout_ms,
    timeout_arg: |args, ms| Some((Read::of(args)?.timeout_at?, ms.to_string())),
    queries,
});

/// The most entries that XREADGROUP delivers. With CLAIM, it also visits all pending ones.
pub fn most_read(args: &Args) -> usize {
    match Read::of(args) {
        Some(Read { min_idle_ms: Some(_), .. }) => ALL_ROWS(args),
        Some(read) => read.limit.saturating_mul(read.keys.len()),
        None => 0,
    }
}

/// The most entries that XREADGROUP returns from one stream.
pub fn most_delivered(args: &Args) -> usize {
    Read::of(args).map_or(0, |read| read.limit)
}

/// Whether a call is an XREADGROUP that returns only entries which are new to its group.
pub fn reads_only_new(args: &Args) -> bool {
    let has_no_ids = |read: Read| args.from(read.keys.end).all(|id| id == b">");
    args.is(0, "xreadgroup")
        && Read::of(args).is_some_and(|read| read.min_idle_ms.is_none() && has_no_ids(read))
}

/// The names of the group and the consumer count as a reply for each stream. Short ones are within
/// the bound for an entry.
pub fn reach_of_group_read(args: &Args) -> Reach {
    const SHORT_BYTES: usize = 256;
    let at = Read::of(args).and_then(|read| read.group);
    let name_bytes = at.map_or(0, |at| args[at].len() + args[at + 1].len());
    if name_bytes <= SHORT_BYTES { Reach::EachRow } else { Reach::Unbounded }
}

/// Makes `_XREADY key id [group]` for each stream.
fn queries(args: &Args, keys: &[&[u8]]) -> Vec<Args> {
    let group = Read::of(args).and_then(|read| args.get(read.group?));
    let streams = keys.iter().zip(args.from(args.len() - keys.len()));
    streams
        .map(|(&key, id)| Args::of([&b"_xready"[..], key, id].into_iter().chain(group)))
        .collect()
}

/// A new entry serves all plain readers, but only one of a group. A group that is gone has an error
/// for all of its readers.
pub fn ready(args: &Args, data: &Data) -> Outcome {
    const ALL: Value = Value::Integer(i64::MAX);
    if args.len() > 3 {
        let Ok((stream, group)) = groups::find(args, data, 1, 3) else { return Ok(ALL) };
        return Ok(count(StreamEntry::range(stream, group.last.after()).len()));
    }

    let last = if args.is(2, "+") { Id::ZERO } else { Id::parse(&args[2])? };
    let has_new = StreamEntry::range(data.get(&args[1], Stream)?, last.after()).next().is_some();
    Ok(if has_new { ALL } else { count(false) })
}

/// Makes `_XDUE key group min-idle-time` for each stream of an XREADGROUP with CLAIM.
pub fn due_queries(args: &Args) -> Vec<Args> {
    let Some(Read { group: Some(group), min_idle_ms: Some(ms), keys, .. }) = Read::of(args) else {
        return Vec::new();
    };
    let ms = ms.to_string();
    let query = |key| [&b"_xdue"[..], &args[key], &args[group], ms.as_bytes()];
    keys.map(|key| Args::of(query(key).into_iter())).collect()
}

/// Replies 0 if CLAIM would take an entry now, and nil if the group has none that it ever could.
pub fn due(args: &Args, data: &Data) -> Outcome {
    let min_idle_ms = parse_min_idle(args, 3)?;
    let Ok((stream, group)) = groups::find(args, data, 1, 2) else { return Ok(Value::Null) };
    let all = group.pending(stream, ..);
    data.spend(all.len())?;

    let mut earliest_ms = None;
    for pending in all {
        let is_earlier = earliest_ms.is_none_or(|ms| pending.delivered_ms < ms);
        if is_earlier && StreamEntry::find(stream, pending.id).is_some() {
            earliest_ms = Some(pending.delivered_ms);
        }
    }

    let Some(earliest_ms) = earliest_ms else { return Ok(Value::Null) };
    Ok(Value::Integer((min_idle_ms - idle_ms(data, earliest_ms)).max(0)))
}

pub fn last_ids(args: &Args, data: &Data) -> Outcome {
    data.list(
        args.from(1)
            .map(|key| data.get(key, Stream).map(|stream| Counters::of(stream).last.reply())),
    )
}

/// Replies with the entries that `read` returns for the key at each position, or with nil.
fn by_key(
    args: &Args,
    data: &Data,
    keys: Range<usize>,
    mut read: impl FnMut(usize) -> Outcome<Option<Value>>,
) -> Outcome {
    let mut found = keys.filter_map(|key| Some((&args[key], read(key).transpose()?))).peekable();
    match found.peek() {
        None => Ok(data.no_list()),
        Some(_) if data.resp3 => data.map(found),
        Some(_) => data.list(found),
    }
}

pub fn xread(args: &Args, data: &Data) -> Outcome {
    let Read { limit, keys, .. } = Read::parse(args, data.unix_ms(), data.format)?;
    by_key(args, data, keys.clone(), |key| {
        let stream = data.get(&args[key], Stream)?;
        let last = match &args[key + keys.len()] {
            b"$" => Id::MAX,
            b"+" => StreamEntry::all(stream).nth_back(1).map_or(Id::ZERO, |entry| entry.id),
            b">" => {
                return Err(
                    "ERR The > ID can be specified only when calling XREADGROUP using the \
                            GROUP <group> <consumer> option."
                        .into(),
                );
            }
            id => Id::parse(id)?,
        };

        let entries = StreamEntry::range(stream, last.after()).take(limit);
        if entries.len() == 0 {
            return Ok(None);
        }
        data.list(entries.map(|entry| entry.reply(data))).map(Some)
    })
}

/// An entry in the reply to XREADGROUP with CLAIM. Both numbers are 0 if it is new to the group.
struct EntryWithHistory<'a> {
    entry: StreamEntry<'a>,
    idle_ms: i64,
    /// The number of deliveries before this one.
    deliveries: i64,
}

impl Element for EntryWithHistory<'_> {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        Token::List(4).encode(buffer);
        self.entry.put_parts(buffer)?;
        Value::Integer(self.idle_ms).put(buffer)?;
        Value::Integer(self.deliveries).put(buffer)
    }
}

/// The changes for one consumer. They are collected while the reply is made, which can still fail.
pub struct Delivery<'a> {
    group: Group<'a>,
    consumer: &'a [u8],
    now_ms: i64,
    /// The entries that the consumer gets.
    pub given: BTreeMap<Id, Pending>,
    /// Pending entries that are no longer in the stream.
    pub gone: Vec<Id>,
    /// Whether the consumer only reads its own entries again, which doesn't count as activity.
    is_repeat: bool,
}

impl<'a> Delivery<'a> {
    pub fn new(data: &Data, group: Group<'a>, consumer: &'a [u8]) -> Self {
        let now_ms = data.unix_ms() as i64;
        Self { group, consumer, now_ms, given: BTreeMap::new(), gone: Vec::new(), is_repeat: false }
    }

    /// Gives an entry to the consumer now, and adds to its number of deliveries.
    pub fn give(&mut self, data: &Data, old: Pending, added: i64) -> Outcome<&mut Pending> {
        data.spend(4)?;
        let new = self.given.entry(old.id).or_insert(old);
        new.delivered_ms = self.now_ms;
        new.released = 0;
        new.deliveries = old.deliveries.saturating_add(added);
        Ok(new)
    }

    /// Delivers up to `limit` entries that are new to the group, as they are taken from the result.
    fn take_new<'s>(
        &mut self,
        data: &Data,
        stream: &'s Rows,
        limit: usize,
        needs_ack: bool,
    ) -> impl ExactSizeIterator<Item = Outcome<StreamEntry<'s>>> {
        let progress = GroupProgress::of(stream);
        StreamEntry::range(stream, self.group.last.after()).take(limit).map(move |entry| {
            progress.advance(&mut self.group, entry.id);
            if needs_ack {
                self.give(data, Pending { id: entry.id, ..Pending::default() }, 1)?;
            }
            entry.reply(data)
        })
    }

    /// Takes over pending entries that are idle, those with the earliest delivery first. No index
    /// has that order, so this visits all pending entries of the group.
    fn take_idle<'s>(
        &mut self,
        data: &Data,
        stream: &'s Rows,
        limit: usize,
        min_idle_ms: i64,
    ) -> Outcome<Vec<EntryWithHistory<'s>>> {
        let all = self.group.pending(stream, ..);
        data.spend(all.len())?;
        let is_idle = |pending: &Pending| idle_ms(data, pending.delivered_ms) >= min_idle_ms;
        let mut idle = Vec::from_iter(all.filter(is_idle));
        data.spend(idle.len())?;
        // Released entries come first, in the order of their release.
        idle.sort_unstable_by_key(|pending| {
            (!pending.is_released(), pending.released, pending.delivered_ms, pending.id)
        });

        let with_entry = |pending: Pending| Some((pending, StreamEntry::find(stream, pending.id)?));
        let mut claimed = Vec::new();
        for (pending, entry) in idle.into_iter().filter_map(with_entry).take(limit) {
            self.give(data, pending, 1)?;
            claimed.push(EntryWithHistory {
                entry: entry.reply(data)?,
                idle_ms: idle_ms(data, pending.delivered_ms),
                deliveries: pending.deliveries,
            });
        }
        Ok(claimed)
    }

    /// Delivers the entries that `>` asks for, if there are any.
    fn read_new(&mut self, data: &Data, stream: &Rows, read: &Read) -> Outcome<Option<Value>> {
        let Some(min_idle_ms) = read.min_idle_ms else {
            let entries = self.take_new(data, stream, read.limit, read.needs_ack);
            if entries.len() == 0 {
                return Ok(None);
            }
            return data.list(entries).map(Some);
        };

        let claimed = self.take_idle(data, stream, read.limit, min_idle_ms)?;
        let new = self.take_new(data, stream, read.limit - claimed.len(), read.needs_ack);
        if claimed.is_empty() && new.len() == 0 {
            return Ok(None);
        }
        let new =
            new.map(|entry| Ok(EntryWithHistory { entry: entry?, idle_ms: 0, deliveries: 0 }));
        data.list(claimed.into_iter().map(Ok).chain(new)).map(Some)
    }

    /// Delivers the consumer's pending entries after an id.
    fn read_again(&mut self, data: &Data, stream: &Rows, last: Id, limit: usize) -> Outcome {
        self.is_repeat = true;
        let consumer = Consumer::find(stream, self.group.serial, self.consumer).unwrap_or_default();
        data.list(consumer.pending(stream, last.after()).take(limit).map(|pending| {
            let fields =
                StreamEntry::find(stream, pending.id).map_or(Ok(data.no_list()), |entry| {
                    self.give(data, pending, 1)?;
                    data.list(entry.elements())
                });
            (pending.id.reply(), fields)
        }))
    }

    pub fn save(&self, data: &mut Data, key: &[u8]) {
        let stream = data.edit(key, Stream);
        if Consumer::find(stream, self.group.serial, self.consumer).is_none() {
            data.notify(key, "xgroup-createconsumer");
        }
        self.apply(data.edit(key, Stream));
    }

    fn apply(&self, stream: &mut Rows) {
        let group = self.group.serial;
        let active_ms = (!self.given.is_empty() && !self.is_repeat).then_some(self.now_ms);
        let owner = Consumer::touch(stream, group, self.consumer, self.now_ms, active_ms);
        self.group.save(stream);

        for pending in self.given.values() {
            pending.give(stream, group, owner);
        }
        for &id in &self.gone {
            Pending::remove(stream, group, id);
        }
    }
}

/// Runs XREADGROUP. Building the reply can fail, and a call can't fail after an edit. So the changes
/// to the groups are collected as a [`Delivery`] for each key, and saved at the end.
pub fn xreadgroup(args: &Args, data: &mut Data) -> Outcome {
    let mut read = Read::parse(args, data.unix_ms(), data.format)?;
    let group_at = read.group.ok_or("ERR Missing GROUP option for XREADGROUP")?;

    // Each stream may store the names of the group and the consumer, so their total size is limited
    // like that of a reply.
    let name_bytes = read.keys.len() * (args[group_at].len() + args[group_at + 1].len());
    data.check_reply(name_bytes)?;
    data.spend_bytes(2 * name_bytes)?;

    let mut deliveries = BTreeMap::<&[u8], (Rows, Vec<Delivery>)>::new();
    let reply = by_key(args, data, read.keys.clone(), |key| {
        data.spend(8)?;
        let (stream, mut group) = groups::find(args, data, key, group_at)?;

        // A key that is named again is read from a copy that has the earlier deliveries.
        let (stream, earlier) = deliveries.entry(&args[key]).or_insert((stream.clone(), vec![]));
        if let Some(previous) = earlier.last() {
            previous.apply(stream);
            group = previous.group;
        }

        let delivery = earlier.push_mut(Delivery::new(data, group, &args[group_at + 1]));
        match parse_group_id(&args[key + read.keys.len()])? {
            // `Id::MAX` stands for `>`, which asks for entries that are new to the group.
            Id::MAX => delivery.read_new(data, stream, &read),
            last => {
                // Redis ignores CLAIM for this stream, and for all streams that follow it.
                read.min_idle_ms = None;
                delivery.read_again(data, stream, last, read.limit).map(Some)
            }
        }
    })?;

    // The notifications follow the order of the arguments, as in Redis.
    for key in read.keys.map(|at| &args[at]) {
        let Some((copy, deliveries)) = deliveries.remove(key) else { continue };

        // The copy shares the nodes of its tree with the stream. While it lives, an edit would clone them.
        drop(copy);
        for delivery in &deliveries {
            delivery.save(data, key);
        }
    }
    Ok(reply)
}

/// Parses an id of XREADGROUP. The highest id asks for new entries.
fn parse_group_id(arg: &[u8]) -> Outcome<Id> {
    match *arg {
        [b'>'] => Ok(Id::MAX),
        [sign @ (b'$' | b'+')] => Err(format!(
            "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The {0} ID would just return an empty result set.",
            char::from(sign)
        )
        .into()),
        _ => Id::parse(arg),
    }
}
