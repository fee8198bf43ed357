//! The clients that have to learn when a key changes.
//!
//! | file | job |
//! |---|---|
//! | `trackers` | the keys that clients have cached, and their invalidations |
//! | `delayed_replies` | the leader's replies that wait for such an invalidation |
//! | `scripts` | the keys that a script has read without declaring them |
//! | `watches` | the absent keys that clients watch, which have no version for EXEC to check |
//! | `writers` | the clients of the entries that this node has forwarded |

pub(super) mod delayed_replies;
pub(super) mod scripts;
pub(super) mod trackers;
pub(super) mod watches;
pub(super) mod writers;
