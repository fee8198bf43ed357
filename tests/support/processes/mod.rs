//! Clusters of real processes.
//!
//! Each cluster has its own loopback address, `127.x.y.z`, and ports that were free at its start.
//! So a restarted node has its old address, and clusters of different tests can't connect to each
//! other. macOS has only `127.0.0.1`, so there only the ports keep the running clusters apart.
//!
//! Only [`CLUSTERS_AT_ONCE`] clusters run at a time. Each locks one of as many files in the system's
//! temporary directory, which all test binaries share.
//!
//! No node outlives its test. Each has a pipe as its standard input and exits when the pipe is
//! closed. The system closes it however the test ends.
//!
//! No test sleeps for a fixed time and hopes that something has happened. It waits for an event,
//! with a deadline that only a broken cluster misses. If a test fails, the logs of all nodes are
//! printed.
//!
//! A new rule gets a deterministic test first. A test with real processes has to pass on a machine
//! of any speed:
//!
//! | rule | how |
//! |---|---|
//! | Establish the premise, and assert it | `outrun_absent_nodes` makes a snapshot necessary, and `wait_restored` fails if the node needed none |
//! | Hold a passing state, instead of catching it | `Cut::SnapshotsAt` stops a transfer halfway, and `hold_leader` prevents elections |
//! | Shorten only the timeout that is meant to expire | `set_patiently` writes the setup under a short request timeout |
//! | Assume nothing about the machine | `tools::find_version` finds a tool or skips, and `command_for` starts our programs without the user's settings |

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raftcache::client::{Client, Error};
use raftcache::os;
use raftcache::request::{Key, MemberInfo, RoleName, Status};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::resp_client::RespClient;
use disk::Disk;

pub mod churn;
pub mod disk;
pub mod load;
pub mod machines;

/// The binary under test.
pub const CACHED: &str = env!("CARGO_BIN_EXE_cached");

/// Maximum time to wait for an event. In a working cluster it takes about a second.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Time between two checks whether an event has happened.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Number of clusters that may run at a time. They mostly wait for timeouts, but all share one disk.
const CLUSTERS_AT_ONCE: usize = 4;

/// Maximum number of nodes in a cluster, each of which has one port of each kind.
const PORTS_PER_CLUSTER: usize = 50;

/// Number of clusters that this process has started.
static CLUSTERS: AtomicU32 = AtomicU32::new(0);

/// The path of `cached` or `cachecli`. `TESTED_PROGRAMS` may name a folder with those of another
/// system, which the nodes then run.
pub fn tested(binary: &str) -> PathBuf {
    match std::env::var_os("TESTED_PROGRAMS") {
        Some(folder) => Path::new(&folder).join(binary),
        None if binary == "cached" => CACHED.into(),
        None => env!("CARGO_BIN_EXE_cachecli").into(),
    }
}

/// Calls `look` until it returns a result. If that takes too long, it panics with the last error.
pub fn eventually<T>(what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match look() {
            Ok(found) => return found,
            Err(why) if start.elapsed() > PATIENCE => {
                panic!("{what}: this didn't happen within {} s: {why}", PATIENCE.as_secs())
            }
            Err(_) => thread::sleep(LOOK_AGAIN),
        }
    }
}

/// A blocking client, with the runtime that it needs.
pub struct User {
    runtime: Runtime,
    pub client: Client,
}

impl User {
    pub fn new<A: AsRef<str>>(addresses: impl IntoIterator<Item = A>) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Self { runtime: runtime.expect("a runtime"), client: Client::new(addresses) }
    }

    /// Calls the client and waits for the result.
    pub fn ask<T>(&mut self, ask: impl AsyncFnOnce(&mut Client) -> T) -> T {
        self.runtime.block_on(ask(&mut self.client))
    }

    pub fn set(&mut self, key: &str, value: impl Into<Bytes>) -> Result<u64, Error> {
        let key = Key::new(key.to_owned());
        let value: Bytes = value.into();
        self.ask(async |client| client.set(key, value).await)
    }

    /// Repeats a write until it is acknowledged. This is for the setup of a test whose short request
    /// timeout is meant for later requests.
    pub fn set_patiently(&mut self, key: &str, value: impl Into<Bytes>) -> u64 {
        let value = value.into();
        eventually("a write", || self.set(key, value.clone()).map_err(|error| error.to_string()))
    }

    /// Writes a key, and returns the log index of that write. No other client may be writing.
    pub fn set_at_index(&mut self, key: &str, value: impl Into<Bytes>) -> u64 {
        self.set(key, value).unwrap();
        // A read makes a follower apply the write.
        self.get(key).unwrap();
        self.status().unwrap().applied
    }

    pub fn get(&mut self, key: &str) -> Result<Option<Bytes>, Error> {
        let key = Key::new(key.to_owned());
        let item = self.ask(async |client| client.get(key).await)?;
        Ok(item.map(|item| item.value))
    }

    pub fn status(&mut self) -> Result<Status, Error> {
        self.ask(async |client| client.status().await)
    }
}

/// A node, running or not.
pub struct Node {
    pub name: String,
    /// The address for clients.
    pub address: String,
    /// The address for other nodes; empty for the default.
    pub peer_address: String,
    pub data_dir: PathBuf,
    log: PathBuf,
    /// The binary for the next start.
    pub program: PathBuf,
    /// Further flags, besides the name, the addresses and the directory.
    pub flags: Vec<String>,
    /// The addresses for `--join`.
    pub join: Vec<String>,
    /// The node's own disk, if it has one.
    disk: Option<Disk>,
    /// The node's machine, unless that is the test's.
    machine: Option<machines::Machine>,
    process: Option<(Child, Option<ChildStdin>)>,
}

impl Node {
    /// The command that starts the node.
    fn command(&self) -> Command {
        let mut command = command_for(&self.program);
        // A node without --id is named after its address in the bootstrap list.
        if self.name != self.address {
            command.args(["--id", &self.name]);
        }
        command.args(["--listen", &self.address]);
        if !self.peer_address.is_empty() {
            command.args(["--peer-listen", &self.peer_address]);
        }
        command.arg("--data-dir").arg(&self.data_dir).args(&self.flags);
        if !self.join.is_empty() {
            command.arg("--join").arg(self.join.join(","));
        }

        if let Some(machine) = self.machine {
            return machine.inside(&command);
        }
        match &self.disk {
            Some(disk) => disk.inside(&command),
            None => command,
        }
    }

    /// Half of all nodes have I/O threads, the same ones in each run. `IO_THREADS` sets the number
    /// for all of them.
    fn io_threads(&self) -> String {
        let test = thread::current().name().unwrap_or_default().to_owned();
        let sum: u32 = test.bytes().chain(self.name.bytes()).map(u32::from).sum();
        std::env::var("IO_THREADS").unwrap_or_else(|_| (1 + sum % 2).to_string())
    }

    pub fn start(&mut self) {
        self.start_with_variables(&[]);
    }

    /// Starts a node at an address that no cluster has had, so it needn't listen for calls first.
    /// Tests of bootstraps and of lost disks use [`Node::start`].
    pub fn start_afresh(&mut self) {
        self.start_with_variables(&[("RAFTCACHE_NO_LISTENING", "1")]);
    }

    pub fn start_with_variables(&mut self, variables: &[(&str, &str)]) {
        assert!(self.process.is_none(), "{} is running already", self.name);
        let log = File::options().create(true).append(true).open(&self.log).expect("a log file");
        let mut command = self.command();
        command.envs(variables.iter().copied());
        command.env("CACHED_EXIT_WITH_STDIN", "1").env("CACHED_IO_THREADS", self.io_threads());
        command.env("RAFTCACHE_POOL_ALWAYS", "1");
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log);
        os::make_stoppable(&mut command);

        let mut child = command.spawn().expect("the node can be started");
        let stdin = child.stdin.take();
        self.process = Some((child, stdin));
    }

    /// Kills the process at once with SIGKILL.
    pub fn kill9(&mut self) {
        let (mut child, _stdin) = self.process.take().expect("the node is running");
        child.kill().expect("the process can be killed");
        child.wait().expect("the process has exited");

        // On Windows, the node is a child of the killed process, and exits a moment after it.
        if cfg!(windows) || std::env::var_os("TESTED_PROGRAMS").is_some() {
            eventually("the node's port is free", || {
                TcpListener::bind(&self.address).map(drop).map_err(|error| error.to_string())
            });
        }
    }

    /// Stops the process with SIGTERM, and waits until it has finished its work.
    pub fn sigterm(&mut self) -> ExitStatus {
        self.signal_to_end();
        self.wait_for_end()
    }

    /// Sends SIGTERM, or on Windows Ctrl-Break, without waiting.
    pub fn signal_to_end(&self) {
        let (child, _) = self.process.as_ref().expect("the node is running");
        os::ask_to_stop(child).expect("the process is a child of this one");
    }

    /// Sends a signal, which is named as for `kill`, such as `-HUP`.
    pub fn signal(&self, signal: &str) {
        send_signal(self.pid(), signal);
    }

    /// Suspends the process with SIGSTOP. It can't notice this.
    pub fn pause(&self) {
        self.signal("-STOP");
    }

    /// Continues a suspended process with SIGCONT.
    pub fn resume(&self) {
        self.signal("-CONT");
    }

    /// Waits until the process has exited by itself.
    pub fn wait_for_end(&mut self) -> ExitStatus {
        let what = format!("{} exits", self.name);
        eventually(&what, || self.has_ended().ok_or("it is still running".to_owned()))
    }

    /// Returns the exit status if the process has exited by itself.
    pub fn has_ended(&mut self) -> Option<ExitStatus> {
        let (child, _) = self.process.as_mut().expect("the node is running");
        let status = child.try_wait().expect("the process is a child of this one")?;
        self.process = None;
        Some(status)
    }

    pub fn restart(&mut self) {
        self.kill9();
        self.start();
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn pid(&self) -> u32 {
        let (child, _) = self.process.as_ref().expect("the node is running");
        child.id()
    }

    /// A client that connects only to this node.
    pub fn user(&self) -> User {
        User::new([&self.address])
    }

    /// Returns the whole response to a GET of HTTP.
    pub fn http_get(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).expect("the node listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("the socket is open");
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).expect("a request");
        io::read_to_string(stream).expect("a response")
    }

    /// The log since the first start of the node.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log contains a text.
    pub fn wait_log(&self, text: &str) {
        eventually(text, || if self.log().contains(text) { Ok(()) } else { Err(self.log()) });
    }

    /// Waits for a status with a warning that contains a text.
    pub fn wait_warning(&self, text: &str) -> Status {
        eventually(text, || {
            let status = self.user().status().map_err(|error| error.to_string())?;
            let has_warning = status.warnings.iter().any(|warning| warning.contains(text));
            if has_warning { Ok(status) } else { Err(format!("{status:?}")) }
        })
    }

    /// Waits for a status without a warning, with which each procedure of the manual has to end.
    pub fn wait_clean_status(&self) {
        eventually("a clean status", || {
            let warnings = self.user().status().map_err(|error| error.to_string())?.warnings;
            if warnings.is_empty() { Ok(()) } else { Err(warnings.join("\n")) }
        });
    }

    /// How often the node has set its data aside.
    pub fn count_set_aside(&self) -> usize {
        self.log().matches("the old data directory is ").count()
    }

    /// The maximum resident memory of the process so far, in bytes. 0 if the system doesn't tell.
    pub fn peak_resident_bytes(&self) -> u64 {
        self.size_in_status("VmHWM:")
    }

    /// That maximum without the files that the process has mapped, which the system can drop.
    pub fn peak_own_bytes(&self) -> u64 {
        self.peak_resident_bytes().saturating_sub(self.size_in_status("RssFile:"))
    }

    /// The resident memory of the process without that of its files, in bytes.
    #[cfg(target_os = "linux")]
    pub fn own_resident_bytes(&self) -> u64 {
        self.size_in_status("RssAnon:")
    }

    fn size_in_status(&self, name: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let number = line.and_then(|line| line.trim().strip_suffix(" kB")).unwrap_or("0");
        number.parse::<u64>().expect("a number of kB") << 10
    }
}

/// The command `cached`; see [`command_for`].
pub fn cached() -> Command {
    command_for(tested("cached"))
}

/// The command `cachecli`; see [`command_for`].
pub fn cachecli_command() -> Command {
    command_for(tested("cachecli"))
}

/// A command without the user's variables for our programs. All others stay, because a system may
/// need them: without `SystemRoot`, Windows opens no socket.
pub fn command_for(program: impl AsRef<OsStr>) -> Command {
    const PREFIXES: [&str; 4] = ["CACHED_", "CACHECLI_", "RCLONE_", "RUST_LOG"];
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let upper_case = name.to_string_lossy().to_uppercase();
        if PREFIXES.iter().any(|prefix| upper_case.starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs one of the two binaries, checks its exit code, and returns all that it has printed.
#[track_caller]
pub fn run(binary: &str, args: &[&str], code: i32) -> String {
    let output = command_for(tested(binary)).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{binary} {args:?}: {text}");
    text
}

/// Sends a signal to a process. It is named as for `kill`, such as `-HUP`.
#[cfg(unix)]
pub fn send_signal(process: u32, name: &str) {
    use rustix::process::{Pid, Signal, kill_process};
    let signal = match name {
        "-CONT" => Signal::CONT,
        "-HUP" => Signal::HUP,
        "-INT" => Signal::INT,
        "-KILL" => Signal::KILL,
        "-STOP" => Signal::STOP,
        "-TERM" => Signal::TERM,
        "-USR1" => Signal::USR1,
        "-USR2" => Signal::USR2,
        _ => panic!("{name} is no known signal"),
    };
    let process = Pid::from_raw(process.cast_signed()).expect("a process id");
    kill_process(process, signal).expect("the process exists");
}

#[cfg(not(unix))]
pub fn send_signal(_process: u32, name: &str) {
    panic!("this system has no signal {name}");
}

/// A cluster with its own loopback address.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub dir: TempDir,
    host: String,
    /// The number that is added to the usual ports.
    port_offset: usize,
    flags: Vec<String>,
    _lock: File,
}

impl Cluster {
    /// Creates a cluster without nodes. Each node will get these flags.
    pub fn empty(flags: &[&str]) -> Self {
        let (permit, lock) = wait_for_permit();
        let host = if has_many_loopback_addresses() { own_host() } else { "127.0.0.1".to_owned() };
        let port_offset = free_port_offset(&host, permit);

        Self {
            nodes: Vec::new(),
            dir: tempfile::tempdir().expect("a directory"),
            host,
            port_offset,
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            _lock: lock,
        }
    }

    /// Starts a single node, and waits until it serves clients.
    pub fn one(flags: &[&str]) -> Self {
        let mut cluster = Self::empty(flags);
        cluster.add();
        cluster.nodes[0].start_afresh();
        cluster.wait_serving(0);
        cluster
    }

    /// Starts this many nodes, and waits until all of them are voters.
    pub fn of(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::one(flags);
        for _ in 1..count {
            let node = cluster.add_joining();
            cluster.nodes[node].start();
            cluster.wait_voter(node);
        }
        cluster
    }

    /// Adds a node with the next name and ports, without starting it. Returns its number.
    pub fn add(&mut self) -> usize {
        let number = self.nodes.len();
        let name = format!("node{}", number + 1);
        self.nodes.push(Node {
            address: format!("{}:{}", self.host, 3001 + self.port_offset + number),
            peer_address: format!("{}:{}", self.host, 4001 + self.port_offset + number),
            data_dir: self.dir.path().join(&name),
            log: self.dir.path().join(format!("{name}.log")),
            name,
            flags: self.flags.clone(),
            join: Vec::new(),
            program: tested("cached"),
            disk: None,
            machine: None,
            process: None,
        });
        number
    }

    /// Adds a node that will join the others.
    pub fn add_joining(&mut self) -> usize {
        let addresses = self.addresses();
        let node = self.add();
        self.nodes[node].join = addresses;
        node
    }

    /// Starts a node with `--rebuild`, and waits until it is a voter again.
    pub fn rebuild(&mut self, number: usize) {
        let mut others = self.addresses();
        others.remove(number);
        let node = &mut self.nodes[number];
        node.join = others;
        node.flags.push("--rebuild".to_owned());

        let before = node.count_set_aside();
        node.start();
        node.flags.pop();
        self.wait_rebuilt(number, before);
    }

    /// Waits until a node has set its data aside more often than `before`, and is a voter again.
    pub fn wait_rebuilt(&self, number: usize, before: usize) {
        eventually("the rebuilt node is a voter", || {
            if self.nodes[number].count_set_aside() == before {
                return Err("it still has its data".to_owned());
            }

            let status = self.nodes[number].user().status().map_err(|error| error.to_string())?;
            let is_rebuilt_voter = |member: &MemberInfo| {
                member.node == status.node
                    && member.voter
                    && status.members.len() == self.nodes.len()
            };
            if status.members.iter().any(is_rebuilt_voter) {
                Ok(())
            } else {
                Err(format!("{status:?}"))
            }
        });
    }

    /// The client addresses of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    /// A client of all nodes that connects to this one first.
    pub fn user_from(&self, first: usize) -> User {
        let mut addresses = self.addresses();
        addresses.rotate_left(first % self.nodes.len());
        User::new(addresses)
    }

    /// A client of all nodes.
    pub fn user(&self) -> User {
        self.user_from(0)
    }

    /// Waits until a node replies to a linearizable read.
    pub fn wait_serving(&self, node: usize) {
        let node = &self.nodes[node];
        eventually(&format!("{} serves", node.name), || {
            node.user().get("").map_err(|error| error.to_string())
        });
    }

    /// Waits until all running nodes know this one as a voter.
    pub fn wait_voter(&self, node: usize) {
        let name = &self.nodes[node].name;
        let is_voter = |status: &Status| {
            status.members.iter().any(|member| member.name == *name && member.voter)
        };
        for asked in self.nodes.iter().filter(|node| node.is_running()) {
            eventually(&format!("{name} is a voter to {}", asked.name), || {
                let status = asked.user().status().map_err(|error| error.to_string())?;
                if is_voter(&status) { Ok(()) } else { Err(format!("{status:?}")) }
            });
        }
    }

    /// Waits until all running nodes follow the same leader, and returns its number.
    pub fn wait_leader(&self) -> usize {
        eventually("all nodes follow one leader", || {
            let statuses: Vec<_> = self.statuses();
            let leads = |status: &Status| status.role == RoleName::Leader;
            let leaders = statuses.iter().filter(|(_, status)| leads(status));
            let (number, leader) =
                leaders.max_by_key(|(_, status)| status.term).ok_or("no node is the leader")?;

            let follows = |status: &Status| {
                status.term == leader.term && status.leader.as_ref() == Some(&leader.name)
            };
            match statuses.iter().find(|(_, status)| !follows(status)) {
                None => Ok(*number),
                Some((_, other)) => Err(format!("{other:?} does not follow {}", leader.name)),
            }
        })
    }

    /// Raises the election timeout so far that a busy machine causes no election. Returns the leader.
    pub fn hold_leader(&self) -> usize {
        eventually("the election timeout is raised", || {
            let mut client = RespClient::to(&self.nodes[0].address);
            let reply = client.ask(&["CONFIG", "SET", "election-timeout-ms", "10000"]).text();
            if reply == "+OK" { Ok(()) } else { Err(reply) }
        });
        self.wait_caught_up();
        self.wait_leader()
    }

    /// Waits until all running nodes have applied everything that is committed now.
    pub fn wait_caught_up(&self) {
        let commit = self.statuses().iter().map(|(_, status)| status.commit).max().unwrap_or(0);
        eventually(&format!("all have applied {commit}"), || {
            let statuses = self.statuses();
            let running = self.nodes.iter().filter(|node| node.is_running()).count();
            let behind = statuses.iter().find(|(_, status)| status.applied < commit);
            match behind {
                None if statuses.len() == running => Ok(()),
                None => Err("some nodes don't reply".to_owned()),
                Some((_, status)) => Err(format!("{status:?}")),
            }
        });
    }

    /// The status of each running node that replies.
    pub fn statuses(&self) -> Vec<(usize, Status)> {
        let running = self.nodes.iter().enumerate().filter(|(_, node)| node.is_running());
        running.filter_map(|(number, node)| Some((number, node.user().status().ok()?))).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if node.is_running() {
                node.kill9();
            }
        }

        if thread::panicking() {
            for node in &self.nodes {
                eprintln!("---- the log of {} ----\n{}", node.name, node.log());
            }
        }
    }
}

/// Waits until one more cluster may run. It may do so for as long as the file is open. No two running
/// clusters get the same number.
fn wait_for_permit() -> (usize, File) {
    // A user can't open the files of another. On Windows, each has its own temporary directory.
    #[cfg(unix)]
    let (user, _) = os::user_and_group();
    #[cfg(not(unix))]
    let user = 0;

    loop {
        for number in 0..CLUSTERS_AT_ONCE {
            let path = std::env::temp_dir().join(format!("raftcache-tests-{user}-{number}.lock"));
            // Windows doesn't lock a file that is open only for appending.
            let file = File::options()
                .create(true)
                .read(true)
                .append(true)
                .open(path)
                .expect("a lock file");
            if file.try_lock().is_ok() {
                return (number, file);
            }
        }
        thread::sleep(LOOK_AGAIN);
    }
}

/// Returns the number to add to the usual ports, so that those of a cluster are free. A listener on
/// `0.0.0.0` takes its port at every loopback address.
///
/// Clusters with different permits get different ports. These avoid the ports of `make cluster`, and
/// keep their first digit, which tests replace.
fn free_port_offset(host: &str, permit: usize) -> usize {
    let is_free = |port: usize| {
        let address: SocketAddr = format!("{host}:{port}").parse().expect("an address");
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        // A node does the same. This socket doesn't listen, so a copy of it in a child that another
        // test is starting doesn't take the port from the node.
        socket.set_reuse_address(cfg!(unix)).expect("the socket is open");
        socket.bind(&address.into()).is_ok()
    };
    let has_free_ports = |&offset: &usize| {
        let mut numbers = offset..offset + PORTS_PER_CLUSTER;
        numbers.all(|number| is_free(3001 + number) && is_free(4001 + number))
    };

    let first = 100 + PORTS_PER_CLUSTER * permit;
    let mut offsets = (first..950).step_by(PORTS_PER_CLUSTER * CLUSTERS_AT_ONCE);
    offsets.find(has_free_ports).expect("free ports between 3100 and 5000")
}

/// Whether the system accepts all addresses of `127.0.0.0/8`. `ONE_LOOPBACK=1` pretends that it doesn't.
pub fn has_many_loopback_addresses() -> bool {
    static HAS_MANY: LazyLock<bool> = LazyLock::new(|| {
        std::env::var_os("ONE_LOOPBACK").is_none() && TcpListener::bind("127.16.0.1:0").is_ok()
    });
    *HAS_MANY
}

/// Returns a loopback address that no other cluster uses. It is made from the number of this
/// process and of the cluster within it.
fn own_host() -> String {
    let process = std::process::id();
    let cluster = CLUSTERS.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.{}", 16 + process / 256 % 224, process % 256, 1 + cluster % 254)
}

/// Returns all files below a directory with their contents, in order, to see whether anything has
/// changed.
pub fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    let mut folders = vec![dir.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a directory") {
            let path = entry.expect("an entry").path();
            match path.is_dir() {
                true => folders.push(path),
                false => found.push((path.clone(), fs::read(&path).expect("a file"))),
            }
        }
    }

    found.sort();
    found
}
