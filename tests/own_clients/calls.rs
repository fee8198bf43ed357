//! Sends commands of Redis to real nodes through the Rust client, `cachecli` and HTTP.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use raftcache::client::Error;
use raftcache::protocol::http::result_json;
use raftcache::request::*;

use crate::logins::{add_closed_node, cli};
use crate::support::processes::{Cluster, User};

fn call(user: &mut User, line: &str) -> Result<Value, Error> {
    let words: Vec<_> = line.split_whitespace().collect();
    user.ask(async |client| client.run_call(0, &words).await)
}

/// Returns all replies to these bytes.
fn exchange(address: &str, request: impl AsRef<[u8]>) -> String {
    let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), Vec::new());
    stream.write_all(request.as_ref()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_end(&mut reply).unwrap();
    String::from_utf8_lossy(&reply).into_owned()
}

fn http(address: &str, line: &str, headers: &str) -> String {
    let response = exchange(address, format!("{line} HTTP/1.0\r\n{headers}\r\n"));
    format!("{} {}", &response[9..12], response.split_once("\r\n\r\n").unwrap().1)
}

#[test]
fn a_follower_gives_the_same_results_in_frames_and_over_http() {
    let cluster = Cluster::of(2, &[]);
    let node = &cluster.nodes[1 - cluster.wait_leader()];
    let mut user = node.user();
    assert_eq!(call(&mut user, "sadd s 1 2"), Ok(Value::Integer(2)));
    for (line, result) in [
        ("ping", r#""PONG""#),
        // From here on, a verdict may have to wait for the leader.
        ("acl setuser app", r#""OK""#),
        ("smembers s", r#"["1","2"]"#),
        ("smembers none", "[]"),
        ("scan 0 count 100000", r#"["0",["s"]]"#),
        ("keys *", r#"["s"]"#),
        ("mget s none", "[null,null]"),
        ("ttl s", "-1"),
        ("config get databases", r#"[["databases","16"]]"#),
        ("debug sleep 0", r#""OK""#),
    ] {
        let json = format!(r#"{{"result":{result}}}"#);
        assert_eq!(result_json(&call(&mut user, line).unwrap()).to_string(), json);
        let post = format!("POST /v1/commands/{}", line.replace(' ', "/"));
        assert_eq!(http(&node.address, &post, ""), format!("200 {json}"));
    }
    assert!(call(&mut user, "info").unwrap().text().unwrap().starts_with(b"# Server"));
    for line in ["", "none", "sadd s", "get s", "multi", "select 1", "client reply off"] {
        let result = call(&mut user, line);
        assert!(matches!(result, Err(Error::Refused(ErrorKind::Invalid, _))), "{line}: {result:?}");
    }
    let post = |path| http(&node.address, &format!("POST /v1/commands/{path}"), "");
    assert_eq!(post("echo/%ff%01"), r#"200 {"result":{"hex":"ff01"}}"#);
    assert_eq!(post("scard/s?db=1&consistency=stale"), r#"200 {"result":0}"#);
    assert!(["get/s", "quit", "dbsize?db=16"].map(post).iter().all(|it| it.starts_with("400")));
    // The replies of a pipeline stay in order, and an effect of 0 stops a write.
    let frames = b"\x1f\x20\x0f\0\0\0\0\0\0\x01\0\0\0\x04\0\0\0PING\x10\0\0\0\0\
                   \x1f\x20\x12\0\0\0\0\0\0\x01\0\0\0\x07\0\0\0FLUSHDB";
    let replies = exchange(&node.address, frames);
    assert!(replies.starts_with("\x01\x09\0\0\0\x04\x04\0\0\0PONG\x01\0\0\0\0\x14"), "{replies:?}");
}

/// Starts a proxy for one connection, which it closes when the reply to a call arrives.
fn losing_proxy(address: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (own, mut node) = (listener.local_addr().unwrap(), TcpStream::connect(address).unwrap());
    let frame = |from: &mut TcpStream, head: usize| {
        let mut bytes = vec![0; head + 4];
        from.read_exact(&mut bytes).unwrap();
        from.take(bytes[head].into()).read_to_end(&mut bytes).unwrap();
        bytes
    };
    std::thread::spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        loop {
            let request = frame(&mut client, 2);
            node.write_all(&request).unwrap();
            let reply = frame(&mut node, 1);
            if request != b"\x1f\x01\0\0\0\0" {
                break;
            }
            client.write_all(&reply).unwrap();
        }
    });
    own.to_string()
}

#[test]
fn a_call_is_sent_again_only_if_it_cannot_take_effect_twice() {
    let cluster = Cluster::one(&[]);
    let address = &cluster.nodes[0].address;
    let lose = |line, has_session| {
        let mut user = User::new([&losing_proxy(address), address]);
        user.client = if has_session { user.client.with_session() } else { user.client };
        call(&mut user, line)
    };
    assert_eq!(lose("sadd s a b", true), Ok(Value::Integer(2)));
    assert_eq!(lose("append k x", true), Ok(Value::Integer(1)));
    assert!(matches!(lose("append k x", false), Err(Error::Unknown(why)) if why.contains("0.2")));
    assert_eq!(lose("strlen k", false), Ok(Value::Integer(2)));
    assert!(matches!(lose("acl deluser app", true), Err(Error::Unknown(_))));
}

#[test]
fn requests_for_strings_get_an_error_at_a_collection() {
    let cluster = Cluster::one(&[]);
    let (address, mut user) = (&cluster.nodes[0].address, cluster.user());
    let add = Command::Call(Call::parse(0, &["sadd", "s", "a"]).unwrap());
    let mut run = |commands| {
        user.ask(async |it| it.run_batch(Batch::all(commands), Consistency::Linearizable).await)
    };
    let added = |count| Answer::Value(Value::Integer(count));
    assert_eq!(run(vec![add.clone()]), Ok(Some(vec![added(1)])));
    let answers = run(vec![add, Command::Get(Key::new("s"))]);
    assert_eq!(answers, Ok(Some(vec![added(0), Answer::Failed(Failure::WrongType)])));
    assert_eq!(user.get("s"), Err(Error::Failed(Failure::WrongType)));
    assert_eq!(exchange(address, b"\x02\x01\0\0\0s"), "\x02\0\0\0\0");
    assert_eq!(exchange(address, "GET s\n"), format!("ERR {}\n", Failure::WrongType));
    for (line, headers, status) in [
        ("GET /key/s", "", "400"),
        ("GET /v1/keys/s", "If-None-Match: *\r\n", "400"),
        ("DELETE /v1/keys/s", "If-None-Match: *\r\n", "412"),
        ("DELETE /v1/keys/s", "If-None-Match: \"1\"\r\n", "204"),
    ] {
        assert_eq!(&http(address, line, headers)[..3], status, "{line} {headers}");
    }
}

#[test]
fn cachecli_and_http_run_any_command_within_the_rights_of_their_user() {
    let mut cluster = Cluster::empty(&[]);
    let (address, _) = add_closed_node(&mut cluster, true);
    std::fs::write(cluster.dir.path().join("lines"), "SCARD app:s\necho 'a b'\n").unwrap();
    let (admin, reader) = ("secret", "reader-secret --user reader");
    for (login, line, code, expected) in [
        ("", "ping", 4, "NOAUTH"),
        (admin, "ping", 0, "PONG"),
        (admin, "sadd app:s -1 -- -inf", 0, "2"),
        (admin, "<lines", 0, "2\na b"),
        (admin, "call set k v GET --db 1", 1, "(missing)"),
        (admin, "call multi", 4, "changes its connection"),
        (reader, "scard 6170703a73 --key-hex --output json", 0, r#"{"result":2}"#),
        (reader, "scard other", 4, "NOPERM"),
        (reader, "sadd app:s a", 4, "NOPERM"),
        (reader, "acl list", 4, "NOPERM"),
    ] {
        cli(&cluster, &format!("CACHECLI_PASSWORD={login} {line}"), code, expected);
    }
    let login = "Authorization: Bearer reader:reader-secret\r\n";
    for (path, status) in [("scard/app:s", "200"), ("spop/app:s", "403"), ("acl/list", "403")] {
        assert_eq!(&http(&address, &format!("POST /v1/commands/{path}"), login)[..3], status);
    }
}
