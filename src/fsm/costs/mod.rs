//! What a request will cost, before it is proposed or run: memory, work, and the size of its reply.
//!
//! This folder reads the state and never changes it. Its results decide only what a node proposes,
//! and when; `group::admission` has those rules.
//!
//! | file | content |
//! |---|---|
//! | `sizes` | the sizes that keys have after the pending writes |
//! | `demand` | how much of an entry's limits a transaction uses at most |
//! | `forecast` | the memory and the work that a write needs after the pending ones |
//! | `calls`, `strings` | the formulas for these three: for calls, and for all other commands |
//! | [`growth`] | the memory that a write adds, estimated from its arguments alone |
//! | `replies` | the likely size of a reply, by which a pipeline is paced |
//! | `own_writes` | what the unapplied writes of a connection add to that size |
//! | `checks` | comparing these costs with the limits |

mod calls;
mod checks;
pub(crate) mod demand;
pub(crate) mod forecast;
pub mod growth;
pub(crate) mod own_writes;
pub(crate) mod replies;
pub(crate) mod sizes;
mod strings;
