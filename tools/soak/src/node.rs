//! One process of a server: starting it, sending it signals, and reading what it uses.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::{Locked, Result};

pub struct Node {
    pub name: String,
    pub shard: usize,
    /// The port for clients, on 127.0.0.1.
    pub port: u16,
    pub data: PathBuf,
    pub log: PathBuf,
    pub program: PathBuf,
    pub flags: Vec<OsString>,
    pub process: Mutex<Process>,
}

#[derive(Default)]
pub struct Process {
    child: Option<Child>,
    /// Whether the run is over. Without this, another thread could start the node after the cleanup.
    is_retired: bool,
}

/// Returns a command that ignores the caller's settings for `cached` and `cachecli`.
pub fn without_settings(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CACHED_") || text.starts_with("CACHECLI_") {
            command.env_remove(&name);
        }
    }
    command
}

impl Node {
    pub fn start(&self) -> Result<()> {
        let mut process = self.process.locked();
        if process.is_retired {
            return Err("the run is over".to_owned());
        }
        assert!(process.child.is_none(), "{} runs already", self.name);
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.map_err(|error| format!("cannot open {}: {error}", self.log.display()))?;
        let mut command = without_settings(&self.program);
        command.args(&self.flags).stdout(Stdio::null()).stderr(log);
        // `cached` exits together with the soak, even if the soak is killed. Ctrl-C reaches only
        // the soak.
        command.env("CACHED_EXIT_WITH_STDIN", "1").stdin(Stdio::piped()).process_group(0);
        let failed = |error| format!("cannot start {}: {error}", self.program.display());
        process.child = Some(command.spawn().map_err(failed)?);
        Ok(())
    }

    /// Kills the process with SIGKILL, and waits for it.
    pub fn kill(&self) {
        let mut process = self.process.locked();
        if let Some(mut child) = process.child.take() {
            _ = child.kill();
            _ = child.wait();
        }
    }

    /// Kills the node for good.
    pub fn retire(&self) {
        self.process.locked().is_retired = true;
        self.kill();
    }

    pub fn signal(&self, signal: Signal) {
        if let Some(child) = &self.process.locked().child {
            _ = kill_process(Pid::from_child(child), signal);
        }
    }

    /// Returns the id of the process, unless the node is down.
    pub fn pid(&self) -> Option<u32> {
        self.process.locked().child.as_ref().map(Child::id)
    }

    /// Returns the exit status, once, if the process has exited without [`Node::kill`].
    pub fn take_exit(&self) -> Option<ExitStatus> {
        let mut process = self.process.locked();
        let status = process.child.as_mut()?.try_wait().ok()??;
        process.child = None;
        Some(status)
    }

    /// Returns the most resident memory that the process has had, in bytes.
    pub fn peak_resident(&self) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()?)).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
        let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
        Some(kib * 1024)
    }

    /// Returns the CPU time that the process has used outside the kernel.
    pub fn cpu_time(&self) -> Option<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid()?)).ok()?;
        let (_, behind_name) = stat.rsplit_once(')')?;
        let ticks: u64 = behind_name.split_whitespace().nth(11)?.parse().ok()?;
        Some(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
    }

    /// Returns the size of the files in the data directory, in bytes.
    pub fn disk_usage(&self) -> u64 {
        let files = fs::read_dir(&self.data).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
    }
}
