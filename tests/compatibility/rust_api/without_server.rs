//! A program with `default-features = false` keeps compiling too.
//!
//! All tests of this package share its default features, so this one needs a crate of its own.

use std::fs;
use std::path::Path;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const MANIFEST: &str = r#"
[package]
name = "client-only"
edition = "2024"

[dependencies]
raftcache = { path = 'ROOT', default-features = false }

[workspace]
"#;

/// Checks a library with this source, and returns the compiler's errors if there are any.
fn check(source: &str) -> Result<(), String> {
    let package = Path::new(env!("CARGO_TARGET_TMPDIR")).join("client-only");
    fs::create_dir_all(package.join("src")).unwrap();
    fs::write(package.join("Cargo.toml"), MANIFEST.replace("ROOT", ROOT)).unwrap();
    fs::write(package.join("src/lib.rs"), source).unwrap();
    // Our lock file selects the versions that cargo has already downloaded.
    fs::copy(Path::new(ROOT).join("Cargo.lock"), package.join("Cargo.lock")).unwrap();

    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["check", "--offline", "--target-dir=target"]).current_dir(package);
    let output = cargo.output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

#[test]
fn each_path_of_0_7_compiles_without_the_feature_server() {
    if let Err(errors) = check(include_str!("client_paths_of_0_7.rs")) {
        panic!("{errors}");
    }

    let errors = check("pub use raftcache::server;").unwrap_err();
    assert!(errors.contains("unresolved import `raftcache::server`"), "{errors}");
}
