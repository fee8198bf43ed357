//! How nodes bootstrap a cluster, join it, leave it, and are rebuilt.

mod bootstrap;
mod invitations;
pub mod lost_first_node;
mod membership;
mod other_machines;
mod read_replicas;
mod rebuilds;
mod trial_runs;
