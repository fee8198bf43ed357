//! The requests of clients that take several steps, or several shards. Each is a task that runs
//! alone on its client's connection.
//!
//! | file | content |
//! |---|---|
//! | `split` | commands whose keys are in several slots, such as MGET |
//! | `whole` | counts, flushes and scans, which cover all slots |
//! | `common` | changes of what all shards have: users, functions, scripts, settings |
//! | `subscriptions` | subscriptions in several shards |
//! | `preparations` | what has to happen before a request can be sent to its one shard |
//! | `import` | the steps of `cachecli import` |

pub mod common;
pub mod import;
pub mod preparations;
pub mod split;
pub mod subscriptions;
pub mod whole;
