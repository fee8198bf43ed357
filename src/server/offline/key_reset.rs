//! `cached new-node-key`: recovers a cluster in which no member has the node key.

use std::path::PathBuf;

use clap::Parser;

use super::password_reset::lock_member;
use crate::replica::group::{KeyChange, KeyRing};
use crate::server::disk::key_file::{self, KeyFile};
use crate::server::disk::small_file;
use crate::server::system::platform;

/// The name of the command.
pub const NAME: &str = "new-node-key";

/// Generate a node key if no member has the file node-key.
///
/// Stop all members, run this on one of them, and copy the file to the other members.
#[derive(Debug, Parser)]
pub struct NewNodeKey {
    /// The data directory of the stopped member.
    #[arg(long, env = "CACHED_DATA_DIR", value_name = "DIR", default_value = "data")]
    data_dir: PathBuf,
}

impl NewNodeKey {
    /// Writes the file. Returns what the operator has to do next, or what is wrong.
    pub fn run(self) -> Result<String, String> {
        let (_lock, cluster, owner) = lock_member(&self.data_dir)?;
        let path = self.data_dir.join(key_file::NAME);
        if path.exists() {
            return Err(format!("{path:?} exists already: copy it to the members that lack it"));
        }

        let mut ring = KeyRing { cluster: cluster.0, is_demanded: true, ..KeyRing::default() };
        // If the cluster has no authentication, its members correct this once they have a leader.
        ring.is_closed = true;
        // No cluster has this epoch, so the first leader generates a key with the highest stamp.
        ring.change(KeyChange::Draw(u64::MAX), 0, platform::random_key());

        let bytes = KeyFile { ring, addresses: Vec::new() }.to_bytes();
        small_file::write(&self.data_dir, key_file::NAME, &bytes, Some(owner))
            .map_err(|error| format!("cannot write {path:?}: {error}"))?;
        Ok(format!("Copy {path:?} to the data directory of each other member, then start all."))
    }
}
