//! Nodes with `--tls-client-ca`. The CA of the nodes is in `nodes`, and that of the clients in
//! `clients`.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use raftcache::client::Trust;
use raftcache::protocol::binary::encode_request;
use raftcache::replica::peer::JOIN_QUESTION;
use raftcache::request::{Command, Key, Request, SecurityChange};
use raftcache::server::disk::key_file::KeyFile;

use super::connections::Raw;
use super::{assert_has, give_password, wait_for};
use crate::support::processes::{
    Cluster, Node, PATIENCE, User, cachecli_command, cached, eventually,
};

const DEMANDED: &str = "this node demands a client certificate";
const REFUSED: &str = "this node refuses the client certificate";

/// The options with which `cachecli` is served.
pub(super) const APP: &str =
    "--tls-ca nodes/ca.crt --tls-cert clients/app.crt --tls-key clients/app.key";

/// Runs `cachecli` in the directory of the cluster, checks its exit code, and returns its output. As
/// in a shell, `CACHE…=value` sets a variable.
#[track_caller]
pub(super) fn cachecli(cluster: &Cluster, line: &str, exit: i32) -> String {
    let mut command = cachecli_command();
    command.current_dir(&cluster.dir).env("CACHECLI_ADDR", &cluster.nodes[0].address);
    for word in line.split(' ') {
        match word.split_once('=') {
            Some((name, value)) if name.starts_with("CACHE") => command.env(name, value),
            _ => command.arg(word),
        };
    }

    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit), "{line}: {text}");
    text
}

/// Returns nodes that demand certificates, and aren't started yet.
pub(super) fn prepare(count: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::empty(&[flags, &["--segment-bytes=1mb"]].concat());
    (0..count).for_each(|_| _ = cluster.add());
    let host = cluster.nodes[0].address.split(':').next().unwrap();
    cachecli(&cluster, &format!("cert node={host} --client stranger --dir nodes"), 0);
    cachecli(&cluster, "cert --client app --dir clients", 0);

    for (flag, file) in [
        ("cert", "nodes/node.crt"),
        ("key", "nodes/node.key"),
        ("ca", "nodes/ca.crt"),
        ("client-ca", "clients/ca.crt"),
    ] {
        let flag = format!("--tls-{flag}={}", cluster.dir.path().join(file).display());
        cluster.nodes.iter_mut().for_each(|node| node.flags.push(flag.clone()));
    }
    cluster
}

/// Starts one node without a password.
fn start_one(flags: &[&str]) -> Cluster {
    let mut cluster = prepare(1, &[flags, &["--peer-tls=only"]].concat());
    cluster.nodes[0].start_afresh();
    wait_voters(&cluster, 0, 1);
    cluster
}

/// A client that shows the certificate with this name, if any.
fn trust(cluster: &Cluster, name: Option<&str>) -> Trust {
    let dir = cluster.dir.path();
    let trust = Trust::authority(dir.join("nodes/ca.crt")).unwrap();
    let Some(name) = name else { return trust };
    trust
        .with_certificate(dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")))
        .unwrap()
}

/// A client with a valid certificate. A cluster without a password accepts its login too.
fn app(cluster: &Cluster, node: usize) -> User {
    let mut user = cluster.nodes[node].user();
    let trust = trust(cluster, Some("clients/app"));
    user.client = user.client.with_tls(trust).with_login("default", "sesame");
    user
}

/// Waits until a node has a leader, and is one of this many members, all of them voters.
pub(super) fn wait_voters(cluster: &Cluster, node: usize, count: usize) {
    eventually("the node is a voter", || {
        let status = app(cluster, node).status().map_err(|error| error.to_string())?;
        let is_complete = status.leader.is_some()
            && status.members.len() == count
            && status.members.iter().all(|member| member.voter)
            && status.members.iter().any(|member| member.node == status.node);
        if is_complete { Ok(()) } else { Err(format!("{status:?}")) }
    });
}

/// Sends requests through TLS, and returns all that arrives until the node closes the connection
/// or has sent `end`.
fn exchange(address: &str, trust: &Trust, requests: &[u8], end: Option<&str>) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut session = trust.begin(address).unwrap();
    let mut unsent = requests;
    let mut replies = Vec::new();
    loop {
        let mut output = Vec::new();
        session.encrypt(std::mem::take(&mut unsent), &mut output).unwrap();
        stream.write_all(&output).unwrap();

        let mut input = [0; 4096];
        let count = stream.read(&mut input).unwrap();
        session.decrypt(&input[..count], &mut replies).unwrap();
        let text = String::from_utf8_lossy(&replies).into_owned();
        if count == 0 || session.has_peer_closed() || end.is_some_and(|end| text.contains(end)) {
            return text;
        }
    }
}

/// The address of a node's further port, whose number begins with this digit.
fn other_port(node: &Node, digit: char) -> String {
    node.address.replace(":3", &format!(":{digit}"))
}

#[test]
fn every_port_and_protocol_demands_a_certificate_of_the_client_ca() {
    let mut cluster = prepare(1, &["--peer-tls=only", "--tls=optional"]);
    let usual = cluster.nodes[0].address.clone();
    let [redirecting, sentinel, cashe] =
        ['5', '6', '7'].map(|digit| other_port(&cluster.nodes[0], digit));
    cluster.nodes[0].flags.extend([
        format!("--listen-cluster={redirecting}"),
        format!("--listen-sentinel={sentinel}"),
        format!("--listen-cashe={cashe}"),
    ]);
    cluster.nodes[0].start_afresh();
    wait_voters(&cluster, 0, 1);
    app(&cluster, 0).set_patiently("k", "stored");

    let mut binary = Default::default();
    let get = Request::run(Command::Get(Key::new("k")));
    encode_request(&get, &Default::default(), &mut binary).unwrap();
    let resp = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
    let cases: [(&str, &[u8], &str); 8] = [
        (&usual, resp, "stored"),
        (&usual, &binary, "stored"),
        (&usual, b"GET k\n", "stored"),
        (&usual, b"GET /v1/keys/k HTTP/1.1\r\nHost: a\r\n\r\n", "stored"),
        (&redirecting, resp, "stored"),
        (&redirecting, b"GET /v1/keys/k HTTP/1.1\r\nHost: a\r\n\r\n", "stored"),
        (&sentinel, b"PING\r\n", "+PONG"),
        (&cashe, b"\x02\x01\0\0\0k", "stored"),
    ];
    for (address, request, answer) in cases {
        let served =
            exchange(address, &trust(&cluster, Some("clients/app")), request, Some(answer));
        assert_has(&served, answer);

        for (name, error) in
            [(None, DEMANDED), (Some("nodes/stranger"), REFUSED), (Some("nodes/node"), REFUSED)]
        {
            let refused = exchange(address, &trust(&cluster, name), request, None);
            assert!(refused.contains(error) && !refused.contains(answer), "{refused}");
        }
    }

    assert_has(&Raw::to(&cluster.nodes[0]).finish(resp), "accepts only TLS");
    cluster.nodes[0].wait_log(DEMANDED);
    cluster.nodes[0].wait_log("CN=stranger");
}

#[test]
fn a_caller_without_a_certificate_gets_only_the_probes_and_the_question_of_join() {
    for (monitoring, status) in [("--monitoring=open", "200"), ("--monitoring=closed", "403")] {
        let cluster = start_one(&[monitoring]);
        let node = &cluster.nodes[0];
        let ask =
            |text: &str| exchange(&node.address, &trust(&cluster, None), text.as_bytes(), None);
        let get = |path: &str| ask(&format!("GET {path} HTTP/1.0\r\n\r\n"));

        assert_has(&get("/health"), "HTTP/1.1 200");
        for path in ["/ready?reached", "/metrics"] {
            wait_for(&format!("HTTP/1.1 {status}"), || get(path));
        }
        for path in ["/", "/ui", "/status", "/health/../status", "/health/"] {
            let response = get(path);
            assert!(response.starts_with("HTTP/1.1 403") && response.contains(DEMANDED), "{path}");
        }

        // Neither a probe nor the question opens the connection for a further request.
        let write = "PUT /v1/keys/k HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nv";
        let responses = ask(&format!("GET /health HTTP/1.1\r\nHost: a\r\n\r\n{write}"));
        assert!(responses.starts_with("HTTP/1.1 200") && responses.contains(DEMANDED));
        let question = format!("{JOIN_QUESTION}SET k v\r\n");
        let answer = format!("{JOIN_QUESTION}{}\n", node.peer_address);
        assert_eq!(ask(&question), answer);
        assert_eq!(Raw::to(node).finish(&question), answer);
        assert_eq!(app(&cluster, 0).get("k"), Ok(None));
    }
}

#[test]
fn a_new_client_ca_counts_for_new_connections() {
    let cluster = start_one(&[]);
    let dir = cluster.dir.path();
    let ping = |name| {
        exchange(&cluster.nodes[0].address, &trust(&cluster, Some(name)), b"PING\r\nQUIT\r\n", None)
    };
    let mut connected = app(&cluster, 0);
    connected.set_patiently("k", "v");
    assert_has(&ping("nodes/stranger"), REFUSED);

    fs::write(dir.join("clients/ca.crt"), "").unwrap();
    cluster.nodes[0].wait_log("clients/ca.crt has no certificate");
    assert_has(&ping("clients/app"), "PONG");

    fs::copy(dir.join("nodes/ca.crt"), dir.join("clients/ca.crt")).unwrap();
    wait_for("PONG", || ping("nodes/stranger"));
    assert_has(&ping("clients/app"), REFUSED);
    assert_eq!(connected.get("k"), Ok(Some("v".into())));
}

#[test]
fn the_flag_needs_a_certificate_and_a_closed_port_for_nodes() {
    let cluster = prepare(1, &[]);
    let node = &cluster.nodes[0];
    let own = "--tls-cert nodes/node.crt --tls-key nodes/node.key --tls-ca nodes/ca.crt";
    let joining = format!("{own} --join {}", node.address);
    let of_client = own.replace("node.", "stranger.");
    for (flags, client_ca, exit, error) in [
        ("--tls optional", "clients/ca.crt", 2, "--tls-cert"),
        (&joining, "clients/ca.crt", 1, "also needs a password or --peer-tls only"),
        (own, "clients/app.key", 1, "clients/app.key has no certificate"),
        (&of_client, "nodes/ca.crt", 1, "would be refused by other nodes"),
    ] {
        let mut command = cached();
        command.current_dir(&cluster.dir).env("CACHED_TLS_CLIENT_CA", client_ca);
        command.env("CACHED_EXIT_WITH_STDIN", "1").stdin(std::process::Stdio::piped());
        command.args(["--listen", &node.address, "--peer-listen", &node.peer_address]);
        command.args(flags.split(' ')).stderr(std::process::Stdio::piped());
        let mut child = command.spawn().unwrap();
        let _stdin = child.stdin.take();
        let output = child.wait_with_output().unwrap();
        assert_has(&String::from_utf8_lossy(&output.stderr), error);
        assert_eq!(output.status.code(), Some(exit));
    }
}

#[test]
fn a_single_node_without_a_password_neither_admits_nor_follows_a_stranger() {
    let mut cluster = prepare(3, &[]);
    cluster.nodes[0].flags.retain(|flag| !flag.starts_with("--tls-ca"));
    cluster.nodes[0].start_afresh();
    wait_voters(&cluster, 0, 1);
    let before = app(&cluster, 0).status().unwrap();

    cluster.nodes[1].flags.clear();
    cluster.nodes[1].join = vec![cluster.nodes[0].address.clone()];
    cluster.nodes[1].start();
    cluster.nodes[1].wait_log("the member has --tls-client-ca");

    // The node was never written to, so without its flag it would accept this invitation.
    cluster.nodes[2].flags.clear();
    cluster.nodes[2].start_afresh();
    cluster.wait_serving(2);
    let invite =
        format!("--addr {} join node1 {}", cluster.nodes[2].address, cluster.nodes[0].peer_address);
    cachecli(&cluster, &invite, 4);

    let after = app(&cluster, 0).status().unwrap();
    assert_eq!((after.cluster, after.members.len()), (before.cluster, 1));
}

#[test]
fn a_node_without_a_password_ignores_a_cluster_that_calls_its_address() {
    let mut cluster = prepare(2, &[]);
    let mut flags = std::mem::take(&mut cluster.nodes[0].flags);
    cluster.nodes[0].start_afresh();
    cluster.nodes[1].flags.clear();
    cluster.nodes[1].join = vec![cluster.nodes[0].address.clone()];
    cluster.nodes[1].start();
    cluster.wait_voter(1);

    cluster.nodes[0].kill9();
    fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    flags.retain(|flag| !flag.starts_with("--tls-ca"));
    cluster.nodes[0].flags = flags;
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log("it stays because it has --tls-client-ca");
    assert_eq!(cluster.nodes[0].count_set_aside(), 0);
}

#[test]
fn every_command_of_cachecli_passes_a_refusal_on() {
    let cluster = start_one(&[]);
    cachecli(&cluster, &format!("{APP} export dump.rdb"), 0);
    for (options, refusal) in [("", "accepts only TLS"), ("--tls-ca nodes/ca.crt ", DEMANDED)] {
        for (command, exit) in [
            ("get k", 4),
            ("subscribe c", 4),
            ("seed --keys 5", 4),
            ("status", 4),
            ("shards", 4),
            ("backup saved", 4),
            ("export other.rdb", 4),
            ("bench --duration 50ms", 4),
            ("bench --duration 50ms --protocol resp", 4),
            ("import dump.rdb", 3),
            ("import dump.rdb --verify", 3),
            ("import --finish", 3),
        ] {
            let said = cachecli(&cluster, &format!("{options}{command}"), exit);
            assert!(said.contains(refusal) && !said.contains("warning"), "{command}: {said}");
        }
    }
}

/// Each connection that was refused opened anew, with another login for which the run then waited.
#[test]
fn bench_with_a_password_ends_if_its_certificate_is_refused() {
    let cluster = start_one(&[]);
    for options in ["", " --protocol resp", " --no-prepare"] {
        let line = "CACHECLI_PASSWORD=sesame --tls-ca nodes/ca.crt bench --duration 500ms";
        assert_has(&cachecli(&cluster, &format!("{line}{options}"), 4), DEMANDED);
    }
}

#[test]
fn a_cluster_that_requires_no_password_yet_admits_no_node_without_a_proof() {
    let mut cluster = prepare(2, &[]);
    let flags = std::mem::take(&mut cluster.nodes[0].flags);
    cluster.nodes[0].start_afresh();
    cluster.wait_serving(0);
    cachecli(&cluster, "CACHECLI_PASSWORD=sesame passwd --watch=1ms", 0);
    cluster.nodes[0].flags = flags;
    cluster.nodes[0].restart();
    wait_voters(&cluster, 0, 1);
    wait_for("login: optional", || cachecli(&cluster, &format!("{APP} status"), 0));

    cluster.nodes[1].flags.clear();
    cluster.nodes[1].join = vec![cluster.nodes[0].address.clone()];
    cluster.nodes[1].start();
    cluster.nodes[1].wait_log("the member has --tls-client-ca");
    assert_eq!(app(&cluster, 0).status().unwrap().members.len(), 1);

    give_password(&mut cluster.nodes[1], "sesame");
    cluster.nodes[1].restart();
    eventually("the node has joined", || match app(&cluster, 0).status() {
        Ok(status) if status.members.len() == 2 => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Bootstraps three nodes, replaces a lost disk, adds a fourth node, and rebuilds that one.
fn change_members(mut cluster: Cluster) {
    let list = cluster.addresses()[..3].to_vec();
    cluster.nodes.iter_mut().for_each(|node| node.join.clone_from(&list));
    cluster.nodes[..3].iter_mut().for_each(Node::start_afresh);
    (0..3).for_each(|node| wait_voters(&cluster, node, 3));
    app(&cluster, 0).set_patiently("k", "v");

    cluster.nodes[1].kill9();
    fs::remove_dir_all(&cluster.nodes[1].data_dir).unwrap();
    cluster.nodes[1].flags.push("--rebuild".to_owned());
    cluster.nodes[1].start();
    wait_voters(&cluster, 1, 3);

    cluster.nodes[3].start();
    wait_voters(&cluster, 3, 4);
    let keys = |node: &Node| KeyFile::load(&node.data_dir).unwrap().unwrap();
    wait_for("3", || keys(&cluster.nodes[3]).addresses.len().to_string());

    // The node key is rotated while the node is out, so that it has to be admitted again.
    cluster.nodes[3].kill9();
    let old_keys = keys(&cluster.nodes[3]).ring.keys;
    let mut admin = app(&cluster, 0);
    eventually("the node has left", || {
        let outcome = admin.ask(async |client| client.leave("node4".to_owned()).await);
        let has_left = admin.status().is_ok_and(|status| status.members.len() == 3);
        if has_left { Ok(()) } else { Err(format!("{outcome:?}")) }
    });
    eventually("the key is rotated", || {
        let outcome = admin.ask(async |client| client.secure(SecurityChange::NewNodeKey).await);
        outcome.map_err(|error| error.to_string())
    });
    eventually("the old key is retired", || {
        let has_old_key = |node| keys(node).ring.keys.iter().any(|key| old_keys.contains(key));
        if cluster.nodes[..3].iter().any(has_old_key) { Err(String::new()) } else { Ok(()) }
    });
    cluster.nodes[3].flags.push("--rebuild".to_owned());
    cluster.nodes[3].start();
    wait_for("1", || cluster.nodes[3].count_set_aside().to_string());
    wait_voters(&cluster, 3, 4);
    wait_for("Ok(Some(b\"v\"))", || format!("{:?}", app(&cluster, 3).get("k")));
}

#[test]
fn nodes_with_a_password_bootstrap_join_and_rebuild() {
    let mut cluster = prepare(4, &[]);
    for node in &mut cluster.nodes {
        node.flags.retain(|flag| !flag.starts_with("--tls-ca"));
        give_password(node, "sesame");
    }
    change_members(cluster);
}

#[test]
fn nodes_without_a_password_bootstrap_join_and_rebuild() {
    change_members(prepare(4, &["--peer-tls=only"]));
}

#[test]
fn cachecli_shows_its_certificate_to_the_nodes_of_all_shards() {
    let mut cluster = prepare(2, &["--peer-tls=only"]);
    cluster.nodes[1].flags.push("--shard=b".to_owned());
    for node in &mut cluster.nodes {
        give_password(node, "sesame");
        node.start_afresh();
    }
    (0..2).for_each(|node| wait_voters(&cluster, node, 1));

    let add = format!("shards add --yes {}", cluster.nodes[1].address);
    for (line, expected) in [
        (&add[..], "2 shards"),
        ("seed --keys 100", ""),
        ("status", "node2"),
        ("shards", "balanced"),
        ("tls require", "is required"),
        ("backup saved", "2 shards is complete"),
        ("export dump.rdb", "100 keys"),
        ("flushall", ""),
        ("import dump.rdb", ""),
        ("read --keys 100", ""),
        ("bench --keys 9 --clients 2 --duration 50ms --protocol resp", "ops/s"),
    ] {
        let line = format!("CACHECLI_PASSWORD=sesame {APP} {line}");
        assert_has(&cachecli(&cluster, &line, 0), expected);
    }
}

#[test]
fn cachecli_finds_its_certificate_in_flags_and_variables() {
    let cluster = start_one(&[]);
    let own = "CACHECLI_TLS_CERT=clients/app.crt CACHECLI_TLS_KEY=clients/app.key";
    let of_node = |name| format!("CACHED_TLS_CERT={name}.crt CACHED_TLS_KEY={name}.key");

    // The backup timer has the variables of its node.
    let timer = |name| format!("CACHED_TLS_CLIENT_CA=clients/ca.crt {}", of_node(name));
    for (line, exit, expected) in [
        ("set k v".to_owned(), 4, DEMANDED),
        ("--tls-cert clients/app.crt set k v".to_owned(), 2, "needs both"),
        ("--tls-cert clients/app.crt set k v --tls-key clients/app.key".to_owned(), 0, "OK"),
        (format!("{own} get k"), 0, "v"),
        (format!("{} get k", of_node("clients/app")), 4, DEMANDED),
        (format!("{} backup first", timer("clients/app")), 0, "1 key"),
        (format!("{} backup second", timer("nodes/node")), 4, REFUSED),
        (format!("{} {own} backup third", timer("nodes/node")), 0, "1 key"),
    ] {
        let line = format!("CACHECLI_TLS_CA=nodes/ca.crt {line}");
        assert_has(&cachecli(&cluster, &line, exit), expected);
    }
}

#[test]
fn cert_never_turns_a_client_into_a_node_or_back() {
    let cluster = prepare(1, &[]);
    let read = |name: &str| fs::read(cluster.dir.path().join("nodes").join(name)).unwrap();
    let before = [read("node.crt"), read("stranger.crt")];
    for (names, error) in [
        ("stranger", "renew it with --client stranger"),
        ("--client node", "node is a node"),
        ("twin --client Twin", "Twin is a node"),
        ("--client ca", "isn't 'ca'"),
        ("--client app=host", "consists of letters"),
    ] {
        assert_has(&cachecli(&cluster, &format!("cert {names} --dir nodes"), 2), error);
    }
    assert!(before == [read("node.crt"), read("stranger.crt")]);

    let json = cachecli(&cluster, "cert --client stranger --dir nodes --output json", 0);
    assert_has(&json, "\"cert\":\"nodes/stranger.crt\"");
    assert!(read("stranger.crt") != before[1]);
}

#[test]
fn an_invited_node_without_a_password_takes_no_cluster_from_a_stranger() {
    let mut cluster = prepare(2, &[]);
    let node = &mut cluster.nodes[0];
    node.flags.retain(|flag| !flag.starts_with("--tls-ca"));
    fs::create_dir(&node.data_dir).unwrap();
    fs::write(node.data_dir.join("invited"), other_port(node, '5')).unwrap();
    node.start();
    node.wait_log("can't join yet");

    cluster.nodes[1].flags.clear();
    cluster.nodes[1].start_afresh();
    cluster.wait_serving(1);
    let [node, stranger] = [0, 1].map(|number| &cluster.nodes[number]);
    cachecli(&cluster, &format!("--addr {} join node1 {}", stranger.address, node.peer_address), 4);
    assert_eq!(stranger.user().status().unwrap().members.len(), 1);
}
