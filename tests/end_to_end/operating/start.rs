//! How a node starts, and when it refuses to. It then explains the reason in the last line of its
//! log, exits with a code other than 0, and changes no file.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use clap::CommandFactory;
use raftcache::server::Flags;

use crate::support::processes::{
    Cluster, Node, User, cachecli_command, cached, contents, eventually,
};

/// Runs a command until it exits. If the node keeps running, it exits together with this test.
fn run(mut command: Command) -> Output {
    let mut child = command
        .env("CACHED_EXIT_WITH_STDIN", "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("cached can be started");
    eventually("the process exits", || {
        child.try_wait().map_err(|error| error.to_string())?.ok_or("it runs".to_owned())
    });
    child.wait_with_output().expect("the process has exited")
}

/// The command of a node, with another name and data directory.
pub fn command_like(node: &Node, id: &str, data_dir: &Path) -> Command {
    let mut command = cached();
    command.args(["--id", id, "--listen", &node.address]).arg("--data-dir").arg(data_dir);
    // The node's own port may be in use.
    command.args(["--peer-listen", &node.peer_address.replace(":4", ":5")]);
    command
}

/// Checks that a command fails, and that the last line of its log contains all of these words.
pub fn assert_refuses(command: Command, words: &[&str]) {
    let output = run(command);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let code = output.status.code();
    assert!(code.is_some_and(|code| code != 0), "{code:?}: {stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
    let last = stderr.lines().last().unwrap_or_default();
    assert!(last.starts_with("cached: "), "{stderr}");
    for word in words {
        assert!(last.contains(word), "{word}: {stderr}");
    }
}

/// Returns a stopped node with some data, and the contents of its directory.
fn stopped_node() -> (Cluster, Vec<(std::path::PathBuf, Vec<u8>)>) {
    let mut cluster = Cluster::one(&["--segment-bytes", "65536"]);
    let mut user = cluster.user();
    user.set("first", "the needle in this haystack").expect("the write succeeds");
    for number in 0..50 {
        user.set(&format!("key {number}"), "value").expect("the write succeeds");
    }
    assert!(cluster.nodes[0].sigterm().success());
    let before = contents(&cluster.nodes[0].data_dir);
    (cluster, before)
}

#[test]
fn an_address_in_use_is_reported() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let dir = cluster.dir.path().join("another");
    assert_refuses(
        command_like(node, "another", &dir),
        &["cannot listen", &node.address, "in use"],
    );
    assert!(!dir.exists(), "no directory is created");
}

#[test]
fn a_directory_in_use_is_reported() {
    let mut cluster = Cluster::one(&[]);
    let second = cluster.add();
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[second]);
    assert_refuses(
        command_like(second, &first.name, &first.data_dir),
        &["in use by another process", "node1"],
    );
    cluster.user().set("a", "b").expect("the running node still works");
}

#[test]
fn a_directory_of_another_node_is_refused() {
    let (cluster, before) = stopped_node();
    let node = &cluster.nodes[0];
    assert_refuses(
        command_like(node, "node2", &node.data_dir),
        &["node1", "node2", "right directory"],
    );
    assert!(contents(&node.data_dir) == before, "the files are unchanged");
}

#[test]
fn a_file_instead_of_a_directory_is_reported() {
    let mut cluster = Cluster::one(&[]);
    let second = cluster.add();
    let file = cluster.dir.path().join("file");
    fs::write(&file, "text").expect("a file");
    let words = ["data directory", "file", "not a directory"];
    assert_refuses(command_like(&cluster.nodes[second], "node2", &file), &words);
    assert_refuses(command_like(&cluster.nodes[second], "node2", &file.join("below")), &words);
    assert_eq!(fs::read(&file).expect("a file"), b"text");
}

/// One bit of an acknowledged write has changed.
#[test]
fn a_damaged_journal_is_refused() {
    let (cluster, _) = stopped_node();
    let node = &cluster.nodes[0];
    let needle = b"the needle in this haystack";
    let damaged = contents(&node.data_dir).into_iter().find_map(|(path, content)| {
        let at = content.windows(needle.len()).position(|bytes| bytes == needle)?;
        Some((path, content, at))
    });
    let (path, mut content, at) = damaged.expect("the write-ahead log holds the value");
    content[at] ^= 1;
    fs::write(&path, &content).expect("the write-ahead log can be written");
    let before = contents(&node.data_dir);
    let file = path.file_name().expect("a name").to_string_lossy().into_owned();
    let command = || command_like(node, &node.name, &node.data_dir);
    assert_refuses(command(), &["damaged", &file, "refusing to guess", "--rebuild"]);
    assert!(contents(&node.data_dir) == before, "the files are unchanged");
    assert_refuses(command(), &["damaged"]);
}

/// Without the identity, it is unknown which node the data belongs to. The node must not begin with
/// a new log beside it. It must not join either, because the cluster would remove the member that
/// it was.
#[test]
fn a_missing_identity_is_reported() {
    let (cluster, _) = stopped_node();
    let node = &cluster.nodes[0];
    fs::remove_file(node.data_dir.join("identity")).expect("the file can be removed");
    let before = contents(&node.data_dir);
    let command = || command_like(node, &node.name, &node.data_dir);
    assert_refuses(command(), &["journal-", "no identity file", "--rebuild"]);
    let mut joins = command();
    joins.args(["--join", &node.address]);
    assert_refuses(joins, &["journal-", "no identity file", "--rebuild"]);
    assert!(contents(&node.data_dir) == before, "the files are unchanged");
    // The node doesn't use a directory with files of another program either.
    let other = cluster.dir.path().join("other");
    fs::create_dir(&other).expect("a directory");
    fs::write(other.join("main.rs"), "fn main() {}").expect("a file");
    let before = contents(&other);
    assert_refuses(command_like(node, &node.name, &other), &["main.rs", "empty directory"]);
    assert!(contents(&other) == before, "the node leaves no lock file behind");
}

/// The other files show that the node has had data, so it must not begin with an empty log.
#[test]
fn a_missing_journal_is_reported() {
    let (cluster, _) = stopped_node();
    let node = &cluster.nodes[0];
    for (path, _) in contents(&node.data_dir) {
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        if name.starts_with("journal-") {
            fs::remove_file(&path).expect("the file can be removed");
        }
    }
    let before = contents(&node.data_dir);
    assert_refuses(command_like(node, &node.name, &node.data_dir), &["--rebuild"]);
    assert!(contents(&node.data_dir) == before, "the files are unchanged");
}

/// The message names the flag, whether the parser or the node itself refuses it.
#[test]
fn errors_name_the_wrong_flag() {
    let dir = tempfile::tempdir().expect("a directory");
    for flags in [
        &["--frobnicate"][..],
        &["start"],
        &["--config", "cached.conf"],
        &["--listen", "nonsense"],
        &["--id", ""],
        &["--read-mode", "guess"],
        &["--request-timeout-ms", "soon"],
        &["--max-memory-bytes", "all"],
        &["--segment-bytes", "1"],
        &["--log-level", "loud"],
        &["--join", ""],
    ] {
        let mut command = cached();
        command.arg("--data-dir").arg(dir.path().join("data")).args(flags);
        let output = run(command);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code().is_some_and(|code| code != 0), "{flags:?}: {stderr}");
        assert!(stderr.contains(flags[0]), "{flags:?}: {stderr}");
        assert!(!stderr.contains("panicked"), "{flags:?}: {stderr}");
    }
    assert!(!dir.path().join("data").exists(), "no directory is created");
}

/// Runs a node that may not bootstrap a cluster, and returns all that it has printed.
fn printed(variable: (&str, &str), args: &[&str]) -> String {
    let (mut command, dir) = (cached(), tempfile::tempdir().expect("a directory"));
    command.envs([("CACHED_LISTEN", "127.0.0.1:0"), ("CACHED_PEER_LISTEN", "127.0.0.1:0")]);
    command.envs([("CACHED_BOOTSTRAP", "never"), variable]).args(args).current_dir(&dir);
    let Output { stdout, stderr, .. } = run(command);
    String::from_utf8([stdout, stderr].concat()).expect("the output is text")
}

#[test]
fn a_missing_or_surprising_password_is_reported() {
    for (variable, words) in [
        (("CACHED_PASSWORD_FILE", ""), "is empty, so a new cluster would have no authentication"),
        (("CACHED_USER", "default"), "alone, so a new cluster would have no authentication"),
        (("CACHED_USER", ""), "--bootstrap=never"),
        (("CACHED_PASSWORD", "sesame\n"), "line end"),
        (("CACHED_PASSWORD", "sesame "), "a space"),
        (("CACHED_PASSWORD", "${sesame}"), "the password has a variable"),
        (("CACHED_PASSWORD", "/run/secrets/sesame"), "the password looks like a path"),
    ] {
        let text = printed(variable, &[]);
        assert!(text.contains(words) && !text.contains("sesame"), "{variable:?}: {text}");
    }
}

#[test]
fn the_status_repeats_the_warnings_about_flags_but_not_about_the_password() {
    let mut cluster = Cluster::empty(&["--history", "24"]);
    cluster.add();
    let (file, node) = (cluster.dir.path().join("password"), &mut cluster.nodes[0]);
    fs::write(&file, "${SECRET}\n  \n").expect("a file");
    node.flags.push(format!("--password-file={}", file.display()));
    node.data_dir.set_file_name("${VOLUME}");
    node.start();
    let mut user = node.user();
    user.client = user.client.with_login("default", "${SECRET}");
    eventually("the node serves", || user.get("k").map_err(|error| error.to_string()));
    let status = user.status().expect("a status").warnings.join("\n");
    for warning in ["write 24h", "${VOLUME}\" has a variable"] {
        assert!(status.contains(warning), "{status}");
        node.wait_log(warning);
    }
    node.wait_log("the password has a variable");
    assert!(!status.contains("password"), "{status}");
}

#[test]
fn the_password_of_a_url_is_never_shown() {
    for url in ["http://u:sesame@127.0.0.1:0", "redis://u:sesame,x@127.0.0.1:0"] {
        for name in ["CACHED_JOIN", "CACHED_LISTEN", "CACHED_ADVERTISE", "CACHED_SEGMENT_BYTES"] {
            for args in [&[][..], &["--help"], &[url]] {
                let text = printed((name, url), args);
                assert!(!text.contains("sesame"), "{name} {args:?}: {text}");
            }
        }
    }
}

#[test]
fn the_log_may_lie_in_a_new_or_restored_data_directory() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let (node, backup) = (&mut cluster.nodes[0], cluster.dir.path().join("backup"));
    node.flags.push(format!("--log-file={}/logs/cached.log", node.data_dir.display()));
    node.start();
    cluster.wait_serving(0);
    let mut save = cachecli_command();
    save.args(["--addr", &cluster.nodes[0].address, "backup"]).arg(&backup);
    assert!(run(save).status.success());
    let (mut restore, dir) = (cached(), tempfile::tempdir().expect("a directory"));
    fs::write(dir.path().join("log"), "").expect("a file");
    restore.current_dir(&dir).env("CACHED_LOG_FILE", "log");
    restore.args(["restore", "--data-dir=."]).arg(backup);
    assert!(run(restore).status.success());
}

#[test]
fn a_misspelt_variable_is_reported() {
    let mut command = cached();
    // The node stops after the warning, because its name is invalid.
    command.env("CACHED_LISTN", ":3001").args(["--id", ""]);
    let stderr = String::from_utf8(run(command).stderr).expect("the log is text");
    let is_warning = |line: &&str| line.contains("CACHED_LISTN is ignored");
    let line = stderr.lines().find(is_warning).unwrap_or_default();
    assert!(line.contains("WARN") && line.ends_with("did you mean CACHED_LISTEN?"), "{stderr}");
    for args in [&[][..], &["new-node-key"], &["--tls=only"]] {
        let text = printed(("CACHED_PASWORD", "sesame"), args);
        assert!(text.contains("mean CACHED_PASSWORD?") && !text.contains("sesame"), "{text}");
    }
}

#[test]
fn a_subcommand_ignores_the_variables_that_only_a_node_uses() {
    let (mut command, dir) = (cached(), tempfile::tempdir().expect("a directory"));
    command.env("CACHED_TLS", "only").env("CACHED_LOG_LEVEL", "loud");
    command.env("CACHED_DATA_DIR", dir.path()).arg("new-node-key");
    let stderr = String::from_utf8(run(command).stderr).expect("the error is text");
    assert!(stderr.contains(&format!("find a member in {}", dir.path().display())), "{stderr}");
}

#[test]
fn a_subcommand_takes_an_empty_variable_for_unset() {
    let dir = tempfile::tempdir().expect("a directory");
    for subcommand in ["new-node-key", "reset-password"] {
        let mut command = cached();
        command.envs([("CACHED_DATA_DIR", ""), ("CACHED_PASSWORD_FILE", ""), ("CACHED_USER", "")]);
        command.current_dir(&dir).arg(subcommand);
        assert_refuses(command, &["cannot find a member in data"]);
    }
}

#[test]
fn an_empty_variable_does_not_make_the_node_exit_when_its_input_is_closed() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let node = &cluster.nodes[0];
    let mut command = command_like(node, "a", &node.data_dir);
    command.env("CACHED_EXIT_WITH_STDIN", "").stdin(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().expect("cached can be started");
    // This node doesn't exit together with the test, so nothing may panic before it is killed.
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut serves = false;
    while !serves && Instant::now() < deadline && matches!(child.try_wait(), Ok(None)) {
        std::thread::sleep(Duration::from_millis(50));
        serves = User::new([&node.address]).status().is_ok();
    }
    child.kill().expect("the process can be killed");
    let status = child.wait().expect("the process exits");
    assert!(serves && status.code().is_none(), "{status}");
}

#[test]
fn the_help_names_every_flag() {
    let mut command = cached();
    command.arg("--help");
    let output = run(command);
    assert!(output.status.success());
    let help = String::from_utf8_lossy(&output.stdout);
    let mut flags = 0;
    for argument in Flags::command().get_arguments() {
        let Some(long) = argument.get_long() else { continue };
        assert!(help.contains(&format!("--{long}")), "--{long}");
        if matches!(long, "help" | "version") {
            continue;
        }
        let variable = format!("CACHED_{}", long.replace('-', "_").to_uppercase());
        assert!(help.contains(&variable), "{variable}");
        assert!(argument.get_help().is_some(), "--{long} says what it is for");
        flags += 1;
    }
    assert!(flags >= 9, "only {flags} flags");
}

/// Each flag has an environment variable, and takes precedence over it.
#[test]
fn variables_replace_missing_flags() {
    let mut cluster = Cluster::one(&[]);
    let node = cluster.add();
    let (address, data_dir) =
        (cluster.nodes[node].address.clone(), cluster.nodes[node].data_dir.clone());
    let mut command = cached();
    command
        .env("CACHED_EXIT_WITH_STDIN", "1")
        .env("CACHED_ID", "from-the-environment")
        .env("CACHED_LISTEN", &address)
        .env("CACHED_PEER_LISTEN", &cluster.nodes[node].peer_address)
        .env("CACHED_DATA_DIR", "overruled")
        .env("CACHED_MAX_MEMORY_BYTES", "12345678")
        .env("CACHED_SEGMENT_BYTES", "4Mi")
        // An empty variable counts as not set.
        .env("CACHED_JOIN", "")
        .env("CACHED_REQUEST_TIMEOUT_MS", "")
        .arg("--data-dir")
        .arg(&data_dir)
        .stdin(Stdio::piped())
        .stderr(Stdio::null());
    let mut child = command.spawn().expect("cached can be started");
    let status = eventually("the node serves clients", || {
        User::new([&address]).status().map_err(|e| e.to_string())
    });
    assert_eq!(status.name, "from-the-environment");
    assert_eq!(status.memory_limit_bytes, 12_345_678);
    assert!(data_dir.exists());
    // The tests rely on this: the node exits when its standard input is closed.
    drop(child.stdin.take());
    child.wait().expect("the process exits");
}
