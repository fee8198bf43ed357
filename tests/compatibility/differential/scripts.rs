//! Scripts like those of libraries for locks, caches and rate limits, compared with Redis: the replies
//! and the keys afterwards are the same for every relevant state of the keys and every kind of argument.

use std::fmt::Write as _;

use crate::support::resp_client::{Reply, RespClient, command};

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

/// The keys, the arguments and the source of each script.
const SCRIPTS: &[(&[&str], &[&str], &str)] = &[
    (ONE, OWNER, RELEASE),
    (ONE, OWNER, RELEASE_OR_GONE),
    (ONE, OWNER_AND_TIME, TOUCH),
    (ONE, EXTEND_ARGUMENTS, EXTEND),
    (ONE, OWNER_AND_TIME, TOUCH_OR_SET),
    (ONE, OWNER, TIME_HELD),
    (MANY, OWNER_AND_TIME, ACQUIRE_ALL),
    (MANY, OWNER_AND_TIME, EXTEND_ALL),
    (MANY, OWNER, RELEASE_ALL),
    (ONE, OWNER_AND_TIME, SET_OR_ERROR),
    (ONE, OWNER, DELETE_OR_ERROR),
    (ONE, OWNER, TTL_OR_ERROR),
    (ONE, OWNER_AND_TIME, ADD),
    (ONE, SWAP, COMPARE_AND_SET),
    (ONE, AMOUNT, INCREMENT_PRESENT),
    (ONE, AMOUNT, INCREMENT),
    (ONE, SECONDS_AND_AMOUNT, INCREMENT_WINDOW),
    (ONE, POINTS, CONSUME),
    (ONE, WINDOW, HIT_OR_BEGIN),
    (ONE, WINDOW, BEGIN_OR_HIT),
    (ONE, &["100000", "100000 more", "9007199254740991"], HIT),
    (ONE, &["", "more"], HITS),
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
    "SCRIPT EXISTS DIGEST",
    "EVALSHA DIGEST 1 a token",
];

/// Loads a script into both servers, and returns its digest.
fn load(source: &str, node: &mut RespClient, redis: &mut RespClient) -> String {
    let load = ["SCRIPT", "LOAD", source];
    let loaded = redis.ask(&load).text();
    assert_eq!(node.ask(&load).text(), loaded);
    loaded.strip_prefix('$').expect("the script compiles").to_owned()
}

/// A pipeline of the same commands for the node and for Redis.
#[derive(Default)]
struct Pipeline {
    commands: Vec<u8>,
    shown: Vec<String>,
}

impl Pipeline {
    /// Adds a command. `DIGEST` stands for the script's digest, and the keys `a` and `b` get a
    /// name that no other case has.
    fn push(&mut self, line: &str, digest: &str, case: usize) {
        let word = |word| match word {
            "DIGEST" => digest.into(),
            "a" | "b" => format!("{case}:{word}").into(),
            word => word.into(),
        };
        let words: Vec<Vec<u8>> = line.split(' ').map(word).collect();
        self.commands.extend(command(&words));
        self.shown.push(format!("{line} (case {case})"));
    }

    /// Panics at the first reply that differs.
    fn compare(&self, node: &mut RespClient, redis: &mut RespClient) {
        node.send(&self.commands);
        redis.send(&self.commands);
        let mut before = String::new();
        for shown in &self.shown {
            let (ours, theirs) = (node.receive(), redis.receive());
            let _ = writeln!(before, "{shown} -> {}", theirs.text());
            assert!(is_same(&ours, &theirs), "{before}the node replied: {}", ours.text());
        }
    }
}

/// Whether two replies are the same, apart from the time that passed between them.
fn is_same(ours: &Reply, theirs: &Reply) -> bool {
    match (ours, theirs) {
        (Reply::Many(our_kind, ours), Reply::Many(their_kind, theirs)) => {
            our_kind == their_kind
                && ours.len() == theirs.len()
                && ours.iter().zip(theirs).all(|(ours, theirs)| is_same(ours, theirs))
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
    for (keys, arguments, source) in SCRIPTS {
        let digest = load(source, &mut node, &mut redis);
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
                        pipeline.push(line, &digest, case);
                    }
                }
            }
            pipeline.compare(&mut node, &mut redis);
        }
    }
    let digest = load(RELEASE, &mut node, &mut redis);
    let mut pipeline = Pipeline::default();
    OTHER_COMMANDS.iter().for_each(|line| pipeline.push(line, &digest, 0));
    pipeline.compare(&mut node, &mut redis);
}
