//! The clients for Python, Go and Node.js know which commands are reads, and which have their replies
//! stored in a session. These tests compare that knowledge with what a node does.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use raftcache::protocol::calls::{Effect, declaration_of};
use raftcache::request::{Category, Key};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::drivers::concurrently;
use crate::proxy::{Cut, Fault, OUT_OF_MEMORY, Plan, Proxied, SESSION_EXPIRED};
use crate::support::processes::Cluster;
use crate::templates;

/// A line for each command of a node, which another test keeps complete.
const COMMANDS: &str = include_str!("../compatibility/commands.txt");

/// The options of the commands on strings and keys, which the shared templates lack.
const OPTIONS: &str = "\
GETEX k [ PERSIST ]
GETEX k EX|PX|EXAT|PXAT 1|9000000000000
SET k v [ NX|XX ] [ GET ] [ KEEPTTL ]
SET k v IFEQ|IFNE v [ GET ]
SETRANGE k 0|1 v|\"\"
APPEND k v|\"\"
INCRBY|DECRBY|INCRBYFLOAT k 0|1
INCREX k [ BYINT 0|1 ]
EXPIRE|PEXPIRE|EXPIREAT|PEXPIREAT k 0|-1|5 [ NX|XX|GT|LT ]
DELEX k [ IFEQ|IFNE v ]
DEL|UNLINK { k|l }
MSETEX 1 k v [ NX|XX ] [ KEEPTTL ]
COPY k l [ DB 1 ] [ REPLACE ]
RENAME|RENAMENX k k|l
FLUSHDB|FLUSHALL [ SYNC|ASYNC ]";

/// How a client treats a command with the default effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Treatment {
    Read,
    Write,
    /// It has a stamp, and keeps its place like a read.
    Either,
}

/// Returns a call of each command that a client of the binary protocol can use.
fn samples() -> Vec<Vec<String>> {
    let lines = COMMANDS.lines().filter(|line| line.contains("http=yes"));
    let calls = lines.map(|line| line.split_once("effect=").unwrap().0);
    calls.map(|call| call.split_whitespace().map(str::to_owned).collect()).collect()
}

fn as_bytes(call: &[String]) -> Vec<Bytes> {
    call.iter().cloned().map(Bytes::from).collect()
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes(), bytes].concat()
}

/// Encodes a call with the stamp of a session that doesn't exist.
fn with_invalid_stamp(call: &[String]) -> Vec<u8> {
    let mut fields = [1_u64, 1].map(u64::to_le_bytes).concat();
    fields.extend([0x1f, 0x20, 0, Effect::Write as u8, 0]);
    fields.extend((call.len() as u32).to_le_bytes());
    fields.extend(call.iter().flat_map(|word| with_length(word.as_bytes())));
    [&[0x1f, 0x02], &with_length(&fields)[..]].concat()
}

/// Reads a reply, and returns whether it has a result that is no error.
fn receives_result(node: &mut TcpStream) -> bool {
    const DONE: u8 = 1;
    const ERROR: u8 = 5;

    let mut head = [0; 5];
    node.read_exact(&mut head).unwrap();
    let [status, length @ ..] = head;
    let mut payload = vec![0; u32::from_le_bytes(length) as usize];
    node.read_exact(&mut payload).unwrap();
    assert!([DONE, SESSION_EXPIRED].contains(&status), "{}", String::from_utf8_lossy(&payload));
    status == DONE && payload[0] != ERROR
}

/// Loses the replies to a call and to a write behind it, and looks at what the client sends again. The
/// node never gets the call.
fn treatment_of(client: &mut Proxied, call: &[String]) -> Treatment {
    // This opens a session, which a flush before it may have ended.
    client.expect(Plan::default(), "DEL,KEY", "0");

    let refusals = [0, 2].map(|request| (request, Fault::Refusal(OUT_OF_MEMORY)));
    let plan = Plan { cuts: [Cut::Replies(0)].into(), ..Plan::of(refusals) };
    let commands = format!("{} INCRBY,counter,1", call.join(","));

    let (_, seen) = client.under(plan, |driver| driver.pipeline(&commands));
    match (seen.requests, seen.stamps.len()) {
        (3, 2) => Treatment::Read,
        (3, 3) => Treatment::Either,
        // Both writes are cancelled, and the second is sent again.
        (5, 5) => Treatment::Write,
        _ => panic!("{}: {commands}: {seen:?}", client.driver.name),
    }
}

/// A command that joins this list needs a rule in each client, and a line in the next test.
#[test]
fn getex_without_options_is_the_only_write_whose_stamp_a_node_ignores() {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let mut node = TcpStream::connect(&cluster.nodes[0].address).unwrap();
    let mut rng = SmallRng::seed_from_u64(1);

    let mut calls = samples();
    for template in templates::ALL.iter().chain(&templates::parse(OPTIONS)) {
        calls.extend((0..20).map(|_| template.draw(&mut rng, 0.0)));
    }
    calls.retain(|call| Effect::of(&as_bytes(call)) == Some(Effect::Write));
    calls.sort();
    calls.dedup();
    assert!(calls.len() > 1000, "{}", calls.len());

    let mut ignored = Vec::new();
    for pipeline in calls.chunks(100) {
        let requests = Vec::from_iter(pipeline.iter().flat_map(|call| with_invalid_stamp(call)));
        node.write_all(&requests).unwrap();
        for call in pipeline {
            if receives_result(&mut node) {
                ignored.push(call.join(" "));
            }
        }
    }
    assert_eq!(ignored, ["GETEX k", "getex 1"]);
}

#[test]
fn the_clients_know_the_reads_and_the_writes_of_a_node() {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let has_session = true;
    let mut clients = Proxied::start_all(&cluster.nodes[0].address, has_session);
    clients.retain(|client| client.driver.pipelines_stamped_writes());

    let mut calls = samples();
    calls.retain(|call| call[0] != "getex");
    assert!(calls.len() > 200, "{}", calls.len());

    concurrently(&mut clients, |client| {
        let name = client.driver.name.clone();

        for call in &calls {
            let args = as_bytes(call);
            let is_data_read = declaration_of(&args).unwrap().is_in(Category::Read);
            let allowed: &[_] = match Effect::of(&args).unwrap() {
                // No cancellation reaches all shards.
                Effect::Write if call[0].starts_with("flush") => &[Treatment::Either],
                Effect::Write => &[Treatment::Write],
                Effect::Read if is_data_read => &[Treatment::Read],
                // The help is the same wherever it stands.
                Effect::Read if call[..] == ["xgroup", "help"] => continue,
                Effect::Read => &[Treatment::Read, Treatment::Either],
                // A node refuses these with a stamp.
                Effect::Other => &[Treatment::Either, Treatment::Write],
            };
            let treatment = treatment_of(client, call);
            assert!(allowed.contains(&treatment), "{name}: {call:?}: {treatment:?}");
        }

        for (call, expected) in [
            ("GetEx k", Treatment::Read),
            ("GetEx k PERSIST", Treatment::Write),
            ("GetEx k EX 5", Treatment::Write),
            ("LRange k 0 -1", Treatment::Read),
            ("of.a.later.version k", Treatment::Either),
        ] {
            let words = Vec::from_iter(call.split(' ').map(str::to_owned));
            assert_eq!(treatment_of(client, &words), expected, "{name}: {call}");
        }
    });
}

/// With shards, a cancellation with another key would miss the stored reply, and the write would be
/// executed twice.
#[test]
fn a_cancellation_names_the_key_of_its_write_and_finds_the_stored_reply() {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let has_session = true;
    let mut clients = Proxied::start_all(&cluster.nodes[0].address, has_session);
    clients.retain(|client| client.driver.pipelines_stamped_writes());

    let mut calls = samples();
    calls.retain(|call| Effect::of(&as_bytes(call)) == Some(Effect::Write));
    calls.retain(|call| call[0] != "getex" && !call[0].starts_with("flush"));
    for line in [
        "set k v nx get",
        "msetex 2 a 1 b 2",
        "bitop and a b",
        "zmpop 1 a min",
        "xreadgroup group streams c streams k >",
        "xreadgroup count 1 GROUP g STREAMS noack Streams k >",
        "xreadgroup group group group streams k >",
    ] {
        calls.push(line.split(' ').map(str::to_owned).collect());
    }

    // The samples share their keys, so the clients take turns.
    for client in &mut clients {
        let name = client.driver.name.clone();
        let mut found_count = 0;
        for mut call in calls.clone() {
            let args = as_bytes(&call);
            let mut keys = declaration_of(&args).unwrap().keys_of(args.len(), |at| &args[at]);
            // A message has no key, and belongs to the first shard, as database 1 does.
            let (position, db) = keys.next().map_or((1, 1), |(position, _)| (position, 0));
            call[position].clone_from(&name);

            let commands = format!("{} INCRBY,counter,1", call.join(","));
            let expected = client.driver.pipeline(&commands);
            client.expect(Plan::default(), "FLUSHALL", "OK");
            let plan = Plan::cutting(Cut::Replies(0));
            let (outcomes, seen) = client.under(plan, |driver| driver.pipeline(&commands));
            client.expect(Plan::default(), "FLUSHALL", "OK");

            let key = Key { db, name: name.clone().into() };
            assert_eq!(seen.keys_without_effect[0], key, "{name}: {call:?}");

            // Many samples have arguments that their command refuses.
            if !expected.starts_with("failed") {
                assert_eq!(outcomes, expected, "{name}: {call:?}");
                found_count += 1;
            }
        }
        assert!(found_count > calls.len() / 2, "{name}: {found_count} of {}", calls.len());
    }
}

/// A follower reports an unknown outcome if the leader's reply has another number of answers than the
/// request has commands. So writes of several keys didn't survive a lost reply there.
#[test]
fn a_cancellation_at_a_follower_finds_the_stored_reply_to_a_write_of_several_keys() {
    const MAX_COMMANDS: usize = 10_000;
    let cluster = Cluster::of(3, &["--request-timeout-ms=60000"]);
    let follower = (cluster.hold_leader() + 1) % 3;
    let has_session = true;
    let mut clients = Proxied::start_all(&cluster.nodes[follower].address, has_session);
    clients.retain(|client| client.driver.pipelines_stamped_writes());

    // A follower that applies the entry before the leader replies doesn't count the answers. So each
    // write is tried several times.
    let mut writes = Vec::new();
    for _ in 0..5 {
        writes.push(("MSET,KEY,1,a,2,b,3 del,KEY,c UNLINK,KEY,c,d".to_owned(), "OK 1 0"));
        writes.push(("pairs,KEY,a,b batch,KEY,a,b".to_owned(), "3 3"));
    }
    for key_count in [MAX_COMMANDS, MAX_COMMANDS + 1] {
        writes.push((format!("DEL{}", ",c".repeat(key_count)), "0"));
    }

    concurrently(&mut clients, |client| {
        client.expect(Plan::default(), "DEL,KEY", "0");
        for (commands, expected) in &writes {
            let plan = Plan::cutting(Cut::Replies(0));
            let seen = client.expect(plan, &format!("{commands} DEL,c"), &format!("{expected} 0"));
            assert_eq!(seen.keys_without_effect.len(), commands.split(' ').count() + 1);
        }
    });
}
