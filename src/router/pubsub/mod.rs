//! Subscriptions, and the delivery of messages.
//!
//! | file | job |
//! |---|---|
//! | `subscribers` | takes the changes of subscriptions through the log |
//! | `starts` | finds the entry from which on a new subscription gets messages |
//! | `topics` | the channels and patterns of one connection |
//! | `delivery` | finds the receivers of a message |
//! | `held_messages` | the messages that wait until a SUBSCRIBE is confirmed |

pub(super) mod delivery;
pub(super) mod held_messages;
pub(super) mod starts;
pub(super) mod subscribers;
pub(super) mod topics;
