//! The manual's examples for the Rust client compile with `default-features = false`, and its lock and
//! its queue work against a node.
//!
//! All tests of this package share its default features, so these programs need a crate of their own.
//! The example that runs a node is a doc test, because `server::config` includes its page.

use std::collections::BTreeMap;
use std::fs;
use std::io::read_to_string;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::LazyLock;

use crate::differential::ask;
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const PAGE: &str = include_str!("../../tools/clients/rust/README.md");

/// The dependencies are those that the page tells its reader to add.
const MANIFEST: &str = r#"
[package]
name = "client-only"
edition = "2024"

[dependencies]
raftcache = { path = 'ROOT', default-features = false }
tokio = { version = "1", features = ["rt", "macros", "time"] }

[profile.dev]
debug = false
incremental = false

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

/// The addresses in the page's programs, and the code that replaces them.
const ADDRESSES: &str = r#"["127.0.0.1:3001", "127.0.0.1:3002", "127.0.0.1:3003"]"#;
const ADDRESS_FROM_ARGUMENT: &str = "std::env::args().skip(1)";

/// The work of the lock's holder, and the code that replaces it to simulate an expiry: another
/// holder gets the lock during the work.
const WORK: &str = r#"println!("writing the report with token {version}");"#;
const LOSS_OF_LOCK: &str = r#"cache.set(key.clone(), "other".into()).await?;"#;

/// The folder of the package that has all programs. One build serves all tests.
static PACKAGE: LazyLock<PathBuf> = LazyLock::new(build_package);

/// Returns the page's blocks of Rust by the name in their fence. Each one is a whole program, which
/// gets the address of a node as its argument. The block without a name is `hello`.
fn programs() -> BTreeMap<&'static str, String> {
    let mut programs = BTreeMap::new();
    let blocks = PAGE.split("```").skip(1).step_by(2);
    for block in blocks.filter_map(|block| block.strip_prefix("rust")) {
        let (name, code) = block.split_once('\n').unwrap();
        let name = if name.is_empty() { "hello" } else { name.trim() };
        let earlier = programs.insert(name, replaced(code, ADDRESSES, ADDRESS_FROM_ARGUMENT));
        assert!(earlier.is_none(), "two blocks have the name `{name}`");
    }
    programs
}

/// Replaces a text that the code has to contain.
fn replaced(code: &str, old: &str, new: &str) -> String {
    assert!(code.contains(old), "this program no longer has `{old}`:\n{code}");
    code.replace(old, new)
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

/// Writes the package and builds its programs. Returns its folder.
fn build_package() -> PathBuf {
    let package = Path::new(env!("CARGO_TARGET_TMPDIR")).join("client-only");
    let _ = fs::remove_dir_all(package.join("src"));
    fs::create_dir_all(package.join("src/bin")).unwrap();
    fs::write(package.join("Cargo.toml"), MANIFEST.replace("ROOT", ROOT)).unwrap();
    // Our lock file selects the versions that cargo has already downloaded.
    fs::copy(Path::new(ROOT).join("Cargo.lock"), package.join("Cargo.lock")).unwrap();

    let mut programs = programs();
    let lost_lock = replaced(&programs["lock"], WORK, LOSS_OF_LOCK);
    programs.insert("lost_lock", lost_lock);
    programs.insert("snippets", program_of_snippets());
    for (name, code) in programs {
        fs::write(package.join(format!("src/bin/{name}.rs")), code).unwrap();
    }

    let output = build(&package, "--bins");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    package
}

/// Builds the targets that this flag of cargo selects.
fn build(package: &Path, targets: &str) -> Output {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--offline", "--target-dir=target", targets]).current_dir(package);
    cargo.output().unwrap()
}

/// A running program of the package. It is killed when a test fails.
struct Program(Child);

impl Program {
    fn start(package: &Path, name: &str, address: &str) -> Self {
        let mut command = Command::new(package.join("target/debug").join(name));
        Self(command.arg(address).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Waits until the program has succeeded, and returns what it has printed.
    fn finish(mut self) -> String {
        let printed = read_to_string(self.0.stdout.take().unwrap()).unwrap();
        assert!(self.0.wait().unwrap().success(), "the program has failed after {printed:?}");
        printed
    }

    /// Kills the program, and returns what it has printed.
    fn kill(mut self) -> String {
        self.0.kill().unwrap();
        read_to_string(self.0.stdout.take().unwrap()).unwrap()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_examples_of_the_client_compile_without_the_feature_server() {
    let package = &*PACKAGE;

    // An example isn't among the targets of `--bins`, so its error affects no other test.
    fs::create_dir_all(package.join("examples")).unwrap();
    fs::write(package.join("examples/server.rs"), "use raftcache::server;\nfn main() {}").unwrap();
    let errors = String::from_utf8(build(package, "--example=server").stderr).unwrap();
    assert!(errors.contains("unresolved import `raftcache::server`"), "{errors}");
}

#[test]
fn the_lock_has_rising_tokens_and_one_holder_who_releases_only_its_own_lock() {
    let package = &*PACKAGE;
    let cluster = Cluster::one(&[]);
    let address = &cluster.nodes[0].address;
    let mut client = RespClient::to(address);
    let run = |name: &str| Program::start(package, name, address).finish();
    let take_token = || run("lock").split_whitespace().last().unwrap().parse::<u64>().unwrap();

    let first = take_token();
    let second = take_token();
    assert!(0 < first && first < second, "the tokens are {first} and {second}");
    assert_eq!(ask(&mut client, "EXISTS report:lock").text(), ":0");

    run("lost_lock");
    assert_eq!(run("lock"), "", "the lock has two holders");
    assert_eq!(ask(&mut client, "GET report:lock").text(), "$other");
}

#[test]
fn the_worker_handles_the_jobs_that_a_crash_has_left_on_its_list_and_then_new_jobs() {
    let package = &*PACKAGE;
    let cluster = Cluster::one(&[]);
    let address = &cluster.nodes[0].address;
    let mut client = RespClient::to(address);
    let produce = || Program::start(package, "producer", address).finish();

    // The worker's list has a job that was deleted, and a job that is still stored.
    assert_eq!(ask(&mut client, "LPUSH {mail}:taken:worker-1 {mail}:job:deleted").text(), ":1");
    produce();
    let abandoned = ask(&mut client, "LMOVE {mail}:queue {mail}:taken:worker-1 RIGHT LEFT");
    assert_eq!(abandoned.text(), "${mail}:job:1");

    let worker = Program::start(package, "worker", address);
    produce();
    eventually("the worker handles both jobs", || {
        let sent = ask(&mut client, "GET {mail}:sent").text();
        if sent == "$2" { Ok(()) } else { Err(sent) }
    });
    assert_eq!(worker.kill(), "sending mail to ada@example.com\n".repeat(2));

    let left = "EXISTS {mail}:queue {mail}:taken:worker-1 {mail}:job:1 {mail}:job:2";
    assert_eq!(ask(&mut client, left).text(), ":0");
}

/// Cargo removes from the copied lock file what the package doesn't need.
#[test]
fn a_program_with_only_the_client_builds_neither_clap_nor_rcgen() {
    let locked = fs::read_to_string(PACKAGE.join("Cargo.lock")).unwrap();
    let is_built = |name| locked.contains(&format!("name = \"{name}\""));
    assert!(is_built("rustls"));
    assert!(!is_built("clap") && !is_built("rcgen"));
}
