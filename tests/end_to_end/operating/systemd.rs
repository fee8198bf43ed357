//! What the units of Redis' packages expect of a node: notifications, and surviving their filters.
#![cfg(target_os = "linux")]
#![expect(unsafe_code, reason = "a filter of system calls is loaded between fork and exec")]

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, c_long, sock_filter};

use crate::support::processes::{Cluster, Node, PATIENCE, cached, eventually};
use crate::support::resp_client::RespClient;

/// Starts a node as systemd does, and returns the messages up to the one that it is ready.
fn start_supervised(node: &mut Node, socket_name: &str) -> Vec<String> {
    let socket = node.data_dir.with_file_name(socket_name);
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    node.start_with_variables(&[("NOTIFY_SOCKET", socket.to_str().unwrap())]);

    let mut messages = Vec::new();
    while messages.last().is_none_or(|last| last != "READY=1\n") {
        let mut message = [0; 64];
        let length = manager.recv(&mut message).unwrap();
        messages.push(String::from_utf8(message[..length].to_vec()).unwrap());
    }
    messages
}

#[test]
fn the_only_voter_extends_the_timeout_and_is_ready_once_it_has_applied_its_log() {
    let mut cluster = Cluster::one(&["--supervised", "systemd"]);
    let node = &mut cluster.nodes[0];
    let mut client = RespClient::to(&node.address);
    let fill = "for i = 1, 2000 do redis.call('SET', ARGV[1] .. ':' .. i, i) end";
    for part in 0..50 {
        assert_eq!(client.ask(&["EVAL", fill, "0", &part.to_string()]).text(), "$-1");
    }
    node.kill9();
    assert!(node.snapshots().is_empty(), "the keys have to come from the log");

    let messages = start_supervised(node, "notify");
    assert_eq!(RespClient::to(&node.address).ask(&["PING"]).text(), "+PONG");
    assert!(messages[0].starts_with("EXTEND_TIMEOUT_USEC="), "{messages:?}");
}

#[test]
fn an_only_voter_that_refuses_keys_is_ready_too() {
    let mut cluster = Cluster::empty(&["--supervised", "systemd", "--shard", "second"]);
    cluster.add();
    let node = &mut cluster.nodes[0];
    start_supervised(node, "notify");

    let reply = RespClient::to(&node.address).ask(&["GET", "key"]).text();
    assert!(reply.starts_with('-') && reply.contains("shard"), "{reply}");
}

fn log_of(node: &Node) -> PathBuf {
    node.data_dir.with_extension("filtered.log")
}

/// Starts a node under a filter that kills it at these system calls. It exits once the child is dropped.
fn start_with_filter(node: &Node, forbidden: &[c_long]) -> Child {
    let step = |code: u32, skipped_if_false, k| sock_filter {
        code: code as u16,
        jt: 0,
        jf: skipped_if_false,
        k,
    };
    // The number of the call is the first field of the filter's input.
    let mut steps = vec![step(BPF_LD | BPF_W | BPF_ABS, 0, 0)];
    for &number in forbidden {
        steps.push(step(BPF_JMP | BPF_JEQ | BPF_K, 1, number as u32));
        steps.push(step(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_KILL_PROCESS));
    }
    steps.push(step(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ALLOW));

    let load_filter = move || {
        let [on, unused]: [libc::c_ulong; 2] = [1, 0];
        // SAFETY: the call takes only numbers. If it fails, so does the next one.
        unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, on, unused, unused, unused) };

        let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
        let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
        // SAFETY: the kernel copies the program, whose steps outlive the call.
        let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };

    let mut command = cached();
    command.args(["--listen", &node.address, "--peer-listen", &node.peer_address]);
    command.arg("--data-dir").arg(&node.data_dir).env("CACHED_EXIT_WITH_STDIN", "1");
    command.stdin(Stdio::piped()).stderr(File::create(log_of(node)).unwrap());
    // SAFETY: the closure only makes system calls.
    unsafe { command.pre_exec(load_filter) };
    command.spawn().unwrap()
}

/// The nice values of all threads of a process.
fn nice_values(process: &Child) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{}/task", process.id())).unwrap();
    let stats =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    let nice =
        |stat: String| stat.rsplit_once(") ").unwrap().1.split(' ').nth(16).unwrap().to_owned();
    stats.map(nice).collect()
}

fn stop(mut process: Child) {
    assert_eq!(process.try_wait().unwrap(), None, "the node has ended by itself");
    process.kill().unwrap();
    process.wait().unwrap();
}

#[test]
fn a_filter_that_forbids_the_optional_calls_does_not_kill_a_node() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let node = &cluster.nodes[0];
    let optional = [libc::SYS_adjtimex, libc::SYS_clock_adjtime, libc::SYS_setpriority];
    let process = start_with_filter(node, &optional);

    node.user().set_patiently("key", "value");
    eventually("the log names both calls", || {
        let log = fs::read_to_string(log_of(node)).unwrap();
        let names_both = log.contains("forbid adjtimex") && log.contains("forbid setpriority");
        names_both.then_some(()).ok_or(log)
    });
    stop(process);
}

#[test]
fn a_node_makes_the_optional_calls_that_its_filter_allows() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let node = &cluster.nodes[0];
    let process = start_with_filter(node, &[libc::SYS_acct]);

    node.user().set_patiently("key", "value");
    let log = fs::read_to_string(log_of(node)).unwrap();
    assert!(!log.contains("may forbid"), "{log}");
    eventually("a thread has a lower priority", || {
        let values = nice_values(&process);
        let differ = values.iter().any(|value| *value != values[0] || value == "19");
        differ.then_some(()).ok_or(format!("{values:?}"))
    });
    stop(process);
}
