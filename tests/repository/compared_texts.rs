//! Pins the texts that another process compares, or that count for the state hash.
//!
//! A cluster may run the last release beside this version, and old tools may talk to new nodes. A
//! reworded text still passes the tests that run one version, because both sides share its
//! constant. So the tables here have their own copy of each text.
//!
//! Public constants and functions are checked directly. The other texts are looked up among the
//! string literals of the file that produces them. If a text moves, change its file in the table. In
//! the tables, `{}` stands for a placeholder with any name.

use raftcache::replica::peer::{JOIN_QUESTION, NOT_FOR_CLIENTS};
use raftcache::request::security::LoginMode;
use raftcache::request::shards::{CROSSSLOT, ELSEWHERE, FIRST_NAME, UNREACHABLE};
use raftcache::request::{Availability, ErrorKind, EvictionPolicy, RoleName};
use raftcache::util::format::Format;

use self::Literal::{Contains, Is, StartsWith};
use crate::docs::read;

/// The condition that one string literal of a file has to meet.
#[derive(Debug, Clone, Copy)]
enum Literal {
    Is(&'static str),
    StartsWith(&'static str),
    Contains(&'static str),
}

impl Literal {
    fn is_among(self, literals: &[String]) -> bool {
        literals.iter().any(|literal| match self {
            Is(text) => literal == text,
            StartsWith(text) => literal.starts_with(text),
            Contains(text) => literal.contains(text),
        })
    }
}

/// Texts that one piece of code compares.
struct Comparison {
    /// The code that compares the texts, and its purpose.
    reason: &'static str,
    /// Each text, and the file that produces it.
    texts: &'static [(Literal, &'static str)],
}

const RELEASED: &str = "src/request/released.rs";
const CATALOGUE: &str = "src/request/warnings/catalogue.rs";

const COMPARISONS: &[Comparison] = &[
    Comparison {
        reason: "a follower compares it to decide whether the next leader may serve a forwarded read",
        texts: &[(Is("may or may not have been applied"), RELEASED)],
    },
    Comparison {
        reason: "a node compares it to recognise a request that a broken tunnel has interrupted",
        texts: &[(Is("a node of another shard has failed, not applied: retry later"), RELEASED)],
    },
    Comparison {
        reason: "clients compare it to recognise that another client holds the id of their session",
        texts: &[(Is("the sequence is below the session's window"), RELEASED)],
    },
    Comparison {
        reason: "a node compares it to recognise that another shard lacks a script",
        texts: &[(
            Is("NOSCRIPT No matching script. Please use EVAL."),
            "src/types/hidden/scripts.rs",
        )],
    },
    Comparison {
        reason: "a joining node compares it to decide whether to ask another member",
        texts: &[(Is("it is not a member of the cluster"), RELEASED)],
    },
    Comparison {
        reason: "a node that adds another one compares it to recognise a node of another cluster",
        texts: &[(
            Is(
                "the nodes have no node key in common; if one belongs to another cluster, start it \
                 with an empty data directory and --join",
            ),
            RELEASED,
        )],
    },
    Comparison {
        reason: "both ends of a connection between nodes derive their proofs and keys from this label",
        texts: &[
            (Is("raftcache handshake"), "src/replica/peer/channel.rs"),
            (Is("node key"), "src/replica/peer/channel.rs"),
            (Is("next binding"), "src/replica/peer/channel.rs"),
            (Is("confirmation"), "src/replica/peer/channel.rs"),
            (Is("cipher"), "src/replica/peer/channel.rs"),
            (Is("tunnel"), "src/replica/peer/channel.rs"),
            (Is("admission"), "src/server/peers/auth/enrol.rs"),
            (Is("shard"), "src/replica/group/auth/key_ring.rs"),
        ],
    },
    Comparison {
        reason: "a node looks for it in the identity file, which another version may have written",
        texts: &[(Is(" (format "), "src/wal/identity.rs")],
    },
    Comparison {
        reason: "the node that passes an error on to a Redis client keeps this code word",
        texts: &[
            (StartsWith("MOVED {} {}"), "src/request/shards/moved.rs"),
            (StartsWith("READONLY "), "src/fsm/entries/import_step.rs"),
            (StartsWith("OOM "), "src/replica/group/admission/prepare.rs"),
            (StartsWith("OOM "), "src/replica/group/speculation/limits.rs"),
            (StartsWith("CROSSSLOT "), "src/replica/group/speculation/limits.rs"),
        ],
    },
    Comparison {
        reason: "the Rust client derives the kind of an error from this code word",
        texts: &[
            (StartsWith("WRONGTYPE "), "src/protocol/binary/reply.rs"),
            (Is("CLUSTERDOWN"), "src/commands/reply/shape.rs"),
            (Is("UNKNOWN"), "src/commands/reply/shape.rs"),
        ],
    },
    Comparison {
        reason: "`cachecli import` compares it to decide whether to retry, go on or give up",
        texts: &[
            (Is("ERR"), "src/commands/reply/shape.rs"),
            (Is("BUSY"), "src/commands/reply/shape.rs"),
            (StartsWith("EXECABORT "), "src/commands/transaction.rs"),
            (StartsWith("ERR unknown command"), "src/commands/unknown.rs"),
            (StartsWith("OOM "), "src/types/base/syntax.rs"),
            (StartsWith("WRONGTYPE "), "src/types/base/syntax.rs"),
            (StartsWith("BUSYKEY "), "src/types/rdb.rs"),
            (Is("ERR Library not found"), "src/types/hidden/functions.rs"),
        ],
    },
    Comparison {
        reason: "nodes and `cachecli import` parse the stored position of an import",
        texts: &[
            (Is("copy "), "src/types/hidden/import.rs"),
            (Is("merge "), "src/types/hidden/import.rs"),
            (Is("follow "), "src/types/hidden/import.rs"),
            (Is("follow read-only "), "src/types/hidden/import.rs"),
            (Is("mixed"), "src/types/hidden/import.rs"),
        ],
    },
    Comparison {
        reason: "`cachecli import` or `cachecli status` reads this field of INFO",
        texts: &[
            (Is("raft_node"), "src/commands/node/info.rs"),
            (Is("raft_history_since"), "src/commands/node/info.rs"),
        ],
    },
    Comparison {
        reason: "`cachecli shards add` splits the settings in a shard's report, and compares the parts",
        texts: &[
            (Is("{}, {}, {} password, TLS between nodes {}"), RELEASED),
            (Is("a"), RELEASED),
            (Is("required"), RELEASED),
        ],
    },
    Comparison {
        reason: "`cachecli can-stop` counts a member as healthy unless a warning begins like this",
        texts: &[
            (Is("not serving"), CATALOGUE),
            (StartsWith("not serving: {}, which"), CATALOGUE),
            (Is("the disk is full"), CATALOGUE),
            (Is("this node doesn't vote"), CATALOGUE),
        ],
    },
    Comparison {
        reason: "since version 0.5, `cachecli status` exits as unhealthy if a warning contains it",
        texts: &[(Contains(IS_CALLED), CATALOGUE)],
    },
    Comparison {
        reason: "the warning about a call of another cluster is recognised by this beginning",
        texts: &[
            (StartsWith("the member {:?}"), "src/replica/lifecycle/calls.rs"),
            (StartsWith("the node {:?}"), "src/replica/lifecycle/calls.rs"),
            (StartsWith("the restored node {:?}"), "src/replica/lifecycle/calls.rs"),
        ],
    },
    Comparison {
        reason: "/ui looks up the health of a shard by this value",
        texts: &[
            (Is("serving"), "src/protocol/http/json.rs"),
            (Is("down"), "src/protocol/http/json.rs"),
            (Is("in doubt"), "src/protocol/http/json.rs"),
        ],
    },
    Comparison {
        reason: "/ui compares this value of a metric's label, or of the slow log",
        texts: &[
            (Is("binary"), "src/commands/context/protocol.rs"),
            (Is("http"), "src/commands/context/protocol.rs"),
            (Is("text"), "src/commands/context/protocol.rs"),
            (Is("status"), "src/request/mod.rs"),
            (Is("shards"), "src/request/mod.rs"),
            (Is("other"), "src/server/frontend/reports/counting.rs"),
        ],
    },
];

/// A part of the warning of a node that another cluster has contacted.
const IS_CALLED: &str = "calls this node, which belongs to another cluster";

/// Returns the string literals of a Rust source, without those in comments or in the tests at its end.
pub fn literals(source: &str) -> Vec<String> {
    let mut rest = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut found = Vec::new();
    while let Some(start) = rest.find(['/', '\'', '"']) {
        let (before, token) = rest.split_at(start);
        if token.starts_with("//") {
            rest = token.split_once('\n').unwrap_or_default().1;
        } else if token.starts_with("/*") {
            rest = token.split_once("*/").unwrap().1;
        } else if let Some(after) = token.strip_prefix("'\"'") {
            // A quote as a character doesn't begin a string.
            rest = after;
        } else if !token.starts_with('"') {
            rest = &token[1..];
        } else if before.ends_with("r#") {
            let (literal, after) = token[1..].split_once("\"#").unwrap();
            found.push(literal.to_owned());
            rest = after;
        } else if before.ends_with('r') {
            // In a raw string, a backslash doesn't escape the closing quote.
            let (literal, after) = token[1..].split_once('"').unwrap();
            found.push(literal.to_owned());
            rest = after;
        } else {
            let (literal, after) = split_literal(&token[1..]);
            found.push(literal);
            rest = after;
        }
    }
    found
}

/// Splits the source after an opening quote into the literal and the rest. It joins continued lines
/// and drops the names of placeholders. Other escapes stay as they are written.
fn split_literal(mut rest: &str) -> (String, &str) {
    let mut literal = String::new();
    loop {
        if let Some(after) = rest.strip_prefix('"') {
            return (literal, after);
        }
        if let Some(after) = rest.strip_prefix("\\\n") {
            rest = after.trim_start();
            continue;
        }
        let mut chars = rest.chars();
        let first = chars.next().expect("a literal has a closing quote");
        literal.push(first);
        if first == '\\' {
            literal.extend(chars.next());
        }
        rest = chars.as_str();
        if first == '{' {
            rest = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        }
    }
}

#[test]
fn only_the_literals_of_product_code_are_found() {
    let source = [
        "// \"in a comment\"",
        "/* \"in a block\" */ let quote = '\"';",
        "let text: &'static str = \"one \\",
        "    line\"; // \"after code\"",
        "format!(\"http://{host}/\\\"\", r#\"a \"raw\" one\"#);",
        r#"let prefix = r"C:\";"#,
        "#[cfg(test)]",
        "mod tests { \"in a test\" }",
    ];
    assert_eq!(
        literals(&source.join("\n")),
        ["one line", "http://{}/\\\"", "a \"raw\" one", "C:\\"]
    );
}

#[test]
fn compared_literals_are_those_of_the_last_release() {
    let mut wrong = Vec::new();
    for Comparison { reason, texts } in COMPARISONS {
        for &(literal, file) in *texts {
            if !literal.is_among(&literals(&read(file))) {
                wrong.push(format!("{file} needs a literal that {literal:?}, because {reason}"));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "\n{}\n\nReleased versions compare these texts, and can't be changed with this one. Restore \
         each text, or correct its file in the table if it has moved.\n",
        wrong.join("\n")
    );
}

#[track_caller]
fn assert_pinned(found: &str, expected: &str, reason: &str) {
    assert_eq!(found, expected, "this text can't change, because in the last release {reason}");
}

#[test]
fn compared_constants_are_those_of_the_last_release() {
    assert_pinned(
        ELSEWHERE,
        "TRYAGAIN the slot is moving to another shard, not applied",
        "a node compares it to decide whether to repeat a request at another shard",
    );
    assert_pinned(
        UNREACHABLE,
        "a shard doesn't serve, not applied: retry later",
        "the Rust client compares it to recognise that only another shard is down",
    );
    assert_pinned(
        CROSSSLOT,
        "CROSSSLOT Keys in request don't hash to the same slot",
        "cachecli compares it to recognise a request whose keys are in several shards",
    );
    assert_pinned(FIRST_NAME, "first", "nodes and cachecli find the first shard by this name");
    let reason = "a joining node compares it to tell the ports for clients and nodes apart";
    assert_pinned(JOIN_QUESTION, "RAFTJOIN\n", reason);
    assert_pinned(NOT_FOR_CLIENTS, "-ERR this is not the port for clients\r\n", reason);
}

#[test]
fn code_words_are_those_of_the_last_release() {
    let reason = "the Rust client and cachecli derive the kind of an error from its first word";
    for (kind, word) in [
        (ErrorKind::NoAuth, "NOAUTH"),
        (ErrorKind::NoPermission, "NOPERM"),
        (ErrorKind::WrongPassword, "WRONGPASS"),
    ] {
        assert_pinned(kind.denial_word().unwrap(), word, reason);
    }
    for (availability, word) in [
        (Availability::Loading, "LOADING"),
        (Availability::Unlisted, "LOADING"),
        (Availability::Lagging, "LOADING"),
        (Availability::NoLeader, "MASTERDOWN"),
        (Availability::NotServing, "MASTERDOWN"),
    ] {
        let first_word = availability.error().unwrap().split(' ').next().unwrap();
        assert_pinned(first_word, word, reason);
    }
}

#[test]
fn compared_names_are_those_of_the_last_release() {
    for (kind, name) in [
        (ErrorKind::DiskFull, "disk_full"),
        (ErrorKind::OutOfMemory, "out_of_memory"),
        (ErrorKind::Busy, "busy"),
        (ErrorKind::Unknown, "unknown"),
    ] {
        assert_pinned(kind.name(), name, "alerts.yml selects refusals by this label value");
    }
    for (role, name) in [
        (RoleName::Leader, "leader"),
        (RoleName::Follower, "follower"),
        (RoleName::Joining, "joining"),
    ] {
        assert_pinned(role.name(), name, "/ui or tools/nodes.sh compares the role of a node");
    }
    assert_pinned(LoginMode::Open.name(), "open", "/ui compares it to hide the login button");

    let reason = "`cachecli shards add` compares it between two shards";
    assert_pinned(&Format::V3.to_string(), "format 3", reason);
    for (policy, name) in [
        (EvictionPolicy::NoEviction, "noeviction"),
        (EvictionPolicy::AllKeysLru, "allkeys-lru"),
        (EvictionPolicy::AllKeysLfu, "allkeys-lfu"),
        (EvictionPolicy::AllKeysRandom, "allkeys-random"),
        (EvictionPolicy::VolatileLru, "volatile-lru"),
        (EvictionPolicy::VolatileLfu, "volatile-lfu"),
        (EvictionPolicy::VolatileRandom, "volatile-random"),
        (EvictionPolicy::VolatileTtl, "volatile-ttl"),
    ] {
        assert_pinned(policy.name(), name, "nodes and cachecli compare the policies of shards");
    }
}

#[test]
fn stored_errors_are_those_of_the_last_release() {
    let mut wrong = Vec::new();
    for &(file, texts) in STORED_ERRORS {
        let found = literals(&read(file));
        for &text in texts {
            if !Is(text).is_among(&found) {
                wrong.push(format!("{file} needs the literal {text:?}"));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "\n{}\n\nEach node produces these errors when it applies an entry, and sessions store them. \
         With another text, the state hashes of two versions would differ. Restore each text, or \
         correct its file in the table if it has moved.\n",
        wrong.join("\n")
    );
}

/// The errors of commands that run while an entry is applied, and the parts that they are made of.
/// The errors of reads are included, because a batch with a write may contain reads.
const STORED_ERRORS: &[(&str, &[&str])] = &[
    (
        "src/request/operation.rs",
        &[
            "ERR unknown command",
            "ERR LBOUND can't be greater than UBOUND",
            "ERR ENX flag requires an expiration",
            "ERR applied increment would overflow",
            "an integer or out of range",
            "a valid float",
            "ERR {} is not {}",
            "ERR BYFLOAT increment cannot be Infinity",
            "ERR value cannot be Infinity",
        ],
    ),
    (
        "src/types/base/answer.rs",
        &[
            "value is not an integer or out of range",
            "increment or decrement would overflow",
            "value is not a valid float",
            "no such key",
        ],
    ),
    (
        "src/types/base/limit_errors.rs",
        &[
            "ERR too many elements for one command or transaction",
            "ERR the reply is too large, ask for fewer elements",
            "ERR too much work for one batch or transaction",
            "ERR this command takes at most 10000 keys",
            "ERR the reply is too large",
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            "ERR the value in the payload is too large",
            "ERR a pattern has at most 1024 bytes",
            "ERR a channel's name has at most 64 KiB",
            "ERR a pattern has at most 1 KiB",
            "ERR the messages that wait for the first shard exceed 15 MiB",
            "ERR the loaded scripts would exceed 32 MiB, use SCRIPT FLUSH",
            "ERR the libraries would exceed 16 MiB, use FUNCTION DELETE",
        ],
    ),
    (
        "src/types/base/members.rs",
        &[
            "ERR invalid cursor",
            "ERR NOVALUES option can only be used in HSCAN",
            "ERR value is out of range, value must between -{} and {}",
            "ERR value is out of range",
        ],
    ),
    (
        "src/types/base/syntax.rs",
        &[
            "ERR syntax error",
            "ERR value is not an integer or out of range",
            "WRONGTYPE Operation against a key holding the wrong kind of value",
            "ERR invalid cursor",
            "ERR wrong number of arguments for '{}' command",
            "ERR invalid expire time in '{}' command",
            "ERR {}",
        ],
    ),
    (
        "src/types/base/args.rs",
        &[
            "unknown subcommand or wrong number of arguments",
            "ERR {} for '{}'. Try {} HELP.",
            "ERR value is out of range, must be positive",
            "ERR numkeys should be greater than 0",
            "ERR count should be greater than 0",
        ],
    ),
    (
        "src/types/bitmap.rs",
        &[
            "ERR bit offset is not an integer or out of range",
            "ERR bit is not an integer or out of range",
            "ERR The bit argument must be 1 or 0.",
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
             supported but i64 is.",
            "ERR Invalid OVERFLOW type specified",
            "ERR BITFIELD_RO only supports the GET subcommand",
        ],
    ),
    (
        "src/types/bitmap/combine.rs",
        &[
            "a single source key",
            "at least two source keys",
            "ERR BITOP {} must be called with {}.",
        ],
    ),
    (
        "src/types/blocking.rs",
        &[
            "ERR timeout is not a float or out of range",
            "ERR timeout is out of range",
            "ERR timeout is negative",
        ],
    ),
    (
        "src/types/call.rs",
        &[
            "ERR unknown command",
            "ERR DB index is out of range",
            "ERR only the leader runs scripts",
        ],
    ),
    (
        "src/types/geo.rs",
        &[
            "ERR invalid longitude,latitude pair {:.6},{:.6}",
            "ERR unsupported unit provided. please use M, KM, FT, MI",
            "ERR need numeric radius",
            "ERR radius cannot be negative",
            "ERR need numeric width",
            "ERR need numeric height",
            "ERR height or width cannot be negative",
            "ERR could not decode requested zset member",
            "ERR COUNT must be > 0",
            "ERR exactly one of {} can be specified for {}",
            "STORE option in GEORADIUS",
            "ERR {} is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
            "FROMMEMBER or FROMLONLAT",
            "BYRADIUS and BYBOX",
            "ERR the ANY argument requires COUNT argument",
        ],
    ),
    (
        "src/types/hash.rs",
        &[
            "ERR hash value is not an integer",
            "ERR increment or decrement would overflow",
            "ERR value is NaN or Infinity",
            "ERR value is not a valid float",
            "ERR hash value is not a float",
            "ERR increment would produce NaN or Infinity",
        ],
    ),
    (
        "src/types/hash/expiry.rs",
        &[
            "ERR invalid expire time, must be >= 0",
            "ERR Mandatory argument FIELDS is missing or not at the right position",
            "ERR Number of fields must be a positive integer",
            "ERR The `numfields` parameter must match the number of arguments",
            "ERR Only one of {} arguments can be specified",
            "ERR wrong number of arguments",
            "ERR FIELDS keyword specified multiple times",
            "FXX or FNX",
            "ERR unknown argument: {}",
            "EX, PX, EXAT, PXAT or {}",
            "ERR missing expire time",
            "ERR missing FIELDS argument",
            "ERR Multiple condition flags specified",
            "ERR FIELDS requires at least numfields and one field argument",
            "ERR Parameter `numFields` should be greater than 0",
            "ERR invalid number of fields",
        ],
    ),
    (
        "src/types/hidden/functions.rs",
        &[
            "ERR Function not found",
            "ERR Library not found",
            "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
            "ERR Library {}{}{} already exists",
            "ERR Function {} already exists",
            "ERR library name argument was not given",
            "ERR Unknown argument {}",
        ],
    ),
    (
        "src/types/hidden/scripts.rs",
        &[
            "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
            "NOSCRIPT No matching script. Please use EVAL.",
            "ERR Number of keys can't be greater than number of args",
            "ERR Number of keys can't be negative",
            "NOTBUSY No scripts in execution right now.",
        ],
    ),
    (
        "src/types/hidden/subscriptions.rs",
        &[
            "ERR a cluster has at most {} patterns",
            "ERR the cluster's subscriptions have reached {} MiB",
            "ERR only nodes publish to {}",
        ],
    ),
    (
        "src/types/hyperloglog.rs",
        &[
            "INVALIDOBJ Corrupted HLL object detected",
            "WRONGTYPE Key is not a valid HyperLogLog string value.",
        ],
    ),
    (
        "src/types/list.rs",
        &[
            "ERR no such key",
            "ERR index out of range",
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
             ... or use negative to start from the end of the list",
            "ERR COUNT can't be negative",
            "ERR MAXLEN can't be negative",
        ],
    ),
    (
        "src/types/rdb.rs",
        &[
            "ERR Bad data format",
            "ERR DUMP payload version or checksum are wrong",
            "ERR Invalid IDLETIME value, must be >= 0",
            "ERR Invalid FREQ value, must be >= 0 and <= 255",
            "BUSYKEY Target key name already exists.",
            "ERR Invalid TTL value, must be >= 0",
        ],
    ),
    ("src/types/rdb/libraries.rs", &["ERR given type is not a function"]),
    (
        "src/types/set.rs",
        &[
            "ERR numkeys should be greater than 0",
            "ERR Number of keys can't be greater than number of args",
            "ERR LIMIT can't be negative",
        ],
    ),
    ("src/types/sort.rs", &["ERR One or more scores can't be converted into double"]),
    (
        "src/types/sorted_set.rs",
        &[
            "ERR resulting score is not a number (NaN)",
            "ERR XX and NX options at the same time are not compatible",
            "ERR GT, LT, and/or NX options at the same time are not compatible",
            "ERR INCR option supports a single increment-element pair",
        ],
    ),
    (
        "src/types/sorted_set/combine.rs",
        &[
            "ERR at least 1 input key is needed for '{}' command",
            "ERR weight value is not a float",
            "ERR LIMIT can't be negative",
        ],
    ),
    (
        "src/types/sorted_set/range.rs",
        &[
            "ERR min or max is not a float",
            "ERR min or max not valid string range item",
            "LIMIT is only supported in combination with either BYSCORE or BYLEX",
            "ERR syntax error, {}",
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ],
    ),
    ("src/types/sorted_set/score.rs", &["ERR value is not a valid float"]),
    (
        "src/types/stream.rs",
        &[
            "ERR no such key",
            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            "ERR The MAXLEN argument must be >= 0.",
            "ERR The LIMIT argument must be >= 0.",
            "LIMIT cannot be used without specifying a trimming strategy",
            "XTRIM must be called with a trimming strategy",
            "LIMIT cannot be used without the special ~ option",
            "{}, {}",
            "ERR The ID specified in XADD must be greater than 0-0",
            "ERR The stream has exhausted the last possible ID, unable to add more items",
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            "ERR The {} specified in XSETID is smaller than {}",
            "ERR entries_added must be positive",
            "the provided max_deleted_entry_id",
            "current max_deleted_entry_id",
            "the target stream top item",
            "the target stream length",
        ],
    ),
    (
        "src/types/stream/claims.rs",
        &[
            "ERR Invalid {} argument for XCLAIM",
            "ERR Unrecognized XCLAIM option '{}'",
            "IDLE option",
            "TIME option",
            "RETRYCOUNT option",
            "ERR Invalid min-idle-time argument for XAUTOCLAIM",
            "ERR COUNT must be > 0",
        ],
    ),
    (
        "src/types/stream/delivery.rs",
        &[
            "ERR timeout is not an integer or out of range",
            "ID, '+', or '$'",
            "ID or '>'",
            "for each stream key an {} must be specified.",
            "ERR Unbalanced '{}' list of streams: {}",
            "is only supported by XREADGROUP. You called XREAD instead.",
            "ERR The {} option {}",
            "ERR min-idle-time is not an integer or out of range",
            "ERR min-idle-time must be a positive integer",
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
             <group> <consumer> option.",
            "ERR Missing GROUP option for XREADGROUP",
            "ERR The {} ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The {} ID would just return an empty result set.",
        ],
    ),
    (
        "src/types/stream/groups.rs",
        &[
            " in XREADGROUP with GROUP option",
            "NOGROUP No such key '{}' or consumer group '{}'{}",
            "NOGROUP No such consumer group '{}' for key name '{}'",
            "ERR value for ENTRIESREAD must be positive or -1",
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
             want to use the MKSTREAM option to create an empty stream automatically.",
            "BUSYGROUP Consumer Group name already exists",
        ],
    ),
    (
        "src/types/stream/id.rs",
        &[
            "ERR Invalid stream ID specified as stream command argument",
            "ERR invalid start ID for the interval",
            "ERR invalid end ID for the interval",
        ],
    ),
    (
        "src/types/stream/removal.rs",
        &[
            "ERR Number of IDs must be a positive integer",
            "ERR The `numids` parameter must match the number of arguments",
            "ERR IDS option is required",
        ],
    ),
];
