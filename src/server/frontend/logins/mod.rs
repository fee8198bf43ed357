//! The authentication of clients, and what follows for them when the users change.
//!
//! The rules themselves are in [`acl`](crate::acl).
//!
//! | file | what it does |
//! |---|---|
//! | [`gate`] | logs a client in, and checks its permissions |
//! | `failures` | limits the lines about failed logins in the log |
//! | [`revocation`] | finds the connections that lose their pushes when the users change |

pub(super) mod failures;
pub mod gate;
pub mod revocation;
