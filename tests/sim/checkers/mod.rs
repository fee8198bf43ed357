//! Checkers of what clients saw.
//!
//! They don't know the store. Each one takes the requests and replies of clients, and finds replies
//! that a correct store can't give. So they work for simulated and for real clusters. The files
//! don't depend on each other.

pub mod atomicity;
pub mod exactly_once;
pub mod expiry;
pub mod linearizability;
pub mod stale;
mod tests;
pub mod ttl;
