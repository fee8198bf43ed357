//! What an application keeps in a cluster, and relies on through every change of version.

use crate::support::processes::{Node, eventually};
use crate::support::resp_client::RespClient;

/// The script with which many libraries release a lock.
const UNLOCK: &str = r#"if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end"#;

/// Clients call this script only by its digest, which works only if its source is stored.
const ENQUEUE: &str =
    "redis.call('del', KEYS[1]) return redis.call('rpush', KEYS[1], unpack(ARGV))";

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('take', function(keys) \
                       return redis.call('lpop', keys[1]) end)";

fn digest(script: &str) -> String {
    sha1_smol::Sha1::from(script).digest().to_string()
}

/// Sends commands on one connection, each with the beginning of its reply. After an error that an
/// election or a move can cause, it begins anew.
#[track_caller]
fn expect_replies(node: &Node, steps: &[(&[&str], &str)]) {
    const PASSING: [&str; 5] = ["-CLUSTERDOWN", "-LOADING", "-MASTERDOWN", "-TRYAGAIN", "-UNKNOWN"];
    eventually(&format!("{} serves the application", node.name), || {
        let mut client = RespClient::to(&node.address);
        for (words, expected) in steps {
            let reply = client.ask(words).text();
            if PASSING.iter().any(|code| reply.starts_with(code)) {
                return Err(reply);
            }
            assert!(reply.starts_with(expected), "{words:?} at {}: {reply}", node.name);
        }
        Ok(())
    });
}

/// Takes a lock, which only its owner can release. The client knows only the script's digest.
fn assert_lock_works(node: &Node) {
    let unlock = &digest(UNLOCK);
    expect_replies(
        node,
        &[
            (&["DEL", "lock"], ":"),
            (&["SET", "lock", "owner", "NX", "PX", "600000"], "+OK"),
            (&["EVALSHA", unlock, "1", "lock", "other"], ":0"),
            (&["EVALSHA", unlock, "1", "lock", "owner"], ":1"),
            (&["EXISTS", "lock"], ":0"),
        ],
    );
}

/// Stores scripts, a library, a user and collections.
pub fn install(node: &Node) {
    expect_replies(
        node,
        &[
            (&["SCRIPT", "LOAD", UNLOCK], &format!("${}", digest(UNLOCK))),
            (&["SCRIPT", "LOAD", ENQUEUE], "$"),
            (&["FUNCTION", "LOAD", "REPLACE", LIBRARY], "$shop"),
            (&["ACL", "SETUSER", "shop", "on", ">sesame", "~shop:*", "+@all", "-@admin"], "+OK"),
            (&["HSET", "shop:{a}", "pear", "3"], ":"),
            (&["ZADD", "shop:{b}", "1.5", "plum"], ":"),
        ],
    );
}

/// Uses all that [`install`] has stored. With two shards, the tags `a` and `b` lie in different ones.
pub fn assert_works(node: &Node) {
    assert_lock_works(node);
    assert_types_work(node);
    let enqueue = &digest(ENQUEUE);
    expect_replies(
        node,
        &[
            (&["AUTH", "shop", "wrong"], "-WRONGPASS"),
            (&["AUTH", "shop", "sesame"], "+OK"),
            (&["GET", "lock"], "-NOPERM"),
            (&["HGET", "shop:{a}", "pear"], "$3"),
            (&["ZSCORE", "shop:{b}", "plum"], "$1.5"),
            (&["EVALSHA", enqueue, "1", "shop:{a}jobs", "first", "second"], ":2"),
            (&["FCALL", "take", "1", "shop:{a}jobs"], "$first"),
            (&["EVALSHA", enqueue, "1", "shop:{b}jobs", "third"], ":1"),
            (&["FCALL", "take", "1", "shop:{b}jobs"], "$third"),
        ],
    );
}

/// Writes entries that earlier formats apply by other rules. Both versions have to apply them alike,
/// or their state hashes differ.
fn assert_types_work(node: &Node) {
    let page = &"x".repeat(10_000);
    let pop_at_random = "return #redis.call('spop', KEYS[1], 2)";
    for tag in ["{a}", "{b}"] {
        let [text, stream, set, bits] =
            &["text", "stream", "set", "bits"].map(|name| format!("{tag}{name}"));
        expect_replies(
            node,
            &[
                (&["DEL", text, stream, set, bits], ":"),
                // A string of this length is kept in chunks, and is read in parts.
                (&["APPEND", text, page], ":10000"),
                (&["APPEND", text, page], ":20000"),
                (&["SETRANGE", text, "16383", "ab"], ":20000"),
                (&["GETRANGE", text, "16382", "16385"], "$xabx"),
                (&["BITOP", "ONE", bits, text], ":20000"),
                (&["XADD", stream, "1-1", "job", "first"], "$1-1"),
                (&["XDELEX", stream, "DELREF", "IDS", "1", "1-1"], "*[:1]"),
                // The entry of a script has the seed for its random choices.
                (&["SADD", set, "a", "b", "c", "d", "e"], ":5"),
                (&["EVAL", pop_at_random, "1", set], ":2"),
                (&["SCARD", set], ":3"),
            ],
        );
    }
}
