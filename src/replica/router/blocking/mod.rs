//! The clients that wait in a blocking command, such as BLPOP.
//!
//! | file | job |
//! |---|---|
//! | `waiters`, `waiter` | the blocked clients of this node, and their attempts |
//! | `wait_queues` | the waiters on each key, the oldest first |
//! | `idle_entries` | the waiters that time alone can serve, by letting them claim entries of a stream |
//! | `fairness` | the leader's order among the waiters of all nodes |

pub(super) mod fairness;
pub(super) mod idle_entries;
pub(super) mod wait_queues;
pub(super) mod waiter;
pub(super) mod waiters;
