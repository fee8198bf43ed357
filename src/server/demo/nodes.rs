//! The processes of the demo: their ports, their directory, and how they start and stop.
//!
//! Nodes are numbered from 0 here, and named from `node1`.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::client::Client;
use crate::os::{self, Lock};
use crate::request::{RoleName, Status};
use crate::server::config::EXIT_WITH_STDIN;
use crate::server::system::platform;
use crate::util::address::with_brackets;
use crate::wal::StdDisk;

/// The first of the ports is in this range. All systems assign only higher ports by themselves, so
/// no outgoing connection takes the port of a node that is down.
const FIRST_PORTS: std::ops::Range<u16> = 10_000..30_000;

/// The number of places at which free ports are looked for.
const PORT_ATTEMPTS: usize = 100;

/// The time between two checks whether something has happened.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The time after which a node that doesn't report its status is skipped.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest wait for a killed node to release its data directory.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of lines of each node's log that a failure shows.
const SHOWN_LINES: usize = 30;

/// A cluster on this machine. Dropping it kills its nodes and deletes their data.
pub(super) struct Nodes {
    dir: PathBuf,
    host: String,
    /// The ports for clients begin here, and those for peers follow them.
    first_port: usize,
    /// The process of each node, or `None` while it is down.
    processes: Vec<Option<Child>>,
    patience: Duration,
}

impl Nodes {
    /// Finds ports and creates a directory for this many nodes. `patience` limits each wait.
    pub fn prepare(count: usize, host: &str, patience: Duration) -> Result<Self, String> {
        let host = with_brackets(host);
        let first_port = find_ports(&host, 2 * count)
            .map_err(|error| format!("cannot listen on {host} (--host): {error}"))?;

        let dir = std::env::temp_dir().join(format!("raftcache-demo.{:016x}", random()));
        os::create_private_dir(&dir)
            .map_err(|error| format!("cannot create {}: {error}", dir.display()))?;

        let processes = std::iter::repeat_with(|| None).take(count).collect();
        Ok(Self { dir, host, first_port, processes, patience })
    }

    pub fn count(&self) -> usize {
        self.processes.len()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn patience(&self) -> Duration {
        self.patience
    }

    pub fn name(number: usize) -> String {
        format!("node{}", number + 1)
    }

    /// The address of a node for clients.
    pub fn address(&self, number: usize) -> String {
        format!("{}:{}", self.host, self.first_port + number)
    }

    fn log_path(&self, number: usize) -> PathBuf {
        self.dir.join(Self::name(number)).with_extension("log")
    }

    /// Starts a node. The first one bootstraps the cluster, and the others join it.
    pub fn start(&mut self, number: usize) -> Result<(), String> {
        let child = self.command(number).and_then(|mut command| command.spawn());
        let name = Self::name(number);
        let child = child.map_err(|error| format!("cannot start {name}: {error}"))?;
        self.processes[number] = Some(child);
        Ok(())
    }

    fn command(&self, number: usize) -> io::Result<Command> {
        let name = Self::name(number);
        let peer_address = format!("{}:{}", self.host, self.first_port + self.count() + number);
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--id", &name, "--listen", &self.address(number)]);
        command.args(["--peer-listen", &peer_address, "--data-dir"]).arg(self.dir.join(name));
        if number > 0 {
            command.args(["--join", &self.address(0)]);
        }

        // A variable that is meant for a real node could make this one join a real cluster.
        for (variable, _) in std::env::vars_os() {
            if variable.as_encoded_bytes().to_ascii_uppercase().starts_with(b"CACHED_") {
                command.env_remove(variable);
            }
        }

        // The system closes this pipe however the demo exits, so no node outlives it.
        command.env(EXIT_WITH_STDIN, "1").stdin(Stdio::piped());
        let log = File::options().create(true).append(true).open(self.log_path(number))?;
        command.stdout(Stdio::null()).stderr(log);
        os::make_stoppable(&mut command);
        Ok(command)
    }

    /// Kills a node at once, as `kill -9` does.
    pub fn kill(&mut self, number: usize) {
        if let Some(mut child) = self.processes[number].take() {
            // These calls fail only if the process has exited already.
            let _ = child.kill();
            let _ = child.wait();
            self.wait_for_unlock(number);
        }
    }

    /// On Windows, the node is a child of the killed process, and exits a moment after it.
    fn wait_for_unlock(&self, number: usize) {
        let path = self.dir.join(Self::name(number)).join(StdDisk::LOCK);
        let is_locked =
            || File::open(&path).is_ok_and(|file| os::try_lock(&file, Lock::Exclusive).is_err());

        let start = Instant::now();
        while is_locked() && start.elapsed() < UNLOCK_TIMEOUT {
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// Stops the nodes one after the other. Fails if one of them reports a failure.
    pub async fn stop_all(&mut self) -> Result<(), String> {
        for number in 0..self.count() {
            let Some(child) = &mut self.processes[number] else { continue };
            // On Windows, a process without a console can't be asked to stop.
            if os::ask_to_stop(child).is_err() {
                self.kill(number);
                continue;
            }

            wait_for_exit(child, &Self::name(number), self.patience).await?;
            self.processes[number] = None;
        }
        Ok(())
    }

    /// The number and the status of each running node that replies.
    async fn statuses(&self) -> Vec<(usize, Status)> {
        let mut found = Vec::new();
        for number in (0..self.count()).filter(|&number| self.processes[number].is_some()) {
            let mut client = Client::new([self.address(number)]).with_timeout(STATUS_TIMEOUT);
            if let Ok(status) = client.status().await {
                found.push((number, status));
            }
        }
        found
    }

    /// Waits until a running node leads and the clients have written enough. Returns the leader.
    pub async fn wait_for_writes(
        &mut self,
        are_enough: impl Fn() -> bool,
    ) -> Result<usize, String> {
        self.wait_for("acknowledged writes", |_, _| are_enough()).await
    }

    /// Waits until all nodes are voters and have applied the leader's log. Returns the leader.
    pub async fn wait_until_complete(&mut self) -> Result<usize, String> {
        let count = self.count();
        let is_complete = |leader: &Status, all: &[(usize, Status)]| {
            let is_ready = |status: &Status| {
                let voters = status.members.iter().filter(|member| member.voter).count();
                voters == count && status.term == leader.term && status.applied >= leader.commit
            };
            // A leader commits a change of members only after it has begun to use it.
            leader.commit == leader.last
                && all.iter().filter(|(_, status)| is_ready(status)).count() == count
        };
        self.wait_for("a leader and all members", is_complete).await
    }

    /// Waits until a node leads and a condition holds for its status and for those of all nodes.
    async fn wait_for(
        &mut self,
        what: &str,
        holds: impl Fn(&Status, &[(usize, Status)]) -> bool,
    ) -> Result<usize, String> {
        let start = Instant::now();
        loop {
            let all = self.statuses().await;
            let leaders = all.iter().filter(|(_, status)| status.role == RoleName::Leader);
            if let Some((number, leader)) = leaders.max_by_key(|(_, status)| status.term)
                && holds(leader, &all)
            {
                return Ok(*number);
            }

            for (number, process) in self.processes.iter_mut().enumerate() {
                if let Some(Ok(Some(status))) = process.as_mut().map(Child::try_wait) {
                    return Err(format!("{} has stopped with {status}", Self::name(number)));
                }
            }
            if start.elapsed() > self.patience {
                let seconds = self.patience.as_secs();
                return Err(format!("it has waited {seconds} s for {what} (--patience-s)"));
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// The last lines of each node's log.
    pub fn ends_of_logs(&self) -> String {
        let mut text = String::new();
        for number in 0..self.count() {
            let log = fs::read_to_string(self.log_path(number)).unwrap_or_default();
            let lines = Vec::from_iter(log.lines());
            let end = lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n");
            text += &format!("\nThe end of the log of {}:\n{end}\n", Self::name(number));
        }
        text
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for number in 0..self.count() {
            self.kill(number);
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("cached: warning: cannot delete {}: {error}", self.dir.display());
        }
    }
}

/// Waits for a node that was asked to stop. Fails unless it exits successfully in time.
async fn wait_for_exit(child: &mut Child, name: &str, patience: Duration) -> Result<(), String> {
    let start = Instant::now();
    loop {
        let status =
            child.try_wait().map_err(|error| format!("cannot wait for {name}: {error}"))?;
        match status {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("{name} has stopped with {status}")),
            None if start.elapsed() > patience => {
                return Err(format!("{name} hasn't stopped in time"));
            }
            None => sleep(LOOK_AGAIN).await,
        }
    }
}

fn random() -> u64 {
    platform::random_u128() as u64
}

/// Returns the first of this many free ports in a row.
fn find_ports(host: &str, count: usize) -> io::Result<usize> {
    let mut outcome = Ok(0);
    for _ in 0..PORT_ATTEMPTS {
        let first = usize::from(FIRST_PORTS.start) + random() as usize % FIRST_PORTS.len();
        let try_port = |port| TcpListener::bind(format!("{host}:{port}")).map(drop);
        outcome = (first..first + count).try_for_each(try_port).map(|()| first);

        // Windows denies the ports that it has reserved. Other errors concern the host.
        let is_taken = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied)
        };
        if !outcome.as_ref().is_err_and(is_taken) {
            break;
        }
    }
    outcome
}
