//! INFO counts the same calls and errors as in Redis.

use super::{REDIS_8, Redis, ask, follower};
use crate::support::resp_client::RespClient;

/// Commands that succeed, fail and are rejected, alone and in transactions.
const COMMANDS: &str = "SET text a, GET text, GET none, LPUSH text a, LPUSH list a, INCR text, GET, \
    NONSENSE, SET text a EX 0, PING, ECHO, BLPOP list 1, BLPOP list 0.01, KEYS *, CLIENT ID, \
    MULTI, INCR number, INCR text, HSET text a b, ECHO a, EXEC, MULTI, DEL text, DISCARD, \
    MULTI, DEL text, GET, EXEC, WATCH text, SET text b, MULTI, DEL text, EXEC, \
    EVAL return{err='OWN'..string.char(32)..'error'} 0, EVALSHA none 0, \
    ACL SETUSER app on nopass ~* +@all -hget, AUTH app any, HGET text a, AUTH none any";

/// Returns the lines of INFO about calls and errors, without the times.
fn counts(address: &str) -> Vec<String> {
    let client = &mut RespClient::to(address);
    ask(client, "CONFIG RESETSTAT");
    COMMANDS.split(", ").for_each(|line| _ = ask(client, line));
    let info = ask(client, "INFO everything").text();
    let is_count = |line: &&str| {
        ["cmdstat_", "errorstat_", "total_error_replies"].iter().any(|it| line.starts_with(it))
    };
    let without_times = |line: &str| {
        let fields =
            line.split(',').filter(|field| field.contains("calls=") || field.contains(':'));
        Vec::from_iter(fields).join(",")
    };
    let mut lines = Vec::from_iter(info.split("\\r\\n").filter(is_count).map(without_times));
    // Redis counts a call at its end, so INFO doesn't see itself there.
    lines.retain(|line| !line.starts_with("cmdstat_info:"));
    lines.sort();
    lines
}

#[test]
fn a_follower_counts_calls_and_errors_as_redis_does() {
    let Some(redis) = Redis::of(REDIS_8) else { return };
    let (_cluster, address) = follower();
    let (ours, theirs) = (counts(&address), counts(&redis.address));
    assert!(theirs.len() > 20, "{theirs:#?}");
    assert_eq!(ours, theirs);
}
