//! Nodes that are started as Redis is. `tests/packages/checks/redis_conf.py` has the checks that need
//! several machines, or Redis' default ports.

mod certificates;
mod edits;
mod setups;
mod slips;
mod variables;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::differential::{REDIS_8, Redis, VALKEY_9, ask, elements};
use crate::support::processes::{Cluster, cachecli_command, cached, eventually};
use crate::support::resp_client::{Reply, RespClient};
use crate::support::tools;

/// The working directory and the address of one node.
struct Site {
    /// It has no running node, and only reserves the address and the directory.
    cluster: Cluster,
    host: String,
    port: String,
    node: Option<Child>,
}

impl Site {
    fn new() -> Self {
        let mut cluster = Cluster::empty(&[]);
        cluster.add();
        let (host, port) = cluster.nodes[0].address.split_once(':').unwrap();
        Self { host: host.to_owned(), port: port.to_owned(), cluster, node: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir.path().join(name)
    }

    fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// The flags behind `args` give the node its own ports.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = cached();
        command.current_dir(self.path("")).args(args);
        command.args(["--bind", &self.host, "--port", &self.port]);
        command.env("CACHED_PEER_LISTEN", &self.cluster.nodes[0].peer_address);
        command
    }

    fn start(&mut self, args: &[&str]) -> RespClient {
        self.run(self.command(args))
    }

    /// Replaces the running node, and connects to the new one.
    fn run(&mut self, mut command: Command) -> RespClient {
        self.stop();
        command.env("CACHED_EXIT_WITH_STDIN", "1").env("RAFTCACHE_NO_LISTENING", "1");
        command.stdout(Stdio::piped());
        command.stdin(Stdio::piped()).stderr(File::create(self.path("stderr")).unwrap());
        self.node = Some(command.spawn().unwrap());

        eventually("the node listens", || {
            assert_eq!(self.node.as_mut().unwrap().try_wait().unwrap(), None, "{}", self.stderr());
            TcpStream::connect(self.address()).map_err(|error| error.to_string())
        });
        RespClient::to(&self.address())
    }

    /// Returns the error of a start that fails.
    fn refusal(&self, args: &[&str]) -> String {
        let output = self.command(args).output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8(output.stderr).unwrap()
    }

    fn stop(&mut self) {
        if let Some(mut node) = self.node.take() {
            let _ = node.kill();
            node.wait().unwrap();
        }
    }

    /// Stops the node, and leaves its directory as version 0.6 would.
    fn forget_record(&mut self) {
        self.stop();
        match fs::remove_file(self.path("raftcache/redis-start")) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => panic!("{error}"),
            _ => {}
        }
    }

    /// Waits until `cachecli status` shows a warning or a notice, or until it doesn't.
    #[track_caller]
    fn wait_status(&self, password: &str, text: &str, is_shown: bool) {
        eventually(text, || {
            let output = self.cachecli(password, &["status"]);
            let status = String::from_utf8_lossy(&output.stdout).into_owned();
            let is_done = status.contains("leader") && status.contains(text) == is_shown;
            if is_done { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }

    #[track_caller]
    fn wait_log(&self, text: &str) {
        eventually(text, || if self.stderr().contains(text) { Ok(()) } else { Err(self.stderr()) });
    }

    fn stderr(&self) -> String {
        fs::read_to_string(self.path("stderr")).unwrap()
    }

    fn cachecli(&self, password: &str, args: &[&str]) -> std::process::Output {
        let mut command = cachecli_command();
        command.current_dir(self.path(""));
        if !password.is_empty() {
            command.env("CACHED_PASSWORD", password);
        }
        command.args(["--addr", &self.address()]).args(args).output().unwrap()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop();
    }
}

#[track_caller]
fn wait_reply(client: &mut RespClient, line: &str, expected: &str) {
    eventually(line, || {
        let reply = ask(client, line).text();
        if reply.contains(expected) { Ok(()) } else { Err(reply) }
    });
}

#[track_caller]
fn assert_success(output: std::process::Output) {
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn every_setting_of_redis_and_valkey_starts_a_node_with_its_default() {
    for release in [REDIS_8, VALKEY_9] {
        let Some(redis) = Redis::with_flags(release, &[]) else { return };
        let settings = ask(&mut RespClient::to(&redis.address), "CONFIG GET *");
        let mut file = Vec::new();
        for pair in elements(&settings).chunks(2) {
            let [Reply::Bulk(_, name), Reply::Bulk(_, value)] = pair else { panic!("{pair:?}") };
            writeln!(file, "{} \"{}\"", name.escape_ascii(), value.escape_ascii()).unwrap();
        }
        assert!(elements(&settings).len() > 400, "{settings:?}");

        let mut site = Site::new();
        fs::write(site.path("redis.conf"), file).unwrap();
        let dir = site.path("");
        let mut client = site.start(&["redis.conf", "--dir", dir.to_str().unwrap()]);
        wait_reply(&mut client, "SET key value", "+OK");
        assert!(site.path("raftcache/identity").exists());
    }
}

#[test]
fn the_stock_file_of_redis_starts_a_node() {
    let Some(server) = tools::find_version("redis-server", "as 8.8", |text| text.contains("v=8.8"))
    else {
        return;
    };
    let file = server.with_file_name("../etc/redis.conf");
    if !file.exists() {
        return tools::skip("this installation of Redis has no redis.conf");
    }

    let mut site = Site::new();
    let dir = site.path("");
    let mut client = site.start(&[file.to_str().unwrap(), "--dir", dir.to_str().unwrap()]);
    wait_reply(&mut client, "SET key value", "+OK");
    let log = site.stderr();
    let mut without_effect = log.lines().filter(|line| line.contains("has no effect"));
    assert!(without_effect.all(|line| line.contains("pidfile")), "{log}");
}

#[test]
fn flags_beat_variables_and_variables_beat_the_file() {
    let mut site = Site::new();
    let file = "timeout 100\ntcp-keepalive 100\nmaxclients 100\nmaxmemory 5mb\nrequirepass file";
    fs::write(site.path("redis.conf"), file).unwrap();
    let mut command = site.command(&["redis.conf", "--maxclients", "300", "--maxmemory", "0"]);
    command.envs([
        ("CACHED_TCP_KEEPALIVE_S", "200"),
        ("CACHED_MAX_CONNECTIONS", "200"),
        ("CACHED_MAX_MEMORY_BYTES", "5mb"),
        ("CACHED_PASSWORD", "variable"),
        ("CACHED_LISTEN", "192.0.2.1:1"),
    ]);

    let mut client = site.run(command);
    wait_reply(&mut client, "AUTH variable", "+OK");
    assert_eq!(
        ask(&mut client, "CONFIG GET timeout tcp-keepalive maxclients").text(),
        "*[$maxclients $300 $tcp-keepalive $200 $timeout $100]"
    );
    assert!(!ask(&mut client, "CONFIG GET maxmemory").text().contains("$5242880]"));

    // A flag also beats a variable that names a file, which is then not read.
    let mut command = site.command(&["--requirepass", "flag", "--data-dir", "second"]);
    command.env("CACHED_PASSWORD_FILE", "absent");
    wait_reply(&mut site.run(command), "AUTH flag", "+OK");
}

#[test]
fn the_settings_of_config_set_take_effect_at_the_start() {
    let mut site = Site::new();
    let file = "slowlog-log-slower-than 0\nslowlog-max-len 2\nnotify-keyspace-events Ex\n\
                client-output-buffer-limit normal 2mb 0 0\nclient-output-buffer-limit pubsub 1 1 1";
    fs::write(site.path("redis.conf"), file).unwrap();

    let mut client = site.start(&["redis.conf"]);
    wait_reply(&mut client, "CONFIG GET notify-keyspace-events", "$xE]");
    wait_reply(&mut client, "CONFIG GET client-output-buffer-limit", "normal 2097152 0 0");
    for _ in 0..3 {
        wait_reply(&mut client, "SET key value", "+OK");
    }
    wait_reply(&mut client, "SLOWLOG LEN", ":2");

    // The classes of the file hold beside those that a client has set for the cluster.
    wait_reply(&mut client, "CONFIG SET notify-keyspace-events Kg", "+OK");
    wait_reply(&mut client, "CONFIG GET notify-keyspace-events", "$gxKE]");
    let mut subscriber = RespClient::to(&site.address());
    ask(&mut subscriber, "SUBSCRIBE __keyevent@0__:expired");
    wait_reply(&mut client, "SET brief value PX 1", "+OK");
    assert_eq!(subscriber.receive().text(), "*[$message $__keyevent@0__:expired $brief]");

    wait_reply(&mut site.start(&[]), "CONFIG GET notify-keyspace-events", "$gK]");
}

#[test]
fn the_check_of_haproxy_gets_the_replies_of_redis() {
    let mut site = Site::new();
    let mut client = site.start(&["--requirepass", "secret"]);
    wait_reply(&mut client, "AUTH secret", "+OK");
    wait_reply(&mut client, "PING", "+PONG");

    let mut check = TcpStream::connect(site.address()).unwrap();
    check.write_all(b"AUTH secret\r\nPING\r\nQUIT\r\n").unwrap();
    let mut replies = String::new();
    check.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, "+OK\r\n+PONG\r\n+OK\r\n");
}

#[test]
fn a_single_node_without_a_record_takes_its_requirepass_and_removes_no_other() {
    let mut site = Site::new();
    wait_reply(&mut site.start(&[]), "SET key value", "+OK");

    site.forget_record();
    let mut client = site.start(&["--requirepass", "old"]);
    assert!(ask(&mut client, "GET key").text().starts_with("-NOAUTH"));
    site.wait_status("old", "login: required", true);

    site.forget_record();
    let mut client = site.start(&["--requirepass", "new"]);
    assert_eq!(ask(&mut client, "AUTH new").text(), "+OK");
    assert_eq!(ask(&mut client, "GET key").text(), "$value");
    site.wait_status("old", "several passwords are valid", true);

    // A running node goes on serving when its password is retired, but no longer admits that.
    assert_success(site.cachecli("old", &["passwd", "--retire"]));
    let mut client = RespClient::to(&site.address());
    assert!(ask(&mut client, "AUTH new").text().starts_with("-WRONGPASS"));
    assert_eq!(ask(&mut client, "AUTH old").text(), "+OK");
    assert_eq!(ask(&mut client, "GET key").text(), "$value");
}

#[test]
fn a_node_with_a_requirepass_admits_only_a_newcomer_with_its_password() {
    let mut cluster = Cluster::of(2, &[]);
    cluster.user().set_patiently("key", "value");
    cluster.nodes[0].kill9();
    cluster.nodes[0].flags.extend(["--requirepass".to_owned(), "secret".to_owned()]);
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log("admits a password of its own");

    let newcomer = cluster.add();
    cluster.nodes[newcomer].join = vec![cluster.nodes[0].address.clone()];
    cluster.nodes[newcomer].start();
    cluster.nodes[newcomer].wait_log("the member was started with a password");
    cluster.nodes[newcomer].kill9();
    cluster.nodes[newcomer].start_with_variables(&[("CACHED_PASSWORD", "guess")]);
    cluster.nodes[newcomer].wait_log("the node's password is wrong");
    assert!(!cluster.nodes[0].log().contains("admitted the newcomer \"node3\""));

    cluster.nodes[newcomer].kill9();
    cluster.nodes[newcomer].start_with_variables(&[("CACHED_PASSWORD", "secret")]);
    cluster.nodes[0].wait_log("admitted the newcomer \"node3\"");
    let mut user = cluster.nodes[newcomer].user();
    user.client = user.client.with_login("default", "secret");
    let value =
        eventually("the newcomer serves", || user.get("key").map_err(|why| why.to_string()));
    assert_eq!(value.unwrap(), "value");
}

/// Returns the command in a refusal that begins with this word.
fn quoted_command<'a>(refusal: &'a str, program: &str) -> Vec<&'a str> {
    let command = refusal.split('`').find(|part| part.starts_with(program));
    command.unwrap_or_else(|| panic!("{refusal}")).split(' ').collect()
}

fn files_of(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let files = [dir.join("dump.rdb"), dir.join("appendonlydir/appendonly.aof.manifest")];
    files.into_iter().filter_map(|file| Some((file.clone(), fs::read(file).ok()?))).collect()
}

#[test]
fn the_steps_of_the_refusal_import_the_data_of_a_redis() {
    for appends in ["no", "yes"] {
        let mut site = Site::new();
        let dir = site.path("");
        let flags = ["--dir", dir.to_str().unwrap(), "--appendonly", appends];
        let Some(redis) = Redis::with_flags(REDIS_8, &flags) else { return };
        let mut writer = RespClient::to(&redis.address);
        wait_reply(&mut writer, "SET key early", "+OK");
        wait_reply(&mut writer, "SAVE", "+OK");
        wait_reply(&mut writer, &format!("SET key {appends}"), "+OK");
        if appends == "no" {
            wait_reply(&mut writer, "SAVE", "+OK");
        } else {
            wait_reply(&mut writer, "WAITAOF 1 0 0", ":1");
        }
        drop(redis);

        let refusal = site.refusal(&flags);
        assert!(!site.path("raftcache").exists());
        assert_eq!(refusal.contains("`redis-cli save`"), appends == "yes", "{refusal}");
        if appends == "yes" {
            let redis = Redis::with_flags(REDIS_8, &flags).unwrap();
            wait_reply(&mut RespClient::to(&redis.address), "SAVE", "+OK");
        }

        let before = files_of(&dir);
        assert!(
            refusal.contains(&format!("create the folder {}", site.path("raftcache").display()))
        );
        fs::create_dir(site.path("raftcache")).unwrap();
        let mut client = site.start(&flags);
        wait_reply(&mut client, "DBSIZE", ":0");
        assert_success(
            cachecli_command().args(&quoted_command(&refusal, "cachecli")[1..]).output().unwrap(),
        );
        assert_eq!(ask(&mut client, "GET key").text(), format!("${appends}"));
        assert_eq!(files_of(&dir), before);
    }
}

#[test]
fn the_directory_of_a_redis_is_no_data_directory() {
    let site = Site::new();
    fs::write(site.path("dump.rdb"), "").unwrap();
    let mut command = cached();
    command.args([
        "--listen",
        &site.address(),
        "--peer-listen",
        &site.cluster.nodes[0].peer_address,
    ]);
    let output = command.arg("--data-dir").arg(site.path("")).output().unwrap();

    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("import") && !error.contains("--rebuild"), "{error}");
}
