//! What a request will cost, before it is proposed or run: memory, work, and the size of its reply.
//!
//! This folder reads the state and never changes it. Its results decide only what a node proposes,
//! and when; `group::capacity` has those rules.
//!
//! | file | content |
//! |---|---|
//! | [`growth`] | the memory that a write adds, estimated from its arguments alone |
//! | `sizes` | the sizes that keys have after the pending writes |
//! | `demand` | how much of an entry's limits a transaction uses at most |
//! | [`estimate`] | one of those bounds, kept for released versions |
//! | `forecast` | the memory and the work that a write needs after the pending ones |
//! | [`preview`] | the speculative state: the keys as of the end of the leader's log, on which scripts and dry runs work |
//! | `changes` | what a script or a dry run has done there |
//! | `reply_forecast` | the likely size of a reply, by which a pipeline is paced |
//! | `checks` | comparing these costs with the limits |

mod changes;
mod checks;
pub(crate) mod demand;
pub mod estimate;
pub(crate) mod forecast;
pub mod growth;
pub mod preview;
pub(crate) mod reply_forecast;
pub(crate) mod sizes;
