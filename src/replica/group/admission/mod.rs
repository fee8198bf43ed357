//! Admission: whether a request can proceed now, and whether a write may enter the log.
//!
//! The leader decides this before the log, because applying an entry never fails: all nodes have to
//! get the same result, and the reply of a script is already in its entry.
//!
//! [`offer`] lists the stages. Each either passes the request on, or says why it is
//! [not taken](super::requests::pending::NotTaken). A request that has to wait stays in its
//! slot, where it has had no effect, and passes all stages again in the next turn.
//!
//! | file | job |
//! |---|---|
//! | `arrival` | refuses a new request that is invalid, or that this node can't take |
//! | `administration` | takes the requests that aren't batches, such as a JOIN |
//! | `route` | finds the node that executes a request |
//! | `bundles`, `script_bundles` | has a bundle split if its writes might have different outcomes |
//! | `without_entry` | answers a write that changes nothing |
//! | `prepare` | admits a write by its estimate, or after its scripts or its dry run |
//! | `estimate`, `transactions` | the cost of a write, and whether a transaction may exceed a limit |
//! | `memory` | compares a cost with the memory and the backlog |
//! | `pressure` | lets a write wait while the process leaves very little memory free |
//! | `victims` | evicts keys when the memory doesn't suffice |
//! | `disk` | lets a write wait for disk space, or refuses it |
//! | `own_removals` | lets a write wait for the memory that its own pipeline frees |
//! | `propose` | appends an admitted write to the log |

mod administration;
mod arrival;
pub(super) mod bundles;
pub(super) mod disk;
mod estimate;
pub(super) mod memory;
pub(crate) mod offer;
mod own_removals;
mod prepare;
mod pressure;
mod propose;
pub(crate) mod route;
mod script_bundles;
mod transactions;
pub(super) mod victims;
mod without_entry;
