//! Finds the risks that no request reveals.
//!
//! They are open ports, a certificate that expires, and an import without its tool.
//! Each node checks only itself, so members exchange nothing about them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::replica::group::Group;
use crate::request::warnings::{self, Kind, Level, Warning};
use crate::server::config::Settings;
use crate::server::lifecycle::handle::is_only_member;
use crate::tls::{Remaining, Tls, WARNING_DAYS};

/// An import has lost its tool after this time without a step. The tool stores one every ten seconds.
const IMPORT_SILENCE: Duration = Duration::from_secs(30);

const HOUR_S: i64 = 60 * 60;
const DAY_S: i64 = 24 * HOUR_S;

/// A certificate causes a warning only in this many last seconds, however long its lifetime is.
const MAX_CERTIFICATE_WARNING_S: i64 = 7 * DAY_S;

/// What the search for risks remembers.
#[derive(Default)]
pub struct Risks {
    import: ImportWatch,
    /// The last result.
    shown: Vec<Warning>,
}

impl Risks {
    /// Returns the present risks, and logs the new ones. `has_remote_peer` says whether a node of
    /// another machine has connected.
    pub fn warnings(
        &mut self,
        settings: &Settings,
        group: &Group,
        has_remote_peer: bool,
    ) -> Vec<Warning> {
        let mut found = Vec::from_iter(about_logins(settings, group, has_remote_peer));
        found.extend(self.import.look(steps_at_leader(group), Instant::now()));
        if let Some(tls) = &settings.tls {
            found.extend(about_tls(tls));
        }

        log_new_warnings(&found, &self.shown);
        self.shown.clone_from(&found);
        found
    }
}

/// The notices about TLS aren't logged. The start and the daily line about the certificate say the same.
fn log_new_warnings(found: &[Warning], earlier: &[Warning]) {
    let is_logged = |warning: &&Warning| {
        let row = warning.row();
        row.level != Level::Notice || matches!(row.kind, Kind::PortOpen | Kind::ProtectedMode)
    };
    for warning in found.iter().filter(is_logged) {
        if !earlier.iter().any(|old| old.row().kind == warning.row().kind) {
            log::warn!("{warning}");
        }
    }
}

/// Says that other machines get keys without a login, or that protected mode refuses them.
fn about_logins(settings: &Settings, group: &Group, has_remote_peer: bool) -> Option<Warning> {
    let open = settings.exposure.open_addresses(group.users_for_clients());
    let addresses = Vec::from_iter(open.map(SocketAddr::to_string)).join(", ");
    if addresses.is_empty() {
        return None;
    }

    if !settings.exposure.has_protected_mode {
        return Some(warnings::port_open(addresses));
    }
    if has_remote_peer {
        return Some(warnings::protected_member());
    }
    Some(warnings::protected_mode(addresses))
}

fn about_tls(tls: &Tls) -> Vec<Warning> {
    let mut found = Vec::new();
    found.extend(about_expiry(tls.remaining()));
    found.extend(tls.expired_client_ca().map(warnings::client_ca_expired));
    for issuer in tls.irregular_client_cas() {
        found.push(warnings::client_ca_irregular(issuer.names, issuer.flaw));
    }
    found
}

/// Whether this node has joined a cluster, and isn't its only member.
pub fn has_other_members(group: &Group) -> bool {
    let has_joined = group.raft().membership().iter().next().is_some();
    has_joined && !is_only_member(group)
}

/// A certificate that has expired is left out, because the members tell each other of that.
fn about_expiry(Remaining { left_s, lifetime_s }: Remaining) -> Option<Warning> {
    if !(0..=WARNING_DAYS * DAY_S).contains(&left_s) {
        return None;
    }

    let time = match left_s / HOUR_S {
        0 | 1 => format!("{} minutes", left_s / 60),
        hours @ ..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    };
    // A short-lived certificate is renewed automatically, and usually late in its life.
    if left_s <= MAX_CERTIFICATE_WARNING_S.min(lifetime_s / 10) {
        return Some(warnings::certificate_nearly_expired(time));
    }
    Some(warnings::certificate_expiring(time))
}

/// The count of steps, if this node leads while an import is unfinished.
fn steps_at_leader(group: &Group) -> Option<u64> {
    let leads = group.is_current() && group.raft().leader() == Some(group.raft().id());
    (leads && group.fsm().import_mode().is_some()).then(|| group.fsm().import_steps())
}

/// Measures the time for which a leader has applied no step of an unfinished import.
#[derive(Default)]
struct ImportWatch {
    /// The count of steps, and the time since which it is that.
    last_change: Option<(u64, Instant)>,
}

impl ImportWatch {
    /// A new leader begins to measure anew, because the tool could store no step without a leader.
    fn look(&mut self, steps: Option<u64>, now: Instant) -> Option<Warning> {
        self.last_change.take_if(|(known, _)| Some(*known) != steps);
        let (_, changed_at) = self.last_change.get_or_insert((steps?, now));
        (now - *changed_at >= IMPORT_SILENCE).then(warnings::import_abandoned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_has_a_notice_for_30_days_and_a_warning_in_its_last_tenth_or_week() {
        let level = |left_s, lifetime_days| {
            let warning = about_expiry(Remaining { left_s, lifetime_s: lifetime_days * DAY_S });
            warning.map(|warning| warning.row().level)
        };
        for (left_s, lifetime_days, expected) in [
            (30 * DAY_S + 1, 730, None),
            (30 * DAY_S, 730, Some(Level::Notice)),
            (7 * DAY_S + 1, 730, Some(Level::Notice)),
            (7 * DAY_S, 730, Some(Level::Warning)),
            (DAY_S + 1, 10, Some(Level::Notice)),
            (DAY_S, 10, Some(Level::Warning)),
            (0, 1, Some(Level::Warning)),
            (-1, 730, None),
        ] {
            assert_eq!(
                level(left_s, lifetime_days),
                expected,
                "{left_s} s of {lifetime_days} days"
            );
        }
    }

    #[test]
    fn each_step_and_each_new_leader_restarts_the_30_seconds_of_an_import() {
        let start = Instant::now();
        let mut watch = ImportWatch::default();
        for (second, steps, warns) in [
            (0, Some(1), false),
            (29, Some(1), false),
            (30, Some(1), true),
            (31, Some(2), false),
            (60, Some(2), false),
            (61, None, false),
            (100, Some(2), false),
            (130, Some(2), true),
            (131, None, false),
        ] {
            let warning = watch.look(steps, start + Duration::from_secs(second));
            assert_eq!(warning.is_some(), warns, "at {second} s");
        }
    }
}
