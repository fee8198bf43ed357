//! Decides whether an answer came in time, and whether its error was allowed.

use std::fmt;
use std::time::Duration;

use crate::plan::REQUEST_TIMEOUT;
use crate::report::Check;

/// The delay that a busy machine may add to the request timeout.
const SLACK: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Read,
    Write,
    /// A blocking command with a timeout of a few seconds at most.
    Blocking,
    /// Any command on a connection with tracking, which a follower that lags may close.
    Tracking,
    /// Anything else that a client waits for: a login, a subscription, or the next message.
    Other,
}

/// What a client got in place of a result.
#[derive(Debug)]
pub enum Trouble {
    /// An error reply, with its whole text.
    Error(String),
    /// Connecting or logging in has failed, so the request wasn't sent.
    Unreachable(String),
    Closed(String),
    /// The client has given up waiting.
    Silent,
}

impl Trouble {
    /// Returns a short name under which the report counts it.
    pub fn label(&self) -> &str {
        match self {
            Self::Error(text) => code(text),
            Self::Unreachable(_) => "no connection",
            Self::Closed(_) => "connection closed",
            Self::Silent => "no answer",
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error(text) => write!(f, "`{text}`"),
            Self::Unreachable(text) => write!(f, "no connection ({text})"),
            Self::Closed(text) => write!(f, "a closed connection ({text})"),
            Self::Silent => write!(f, "no answer"),
        }
    }
}

#[derive(Clone, Copy)]
pub struct Circumstances {
    /// The time until the answer, without pauses of nodes.
    pub waited: Duration,
    pub is_overloaded: bool,
    pub shards: usize,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Allowed,
    Wrong(Check),
    /// Only a fault or an election excuses it.
    WrongIfHealthy(Check),
}

fn code(error: &str) -> &str {
    error.split(' ').next().unwrap_or_default()
}

/// Whether the manual promises that a request with this error has changed nothing.
pub fn had_no_effect(error: &str) -> bool {
    let codes = ["BUSY", "OOM", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "TRYAGAIN", "EXECABORT"];
    codes.contains(&code(error)) || is_script_timeout(error)
}

/// Whether a script has exceeded its time, as it does if its node is paused meanwhile.
fn is_script_timeout(error: &str) -> bool {
    error.starts_with("ERR the script ran for more than")
}

pub fn classify(kind: Kind, trouble: Option<&Trouble>, circumstances: Circumstances) -> Verdict {
    let by_time = classify_time(kind, circumstances);
    let by_trouble = match trouble {
        None => Verdict::Allowed,
        Some(trouble) => classify_trouble(kind, trouble, circumstances.is_overloaded),
    };
    match (by_trouble, by_time) {
        (Verdict::Wrong(check), _) | (_, Verdict::Wrong(check)) => Verdict::Wrong(check),
        (Verdict::Allowed, verdict) | (verdict, _) => verdict,
    }
}

fn classify_time(kind: Kind, circumstances: Circumstances) -> Verdict {
    // With shards, the timeout applies to each step: reaching the shard, and running there.
    let steps = if circumstances.shards > 1 { 2 } else { 1 };
    if circumstances.waited <= REQUEST_TIMEOUT * steps + SLACK {
        return Verdict::Allowed;
    }
    if kind == Kind::Read {
        return Verdict::Wrong(Check::InTime);
    }
    // A committed write waits for its result, and a blocked client for its turn. Both take long
    // only behind a backlog, which comes from a surge or from a node's restart.
    if circumstances.is_overloaded {
        return Verdict::Allowed;
    }
    Verdict::WrongIfHealthy(Check::InTime)
}

fn classify_trouble(kind: Kind, trouble: &Trouble, is_overloaded: bool) -> Verdict {
    let needs_fault = Verdict::WrongIfHealthy(Check::Errors);
    let gets_pushes = matches!(kind, Kind::Other | Kind::Tracking);
    let reads = matches!(kind, Kind::Read | Kind::Tracking);
    let error = match trouble {
        Trouble::Silent => return Verdict::Wrong(Check::InTime),
        // A follower that lags may refuse a login, and may close its subscribers to catch up.
        Trouble::Unreachable(_) if is_overloaded => return Verdict::Allowed,
        Trouble::Closed(_) if is_overloaded && gets_pushes => return Verdict::Allowed,
        Trouble::Unreachable(_) | Trouble::Closed(_) => return needs_fault,
        Trouble::Error(error) => error,
    };
    let may_lag = is_overloaded && reads && !error.contains("no leader");
    match code(error) {
        "BUSY" if kind == Kind::Blocking => needs_fault,
        // The error of the queued command that has caused EXECABORT was already checked.
        "BUSY" | "EXECABORT" => Verdict::Allowed,
        "OOM" | "TRYAGAIN" if is_overloaded => Verdict::Allowed,
        "OOM" => Verdict::WrongIfHealthy(Check::Room),
        "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" if may_lag => Verdict::Allowed,
        "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "TRYAGAIN" | "UNKNOWN" => needs_fault,
        _ if is_script_timeout(error) => needs_fault,
        _ => Verdict::Wrong(Check::Errors),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REST: Circumstances =
        Circumstances { waited: Duration::ZERO, is_overloaded: false, shards: 1 };
    const SURGE: Circumstances = Circumstances { is_overloaded: true, ..REST };
    const NEEDS_FAULT: Verdict = Verdict::WrongIfHealthy(Check::Errors);

    fn error(kind: Kind, text: &str, circumstances: Circumstances) -> Verdict {
        classify(kind, Some(&Trouble::Error(text.to_owned())), circumstances)
    }

    #[test]
    fn overload_excuses_busy_and_a_lagging_follower_but_no_unknown_outcome() {
        assert_eq!(error(Kind::Write, "BUSY try later", SURGE), Verdict::Allowed);
        assert_eq!(error(Kind::Read, "CLUSTERDOWN this node lags", SURGE), Verdict::Allowed);
        assert_eq!(error(Kind::Read, "CLUSTERDOWN this node lags", REST), NEEDS_FAULT);
        assert_eq!(error(Kind::Read, "CLUSTERDOWN no leader", SURGE), NEEDS_FAULT);
        assert_eq!(error(Kind::Write, "UNKNOWN timed out", SURGE), NEEDS_FAULT);
        assert_eq!(error(Kind::Blocking, "BUSY try later", SURGE), NEEDS_FAULT);
        assert_eq!(
            classify(Kind::Read, Some(&Trouble::Closed("reset".into())), SURGE),
            NEEDS_FAULT
        );
    }

    #[test]
    fn only_overload_or_a_fault_closes_a_connection_with_tracking() {
        let closed = Trouble::Closed("reset".into());
        assert_eq!(classify(Kind::Tracking, Some(&closed), SURGE), Verdict::Allowed);
        assert_eq!(classify(Kind::Tracking, Some(&closed), REST), NEEDS_FAULT);
    }

    #[test]
    fn an_ordinary_write_finds_room_and_no_fault_excuses_a_foreign_error() {
        assert_eq!(error(Kind::Write, "OOM full", REST), Verdict::WrongIfHealthy(Check::Room));
        assert_eq!(
            error(Kind::Write, "NOPERM no permission", SURGE),
            Verdict::Wrong(Check::Errors)
        );
    }

    #[test]
    fn only_a_write_behind_a_backlog_may_be_late() {
        let late = |circumstances| Circumstances { waited: 3 * REQUEST_TIMEOUT, ..circumstances };
        assert_eq!(classify(Kind::Write, None, late(SURGE)), Verdict::Allowed);
        assert_eq!(classify(Kind::Write, None, late(REST)), Verdict::WrongIfHealthy(Check::InTime));
        assert_eq!(error(Kind::Read, "BUSY late", late(SURGE)), Verdict::Wrong(Check::InTime));
        assert_eq!(
            classify(Kind::Write, Some(&Trouble::Silent), SURGE),
            Verdict::Wrong(Check::InTime)
        );
    }
}
