//! Runs rclone, which reports its own errors on standard error.

use std::io::{self, Write};
use std::process::{Command, Output, Stdio};

/// The variables that rclone gets unless the operator has set them.
const DEFAULTS: [(&str, &str); 5] = [
    // With its own default, rclone tries a server that is down for more than ten minutes.
    ("RCLONE_LOW_LEVEL_RETRIES", "3"),
    // Without these, rclone tries to create the bucket before each file. That fails with a key that
    // may only use its bucket.
    ("RCLONE_S3_NO_CHECK_BUCKET", "true"),
    ("RCLONE_GCS_NO_CHECK_BUCKET", "true"),
    ("RCLONE_OOS_NO_CHECK_BUCKET", "true"),
    ("RCLONE_AZUREBLOB_NO_CHECK_CONTAINER", "true"),
];

/// The variables that rclone never gets. With them, it would mix its progress into the listings and
/// files on its standard output.
const WITHHELD: [&str; 2] = ["RCLONE_PROGRESS", "RCLONE_PROGRESS_TERMINAL_TITLE"];

/// The exit code by which rclone says that a folder or a bucket doesn't exist.
const DIRECTORY_NOT_FOUND: i32 = 3;

/// Prepares rclone with a verb and its options. Only paths may follow.
pub fn command(words: &[&str]) -> Command {
    let mut command = Command::new("rclone");
    command.args(words).arg("--").stdin(Stdio::null());
    for (variable, value) in DEFAULTS {
        if std::env::var_os(variable).is_none() {
            command.env(variable, value);
        }
    }
    for variable in WITHHELD {
        command.env_remove(variable);
    }
    command
}

/// Runs rclone, and returns its output.
pub fn run(command: &mut Command) -> io::Result<String> {
    let output = command.stderr(Stdio::inherit()).output().map_err(cannot_start)?;
    check(&output)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs rclone on a folder that may be absent. Returns whether the folder was found.
pub fn run_if_present(command: &mut Command) -> io::Result<bool> {
    let output = command.stdout(Stdio::null()).output().map_err(cannot_start)?;
    if output.status.code() == Some(DIRECTORY_NOT_FOUND) {
        // An absent folder is no error here, so the complaints of rclone are dropped.
        return Ok(false);
    }

    // Standard error may be closed, which does the backup no harm.
    let _ = io::stderr().write_all(&output.stderr);
    check(&output)?;
    Ok(true)
}

fn check(output: &Output) -> io::Result<()> {
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("rclone has failed with {}", output.status)))
}

/// Explains why rclone didn't start.
pub fn cannot_start(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot run rclone ({error}): install it"))
}

/// The path of a name in a folder. In `remote:`, a slash would lead to the root of that machine.
pub fn within(folder: &str, name: &str) -> String {
    let separator = if folder.ends_with([':', '/']) { "" } else { "/" };
    format!("{folder}{separator}{name}")
}
