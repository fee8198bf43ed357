//! The build script. It finds the commit and its date for `--version`, and a lower bound for the
//! time on any correct clock. It tells the tests whether they are optimised. On Windows, it also
//! sets the size of the main thread's stack.

use std::path::Path;
use std::process::Command;

/// The profiles whose binaries leave the checkout, and so name their commit. In any other, that
/// would make each commit compile the whole crate again.
const DISTRIBUTED_PROFILES: [&str; 2] = ["release", "lto"];

fn main() {
    println!("cargo::rerun-if-changed=tools/build.rs");
    let source = find_source().unwrap_or_else(|| "unknown commit".to_owned());
    println!("cargo::rustc-env=RAFTCACHE_SOURCE={source}");
    println!("cargo::rustc-env=RAFTCACHE_BUILT_MS={}", built_s() * 1000);

    // Slow tests run fewer cases with this; see tests/support/tiers.rs.
    println!("cargo::rustc-check-cfg=cfg(unoptimized)");
    if std::env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        println!("cargo::rustc-cfg=unoptimized");
    }

    enlarge_stack();
}

/// The commit that `--version` names, if the profile names one.
fn find_source() -> Option<String> {
    let profile = profile()?;
    if !DISTRIBUTED_PROFILES.contains(&profile.as_str()) {
        return None;
    }
    from_git().or_else(from_package)
}

/// The name of the profile's folder, which holds the folder `build`. Cargo's variable `PROFILE`
/// won't do, because it says `release` for each profile that inherits from that one.
fn profile() -> Option<String> {
    let output = std::env::var_os("OUT_DIR")?;
    let build = Path::new(&output).ancestors().find(|folder| folder.ends_with("build"))?;
    let name = build.parent()?.file_name()?;
    name.to_str().map(str::to_owned)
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
/// ahead at the commit. A profile that names no commit keeps the bound of an earlier one, which is
/// still a lower bound.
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
