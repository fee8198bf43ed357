//! Sets the data of a node aside, so that it copies that of the others: for `--rebuild`, or as a
//! *repair* after it has found damage. Both need the [approval](rebuild_approval) of a leader.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};

use super::handle::Handle;
use super::start::{self, Started};
use super::{directory, rebuild_approval};
use crate::os;
use crate::raft::NodeId;
use crate::replica::group::Peer;
use crate::replica::lifecycle::machine::Restart;
use crate::replica::lifecycle::plan::{Defect, DiscoverySettings, plan_rebuild, plan_start};
use crate::request::RebuildReason;
use crate::server::config::Settings;
use crate::server::disk::key_file::KeyFile;
use crate::server::disk::{set_aside, volume};
use crate::server::error::StartError;
use crate::server::peers::Peers;
use crate::server::peers::auth::access::Access;
use crate::server::system::platform;
use crate::util::format::Program;
use crate::wal::{Identity, StdDisk, WalError};

/// The pause between two questions.
const ASK_AGAIN: Duration = Duration::from_millis(300);

/// A damaged node asks for this long before it refuses to start. After a power cut, the other nodes
/// need some time to start, too.
const REPAIR_PATIENCE: Duration = Duration::from_secs(10);

/// A node doesn't repair itself while it keeps this many old copies of its data.
pub(in crate::server) const MAX_OLD_COPIES: usize = 2;

/// Opens the data directory. If its contents are unusable, this sets them aside where that is allowed.
pub fn open_or_rebuild(settings: &Settings) -> Result<Started, StartError> {
    open_or_rebuild_with(settings, |discovery, disk, reason| {
        await_approval(settings, discovery, disk, reason)
    })
}

/// Does what [`open_or_rebuild`] does. `await_approval` returns once a leader has agreed.
pub(super) fn open_or_rebuild_with(
    settings: &Settings,
    await_approval: impl FnOnce(&DiscoverySettings, &StdDisk, RebuildReason) -> io::Result<()>,
) -> Result<Started, StartError> {
    let unusable = start::unusable(settings);
    let flags = start::start_flags(settings);
    let found = directory::inspect(settings).map_err(unusable)?;
    let plan = plan_start(&flags, &found);
    let error = match start::carry_out(settings, &found, plan.clone()) {
        Ok(started) => return Ok(started),
        Err(error) => error,
    };

    let reason = defect_of(&error).and_then(|defect| plan_rebuild(&flags, &plan.discovery, defect));
    let Some(reason) = reason else { return Err(error) };
    let cause = match &error {
        StartError::Journal(error) => error.without_rebuild_advice(),
        other => other.to_string(),
    };

    let await_approval = |disk: &StdDisk| await_approval(&plan.discovery, disk, reason);
    if reason != RebuildReason::Damaged {
        replace(settings, &cause, await_approval).map_err(unusable)?;
    } else if let Err(obstacle) = repair(settings, &cause, await_approval) {
        log::warn!("{}: this node can't repair itself: {obstacle}", settings.name);
        return Err(error);
    }
    start::open(settings)
}

/// Says whether an error is about what the directory holds. A later format isn't, because the cluster
/// would not admit this version either.
fn defect_of(error: &StartError) -> Option<Defect> {
    match error {
        StartError::Journal(WalError::Damaged { .. }) => Some(Defect::Damage),
        StartError::Journal(WalError::TooNew { .. } | WalError::Full { .. }) => None,
        StartError::Journal(_) | StartError::Occupied(..) | StartError::OtherName { .. } => {
            Some(Defect::Other)
        }
        StartError::DataDir(_, error) if error.kind() == io::ErrorKind::InvalidData => {
            Some(Defect::Other)
        }
        _ => None,
    }
}

fn replace(
    settings: &Settings,
    cause: &str,
    await_approval: impl FnOnce(&StdDisk) -> io::Result<()>,
) -> io::Result<()> {
    log::warn!("{}: {cause}", settings.name);
    let disk = StdDisk::open(&settings.data_dir)?;
    await_approval(&disk)?;
    directory::prepare_restart(settings, &Restart::Rebuilt)
}

fn repair(
    settings: &Settings,
    cause: &str,
    await_approval: impl FnOnce(&StdDisk) -> io::Result<()>,
) -> io::Result<()> {
    let dir = &settings.data_dir;
    let keys = KeyFile::load(dir)?.unwrap_or_default();
    if keys.addresses.is_empty() {
        let reason =
            "it knows no other member; if there is none, run `cached restore` with a backup";
        return Err(io::Error::other(reason));
    }
    if set_aside::count_within(dir, &settings.files)? >= MAX_OLD_COPIES {
        let reason = "it keeps the data of earlier repairs: check the disk, and delete old-…";
        return Err(io::Error::other(reason));
    }

    let disk = StdDisk::open(dir)?;
    await_approval(&disk)?;
    log::warn!("{}: repairing this node from its peers, because of this: {cause}", settings.name);

    volume::make_room_for_repair(&disk);

    // The files move within the directory, so that the mark is there at every moment.
    directory::mark_rebuilt(settings)?;
    let old = set_aside::move_aside(dir, &settings.files)?;
    set_aside::announce(&old);
    os::sync_directory(dir)
}

/// Asks until a leader agrees, for a node that can't run. Only a repair gives up. There is no event
/// loop yet, so this blocks on a runtime of its own.
fn await_approval(
    settings: &Settings,
    discovery: &DiscoverySettings,
    disk: &StdDisk,
    reason: RebuildReason,
) -> io::Result<()> {
    let keys = KeyFile::load(&settings.data_dir).ok().flatten().unwrap_or_default();
    let remembered = keys.addresses.clone();
    let access = Access::new(settings, disk.clone(), keys, Rc::default());

    // The identity may be unreadable too. `member` tells the other node whether the id is the real
    // one.
    let identity = Identity::load_node(disk);
    let own = Peer {
        node: identity.unwrap_or_else(|| NodeId(platform::random_u128())),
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
    let asking = keep_asking(&discovery.list, &remembered, &own, reason, &access);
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
    lifecycle: Rc<Handle>,
    peers: Rc<Peers>,
) {
    let own = peers.own();
    let reason = RebuildReason::Unwanted(own.node.0);
    if keep_asking(&named, &remembered, &own, reason, &peers.access).await.is_ok() {
        lifecycle.machine().on_rebuild_approved();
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
    let give_up_at = Instant::now() + REPAIR_PATIENCE;
    let mut logged = String::new();
    while let Err(failure) = rebuild_approval::ask(named, remembered, own, reason, access).await {
        if reason == RebuildReason::Damaged && Instant::now() >= give_up_at {
            return Err(format!("no leader has agreed ({failure})"));
        }

        if failure != logged {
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

    use crate::server::Flags;
    use crate::server::disk::set_aside::REBUILT;
    use crate::server::lifecycle::directory::mark_rebuilt;

    #[test]
    fn a_directory_is_marked_even_if_the_name_cannot_be_stored() {
        let dir = tempfile::tempdir().unwrap();
        let flags = Flags::parse_from(["cached", "--data-dir", dir.path().to_str().unwrap()]);
        std::fs::create_dir(dir.path().join("rebuilt.tmp")).unwrap();
        assert!(mark_rebuilt(&flags.try_into().unwrap()).is_err());
        assert!(dir.path().join(REBUILT).exists());
    }
}
