//! The demo on other hosts, and when it is interrupted. The suite `smoke` checks its story.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Stdio;

use crate::support::processes::{CACHED, command_for, run, send_signal};
use crate::support::tools;

#[test]
fn the_demo_takes_an_ipv6_host_without_brackets() {
    if TcpListener::bind("[::1]:0").is_err() {
        return tools::skip_for_kernel("this system has no IPv6");
    }
    assert!(run("cached", &["demo", "--host", "::1"], 0).contains("node1 serves on [::1]:"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it needs the `env` of GNU")]
fn the_demo_leaves_nothing_after_a_signal_and_ignores_a_hangup_under_nohup() {
    // The tests themselves may run under `nohup`, so `env` sets what the demo inherits.
    let Some(env) = tools::find_version("env", "from coreutils", |text| text.contains("coreutils"))
    else {
        return;
    };

    for (inherited, signal, code) in [
        ("--default-signal", "-INT", 130),
        ("--default-signal", "-HUP", 129),
        ("--ignore-signal=HUP", "-HUP", 0),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut demo = command_for(&env);
        demo.args([inherited, CACHED, "demo"]).env("TMPDIR", dir.path());
        let mut demo = demo.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("node3 serves")));
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);

        send_signal(demo.id(), signal);
        assert_eq!(demo.wait().unwrap().code(), Some(code), "{inherited} {signal}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
