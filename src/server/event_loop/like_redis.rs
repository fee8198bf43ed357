//! Makes the settings of a node that is started like Redis take effect, or says why they don't.
//!
//! One task compares them with the cluster and with the node's [`StartRecord`]: the password, the memory
//! settings, and the files of Redis. It is the only writer of that record.

use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::acl::Users;
use crate::acl::requirepass::{Recorded, SaltedPassword, Verdict};
use crate::frontend::Shared;
use crate::group::Group;
use crate::lifecycle::plan::Way;
use crate::request::security::{LoginMode, PasswordHash};
use crate::request::warnings::{self, Warning};
use crate::request::{MemoryChange, Reply, Request};
use crate::router::Router;
use crate::server::config::Settings;
use crate::server::config::redis::data::Places;
use crate::server::disk::start_record::{NAME, StartRecord};
use crate::server::error::StartError;
use crate::server::lifecycle::start::Started;
use crate::server::queues::own_requests::OwnRequests;
use crate::server::system::os;

/// The time between two looks while the node doesn't serve yet.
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
    record: StartRecord,
    /// The record as it is on the disk.
    saved: Option<StartRecord>,
    /// Whether the last attempt to write it has failed.
    has_failed_to_save: bool,
    /// The memory settings of the operator. Once the node has caught up, only those stay that an
    /// earlier CONFIG SET overrides.
    given_memory: MemoryChange,
    /// Whether the node has no limit in its flags. One that is given all the same is `maxmemory 0`.
    is_memory_default: bool,
    /// The number of imports that had ended when the node last looked.
    ended_imports: u64,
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
        started.group.set_recorded_password(record.password);

        let mut watch = Self {
            data_dir: settings.data_dir.clone(),
            places,
            credentials: started.group.config().credentials.clone(),
            record,
            saved,
            has_failed_to_save: false,
            given_memory: MemoryChange {
                bytes: like_redis.has_memory_limit.then_some(settings.memory.bytes),
                eviction: like_redis.has_eviction_policy.then_some(settings.memory.eviction),
            },
            is_memory_default: settings.is_memory_default,
            ended_imports: 0,
            logged: Vec::new(),
        };

        // A new cluster has this node's password. The record must have it before any client is served,
        // because the next start may already have another.
        if started.beginning.way == Way::Create {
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
        let changed_files = self.look_at_files(self.ended_imports).await;
        self.report(Vec::from_iter(changed_files), &shared);

        // A node that replays its log sees a state which the cluster has long replaced.
        while !requests.catch_up().await {
            sleep(SHORT_INTERVAL).await;
        }
        self.on_caught_up(router.borrow().group());

        loop {
            let is_editing = self.propose_edit(&router, &requests).await;
            let is_starting = router.borrow().group().demands_password();
            let ended_imports = router.borrow().group().fsm().ended_imports();
            let mut warnings = self.compare_with(router.borrow().group());
            self.save_changes().await;

            // These files may be on a slow disk, for which the password must not wait.
            warnings.extend(self.look_at_files(ended_imports).await);
            self.save_changes().await;
            self.report(warnings, &shared);
            sleep(if is_editing || is_starting { SHORT_INTERVAL } else { INTERVAL }).await;
        }
    }

    fn own_password(&self) -> Recorded {
        match &self.credentials {
            Some((_, password)) => {
                Recorded::Password(SaltedPassword::new(*password, os::random_u128()))
            }
            None => Recorded::NoPassword,
        }
    }

    /// Notes what only the state at the start can tell.
    fn on_caught_up(&mut self, group: &Group) {
        bind_to(&mut self.record, group);
        self.ended_imports = group.fsm().ended_imports();

        // A value that differs from the cluster's flags is about to be adopted, or has its own warning.
        let flags = group.fsm().memory_settings().map(|settings| settings.flags);
        let MemoryChange { bytes, eviction } = &mut self.given_memory;
        let own_flag = bytes.filter(|_| !self.is_memory_default);
        bytes.take_if(|_| flags.is_none_or(|flags| flags.bytes != own_flag));
        eviction.take_if(|eviction| flags.is_none_or(|flags| flags.eviction != *eviction));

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

    /// Proposes the next change of an edited password, if one is due. Returns whether it has.
    async fn propose_edit(&self, router: &RefCell<Router>, requests: &OwnRequests) -> bool {
        let due_change = || match router.borrow().group() {
            group if !group.decides_users() => None,
            group => match group.password_verdict()? {
                Verdict::Edit(change) => Some(change),
                _ => None,
            },
        };
        if due_change().is_none() || !requests.catch_up().await {
            return false;
        }
        let Some(change) = due_change() else { return false };

        match requests.call(Request::Secure(change)).await {
            Reply::Error(_, reason) => {
                log::warn!("cannot give the cluster the edited requirepass yet: {reason}");
                sleep(INTERVAL).await;
            }
            _ => log::info!("the requirepass was edited, so the cluster has that password now"),
        }
        true
    }

    /// Updates the record by the state of the cluster, and returns the warnings about that.
    fn compare_with(&mut self, group: &Group) -> Vec<Warning> {
        let mut warnings = self.overridden_settings(group);
        warnings.extend(self.record_password(group.users()));
        warnings
    }

    /// Records the node's password once the cluster requires it. Warns while the one before is valid.
    fn record_password(&mut self, users: &Users) -> Option<Warning> {
        let (name, password) = self.credentials.as_ref()?;
        let has_it =
            users.find(name.as_bytes()).is_some_and(|user| user.passwords.contains(password));
        let is_in_force = has_it && users.login_mode() == LoginMode::Required;

        match self.record.password {
            Recorded::Password(recorded) if recorded.is(*password) => {}
            _ if !is_in_force => {}
            earlier => {
                self.record.password = self.own_password();
                if let Recorded::Password(replaced) = earlier {
                    self.record.replaced_password = Some(replaced);
                }
            }
        }

        let replaced = &mut self.record.replaced_password;
        replaced.take_if(|replaced| replaced.of_user(users, name).is_none());
        (replaced.is_some() && is_in_force)
            .then(|| warnings::old_password_valid(format!("{name:?}")))
    }

    /// Returns the notices about memory settings that an earlier CONFIG SET still overrides.
    fn overridden_settings(&mut self, group: &Group) -> Vec<Warning> {
        let Some(settings) = group.fsm().memory_settings() else { return Vec::new() };
        let in_force = settings.values;
        let MemoryChange { bytes, eviction } = &mut self.given_memory;
        bytes.take_if(|bytes| in_force.bytes.is_none_or(|limit| limit == *bytes));
        eviction.take_if(|eviction| in_force.eviction == *eviction);

        let mut notices = Vec::new();
        if let Some(given) = bytes {
            notices.push(warnings::setting_overridden(
                "maxmemory",
                given,
                in_force.bytes.unwrap_or(0),
            ));
        }
        if let Some(given) = eviction {
            let in_force = in_force.eviction.name();
            notices.push(warnings::setting_overridden("maxmemory-policy", given.name(), in_force));
        }
        notices
    }

    /// Warns of the files of Redis that the record doesn't have. After a new import, it records them.
    async fn look_at_files(&mut self, ended_imports: u64) -> Option<Warning> {
        let places = self.places.clone();
        let mut files = spawn_blocking(move || places.checksums()).await.ok()?;
        let has_imported = ended_imports > self.ended_imports;
        self.ended_imports = ended_imports;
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
        if earlier.password != self.record.password
            && self.credentials.is_some()
            && self.record.password != Recorded::Unknown
        {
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
