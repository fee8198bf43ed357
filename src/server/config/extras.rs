//! The settings for which [`ServerConfig`](super::ServerConfig) has no field.
//!
//! Programs build that struct field by field, so a new field would break them. The process keeps
//! these settings instead, once for each data directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use clap::{Arg, CommandFactory};

use super::{Flags, mistakes};
use crate::command_line::variable;
use crate::storage::history::retention::Limits;

static BY_DATA_DIR: Mutex<BTreeMap<PathBuf, Extras>> = Mutex::new(BTreeMap::new());

/// Further settings of a node.
#[derive(Clone, Default)]
pub struct Extras {
    /// The files that flags name.
    pub files: Vec<PathBuf>,
    /// The sign that the node was meant to get a password, if it has got none.
    pub missing_password: Option<&'static str>,
    /// The warnings about flags that were probably mistyped.
    pub mistakes: Vec<String>,
    /// The value of `--sentinel-name`.
    pub sentinel_name: Option<String>,
    /// The value of `--listen-cluster`.
    pub listen_cluster: Option<String>,
    /// The value of `--shard`.
    pub shard: Option<String>,
    /// The values of `--history` and `--history-bytes`, if there is a history.
    pub history: Option<Limits>,
    /// Whether `--peer-tls` is `only`.
    pub requires_peer_tls: bool,
}

impl Extras {
    /// Takes the settings from the flags of a node.
    pub fn of_flags(flags: &Flags) -> Self {
        let Flags { tls, credentials, log_file, clients, .. } = flags;
        let files =
            [log_file, &credentials.password_file, &tls.tls_cert, &tls.tls_key, &tls.tls_ca];
        let files = files.into_iter().flatten().cloned().collect();
        let sentinel_name = Some(clients.sentinel_name.clone());
        let (listen_cluster, shard) = (clients.listen_cluster.clone(), clients.shard.clone());
        let missing_password = credentials.missing_password();
        let history = clients.history.limits();
        let requires_peer_tls = clients.site.requires_peer_tls();
        Self {
            files,
            missing_password,
            mistakes: mistakes::of_flags(flags),
            sentinel_name,
            listen_cluster,
            shard,
            history,
            requires_peer_tls,
        }
    }

    /// Takes the files from the variables, for a subcommand, which doesn't get the node's flags.
    pub fn of_variables() -> Self {
        let command = Flags::command();
        let is_file = |flag: &&Arg| flag.get_value_names().is_some_and(|it| it == ["FILE"]);
        let names = command.get_arguments().filter(is_file).filter_map(Arg::get_env);
        let files = names.filter_map(variable).map(PathBuf::from).collect();
        Self { files, ..Self::default() }
    }

    /// Makes these the settings of the node with this data directory.
    pub fn register(self, dir: &Path) {
        BY_DATA_DIR.lock().unwrap_or_else(PoisonError::into_inner).insert(dir.to_owned(), self);
    }

    /// Returns the settings of the node with this data directory.
    pub fn of(dir: &Path) -> Self {
        let all = BY_DATA_DIR.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(dir).cloned().unwrap_or_default()
    }

    /// Refuses a founding that would leave the cluster open because a secret is missing.
    pub fn check_may_found(&self) -> io::Result<()> {
        let Some(reason) = self.missing_password else { return Ok(()) };
        Err(io::Error::other(format!(
            "{reason}, so a new cluster would be open to all clients: give the password in \
             CACHED_PASSWORD or --password-file, or remove that setting to found an open cluster"
        )))
    }
}
