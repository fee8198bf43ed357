//! One list of faults for our four clients, on real processes. Each client runs with and without a
//! session, and increments a counter of its own, which shows a lost or a repeated write.

use std::time::Duration;

use crate::calls::losing_proxy;
use crate::drivers::{Driver, concurrently};
use crate::network::{Cut, Network};
use crate::pipelines::{copy_directory, roll_back};
use crate::support::processes::{Cluster, PATIENCE, eventually, run};

/// One of our clients, with its counter.
struct Writer {
    driver: Driver,
    /// The key of the counter, which also names the client in a failure.
    key: String,
}

impl Writer {
    /// Sends this many increments concurrently, and returns their outcomes.
    fn increment_many(&mut self, count: usize) -> Vec<String> {
        self.driver.increment(&self.key, count)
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

/// Starts each client with and without a session. Each gets its own result of `addresses`.
fn start_writers(timeout: Duration, addresses: impl Fn() -> Vec<String>) -> Vec<Writer> {
    let start = |has_session| Driver::start_all(has_session, timeout, &addresses);
    let drivers = [false, true].into_iter().flat_map(start);
    drivers.map(|driver| Writer { key: driver.name.clone(), driver }).collect()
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
        writer.expect(if writer.driver.has_session { "1" } else { "unknown" });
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

#[test]
fn a_node_that_is_rolled_back_loses_no_later_write_of_a_client() {
    let mut cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    cluster.user().set_patiently("first", "1");
    let copy = copy_directory(&mut cluster);
    let mut writers = start_writers(PATIENCE, || cluster.addresses());
    concurrently(&mut writers, |writer| writer.expect("1"));

    roll_back(&mut cluster, &copy);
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
