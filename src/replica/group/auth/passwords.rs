//! The password that a node was started with, and how it relates to the replicated users.
//!
//! Only the replicated users decide who can log in. The node's own password becomes that of a
//! cluster which the node bootstraps. A cluster without authentication begins to accept it from
//! clients once all members have it. In all other cases, a difference causes only a warning.
//!
//! A node that is started like Redis promises more, because Redis would admit only that password.
//! It votes, but [withholds its keys](awaited) until its cluster requires the password, which the node
//! proposes itself after an [edit](crate::acl::requirepass). Meanwhile
//! it admits no node without a password, asks for a new node key, and lets a voter lead that serves.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::acl::requirepass::{Start, Verdict, decide};
use crate::fsm::Action;
use crate::raft::{EntryId, NodeId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::messages::PeerMessage;
use crate::replica::group::time::log_clock::Now;
use crate::request::security::{DEFAULT_USER, LoginMode, PasswordHash, SecurityChange};
use crate::request::warnings::{self, Warning};
use crate::util::format::Feature;

/// The time between two comparisons of the passwords.
const INTERVAL: Duration = Duration::from_millis(250);

/// What this node knows about the passwords that the members were started with.
#[derive(Debug, Default)]
pub struct Passwords {
    /// The tags that connected members have sent. Equal passwords have equal tags.
    pub tags: BTreeMap<NodeId, u64>,
    next_at: Time,
    /// The entry by which this node has last offered its password.
    offered: EntryId,
    logged_mode: Option<LoginMode>,
    logged_warning: Option<Warning>,
}

impl Passwords {
    /// Logs changes, tells the members this node's tag, and offers a password that all have.
    pub fn compare_with_members(&mut self, core: &mut Core, now: Now) {
        if now.time < self.next_at || !core.is_current() {
            return;
        }
        self.next_at = now.time + INTERVAL;
        self.log_changes(core);

        let Some((password, tag)) = own_candidate(core) else { return };
        for node in core.other_members() {
            core.send(node, PeerMessage::PasswordTag(tag));
        }

        let decides = core.leads && decides_users(core);
        if decides && self.offered <= core.applied && self.differing(core, tag).is_empty() {
            let change = SecurityChange::OfferPassword(password);
            if let Some(entry) = core.propose(now, Action::Secure { change, by: None }) {
                self.offered = entry;
            }
        }
    }

    fn log_changes(&mut self, core: &Core) {
        let name = &core.config.name;
        let mode = core.users().login_mode();
        if self.logged_mode != Some(mode) {
            self.logged_mode = Some(mode);
            log_login_mode(name, mode);
        }

        // The node's own edit ends this state in a moment.
        if matches!(verdict(core), Some(Verdict::Edit(_))) && decides_users(core) {
            return;
        }

        let warning = withholding_warning(core).or_else(|| self.warning(core));
        if warning != self.logged_warning {
            if let Some(warning) = &warning {
                log::warn!("{name}: {warning}");
            }
            self.logged_warning = warning;
        }
    }

    /// The names of the members that aren't known to have the password with this tag.
    fn differing(&self, core: &Core, tag: u64) -> Vec<String> {
        let tag_of = |node| match node == core.raft.id() {
            true => own_candidate(core).map(|(_, tag)| tag),
            false => self.tags.get(&node).copied(),
        };
        let members = core.raft.membership().iter().filter(|&(node, _)| tag_of(node) != Some(tag));
        let mut names: Vec<_> = members.map(|(_, member)| member.name.clone()).collect();
        names.sort();
        names
    }

    /// Says why a password that was given at startup has no effect, if so.
    pub fn warning(&self, core: &Core) -> Option<Warning> {
        let tag = own_candidate(core).map(|(_, tag)| tag).or(self.tags.values().next().copied());
        if let Some(tag) = tag
            && awaits_password(core)
        {
            let names = self.differing(core, tag).join(", ");
            if names.is_empty() {
                return None;
            }
            return Some(warnings::authentication_off(format!(
                "these members are down or weren't started with the same password: {names}"
            )));
        }

        let (name, password) = core.config.credentials.as_ref()?;
        if core.users().has_password(name, *password) {
            return None;
        }
        if !core.latest_format().has(Feature::Users) {
            return Some(warnings::authentication_off("a password needs `cachecli upgrade`"));
        }
        Some(warnings::password_unknown(format!("{name:?}")))
    }
}

fn log_login_mode(name: &str, mode: LoginMode) {
    match mode {
        LoginMode::Open => log::info!(
            "{name}: the cluster has no authentication, so any client can use it without a \
             password; `cachecli passwd` enables authentication"
        ),
        LoginMode::Optional => log::info!(
            "{name}: the cluster still serves clients without its password; `cachecli passwd \
             --require` makes the password mandatory"
        ),
        LoginMode::Required => log::info!("{name}: clients have to log in"),
    }
}

/// Returns the password that the cluster has to require before this node serves keys, unless it
/// does.
pub fn awaited(core: &Core) -> Option<PasswordHash> {
    let (_, password) = core.config.credentials.as_ref()?;
    match verdict(core)? {
        Verdict::InForce | Verdict::Retired => None,
        Verdict::Edit(_) | Verdict::Withheld => Some(*password),
    }
}

/// Says that this node withholds its keys, if it does, and names the way out.
pub fn withholding_warning(core: &Core) -> Option<Warning> {
    awaited(core)?;

    let way_out = if matches!(verdict(core), Some(Verdict::Edit(_))) && !decides_users(core) {
        "give it to the first shard, by editing a member there or with `cachecli passwd`"
    } else if !decides_users(core) {
        "run `cachecli passwd` at the first shard, while a member of this one has its earlier settings"
    } else if core.users().login_mode() == LoginMode::Required {
        "correct requirepass, or add this password with `cachecli passwd --new-password-file`"
    } else {
        "run `cachecli passwd`, and then the same with `--require`"
    };
    Some(warnings::keys_withheld(&core.config.name, way_out))
}

/// Decides on the node's `requirepass`. `None` without one, and once it has caught up and serves.
pub fn verdict(core: &Core) -> Option<Verdict> {
    if !core.config.demands_password {
        return None;
    }

    let (user, password) = core.config.credentials.as_ref()?;
    let mut members = core.raft.membership().iter().map(|(node, _)| node);
    let is_only_member = members.all(|node| node == core.raft.id());
    let has_shards = core.fsm.is_sharded() || core.config.shard.is_some();
    let is_alone = is_only_member && !has_shards;

    let start = Start { user, password: *password, recorded: core.recorded_password, is_alone };
    match decide(core.users(), start) {
        Verdict::Edit(_) if !core.latest_format().has(Feature::Users) => Some(Verdict::Withheld),
        verdict => Some(verdict),
    }
}

/// Whether this cluster may change its users. The first shard decides those of all.
pub fn decides_users(core: &Core) -> bool {
    core.fsm.shard_state().is_none_or(|own| own.is_first())
}

/// Whether the cluster could take its first password.
fn awaits_password(core: &Core) -> bool {
    let users = core.users();
    core.fsm.format().has(Feature::Users)
        && !users.had_password
        && users.login_mode() == LoginMode::Open
}

/// This node's password and its tag, if the cluster could take it.
fn own_candidate(core: &Core) -> Option<(PasswordHash, u64)> {
    let (name, password) = core.config.credentials.as_ref()?;
    let cluster = core.config.cluster?;
    if name != DEFAULT_USER || !awaits_password(core) {
        return None;
    }

    let salted = [&cluster.0.to_le_bytes()[..], &password.0].concat();
    Some((*password, PasswordHash::of(&salted).fingerprint()))
}
