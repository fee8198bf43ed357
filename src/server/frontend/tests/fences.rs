//! What a client is told after a failure, and when its pipeline counts as ended.

use std::time::Duration;

use super::fake::{End, Server};
use super::lone_node::LoneNode;
use crate::fsm::{Fsm, Limits};
use crate::replica::group::Input;
use crate::replica::router::Hold;
use crate::request::{ErrorKind, Reply};
use crate::server::frontend::Output;
use crate::server::frontend::pipeline::fence::{LONGEST_FENCE, PIPELINE_PAUSE};

const MOMENT: Duration = Duration::from_millis(1);

fn no_leader() -> Reply {
    Reply::Error(ErrorKind::NoLeader, "none".to_owned())
}

/// Returns a server whose client has sent these commands, of which all requests have failed.
fn after_failure(commands: &str, error: Reply) -> (Server, End) {
    let mut server = Server::start();
    let client = server.connect_resp();
    client.write(commands);
    server.poll();
    let requests = server.take_requests();
    let replies = requests.into_iter().map(|(ticket, _)| (ticket, error.clone()));
    server.deliver(Output::Replies(replies.collect()));
    (server, client)
}

/// Lets time pass, and refuses all new requests. Returns whether the fence was lifted.
fn is_lifted_after(server: &mut Server, time: Duration) -> bool {
    server.node.instant = server.node.instant.map(|now| now + time);
    server.poll();

    let mut inputs = Vec::new();
    server.frontend.take_inputs(&mut inputs);
    let refusal = |input: &Input| match input {
        Input::Request { ticket, .. } => Some((*ticket, no_leader())),
        _ => None,
    };
    server.deliver(Output::Replies(inputs.iter().filter_map(refusal).collect()));
    inputs.iter().any(|input| matches!(input, Input::LiftFence(_)))
}

#[test]
fn a_lone_request_keeps_its_code_and_waits_for_nothing() {
    for (commands, replies) in [
        ("SET a 1\r\n", "-CLUSTERDOWN none\r\n"),
        ("MULTI\r\nSET a 1\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n-CLUSTERDOWN none\r\n"),
    ] {
        let (mut server, client) = after_failure(commands, no_leader());
        assert_eq!(client.read(), replies);
        assert!(is_lifted_after(&mut server, Duration::ZERO));
    }
}

#[test]
fn a_redirection_waits_for_nothing() {
    let moved = Reply::Error(ErrorKind::Refused, "MOVED 1 node:5001".to_owned());
    let (mut server, client) = after_failure("SET a 1\r\nSET a 2\r\n", moved);
    assert_eq!(client.read(), "-MOVED 1 node:5001\r\n".repeat(2));
    assert!(is_lifted_after(&mut server, Duration::ZERO));
}

#[test]
fn the_last_reply_of_a_pipeline_waits_until_the_client_has_paused() {
    let (mut server, client) = after_failure("SET a 1\r\nSET b 1\r\n", no_leader());
    assert!(!is_lifted_after(&mut server, PIPELINE_PAUSE - MOMENT));
    assert_eq!(client.read(), "-BUSY none\r\n");

    client.write("SET c 1\r\n");
    assert!(!is_lifted_after(&mut server, Duration::ZERO));
    assert!(!is_lifted_after(&mut server, PIPELINE_PAUSE - MOMENT));
    assert_eq!(client.read(), "-BUSY none\r\n");

    assert_eq!(server.frontend.wake_at(), server.node.instant.map(|now| now + MOMENT));
    assert!(is_lifted_after(&mut server, MOMENT));
    assert_eq!(client.read(), "-BUSY none\r\n");
}

#[test]
fn the_last_reply_waits_also_if_its_read_needs_no_turn() {
    let (mut server, client) = after_failure("SET a 1\r\nSET b 1\r\n", no_leader());
    server.serve_reads_at_once();
    assert_eq!(server.ask(&client, "GET a"), "-BUSY none\r\n".repeat(2));
    assert_eq!(server.executed, 0);
    assert!(is_lifted_after(&mut server, PIPELINE_PAUSE));
    assert_eq!(client.read(), "$-1\r\n");
}

#[test]
fn a_conditional_write_of_http_stays_behind_the_fence_while_it_reads_its_key() {
    let mut server = Server::start();
    let put = |condition| {
        format!(
            "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n{condition}Content-Length: 0\r\n\r\n"
        )
    };
    let _client = server.connect(put("") + &put("If-None-Match: \"1\"\r\n"));
    let [(write, _), read] = server.take_requests().try_into().unwrap();
    server.deliver(Output::Replies(vec![(write, no_leader())]));
    assert!(!is_lifted_after(&mut server, 2 * LONGEST_FENCE));

    server.reply_to(vec![read]);
    let mut inputs = Vec::new();
    server.frontend.take_inputs(&mut inputs);
    assert!(matches!(inputs[0], Input::Request { .. }));
}

#[test]
fn the_fence_of_a_client_that_never_pauses_is_lifted_a_second_after_the_error() {
    let (mut server, client) = after_failure("SET a 1\r\nSET b 1\r\n", no_leader());
    assert_eq!(client.read(), "-BUSY none\r\n");
    let interval = PIPELINE_PAUSE / 2;
    let waited = (1..100).find(|_| {
        client.write("SET c 1\r\n");
        is_lifted_after(&mut server, interval)
    });
    assert_eq!(waited.map(|count| count * interval), Some(LONGEST_FENCE));
}

#[test]
fn a_fence_is_not_lifted_within_a_request_or_a_transaction() {
    for (begun, rest, replies) in [
        ("SET", " b 1\r\n", "-BUSY none\r\n"),
        ("MULTI\r\nSET b 1\r\n", "EXEC\r\n", "-BUSY none\r\n+OK\r\n+QUEUED\r\n"),
    ] {
        let (mut server, client) = after_failure(&format!("SET a 1\r\n{begun}"), no_leader());
        assert_eq!(client.read(), replies);
        assert!(!is_lifted_after(&mut server, 2 * LONGEST_FENCE));

        client.write(rest);
        assert!(is_lifted_after(&mut server, Duration::ZERO));
    }
}

#[test]
fn no_error_of_a_pipeline_invites_a_retry() {
    let moving = Reply::Error(ErrorKind::Busy, "TRYAGAIN moving".to_owned());
    let (mut server, client) = after_failure("SET a 1\r\nSET b 1\r\n", moving);
    server.wait(PIPELINE_PAUSE);
    assert_eq!(client.read(), "-BUSY moving\r\n".repeat(2));

    let mut refusing = LoneNode::leading();
    refusing.router.set_hold(Some(Hold::Refuse));
    for (node, code) in
        [(LoneNode::loading(Fsm::new(Limits::default())), "-LOADING "), (refusing, "-MASTERDOWN ")]
    {
        server.node.router = node.router;
        let text = server.ask(&client, "PING").strip_prefix(code).unwrap().to_owned();
        assert_eq!(server.ask(&client, "SET a 1\r\nPING"), format!("+OK\r\n-BUSY {text}"));
    }
}

#[test]
fn a_ping_in_a_transaction_that_has_run_invites_no_retry() {
    let mut server = Server::start();
    let client = server.connect_resp();
    server.node.router = LoneNode::loading(Fsm::new(Limits::default())).router;
    let replies = server.ask(&client, "MULTI\r\nINCR a\r\nPING\r\nEXEC");
    assert!(replies.contains("*2\r\n:1\r\n-BUSY "), "{replies}");
}

/// go-redis would repeat the whole pipeline, whose end has run if the import has ended meanwhile.
#[test]
fn only_a_lone_write_gets_readonly() {
    let refusal = || Reply::Error(ErrorKind::Refused, "READONLY import".to_owned());
    let (_, client) = after_failure("SET a 1\r\n", refusal());
    assert_eq!(client.read(), "-READONLY import\r\n");

    let (_, client) = after_failure("SET a 1\r\nSET b 1\r\n", refusal());
    assert_eq!(client.read(), "-BUSY import\r\n".repeat(2));
}
