//! Decides when a node sets its data aside to copy that of the others: for `--rebuild`, or as a
//! *repair* after it has found damage. Both need the [approval](rebuild_approval) of a leader.
//!
//! The file `rebuilt` marks a directory that began in this way. Until the node has joined, it keeps
//! the node from bootstrapping a cluster, and holds its name. Afterwards it makes the node ignore
//! `--rebuild`, which may have been left in a service file, until a start without that flag deletes
//! the mark.

use std::fs::File;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};

use super::start::{self, Started};
use super::{bootstrap, rebuild_approval};
use crate::format::Program;
use crate::group::Peer;
use crate::raft::NodeId;
use crate::request::RebuildReason;
use crate::server::config::{ServerConfig, Settings};
use crate::server::disk::acknowledged_file;
use crate::server::disk::key_file::KeyFile;
use crate::server::disk::rebuilt;
use crate::server::disk::set_aside::{self, REBUILT};
use crate::server::error::StartError;
use crate::server::peers::Peers;
use crate::server::peers::auth::access::Access;
use crate::server::system::os;
use crate::wal::{Identity, StdDisk, WalError};

/// The pause between two questions.
const ASK_AGAIN: Duration = Duration::from_millis(300);

/// A damaged node asks for this long before it refuses to start. After a power cut, the other nodes
/// need some time to start, too.
const REPAIR_PATIENCE: Duration = Duration::from_secs(10);

/// A node doesn't repair itself while it keeps this many old copies of its data.
const MAX_OLD_COPIES: usize = 2;

/// Opens the data directory, after setting it aside if that is due and can't wait. Also returns
/// whether the node has to ask for a rebuild while it runs.
pub fn open(settings: &mut Settings) -> Result<(Started, bool), StartError> {
    open_with(settings, &mut await_approval)
}

/// Returns once a leader has agreed that the data is set aside.
pub(super) type Approval<'a> = dyn FnMut(&Settings, &StdDisk, RebuildReason) -> io::Result<()> + 'a;

pub(super) fn open_with(
    settings: &mut Settings,
    await_approval: &mut Approval,
) -> Result<(Started, bool), StartError> {
    let dir = settings.data_dir.clone();
    let unusable = |error| StartError::DataDir(dir.clone(), error);
    // A disk that was rolled back may have the mark, but still needs a rebuild.
    let is_marked = dir.join(REBUILT).exists() && !acknowledged_file::load(&dir).1.is_lost;
    let identity = start::stored_identity(&dir);
    // Without an identity, the node can't start to have its mark deleted.
    let is_asked = settings.rebuild && !(is_marked && identity.is_some());
    match is_marked && identity.is_some_and(|it| it.cluster.is_some()) {
        true if settings.rebuild => log::warn!(
            "{}: --rebuild is ignored, because this node has been rebuilt; take the flag or \
             CACHED_REBUILD out, so that it works again after the next start",
            settings.name
        ),
        true => rebuilt::delete_notes(&dir).map_err(unusable)?,
        false => settings.rebuild |= is_marked,
    }
    let started = match start::open(settings) {
        Ok(started) if is_asked && started.journal.is_some() => return Ok((started, true)),
        Err(error) if is_asked && needs_rebuild(&error) => {
            let cause = match &error {
                StartError::Journal(error) => error.without_rebuild_advice(),
                other => other.to_string(),
            };
            log::warn!("{}: {cause}", settings.name);
            let disk = StdDisk::open(&dir).map_err(unusable)?;
            await_approval(settings, &disk, RebuildReason::Unusable).map_err(unusable)?;
            set_aside::put_aside(&dir, &settings.extras.files)
                .and_then(|()| mark(settings))
                .map_err(unusable)?;
            drop(disk);
            start::open(settings)?
        }
        Err(StartError::Journal(damage @ WalError::Damaged { .. })) if settings.repair => {
            if let Err(reason) = repair(settings, &damage, await_approval) {
                log::warn!("{}: this node can't repair itself: {reason}", settings.name);
                return Err(damage.into());
            }
            settings.rebuild = true;
            start::open(settings)?
        }
        other => other?,
    };
    if is_asked && !dir.join(REBUILT).exists() {
        mark(settings).map_err(unusable)?;
    }
    Ok((started, false))
}

/// Whether an error is about what the directory holds. A later format isn't, because the cluster
/// would not admit this version either.
fn needs_rebuild(error: &StartError) -> bool {
    match error {
        StartError::Journal(error) => {
            !matches!(error, WalError::TooNew { .. } | WalError::Full { .. })
        }
        StartError::DataDir(_, error) => error.kind() == io::ErrorKind::InvalidData,
        StartError::Occupied(..) | StartError::OtherName { .. } => true,
        _ => false,
    }
}

/// Marks the data directory as rebuilt, and creates it if it has just been renamed.
pub fn mark(config: &ServerConfig) -> io::Result<()> {
    let dir = &config.data_dir;
    os::create_private_dir(dir)?;
    // An empty mark fits on a full disk, and already keeps the node from bootstrapping a cluster.
    os::open_or_create(File::options().append(true), &dir.join(REBUILT), os::Readers::Owner)?;
    rebuilt::note_name(dir, &config.name)
}

fn repair(settings: &Settings, damage: &WalError, await_approval: &mut Approval) -> io::Result<()> {
    let dir = &settings.data_dir;
    let keys = KeyFile::load(dir)?.unwrap_or_default();
    if !keys.ring.is_demanded || keys.addresses.is_empty() {
        return Err(io::Error::other("it knows no other member of a cluster in format 2 or later"));
    } else if set_aside::count_within(dir, &settings.extras.files)? >= MAX_OLD_COPIES {
        let reason = "it keeps the data of earlier repairs: check the disk, and delete old-…";
        return Err(io::Error::other(reason));
    }
    let disk = StdDisk::open(dir)?;
    await_approval(settings, &disk, RebuildReason::Damaged)?;
    let cause = damage.without_rebuild_advice();
    log::warn!("{}: repairing this node from its peers, because of this: {cause}", settings.name);
    // The files move within the directory, so that the mark is there at every moment.
    mark(settings)?;
    let old = set_aside::move_aside(dir, &settings.extras.files)?;
    set_aside::announce(&old);
    os::sync_directory(dir)
}

/// Asks until a leader agrees, for a node that can't run. Only a repair gives up.
fn await_approval(settings: &Settings, disk: &StdDisk, reason: RebuildReason) -> io::Result<()> {
    let keys = KeyFile::load(&settings.data_dir).ok().flatten().unwrap_or_default();
    let remembered = keys.addresses.clone();
    let access = Access::new(settings, disk.clone(), keys, Rc::default());
    let identity = Identity::load_node(disk);
    let own = Peer {
        node: identity.unwrap_or_else(|| NodeId(os::random_u128())),
        cluster: None,
        name: settings.name.clone(),
        client_address: settings.advertise.clone(),
        rebuild: true,
        member: identity.is_some(),
        program: Program::current(),
        run: Default::default(),
        machine_limit_bytes: None,
        read_replica: false,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let asking = keep_asking(&settings.join, &remembered, &own, reason, &access);
    let outcome = LocalSet::new().block_on(&runtime, asking);
    // This doesn't wait for a lookup of a host name that is still running.
    runtime.shutdown_background();
    outcome.map_err(io::Error::other)
}

/// Asks for approval while the node still runs with its old data. Once a leader agrees, the node
/// starts over.
pub async fn ask_while_running(
    named: Vec<String>,
    remembered: Vec<String>,
    bootstrap: Rc<bootstrap::Shared>,
    peers: Rc<Peers>,
) {
    let own = peers.own();
    let reason = RebuildReason::Unwanted(own.node.0);
    if keep_asking(&named, &remembered, &own, reason, &peers.access).await.is_ok() {
        bootstrap.starts_over.set(true);
        peers.inbox.request_turn();
    }
}

async fn keep_asking(
    named: &[String],
    remembered: &[String],
    own: &Peer,
    reason: RebuildReason,
    access: &Access,
) -> Result<(), String> {
    let (give_up_at, mut logged) = (Instant::now() + REPAIR_PATIENCE, String::new());
    while let Err(failure) = rebuild_approval::ask(named, remembered, own, reason, access).await {
        if reason == RebuildReason::Damaged && Instant::now() >= give_up_at {
            return Err(format!("no leader has agreed ({failure})"));
        } else if failure != logged {
            log::warn!(
                "{}: keeping the data until a leader agrees to a rebuild: {failure}",
                own.name
            );
        }
        logged = failure;
        sleep(ASK_AGAIN).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::server::Flags;

    #[test]
    fn a_directory_is_marked_even_if_the_name_cannot_be_stored() {
        let dir = tempfile::tempdir().unwrap();
        let flags = Flags { data_dir: dir.path().into(), ..Flags::parse_from(["cached"]) };
        std::fs::create_dir(dir.path().join("rebuilt.tmp")).unwrap();
        assert!(mark(&flags.try_into().unwrap()).is_err());
        assert!(dir.path().join(REBUILT).exists());
    }
}
