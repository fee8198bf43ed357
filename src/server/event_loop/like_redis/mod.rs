//! Makes the settings of a node that is started like Redis take effect, or says why they don't.
//!
//! One task compares the memory settings with the cluster's, and the files of Redis with the node's
//! [`StartRecord`]. The group decides about the password.

mod overridden_memory;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::replica::lifecycle::plan::Way;
use crate::replica::router::Router;
use crate::request::warnings::{self, Warning};
use crate::server::config::Settings;
use crate::server::config::redis::data::Places;
use crate::server::disk::start_record::{RecordFile, StartRecord};
use crate::server::error::StartError;
use crate::server::frontend::Shared;
use crate::server::lifecycle::start::Started;
use crate::server::queues::own_requests::OwnRequests;
use overridden_memory::OverriddenMemory;

/// The time between two attempts to catch up.
const SHORT_INTERVAL: Duration = Duration::from_millis(50);

/// The time between two comparisons.
const INTERVAL: Duration = Duration::from_secs(1);

/// Refuses to start in the data directory of another instance of Redis.
pub fn check_instance(settings: &Settings) -> Result<(), StartError> {
    let Some(like_redis) = &settings.extras.like_redis else { return Ok(()) };
    let Some(record) = StartRecord::load(&settings.data_dir) else { return Ok(()) };
    let checked = like_redis.data.check_instance(&settings.data_dir, &record.instance_name);
    checked.map_err(StartError::DataOfRedis)
}

/// The state of the task.
pub struct Watch {
    pub file: Rc<RecordFile>,
    places: Places,
    memory: OverriddenMemory,
    /// The number of imports that had ended without a failed command when the node last looked.
    whole_imports: u64,
    /// The warnings and notices that were logged, and still hold.
    logged: Vec<Warning>,
}

impl Watch {
    /// Reads or writes the record. Returns `None` unless the node is started like Redis.
    pub fn begin(settings: &Settings, started: &Started) -> Option<Self> {
        let like_redis = settings.extras.like_redis.as_ref()?;
        let places = like_redis.data.clone();
        let saved = StartRecord::load(&settings.data_dir);
        let mut record = saved.clone().unwrap_or_else(|| StartRecord {
            instance_name: places.instance_name(),
            file_checksums: places.checksums().into_iter().map(|(_, checksum)| checksum).collect(),
            ..StartRecord::default()
        });
        record.node = started.own.node.0;
        record.passwords = started.group.config().requirepass.as_ref()?.record.clone();

        // A restored node has no identity yet.
        let mut file = RecordFile::new(settings.data_dir.clone(), saved, record);
        if started.beginning.way != Way::Restore {
            file.save_at_start();
        }

        Some(Self {
            file: Rc::new(file),
            places,
            memory: OverriddenMemory::new(settings, like_redis),
            whole_imports: 0,
            logged: Vec::new(),
        })
    }

    /// Runs for as long as the node does.
    pub async fn run(
        mut self,
        router: Rc<RefCell<Router>>,
        requests: Rc<OwnRequests>,
        shared: Arc<Shared>,
    ) {
        let whole_imports = || router.borrow().group().fsm().whole_imports();
        let memory_settings = || router.borrow().group().fsm().memory_settings();

        // This warning needs no leader.
        let changed_files = self.look_at_files(self.whole_imports).await;
        self.report(Vec::from_iter(changed_files), &shared);

        // A node that replays its log sees a state which the cluster has long replaced.
        while !requests.catch_up().await {
            sleep(SHORT_INTERVAL).await;
        }
        self.whole_imports = whole_imports();
        self.memory.on_caught_up(memory_settings());

        loop {
            let mut warnings = self.memory.notices(memory_settings());
            warnings.extend(self.look_at_files(whole_imports()).await);

            // This also repeats a write that has failed.
            self.file.save_changes().await;
            self.report(warnings, &shared);
            sleep(INTERVAL).await;
        }
    }

    /// Warns of the files of Redis that the record doesn't have. After a new import, it records them.
    async fn look_at_files(&mut self, whole_imports: u64) -> Option<Warning> {
        let places = self.places.clone();
        let mut files = spawn_blocking(move || places.checksums()).await.ok()?;
        let has_imported = whole_imports > self.whole_imports;
        self.whole_imports = whole_imports;
        if has_imported {
            let checksums = files.iter().map(|&(_, checksum)| checksum).collect();
            self.file.update(|record| record.file_checksums = checksums);
        }

        files.retain(|&(_, checksum)| !self.file.has_checksum(checksum));
        let paths = Vec::from_iter(files.iter().map(|(path, _)| format!("{path:?}")));
        (!paths.is_empty()).then(|| warnings::redis_data_changed(paths.join(" and ")))
    }

    /// Shows these warnings and notices in the status, and logs the new ones.
    fn report(&mut self, warnings: Vec<Warning>, shared: &Shared) {
        for warning in warnings.iter().filter(|warning| !self.logged.contains(warning)) {
            log::warn!("{warning}");
        }
        shared.set_warnings("settings of Redis", warnings.clone());
        self.logged = warnings;
    }
}
