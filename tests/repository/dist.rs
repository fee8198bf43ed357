//! Checks that the files in `tools/dist` agree with the binaries. `tests/packages/checks` runs them.

use std::fs;
use std::process::Command;

use raftcache::server::Flags;

use crate::tools::find_version;

const CACHED: &str = env!("CARGO_BIN_EXE_cached");

fn read(path: &str) -> String {
    fs::read_to_string(format!("{}/tools/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn all_packages_have_the_version_of_the_binaries() {
    for path in
        ["dist/chart/Chart.yaml", "clients/python/pyproject.toml", "clients/node/package.json"]
    {
        let text = read(path).replace(['"', ' ', ','], "").replace('=', ":");
        assert!(text.contains(concat!("\nversion:", env!("CARGO_PKG_VERSION"), "\n")), "{path}");
    }
}

#[test]
fn every_example_of_a_setting_is_a_flag() {
    let text = read("dist/cached.env");
    let settings = text.lines().filter_map(|line| line.strip_prefix("#CACHED_")?.split_once('='));
    let names: Vec<_> = settings.map(|(name, _)| format!("CACHED_{name}")).collect();
    assert!(names.len() > 10, "only {names:?} were found");
    assert_eq!(Flags::unknown_variables(names.into_iter()), [""; 0]);
}

#[test]
fn man_pages_and_completions_are_made_from_the_flags() {
    let share = tempfile::tempdir().unwrap();
    for binary in [CACHED, env!("CARGO_BIN_EXE_cachecli")] {
        let run = |dir| Command::new(binary).arg("--generate").arg(dir).output().unwrap();
        assert!(run(share.path()).status.success());
        let refused = run(CACHED.as_ref());
        assert_eq!(refused.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot write to"));
    }
    for (file, word) in [
        ("man/man1/cached.1", "CACHED_PEER_LISTEN"),
        ("man/man1/cached-restore.1", "without\\-users"),
        ("man/man1/cachecli.1", "Exit codes"),
        ("bash-completion/completions/cached", "--peer-listen"),
        ("zsh/site-functions/_cachecli", "can-stop"),
        ("fish/vendor_completions.d/cached.fish", "allkeys-lru"),
    ] {
        assert!(fs::read_to_string(share.path().join(file)).unwrap().contains(word), "{file}");
    }
}

#[test]
fn systemd_accepts_the_service_and_finds_it_hardened() {
    // The output begins like "systemd 252".
    let has_offline = |text: &str| text.split_whitespace().nth(1) >= Some("250");
    let Some(tool) = find_version("systemd-analyze", "in version 250 or later", has_offline) else {
        return;
    };

    let folder = tempfile::tempdir().unwrap();
    let unit = read("dist/cached.service").replace("=/usr/bin/cached", &format!("=\"{CACHED}\""));
    fs::write(folder.path().join("cached.service"), unit).unwrap();
    for check in ["verify", "security --offline=true --threshold=20"] {
        let mut command = Command::new(&tool);
        command.args(check.split(' ')).arg("./cached.service").current_dir(folder.path());
        let output = command.arg("--man=no").output().unwrap();
        // systemd only warns about a setting that it doesn't know, and names the file then.
        let is_clean = !String::from_utf8_lossy(&output.stderr).contains("cached.service");
        assert!(output.status.success() && is_clean, "{output:?}");
    }
}
