//! The manual's examples for the Rust client compile, in a program with `default-features = false`.
//!
//! All tests of this package share its default features, so these programs need a crate of their own.
//! The example that runs a node is a doc test, because `server::config` includes its page.

use std::fs;
use std::path::Path;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const PAGE: &str = include_str!("../../tools/clients/rust/README.md");

/// The dependencies are those that the page tells its reader to add.
const MANIFEST: &str = r#"
[package]
name = "client-only"
edition = "2024"

[dependencies]
raftcache = { path = 'ROOT', default-features = false }
tokio = { version = "1", features = ["rt", "macros"] }

[workspace]
"#;

/// Surrounds the code that the page has within its sentences.
const PROGRAM_FOR_SNIPPETS: &str = r#"
use raftcache::client::{Client, Error, Trust};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    SNIPPETS
    Ok(())
}
"#;

/// Returns the page's blocks of Rust. Each one is a whole program.
fn programs() -> Vec<&'static str> {
    let blocks = PAGE.split("```").skip(1).step_by(2);
    let rust_blocks = blocks.filter(|block| block.starts_with("rust"));
    rust_blocks.map(|block| block.split_once('\n').unwrap().1).collect()
}

/// Returns the code within the page's sentences and tables that begins with this prefix.
fn snippets(prefix: &str) -> Vec<&'static str> {
    let prose = PAGE.split("```").step_by(2);
    let spans = prose.flat_map(|text| text.split('`').skip(1).step_by(2));
    let found = Vec::from_iter(spans.filter(|span| span.starts_with(prefix)));
    assert!(!found.is_empty(), "the page no longer shows `{prefix}…`");
    found
}

/// Returns a program that uses each error and each `Trust` that the page names.
fn program_of_snippets() -> String {
    let mut statements = String::new();
    for variant in snippets("Error::") {
        statements += &format!("let _ = |error: Error| matches!(error, {variant} {{ .. }});\n");
    }
    for trust in snippets("Trust::") {
        statements += &format!("let _ = Client::new([\"a:1\"]).with_tls({trust});\n");
    }
    PROGRAM_FOR_SNIPPETS.replace("SNIPPETS", &statements)
}

/// Checks a program without running it, and returns the compiler's errors if there are any.
fn check(program: &str) -> Result<(), String> {
    let package = Path::new(env!("CARGO_TARGET_TMPDIR")).join("client-only");
    let _ = fs::remove_dir_all(package.join("src"));
    fs::create_dir_all(package.join("src")).unwrap();
    fs::write(package.join("Cargo.toml"), MANIFEST.replace("ROOT", ROOT)).unwrap();
    fs::write(package.join("src/main.rs"), program).unwrap();
    // Our lock file selects the versions that cargo has already downloaded.
    fs::copy(Path::new(ROOT).join("Cargo.lock"), package.join("Cargo.lock")).unwrap();

    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["check", "--offline", "--target-dir=target"]).current_dir(package);
    let output = cargo.output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

#[test]
fn the_examples_of_the_client_compile_without_the_feature_server() {
    let programs = programs();
    assert!(!programs.is_empty(), "the page has no block of Rust");
    for program in programs.into_iter().chain([program_of_snippets().as_str()]) {
        if let Err(errors) = check(program) {
            panic!("{program}\n{errors}");
        }
    }

    let errors = check("use raftcache::server;\nfn main() {}").unwrap_err();
    assert!(errors.contains("unresolved import `raftcache::server`"), "{errors}");
}
