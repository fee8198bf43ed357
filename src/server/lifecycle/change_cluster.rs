//! Takes a node out of its own unused cluster, and into the one that has invited it.
//!
//! A node that has accepted an [invitation](super::invitation) moves in steps that survive a crash:
//!
//! 1. Once it has stopped and is still unused, it writes the inviter's address to `leaving`.
//! 2. A start that finds `leaving` sets all other files aside, and renames it to `invited`.
//! 3. A start that finds `invited` takes its address for `--join`.
//! 4. The node deletes `invited` when it is a member.

use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::server::config::Settings;
use crate::server::disk::set_aside::{self, INVITED, LEAVING};
use crate::server::error::StartError;
use crate::server::peers::Peers;
use crate::storage::backup::SEED;
use crate::wal::{Disk, StdDisk};

/// The pause between two looks at whether an invited node is a member.
const MEMBER_INTERVAL: Duration = Duration::from_millis(100);

/// Continues a move that an earlier process has begun. Flags and a restore take precedence over the
/// inviter's address.
pub fn follow_invitation(settings: &mut Settings) -> Result<(), StartError> {
    let dir = settings.data_dir.clone();
    let mut follow = || {
        if dir.join(LEAVING).exists() {
            let disk = StdDisk::open(&dir)?;
            set_aside::announce(&set_aside::move_aside(&dir, &settings.extras.files)?);
            // The moves have to be durable before `leaving` is renamed.
            disk.sync_dir()?;
            disk.rename(LEAVING, INVITED)?;
            disk.sync_dir()?;
        }
        if settings.founds_alone() && dir.join(INVITED).exists() && !dir.join(SEED).exists() {
            settings.join = vec![fs::read_to_string(dir.join(INVITED))?];
        }
        Ok(())
    };
    follow().map_err(|error| StartError::DataDir(dir.clone(), error))
}

/// Deletes the inviter's address once this node is a member, because the log names all members.
pub async fn forget_invitation(dir: PathBuf, peers: Rc<Peers>) {
    let file = dir.join(INVITED);
    if !file.exists() {
        return;
    }
    while !peers.own().member {
        sleep(MEMBER_INTERVAL).await;
    }
    if let Err(error) = fs::remove_file(&file) {
        log::warn!("cannot delete {file:?}, which counts as --join at the next start: {error}");
    }
}
