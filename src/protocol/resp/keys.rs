//! Commands on keys, whatever their values are.

use bytes::Bytes;

use super::call::{Call, CommandError, Continuation, Plan, PlanResult, SYNTAX, execute};
use super::format::Format;
use super::strings::TimeUnit;
use super::table::batch_request;
use crate::request::{Command, Consistency, EvictionOrder, Expiry, Key, Only, Request};

/// About how many keys KEYS examines per request.
const KEYS_PER_STEP: u32 = 4096;

/// About how many keys KEYS examines in a transaction, where it can't continue later.
const MAX_KEYS_IN_TRANSACTION: u32 = 100_000;

/// About how many keys RANDOMKEY chooses from.
const RANDOMKEY_CHOICES: u32 = 64;

/// The maximum number of keys that one SCAN examines.
const MAX_SCAN_COUNT: i64 = 100_000;

const SAME_OBJECT: &str = "ERR source and destination objects are the same";

/// Executes `command` for each key, and replies with the sum of the answers.
pub(super) fn sum(call: &Call<'_>, command: fn(Key) -> Command) -> PlanResult {
    let commands = (1..call.count()).map(|i| command(call.key(i))).collect();
    Ok(Plan::Execute(commands, Format::Sum(call.count() - 1)))
}

pub(super) fn type_of(call: &mut Call<'_>) -> PlanResult {
    execute(Command::Exists(call.key(1)), Format::Type)
}

/// Replies with the remaining time or the deadline of a key, whichever `command` reads.
pub(super) fn time(call: &Call<'_>, command: fn(Key) -> Command, unit_ms: u64) -> PlanResult {
    execute(command(call.key(1)), Format::Time { unit_ms })
}

pub(super) fn persist(call: &mut Call<'_>) -> PlanResult {
    execute(Command::Expire { key: call.key(1), expiry: Expiry::Never }, Format::Integer)
}

/// Parses the condition of an EXPIRE command.
fn only(call: &Call<'_>) -> Result<Option<Only>, CommandError> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for i in 3..call.count() {
        match &call.get(i).to_ascii_uppercase()[..] {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => return Err(format!("ERR Unsupported option {}", call.text(i)).into()),
        }
    }
    if nx && (xx || gt || lt) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if gt && lt {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    Ok(match (nx, xx, gt, lt) {
        (true, ..) => Some(Only::IfNone),
        // GT never applies to a key without a TTL, because that counts as infinite. So XX adds
        // nothing to it.
        (_, _, true, _) => Some(Only::IfLater),
        (_, true, _, true) => Some(Only::IfAnyAndEarlier),
        (_, _, _, true) => Some(Only::IfEarlier),
        (_, true, ..) => Some(Only::IfAny),
        _ => None,
    })
}

/// EXPIRE and PEXPIRE, and if the time is `absolute`, EXPIREAT and PEXPIREAT.
pub(super) fn expire(call: &Call<'_>, unit_ms: i64, absolute: bool) -> PlanResult {
    let only = only(call)?;
    let expiry = TimeUnit { unit_ms, absolute }.expiry(call.get(2), call.name)?;
    let key = call.key(1);
    let command = match only {
        Some(only) => Command::ExpireOnly { key, expiry, only },
        None => Command::Expire { key, expiry },
    };
    execute(command, Format::Integer)
}

pub(super) fn rename(call: &mut Call<'_>) -> PlanResult {
    let (from, to) = (call.key(1), call.key(2));
    execute(Command::Rename { from, to, replace: true }, Format::Ok)
}

pub(super) fn renamenx(call: &mut Call<'_>) -> PlanResult {
    let (from, to) = (call.key(1), call.key(2));
    execute(Command::Rename { from, to, replace: false }, Format::Integer)
}

pub(super) fn copy(call: &mut Call<'_>) -> PlanResult {
    let (from, mut to) = (call.key(1), call.key(2));
    let (mut replace, mut i) = (false, 3);
    while i < call.count() {
        if call.is(i, "REPLACE") {
            replace = true;
        } else if call.is(i, "DB") && i + 1 < call.count() {
            i += 1;
            to.db = call.db(i)?;
        } else {
            return Err(SYNTAX);
        }
        i += 1;
    }
    if from == to {
        return Err(SAME_OBJECT.into());
    }
    execute(Command::Copy { from, to, replace }, Format::Copied)
}

pub(super) fn move_key(call: &mut Call<'_>) -> PlanResult {
    let from = call.key(1);
    let to = Key { db: call.db(2)?, name: from.name.clone() };
    if from == to {
        return Err(SAME_OBJECT.into());
    }
    execute(Command::Rename { from, to, replace: false }, Format::Copied)
}

pub(super) fn dbsize(call: &mut Call<'_>) -> PlanResult {
    execute(Command::Count { db: call.session.settings.db }, Format::Integer)
}

/// ASYNC and SYNC mean the same here: the state machine frees the memory in small steps.
pub(super) fn flush(call: &Call<'_>, db: Option<u8>) -> PlanResult {
    let is_known =
        call.count() == 1 || (call.count() == 2 && (call.is(1, "ASYNC") || call.is(1, "SYNC")));
    if is_known { execute(Command::Clear { db }, Format::Ok) } else { Err(SYNTAX) }
}

/// Parses a cursor as C's `strtoul` does: an empty text is 0, and a sign is allowed.
fn cursor(text: &[u8]) -> Option<u64> {
    let number = |digits| std::str::from_utf8(digits).ok()?.parse::<u64>().ok();
    match text {
        [] => Some(0),
        [b'-', digits @ ..] if !digits.starts_with(b"+") => number(digits).map(u64::wrapping_neg),
        digits => number(digits),
    }
}

pub(super) fn scan(call: &mut Call<'_>) -> PlanResult {
    let cursor = cursor(call.get(1)).ok_or("ERR invalid cursor")?;
    let (mut count, mut pattern, mut type_matches) = (10, None, true);
    for i in (2..call.count()).step_by(2) {
        if i + 1 == call.count() {
            return Err(SYNTAX);
        }
        if call.is(i, "COUNT") {
            count = call.integer(i + 1)?;
            if count < 1 {
                return Err(SYNTAX);
            }
        } else if call.is(i, "MATCH") {
            pattern = Some(call.bytes(i + 1));
        } else if call.is(i, "TYPE") {
            type_matches = call.is(i + 1, "string");
        } else {
            return Err(SYNTAX);
        }
    }
    let count = count.min(MAX_SCAN_COUNT) as u32;
    let db = call.session.settings.db;
    execute(Command::Scan { db, cursor, count, pattern }, Format::Scan { type_matches })
}

pub(super) fn keys(call: &mut Call<'_>) -> PlanResult {
    let (db, pattern) = (call.session.settings.db, call.bytes(1));
    if call.session.is_in_transaction() {
        let pattern = Some(pattern);
        let scan = Command::Scan { db, cursor: 0, count: MAX_KEYS_IN_TRANSACTION, pattern };
        return execute(scan, Format::Keys);
    }
    let step = keys_step(db, 0, pattern.clone(), call.session.settings.consistency);
    Ok(Plan::Request(step, Continuation::Keys { found: Vec::new(), bytes: 0, pattern, db }))
}

/// Returns the next request of KEYS. The first one has the consistency that the connection asks
/// for. After it this node is recent enough, so stale reads are enough for the others.
pub(super) fn keys_step(db: u8, cursor: u64, pattern: Bytes, consistency: Consistency) -> Request {
    let scan = Command::Scan { db, cursor, count: KEYS_PER_STEP, pattern: Some(pattern) };
    batch_request(vec![scan], consistency)
}

pub(super) fn randomkey(call: &mut Call<'_>) -> PlanResult {
    let (db, random) = (call.session.settings.db, call.session.random());
    if call.session.is_in_transaction() {
        let scan = Command::Scan { db, cursor: 0, count: RANDOMKEY_CHOICES, pattern: None };
        return execute(scan, Format::RandomKey(random));
    }
    // A SCAN cursor has 46 bits, so this one can point anywhere in the database.
    let step = random_step(db, random >> 18, call.session.settings.consistency);
    Ok(Plan::Request(step, Continuation::RandomKey { random, db, wrapped: false }))
}

pub(super) fn random_step(db: u8, cursor: u64, consistency: Consistency) -> Request {
    let scan = Command::Scan { db, cursor, count: RANDOMKEY_CHOICES, pattern: None };
    batch_request(vec![scan], consistency)
}

/// OBJECT FREQ is an error unless this node has an LFU policy, as in Redis.
pub(super) fn object_freq(call: &mut Call<'_>) -> PlanResult {
    if call.node.node_info().memory.eviction.order() != Some(EvictionOrder::Lfu) {
        return Err("ERR An LFU maxmemory policy is not selected, access frequency not tracked. \
                    Please note that when switching between policies at runtime LRU and LFU data \
                    will take some time to adjust."
            .into());
    }
    usage(call, true)
}

/// OBJECT IDLETIME is an error unless this node has an LRU policy.
pub(super) fn object_idletime(call: &mut Call<'_>) -> PlanResult {
    match call.node.node_info().memory.eviction.order() {
        Some(EvictionOrder::Lru) => usage(call, false),
        Some(EvictionOrder::Lfu) => {
            Err("ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that \
                 when switching between policies at runtime LRU and LFU data will take some time \
                 to adjust."
                .into())
        }
        _ => Err("ERR An LRU maxmemory policy is not selected, idle time not tracked".into()),
    }
}

fn usage(call: &Call<'_>, frequency: bool) -> PlanResult {
    let key = call.key(2);
    // This request waits for the connection's earlier commands, and doesn't count as a use of the
    // key.
    let first =
        batch_request(vec![Command::Count { db: key.db }], call.session.settings.consistency);
    Ok(Plan::Request(first, Continuation::Usage { key, frequency }))
}

pub(super) fn memory_usage(call: &mut Call<'_>) -> PlanResult {
    let is_known =
        call.count() == 3 || (call.count() == 5 && call.is(3, "SAMPLES") && call.integer(4)? >= 0);
    if !is_known {
        return Err(SYNTAX);
    }
    let name_bytes = call.get(2).len();
    execute(Command::Get(call.key(2)), Format::Memory(name_bytes))
}
