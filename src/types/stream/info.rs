//! The commands that describe a stream and its groups: XINFO and XPENDING.

use super::groups::{find, group_of};
use super::*;
use crate::types::base::value::Value::{Integer, Null};

/// The time since a Unix time. It is never negative, although the clock can go back.
pub fn idle_ms(data: &Data, since_ms: i64) -> i64 {
    (data.unix_ms() as i64).saturating_sub(since_ms).max(0)
}

/// Whether an entry may be claimed, because it is released, or has been idle for this long.
pub fn is_idle(data: &Data, pending: Pending, min_idle_ms: i64) -> bool {
    pending.is_released() || idle_ms(data, pending.delivered_ms) >= min_idle_ms
}

fn describe(data: &Data, facts: impl IntoIterator<Item = (&'static str, Value)>) -> Outcome {
    data.map(facts.into_iter().map(|(name, value)| (name.as_bytes(), value)))
}

fn pending_reply(data: &Data, stream: &Rows, pending: Pending, time_ms: i64) -> Outcome {
    let owner = data.bulk(Some(pending.owner_name(stream)))?;
    Ok(Value::List(vec![pending.id.reply(), owner, Integer(time_ms), Integer(pending.deliveries)]))
}

/// Runs `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`.
pub fn xpending(args: &Args, data: &Data) -> Outcome {
    let (min_idle_ms, i) = match args.len() {
        3 => return pending_summary(args, data),
        6..=9 if args.is(3, "idle") => (args.integer(4)?, 5),
        6..=9 => (0, 3),
        _ => return Err(SYNTAX),
    };
    if i + 2 >= args.len() {
        return Err(SYNTAX);
    }
    let limit = args.integer(i + 2)?.max(0) as usize;
    let ids = Id::parse_start(&args[i])?..=Id::parse_end(&args[i + 1])?;

    let (stream, group) = find(args, data, 1, 2)?;
    let consumer = args.get(i + 3).map(|name| Consumer::find(stream, group.serial, name));
    let all: &mut dyn Iterator<Item = Pending> = match consumer {
        Some(consumer) => &mut consumer.unwrap_or_default().pending(stream, ids),
        None => &mut group.pending(stream, ids),
    };

    let reply = |pending: Pending| -> Outcome<Option<Value>> {
        data.spend(1)?;
        if !is_idle(data, pending, min_idle_ms) {
            return Ok(None);
        }
        let idle_ms = if pending.is_released() { -1 } else { idle_ms(data, pending.delivered_ms) };
        pending_reply(data, stream, pending, idle_ms).map(Some)
    };
    data.list(all.map(reply).filter_map(Result::transpose).take(limit))
}

fn pending_summary(args: &Args, data: &Data) -> Outcome {
    let (stream, group) = find(args, data, 1, 2)?;
    let all = group.pending(stream, ..);
    let Some((first, last)) = all.clone().next().zip(all.clone().next_back()) else {
        return data.list([Integer(0), Null, Null, data.no_list()]);
    };

    data.spend(2 * group.consumers(stream).len())?;
    let owners = data.list(group.consumers(stream).filter_map(|consumer| {
        let owned = consumer.pending(stream, ..).len();
        (owned > 0).then(|| (consumer.name, Value::Bytes(owned.to_string().into())))
    }))?;
    data.list([count(all.len()), first.id.reply(), last.id.reply(), owners])
}

pub fn consumers(args: &Args, data: &Data) -> Outcome {
    let stream = existing(data, &args[2])?;
    data.list(group_of(args, stream)?.consumers(stream).map(|consumer| {
        let inactive_ms =
            if consumer.active_ms == -1 { -1 } else { idle_ms(data, consumer.active_ms) };
        let facts = [
            ("name", data.bulk(Some(consumer.name))?),
            ("pending", count(consumer.pending(stream, ..).len())),
            ("idle", Integer(idle_ms(data, consumer.seen_ms))),
            ("inactive", Integer(inactive_ms)),
        ];
        describe(data, facts)
    }))
}

pub fn groups(args: &Args, data: &Data) -> Outcome {
    let stream = existing(data, &args[2])?;
    data.list(Group::all(stream).map(|group| {
        let facts = [
            ("name", data.bulk(Some(group.name))?),
            ("consumers", count(group.consumers(stream).len())),
            ("pending", count(group.pending(stream, ..).len())),
            ("last-delivered-id", group.last.reply()),
            ("entries-read", group.read.map_or(Null, Integer)),
            ("lag", GroupProgress::of(stream).lag(group).map_or(Null, Integer)),
        ];
        describe(data, facts)
    }))
}

/// Runs `XINFO STREAM key [FULL [COUNT count]]`.
pub fn stream(args: &Args, data: &Data) -> Outcome {
    const DEFAULT_COUNT: usize = 10;

    let stream = existing(data, &args[2])?;
    let full_limit = match args.len() {
        3 => None,
        4 if args.is(3, "full") => Some(DEFAULT_COUNT),
        6 if args.is(3, "full") && args.is(4, "count") => match args.integer(5)? {
            0 => Some(usize::MAX),
            limit => Some(limit.try_into().unwrap_or(DEFAULT_COUNT)),
        },
        _ => return Err(args.bad_options()),
    };

    let counters = Counters::of(stream);
    let mut entries = StreamEntry::all(stream);
    let blocks = entries.len().div_ceil(BLOCK_ENTRIES);
    // There is no radix tree here, but clients expect those facts.
    let mut facts = vec![
        ("length", count(entries.len())),
        ("radix-tree-keys", count(blocks)),
        ("radix-tree-nodes", count(blocks + 1)),
        ("last-generated-id", counters.last.reply()),
        ("max-deleted-entry-id", counters.deleted.reply()),
        ("entries-added", Integer(counters.added)),
        ("recorded-first-entry-id", StreamEntry::first_id(stream).reply()),
    ];
    facts
        .extend(producers::facts(data, stream)?.map(|(name, value)| (name, Integer(value as i64))));

    if let Some(limit) = full_limit {
        let groups = Group::all(stream).map(|group| full_group(data, stream, group, limit));
        facts.push(("entries", data.list(entries.take(limit).map(|entry| entry.reply(data)))?));
        facts.push(("groups", data.list(groups)?));
    } else {
        let reply =
            |entry: StreamEntry| data.list([entry.id.reply(), data.list(entry.elements())?]);
        facts.push(("groups", count(Group::all(stream).len())));
        facts.push(("first-entry", entries.clone().next().map_or(Ok(Null), reply)?));
        facts.push(("last-entry", entries.next_back().map_or(Ok(Null), reply)?));
    }
    describe(data, facts)
}

fn full_group(data: &Data, stream: &Rows, group: Group, limit: usize) -> Outcome {
    let consumers = group.consumers(stream).map(|consumer| {
        let reply = |pending: Pending| {
            data.list([
                pending.id.reply(),
                Integer(pending.delivered_ms),
                Integer(pending.deliveries),
            ])
        };
        let pending = consumer.pending(stream, ..).map(reply);
        let facts = [
            ("name", data.bulk(Some(consumer.name))?),
            ("seen-time", Integer(consumer.seen_ms)),
            ("active-time", Integer(consumer.active_ms)),
            ("pel-count", count(pending.len())),
            ("pending", data.list(pending.take(limit))?),
        ];
        describe(data, facts)
    });

    let pending = group
        .pending(stream, ..)
        .map(|pending| pending_reply(data, stream, pending, pending.delivered_ms));
    let facts = [
        ("name", data.bulk(Some(group.name))?),
        ("last-delivered-id", group.last.reply()),
        ("entries-read", group.read.map_or(Null, Integer)),
        ("lag", GroupProgress::of(stream).lag(group).map_or(Null, Integer)),
        ("pel-count", count(pending.len())),
        ("nacked-count", count(group.as_owner().pending(stream, ..).len())),
        ("pending", data.list(pending.take(limit))?),
        ("consumers", data.list(consumers)?),
    ];
    describe(data, facts)
}
