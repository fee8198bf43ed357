//! Clients use TLS on the usual port, and the files of a node are private.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use raftcache::client::{Error, Trust};
use raftcache::request::SecurityChange;

use crate::support::processes::{Cluster, PATIENCE, User, cachecli_command, contents, eventually};

/// Runs `cachecli` in the directory of the cluster, checks its exit code, and returns its output.
fn cachecli(cluster: &Cluster, line: &str, exit: i32) -> String {
    let mut command = cachecli_command();
    command.current_dir(&cluster.dir).env("CACHECLI_ADDR", &cluster.nodes[0].address);
    let output = command.env("SSL_CERT_FILE", "a/ca.crt").args(line.split(' ')).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit), "{line}: {text}");
    text
}

/// Creates the CAs `a` and `b`, and starts a node whose link `live` points to `a`.
fn start(mode: &str) -> Cluster {
    let mut cluster = Cluster::empty(&["--tls", mode]);
    cluster.add();
    let host = cluster.nodes[0].address.split(':').next().unwrap();
    for dir in ["a", "b"] {
        cachecli(&cluster, &format!("cert node1={host} --dir {dir}"), 0);
    }
    let live = cluster.dir.path().join("live");
    symlink("a", &live).unwrap();
    for (flag, file) in [("cert", "node1.crt"), ("key", "node1.key"), ("ca", "ca.crt")] {
        cluster.nodes[0].flags.push(format!("--tls-{flag}={}", live.join(file).display()));
    }
    cluster.nodes[0].start();
    eventually("the node serves", || user(&cluster, "a").get("").map_err(|why| why.to_string()));
    cluster
}

fn user(cluster: &Cluster, ca: &str) -> User {
    let trust = Trust::authority(cluster.dir.path().join(ca).join("ca.crt")).unwrap();
    let mut user = cluster.user();
    user.client = user.client.with_tls(trust).with_timeout(PATIENCE);
    user
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().mode() & 0o7777
}

#[test]
fn a_large_value_is_the_same_with_tls_and_without() {
    let cluster = start("optional");
    let value: Vec<u8> = (0..12 << 20).map(|at| (at % 251) as u8).collect();
    user(&cluster, "a").set("k", value.clone()).unwrap();
    for mut user in [user(&cluster, "a"), cluster.user()] {
        assert!(user.get("k").unwrap().unwrap() == value);
    }
}

#[test]
fn tls_only_serves_cachecli_and_explains_itself_in_every_protocol() {
    let cluster = start("only");
    let address = &cluster.nodes[0].address;
    let status = cachecli(&cluster, "--tls-ca a/ca.crt status", 0);
    assert!(status.contains("leader") && !status.contains("may omit TLS"), "{status}");
    cachecli(&cluster, &format!("--addr rediss://{address} seed --keys 3000"), 0);
    cachecli(&cluster, "--tls bench --keys 50 --clients 2 --pipeline 2000 --duration 100ms", 0);
    for line in ["get k", "set k v", "status"] {
        assert!(cachecli(&cluster, line, 4).contains("accepts only TLS"));
    }
    for (request, begin) in
        [("*1\r\n$4\r\nPING\r\n", "-ERR"), ("SET k v\n", "-ERR"), ("GET / HTTP/1.1\r\n", "HTTP")]
    {
        let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), String::new());
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream.read_to_string(&mut reply).unwrap();
        assert!(reply.starts_with(begin) && reply.contains("accepts only TLS"), "{reply}");
    }
    assert_eq!(user(&cluster, "a").get("k"), Ok(None));
}

#[test]
fn a_replaced_link_changes_the_certificate_for_new_connections() {
    let cluster = start("only");
    let (mut old, mut new, dir) = (user(&cluster, "a"), user(&cluster, "b"), cluster.dir.path());
    old.set("k", "v").unwrap();
    let error = new.set("k", "w").unwrap_err();
    assert!(matches!(&error, Error::Unreachable(why) if why.contains("--tls-ca")), "{error}");
    symlink("b", dir.join("next")).unwrap();
    fs::rename(dir.join("next"), dir.join("live")).unwrap();
    eventually("the new certificate is used", || new.get("k").map_err(|why| why.to_string()));
    assert_eq!(old.get("k").unwrap().unwrap(), "v");
    assert!(cluster.nodes[0].log().contains("doesn't trust our CA"));
}

#[test]
fn optional_tls_is_a_note_and_files_that_would_fail_the_next_start_are_a_warning() {
    let cluster = start("optional");
    let (node, dir) = (&cluster.nodes[0], cluster.dir.path());
    assert!(cachecli(&cluster, "status", 0).contains("\nclients may omit TLS at node1;"));
    assert_eq!(node.user().status().unwrap().warnings, [""; 0]);

    // A renewal has replaced the certificate, but not its key.
    let old = fs::read(dir.join("a/node1.crt")).unwrap();
    fs::copy(dir.join("b/node1.crt"), dir.join("a/node1.crt")).unwrap();
    node.wait_warning("doesn't match the certificate");
    assert!(cachecli(&cluster, "can-stop node1", 4).contains("before its next start"));

    fs::write(dir.join("a/node1.crt"), old).unwrap();
    eventually("the warning ends", || {
        let warnings = node.user().status().unwrap().warnings;
        if warnings.is_empty() { Ok(()) } else { Err(warnings.join("\n")) }
    });
}

#[test]
fn cert_renews_nodes_and_never_replaces_a_ca() {
    let cluster = Cluster::one(&[]);
    let path = |name| cluster.dir.path().join("certs").join(name);
    let files = || ["ca.crt", "node1.crt"].map(|name| fs::read(path(name)).unwrap());
    let advice = "--tls-key certs/node1.key --tls-ca certs/ca.crt --tls only --peer-tls only\n";
    assert!(cachecli(&cluster, "cert node1", 0).contains(advice));
    assert!(!cachecli(&cluster, "status", 0).contains("TLS"));
    let before = files();
    cachecli(&cluster, "cert node1 node2=cache2.example,10.0.0.2", 0);
    assert_eq!([mode(&path("ca.key")), mode(&path("node1.key"))], [0o600; 2]);
    for wrong in ["cert ca", "cert ../node1", "cert node1=host:3001"] {
        cachecli(&cluster, wrong, 2);
    }
    fs::remove_file(path("ca.key")).unwrap();
    assert!(cachecli(&cluster, "cert node3", 2).contains("ca.key"));
    assert!(files()[0] == before[0] && files()[1] != before[1]);
    assert!(cachecli(&cluster, "--tls-ca certs/ca.crt set k v", 3).contains("--tls-cert?"));
}

#[test]
fn a_data_directory_is_private_unless_it_belongs_to_a_group() {
    let mut cluster = Cluster::one(&["--segment-bytes", "65536"]);
    let dir = cluster.nodes[0].data_dir.clone();
    for (before, of_dir, of_files) in
        [(None, 0o700, 0o600), (Some(0o755), 0o700, 0o600), (Some(0o2775), 0o2770, 0o660)]
    {
        if let Some(before) = before {
            fs::set_permissions(&dir, Permissions::from_mode(before)).unwrap();
            for (file, _) in contents(&dir) {
                fs::set_permissions(file, Permissions::from_mode(before & 0o666)).unwrap();
            }
            cluster.nodes[0].start();
            cluster.wait_serving(0);
        }
        // These writes need new segments.
        (0..4).for_each(|_| assert!(cluster.user().set("k", vec![0; 40_000]).is_ok()));
        cluster.nodes[0].sigterm();
        assert_eq!(mode(&dir), of_dir);
        contents(&dir).iter().for_each(|(file, _)| assert_eq!(mode(file), of_files, "{file:?}"));
        assert_eq!(cluster.nodes[0].log().contains("belongs to group"), of_files == 0o660);
    }
}

/// The open links go on working, so only a new connection shows the problem.
#[test]
fn only_the_node_with_a_foreign_certificate_or_that_is_down_can_stop() {
    let mut cluster = start("optional");
    let (dir, flags) = (cluster.dir.path().to_owned(), cluster.nodes[0].flags.clone());
    for _ in 0..2 {
        assert!(cachecli(&cluster, "can-stop node1 --wait 1d", 4).contains("one or two voters"));
        let node = cluster.add_joining();
        cluster.nodes[node].flags = flags.iter().map(|it| it.replace("/live/", "/a/")).collect();
        cluster.nodes[node].start();
        cluster.wait_voter(node);
    }
    let point_to = |ca| {
        symlink(ca, dir.join("next")).unwrap();
        fs::rename(dir.join("next"), dir.join("live")).unwrap();
    };
    eventually("TLS is required", || {
        let change = SecurityChange::RequireTls(true);
        cluster.user().ask(async |it| it.secure(change).await).map_err(|why| why.to_string())
    });
    cluster.nodes[1].wait_log("connected to node3");
    cachecli(&cluster, "can-stop node2 --wait 1m", 0);
    assert!(cachecli(&cluster, "can-stop node9 --wait 1d", 4).contains("no member"));
    point_to("b");
    cluster.nodes[1].wait_warning("node3 can't connect to node1");
    assert!(cachecli(&cluster, "can-stop node2", 4).contains("TLS failed"));
    cachecli(&cluster, "can-stop node1 --wait 1m", 0);
    point_to("a");
    cachecli(&cluster, "can-stop node2 --wait 1m", 0);
    cluster.nodes[2].kill9();
    assert!(cachecli(&cluster, "can-stop node2", 4).contains("node3: unreachable"));
    cachecli(&cluster, "can-stop node3 --wait 1m", 0);
}
