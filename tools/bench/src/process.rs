//! The process of a server: starts and kills it, and measures what it uses.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::Outcome;

/// The unit of CPU time in `/proc`: a hundredth of a second, on every Linux.
const TICK: Duration = Duration::from_millis(10);

/// A process, and the command that starts it again.
pub struct Process {
    command: Vec<String>,
    log: PathBuf,
    child: Child,
}

impl Process {
    /// Starts a program and appends its output to `log`.
    ///
    /// The system kills the program when the thread that called this function ends. So it has to be
    /// called by the main thread.
    pub fn start(command: Vec<String>, log: &Path) -> Outcome<Self> {
        let child = spawn(&command, log)?;
        Ok(Self { command, log: log.to_owned(), child })
    }

    /// Kills the process, as `kill -9` does.
    pub fn kill(&mut self) {
        // This fails if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub fn signal(&self, signal: Signal) -> Outcome<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Asks the process to stop, and waits until it has.
    pub fn stop(&mut self) -> Outcome<()> {
        self.signal(Signal::TERM)?;
        self.child.wait()?;
        Ok(())
    }

    /// Whether the program has exited. It is an error if the program has failed.
    pub fn has_succeeded(&mut self) -> Outcome<bool> {
        let Some(status) = self.child.try_wait()? else { return Ok(false) };
        if !status.success() {
            return Err(format!("{} has failed: {}", self.command[0], self.output_tail()).into());
        }
        Ok(true)
    }

    /// Starts the program again with the same arguments.
    pub fn restart(&mut self) -> Outcome<()> {
        self.kill();
        self.child = spawn(&self.command, &self.log)?;
        Ok(())
    }

    /// Returns the end of the program's output, which may explain why it stopped.
    pub fn output_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    /// Returns the CPU time that the process has used, in user and system mode.
    pub fn cpu_time(&self) -> io::Result<Duration> {
        Ok(time_in(&self.read("stat")?))
    }

    /// Whether the process has a child, as Valkey does while it rewrites its log.
    pub fn has_child(&self) -> bool {
        let children = self.read(&format!("task/{}/children", self.child.id()));
        children.is_ok_and(|children| !children.trim().is_empty())
    }

    /// Returns the resident memory in bytes.
    pub fn resident_bytes(&self) -> io::Result<u64> {
        let status = self.read("status")?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        kib.map(|kib| kib << 10).ok_or_else(|| io::Error::other("no VmRSS: the process has exited"))
    }

    fn read(&self, file: &str) -> io::Result<String> {
        fs::read_to_string(format!("/proc/{}/{file}", self.child.id()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn time_in(stat: &str) -> Duration {
    // Fields 14 and 15. The second field is a name in parentheses that may contain spaces.
    let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields).split(' ');
    let ticks: u32 = fields.skip(11).take(2).filter_map(|field| field.parse::<u32>().ok()).sum();
    TICK * ticks
}

/// Starts a program through `setpriv`, which makes the system kill the program when the benchmark
/// exits, however that happens.
fn spawn(command: &[String], log: &Path) -> Outcome<Child> {
    let log = File::options().create(true).append(true).open(log)?;
    let child = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "--"])
        .args(command)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn();
    child.map_err(|error| format!("cannot start {}: {error}", command[0]).into())
}

/// Returns addresses on this machine whose ports are free.
pub fn free_addresses<const COUNT: usize>() -> Outcome<[SocketAddr; COUNT]> {
    // All ports are held until the last one is found. Otherwise they could be the same.
    let held: Vec<_> =
        (0..COUNT).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let addresses: Vec<_> = held.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?;
    Ok(addresses.try_into().expect("there are as many as were bound"))
}

/// Returns the version that an installed program reports.
pub fn version_of(program: &str, flag: &str) -> Outcome<String> {
    let output = Command::new(program).arg(flag).stdin(Stdio::null()).output();
    let output = output.map_err(|_| format!("{program} is not installed"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().next().unwrap_or_default().to_owned())
}
