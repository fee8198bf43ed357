//! Network namespaces that stand for the machines of a cluster.
//!
//! Machine `N` has the addresses `192.0.2.N` and `2001:db8::N`. The machines reach only each other. A
//! namespace ends with its last process, so nothing outlives the test.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use super::{Cluster, Node, cachecli_command, eventually};
use crate::support::tools;

/// Returns a command that does the same as the given one, in these namespaces of a process.
pub(super) fn enter(process: u32, namespaces: &[&str], command: &Command) -> Command {
    let mut inside = Command::new("nsenter");
    inside.args(["--target", &process.to_string()]).args(namespaces);
    inside.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => inside.env(name, value),
            None => inside.env_remove(name),
        };
    }
    inside
}

/// One machine. Its namespace is that of the process with this id.
#[derive(Clone, Copy)]
pub struct Machine {
    keeper: u32,
    number: usize,
}

impl Machine {
    /// Returns a command that does the same as the given one, but on this machine.
    pub fn inside(self, command: &Command) -> Command {
        enter(self.keeper, &["--net", "--user", "--preserve-credentials"], command)
    }

    /// The address of a port of this machine.
    pub fn at(self, port: u16) -> String {
        format!("192.0.2.{}:{port}", self.number)
    }

    /// Runs `cachecli` with these words. Returns what it has printed, as the error if it has failed.
    pub fn cli(self, line: &str) -> Result<String, String> {
        self.run(cachecli_command().args(line.split_whitespace()))
    }

    /// Repeats `cachecli` until it succeeds and prints this text.
    pub fn wait_cli(self, line: &str, text: &str) -> String {
        eventually(&format!("{line} prints {text}"), || {
            self.cli(line).and_then(|said| if said.contains(text) { Ok(said) } else { Err(said) })
        })
    }

    /// Sends bytes to an address, and returns the first lines of the reply. `bytes` is a format of
    /// `printf`.
    pub fn lines(self, address: &str, bytes: &str, count: usize) -> Result<String, String> {
        let script =
            r#"exec 3<>"/dev/tcp/$1/$2" && env printf "$3" >&3 && timeout 60 head -n $4 <&3"#;
        let (host, port) = address.rsplit_once(':').expect("an address");
        let host = host.trim_matches(['[', ']']);
        let count = count.to_string();
        self.run(Command::new("bash").args(["-c", script, "bash", host, port, bytes, &count]))
    }

    fn run(self, command: &Command) -> Result<String, String> {
        let output = self.inside(command).output().expect("nsenter runs");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(said) } else { Err(said) }
    }

    fn shell(self, script: &str) -> Result<String, String> {
        self.run(Command::new("sh").args(["-ec", script]))
    }
}

/// The processes that keep the namespaces of the machines, and that of their switch.
pub struct Network {
    keepers: Vec<Child>,
}

impl Network {
    /// Connects machines. Returns `None`, and skips the test, if the system doesn't permit that.
    pub fn of<const COUNT: usize>() -> Option<(Self, [Machine; COUNT])> {
        for tool in ["unshare", "nsenter", "ip"] {
            tools::find(tool)?;
        }

        let mut network = Self { keepers: Vec::new() };
        let switch = network.keep(Command::new("unshare").args(["--map-root-user", "--net"]), 0);
        let has_bridge =
            |switch: &Machine| switch.shell("ip link add switch up type bridge").is_ok();
        let Some(switch) = switch.filter(has_bridge) else {
            tools::skip_for_kernel("this system doesn't let users create networks");
            return None;
        };

        let machines = std::array::from_fn(|place| network.add(switch, place + 1));
        Some((network, machines))
    }

    fn add(&mut self, switch: Machine, number: usize) -> Machine {
        let mut unshare = switch.inside(Command::new("unshare").arg("--net"));
        let machine = self.keep(&mut unshare, number).expect("a further namespace");
        let cable = format!(
            "ip link add port{number} up master switch type veth peer name eth0 netns {}",
            machine.keeper
        );
        switch.shell(&cable).expect("a cable");

        let addresses = format!(
            "ip link set lo up; ip link set eth0 up; ip address add 192.0.2.{number}/24 dev eth0
             ip route add default via 192.0.2.254
             ip address add 2001:db8::{number}/64 dev eth0 nodad || true"
        );
        machine.shell(&addresses).expect("the addresses");
        machine
    }

    /// Runs a process in the namespaces that `unshare` creates, until its input is closed.
    fn keep(&mut self, unshare: &mut Command, number: usize) -> Option<Machine> {
        unshare.args(["sh", "-c", "echo ready && exec cat"]);
        unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut keeper = unshare.spawn().ok()?;
        let stdout = keeper.stdout.take().expect("standard output is a pipe");
        let machine = Machine { keeper: keeper.id(), number };
        self.keepers.push(keeper);

        let mut first_line = String::new();
        BufReader::new(stdout).read_line(&mut first_line).ok()?;
        (first_line == "ready\n").then_some(machine)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for keeper in &mut self.keepers {
            // This closes its input first, which ends it.
            let _ = keeper.wait();
        }
    }
}

impl Cluster {
    /// Adds a node that listens on all addresses of a machine, at the ports 3001 and 4001.
    pub fn add_on(&mut self, machine: Machine) -> &mut Node {
        let number = self.add();
        let node = &mut self.nodes[number];
        node.machine = Some(machine);
        node.address = ":3001".to_owned();
        node.peer_address = ":4001".to_owned();
        node.flags.push("--segment-bytes=1mb".to_owned());
        node
    }
}
