//! The commands that hand entries to readers: XREAD, XREADGROUP, XCLAIM and XAUTOCLAIM.

use std::collections::BTreeMap;
use std::ops::Range;

use super::info::idle_ms;
use super::*;
use crate::types::base::definition::Blocking;
use crate::types::blocking::check_timeout;

/// The number of entries that XAUTOCLAIM claims without COUNT.
const DEFAULT_CLAIMS: usize = 100;

/// XAUTOCLAIM visits this many pending entries for each that it may claim.
const VISITS_PER_CLAIM: usize = 10;

/// The arguments of XREAD and XREADGROUP.
struct Read {
    limit: usize,
    /// The position of the group's name, which that of the consumer follows.
    group: Option<usize>,
    needs_ack: bool,
    timeout_ms: Option<u64>,
    /// The positions of the keys. As many ids follow them.
    keys: Range<usize>,
}

impl Read {
    fn parse(words: &Words, unix_ms: u64) -> Outcome<Self> {
        let (mut limit, mut group, mut needs_ack, mut timeout_ms) = (usize::MAX, None, true, None);
        let (is_plain, mut positions) = (words.is(0, "xread"), 1..words.len());
        while let Some(i) = positions.next() {
            match &words.keyword(i)[..] {
                b"block" if positions.next().is_some() => {
                    let ms = words
                        .integer(i + 1)
                        .or(Err("ERR timeout is not an integer or out of range"))?;
                    timeout_ms = Some(check_timeout(ms, unix_ms)?);
                }
                b"count" if positions.next().is_some() => {
                    limit = Some(words.integer(i + 1)?).filter(|&it| it > 0).unwrap_or(i64::MAX)
                        as usize;
                }
                b"group" if positions.nth(1).is_some() => group = Some(i + 1),
                b"noack" => needs_ack = false,
                b"streams" if positions.len() % 2 == 1 => {
                    let id = if is_plain { "ID, '+', or '$'" } else { "ID or '>'" };
                    let rule = format!("for each stream key an {id} must be specified.");
                    return Err(format!(
                        "ERR Unbalanced '{}' list of streams: {rule}",
                        words.name()
                    )
                    .into());
                }
                b"streams" if !positions.is_empty() => {
                    let keys = i + 1..words.len().midpoint(i + 1);
                    return Ok(Self { limit, group, needs_ack, timeout_ms, keys });
                }
                _ => break,
            }
            if is_plain && (group.is_some() || !needs_ack) {
                let option = words.shown(i).to_ascii_uppercase();
                let rule = "is only supported by XREADGROUP. You called XREAD instead.";
                return Err(format!("ERR The {option} option {rule}").into());
            }
        }
        Err(SYNTAX)
    }
}

pub const BLOCKING: Option<Blocking> =
    Some(Blocking { timeout_ms: |words| Read::parse(words, 0).ok()?.timeout_ms, queries });

/// The most entries that XREADGROUP delivers.
pub fn most_read(words: &Words) -> usize {
    Read::parse(words, 0).map_or(0, |read| read.limit.saturating_mul(read.keys.len()))
}

/// The most pending entries that XAUTOCLAIM visits, whichever of its words is the count.
pub fn most_visited_to_claim(words: &Words) -> usize {
    let counts = (7..words.len()).filter_map(|i| words.at_least(i, 1));
    counts.fold(DEFAULT_CLAIMS, usize::max).saturating_mul(VISITS_PER_CLAIM)
}

/// The most entries that XREADGROUP returns from one stream.
pub fn most_delivered(words: &Words) -> usize {
    words.count_option().filter(|&count| count > 0).unwrap_or(usize::MAX)
}

/// The most entries that XAUTOCLAIM returns.
pub fn most_claimed(words: &Words) -> usize {
    words.count_option().unwrap_or(DEFAULT_CLAIMS)
}

/// Makes `_XREADY key id [group]` for each stream.
fn queries(words: &Words, keys: &[&[u8]]) -> Vec<Words> {
    let group = Read::parse(words, 0).ok().and_then(|read| words.get(read.group?));
    let streams = keys.iter().zip(words.from(words.len() - keys.len()));
    streams
        .map(|(&key, id)| Words::of([&b"_xready"[..], key, id].into_iter().chain(group)))
        .collect()
}

/// A new entry serves all plain readers, but only one of a group. A group that is gone has an error
/// for all of its readers.
pub fn ready(words: &Words, data: &Data) -> Outcome {
    const ALL: Value = Value::Integer(i64::MAX);
    if words.len() > 3 {
        let Ok((stream, group)) = groups::find(words, data, 1, 3) else { return Ok(ALL) };
        return Ok(count(Entry::range(stream, group.last.after()).len()));
    }
    let last = if words.is(2, "+") { Id::ZERO } else { Id::parse(&words[2])? };
    Ok(Entry::range(data.get(&words[1], Stream)?, last.after())
        .next()
        .map_or(count(false), |_| ALL))
}

pub fn last_ids(words: &Words, data: &Data) -> Outcome {
    data.list(
        words.from(1).map(|key| data.get(key, Stream).map(|it| Counters::of(it).last.reply())),
    )
}

/// Replies with the entries that `read` returns for the key at each position, or with nil.
fn by_key(
    words: &Words,
    data: &Data,
    keys: Range<usize>,
    mut read: impl FnMut(usize) -> Outcome<Option<Value>>,
) -> Outcome {
    let mut found = keys.filter_map(|key| Some((&words[key], read(key).transpose()?))).peekable();
    match found.peek() {
        None => Ok(data.no_list()),
        Some(_) if data.resp3 => data.map(found),
        Some(_) => data.list(found),
    }
}

pub fn xread(words: &Words, data: &Data) -> Outcome {
    let Read { limit, keys, .. } = Read::parse(words, data.unix_ms())?;
    by_key(words, data, keys.clone(), |key| {
        let stream = data.get(&words[key], Stream)?;
        let last = match &words[key + keys.len()] {
            b"$" => Id::MAX,
            b"+" => Entry::all(stream).nth_back(1).map_or(Id::ZERO, |entry| entry.id),
            b">" => {
                return Err(
                    "ERR The > ID can be specified only when calling XREADGROUP using the \
                            GROUP <group> <consumer> option."
                        .into(),
                );
            }
            id => Id::parse(id)?,
        };
        let entries = Entry::range(stream, last.after()).take(limit);
        (entries.len() > 0).then(|| data.list(entries.map(|it| it.reply(data)))).transpose()
    })
}

/// The changes for one consumer. They are collected while the reply is made, which can still fail.
struct Delivery<'a> {
    group: Group<'a>,
    consumer: &'a [u8],
    now_ms: i64,
    /// The entries that the consumer gets.
    given: BTreeMap<Id, Pending>,
    /// Pending entries that are no longer in the stream.
    gone: Vec<Id>,
    /// Whether the consumer only reads its own entries again, which doesn't count as activity.
    is_repeat: bool,
}

impl<'a> Delivery<'a> {
    fn new(data: &Data, group: Group<'a>, consumer: &'a [u8]) -> Self {
        let (given, gone, now_ms) = (BTreeMap::new(), Vec::new(), data.unix_ms() as i64);
        Self { group, consumer, now_ms, given, gone, is_repeat: false }
    }

    /// Gives an entry to the consumer now, and adds to its number of deliveries.
    fn give(&mut self, data: &Data, old: Pending, added: i64) -> Outcome<&mut Pending> {
        data.spend(4)?;
        let new = self.given.entry(old.id).or_insert(old);
        (new.delivered_ms, new.deliveries) = (self.now_ms, old.deliveries.saturating_add(added));
        Ok(new)
    }

    /// Delivers entries that are new to the group, if there are any.
    fn read_new(&mut self, data: &Data, stream: &Rows, read: &Read) -> Outcome<Option<Value>> {
        let progress = Progress::of(stream);
        let entries = Entry::range(stream, self.group.last.after()).take(read.limit).map(|entry| {
            progress.advance(&mut self.group, entry.id);
            if read.needs_ack {
                self.give(data, Pending { id: entry.id, ..Pending::default() }, 1)?;
            }
            entry.reply(data)
        });
        (entries.len() > 0).then(|| data.list(entries)).transpose()
    }

    /// Delivers the consumer's pending entries after an id.
    fn read_again(&mut self, data: &Data, stream: &Rows, last: Id, limit: usize) -> Outcome {
        self.is_repeat = true;
        let consumer = Consumer::find(stream, self.group.serial, self.consumer).unwrap_or_default();
        data.list(consumer.pending(stream, last.after()).take(limit).map(|pending| {
            let fields = Entry::find(stream, pending.id).map_or(Ok(data.no_list()), |entry| {
                self.give(data, pending, 1)?;
                data.list(entry.words())
            });
            (pending.id.reply(), fields)
        }))
    }

    fn save(&self, data: &mut Data, key: &[u8]) {
        if Consumer::find(data.edit(key, Stream), self.group.serial, self.consumer).is_none() {
            data.notify(key, "xgroup-createconsumer");
        }
        self.apply(data.edit(key, Stream));
    }

    fn apply(&self, stream: &mut Rows) {
        let group = self.group.serial;
        let active_ms = (!self.given.is_empty() && !self.is_repeat).then_some(self.now_ms);
        let owner = Consumer::touch(stream, group, self.consumer, self.now_ms, active_ms);
        self.group.save(stream);
        self.given.values().for_each(|pending| pending.give(stream, group, owner));
        self.gone.iter().for_each(|&id| _ = Pending::remove(stream, group, id));
    }
}

pub fn xreadgroup(words: &Words, data: &mut Data) -> Outcome {
    let read = Read::parse(words, data.unix_ms())?;
    let at = read.group.ok_or("ERR Missing GROUP option for XREADGROUP")?;
    // Each stream stores the names, so they are limited like a reply that repeats them.
    let name_bytes = read.keys.len() * (words[at].len() + words[at + 1].len());
    data.check_reply(name_bytes).and_then(|()| data.spend_bytes(2 * name_bytes))?;
    let mut deliveries = BTreeMap::<&[u8], (Rows, Vec<Delivery>)>::new();
    let reply = by_key(words, data, read.keys.clone(), |key| {
        data.spend(8)?;
        let (stream, mut group) = groups::find(words, data, key, at)?;
        // A key that is named again is read from a copy that has the earlier deliveries.
        let (stream, earlier) = deliveries.entry(&words[key]).or_insert((stream.clone(), vec![]));
        if let Some(previous) = earlier.last() {
            previous.apply(stream);
            group = previous.group;
        }
        let delivery = earlier.push_mut(Delivery::new(data, group, &words[at + 1]));
        match parse_group_id(&words[key + read.keys.len()])? {
            Id::MAX => delivery.read_new(data, stream, &read),
            last => delivery.read_again(data, stream, last, read.limit).map(Some),
        }
    })?;
    for (key, (copy, deliveries)) in deliveries {
        // Without this, the edit would copy the nodes that it shares with the copy.
        drop(copy);
        deliveries.iter().for_each(|delivery| delivery.save(data, key));
    }
    Ok(reply)
}

/// Parses an id of XREADGROUP. The highest id asks for new entries.
fn parse_group_id(word: &[u8]) -> Outcome<Id> {
    match *word {
        [b'>'] => Ok(Id::MAX),
        [sign @ (b'$' | b'+')] => Err(format!(
            "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The {0} ID would just return an empty result set.",
            char::from(sign)
        )
        .into()),
        _ => Id::parse(word),
    }
}

fn claim_reply(data: &Data, entries: Vec<Entry>, only_ids: bool) -> Outcome {
    if only_ids {
        return data.list(entries.iter().map(|entry| entry.id.reply()));
    }
    data.list(entries.iter().map(|entry| entry.reply(data)))
}

pub fn xclaim(words: &Words, data: &mut Data) -> Outcome {
    let number =
        |i, name| words.integer(i).map_err(|_| format!("ERR Invalid {name} argument for XCLAIM"));
    let (stream, mut group) = groups::find(words, data, 1, 2)?;
    let (min_idle_ms, now_ms) = (number(4, "min-idle-time")?, data.unix_ms() as i64);
    let ids: Vec<Id> = words.from(5).map_while(|word| Id::parse(word).ok()).collect();
    let (mut is_forced, mut only_ids, mut time_ms, mut deliveries) = (false, false, now_ms, -1);
    let (mut last, mut positions) = (Id::ZERO, 5 + ids.len()..words.len());
    while let Some(i) = positions.next() {
        let unknown = || Err(format!("ERR Unrecognized XCLAIM option '{}'", words.shown(i)).into());
        match &words.keyword(i)[..] {
            b"force" => is_forced = true,
            b"justid" => only_ids = true,
            _ if positions.next().is_none() => return unknown(),
            b"idle" => time_ms = now_ms.saturating_sub(number(i + 1, "IDLE option")?),
            b"time" => time_ms = number(i + 1, "TIME option")?,
            b"retrycount" => deliveries = number(i + 1, "RETRYCOUNT option")?,
            b"lastid" => last = Id::parse(&words[i + 1])?,
            _ => return unknown(),
        }
    }
    group.last = group.last.max(last);
    let (mut delivery, mut claimed) = (Delivery::new(data, group, &words[3]), Vec::new());
    for id in ids {
        let Some(entry) = Entry::find(stream, id) else {
            delivery.gone.push(id);
            continue;
        };
        let old = match delivery.given.get(&id).copied().or(Pending::find(stream, group.serial, id))
        {
            Some(old) if idle_ms(data, old.delivered_ms) >= min_idle_ms => old,
            None if is_forced => Pending { id, deliveries: 1, ..Pending::default() },
            _ => continue,
        };
        let new = delivery.give(data, old, (!only_ids).into())?;
        new.delivered_ms = if time_ms < 0 { now_ms } else { time_ms.min(now_ms) };
        new.deliveries = if deliveries < 0 { new.deliveries } else { deliveries };
        claimed.push(entry);
    }
    let reply = claim_reply(data, claimed, only_ids)?;
    delivery.save(data, &words[1]);
    Ok(reply)
}

pub fn xautoclaim(words: &Words, data: &mut Data) -> Outcome {
    let min_idle_ms =
        words.integer(4).or(Err("ERR Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let start = Id::parse_start(&words[5])?;
    let (mut limit, mut only_ids, mut positions) = (DEFAULT_CLAIMS, false, 6..words.len());
    while let Some(i) = positions.next() {
        match &words.keyword(i)[..] {
            b"justid" => only_ids = true,
            b"count" if positions.next().is_some() => {
                let count = words.at_least(i + 1, 1).filter(|&count| count <= usize::MAX / 32);
                limit = count.ok_or("ERR COUNT must be > 0")?;
            }
            _ => return Err(SYNTAX),
        }
    }
    let (stream, group) = groups::find(words, data, 1, 2)?;
    let (mut delivery, mut claimed) = (Delivery::new(data, group, &words[3]), Vec::new());
    let mut cursor = Id::ZERO;
    for (visited, pending) in group.pending(stream, start..).enumerate() {
        if visited == VISITS_PER_CLAIM * limit || claimed.len() + delivery.gone.len() == limit {
            cursor = pending.id;
            break;
        }
        data.spend(2)?;
        match Entry::find(stream, pending.id) {
            None => delivery.gone.push(pending.id),
            Some(_) if idle_ms(data, pending.delivered_ms) < min_idle_ms => {}
            Some(entry) => {
                delivery.give(data, pending, (!only_ids).into())?;
                claimed.push(entry);
            }
        }
    }
    let gone = data.list(delivery.gone.iter().map(|id| id.reply()))?;
    let reply = data.list([cursor.reply(), claim_reply(data, claimed, only_ids)?, gone])?;
    delivery.save(data, &words[1]);
    Ok(reply)
}
