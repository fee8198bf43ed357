//! What this node says about its own health and that of the other members.
//!
//! | file | job |
//! |---|---|
//! | `readiness` | whether this node can serve, and which members respond, for PING and the status |
//! | `problems` | which disks and links don't work, as this node sees it and as the others report it |
//! | `directory` | which members serve, for every list of members |
//! | `events` | which changes of that list the subscribers of a sentinel are told |
//! | `sentinel` | which node SENTINEL names to clients, and how the members agree on it |

mod directory;
mod events;
pub(super) mod problems;
pub(super) mod readiness;
pub(super) mod sentinel;
