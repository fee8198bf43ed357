//! The calls on the hidden database, which holds what the cluster stores besides the clients' keys.
//!
//! No client can name its keys. Since they are ordinary collections, the log, snapshots and backups
//! need no code for them.
//!
//! | file | what is stored |
//! |---|---|
//! | `scripts`, `functions` | the sources of scripts, and the libraries of functions |
//! | `shebang`, `sources` | nothing; they read the first line of a source, and find what a call would run |
//! | `subscriptions` | the subscriptions of all nodes, by which PUBLISH counts its receivers |
//! | `outbox` | the messages of a shard that the first shard has yet to publish |
//! | `notifications` | the choice of keyspace notifications |
//! | `import` | the position of an unfinished import |
//! | `backups` | the time of the last backup |

pub mod backups;
pub mod functions;
pub mod import;
pub mod notifications;
pub mod outbox;
pub mod scripts;
pub mod shebang;
pub mod sources;
pub mod subscriptions;
