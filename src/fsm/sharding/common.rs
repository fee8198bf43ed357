//! The users and functions that all shards have in common, as `cachecli shards relink` copies them
//! into an empty cluster that replaces the first shard.
//!
//! That cluster has to get them by ordinary commands, and never by [`Change::Common`]:
//!
//! - Only a further shard accepts that change. But a cluster that was linked as one keeps its outbox
//!   for ever, so as the first shard it would deliver no pub/sub message.
//! - The id of a user is the index of the entry that has created it, and ids have to rise. In a new
//!   log, the next user would get a lower id than the copied ones, and no snapshot could be loaded.
//!
//! So the users get new ids, and the cluster keeps its own hash secret.

use super::moves::each_row;
use crate::acl::{User, Users};
use crate::request::SecurityChange;
use crate::request::security::{DEFAULT_USER, LoginMode, Rule};
use crate::request::shards::Change;
use crate::types::collection::Rows;
use crate::types::hidden::functions;
use crate::util::encoding::{Reader, Wire};
use crate::util::format::Secret;

/// The users and functions of a shard.
#[derive(Debug, Clone)]
pub struct Common {
    users: Users,
    /// The sources of the libraries, and their names in the same order.
    libraries: Vec<Vec<u8>>,
    library_names: Vec<String>,
}

impl Common {
    /// Reads a shard's answer to `Order::Common`. Returns `None` if it is malformed.
    pub fn read(answer: Change) -> Option<Self> {
        let Change::Common(.., bytes) = answer else { return None };
        let mut reader = Reader::new(bytes);
        Secret::decode(&mut reader).ok()?;
        let users = Users::decode(&mut reader).ok()?;

        let mut rows = Rows::default();
        each_row(reader, |row| _ = rows.put(row.name, row.value));

        let mut common = Self { users, libraries: Vec::new(), library_names: Vec::new() };
        for (name, source) in functions::libraries(&rows) {
            common.libraries.push(source.to_vec());
            common.library_names.push(String::from_utf8_lossy(name).into_owned());
        }
        Some(common)
    }

    /// The sources of the libraries of functions, in the order of their names.
    pub fn libraries(&self) -> &[Vec<u8>] {
        &self.libraries
    }

    /// Whether there is another user than `default`.
    pub fn has_named_users(&self) -> bool {
        self.users.iter().len() > 1
    }

    /// Whether both have the same users and functions, whatever the ids of the users are.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self.changes_of_users(other).is_empty() && self.libraries == other.libraries
    }

    /// Names each of these users and libraries that `other` lacks.
    pub fn missing_in(&self, other: &Self) -> Vec<String> {
        let mut missing = Vec::new();
        for user in self.users.iter() {
            if other.users.find(user.name.as_bytes()).is_none() {
                missing.push(format!("the user {}", user.name));
            }
        }
        for name in &self.library_names {
            if other.library_names.binary_search(name).is_err() {
                missing.push(format!("the function library {name}"));
            }
        }
        missing
    }

    /// Names each of these users and libraries that `other` has in another version.
    pub fn differing_in(&self, other: &Self) -> Vec<String> {
        let mut differing = Vec::new();
        for user in self.users.iter() {
            let theirs = other.users.find(user.name.as_bytes());
            if theirs.is_some() && !self.has_equal_user(user, other) {
                differing.push(format!("the user {}", user.name));
            }
        }
        for (name, source) in self.library_names.iter().zip(&self.libraries) {
            let place = other.library_names.binary_search(name);
            if place.is_ok_and(|place| other.libraries[place] != *source) {
                differing.push(format!("the function library {name}"));
            }
        }
        differing
    }

    /// Whether `other` has one of these users with the same rules.
    fn has_equal_user(&self, user: &User, other: &Self) -> bool {
        let Some(theirs) = other.users.find(user.name.as_bytes()) else { return false };
        let is_optional = has_optional_password(&self.users, user);
        theirs.rules() == user.rules() && has_optional_password(&other.users, theirs) == is_optional
    }

    /// Returns the changes that turn the users of `present` into these. None of them ends a login that
    /// both accept, so one connection can make them all.
    pub fn changes_of_users(&self, present: &Self) -> Vec<SecurityChange> {
        let mut changes = Vec::new();
        for user in self.users.iter() {
            if !self.has_equal_user(user, present) {
                changes.extend(definition_of(user, has_optional_password(&self.users, user)));
            }
        }

        for user in present.users.iter() {
            if self.users.find(user.name.as_bytes()).is_none() {
                changes.push(SecurityChange::DeleteUsers(vec![user.name.clone()]));
            }
        }
        changes
    }
}

/// Whether this is `default` between the two steps of `cachecli passwd`.
fn has_optional_password(users: &Users, user: &User) -> bool {
    user.name == DEFAULT_USER && users.login_mode() == LoginMode::Optional
}

/// The changes that create a user, or replace all rules of an existing one.
fn definition_of(user: &User, has_optional_password: bool) -> Vec<SecurityChange> {
    let name = user.name.clone();
    let mut rules = vec![Rule::Reset];
    rules.extend(user.rules());

    let Some(&password) = user.passwords.first().filter(|_| has_optional_password) else {
        return vec![SecurityChange::SetUser { name, rules }];
    };
    // A password that a rule sets is required at once.
    rules.push(Rule::NoPassword);
    vec![SecurityChange::SetUser { name, rules }, SecurityChange::OfferPassword(password)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::security::PasswordHash;

    fn set(name: &str, rules: &str) -> SecurityChange {
        let parse = |rule: &str| Rule::parse(rule.as_bytes()).unwrap().unwrap();
        SecurityChange::SetUser {
            name: name.to_owned(),
            rules: rules.split(' ').map(parse).collect(),
        }
    }

    /// Applies the changes at the indexes from `first_index` on.
    fn changed(users: &Users, first_index: u64, changes: &[SecurityChange]) -> Common {
        let mut users = users.clone();
        for (index, change) in (first_index..).zip(changes) {
            users = users.changed(index, change).unwrap();
        }
        Common { users, libraries: Vec::new(), library_names: Vec::new() }
    }

    #[test]
    fn any_users_are_turned_into_any_others_and_get_the_ids_of_their_new_log() {
        let offer = SecurityChange::OfferPassword(PasswordHash::of(b"offered"));
        let histories = [
            vec![],
            vec![offer.clone(), set("app", "on >a >b %R~cache:* &news +get +set")],
            vec![offer, SecurityChange::RequirePassword, set("app", "off nopass allchannels")],
            vec![set("admin", "on >secret ~* &* +@all -flushall"), set("default", "off")],
        ];
        let describe = |common: &Common| {
            let users = common.users.iter().map(|user| (user.name.clone(), user.rules()));
            (Vec::from_iter(users), common.users.login_mode())
        };

        for wanted in &histories {
            for present in &histories {
                let wanted = changed(&Users::default(), 1000, wanted);
                let present = changed(&Users::default(), 1, present);
                let copy = changed(&present.users, 10, &wanted.changes_of_users(&present));

                assert_eq!(describe(&copy), describe(&wanted));
                assert_eq!(wanted.changes_of_users(&copy), []);
                assert!(copy.users.iter().all(|user| user.id < 1000));
            }
        }
    }
}
