//! Setups that are common with Redis start a node, and have their effect.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use super::{Site, wait_reply};
use crate::differential::ask;
use crate::support::processes::{Cluster, cached};
use crate::support::resp_client::RespClient;

#[test]
fn a_disabled_command_is_refused_on_every_protocol_and_in_scripts_but_its_entries_are_applied() {
    let mut cluster =
        Cluster::one(&["--rename-command", "DEL", "", "--rename-command", "config", ""]);
    cluster.user().set_patiently("key", "value");

    let mut client = RespClient::to(&cluster.nodes[0].address);
    for line in ["DEL key", "CONFIG GET port", "EVAL return(redis.call('del','key')) 0"] {
        let reply = ask(&mut client, line).text().to_lowercase();
        assert!(reply.starts_with("-err unknown"), "{line}: {reply}");
    }
    for command in [&["del", "key"][..], &["call", "DEL", "key"]] {
        let args = [&["--addr", &cluster.nodes[0].address], command].concat();
        let output = crate::support::processes::cachecli_command().args(args).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("rename-command"), "{output:?}");
    }
    assert_eq!(ask(&mut client, "GET key").text(), "$value");

    let other = cluster.add_joining();
    cluster.nodes[other]
        .flags
        .retain(|flag| !["--rename-command", "DEL", "config", ""].contains(&&**flag));
    cluster.nodes[other].start();
    cluster.wait_voter(other);
    wait_reply(&mut RespClient::to(&cluster.nodes[other].address), "DEL key", ":1");
    assert_eq!(ask(&mut client, "EXISTS key").text(), ":0");
    cluster.assert_equal_state_hashes();
}

#[test]
fn systemd_is_notified_once_the_node_listens_although_it_has_no_leader() {
    let mut site = Site::new();
    let manager = UnixDatagram::bind(site.path("notify")).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();

    let absent = site.cluster.add();
    let mut command =
        site.command(&["--supervised", "auto", "--join", &site.cluster.nodes[absent].address]);
    command.env("NOTIFY_SOCKET", site.path("notify"));
    let mut client = site.run(command);

    let mut message = [0; 64];
    let mut length = manager.recv(&mut message).unwrap();
    while message.starts_with(b"EXTEND_TIMEOUT_USEC=") {
        length = manager.recv(&mut message).unwrap();
    }
    assert_eq!(&message[..length], b"READY=1\n");
    assert!(ask(&mut client, "PING").text().starts_with('-'), "the node has no leader");
}

#[test]
fn a_single_node_takes_another_peer_port_if_its_default_is_taken() {
    // The default is on 127.0.0.1, where other tests may be as well.
    let mut site = Site::new();
    let (_taken, port) = std::iter::repeat_with(|| TcpListener::bind("127.0.0.1:0").unwrap())
        .map(|taken| (taken.local_addr().unwrap().port() - 10_000, taken))
        .find(|(port, _)| TcpStream::connect((&*site.host, *port)).is_err())
        .map(|(port, taken)| (taken, port))
        .unwrap();
    site.port = port.to_string();

    let mut command = site.command(&[]);
    command.env_remove("CACHED_PEER_LISTEN");
    let mut client = site.run(command);
    wait_reply(&mut client, "SET key value", "+OK");
    site.wait_log("takes another port");
    assert_eq!(ask(&mut client, "CONFIG GET protected-mode").text(), "*[$protected-mode $yes]");
}

#[test]
fn the_password_of_another_image_stops_only_a_first_start() {
    let mut site = Site::new();
    let in_image = |site: &Site, args: &[&str]| {
        let mut command = site.command(args);
        command.env("RAFTCACHE_IN_IMAGE", "1").env("REDIS_PASSWORD", "sesame");
        command
    };

    let refusal = String::from_utf8(in_image(&site, &[]).output().unwrap().stderr).unwrap();
    assert!(refusal.contains("REDIS_PASSWORD") && refusal.contains("--requirepass"), "{refusal}");
    assert!(!refusal.contains("sesame") && !site.path("raftcache").exists());

    wait_reply(&mut site.run(in_image(&site, &["--requirepass", ""])), "SET key value", "+OK");
    assert!(!site.stderr().contains("REDIS_PASSWORD"));
    wait_reply(&mut site.run(in_image(&site, &[])), "GET key", "$value");
    site.wait_log("REDIS_PASSWORD has no effect");
}

#[test]
fn the_command_lines_of_cached_and_hraftd_start_a_node() {
    for line in [
        "-id a -tcpAddr CLIENTS -rAddr PEERS -raftDir old",
        "-id a -haddr CLIENTS -raddr PEERS old",
    ] {
        let mut site = Site::new();
        let peers = &site.cluster.nodes[0].peer_address;
        let line = line.replace("CLIENTS", &site.address()).replace("PEERS", peers);
        let mut command = cached();
        command.current_dir(site.path("")).args(line.split(' '));

        wait_reply(&mut site.run(command), "SET key value", "+OK");
        assert!(fs::exists(site.path("old/identity")).unwrap());
    }
}

#[test]
fn the_line_for_launchers_is_printed_once_ping_succeeds() {
    let mut site = Site::new();
    let mut client = site.start(&[]);

    let stdout = site.node.as_mut().unwrap().stdout.take().unwrap();
    let line = BufReader::new(stdout).lines().next().unwrap().unwrap();
    assert!(line.contains("Ready to accept connections"), "{line}");
    assert_eq!(ask(&mut client, "PING").text(), "+PONG");
}
