//! The settings that a node runs with.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::credentials::Credentials;
use super::redis::{Binding, LikeRedis, data};
use crate::acl::exposure::Exposure;
use crate::acl::{DisabledCommands, Users};
use crate::commands::Changeable;
use crate::protocol::http::HttpSettings;
use crate::raft::ReadMode;
use crate::replica::group::Run;
use crate::replica::storage::history::retention::Limits;
use crate::request::MemoryLimit;
use crate::request::guards::Guards;
use crate::request::warnings::Warning;
use crate::server::frontend::ClientLimits;
use crate::tls::Tls;
use crate::util::address;

/// All settings of a node, for [`run_with`](crate::server::run_with). `Settings::try_from` checks the
/// [`Flags`](super::Flags), and makes the settings from them.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The directory for everything that is durable.
    pub data_dir: PathBuf,

    /// The name of the node.
    pub(crate) name: String,
    /// Whether `--id` gave the name. If not, the start may choose another one.
    pub(crate) is_named: bool,
    /// The id of this process instance, which tells it from all others that have had the node's
    /// identity.
    pub(crate) run: Run,
    /// The addresses on which the node accepts clients.
    pub(crate) listen: Vec<String>,
    /// The addresses on which it accepts the clients of Cashe.
    pub(crate) listen_cashe: Vec<String>,
    /// The address at which clients reach the node.
    pub(crate) advertise: String,
    /// The addresses on which the node accepts other nodes.
    pub(crate) peer_listen: Vec<String>,
    /// The address at which other nodes reach this one. If its host is unspecified, the others fill
    /// in where this node connects from.
    pub(crate) peer_advertise: String,
    /// Whether `--peer-advertise` gave that address.
    pub(crate) has_peer_advertise: bool,
    /// Whether `--peer-listen` is the default of the image, and not the operator's choice.
    pub(crate) has_peer_port_of_image: bool,
    /// What other machines can reach. It has its addresses once the ports are bound.
    pub(crate) exposure: Exposure,
    /// Client addresses of the nodes to join, or to bootstrap a cluster with.
    pub(crate) join: Vec<String>,
    /// Whether the node replaces a lost one of the same name.
    pub(crate) rebuild: bool,
    /// Whether the node may do so by itself if its data is damaged.
    pub(crate) repair: bool,
    /// Whether a node with an empty data directory may create a new cluster.
    pub(crate) bootstrap: bool,
    /// The certificate of the node, if it has one.
    pub(crate) tls: Option<Arc<Tls>>,
    /// The user and the password, if a password was given.
    pub(crate) credentials: Option<Credentials>,
    /// The settings for HTTP.
    pub(crate) http: HttpSettings,
    /// How reads are made linearizable.
    pub(crate) read_mode: ReadMode,
    /// Maximum time until a request is answered.
    pub(crate) request_timeout: Duration,
    /// The limits for clients.
    pub(crate) clients: ClientLimits,
    /// The maximum size of the data set, and what is evicted then.
    pub(crate) memory: MemoryLimit,
    /// Whether that size is the default, rather than the operator's choice.
    pub(crate) is_memory_default: bool,
    /// The largest data set that this machine can hold.
    pub(crate) machine_limit_bytes: u64,
    /// The size of a journal segment.
    pub(crate) segment_bytes: u64,
    /// The size of the journal at which a snapshot is taken.
    pub(crate) snapshot_log_bytes: u64,
    /// The files that flags name. They may lie in the data directory, and are never moved.
    pub(crate) files: Vec<PathBuf>,
    /// The setting which shows that a password was intended, if the node has none.
    pub(crate) missing_password: Option<&'static str>,
    /// The warnings about flags that were probably mistyped.
    pub(crate) mistakes: Vec<Warning>,
    /// The value of `--sentinel-name`.
    pub(crate) sentinel_name: String,
    /// The value of `--listen-sentinel`.
    pub(crate) listen_sentinel: Option<String>,
    /// The value of `--listen-cluster`.
    pub(crate) listen_cluster: Option<String>,
    /// The numbers under which these two ports are announced; 0 without such a port.
    pub(crate) sentinel_port: u16,
    pub(crate) cluster_port: u16,
    /// The value of `--shard`; `None` for the first shard, whether that is named or not.
    pub(crate) shard: Option<String>,
    /// The values of `--history` and `--history-bytes`, if there is a history.
    pub(crate) history: Option<Limits>,
    /// Whether `--peer-tls` is `only`.
    pub(crate) requires_peer_tls: bool,
    /// The value of `--read-replica`.
    pub(crate) read_replica: bool,
    /// Whether the command line and the variables leave `--data-dir` at its default.
    pub(crate) has_default_data_dir: bool,
    /// What a start like Redis' adds to the flags, if this is one.
    pub(crate) like_redis: Option<LikeRedis>,
    /// The settings of a `redis.conf` that have no flag.
    pub(crate) tunables: Changeable,
}

impl Settings {
    /// Whether the node creates a cluster alone whenever its data directory is empty. A further shard
    /// doesn't count, because it serves no keys until it is added.
    pub(in crate::server) fn is_self_starting(&self) -> bool {
        self.bootstrap && self.join.is_empty() && self.shard.is_none()
    }

    /// Whether the flags suggest that the node is a member of a cluster with other machines.
    pub(in crate::server) fn expects_other_machines(&self) -> bool {
        // A protected node serves no other machine. The command lines of other servers make one.
        if self.credentials.is_none() && self.exposure.is_protected(&Users::default()) {
            return false;
        }
        if self.has_peer_port_of_image && !self.has_peer_advertise {
            return false;
        }

        let is_advertised = self.has_peer_advertise && !address::is_loopback(&self.peer_advertise);
        is_advertised || !self.exposure.of_nodes.is_empty()
    }

    /// Whether the node's password comes from a variable, while a file has another `requirepass`. A
    /// shell may have exported that variable for `cachecli`, so its password is no edit.
    pub(in crate::server) fn is_password_contradicted(&self) -> bool {
        self.password_contradiction().is_some()
    }

    /// The warning that names both of these sources.
    pub(super) fn password_contradiction(&self) -> Option<Warning> {
        let like_redis = self.like_redis.as_ref()?;
        like_redis.requirepass.contradiction(&self.credentials.as_ref()?.password)
    }

    /// The settings that keep callers out.
    pub(in crate::server) fn guards(&self) -> Guards {
        let tls = self.tls.as_deref();
        Guards {
            is_tls_only: tls.is_some_and(Tls::is_only),
            is_peer_tls_only: self.requires_peer_tls,
            has_tls_ca: tls.is_some_and(Tls::serves_nodes),
            has_client_ca: tls.is_some_and(Tls::demands_client_certificates),
            is_monitoring_open: self.http.is_monitoring_open,
            disabled_commands: self.disabled_commands().names().to_vec(),
        }
    }

    /// Refuses a first start that would ignore a password, or the data of a Redis or of another node.
    pub(in crate::server) fn check_data_of_redis(&self) -> Result<(), String> {
        let address = address::with_host(&self.advertise, Ipv4Addr::LOCALHOST.into());
        if let Some(like_redis) = &self.like_redis {
            if let Some(reason) = &like_redis.unused_password {
                return Err(reason.clone());
            }
            like_redis.data.check(&self.data_dir, &address)?;
        } else if self.has_default_data_dir {
            data::check_own_default(&self.data_dir)?;
        }

        // A rebuild sets all files of the data directory aside, as its operator has asked.
        if self.rebuild { Ok(()) } else { data::check_data_dir(&self.data_dir, &address) }
    }

    /// How the node binds its ports.
    pub(in crate::server) fn binding(&self) -> Binding {
        self.like_redis.as_ref().map(|like_redis| like_redis.binding).unwrap_or_default()
    }

    /// The commands that this node refuses.
    pub(in crate::server) fn disabled_commands(&self) -> DisabledCommands {
        self.like_redis.as_ref().map(|like_redis| like_redis.disabled.clone()).unwrap_or_default()
    }

    /// Refuses to bootstrap a cluster that would lack authentication because a secret is missing.
    pub(in crate::server) fn check_may_bootstrap(&self) -> io::Result<()> {
        let Some(reason) = self.missing_password else { return Ok(()) };
        Err(io::Error::other(format!(
            "{reason}, so a new cluster would have no authentication: give the password in \
             CACHED_PASSWORD or --password-file, or remove that setting to bootstrap a cluster \
             without authentication"
        )))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use clap::{Arg, CommandFactory, Parser};

    use super::*;
    use crate::server::config::Flags;
    use crate::tls::Authority;

    /// `main.rs` applies these flags to the whole process, before it calls `run_with`.
    const OF_THE_PROCESS: [&str; 2] = ["log-level", "log-format"];

    /// For each other flag, a command line whose last argument gives it another value than it has
    /// without that argument. `DIR` is a temporary directory.
    const EXAMPLES: &[&str] = &[
        "--id=a",
        "--listen=127.0.0.1:1",
        "--peer-listen=127.0.0.1:1",
        "--join=127.0.0.1:1",
        "--data-dir=DIR/other",
        "--max-memory-bytes=3mb",
        "--max-memory-policy=allkeys-lru",
        "--snapshot-log-bytes=1mb",
        "--segment-bytes=1mb",
        "--password-file=DIR/password",
        "--password-file=DIR/password --user=admin",
        "--tls-key=DIR/key --tls-cert=DIR/cert --tls-cert=DIR/same-cert",
        "--tls-key=DIR/key --tls-cert=DIR/cert --tls-key=DIR/same-key",
        "--tls-key=DIR/key --tls-cert=DIR/cert --tls-ca=DIR/ca",
        "--tls-key=DIR/key --tls-cert=DIR/cert --tls=only",
        "--tls-key=DIR/key --tls-cert=DIR/cert --tls-ca=DIR/ca --peer-tls=only",
        "--tls-key=DIR/key --tls-cert=DIR/cert --password-file=DIR/password --tls-client-ca=DIR/ca",
        "--monitoring=open",
        "--http-host=proxy",
        "--log-file=DIR/log",
        "--advertise=127.0.0.1:1",
        "--peer-advertise=127.0.0.1:1",
        "--bootstrap=never",
        "--join=127.0.0.1:1 --rebuild",
        "--join=127.0.0.1:1 --read-replica",
        "--repair=never",
        "--read-mode=lease",
        "--request-timeout-ms=1",
        "--max-connections=1",
        "--idle-timeout-s=1",
        "--tcp-keepalive-s=1",
        "--plain-lines=redis",
        "--io-threads=64",
        "--sentinel-name=other",
        "--listen-sentinel=127.0.0.1:1",
        "--listen-sentinel=127.0.0.1:1 --sentinel-access=open",
        "--listen-cluster=127.0.0.1:1",
        "--listen-sentinel=127.0.0.1:1 --advertise-sentinel=:2",
        "--listen-cluster=127.0.0.1:1 --advertise-cluster=:2",
        "--shard=b",
        "--history=24h",
        "--history=24h --history-bytes=1gb",
        "--listen-cashe=127.0.0.1:1",
    ];

    #[derive(Parser)]
    #[command(args_override_self = true)]
    struct CommandLine {
        #[command(flatten)]
        flags: Flags,
    }

    fn flags(dir: &Path, args: &[&str]) -> Flags {
        let all = ["cached", "--data-dir=DIR/data"].iter().chain(args);
        let all = all.map(|arg| arg.replace("DIR", dir.to_str().unwrap()));
        CommandLine::try_parse_from(all).unwrap().flags
    }

    /// Prints all settings, except for the one that is random.
    fn describe(mut settings: Settings) -> String {
        settings.run = Run::default();
        format!("{settings:#?}")
    }

    fn write_secrets(dir: &Path) {
        let write = |name, content: &str| std::fs::write(dir.join(name), content).unwrap();
        let ca = Authority::create().unwrap();
        write("ca", &ca.certificate);
        write("ca-key", &ca.key);

        let ca = Authority::load(&dir.join("ca"), &dir.join("ca-key")).unwrap();
        let node = ca.issue("a", &["127.0.0.1".to_owned()], 1).unwrap();
        write("cert", &node.certificate);
        write("same-cert", &node.certificate);
        write("key", &node.key);
        write("same-key", &node.key);
        write("password", "secret");
    }

    #[test]
    fn every_flag_changes_the_settings() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        write_secrets(dir);
        let settings = |args: &[&str]| describe(Settings::try_from(flags(dir, args)).unwrap());

        let mut covered = BTreeSet::from(OF_THE_PROCESS);
        for example in EXAMPLES {
            let args = Vec::from_iter(example.split(' '));
            let (last, earlier) = args.split_last().unwrap();
            assert!(settings(&args) != settings(earlier), "{last} changes no setting");
            covered.insert(last.trim_start_matches('-').split('=').next().unwrap());
        }

        let command = Flags::command();
        for flag in command.get_arguments().filter_map(Arg::get_long) {
            assert!(covered.contains(flag), "add --{flag} to EXAMPLES");
        }
    }
}
