//! Carries the [`Extras`] of a node from `ServerConfig::try_from` to [`run`](crate::server::run).
//!
//! Programs pass only a [`ServerConfig`] between these two functions, and that can't gain a field.
//! So the process keeps the other settings in a map, which only `run` reads. It finds them by
//! [`ServerConfig::run`], which each conversion generates anew, or else by the data directory. A
//! program that changes both fields, or builds the struct itself, gets their defaults.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use super::ServerConfig;
use super::settings::{Extras, Settings};
use crate::replica::group::Run;

/// The extras of all configurations that this process has made from flags.
struct Kept {
    by_run: BTreeMap<Run, Extras>,
    /// The newest configuration of each data directory.
    by_data_dir: BTreeMap<PathBuf, Run>,
}

static KEPT: Mutex<Kept> =
    Mutex::new(Kept { by_run: BTreeMap::new(), by_data_dir: BTreeMap::new() });

/// Returns the part of the settings that programs see, and keeps the rest for [`reunite`].
pub(super) fn split_off(Settings { config, extras }: Settings) -> ServerConfig {
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    kept.by_run.insert(config.run, extras);
    kept.by_data_dir.insert(config.data_dir.clone(), config.run);
    config
}

/// Adds the settings that were split off this configuration.
pub(in crate::server) fn reunite(config: ServerConfig) -> Settings {
    let kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    let of_data_dir = || kept.by_run.get(kept.by_data_dir.get(&config.data_dir)?);

    // The entry stays, because a program may call `run` again with a clone after an error.
    let extras = kept.by_run.get(&config.run).or_else(of_data_dir).cloned().unwrap_or_default();
    Settings { config, extras }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use clap::{Arg, CommandFactory, Parser};

    use super::*;
    use crate::server::config::Flags;
    use crate::tls::Authority;

    /// `main.rs` applies these flags to the whole process, before it calls `run`.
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
        "--read-mode=read-index",
        "--request-timeout-ms=1",
        "--max-connections=1",
        "--idle-timeout-s=1",
        "--tcp-keepalive-s=1",
        "--plain-lines=redis",
        "--io-threads=64",
        "--sentinel-name=other",
        "--listen-sentinel=127.0.0.1:1",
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
    fn every_flag_reaches_run_through_the_server_config() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        write_secrets(dir);
        let seen_by_run =
            |args: &[&str]| describe(reunite(ServerConfig::try_from(flags(dir, args)).unwrap()));

        let mut covered = BTreeSet::from(OF_THE_PROCESS);
        for example in EXAMPLES {
            let args = Vec::from_iter(example.split(' '));
            let (last, earlier) = args.split_last().unwrap();
            let seen = seen_by_run(&args);
            assert!(seen != seen_by_run(earlier), "{last} doesn't reach `run`");
            assert_eq!(seen, describe(Settings::try_from(flags(dir, &args)).unwrap()), "{last}");
            covered.insert(last.trim_start_matches('-').split('=').next().unwrap());
        }

        let command = Flags::command();
        for flag in command.get_arguments().filter_map(Arg::get_long) {
            assert!(covered.contains(flag), "add --{flag} to EXAMPLES");
        }
    }

    #[test]
    fn a_program_that_changes_the_data_directory_or_the_run_keeps_its_flags() {
        let temp = tempfile::tempdir().unwrap();
        let config = |args: &[&str]| ServerConfig::try_from(flags(temp.path(), args)).unwrap();
        let shard_of = |config| reunite(config).extras.shard;
        let first = config(&["--shard=a"]);
        let second = config(&["--shard=b"]);

        let moved = ServerConfig { data_dir: temp.path().join("other"), ..first.clone() };
        assert_eq!(shard_of(moved).as_deref(), Some("a"));
        assert_eq!(shard_of(first).as_deref(), Some("a"), "a later one had the same directory");
        assert_eq!(shard_of(ServerConfig { run: Run(7), ..second }).as_deref(), Some("b"));
    }

    #[test]
    fn the_nodes_of_one_process_keep_their_own_flags() {
        let temp = tempfile::tempdir().unwrap();
        let config = |args: &[&str]| ServerConfig::try_from(flags(temp.path(), args)).unwrap();
        let first = config(&["--shard=a"]);
        let second = config(&["--shard=b", "--data-dir=DIR/other"]);
        assert_eq!(reunite(first.clone()).extras.shard.as_deref(), Some("a"));
        assert_eq!(reunite(second).extras.shard.as_deref(), Some("b"));
        assert_eq!(reunite(first).extras.shard.as_deref(), Some("a"), "a second start");
    }
}
