//! Gives an empty cluster what all shards have in common, when it is added or replaces a lost shard.
//!
//! A further shard needs only some settings, because the first shard sends it the rest. An empty first
//! shard has to get everything from a *survivor*, one of the other shards. Otherwise it would replace
//! their users and functions with its own.

use raftcache::client::Error;
use raftcache::fsm::Common;
use raftcache::request::shards::{Change, Order};
use raftcache::request::{ElectionTimeout, ErrorKind, SecurityChange, Value};

use super::contact::{Contact, reworded};
use super::orders::{PATIENCE, order, repeat};
use super::refused;
use crate::commands::Failure;

const ELECTION_TIMEOUT: &str = "election-timeout-ms";
const NOTIFICATIONS: [&str; 2] = ["notify-keyspace-events", "notify-all-shards"];

/// The settings that a cluster gets from the shard that is its model.
pub struct Settings {
    requires_tls: bool,
    policy: String,
    /// `None` if the model doesn't tell it.
    election_timeout: Option<String>,
}

impl Settings {
    pub async fn of(model: &mut Contact) -> Self {
        let election_timeout = setting(model, ELECTION_TIMEOUT).await;
        let terms = model.terms();
        Self { requires_tls: terms.requires_tls, policy: terms.policy.to_owned(), election_timeout }
    }

    /// Gives a cluster the requirement of TLS. Its leader checks the certificates, and may refuse.
    pub async fn require_tls_in(&self, heir: &mut Contact) -> Result<(), Error> {
        if self.requires_tls && !heir.terms().requires_tls {
            let required = heir.client.secure(SecurityChange::RequireTls(true)).await;
            required.map_err(|error| of_shard(heir, error))?;
        }
        Ok(())
    }

    /// Gives a cluster the eviction policy, and the election timeout unless it has one of its own.
    pub async fn configure(&self, heir: &mut Contact) -> Result<(), Error> {
        if self.policy != heir.terms().policy {
            set(heir, "maxmemory-policy", &self.policy).await?;
        }

        // The shortest timeout is the default.
        let default = ElectionTimeout::RANGE_MS.start().to_string();
        if let Some(timeout) = self.election_timeout.as_ref().filter(|&timeout| *timeout != default)
            && setting(heir, ELECTION_TIMEOUT).await == Some(default)
        {
            set(heir, ELECTION_TIMEOUT, timeout).await?;
        }
        Ok(())
    }
}

/// What an empty first shard gets from a survivor, besides the [`Settings`].
pub struct Heritage {
    /// The name of the survivor.
    survivor: String,
    pub common: Common,
    /// The users and functions that the empty cluster has had so far.
    pub replaced: Common,
    /// The name and the value of each setting for notifications.
    notifications: Vec<(&'static str, String)>,
}

impl Heritage {
    /// Asks both clusters, and changes nothing.
    pub async fn read(survivor: &mut Contact, heir: &mut Contact) -> Result<Self, Failure> {
        let common = common_of(survivor).await?;
        let replaced = common_of(heir).await?;

        let mut notifications = Vec::new();
        for name in NOTIFICATIONS {
            if let Some(value) = setting(survivor, name).await {
                notifications.push((name, value));
            }
        }
        Ok(Self { survivor: survivor.name().to_owned(), common, replaced, notifications })
    }

    /// Copies the users. That is possible before the cluster is linked.
    pub async fn copy_users(&self, heir: &mut Contact) -> Result<(), Error> {
        for change in self.common.changes_of_users(&self.replaced) {
            let changed = repeat(PATIENCE, async || heir.client.secure(change.clone()).await).await;
            changed.map_err(|error| of_shard(heir, error))?;
        }
        Ok(())
    }

    /// Copies the functions and the settings for notifications, once the cluster is linked. Then it
    /// checks that the cluster has all users and functions, because its first map spreads them.
    pub async fn complete(&self, heir: &mut Contact) -> Result<(), Failure> {
        if !self.replaced.libraries().is_empty() {
            run(heir, &[b"FUNCTION", b"FLUSH"]).await?;
        }
        for source in self.common.libraries() {
            run(heir, &[b"FUNCTION", b"LOAD", b"REPLACE", source]).await?;
        }
        for (name, value) in &self.notifications {
            if setting(heir, name).await.as_ref() != Some(value) {
                set(heir, name, value).await?;
            }
        }

        let copy = common_of(heir).await?;
        if !self.common.is_equivalent(&copy) {
            return Err(refused(format!(
                "the users or functions of the first shard differ from those of shard {}, so no other \
                 shard was changed: keep clients away from it, and repeat the command",
                self.survivor
            )));
        }
        Ok(())
    }
}

/// Asks a shard for its users and functions.
pub async fn common_of(shard: &mut Contact) -> Result<Common, Failure> {
    let answer = order::<Change>(&mut shard.client, Order::Common).await;
    let change = answer.map_err(|error| of_shard(shard, error))?;
    Common::read(change).ok_or_else(|| {
        refused(format!("shard {}: its list of users and functions is invalid", shard.name()))
    })
}

fn of_shard(shard: &Contact, error: Error) -> Error {
    reworded(error, |reason| format!("shard {}: {reason}", shard.name()))
}

/// Asks a shard for the value of a setting.
pub async fn setting(shard: &mut Contact, name: &str) -> Option<String> {
    let reply = shard.client.run_call(0, &["CONFIG", "GET", name]).await.ok()?;
    let Value::Map(mut pairs) = reply.unpacked().ok()? else { return None };
    let (_, value) = pairs.pop()?;
    String::from_utf8(value.text()?.to_vec()).ok()
}

async fn set(shard: &mut Contact, name: &str, value: &str) -> Result<(), Error> {
    run(shard, &[b"CONFIG", b"SET", name.as_bytes(), value.as_bytes()]).await
}

/// Runs a command of Redis that does no harm if it is repeated.
async fn run(shard: &mut Contact, args: &[&[u8]]) -> Result<(), Error> {
    let client = &mut shard.client;
    let result = match repeat(PATIENCE, async || client.run_call(0, args).await).await {
        Ok(Value::Error(reason)) => Err(Error::Refused(ErrorKind::Refused, reason)),
        result => result.map(drop),
    };
    result.map_err(|error| of_shard(shard, error))
}
