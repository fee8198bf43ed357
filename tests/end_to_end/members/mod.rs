//! How nodes found a cluster, join it, leave it, and are rebuilt.

mod founding;
mod invitations;
mod lost_first_node;
mod membership;
mod read_replicas;
mod rebuilds;
