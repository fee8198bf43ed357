//! CONFIG: the settings of this node, under the names that Redis gives them.
//!
//! A change applies only to this node, and only until it restarts. The memory limit of the leader
//! is the one that counts, so operators have to change it on every node.

use std::time::Duration;

use super::call::{Call, PlanResult, commands};
use crate::encoding::parse_i64;
use crate::protocol::slow_log::LatencySettings;
use crate::request::syntax::{CommandError, SYNTAX};
use crate::request::{
    DATABASES, EvictionPolicy, MemoryLimit, SMALLEST_MEMORY_BYTES, glob::Pattern,
};
use crate::units;

commands! {
    group "server"
    /// Returns settings of the node.
    "config|get" -3 NODE [Admin] => config_get;
    /// Resets the counters of INFO.
    "config|resetstat" 2 NODE [Admin] => |call| {
        call.node.reset_counts();
        call.ok()
    };
    /// Fails, because there is no configuration file.
    "config|rewrite" 2 LOCAL [Admin] =>
        |_| Err("ERR The server is running without a config file".into());
    /// Changes the memory limit and the settings of SLOWLOG and LATENCY.
    "config|set" -4 NODE [Admin] => config_set;
}

/// Settings that have no effect here, and their defaults. Tools set them, and expect to read the
/// values that they have set.
const IGNORED_SETTINGS: [(&str, &str); 9] = [
    ("activerehashing", "yes"),
    ("hash-max-listpack-entries", "128"),
    ("hash-max-listpack-value", "64"),
    ("hash-max-ziplist-entries", "128"),
    ("hash-max-ziplist-value", "64"),
    ("list-max-listpack-size", "-2"),
    ("notify-keyspace-events", ""),
    ("set-max-intset-entries", "512"),
    ("zset-max-listpack-entries", "128"),
];

/// Returns all settings and their values.
fn settings(call: &Call<'_>) -> Vec<(&'static str, String)> {
    let node_info = call.node.node_info();
    let latency = call.node.slow_log().settings;
    let slowlog_threshold_us = latency
        .slowlog_threshold
        .map_or(-1, |least| i64::try_from(least.as_micros()).unwrap_or(i64::MAX));
    let effective = [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASES.to_string()),
        ("latency-monitor-threshold", latency.latency_threshold.as_millis().to_string()),
        ("maxclients", node_info.clients_limit.to_string()),
        ("maxmemory", node_info.memory.bytes.to_string()),
        ("maxmemory-policy", node_info.memory.eviction.name().to_owned()),
        ("port", node_info.port.to_string()),
        ("proto-max-bulk-len", call.limits.value_bytes.to_string()),
        ("replica-read-only", "no".to_owned()),
        ("requirepass", String::new()),
        ("save", String::new()),
        ("slave-read-only", "no".to_owned()),
        ("slowlog-log-slower-than", slowlog_threshold_us.to_string()),
        ("slowlog-max-len", latency.slowlog_length.to_string()),
        ("timeout", "0".to_owned()),
    ];
    let ignored = IGNORED_SETTINGS.map(|(name, default)| {
        (name, call.node.ignored_setting(name).unwrap_or_else(|| default.to_owned()))
    });
    effective.into_iter().chain(ignored).collect()
}

fn config_get(call: &mut Call<'_>) -> PlanResult {
    call.check_word_limit()?;
    if (2..call.count()).any(|i| call.get(i).len() > MAX_SETTING_BYTES) {
        return Err(SYNTAX);
    }
    let patterns: Vec<Vec<u8>> =
        (2..call.count()).map(|i| call.get(i).to_ascii_lowercase()).collect();
    // If a pattern is the whole name, the reply repeats it in the client's own case.
    let name_to_report = |name: &'static str| {
        let written = patterns.iter().position(|pattern| pattern == name.as_bytes());
        let matches =
            || patterns.iter().any(|pattern| Pattern::new(pattern).matches(name.as_bytes()));
        match written {
            Some(i) => Some(call.get(2 + i)),
            None => matches().then_some(name.as_bytes()),
        }
    };
    let found: Vec<_> = settings(call)
        .into_iter()
        .filter_map(|(name, value)| Some((name_to_report(name)?, value)))
        .collect();
    call.reply(|out| {
        out.map(found.len());
        for (name, value) in &found {
            out.bulk(name);
            out.bulk(value.as_bytes());
        }
    })
}

fn config_set(call: &mut Call<'_>) -> PlanResult {
    call.check_word_limit()?;
    if call.count() % 2 == 1 {
        return Err(SYNTAX);
    }
    let (mut ignored, settings) = (Vec::new(), settings(call));
    let old_memory = call.node.node_info().memory;
    let (mut memory, mut latency) = (old_memory, call.node.slow_log().settings);
    // First all settings are checked, so that either all of them change or none does.
    for i in (2..call.count()).step_by(2) {
        let value = call.text(i + 1);
        let is_same = |j| call.get(j).eq_ignore_ascii_case(call.get(i));
        if (2..i).step_by(2).any(is_same) {
            return Err(set_failed(&call.text(i).to_lowercase(), "duplicate parameter"));
        }
        if let Some((name, _)) = IGNORED_SETTINGS.iter().find(|(name, _)| call.is(i, name)) {
            if value.len() > MAX_SETTING_BYTES {
                return Err(format!("ERR a setting exceeds {MAX_SETTING_BYTES} bytes").into());
            }
            ignored.push((*name, value.into_owned()));
        } else if !change(call, i, &mut memory, &mut latency)? {
            check_unchanged(call, i, &settings)?;
        }
    }
    for (name, value) in ignored {
        call.node.set_ignored_setting(name, value);
    }
    if memory != old_memory {
        call.node.set_memory_limit(memory);
    }
    call.node.slow_log_mut().set_settings(latency);
    call.ok()
}

/// The longest value of a setting without effect, and the longest pattern of CONFIG GET.
const MAX_SETTING_BYTES: usize = 256;

/// The maximum number of slow requests that are kept. Each takes a few kilobytes at most.
const MAX_SLOWLOG_LENGTH: i64 = 1024;

/// Changes the setting that word `i` names, in `memory` or `latency`. Returns false if it can't be
/// changed.
fn change(
    call: &Call<'_>,
    i: usize,
    memory: &mut MemoryLimit,
    latency: &mut LatencySettings,
) -> Result<bool, CommandError> {
    match &call.get(i).to_ascii_lowercase()[..] {
        b"maxmemory" => {
            memory.bytes = units::bytes(&call.text(i + 1))
                .map_err(|_| set_failed("maxmemory", "argument must be a memory value"))?;
            if memory.bytes < SMALLEST_MEMORY_BYTES {
                let least = format!("argument must be at least {SMALLEST_MEMORY_BYTES}");
                return Err(set_failed("maxmemory", &least));
            }
        }
        b"maxmemory-policy" => {
            let names = || EvictionPolicy::ALL.map(EvictionPolicy::name).join(", ");
            let wrong = || format!("argument(s) must be one of the following: {}", names());
            let found = EvictionPolicy::find(&call.text(i + 1));
            memory.eviction = found.ok_or_else(|| set_failed("maxmemory-policy", &wrong()))?;
        }
        b"slowlog-log-slower-than" => {
            let us = number(call, i, -1, i64::MAX)?;
            latency.slowlog_threshold = u64::try_from(us).ok().map(Duration::from_micros);
        }
        b"slowlog-max-len" => {
            latency.slowlog_length = number(call, i, 0, MAX_SLOWLOG_LENGTH)? as usize;
        }
        b"latency-monitor-threshold" => {
            let ms = number(call, i, 0, i64::MAX)?.unsigned_abs();
            latency.latency_threshold = Duration::from_millis(ms);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Parses the value of the setting that word `i` names, a number from `least` to `most`.
fn number(call: &Call<'_>, i: usize, least: i64, most: i64) -> Result<i64, CommandError> {
    let name = call.text(i).to_lowercase();
    let number = parse_i64(call.get(i + 1))
        .ok_or_else(|| set_failed(&name, "argument couldn't be parsed into an integer"))?;
    if (least..=most).contains(&number) {
        return Ok(number);
    }
    Err(set_failed(&name, &format!("argument must be between {least} and {most} inclusive")))
}

/// Accepts a setting that can't be changed only if its value stays the same.
fn check_unchanged(
    call: &Call<'_>,
    i: usize,
    settings: &[(&'static str, String)],
) -> Result<(), CommandError> {
    let name = call.text(i);
    match settings.iter().find(|(known, _)| call.is(i, known)) {
        Some((_, known)) if call.is(i + 1, known) => Ok(()),
        Some(_) => Err(set_failed(&name, "can't set immutable config: use the flags of cached")),
        None => {
            let what = "Unknown option or number of arguments for CONFIG SET";
            Err(format!("ERR {what} - '{name}'").into())
        }
    }
}

fn set_failed(name: &str, why: &str) -> CommandError {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}").into()
}
