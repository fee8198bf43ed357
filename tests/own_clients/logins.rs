//! Tests logins of the Rust client and of `cachecli` with real nodes.

use std::fs::{self, File};
use std::sync::mpsc::{TryRecvError, channel};

use raftcache::client::{Error, Trust};
use raftcache::request::security::{Rule, SecurityChange};
use raftcache::request::{Command, ErrorKind, Key, Request};

use crate::support::processes::{Cluster, User, cachecli_command, eventually};

/// Runs `cachecli` in the cluster's directory, and checks its exit code and a part of its output.
/// As in a shell, `NAME=value` sets a variable, and `<file` is the standard input.
#[track_caller]
pub fn cli(cluster: &Cluster, line: &str, code: i32, expected: &str) -> String {
    let mut command = cachecli_command();
    command.current_dir(&cluster.dir).env("CACHECLI_ADDR", &cluster.nodes[0].address);
    for word in line.split(' ') {
        match (word.split_once('='), word.strip_prefix('<')) {
            (Some((name, value)), _) if name.starts_with("CACHE") => command.env(name, value),
            (_, Some(file)) => command.stdin(File::open(cluster.dir.path().join(file)).unwrap()),
            _ => command.arg(word),
        };
    }
    let output = command.output().unwrap();
    let text = crate::other_languages::text(&[output.stdout, output.stderr].concat());
    assert!(output.status.code() == Some(code) && text.contains(expected), "{line}: {text}");
    text
}

fn log_in(address: &str, name: &str, password: &str) -> User {
    let mut user = User::new([address]);
    user.client = user.client.with_session().with_login(name, password);
    user
}

fn add_user(admin: &mut User, name: &str, permissions: &str) {
    let rules = format!("on >{name}-secret {permissions}");
    let rules = rules.split(' ').filter_map(|word| Rule::parse(word.as_bytes()).unwrap()).collect();
    let change = SecurityChange::SetUser { name: name.to_owned(), rules };
    admin.ask(async |client| client.secure(change).await).unwrap();
}

/// Starts a cluster of one node with the password `secret`, the users `app` and `reader`, and a
/// certificate that names its host or not. Returns its address and the file of the CA certificate.
pub fn add_node_with_auth(cluster: &mut Cluster, names_host: bool) -> (String, String) {
    let number = cluster.add();
    let (dir, address) = (cluster.dir.path().to_owned(), cluster.nodes[number].address.clone());
    let path = |name: &str| dir.join(name).display().to_string();
    let host = if names_host { address.split(':').next().unwrap() } else { "other" };
    cli(cluster, &format!("cert n{number}={host} --dir ."), 0, "the CA ");
    fs::write(path("password"), "secret\n").unwrap();
    cluster.nodes[number].flags = vec![
        format!("--password-file={}", path("password")),
        format!("--tls-cert={}{number}.crt", path("n")),
        format!("--tls-key={}{number}.key", path("n")),
        format!("--tls-ca={}", path("ca.crt")),
    ];
    cluster.nodes[number].start();
    let mut admin = log_in(&address, "default", "secret");
    eventually("the node serves", || admin.get("a").map_err(|error| error.to_string()));
    add_user(&mut admin, "app", "~app:* +get +set");
    add_user(&mut admin, "reader", "%R~app:* +@read");
    (address, path("ca.crt"))
}

/// Starts a node like [`add_node_with_auth`] that demands a client certificate, and returns its
/// address. In the cluster's directory, `clients/app.crt` is one, and `stranger.crt` is from the CA
/// of the nodes, which doesn't count.
pub fn add_node_with_client_ca(cluster: &mut Cluster) -> String {
    let (address, _) = add_node_with_auth(cluster, true);
    cli(cluster, "cert --client app --dir clients", 0, "Made the CA");
    cli(cluster, "cert --client stranger --dir .", 0, "Used the CA");

    let client_ca = cluster.dir.path().join("clients/ca.crt");
    let node = cluster.nodes.last_mut().unwrap();
    node.flags.push(format!("--tls-client-ca={}", client_ca.display()));
    node.restart();

    let mut admin = with_certificate(log_in(&address, "default", "secret"), cluster, "clients/app");
    eventually("the node serves", || admin.get("a").map_err(|error| error.to_string()));
    address
}

fn with_certificate(mut user: User, cluster: &Cluster, name: &str) -> User {
    let path = |file: String| cluster.dir.path().join(file);
    let trust = Trust::authority(cluster.dir.path().join("ca.crt")).unwrap();
    let trust = trust.with_certificate(path(format!("{name}.crt")), path(format!("{name}.key")));
    user.client = user.client.with_tls(trust.unwrap());
    user
}

#[test]
fn the_rust_client_shows_its_certificate_and_still_logs_in() {
    let mut cluster = Cluster::empty(&[]);
    let address = add_node_with_client_ca(&mut cluster);
    let mut app = with_certificate(log_in(&address, "app", "app-secret"), &cluster, "clients/app");
    app.set("app:a", "1").unwrap();

    let mut anonymous = with_certificate(User::new([&address]), &cluster, "clients/app");
    assert!(matches!(anonymous.get("app:a"), Err(Error::Refused(ErrorKind::NoAuth, _))));

    // A write that is refused for its certificate has a known outcome.
    let mut stranger = with_certificate(User::new([&address]), &cluster, "stranger");
    let error = stranger.set("app:a", "2").unwrap_err();
    assert!(matches!(&error, Error::Refused(_, why) if why.contains("CN=stranger")), "{error}");
    assert_eq!(app.get("app:a"), Ok(Some("1".into())));
}

#[test]
fn the_rust_client_works_with_few_permissions() {
    let mut cluster = Cluster::empty(&[]);
    let (address, ca) = add_node_with_auth(&mut cluster, true);
    let mut app = log_in(&address, "app", "app-secret");
    app.set("app:a", "1").unwrap();
    app.client = app.client.with_tls(Trust::authority(ca).unwrap());
    assert!(matches!(app.get("other"), Err(Error::Refused(ErrorKind::NoPermission, _))));

    let requests = [Command::Delete, Command::Get].map(|it| Request::run(it(Key::new("app:a"))));
    let mut reader = log_in(&address, "reader", "reader-secret");
    let results = reader.ask(async |client| client.call_many(requests.into()).await);
    assert!(matches!(results[..], [Err(Error::Refused(ErrorKind::NoPermission, _)), Ok(_)]));

    let mut admin = log_in(&address, "default", "secret");
    let deletion = SecurityChange::DeleteUsers(vec!["app".to_owned()]);
    assert_eq!(admin.ask(async |client| client.secure(deletion).await), Ok(1));
    assert!(app.get("app:a").is_err());
    add_user(&mut admin, "app", "~app:* +get");
    assert_eq!(app.get("app:a"), Ok(Some("1".into())));
}

#[test]
fn cachecli_logs_in_and_changes_a_password() {
    let mut cluster = Cluster::empty(&[]);
    add_node_with_auth(&mut cluster, true);
    fs::write(cluster.dir.path().join("new"), "second\r\n").unwrap();
    for protocol in ["binary", "resp --db 1 --tls-ca ca.crt"] {
        let bench = format!("bench --keys 9 --clients 2 --duration 50ms --protocol {protocol}");
        cli(&cluster, &format!("CACHED_PASSWORD=secret {bench}"), 0, "ops/s");
        cli(&cluster, &format!("CACHED_PASSWORD=wrong {bench}"), 4, "WRONGPASS");
        cli(&cluster, &bench, 4, "set CACHECLI_PASSWORD");
    }
    for (line, code, expected) in [
        ("get a", 4, "NOAUTH"),
        ("CACHECLI_PASSWORD= CACHECLI_USER= CACHECLI_TLS_CA= get a", 4, "set CACHECLI_PASSWORD"),
        ("CACHECLI_PASSWORD=wrong CACHED_PASSWORD=secret get a", 4, "from CACHECLI_PASSWORD"),
        ("CACHED_USER=app CACHED_PASSWORD=app-secret set app:a 1", 0, "OK"),
        ("CACHED_USER=app CACHECLI_PASSWORD=secret set a 1", 0, "OK"),
        ("CACHECLI_USER=reader CACHECLI_PASSWORD=reader-secret get app:a", 0, "1"),
        ("CACHECLI_PASSWORD=app-secret status --user app", 4, "NOPERM"),
        ("CACHED_PASSWORD_FILE=password status", 0, "login: required"),
        ("--password-file missing get a", 2, "cannot read a password from missing"),
        ("--password-file password node-key", 0, "new key"),
        ("--password-file password tls require", 0, "required"),
        ("--password-file password status", 0, "required; days left of certificates: node1 7"),
        ("--password-file password tls allow", 0, "optional"),
        ("--password-file password status --output json", 0, "\"requires_tls\":false"),
        ("CACHED_PASSWORD=secret passwd", 2, "one line"),
        ("CACHED_PASSWORD=secret passwd <new", 0, "older ones still work"),
        ("CACHED_PASSWORD=secret get a", 0, "1"),
        ("CACHED_PASSWORD=second passwd --retire", 0, "only the password"),
        ("CACHED_PASSWORD=secret get a", 4, "WRONGPASS"),
        ("CACHED_PASSWORD=second get a", 0, "1"),
    ] {
        cli(&cluster, line, code, expected);
    }
}

#[test]
fn passwd_requires_the_password_once_all_clients_log_in() {
    let cluster = Cluster::of(3, &[]);
    let require = "CACHED_PASSWORD=secret passwd --require --watch 300ms";
    cli(&cluster, "status", 0, "login: open; clients without a valid password: 0");
    cli(&cluster, require, 4, "no password yet");
    cli(&cluster, "CACHED_PASSWORD=secret passwd --watch 1ms", 0, "The password is set");
    cli(&cluster, "CACHED_PASSWORD=wrong passwd --require --force", 4, "locked out");

    let mut idle = cluster.nodes[1].user();
    idle.set("a", "1").unwrap();
    cli(&cluster, "passwd --watch 1ms --output raw", 0, "node1\t0\t0\nnode2\t1\t0\nnode3\t0\t0");
    cli(&cluster, require, 4, "node2 serves clients without it (connected: 1");
    drop(idle);

    std::thread::scope(|scope| {
        let ((_running, ended), node) = (channel::<()>(), &cluster.nodes[2]);
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                node.user().get("a").unwrap();
            }
        });
        assert!(!cli(&cluster, require, 4, "node3 serves").contains("requests: 0"));
    });
    cli(&cluster, require, 0, "have to log in now");
    cli(&cluster, "get a", 4, "NOAUTH");
    cli(&cluster, require, 0, "already");
}

#[test]
fn passwd_needs_force_while_a_member_is_down() {
    let mut cluster = Cluster::of(3, &[]);
    fs::write(cluster.dir.path().join("new"), "secret").unwrap();
    cli(&cluster, "passwd --new-password-file new --watch 1ms", 0, "The password is set");
    let follower = if cluster.wait_leader() == 2 { 1 } else { 2 };
    cluster.nodes[follower].kill9();
    cli(&cluster, "passwd --require --watch 1ms <new", 4, "can't be asked");
    cli(&cluster, "passwd --require --force <new", 0, "have to log in now");
}

#[test]
fn status_does_not_trust_an_empty_node_on_whether_tls_is_required() {
    let mut cluster = Cluster::empty(&[]);
    add_node_with_auth(&mut cluster, true);
    let admin = "--tls-ca ca.crt --password-file password";
    cli(&cluster, &format!("{admin} tls require"), 0, "required");
    cli(&cluster, &format!("{admin} status"), 0, "TLS between nodes: required");
    let (_socket, silent) = crate::ports::unused_address();
    let node = &mut cluster.nodes[0];
    node.kill9();
    fs::remove_dir_all(&node.data_dir).unwrap();
    node.join = vec![silent];
    node.start();
    let mut user = log_in(&node.address, "default", "secret");
    user.client =
        user.client.with_tls(Trust::authority(cluster.dir.path().join("ca.crt")).unwrap());
    eventually("it answers", || user.status().map_err(|it| it.to_string()));
    cli(&cluster, &format!("{admin} status"), 4, "TLS between nodes: not known yet");
}
