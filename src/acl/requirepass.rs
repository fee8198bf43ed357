//! Decides what the `requirepass` of a node means, given the users of its cluster.
//!
//! Redis takes the password of its file at each start. Here the users are replicated, so a password that
//! differs may be an edit, but also the outdated file of one member. A node tells them apart by the last
//! password that it has seen in force.

use super::user::User;
use super::users::Users;
use crate::request::security::{DEFAULT_USER, LoginMode, PasswordHash, Rule, SecurityChange};

/// A password as a node records it. The salt keeps the record from showing that two nodes, or a node
/// and a known hash, have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaltedPassword {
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

/// What a node has last seen in force.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Recorded {
    /// It has recorded nothing in this cluster.
    #[default]
    Unknown,
    /// It had no `requirepass`, and the cluster had no authentication.
    NoPassword,
    /// The cluster required this `requirepass`.
    Password(SaltedPassword),
}

/// The facts about a node with a `requirepass`.
#[derive(Debug, Clone, Copy)]
pub struct Start<'a> {
    /// The user to whom the password belongs.
    pub user: &'a str,
    pub password: PasswordHash,
    pub recorded: Recorded,
    /// Whether the node is the only member of a cluster without shards.
    pub is_alone: bool,
}

/// What the node does about its `requirepass`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The cluster requires a login, and the user has the password or is off. The node serves.
    InForce,
    /// The operator has edited the password. The node withholds its keys, and this change is due.
    Edit(SecurityChange),
    /// The password is unchanged, but the cluster has retired it. The node serves and warns.
    Retired,
    /// The node withholds its keys until the operator has acted.
    Withheld,
}

/// Decides for these users. After the change of an [`Edit`](Verdict::Edit), a further one may be due.
pub fn decide(users: &Users, start: Start<'_>) -> Verdict {
    if users.require_password(start.user, start.password) {
        return Verdict::InForce;
    }

    let requires_login = users.login_mode() == LoginMode::Required;
    match start.recorded {
        Recorded::Password(recorded) if recorded.is(start.password) => {
            if requires_login {
                Verdict::Retired
            } else {
                Verdict::Withheld
            }
        }
        // Setting a password makes it required, and other members may serve clients without one.
        Recorded::Password(recorded) if requires_login || start.is_alone => {
            replace(users, start, recorded)
        }
        Recorded::NoPassword if !requires_login && start.is_alone && start.user == DEFAULT_USER => {
            set_first(users.default_user(), start.password)
        }
        _ => Verdict::Withheld,
    }
}

/// Adds the password to the user who has the recorded one. Only a node that is alone removes that.
fn replace(users: &Users, start: Start<'_>, recorded: SaltedPassword) -> Verdict {
    if recorded.of_user(users, start.user).is_none() {
        return Verdict::Withheld;
    }

    // A new cluster gives its password to `default` too. That comes first, because the change of the
    // node's own user ends the edit.
    for name in [DEFAULT_USER, start.user] {
        let Some(old) = recorded.of_user(users, name) else { continue };
        if users.has_password(name, start.password) && !start.is_alone {
            continue;
        }

        // The first rule makes the change fail if the old password was retired meanwhile.
        let mut rules = vec![Rule::RemovePassword(old)];
        if !start.is_alone {
            rules.push(Rule::AddPassword(old));
        }
        rules.push(Rule::AddPassword(start.password));
        return Verdict::Edit(SecurityChange::SetUser { name: name.to_owned(), rules });
    }
    Verdict::Withheld
}

/// Requires the first password of a cluster. The node may have offered it already.
fn set_first(default: &User, password: PasswordHash) -> Verdict {
    if !default.needs_no_password && default.passwords != [password] {
        return Verdict::Withheld;
    }
    let rules = vec![Rule::AddPassword(password)];
    Verdict::Edit(SecurityChange::SetUser { name: DEFAULT_USER.to_owned(), rules })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(password: &str) -> PasswordHash {
        PasswordHash::of(password.as_bytes())
    }

    fn recorded(password: &str) -> Recorded {
        Recorded::Password(SaltedPassword::new(hash(password), 7))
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

    /// Applies all edits of a node with the password `new`. Returns its last verdict, and the users.
    fn settle(
        mut users: Users,
        user: &str,
        recorded: Recorded,
        is_alone: bool,
    ) -> (Verdict, Users) {
        let start = Start { user, password: hash("new"), recorded, is_alone };
        for index in 100..103 {
            match decide(&users, start) {
                Verdict::Edit(change) => users = users.changed(index, &change).unwrap(),
                verdict => return (verdict, users),
            }
        }
        panic!("the edits don't end");
    }

    fn passwords(users: &Users, name: &str) -> Vec<&'static str> {
        let user = users.find(name.as_bytes()).unwrap();
        let known = ["old", "other", "new"].into_iter();
        known.filter(|password| user.passwords.contains(&hash(password))).collect()
    }

    #[test]
    fn each_state_of_the_cluster_and_the_record_has_its_verdict() {
        use Recorded::{NoPassword, Unknown};
        use Verdict::{InForce, Retired, Withheld};
        const ALONE: bool = true;
        const AMONG_OTHERS: bool = false;

        type Texts = &'static [&'static str];
        let cases: [(Texts, Recorded, bool, Verdict, Texts); _] = [
            (&["default >old >new"], recorded("old"), ALONE, InForce, &["old", "new"]),
            (&["default >old off"], recorded("old"), ALONE, InForce, &["old"]),
            (&["default >old >other"], recorded("old"), ALONE, InForce, &["other", "new"]),
            (&["default >old"], recorded("old"), AMONG_OTHERS, InForce, &["old", "new"]),
            (&[], NoPassword, ALONE, InForce, &["new"]),
            (&["offer new"], NoPassword, ALONE, InForce, &["new"]),
            (&["default >other"], recorded("new"), ALONE, Retired, &["other"]),
            (&["default >other"], recorded("old"), ALONE, Withheld, &["other"]),
            (&["default >other"], NoPassword, ALONE, Withheld, &["other"]),
            (&["default -@all resetkeys resetchannels"], NoPassword, ALONE, Withheld, &[]),
            (&["default >old"], Unknown, ALONE, Withheld, &["old"]),
            (&["offer other"], NoPassword, ALONE, Withheld, &["other"]),
            (&["offer old"], recorded("old"), AMONG_OTHERS, Withheld, &["old"]),
            (&[], NoPassword, AMONG_OTHERS, Withheld, &[]),
            (&[], Unknown, ALONE, Withheld, &[]),
            (&[], recorded("new"), ALONE, Withheld, &[]),
            (&[], recorded("old"), ALONE, Withheld, &[]),
        ];
        for (lines, recorded, is_alone, verdict, expected) in cases {
            let (last, after) = settle(users(lines), DEFAULT_USER, recorded, is_alone);
            let outcome = (last, passwords(&after, DEFAULT_USER));
            assert_eq!(outcome, (verdict, expected.to_vec()), "{lines:?} {recorded:?} {is_alone}");
        }
    }

    #[test]
    fn an_edit_changes_only_passwords_and_also_those_of_default() {
        let lines = ["default >old -flushall", "admin on >old +get ~cache:*"];
        let (verdict, after) = settle(users(&lines), "admin", recorded("old"), true);
        assert_eq!(verdict, Verdict::InForce);

        let expected = users(&["default >new -flushall", "admin on >new +get ~cache:*"]);
        assert!(after.iter().eq(expected.iter()));
    }

    #[test]
    fn an_edit_fails_if_the_old_password_is_retired_before_it_is_applied() {
        let start = Start {
            user: DEFAULT_USER,
            password: hash("new"),
            recorded: recorded("old"),
            is_alone: false,
        };
        let Verdict::Edit(change) = decide(&users(&["default >old"]), start) else { panic!() };
        assert!(users(&["default >other"]).changed(9, &change).is_err());
    }
}
