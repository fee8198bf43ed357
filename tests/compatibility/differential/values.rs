//! Compares the commands of all value types with Redis 8.8, and passes DUMP payloads both ways.

use std::collections::BTreeSet;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{COMMANDS_PER_SEQUENCE, REDIS_8, Redis, VALKEY_9, ask, elements, follower, seeds};
use crate::support::resp_client::{Reply, RespClient, command};
use crate::templates::{self, Template};

/// For WATCH, a key has changed if its data has. Redis ignores changes of the groups and counters of
/// a stream, and counts some commands that leave the data as it was.
const UNWATCHED: &str = "XGROUP XREADGROUP XCLAIM XAUTOCLAIM XACK XACKDEL XDELEX XSETID LTRIM PFCOUNT HSETEX \
     XNACK XCFGSET XIDMPRECORD";

/// The mark of a template, and the arguments of a command.
pub type MarkedCommand<'a> = (&'a str, Vec<String>);

/// Generates a random command that can be sent to both servers.
pub fn random_command<'a>(from: &'a [Template], rng: &mut SmallRng, odd: f64) -> MarkedCommand<'a> {
    loop {
        let template = from.choose(rng).unwrap();
        let args = template.draw(rng, odd);
        if template.mark != "ours" && is_comparable(&template.mark, &args) {
            return (&template.mark, args);
        }
    }
}

/// Whether the effect and the reply of a command are still defined with its odd argument or key.
fn is_comparable(mark: &str, args: &[String]) -> bool {
    let at = |i: usize| args.get(i).map_or("", String::as_str);
    let has = |arg: &str| args.iter().any(|it| it == arg);
    let is_short_time = |i| at(i).parse().is_ok_and(|ms: u8| ms > 0);
    match at(0) {
        // Redis would run out of memory.
        "SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER" => !has("-9999999999"),
        // SORT converts a sorted set in Redis, whose scans then have no order. So the order is
        // compared only for one key, which is never sorted.
        "SORT" | "SORT_RO" if at(1) == "zset:lex" => false,
        "ZSCAN" if mark != "shape" && at(1) != "zset:lex" => false,
        // These would depend on chance, on the clock, or on the layout in memory.
        "SPOP" => args.len() > 2,
        "SORT" | "SORT_RO" if at(2) == "BY" => {
            at(3).contains('*') || has("STORE") || at(1) == "sort:ids"
        }
        "XADD" => !has("*") && (!has("~") || has("1000")),
        "XCLAIM" | "XAUTOCLAIM" => !is_short_time(4),
        "XPENDING" => !is_short_time(4) || !has("IDLE"),
        "HEXPIRETIME" | "HPEXPIRETIME" => has("dated") == has("counter"),
        "HSCAN" | "SSCAN" | "ZSCAN" => ["0", "x"].contains(&at(2)),
        // A range of strings is defined only among equal scores.
        "ZADD" if has("zset:lex") => args.iter().skip(2).step_by(2).all(|score| score == "0"),
        name if (name.starts_with('Z') && name.contains("LEX")) || has("BYLEX") => has("zset:lex"),
        // The cached count in the string of a HyperLogLog differs, so no command may show it.
        "PFADD" | "PFMERGE" => at(1).starts_with("hll:"),
        name if ["BIT", "GET", "MGET", "SET", "APPEND", "RENAME", "COPY"]
            .iter()
            .any(|start| name.starts_with(start)) =>
        {
            !args.iter().any(|arg| arg.starts_with("hll:"))
        }
        // A node adds decimal numbers of a limited size.
        "HINCRBYFLOAT" => !has("1e400") && at(3).len() < 10,
        // Redis cuts the index of LSET down to 32 bits.
        "LSET" => at(2).len() < 10,
        "DUMP" => has("absent"),
        _ => true,
    }
}

/// Drops what depends on the clock from a reply to XREADGROUP with CLAIM: the idle time of each
/// entry, and the order of the entries.
fn without_clock(reply: &Reply) -> Reply {
    let Reply::Many(kind, parts) = reply else { return reply.clone() };
    let has_idle_time = |parts: &[Reply]| matches!(parts, [_, _, Reply::Line(b':', _), _]);
    let mut kept = Vec::from_iter(parts.iter().map(without_clock));
    if has_idle_time(parts) {
        kept.remove(2);
    } else if matches!(parts.first(), Some(Reply::Many(_, entry)) if has_idle_time(entry)) {
        kept.sort_by_cached_key(Reply::text);
    }
    Reply::Many(*kind, kept)
}

/// Whether two replies are the same in the way that the mark of their template asks for.
fn is_same(mark: &str, ours: &Reply, theirs: &Reply) -> bool {
    let number = |reply: &Reply| reply.text()[1..].parse::<f64>().unwrap_or(f64::NAN);
    match (ours, theirs) {
        _ if ours == theirs => true,
        _ if mark == "claims" => without_clock(ours) == without_clock(theirs),
        (Reply::Many(kind, _), Reply::Many(other, _)) => {
            let [ours, theirs] = [ours, theirs].map(|reply| {
                let width = if *kind == b'%' { 2 } else { 1 };
                let mut parts: Vec<_> = elements(reply).chunks(width).collect();
                if mark == "unordered" {
                    parts.sort_by_cached_key(|part| part[0].text());
                }
                parts.concat()
            });
            (kind, ours.len()) == (other, theirs.len())
                && ours.iter().zip(&theirs).all(|(ours, theirs)| is_same(mark, ours, theirs))
        }
        (Reply::Line(b'-', _), _) => false,
        (Reply::Line(kind, _), Reply::Line(other, _))
        | (Reply::Bulk(kind, _), Reply::Bulk(other, _))
            if kind == other =>
        {
            let (ours, theirs) = (number(ours), number(theirs));
            match mark {
                // A negative integer is a code, such as that for a field without a TTL.
                "shape" => *kind != b':' || ours.min(theirs) >= 0.0,
                "close" => *kind != b':' && (ours - theirs).abs() < 2e-4,
                _ => false,
            }
        }
        _ => false,
    }
}

pub fn pipeline(client: &mut RespClient, commands: &[MarkedCommand<'_>]) -> Vec<Reply> {
    let encode = |(_, args): &MarkedCommand<'_>| {
        command(&args.iter().map(|arg| arg.clone().into_bytes()).collect::<Vec<_>>())
    };
    client.send(&commands.iter().flat_map(encode).collect::<Vec<_>>());
    commands.iter().map(|_| client.receive()).collect()
}

pub fn exact(line: &str) -> MarkedCommand<'static> {
    ("", line.split(' ').map(String::from).collect())
}

/// Sends a sequence of commands to both servers, and removes the commands that succeed from
/// `unseen`. An error shows the first difference, after the earlier commands on its keys.
fn compare(seed: u64, addresses: [&str; 2], unseen: &mut BTreeSet<String>) -> Result<(), String> {
    const PIPELINE: u64 = 40;
    const WATCHED: usize = 34;
    let mut clients = addresses.map(RespClient::to);
    for client in &mut clients {
        ask(client, &format!("HELLO {}", 2 + seed % 2));
        ask(client, "FLUSHALL");
    }
    let any_type = templates::parse(include_str!("any_type.txt"));
    let blocking = templates::parse(&include_str!("types/blocking.txt").replace("ours: ", ""));
    let (rng, mut history) = (&mut SmallRng::seed_from_u64(seed), Vec::new());
    for _ in 0..COMMANDS_PER_SEQUENCE / PIPELINE {
        let next = |i| match rng.random_range(0..12) {
            1..4 if i > WATCHED as u64 => random_command(&blocking, rng, 0.2),
            0 => random_command(&any_type, rng, 0.0),
            _ => random_command(&templates::ALL, rng, 0.2),
        };
        let mut commands: Vec<_> = (0..PIPELINE).map(next).collect();
        // The last commands are a transaction, which watches a key of the command before it.
        let watched = commands[WATCHED].1.iter().find(|arg| arg.contains(':'));
        let watched =
            watched.filter(|_| !UNWATCHED.split(' ').any(|it| it == commands[WATCHED].1[0]));
        // Redis lets a WATCH pass if an overflowing BITFIELD has only lengthened the string.
        let watched = watched.filter(|_| !commands[WATCHED].1.iter().any(|it| it == "FAIL"));
        let watch = exact(&format!("WATCH {}", watched.map_or("absent", |key| key)));
        commands.insert(WATCHED + 1, exact("MULTI"));
        commands.insert(WATCHED, watch);
        let exec = commands.len();
        commands.push(exact("EXEC"));
        let [ours, theirs] = clients.each_mut().map(|client| {
            let mut replies = pipeline(client, &commands);
            if let Reply::Many(_, results) = replies[exec].clone() {
                replies.splice(
                    WATCHED + 3..,
                    results.into_iter().chain([Reply::Many(b'*', Vec::new())]),
                );
            }
            replies
        });
        for (i, (mark, args)) in commands.iter().enumerate() {
            let reply = theirs[i].text();
            history.push(format!("{} -> {reply:.900}", args.join(" ")));
            if !is_same(mark, &ours[i], &theirs[i]) {
                let args = if i > WATCHED && ours[exec] != theirs[exec] {
                    &commands[WATCHED].1
                } else {
                    args
                };
                let last = history.pop().unwrap();
                history.retain(|line| args.iter().any(|it| it.contains(':') && line.contains(it)));
                let before = history[history.len().saturating_sub(20)..].join("\n");
                return Err(format!(
                    "SEED={seed}\n{before}\n{last}\nours: {:.900}",
                    ours[i].text()
                ));
            }
            if !reply.starts_with('-') && reply != "+QUEUED" {
                unseen.remove(&args[0].to_lowercase());
                unseen.remove(&args[..args.len().min(2)].join("|").to_lowercase());
            }
        }
    }
    Ok(())
}

#[test]
fn commands_of_all_types_get_the_replies_of_redis() {
    let Some(redis) = Redis::of(REDIS_8) else { return };
    let (_cluster, ours) = follower();
    let mut unseen = BTreeSet::new();
    for category in "hash list set sortedset stream bitmap hyperloglog geo".split(' ') {
        let names = RespClient::to(&ours).ask(&["ACL", "CAT", category]);
        unseen.extend(elements(&names).iter().map(|name| name.text()[1..].to_owned()));
    }
    unseen.retain(|name| !name.ends_with("|help"));
    assert!(unseen.len() > 120, "{unseen:?}");
    let difference = |seed| compare(seed, [&ours, &redis.address], &mut unseen).err();
    let differences: Vec<_> = seeds().filter_map(difference).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    assert!(unseen.is_empty() || seeds().count() < 10, "these never succeeded: {unseen:?}");
}

/// Commands that add the element `#` to a key, and the commands that show the key.
const VALUES: [(&str, &str); 10] = [
    ("APPEND k #", "GET k"),
    ("SETBIT k #00 1", "GET k"),
    ("PFADD k # a# b# c# d#", "PFCOUNT k"),
    ("RPUSH k # -#000000 a#", "LRANGE k 0 -1"),
    ("SADD k #", "SMEMBERS k"),
    ("SADD k a#", "SMEMBERS k"),
    ("ZADD k #.5 a# -inf #", "ZRANGE k 0 -1 WITHSCORES"),
    ("HSET k a# # # b", "HGETALL k"),
    (
        "HSET k a# #, HSETEX k EXAT 5000000000 FIELDS 1 b# #",
        "HGETALL k, HEXPIRETIME k FIELDS 2 a1 b1",
    ),
    (
        "XADD k #-1 a #, XADD k #-2 b# c, XGROUP CREATE k g 0, \
         XREADGROUP GROUP g ada COUNT 1 STREAMS k >, XDEL k 2-1",
        "XRANGE k - +, XPENDING k g, XINFO GROUPS k",
    ),
];

/// Creates a value on one server, and checks that the other one has the same after RESTORE.
fn pass(addresses: [&str; 2], (writes, reads): (&str, &str), count: usize) {
    let [from, to] = &mut addresses.map(RespClient::to);
    let mut commands = vec![exact("HELLO 3"), exact("DEL k")];
    pipeline(to, &commands);
    for number in 1..=count {
        commands.extend(writes.replace('#', &number.to_string()).split(", ").map(exact));
    }
    pipeline(from, &commands);
    let case = format!("{count} times {writes}, between {addresses:?}");
    let Reply::Bulk(_, payload) = ask(from, "DUMP k") else { panic!("{case}") };
    to.send(&command(&[b"RESTORE".into(), b"k".into(), b"0".into(), payload]));
    assert_eq!(to.receive().text(), "+OK", "{case}");
    for read in reads.split(", ") {
        let mark = if ["SMEMBERS k", "HGETALL k"].contains(&read) { "unordered" } else { "" };
        let (original, copy) = (ask(from, read), ask(to, read));
        assert!(is_same(mark, &original, &copy), "{case}: {original:?} became {copy:?}");
    }
}

#[test]
fn payloads_pass_to_and_from_redis_and_valkey() {
    let (_cluster, ours) = follower();
    for release in [REDIS_8, VALKEY_9] {
        let Some(theirs) = Redis::of(release) else { continue };
        for (value, count) in VALUES.into_iter().flat_map(|value| [(value, 3), (value, 600)]) {
            pass([&theirs.address, &ours], value, count);
            // Valkey doesn't read the TTLs of fields in the form of Redis.
            if release == REDIS_8 || !value.0.contains("HSETEX") {
                pass([&ours, &theirs.address], value, count);
            }
        }
    }
}

/// Each id of a new entry is compared by the order of its first reply.
#[test]
fn idempotent_producers_add_the_same_entries_as_in_redis() {
    let Some(redis) = Redis::of(REDIS_8) else { return };
    let (_cluster, address) = follower();
    let mut clients = [&address, &redis.address].map(|address| RespClient::to(address));
    let rng = &mut SmallRng::seed_from_u64(1);

    // Redis counts the duration from the time in an entry's id, so its next sweep would forget a low one.
    let mut commands = vec![exact("XADD s 9999999999999 a b"), exact("XCFGSET s IDMP-MAXSIZE 3")];
    for _ in 0..1000 {
        let producer = rng.random_range(0..3);
        let id = rng.random_range(0..5);
        commands.push(exact(&match rng.random_range(0..40) {
            0 => format!("XCFGSET s IDMP-MAXSIZE {}", id + 1),
            1 => format!("XIDMPRECORD s p{producer} {id} 9999999999999"),
            2..10 => format!("XADD s IDMPAUTO p{producer} * field {id}"),
            _ => format!("XADD s IDMP p{producer} {id} * field value"),
        }));
    }

    let [ours, theirs] = clients.each_mut().map(|client| {
        let mut ids = Vec::new();
        let mut texts = Vec::from_iter(pipeline(client, &commands).iter().map(Reply::text));
        for text in texts.iter_mut().filter(|text| text.starts_with('$')) {
            if !ids.contains(text) {
                ids.push(text.clone());
            }
            *text = format!("entry {:?}", ids.iter().position(|id| id == text));
        }
        assert!((200..900).contains(&ids.len()), "some adds are repetitions, and some aren't");

        let info = ask(client, "XINFO STREAM s");
        let facts = elements(&info).chunks(2).filter(|fact| fact[0].text().contains("ids-"));
        texts.extend(facts.map(|fact| fact[1].text()));
        texts
    });
    assert_eq!(ours, theirs);
}
