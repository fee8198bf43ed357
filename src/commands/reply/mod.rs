//! How the reply to a command is made: a `shape` reads the answers of the state machine, and
//! passes the parts of the reply to the `writer`, which knows the client's dialect.

pub mod lcs;
pub mod shape;
pub mod writer;
