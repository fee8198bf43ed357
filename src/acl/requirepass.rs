//! Decides what the password of a node means, given the users of its cluster.
//!
//! A node with a password serves no client without one, however it was started. But only a node that is
//! started like Redis can have an *edited* password.
//!
//! Redis takes the password of its file at each start. Here the users are replicated, so a password that
//! differs may be an edit, but also the outdated file of one member. The rule is that one node's file
//! changes only that node: it admits its password at its own ports, and that password replaces the old
//! one once all members have it. A [`SeenPasswords`] of earlier passwords keeps a retired one from coming back.
//!
//! The record has salted hashes of the node's last password, and of the last 16 other passwords that its
//! user has gained. It survives a rebuild and `cached recover`, but not a restore.
//!
//! In a cluster without authentication, the members without a password give the node key to any
//! node that asks. So the cluster rotates that key whenever a member starts with a password, and
//! whenever a member leaves.

use super::users::Users;
use crate::request::security::{DEFAULT_USER, LoginMode, PasswordHash, Rule, SecurityChange};

/// The number of passwords that a record keeps besides the node's own.
pub(crate) const MAX_OTHERS: usize = 16;

/// A password as a node records it. The salt keeps the record from showing that two nodes, or a node
/// and a known hash, have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SaltedPassword {
    pub salt: u128,
    pub digest: PasswordHash,
}

impl SaltedPassword {
    pub fn new(password: PasswordHash, salt: u128) -> Self {
        Self { salt, digest: PasswordHash::of(&[&salt.to_le_bytes()[..], &password.0].concat()) }
    }

    pub fn is(self, password: PasswordHash) -> bool {
        self == Self::new(password, self.salt)
    }

    /// Returns this password if the user with this name has it.
    pub fn of_user(self, users: &Users, name: &str) -> Option<PasswordHash> {
        let user = users.find(name.as_bytes())?;
        user.passwords.iter().copied().find(|&password| self.is(password))
    }
}

/// The passwords that a node has seen in force. A `requirepass` that is none of them is an edit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeenPasswords {
    /// The cluster for which the record holds, or 0. A restore creates another cluster.
    pub(crate) cluster: u128,
    /// The last `requirepass` of the node that its user has had.
    pub(crate) own: Option<SaltedPassword>,
    /// The passwords that the user has gained while they weren't the node's own, the newest last.
    /// Without them, a leaked password would return from files that were edited without a restart.
    pub(crate) others: Vec<SaltedPassword>,
}

impl SeenPasswords {
    fn knows(&self, password: PasswordHash) -> bool {
        self.own.iter().chain(&self.others).any(|known| known.is(password))
    }

    pub(crate) fn set_own(&mut self, password: PasswordHash, salt: u128) {
        if !self.own.is_some_and(|own| own.is(password)) {
            self.own = Some(SaltedPassword::new(password, salt));
        }
        self.others.retain(|other| !other.is(password));
    }

    pub(crate) fn add_other(&mut self, password: PasswordHash, salt: u128) {
        self.others.retain(|other| !other.is(password));
        self.others.push(SaltedPassword::new(password, salt));
        if self.others.len() > MAX_OTHERS {
            self.others.remove(0);
        }
    }
}

/// The facts about a node with a password.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequirepassFacts<'a> {
    /// The user to whom the password belongs.
    pub user: &'a str,
    pub password: PasswordHash,
    /// `None` unless the node is started like Redis. Without a record, a node can't tell an edit from
    /// an outdated file or secret, so it never replaces a password or adds a second one.
    pub record: Option<&'a SeenPasswords>,
    /// Whether the password comes from a variable, and the file has another one.
    pub is_contradicted: bool,
}

impl RequirepassFacts<'_> {
    /// The last password of the node that its user has had.
    fn recorded(self) -> Option<SaltedPassword> {
        self.record?.own
    }
}

/// How the password of a node relates to its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PasswordRelation {
    /// The cluster requires no login. The node admits its password and the cluster's, but no client
    /// without one.
    Unrequired,
    /// The operator has edited the password. The node admits it beside the cluster's.
    Edited,
    /// The node admits only the cluster's passwords, whether or not its own is among them.
    Shared,
}

/// Decides for these users.
pub(crate) fn decide(users: &Users, start: RequirepassFacts<'_>) -> PasswordRelation {
    if users.login_mode() != LoginMode::Required {
        return PasswordRelation::Unrequired;
    }

    // A password would take `nopass` away from a user, and none works for a user that is off.
    let Some(user) = users.find(start.user.as_bytes()) else { return PasswordRelation::Shared };
    if !user.is_on || user.needs_no_password || user.passwords.contains(&start.password) {
        return PasswordRelation::Shared;
    }

    let Some(record) = start.record else { return PasswordRelation::Shared };
    let is_edited = !start.is_contradicted && !record.knows(start.password);
    if is_edited { PasswordRelation::Edited } else { PasswordRelation::Shared }
}

/// A change that gives a user the password of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Edit {
    pub user: String,
    /// The passwords that the user loses.
    pub removed: Vec<PasswordHash>,
}

impl Edit {
    fn new(user: &str, mut removed: Vec<PasswordHash>, start: RequirepassFacts<'_>) -> Self {
        removed.retain(|&password| password != start.password);
        Self { user: user.to_owned(), removed }
    }

    /// The change fails if one of the removed passwords is gone by the time that it is applied.
    pub fn to_change(&self, password: PasswordHash) -> SecurityChange {
        let mut rules = Vec::from_iter(self.removed.iter().copied().map(Rule::RemovePassword));
        rules.push(Rule::AddPassword(password));
        SecurityChange::SetUser { name: self.user.clone(), rules }
    }
}

/// The config files that stand behind an edit, which decide what it may remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consent {
    /// The file of a node that has been alone since its start. It replaces what that node has had.
    OnlyNode,
    /// The files of several members, which are all nodes. They replace the leader's recorded password.
    AllMembers,
    /// The files of one shard, or the file of a node that has become alone. Other clients may use
    /// the old password, so it stays.
    Partial,
}

/// Returns the edits that give the cluster the password of a node with this verdict, in their order.
pub(crate) fn edits(
    users: &Users,
    start: RequirepassFacts<'_>,
    verdict: PasswordRelation,
    consent: Consent,
) -> Vec<Edit> {
    let is_alone = consent == Consent::OnlyNode;
    match verdict {
        PasswordRelation::Shared => Vec::new(),
        PasswordRelation::Unrequired => {
            // Setting a password makes it required, and other members may serve clients without one.
            if !is_alone || start.is_contradicted || start.user != DEFAULT_USER {
                return Vec::new();
            }

            // Clients may use the cluster's optional password, and the node's may be outdated.
            let edit = Edit::new(DEFAULT_USER, users.default_user().passwords.clone(), start);
            if start.record.is_none() && !edit.removed.is_empty() {
                return Vec::new();
            }
            vec![edit]
        }
        PasswordRelation::Edited if consent == Consent::Partial => additions(users, start),
        PasswordRelation::Edited => replacements(users, start, is_alone),
    }
}

/// Returns the edits that add the password, and remove none.
///
/// A new cluster gives the password of a named user to `default` too, so an edit changes both. `default`
/// comes first, because the change of the node's own user ends the edit.
fn additions(users: &Users, start: RequirepassFacts<'_>) -> Vec<Edit> {
    let is_recorded = |password| start.recorded().is_some_and(|own| own.is(password));
    let is_of_node = |&password: &PasswordHash| {
        is_recorded(password) || users.has_password(start.user, password)
    };
    let of_default = &users.default_user().passwords;
    let changes_default = start.user != DEFAULT_USER
        && of_default.iter().any(is_of_node)
        && !of_default.contains(&start.password);

    let mut edits = Vec::new();
    if changes_default {
        edits.push(Edit::new(DEFAULT_USER, Vec::new(), start));
    }
    edits.push(Edit::new(start.user, Vec::new(), start));
    edits
}

/// Returns the edits that replace the recorded password, or else its successors if the node is alone.
fn replacements(users: &Users, start: RequirepassFacts<'_>, is_alone: bool) -> Vec<Edit> {
    let Some(recorded) = start.recorded() else { return additions(users, start) };
    let of_default = recorded.of_user(users, DEFAULT_USER).filter(|_| start.user != DEFAULT_USER);

    match (of_default, recorded.of_user(users, start.user)) {
        (Some(old), Some(_)) => {
            [DEFAULT_USER, start.user].map(|user| Edit::new(user, vec![old], start)).into()
        }
        (None, Some(old)) => vec![Edit::new(start.user, vec![old], start)],
        // The record may be from a start with another user, so it says nothing about this one.
        (Some(_), None) => additions(users, start),
        // `cachecli passwd` has replaced the recorded password. No file names its successors.
        (None, None) if !is_alone => additions(users, start),
        (None, None) => {
            let user = users.find(start.user.as_bytes());
            let successors = user.map(|user| user.passwords.clone()).unwrap_or_default();
            vec![Edit::new(start.user, successors, start)]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Consent::{AllMembers, OnlyNode, Partial};
    use super::*;
    use crate::acl::LocalPassword;

    fn hash(password: &str) -> PasswordHash {
        PasswordHash::of(password.as_bytes())
    }

    /// The record of a node that has had the first of these passwords, and has seen the others.
    fn record(passwords: &[&str]) -> SeenPasswords {
        let mut record = SeenPasswords::default();
        if let [own, others @ ..] = passwords {
            record.set_own(hash(own), 7);
            others.iter().for_each(|other| record.add_other(hash(other), 7));
        }
        record
    }

    /// The users after `ACL SETUSER` with each of these lines. `offer X` offers a password.
    fn users(lines: &[&str]) -> Users {
        let mut users = Users::default();
        for (line, index) in lines.iter().zip(1..) {
            let (name, words) = line.split_once(' ').unwrap();
            let rules =
                || words.split(' ').map(|word| Rule::parse(word.as_bytes()).unwrap().unwrap());
            let change = match name {
                "offer" => SecurityChange::OfferPassword(hash(words)),
                _ => SecurityChange::SetUser { name: name.to_owned(), rules: rules().collect() },
            };
            users = users.changed(index, &change).unwrap();
        }
        users
    }

    /// A node with the password `new`.
    fn start<'a>(user: &'a str, record: &'a SeenPasswords) -> RequirepassFacts<'a> {
        let record = Some(record);
        RequirepassFacts { user, password: hash("new"), record, is_contradicted: false }
    }

    /// Returns the users after all edits of a node, which decides anew after each.
    fn settle(mut users: Users, start: RequirepassFacts<'_>, consent: Consent) -> Users {
        for index in 100..103 {
            match edits(&users, start, decide(&users, start), consent).first() {
                Some(edit) => {
                    users = users.changed(index, &edit.to_change(start.password)).unwrap()
                }
                None => return users,
            }
        }
        panic!("the edits don't end");
    }

    fn passwords(users: &Users, name: &str) -> Vec<&'static str> {
        let known = ["old", "other", "new"].into_iter();
        known.filter(|password| users.has_password(name, hash(password))).collect()
    }

    #[test]
    fn each_state_of_the_cluster_and_the_record_has_its_verdict_and_its_edits() {
        use PasswordRelation::{Edited, Shared, Unrequired};

        // The columns are the users, the record, the verdict, and the passwords afterwards of a node
        // that is alone and of one in a shard.
        type Texts = &'static [&'static str];
        let cases: [(Texts, Texts, PasswordRelation, Texts, Texts); _] = [
            (&[], &[], Unrequired, &["new"], &[]),
            (&[], &["new"], Unrequired, &["new"], &[]),
            (&["offer new"], &[], Unrequired, &["new"], &["new"]),
            (&["offer other"], &[], Unrequired, &["new"], &["other"]),
            (&["default >old >new"], &["old"], Shared, &["old", "new"], &["old", "new"]),
            (&["default >old off"], &["old"], Shared, &["old"], &["old"]),
            (&["default -@all resetkeys resetchannels"], &[], Shared, &[], &[]),
            (&["default >old"], &["old"], Edited, &["new"], &["old", "new"]),
            (
                &["default >old >other"],
                &["old"],
                Edited,
                &["other", "new"],
                &["old", "other", "new"],
            ),
            (&["default >other"], &["old"], Edited, &["new"], &["other", "new"]),
            (&["default >old"], &[], Edited, &["old", "new"], &["old", "new"]),
            (&["default >other"], &["new"], Shared, &["other"], &["other"]),
            (&["default >other"], &["old", "new"], Shared, &["other"], &["other"]),
        ];
        for (lines, recorded, verdict, when_alone, in_a_shard) in cases {
            let record = record(recorded);
            let start = start(DEFAULT_USER, &record);
            let after = |consent| passwords(&settle(users(lines), start, consent), DEFAULT_USER);
            assert_eq!(decide(&users(lines), start), verdict, "{lines:?} {recorded:?}");
            assert_eq!([after(OnlyNode), after(Partial)], [when_alone, in_a_shard], "{lines:?}");
        }
    }

    #[test]
    fn the_files_of_all_members_remove_the_recorded_password_and_no_other() {
        for (line, recorded, expected) in [
            ("default >old", &["old"][..], &["new"][..]),
            ("default >old >other", &["old"], &["other", "new"]),
            ("default >other", &["old"], &["other", "new"]),
            ("default >old", &[], &["old", "new"]),
            ("default >old", &["old", "new"], &["old"]),
        ] {
            let record = record(recorded);
            let after = settle(users(&[line]), start(DEFAULT_USER, &record), AllMembers);
            assert_eq!(passwords(&after, DEFAULT_USER), expected, "{line} {recorded:?}");
        }
    }

    #[test]
    fn the_node_key_changes_when_a_password_can_no_longer_add_nodes() {
        let lines = ["default >old >other", "admin on >old >new +@all", "shop on >shop +get"];
        let before = users(&lines);
        for (line, is_rotated) in [
            ("default <other", true),
            ("admin off", true),
            ("admin -@all", true),
            ("default <old", false),
            ("default resetpass >other >old >more", false),
            ("shop <shop", false),
            ("default nopass", false),
        ] {
            let after = users(&[&lines[..], &[line]].concat());
            assert_eq!(after.key_epoch != before.key_epoch, is_rotated, "{line}");
        }
    }

    #[test]
    fn a_node_without_a_record_stores_only_the_first_password_of_a_single_node() {
        use PasswordRelation::{Shared, Unrequired};

        let unused = SeenPasswords::default();
        let start = RequirepassFacts { record: None, ..start(DEFAULT_USER, &unused) };
        for (lines, verdict, is_stored) in [
            (&[][..], Unrequired, true),
            (&["default >old", "default nopass"], Unrequired, true),
            (&["offer new"], Unrequired, true),
            (&["offer other"], Unrequired, false),
            (&["default >old"], Shared, false),
        ] {
            assert_eq!(decide(&users(lines), start), verdict, "{lines:?}");
            assert_eq!(settle(users(lines), start, AllMembers), users(lines), "{lines:?}");

            let when_alone = settle(users(lines), start, OnlyNode);
            if is_stored {
                assert_eq!(passwords(&when_alone, DEFAULT_USER), ["new"], "{lines:?}");
                assert_eq!(when_alone.login_mode(), LoginMode::Required, "{lines:?}");
            } else {
                assert_eq!(when_alone, users(lines), "{lines:?}");
            }
        }
    }

    #[test]
    fn a_variable_that_contradicts_the_file_changes_nothing() {
        let record = record(&["old"]);
        let start = RequirepassFacts { is_contradicted: true, ..start(DEFAULT_USER, &record) };
        for (lines, verdict) in
            [(&[][..], PasswordRelation::Unrequired), (&["default >old"], PasswordRelation::Shared)]
        {
            assert_eq!(decide(&users(lines), start), verdict);
            assert_eq!(settle(users(lines), start, OnlyNode), users(lines));
        }
    }

    #[test]
    fn an_edit_changes_only_passwords_and_also_those_of_default() {
        let lines = ["default >old -flushall", "admin on >old +get ~cache:*"];
        let record = record(&["old"]);
        let after = settle(users(&lines), start("admin", &record), OnlyNode);
        let expected = users(&["default >new -flushall", "admin on >new +get ~cache:*"]);
        assert!(after.iter().eq(expected.iter()));

        let after = settle(users(&lines), start("admin", &record), Partial);
        assert_eq!(
            [DEFAULT_USER, "admin"].map(|name| passwords(&after, name)),
            [["old", "new"]; 2]
        );
    }

    #[test]
    fn a_member_without_a_record_also_changes_default_if_that_shares_a_password() {
        let record = SeenPasswords::default();
        for (of_default, expected) in
            [("default >old", &["old", "new"][..]), ("default >other", &["other"])]
        {
            let after =
                settle(users(&[of_default, "admin on >old"]), start("admin", &record), AllMembers);
            assert_eq!(passwords(&after, DEFAULT_USER), expected);
        }
    }

    #[test]
    fn a_start_with_another_user_removes_no_password() {
        let record = record(&["old"]);
        let after =
            settle(users(&["default >old", "admin on >other"]), start("admin", &record), OnlyNode);
        assert_eq!(passwords(&after, DEFAULT_USER), ["old", "new"]);
        assert_eq!(passwords(&after, "admin"), ["other", "new"]);
    }

    #[test]
    fn a_named_user_gets_no_local_password_in_a_cluster_without_authentication() {
        let local = |is_cluster_open| LocalPassword {
            user: "admin".to_owned(),
            hash: hash("new"),
            is_cluster_open,
            removed: Vec::new(),
        };
        let log_in = |lines, is_cluster_open| {
            users(lines).with_local_password(local(is_cluster_open)).log_in(b"admin", hash("new"))
        };
        assert!(log_in(&["admin on >old"][..], true).is_err());
        assert!(log_in(&["admin on >old", "default >old"], false).is_ok());
    }

    #[test]
    fn a_record_keeps_the_last_passwords_and_forgets_one_that_becomes_its_own() {
        let mut record = record(&["old"]);
        for number in 0..=MAX_OTHERS {
            record.add_other(hash(&number.to_string()), 7);
        }
        assert!(!record.knows(hash("0")) && record.knows(hash("1")) && record.knows(hash("old")));

        record.set_own(hash("1"), 7);
        record.set_own(hash("new"), 7);
        assert!(!record.knows(hash("1")) && !record.knows(hash("old")));
    }
}
