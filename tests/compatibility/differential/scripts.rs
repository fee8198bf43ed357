//! The library scripts that a node recognizes, compared with Redis: the replies and the keys
//! afterwards are the same for every relevant state of the keys and every kind of argument.
//!
//! The node executes a script by the digest of the library's own source. Redis executes Lua with
//! the same effect, written for this test.

use std::fmt::Write as _;

use crate::support::resp_client::{Reply, RespClient, command};

/// The table of the scripts, in which the digests are.
const TABLE: &str = include_str!("../../../src/commands/known_scripts/known.rs");

/// Commands that prepare the keys `a` and `b`.
const STATES: &[&[&str]] = &[
    &[],
    &["SET a token"],
    &["SET a token PX 500000"],
    &["SET a other PX 500000"],
    &["SET a 5"],
    &["SET a 5 PX 500000"],
    &["SET a 0 PX 500000"],
    &["SET a -7"],
    &["SET a 9223372036854775807"],
    &["SET a 9223372036854775807 EX 500"],
    &["SET a token PX 500000", "SET b token"],
    &["SET a token PX 500000", "SET b other"],
    &["SET b token PX 500000"],
];

const ONE: &[&str] = &["1 a"];
const MANY: &[&str] = &["1 a", "2 a b", "2 b a", "2 a a", "0"];

const OWNER: &[&str] = &["token", "other", "token more"];
const OWNER_AND_TIME: &[&str] = &[
    "token 100000",
    "other 100000",
    "token 100000 more",
    "token 0",
    "token -1",
    "token -9223372036854775808",
    "token 9223372036854775807",
    "token 9223372036854775",
    "token abc",
    "token 1.5",
    "token 0100",
    "other 0",
    "other abc",
    "other 9223372036854775807",
];

const EXTEND_ARGUMENTS: &[&str] = &[
    "token 100000 1",
    "other 100000 1",
    "token 0 1",
    "token -1 1",
    "token 100000 0",
    "other 100000 0",
    "token 0 0",
    "token -100000 0",
    "token -500000 0",
    "token -9007199254740991 0",
    "token 9007199254740991 0 more",
];

/// The arguments of limiters: whether a hit begins the window again, and its length in
/// milliseconds.
const WINDOW: &[&str] = &["0 100000", "1 100000", "1 100000 more", "0 9007199254740991"];

/// Points and seconds. Some calls have further arguments, which the script ignores.
const POINTS: &[&str] = &[
    "1 1000",
    "5 1000 10 1000",
    "-7 1000",
    "0 1000",
    "9223372036854775807 1000",
    "1 9007199254740991",
];

const AMOUNT: &[&str] =
    &["1", "5", "-1", "0", "abc", "1.5", "9223372036854775807", "9223372036854775808"];

const SECONDS_AND_AMOUNT: &[&str] = &[
    "1000 1",
    "1000 5",
    "1000 -7",
    "1000 0",
    "0 1",
    "-1 1",
    "abc 1",
    "abc 3",
    "9223372036854775807 1",
    "9223372036854775807 5",
];

const SWAP: &[&str] = &[
    "new token",
    "new other",
    "new token EX 1000",
    "new token PX 100000",
    "new token px 100000",
    "new token PX 0",
    "new other PX 0",
    "new token PX abc",
    "new token bogus 1",
    "new token EX",
    "new token EX 1000 more",
];

/// Lua with the same effect as the scripts of the libraries. Redis executes it, while the node gets
/// the digest of a library's own source.
const RELEASE: &str =
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

const RELEASE_OR_GONE: &str = "
    local owner = redis.call('GET', KEYS[1])
    if not owner then return -1 end
    return owner == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

const TOUCH: &str =
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('PEXPIRE', KEYS[1], ARGV[2]) or 0";

const EXTEND: &str = "
    local left = redis.call('PTTL', KEYS[1])
    if redis.call('GET', KEYS[1]) ~= ARGV[1] or left < 0 then return 0 end
    redis.call('PEXPIRE', KEYS[1], ARGV[3] == '0' and left + ARGV[2] or ARGV[2])
    return 1";

const TOUCH_OR_SET: &str = "
    if redis.call('GET', KEYS[1]) == ARGV[1] then
        return redis.call('PEXPIRE', KEYS[1], ARGV[2])
    end
    return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) and 1 or 0";

const TIME_HELD: &str = "
    if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
    return math.max(0, redis.call('PTTL', KEYS[1]))";

const ACQUIRE_ALL: &str = "
    for i = 1, #KEYS do
        if redis.call('GET', KEYS[i]) then return 0 end
    end
    for i = 1, #KEYS do redis.call('SET', KEYS[i], ARGV[1], 'PX', ARGV[2]) end
    return #KEYS";

const EXTEND_ALL: &str = "
    for i = 1, #KEYS do
        if redis.call('GET', KEYS[i]) ~= ARGV[1] then return 0 end
    end
    for i = 1, #KEYS do redis.call('SET', KEYS[i], ARGV[1], 'PX', ARGV[2]) end
    return #KEYS";

const RELEASE_ALL: &str = "
    local released = 0
    for i = 1, #KEYS do
        if redis.call('GET', KEYS[i]) == ARGV[1] then
            released = released + redis.call('DEL', KEYS[i])
        end
    end
    return released";

const SET_OR_ERROR: &str = "
    local owner = redis.call('GET', KEYS[1])
    if owner and owner ~= ARGV[1] then return redis.error_reply('ERROR') end
    return redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])";

const DELETE_OR_ERROR: &str = "
    local owner = redis.call('GET', KEYS[1])
    if not owner then return redis.status_reply('OK') end
    return owner == ARGV[1] and redis.call('DEL', KEYS[1]) or redis.error_reply('ERROR')";

const TTL_OR_ERROR: &str = "
    if redis.call('GET', KEYS[1]) ~= ARGV[1] then return redis.error_reply('ERROR') end
    return redis.call('TTL', KEYS[1])";

const ADD: &str = "
    if redis.call('EXISTS', KEYS[1]) == 0 then
        return redis.call('SETEX', KEYS[1], ARGV[2], ARGV[1])
    end";

const COMPARE_AND_SET: &str = "
    if redis.call('GET', KEYS[1]) ~= ARGV[2] then return 0 end
    table.remove(ARGV, 2)
    return redis.call('SET', KEYS[1], ARGV[1], unpack(#ARGV == 3 and {ARGV[2], ARGV[3]} or {}))";

const INCREMENT_PRESENT: &str = "
    if redis.call('GET', KEYS[1]) then return redis.call('INCRBY', KEYS[1], ARGV[1]) end";

const INCREMENT: &str = "return redis.call('INCRBY', KEYS[1], ARGV[1])";

const INCREMENT_WINDOW: &str = "
    local sum = redis.call('INCRBY', KEYS[1], ARGV[2])
    if sum == tonumber(ARGV[2]) then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
    return sum";

const HIT: &str = "
    local left = redis.call('PTTL', KEYS[1])
    if left <= 0 then
        left = tonumber(ARGV[1])
        redis.call('SET', KEYS[1], 0, 'PX', left)
    end
    return {redis.call('INCR', KEYS[1]), left}";

const BEGIN_OR_HIT: &str = "
    local left = redis.call('PTTL', KEYS[1])
    if left <= 0 then redis.call('SET', KEYS[1], 0, 'PX', ARGV[2]) end
    local hits = redis.call('INCR', KEYS[1])
    if left <= 0 or ARGV[1] == '1' then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
    return {hits, redis.call('PTTL', KEYS[1])}";

const HIT_OR_BEGIN: &str = "
    local hits = redis.call('INCR', KEYS[1])
    if ARGV[1] == '1' or redis.call('PTTL', KEYS[1]) <= 0 then
        redis.call('PEXPIRE', KEYS[1], ARGV[2])
    end
    return {hits, redis.call('PTTL', KEYS[1])}";

const HITS: &str = "return {redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1])}";

const CONSUME: &str = "
    redis.call('SET', KEYS[1], 0, 'NX', 'EX', ARGV[2])
    local points = redis.call('INCRBY', KEYS[1], ARGV[1])
    if redis.call('PTTL', KEYS[1]) < 0 then redis.call('EXPIRE', KEYS[1], ARGV[2]) end
    return {points, redis.call('PTTL', KEYS[1])}";

/// The scripts that a node recognizes: name, keys, arguments, and Lua with the same effect.
const SCRIPTS: &[(&str, &[&str], &[&str], &str)] = &[
    ("redis_py_release", ONE, OWNER, RELEASE),
    ("redlock_py_release", ONE, OWNER, RELEASE),
    ("pottery_release", ONE, OWNER, RELEASE),
    ("aiocache_release", ONE, OWNER, RELEASE),
    ("ioredis_lock_release", ONE, OWNER, RELEASE),
    ("redis_semaphore_release", ONE, OWNER, RELEASE),
    ("phpredis_release", ONE, OWNER, RELEASE),
    ("redsync_release", ONE, OWNER, RELEASE_OR_GONE),
    ("redis_py_reacquire", ONE, OWNER_AND_TIME, TOUCH),
    ("pottery_extend", ONE, OWNER_AND_TIME, TOUCH),
    ("ioredis_lock_extend", ONE, OWNER_AND_TIME, TOUCH),
    ("redis_semaphore_refresh", ONE, OWNER_AND_TIME, TOUCH),
    ("redis_py_extend", ONE, EXTEND_ARGUMENTS, EXTEND),
    ("redsync_touch_or_set", ONE, OWNER_AND_TIME, TOUCH_OR_SET),
    ("pottery_acquired", ONE, OWNER, TIME_HELD),
    ("redlock_4_acquire", MANY, OWNER_AND_TIME, ACQUIRE_ALL),
    ("redlock_5_acquire", MANY, OWNER_AND_TIME, ACQUIRE_ALL),
    ("redlock_4_extend", MANY, OWNER_AND_TIME, EXTEND_ALL),
    ("redlock_5_extend", MANY, OWNER_AND_TIME, EXTEND_ALL),
    ("redlock_4_release", MANY, OWNER, RELEASE_ALL),
    ("redlock_5_release", MANY, OWNER, RELEASE_ALL),
    ("aioredlock_set", ONE, OWNER_AND_TIME, SET_OR_ERROR),
    ("aioredlock_unset", ONE, OWNER, DELETE_OR_ERROR),
    ("aioredlock_ttl", ONE, OWNER, TTL_OR_ERROR),
    ("laravel_add", ONE, OWNER_AND_TIME, ADD),
    ("aiocache_cas", ONE, SWAP, COMPARE_AND_SET),
    ("django_redis_incr_present", ONE, AMOUNT, INCREMENT_PRESENT),
    ("django_redis_incr", ONE, AMOUNT, INCREMENT),
    ("limits_incr_expire", ONE, SECONDS_AND_AMOUNT, INCREMENT_WINDOW),
    ("rate_limiter_flexible_increment", ONE, POINTS, CONSUME),
    ("rate_limit_redis_3_increment", ONE, WINDOW, HIT_OR_BEGIN),
    ("rate_limit_redis_5_increment", ONE, WINDOW, BEGIN_OR_HIT),
    ("rate_limit_redis_6_increment", ONE, &["100000", "100000 more", "9007199254740991"], HIT),
    ("rate_limit_redis_get", ONE, &["", "more"], HITS),
];

/// Invalid calls, and commands about scripts. A tab separates the words of a script's source.
const OTHER_COMMANDS: &[&str] = &[
    "EVAL return\tredis.call('incrby',KEYS[1],ARGV[1]) 1 a 5",
    "SCRIPT LOAD return\tredis.call('incrby',KEYS[1],ARGV[1])",
    "EVAL x -1",
    "EVAL x 1",
    "EVAL x abc",
    "EVAL x",
    "EVALSHA DIGEST -1",
    "EVALSHA DIGEST 2 a",
    "EVALSHA DIGEST abc",
    "EVALSHA ffffffffffffffffffffffffffffffffffffffff 0",
    "EVALSHA ffffffffffffffffffffffffffffffffffffffff -1",
    "EVALSHA abc -1",
    "EVALSHA_RO abc 0",
    "SCRIPT",
    "SCRIPT bogus",
    "SCRIPT LOAD",
    "SCRIPT EXISTS",
    "SCRIPT FLUSH bogus",
    "SCRIPT FLUSH SYNC ASYNC",
    "SCRIPT EXISTS DIGEST abc",
    "COMMAND GETKEYS EVAL x 1 a b",
    "COMMAND GETKEYS EVALSHA DIGEST 2 a b c",
    "COMMAND GETKEYS EVAL x 3 a",
    "COMMAND GETKEYS EVAL x abc a",
    "COMMAND GETKEYS EVAL x 0 a",
    "SCRIPT FLUSH",
];

/// Returns the digest of a library's source from the table.
fn digest_of(name: &str) -> &'static str {
    let (_, row) = TABLE.split_once(&format!("\"{name}\"")).expect("the table has the script");
    let is_digest = |word: &&str| word.len() == 40 && word.bytes().all(|b| b.is_ascii_hexdigit());
    row.split('"').find(is_digest).expect("the row has a digest")
}

/// A pipeline of the same commands for the node and for Redis.
#[derive(Default)]
struct Pipeline {
    to_node: Vec<u8>,
    to_redis: Vec<u8>,
    shown: Vec<String>,
}

/// The digests of a script: of the library's source for the node, of the Lua above for Redis.
#[derive(Clone, Copy)]
struct Digests<'a> {
    node: &'a str,
    redis: &'a str,
}

impl Pipeline {
    /// Adds a command. `DIGEST` stands for the script's digest, and the keys `a` and `b` get a
    /// name that no other case has.
    fn push(&mut self, line: &str, digests: Digests<'_>, case: usize) {
        let words_with = |digest: &str| -> Vec<Vec<u8>> {
            let word = |word| match word {
                "DIGEST" => digest.into(),
                "a" | "b" => format!("{case}:{word}").into(),
                word => word.into(),
            };
            line.split(' ').map(word).collect()
        };
        self.to_node.extend(command(&words_with(digests.node)));
        self.to_redis.extend(command(&words_with(digests.redis)));
        self.shown.push(format!("{line} (case {case})"));
    }

    /// Panics at the first reply that differs.
    fn compare(&self, node: &mut RespClient, redis: &mut RespClient) {
        node.send(&self.to_node);
        redis.send(&self.to_redis);
        let mut before = String::new();
        for shown in &self.shown {
            let (ours, theirs) = (node.receive(), redis.receive());
            let _ = writeln!(before, "{shown} -> {}", theirs.text());
            assert!(is_same(&ours, &theirs), "{before}the node replied: {}", ours.text());
        }
    }
}

/// Whether two replies are the same, apart from the time that passed between them, and from the
/// digest and line that end the error of a script.
fn is_same(ours: &Reply, theirs: &Reply) -> bool {
    match (ours, theirs) {
        (Reply::Many(our_kind, ours), Reply::Many(their_kind, theirs)) => {
            our_kind == their_kind
                && ours.len() == theirs.len()
                && ours.iter().zip(theirs).all(|(ours, theirs)| is_same(ours, theirs))
        }
        (Reply::Line(b'-', _), Reply::Line(b'-', _)) => {
            let reason = |reply: &Reply| {
                let text = reply.text();
                text.split_once(" script: ").map_or(text.clone(), |(reason, _)| reason.to_owned())
            };
            reason(ours) == reason(theirs)
        }
        _ => match (ours.integer(), theirs.integer()) {
            (Some(ours), Some(theirs)) if ours > 100 => ours.abs_diff(theirs) <= 60_000,
            _ => ours == theirs,
        },
    }
}

/// Executes every script in every case, alone and in a transaction.
pub fn compare(node: &str, redis: &str) {
    let (mut node, mut redis) = (RespClient::to(node), RespClient::to(redis));
    let mut case = 0;
    for (name, keys, arguments, lua) in SCRIPTS {
        let loaded = redis.ask(&["SCRIPT", "LOAD", lua]).text();
        let digests = Digests { node: digest_of(name), redis: &loaded[1..] };
        for state in STATES {
            let mut pipeline = Pipeline::default();
            for (keys, arguments) in keys.iter().flat_map(|k| arguments.iter().map(move |a| (k, a)))
            {
                let call = format!("EVALSHA DIGEST {keys} {arguments}");
                let in_transaction = ["MULTI", "SET b before", call.trim_end(), "EXEC"];
                for commands in [&in_transaction[2..3], &in_transaction] {
                    case += 1;
                    let after = ["GET a", "PTTL a", "GET b", "PTTL b"];
                    for line in state.iter().chain(commands).chain(&after) {
                        pipeline.push(line, digests, case);
                    }
                }
            }
            pipeline.compare(&mut node, &mut redis);
        }
    }
    let loaded = redis.ask(&["SCRIPT", "LOAD", RELEASE]).text();
    let digests = Digests { node: digest_of("redis_py_release"), redis: &loaded[1..] };
    let mut pipeline = Pipeline::default();
    OTHER_COMMANDS.iter().for_each(|line| pipeline.push(line, digests, 0));
    pipeline.compare(&mut node, &mut redis);
}

#[test]
fn every_recognized_script_is_compared() {
    let rows = TABLE.lines().filter(|line| line.starts_with("    \""));
    let names: Vec<_> = rows.filter_map(|row| row.split('"').nth(1)).collect();
    let compared: Vec<_> = SCRIPTS.iter().map(|(name, ..)| *name).collect();
    assert_eq!(names, compared);
}
