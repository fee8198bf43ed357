//! Reads the settings of a node from flags and environment variables, and checks them.
//!
//! This folder reads the files that flags name. It listens on no port, and writes nothing.
//!
//! # Adding a flag
//!
//! `--listen-sentinel` is an example to search for.
//!
//! 1. Add a field to `Flags` in `flags.rs`, or to one of its groups, such as `ClientFlags` in
//!    `clients.rs`. Give it a variable `CACHED_…` and a `help_heading`. Its doc comment is its
//!    help, whose first paragraph has to fit on one line of `cached -h`.
//! 2. Add its value to `Settings`, and an example to `EXAMPLES`, in `settings.rs`. Set the value in
//!    `Settings::try_from` in this file. If the flag names a file, also add it to `named_files`, so
//!    that a rebuild doesn't move that file.
//! 3. Read it from `settings` in `server`, and pass it to the pure layers as a value.
//! 4. If Redis has such a setting, change its row in `redis/table.rs`. If most installations need
//!    it, add it to `cached.env` and the chart in `tools/dist`.
//! 5. Run `make docs`, and write its range into its new row of `src/docs/reference/flags.md`.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/reference/flags.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/reference/configuration.md"))]

pub(super) mod addresses;
mod clients;
pub mod credentials;
mod flags;
mod history;
mod mistakes;
pub(super) mod other_servers;
mod peer_limits;
pub mod redis;
mod settings;
pub mod variables;

use std::path::PathBuf;
use std::time::Duration;

use super::system::{memory, platform};
use crate::acl::exposure::Exposure;
use crate::protocol::http::HttpSettings;
use crate::raft::{Membership, ReadMode};
use crate::replica::group::Run;
use crate::request::MemoryLimit;
use crate::request::shards::FIRST_NAME;
use crate::tls::{OtherFiles, Tls, TlsMode};
use crate::util::{address, command_line};
use addresses::{
    elements, listen_and_advertise, parse_addresses, parse_join_address, refuse_password,
};
use credentials::Credentials;
use flags::{BootstrapFlag, PROTECTED_MODE, ReadModeFlag};
pub use flags::{EXIT_WITH_STDIN, Flags};
pub use peer_limits::PeerLimits;
pub use settings::Settings;

impl TryFrom<Flags> for Settings {
    type Error = String;

    fn try_from(flags: Flags) -> Result<Self, String> {
        if let Some(name) = &flags.id {
            check_name(name)?;
        }
        let (listen, advertise) =
            listen_and_advertise("--listen", &flags.listen, &flags.advertise)?;
        let (peer_listen, peer_advertise) =
            listen_and_advertise("--peer-listen", &flags.peer_listen, &flags.peer_advertise)?;
        flags.clients.check_advertised(&advertise)?;
        let join = join_addresses(&flags)?;
        let has_peer_advertise =
            flags.peer_advertise.as_ref().is_some_and(|given| !given.is_empty());

        if flags.read_replica && join.is_empty() {
            return Err(
                "--read-replica also needs --join: name members of the cluster to copy the data from"
                    .into(),
            );
        }

        let like_redis = flags.like_redis.as_deref();
        let requirepass = like_redis.and_then(|start| start.requirepass.password.clone());
        let missing_password =
            flags.credentials.missing_password().filter(|_| requirepass.is_none());
        if let Some(reason) = missing_password {
            log::warn!("{reason}, so this node has no password and won't bootstrap a cluster");
        }
        let mistakes = mistakes::of_flags(&flags);
        for warning in &mistakes {
            log::warn!("{warning}");
        }

        let bootstrap = flags.bootstrap == BootstrapFlag::Auto && missing_password.is_none();
        let credentials = match requirepass {
            Some(password) => Some(Credentials::new(flags.credentials.user.clone(), password)?),
            None => Credentials::load(&flags.credentials)?,
        };

        let files = named_files(&flags);
        let has_client_ca = flags.tls_client_ca.is_some();
        let other_tls_files = OtherFiles {
            client_ca: flags.tls_client_ca,
            intermediates: like_redis.and_then(|start| start.ca_file.clone()),
        };

        let mut clients = flags.clients.limits();
        if let Some(like_redis) = like_redis {
            clients.set_output_limit(like_redis.tunables.clients.output_limit_bytes);
        }
        let announced = |advertised: &Option<String>, bound: &Option<String>| {
            advertised.as_deref().or(bound.as_deref()).map_or(0, address::port_of)
        };

        let hosts = elements(&flags.http_host).chain([&*advertise]).map(str::to_owned).collect();

        let mut settings = Self {
            is_named: flags.id.is_some(),
            // The id 0 stands for an unknown process instance.
            run: Run((platform::random_u128() as u64).max(1)),
            name: flags.id.unwrap_or_else(|| "node1".to_owned()),
            advertise,
            listen,
            listen_cashe: parse_addresses("--listen-cashe", &flags.listen_cashe)?,
            peer_listen,
            peer_advertise,
            has_peer_advertise,
            has_peer_port_of_image: flags.has_peer_port_of_image,
            exposure: Exposure {
                has_client_ca,
                requires_peer_tls: flags.peer_tls == TlsMode::Only,
                has_protected_mode: has_protected_mode(like_redis)?,
                ..Exposure::default()
            },
            join,
            rebuild: flags.rebuild,
            repair: flags.repair == "auto",
            bootstrap,
            tls: Tls::load_with(flags.tls, other_tls_files)
                .map_err(|error| format!("cannot use TLS: {error}"))?,
            credentials,
            http: HttpSettings { is_monitoring_open: flags.monitoring == "open", hosts },
            data_dir: flags.data_dir,
            read_mode: match flags.read_mode {
                ReadModeFlag::Lease => ReadMode::Lease,
                ReadModeFlag::ReadIndex => ReadMode::ReadIndex,
            },
            request_timeout: Duration::from_millis(flags.request_timeout_ms),
            clients,
            is_memory_default: flags.max_memory_bytes.is_none(),
            machine_limit_bytes: memory::machine_limit(
                memory::system_bytes(),
                flags.max_memory_bytes,
            ),
            memory: MemoryLimit {
                bytes: flags.max_memory_bytes.unwrap_or_else(|| memory::system_bytes() / 2),
                eviction: flags.max_memory_policy,
            },
            segment_bytes: flags.segment_bytes,
            snapshot_log_bytes: flags.snapshot_log_bytes,
            files,
            missing_password,
            mistakes,
            sentinel_name: flags.clients.sentinel_name,
            sentinel_port: announced(
                &flags.clients.advertise_sentinel,
                &flags.clients.listen_sentinel,
            ),
            cluster_port: announced(
                &flags.clients.advertise_cluster,
                &flags.clients.listen_cluster,
            ),
            listen_sentinel: flags.clients.listen_sentinel,
            listen_cluster: flags.clients.listen_cluster,
            shard: flags.shard.filter(|name| name != FIRST_NAME),
            history: flags.history.limits(),
            requires_peer_tls: flags.peer_tls == TlsMode::Only,
            read_replica: flags.read_replica,
            has_default_data_dir: flags.has_default_data_dir,
            like_redis: like_redis.cloned(),
            tunables: like_redis.map(|start| start.tunables).unwrap_or_default(),
        };

        if has_client_ca {
            check_peers_are_authenticated(&settings)?;
        }
        if let Some(warning) = settings.password_contradiction() {
            log::warn!("{warning}");
            settings.mistakes.push(warning);
        }
        Ok(settings)
    }
}

/// Whether protected mode is on, as it is by default.
fn has_protected_mode(like_redis: Option<&redis::LikeRedis>) -> Result<bool, String> {
    if let Some(is_on) = like_redis.and_then(|start| start.protected_mode) {
        return Ok(is_on);
    }

    match command_line::variable(PROTECTED_MODE) {
        None => Ok(true),
        Some(value) if value.eq_ignore_ascii_case("yes") => Ok(true),
        Some(value) if value.eq_ignore_ascii_case("no") => Ok(false),
        Some(value) => Err(format!("{PROTECTED_MODE}: {value:?} is neither yes nor no")),
    }
}

/// Returns the files that the flags name.
fn named_files(flags: &Flags) -> Vec<PathBuf> {
    let ca_of_redis = flags.like_redis.as_ref().and_then(|start| start.ca_file.clone());
    let files = [
        &flags.log_file,
        &flags.credentials.password_file,
        &flags.tls.tls_cert,
        &flags.tls.tls_key,
        &flags.tls.tls_ca,
        &flags.tls_client_ca,
        &ca_of_redis,
    ];
    files.into_iter().flatten().cloned().collect()
}

/// Refuses to demand certificates of clients at a node that has to let other nodes in, and has
/// nothing by which it could tell them from any other caller.
fn check_peers_are_authenticated(settings: &Settings) -> Result<(), String> {
    let is_single = settings.join.is_empty() && settings.shard.is_none();
    if is_single || settings.credentials.is_some() || settings.requires_peer_tls {
        return Ok(());
    }
    Err("with --join or --shard, --tls-client-ca also needs a password or --peer-tls only: \
         otherwise anyone without a certificate could join as a node, and would get all data"
        .to_owned())
}

/// Returns the addresses of `--join`.
fn join_addresses(flags: &Flags) -> Result<Vec<String>, String> {
    refuse_password("--join", &flags.join.join(","))?;
    let join = elements(&flags.join).map(parse_join_address).collect::<Result<Vec<_>, _>>()?;

    if flags.rebuild && join.is_empty() {
        return Err(
            "--rebuild also needs --join: name members of the cluster to rebuild the node from"
                .into(),
        );
    }
    // A script may have produced an empty list. This node must not create a cluster then.
    if !flags.join.is_empty() && join.is_empty() {
        return Err(
            "--join is empty: name a member, or leave the flag out to create a new cluster".into(),
        );
    }
    Ok(join)
}

/// Checks the name of a node.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > Membership::TEXT_LIMIT_BYTES {
        return Err("--id: a name needs 1 to 255 bytes".into());
    }
    if name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(format!("--id: {name:?} contains a space; write node-1, for example"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::request::EvictionPolicy;

    fn parse(args: &[&str]) -> Result<Settings, String> {
        let args = std::iter::once("cached").chain(args.iter().copied());
        Flags::try_parse_from(args).map_err(|error| error.to_string())?.try_into()
    }

    #[test]
    fn the_flags_about_clients_become_their_limits() {
        let times_s = |args| {
            let limits = parse(args).unwrap().clients;
            [limits.idle_timeout, limits.keepalive].map(|time| time.as_secs())
        };
        assert_eq!(times_s(&[]), [0, 300]);
        assert_eq!(times_s(&["--idle-timeout-s=7", "--tcp-keepalive-s=9"]), [7, 9]);
    }

    #[test]
    fn without_flags_a_node_listens_on_loopback() {
        let config = parse(&[]).unwrap();
        assert_eq!(config.listen, ["127.0.0.1:3001"]);
        assert_eq!(config.advertise, "127.0.0.1:3001");
        assert!(config.memory.bytes > 0);
        assert_eq!(config.memory.eviction, EvictionPolicy::NoEviction);
    }

    #[test]
    fn an_address_may_have_no_host_but_needs_a_port() {
        let args = ["--listen", ":3001", "--listen", "[::1]:1,localhost:2,::1:3"];
        let config = parse(&args).unwrap();
        assert_eq!(config.listen, [":3001", "[::1]:1", "localhost:2", "[::1]:3"]);
        assert_eq!(config.advertise, "0.0.0.0:3001");
        for wrong in ["3001", "localhost", "a:b", "a:70000"] {
            let error = parse(&["--listen", wrong]).unwrap_err();
            assert!(error.contains("--listen") && error.contains(wrong), "{error}");
        }
    }

    #[test]
    fn invalid_values_are_refused() {
        let wrong: [&[&str]; 6] = [
            &["--max-connections", "0"],
            &["--max-memory-bytes", "0"],
            &["--snapshot-log-bytes", "0"],
            &["--join", "https://a:1"],
            &["--id", "a b"],
            &["--rebuild", "--join", ""],
        ];
        for args in wrong {
            assert!(parse(args).unwrap_err().contains(args[0]), "{args:?}");
        }

        for empty in ["", ",", " "] {
            assert!(parse(&["--join", empty]).unwrap_err().contains("--join is empty"));
        }
        assert_eq!(parse(&["--join", "a:1,", "--advertise", ""]).unwrap().join, ["a:1"]);
    }

    #[test]
    fn lists_take_commas_and_spaces() {
        for list in ["a:1 b:2", "a:1, b:2", " a:1 ,\tb:2,\n"] {
            let flags = ["--listen", "--peer-listen", "--listen-cashe", "--join", "--http-host"];
            let config = parse(&flags.map(|flag| [flag, list]).concat()).unwrap();
            let Settings { listen, peer_listen, listen_cashe, join, http, .. } = config;
            for elements in [listen, peer_listen, listen_cashe, join] {
                assert_eq!(elements, ["a:1", "b:2"], "{list:?}");
            }
            assert_eq!(http.hosts, ["a:1", "b:2", "a:1"], "the advertised address comes last");
        }
        assert!(parse(&["--listen", " "]).unwrap_err().contains("name an address"));
        assert!(!parse(&["--join", "a:1 u:open sesame@b:2"]).unwrap_err().contains("open"));
    }

    #[test]
    fn join_addresses_may_be_urls() {
        let join = |value| parse(&["--join", value]).unwrap().join;
        assert_eq!(join("a:1,http://b:2/,redis://c:3"), ["a:1", "b:2", "c:3"]);
        for wrong in ["redis://a:1/2", "rediss://a:1"] {
            assert!(parse(&["--join", wrong]).unwrap_err().contains("write only HOST:PORT"));
        }

        assert_eq!(join(":3001"), ["127.0.0.1:3001"]);
        assert_eq!(join("a,10.0.0.1,[::1]"), ["a:3001", "10.0.0.1:3001", "[::1]:3001"]);
        assert!(parse(&["--join", "3001"]).unwrap_err().contains("--join"));

        assert!(parse(&["--rebuild"]).unwrap_err().contains("--join"));
        let config = parse(&["--peer-listen", ":4001", "--bootstrap", "never"]).unwrap();
        assert_eq!(config.peer_advertise, "0.0.0.0:4001");
        assert!(!config.bootstrap);
    }

    #[test]
    fn errors_name_the_flag_and_its_values() {
        assert!(parse(&["--read-mode", "guess"]).unwrap_err().contains("--read-mode"));
        assert!(parse(&["--id", ""]).unwrap_err().contains("--id"));

        let loud = parse(&["--log-level", "loud"]).unwrap_err();
        assert!(loud.contains("--log-level") && loud.contains("warn, info"), "{loud}");
        assert!(parse(&["--log-level", "WARN"]).is_ok());

        let policy = parse(&["--max-memory-policy", "lru"]).unwrap_err();
        assert!(policy.contains("allkeys-lru"), "{policy}");
        let config = parse(&["--max-memory-policy", "AllKeys-LFU"]).unwrap();
        assert_eq!(config.memory.eviction, EvictionPolicy::AllKeysLfu);
        assert!(parse(&["--request-timeout-ms", "0"]).unwrap_err().contains("0"));
    }

    #[test]
    fn an_error_in_an_address_says_what_to_write() {
        for (flag, wrong, advice) in [
            ("--listen", "23790", "write 127.0.0.1:23790"),
            ("--listen", "localhost", "as in localhost:3001"),
            ("--peer-listen", "localhost", "as in localhost:4001"),
            ("--join", "a:99999", "up to 65535"),
        ] {
            let error = parse(&[flag, wrong]).unwrap_err();
            assert!(error.contains(flag) && error.contains(advice), "{error}");
        }
    }

    #[test]
    fn sizes_may_have_units() {
        let args = ["--max-memory-bytes", "1gb", "--segment-bytes", "512KB"];
        let config = parse(&[&args[..], &["--snapshot-log-bytes", "1000"]].concat()).unwrap();
        assert_eq!(config.memory.bytes, 1 << 30);
        assert_eq!((config.segment_bytes, config.snapshot_log_bytes), (512 << 10, 1000));

        let defaults = parse(&[]).unwrap();
        assert_eq!((defaults.segment_bytes, defaults.snapshot_log_bytes), (64 << 20, 64 << 20));

        let cases = [("1tb", "like 512mb or 1gb"), ("5", "the minimum is 1048576 bytes")];
        for (wrong, reason) in cases {
            let error = parse(&["--max-memory-bytes", wrong]).unwrap_err();
            assert!(error.contains(wrong) && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn misspelt_variables_are_found() {
        let names = [
            "PATH",
            "CACHED_LISTEN",
            "CACHED_LISTN",
            "CACHED_PORT_3001_TCP",
            "CACHED_SERVICE_HOST",
            EXIT_WITH_STDIN,
        ];
        let names = names.map(str::to_owned);
        assert_eq!(Flags::unknown_variables(names.into_iter()), ["CACHED_LISTN"]);
    }
}
