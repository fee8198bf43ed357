//! Every command and route is tried without credentials. The lists come from the node itself.

use bytes::BytesMut;
use raftcache::protocol::binary::{BinaryCodec, encode_request};
use raftcache::protocol::{Codec, Decoded, Limits, ProtocolError};
use raftcache::request::{Batch, Command, Operation, Request, SecurityChange, SessionStamp};

use super::connections::{Raw, Resp, basic, codes, http};
use super::{admin, assert_has, node_with_auth};
use crate::support::resp_client::Reply;

/// The shortest call of each command and subcommand in a reply of COMMAND.
fn calls(commands: &Reply) -> Vec<String> {
    let Reply::Many(_, commands) = commands else { panic!("{commands:?}") };
    let of_command = |info: &Reply| {
        let Reply::Many(_, info) = info else { panic!("{info:?}") };
        let (name, arity) = (info[0].text(), info[1].integer().unwrap().unsigned_abs() as usize);
        let mut all = calls(&info[9]);
        let args = name[1..].split('|').chain(std::iter::repeat("1")).take(arity);
        all.extend((all.is_empty() || arity == 1).then(|| args.collect::<Vec<_>>().join(" ")));
        all
    };
    commands.iter().flat_map(of_command).collect()
}

#[test]
fn resp_offers_strangers_only_the_login() {
    let cluster = node_with_auth(&[]);
    let node = &cluster.nodes[0];
    let mut calls = calls(&admin(node).0.ask(&["COMMAND"]));
    assert!(calls.len() > 150 && calls.contains(&"config set 1 1".to_owned()), "{calls:?}");
    calls.retain(|call| !Resp::to(node).ask(call).starts_with("-NOAUTH "));
    assert_eq!(calls, ["auth 1", "exec", "quit", "reset"]);
    Resp::to(node).expect(
        "EXEC => -EXECABORT Transaction discarded because of: NOAUTH; AUTH 1 => -WRONGPASS;
         HELLO 3 AUTH default 1 => -WRONGPASS; PING => -NOAUTH; HELLO 3 AUTH default sesame => %;
         PING => +PONG; RESET => +RESET; PING => -NOAUTH; QUIT => +OK",
    );
}

#[test]
fn text_offers_strangers_only_the_login_and_help() {
    let cluster = node_with_auth(&[]);
    let ask = |line: &str| Raw::to(&cluster.nodes[0]).finish(format!("{line}\n"));
    let (help, mut calls) = (ask("HELP"), Vec::<String>::new());
    for word in help.lines().flat_map(|line| line.split("  ").next().unwrap().split(' ')) {
        match word.starts_with(char::is_uppercase) {
            true => calls.push(word.to_owned()),
            false => calls.last_mut().unwrap().push_str(" 1"),
        }
    }
    assert!(calls.len() >= 11, "{calls:?}");
    calls.retain(|call| !ask(call).starts_with("ERR NOAUTH "));
    assert_eq!(calls, ["AUTH 1 1", "HELP", "QUIT"]);
    assert_has(&ask("AUTH 1 1"), "ERR WRONGPASS ");
    assert_eq!(ask("AUTH sesame\nSET k v\nGET k"), "Success\nSuccess\nv\n");
}

#[test]
fn http_offers_strangers_only_health_the_empty_page_and_open_monitoring() {
    for (flags, public) in
        [(&[][..], "/health /ui"), (&["--monitoring=open"], "/metrics /health /ready /ui")]
    {
        let cluster = node_with_auth(flags);
        let node = &cluster.nodes[0];
        let body = |route| {
            http(node, route, &basic(":sesame")).split_once("\r\n\r\n").unwrap().1.to_owned()
        };
        let index = body("GET /").replace(['{', '}'], "") + " /";
        let paths = index.split_whitespace().filter(|word| word.starts_with('/'));
        let commands: Vec<serde_json::Value> =
            serde_json::from_str(&body("GET /v1/commands")).unwrap();
        let names = commands.iter().map(|command| command["name"].as_str().unwrap());
        let mut paths: Vec<_> = paths.map(String::from).collect();
        paths.extend(names.map(|name| format!("/v1/commands/{name}/k")));
        assert!(paths.len() > 20, "{paths:?}");
        paths.extend(["/health/../status", "/status?/health", "http://health/"].map(String::from));
        for method in ["GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"] {
            for path in &paths {
                let expected = match method {
                    _ if !public.split(' ').any(|it| it == path) => "401",
                    "GET" | "HEAD" => "200",
                    "OPTIONS" if path == "/metrics" || path == "/ui" => "204",
                    "OPTIONS" => "200",
                    _ => "405",
                };
                let route = format!("{method} {path}");
                assert_eq!(codes(&http(node, &route, "")), expected, "{route}");
            }
        }
    }
}

/// A valid frame with this opcode. For most opcodes, all fields can be zero.
fn sample(opcode: &[u8]) -> Option<Vec<u8>> {
    let operation =
        Command::Operation(Operation::parse(0, &["increx".into(), "k".into()]).unwrap());
    let (batch, consistency) = (Batch::of(operation.clone()), Default::default());
    let session = Some(SessionStamp { session: 1, sequence: 1 });
    let others = [
        Request::run(operation),
        Request::Run { batch, consistency, session },
        Request::Secure(SecurityChange::NewNodeKey),
    ];
    let others = others.iter().map(|request| {
        let mut frame = BytesMut::new();
        encode_request(request, &Limits::default(), &mut frame).unwrap();
        frame.to_vec()
    });
    let zeros = (0..64).flat_map(|count| {
        [count, 0].map(|length| [opcode, &[length, 0, 0, 0], &vec![0; count.into()]].concat())
    });
    let call = b"\x1f\x20\x11\0\0\0\0\0\0\x01\0\0\0\x06\0\0\0dbsize".to_vec();
    others.chain([call]).chain(zeros).filter(|frame| frame.starts_with(opcode)).find(|frame| {
        matches!(
            BinaryCodec::default().decode(&mut frame[..].into()),
            Ok(Some(Decoded::Request(_)))
        )
    })
}

#[test]
fn binary_offers_strangers_only_the_login() {
    let cluster = node_with_auth(&[]);
    let is_known = |opcode: &Vec<u8>| {
        let decoded = BinaryCodec::default().decode(&mut opcode[..].into());
        opcode[..] != [0x1f] && !matches!(decoded, Err(ProtocolError::UnknownOpcode(_)))
    };
    let opcodes = (0..=255).flat_map(|byte| [vec![byte], vec![0x1f, byte]]).filter(is_known);
    assert!(opcodes.clone().count() >= 31);
    for opcode in opcodes {
        let frame = sample(&opcode).unwrap_or_else(|| panic!("add a sample for {opcode:x?}"));
        let reply = Raw::to(&cluster.nodes[0]).finish(frame);
        let expected = match opcode[..] {
            // The classic frames have a single status for all errors.
            [1..=4] => 2,
            [0x1f, 0x0a] => 18,
            _ => 17,
        };
        assert_eq!(reply.as_bytes()[0], expected, "{opcode:x?}: {reply:?}");
    }
    admin(&cluster.nodes[0]).expect("DBSIZE => :0");
}
