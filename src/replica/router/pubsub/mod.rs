//! Subscriptions, and the delivery of messages.
//!
//! A large delivery takes several turns, and a replayed log delivers nothing. A failed removal of a
//! subscription is repeated with its first sequence number, which spares a later subscription. The
//! leader deletes the subscriptions of a process instance that is no member's present one, or is
//! silent for the request timeout.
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
