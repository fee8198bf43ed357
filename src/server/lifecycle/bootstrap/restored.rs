//! Repeats the question and carries out the decisions for a node that has a seed.
//!
//! Such a node answers like one without a cluster, but leaves its directory unlocked and its old
//! files alone. So the operator can still repeat the command, or cancel it.

use std::io;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::decision::{Restoring, Sightings};
use super::{Founder, LOG_AFTER};
use crate::protocol::peer::Stage;
use crate::raft::{ClusterId, NodeId};
use crate::server::lifecycle::from_backup::{self, Seed};
use crate::server::lifecycle::old_members;
use crate::server::lifecycle::start;
use crate::storage::backup::SEED;
use crate::wal::{StdDisk, WalError};

/// The pause between two surveys.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// A reason that keeps changing is logged only this often.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

impl Founder {
    /// Waits until this node has bootstrapped a cluster from its seed, or may join one that has the
    /// same data. Returns false if the process exits instead.
    pub(super) async fn use_seed(&self) -> bool {
        let Err(source) = self.await_decision().await else {
            self.shared.stage.replace(Stage::Unwilling);
            return !self.shared.is_stopping.get();
        };
        let file = self.settings.data_dir.join(SEED).display().to_string();
        let error = WalError::Io { what: "bootstrap a cluster from it", file, source };
        self.journal.begin::<()>(|_| Err(error));
        false
    }

    async fn await_decision(&self) -> io::Result<()> {
        let (shared, dir) = (&self.shared, &self.settings.data_dir);
        let disk = self.peers.access.disk.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let (mut seen, mut began_at) = (Sightings::default(), Instant::now());
        let (mut logged, mut log_at) = (String::new(), began_at + LOG_AFTER);
        let mut known = None;
        loop {
            disk.set_locked(false)?;
            let Seed { restored, old_members, .. } = Seed::read_checked(&self.settings)?;
            let original = ClusterId(restored.original);
            if known.replace(restored) != Some(restored) {
                (seen, began_at) = (Sightings::default(), Instant::now());
                shared.stage.replace(restored.stage(0));
                shared.calls.original.set(restored.is_copy.then_some(original));
            }
            let mut answers = old_members::survey(original, &old_members).await;
            answers.extend(super::survey(&self.settings.join, shared, &self.peers).await);
            let caller = shared
                .calls
                .caller(shared.calls.original.get())
                .filter(|_| !self.settings.join.is_empty());
            let (step, stage) = restored.decide(
                self.own.node,
                &answers,
                caller.as_deref(),
                &mut seen,
                began_at.elapsed(),
            );
            shared.stage.replace(stage);
            // The operator may be repeating the command, or have done so during the survey.
            let is_unchanged =
                || Seed::read_checked(&self.settings).is_ok_and(|it| it.restored == restored);
            let lock =
                || !shared.is_stopping.get() && disk.set_locked(true).is_ok() && is_unchanged();
            match step {
                Restoring::Found if self.has_listened() && lock() => {
                    return self.bootstrap_from_seed(disk.clone(), restored.backup).await;
                }
                Restoring::Join if lock() => {
                    return from_backup::give_up(&self.settings, disk, NodeId(self.own.node));
                }
                Restoring::Hold if is_unchanged() => from_backup::hold(dir)?,
                Restoring::Wait(reason) => {
                    let warning = format!("waiting to bootstrap the restored cluster: {reason}");
                    if warning != logged && Instant::now() >= log_at {
                        log::warn!("{}: {warning}", self.settings.name);
                        (logged, log_at) = (warning.clone(), Instant::now() + LOG_INTERVAL);
                    }
                    shared.warning.replace(Some(warning));
                }
                _ => {}
            }
            sleep(ASK_AGAIN).await;
        }
    }

    /// Another thread copies and loads the data. If this node fell silent for that long, the next
    /// one with the same seed would bootstrap a cluster too.
    async fn bootstrap_from_seed(&self, disk: StdDisk, backup: u64) -> io::Result<()> {
        let (settings, node) = (self.settings.clone(), NodeId(self.own.node));
        self.shared.warning.replace(Some("loading the restored data".to_owned()));
        let bootstrap = move || from_backup::found_cluster(&settings, &disk, node, backup);
        let (opened, ring) = spawn_blocking(bootstrap).await??;
        let stored = self.peers.access.update(|file| file.ring = ring.clone());
        stored.await.map_err(io::Error::other)?;
        if !self.shared.is_stopping.get()
            && let Some(group) =
                self.journal.begin(|_| Ok(start::first_group(&self.settings, node, opened)))
        {
            self.replace_replica(group, ring);
        }
        Ok(())
    }
}
