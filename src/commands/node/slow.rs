//! SLOWLOG, LATENCY, MONITOR and DEBUG.
//!
//! The duration of a request is the time from its arrival to its reply. It includes the network
//! between the nodes and their disks, because the client waits for them. Redis measures only the
//! execution of the command.

use std::time::Duration;

use crate::commands::context::node_context::MAX_MONITORS;
use crate::commands::context::slow_log::{LatencyEvent, SlowRequest};
use crate::commands::pending_commands::shown_args;
use crate::commands::plan::{Invocation, Plan, PlanResult, Spec};
use crate::request::Category;
use crate::types::commands;
use crate::util::encoding::parse_i64;

commands! {
    static COMMANDS: [Spec];

    group "server"
    /// Writes a line to the node's log.
    "DEBUG LOG message"
    "debug|log" 3 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => |call| {
        let shown = &call[2][..call[2].len().min(MAX_LOGGED_BYTES)];
        log::warn!("DEBUG LOG: {}", shown.escape_ascii());
        call.ok()
    };
    /// Has no effect, because expired keys are never visible.
    "DEBUG SET-ACTIVE-EXPIRE <0 | 1>"
    "debug|set-active-expire" 3 [LOCAL NO_SCRIPT] [Admin] => |call| {
        call.integer(2)?;
        call.ok()
    };
    /// Delays this connection for some seconds.
    "DEBUG SLEEP seconds"
    "debug|sleep" 3 [LOCAL NO_MULTI NO_SCRIPT] [Admin] => |call| {
        // Delays only this connection. Redis stops the whole server.
        let text = std::str::from_utf8(&call[2]).unwrap_or_default();
        let seconds = text.parse().ok().filter(|seconds| (0.0..=MAX_SLEEP_S).contains(seconds));
        let wrong = || format!("ERR DEBUG SLEEP takes 0 to {MAX_SLEEP_S} seconds");
        let length = Duration::from_secs_f64(seconds.ok_or_else(wrong)?);
        Ok(Plan::DelayedReply(length, call.state.dialect.ok()))
    };
    /// Explains the recorded latency events.
    "LATENCY DOCTOR"
    "latency|doctor" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => latency_doctor;
    /// Returns the distribution of the times of some commands, or of all.
    "LATENCY HISTOGRAM [command ...]"
    "latency|histogram" -2 [LOCAL NO_SCRIPT] [Admin] => latency_histogram;
    /// Returns the recorded times of an event.
    "LATENCY HISTORY event"
    "latency|history" 3 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => latency_history;
    /// Returns the latest time of each event.
    "LATENCY LATEST"
    "latency|latest" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => latency_latest;
    /// Deletes the recorded times.
    "LATENCY RESET [event ...]"
    "latency|reset" -2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => |call| {
        let args = call.args;
        let events = &mut call.node.records().slow_log.events;
        let is_named = |event| args.len() == 2 || (2..args.len()).any(|i| args.is(i, event));
        let before = events.len();
        events.retain(|event, _| !is_named(event));
        let forgotten = before - events.len();
        call.reply(|out| out.integer(forgotten as i64))
    }, check_limits: |call| call.check_arg_limit();
    /// Shows the commands that the clients of this node send from now on.
    "MONITOR"
    "monitor" 1 [LOCAL NO_MULTI NO_SCRIPT NEEDS_RESP]
        [Admin] => |call| match call.node.set_monitor(true) {
        true => call.ok(),
        false => Err(format!("ERR a node has at most {MAX_MONITORS} monitors: close one").into()),
    };
    /// Returns the latest slow requests.
    "SLOWLOG GET [count]"
    "slowlog|get" -2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => slowlog_get;
    /// Counts the recorded slow requests.
    "SLOWLOG LEN"
    "slowlog|len" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => |call| {
        let count = call.node.view().records.slow_log.requests.len();
        call.reply(|out| out.integer(count as i64))
    };
    /// Deletes the recorded slow requests.
    "SLOWLOG RESET"
    "slowlog|reset" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => |call| {
        call.node.records().slow_log.requests.clear();
        call.ok()
    };
}

/// Shows a call to the monitors, without logins. As in Redis, they don't see the commands of
/// administrators, some of which have passwords.
#[cold]
pub fn show_to_monitors(call: &mut Invocation<'_>) {
    let Invocation { spec, args, .. } = *call;
    if spec.is_in(Category::Admin) {
        return;
    }

    let shown = spec.shown_args.map_or(args.len(), |shown_args| shown_args(args));
    let arg = |i| if i < shown { &args[i] } else { &b"(redacted)"[..] };
    call.node.show_to_monitors(call.state.settings.db, &mut (0..args.len()).map(arg));
}

/// The number of requests that SLOWLOG GET returns by default.
const DEFAULT_COUNT: usize = 10;

fn slowlog_get(call: &mut Invocation<'_>) -> PlanResult {
    let shown = match call.len() {
        2 => DEFAULT_COUNT,
        3 => match parse_i64(&call[2]) {
            Some(-1) => usize::MAX,
            count => count
                .and_then(|count| usize::try_from(count).ok())
                .ok_or("ERR count should be greater than or equal to -1")?,
        },
        _ => return Err(call.bad_options()),
    };

    let requests = &call.node.view().records.slow_log.requests;
    call.reply(|out| {
        out.array(requests.len().min(shown));
        for request in requests.iter().take(shown) {
            let SlowRequest { id, at_s, took, protocol, asked, address, name } = request;
            let mut args = shown_args(asked);
            if args.is_empty() {
                args = vec![protocol.name().into()];
            }

            out.array(6);
            out.integer(id.cast_signed());
            out.integer(at_s.cast_signed());
            out.integer(i64::try_from(took.as_micros()).unwrap_or(i64::MAX));
            out.list(&args);
            out.bulk(address.to_string().as_bytes());
            out.bulk(name.as_bytes());
        }
    })
}

fn latency_latest(call: &mut Invocation<'_>) -> PlanResult {
    let events = &call.node.view().records.slow_log.events;
    call.reply(|out| {
        out.array(events.len());
        for (event, LatencyEvent { samples, longest_ms }) in events {
            let (at_s, ms) = samples.back().copied().unwrap_or_default();
            out.array(4);
            out.bulk(event.as_bytes());
            for number in [at_s, ms, *longest_ms] {
                out.integer(number.cast_signed());
            }
        }
    })
}

fn latency_history(call: &mut Invocation<'_>) -> PlanResult {
    let events = &call.node.view().records.slow_log.events;
    let of_event = events.iter().filter(|(event, _)| call.is(2, event));
    let samples: Vec<_> = of_event.flat_map(|(_, event)| &event.samples).collect();
    call.reply(|out| {
        out.array(samples.len());
        for (at_s, ms) in samples {
            out.array(2);
            out.integer(at_s.cast_signed());
            out.integer(ms.cast_signed());
        }
    })
}

fn latency_histogram(call: &mut Invocation<'_>) -> PlanResult {
    call.check_arg_limit()?;
    let mut commands = call.node.command_statistics();
    // The name of a command also stands for its subcommands.
    let is_named = |name: &str| {
        let parent = name.split('|').next().unwrap_or(name);
        call.len() == 2 || (2..call.len()).any(|i| call.is(i, name) || call.is(i, parent))
    };
    commands.retain(|command| !command.histogram.is_empty() && is_named(command.name));

    call.reply(|out| {
        out.map(commands.len());
        for command in &commands {
            let timed_calls = command.histogram.last().map_or(0, |&(_, count)| count);
            out.bulk(command.name);
            out.map(2);
            out.bulk("calls");
            out.integer(timed_calls.cast_signed());
            out.bulk("histogram_usec");
            out.map(command.histogram.len());
            for (bound, count) in &command.histogram {
                out.integer(bound.cast_signed());
                out.integer(count.cast_signed());
            }
        }
    })
}

fn latency_doctor(call: &mut Invocation<'_>) -> PlanResult {
    let slow_log = &call.node.view().records.slow_log;
    let threshold = slow_log.settings.latency_threshold;
    let mut text = match (threshold.is_zero(), slow_log.events.is_empty()) {
        (true, _) => "Latency monitoring is off. CONFIG SET latency-monitor-threshold \
                      <milliseconds> turns it on.\n"
            .to_owned(),
        (false, true) => format!("No event took {} ms or more.\n", threshold.as_millis()),
        (false, false) => String::new(),
    };

    for (event, LatencyEvent { samples, longest_ms }) in &slow_log.events {
        let total: u64 = samples.iter().map(|(_, ms)| ms).sum();
        let mean_ms = total / samples.len().max(1) as u64;
        text += &format!(
            "{event}: in {} different seconds, average {mean_ms} ms, maximum {longest_ms} ms. {}\n",
            samples.len(),
            advice(event)
        );
    }
    call.reply(|out| out.verbatim(&text))
}

/// Explains an event, and where to look for the cause.
fn advice(event: &str) -> &'static str {
    match event {
        "commit" => {
            "This is the time from a write's log entry to its execution. Check the disks and the \
             network."
        }
        "event-loop" => {
            "The node handled nothing else in this time. If event-loop-cpu is much lower, the \
             node had to wait for a CPU."
        }
        "event-loop-cpu" => "This is the CPU time of such a turn. Check for large requests.",
        _ => {
            "This is the time from a request's arrival to its reply. SLOWLOG GET shows the \
             requests."
        }
    }
}

/// The maximum delay of DEBUG SLEEP, in seconds.
const MAX_SLEEP_S: f64 = 3600.0;

/// The longest text that a client can write to the node's log.
const MAX_LOGGED_BYTES: usize = 1 << 10;
