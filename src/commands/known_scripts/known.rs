//! The table of known scripts, and the commands that have the same effect.
//!
//! Pitfall: the effect has to be the same in every case, even if a command fails. A failed command
//! ends a script, and a `Chain`, but neither a batch nor a `When`. There, the commands after one
//! that can fail must have no effect if it fails.
//!
//! | purpose | libraries |
//! |---|---|
//! | releasing and extending locks | redis-py and valkey-py (also reacquiring), `redlock` 4 and 5 for JavaScript (also acquiring), pottery (also the remaining time), redsync, ioredis-lock, redis-semaphore |
//! | releasing locks | redlock-py, aioredlock (also locking and the remaining time), phpredis' sessions, Laravel, aiocache |
//! | caches | Laravel's `Cache::add`, aiocache's compare-and-set, django-redis' `incr` |
//! | rate limits | limits and Flask-Limiter (fixed window), rate-limit-redis 3 to 6 (increment, get), rate-limiter-flexible (increment) |
//!
//! In a cluster without Lua, `EVAL` also recognises a script whose comments, white space or quotes differ.
//! A script that runs as its equivalent differs from Redis in these ways:
//!
//! | command | difference from Redis |
//! |---|---|
//! | `SCRIPT LOAD`, `EVAL` | Only this connection knows such a variant by its digest, and it remembers the last 128. Elsewhere `EVALSHA` returns `NOSCRIPT`. |
//! | `EVAL_RO`, `EVALSHA_RO` | They refuse a script that could write before they run it. |
//! | all | Fewer keys or arguments than the script uses are an error. |
//! | extending a redis-py lock | The added time has to be a whole number below 2^53, even if the lock isn't held. |
//! | rate-limit-redis, rate-limiter-flexible | The window has to be a positive whole number below 2^53. Otherwise nothing is counted. |
//! | limits | The amount has to be below 2^53. |

use bytes::Bytes;

use super::reply::{Branch, CallSite, ReplyRule, Returns};
use crate::request::syntax::{CommandError, NOT_AN_INTEGER, SYNTAX, TimeUnit};
use crate::request::{Command, Condition, Expiry, Key, Only, Test};
use crate::util::encoding::parse_i64;

/// The commands that replace a script, and the rule that makes the reply of their answers.
pub type Translation = Result<(Vec<Command>, ReplyRule), CommandError>;

/// A script that the node recognizes.
#[derive(Debug)]
pub struct Script {
    /// Its name in error messages and tests.
    pub name: &'static str,
    /// The SHA-1 of its source as the library sends it, in hexadecimal digits.
    pub digest: &'static str,
    /// The SHA-1 of the tokens of its source, as [`normalize`](super::lua::normalize) returns them.
    pub token_digest: &'static str,
    /// The commands that its source calls, in the order of the source, with spaces between them.
    pub calls: &'static str,
    /// The lines of these calls.
    pub call_lines: &'static [usize],
    /// The minimum number of keys.
    pub keys: usize,
    /// The minimum number of arguments.
    pub arguments: usize,
    /// Returns the commands that have the same effect.
    pub run: fn(&Arguments) -> Translation,
}

/// The keys and arguments of a call.
#[derive(Debug)]
pub struct Arguments {
    pub keys: Vec<Key>,
    pub values: Vec<Bytes>,
}

/// Builds the specs: name, keys, arguments, function, calls, both digests, and lines of calls.
macro_rules! scripts {
    ($($name:literal $keys:literal $arguments:literal $run:path, $calls:literal,
        $digest:literal $token_digest:literal $call_lines:expr;)+) => {
        &[$(Script {
            name: $name,
            digest: $digest,
            token_digest: $token_digest,
            calls: $calls,
            call_lines: &$call_lines,
            keys: $keys,
            arguments: $arguments,
            run: $run,
        },)+]
    };
}

/// All known scripts. Those with the same effect are next to each other.
pub const SCRIPTS: &[Script] = scripts! {
    "redis_py_release" 1 1 release, "get del",
        "c3f8721cbb97f72bc19e972846bd7aaf91901658" "98acd4789ea1dc5337a7e5195ff7278e4632e002" [2, 6];
    "redlock_py_release" 1 1 release, "get del",
        "4e92fdc63815b3a0a2dd1c1df3694de73607c88d" "2ef754ffeeb31596df704e628f2802d8da174b65" [2, 3];
    "pottery_release" 1 1 release, "get del",
        "a4aada0b36710970eedaaaeec4a6b7d8c78c4f80" "2ef754ffeeb31596df704e628f2802d8da174b65" [2, 3];
    "aiocache_release" 1 1 release, "get del",
        "ae3671744a5dbb24ea37ef607b8b10ac7856d43e" "2ef754ffeeb31596df704e628f2802d8da174b65" [1, 1];
    "ioredis_lock_release" 1 1 release, "get del",
        "4dbb87cd80182f627d42cf6042188ecf00a1ff12" "91f9f41c16b20ff7a8224676905f043b1b65c2a2" [1, 2];
    "redis_semaphore_release" 1 1 release, "get del",
        "7157921a7cc7cfba979acf6d63f073151df17d12" "59fc40c2430dadce9e370e8dfef3ec570358c663" [5, 6];
    "phpredis_release" 1 1 release, "get del",
        "b70c2384248f88e6b75b9f89241a180f856ad852" "2ef754ffeeb31596df704e628f2802d8da174b65" [1, 1];
    "redsync_release" 1 1 release_or_gone, "get del",
        "e950836ed1e694540c503ef9972b8de518044d3b" "26678605f946a1b807664a0bf0ec42203bdec23a" [2, 4];
    "redis_py_reacquire" 1 2 touch, "get pexpire",
        "1cac51482acf5858da00f6d685d68f886cd6b6b2" "c7520133598f3822cbee597d0c465e9be8a464c1" [2, 6];
    "pottery_extend" 1 2 touch, "get pexpire",
        "ba015a80261b616e7a62d35df0b8e3edbe6c9414" "7c388415956e34d8c2742730b4e43d18b8498a24" [2, 3];
    "ioredis_lock_extend" 1 2 touch, "get pexpire",
        "50f5ab4d38adaf78b662a67356cf1fe302b3e00f" "62fa51931c7089020e168d0219e2ae1754dfa7df" [1, 2];
    "redis_semaphore_refresh" 1 2 touch, "get pexpire",
        "594683e49a64ebaf975caf5f8079a1d097c438f1" "60f3e9f1361c2676028697e8f3d52c74f07801a2" [6, 9];
    "redis_py_extend" 1 3 extend, "get pttl pexpire",
        "a4e8783852e6b949f9ef3a97212805108459a890" "88ceb7a0abff8883fbc5a7197c401e15f9891838" [2, 6, 18];
    "redsync_touch_or_set" 1 2 touch_or_set, "get pexpire set",
        "b6b55c439e02c6f52ffb8be7ec8c0d0ac816ea79" "861cd4a1e237959baf1ae1fdc991caeeaabd1fb4" [2, 3, 4];
    "pottery_acquired" 1 1 time_held, "get pttl",
        "f5f7bd3a3aa4a63c507c1155c5ea1219b350d992" "3c1b57984c3b36aae6025091f273540f1be3767f" [2, 3];
    "redlock_4_acquire" 0 2 acquire_all, "exists set",
        "e5a322e2634ef59a516e8ea150cb085afafee684" "803cad641502712bf1dc2640f67a29ee67794838" [4, 11];
    "redlock_5_acquire" 0 2 acquire_all, "exists set",
        "96da70f7716f27d278a5218544df37fd8b0a5e4c" "803cad641502712bf1dc2640f67a29ee67794838" [4, 11];
    "redlock_4_extend" 0 2 extend_all, "get set",
        "ce46f80993d5dac20dd066eb301a4e37994bdbed" "6a3c2ff3a9edeacd0f3a7829fcf985b35004a411" [4, 11];
    "redlock_5_extend" 0 2 extend_all, "get set",
        "aed6f382e410db8ba7926d4e5e9aab410bf2a78a" "6a3c2ff3a9edeacd0f3a7829fcf985b35004a411" [4, 11];
    "redlock_4_release" 0 1 release_all, "get del",
        "0f0f23b9048b36752b5be114f357ba083449f908" "0f0e56a413a5876df0cb55a927812291b1b1fb5e" [5, 6];
    "redlock_5_release" 0 1 release_all, "get del",
        "e4612211c9f8f51c257e26e056b0a654b3187242" "0f0e56a413a5876df0cb55a927812291b1b1fb5e" [5, 6];
    "aioredlock_set" 1 2 aioredlock_set, "get set",
        "aecadef15d24ccd9360d8641cdec8e0337a0d343" "27554dff6a0cf6f51f9197a0422784e26d98d3c4" [2, 4];
    "aioredlock_unset" 1 1 aioredlock_unset, "get del",
        "0e084295a6567dabd5b7d5b4c99018cff95fceff" "9e6ecbc3cdb9328bc159f9c773ee3d3ac7687ad1" [2, 6];
    "aioredlock_ttl" 1 1 aioredlock_ttl, "get ttl",
        "2239e3d89e276c90ec523515c30bcf0071823c7e" "a26a0c3855f77edcba93f8df44494a68b0cc1280" [2, 6];
    "laravel_add" 1 2 add, "exists setex",
        "a08c9c69b7c07ae2485190873b90d128a23e502d" "355f0e9bdc44eacfdae05836c3c493b27f0ff4c7" [1, 1];
    "aiocache_cas" 1 2 compare_and_set, "get set set",
        "782e993d12091daacc7a3164ddf5c4624fe56042" "6dce54575faf97b6e8ced8a89574cdfc9a955a29" [1, 1, 1];
    "django_redis_incr_present" 1 1 increment_present, "exists incrby",
        "f4a7da3e5d8ea3b46642af08427151cae0190400" "d7c0c0cea1c932469c84332eda251fbec1e75cae" [2, 4];
    "django_redis_incr" 1 1 increment, "incrby",
        "4d15273b16b10c15e1d9202cbe93c959ab7d250b" "2c58c27deafed9d19d9fed6e69e0004cc2ec3659" [2];
    "limits_incr_expire" 1 2 increment_window, "incrby expire",
        "628bd136a573a06b346879695681af12ccef300f" "072ea9f53c345167d1fb07553c6439b6627ad6c1" [3, 6];
    "rate_limiter_flexible_increment" 1 2 consume, "set incrby pttl expire",
        "a1de965f42e177aa339706bd580f049065eca79a" "d62ac90668cd75a14330326be7f3240f6cffcb46" [1, 1, 1, 1];
    "rate_limit_redis_3_increment" 1 2 hit_or_begin, "incr pttl pexpire",
        "3f424a504987d231baa2e19159bb5def8ad32f87" "0d0829ccac8e929e462241efc3a17804fec24420" [1, 2, 5];
    "rate_limit_redis_5_increment" 1 2 begin_or_hit, "pttl set incr pexpire",
        "81dbecea94d2d10514719b20ed51faf711529d9d" "0fc84d04c505136eec71f2e80d92a8d4d1640709" [3, 5, 8, 10];
    "rate_limit_redis_6_increment" 1 1 hit, "pttl set incr",
        "895b92e1712734e1b464999be23953485475357b" "61c1d01e914be7c8c9014dc7f5c4b935faa508fe" [2, 4, 7];
    "rate_limit_redis_get" 1 0 hits, "get pttl",
        "6aeb97ed6086dcdeafdc6fda3999a0d0e38ec96a" "fc82f32a768d9cfa9f69edb7b155b71496c4e152" [1, 2];
};

impl Arguments {
    /// The only key of the call.
    fn key(&self) -> Key {
        self.keys[0].clone()
    }

    fn value(&self, i: usize) -> Bytes {
        self.values[i].clone()
    }

    fn integer(&self, i: usize) -> Result<i64, CommandError> {
        parse_i64(&self.values[i]).ok_or(NOT_AN_INTEGER)
    }

    /// Parses an integer that Lua represents exactly.
    fn safe_integer(&self, i: usize) -> Result<i64, CommandError> {
        let number = self.integer(i)?;
        let is_exact = number.unsigned_abs() < MAX_SAFE_INTEGER;
        is_exact.then_some(number).ok_or("ERR value is out of range".into())
    }

    /// Parses a TTL of PEXPIRE, or of EXPIRE if the unit is a second.
    fn time(&self, i: usize, unit_ms: i64, name: &str) -> Result<Expiry, CommandError> {
        TimeUnit { unit_ms, absolute: false }.expiry(&self.values[i], name)
    }

    /// Parses a TTL of SET, which has to be positive.
    fn positive(&self, i: usize, unit_ms: i64, name: &str) -> Result<Expiry, CommandError> {
        TimeUnit { unit_ms, absolute: false }.positive(&self.values[i], name)
    }
}

fn holds(key: Key, value: Bytes) -> Test {
    Test { key, condition: Condition::IfValue(value) }
}

fn is_absent(key: Key) -> Test {
    Test { key, condition: Condition::IfAbsent }
}

fn set(key: Key, value: Bytes, expiry: Expiry) -> Command {
    Command::Set { key, value, expiry, condition: Condition::Always }
}

/// Executes commands if all tests pass, and returns a value then. If an argument of the commands is
/// invalid, the reply is an error, but only if the tests pass, as in the script.
fn part(
    tests: Vec<Test>,
    then: Result<Vec<Command>, CommandError>,
    returns: Returns,
    call: CallSite,
) -> (Command, Branch) {
    let refusal = then.as_ref().err().cloned();
    (Command::When { tests, then: then.unwrap_or_default() }, Branch { returns, call, refusal })
}

/// The first part whose tests pass determines the reply. If there is none, it is `or`.
fn first_of(parts: impl IntoIterator<Item = (Command, Branch)>, or: Returns) -> Translation {
    let (commands, parts) = parts.into_iter().unzip();
    Ok((commands, ReplyRule::First(parts, or)))
}

/// Executes a command if the key holds the first argument. `name` is the command in the script,
/// which calls it after GET.
fn if_held(
    arguments: &Arguments,
    then: Result<Command, CommandError>,
    returns: Returns,
    name: &'static str,
) -> (Command, Branch) {
    let tests = vec![holds(arguments.key(), arguments.value(0))];
    part(tests, then.map(|command| vec![command]), returns, CallSite(name, 1))
}

fn release(arguments: &Arguments) -> Translation {
    let delete = Ok(Command::Delete(arguments.key()));
    first_of([if_held(arguments, delete, Returns::CommandResult, "del")], Returns::Number(0))
}

fn release_or_gone(arguments: &Arguments) -> Translation {
    let delete = Ok(Command::Delete(arguments.key()));
    let held = if_held(arguments, delete, Returns::CommandResult, "del");
    // After the deletion the key is absent as well, but then the first part determines the reply.
    let gone =
        part(vec![is_absent(arguments.key())], Ok(vec![]), Returns::Number(-1), CallSite("get", 0));
    first_of([held, gone], Returns::Number(0))
}

fn pexpire(arguments: &Arguments) -> Result<Command, CommandError> {
    let expiry = arguments.time(1, 1, "pexpire")?;
    Ok(Command::Expire { key: arguments.key(), expiry })
}

fn touch(arguments: &Arguments) -> Translation {
    let held = if_held(arguments, pexpire(arguments), Returns::CommandResult, "pexpire");
    first_of([held], Returns::Number(0))
}

/// Extends the lock if the client holds it. Otherwise it acquires the lock if that is free. SET
/// checks its time first, so an invalid time is an error even if another client holds the lock.
fn touch_or_set(arguments: &Arguments) -> Translation {
    let held = if_held(arguments, pexpire(arguments), Returns::CommandResult, "pexpire");
    let set = arguments.positive(1, 1, "set").map(|expiry| {
        let key = arguments.key();
        let value = arguments.value(0);
        vec![Command::Set { key, value, expiry, condition: Condition::IfAbsent }]
    });
    first_of(
        [held, part(Vec::new(), set, Returns::CommandResult, CallSite("set", 2))],
        Returns::Null,
    )
}

/// Extends a lock that has a TTL. The third argument decides whether the time is added to the
/// remaining one or replaces it.
fn extend(arguments: &Arguments) -> Translation {
    let key = arguments.key();
    let extend = if arguments.values[2] == "0" {
        Command::Expire { key, expiry: Expiry::LaterMs(arguments.safe_integer(1)?) }
    } else {
        let expiry = arguments.time(1, 1, "pexpire")?;
        Command::ExpireOnly { key, expiry, only: Only::IfAny }
    };

    let tests = vec![holds(arguments.key(), arguments.value(0))];
    let only = part(tests, Ok(vec![extend]), Returns::CommandResult, CallSite("pexpire", 2));
    first_of([only], Returns::Number(0))
}

fn time_held(arguments: &Arguments) -> Translation {
    let time = Ok(Command::Ttl(arguments.key()));
    first_of([if_held(arguments, time, Returns::Milliseconds, "pttl")], Returns::Number(0))
}

/// Sets every key if all tests pass, and returns their number, else 0.
fn set_all(arguments: &Arguments, test: impl Fn(Key) -> Test) -> Translation {
    let tests = arguments.keys.iter().cloned().map(test).collect();
    let sets = arguments.positive(1, 1, "set").map(|expiry| {
        let keys = arguments.keys.iter().cloned();
        keys.map(|key| set(key, arguments.value(0), expiry)).collect()
    });
    let count = i64::try_from(arguments.keys.len()).expect("the keys fit into memory");
    // Without keys, the script calls no command that could fail.
    let sets = if count == 0 { Ok(Vec::new()) } else { sets };
    first_of([part(tests, sets, Returns::Number(count), CallSite("set", 1))], Returns::Number(0))
}

fn acquire_all(arguments: &Arguments) -> Translation {
    set_all(arguments, is_absent)
}

fn extend_all(arguments: &Arguments) -> Translation {
    set_all(arguments, |key| holds(key, arguments.value(0)))
}

fn release_all(arguments: &Arguments) -> Translation {
    let release = |key: &Key| Command::When {
        tests: vec![holds(key.clone(), arguments.value(0))],
        then: vec![Command::Delete(key.clone())],
    };
    Ok((arguments.keys.iter().map(release).collect(), ReplyRule::Count))
}

fn aioredlock_set(arguments: &Arguments) -> Translation {
    let set = || {
        let expiry = arguments.positive(1, 1, "set")?;
        Ok(vec![set(arguments.key(), arguments.value(0), expiry)])
    };
    let absent = part(vec![is_absent(arguments.key())], set(), Returns::Ok, CallSite("set", 1));
    let tests = vec![holds(arguments.key(), arguments.value(0))];
    // If the first part has set the key, the second one sets it to the same value again.
    first_of(
        [absent, part(tests, set(), Returns::Ok, CallSite("set", 1))],
        Returns::Error("ERR ERROR"),
    )
}

fn aioredlock_unset(arguments: &Arguments) -> Translation {
    let absent =
        part(vec![is_absent(arguments.key())], Ok(vec![]), Returns::Ok, CallSite("get", 0));
    let delete = Ok(Command::Delete(arguments.key()));
    let held = if_held(arguments, delete, Returns::CommandResult, "del");
    first_of([absent, held], Returns::Error("ERR ERROR"))
}

fn aioredlock_ttl(arguments: &Arguments) -> Translation {
    let time = Ok(Command::Ttl(arguments.key()));
    first_of([if_held(arguments, time, Returns::Seconds, "ttl")], Returns::Error("ERR ERROR"))
}

fn add(arguments: &Arguments) -> Translation {
    let set = |expiry| vec![set(arguments.key(), arguments.value(0), expiry)];
    let set = arguments.positive(1, 1000, "setex").map(set);
    let absent = part(vec![is_absent(arguments.key())], set, Returns::Ok, CallSite("setex", 1));
    first_of([absent], Returns::Null)
}

/// The arguments are the new value, the old one and, only if there are exactly four, EX or PX and a
/// time.
fn compare_and_set(arguments: &Arguments) -> Translation {
    let with_time = arguments.values.len() == 4;
    let expiry = match with_time.then(|| TimeUnit::of(&arguments.values[2])) {
        None => Ok(Expiry::Never),
        Some(Some(TimeUnit { unit_ms, absolute: false })) => arguments.positive(3, unit_ms, "set"),
        Some(_) => Err(SYNTAX),
    };

    let set = expiry.map(|expiry| vec![set(arguments.key(), arguments.value(0), expiry)]);
    let tests = vec![holds(arguments.key(), arguments.value(1))];
    let call = CallSite("set", if with_time { 1 } else { 2 });
    first_of([part(tests, set, Returns::Ok, call)], Returns::Number(0))
}

fn incrby(arguments: &Arguments) -> Result<Vec<Command>, CommandError> {
    Ok(vec![Command::Increment { key: arguments.key(), by: arguments.integer(0)? }])
}

fn increment_present(arguments: &Arguments) -> Translation {
    let test = Test { key: arguments.key(), condition: Condition::IfPresent };
    let present =
        part(vec![test], incrby(arguments), Returns::CommandResult, CallSite("incrby", 1));
    first_of([present], Returns::Null)
}

fn increment(arguments: &Arguments) -> Translation {
    let only = part(Vec::new(), incrby(arguments), Returns::CommandResult, CallSite("incrby", 0));
    first_of([only], Returns::Null)
}

/// Integers below this are exact in Lua, whose numbers are 64-bit floats.
const MAX_SAFE_INTEGER: u64 = 1 << 53;

/// Adds to a counter. If the counter then equals the added amount, it was absent or 0 before, so
/// this call begins the window and sets its TTL. If the addition fails, the key holds no number or
/// one near the limit of 64 bits. Neither equals the amount, so no TTL is set.
fn increment_window(arguments: &Arguments) -> Translation {
    let by = arguments.integer(1)?;
    if by.unsigned_abs() >= MAX_SAFE_INTEGER {
        return Err("ERR the script of limits takes amounts below 2^53".into());
    }

    let key = arguments.key();
    let begins = vec![holds(key.clone(), by.to_string().into())];
    let expire = arguments.time(0, 1000, "expire");
    let expire = expire.map(|expiry| vec![Command::Expire { key: key.clone(), expiry }]);
    let (window, part) = part(begins, expire, Returns::Null, CallSite("expire", 1));

    let commands = vec![Command::Increment { key, by }, window];
    Ok((commands, ReplyRule::Window(CallSite("incrby", 0), part)))
}

/// Parses the length of a window, a positive whole number of units.
fn window(arguments: &Arguments, i: usize, unit_ms: i64) -> Result<Expiry, CommandError> {
    arguments.safe_integer(i)?;
    arguments.positive(i, unit_ms, "set")
}

/// Executes commands as a `Chain`, one of which counts, and adds the remaining time to the reply.
/// Each command comes with the call in the script that it stands for. If one fails, the later ones
/// aren't executed, as in the script.
fn count(key: Key, parts: Vec<(Command, CallSite)>) -> Translation {
    let counts = |(command, _): &(Command, CallSite)| matches!(command, Command::Increment { .. });
    let counted = parts.iter().position(counts).expect("one command is an increment");
    let (mut then, calls): (Vec<_>, _) = parts.into_iter().unzip();
    then.push(Command::Ttl(key));
    Ok((vec![Command::Chain { tests: Vec::new(), then }], ReplyRule::Hits { counted, calls }))
}

/// Sets a counter to 0 if the key doesn't exist.
fn begin(key: Key, expiry: Expiry) -> Command {
    Command::Set { key, value: Bytes::from_static(b"0"), expiry, condition: Condition::IfAbsent }
}

/// Counts a hit. If there is no window, a new one begins. A key without a TTL isn't a window and is
/// replaced.
fn hit_in_new(key: Key, expiry: Expiry, extends: bool) -> Translation {
    let gone = Expiry::AtMs(0);
    let no_window = Command::ExpireOnly { key: key.clone(), expiry: gone, only: Only::IfNone };
    let mut parts = vec![
        (no_window, CallSite("pttl", 0)),
        (begin(key.clone(), expiry), CallSite("set", 1)),
        (Command::Increment { key: key.clone(), by: 1 }, CallSite("incr", 2)),
    ];
    if extends {
        parts.push((Command::Expire { key: key.clone(), expiry }, CallSite("pexpire", 3)));
    }
    count(key, parts)
}

/// Counts a hit in a window of some milliseconds.
fn hit(arguments: &Arguments) -> Translation {
    let extends = false;
    hit_in_new(arguments.key(), window(arguments, 0, 1)?, extends)
}

/// Counts a hit as `hit` does. But if the first argument is 1, each hit begins the window again.
fn begin_or_hit(arguments: &Arguments) -> Translation {
    let extends = arguments.values[0] == "1";
    hit_in_new(arguments.key(), window(arguments, 1, 1)?, extends)
}

/// Counts a hit, and gives the key a TTL if it has none, or if the first argument is 1.
fn hit_or_begin(arguments: &Arguments) -> Translation {
    let key = arguments.key();
    let expiry = window(arguments, 1, 1)?;
    let expire = if arguments.values[0] == "1" {
        Command::Expire { key: key.clone(), expiry }
    } else {
        Command::ExpireOnly { key: key.clone(), expiry, only: Only::IfNone }
    };
    let increment = Command::Increment { key: key.clone(), by: 1 };
    count(key, vec![(increment, CallSite("incr", 0)), (expire, CallSite("pexpire", 2))])
}

/// Adds points in a window of some seconds.
fn consume(arguments: &Arguments) -> Translation {
    let key = arguments.key();
    let by = arguments.integer(0)?;
    let expiry = window(arguments, 1, 1000)?;
    let expire = Command::ExpireOnly { key: key.clone(), expiry, only: Only::IfNone };
    let parts = vec![
        (begin(key.clone(), expiry), CallSite("set", 0)),
        (Command::Increment { key: key.clone(), by }, CallSite("incrby", 1)),
        (expire, CallSite("expire", 3)),
    ];
    count(key, parts)
}

fn hits(arguments: &Arguments) -> Translation {
    let commands = vec![Command::Get(arguments.key()), Command::Ttl(arguments.key())];
    Ok((commands, ReplyRule::ValueAndTime))
}
