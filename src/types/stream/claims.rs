//! XCLAIM and XAUTOCLAIM, which move pending entries to another consumer.

use super::delivery::Delivery;
use super::info::is_idle;
use super::*;

/// The number of entries that XAUTOCLAIM claims without COUNT.
const DEFAULT_CLAIMS: usize = 100;

/// XAUTOCLAIM visits this many pending entries for each that it may claim.
const VISITS_PER_CLAIM: usize = 10;

/// The most pending entries that XAUTOCLAIM visits, whichever of its arguments is the count.
pub fn most_visited_to_claim(args: &Args) -> usize {
    let counts = (7..args.len()).filter_map(|i| args.at_least(i, 1));
    counts.fold(DEFAULT_CLAIMS, usize::max).saturating_mul(VISITS_PER_CLAIM)
}

/// The most entries that XAUTOCLAIM returns.
pub fn most_claimed(args: &Args) -> usize {
    args.highest_after("count", 6, 1).unwrap_or(DEFAULT_CLAIMS)
}

fn claim_reply(data: &Data, entries: Vec<StreamEntry>, only_ids: bool) -> Outcome {
    if only_ids {
        return data.list(entries.iter().map(|entry| entry.id.reply()));
    }
    data.list(entries.iter().map(|entry| entry.reply(data)))
}

/// The arguments of XCLAIM after the consumer.
struct ClaimArguments {
    min_idle_ms: i64,
    ids: Vec<Id>,
    is_forced: bool,
    only_ids: bool,
    keeps_deleted: bool,
    /// The Unix time of the delivery. A negative or future one means now.
    time_ms: i64,
    /// The argument of RETRYCOUNT. A negative one counts as absent.
    deliveries: i64,
    /// The argument of LASTID.
    last: Id,
}

impl ClaimArguments {
    fn parse(args: &Args, now_ms: i64, format: Format) -> Outcome<Self> {
        let number = |i, name| {
            args.integer(i).map_err(|_| format!("ERR Invalid {name} argument for XCLAIM"))
        };
        let mut claim = Self {
            min_idle_ms: number(4, "min-idle-time")?,
            ids: args.from(5).map_while(|arg| Id::parse(arg).ok()).collect(),
            is_forced: false,
            only_ids: false,
            keeps_deleted: false,
            time_ms: now_ms,
            // A negative number means that RETRYCOUNT isn't given.
            deliveries: -1,
            last: Id::ZERO,
        };

        let mut positions = 5 + claim.ids.len()..args.len();
        while let Some(i) = positions.next() {
            let unknown =
                || Err(format!("ERR Unrecognized XCLAIM option '{}'", args.shown(i)).into());
            match &args.keyword(i)[..] {
                b"force" => claim.is_forced = true,
                b"justid" => claim.only_ids = true,
                // Redis lacks this option. An import needs it to rebuild a large stream.
                b"keepref" if format.has(Stored::ClaimKeepsDeleted) => claim.keeps_deleted = true,
                // All other options have an argument.
                _ if positions.next().is_none() => return unknown(),
                b"idle" => claim.time_ms = now_ms.saturating_sub(number(i + 1, "IDLE option")?),
                b"time" => claim.time_ms = number(i + 1, "TIME option")?,
                b"retrycount" => claim.deliveries = number(i + 1, "RETRYCOUNT option")?,
                b"lastid" => claim.last = Id::parse(&args[i + 1])?,
                _ => return unknown(),
            }
        }
        Ok(claim)
    }
}

pub fn xclaim(args: &Args, data: &mut Data) -> Outcome {
    let (stream, mut group) = groups::find(args, data, 1, 2)?;
    let now_ms = data.unix_ms() as i64;
    let ClaimArguments {
        min_idle_ms,
        ids,
        is_forced,
        only_ids,
        keeps_deleted,
        time_ms,
        deliveries,
        last,
    } = ClaimArguments::parse(args, now_ms, data.format)?;

    group.last = group.last.max(last);
    let mut delivery = Delivery::new(data, group, &args[3]);
    let mut claimed = Vec::new();
    for id in ids {
        let entry = StreamEntry::find(stream, id);
        // An id whose entry was deleted from the stream is removed from the pending entries.
        if entry.is_none() && !keeps_deleted {
            delivery.gone.push(id);
            continue;
        }

        // An id that is named again sees its earlier claim.
        let given = delivery.given.get(&id).copied();
        let old = match given.or(Pending::find(stream, group.serial, id)) {
            Some(old) if is_idle(data, old, min_idle_ms) => old,
            None if is_forced => Pending { id, deliveries: 1, ..Pending::default() },
            _ => continue,
        };

        // JUSTID doesn't count as a delivery.
        let added_deliveries = i64::from(!only_ids);
        let new = delivery.give(data, old, added_deliveries)?;
        new.delivered_ms = if time_ms < 0 { now_ms } else { time_ms.min(now_ms) };
        // The number is negative unless RETRYCOUNT sets it.
        if deliveries >= 0 {
            new.deliveries = deliveries;
        }
        if let Some(entry) = entry {
            claimed.push(entry);
        }
    }

    let reply = claim_reply(data, claimed, only_ids)?;
    delivery.save(data, &args[1]);
    Ok(reply)
}

pub fn xautoclaim(args: &Args, data: &mut Data) -> Outcome {
    let min_idle_ms =
        args.integer(4).or(Err("ERR Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let start = Id::parse_start(&args[5])?;

    let mut limit = DEFAULT_CLAIMS;
    let mut only_ids = false;
    let mut positions = 6..args.len();
    while let Some(i) = positions.next() {
        match &args.keyword(i)[..] {
            b"justid" => only_ids = true,
            b"count" if positions.next().is_some() => {
                // The upper bound keeps `VISITS_PER_CLAIM * limit` from overflowing.
                let count = args.at_least(i + 1, 1).filter(|&count| count <= usize::MAX / 32);
                limit = count.ok_or("ERR COUNT must be > 0")?;
            }
            _ => return Err(SYNTAX),
        }
    }

    let (stream, group) = groups::find(args, data, 1, 2)?;
    let mut delivery = Delivery::new(data, group, &args[3]);
    let mut claimed = Vec::new();
    let mut cursor = Id::ZERO;
    for (visited, pending) in group.pending(stream, start..).enumerate() {
        if visited == VISITS_PER_CLAIM * limit || claimed.len() + delivery.gone.len() == limit {
            cursor = pending.id;
            break;
        }

        data.spend(2)?;
        match StreamEntry::find(stream, pending.id) {
            None => delivery.gone.push(pending.id),
            Some(_) if !is_idle(data, pending, min_idle_ms) => {}
            Some(entry) => {
                // JUSTID doesn't count as a delivery.
                let added_deliveries = i64::from(!only_ids);
                delivery.give(data, pending, added_deliveries)?;
                claimed.push(entry);
            }
        }
    }

    let gone = data.list(delivery.gone.iter().map(|id| id.reply()))?;
    let reply = data.list([cursor.reply(), claim_reply(data, claimed, only_ids)?, gone])?;
    delivery.save(data, &args[1]);
    Ok(reply)
}
