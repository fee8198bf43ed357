//! Finds third-party tools, and skips a test that lacks one. `tools/test.sh` counts those tests.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The value of `PATH`, followed by the folders into which `.ci/install` puts tools.
pub fn search_path() -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let servers = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("servers");
    let installed = ["redis", "valkey", "rclone"].map(|name| servers.join(name).join("bin"));
    std::env::join_paths(std::env::split_paths(&path).chain(installed)).expect("valid folders")
}

/// Returns the full path of a tool in any version, or skips the test.
#[track_caller]
pub fn find(name: &str) -> Option<PathBuf> {
    find_version(name, "in any version", |_| true)
}

/// Returns the full path of a tool whose output for `--version` fits, or skips the test. `wanted`
/// describes the fitting versions.
#[track_caller]
pub fn find_version(name: &str, wanted: &str, fits: impl Fn(&str) -> bool) -> Option<PathBuf> {
    for folder in std::env::split_paths(&search_path()) {
        let path = folder.join(name);
        let output = Command::new(&path).arg("--version").output();
        if output.is_ok_and(|output| fits(&String::from_utf8_lossy(&output.stdout))) {
            return Some(path);
        }
    }

    skip(&format!("{name} is not installed {wanted}; .ci/install installs it"));
    None
}

/// Says that a test is skipped. With `CI=true` the test fails instead, so that a green run has
/// checked everything.
#[track_caller]
pub fn skip(reason: &str) {
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(!is_ci, "{reason}; with CI=true, no test may be skipped");
    skip_for_kernel(reason);
}

/// Says that a test is skipped, because the kernel lacks or forbids something. No installation can
/// change that, so this is allowed in CI too.
pub fn skip_for_kernel(reason: &str) {
    let thread = std::thread::current();
    let line = format!("skipped: {}: {reason}\n", thread.name().unwrap_or_default());
    // The test harness would hide what `eprintln!` prints.
    let _ = std::io::stderr().write_all(line.as_bytes());
}
