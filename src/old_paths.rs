//! The paths that public modules had in released versions. Programs that use them still compile.
//!
//! Our own code uses today's paths. A public item that moves gets a line here, and a public method
//! that is renamed keeps its old name at the end of this file. Modules that stood at the top have
//! their lines in `lib.rs`, because some are needed without the feature `server`.

pub mod costs {
    pub use crate::fsm::speculative::preview;
}

pub mod data {
    pub use crate::fsm::data::hash_table as slots;
}

pub mod disk {
    pub use crate::server::disk::acknowledged_file as evidence_file;
}

pub mod event_loop {
    pub use crate::server::queues::{disk_reports, inbox, own_requests};
}

pub mod execute {
    #[doc(hidden)]
    pub use crate::fsm::execution::execute::ExecutionState as Progress;
}

pub mod fsm {
    pub use crate::fsm::costs::estimate;
    pub use crate::fsm::data::{
        expiry, form, hash, hash_table as slots, hasher, heap, item, key_hash, walk,
    };
    pub use crate::fsm::entries::{limits, memory, origin};
    pub use crate::fsm::execution::{answer_size, edit, operation};
    pub use crate::fsm::sessions::reply;
    pub use crate::fsm::speculative::preview;

    #[doc(hidden)]
    pub mod call {
        pub use crate::fsm::execution::call::*;
        pub use crate::fsm::execution::job::Job;
    }

    #[doc(hidden)]
    pub mod command {
        pub use crate::fsm::costs::growth::growth_bytes;
        pub use crate::fsm::entries::command::*;
    }

    #[doc(hidden)]
    pub mod execute {
        pub use crate::fsm::execution::execute::*;
        pub use crate::fsm::execution::view::View;
    }

    #[doc(hidden)]
    pub mod store {
        pub use crate::fsm::data::database::{Database, Totals};
        pub use crate::fsm::data::store::*;
    }
}

pub mod group {
    #[doc(hidden)]
    pub use crate::replica::group::FileIntegrity as Verdict;
    pub use crate::replica::group::capacity::{eviction, key_usage as usage};
    pub use crate::replica::group::integrity::state_check as agreement;
    pub use crate::replica::group::time::log_clock as clock;
}

pub mod lifecycle {
    pub use crate::server::lifecycle::bootstrap as founding;
}

pub mod peer {
    #[doc(hidden)]
    pub use crate::replica::peer::{JoinStage as Stage, JoinState as Standing};
}

pub mod protocol {
    pub use crate::replica::peer;
}

pub mod raft_core {
    #[doc(hidden)]
    pub use crate::raft::core::RaftCore as Core;
}

pub mod start {
    use crate::replica::group::Group;
    use crate::replica::lifecycle::decision::Holdings;
    use crate::server::lifecycle::bootstrap::holdings;

    /// Whether this node is the only member of its cluster and no client has ever written there.
    pub fn is_pristine(group: &Group) -> bool {
        is_unused(group) == Some(true)
    }

    /// Returns what [`is_pristine`] does, or `None` if that depends on entries that aren't applied yet.
    pub fn is_unused(group: &Group) -> Option<bool> {
        holdings(group).map(|holdings| holdings == Holdings::UnusedCluster)
    }
}

pub mod storage {
    #[doc(hidden)]
    pub use crate::replica::storage::GroupCommitDelay as Gathering;

    #[doc(hidden)]
    pub mod gathering {
        pub use super::Gathering;
    }
}

pub mod resp {
    use std::time::Duration;

    use crate::replica::group::Interpreter;

    /// The older name of [`Interpreter::new`].
    pub fn interpreter(clock: Option<fn() -> Duration>) -> Interpreter {
        Interpreter::new(clock)
    }
}

pub mod server {
    pub use super::system::os;
    pub use crate::server::client_io as front_ends;
    pub use crate::server::config::credentials;
    pub use crate::server::disk::{
        acknowledged_file as evidence_file, clock_file, discard, journal, key_file,
        permissions as modes, set_aside as old_data,
    };
    pub use crate::server::event_loop::turn_timer;
    pub use crate::server::lifecycle::{
        bootstrap as founding, from_backup as seed, invitation, join, old_members, rebuild,
        rebuild_approval as consent, start,
    };
    pub use crate::server::offline::{self as commands, key_reset, password_reset, restore};
    pub use crate::server::peers::auth::{
        accept as reception, access, enrol as admission, handshake as conversation,
        key_rotation as courier,
    };
    pub use crate::server::peers::{dial, incoming, outgoing as links};
    pub use crate::server::queues::{disk_reports as reports, inbox, own_requests};
    pub use crate::server::system::{allocator, listen, logging, memory};

    #[doc(hidden)]
    pub mod clients {
        pub use crate::server::client_io::ports::ClientPorts;
        pub use crate::server::config::ClientFlags;
    }

    #[doc(hidden)]
    pub mod peer_auth {
        pub use crate::server::disk::key_file;
        pub use crate::server::peers::auth::{accept, access, enrol, handshake, key_rotation};
    }
}

pub mod system {
    #[doc(hidden)]
    pub mod os {
        pub use crate::os::*;
        pub use crate::server::system::platform::*;
    }
}

impl crate::replica::group::Group {
    #[doc(hidden)]
    pub fn evidence(&self) -> &crate::replica::group::AcknowledgedIndexes {
        self.acknowledged_indexes()
    }
}

impl crate::fsm::Fsm {
    #[doc(hidden)]
    pub fn standing(&self) -> Option<&std::sync::Arc<crate::types::slots::ShardState>> {
        self.shard_state()
    }
}

impl crate::request::shards::relink::Candidate {
    #[doc(hidden)]
    pub fn standing(&self) -> crate::types::slots::ShardState {
        self.shard_state()
    }
}

impl crate::types::slots::ShardState {
    #[doc(hidden)]
    pub fn testimony_on(
        &self,
        other: crate::types::slots::ShardId,
    ) -> crate::types::slots::WitnessView {
        self.view_of(other)
    }
}
