//! The codes of warnings and notices in `/status`, `/metrics` and `cachecli status`.

use serde_json::Value;

use crate::support::processes::{Cluster, Node, cachecli_command};

fn http_status(node: &Node) -> Value {
    let response = node.http_get("/status");
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Returns the output of a `cachecli status` that has to succeed.
fn tool_status(node: &Node, options: &[&str]) -> String {
    let mut command = cachecli_command();
    command.args(["--addr", &node.address]).args(options).arg("status");
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Checks that all three views show this warning and no other.
fn assert_shows_only(node: &Node, code: &str, severity: &str) {
    let details = &http_status(node)["warning_details"];
    assert_eq!(details.as_array().unwrap().len(), 1, "{details}");
    assert_eq!([&details[0]["code"], &details[0]["severity"]], [code, severity]);
    assert!(details[0]["remedy"].is_string());

    let printed = tool_status(node, &["--output", "json"]);
    let mut documents = serde_json::Deserializer::from_str(&printed).into_iter::<Value>();
    assert_eq!(&documents.next().unwrap().unwrap()[0]["warning_details"], details);

    let sample =
        format!("raftcache_active_warnings{{code=\"{code}\",severity=\"{severity}\"}} 1\n");
    assert!(node.http_get("/metrics").contains(&sample));
}

#[test]
fn a_path_that_quotes_another_warning_changes_neither_the_code_nor_the_exit_code() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("log # calls this node, which belongs to another cluster");
    let cluster = Cluster::one(&["--log-file", path.to_str().unwrap()]);
    assert_shows_only(&cluster.nodes[0], "suspicious_flag", "warning");
}
