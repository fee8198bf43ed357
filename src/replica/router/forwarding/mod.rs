//! The requests that a follower passes on to the leader.
//!
//! | file | job |
//! |---|---|
//! | `forward` | sends requests, and finds their outcomes |
//! | `from_peers` | receives the messages of other nodes, and the requests that they forward |
//! | `remote` | replies to those requests and to inquiries, and passes messages on as a relay |
//! | `ids` | the requests without a reply, on the sender and on the receiver |
//! | `id_map` | the map in which they are kept |
//! | `inquiries` | what the leader remembers about forwarded requests, in case a link breaks |
//! | `relay` | whether requests reach the leader directly, or by way of a third node |
//! | `peers` | the addresses of other nodes, and which of them can't be reached |

pub(super) mod forward;
pub(super) mod from_peers;
mod id_map;
pub(super) mod ids;
pub(super) mod inquiries;
pub(super) mod peers;
pub(super) mod relay;
pub(super) mod remote;
