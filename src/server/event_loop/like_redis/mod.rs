//! Makes the settings of a node that is started like Redis take effect, or says why they don't.
//!
//! A timer compares the memory settings with the cluster's, and the files of Redis with the node's
//! [`StartRecord`]. The group decides about the password.

mod overridden_memory;

use std::io::Write;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::fsm::Fsm;
use crate::replica::lifecycle::plan::Way;
use crate::request::warnings::{self, Warning};
use crate::server::config::Settings;
use crate::server::config::redis::data::Places;
use crate::server::disk::start_record::{RecordFile, StartRecord};
use crate::server::error::StartError;
use crate::server::lifecycle::start::Started;
use crate::server::queues::job::Job;
use crate::server::queues::own_requests::OwnRequests;
use overridden_memory::OverriddenMemory;

/// The time between two attempts to catch up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);

/// Refuses to start in the data directory of another instance of Redis.
pub fn check_instance(settings: &Settings) -> Result<(), StartError> {
    let Some(like_redis) = &settings.like_redis else { return Ok(()) };
    let Some(record) = StartRecord::load(&settings.data_dir) else { return Ok(()) };
    let checked = like_redis.data.check_instance(&settings.data_dir, &record.instance_name);
    checked.map_err(StartError::DataOfRedis)
}

/// Prints the line for which the programs that launch Redis wait.
pub fn print_ready_line() {
    // Standard output may be closed.
    let _ = writeln!(std::io::stdout(), "Ready to accept connections tcp");
}

/// The state of the comparisons.
pub struct Watch {
    pub file: Rc<RecordFile>,
    places: Places,
    memory: OverriddenMemory,
    catch_up: Job<()>,
    /// The number of imports that had ended without a failed command when the node last looked; `None`
    /// until it has caught up. A node that replays its log sees a state which the cluster has long
    /// replaced.
    whole_imports: Option<u64>,
    comparison: Job<Option<Warning>>,
    /// The warning of the last comparison of the files.
    changed_files: Option<Warning>,
    /// The warnings and notices that were logged, and still hold.
    logged: Vec<Warning>,
}

impl Watch {
    /// Reads or writes the record. Returns `None` unless the node is started like Redis.
    pub fn begin(settings: &Settings, started: &Started) -> Option<Self> {
        let like_redis = settings.like_redis.as_ref()?;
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
            catch_up: Job::default(),
            whole_imports: None,
            comparison: Job::default(),
            changed_files: None,
            logged: Vec::new(),
        })
    }

    /// Begins to catch up, and compares the files a first time, because their warning needs no leader.
    pub fn start(&mut self, requests: Rc<OwnRequests>) {
        let has_imported = false;
        self.comparison.start(compare(self.places.clone(), Rc::clone(&self.file), has_imported));
        self.catch_up.start(async move {
            while !requests.catch_up().await {
                sleep(CATCH_UP_INTERVAL).await;
            }
        });
    }

    /// Begins the next comparison of the files, once the node has caught up.
    pub fn compare_files(&mut self, fsm: &Fsm) {
        let Some(known_imports) = self.whole_imports else { return };
        if self.comparison.is_running() {
            return;
        }
        let has_imported = fsm.whole_imports() > known_imports;
        self.whole_imports = Some(fsm.whole_imports());

        let places = self.places.clone();
        let file = Rc::clone(&self.file);
        self.comparison.start(async move {
            let warning = compare(places, Rc::clone(&file), has_imported).await;
            // This also repeats a write that has failed.
            file.save_changes().await;
            warning
        });
    }

    /// Takes the results of the jobs that have finished. Returns whether there were any.
    pub fn take_results(&mut self, fsm: &Fsm) -> bool {
        let mut has_news = false;
        if let Some(warning) = self.comparison.take_result() {
            self.changed_files = warning;
            has_news = true;
        }
        if self.catch_up.take_result().is_some() {
            self.whole_imports = Some(fsm.whole_imports());
            self.memory.on_caught_up(fsm.memory_settings());
            self.compare_files(fsm);
            has_news = true;
        }
        has_news
    }

    /// Returns the present warnings and notices, and logs the new ones.
    pub fn warnings(&mut self, fsm: &Fsm) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let has_caught_up = self.whole_imports.is_some();
        if has_caught_up {
            warnings = self.memory.notices(fsm.memory_settings());
        }
        warnings.extend(self.changed_files.clone());

        for warning in warnings.iter().filter(|warning| !self.logged.contains(warning)) {
            log::warn!("{warning}");
        }
        self.logged.clone_from(&warnings);
        warnings
    }
}

/// Warns of the files of Redis that the record doesn't have. After a new import, it records them.
async fn compare(places: Places, file: Rc<RecordFile>, has_imported: bool) -> Option<Warning> {
    let mut files = spawn_blocking(move || places.checksums()).await.ok()?;
    if has_imported {
        let checksums = files.iter().map(|&(_, checksum)| checksum).collect();
        file.update(|record| record.file_checksums = checksums);
    }

    files.retain(|&(_, checksum)| !file.has_checksum(checksum));
    let paths = Vec::from_iter(files.iter().map(|(path, _)| format!("{path:?}")));
    (!paths.is_empty()).then(|| warnings::redis_data_changed(paths.join(" and ")))
}
