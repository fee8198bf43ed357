//! What a session is given: its limits, and its view of the node. `protocol` exports all of it.

mod client_info;
pub mod denial_log;
pub mod limits;
pub mod node_context;
pub mod node_view;
pub mod protocol;
pub mod slow_log;
pub mod statistics;
pub(crate) mod time;
