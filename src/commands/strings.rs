//! Commands on strings.

use bytes::Bytes;

use super::peek::{ByteRange, peek_string};
use super::plan::{Invocation, Plan, PlanResult, Spec, execute};
use super::reply::lcs::{self, Lcs};
use super::reply::shape::ReplyShape;
use super::reply::writer::ReplyWriter;
use crate::request::Condition::{Always, IfAbsent, IfPresent};
use crate::request::decimal::Decimal;
use crate::request::syntax::{CommandError, SYNTAX, TimeUnit, wrong_arity};
use crate::request::{Access, Answer, Command, Condition, Expiry, Failure, Key, Test, Verb};
use crate::types::base::limit_errors::STRING_TOO_LONG;
use crate::types::{Route, commands};
use crate::util::encoding::{digest, parse_i64};

commands! {
    static COMMANDS: [Spec];

    group "string"
    /// Appends to a string.
    "APPEND key value"
    "append" 3 [GROWS] [Write String Fast] [EXTEND.at(1)] =>
        |call| execute(Command::Append { key: call.key(1), value: call.bytes(2) }, ReplyShape::Integer);
    /// Subtracts 1 from an integer.
    "DECR key"
    "decr" 2 [GROWS] [Write String Fast] [MODIFY.at(1)] => |call| increment(call, -1);
    /// Subtracts a number from an integer.
    "DECRBY key decrement"
    "decrby" 3 [GROWS] [Write String Fast] [MODIFY.at(1)] => |call| {
        increment(call, call.integer(2)?.checked_neg().ok_or("ERR decrement would overflow")?)
    };
    /// Deletes a key if its value matches a condition.
    "DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]"
    "delex" -2 [] [Write String Fast] [DELETE_IF.at(1).without(COMPARISONS, Access::DELETE)] =>
        delex;
    /// Deletes a key if its value equals the given one.
    "DELIFEQ key value"
    "delifeq" 3 [] [Write String Fast] [DELETE_IF.at(1)] => |call| {
        // DELIFEQ is Valkey's form of `DELEX key IFEQ value`.
        execute(delete_if(call, Condition::IfValue(call.bytes(2))), ReplyShape::Integer)
    };
    /// Returns a digest of a value, for comparisons.
    "DIGEST key"
    "digest" 2 [] [Read String Fast] [READ.at(1)] => |call| {
        get(call, 1, ReplyShape::of_value(|value, out| out.bulk(format!("{:016x}", digest(value)))))
    };
    /// Returns a value.
    "GET key"
    "get" 2 [] [Read String Fast] [READ.at(1)] => |call| get(call, 1, ReplyShape::Bulk);
    /// Returns a value and deletes the key.
    "GETDEL key"
    "getdel" 2 [] [Write String Fast] [TAKE.at(1)] => |call| {
        execute(Command::exchange(call.key(1), Command::Delete(call.key(1))), ReplyShape::OldValue)
    };
    /// Returns a value and changes the key's TTL.
    "GETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds \
     | PXAT unix-time-milliseconds | PERSIST]"
    "getex" -2 [] [Write String Fast] [MODIFY.at(1)] => |call| {
        let options = SetOptions::of(call, 2, Grammar::GetEx)?;
        let expiry = match options.parse_expiry(call) {
            Ok(None) => return get(call, 1, ReplyShape::Bulk),
            Ok(Some(expiry)) => expiry,
            // Redis checks the time only if the key exists.
            Err(error) => return get(call, 1, ReplyShape::of_value(move |_, out| out.error(&error.0))),
        };
        let expire = Command::Expire { key: call.key(1), expiry };
        execute(Command::exchange(call.key(1), expire), ReplyShape::OldValueIfPresent)
    };
    /// Returns a part of a string.
    "GETRANGE key start end"
    "getrange" 4 [] [Read String] [READ.at(1)] => getrange;
    /// Sets a value and returns the old one.
    "GETSET key value"
    "getset" 3 [GROWS] [Write String Fast] [MODIFY.at(1)] => |call| {
        let set = Command::set(call.key(1), call.bytes(2));
        execute(Command::exchange(call.key(1), set), ReplyShape::OldValue)
    };
    /// Adds 1 to an integer.
    "INCR key"
    "incr" 2 [GROWS] [Write String Fast] [MODIFY.at(1)] => |call| increment(call, 1);
    /// Adds a number to an integer.
    "INCRBY key increment"
    "incrby" 3 [GROWS] [Write String Fast] [MODIFY.at(1)] =>
        |call| increment(call, call.integer(2)?);
    /// Adds a decimal number to a number.
    "INCRBYFLOAT key increment"
    "incrbyfloat" 3 [GROWS] [Write String Fast] [MODIFY.at(1)] => increment_float;
    /// Finds the longest common subsequence of two strings.
    "LCS key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]"
    "lcs" -3 [] [Read String] [READ.several(1, 2)] => lcs,
        answer_limit: Some(lcs::check_answers);
    /// Returns several values.
    "MGET key [key ...]"
    "mget" -2 [] [Read String Fast] [READ.rest(1, 1)], route: Route::Split =>
        |call| call.for_each_key(), verb: Some(Verb::Get);
    /// Sets several keys at once.
    "MSET key value [key value ...]"
    "mset" -3 [GROWS] [Write String] [REPLACE.rest(1, 2)], route: Route::Split =>
        |call| check_pairs(call).and_then(|()| call.for_each_key()), verb: Some(Verb::Set);
    /// Sets several keys at once, with the same TTL.
    "MSETEX numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds \
     | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]"
    "msetex" -4 [GROWS] [Write String] [REPLACE.counted(1, 2)] => msetex;
    /// Sets several keys at once if none of them exists.
    "MSETNX key value [key value ...]"
    "msetnx" -3 [GROWS] [Write String] [CREATE.rest(1, 2)] => |call| {
        check_pairs(call)?;
        let pairs = (1..call.len()).step_by(2);
        let then = pairs.clone().map(|i| Command::set(call.key(i), call.bytes(i + 1))).collect();
        let tests = pairs.map(|i| Test { key: call.key(i), condition: IfAbsent }).collect();
        execute(Command::When { tests, then }, ReplyShape::Integer)
    };
    /// Sets a value with a TTL in milliseconds.
    "PSETEX key milliseconds value"
    "psetex" 4 [GROWS] [Write String] [REPLACE.at(1)] => |call| setex(call, 1);
    /// Sets a value.
    "SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] \
     [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds \
     | KEEPTTL]"
    "set" -3 [GROWS] [Write String] [MODIFY.at(1).without(&["GET"], Access::REPLACE)] => set;
    /// Sets a value with a TTL in seconds.
    "SETEX key seconds value"
    "setex" 4 [GROWS] [Write String] [REPLACE.at(1)] => |call| setex(call, 1000);
    /// Sets a value if the key doesn't exist.
    "SETNX key value"
    "setnx" 3 [GROWS] [Write String Fast] [CREATE.at(1)] => |call| {
        let set = conditional_set(call.key(1), call.bytes(2), Expiry::Never, IfAbsent);
        execute(set, ReplyShape::Integer)
    };
    /// Overwrites a part of a string.
    "SETRANGE key offset value"
    "setrange" 4 [GROWS] [Write String] [UPDATE.at(1)] => setrange;
    /// Returns the length of a string.
    "STRLEN key"
    "strlen" 2 [] [Read String Fast] [INSPECT.at(1)] => strlen;
    /// Returns a part of a string.
    "SUBSTR key start end"
    "substr" 4 [] [Read String] [READ.at(1)] => getrange;
}

/// The options with which SET and DELEX look at the value.
pub const COMPARISONS: &[&str] = &["IFEQ", "IFNE", "IFDEQ", "IFDNE"];

/// The maximum length of a string in Redis.
const REDIS_STRING_BYTES: u64 = 512 << 20;

/// Reads the key in argument `i`. The shape makes the reply of its value.
fn get(call: &Invocation<'_>, i: usize, shape: ReplyShape) -> PlanResult {
    execute(Command::Get(call.key(i)), shape)
}

fn getrange(call: &mut Invocation<'_>) -> PlanResult {
    let part = ByteRange { from: call.integer(2)?, to: call.integer(3)? };
    peek_string(call, part, |peeked, out| out.bulk(peeked.bytes))
}

fn strlen(call: &mut Invocation<'_>) -> PlanResult {
    peek_string(call, ByteRange::NONE, |peeked, out| out.integer(peeked.length as i64))
}

fn conditional_set(key: Key, value: Bytes, expiry: Expiry, condition: Condition) -> Command {
    Command::Set { key, value, expiry, condition }
}

/// The set of options that a command takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grammar {
    /// The options of SET, which MSETEX parses too.
    Set,
    GetEx,
}

/// The options of SET, MSETEX and GETEX.
#[derive(Default)]
struct SetOptions {
    expiry: Option<Expiry>,
    /// The unit of the TTL or expiry time, and the position of the argument with the number.
    time: Option<(TimeUnit, usize)>,
    condition: Option<Condition>,
    has_invalid_digest: bool,
    get: bool,
}

impl SetOptions {
    /// Parses the options from argument `from` on. An option may be repeated, but two that
    /// contradict each other are a syntax error.
    fn of(call: &Invocation<'_>, from: usize, grammar: Grammar) -> Result<Self, CommandError> {
        let is_set = grammar == Grammar::Set;
        let mut options = Self::default();
        let Self { expiry, time, condition, has_invalid_digest, get } = &mut options;

        let mut args = from..call.len();
        while let Some(i) = args.next() {
            if let Some(unit) = TimeUnit::of(&call[i]) {
                if expiry.is_some() || time.is_some_and(|(earlier, _)| earlier != unit) {
                    return Err(SYNTAX);
                }
                let number_at = args.next().ok_or(SYNTAX)?;
                *time = Some((unit, number_at));
                continue;
            }
            if time.is_none() && call.is(i, if is_set { "KEEPTTL" } else { "PERSIST" }) {
                *expiry = Some(if is_set { Expiry::Keep } else { Expiry::Never });
                continue;
            }

            // GETEX has only the options about the TTL.
            if !is_set {
                return Err(SYNTAX);
            }
            match condition {
                None | Some(IfAbsent) if call.is(i, "NX") => *condition = Some(IfAbsent),
                None | Some(IfPresent) if call.is(i, "XX") => *condition = Some(IfPresent),
                _ if call.is(i, "GET") => *get = true,
                None => {
                    // Only a comparison such as IFEQ remains, which takes the next argument too.
                    args.next().ok_or(SYNTAX)?;
                    let comparison = Comparison::parse(call, i).ok_or(SYNTAX)?;
                    *condition = Some(comparison.condition);
                    *has_invalid_digest = comparison.has_invalid_digest;
                }
                Some(_) => return Err(SYNTAX),
            }
        }
        Ok(options)
    }

    /// Returns the new expiry, or `None` if the options contain none.
    fn parse_expiry(&self, call: &Invocation<'_>) -> Result<Option<Expiry>, CommandError> {
        match self.time {
            Some((unit, i)) => unit.positive(&call[i], call.spec.name).map(Some),
            None => Ok(self.expiry),
        }
    }
}

/// An option such as `IFEQ value` in Redis 8.4.
struct Comparison {
    condition: Condition,
    /// Whether the digest is malformed. The condition is then right only for an absent key.
    has_invalid_digest: bool,
}

impl Comparison {
    /// Parses argument `i` and the next one. Returns `None` if argument `i` is another option.
    fn parse(call: &Invocation<'_>, i: usize) -> Option<Self> {
        let of_value = |condition| Self { condition, has_invalid_digest: false };
        let of_digest = |condition: fn(u64) -> Condition| {
            let text = std::str::from_utf8(&call[i + 1]).ok();
            let text = text.filter(|text| text.len() == 16 && !text.starts_with('+'));
            let digest = text.and_then(|text| u64::from_str_radix(text, 16).ok());
            Self { condition: condition(digest.unwrap_or(0)), has_invalid_digest: digest.is_none() }
        };

        match &call[i].to_ascii_uppercase()[..] {
            b"IFEQ" => Some(of_value(Condition::IfValue(call.bytes(i + 1)))),
            b"IFNE" => Some(of_value(Condition::UnlessValue(call.bytes(i + 1)))),
            b"IFDEQ" => Some(of_digest(Condition::IfDigest)),
            b"IFDNE" => Some(of_digest(Condition::UnlessDigest)),
            _ => None,
        }
    }
}

/// Plans a write whose digest is malformed. As in Redis, that is an error only if the key exists, so
/// a client can send a placeholder for a key that it hasn't found.
fn only_if_absent(call: &Invocation<'_>, write: Command, shape: ReplyShape) -> PlanResult {
    let name = call.spec.name;
    let write_reply = move |answer: &Answer, out: &mut ReplyWriter<'_>| match answer {
        Answer::Nested(None) => out.error("ERR digest must be exactly 16 hexadecimal characters"),
        Answer::Nested(Some(answers)) => shape.write(name, &mut answers.iter(), out),
        failure => shape.write(name, &mut std::slice::from_ref(failure).iter(), out),
    };

    let tests = vec![Test { key: call.key(1), condition: IfAbsent }];
    execute(Command::When { tests, then: vec![write] }, ReplyShape::of(write_reply))
}

/// The command that deletes a key if the condition holds.
fn delete_if(call: &Invocation<'_>, condition: Condition) -> Command {
    let key = call.key(1);
    let tests = vec![Test { key: key.clone(), condition }];
    Command::When { tests, then: vec![Command::Delete(key)] }
}

/// Writes the reply to DELEX with a condition. Unlike other commands, it gives no WRONGTYPE in Redis.
fn write_delex(answer: &Answer, out: &mut ReplyWriter<'_>) {
    match answer {
        Answer::Failed(Failure::WrongType) => {
            out.error("ERR Key should be of string type if conditions are specified")
        }
        _ => ReplyShape::Integer.write("delex", &mut std::slice::from_ref(answer).iter(), out),
    }
}

fn delex(call: &mut Invocation<'_>) -> PlanResult {
    match call.len() {
        2 => execute(Command::Delete(call.key(1)), ReplyShape::Integer),
        4 => match Comparison::parse(call, 2) {
            Some(Comparison { has_invalid_digest: true, .. }) => {
                only_if_absent(call, Command::Delete(call.key(1)), ReplyShape::Integer)
            }
            Some(Comparison { condition, .. }) => {
                execute(delete_if(call, condition), ReplyShape::of(write_delex))
            }
            None => Err("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE".into()),
        },
        _ => Err(wrong_arity("delex")),
    }
}

/// MSETEX sets all keys or none, with the same TTL.
fn msetex(call: &mut Invocation<'_>) -> PlanResult {
    let count = parse_i64(&call[1]).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|&count| count > 0).ok_or("ERR invalid numkeys value")?;
    if count > (call.len() - 2) / 2 {
        return Err(wrong_arity("msetex"));
    }

    let from = 2 + 2 * count;
    let options = SetOptions::of(call, from, Grammar::Set)?;
    let expiry = options.parse_expiry(call)?.unwrap_or(Expiry::Never);
    if options.get || !matches!(options.condition, None | Some(IfAbsent | IfPresent)) {
        return Err(SYNTAX);
    }

    let keys = (2..from).step_by(2);
    let test = |i| Some(Test { key: call.key(i), condition: options.condition.clone()? });
    let tests = keys.clone().filter_map(test).collect();
    let set = |i| conditional_set(call.key(i), call.bytes(i + 1), expiry, Always);
    execute(Command::When { tests, then: keys.map(set).collect() }, ReplyShape::Integer)
}

fn set(call: &mut Invocation<'_>) -> PlanResult {
    let key = call.key(1);
    let value = call.bytes(2);
    if call.len() == 3 {
        return execute(Command::set(key, value), ReplyShape::Ok);
    }

    let options = SetOptions::of(call, 3, Grammar::Set)?;
    let expiry = options.parse_expiry(call)?.unwrap_or(Expiry::Never);
    let condition = options.condition.unwrap_or(Always);
    let set = conditional_set(key.clone(), value, expiry, condition);
    if options.has_invalid_digest {
        let no_old_value = ReplyShape::of(|answer, out| match answer {
            Answer::Failed(_) => {
                ReplyShape::Ok.write("set", &mut std::slice::from_ref(answer).iter(), out)
            }
            _ => out.null(),
        });
        return only_if_absent(call, set, if options.get { no_old_value } else { ReplyShape::Ok });
    }
    if options.get {
        return execute(Command::exchange(key, set), ReplyShape::OldValue);
    }
    execute(set, ReplyShape::Ok)
}

/// SETEX and PSETEX, whose TTL is in units of this many milliseconds.
fn setex(call: &mut Invocation<'_>, unit_ms: i64) -> PlanResult {
    let expiry = TimeUnit { unit_ms, absolute: false }.positive(&call[2], call.spec.name)?;
    execute(conditional_set(call.key(1), call.bytes(3), expiry, Always), ReplyShape::Ok)
}

/// Checks that each key is followed by a value.
fn check_pairs(call: &Invocation<'_>) -> Result<(), CommandError> {
    if call.len().is_multiple_of(2) { Err(wrong_arity(call.spec.name)) } else { Ok(()) }
}

fn setrange(call: &mut Invocation<'_>) -> PlanResult {
    let offset = u64::try_from(call.integer(2)?).map_err(|_| "ERR offset is out of range")?;
    let value = call.bytes(3);
    // An empty value changes nothing, whatever the offset is.
    let offset = if value.is_empty() { 0 } else { offset };

    match u32::try_from(offset) {
        Ok(offset) if offset as usize + value.len() <= call.limits.value_bytes => {
            execute(Command::SetRange { key: call.key(1), offset, value }, ReplyShape::Integer)
        }
        // Redis refuses this too, so it cancels no transaction.
        _ if offset.saturating_add(value.len() as u64) > REDIS_STRING_BYTES => {
            call.reply(|out| out.error(STRING_TOO_LONG))
        }
        _ => Err(STRING_TOO_LONG.into()),
    }
}

fn increment(call: &Invocation<'_>, by: i64) -> PlanResult {
    execute(Command::Increment { key: call.key(1), by }, ReplyShape::Integer)
}

fn lcs(call: &mut Invocation<'_>) -> PlanResult {
    let mut lcs = Lcs::default();
    let mut args = 3..call.len();
    while let Some(i) = args.next() {
        if call.is(i, "LEN") {
            lcs.length_only = true;
        } else if call.is(i, "IDX") {
            lcs.positions = true;
        } else if call.is(i, "WITHMATCHLEN") {
            lcs.with_lengths = true;
        } else if call.is(i, "MINMATCHLEN") {
            lcs.min_match_length = call.integer(args.next().ok_or(SYNTAX)?)?.max(0);
        } else {
            return Err(SYNTAX);
        }
    }
    if lcs.length_only && lcs.positions {
        return Err("ERR If you want both the length and indexes, please just use IDX.".into());
    }

    let commands = vec![Command::Get(call.key(1)), Command::Get(call.key(2))];
    Ok(Plan::Execute(commands, ReplyShape::Lcs(lcs)))
}

fn increment_float(call: &mut Invocation<'_>) -> PlanResult {
    let infinities = ["inf", "+inf", "-inf", "infinity", "+infinity", "-infinity"];
    if !infinities.iter().any(|arg| call.is(2, arg)) {
        let increment = Command::IncrementFloat { key: call.key(1), by: call.bytes(2) };
        return execute(increment, ReplyShape::Bulk);
    }

    // The command fails in any case, but as in Redis, the error for a non-numeric value takes
    // precedence.
    let write = |answer: &Answer, out: &mut ReplyWriter<'_>| match answer {
        Answer::Item(Some(item)) if Decimal::parse(&item.value).is_none() => {
            out.error("ERR value is not a valid float")
        }
        _ => out.error("ERR increment would produce NaN or Infinity"),
    };
    get(call, 1, ReplyShape::of_string(write))
}
