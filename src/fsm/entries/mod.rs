//! What a log entry can contain, and how it is encoded.
//!
//! This folder doesn't read the state. Old entries must keep their meaning, so most of it is a part
//! of the log's format.
//!
//! | file | content |
//! |---|---|
//! | [`command`], [`origin`] | a proposal with its action; the origin of a forwarded one |
//! | [`memory`] | the memory limit and the eviction policy of the cluster |
//! | [`limits`], `import_step` | the limits on commands, batches and sessions; the place of an import's step in a batch |

pub mod command;
pub(crate) mod import_step;
pub mod limits;
pub mod memory;
pub mod origin;
