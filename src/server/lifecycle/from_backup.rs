//! The first start after `cached restore` or `cached recover`: it founds a cluster from the seed.
//!
//! The seed is deleted, durably, before the node serves. So whenever a start finds it, no client
//! has seen the new cluster, and the founding can begin again.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

use super::old_members;
use crate::group::KeyChange;
use crate::raft::{ClusterId, NodeId};
use crate::server::StartError;
use crate::server::config::ServerConfig;
use crate::server::config::extras::Extras;
use crate::server::disk::set_aside::{self, may_remain, own_names, unexpected_file};
use crate::server::peer_auth::key_file::KeyFile;
use crate::server::start::{first_member, group_config};
use crate::server::system::os;
use crate::storage::backup::{self, Founder, SEED, UNFINISHED_SEED};
use crate::wal::{self, Disk, SnapshotReader, StdDisk, WalError};

/// The time between two questions to the members of the old cluster.
const ASK_AGAIN: Duration = Duration::from_millis(500);

fn failure(dir: &Path, error: Box<dyn Error>) -> StartError {
    let reason = error.downcast_ref::<WalError>().map_or(error.to_string(), backup::explain);
    StartError::Seed(dir.join(SEED), reason)
}

/// Waits while a member of the seed's old cluster answers. Otherwise clients could reach both
/// clusters, and each would miss the writes of the other. This comes before the node listens,
/// because it may have the address of an old member.
pub fn await_old_members(config: &ServerConfig) -> Result<(), StartError> {
    let (path, mut logged) = (config.data_dir.join(SEED), String::new());
    // The file is read in each round, because the operator may replace or delete it.
    while path.exists() && !config.rebuild {
        let find = || {
            let seed = backup::open(std::fs::File::open(&path)?, &path.display().to_string())?;
            Ok(old_members::find(seed.cluster(), &seed.meta().membership)?)
        };
        let names = old_members::list(&find().map_err(|it| failure(&config.data_dir, it))?);
        if names.is_empty() {
            return Ok(());
        }
        if names != logged {
            log::warn!(
                "{}: waiting, because members of the old cluster still answer: {names}; stop them \
                 for good. To keep the old cluster instead, delete {path:?}; to run a backup beside \
                 it, repeat `cached restore` with --copy",
                config.name
            );
        }
        logged = names;
        std::thread::sleep(ASK_AGAIN);
    }
    // If the node went on with an empty directory, it might found an empty cluster.
    if logged.is_empty() { Ok(()) } else { Err(StartError::Seed(path, "it was deleted".into())) }
}

/// Founds a new cluster if the data directory has a seed. All other files are set aside.
pub fn found_cluster(config: &ServerConfig) -> Result<(), StartError> {
    let dir = &config.data_dir;
    if dir.join(UNFINISHED_SEED).exists() {
        let reason = "`cached restore` or `cached recover` hasn't finished: run it again, or delete this file";
        return Err(StartError::Seed(dir.join(UNFINISHED_SEED), reason.to_owned()));
    }
    if !dir.join(SEED).exists() {
        return Ok(());
    }
    let found = || {
        if config.rebuild {
            return Err("start without --rebuild, or delete this file to rebuild the node".into());
        }
        let disk = StdDisk::open_with(dir, os::file_calls())?;
        let seed = SnapshotReader::of_file(disk.open(SEED)?, disk.path(SEED))?;
        if unexpected_file(&own_names(dir)?).is_some() {
            set_aside::announce(&set_aside::move_aside(dir)?);
        }
        // A service that restarts on a full disk would otherwise set one attempt after the other
        // aside.
        write_cluster(config, &disk, seed).inspect_err(|_| drop(remove_attempt(dir, &disk)))?;
        disk.remove(SEED)?;
        Ok(disk.sync_dir()?)
    };
    found().map_err(|error| failure(dir, error))
}

fn write_cluster(
    config: &ServerConfig,
    disk: &StdDisk,
    mut seed: SnapshotReader<<StdDisk as Disk>::File>,
) -> Result<(), Box<dyn Error>> {
    let (node, cluster) = (NodeId(os::random_u128()), ClusterId(os::random_u128()));
    let founder = Founder {
        member: first_member(config),
        users: group_config(config, None).founding_changes(),
        journal: wal::Config {
            segment_bytes: config.segment_bytes,
            ..wal::Config::new(node, cluster)
        },
        now_ms: os::now().wall_ms,
    };
    let (identity, head) = backup::found(disk, &mut seed, founder)?;
    if head.users().is_initial() {
        Extras::of(&config.data_dir).check_may_found()?;
    }
    let mut keys = KeyFile::default();
    keys.ring.cluster = cluster.0;
    keys.ring.change(KeyChange::Draw(head.users().key_epoch), 0, os::random_key());
    (keys.ring.is_demanded, keys.ring.is_closed) = (true, !head.users().admits_any_node());
    keys.save(disk)?;
    identity.save(disk)?;
    log::info!(
        "{}: founded the new cluster {cluster} with {} keys of cluster {}; its log begins at {}",
        config.name,
        head.keys(),
        seed.cluster(),
        head.applied
    );
    Ok(())
}

fn remove_attempt(dir: &Path, disk: &StdDisk) -> io::Result<()> {
    own_names(dir)?.iter().filter(|name| !may_remain(name)).try_for_each(|name| disk.remove(name))
}
