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
use crate::types::Content;
use crate::types::collection::{Kind, Rows};
use crate::types::hidden::functions;
use crate::util::encoding::{Reader, Wire};
use crate::util::format::Secret;

/// The users and functions of a shard.
#[derive(Debug, Clone)]
pub struct Common {
    users: Users,
    libraries: Vec<Vec<u8>>,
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
        let content = Content::Rows(Kind::Set, rows);
        let sources = functions::sources_in(functions::HIDDEN[0].as_bytes(), &content);
        Some(Self { users, libraries: sources.into_iter().map(<[u8]>::to_vec).collect() })
    }

    /// The sources of the libraries of functions, in the order of their names.
    pub fn libraries(&self) -> &[Vec<u8>] {
        &self.libraries
    }

    /// Whether there is another user than `default`.
    pub fn has_named_users(&self) -> bool {
        self.users.iter().len() > 1
    }

    /// Returns the changes that turn the users of `present` into these. None of them ends a login that
    /// both accept, so one connection can make them all.
    pub fn changes_of_users(&self, present: &Self) -> Vec<SecurityChange> {
        let mut changes = Vec::new();
        for user in self.users.iter() {
            let theirs = present.users.find(user.name.as_bytes());
            let is_optional = has_optional_password(&self.users, user);
            let is_equal = theirs.is_some_and(|theirs| {
                theirs.rules() == user.rules()
                    && has_optional_password(&present.users, theirs) == is_optional
            });
            if !is_equal {
                changes.extend(definition_of(user, is_optional));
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
        Common { users, libraries: Vec::new() }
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
