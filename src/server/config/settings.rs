//! The settings that a node runs with.
//!
//! Programs build [`ServerConfig`] field by field, so a new field there would break them. A new
//! setting becomes a field of [`Extras`] instead. Both travel as [`Settings`].

use std::io;
use std::net::Ipv4Addr;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;

use super::redis::{Binding, LikeRedis, data};
use super::{Flags, ServerConfig, mistakes};
use crate::acl::DisabledCommands;
use crate::commands::Changeable;
use crate::replica::storage::history::retention::Limits;
use crate::request::guards::Guards;
use crate::request::shards::FIRST_NAME;
use crate::request::warnings::Warning;
use crate::tls::Tls;
use crate::util::address;

/// All settings of a node, for [`run_with`](crate::server::run_with). They are made from [`Flags`], and
/// later releases may add to them. This dereferences to a [`ServerConfig`], whose fields a program can
/// change.
#[derive(Debug, Clone)]
pub struct Settings {
    pub(super) config: ServerConfig,
    pub(crate) extras: Extras,
}

impl Settings {
    /// Whether the node admits no client without a password, whatever its cluster does.
    pub(in crate::server) fn demands_password(&self) -> bool {
        self.extras.like_redis.is_some() && self.credentials.is_some()
    }

    /// Whether the node's password comes from a variable, while a file has another `requirepass`. A
    /// shell may have exported that variable for `cachecli`, so its password is no edit.
    pub(in crate::server) fn is_password_contradicted(&self) -> bool {
        self.password_contradiction().is_some()
    }

    /// The warning that names both of these sources.
    pub(super) fn password_contradiction(&self) -> Option<Warning> {
        let like_redis = self.extras.like_redis.as_ref()?;
        like_redis.requirepass.contradiction(&self.credentials.as_ref()?.password)
    }

    /// The settings that keep callers out.
    pub(in crate::server) fn guards(&self) -> Guards {
        let tls = self.tls.as_deref();
        Guards {
            is_tls_only: tls.is_some_and(Tls::is_only),
            is_peer_tls_only: self.extras.requires_peer_tls,
            has_tls_ca: tls.is_some_and(Tls::serves_nodes),
            has_client_ca: tls.is_some_and(Tls::demands_client_certificates),
            is_monitoring_open: self.http.is_monitoring_open,
            disabled_commands: self.extras.disabled_commands().names().to_vec(),
        }
    }

    /// Refuses a first start that would ignore a password, or the data of a Redis or of another node.
    pub(in crate::server) fn check_data_of_redis(&self) -> Result<(), String> {
        let address = address::with_host(&self.advertise, Ipv4Addr::LOCALHOST.into());
        if let Some(like_redis) = &self.extras.like_redis {
            if let Some(reason) = &like_redis.unused_password {
                return Err(reason.clone());
            }
            like_redis.data.check(&self.data_dir, &address)?;
        } else if self.extras.has_default_data_dir {
            data::check_own_default(&self.data_dir)?;
        }

        // A rebuild sets all files of the data directory aside, as its operator has asked.
        if self.rebuild { Ok(()) } else { data::check_data_dir(&self.data_dir, &address) }
    }
}

impl Deref for Settings {
    type Target = ServerConfig;

    fn deref(&self) -> &ServerConfig {
        &self.config
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut ServerConfig {
        &mut self.config
    }
}

/// The settings for which [`ServerConfig`] has no field. The default is that of a node whose
/// [`ServerConfig`] a program has built without flags.
#[derive(Debug, Clone, Default)]
pub(crate) struct Extras {
    /// The files that flags name. They may lie in the data directory, and are never moved.
    pub files: Vec<PathBuf>,
    /// The setting which shows that a password was intended, if the node has none.
    pub missing_password: Option<&'static str>,
    /// The warnings about flags that were probably mistyped.
    pub mistakes: Vec<Warning>,
    /// The value of `--sentinel-name`.
    pub sentinel_name: Option<String>,
    /// The value of `--listen-sentinel`.
    pub listen_sentinel: Option<String>,
    /// The value of `--listen-cluster`.
    pub listen_cluster: Option<String>,
    /// The numbers under which these two ports are announced; 0 without such a port.
    pub sentinel_port: u16,
    pub cluster_port: u16,
    /// The value of `--shard`; `None` for the first shard, whether that is named or not.
    pub shard: Option<String>,
    /// The values of `--history` and `--history-bytes`, if there is a history.
    pub history: Option<Limits>,
    /// Whether `--peer-tls` is `only`.
    pub requires_peer_tls: bool,
    /// The value of `--read-replica`.
    pub read_replica: bool,
    /// Whether the command line and the variables leave `--data-dir` at its default.
    pub has_default_data_dir: bool,
    /// What a start like Redis' adds to the flags, if this is one.
    pub like_redis: Option<LikeRedis>,
    /// The settings of a `redis.conf` that have no flag.
    pub tunables: Changeable,
}

impl Extras {
    /// Takes the settings from the flags of a node.
    pub(super) fn of_flags(flags: &Flags) -> Self {
        let Flags { tls, credentials, log_file, clients, .. } = flags;
        let like_redis = clients.like_redis.as_deref();
        let ca_of_redis = like_redis.and_then(|start| start.ca_file.clone());
        let files = [
            log_file,
            &credentials.password_file,
            &tls.tls_cert,
            &tls.tls_key,
            &tls.tls_ca,
            &clients.site.tls_client_ca,
            &ca_of_redis,
        ];
        let announced = |advertised: &Option<String>, bound: &Option<String>| {
            advertised.as_deref().or(bound.as_deref()).map_or(0, address::port_of)
        };
        let has_requirepass = like_redis.is_some_and(|start| start.requirepass.password.is_some());

        Self {
            files: files.into_iter().flatten().cloned().collect(),
            missing_password: credentials.missing_password().filter(|_| !has_requirepass),
            mistakes: mistakes::of_flags(flags),
            sentinel_name: Some(clients.sentinel_name.clone()),
            listen_sentinel: clients.listen_sentinel.clone(),
            listen_cluster: clients.listen_cluster.clone(),
            sentinel_port: announced(&clients.advertise_sentinel, &clients.listen_sentinel),
            cluster_port: announced(&clients.advertise_cluster, &clients.listen_cluster),
            shard: clients.shard.clone().filter(|name| name != FIRST_NAME),
            history: clients.history.limits(),
            requires_peer_tls: clients.site.requires_peer_tls(),
            read_replica: clients.site.read_replica,
            has_default_data_dir: clients.has_default_data_dir,
            like_redis: like_redis.cloned(),
            tunables: like_redis.map(|start| start.tunables).unwrap_or_default(),
        }
    }

    pub fn binding(&self) -> Binding {
        self.like_redis.as_ref().map(|like_redis| like_redis.binding).unwrap_or_default()
    }

    /// The commands that this node refuses.
    pub fn disabled_commands(&self) -> DisabledCommands {
        self.like_redis.as_ref().map(|like_redis| like_redis.disabled.clone()).unwrap_or_default()
    }

    /// Refuses to bootstrap a cluster that would lack authentication because a secret is missing.
    pub fn check_may_bootstrap(&self) -> io::Result<()> {
        let Some(reason) = self.missing_password else { return Ok(()) };
        Err(io::Error::other(format!(
            "{reason}, so a new cluster would have no authentication: give the password in \
             CACHED_PASSWORD or --password-file, or remove that setting to bootstrap a cluster \
             without authentication"
        )))
    }
}
