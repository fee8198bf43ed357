//! The way of a request through the router, from its arrival to its reply.
//!
//! | file | job |
//! |---|---|
//! | `bundles` | joins the small writes of a pipeline into one request |
//! | `prefetch` | loads the keys of the next reads into the CPU caches |
//! | `arrival` | begins or pauses a client's request, and answers those that need no cluster |
//! | `dispatch` | hands a request to the group or to the leader, or lets it wait |
//! | `stages` | decides which of these three it is |
//! | `cluster_port` | redirects the clients of Redis Cluster to the leader, and keeps their reads linearizable |
//! | `slot`, `connection`, `connections` | the place of a request, the queue of a connection, and the table of all queues |
//! | `reads`, `read_lists` | serves the reads that wait at this node |
//! | `catch_ups` | lets new connections wait until this node is up to date |
//! | `queued_writes` | the keys that the requests in all queues write |
//! | `backpressure` | limits how much a connection has in flight |
//! | `parking` | lets requests wait for memory |
//! | `timeouts`, `timers`, `late` | ends the oldest request of a connection if it takes too long |
//! | `indeterminate` | the answered writes whose effect this node hasn't seen, such as those that ended UNKNOWN |
//! | `hold` | holds back all requests while the node may have lost its disk |
//! | `replies` | turns outcomes into replies, for a client or for the node that has forwarded the request |

pub(super) mod arrival;
pub(super) mod backpressure;
pub(super) mod bundles;
pub(super) mod catch_ups;
pub(super) mod cluster_port;
pub(super) mod connection;
pub(super) mod connections;
pub(super) mod dispatch;
pub(super) mod hold;
pub(super) mod indeterminate;
mod late;
mod parking;
pub(super) mod prefetch;
mod queued_writes;
mod read_lists;
pub(super) mod reads;
pub(super) mod replies;
pub(super) mod slot;
mod stages;
pub(super) mod timeouts;
mod timers;
