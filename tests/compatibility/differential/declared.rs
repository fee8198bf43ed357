//! What follows from the declaration of a command: COMMAND, and INCREX in every protocol.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{REDIS_8, Redis, ask, elements, follower};
use crate::support::processes::{Cluster, cachecli_command};
use crate::support::resp_client::{Reply, RespClient};

/// The arity, key positions, categories and key specifications in a reply of COMMAND.
fn facts(info: &[Reply]) -> String {
    let specs = elements(&info[8]).iter().flat_map(|spec| elements(spec).chunks(2));
    let specs: Vec<_> = specs.filter(|field| field[0].text() != "$notes").collect();
    // Redis declares no place for the keys in the options of SORT. Its PFCOUNT writes a cached
    // count, and its XREADGROUP needs no write permission.
    let differs = ["$sort", "$sort_ro", "$pfcount", "$xreadgroup"].contains(&&*info[0].text());
    let specs = (!differs).then_some(specs);
    // Versions of Redis differ in the arity of COMMAND GETKEYS, and in whether WAIT blocks.
    let arity = (!info[0].text().contains("getkeys")).then_some(&info[1]);
    format!("{arity:?} {:?} {specs:?}", &info[3..=6]).replace(" +@blocking", "")
}

#[test]
fn declarations_are_those_of_redis() {
    let Some(redis) = Redis::of(REDIS_8) else { return };
    let cluster = Cluster::one(&[]);
    let [mut ours, mut theirs] =
        [&cluster.nodes[0].address, &redis.address].map(|to| RespClient::to(to));
    let all = ask(&mut ours, "COMMAND");
    let subcommands = elements(&all).iter().flat_map(|info| elements(&elements(info)[9]));
    let (mut compared, mut differences) = (0, Vec::new());
    for info in elements(&all).iter().chain(subcommands).map(elements) {
        let name = &info[0].text()[1..];
        let reply = theirs.ask(&["COMMAND", "INFO", name]);
        // In Redis, DEBUG is one command. Here its subcommands have the categories.
        if let [Reply::Many(_, expected)] = elements(&reply)
            && name != "debug"
        {
            let (ours, theirs) = (facts(info), facts(expected));
            if ours != theirs {
                differences.push(format!("{name}: {ours}, not {theirs}"));
            }
            compared += 1;
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
    assert!(compared > 260, "only {compared} commands were compared");
    let calls = "SET a GET, SET a 1 NX get, MSET a 1 b 2, COPY a b DB 1, RENAME a b, LCS a b LEN, \
                 EVAL x 2 a b c, EVAL_RO x 1 a b, OBJECT ENCODING a, OBJECT x a, DEL a b, PING a, \
                 SORT a BY STORE STORE b, XREAD COUNT 1 STREAMS a b 0 0, ZUNIONSTORE a 2 b c, \
                 GEORADIUS a 0 0 1 m STORE b, BITFIELD a GET u8 0, LMPOP 2 a b LEFT";
    for call in calls.split(", ") {
        let line = format!("COMMAND GETKEYSANDFLAGS {call}");
        assert_eq!(ask(&mut ours, &line), ask(&mut theirs, &line), "{call}");
    }
}

#[test]
fn increx_has_the_recorded_replies_of_redis() {
    let (_cluster, address) = follower();
    let client = &mut RespClient::to(&address);
    let table = include_str!("increx.txt").replace("MAX", &i64::MAX.to_string());
    for row in table.lines().filter(|row| !row.starts_with('#')) {
        let columns: Vec<_> = row.split(" | ").collect();
        ask(client, "MULTI");
        match columns[0] {
            "-" => ask(client, "DEL k"),
            value => ask(client, &format!("SET k {value} EX 360000")),
        };
        for line in [&format!("INCREX k {}", columns[1]), "GET k", "TTL k"] {
            assert_eq!(ask(client, line).text(), "+QUEUED");
        }
        let replies = ask(client, "EXEC");
        let [_, reply, value, ttl] = elements(&replies) else { panic!("{row}: {replies:?}") };
        let hours = ttl.integer().map(|s| if s < 0 { s } else { s / 3600 }).unwrap();
        let found = [reply.text().replace("\\'", "'"), value.text(), hours.to_string()];
        assert_eq!(found, columns[2..], "{row}");
    }
    ask(client, "HELLO 3");
    assert_eq!(ask(client, "INCREX f BYFLOAT 1.5").text(), "*[,1.5 ,1.5]");
}

#[test]
fn increx_is_offered_by_http_and_cachecli() {
    let (cluster, address) = follower();
    let http = |method: &str, path: &str, body: &str| {
        let (mut stream, mut response) = (TcpStream::connect(&address).unwrap(), String::new());
        let head = format!("{method} /v1/commands{path} HTTP/1.0\r\nContent-Length: ");
        stream.write_all(format!("{head}{}\r\n\r\n{body}", body.len()).as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        format!("{} {}", &response[9..12], response.split_once("\r\n\r\n").unwrap().1)
    };
    assert!(http("GET", "", "").contains(r#""name":"increx""#));
    assert_eq!(http("POST", "/increx/a%2Fb/UBOUND/9", ""), r#"200 {"result":[1,1]}"#);
    assert_eq!(http("POST", "/increx/f/BYFLOAT", "0.5"), r#"200 {"result":["0.5","0.5"]}"#);
    for path in ["/increx", "/increx/f", "/increx/k/EX", "/increx/k?ttl=1"] {
        assert!(http("POST", path, "").starts_with("400"), "{path}");
    }
    assert!(http("GET", "/increx/k", "").starts_with("405"));
    assert!(http("POST", "/none/k", "").starts_with("404"));

    let cachecli = |line: &str| {
        let mut command = cachecli_command();
        let ran = command.args(["--addr", &address]).args(line.split(' ')).output().unwrap();
        format!("{} {}", ran.status.code().unwrap(), String::from_utf8(ran.stdout).unwrap())
    };
    assert_eq!(cachecli("increx a/b BYINT -3"), "0 -2\n-3\n");
    assert_eq!(cachecli("increx a/b --db 1 --output json"), "0 {\"result\":[1,1]}\n");
    assert!(cachecli("increx --help").contains("Put -- before"));
    assert_eq!(cachecli("increx -- g BYFLOAT -1e-3 LBOUND -inf"), "0 -0.001\n-0.001\n");
    assert_eq!(["increx", "increx k EX", "increx f"].map(cachecli), ["2 ", "2 ", "4 "]);
    cluster.wait_caught_up();
}
