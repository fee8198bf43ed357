//! The password that a node is started with.
//!
//! This applies the rule of [`requirepass`] to a running node: it says which users the front end gets,
//! keeps the record of passwords, and names the change that the cluster lacks. Only a node that is
//! started like Redis has that record. It enters as configuration, and leaves as an effect.
//!
//! A node that replays its log sees users which the cluster has long replaced. So it records nothing,
//! and its verdict stays open, until it has caught up. From then on, [`PasswordRelation::Shared`] is final.
//! Otherwise `cachecli passwd --retire` would have no effect at a running node.

use std::sync::Arc;

use crate::acl::requirepass::{
    self, Consent, Edit, PasswordRelation, RequirepassFacts, SeenPasswords,
};
use crate::acl::{LocalPassword, Users};
use crate::raft::ClusterId;
use crate::replica::group::config::Requirepass;
use crate::replica::group::core::Core;
use crate::request::security::{DEFAULT_USER, LoginMode, PasswordHash};

/// The facts on which a verdict depends. It is made again only when one of them changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PasswordFacts {
    users_hash: u64,
    cluster: Option<ClusterId>,
    is_caught_up: bool,
    is_only_member: bool,
    has_shards: bool,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct OwnPassword {
    facts: Option<PasswordFacts>,
    /// The present verdict; `None` if the node has no password.
    verdict: Option<PasswordRelation>,
    /// Whether the node has had the verdict `Shared` while it was caught up.
    is_settled: bool,
    /// Whether an operator has asked for `nopass` since then, and no login was required again.
    is_opened_by_operator: bool,
    /// Whether it was the only member when it first caught up; `None` until then.
    was_alone: Option<bool>,
    /// The edits that would give the cluster this password.
    edits: Vec<Edit>,
    /// The users for the front end, if those differ from the cluster's.
    local_users: Option<Arc<Users>>,
    /// The record as it last left this node's group.
    record: SeenPasswords,
    /// The passwords that the node's user had at the start, or at the last update of the record.
    known: Option<Vec<PasswordHash>>,
}

impl OwnPassword {
    pub fn new(core: &Core) -> Self {
        let record = core.config.requirepass.as_ref().map(|settings| settings.record.clone());
        let mut own = Self { record: record.unwrap_or_default(), ..Self::default() };
        let is_caught_up = false;
        own.follow(core, is_caught_up);
        own
    }

    /// Follows the state in which a turn has left the node. Returns the record if that has to be stored.
    pub fn follow(&mut self, core: &Core, is_caught_up: bool) -> Option<SeenPasswords> {
        if core.config.credentials.is_none() && core.config.requirepass.is_none() {
            return None;
        }

        let users = core.users();
        let facts = PasswordFacts {
            users_hash: users.hash(),
            cluster: core.config.cluster,
            is_caught_up: is_caught_up && !users.is_provisional(),
            is_only_member: is_only_member(core),
            has_shards: has_shards(core),
        };
        if self.facts.replace(facts) == Some(facts) {
            return None;
        }

        let had_caught_up = self.was_alone.is_some();
        if facts.is_caught_up && !had_caught_up {
            self.was_alone = Some(facts.is_only_member);
        }
        let Some(settings) = &core.config.requirepass else {
            self.decide(core, None, facts);
            return None;
        };

        let mut record = self.record.clone();
        let cluster = facts.cluster.map_or(0, |cluster| cluster.0);
        if record.cluster != cluster {
            record = SeenPasswords { cluster, ..SeenPasswords::default() };
        }
        if facts.is_caught_up {
            if !had_caught_up {
                warn_of_removed_requirepass(core, &record);
            }
            self.update_record(core, settings, &mut record);
        } else if self.known.is_none() && !users.is_provisional() {
            self.known = Some(passwords_of_own_user(core));
        }
        self.decide(core, Some(&record), facts);

        // The first catch-up always stores the record, because a bootstrap may have moved its file.
        if !facts.is_caught_up || (had_caught_up && record == self.record) {
            return None;
        }
        self.record = record.clone();
        Some(record)
    }

    /// Records the node's password if its user has it, and the others that this user has gained.
    fn update_record(&mut self, core: &Core, settings: &Requirepass, record: &mut SeenPasswords) {
        let own = core.config.credentials.as_ref().map(|&(_, password)| password);
        let own = own.filter(|_| !settings.is_contradicted);
        let present = passwords_of_own_user(core);
        let known = self.known.as_ref().unwrap_or(&present);

        for &password in &present {
            if Some(password) == own {
                record.set_own(password, settings.salt);
            } else if !known.contains(&password) {
                record.add_other(password, settings.salt);
            }
        }
        self.known = Some(present);
    }

    fn decide(&mut self, core: &Core, record: Option<&SeenPasswords>, facts: PasswordFacts) {
        let Some((user, password)) = &core.config.credentials else { return };
        let users = core.users();
        let settings = core.config.requirepass.as_ref();
        let is_contradicted = settings.is_some_and(|settings| settings.is_contradicted);
        let start = RequirepassFacts { user, password: *password, record, is_contradicted };

        // Only an operator may open a settled node. A running shard can also get users without a
        // password from a first shard that was restored from an old backup.
        let is_open = users.login_mode() != LoginMode::Required;
        let has_nopass = users.had_password && users.default_user().needs_no_password;
        self.is_opened_by_operator =
            self.is_settled && is_open && (has_nopass || self.is_opened_by_operator);

        let verdict = if self.is_settled && (!is_open || self.is_opened_by_operator) {
            PasswordRelation::Shared
        } else {
            requirepass::decide(users, start)
        };
        self.verdict = Some(verdict);

        // A node that has become alone since its start, or has served with the cluster's passwords,
        // may have clients that use those.
        let is_alone = facts.is_only_member && self.was_alone != Some(false) && !self.is_settled;
        let consent = if is_alone {
            Consent::OnlyNode
        } else if facts.is_only_member || facts.has_shards {
            Consent::Partial
        } else {
            Consent::AllMembers
        };
        self.is_settled |= facts.is_caught_up && verdict == PasswordRelation::Shared;
        self.edits = requirepass::edits(users, start, verdict, consent);

        self.local_users = None;
        if verdict != PasswordRelation::Shared {
            // Among several members, the old password has to work until the last one has restarted.
            let removed = if is_alone { removed_by(&self.edits) } else { Vec::new() };
            let local = LocalPassword {
                user: user.clone(),
                hash: *password,
                is_cluster_open: verdict == PasswordRelation::Unrequired,
                removed,
            };
            self.local_users = Some(Arc::new(users.with_local_password(local)));
        }
    }

    pub(crate) fn verdict(&self) -> Option<PasswordRelation> {
        self.verdict
    }

    pub fn is_caught_up(&self) -> bool {
        self.facts.is_some_and(|facts| facts.is_caught_up)
    }

    /// The next edit that the cluster lacks. Among several members, it needs the tags of all.
    pub(crate) fn next_edit(&self) -> Option<&Edit> {
        self.edits.first().filter(|_| self.is_caught_up())
    }

    /// The users for the front end, if those differ from the cluster's.
    pub fn local_users(&self) -> Option<&Arc<Users>> {
        self.local_users.as_ref()
    }
}

/// Warns if the node has no password any more, while its cluster keeps the one that it has recorded.
fn warn_of_removed_requirepass(core: &Core, record: &SeenPasswords) {
    let users = core.users();
    let is_kept = record.own.is_some_and(|own| own.of_user(users, DEFAULT_USER).is_some());
    if core.config.credentials.is_some() || !is_kept {
        return;
    }

    if users.login_mode() == LoginMode::Required {
        log::warn!(
            "this node has no requirepass any more, but its cluster keeps the password: put the \
             line back, or log in and run `ACL SETUSER default nopass`"
        );
    } else {
        log::warn!(
            "this node has no requirepass any more, and its cluster doesn't require the password, \
             so it serves clients without one: put the line back, or run `cachecli passwd --require`"
        );
    }
}

/// Whether this node is the only member of a cluster without shards.
pub fn is_only_member(core: &Core) -> bool {
    let members = core.raft.membership().iter().map(|(node, _)| node);
    members.eq([core.raft.id()]) && !has_shards(core)
}

fn has_shards(core: &Core) -> bool {
    core.fsm.is_sharded() || core.config.shard.is_some()
}

fn passwords_of_own_user(core: &Core) -> Vec<PasswordHash> {
    let name = core.config.credentials.as_ref().map_or(DEFAULT_USER, |(name, _)| name);
    let user = core.users().find(name.as_bytes());
    user.map(|user| user.passwords.clone()).unwrap_or_default()
}

/// The passwords that these edits remove, each after the name of its user.
fn removed_by(edits: &[Edit]) -> Vec<(String, PasswordHash)> {
    let mut removed = Vec::new();
    for edit in edits {
        removed.extend(edit.removed.iter().map(|&password| (edit.user.clone(), password)));
    }
    removed
}
