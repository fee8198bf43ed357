//! CONFIG: the settings, under the names that Redis gives them.
//!
//! A change applies only to this node, and only until it restarts. The memory settings, the
//! election timeout and the notifications belong to the cluster, so changing them takes a request.

use std::time::Duration;

use log::LevelFilter;

use super::redis_settings as settings;
use crate::acl::Calls;
use crate::commands::context::node_context::{NodeContext, PERCENTILES};
use crate::commands::context::node_view::ClientSettings;
use crate::commands::context::slow_log::LatencySettings;
use crate::commands::plan::{Continuation, Invocation, Plan, PlanResult, Spec, batch_request};
use crate::request::event::MAX_PUSHED_BYTES;
use crate::request::notification::{ALL_SHARDS, Classes, SETTING};
use crate::request::syntax::{CommandError, SYNTAX};
use crate::request::tracking::Note;
use crate::request::{
    Command, DATABASES, ElectionTimeout, EvictionPolicy, Request, SMALLEST_MEMORY_BYTES,
    SettingsChange,
    glob::{Pattern, first_special},
};
use crate::types::hidden::notifications::{set_all_shards, set_classes};
use crate::types::{Route, commands};
use crate::util::encoding::parse_i64;
use crate::util::units;

commands! {
    static COMMANDS: [Spec];

    group "server"
    /// Returns settings of the node.
    "CONFIG GET parameter [parameter ...]"
    "config|get" -3 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => config_get,
        check_limits: check_limits;
    /// Resets the counters of INFO.
    "CONFIG RESETSTAT"
    "config|resetstat" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => |call| {
        call.node.reset_counts();
        call.ok()
    };
    /// Fails, because a node never writes a configuration file.
    "CONFIG REWRITE"
    "config|rewrite" 2 [LOCAL NO_SCRIPT] [Admin] =>
        |_| Err("ERR The server is running without a config file".into());
    /// Changes settings of the node, and those of the cluster.
    "CONFIG SET parameter value [parameter value ...]"
    "config|set" -4 [LOCAL AT_EXEC NO_SCRIPT] [Admin],
        route: Route::OwnShard, shown_args: Some(|_| 2) => config_set, at_exec: commands_of,
        check_limits: check_limits;
}

/// Returns the settings whose names are wanted, with their values.
fn settings(
    call: &Invocation<'_>,
    mut is_wanted: impl FnMut(&str) -> bool,
) -> Vec<(&'static str, String)> {
    let node = call.node.view();
    let counts = call.node.counts();
    let latency = node.records.slow_log.settings;
    let slowlog_threshold_us = latency
        .slowlog_threshold
        .map_or(-1, |least| i64::try_from(least.as_micros()).unwrap_or(i64::MAX));
    let needs_no_password = node.users.default_user().needs_no_password;
    let clients = node.client_settings;
    let output_limit_bytes = clients.output_limit_bytes;
    let subscriber_limit_bytes = clients.subscriber_limit_bytes.unwrap_or(MAX_PUSHED_BYTES);

    // A value is made only if it is wanted, because most calls ask for one setting.
    let effective: [(&str, &dyn Fn() -> String); _] = [
        ("client-output-buffer-limit", &|| {
            format!(
                "normal {output_limit_bytes} 0 0 slave 0 0 0 pubsub {subscriber_limit_bytes} 0 0"
            )
        }),
        ("databases", &|| DATABASES.to_string()),
        ("election-timeout-ms", &|| counts.election_timeout.as_millis().to_string()),
        ("io-threads", &|| node.io_threads.to_string()),
        ("latency-monitor-threshold", &|| latency.latency_threshold.as_millis().to_string()),
        ("latency-tracking-info-percentiles", &|| {
            PERCENTILES.map(|share| share.to_string()).join(" ")
        }),
        ("loglevel", &|| name_of_level(node.log_level).to_owned()),
        ("maxclients", &|| clients.max_clients.to_string()),
        ("maxmemory", &|| counts.memory.bytes.to_string()),
        ("maxmemory-policy", &|| counts.memory.eviction.name().to_owned()),
        (ALL_SHARDS, &|| if counts.notifies_all_shards { "yes" } else { "no" }.to_owned()),
        ("port", &|| node.port.to_string()),
        ("protected-mode", &|| if node.has_protected_mode { "yes" } else { "no" }.to_owned()),
        ("proto-max-bulk-len", &|| call.limits.value_bytes.to_string()),
        ("requirepass", &|| if needs_no_password { "" } else { "(hidden)" }.to_owned()),
        ("slowlog-log-slower-than", &|| slowlog_threshold_us.to_string()),
        ("slowlog-max-len", &|| latency.slowlog_length.to_string()),
        ("tcp-keepalive", &|| clients.keepalive_s.to_string()),
        ("timeout", &|| clients.idle_timeout_s.to_string()),
    ];

    let mut found = Vec::new();
    for (name, value) in effective.into_iter().filter(|(name, _)| is_wanted(name)) {
        found.push((name, value()));
    }
    for (name, value) in settings::fixed().filter(|(name, _)| is_wanted(name)) {
        found.push((name, value.to_owned()));
    }
    for (name, default) in settings::ignored().filter(|(name, _)| is_wanted(name)) {
        let value = if name == SETTING {
            counts.notified.to_string()
        } else {
            node.records.ignored_settings.get(name).map_or(default, String::as_str).to_owned()
        };
        found.push((name, value));
    }
    found
}

/// Limits the number and the length of the names, patterns and values of settings.
fn check_limits(call: &Invocation<'_>) -> Result<(), CommandError> {
    call.check_arg_limit()?;
    if call.from(2).any(|arg| arg.len() > MAX_SETTING_BYTES) { Err(SYNTAX) } else { Ok(()) }
}

fn config_get(call: &mut Invocation<'_>) -> PlanResult {
    check_limits(call)?;

    let patterns: Vec<Vec<u8>> = (2..call.len()).map(|i| call[i].to_ascii_lowercase()).collect();
    let has_wildcard = |pattern: &&Vec<u8>| first_special(pattern).is_some();
    let mut globs =
        Vec::from_iter(patterns.iter().filter(has_wildcard).map(|glob| Pattern::new(glob)));
    let position_of = |name: &str| patterns.iter().position(|pattern| pattern == name.as_bytes());
    let is_wanted = |name: &str| {
        position_of(name).is_some() || globs.iter_mut().any(|glob| glob.matches(name.as_bytes()))
    };

    // If a pattern is the whole name, the reply repeats it in the client's own case.
    let name_to_report =
        |name: &'static str| position_of(name).map_or(name.as_bytes(), |i| &call[2 + i]);
    let found: Vec<_> = settings(call, is_wanted)
        .into_iter()
        .map(|(name, value)| (name_to_report(name), value))
        .collect();

    call.reply(|out| {
        out.map(found.len());
        out.bulks(found.iter().flat_map(|(name, value)| [*name, value.as_bytes()]));
    })
}

fn config_set(call: &mut Invocation<'_>) -> PlanResult {
    let (Changeable { cluster: change, .. }, apply) = check_changes(call)?;
    let commands = commands_of(call);

    // A transaction has executed these commands with its others.
    if !commands.is_empty() && matches!(call.state.calls, Calls::One(_)) {
        // Even an empty change makes the node catch up before the next CONFIG GET.
        let second = (Request::Configure(change), Continuation::Configure(Box::new(apply)));
        let first = batch_request(commands, call.state.settings.consistency);
        return Ok(Plan::Request((first, Continuation::Then(0, Box::new(|_, _| Some(second))))));
    }
    if change != SettingsChange::default() {
        let continuation = Continuation::Configure(Box::new(apply));
        return Ok(Plan::Request((Request::Configure(change), continuation)));
    }

    apply(call.node);
    call.ok()
}

/// What a call changes of the cluster's settings; `None` unless it is a valid CONFIG SET.
pub fn cluster_change(call: &Invocation<'_>) -> Option<SettingsChange> {
    if call.spec.name != "config|set" {
        return None;
    }
    let (changed, _) = check_changes(call).ok()?;
    Some(changed.cluster)
}

/// The commands by which CONFIG SET changes the settings in the hidden database.
fn commands_of(call: &Invocation<'_>) -> Vec<Command> {
    let Ok((changed, _)) = check_changes(call) else { return Vec::new() };
    let calls = [changed.notified.map(set_classes), changed.all_shards.map(set_all_shards)];
    calls.into_iter().flatten().map(Command::Call).collect()
}

/// Checks a CONFIG SET. Returns the new settings, and a function that changes those of the node.
fn check_changes(
    call: &Invocation<'_>,
) -> Result<(Changeable, impl FnOnce(&mut dyn NodeContext) + use<>), CommandError> {
    call.check_arg_limit()?;
    if call.len() % 2 == 1 {
        return Err(SYNTAX);
    }

    let settings = settings(call, |_| true);
    let mut ignored = Vec::new();
    let mut effective = Vec::new();
    let mut changed = Changeable::default();

    // First all settings are checked, so that either all of them change or none does.
    for i in (2..call.len()).step_by(2) {
        let arg = call.text(i);
        let value = call.text(i + 1);
        let failed = |why: &str| set_failed(&arg.to_lowercase(), why);
        if (2..i).step_by(2).any(|j| call[j].eq_ignore_ascii_case(&call[i])) {
            return Err(failed("duplicate parameter"));
        }
        let Some((name, old)) = settings.iter().find(|(name, _)| call.is(i, name)) else {
            return Err(unknown_setting(&arg));
        };

        if *name == SETTING {
            let wrong = || failed("Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.");
            changed.notified = Some(Classes::parse(&call[i + 1]).ok_or_else(wrong)?);
            continue;
        }

        if settings::ignored().any(|(ignored, _)| ignored == *name) {
            if value.len() > MAX_SETTING_BYTES {
                return Err(format!("ERR a setting exceeds {MAX_SETTING_BYTES} bytes").into());
            }
            // `tracking-table-max-keys` is stored with the ignored settings, but has an effect too.
            change(name, &value, &mut changed).map_err(|why| failed(&why))?;
            ignored.push((*name, value.into_owned()));
            continue;
        }

        // A fixed setting accepts the value that it has already.
        let is_changeable = change(name, &value, &mut changed).map_err(|why| failed(&why))?;
        if !is_changeable && !call.is(i + 1, old) {
            let advice = settings::advice_for(name).unwrap_or("it is fixed");
            return Err(set_failed(&arg, &format!("can't set immutable config: {advice}")));
        }
        effective.push((*name, value.into_owned()));
    }

    let apply = move |node: &mut dyn NodeContext| {
        node.records().ignored_settings.extend(ignored);
        if let Some(keys) = changed.tracked_keys {
            node.track(Note::Limit(keys));
        }
        if let Some(level) = changed.log_level {
            node.set_log_level(level);
        }

        // Another client may have changed other settings since the check, and these have to stay.
        let clients = node.view().client_settings;
        let latency = node.records().slow_log.settings;
        let mut present = Changeable { latency, clients, ..changed };
        for (name, value) in &effective {
            change(name, value, &mut present).expect("the value was checked");
        }
        node.records().slow_log.set_settings(present.latency);
        if present.clients != clients {
            node.set_client_settings(present.clients);
        }
    };
    Ok((changed, apply))
}

/// The levels of Redis, which has none for `--log-level error`. `redis.log` has the same.
pub const LOG_LEVELS: [(&str, LevelFilter); 6] = [
    ("debug", LevelFilter::Trace),
    ("verbose", LevelFilter::Debug),
    ("notice", LevelFilter::Info),
    ("warning", LevelFilter::Warn),
    ("error", LevelFilter::Error),
    ("nothing", LevelFilter::Off),
];

fn name_of_level(level: LevelFilter) -> &'static str {
    let (name, _) =
        LOG_LEVELS.iter().find(|(_, listed)| *listed == level).expect("all levels are listed");
    name
}

/// The longest value of a setting that has no effect here, and the longest pattern of CONFIG GET.
const MAX_SETTING_BYTES: usize = 256;

/// The maximum number of slow requests that are kept. Each takes a few kilobytes at most.
pub const MAX_SLOWLOG_LENGTH: i64 = 1024;

/// The settings that can be changed and have an effect.
#[derive(Debug, Clone, Copy, Default)]
pub struct Changeable {
    cluster: SettingsChange,
    pub notified: Option<Classes>,
    all_shards: Option<bool>,
    pub tracked_keys: Option<usize>,
    log_level: Option<LevelFilter>,
    pub latency: LatencySettings,
    pub clients: ClientSettings,
}

/// Parses the value of a setting into `settings`, which the caller has yet to apply. Returns false if
/// this function doesn't know the setting, and an error if the value is invalid.
pub fn change(name: &str, value: &str, settings: &mut Changeable) -> Result<bool, String> {
    let Changeable {
        cluster: SettingsChange { memory, election_timeout }, latency, clients, ..
    } = settings;
    let number = |least, most| match parse_i64(value.as_bytes()) {
        Some(number) if (least..=most).contains(&number) => Ok(number),
        Some(_) => Err(format!("argument must be between {least} and {most} inclusive")),
        None => Err("argument couldn't be parsed into an integer".to_owned()),
    };

    match name {
        "maxmemory" => {
            let bytes = units::bytes(value).map_err(|_| "argument must be a memory value")?;
            if bytes < SMALLEST_MEMORY_BYTES {
                return Err(format!("argument must be at least {SMALLEST_MEMORY_BYTES}"));
            }
            memory.bytes = Some(bytes);
        }
        "maxmemory-policy" => {
            if let Some(reason) = EvictionPolicy::explain_missing(value) {
                return Err(reason);
            }
            let names = || EvictionPolicy::ALL.map(EvictionPolicy::name).join(", ");
            let wrong = || format!("argument(s) must be one of the following: {}", names());
            memory.eviction = Some(EvictionPolicy::find(value).ok_or_else(wrong)?);
        }
        "election-timeout-ms" => {
            let (least, most) = ElectionTimeout::RANGE_MS.into_inner();
            let millis = number(least.into(), most.into())?;
            *election_timeout = ElectionTimeout::from_millis(millis as u32);
        }
        "slowlog-log-slower-than" => {
            let us = number(-1, i64::MAX)?;
            // -1 becomes `None`, which turns the slow log off.
            latency.slowlog_threshold = u64::try_from(us).ok().map(Duration::from_micros);
        }
        "slowlog-max-len" => latency.slowlog_length = number(0, MAX_SLOWLOG_LENGTH)? as usize,
        "latency-monitor-threshold" => {
            latency.latency_threshold = Duration::from_millis(number(0, i64::MAX)?.unsigned_abs());
        }
        "tracking-table-max-keys" => settings.tracked_keys = Some(number(0, i64::MAX)? as usize),
        ALL_SHARDS => {
            let is_on = value.eq_ignore_ascii_case("yes");
            if !is_on && !value.eq_ignore_ascii_case("no") {
                return Err("argument must be 'yes' or 'no'".to_owned());
            }
            settings.all_shards = Some(is_on);
        }
        "loglevel" => {
            let is_named = |(name, _): &&(&str, _)| name.eq_ignore_ascii_case(value);
            let names = || LOG_LEVELS.map(|(name, _)| name).join(", ");
            let wrong = || format!("argument(s) must be one of the following: {}", names());
            let (_, level) = LOG_LEVELS.iter().find(is_named).ok_or_else(wrong)?;
            settings.log_level = Some(*level);
        }
        "timeout" => clients.idle_timeout_s = number(0, i32::MAX.into())? as u32,
        "client-output-buffer-limit" => set_output_limit(value, clients)?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Takes the hard limits of normal clients and subscribers from a list of classes, each with its hard
/// limit, its soft limit and its seconds. There are no other clients, and no soft limits.
fn set_output_limit(list: &str, clients: &mut ClientSettings) -> Result<(), &'static str> {
    const MAX_ARGS: usize = 16;
    let args: Vec<&str> = list.splitn(MAX_ARGS + 1, ' ').collect();
    let (classes, []) = args.as_chunks() else {
        return Err("Wrong number of arguments in buffer limit configuration.");
    };

    for [class, hard, soft, seconds] in classes {
        let (Ok(hard), Ok(_), Ok(_)) =
            (units::bytes(hard), units::bytes(soft), seconds.parse::<u32>())
        else {
            return Err(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
            );
        };
        let hard_bytes = usize::try_from(hard).unwrap_or(usize::MAX);
        match &class.to_lowercase()[..] {
            "normal" => clients.output_limit_bytes = hard_bytes,
            "pubsub" => clients.subscriber_limit_bytes = Some(hard_bytes),
            "slave" | "replica" => {}
            _ => return Err("Invalid client class specified in buffer limit configuration."),
        }
    }
    Ok(())
}

fn unknown_setting(arg: &str) -> CommandError {
    let what = "Unknown option or number of arguments for CONFIG SET";
    let advice = settings::advice_for(&arg.to_lowercase());
    let advice = advice.map(|advice| format!(" ({advice})")).unwrap_or_default();
    format!("ERR {what} - '{arg}'{advice}").into()
}

fn set_failed(name: &str, why: &str) -> CommandError {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}").into()
}
