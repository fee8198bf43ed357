//! The commands that take `FIELDS count field …`, which read and change the TTLs of fields.

use std::collections::BTreeSet;
use std::ops::Range;

use super::field::{Field, Serials, edit_to_add, find, put, remove, spend_values, value};
use crate::types::base::answer::Failure;
use crate::types::base::args::Args;
use crate::types::base::data::{Data, Outcome};
use crate::types::base::key::Expiry;
use crate::types::base::reply::count;
use crate::types::base::syntax::{TimeUnit, failed, wrong_arity};
use crate::types::base::value::Value;
use crate::types::collection::Kind::Hash;

pub const EX: TimeUnit = TimeUnit { unit_ms: 1000, absolute: false };
pub const PX: TimeUnit = TimeUnit { unit_ms: 1, absolute: false };
pub const EXAT: TimeUnit = TimeUnit { absolute: true, ..EX };
pub const PXAT: TimeUnit = TimeUnit { absolute: true, ..PX };

/// The latest expiry time that Redis allows for a field, in the year 4199.
pub const MAX_UNIX_MS: u64 = (1 << 46) - 1;

// These are the replies for one field.
const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;
const REFUSED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

pub fn httl(args: &Args, data: &Data, unit: TimeUnit) -> Outcome {
    let hash = data.get(&args[1], Hash)?;
    let time = |name| {
        let Some(field) = find(hash, name, data.now_ms) else { return NO_FIELD };
        let Some(expiry_ms) = field.expiry_ms else { return NO_TTL };
        let left_ms = expiry_ms.saturating_sub(data.clock_ms);
        let ms = if unit.absolute { data.to_unix_ms(expiry_ms) } else { left_ms };
        ms.div_ceil(unit.unit_ms as u64) as i64
    };
    data.list(only_fields(args)?.map(|i| Value::Integer(time(&args[i]))))
}

pub fn hexpire(args: &Args, data: &mut Data, unit: TimeUnit) -> Outcome {
    data.get(&args[1], Hash)?;
    let new_ms = expiry_time(data, parse_time(args, 2, unit, data.unix_ms())?);
    let FieldExpiryOptions { fields, condition, .. } =
        FieldExpiryOptions::parse(args, data.unix_ms())?;
    let condition = condition.map(|i| args.keyword(i));

    set_expiry_times(args, data, fields, new_ms, |old_ms| {
        let is_met = match condition.as_deref() {
            Some(b"nx") => old_ms.is_none(),
            Some(b"xx") => old_ms.is_some(),
            Some(b"gt") => old_ms.is_some() && new_ms > old_ms,
            Some(b"lt") => old_ms.is_none() || new_ms < old_ms,
            _ => true,
        };
        (!is_met).then_some(REFUSED)
    })
}

pub fn hpersist(args: &Args, data: &mut Data) -> Outcome {
    data.get(&args[1], Hash)?;
    set_expiry_times(args, data, only_fields(args)?, None, |old| old.is_none().then_some(NO_TTL))
}

pub fn hgetdel(args: &Args, data: &mut Data) -> Outcome {
    data.get(&args[1], Hash)?;
    get_and_expire(args, data, only_fields(args)?, Expiry::AfterMs(0))
}

pub fn hgetex(args: &Args, data: &mut Data) -> Outcome {
    data.get(&args[1], Hash)?;
    let FieldExpiryOptions { fields, expiry, .. } =
        FieldExpiryOptions::parse(args, data.unix_ms())?;
    get_and_expire(args, data, fields, expiry.unwrap_or(Expiry::Keep))
}

fn get_and_expire(args: &Args, data: &mut Data, fields: Range<usize>, expiry: Expiry) -> Outcome {
    let hash = data.get(&args[1], Hash)?;
    let new_ms = expiry_time(data, expiry);

    // A field that the call deletes is absent when it is named again.
    let stays = new_ms.is_none_or(|ms| ms > data.now_ms);
    let mut deleted = BTreeSet::new();
    let get = |name| {
        let found = value(hash, name, data.now_ms)?;
        if stays {
            return Some(found);
        }
        let is_first_mention = deleted.insert(name);
        is_first_mention.then_some(found)
    };
    let reply = data.list(fields.clone().map(|i| &args[i]).map(get))?;

    if expiry != Expiry::Keep {
        set_expiry_times(args, data, fields, new_ms, |old_ms| {
            (old_ms == new_ms).then_some(REFUSED)
        })?;
    }
    Ok(reply)
}

/// Sets the expiry time of the fields at these positions, or deletes them if it has passed.
/// `refusal` gets the old expiry time, and returns a reply if the field is to keep it.
/// An `expiry_ms` of `None` removes the TTL. The reply has one status code for each field.
fn set_expiry_times(
    args: &Args,
    data: &mut Data,
    fields: Range<usize>,
    expiry_ms: Option<u64>,
    refusal: impl Fn(Option<u64>) -> Option<i64>,
) -> Outcome {
    let key = &args[1];
    let names = fields.map(|i| &args[i]);
    let now_ms = data.now_ms;
    spend_values(data, key, names.clone())?;
    // Each integer of the reply takes a tag byte and its value.
    data.check_reply(names.len() * (1 + size_of::<i64>()))?;

    let mut set = |name| {
        let old = find(data.get(key, Hash).ok()?, name, now_ms)?;
        if let Some(reply) = refusal(old.expiry_ms) {
            return Some(reply);
        }
        if expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms) {
            data.notify(key, "hdel");
            let was_live = remove(data.edit(key, Hash), name, now_ms);
            return was_live.then_some(DELETED);
        }

        let value = &old.value.to_vec();
        let mut serials = Serials::new(data.format);
        put(data.edit(key, Hash), Field { name, value, expiry_ms }, now_ms, &mut serials);
        data.notify(key, if expiry_ms.is_some() { "hexpire" } else { "hpersist" });
        Some(CHANGED)
    };
    Ok(Value::List(names.map(|name| Value::Integer(set(name).unwrap_or(NO_FIELD))).collect()))
}

pub fn hsetex(args: &Args, data: &mut Data) -> Outcome {
    let FieldExpiryOptions { fields, condition, expiry } =
        FieldExpiryOptions::parse(args, data.unix_ms())?;
    let pairs = args.pairs(fields.start).take(fields.len() / 2);
    let existing_fields = spend_values(data, &args[1], pairs.clone().map(|(name, _)| name))?;

    // FXX requires that all the fields exist, and FNX that none does.
    if let Some(i) = condition {
        let required = if args.is(i, "fxx") { pairs.len() } else { 0 };
        if existing_fields != required {
            return Ok(count(false));
        }
    }

    let now_ms = data.now_ms;
    let new_ms = expiry.and_then(|expiry| expiry_time(data, expiry));
    if new_ms.is_none_or(|new_ms| new_ms > now_ms) {
        let keeps_ttl = expiry == Some(Expiry::Keep);
        let mut serials = Serials::new(data.format);
        let hash = edit_to_add(data, &args[1])?;
        for (name, value) in pairs {
            let old_ms = || find(hash, name, now_ms)?.expiry_ms;
            let expiry_ms = if keeps_ttl { old_ms() } else { new_ms };
            put(hash, Field { name, value, expiry_ms }, now_ms, &mut serials);
        }
    } else if existing_fields > 0 {
        // The new values would expire at once.
        for (name, _) in pairs {
            remove(data.edit(&args[1], Hash), name, now_ms);
        }
    }

    data.notify(&args[1], "hset");
    if let Some(new_ms) = new_ms {
        data.notify(&args[1], if new_ms > now_ms { "hexpire" } else { "hdel" });
    }
    Ok(count(true))
}

/// Whether a call has EXAT or PXAT. The time 0 doesn't count, because it has passed by every clock.
pub fn has_absolute_option(args: &Args) -> bool {
    matches!(
        FieldExpiryOptions::parse(args, 0),
        Ok(FieldExpiryOptions { expiry: Some(Expiry::AtMs(1..)), .. })
    )
}

/// The log time that an expiry names.
fn expiry_time(data: &Data, expiry: Expiry) -> Option<u64> {
    match expiry {
        Expiry::AfterMs(0) => Some(data.now_ms),
        Expiry::AfterMs(ms) => Some(data.clock_ms.saturating_add(ms)),
        Expiry::AtMs(unix_ms) => Some(data.to_log_ms(unix_ms)),
        _ => None,
    }
}

fn parse_time(args: &Args, i: usize, unit: TimeUnit, unix_ms: u64) -> Outcome<Expiry> {
    let ms = args.integer(i)?.saturating_mul(unit.unit_ms);
    match u64::try_from(ms).or(Err("ERR invalid expire time, must be >= 0"))? {
        ms if unit.absolute && ms <= MAX_UNIX_MS => Ok(Expiry::AtMs(ms)),
        ms if ms <= MAX_UNIX_MS.saturating_sub(unix_ms) => Ok(Expiry::AfterMs(ms)),
        _ => Err(failed(&args.name(), Failure::InvalidExpiry)),
    }
}

/// The positions of the fields of a command without options.
fn only_fields(args: &Args) -> Outcome<Range<usize>> {
    if !args.is(2, "fields") {
        return Err("ERR Mandatory argument FIELDS is missing or not at the right position".into());
    }
    let fields = args.at_least(3, 1).ok_or("ERR Number of fields must be a positive integer")?;
    if fields != args.len() - 4 {
        return Err("ERR The `numfields` parameter must match the number of arguments".into());
    }
    Ok(4..args.len())
}

/// The arguments of HGETEX, HSETEX, and HEXPIRE with its relatives. They may come in any order.
#[derive(Default)]
struct FieldExpiryOptions {
    /// The positions of the fields, which alternate with values in HSETEX.
    fields: Range<usize>,
    /// The position of an option such as NX or FXX.
    condition: Option<usize>,
    expiry: Option<Expiry>,
}

impl FieldExpiryOptions {
    /// Parses the options of HGETEX, HSETEX, or HEXPIRE and its relatives.
    fn parse(args: &Args, unix_ms: u64) -> Outcome<Self> {
        let is_get = args.is(0, "hgetex");
        let is_set = args.is(0, "hsetex");
        let is_expire = !is_get && !is_set;
        let (ttl_keyword, keyword_expiry) =
            if is_set { ("KEEPTTL", Expiry::Keep) } else { ("PERSIST", Expiry::Never) };
        let only_one =
            |of: &str| Err(format!("ERR Only one of {of} arguments can be specified").into());

        // HEXPIRE and its relatives have their time before the options.
        let first = if is_expire { 3 } else { 2 };
        let mut rest = first..args.len();
        let mut options = Self::default();
        let mut has_conflict = false;
        while let Some(i) = rest.next() {
            match &args.keyword(i)[..] {
                b"fields" if options.fields.is_empty() => {
                    let fields = parse_count(args, i + 1, is_expire)?;
                    // This skips the count and the fields, which in HSETEX each have a value.
                    rest.nth(if is_set { 2 * fields } else { fields })
                        .ok_or("ERR wrong number of arguments")?;
                    options.fields = i + 2..rest.start;
                }
                b"fields" => return Err("ERR FIELDS keyword specified multiple times".into()),
                arg @ (b"nx" | b"xx" | b"gt" | b"lt") if is_expire => {
                    let old = options.condition.replace(i);
                    has_conflict |= old.is_some_and(|old| *args.keyword(old) != *arg);
                }
                b"fnx" | b"fxx" if is_set && options.condition.is_none() => {
                    options.condition = Some(i)
                }
                b"fnx" | b"fxx" if is_set => return only_one("FXX or FNX"),
                arg => {
                    let unit = TimeUnit::of(arg);
                    if is_expire || (unit.is_none() && !args.is(i, ttl_keyword)) {
                        return Err(format!("ERR unknown argument: {}", args.shown(i)).into());
                    }
                    if options.expiry.is_some() {
                        return only_one(&format!("EX, PX, EXAT, PXAT or {ttl_keyword}"));
                    }

                    options.expiry = Some(match unit {
                        Some(unit) => {
                            let time = rest.next().ok_or("ERR missing expire time")?;
                            parse_time(args, time, unit, unix_ms)?
                        }
                        None => keyword_expiry,
                    });
                }
            }
        }

        if options.fields.is_empty() {
            return Err("ERR missing FIELDS argument".into());
        }
        if has_conflict {
            return Err("ERR Multiple condition flags specified".into());
        }
        Ok(options)
    }
}

/// Parses the number after FIELDS. HEXPIRE and its relatives have errors of their own.
fn parse_count(args: &Args, i: usize, is_expire: bool) -> Outcome<usize> {
    if is_expire && i + 1 >= args.len() {
        return Err("ERR FIELDS requires at least numfields and one field argument".into());
    }
    match args.at_least(i, 1).filter(|&fields| i32::try_from(fields).is_ok()) {
        Some(fields) => Ok(fields),
        None if is_expire => Err("ERR Parameter `numFields` should be greater than 0".into()),
        None if i == args.len() => Err(wrong_arity(&args.name())),
        None => Err("ERR invalid number of fields".into()),
    }
}
