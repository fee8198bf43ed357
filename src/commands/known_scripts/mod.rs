//! Executes known scripts without Lua: below format 3, and for a digest whose source is not stored.
//!
//! The node recognizes the scripts of common lock and rate limiter libraries, and executes commands
//! with the same effect as one atomic batch. It finds a script by the SHA-1 of its source, or by
//! its tokens, so comments, white space and the kind of quotes don't matter. The reference for
//! users is `src/docs/reference/redis-protocol.md#known-scripts`.
//!
//! Only the table and a digest that Lua doesn't know lead here.

pub mod eval;
mod known;
mod lua;
mod reply;
pub mod sources;
#[cfg(test)]
mod tests;
