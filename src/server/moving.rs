//! The event loop's part when this node founds a cluster or leaves one.
//!
//! A node that has accepted an [invitation](super::invitation) moves in steps that survive a crash:
//!
//! 1. Once it has stopped and is still unused, it writes the inviter's address to `leaving`.
//! 2. A start that finds `leaving` sets all other files aside, and renames it to `invited`.
//! 3. A start that finds `invited` takes its address for `--join`.
//! 4. The node deletes `invited` when it is a member.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::config::ServerConfig;
use super::founding::decision::Holdings;
use super::founding::holdings;
use super::old_data::{self, INVITED, LEAVING};
use super::peers::Peers;
use super::{EventLoop, StartError, logging, rebuild};
use crate::group::Input;
use crate::raft::Membership;
use crate::request::Request;
use crate::storage::backup::SEED;
use crate::wal::{Disk, StdDisk};

/// The pause between two looks at whether an invited node is a member.
const MEMBER_INTERVAL: Duration = Duration::from_millis(100);

fn mark_leaving(dir: &Path, address: &str) -> io::Result<()> {
    let temporary = dir.join(LEAVING).with_extension("tmp");
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(address.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, dir.join(LEAVING))?;
    File::open(dir)?.sync_all()
}

/// Goes on with a move that an earlier process has begun. Flags and a restore count more than the
/// inviter's address.
pub(super) fn follow_invitation(config: &mut ServerConfig) -> Result<(), StartError> {
    let dir = config.data_dir.clone();
    let mut follow = || {
        if dir.join(LEAVING).exists() {
            let disk = StdDisk::open(&dir)?;
            old_data::announce(&old_data::move_aside(&dir)?);
            // The mark must outlast the old names of the files.
            disk.sync_dir()?;
            disk.rename(LEAVING, INVITED)?;
            disk.sync_dir()?;
        }
        if config.founds_alone() && dir.join(INVITED).exists() && !dir.join(SEED).exists() {
            config.join = vec![fs::read_to_string(dir.join(INVITED))?];
        }
        Ok(())
    };
    follow().map_err(|error| StartError::DataDir(dir.clone(), error))
}

/// Deletes the inviter's address once this node is a member, because the log names all members.
pub(super) async fn forget_invitation(dir: PathBuf, peers: Rc<Peers>) {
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

impl EventLoop {
    /// Takes the requests to found a cluster, which only a node without one serves.
    pub(super) fn take_founding_requests(&mut self) {
        let users = self.peers.access.users();
        self.inputs.retain_mut(|input| {
            // The requests of clients without the right stay, so that the replica refuses them.
            if let Input::Request { ticket, request, claim } = input
                && claim.check(&users, request).is_ok()
                && let Request::Found { without } = request
            {
                self.founder.force(*ticket, std::mem::take(without));
                return false;
            }
            true
        });
    }

    /// Stops a removed node, or lets it start over if it has asked for a rebuild.
    pub(super) fn stop_if_removed(&mut self, removed: bool) {
        if removed && self.asks_for_rebuild {
            self.peers.founding.starts_over.set(true);
        } else if removed && !std::mem::replace(&mut self.removed, true) {
            log::warn!(
                "{}: this node was removed from its cluster and stops; its data directory can be \
                 deleted; {}",
                self.config.name,
                Membership::WAY_BACK
            );
            if self.stop_by.is_none() {
                self.stop();
            }
        }
    }

    /// Sets the data directory of a stopped node aside, and replaces the process by a new one with
    /// the same arguments. That keeps the process id, and leaves no state of the old cluster.
    pub(super) fn start_over(&self) -> StartError {
        let dir = &self.config.data_dir;
        let moved = match holdings(self.router.borrow().group()) {
            _ if self.asks_for_rebuild => {
                old_data::put_aside(dir).and_then(|()| rebuild::mark(&self.config))
            }
            // A write or an entry has arrived while the node was stopping.
            Holdings::Data => Ok(()),
            _ => match &*self.peers.invitations.accepted.borrow() {
                Some(address) => mark_leaving(dir, address),
                None => old_data::put_aside(dir),
            },
        };
        if let Err(error) = moved {
            return StartError::DataDir(dir.clone(), error);
        }
        logging::finish(String::new());
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        let error = match std::env::current_exe() {
            Ok(program) => Command::new(program).arg0(name).args(arguments).exec(),
            Err(error) => error,
        };
        io::Error::other(format!("cannot start over ({error}): start this node again")).into()
    }
}
