//! Runs `cachecli` as a shell does, against fake nodes.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use raftcache::request::ErrorKind;
use raftcache::util::format::{DEBUG_BUILD_WARNING, Format};

use crate::fake_node::{Fake, Mode, cluster};
use crate::ports::unused_address;
use crate::support::processes::cachecli_command;

/// The timeout of a run that has to give up on a hung node. All others have one that never expires.
const GIVING_UP: &str = "--timeout-ms=3000";

/// The exit code and output of one run.
#[derive(Debug)]
struct Ran {
    code: i32,
    stdout: String,
    stderr: String,
}

fn command(addresses: &str, args: &[&str]) -> Command {
    let mut command = cachecli_command();
    command.env("CACHECLI_ADDR", addresses);
    if !args.contains(&GIVING_UP) {
        command.arg("--timeout-ms=60000");
    }
    command.args(args);
    command
}

fn run_with(mut command: Command, input: &[u8]) -> Ran {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    Ran {
        code: output.status.code().unwrap(),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Runs `cachecli` with the addresses of all these nodes.
fn run(fakes: &[Fake], args: &[&str]) -> Ran {
    let addresses: Vec<_> = fakes.iter().map(|fake| fake.address.as_str()).collect();
    run_with(command(&addresses.join(","), args), b"")
}

/// Runs `cachecli`, checks its exit code, and returns its standard output.
fn prints(fakes: &[Fake], args: &[&str], code: i32) -> String {
    let ran = run(fakes, args);
    assert_eq!(ran.code, code, "{args:?}: {ran:?}");
    ran.stdout
}

#[test]
fn commands_print_their_results() {
    let fakes = cluster(1);
    let ok = |args: &[&str], stdout: &str| assert_eq!(prints(&fakes, args, 0), stdout, "{args:?}");
    ok(&["set", "a", "1"], "OK\n");
    ok(&["get", "a"], "1\n");
    ok(&["get", "a", "--stale"], "1\n");
    ok(&["get", "a", "--output", "raw"], "1");
    ok(&["get", "a", "--output", "json"], "{\"value\":\"1\",\"version\":2}\n");
    ok(&["incr", "a"], "2\n");
    ok(&["incr", "a", "-5"], "-3\n");
    ok(&["ttl", "a"], "no expiry\n");
    ok(&["expire", "a", "1500ms"], "OK\n");
    ok(&["ttl", "a"], "1500 ms\n");
    ok(&["persist", "a"], "OK\n");
    ok(&["persist", "a"], "it had no expiry\n");
    ok(&["set", "b", "two words", "--ttl", "2"], "OK\n");
    ok(&["set", "minus", "-7", "--ttl", "1h"], "OK\n");
    ok(&["incr", "minus"], "-6\n");
    ok(&["ttl", "b", "--output", "json"], "{\"ttl_ms\":2000}\n");
    ok(&["cas", "a", "4", "--old", "-3"], "OK\n");
    ok(&["cas", "new", "1", "--version", "0"], "OK\n");
    ok(&["mget", "a", "b"], "key  value\na    4\nb    two words\n");
    ok(&["mget", "a", "b", "--output", "raw"], "a\t4\nb\ttwo words\n");
    ok(&["exists", "a"], "yes\n");
    ok(&["--db", "1", "set", "a", "other"], "OK\n");
    ok(&["del", "a", "b", "c"], "2 removed\n");
    ok(&["--db", "1", "get", "a"], "other\n");
}

#[test]
fn exit_codes_are_as_documented_in_the_help() {
    let fakes = cluster(1);
    let code = |args: &[&str], code| prints(&fakes, args, code);
    for args in [
        &["get", "no"][..],
        &["ttl", "no"],
        &["expire", "no", "1s"],
        &["persist", "no"],
        &["mget", "no"],
        &["exists", "no"],
        &["del", "no"],
        &["runget"],
    ] {
        code(args, 1);
    }
    for args in [
        &["frobnicate"][..],
        &["get"],
        &["set", "a", "b", "--nx", "--xx"],
        &["--db", "16", "get", "a"],
        &["expire", "a", "soon"],
        &["cas", "a", "1"],
        &["seed", "--value-bytes", "3"],
    ] {
        code(args, 2);
    }
    code(&["set", "text", "x"], 0);
    for args in [
        &["incr", "text"][..],
        &["set", "text", "y", "--nx"],
        &["set", "no", "y", "--xx"],
        &["cas", "text", "y", "--old", "z"],
        &["leave", "missing"],
    ] {
        code(args, 4);
    }
    fakes[0].set_mode(Mode::Refuse(ErrorKind::OutOfMemory));
    code(&["set", "a", "1"], 4);
    // The node executes the request, but its reply is lost.
    fakes[0].set_mode(Mode::SwallowReplies);
    code(&["join", "n9", "127.0.0.1:1"], 5);
    let (_socket, dead_address) = unused_address();
    let ran = run_with(command(&dead_address, &["set", "a", "1"]), b"");
    assert_eq!(ran.code, 3, "{ran:?}");
    assert!(ran.stderr.contains("cachecli: unreachable: 127.0.0.1:"), "{ran:?}");
    assert!(prints(&fakes, &["--help"], 0).contains("outcome unknown"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux has /dev/full")]
fn a_result_that_could_not_be_written_is_a_failure() {
    let fakes = cluster(1);
    prints(&fakes, &["set", "a", "1"], 0);
    let code = |args: &[&str]| {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        command(&fakes[0].address, args).stdout(full).status().unwrap().code()
    };
    assert_eq!(code(&["get", "a", "--output", "raw"]), Some(4));
    assert_eq!(code(&["get", "no", "--output", "json"]), Some(1));
}

/// A stored value may be the text `(missing)`. Programs must be able to tell the difference.
#[test]
fn a_missing_key_differs_from_every_value() {
    let fakes = cluster(1);
    prints(&fakes, &["set", "a", "(missing)"], 0);
    let mget = |output| prints(&fakes, &["mget", "no", "a", "--output", output], 1);
    assert_eq!(mget("raw"), "a\t(missing)\n");
    assert_eq!(mget("table"), "key  value\nno   (missing)\na    (missing)\n");
    assert!(mget("json").contains("\"no\":null"));
}

#[test]
fn errors_are_json_for_programs() {
    let fakes = cluster(1);
    let stdout = prints(&fakes, &["--output", "json", "get", "no"], 1);
    assert_eq!(stdout, "{\"error\":\"missing\",\"message\":\"no such key: no\"}\n");
}

#[test]
fn a_value_from_standard_input_is_printed_unchanged() {
    let fakes = cluster(1);
    let input = "line\nwithout end ä\0".as_bytes();
    let ran = run_with(command(&fakes[0].address, &["set", "a", "-"]), input);
    assert_eq!(ran.code, 0, "{ran:?}");
    let stdout = prints(&fakes, &["get", "a", "--output", "raw"], 0);
    assert_eq!(stdout.as_bytes(), input);
}

/// The first node opens a session for the write, but its reply is lost. The tool opens a session at
/// the next node instead, and sends the write only there.
#[test]
fn a_write_goes_to_the_next_address_if_no_session_can_be_opened() {
    let fakes = cluster(2);
    fakes[0].set_mode(Mode::SwallowReplies);
    prints(&fakes, &["incr", "a"], 0);
    fakes[0].set_mode(Mode::Serve);
    assert_eq!(prints(&fakes, &["get", "a"], 0), "1\n");
}

#[test]
fn status_is_one_table_over_all_nodes() {
    let fakes = cluster(3);
    prints(&fakes, &["set", "a", "1"], 0);
    fakes[2].set_mode(Mode::Hang);
    let table = prints(&fakes[..1], &[GIVING_UP, "status"], 0);
    let rows: Vec<Vec<_>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(
        rows[0].join(" "),
        "id client peer role term commit applied log keys memory lag version format"
    );
    let row = |number: usize, rest: &str| {
        let address = &fakes[number - 1].address;
        let expected = format!("n{number} {address} 127.0.0.1:400{number} {rest}");
        assert_eq!(rows[number].join(" "), expected, "{table}");
    };
    row(1, "leader 3 100 100 3.0 MiB 1 2.0 KiB 0 0.9.7 7");
    row(2, "follower 3 100 97 3.0 MiB 1 2.0 KiB 3 0.9.7 7");
    row(3, "unreachable - - - - - - - - -");
    assert!(
        table.contains(&format!("warning: n3: unreachable: {}: ", fakes[2].address)),
        "{table}"
    );
    let json = prints(&fakes[..1], &[GIVING_UP, "status", "--output", "json"], 0);
    assert!(json.contains("\"lag\":3") && json.contains("\"role\":\"unreachable\""), "{json}");
    let members = prints(&fakes[..1], &[GIVING_UP, "members"], 0);
    assert!(members.lines().nth(1).unwrap().ends_with("voter  leader  0.9.7    7"), "{members}");
    for (command, columns) in [("status", 11), ("members", 5)] {
        let raw = prints(&fakes[..1], &[command, "--output", "raw"], 0);
        assert!(raw.lines().all(|line| line.split('\t').count() == columns), "{raw}");
    }
}

#[test]
fn import_is_refused_below_the_floor_unless_the_node_catches_up() {
    let fakes = cluster(1);
    let import = ["import", "absent.rdb"];
    let advice = "has format 5, and this command needs format 7: run `cachecli upgrade`";
    fakes[0].state.lock().unwrap().format = Format::V5;
    let ran = run(&fakes, &import);
    assert!(ran.code == 4 && ran.stderr.contains(advice), "{ran:?}");

    // The node reports its old format once more, as after a start.
    fakes[0].state.lock().unwrap().next_format = Some(Format::FLOOR);
    let ran = run(&fakes, &import);
    assert!(ran.stderr.contains("absent.rdb"), "{ran:?}");
}

#[test]
fn upgrade_tells_scripts_whether_it_has_changed_the_format() {
    let fakes = cluster(1);
    let check = prints(&fakes, &["upgrade", "--check", "--output", "json"], 0);
    assert_eq!(check.trim(), r#"{"changed":false,"from":7,"to":8}"#);
    let done = prints(&fakes, &["upgrade", "--output", "json"], 0);
    assert_eq!(done.trim(), r#"{"changed":true,"from":7,"to":8}"#);
}

/// A node that lost its data may have bootstrapped a cluster of its own at its old address.
/// `status` must neither show it as a second leader nor compare its log with the others'.
#[test]
fn a_node_of_another_cluster_gets_a_warning_and_no_lag() {
    let fakes = cluster(3);
    fakes[0].set_cluster(0xabc);
    let table = prints(&fakes[1..2], &["status"], 0);
    let lag =
        |number: usize| table.lines().nth(number).unwrap().split_whitespace().nth_back(2).unwrap();
    assert_eq!([lag(1), lag(2), lag(3)], ["-", "3", "3"], "{table}");
    let warning = format!("warning: n1: belongs to another cluster ({:032x})\n", 0xabc);
    assert!(table.ends_with(&warning) && table.matches("warning").count() == 1, "{table}");
    let json = prints(&fakes[1..2], &["status", "--output", "json"], 0);
    assert!(json.contains("\"lag\":null"), "{json}");
    let ran = run(&fakes[1..2], &["runset"]);
    assert_eq!(ran.code, 4, "the leader of another cluster is not used: {ran:?}");
    // A node that hasn't joined a cluster yet gets no warning.
    fakes[0].set_cluster(0);
    assert!(!prints(&fakes[1..2], &["status"], 0).contains("warning"));
}

#[test]
fn status_fails_if_its_addresses_lead_to_different_clusters() {
    let fakes = [cluster(1), cluster(1)].concat();
    for (id, code) in [(0, 0), (1, 0), (2, 4)] {
        fakes[1].set_cluster(id);
        let ran = run(&fakes, &["status"]);
        assert_eq!(
            (ran.code, ran.stderr.contains(&fakes[1].address)),
            (code, code != 0),
            "{ran:?}"
        );
    }
}

#[test]
fn a_node_that_knows_no_members_shows_its_own_status() {
    let fakes = cluster(1);
    fakes[0].state.lock().unwrap().members.clear();
    let table = prints(&fakes, &["status"], 0);
    assert!(table.lines().nth(1).unwrap().starts_with("n1"), "{table}");
}

#[test]
fn members_are_added_and_removed() {
    let fakes = cluster(2);
    assert_eq!(prints(&fakes, &["join", "n9", "127.0.0.1:4009"], 0), "n9 joins\n");
    assert_eq!(
        prints(&fakes, &["leave", "n2"], 0),
        "n2 is removed; to bring it back, start it with an empty data directory and --join\n"
    );
    assert_eq!(prints(&fakes, &["transfer"], 0), "leadership is handed over\n");
    assert_eq!(prints(&fakes, &["transfer", "n2"], 0), "leadership is handed over\n");
}

#[test]
fn an_address_with_a_password_is_sent_to_no_node() {
    let (fakes, url) = (cluster(1), "redis://app:secret@127.0.0.1:1");
    for line in ["join n9", "replace n1", "leave", "transfer", "bootstrap --yes --without"] {
        let ran = run(&fakes, &line.split(' ').chain([url]).collect::<Vec<_>>());
        assert!(ran.code == 2 && ran.stderr.contains("an address has no login"), "{ran:?}");
    }
}

#[test]
fn a_bootstrap_without_a_node_has_to_be_confirmed() {
    let fakes = cluster(1);
    let ran = run(&fakes, &["bootstrap", "--without", "127.0.0.1:3009"]);
    assert!(ran.code == 2 && ran.stderr.contains("Only if that node never held data."), "{ran:?}");
    prints(&fakes, &["bootstrap", "--without", "127.0.0.1:3009", "--yes"], 0);
}

fn ten_lines() -> String {
    (0..10).map(|number| format!("K_{number} = V_{number}\n")).collect()
}

/// `runset` knows only a follower's address, and finds the leader through it.
#[test]
fn runset_writes_through_the_leader_and_runget_reads_from_a_follower() {
    let fakes = cluster(3);
    let ran = run(&fakes[1..2], &["runset"]);
    assert_eq!((ran.code, ran.stdout), (0, ten_lines()));
    let leader = format!("written through the leader n1 at {}\n", fakes[0].address);
    assert_eq!(ran.stderr, leader);
    fakes[1].set_mode(Mode::Hang);
    let ran = run(&fakes[..1], &[GIVING_UP, "runget"]);
    assert_eq!((ran.code, ran.stdout), (0, ten_lines()));
    assert_eq!(ran.stderr, format!("read from n3 at {}\n", fakes[2].address));
}

#[test]
fn runset_and_runget_work_with_a_single_node() {
    let fakes = cluster(1);
    assert_eq!(prints(&fakes, &["runset"], 0), ten_lines());
    assert_eq!(prints(&fakes, &["runget"], 0), ten_lines());
}

#[test]
fn many_keys_are_written_and_verified() {
    let fakes = cluster(1);
    let many = ["--keys", "2345", "--value-bytes", "40"];
    let seeded = prints(&fakes, &[&["seed"], &many[..]].concat(), 0);
    assert!(seeded.starts_with("2345 keys written"), "{seeded}");
    assert!(prints(&fakes, &[&["read"], &many[..]].concat(), 0).starts_with("2345 keys verified"));
    // The values are intact, but have another size than expected.
    let shorter = prints(&fakes, &["read", "--keys", "2345", "--value-bytes", "39"], 1);
    assert!(shorter.contains("2345 wrong"), "{shorter}");
    prints(&fakes, &["set", "key:000000000007", "not what was written"], 0);
    prints(&fakes, &["del", "key:000000000008"], 0);
    let read = prints(&fakes, &[&["read"], &many[..]].concat(), 1);
    assert!(
        read.starts_with("2343 keys verified") && read.contains("1 missing, 1 wrong"),
        "{read}"
    );
}

const BENCH: [&str; 9] =
    ["bench", "--duration", "300ms", "--clients", "3", "--pipeline", "4", "--keys", "50"];

#[test]
fn bench_prints_latencies_and_a_histogram() {
    let fakes = cluster(1);
    let ran = run(&fakes, &BENCH);
    assert_eq!(ran.code, 0, "{ran:?}");
    let header: Vec<_> = ran.stdout.lines().next().unwrap().split_whitespace().collect();
    assert_eq!(header, ["ops/s", "min", "p50", "p99", "p99.9", "max"]);
    assert!(ran.stdout.contains("\nGET latency\n") && ran.stdout.contains('█'), "{ran:?}");
    assert!(!ran.stdout.contains("wrong"), "{ran:?}");
    let warning = format!("cachecli: warning: this tool {DEBUG_BUILD_WARNING}\n");
    assert_eq!(ran.stderr.replace(&warning, ""), "", "the progress bar needs a terminal");
    let json = prints(&fakes, &[&BENCH[..], &["--output", "json"]].concat(), 0);
    assert!(json.contains("\"wrong\":0") && json.contains("\"p99.9_us\":"), "{json}");
}

/// Values that `bench` didn't write count as wrong.
#[test]
fn bench_verifies_the_values_that_it_reads() {
    let fakes = cluster(1);
    for number in 0..50 {
        let key = format!("bench:{number:012}");
        prints(&fakes, &["set", &key, "something else"], 0);
    }
    let only_reads = ["--read-share", "1", "--no-prepare"];
    let printed = prints(&fakes, &[&BENCH[..], &only_reads].concat(), 1);
    assert!(printed.contains("wrong values: "), "{printed}");
}

/// If `bench` wrote over the keys of `seed`, `read` would report them as damaged.
#[test]
fn bench_has_keys_of_its_own_and_removes_them() {
    let fakes = cluster(1);
    prints(&fakes, &["seed", "--keys", "50"], 0);
    for (more, exit) in [(&["--keep-keys"][..], 0), (&[], 1)] {
        prints(&fakes, &[&BENCH[..], more].concat(), 0);
        prints(&fakes, &["exists", "bench:000000000049"], exit);
    }
    prints(&fakes, &["read", "--keys", "50"], 0);
}

#[test]
fn bench_fails_if_no_request_succeeds() {
    let fakes = cluster(1);
    fakes[0].set_mode(Mode::Refuse(ErrorKind::Busy));
    let ran = run(&fakes, &[&BENCH[..], &["--read-share", "0"]].concat());
    assert_eq!(ran.code, 4, "no request succeeded: {ran:?}");
    fakes[0].set_mode(Mode::Serve);
    prints(&fakes, &[&BENCH[..], &["--read-share", "0"]].concat(), 0);
}

/// Only the connections to the dead address fail.
#[test]
fn bench_continues_if_one_address_is_dead() {
    let fakes = cluster(1);
    let (_socket, dead_address) = unused_address();
    let ran = run_with(command(&format!("{dead_address},{}", fakes[0].address), &BENCH), b"");
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(ran.stdout.contains("unreachable: 2\n"), "connections 0 and 2 of 3: {ran:?}");
    let ran = run_with(command(&dead_address, &[&BENCH[..], &["--no-prepare"]].concat()), b"");
    assert_eq!(ran.code, 3, "{ran:?}");
}

/// On a busy machine, dozens of needless TLS handshakes make the first write time out.
#[test]
fn bench_opens_few_connections_for_few_keys() {
    let fakes = cluster(1);
    prints(&fakes, &["bench", "--keys=9", "--clients=2", "--duration=50ms"], 0);

    // Besides the two clients, one fills the keys, one removes them, and one asks for INFO.
    assert_eq!(fakes[0].state.lock().unwrap().connections, 5);
}

/// Filling the keys must not wait for a node until its time limit, which is an hour.
#[test]
fn bench_gives_up_if_no_node_accepts_its_keys() {
    let (_socket, dead_address) = unused_address();
    let ran = run_with(command(&dead_address, &["bench", GIVING_UP]), b"");
    assert_eq!(ran.code, 3, "{ran:?}");

    let fakes = cluster(1);
    fakes[0].set_mode(Mode::Hang);
    let ran = run(&fakes, &["bench", "--keys=1000000", "--keep-keys", GIVING_UP]);
    assert_eq!(ran.code, 5, "{ran:?}");
}

/// Shells pass keys as bytes, and other clients may have stored keys that are no UTF-8.
#[test]
#[cfg(unix)]
fn a_key_may_be_any_bytes() {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;
    let fakes = cluster(1);
    let key = OsStr::from_bytes(b"\xff\xfe");
    let run = |args: &[&OsStr]| {
        let mut command = command(&fakes[0].address, &[]);
        command.args(args);
        run_with(command, b"")
    };
    assert_eq!(run(&["set".as_ref(), key, "1".as_ref()]).code, 0);
    assert_eq!(run(&["get".as_ref(), key]).stdout, "1\n");
    assert_eq!(run(&["mget".as_ref(), key]).stdout, "key       value\n\\xff\\xfe  1\n");
    assert_eq!(prints(&fakes, &["get", "--key-hex", "ffFE"], 0), "1\n");
    for wrong in ["fff", "+f", "zz"] {
        prints(&fakes, &["get", "--key-hex", wrong], 2);
    }
    let lines = b"set \xff\x01 2\nget --key-hex ff01\nget ff01\n";
    let ran = run_with(command(&fakes[0].address, &[]), lines);
    assert_eq!((ran.code, &*ran.stdout), (1, "OK\n2\n"));
}

#[test]
fn common_mistakes_get_a_tip() {
    let fakes = cluster(1);
    let says = |args: &[&str], text: &str| {
        let ran = run(&fakes, args);
        assert!(ran.stderr.contains(text), "{args:?}: {ran:?}");
    };
    says(&["set", "greeting", "hello", "world"], "put a key or value with spaces in quotes");
    says(&["set", "greeting", "hello", "--ttl", "60 seconds"], "like 500ms, 10s, 5m, 2h or 1d");
    says(&["set", "greeting", "hello", "--ttl", "0"], "it has to be longer than 0");
    says(&["set", "", "hello"], "warning: the key is empty");
}

/// Answers each connection with `reply` and closes it, as a server for another protocol does.
fn stranger(reply: &'static [u8]) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let received = std::io::Read::read(&mut stream, &mut [0; 64]).unwrap_or(0);
            if received > 0 {
                stream.write_all(reply).unwrap();
            }
        }
    });
    address
}

#[test]
fn another_server_at_the_address_is_recognised() {
    let says = |address: &str, text: &str| {
        let ran = run_with(command(address, &["get", "a"]), b"");
        assert!(ran.code == 3 && ran.stderr.contains(text), "{ran:?}");
    };
    says(&stranger(b"-ERR unknown command\r\n"), "is a Redis server");
    // A port for nodes closes the connection. The reason may get lost.
    for reply in [raftcache::replica::peer::NOT_FOR_CLIENTS, ""] {
        says(&stranger(reply.as_bytes()), "use the one for clients (--listen)");
    }
    says(&stranger(b"-ERR go \x1b[2Jaway\r\nmore"), "it answers \"ERR go \\x1b[2Jaway\"");
}

/// Editors on Windows put an invisible byte order mark in front of a file.
#[test]
fn a_file_of_commands_may_begin_with_a_byte_order_mark() {
    let fakes = cluster(1);
    let home = tempfile::tempdir().unwrap();
    let mut command = command(&fakes[0].address, &[]);
    command.env("HOME", home.path());
    let ran = run_with(command, "\u{feff}set a 1\r\nget a\r\n".as_bytes());
    assert!(ran.stdout.contains("OK\n") && ran.stdout.contains("1\n"), "{ran:?}");
}

#[test]
fn the_prompt_takes_the_same_commands() {
    let fakes = cluster(1);
    let home = tempfile::tempdir().unwrap();
    let mut command = command(&fakes[0].address, &[]);
    command.env("HOME", home.path());
    let ran = run_with(
        command,
        b"set a 'two words'\n\nget a\nhelp\nget no\nset \"\nget a\nquit\ndel a\n",
    );
    assert!(ran.stdout.contains("OK\n") && ran.stdout.contains("two words\n"), "{ran:?}");
    assert!(ran.stdout.contains("Remove a member"), "{ran:?}");
    assert!(ran.stderr.contains("no such key: no"), "{ran:?}");
    assert!(ran.stderr.contains("a quote is not closed"), "{ran:?}");
    assert!(ran.stderr.contains("line 5 has failed with exit code 1\n"), "{ran:?}");
    assert_eq!(ran.code, 2, "the highest exit code");
    assert!(!home.path().join(".cachecli_history").exists(), "piped lines have no history");
    prints(&fakes, &["get", "a"], 0);
}

#[test]
fn a_line_stores_what_was_meant_or_is_refused_with_its_number() {
    let fakes = cluster(1);
    let list = |line: &str| {
        let lines = format!("set k 'old one'\n{line}\nget k\n");
        run_with(command(&fakes[0].address, &[]), lines.as_bytes())
    };
    for (line, value) in [
        (r#"set  k '{"a": "b"}' "#, r#"{"a": "b"}"#),
        (r#"set k "{\"it's\":\\}""#, r#"{"it's":\}"#),
        (r"set k 'C:\new\'", r"C:\new\"),
        (r"set k C:\new", r"C:\new"),
        ("set k ''", ""),
        ("set k '-'", "-"),
        ("set k '-- x' --ttl '1h'", "-- x"),
        ("set k -- '-h'", "-h"),
        ("set k -h", "-h"),
        ("set k '-hot' --ttl 1h", "-hot"),
        ("cas k -5 --old='old one'", "-5"),
    ] {
        assert_eq!(list(line).stdout, format!("OK\nOK\n{value}\n"), "{line}");
    }
    for line in [
        r#"set k {"a":"b"}"#,
        r#"set k "C:\new""#,
        "set k O'Neil's",
        "set k a='b'",
        "del 'j''k'",
        "set k -",
        "set k --help",
        "set k v -h",
        "set -h v",
        "del -hot",
        "del k -x '--key-hex'",
        "del '--help'",
        "del k '--'",
        "backup --check -",
    ] {
        let ran = list(line);
        // A line that asks for the standard input parses, so the list goes on after its refusal.
        let printed = if line.ends_with(" -") { "OK\nold one\n" } else { "OK\n" };
        assert_eq!((ran.code, &*ran.stdout), (2, printed), "{line}");
        assert_eq!(prints(&fakes, &["get", "k"], 0), "old one\n", "{line}");
        assert!(ran.stderr.contains("line 2 "), "{line}: {ran:?}");
    }
    assert_eq!(list("set --help").code, 0);
}

#[test]
#[cfg_attr(windows, ignore = "Windows has no /dev/zero")]
fn endless_input_is_refused_at_a_limit() {
    let fakes = cluster(1);
    for (args, code) in [(&[][..], 2), (&["set", "k", "-"], 4)] {
        let zeros = std::fs::File::open("/dev/zero").unwrap();
        let ran = command(&fakes[0].address, args).stdin(zeros).output().unwrap();
        assert_eq!(ran.status.code(), Some(code));
        assert!(String::from_utf8_lossy(&ran.stderr).contains("over the limit"), "{ran:?}");
    }
}

#[test]
fn the_prompt_goes_on_with_another_member_of_the_same_cluster() {
    let fakes = cluster(3);
    let mut prompt = command(&fakes[0].address, &[GIVING_UP]);
    let mut child = prompt.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut stdin, stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let mut lines = BufReader::new(stdout).lines();
    stdin.write_all(b"set a 1\n").unwrap();
    assert_eq!(lines.next().unwrap().unwrap(), "OK");
    fakes[0].set_mode(Mode::Hang);
    fakes[1].set_cluster(0xabc);
    // A node that hangs shows only when a command gets no reply.
    stdin.write_all(b"get a\nget a\n").unwrap();
    assert_eq!(lines.next().unwrap().unwrap(), "1");
    fakes[1].set_mode(Mode::Refuse(ErrorKind::Busy));
    stdin.write_all(b"incr a\nquit\n").unwrap();
    assert_eq!(lines.next().unwrap().unwrap(), "2");
    assert_eq!(child.wait().unwrap().code(), Some(3));
}

#[test]
#[cfg(target_os = "linux")]
fn the_history_is_private_and_has_no_passwords() {
    use std::os::unix::fs::PermissionsExt;
    let (fakes, home) = (cluster(1), tempfile::tempdir().unwrap());
    let file = home.path().join(".cachecli_history");
    std::fs::write(&file, "").unwrap();
    // Only typed lines have a history, so `script` gives the prompt a terminal.
    let Some(script) = crate::support::tools::find("script") else { return };
    let mut prompt = crate::support::processes::command_for(script);
    let quoted = concat!("'", env!("CARGO_BIN_EXE_cachecli"), "'");
    prompt.args(["--quiet", "--command", quoted, "/dev/null"]).env("SHELL", "/bin/sh");
    prompt.env("CACHECLI_ADDR", &fakes[0].address).env("TERM", "dumb");
    prompt.env("HOME", home.path());
    let lines = "AUTH pw\nacl setuser a >pw\nhello 3 auth a pw\npw\npasswd pw\nauth 'pw\n\
                 get a --password pw\nget a\nstatus -a pw\ndel b -a pw\nquit\n";
    run_with(prompt, lines.as_bytes());
    let mut piped = command(&fakes[0].address, &[]);
    piped.env("HOME", home.path());
    assert!(run_with(piped, b"passwd\nget b\n").stderr.contains("standard input holds commands"));
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "#V2\nget a\n");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_node_does_not_pass_for_a_lost_member_with_its_name_and_address() {
    let fakes = cluster(3);
    let mut lost = fakes[0].state.lock().unwrap().members[2].clone();
    lost.node = 9;
    fakes[0].state.lock().unwrap().members.push(lost);
    let rows = prints(&fakes, &["status", "--output", "raw"], 0);
    assert_eq!(["follower", "unreachable"].map(|it| rows.matches(it).count()), [2, 1], "{rows}");
    let ran = run(&fakes, &["can-stop", "n3"]);
    assert!(ran.code == 4 && ran.stderr.contains("0009 at"), "{ran:?}");
}

#[test]
fn an_argument_with_one_dash_after_the_key_is_data() {
    let fakes = cluster(1);
    for value in ["-h", "-hot", "-help", "-V", "-a", "-1", "-@all"] {
        assert_eq!(prints(&fakes, &["set", "k", value, "--ttl", "1h"], 0), "OK\n");
        assert_eq!(prints(&fakes, &["get", "k", "--output", "raw"], 0), value);
    }
    prints(&fakes, &["cas", "k", "-h", "--old", "-@all"], 0);
    prints(&fakes, &["cas", "k", "-x", "--old"], 2);
    prints(&fakes, &["set", "--", "-h", "v"], 0);
    assert_eq!(prints(&fakes, &["mget", "k", "-h", "--output=raw"], 0), "k\t-h\n-h\tv\n");
    assert_eq!(prints(&fakes, &["del", "k", "-h"], 0), "2 removed\n");
}

/// The help has the exit code 0, by which a script would take its command for done.
#[test]
fn the_help_is_printed_only_if_it_was_asked_for() {
    let fakes = cluster(1);
    let run = |line: &str| run(&fakes, &line.split(' ').collect::<Vec<_>>());
    for line in [
        "-h",
        "-help",
        "-h hset",
        "help set",
        "set -h",
        "get k -h",
        "hset -h",
        "call -h",
        "hset --db 1 -h",
        "acl setuser -h",
        "hset k -f --help",
        "backup file -h",
    ] {
        let ran = run(line);
        assert!(ran.code == 0 && ran.stdout.contains("Usage:"), "{line}: {ran:?}");
    }
    for line in [
        "-h localhost -p 3001 set k v",
        "-p 3001 -h localhost set k v",
        "get -hot",
        "get k -hot",
        "set -help v",
        "set -h v",
        "hset -h f v",
        "hset -hot f -v",
        "leave -host",
        "-a secret hset k f v",
        "hset -a secret k -v",
        "hset k f -v --unknown",
    ] {
        let ran = run(line);
        assert_eq!((ran.code, &*ran.stdout), (2, ""), "{line}: {ran:?}");
    }
}

#[test]
fn data_that_looks_like_a_login_of_redis_cli_gets_a_warning() {
    let fakes = cluster(1);
    for (line, warns) in
        [("del k -a sesame", true), ("del k -- -a sesame", false), ("del k -a", false)]
    {
        let as_arguments = run(&fakes, &line.split(' ').collect::<Vec<_>>());
        let in_prompt = run_with(command(&fakes[0].address, &[]), line.as_bytes());
        for ran in [as_arguments, in_prompt] {
            assert_eq!(ran.stdout, "0 removed\n", "{line}: {ran:?}");
            assert_eq!(ran.stderr.contains("sent as data"), warns, "{line}: {ran:?}");
            assert!(!ran.stderr.contains("sesame"), "{line}: {ran:?}");
        }
    }
}

#[test]
fn lists_take_commas_and_spaces() {
    let (fakes, dir) = (cluster(1), tempfile::tempdir().unwrap());
    let (_socket, dead_address) = unused_address();
    for separator in [",", " ", ", "] {
        let addresses = [&*dead_address, &fakes[0].address].join(separator);
        assert_eq!(run_with(command(&addresses, &["set", "a", "1"]), b"").code, 0, "{addresses}");
        prints(&fakes, &["get", "a", "--addr", &addresses], 0);
        let without = ["127.0.0.1:1", "127.0.0.1:2"].join(separator);
        let printed = prints(&fakes, &["bootstrap", "--yes", "--without", &without], 0);
        assert!(printed.ends_with("without 127.0.0.1:1, 127.0.0.1:2\n"), "{printed}");
        let node = format!("n=a.test{separator}b.test");
        let made = prints(&fakes, &["cert", &node, "--dir", dir.path().to_str().unwrap()], 0);
        assert!(made.contains("a.test, b.test"), "{made}");
    }
    for wrong in [" ", ",", "u:open sesame@127.0.0.1:1", "u:sesame@127.0.0.1:1,redis://127.0.0.1:2"]
    {
        for args in
            [&["get", "a", "--addr", wrong][..], &["bootstrap", "--yes", "--without", wrong]]
        {
            let ran = run(&fakes, args);
            assert!(ran.code == 2 && !ran.stderr.contains("sesame"), "{args:?}: {ran:?}");
        }
    }
}

#[test]
fn a_variable_that_is_nearly_known_gets_a_warning_without_its_value() {
    let fakes = cluster(1);
    let stderr_with = |name: &str| {
        let mut command = command(&fakes[0].address, &["set", "a", "1"]);
        command.env(name, "sesame");
        let ran = run_with(command, b"");
        assert_eq!((ran.code, &*ran.stdout), (0, "OK\n"), "{name}: {ran:?}");
        ran.stderr
    };
    for (name, meant) in [
        ("CACHECLI_ADRR", "CACHECLI_ADDR"),
        ("CACHED_ADDR", "CACHECLI_ADDR"),
        ("CACHECLI_PASS", "CACHECLI_PASSWORD"),
        ("CACHECLI_SOURCE_PASWORD", "CACHECLI_SOURCE_PASSWORD"),
        ("CACHED_PASWORD", "CACHED_PASSWORD"),
    ] {
        let warning = format!("the variable {name} is ignored; did you mean {meant}?");
        assert_eq!(stderr_with(name), format!("cachecli: warning: {warning}\n"));
    }
    for name in ["CACHED_TLS_CA", "CACHED_LISTN", "CACHECLI_SOURCE_PASSWORD", "CACHECLI_BIN"] {
        assert_eq!(stderr_with(name), "", "{name}");
    }
}

#[test]
fn a_url_chooses_the_database_and_is_never_overruled() {
    let fakes = cluster(1);
    let url = |path: &str| format!("redis://{}{path}", fakes[0].address);
    let at = |addresses: &str, args: &[&str]| run_with(command(addresses, args), b"");

    assert_eq!(at(&url("/3"), &["set", "k", "v"]).code, 0);
    assert_eq!(at(&url(""), &["get", "k"]).code, 1);
    assert_eq!(at(&url(""), &["get", "k", "--db", "3"]).stdout, "v\n");
    assert_eq!(at(&url("/3"), &["get", "k", "--db", "3"]).stdout, "v\n");

    for (addresses, args) in [
        (url("/3"), &["del", "k", "--db", "0"][..]),
        (url("/3,") + &url("/4"), &["del", "k"]),
        (url("/16"), &["del", "k"]),
        (url("/259"), &["del", "k"]),
        (url("?db=3"), &["del", "k"]),
        (url("/3"), &["flushall"]),
    ] {
        assert_eq!(at(&addresses, args).code, 2, "{addresses} {args:?}");
    }
    assert_eq!(at(&url("/3"), &["get", "k"]).stdout, "v\n");
}

#[test]
fn dash_p_is_the_port_before_the_command_and_data_after_it() {
    let fakes = cluster(1);
    let (_reserved, other) = unused_address();
    let (_, port) = fakes[0].address.rsplit_once(':').unwrap();
    let stdout = |args: &[&str]| run_with(command(&other, args), b"").stdout;

    assert_eq!(stdout(&["-p", port, "set", "k", "-p"]), "OK\n");
    assert_eq!(stdout(&[&format!("-p{port}"), "get", "k"]), "-p\n");
    assert_eq!(stdout(&["-p", port, "--db", "0", "mget", "k", "-p", "--output=raw"]), "k\t-p\n");

    for late in [&["del", "k", "-p", port][..], &["get", "k", "-p", port], &["status", "-p", port]]
    {
        let ran = run(&fakes, late);
        assert!(ran.stderr.contains("put -p before the command"), "{ran:?}");
    }
    assert_eq!(run(&fakes, &["del", "k", "--", "-p", port]).stderr.find("warning"), None);
}

#[test]
fn a_list_selects_its_database() {
    let fakes = cluster(1);
    let lines = "\u{feff}SELECT 3\r\nset k three\nselect '0'\nset k zero\ncall select 3\nget k\n";
    let ran = run_with(command(&fakes[0].address, &[]), lines.as_bytes());

    assert_eq!((ran.code, &*ran.stdout), (0, "OK\nOK\nOK\nOK\nOK\nthree\n"), "{ran:?}");
    assert_eq!(prints(&fakes, &["get", "k"], 0), "zero\n");
}

#[test]
fn a_list_in_utf_16_runs_as_a_clean_one() {
    let fakes = cluster(1);
    let units = || "\u{feff}set k grüße\r\nget k\r\n".encode_utf16();
    for encode in [u16::to_le_bytes, u16::to_be_bytes] {
        let list = Vec::from_iter(units().flat_map(encode));
        let ran = run_with(command(&fakes[0].address, &[]), &list);
        assert_eq!((ran.code, &*ran.stdout), (0, "OK\ngrüße\n"), "{ran:?}");
    }
}

#[test]
fn the_values_of_a_file_in_resp_are_not_run_as_commands() {
    let fakes = cluster(1);
    prints(&fakes, &["set", "precious", "data"], 0);
    let file = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12\r\ndel precious\r\n";
    let ran = run_with(command(&fakes[0].address, &[]), file);

    assert!(
        ran.code == 2 && ran.stderr.contains("line 1") && ran.stderr.contains("--pipe"),
        "{ran:?}"
    );
    assert_eq!(prints(&fakes, &["get", "precious"], 0), "data\n");
}

#[test]
fn a_list_ends_at_a_line_that_would_have_changed_the_later_ones() {
    let fakes = cluster(1);
    prints(&fakes, &["set", "precious", "data"], 0);
    for (line, code) in [
        ("QUIT", 0),
        ("\u{feff}exit", 0),
        ("SELECT 16", 2),
        ("select 3 # the cache", 2),
        ("1 SELECT 3", 2),
        ("--db 3", 2),
        ("MULTI;SET a 1", 2),
        ("MULTI", 2),
        ("watch precious", 2),
        ("AUTH reader secret", 2),
        ("RESET", 2),
        ("Dear customer,", 2),
        ("set only-a-key", 2),
        ("set note 'first line", 2),
        (r#"set note "a\tb \" first line"#, 2),
    ] {
        let lines = format!("{line}\ndel precious\n");
        let ran = run_with(command(&fakes[0].address, &[]), lines.as_bytes());

        assert_eq!(ran.code, code, "{line}: {ran:?}");
        assert_eq!(ran.stderr.contains("the list ends here"), code != 0, "{line}: {ran:?}");
        assert_eq!(prints(&fakes, &["get", "precious"], 0), "data\n", "{line}");
    }
}
