//! CLIENT TRACKING and its relatives, and the keys that a tracking connection reads.

use bytes::Bytes;

use super::clients::exists;
use crate::commands::context::node_context::NodeContext;
use crate::commands::plan::{Invocation, Plan, PlanResult, Spec};
use crate::commands::state::{ClientState, Tracking};
use crate::request::Category;
use crate::request::syntax::{CommandError, SYNTAX};
use crate::request::tracking::{Mode, Note};
use crate::types::base::limit_errors::TOO_MANY_PREFIXES;
use crate::types::{Flags, commands};

commands! {
    static COMMANDS: [Spec];

    group "connection"
    /// Sets whether the keys of the next command are tracked.
    "CLIENT CACHING <YES | NO>"
    "client|caching" 3 [LOCAL NO_SCRIPT NEEDS_RESP] [Connection] => caching;
    /// Returns the connection that gets the invalidations of this one.
    "CLIENT GETREDIR"
    "client|getredir" 2 [LOCAL NO_SCRIPT] [Connection] =>
        |call| call.reply(|out| out.integer(redirect_of(call)));
    /// Turns the invalidation messages for client-side caching on or off.
    "CLIENT TRACKING <ON | OFF> [REDIRECT client-id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] \
     [NOLOOP]"
    "client|tracking" -3 [LOCAL NO_SCRIPT NEEDS_RESP] [Connection] => tracking;
    /// Describes the tracking of this connection.
    "CLIENT TRACKINGINFO"
    "client|trackinginfo" 2 [LOCAL NO_SCRIPT] [Connection] => trackinginfo;
}

/// A request with more keys isn't tracked. The invalidation of all keys follows its reply.
const MAX_READ_KEYS: usize = 10_000;

/// The limits on the prefixes of a connection, and on the length of each.
const MAX_PREFIXES: usize = 256;
const MAX_PREFIX_BYTES: usize = 1024;

fn redirect_of(call: &Invocation<'_>) -> i64 {
    let Some(tracking) = &call.state.tracking else { return -1 };
    tracking.mode.redirect.unwrap_or(0).cast_signed()
}

/// Ends the tracking of a connection, if it has any.
pub fn turn_off(call: &mut Invocation<'_>) {
    if call.state.tracking.is_some() {
        set(call, None);
    }
}

fn set(call: &mut Invocation<'_>, tracking: Option<Tracking>) {
    call.node.track(Note::Mode(tracking.as_ref().map(|tracking| tracking.mode.clone())));
    call.state.tracking = tracking.map(Box::new);
    call.state.publish_description(call.node);
}

/// CLIENT TRACKING ON or OFF. A repeated ON replaces the options, but adds to the earlier prefixes.
fn tracking(call: &mut Invocation<'_>) -> PlanResult {
    if call.is(2, "on") && !call.state.knows_slots() && call.node.view().has_shards {
        return Err("ERR with shards, tracking needs a cluster client and --listen-cluster".into());
    }

    let options = parse_options(call)?;
    if call.is(2, "off") {
        set(call, None);
        return call.ok();
    }
    if !call.is(2, "on") {
        return Err(SYNTAX);
    }
    let old = call.state.tracking.as_deref();
    check_options(&options, old)?;

    let TrackingOptions { mut new, broadcasts, prefixes } = options;
    if let Some(old) = old {
        new.mode.prefixes = old.mode.prefixes.clone();
        new.keys = old.keys.clone();
    }
    check_prefixes(&prefixes, &new.mode)?;
    if broadcasts && prefixes.is_empty() {
        // The empty prefix matches every key.
        new.mode.prefixes.insert(Bytes::new());
    }
    new.mode.prefixes.extend(prefixes.into_iter().map(Bytes::copy_from_slice));

    set(call, Some(new));
    call.ok()
}

/// The options of CLIENT TRACKING.
struct TrackingOptions<'a> {
    /// The requested tracking, still without prefixes.
    new: Tracking,
    broadcasts: bool,
    prefixes: Vec<&'a [u8]>,
}

fn parse_options<'a>(call: &mut Invocation<'a>) -> Result<TrackingOptions<'a>, CommandError> {
    let mut new = Tracking::default();
    let mut broadcasts = false;
    let mut prefixes = Vec::new();

    let mut args = 3..call.len();
    while let Some(i) = args.next() {
        match &call[i].to_ascii_lowercase()[..] {
            b"bcast" => broadcasts = true,
            b"optin" => new.opts_in = true,
            b"optout" => new.opts_out = true,
            b"noloop" => new.mode.skips_own = true,
            b"prefix" => prefixes.push(&call.args[args.next().ok_or(SYNTAX)?]),
            b"redirect" => {
                let id_at = args.next().ok_or(SYNTAX)?;
                let id = call.integer(id_at)?.cast_unsigned();
                if new.mode.redirect.is_some() {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                if !exists(call, id) {
                    return Err("ERR The client ID you want redirect to does not exist".into());
                }
                new.mode.redirect = Some(id);
            }
            _ => return Err(SYNTAX),
        }
    }
    Ok(TrackingOptions { new, broadcasts, prefixes })
}

/// Refuses options that contradict each other, or the tracking that is on already.
fn check_options(
    options: &TrackingOptions<'_>,
    old: Option<&Tracking>,
) -> Result<(), CommandError> {
    let TrackingOptions { new, broadcasts, prefixes } = options;
    let no_switch = |what| {
        let rule = "for this client, and then re-enabling it with a different mode.";
        Err(format!("ERR You can't switch {what} before disabling tracking {rule}").into())
    };

    if !*broadcasts && !prefixes.is_empty() {
        return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
    }
    // A tracking has prefixes exactly if it broadcasts.
    if old.is_some_and(|old| old.mode.prefixes.is_empty() == *broadcasts) {
        return no_switch("BCAST mode on/off");
    }

    if *broadcasts && (new.opts_in || new.opts_out) {
        return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
    }
    if new.opts_in && new.opts_out {
        return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into());
    }
    if old.is_some_and(|old| (old.opts_in && new.opts_out) || (old.opts_out && new.opts_in)) {
        return no_switch("OPTIN/OPTOUT mode");
    }
    Ok(())
}

fn check_prefixes(new: &[&[u8]], old: &Mode) -> Result<(), CommandError> {
    let count = new.len() + old.prefixes.len();
    if count > MAX_PREFIXES || new.iter().any(|prefix| prefix.len() > MAX_PREFIX_BYTES) {
        return Err(TOO_MANY_PREFIXES.into());
    }

    for (i, &prefix) in new.iter().enumerate() {
        let existing = old.prefixes.iter().map(|other| (&other[..], "an existing"));
        let provided = new[i + 1..].iter().map(|&other| (other, "another provided"));
        let overlaps = |other: &[u8]| other.starts_with(prefix) || prefix.starts_with(other);
        if let Some((other, which)) = existing.chain(provided).find(|&(other, _)| overlaps(other)) {
            let [prefix, other] = [prefix, other].map(String::from_utf8_lossy);
            let fault = format!("Prefix '{prefix}' overlaps with {which} prefix '{other}'");
            return Err(
                format!("ERR {fault}. Prefixes for a single client must not overlap.").into()
            );
        }
    }
    Ok(())
}

fn caching(call: &mut Invocation<'_>) -> PlanResult {
    let arg = call.text(2).to_ascii_uppercase();
    let tracking = call.state.tracking.as_mut().ok_or(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
         OPTOUT mode enabled",
    )?;

    let (is_valid, mode) = match &arg[..] {
        "YES" => (tracking.opts_in, "OPTIN"),
        "NO" => (tracking.opts_out, "OPTOUT"),
        _ => return Err(SYNTAX),
    };
    if !is_valid {
        let rule = "is only valid when tracking is enabled in";
        return Err(format!("ERR CLIENT CACHING {arg} {rule} {mode} mode.").into());
    }

    tracking.has_opted = true;
    call.ok()
}

fn trackinginfo(call: &mut Invocation<'_>) -> PlanResult {
    let redirect = redirect_of(call);
    let is_broken = redirect > 0 && !exists(call, redirect.cast_unsigned());
    let off = Tracking::default();
    let tracking = call.state.tracking.as_deref().unwrap_or(&off);
    let flags = [
        (if redirect < 0 { "off" } else { "on" }, true),
        ("bcast", !tracking.mode.prefixes.is_empty()),
        ("optin", tracking.opts_in),
        ("optout", tracking.opts_out),
        (if tracking.opts_in { "caching-yes" } else { "caching-no" }, tracking.has_opted),
        ("noloop", tracking.mode.skips_own),
        ("broken_redirect", is_broken),
    ];
    let flags = flags.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| *name);

    call.reply(|out| {
        out.map(3);
        out.bulk("flags");
        out.set(flags.clone().count());
        out.bulks(flags.chain(["redirect"]));
        out.integer(redirect);
        out.bulk("prefixes");
        out.array(tracking.mode.prefixes.len());
        out.bulks(&tracking.mode.prefixes);
    })
}

/// Tells the node which keys a tracking connection is about to read, so that it gets their
/// invalidations. This runs after each command is planned, and before its request is sent.
///
/// Returns the number of the announced read, if any. The caller has to send [`Note::Replied`] with
/// that number once the reply is written, because invalidations wait for the reply.
pub fn announce(plan: &PlanResult, call: &mut Invocation<'_>) -> Option<u64> {
    let spec = call.spec;
    // CLIENT CACHING applies to the next command that isn't a subcommand of CLIENT.
    if matches!(plan, Ok(Plan::Pending)) || spec.name.starts_with("client|") {
        return None;
    }

    let mut options = (1..call.len()).take_while(|&i| !call.is(i, "streams"));
    let has_block = spec.is_in(Category::Blocking) && options.any(|i| call.is(i, "block"));
    let is_trackable = spec.is_in(Category::Read) || spec.is_in(Category::Scripting);

    let Invocation { args, state, node, .. } = call;
    let tracking = state.tracking.as_mut()?;
    let has_failed = state.transaction.as_ref().is_some_and(|transaction| transaction.failed);
    // With OPTIN, CLIENT CACHING turns tracking on for a command. With OPTOUT, it turns it off.
    // With neither, both flags are false, so every read is tracked.
    let is_wanted = tracking.opts_in == tracking.has_opted;
    if is_trackable && is_wanted && !has_failed {
        let keys = spec.keys_of(args.len(), |i| &args[i]);
        // One key beyond the limit is enough to show that there are too many.
        let keys = keys.take(MAX_READ_KEYS + 1 - tracking.keys.len());
        tracking.keys.extend(keys.map(|(i, _)| Bytes::copy_from_slice(&args[i])));
        tracking.has_script |= spec.has(Flags::RUNS_SCRIPT);
    }

    // The keys of a transaction are announced together, at EXEC.
    if state.transaction.is_some() {
        return None;
    }
    tracking.has_opted = false;
    let mut keys = std::mem::take(&mut tracking.keys);
    let has_script = std::mem::take(&mut tracking.has_script);
    if (keys.is_empty() && !has_script) || !matches!(plan, Ok(Plan::Execute(..) | Plan::Request(_)))
    {
        return None;
    }

    // BCAST tracks prefixes instead of keys.
    if !tracking.mode.prefixes.is_empty() {
        keys.clear();
    }
    // All invalidations would have to wait for the reply to a read that blocks.
    if has_block {
        tracking.blocked_keys = keys;
        return None;
    }

    // `None` tells the node that the read has too many keys to track.
    let tracked_keys = (keys.len() <= MAX_READ_KEYS).then_some(keys);
    state.tracked_reads += 1;
    node.track(Note::Read(state.tracked_reads, tracked_keys));
    Some(state.tracked_reads)
}

/// Invalidates the keys of an XREAD with BLOCK, once its reply is written. They weren't tracked.
#[inline]
pub fn end_blocked_read(state: &mut ClientState, node: &mut dyn NodeContext) {
    if let Some(tracking) = &mut state.tracking
        && !tracking.blocked_keys.is_empty()
    {
        node.track(Note::Untracked(std::mem::take(&mut tracking.blocked_keys)));
    }
}
