//! The authentication of clients, and what follows for them when the users change.
//!
//! The rules themselves are in [`acl`](crate::acl).
//!
//! | file | what it does |
//! |---|---|
//! | [`gate`] | logs a client in, and checks its permissions |
//! | [`revocation`] | finds the connections that lose their pushes when the users change |

pub mod gate;
pub mod revocation;
