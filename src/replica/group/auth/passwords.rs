//! Compares the passwords that the members were started with, and gives the cluster one that all have.
//!
//! A node's password becomes that of a cluster which the node bootstraps. Later, a node whose
//! `requirepass` was [edited](super::own_password) sends a *tag* of it to the other members. The leader
//! makes its edit once all members have sent the tag that it has itself.
//!
//! So one member that knows a password as retired keeps it from coming back. The only member of a
//! cluster needs no tags, and stores a first password too. In all other cases, a difference causes a
//! warning.

use super::key_rotation::check_key_is_secret;
use super::own_password::{OwnPassword, is_only_member};
use crate::acl::requirepass::{PasswordRelation, SeenPasswords};
use crate::fsm::{Action, Fsm, Proposal};
use crate::raft::{Entry, Payload, Time};
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::member_reports::Topic;
use crate::replica::group::messages::MemberReport;
use crate::replica::group::time::log_clock::Now;
use crate::request::security::{DEFAULT_USER, LoginMode, PasswordHash};
use crate::request::warnings::{self, Warning};

/// What this node knows about the passwords that the members were started with.
#[derive(Debug)]
pub struct Passwords {
    pub own: OwnPassword,
    logged_mode: Option<LoginMode>,
    logged_warnings: Vec<Warning>,
}

impl Passwords {
    pub fn new(core: &Core) -> Self {
        Self { own: OwnPassword::new(core), logged_mode: None, logged_warnings: Vec::new() }
    }

    /// Follows the state in which a turn has left the node. Returns its record if that has changed.
    pub fn end_turn(&mut self, core: &mut Core, is_caught_up: bool) -> Option<SeenPasswords> {
        let had_edit = self.own.next_edit().is_some();
        let record = self.own.follow(core, is_caught_up);

        // Logins with a password that the edit removes wait for it.
        if !had_edit && self.own.next_edit().is_some() {
            core.reports.hasten(Topic::PasswordTag);
        }
        record
    }

    /// The time of the next comparison, if that must not wait for another reason to take a turn.
    pub fn wake_at(&self, core: &Core) -> Option<Time> {
        let has_edit = self.own.next_edit().is_some() && core.is_current();
        has_edit.then(|| core.reports.due_at(Topic::PasswordTag))
    }

    /// Logs changes, tells the members this node's tag, and proposes a password that all have.
    pub fn compare_with_members(&mut self, core: &mut Core, now: Now) {
        if !core.reports.is_due(Topic::PasswordTag, now.time) || !core.is_current() {
            return;
        }
        core.reports.postpone(Topic::PasswordTag, now.time);
        self.log_changes(core);

        let Some(tag) = self.own_tag(core) else { return };
        core.report(now.time, MemberReport::PasswordTag(tag));

        let decides = core.leads && decides_users(&core.fsm) && check_key_is_secret(core).is_ok();
        if !decides || !self.members_without(core, tag).is_empty() {
            return;
        }
        // This node has decided by the applied users, which a pending entry may replace.
        if core.raft.unapplied().any(changes_users) {
            return;
        }

        let Some((_, password)) = core.config.credentials else { return };
        let Some(change) = self.own.next_edit().map(|edit| edit.to_change(password)) else {
            return;
        };
        // A change that exceeds a limit of the users would be proposed again and again.
        if core.users().changed(core.raft.last().index.next().0, &change).is_ok() {
            core.propose(now, Action::Secure { change, by: None });
        }
    }

    /// The tag of this node's password, if the cluster could take that.
    fn own_tag(&self, core: &Core) -> Option<u64> {
        self.own.next_edit()?;
        let (name, password) = core.config.credentials.as_ref()?;
        let cluster = core.config.cluster?.0.to_le_bytes();
        let salted = [&cluster[..], &password.0, name.as_bytes()].concat();
        Some(PasswordHash::of(&salted).fingerprint())
    }

    /// The names of the members that aren't known to have the password with this tag.
    fn members_without(&self, core: &Core, tag: u64) -> Vec<String> {
        let tag_of = |node| match node == core.raft.id() {
            true => self.own_tag(core),
            false => Some(core.reports.of(node)?.password_tag?.value),
        };

        let members = core.raft.membership().iter().filter(|&(node, _)| tag_of(node) != Some(tag));
        let mut names: Vec<_> = members.map(|(_, member)| member.name.clone()).collect();
        names.sort();
        names
    }

    fn log_changes(&mut self, core: &Core) {
        let name = &core.config.name;
        let mode = core.users().login_mode();
        if self.logged_mode != Some(mode) {
            self.logged_mode = Some(mode);
            log_login_mode(name, mode);
        }

        // The users may still change before the node has caught up, and a node that is alone makes its
        // edit in a moment.
        let is_undecided = self.own.verdict().is_some() && !self.own.is_caught_up();
        if is_undecided || (self.own.next_edit().is_some() && is_only_member(core)) {
            return;
        }

        let warnings = self.warnings(core);
        for warning in warnings.iter().filter(|warning| !self.logged_warnings.contains(warning)) {
            log::warn!("{name}: {warning}");
        }
        self.logged_warnings = warnings;
    }

    /// Says how the node's password differs from the cluster's, and which further passwords work.
    pub fn warnings(&self, core: &Core) -> Vec<Warning> {
        let mut warnings = Vec::from_iter(self.about_own_password(core));
        // Only an edit adds a password without the operator's command.
        if self.own.verdict().is_some() && core.config.requirepass.is_some() {
            warnings.extend(about_several_passwords(core));
        }
        warnings
    }

    /// Says that the cluster lacks or doesn't require this node's password, if so.
    fn about_own_password(&self, core: &Core) -> Option<Warning> {
        let (name, password) = core.config.credentials.as_ref()?;
        let place = place_of_passwd(&core.config, &core.fsm);

        match self.own.verdict() {
            Some(PasswordRelation::Unrequired) => {
                let of_cluster = &core.users().default_user().passwords;
                let has_other = of_cluster.iter().any(|other| other != password);
                let other = if has_other { "another, optional password works too; " } else { "" };
                Some(warnings::password_only_here(format!(
                    "{other}run `cachecli passwd --new-password-file FILE`{place}, and then `cachecli \
                     passwd --require`"
                )))
            }
            Some(PasswordRelation::Edited) => {
                let others = self.own_tag(core).map(|tag| self.members_without(core, tag));
                let mut names = others.unwrap_or_default().join(", ");
                if !names.is_empty() {
                    names = format!("these members are down or have another one: {names}; ");
                }
                Some(warnings::password_only_here(format!(
                    "{names}give every member the password that your clients should use, and restart \
                     those that you change. If this warning stays, add that password with `cachecli \
                     passwd --new-password-file FILE`{place}"
                )))
            }
            Some(PasswordRelation::Shared) | None => {
                let is_unknown = !core.users().has_password(name, *password);
                is_unknown.then(|| warnings::password_unknown(format!("{name:?}"), place))
            }
        }
    }
}

/// Counts the passwords of the node's user and of `default`, if one of them has several.
fn about_several_passwords(core: &Core) -> Vec<Warning> {
    let own_name = core.config.credentials.as_ref().map(|(name, _)| name);
    let mut warnings = Vec::new();
    for user in core.users().iter() {
        let is_watched = user.name == DEFAULT_USER || Some(&user.name) == own_name;
        if is_watched && user.passwords.len() > 1 {
            let name = format!("{:?}", user.name);
            let place = place_of_passwd(&core.config, &core.fsm);
            warnings.push(warnings::old_password_valid(name, user.passwords.len(), place));
        }
    }
    warnings
}

/// The words that say where an operator has to run `cachecli passwd`. They are empty without shards.
fn place_of_passwd(config: &Config, fsm: &Fsm) -> &'static str {
    let Some(own) = fsm.shard_state() else {
        return if config.shard.is_some() { " at this shard" } else { "" };
    };

    // A shard that isn't added yet, was removed, or was restored gets no users from the first one.
    let is_restored = config.cluster.is_some_and(|cluster| cluster.0 != own.id);
    if is_restored || own.is_free() || !own.is_listed() {
        return " at this shard";
    }
    if own.is_first() { "" } else { " at the first shard" }
}

pub(super) fn changes_users(entry: &Entry) -> bool {
    let Payload::Command(command) = &entry.payload else { return false };
    Proposal::security_change(command).is_some()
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

/// Whether this cluster may change its users. The first shard decides those of all.
fn decides_users(fsm: &Fsm) -> bool {
    fsm.shard_state().is_none_or(|own| own.is_first())
}
