//! Runs the self-tests of our own clients for other languages (`tools/clients`). Clients by other
//! authors are in the folder `tests/compatibility/third_party`, which `make clients` uses.
//!
//! A self-test encodes and decodes every line of `src/protocol/binary_golden.txt`, fails over
//! between its own fake nodes, and then uses a real node. If the language's tool isn't installed,
//! the test is skipped, and a line on standard error says so. Nothing is installed, and nothing is
//! written to the source tree.

use std::path::Path;
use std::process::Command;

use crate::calls::{COUNTING_SCRIPT, losing_proxy};
use crate::logins;
use crate::support::processes::Cluster;
use crate::support::tools::skip;

/// How to run the self-test of a client, and its driver for the scenarios.
pub struct Client {
    pub folder: &'static str,
    tool: &'static str,
    /// The argument that prints the tool's version.
    version: &'static str,
    /// Arguments of a command that succeeds if the tool is new enough.
    probe: &'static [&'static str],
    needs: &'static str,
    /// Arguments of the self-test, without the node's address at the end.
    test: &'static [&'static str],
    /// The arguments that start the driver.
    pub driver: &'static [&'static str],
}

const PYTHON: Client = Client {
    folder: "python",
    tool: "python3",
    version: "--version",
    probe: &["-c", "import sys; sys.exit(sys.version_info < (3, 9))"],
    needs: "Python 3.9",
    test: &["-B", "selftest.py", "--live"],
    driver: &["-B", "../../../tests/own_clients/drivers/driver.py"],
};

const GO: Client = Client {
    folder: "go",
    tool: "go",
    version: "version",
    // Fails if the module needs a newer Go, and downloads nothing.
    probe: &["list", "."],
    needs: "Go 1.19",
    test: &["test", "-count=1", "-v", ".", "-args", "-live"],
    driver: &["run", "../../../tests/own_clients/drivers/driver.go"],
};

const NODE: Client = Client {
    folder: "node",
    tool: "node",
    version: "--version",
    probe: &["-e", "process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)"],
    needs: "Node 26",
    test: &["selftest.mjs", "--live"],
    driver: &["../../../tests/own_clients/drivers/driver.mjs"],
};

pub const ALL: [Client; 3] = [PYTHON, GO, NODE];

impl Client {
    pub fn command(&self, args: &[&str]) -> Command {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut command = Command::new(self.tool);
        command.current_dir(root.join("tools/clients").join(self.folder)).args(args);
        // Without these, Go's settings could make it download a toolchain or modules.
        command.env("GOTOOLCHAIN", "local").env("GOPROXY", "off").env("GOFLAGS", "-mod=readonly");
        command.env("PYTHONPATH", ".");
        command
    }

    /// Returns the reason why this client can't be tested on this machine, if there is one.
    fn obstacle(&self) -> Option<String> {
        let Self { tool, needs, .. } = self;
        match self.command(&[self.version]).output() {
            Err(error) => return Some(format!("`{tool}` cannot be run ({error})")),
            Ok(output) if !output.status.success() => {
                return Some(format!("`{tool} {}` fails: {}", self.version, text(&output.stderr)));
            }
            Ok(_) => {}
        }
        match self.command(self.probe).output() {
            Ok(output) if output.status.success() => None,
            Ok(output) => Some(format!("it needs {needs} or later: {}", text(&output.stderr))),
            Err(error) => Some(format!("`{tool}` cannot be run ({error})")),
        }
    }

    /// Whether this client can be tested. If not, the test counts as skipped.
    pub fn is_available(&self) -> bool {
        let Some(why) = self.obstacle() else { return true };
        skip(&format!("the client in tools/clients/{}: {why}", self.folder));
        false
    }

    fn test(&self) {
        if !self.is_available() {
            return;
        }
        let mut cluster = Cluster::one(&[]);
        let (closed, ca) = logins::add_node_with_auth(&mut cluster, true);
        let (misnamed, _) = logins::add_node_with_auth(&mut cluster, false);
        let demanding = logins::add_node_with_client_ca(&mut cluster);
        let mut command = self.command(self.test);
        command.env("DEMANDING_NODE", demanding).env("CERTIFICATES", cluster.dir.path());
        command.env("CLOSED_NODE", closed).env("CLOSED_NODE_CA", ca).env("MISNAMED_NODE", misnamed);
        command.env("LOSING_PROXY", losing_proxy(&cluster.nodes[0].address));
        command.env("COUNTING_SCRIPT", COUNTING_SCRIPT);
        let output =
            command.arg(&cluster.nodes[0].address).output().expect("the tool could be run before");
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        assert!(output.status.success(), "{command:?}: {}\n{stdout}\n{stderr}", output.status);
        assert!(stdout.contains("logins: ok") && stdout.contains("certificates: ok"), "{stdout}");
        assert_eq!(cluster.user().get("runs"), Ok(Some("1".into())));
        println!("{stdout}");
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

#[test]
fn the_python_client_passes_its_self_test() {
    PYTHON.test();
}

#[test]
fn the_go_client_passes_its_self_test() {
    GO.test();
}

#[test]
fn the_node_client_passes_its_self_test() {
    NODE.test();
}
