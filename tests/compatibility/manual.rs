//! The tables of the manual that need a running server: the metrics, and the commands of Redis.
//!
//! `RECORD=1` writes the table of the metrics anew.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use crate::differential::{REDIS_8, Redis, ask, elements};
use crate::support::processes::{Cluster, PATIENCE, cachecli_command, eventually};
use crate::support::resp_client::RespClient;

const METRICS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/docs/reference/metrics.md");
const COMMANDS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/docs/reference/commands.md");

const TABLE_HEAD: &str = "| metric | type | labels | meaning |\n|---|---|---|---|\n";

/// Returns `/metrics` of a node at which every metric has a value.
fn all_metrics() -> String {
    let certs = tempfile::tempdir().unwrap();
    let mut cert = cachecli_command();
    cert.args(["cert", "node", "--dir"]).arg(certs.path());
    assert!(cert.output().unwrap().status.success());
    let certificate = format!("--tls-cert={}/node.crt", certs.path().display());
    let key = format!("--tls-key={}/node.key", certs.path().display());
    let cluster = Cluster::one(&[&certificate, &key]);
    let address = &cluster.nodes[0].address;

    // A value above the memory limit makes the node count a refused request.
    let mut client = RespClient::to(address);
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 1mb").text(), "+OK");
    let reply = client.ask(&["SET", "key", &"v".repeat(2 << 20)]).text();
    assert!(reply.starts_with("-OOM"), "{reply}");

    eventually("the node knows its members' health", || {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        if text.contains("raftcache_tolerated_failures") { Ok(text) } else { Err(text) }
    })
}

/// Returns the names of the labels of a sample such as `name{a="1",b="2"} 3`, for a table.
fn labels(sample: &str) -> String {
    let Some((_, pairs)) = sample.split_once('{') else { return String::new() };
    let names = pairs.split(',').filter_map(|pair| pair.split('=').next());
    // Every histogram has the label `le`.
    let quoted: Vec<_> = names.filter(|&name| name != "le").map(|it| format!("`{it}`")).collect();
    quoted.join(", ")
}

/// Returns the row for one metric, given its lines after `# HELP `.
fn row(metric: &str) -> String {
    let mut lines = metric.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
    let labels = labels(lines.next().unwrap_or_default());
    format!("| `{name}` | {kind} | {labels} | {help} |\n").replace("|  |", "| |")
}

#[test]
fn the_table_of_metrics_is_that_of_a_node() {
    let table: String = all_metrics().split("# HELP ").skip(1).map(row).collect();
    let page = fs::read_to_string(METRICS_PAGE).unwrap();
    let (before, rest) = page.split_once(TABLE_HEAD).unwrap();
    let (recorded, after) = rest.split_once("\n## ").unwrap();
    if std::env::var_os("RECORD").is_some() {
        fs::write(METRICS_PAGE, format!("{before}{TABLE_HEAD}{table}\n## {after}")).unwrap();
    } else {
        assert_eq!(recorded, table, "if this is intended, run the test with RECORD=1");
    }
}

#[test]
fn the_page_of_commands_names_every_command_of_redis() {
    let Some(redis) = Redis::with_flags(REDIS_8, &[]) else { return };
    let reply = ask(&mut RespClient::to(&redis.address), "COMMAND LIST");
    let names = elements(&reply).iter().map(|name| name.text()[1..].replace('|', " "));
    let names: BTreeSet<String> = names.map(|name| name.to_uppercase()).collect();
    assert!(names.len() > 400, "only {names:?} were found");

    let page = fs::read_to_string(COMMANDS_PAGE).unwrap();
    let (tables, _) = page.split_once("\n## Differences").unwrap();
    // A command such as CLIENT is named with its subcommands, and one sentence covers their HELP.
    let is_named = |name: &str| {
        name.ends_with(" HELP")
            || tables.contains(&format!("`{name}`"))
            || tables.contains(&format!("`{name} "))
    };
    let unnamed: Vec<_> = names.iter().filter(|name| !is_named(name)).collect();
    assert!(unnamed.is_empty(), "commands.md lacks {unnamed:?}");
}
