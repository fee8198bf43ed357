//! `cert`: creates a CA and the certificates of nodes and clients. It talks to no cluster.

use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use raftcache::os::{self, Readers};
use raftcache::tls::{Authority, Holder, Issued, SavedCertificate};
use raftcache::util::command_line::split_list;
use rustls::pki_types::ServerName;
use serde_json::json;

use crate::commands::{Failure, Outcome};
use crate::output::Shown;

/// The flags with which a node refuses clients and other nodes that don't use TLS.
const ONLY: &str = "--tls only --peer-tls only";

#[derive(Debug, Clone, clap::Args)]
pub struct Cert {
    /// Each node, with the host names and IP addresses at which clients reach it, such as
    /// node1=cache1.example.com,10.0.0.1. Its name and loopback are always included. A name
    /// alone keeps the hosts of the certificate that it renews
    #[arg(required_unless_present = "clients", value_name = "NAME[=HOST,…]", value_parser = node)]
    nodes: Vec<Node>,
    /// Each client that gets a certificate, for nodes with --tls-client-ca
    #[arg(long = "client", value_name = "NAME", num_args = 1.., value_parser = file_name)]
    clients: Vec<String>,
    /// The directory for the files. A CA in it is used again
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Days until the certificates of the nodes and clients expire
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u16).range(1..=7300))]
    days: u16,
}

#[derive(Debug, Clone)]
struct Node {
    name: String,
    hosts: Vec<String>,
    /// Whether the user has listed hosts.
    has_list: bool,
}

fn file_name(name: &str) -> Result<String, String> {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !is_plain || name.is_empty() || name.eq_ignore_ascii_case("ca") {
        return Err("a name consists of letters, digits, '-', '_' and '.', and isn't 'ca'".into());
    }
    Ok(name.to_owned())
}

fn node(text: &str) -> Result<Node, String> {
    let (name, hosts) = text.split_once('=').unwrap_or((text, ""));
    file_name(name)?;

    let is_host = |host: &&str| ServerName::try_from(host.trim_start_matches("*.")).is_ok();
    let mut hosts: Vec<_> = split_list(hosts).collect();
    if let Some(wrong) = hosts.iter().find(|host| !is_host(host)) {
        return Err(format!("{wrong:?} is not a host name or IP address; write it without a port"));
    }

    let has_list = !hosts.is_empty();
    hosts.extend([name, "localhost", "127.0.0.1", "::1"].into_iter().filter(is_host));
    hosts.sort_unstable();
    hosts.dedup();
    let hosts = hosts.into_iter().map(str::to_owned).collect();
    Ok(Node { name: name.to_owned(), hosts, has_list })
}

impl Node {
    /// Returns the hosts for the certificate that replaces this file, and warns of those that it drops.
    fn hosts_after(&self, file: &Path) -> Vec<String> {
        let mut missing = SavedCertificate::read(file).map(|old| old.hosts()).unwrap_or_default();
        missing.retain(|old| !self.hosts.iter().any(|new| is_same_host(old, new)));
        if !self.has_list {
            return [missing, self.hosts.clone()].concat();
        }

        if !missing.is_empty() {
            eprintln!(
                "cachecli: warning: the new certificate of {} drops the hosts {}, so clients that \
                 connect there will refuse it: to keep them, repeat this with all hosts in the list",
                self.name,
                missing.join(", ")
            );
        }
        self.hosts.clone()
    }
}

fn is_same_host(one: &str, other: &str) -> bool {
    let is_same_address = one.parse::<IpAddr>().is_ok_and(|address| other.parse() == Ok(address));
    is_same_address || one.eq_ignore_ascii_case(other)
}

/// Executes `cert`. It keeps an existing CA, but replaces the certificates and keys of the named
/// nodes and clients.
pub fn run(plan @ Cert { nodes, clients, dir, days }: &Cert) -> Outcome {
    check_holders(plan)?;

    let failed = |error| Failure::Usage(format!("cannot write to {}: {error}", dir.display()));
    let paths = |name: &str| ["crt", "key"].map(|kind| dir.join(format!("{name}.{kind}")));
    let shown = |name: &str| paths(name).map(|path| path.display().to_string());
    fs::create_dir_all(dir).map_err(failed)?;

    let ca_paths = paths("ca");
    let is_new = !ca_paths.iter().any(|path| path.exists());
    if is_new {
        create(&ca_paths, &Authority::create()?).map_err(failed)?;
    }
    let authority = Authority::load(&ca_paths[0], &ca_paths[1])?;
    warn_of_other_ca(dir, &ca_paths[0], is_new);
    let [ca, ca_key] = shown("ca");
    let verb = if is_new { "Made" } else { "Used" };
    let mut text = format!("{verb} the CA {ca}. Keep {ca_key} secret; no node needs it.\n");

    let mut listed_nodes = Vec::new();
    for node @ Node { name, .. } in nodes {
        let hosts = node.hosts_after(&paths(name)[0]);
        replace(&paths(name), &authority.issue(name, &hosts, *days)?).map_err(failed)?;
        let [cert, key] = shown(name);
        text += &format!("\n{name}, valid for {}:\n", hosts.join(", "));
        text += &format!("  cached --tls-cert {cert} --tls-key {key} --tls-ca {ca} {ONLY}\n");
        listed_nodes.push(json!({ "id": name, "hosts": hosts, "cert": cert, "key": key }));
    }
    if !nodes.is_empty() {
        text += &format!(
            "\nWithout {ONLY}, clients may omit TLS, and nodes need no certificate. In a\n\
             running cluster, add these two flags once all clients and nodes use TLS.\n"
        );
    }

    // The nodes' certificates may be from another CA, unless this command has issued them too.
    let nodes_ca = if nodes.is_empty() { "CA_OF_THE_NODES" } else { &ca };
    let mut listed_clients = Vec::new();
    for name in clients {
        replace(&paths(name), &authority.issue_client(name, *days)?).map_err(failed)?;
        let [cert, key] = shown(name);
        text += &format!("\n{name}, a client:\n");
        text +=
            &format!("  cachecli --tls-cert {cert} --tls-key {key} --tls-ca {nodes_ca} status\n");
        listed_clients.push(json!({ "name": name, "cert": cert, "key": key }));
    }
    if clients.is_empty() {
        text += &format!("\nClients:\n  cachecli --tls-ca {ca} status");
    } else {
        text += &format!(
            "\nNodes require such a certificate with --tls-client-ca FILE. Make that file a copy of\n\
             {ca}, and use it for nothing else, so that you can withdraw these certificates."
        );
    }
    Ok(Shown::text(text, json!({ "ca": ca, "nodes": listed_nodes, "clients": listed_clients })))
}

/// Warns if the directory has certificates of another CA. Their holders don't trust this one.
fn warn_of_other_ca(dir: &Path, ca_file: &Path, is_new: bool) {
    let Some(ca) = SavedCertificate::read(ca_file) else { return };
    let is_foreign = |file: &PathBuf| {
        let is_certificate = file != ca_file && file.extension().is_some_and(|it| it == "crt");
        is_certificate && SavedCertificate::read(file).is_some_and(|old| !old.is_issued_by(&ca))
    };
    let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let Some(example) = files.filter(is_foreign).min() else { return };

    let state = if is_new { "is a new CA" } else { "isn't their CA" };
    eprintln!(
        "cachecli: warning: {} has earlier certificates, such as {}, and {} {state}. Nodes and \
         clients that trust only that other CA will refuse the new certificates. If yours do, put its \
         ca.crt and ca.key there, and repeat this. To change the CA, see \"Replacing a CA\" \
         in the manual",
        dir.display(),
        example.display(),
        ca_file.display()
    );
}

/// Refuses a name that is both a node's and a client's. Without this, a renewal that forgets
/// `--client` would hand a client the certificate of a node.
fn check_holders(Cert { nodes, clients, dir, .. }: &Cert) -> Result<(), Failure> {
    let holder = |name: &str| Holder::of_file(&dir.join(format!("{name}.crt")));
    for Node { name, .. } in nodes {
        if holder(name) == Some(Holder::Client) {
            return Err(Failure::Usage(format!(
                "{name} has the certificate of a client: renew it with --client {name}, or give \
                 the node another name"
            )));
        }
    }

    for name in clients {
        // Some file systems ignore the case of letters.
        let is_node = nodes.iter().any(|node| node.name.eq_ignore_ascii_case(name));
        if is_node || holder(name) == Some(Holder::Node) {
            return Err(Failure::Usage(format!("{name} is a node: give the client another name")));
        }
    }
    Ok(())
}

/// Writes a certificate and its key. Fails if one of the files exists.
fn create([certificate, key]: &[PathBuf; 2], issued: &Issued) -> io::Result<()> {
    let write = |path: &Path, text: &str, readers| {
        let mut file = os::create_new(path, readers)?;
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all())
    };
    write(key, &issued.key, Readers::Owner)?;
    write(certificate, &issued.certificate, Readers::All)
}

/// Replaces a certificate and its key once the new ones are complete, so a full disk destroys nothing.
fn replace(paths: &[PathBuf; 2], issued: &Issued) -> io::Result<()> {
    let new = paths.each_ref().map(|path| path.with_added_extension("tmp"));
    // An interrupted run may have left these files.
    for path in &new {
        let _ = fs::remove_file(path);
    }

    create(&new, issued)?;
    for (new, path) in new.iter().zip(paths) {
        os::rename(new, path)?;
    }
    Ok(())
}
