//! The files of a node after `cached restore` or `cached recover`, until it has bootstrapped a
//! cluster from its seed.
//!
//! The seed is deleted, durably, before the node serves. So whenever a start finds it, no client
//! has seen the new cluster, and the bootstrap can begin again.

use std::fs::File;
use std::io;
use std::path::Path;

use ring::digest::{SHA256, digest};

use super::start::{first_member, group_config, new_identity};
use crate::os;
use crate::raft::{ClusterId, Membership, NodeId};
use crate::replica::group::{KeyChange, KeyRing};
use crate::replica::lifecycle::decision::Restored;
use crate::replica::storage::backup::{self, InitialMember, SEED};
use crate::replica::storage::{self, Opened};
use crate::server::config::Settings;
use crate::server::disk::journal::wal_config;
use crate::server::disk::key_file::KeyFile;
use crate::server::disk::set_aside::{self, HELD, REBUILT, may_remain, own_names, unexpected_file};
use crate::server::disk::{read_progress, rebuilt};
use crate::server::system::platform;
use crate::util::encoding::Wire;
use crate::wal::{self, Disk, Identity, SnapshotReader, StdDisk, WalError, segment, snapshot_file};

/// The header of a seed.
pub(crate) struct Seed {
    pub restored: Restored,
    /// The members of the old cluster; none for a copy.
    pub old_members: Membership,
    /// Whether the user `default` was changed. If not, the node's password applies to the new cluster.
    has_changed_default_user: bool,
}

impl Seed {
    /// Reads the seed of a node, and checks that the node may bootstrap a cluster from it.
    pub fn read_checked(settings: &Settings) -> io::Result<Self> {
        let seed = Self::read(&settings.data_dir)?;
        if !seed.has_changed_default_user {
            settings.check_may_bootstrap()?;
        }
        Ok(seed)
    }

    /// Reads the seed of a data directory.
    pub fn read(dir: &Path) -> io::Result<Self> {
        let reader = backup::open(File::open(dir.join(SEED))?, SEED).map_err(explain)?;
        let head = backup::head_of(&reader).map_err(explain)?;
        let meta = reader.meta();

        // Nodes with the same data compute the same digest.
        let original = reader.cluster().0;
        let index = meta.last.index.0;
        let hash = digest(&SHA256, &(original, index, head.contents_hash).encoded());
        let backup = u64::from_le_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes"));

        let is_copy = meta.membership.is_empty();
        let is_held = dir.join(HELD).try_exists()?;
        Ok(Self {
            restored: Restored { backup, index, original, is_copy, is_held },
            old_members: meta.membership.clone(),
            has_changed_default_user: head.has_changed_default_user(),
        })
    }
}

fn explain(error: WalError) -> io::Error {
    io::Error::other(backup::explain(&error))
}

/// Notes that no cluster may be bootstrapped from the seed. The note is empty, so that it fits on a
/// full disk.
pub(crate) fn hold(dir: &Path) -> io::Result<()> {
    File::create(dir.join(HELD))?.sync_all()?;
    os::sync_directory(dir)
}

/// Deletes that note, if there is one, and syncs the directory.
pub(crate) fn release(disk: &StdDisk) -> io::Result<()> {
    if disk.root().join(HELD).exists() {
        disk.remove(HELD)?;
    }
    disk.sync_dir()
}

/// Sets all other files aside, and replaces the seed with the files of `write`.
fn replace_seed<T>(
    settings: &Settings,
    disk: &StdDisk,
    write: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let dir = &settings.data_dir;
    let operator_files = &settings.files;
    if unexpected_file(&own_names(dir, operator_files)?).is_some() {
        set_aside::announce(&set_aside::move_aside(dir, operator_files)?);
    }

    // A service that restarts on a full disk would otherwise set one attempt after the other aside.
    let written = write().inspect_err(|_| drop(remove_attempt(settings, disk)))?;

    if dir.join(REBUILT).exists() {
        rebuilt::delete_notes(dir)?;
    }
    disk.remove(SEED)?;
    release(disk)?;
    Ok(written)
}

/// Makes this an empty node, because a cluster has the data of its seed already.
pub(crate) fn give_up(settings: &Settings, disk: &StdDisk, node: NodeId) -> io::Result<()> {
    log::info!("{}: joining the cluster that was bootstrapped from the same data", settings.name);
    let identity = Identity { node, ..new_identity(settings) };
    replace_seed(settings, disk, || identity.save(disk).map_err(explain))
}

/// Bootstraps a new cluster from the seed whose digest is `backup`, and loads its data.
pub fn found_cluster(
    settings: &Settings,
    disk: &StdDisk,
    node: NodeId,
    backup: u64,
) -> io::Result<(Opened<StdDisk>, KeyRing)> {
    let cluster = ClusterId((platform::random_u128() << 64) | u128::from(backup));
    make_room(disk)?;
    let write = || write_cluster(settings, disk, node, cluster);
    let (mut identity, ring) = replace_seed(settings, disk, write)?;

    let journal = wal_config(&identity, cluster, settings.segment_bytes);
    let first_entries = || unreachable!("the write-ahead log begins with a snapshot");
    let open = || storage::open(disk, &mut identity, journal, first_entries);
    let opened = read_progress::log_during(&settings.name, disk, open).map_err(explain)?;
    Ok((opened, ring))
}

/// Deletes the snapshots and then the segments of a recovered member, the oldest first, until the copy of
/// the seed fits. The seed has all their data.
fn make_room(disk: &StdDisk) -> io::Result<()> {
    let mut names = disk.list()?;
    names.retain(|name| snapshot_file::id(name).is_some() || segment::number(name).is_some());
    names.sort_by_key(|name| (snapshot_file::id(name).is_none(), name.clone()));

    let seed_bytes = disk.size_of(SEED)?;
    for name in names {
        if backup::missing_for_bootstrap(disk, seed_bytes) == 0 {
            break;
        }
        log::warn!("deleting {}, to make room for the recovered data", disk.path(&name));
        disk.remove(&name)?;
    }
    Ok(())
}

/// Writes the files of a new cluster with the seed's data, a new node key, and this node as its
/// member.
fn write_cluster(
    settings: &Settings,
    disk: &StdDisk,
    node: NodeId,
    cluster: ClusterId,
) -> io::Result<(Identity, KeyRing)> {
    let mut seed = SnapshotReader::of_file(disk.open(SEED)?, disk.path(SEED)).map_err(explain)?;
    let initial_member = InitialMember {
        member: first_member(settings),
        users: group_config(settings, None).founding_changes(),
        journal: wal::Config {
            segment_bytes: settings.segment_bytes,
            ..wal::Config::new(node, cluster)
        },
        now_ms: platform::now().wall_ms,
    };
    let (identity, head) = backup::found(disk, &mut seed, initial_member).map_err(explain)?;

    // Other nodes have to prove the new key from the start. `is_closed` notes that the cluster has
    // authentication.
    let mut keys = KeyFile::default();
    keys.ring.cluster = cluster.0;
    let term = 0;
    keys.ring.change(KeyChange::Draw(head.users().key_epoch), term, platform::random_key());
    keys.ring.is_demanded = true;
    keys.ring.is_closed = !head.users().admits_any_node();
    keys.save(disk)?;
    identity.save(disk).map_err(explain)?;

    log::info!(
        "{}: bootstrapped the new cluster {cluster} with {} keys of cluster {}; \
         its log begins at {}",
        settings.name,
        head.keys(),
        seed.cluster(),
        head.applied
    );
    Ok((identity, keys.ring))
}

fn remove_attempt(settings: &Settings, disk: &StdDisk) -> io::Result<()> {
    let names = own_names(&settings.data_dir, &settings.files)?;
    for name in names.iter().filter(|name| !may_remain(name)) {
        disk.remove(name)?;
    }
    Ok(())
}
