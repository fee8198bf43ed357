//! Hashes. Each field is a row, and a field with a TTL has a second one.
//!
//! ```text
//! MEMBERS   | digest, field      → 2 × serial + has a TTL, varint | expiry time, varint | value …
//! DEADLINES | expiry time, field →
//! ```
//!
//! A small hash replies in the order of the serials, in which its fields were added. A field is
//! *due* from its expiry time on, and *live* until then. The store removes due fields a few at a
//! time, so no result may depend on whether they still have rows.

mod expiry;
mod field;
#[cfg(test)]
mod tests;

pub(super) use field::{Field, Serials, encoding, fields, insert, value};

pub(super) use expiry::MAX_UNIX_MS;
#[cfg(feature = "server")]
pub(crate) use field::put_shifted;

use super::base::args::Args;
use super::base::data::{Data, Outcome};
use super::base::decimal::Decimal;
use super::base::definition::Code::{Change, Query};
use super::base::definition::{Definition, UNBOUNDED};
use super::base::facts::commands;
use super::base::members::reach_of_random_choice;
use super::base::members::{Page, random_count, random_positions};
use super::base::reply::{count, ok};
use super::base::syntax::wrong_arity;
use super::base::value::Value;
use crate::types::collection::Kind::Hash;
use crate::types::collection::Name;
use crate::util::encoding::parse_i64;
use expiry::{EX, EXAT, PX, PXAT, has_absolute_option, hexpire, httl};
use field::{edit_to_add, find, live_len, put, remove, serial, spend_values};

commands! {
    static COMMANDS: [Definition];

    group "hash"
    /// Removes fields from a hash.
    "HDEL key field [field ...]"
    "hdel" -3 [] [Write Hash Fast] [DELETE_IF.at(1)] => Change(hdel);
    /// Says whether a hash has a field.
    "HEXISTS key field"
    "hexists" 3 [] [Read Hash Fast] [INSPECT.at(1)] =>
        Query(|args, data| Ok(count(named_value(args, data)?.is_some())));
    /// Gives fields a TTL in seconds.
    "HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]"
    "hexpire" -6 [] [Write Hash Fast] [UPDATE.at(1)] =>
        Change(|args, data| hexpire(args, data, EX)), uses_reserve: true;
    /// Sets the expiry time of fields, in seconds since 1970.
    "HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]"
    "hexpireat" -6 [] [Write Hash Fast] [UPDATE.at(1)] =>
        Change(|args, data| hexpire(args, data, EXAT)),
        has_absolute_expiry: |args| args.at_least(2, 1).is_some(), uses_reserve: true;
    /// Returns the expiry times of fields, in seconds since 1970.
    "HEXPIRETIME key FIELDS numfields field [field ...]"
    "hexpiretime" -5 [] [Read Hash Fast] [READ.at(1)] =>
        Query(|args, data| httl(args, data, EXAT));
    /// Returns the value of a field.
    "HGET key field"
    "hget" 3 [] [Read Hash Fast] [READ.at(1)] =>
        Query(|args, data| data.bulk(named_value(args, data)?));
    /// Returns all fields of a hash with their values.
    "HGETALL key"
    "hgetall" 2 [] [Read Hash] [READ.at(1)] =>
        Query(|args, data| data.map(all_fields(args, data)?.map(Field::pair)));
    /// Removes fields and returns their values.
    "HGETDEL key FIELDS numfields field [field ...]"
    "hgetdel" -5 [] [Write Hash Fast] [TAKE.at(1)] => Change(expiry::hgetdel);
    /// Returns the values of fields, and can change their TTL.
    "HGETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds \
     | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]"
    "hgetex" -5 [] [Write Hash Fast] [MODIFY.at(1)] =>
        Change(expiry::hgetex), has_absolute_expiry: has_absolute_option, uses_reserve: true;
    /// Adds an integer to the value of a field.
    "HINCRBY key field increment"
    "hincrby" 4 [GROWS] [Write Hash Fast] [MODIFY.at(1)] => Change(hincrby);
    /// Adds a decimal number to the value of a field.
    "HINCRBYFLOAT key field increment"
    "hincrbyfloat" 4 [GROWS] [Write Hash Fast] [MODIFY.at(1)] => Change(hincrbyfloat);
    /// Returns the names of all fields.
    "HKEYS key"
    "hkeys" 2 [] [Read Hash] [READ.at(1)] =>
        Query(|args, data| data.list(all_fields(args, data)?.map(|field| field.name)));
    /// Counts the fields of a hash.
    "HLEN key"
    "hlen" 2 [] [Read Hash Fast] [INSPECT.at(1)] =>
        Query(|args, data| Ok(count(live_len(data.get(&args[1], Hash)?, data.now_ms))));
    /// Returns the values of several fields.
    "HMGET key field [field ...]"
    "hmget" -3 [] [Read Hash Fast] [READ.at(1)] => Query(hmget);
    /// Writes fields like HSET, but replies OK.
    "HMSET key field value [field value ...]"
    "hmset" -4 [GROWS] [Write Hash Fast] [UPDATE.at(1)] =>
        Change(|args, data| hset(args, data).map(|_| ok())), event: Some("hset");
    /// Removes the TTL of fields.
    "HPERSIST key FIELDS numfields field [field ...]"
    "hpersist" -5 [] [Write Hash Fast] [UPDATE.at(1)] => Change(expiry::hpersist);
    /// Gives fields a TTL in milliseconds.
    "HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]"
    "hpexpire" -6 [] [Write Hash Fast] [UPDATE.at(1)] =>
        Change(|args, data| hexpire(args, data, PX)), uses_reserve: true;
    /// Sets the expiry time of fields, in milliseconds since 1970.
    "HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]"
    "hpexpireat" -6 [] [Write Hash Fast] [UPDATE.at(1)] =>
        Change(|args, data| hexpire(args, data, PXAT)),
        has_absolute_expiry: |args| args.at_least(2, 1).is_some(), uses_reserve: true;
    /// Returns the expiry times of fields, in milliseconds since 1970.
    "HPEXPIRETIME key FIELDS numfields field [field ...]"
    "hpexpiretime" -5 [] [Read Hash Fast] [READ.at(1)] =>
        Query(|args, data| httl(args, data, PXAT));
    /// Returns the milliseconds until fields expire.
    "HPTTL key FIELDS numfields field [field ...]"
    "hpttl" -5 [] [Read Hash Fast] [READ.at(1)] => Query(|args, data| httl(args, data, PX));
    /// Returns random fields.
    "HRANDFIELD key [count [WITHVALUES]]"
    "hrandfield" -2 [] [Read Hash] [READ.at(1)] => Query(hrandfield), repeats: true,
        reach: reach_of_random_choice;
    /// Returns the fields of a hash in several steps.
    "HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]"
    "hscan" -3 [] [Read Hash] [READ.at(1)] => Query(hscan),
        reach: UNBOUNDED;
    /// Writes fields, and counts the new ones.
    "HSET key field value [field value ...]"
    "hset" -4 [GROWS] [Write Hash Fast] [UPDATE.at(1)] => Change(hset);
    /// Writes fields with a TTL or on a condition.
    "HSETEX key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds \
     | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]"
    "hsetex" -6 [GROWS] [Write Hash Fast] [UPDATE.at(1)] =>
        Change(expiry::hsetex), has_absolute_expiry: has_absolute_option;
    /// Writes a field if it is absent.
    "HSETNX key field value"
    "hsetnx" 4 [GROWS] [Write Hash Fast] [EXTEND.at(1)] => Change(hsetnx), event: Some("hset");
    /// Counts the bytes in the value of a field.
    "HSTRLEN key field"
    "hstrlen" 3 [] [Read Hash Fast] [INSPECT.at(1)] =>
        Query(|args, data| Ok(count(named_value(args, data)?.map_or(0, <[u8]>::len))));
    /// Returns the seconds until fields expire.
    "HTTL key FIELDS numfields field [field ...]"
    "httl" -5 [] [Read Hash Fast] [READ.at(1)] => Query(|args, data| httl(args, data, EX));
    /// Returns the values of all fields.
    "HVALS key"
    "hvals" 2 [] [Read Hash] [READ.at(1)] =>
        Query(|args, data| data.list(all_fields(args, data)?.map(|field| field.value)));
}

/// The value of the field that argument 2 names.
fn named_value<'a>(args: &Args, data: &'a Data) -> Outcome<Option<&'a [u8]>> {
    Ok(value(data.get(&args[1], Hash)?, &args[2], data.now_ms))
}

fn all_fields<'a>(args: &Args, data: &'a Data) -> Outcome<impl Iterator<Item = Field<'a>>> {
    let hash = data.get(&args[1], Hash)?;
    data.spend(hash.due(data.now_ms).len())?;
    Ok(fields(hash, data.now_ms, data.format))
}

fn hmget(args: &Args, data: &Data) -> Outcome {
    let hash = data.get(&args[1], Hash)?;
    data.list(args.from(2).map(|name| value(hash, name, data.now_ms)))
}

fn hset(args: &Args, data: &mut Data) -> Outcome {
    if args.len() % 2 == 1 {
        return Err(wrong_arity(&args.name()));
    }

    // Dropping one old value never takes long, so the usual call saves a look-up.
    spend_values(data, &args[1], args.from(4).step_by(2))?;
    let now_ms = data.now_ms;
    let mut serials = Serials::new(data.format);
    let hash = edit_to_add(data, &args[1])?;

    let mut added = 0_usize;
    for (name, value) in args.pairs(2) {
        let is_new = put(hash, Field { name, value, expiry_ms: None }, now_ms, &mut serials);
        added += usize::from(is_new);
    }
    Ok(count(added))
}

fn hsetnx(args: &Args, data: &mut Data) -> Outcome {
    if named_value(args, data)?.is_some() { Ok(count(false)) } else { hset(args, data) }
}

fn hdel(args: &Args, data: &mut Data) -> Outcome {
    let live = spend_values(data, &args[1], args.from(2))?;
    if live == 0 {
        return Ok(count(false));
    }

    let now_ms = data.now_ms;
    let hash = data.edit(&args[1], Hash);
    let mut removed = 0_usize;
    for name in args.from(2) {
        let was_live = remove(hash, name, now_ms);
        removed += usize::from(was_live);
    }
    Ok(count(removed))
}

fn hincrby(args: &Args, data: &mut Data) -> Outcome {
    let by = args.integer(3)?;
    let sum = change_number(args, data, |old| {
        let old = parse_i64(old).ok_or("ERR hash value is not an integer")?;
        old.checked_add(by).ok_or("ERR increment or decrement would overflow")
    })?;
    Ok(Value::Integer(sum))
}

fn hincrbyfloat(args: &Args, data: &mut Data) -> Outcome {
    if let b"inf" | b"+inf" | b"-inf" = &args.keyword(3)[..] {
        return Err("ERR value is NaN or Infinity".into());
    }
    let by = Decimal::parse(&args[3]).ok_or("ERR value is not a valid float")?;
    let sum = change_number(args, data, |old| {
        let old = Decimal::parse(old).ok_or("ERR hash value is not a float")?;
        old.checked_add(by).ok_or("ERR increment would produce NaN or Infinity")
    })?;
    Ok(Value::Bytes(sum.to_string().into()))
}

/// Replaces the number in a field, which keeps its expiry time. An absent field counts as 0.
fn change_number<T: ToString>(
    args: &Args,
    data: &mut Data,
    change: impl FnOnce(&[u8]) -> Result<T, &'static str>,
) -> Outcome<T> {
    let key = &args[1];
    let name = &args[2];
    let now_ms = data.now_ms;
    let old = find(data.get(key, Hash)?, name, now_ms);
    let new = change(old.map_or(b"0", |old| old.value))?;

    let text = new.to_string();
    let expiry_ms = old.and_then(|old| old.expiry_ms);
    let field = Field { name, value: text.as_bytes(), expiry_ms };
    let mut serials = Serials::new(data.format);
    put(edit_to_add(data, key)?, field, now_ms, &mut serials);
    Ok(new)
}

fn hrandfield(args: &Args, data: &Data) -> Outcome {
    let has_count = args.len() > 2;
    let (wanted, has_values) =
        if has_count { random_count(args, "withvalues")? } else { (1, false) };
    let hash = data.get(&args[1], Hash)?;

    // Only live fields are chosen. A hole is the number of live fields before a due one.
    let mut holes = Vec::new();
    for due in hash.range(hash.due(data.now_ms)) {
        data.spend_row(due.name.bytes.len())?;
        holes.push(hash.rank(Name::member(due.name.bytes)));
    }
    holes.sort_unstable();
    for (due_before, hole) in holes.iter_mut().enumerate() {
        *hole = hole.saturating_sub(due_before);
    }

    let live_row = |position| hash.at(position + holes.partition_point(|&hole| hole <= position));
    let positions = random_positions(data, live_len(hash, data.now_ms), wanted)?;
    let mut chosen = positions.into_iter().filter_map(live_row).map(Field::of);
    match (has_count, has_values) {
        (false, _) => data.bulk(chosen.next().map(|field| field.name)),
        (true, false) => data.list(chosen.map(|field| field.name)),
        (true, true) => data.pairs(chosen.map(Field::pair)),
    }
}

fn hscan(args: &Args, data: &Data) -> Outcome {
    let mut page = Page::scan_live(args, data, Hash, |row| Field::of(row).is_live(data.now_ms))?;
    if page.is_whole {
        page.rows.sort_by_key(|row| serial(row.value));
    }
    let pairs = page.rows.iter().map(|&row| Field::of(row).pair());
    let found =
        if page.omits_values { data.list(pairs.map(|(name, _)| name)) } else { data.flat(pairs) };
    Ok(page.reply(found?))
}
