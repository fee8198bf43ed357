//! Blocking commands. Their functions never wait: they run the plain command, which may reply nil.
//! The router then repeats them; see `replica/router/blocking/waiters.rs`.

use std::ops::Range;
use std::time::Duration;

use super::base::args::Args;
use super::base::data::{Data, Outcome};
use super::base::definition::Code::Change;
use super::base::definition::{Blocking, Definition};
use super::base::facts::commands;
use super::base::syntax::SYNTAX;
use super::base::value::Value;
use super::sorted_set::parse_score;
use super::{Call, find};
use crate::types::collection::Kind::{self, List, SortedSet};

commands! {
    static COMMANDS: [Definition];

    group "list"
    /// Waits for an element, and moves it from an end of one list to an end of another.
    "BLMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout"
    "blmove" 6 [GROWS] [Write List Blocking] [TAKE.at(1), EXTEND.at(2)] =>
        Change(|args, data| run_plain(args, data, 1..5)), blocking: ON_SOURCE, uses_reserve: true;
    /// Waits until one of several lists has elements, and removes and returns some.
    "BLMPOP timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]"
    "blmpop" -5 [] [Write List Blocking] [TAKE.counted(2, 1)] =>
        Change(|args, data| run_plain(args, data, 2..args.len())), blocking: ON_LISTS,
        returns: Some(Args::popped_by_option);
    /// Waits until one of several lists has elements, and removes and returns its first.
    "BLPOP key [key ...] timeout"
    "blpop" -3 [] [Write List Blocking] [TAKE.all_but_last(1)] =>
        Change(|args, data| pop(args, data, List)), blocking: ON_LISTS;
    /// Waits until one of several lists has elements, and removes and returns its last.
    "BRPOP key [key ...] timeout"
    "brpop" -3 [] [Write List Blocking] [TAKE.all_but_last(1)] =>
        Change(|args, data| pop(args, data, List)), blocking: ON_LISTS;
    /// Waits for an element, and moves it from the back of one list to the front of another.
    "BRPOPLPUSH source destination timeout"
    "brpoplpush" 4 [GROWS] [Write List Blocking] [TAKE.at(1), EXTEND.at(2)] =>
        Change(|args, data| run_plain(args, data, 1..3)), blocking: ON_SOURCE, uses_reserve: true;
    group "sorted-set"
    /// Waits until one of several sorted sets has members, and removes and returns some.
    "BZMPOP timeout numkeys key [key ...] <MIN | MAX> [COUNT count]"
    "bzmpop" -5 [] [Write SortedSet Blocking] [TAKE.counted(2, 1)] =>
        Change(|args, data| run_plain(args, data, 2..args.len())), blocking: ON_SORTED_SETS,
        returns: Some(Args::popped_by_option);
    /// Waits until one of several sorted sets has members, and removes and returns its highest.
    "BZPOPMAX key [key ...] timeout"
    "bzpopmax" -3 [] [Write SortedSet Fast Blocking] [TAKE.all_but_last(1)] =>
        Change(|args, data| pop(args, data, SortedSet)), blocking: ON_SORTED_SETS;
    /// Waits until one of several sorted sets has members, and removes and returns its lowest.
    "BZPOPMIN key [key ...] timeout"
    "bzpopmin" -3 [] [Write SortedSet Fast Blocking] [TAKE.all_but_last(1)] =>
        Change(|args, data| pop(args, data, SortedSet)), blocking: ON_SORTED_SETS;
}

const ON_LISTS: Option<Blocking> = in_seconds(|_, keys| lengths(b"llen", keys));
const ON_SOURCE: Option<Blocking> = in_seconds(|_, keys| lengths(b"llen", &keys[..1]));
const ON_SORTED_SETS: Option<Blocking> = in_seconds(|_, keys| lengths(b"zcard", keys));

const fn in_seconds(queries: fn(&Args, &[&[u8]]) -> Vec<Args>) -> Option<Blocking> {
    Some(Blocking {
        timeout_ms: |args| timeout_ms(args, 0).ok(),
        timeout_arg: |args, ms| Some((timeout_at(args), format!("{ms}e-3"))),
        queries,
    })
}

fn timeout_at(args: &Args) -> usize {
    if args.keyword(0).ends_with(b"mpop") { 1 } else { args.len() - 1 }
}

fn lengths(command: &[u8], keys: &[&[u8]]) -> Vec<Args> {
    keys.iter().map(|&key| Args::of([command, key].into_iter())).collect()
}

/// Parses the timeout, which is in seconds.
fn timeout_ms(args: &Args, unix_ms: u64) -> Outcome<u64> {
    let arg = &args[timeout_at(args)];
    // Unlike a score, a timeout may be rounded to zero or to infinity.
    let rounded =
        || str::from_utf8(arg).ok()?.parse().ok().filter(|seconds: &f64| !seconds.is_nan());
    let seconds = parse_score(arg).or_else(rounded);
    let seconds = seconds.ok_or("ERR timeout is not a float or out of range")?;
    check_timeout((seconds * 1000.0).ceil() as i64, unix_ms)
}

pub(super) fn check_timeout(ms: i64, unix_ms: u64) -> Outcome<u64> {
    ms.checked_add_unsigned(unix_ms).ok_or("ERR timeout is out of range")?;
    Ok(u64::try_from(ms).or(Err("ERR timeout is negative"))?)
}

/// Runs the command whose name lacks the B, on the arguments at these positions.
fn run_plain(args: &Args, data: &mut Data, arguments: Range<usize>) -> Outcome {
    timeout_ms(args, data.unix_ms())?;
    let plain = Args::of([&args[0][1..]].into_iter().chain(arguments.map(|i| &args[i])));
    let Some(Change(change)) = find(&plain).map(|command| command.code) else { return Err(SYNTAX) };
    change(&plain, data)
}

/// Pops from the first key that exists. The reply begins with that key.
fn pop(args: &Args, data: &mut Data, kind: Kind) -> Outcome {
    timeout_ms(args, data.unix_ms())?;
    for i in 1..args.len() - 1 {
        if data.get(&args[i], kind)?.is_empty() {
            continue;
        }
        let mut reply = vec![Value::Bytes(args.bytes(i))];
        match run_plain(args, data, i..i + 1)?.unpacked() {
            Ok(Value::List(member_and_score)) => reply.extend(member_and_score),
            element => reply.extend(element),
        }
        return Ok(Value::List(reply));
    }
    Ok(data.no_list())
}

/// A way in which a blocking command ends without an element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unblock {
    /// It replies nil.
    Timeout,
    /// It replies the error of CLIENT UNBLOCK.
    Error,
    /// It is refused, because its connection ends or its node can't serve it.
    Close,
}

impl Call {
    /// The time for which the call may block, if it blocks at all.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        let ms = (self.definition().blocking?.timeout_ms)(self.args())?;
        Some(if ms == 0 { Duration::MAX } else { Duration::from_millis(ms) })
    }

    /// Returns a copy of this call with another timeout, which is at least a millisecond.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Option<Self> {
        let ms = u64::try_from(timeout.as_micros().div_ceil(1000)).ok()?.max(1);
        let (position, arg) = (self.definition().blocking?.timeout_arg)(self.args(), ms)?;
        let mut args: Vec<&[u8]> = self.args().from(0).collect();
        args[position] = arg.as_bytes();
        Self::new(self.db(), self.resp3(), Args::of(args.into_iter())).ok()
    }

    /// The queries that count how many such calls each key can serve.
    pub(crate) fn queries(&self) -> Vec<Self> {
        let keys: Vec<_> = self.keys().iter().map(|(key, _)| &key.name[..]).collect();
        let all = self.definition().blocking.map(|blocking| (blocking.queries)(self.args(), &keys));
        all.into_iter().flatten().flat_map(|args| Self::with_resp3(self.db(), args)).collect()
    }

    /// The query that finds the ids for an XREAD, if the call needs any.
    pub(crate) fn last_ids(&self, pinned: Pinned) -> Option<Self> {
        if self.is_write() || !self.args().from(1).any(|arg| pinned.replaces(arg)) {
            return None;
        }
        let keys = self.keys().iter().map(|(key, _)| &key.name[..]);
        Self::with_resp3(self.db(), Args::of([&b"_xlast"[..]].into_iter().chain(keys))).ok()
    }

    /// Puts the ids from the reply to [`Self::last_ids`] into the call.
    pub(crate) fn with_last_ids(&self, ids: Value, pinned: Pinned) -> Option<Self> {
        let Ok(Value::List(ids)) = ids.unpacked() else { return None };
        let mut args: Vec<_> = self.args().from(0).collect();
        for (arg, id) in args.iter_mut().rev().zip(ids.iter().rev()) {
            if pinned.replaces(arg) {
                *arg = id.text()?;
            }
        }
        Self::new(self.db(), self.resp3(), Args::of(args.into_iter())).ok()
    }
}

/// The moment at which the relative ids of a blocking XREAD are replaced by the stream's last id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pinned {
    /// Before the first attempt, only `$` stands for that id.
    BeforeAttempt,
    /// After a nil, `+` does too, because its stream has no entries.
    AfterNil,
}

impl Pinned {
    fn replaces(self, id: &[u8]) -> bool {
        id == b"$" || (id == b"+" && self == Self::AfterNil)
    }
}
