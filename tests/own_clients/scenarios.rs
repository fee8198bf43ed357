//! One list of faults for our four clients, on real processes. Each client runs with and without a
//! session, and increments a counter of its own, which shows a lost or a repeated write.
//!
//! A small program in `drivers` runs each client but that for Rust. Its arguments are `session` or
//! `plain`, a timeout in milliseconds, and the addresses. For each line of keys on its input, it
//! increments all of them concurrently, and prints a line of their outcomes: the new number,
//! `unknown`, or `failed` for a write without effect.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use raftcache::client::Error;
use raftcache::request::Value;

use crate::calls::losing_proxy;
use crate::network::{Cut, Network};
use crate::other_languages;
use crate::support::processes::{Cluster, PATIENCE, User, eventually, run};

enum Driver {
    /// Threads can share the Rust client only behind a lock.
    Rust(Box<Mutex<User>>),
    Process(Child, BufReader<ChildStdout>),
}

/// One of our clients, with its counter.
struct Writer {
    driver: Driver,
    has_session: bool,
    /// The key of the counter, which also names the client in a failure.
    key: String,
}

impl Writer {
    /// Sends this many increments concurrently, and returns their outcomes.
    fn increment_many(&mut self, count: usize) -> Vec<String> {
        let mut keys = vec![self.key.as_str(); count];
        match &mut self.driver {
            Driver::Rust(user) => concurrently(&mut keys, |key| {
                let mut user = Mutex::lock(user).unwrap();
                match user.ask(async |client| client.run_call(0, &["INCR", key]).await) {
                    Ok(Value::Integer(number)) => number.to_string(),
                    Err(Error::Unknown(_)) => "unknown".to_owned(),
                    _ => "failed".to_owned(),
                }
            }),
            Driver::Process(child, output) => {
                writeln!(child.stdin.as_mut().unwrap(), "{}", keys.join(" ")).unwrap();
                let line = output.lines().next().expect("the driver runs").unwrap();
                line.split(' ').map(str::to_owned).collect()
            }
        }
    }

    fn increment(&mut self) -> String {
        self.increment_many(1).remove(0)
    }

    #[track_caller]
    fn expect(&mut self, outcome: &str) {
        assert_eq!(self.increment(), outcome, "{}", self.key);
    }

    /// Writes until an increment is acknowledged, and checks its number. The counter had `before`.
    fn expect_recovery(&mut self, before: u64) {
        let mut unknown = 0;
        let number: u64 = eventually(&format!("{} writes again", self.key), || {
            let outcome = self.increment();
            unknown += u64::from(outcome == "unknown");
            outcome.parse().map_err(|_| outcome)
        });
        assert!((before + 1..=before + 1 + unknown).contains(&number), "{}: {number}", self.key);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // This closes the driver's input, at which it exits.
        if let Driver::Process(child, _) = &mut self.driver {
            let _ = child.wait();
        }
    }
}

/// Calls a function for all elements, each on a thread of its own.
fn concurrently<T: Send, R: Send>(all: &mut [T], work: impl Fn(&mut T) -> R + Sync) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(all.iter_mut().map(|one| scope.spawn(|| work(one))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Starts each client with and without a session. Each gets its own result of `addresses`.
fn start_writers(timeout: Duration, addresses: impl Fn() -> Vec<String>) -> Vec<Writer> {
    let languages = Vec::from_iter(other_languages::ALL.iter().filter(|one| one.is_available()));
    let mut writers = Vec::new();
    for (mode, has_session) in [("plain", false), ("session", true)] {
        let mut user = User::new(addresses());
        user.client = user.client.with_timeout(timeout);
        if has_session {
            user.client = user.client.with_session();
        }
        let driver = Driver::Rust(Box::new(Mutex::new(user)));
        writers.push(Writer { driver, has_session, key: format!("rust-{mode}") });

        for language in &languages {
            let mut command = language.command(language.driver);
            command.args([mode, &timeout.as_millis().to_string()]).args(addresses());
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            let output = BufReader::new(child.stdout.take().unwrap());
            let key = format!("{}-{mode}", language.folder);
            writers.push(Writer { driver: Driver::Process(child, output), has_session, key });
        }
    }
    writers
}

/// Lets the node fail at which all clients have written, and checks that they go on elsewhere.
fn leave_the_first_node(mut cluster: Cluster, timeout: Duration, fail: impl FnOnce(&mut Cluster)) {
    let mut writers = start_writers(timeout, || cluster.addresses());
    concurrently(&mut writers, |writer| writer.expect("1"));

    fail(&mut cluster);
    concurrently(&mut writers, |writer| writer.expect_recovery(1));
}

#[test]
fn each_client_leaves_a_killed_node() {
    leave_the_first_node(Cluster::of(3, &[]), PATIENCE, |cluster| cluster.nodes[0].kill9());
}

#[test]
#[cfg_attr(windows, ignore = "Windows has no SIGSTOP")]
fn each_client_leaves_a_paused_node() {
    let timeout = Duration::from_secs(5);
    leave_the_first_node(Cluster::of(3, &[]), timeout, |cluster| cluster.nodes[0].pause());
}

#[test]
fn each_client_leaves_a_node_that_is_cut_off() {
    let (cluster, network) = Network::around(3, &[]);
    leave_the_first_node(cluster, PATIENCE, |_| network.isolate(0, Cut::Stall));
}

#[test]
fn a_write_whose_reply_is_lost_is_executed_once() {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let address = &cluster.nodes[0].address;
    let mut writers = start_writers(PATIENCE, || vec![losing_proxy(address), address.clone()]);

    concurrently(&mut writers, |writer| {
        writer.expect(if writer.has_session { "1" } else { "unknown" });
        writer.expect("2");
    });
}

#[test]
fn a_restored_cluster_gives_no_client_the_session_of_another() {
    let mut cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let [backup, restored] =
        ["backup", "restored"].map(|name| cluster.dir.path().join(name).display().to_string());
    run("cachecli", &["--addr", &cluster.nodes[0].address, "backup", &backup], 0);
    let mut writers = start_writers(PATIENCE, || cluster.addresses());
    concurrently(&mut writers, |writer| writer.expect("1"));

    cluster.nodes[0].kill9();
    run("cached", &["restore", &backup, "--data-dir", &restored], 0);
    cluster.nodes[0].data_dir = restored.into();
    cluster.nodes[0].start();
    cluster.wait_serving(0);

    assert_no_session_is_shared(&cluster, &mut writers);
}

#[test]
fn a_fresh_cluster_gives_no_client_the_session_of_another() {
    let mut cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let mut writers = start_writers(PATIENCE, || cluster.addresses());
    concurrently(&mut writers, |writer| writer.expect("1"));

    cluster.nodes[0].kill9();
    cluster.nodes[0].data_dir = cluster.dir.path().join("fresh");
    cluster.nodes[0].start();
    cluster.wait_serving(0);

    assert_no_session_is_shared(&cluster, &mut writers);
}

/// Checks that each client's next write is executed, in a cluster that has none of their counters.
fn assert_no_session_is_shared(cluster: &Cluster, writers: &mut [Writer]) {
    // New clients open sessions at the old indexes of the log, and use the stamps that come next.
    concurrently(&mut [(); 20], |()| {
        let mut user = cluster.user();
        user.client = user.client.with_session().with_timeout(PATIENCE);
        user.set("other", "a").unwrap();
        user.set("other", "b").unwrap();
    });
    concurrently(writers, |writer| {
        writer.expect_recovery(0);
        assert_eq!(cluster.user().get(&writer.key), Ok(Some("1".into())), "{}", writer.key);
    });
}

#[test]
fn threads_that_share_a_client_each_get_their_own_reply() {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let mut writers = start_writers(PATIENCE, || cluster.addresses());

    concurrently(&mut writers, |writer| {
        let outcomes = writer.increment_many(100);
        let mut numbers =
            Vec::from_iter(outcomes.iter().map(|outcome| outcome.parse().unwrap_or(0)));
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(1..=100), "{}: {outcomes:?}", writer.key);
    });
}
