//! Users and their permissions.
//!
//! [`Users`] is a part of the replicated state. A request is authorised twice:
//!
//! 1. The front end checks it against the users that its node has applied
//!    (`server/frontend/logins/gate.rs`). Before it refuses a request, or answers one itself, it makes
//!    sure that these users are current.
//! 2. The request then travels with a [`AuthContext`], and the group checks it against the state that
//!    answers it: a read where it is served, anything else on the leader.
//!
//! Users are replicated, because a file of passwords on each node could silently disagree with the
//! other nodes. The leader checks a write when it proposes it, so entries needn't name their users.
//! A new leader proposes only after it has applied the first entry of its term, because until then
//! it might not know the last change of permissions. So a change waits only for a majority.
//!
//! While a node loads a snapshot, it accepts the passwords in that snapshot, and answers `LOADING`
//! to other passwords.
//!
//! | file | contents |
//! |---|---|
//! | `user` | one user: passwords, commands, patterns |
//! | `users` | all users, their changes, and logins |
//! | `auth_context` | the permissions that a request needs |
//! | `disabled` | the commands that one node refuses |
//! | `exposure` | whether other machines could reach a node without a login; protected mode |
//! | `requirepass` | what the password of a node means for its cluster |
//!
//! The rest of this page is the manual for users.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/operate/security.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/operate/passwords.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/reference/permissions.md"))]

mod auth_context;
mod disabled;
#[cfg(feature = "server")]
pub(crate) mod exposure;
#[cfg(feature = "server")]
pub mod requirepass;
#[cfg(test)]
mod tests;
mod user;
mod users;

#[cfg(feature = "server")]
pub(crate) use auth_context::command_like;
pub use auth_context::{AuthContext, Calls, NATIVE_COMMANDS};
pub use disabled::DisabledCommands;
pub use user::{Denial, User};
#[cfg(feature = "server")]
pub(crate) use users::LocalPassword;
pub use users::{Login, Users};
