//! What `cachecli` of one version says about a cluster of the other.

use super::*;
use crate::members::lost_first_node::call_from_other_cluster;

/// Waits until `cachecli` of both versions exits with this code, and prints this text.
fn expect_verdict(node: &Node, args: &str, code: i32, text: &str) {
    eventually(&format!("`{args}` of both versions exits with {code} and says {text:?}"), || {
        check_verdict(node, args, code, text)
    });
}

fn check_verdict(node: &Node, args: &str, code: i32, text: &str) -> Result<(), String> {
    for tool in [released("cachecli"), CACHECLI.into()] {
        let mut command = command_for(&tool);
        command.args(["--addr", &node.address]).args(args.split(' '));
        let output = command.output().unwrap();

        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.code() != Some(code) || !printed.contains(text) {
            return Err(format!("{}: {}: {printed}", tool.display(), output.status));
        }
    }
    Ok(())
}

/// Checks that both tools give the same verdicts on a cluster of either version.
pub(super) fn compare_both_tools() {
    for program in [released("cached"), CACHED.into()] {
        let mut cluster = Cluster::empty(&[]);
        for _ in 0..3 {
            let node = cluster.add_joining();
            cluster.nodes[node].program.clone_from(&program);
            cluster.nodes[node].start();
            cluster.wait_voter(node);
        }
        cluster.user().set_patiently("k", "v");
        let [first, second, third] = &mut cluster.nodes[..] else { unreachable!() };

        expect_verdict(first, "status", 0, "leader");
        expect_verdict(first, "can-stop node2", 0, "");

        // A node forgets a call after a few seconds, so each attempt makes its own.
        eventually("both versions report the call", || {
            call_from_other_cluster(first, Some(5));
            check_verdict(first, "status", 4, "calls this node")
        });

        third.kill9();
        expect_verdict(first, "status", 0, "the leader doesn't hear node3");
        expect_verdict(first, "can-stop node2", 4, "would stop without node2");
        expect_verdict(first, "can-stop node3", 0, "");

        second.kill9();
        first.kill9();
        first.start();
        expect_verdict(first, "status", 4, "no leader");
        expect_verdict(first, "can-stop node3", 4, "node1: this node doesn't vote");
    }
}
