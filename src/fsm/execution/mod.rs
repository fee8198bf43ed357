//! What commands do to the store, at one log time.
//!
//! A [`View`](view::View) answers reads, and an [`Execution`](execute::Execution) runs writes. Both
//! need only a store, so the same code applies entries and runs scripts on the leader's speculative
//! state. [`execute`] picks the method for each command; the files after it in the table add such
//! methods.
//!
//! | file | content |
//! |---|---|
//! | [`view`] | reads, which don't see expired keys |
//! | [`answer_size`] | in formats 2 to 4, refusing a batch whose reply could be too large |
//! | [`job`] | a long call with its keys, for a worker thread |
//! | [`execute`] | running a batch, with pauses; the plain writes |
//! | [`edit`] | the writes that change a string in place, or move a value |
//! | [`operation`] | INCREX |
//! | [`call`] | the commands of the value types |
//! | `notify` | keyspace notifications |
//! | `import` | the transactions of `cachecli import`, and the grace period of the keys that it follows |

pub mod answer_size;
pub mod call;
pub mod edit;
pub mod execute;
mod import;
pub mod job;
mod notify;
pub mod operation;
pub mod view;
