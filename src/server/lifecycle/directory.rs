//! Reads what a data directory holds for the plan of a start, and changes its marker files.
//!
//! `replica/lifecycle/plan.rs` says what the markers mean.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use tokio::time::sleep;

use crate::os;
use crate::replica::lifecycle::machine::Restart;
use crate::replica::lifecycle::plan::{Cleanup, Contents, Directory};
use crate::replica::storage::backup::{SEED, UNFINISHED_SEED};
use crate::server::config::Settings;
use crate::server::disk::set_aside::{self, INVITED, LEAVING, REBUILT, own_names, unexpected_file};
use crate::server::disk::{acknowledged_file, rebuilt, small_file};
use crate::server::peers::Peers;
use crate::wal::{Disk, Identity, StdDisk};

/// The pause between two looks at whether an invited node is a member.
const MEMBER_INTERVAL: Duration = Duration::from_millis(100);

/// Reads a data directory. One without an identity isn't locked, so that a node which is refused
/// leaves no file behind.
pub fn inspect(settings: &Settings) -> io::Result<Directory> {
    let dir = &settings.data_dir;
    let has = |name| dir.join(name).exists();
    let read = |name| has(name).then(|| fs::read_to_string(dir.join(name))).transpose();
    let locked = if has(Identity::NAME) { Some(StdDisk::open(dir)?) } else { None };
    let contents = contents(settings, locked.as_ref())?;
    let (_, acknowledged) = acknowledged_file::load(dir);

    Ok(Directory {
        contents,
        is_rolled_back: acknowledged.is_lost,
        has_seed: has(SEED),
        has_unfinished_seed: has(UNFINISHED_SEED),
        leaving: read(LEAVING)?,
        invited: read(INVITED)?,
        is_rebuilt: has(REBUILT),
        was_read_replica: rebuilt::was_read_replica(dir),
    })
}

/// Reads the files other than the markers. `locked` is needed to read an identity.
pub fn contents(settings: &Settings, locked: Option<&StdDisk>) -> io::Result<Contents> {
    match locked.map(Identity::load) {
        Some(Ok(Some(identity))) => return Ok(Contents::Node(identity)),
        Some(Err(_)) => return Ok(Contents::Unreadable),
        _ => {}
    }

    let names = own_names(&settings.data_dir, &settings.files)?;
    if names.iter().any(|name| name == "raft.db") {
        return Ok(Contents::OfAnotherProgram);
    }
    Ok(unexpected_file(&names).cloned().map_or(Contents::Empty, Contents::Stray))
}

/// Finishes what an earlier process has begun.
pub fn clean_up(settings: &Settings, cleanup: Cleanup) -> io::Result<()> {
    let dir = &settings.data_dir;
    let operator_files = &settings.files;
    let disk = StdDisk::open(dir)?;
    match cleanup {
        Cleanup::FinishLeaving => {
            set_aside::announce(&set_aside::move_aside(dir, operator_files)?);
            // The moves have to be durable before `leaving` is renamed.
            disk.sync_dir()?;
            disk.rename(LEAVING, INVITED)?;
            disk.sync_dir()
        }
        Cleanup::EndRebuild => rebuilt::delete_notes(dir),
        Cleanup::DiscardBootstrap => set_aside::put_aside(dir, operator_files),
    }
}

/// Changes a directory that this process has locked, before the node starts again.
pub fn prepare_restart(settings: &Settings, restart: &Restart) -> io::Result<()> {
    let dir = &settings.data_dir;
    match restart {
        Restart::AsNewNode => {
            set_aside::put_aside(dir, &settings.files)?;
            // Without its folder, a node would refuse to start beside the files of a Redis.
            os::create_private_dir(dir)
        }
        Restart::Invited(address) => small_file::write(dir, LEAVING, address.as_bytes(), None),
        Restart::Rebuilt => {
            set_aside::put_aside(dir, &settings.files)?;
            mark_rebuilt(settings)
        }
        Restart::WithData => Ok(()),
    }
}

/// Marks the data directory as rebuilt, and creates it if it has just been renamed.
pub fn mark_rebuilt(settings: &Settings) -> io::Result<()> {
    let dir = &settings.data_dir;
    os::create_private_dir(dir)?;
    // An empty mark fits on a full disk, and already keeps the node from bootstrapping a cluster.
    os::open_or_create(fs::File::options().append(true), &dir.join(REBUILT), os::Readers::Owner)?;
    rebuilt::note_name(dir, &settings.name)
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
