//! Commands on keys, whatever their values are.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::peek::{ByteRange, Peeked, peek};
use super::plan::{
    Continuation, Invocation, Plan, PlanResult, PlanStep, Spec, batch_request, execute, mismatch,
};
use super::reply::shape::ReplyShape;
use super::reply::writer::ReplyWriter;
use crate::request::syntax::{CommandError, SYNTAX, TimeUnit, parse_cursor};
use crate::request::{
    Answer, Batch, Call, Command, Consistency, EvictionOrder, Expiry, Key, MAX_PARTS, Only,
    Request, Verb,
};
use crate::types::base::limit_errors::{TOO_MANY_KEYS_TO_LIST, TOO_MANY_KEYS_TO_SCAN};
use crate::types::collection::Kind;
use crate::types::{Args, Route, commands};
use crate::util::encoding::parse_i64;

/// Redis calls a string up to this length embedded.
const EMBEDDED_BYTES: usize = 44;

const SECONDS: TimeUnit = TimeUnit { unit_ms: 1000, absolute: false };
const MILLISECONDS: TimeUnit = TimeUnit { unit_ms: 1, absolute: false };
const UNIX_SECONDS: TimeUnit = TimeUnit { unit_ms: 1000, absolute: true };
const UNIX_MILLISECONDS: TimeUnit = TimeUnit { unit_ms: 1, absolute: true };

commands! {
    static COMMANDS: [Spec];

    group "generic"
    /// Copies a key.
    "COPY source destination [DB destination-db] [REPLACE]"
    "copy" -3 [GROWS] [Keyspace Write] [READ.at(1), REPLACE.at(2)] => copy;
    /// Deletes keys.
    "DEL key [key ...]"
    "del" -2 [] [Keyspace Write] [DELETE.rest(1, 1)], route: Route::Split =>
        |call| call.for_each_key(), verb: Some(Verb::Delete);
    /// Counts how many of the keys exist.
    "EXISTS key [key ...]"
    "exists" -2 [NO_TOUCH] [Keyspace Read Fast] [INSPECT.rest(1, 1)], route: Route::Split =>
        |call| call.for_each_key(), verb: Some(Verb::Exists);
    /// Sets a TTL in seconds.
    "EXPIRE key seconds [NX | XX | GT | LT]"
    "expire" -3 [] [Keyspace Write Fast] [UPDATE.at(1)] => |call| expire(call, SECONDS);
    /// Sets a key's expiry time as a Unix time in seconds.
    "EXPIREAT key unix-time-seconds [NX | XX | GT | LT]"
    "expireat" -3 [] [Keyspace Write Fast] [UPDATE.at(1)] => |call| expire(call, UNIX_SECONDS);
    /// Returns a key's expiry time as a Unix time in seconds.
    "EXPIRETIME key"
    "expiretime" 2 [NO_TOUCH] [Keyspace Read Fast] [READ.at(1)] =>
        |call| time(call, Command::Deadline, 1000);
    /// Returns the keys that match a pattern.
    "KEYS pattern"
    "keys" 2 [] [Keyspace Read Dangerous], route: Route::List => |call| {
        if call.state.is_in_transaction() {
            return keys_in_transaction(call);
        }

        let db = call.state.settings.db;
        let pattern = call.bytes(1);
        let search = KeysScan { db, pattern, found: Vec::new(), max_bytes: call.limits.reply_bytes };
        Ok(Plan::Request(search.step(0, 0, call.state.settings.consistency)))
    }, answer_limit: Some(|answers| match answers {
        [Answer::Names { cursor: 1.., .. }] => Err(TOO_MANY_KEYS_TO_SCAN),
        _ => Ok(()),
    });
    /// Moves a key to another database.
    "MOVE key db"
    "move" 3 [] [Keyspace Write Fast] [MODIFY.at(1)] => |call| {
        let from = call.key(1);
        let to = Key { db: call.db(2)?, name: from.name.clone() };
        if from == to {
            return Err(SAME_OBJECT.into());
        }
        execute(Command::Rename { from, to, replace: false }, ReplyShape::Copied)
    };
    /// Returns the encoding that Redis would use for a value.
    "OBJECT ENCODING key"
    "object|encoding" 3 [NO_TOUCH] [Keyspace Read] [INSPECT.at(2)] => |call| {
        let beginning = ByteRange { from: 0, to: EMBEDDED_BYTES as i64 };
        peek(call, 2, beginning, |peeked, out| match peeked.answer {
            Answer::Collection(collection) => {
                out.bulk(format!("{:?}", collection.encoding).to_lowercase())
            }
            Answer::Item(Some(_)) => out.bulk(encoding_of(peeked.bytes)),
            _ => out.null(),
        })
    };
    /// Returns a key's access frequency, if the node has an LFU policy.
    "OBJECT FREQ key"
    "object|freq" 3 [LOCAL NO_SCRIPT NO_TOUCH NO_HITS] [Keyspace Read] [INSPECT.at(2)] =>
        |call| usage(call, UseFigure::Frequency);
    /// Returns a key's idle time, unless the node has an LFU policy.
    "OBJECT IDLETIME key"
    "object|idletime" 3 [LOCAL NO_SCRIPT NO_TOUCH NO_HITS] [Keyspace Read] [INSPECT.at(2)] =>
        |call| usage(call, UseFigure::IdleTime);
    /// Returns 1 if the key exists.
    "OBJECT REFCOUNT key"
    "object|refcount" 3 [NO_TOUCH] [Keyspace Read] [INSPECT.at(2)] => |call| {
        peek(call, 2, ByteRange::NONE, |peeked, out| match peeked.answer.version() {
            0 => out.null(),
            _ => out.integer(1),
        })
    };
    /// Removes a key's TTL.
    "PERSIST key"
    "persist" 2 [] [Keyspace Write Fast] [UPDATE.at(1)] => |call| {
        execute(Command::Expire { key: call.key(1), expiry: Expiry::Never }, ReplyShape::Integer)
    };
    /// Sets a TTL in milliseconds.
    "PEXPIRE key milliseconds [NX | XX | GT | LT]"
    "pexpire" -3 [] [Keyspace Write Fast] [UPDATE.at(1)] => |call| expire(call, MILLISECONDS);
    /// Sets a key's expiry time as a Unix time in milliseconds.
    "PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]"
    "pexpireat" -3 [] [Keyspace Write Fast] [UPDATE.at(1)] =>
        |call| expire(call, UNIX_MILLISECONDS);
    /// Returns a key's expiry time as a Unix time in milliseconds.
    "PEXPIRETIME key"
    "pexpiretime" 2 [NO_TOUCH] [Keyspace Read Fast] [READ.at(1)] =>
        |call| time(call, Command::Deadline, 1);
    /// Returns a key's remaining TTL in milliseconds.
    "PTTL key"
    "pttl" 2 [NO_TOUCH] [Keyspace Read Fast] [READ.at(1)] => |call| time(call, Command::Ttl, 1);
    /// Returns a random key.
    "RANDOMKEY"
    "randomkey" 1 [] [Keyspace Read] => |call| {
        let db = call.state.settings.db;
        let seed = call.state.rng.random();
        if call.state.is_in_transaction() {
            let shape = ReplyShape::of(write_random);
            return execute(Command::RandomKey { db, seed }, shape);
        }
        Ok(Plan::Request(random_step(db, seed, call.state.settings.consistency)))
    };
    /// Renames a key.
    "RENAME key newkey"
    "rename" 3 [] [Keyspace Write] [TAKE.at(1), REPLACE.at(2)] => |call| {
        let rename = Command::Rename { from: call.key(1), to: call.key(2), replace: true };
        execute(rename, ReplyShape::Ok)
    };
    /// Renames a key if the new name doesn't exist.
    "RENAMENX key newkey"
    "renamenx" 3 [] [Keyspace Write Fast] [TAKE.at(1), CREATE.at(2)] => |call| {
        let rename = Command::Rename { from: call.key(1), to: call.key(2), replace: false };
        execute(rename, ReplyShape::Integer)
    };
    /// Iterates over the keys of a database with a cursor.
    "SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]"
    "scan" -2 [] [Keyspace Read] => scan;
    /// Marks keys as used, and counts how many of them exist.
    "TOUCH key [key ...]"
    "touch" -2 [ALWAYS_TOUCHES] [Keyspace Read Fast] [INSPECT.rest(1, 1)], route: Route::Split =>
        |call| call.for_each_key(), verb: Some(Verb::Exists);
    /// Returns a key's remaining TTL in seconds.
    "TTL key"
    "ttl" 2 [NO_TOUCH] [Keyspace Read Fast] [READ.at(1)] => |call| time(call, Command::Ttl, 1000);
    /// Returns the type of a value.
    "TYPE key"
    "type" 2 [NO_TOUCH] [Keyspace Read Fast] [INSPECT.at(1)] => |call| {
        peek(call, 1, ByteRange::NONE, |peeked, out| out.simple(match peeked.answer {
            Answer::Collection(collection) => collection.kind.name(),
            Answer::Item(Some(_)) => "string",
            _ => "none",
        }))
    };
    /// Deletes keys.
    "UNLINK key [key ...]"
    "unlink" -2 [] [Keyspace Write Fast] [DELETE.rest(1, 1)], route: Route::Split =>
        |call| call.for_each_key(), verb: Some(Verb::Delete);

    group "server"
    /// Counts the keys of a database.
    "DBSIZE"
    "dbsize" 1 [] [Keyspace Read Fast], route: Route::Count =>
        |call| execute(Command::Count { db: call.state.settings.db }, ReplyShape::Integer);
    /// Deletes all keys.
    "FLUSHALL [ASYNC | SYNC]"
    "flushall" -1 [] [Keyspace Write Dangerous] => |call| flush(call, None);
    /// Deletes all keys of a database.
    "FLUSHDB [ASYNC | SYNC]"
    "flushdb" -1 [] [Keyspace Write Dangerous] => |call| flush(call, Some(call.state.settings.db));
    /// Returns the memory that a key takes.
    "MEMORY USAGE key [SAMPLES count]"
    "memory|usage" -3 [NO_TOUCH NO_HITS] [Read] [INSPECT.at(2)] => memory_usage;
}

/// About how many keys KEYS examines per request.
const KEYS_PER_STEP: u32 = 4096;

/// About how many keys KEYS examines in a transaction that can't run like a script. No scan examines
/// more.
const MAX_KEYS_IN_TRANSACTION: u32 = 10_000;

/// The maximum number of keys that one SCAN examines.
const MAX_SCAN_COUNT: i64 = 100_000;

/// The charge of a short string besides its name and value.
const ITEM_CHARGE_BYTES: usize = 27;

const ONLY_EXPIRED: &str = "ERR RANDOMKEY has met only keys that have just expired: retry later";

const SAME_OBJECT: &str = "ERR source and destination objects are the same";

/// Replies with the remaining time or the expiry time of a key, whichever `command` reads.
fn time(call: &Invocation<'_>, command: fn(Key) -> Command, unit_ms: u64) -> PlanResult {
    execute(command(call.key(1)), ReplyShape::Time { unit_ms })
}

/// Parses the condition of an EXPIRE command.
fn parse_expire_condition(call: &Invocation<'_>) -> Result<Option<Only>, CommandError> {
    let mut nx = false;
    let mut xx = false;
    let mut gt = false;
    let mut lt = false;
    for i in 3..call.len() {
        match &call[i].to_ascii_uppercase()[..] {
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

/// EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT.
fn expire(call: &Invocation<'_>, unit: TimeUnit) -> PlanResult {
    let only = parse_expire_condition(call)?;
    let expiry = unit.expiry(&call[2], call.spec.name)?;
    let key = call.key(1);
    let command = match only {
        Some(only) => Command::ExpireOnly { key, expiry, only },
        None => Command::Expire { key, expiry },
    };
    execute(command, ReplyShape::Integer)
}

fn copy(call: &mut Invocation<'_>) -> PlanResult {
    let from = call.key(1);
    let mut to = call.key(2);
    let mut replace = false;

    let mut args = 3..call.len();
    while let Some(i) = args.next() {
        if call.is(i, "REPLACE") {
            replace = true;
        } else if call.is(i, "DB") {
            to.db = call.db(args.next().ok_or(SYNTAX)?)?;
        } else {
            return Err(SYNTAX);
        }
    }

    if from == to {
        return Err(SAME_OBJECT.into());
    }
    execute(Command::Copy { from, to, replace }, ReplyShape::Copied)
}

/// ASYNC and SYNC mean the same here: the state machine frees the memory in small steps.
fn flush(call: &Invocation<'_>, db: Option<u8>) -> PlanResult {
    let is_known =
        call.len() == 1 || (call.len() == 2 && (call.is(1, "ASYNC") || call.is(1, "SYNC")));
    if is_known { execute(Command::Clear { db }, ReplyShape::Ok) } else { Err(SYNTAX) }
}

fn scan(call: &mut Invocation<'_>) -> PlanResult {
    let cursor = parse_cursor(&call[1])?;

    let mut count = 10;
    let mut pattern = None;
    // This becomes `Some(None)` for an unknown type, which matches no key.
    let mut kind = None;
    for i in (2..call.len()).step_by(2) {
        if i + 1 == call.len() {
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
            kind = Some(Kind::ALL.into_iter().find(|kind| call.is(i + 1, kind.name())));
        } else {
            return Err(SYNTAX);
        }
    }

    let count = count.min(MAX_SCAN_COUNT) as u32;
    let db = call.state.settings.db;
    let (scan, type_matches) = match kind {
        Some(Some(kind)) => (Command::ScanKind { db, cursor, count, pattern, kind }, true),
        // No key has an unknown type, so the reply then keeps only the cursor.
        _ => (Command::Scan { db, cursor, count, pattern }, kind.is_none()),
    };

    let shape = ReplyShape::of(move |answer, out| {
        let Answer::Names { cursor, names } = answer else { return out.null() };
        out.array(2);
        out.bulk(cursor.to_string());
        out.list(if type_matches { &names[..] } else { &[] });
    });
    execute(scan, shape)
}

/// Plans KEYS in a transaction. One scan covers only a small database, so the transaction runs like
/// a script, which can take several turns.
fn keys_in_transaction(call: &Invocation<'_>) -> PlanResult {
    let db = call.state.settings.db;
    let command = Command::Call(Call::new(db, false, Args::of([b"_keys", &call[1]].into_iter()))?);

    let shape = ReplyShape::of(|answer, out| match answer {
        Answer::Value(value) => out.value(value),
        Answer::Names { cursor: 0, names } => out.list(names),
        _ => out.error(TOO_MANY_KEYS_TO_SCAN),
    });
    execute(command, shape)
}

fn one_scan(db: u8, pattern: Bytes) -> Command {
    Command::Scan { db, cursor: 0, count: MAX_KEYS_IN_TRANSACTION, pattern: Some(pattern) }
}

/// Turns each KEYS of a transaction into one scan, if the transaction can't run like a script,
/// because it flushes or names too many keys.
pub fn fall_back_to_scans(batch: &mut Batch) {
    let flushes = batch.commands.iter().any(|command| matches!(command, Command::Clear { .. }));
    if !flushes && batch.work() <= MAX_PARTS {
        return;
    }

    for command in &mut batch.commands {
        if let Command::Call(call) = command
            && call.lists_keys()
        {
            *command = one_scan(call.db(), call.args().bytes(1));
        }
    }
}

/// The state of KEYS. A node answers the first step of a client with [all keys](crate::fsm::listing).
/// Further steps follow only in a script, which holds back all writes.
struct KeysScan {
    db: u8,
    pattern: Bytes,
    found: Vec<Bytes>,
    max_bytes: usize,
}

impl KeysScan {
    /// Returns the next step. The keys found so far take `bytes`. Each step is as consistent as the
    /// first, because it may go to another shard.
    fn step(mut self, cursor: u64, bytes: usize, consistency: Consistency) -> PlanStep {
        let pattern = Some(self.pattern.clone());
        let scan = Command::Scan { db: self.db, cursor, count: KEYS_PER_STEP, pattern };
        let resume = move |answers: &[Answer], out: &mut ReplyWriter<'_>| {
            let [answer @ Answer::Names { cursor, names }] = answers else { return mismatch(out) };
            self.found.extend_from_slice(names);
            match bytes + answer.size_bytes() {
                sum if sum > self.max_bytes => out.error(TOO_MANY_KEYS_TO_LIST),
                _ if *cursor == 0 => out.list(&self.found),
                sum => return Some(self.step(*cursor, sum, consistency)),
            }
            None
        };
        (batch_request(vec![scan], consistency), Continuation::Then(bytes, Box::new(resume)))
    }
}

/// Asks for a random key, and again while the node meets only expired keys.
fn random_step(db: u8, seed: u64, consistency: Consistency) -> PlanStep {
    let resume = move |answers: &[Answer], out: &mut ReplyWriter<'_>| {
        let [answer @ Answer::Names { cursor, names }] = answers else { return mismatch(out) };
        if names.is_empty() && *cursor != 0 {
            let next_seed = SmallRng::seed_from_u64(seed).random();
            return Some(random_step(db, next_seed, consistency));
        }
        write_random(answer, out);
        None
    };
    let request = batch_request(vec![Command::RandomKey { db, seed }], consistency);
    (request, Continuation::Then(0, Box::new(resume)))
}

/// Writes the reply to RANDOMKEY.
fn write_random(answer: &Answer, out: &mut ReplyWriter<'_>) {
    match answer {
        Answer::Names { names, .. } if let Some(name) = names.first() => out.bulk(name),
        Answer::Names { cursor: 1.., .. } => out.error(ONLY_EXPIRED),
        _ => out.null(),
    }
}

/// Returns the encoding that Redis uses for a string that was just set. Redis changes it to `raw`
/// when a command alters the string, which isn't tracked here.
fn encoding_of(value: &[u8]) -> &'static str {
    if parse_i64(value).is_some() {
        "int"
    } else if value.len() <= EMBEDDED_BYTES {
        "embstr"
    } else {
        "raw"
    }
}

/// A figure about the use of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UseFigure {
    Frequency,
    IdleTime,
}

/// OBJECT FREQ, which needs an LFU policy on this node, and IDLETIME, which needs another policy.
///
/// Each node has its own figures about the use of keys, which [`Request::Usage`] fetches. That request
/// counts as a keyspace hit or miss, so the declarations of both commands keep a transaction from
/// counting the key again.
fn usage(call: &Invocation<'_>, figure: UseFigure) -> PlanResult {
    const NOTE: &str = "Please note that when switching between policies at runtime LRU and LFU \
                        data will take some time to adjust.";
    let refuse = |why| Err(format!("ERR An LFU maxmemory policy is {why}. {NOTE}").into());
    let has_lfu = matches!(call.node.counts().memory.eviction.order(), Some(EvictionOrder::Lfu));
    if figure == UseFigure::Frequency && !has_lfu {
        return refuse("not selected, access frequency not tracked");
    }
    if figure == UseFigure::IdleTime && has_lfu {
        return refuse("selected, idle time not tracked");
    }

    // The node doesn't know when the key was used before it started.
    let uptime_s = call.node.view().uptime.as_secs().cast_signed();
    let shape = ReplyShape::Custom(Box::new(move |answers, out| match answers.as_slice() {
        [_, Answer::Integer(uses)] if figure == UseFigure::Frequency => out.integer(*uses),
        [Answer::Integer(idle_s), _] => out.integer(uptime_s.min(*idle_s)),
        _ => out.null(),
    }));

    let key = call.key(2);
    let read = read_before_usage(key.db, call.state.settings.consistency);
    let query = (Request::Usage(key), Continuation::Write(shape));
    // In a transaction, EXEC sends the two reads and the query itself: see `before_exec.rs`.
    if call.state.is_in_transaction() {
        return Ok(Plan::Request(query));
    }

    // This node has to apply the connection's earlier commands before the query, so two dummy reads
    // precede it. The first waits for those commands, but a follower may forward it to the leader
    // behind them. Only the second is sure to wait until this node has applied them too.
    let held_bytes = 0;
    let after_read = |next: PlanStep| {
        (read.clone(), Continuation::Then(held_bytes, Box::new(|_, _| Some(next))))
    };
    Ok(Plan::Request(after_read(after_read(query))))
}

/// The read that is sent twice before a [`Request::Usage`], and uses no key. The first time, it waits
/// for the connection's earlier commands. A follower may forward it behind them, so only the second
/// is sure to wait until this node has applied them.
pub fn read_before_usage(db: u8, consistency: Consistency) -> Request {
    batch_request(vec![Command::Count { db }], consistency)
}

fn memory_usage(call: &mut Invocation<'_>) -> PlanResult {
    let is_known =
        call.len() == 3 || (call.len() == 5 && call.is(3, "SAMPLES") && call.integer(4)? >= 0);
    if !is_known {
        return Err(SYNTAX);
    }

    let bytes = call[2].len() + ITEM_CHARGE_BYTES;
    peek(call, 2, ByteRange::NONE, move |Peeked { answer, length, .. }, out| match answer {
        Answer::Collection(collection) => out.integer(collection.memory_bytes as i64),
        Answer::Item(Some(_)) => out.integer((length + bytes) as i64),
        _ => out.null(),
    })
}
