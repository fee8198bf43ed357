//! Every command keeps the facts that `commands.txt` records for it.
//!
//! The facts come from what a real node does, and not from its tables, so the record holds however
//! those are built. `RECORD=1` writes the file anew. That is meant for new commands: a changed line
//! affects users' programs, so `reference/changelog.md` has to mention it.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use raftcache::protocol::calls::Effect;

use crate::support::processes::{Cluster, PATIENCE};
use crate::support::resp_client::{Reply, RespClient};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compatibility/commands.txt");

const HEAD: &str = "\
# The facts about each command, which commands.rs compares with a node. The columns are:
#
#   words    the call that was tried; a command that needs a subcommand has only its info
#   effect   the most that it does, which decides whether a client may send it again
#   script   whether it runs in a script: yes, no, or writing if EVAL_RO refuses it
#   multi    what MULTI does with it: queued, refused, or at-once
#   http     whether it runs over HTTP
#   login    whether it needs a login
#   info     its reply to COMMAND INFO, without its subcommands
";

/// The calls that can wait. They need valid arguments, because the wait may decide their effect.
/// All other commands get `1` for each argument.
const CALLS: [&str; 13] = [
    "blmove a b left left 0.001",
    "blmpop 0.001 1 a left",
    "blpop a 0.001",
    "brpop a 0.001",
    "brpoplpush a b 0.001",
    "bzmpop 0.001 1 a min",
    "bzpopmax a 0.001",
    "bzpopmin a 0.001",
    "debug sleep 0",
    "xread streams a 0",
    "xread block 1 streams a 0",
    "xreadgroup group g c streams a >",
    "xreadgroup group g c block 1 streams a >",
];

/// The place of the subcommands in a reply to COMMAND INFO.
const SUBCOMMANDS: usize = 9;

/// A call of a command, and the command's reply to COMMAND INFO.
struct Sample {
    call: String,
    /// Whether the command does anything without a subcommand.
    is_callable: bool,
    info: String,
}

impl Sample {
    fn words(&self) -> Vec<&str> {
        self.call.split(' ').collect()
    }

    /// Returns the call with all columns that can be seen without a password.
    fn on_open_node(&self, address: &str) -> String {
        let (call, words) = (&self.call, &self.words());
        if !self.is_callable {
            return format!("{call:<42}");
        }
        let effect = effect(words);
        let script = in_script(address, words);
        let multi = in_multi(address, words);
        let http = over_http(address, words);
        format!("{call:<42} effect={effect:<5} script={script:<7} multi={multi:<7} http={http:<3}")
    }
}

fn elements(reply: Reply) -> Vec<Reply> {
    let Reply::Many(_, all) = reply else { panic!("{reply:?} is no list") };
    all
}

/// Appends the samples for a command and for its subcommands.
fn add_samples(info: Reply, samples: &mut Vec<Sample>) {
    let mut fields = elements(info);
    let subcommands = elements(fields.remove(SUBCOMMANDS));
    let name = fields[0].text()[1..].replace('|', " ");
    let arity = fields[1].integer().unwrap().unsigned_abs() as usize;
    let is_callable = subcommands.is_empty() || arity == 1;
    let info = Reply::Many(b'*', fields).text();

    let prefix = format!("{name} ");
    let mut calls = Vec::from_iter(CALLS.map(str::to_owned));
    calls.retain(|call| call.starts_with(&prefix));
    if !is_callable {
        calls = vec![name];
    } else if calls.is_empty() {
        let arguments = " 1".repeat(arity - name.split(' ').count());
        calls.push(name + &arguments);
    }
    for call in calls {
        samples.push(Sample { call, is_callable, info: info.clone() });
    }
    for subcommand in subcommands {
        add_samples(subcommand, samples);
    }
}

fn effect(words: &[&str]) -> &'static str {
    match Effect::of(&Vec::from_iter(words.iter().map(|word| Bytes::from(word.to_string())))) {
        Some(Effect::Read) => "read",
        Some(Effect::Write) => "write",
        Some(Effect::Other) => "other",
        None => panic!("{words:?} has no effect"),
    }
}

fn in_script(address: &str, words: &[&str]) -> &'static str {
    let run = |eval| {
        let call = [&[eval, "return redis.pcall(unpack(ARGV))", "0"], words].concat();
        RespClient::to(address).ask(&call).text()
    };
    let reply = run("EVAL");
    if reply.contains("not allowed from script") || reply.contains("Unknown Redis command") {
        "no"
    } else if run("EVAL_RO").contains("not allowed from read-only scripts") {
        "writing"
    } else {
        "yes"
    }
}

fn in_multi(address: &str, words: &[&str]) -> &'static str {
    let mut client = RespClient::to(address);
    assert_eq!(client.ask(&["MULTI"]).text(), "+OK");
    let reply = client.ask(words).text();
    if reply == "+QUEUED" {
        "queued"
    } else if reply.starts_with('-') && client.ask(&["EXEC"]).text().starts_with("-EXECABORT") {
        "refused"
    } else {
        "at-once"
    }
}

fn over_http(address: &str, words: &[&str]) -> &'static str {
    let path = words.join("/").replace('>', "%3e");
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(format!("POST /v1/commands/{path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    match &response[9..12] {
        "404" => "no",
        "400" if response.contains("changes its connection") => "no",
        // A command that fails because of its arguments has run.
        _ => "yes",
    }
}

fn needs_login(address: &str, words: &[&str]) -> &'static str {
    let reply = RespClient::to(address).ask(words).text();
    if reply.contains("NOAUTH Authentication required") { "yes" } else { "no" }
}

/// Tries every command, each time on a new connection, and returns a line for each.
fn observe() -> Vec<String> {
    let cluster = Cluster::one(&[]);
    let address = &cluster.nodes[0].address;
    let mut samples = Vec::new();
    for info in elements(RespClient::to(address).ask(&["COMMAND"])) {
        add_samples(info, &mut samples);
    }
    let mut lines = Vec::from_iter(samples.iter().map(|sample| sample.on_open_node(address)));

    let closed = RespClient::to(address).ask(&["ACL", "SETUSER", "default", ">sesame"]);
    assert_eq!(closed.text(), "+OK");
    for (line, sample) in lines.iter_mut().zip(&samples) {
        if sample.is_callable {
            *line += &format!(" login={:<3}", needs_login(address, &sample.words()));
        }
        *line += &format!(" info={}", sample.info);
    }
    lines
}

#[test]
fn every_command_has_its_recorded_facts() {
    let found = observe();
    if std::env::var_os("RECORD").is_some() {
        std::fs::write(FILE, format!("{HEAD}{}\n", found.join("\n"))).unwrap();
    }
    let text = std::fs::read_to_string(FILE).unwrap();
    let recorded =
        Vec::from_iter(text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned));
    let gone = recorded.iter().filter(|line| !found.contains(line));
    let new = found.iter().filter(|line| !recorded.contains(line));
    let differences = Vec::from_iter(
        gone.map(|line| format!("recorded: {line}"))
            .chain(new.map(|line| format!("found:    {line}"))),
    );
    assert!(
        differences.is_empty(),
        "\n{}\nIf this is intended, run the test with RECORD=1.\n",
        differences.join("\n")
    );
}
