//! The log of a node: its file, the signals that rotate it, and a reader that doesn't read.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::support::processes::{Cluster, cached, eventually, send_signal};
use crate::support::resp_client::{RespClient, command};

#[test]
fn sighup_opens_the_log_file_anew_and_other_signals_do_nothing() {
    let mut cluster = Cluster::empty(&[]);
    let [file, rotated] = ["log", "log.1"].map(|name| cluster.dir.path().join(name));
    cluster.add();
    cluster.nodes[0].flags = vec![format!("--log-file={}", file.display())];
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    let node = &mut cluster.nodes[0];
    fs::rename(&file, &rotated).expect("the log has a file");
    ["-USR1", "-USR2", "-HUP"].into_iter().for_each(|signal| node.signal(signal));
    eventually("the file is opened anew", || file.metadata().map_err(|error| error.to_string()));
    let mut client = RespClient::to(&node.address);
    (0..1000).for_each(|_| drop(client.ask(&["DEBUG", "LOG", "again"])));
    assert!(node.sigterm().success());
    let [old, new] = [rotated, file].map(|path| fs::read_to_string(path).expect("a log"));
    assert!(old.contains("serving on") && new.ends_with(": stopped\n"), "{old}\n{new}");
    assert!(new.matches("again").count() < 10 && new.contains("again (repeated "), "{new}");
    assert_eq!(node.log(), "", "nothing goes to standard error");
}

#[test]
fn lines_follow_a_rotation_without_a_signal() {
    let mut cluster = Cluster::empty(&[]);
    let file = cluster.dir.path().join("log");
    cluster.add();
    cluster.nodes[0].flags = vec![format!("--log-file={}", file.display())];
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    let mut client = RespClient::to(&cluster.nodes[0].address);

    // logrotate creates the new file only if its configuration says so.
    for (message, is_created) in [("first", true), ("second", false), ("third", true)] {
        fs::rename(&file, file.with_extension(message)).unwrap();
        if is_created {
            fs::write(&file, "").unwrap();
        }

        client.ask(&["DEBUG", "LOG", message]);
        eventually("the line is in the new file", || {
            let text = fs::read_to_string(&file).unwrap_or_default();
            text.contains(&format!("DEBUG LOG: {message}")).then_some(()).ok_or(text)
        });
    }
}

#[test]
fn a_log_that_is_not_read_loses_lines_but_does_not_stop_the_node() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let node = &cluster.nodes[0];
    let mut start = cached();
    start.args(["--listen", &node.address, "--peer-listen", &node.peer_address, "--data-dir"]);
    start.arg(&node.data_dir).env("CACHED_EXIT_WITH_STDIN", "1");
    let mut child = start.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a node");
    cluster.wait_serving(0);
    // Without a log file, this signal does nothing.
    send_signal(child.id(), "-HUP");
    let mut client = RespClient::to(&node.address);
    for number in 0..2000 {
        client.send(&command(&["DEBUG".into(), "LOG".into(), format!("{number:1000}").into()]));
        assert_eq!(client.receive().text(), "+OK");
    }
    assert_eq!(client.ask(&["SET", "k", "v"]).text(), "+OK");
    let lines = BufReader::new(child.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    let mut written = 0;
    let mut lines = lines.inspect(|line| written += usize::from(line.contains("DEBUG LOG")));
    let report = lines.find(|line| line.contains("lines were dropped")).expect("the node runs");
    let dropped = report.split(' ').find_map(|word| word.parse::<usize>().ok());
    assert!(written < 2000 && written + dropped.expect("a number") >= 2000, "{written}: {report}");
    drop(child.stdin.take());
    child.wait().expect("the node exits when its input is closed");
}

#[test]
fn each_node_logs_each_leader_and_a_leader_why_it_stops() {
    let mut cluster = Cluster::of(3, &[]);
    let wait_until_logged = |cluster: &Cluster| {
        let leader = cluster.wait_leader();
        let status = cluster.nodes[leader].user().status().unwrap();
        let line = format!("the leader is {} (term {})", status.name, status.term);
        for follower in [1, 2].map(|step| &cluster.nodes[(leader + step) % 3]) {
            follower.wait_log(&line);
            assert_eq!(follower.log().matches(&line).count(), 1);
        }
        leader
    };

    // The leader sleeps through an election.
    let first = wait_until_logged(&cluster);
    cluster.nodes[first].pause();
    cluster.wait_serving((first + 1) % 3);
    cluster.nodes[first].resume();
    cluster.nodes[first].wait_log("stops leading, because ");

    let second = wait_until_logged(&cluster);
    assert!(cluster.nodes[second].sigterm().success());
    cluster.nodes[second].wait_log("stops leading, because it has asked node");
}

#[test]
fn times_are_rfc_3339_with_milliseconds() {
    for (format, before_time) in [("text", "["), ("json", r#""time":""#)] {
        let cluster = Cluster::one(&["--log-format", format]);
        cluster.nodes[0].wait_log("serving on");

        let log = cluster.nodes[0].log();
        let (_, rest) = log.split_once(before_time).unwrap();
        let time = rest.split([' ', '"']).next().unwrap();
        assert_eq!(time, format!("{:.3}", time.parse::<jiff::Timestamp>().unwrap()));
    }
}
