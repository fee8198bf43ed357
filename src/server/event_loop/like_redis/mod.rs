//! Makes the settings of a node that is started like Redis take effect, or says why they don't.
//!
//! One task compares them with the cluster and with the node's [`StartRecord`]: the password, the memory
//! settings, and the files of Redis. It is the only writer of that record.

mod overridden_memory;

use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::acl::Users;
use crate::acl::requirepass::{Recorded, SaltedPassword, Verdict};
use crate::replica::group::Group;
use crate::replica::lifecycle::plan::Way;
use crate::replica::router::Router;
use crate::request::security::{LoginMode, PasswordHash, SecurityChange};
use crate::request::warnings::{self, Warning};
use crate::request::{Reply, Request};
use crate::server::config::Settings;
use crate::server::config::redis::data::Places;
use crate::server::disk::start_record::{NAME, StartRecord};
use crate::server::error::StartError;
use crate::server::frontend::Shared;
use crate::server::lifecycle::start::Started;
use crate::server::queues::own_requests::OwnRequests;
use crate::server::system::platform;
use overridden_memory::OverriddenMemory;

/// The time between two looks while the node catches up, or waits for its password.
const SHORT_INTERVAL: Duration = Duration::from_millis(50);

/// The time between two later looks.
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
    data_dir: PathBuf,
    places: Places,
    /// The user and the password of the node.
    credentials: Option<(String, PasswordHash)>,
    /// Whether that password is a variable's that contradicts the file. It is never recorded.
    is_contradicted: bool,
    record: StartRecord,
    /// The record as it is on the disk.
    saved: Option<StartRecord>,
    /// Whether the last attempt to write it has failed.
    has_failed_to_save: bool,
    memory: OverriddenMemory,
    /// The number of imports that had ended without a failed command when the node last looked.
    whole_imports: u64,
    /// The warnings and notices that were logged, and still hold.
    logged: Vec<Warning>,
}

impl Watch {
    /// Reads or writes the record, and tells the group its password. Returns `None` unless the node is
    /// started like Redis.
    pub fn begin(settings: &Settings, started: &mut Started) -> Option<Self> {
        let like_redis = settings.extras.like_redis.as_ref()?;
        let places = like_redis.data.clone();
        let saved = StartRecord::load(&settings.data_dir);
        let mut record = saved.clone().unwrap_or_else(|| StartRecord {
            instance_name: places.instance_name(),
            file_checksums: places.checksums().into_iter().map(|(_, checksum)| checksum).collect(),
            ..StartRecord::default()
        });
        bind_to(&mut record, &started.group);

        let mut watch = Self {
            data_dir: settings.data_dir.clone(),
            places,
            credentials: started.group.config().credentials.clone(),
            is_contradicted: settings.is_password_contradicted(),
            record,
            saved,
            has_failed_to_save: false,
            memory: OverriddenMemory::new(settings, like_redis),
            whole_imports: 0,
            logged: Vec::new(),
        };

        // A password that the group takes for the recorded one is no edit.
        let recorded =
            if watch.is_contradicted { watch.own_password() } else { watch.record.password };
        started.group.set_recorded_password(recorded);

        // A new cluster has this node's password. The record must have it before any client is served,
        // because the next start may already have another.
        if started.beginning.way == Way::Create && !watch.is_contradicted {
            watch.record.password = watch.own_password();
        }
        // A restored node has no identity yet.
        if started.beginning.way != Way::Restore && watch.saved.as_ref() != Some(&watch.record) {
            watch.on_saved(watch.record.save(&watch.data_dir));
        }
        Some(watch)
    }

    /// Runs for as long as the node does.
    pub async fn run(
        mut self,
        router: Rc<RefCell<Router>>,
        requests: Rc<OwnRequests>,
        shared: Arc<Shared>,
    ) {
        // This warning needs no leader.
        let mut changed_files = self.look_at_files(self.whole_imports).await;
        self.report(Vec::from_iter(changed_files.clone()), &shared);

        // A node that replays its log sees a state which the cluster has long replaced.
        while !requests.catch_up().await {
            sleep(SHORT_INTERVAL).await;
        }
        self.on_caught_up(router.borrow().group());

        let mut files_due_at = Instant::now();
        loop {
            // The record has to follow soon after a password is in force, or the next edit would fail.
            let demands_password = router.borrow().group().demands_password();
            self.propose_edit(&router, &requests).await;
            let whole_imports = router.borrow().group().fsm().whole_imports();
            let mut warnings = self.compare_with(router.borrow().group());
            self.save_changes().await;

            // These files may be on a slow disk, for which the password must not wait.
            if Instant::now() >= files_due_at {
                files_due_at = Instant::now() + INTERVAL;
                changed_files = self.look_at_files(whole_imports).await;
                self.save_changes().await;
            }
            warnings.extend(changed_files.clone());
            self.report(warnings, &shared);
            sleep(if demands_password { SHORT_INTERVAL } else { INTERVAL }).await;
        }
    }

    fn own_password(&self) -> Recorded {
        match &self.credentials {
            Some((_, password)) => {
                Recorded::Password(SaltedPassword::new(*password, platform::random_u128()))
            }
            None => Recorded::NoPassword,
        }
    }

    /// Notes what only the state at the start can tell.
    fn on_caught_up(&mut self, group: &Group) {
        bind_to(&mut self.record, group);
        self.whole_imports = group.fsm().whole_imports();
        self.memory.on_caught_up(group.fsm().memory_settings());

        if self.credentials.is_some() {
            return;
        }
        if group.users().login_mode() == LoginMode::Open {
            self.record.password = Recorded::NoPassword;
        } else if matches!(self.record.password, Recorded::Password(_)) {
            log::warn!(
                "this node has no requirepass any more, but its cluster keeps the password: put the \
                 line back, or log in and run `ACL SETUSER default nopass`"
            );
        }
    }

    /// Proposes the next change of an edited password, if one is due.
    async fn propose_edit(&self, router: &RefCell<Router>, requests: &OwnRequests) {
        if due_edit(router.borrow().group()).is_none() {
            return;
        }

        // Only current users may decide this.
        let has_caught_up = requests.catch_up().await;
        let change = due_edit(router.borrow().group());
        let Some(change) = change.filter(|_| has_caught_up) else { return };

        match requests.call(Request::Secure(change)).await {
            Reply::Error(_, reason) => {
                log::warn!("cannot give the cluster the edited requirepass yet: {reason}");
                sleep(INTERVAL).await;
            }
            _ => log::info!("the requirepass was edited, so the cluster has that password now"),
        }
    }

    /// Updates the record by the state of the cluster, and returns the warnings about that.
    fn compare_with(&mut self, group: &Group) -> Vec<Warning> {
        let mut warnings = self.memory.notices(group.fsm().memory_settings());
        warnings.extend(self.record_password(group.users()));
        warnings
    }

    /// Records the node's password once the cluster requires it. Warns while the one before is valid.
    fn record_password(&mut self, users: &Users) -> Option<Warning> {
        let (name, password) = self.credentials.as_ref()?;
        let has_it = users.has_password(name, *password);
        let is_in_force = has_it && users.login_mode() == LoginMode::Required;

        let earlier = self.record.password;
        let is_recorded = matches!(earlier, Recorded::Password(recorded) if recorded.is(*password));
        if is_in_force && !is_recorded && !self.is_contradicted {
            self.record.password = self.own_password();
            if let Recorded::Password(replaced) = earlier
                && replaced.of_user(users, name).is_some()
            {
                self.record.replaced_password = Some(replaced);
            }
        }

        self.record.replaced_password.take_if(|replaced| replaced.of_user(users, name).is_none());
        if !is_in_force || self.record.replaced_password.is_none() {
            return None;
        }
        Some(warnings::old_password_valid(format!("{name:?}")))
    }

    /// Warns of the files of Redis that the record doesn't have. After a new import, it records them.
    async fn look_at_files(&mut self, whole_imports: u64) -> Option<Warning> {
        let places = self.places.clone();
        let mut files = spawn_blocking(move || places.checksums()).await.ok()?;
        let has_imported = whole_imports > self.whole_imports;
        self.whole_imports = whole_imports;
        if has_imported {
            self.record.file_checksums = files.iter().map(|&(_, checksum)| checksum).collect();
        }

        files.retain(|(_, checksum)| !self.record.file_checksums.contains(checksum));
        let paths = Vec::from_iter(files.iter().map(|(path, _)| format!("{path:?}")));
        (!paths.is_empty()).then(|| warnings::redis_data_changed(paths.join(" and ")))
    }

    async fn save_changes(&mut self) {
        if self.saved.as_ref() == Some(&self.record) {
            return;
        }

        let record = self.record.clone();
        let dir = self.data_dir.clone();
        let result = spawn_blocking(move || record.save(&dir)).await;
        self.on_saved(result.unwrap_or_else(|error| Err(error.into())));
    }

    /// Takes the result of writing the record. A failure never stops the node, which tries again.
    fn on_saved(&mut self, result: io::Result<()>) {
        let had_failed = std::mem::replace(&mut self.has_failed_to_save, result.is_err());
        if let Err(error) = result {
            if !had_failed {
                let path = self.data_dir.join(NAME);
                log::warn!(
                    "cannot write {path:?}, without which an edit of requirepass has no effect: {error}"
                );
            }
            return;
        }

        let earlier = self.saved.replace(self.record.clone()).unwrap_or_default();
        let has_password = matches!(self.record.password, Recorded::Password(_));
        if has_password && earlier.password != self.record.password {
            log::info!("this node has recorded its requirepass, so that a later edit takes effect");
        }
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

/// The change that this node has to propose for its edited password, if any.
fn due_edit(group: &Group) -> Option<SecurityChange> {
    match group.password_verdict()? {
        Verdict::Edit(change) if group.decides_users() => Some(change),
        _ => None,
    }
}

/// Makes the record that of this node in its present cluster. The passwords of another are forgotten.
fn bind_to(record: &mut StartRecord, group: &Group) {
    let node = group.raft().id().0;
    let cluster = group.config().cluster.map_or(0, |cluster| cluster.0);
    if (record.node, record.cluster) != (node, cluster) {
        let password = Recorded::Unknown;
        *record =
            StartRecord { node, cluster, password, replaced_password: None, ..record.clone() };
    }
}
