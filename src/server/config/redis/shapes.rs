//! Checks that each setting has the values that it takes in Redis, also if it is ignored or overridden.
//!
//! Otherwise a setting would swallow what follows it after a slip, such as a file or a password, and the
//! node would start more open than its operator has meant.

use std::net::IpAddr;

use super::directive::Directive;
use super::table::has_name;

/// The settings whose one value may be any text. All others that aren't lists take a word or a number.
const TEXTS: &str = "aclfile availability-zone bind-source-addr cluster-announce-* cluster-config-file \
    aof-rewrite-cpulist aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist bio-cpulist bio_cpulist \
    server-cpulist server_cpulist dir hash-seed ignore-warnings locale-collate logfile masterauth \
    masteruser notify-keyspace-events pidfile primaryauth primaryuser proc-title-template \
    replica-announce-ip requirepass slave-announce-ip syslog-ident tls-ca-cert-* tls-cert-file \
    tls-ciphers tls-ciphersuites tls-client-* tls-dh-params-file tls-key-* tls-protocols unixsocket \
    unixsocketgroup";

/// The settings whose value is the name of a file in `dir`.
const FILE_NAMES: &str = "dbfilename appendfilename appenddirname";

/// Settings that take a list.
struct List {
    names: &'static str,
    /// What they take, for an error.
    expected: &'static str,
    is_valid: fn(&[String]) -> bool,
}

const LISTS: [List; 7] = [
    List {
        names: "save",
        expected: "pairs of numbers, or \"\"",
        is_valid: |words| are_numbers(words) && words.len().is_multiple_of(2),
    },
    List {
        names: "oom-score-adj-values latency-tracking-info-percentiles",
        expected: "numbers",
        is_valid: are_numbers,
    },
    List {
        names: "replicaof slaveof",
        expected: "a host and a port",
        is_valid: |words| words.len() <= 2,
    },
    List {
        names: "rdma-bind",
        expected: "addresses",
        is_valid: |words| words.iter().all(|word| is_address(word)),
    },
    List {
        names: "shutdown-on-sigint shutdown-on-sigterm",
        expected: "the options of SHUTDOWN",
        is_valid: |words| are_among("default save nosave now force safe failover", words),
    },
    List {
        names: "cluster-slot-stats-enabled",
        expected: "yes, no, cpu, net or mem",
        is_valid: |words| are_among("yes no cpu net mem", words),
    },
    // These are checked where they are read, or are refused anyway.
    List {
        names: "bind client-output-buffer-limit loadmodule rename-command sentinel user",
        expected: "",
        is_valid: |_| true,
    },
];

/// Refuses a directive with other values than its setting takes.
pub fn check(directive: &Directive) -> Result<(), String> {
    let name = &*directive.setting;
    if let Some(list) = LISTS.iter().find(|list| has_name(list.names, name)) {
        if (list.is_valid)(&directive.words()) {
            return Ok(());
        }
        return Err(directive.explain(format!("it takes {}", list.expected)));
    }

    let value = directive.value()?;
    if has_name(FILE_NAMES, name) {
        if value.contains(&b'/') {
            return Err(directive.explain("it takes the name of a file in `dir`, and no path"));
        }
    } else if !has_name(TEXTS, name) && !is_word_or_number(value) {
        return Err(directive.explain("it takes one word or number: give each setting separately"));
    }
    Ok(())
}

fn are_numbers(words: &[String]) -> bool {
    words.iter().all(|word| word.parse::<f64>().is_ok())
}

fn are_among(known: &str, words: &[String]) -> bool {
    words.iter().all(|word| has_name(known, &word.to_ascii_lowercase()))
}

fn is_address(word: &str) -> bool {
    let host = word.trim_start_matches('-');
    matches!(host, "*" | "::*") || host.parse::<IpAddr>().is_ok()
}

/// Whether a value is empty, or like `yes`, `allkeys-lru`, `-2`, `64mb` or `10%`.
fn is_word_or_number(value: &[u8]) -> bool {
    let is_flag = value.starts_with(b"-") && !value.get(1).is_some_and(u8::is_ascii_digit);
    let is_number = value.first().is_some_and(|first| !first.is_ascii_alphabetic());
    let fits = |byte: &u8| {
        byte.is_ascii_alphanumeric() || b"-_+%".contains(byte) || (is_number && *byte == b'.')
    };
    let is_path = value.starts_with(b".") || value.ends_with(b".conf");
    !is_flag && !is_path && value.iter().all(fits)
}
