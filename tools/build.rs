//! The build script. It finds the commit and its date for `--version`, and a lower bound for the
//! time on any correct clock. On Windows, it also sets the size of the main thread's stack.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=tools/build.rs");
    let source = from_git().or_else(from_package).unwrap_or_else(|| "unknown commit".to_owned());
    println!("cargo::rustc-env=RAFTCACHE_SOURCE={source}");
    println!("cargo::rustc-env=RAFTCACHE_BUILT_MS={}", built_s() * 1000);
    enlarge_stack();
}

/// The event loop runs on the main thread, whose stack has 8 MiB on Linux and macOS. Windows takes
/// the size from the binary, and its linkers choose 1 or 2 MiB.
fn enlarge_stack() {
    const STACK_BYTES: usize = 8 << 20;
    let target = std::env::var("TARGET").unwrap_or_default();
    if target.ends_with("windows-msvc") {
        println!("cargo::rustc-link-arg-bins=/STACK:{STACK_BYTES}");
    } else if target.contains("windows") {
        println!("cargo::rustc-link-arg-bins=-Wl,--stack,{STACK_BYTES}");
    }
}

/// The time of the commit keeps the build reproducible. A day is subtracted, in case the clock was
/// ahead at the commit.
fn built_s() -> u64 {
    let committed = git(&["log", "-1", "--no-show-signature", "--format=%ct"]);
    let now_s = std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs());
    let committed_s = committed.and_then(|text| text.parse().ok()).unwrap_or(now_s);
    committed_s.min(now_s).saturating_sub(24 * 60 * 60)
}

fn from_git() -> Option<String> {
    // A copy of the sources may lie inside another project's repository.
    if !Path::new(".git").exists() {
        return None;
    }
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // A missing file would make cargo build again each time.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["log", "-1", "--no-show-signature", "--abbrev=7", "--format=%h %cs"])
}

/// `cargo package` records the commit, but not its date.
fn from_package() -> Option<String> {
    let info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let commit = info.split('"').skip_while(|&part| part != "sha1").nth(2)?;
    commit.get(..7).map(str::to_owned)
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
