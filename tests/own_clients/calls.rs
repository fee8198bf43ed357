//! Sends commands of Redis to real nodes through the Rust client, `cachecli` and HTTP.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::time::Duration;

use raftcache::client::Error;
use raftcache::protocol::http::result_json;
use raftcache::request::*;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::logins::{add_node_with_auth, cli};
use crate::support::processes::{Cluster, User, cachecli_command};
use crate::support::resp_client::{self, RespClient};
use crate::templates;

/// A script that counts its runs.
pub const COUNTING_SCRIPT: &str = "return(redis.call('incr','runs'))";

fn call(user: &mut User, line: &str) -> Result<Value, Error> {
    let args: Vec<_> = line.split_whitespace().collect();
    user.ask(async |client| client.run_call(0, &args).await)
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
        // From here on, a permission check may have to wait for the leader.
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

/// Makes of a reply in RESP3 the value that the other protocols have for it.
fn value_of(reply: resp_client::Reply) -> Value {
    use resp_client::Reply::{Bulk, Line, Many};
    let text = |bytes| String::from_utf8(bytes).unwrap();
    match reply {
        Line(b'_', _) => Value::Null,
        Line(b':', _) => Value::Integer(reply.integer().unwrap()),
        Line(b',', bytes) => Value::Double(text(bytes)),
        Line(b'+', bytes) => Value::Status(text(bytes)),
        Line(_, bytes) => Value::Error(text(bytes)),
        Bulk(_, bytes) => Value::Bytes(bytes.into()),
        Many(b'~', all) => Value::Set(all.into_iter().map(value_of).collect()),
        Many(b'%', all) => {
            let pair = |pair: &[resp_client::Reply]| (pair[0].clone(), pair[1].clone());
            let pairs = all.chunks(2).map(pair);
            Value::Map(pairs.map(|(name, value)| (value_of(name), value_of(value))).collect())
        }
        Many(_, all) => Value::List(all.into_iter().map(value_of).collect()),
    }
}

#[test]
fn every_template_has_the_same_result_in_a_frame_as_in_resp3() {
    let cluster = Cluster::one(&[]);
    let (mut user, mut resp3) = (cluster.user(), RespClient::to(&cluster.nodes[0].address));
    resp3.ask(&["HELLO", "3"]);
    resp3.ask(&["SELECT", "1"]);
    let any_type = templates::parse(include_str!("../compatibility/differential/any_type.txt"));
    // The others depend on the clock or on chance, which differ between two databases.
    let is_repeatable = |template: &&templates::Template| {
        !matches!(&template.mark[..], "shape" | "claims" | "ours") && template.words[0] != "SPOP"
    };
    let all = Vec::from_iter(templates::ALL.iter().chain(&any_type).filter(is_repeatable));
    let mut rng = SmallRng::seed_from_u64(1);
    for template in all.iter().cycle().take(4 * all.len()) {
        let args = template.draw(&mut rng, 0.0);
        let expected = value_of(resp3.ask(&Vec::from_iter(args.iter().map(String::as_str))));
        match (user.ask(async |client| client.run_call(0, &args).await), expected) {
            (Err(Error::Refused(_, found)), Value::Error(expected)) => {
                assert!(expected.ends_with(&found), "{args:?}: {found}, not {expected}");
            }
            (found, expected) => assert_eq!(found, Ok(expected), "{args:?}"),
        }
    }
}

/// Starts a proxy for one connection, which it closes when a call has been executed.
pub fn losing_proxy(address: &str) -> String {
    const GREATER_EFFECT: u8 = 20;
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
            if request != b"\x1f\x01\0\0\0\0" && reply[0] != GREATER_EFFECT {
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
    assert!(
        matches!(lose("append k x", false), Err(Error::Unknown(why)) if why.contains("closed"))
    );
    assert_eq!(lose("strlen k", false), Ok(Value::Integer(2)));
    assert!(matches!(lose("acl deluser app", true), Err(Error::Unknown(_))));

    let mut subscriber = RespClient::to(address);
    subscriber.ask(&["SUBSCRIBE", "news"]);
    assert_eq!(lose("publish news 1", true), Ok(Value::Integer(1)));
    assert_eq!(http(address, "POST /v1/commands/publish/news/2", ""), r#"200 {"result":1}"#);
    for number in 1..=2 {
        assert_eq!(subscriber.receive().text(), format!("*[$message $news ${number}]"));
    }
}

#[test]
fn a_script_whose_reply_is_lost_runs_once() {
    let cluster = Cluster::one(&[]);
    let (address, eval) = (&cluster.nodes[0].address, format!("eval {COUNTING_SCRIPT} 0"));
    let with_session = |first: &String| {
        let mut user = User::new([first, address]);
        user.client = user.client.with_session();
        user
    };
    let library =
        format!("#!lua name=l\nredis.register_function('f',function(){COUNTING_SCRIPT}end)");
    let args = ["function", "load", &library];
    with_session(address).ask(async |it| it.run_call(0, &args).await).unwrap();
    for line in [&eval, "fcall f 0"] {
        let result = call(&mut with_session(&losing_proxy(address)), line);
        assert!(matches!(result, Err(Error::Unknown(_))), "{line}: {result:?}");
    }
    cli(&cluster, &format!("--addr {},{address} {eval}", losing_proxy(address)), 5, "unknown");
    let post = format!("POST /v1/commands/{}", eval.replace(' ', "/"));
    assert_eq!(http(address, &post, ""), r#"200 {"result":4}"#);
    let script = Command::Call(Call::parse(0, &["fcall", "f", "0"]).unwrap());
    let reply = with_session(address).ask(async |it| it.call(Request::run(script)).await);
    assert_eq!(reply, Ok(Reply::Answers(vec![Answer::Value(Value::Integer(5))])));
}

#[test]
fn a_blocking_pop_waits_longer_than_the_timeout_of_a_client_with_a_session() {
    let cluster = Cluster::one(&[]);
    let address = &cluster.nodes[0].address;
    let (mut worker, mut producer) = (cluster.user(), cluster.user());
    worker.client = worker.client.with_session().with_timeout(Duration::from_secs(2));
    assert_eq!(call(&mut worker, "blpop jobs 2.1"), Ok(Value::Null));
    let pop = std::thread::spawn(move || call(&mut worker, "brpoplpush jobs taken 0"));
    let mut observer = RespClient::to(address);
    while !observer.ask(&["INFO", "clients"]).text().contains("blocked_clients:1") {
        assert!(!pop.is_finished(), "{:?}", pop.join());
    }
    call(&mut producer, "rpush jobs a b c").unwrap();
    assert_eq!(pop.join().unwrap(), Ok(Value::Bytes("c".into())));
    cli(
        &cluster,
        &format!("--addr {},{address} blpop jobs 0", losing_proxy(address)),
        5,
        "unknown",
    );
    assert_eq!(call(&mut producer, "llen jobs"), Ok(Value::Integer(1)));
}

#[test]
fn cachecli_prints_messages_until_its_node_dies() {
    let mut cluster = Cluster::empty(&[]);
    let (address, ca) = add_node_with_auth(&mut cluster, true);
    let start = |line: &str| {
        let mut command = cachecli_command();
        command.env("CACHECLI_PASSWORD", "secret").args(line.split(' '));
        command.args(["--addr", &address, "--tls-ca", &ca]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let first = BufReader::new(child.stderr.as_mut().unwrap()).lines().next();
        assert!(first.unwrap().unwrap().contains("subscribed"));
        child
    };
    for (line, publish, expected) in [
        ("subscribe a b", "publish b 1", "b\t1\n"),
        ("ssubscribe c", "spublish c 2", "c\t2\n"),
        ("psubscribe d* --output json", "publish de 3", "{\"channel\":\"de\",\"message\":\"3\"}\n"),
    ] {
        let child = start(&format!("{line} --count 1"));
        cli(&cluster, &format!("CACHECLI_PASSWORD=secret {publish}"), 0, "1");
        let output = child.wait_with_output().unwrap();
        assert_eq!((output.status.code(), output.stdout), (Some(0), expected.into()));
    }
    let child = start("subscribe a");
    cluster.nodes[0].kill9();
    assert_eq!(child.wait_with_output().unwrap().status.code(), Some(3));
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
fn cachecli_and_http_run_any_command_within_the_permissions_of_their_user() {
    let mut cluster = Cluster::empty(&[]);
    let (address, _) = add_node_with_auth(&mut cluster, true);
    std::fs::write(cluster.dir.path().join("lines"), "SCARD app:s\necho 'a b'\n").unwrap();
    let (admin, reader) = ("secret", "reader-secret --user reader");
    for (login, line, code, expected) in [
        ("", "ping", 4, "NOAUTH"),
        (admin, "ping", 0, "PONG"),
        (admin, "sadd app:s -1 -- -inf", 0, "2"),
        (admin, "<lines", 0, "2\na b"),
        (admin, "call set k v GET --db 1", 1, "(missing)"),
        (admin, "scan", 0, "app:s"),
        (admin, "scan match app:* count 1 --output json", 0, r#"{"result":["app:s"]}"#),
        ("", "subscribe news", 4, "NOAUTH"),
        ("wrong", "subscribe news", 4, "WRONGPASS"),
        (reader, "subscribe news", 4, "NOPERM"),
        ("", "sentinel masters", 4, "NOAUTH"),
        (admin, "sentinel masters", 0, "mymaster"),
        (admin, "call subscribe news", 4, "changes its connection"),
        (admin, "call monitor", 4, "changes its connection"),
        (admin, "client tracking on", 4, "changes its connection"),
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

#[test]
fn cachecli_sends_arguments_with_one_dash_in_their_order() {
    let cluster = Cluster::one(&[]);
    let lines = "rpush 70 -h '-hset' --key-hex\nlrange p 0 -1\n";
    std::fs::write(cluster.dir.path().join("lines"), lines).unwrap();
    for (line, expected) in [
        ("acl setuser shop on nopass ~* -@all +@hash -hset", "OK"),
        ("acl dryrun shop hset k f v", "no permissions"),
        ("acl dryrun shop hget k f", "OK"),
        ("zadd z -1 m -inf -h", "2"),
        ("zrangebyscore z -inf --stale +inf", "-h\nm"),
        ("--db 1 rpush l -h - --timeout-ms 9000 -1e-3 x -- --db -V", "6"),
        ("call lrange --db=1 l 0 -1", "-h\n-\n-1e-3\nx\n--db\n-V"),
        ("increx n BYFLOAT -1e-3 LBOUND -inf", "-0.001"),
        ("echo -1", "-1"),
        ("<lines", "2\n-h\n-hset"),
    ] {
        cli(&cluster, line, 0, expected);
    }
}

#[test]
fn a_request_that_does_not_fit_gets_a_status_and_the_connection_goes_on() {
    let cluster = Cluster::one(&[]);
    let framed = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes(), bytes].concat();
    let words = |line: &str| {
        let words = Vec::from_iter(line.split(' ').map(|word| framed(word.as_bytes())));
        [&[0][..], &(words.len() as u32).to_le_bytes(), &words.concat()].concat()
    };
    let batch = |line: &str| {
        let head = b"\0\0\0\0\0\x02\0\0\0\x1f\x20";
        [&head[..], &words("LLEN q"), b"\x1f\x20", &words(line)].concat()
    };
    let plain = |line| [&b"\x1e"[..], &framed(&batch(line))].concat();
    let stamped = |request: &[&[u8]]| {
        [&b"\x1f\x02"[..], &framed(&[&[1; 16][..], &request.concat()].concat())].concat()
    };

    for (request, error) in [
        (plain("PEXPIRE job 5"), "command 2 of the batch, 'pexpire', doesn't fit into a batch"),
        (plain("PUBLISH news 1"), "command 2 of the batch, 'publish', doesn't fit into a batch"),
        (plain("HSET job"), "'hset', has a wrong number of arguments"),
        (plain("NOSUCH job"), "command 2 of the batch, '?', is unknown"),
        (stamped(&[b"\x1e", &batch("LLEN q")]), "only a write can be stamped"),
        (stamped(&[b"\x1f\x20\0\0", &words("GET n")]), "needs effect 1, and has 0"),
        (stamped(&[b"\x1f\x20\0\x02", &words("INCR n")]), "needs effect 1, and has 2"),
    ] {
        let echo =
            [&b"\x1f\x20"[..], &framed(&[&b"\0\0"[..], &words("ECHO next")].concat())].concat();
        let replies = exchange(&cluster.nodes[0].address, [request, echo].concat());
        assert!(replies.starts_with('\x02') && replies.contains(error), "{error}: {replies:?}");
        assert!(replies.ends_with("next"), "{replies:?}");
    }
}
