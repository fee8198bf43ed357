//! Tests of requests that have to wait: for each other, for a pause to end, or for a time.

use std::time::Duration;

use super::fake::Server;
use crate::raft::NodeId;
use crate::replica::group::{AskedCommand, Input};
use crate::request::client_command::ClientCommand;
use crate::server::frontend::net::connection::HANG_UP_TIMEOUT;
use crate::server::frontend::{ClientLimits, Output};

const SECOND: Duration = Duration::from_secs(1);

/// The client closes its sending side at once. If the node read that end while a request waits, it
/// would leave the requests behind it without a reply.
#[test]
fn a_pipeline_with_waiting_requests_is_answered_in_order() {
    for work_per_turn in [1, 2, 3, 8192] {
        let mut server = Server::with(ClientLimits { work_per_turn, ..Default::default() });
        let client = server.connect_resp();
        client.write("SET x 1\r\nWATCH k\r\nMULTI\r\nSET k v\r\nEXEC\r\nKEYS *\r\nRANDOMKEY\r\n");
        client.write("WATCH k\r\nSET k w\r\nMULTI\r\nGET k\r\nEXEC\r\nPING\r\n");
        client.hang_up();

        let all = "+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n";
        let rest = "+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*-1\r\n+PONG\r\n";
        let found = server.read_to_close(&client);
        let found = found.strip_prefix(all).unwrap_or_else(|| panic!("{found:?}"));
        let found = found.strip_suffix(rest).unwrap_or_else(|| panic!("{found:?}"));
        let (names, chosen) = found.split_at("*2\r\n$1\r\nk\r\n$1\r\nx\r\n".len());
        assert!(["$1\r\nk\r\n$1\r\nx\r\n", "$1\r\nx\r\n$1\r\nk\r\n"].contains(&&names[4..]));
        assert!(["$1\r\nk\r\n", "$1\r\nx\r\n"].contains(&chosen), "{chosen:?}");
        server.assert_all_closed();
    }
}

/// KEYS takes several steps, and the client disconnects between two of them.
#[test]
fn a_client_may_disconnect_between_two_steps_of_a_request() {
    let mut server = Server::start();
    for number in 0..20_000 {
        server.set(number, 1);
    }

    for taken in 0..3 {
        let client = server.connect("*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\nPING\r\nKEYS");
        for _ in 0..taken {
            assert_eq!(server.turn().len(), 1);
        }
        let step = server.take_requests();
        client.reset();
        server.poll();
        server.reply_to(step);
        server.assert_all_closed();
    }

    let client = server.connect_resp();
    assert_eq!(server.ask(&client, "KEYS *").lines().count(), 1 + 2 * 20_000);
}

/// While an earlier request waits for its reply, the node doesn't read, so the client can't
/// complete the next request. Its time begins when the node reads again.
#[test]
fn the_time_for_a_request_begins_when_the_node_reads_it() {
    let timeout = Duration::from_secs(30);
    let mut server = Server::with(ClientLimits { idle_timeout: timeout, ..Default::default() });
    let client = server.connect("*2\r\n$5\r\nWATCH\r\n$1\r\nk\r\n*1\r\n$4\r\nPI");
    let watch = server.take_requests();

    // This client has nothing that waits, so its time runs out.
    let slow = server.connect("*1\r\n$4\r\nPI");
    server.assert_closes_after(&slow, timeout);

    server.reply_to(watch);
    server.wait(timeout / 2);
    client.write("NG\r\n*1\r\n$4\r\nPI");
    assert_eq!(server.read_all(&client), "+OK\r\n+PONG\r\n");
    server.assert_closes_after(&client, timeout);
}

#[test]
fn a_pause_can_be_extended_and_ended() {
    let mut server = Server::start();
    let operator = server.connect_resp();
    let client = server.connect_resp();
    server.ask(&operator, "CLIENT PAUSE 1000 WRITE");
    assert_eq!(server.ask(&client, "GET k\r\nSET k v\r\nPING"), "$-1\r\n");
    server.ask(&operator, "CLIENT PAUSE 2000 WRITE\r\nCLIENT PAUSE 1 WRITE");
    server.wait(SECOND);
    assert_eq!((client.read().len(), server.frontend.common.blocked.len()), (0, 1));
    server.wait(SECOND);
    assert_eq!(client.read(), "+OK\r\n+PONG\r\n");

    server.ask(&operator, "CLIENT PAUSE 1000");
    assert_eq!(server.ask(&client, "GET k"), "");
    server.ask(&operator, "CLIENT UNPAUSE");
    assert_eq!(client.read(), "$1\r\nv\r\n");
    assert!(server.frontend.common.blocked.is_empty());
    assert_eq!(server.ask(&operator, "SLOWLOG LEN"), ":0\r\n", "a paused request isn't slow");
}

#[test]
fn a_client_that_has_hung_up_gets_a_delayed_reply_only_if_it_comes_soon() {
    let mut server = Server::start();
    let client = server.connect_resp();
    client.write("DEBUG SLEEP 4\r\nPING\r\nDEBUG SLEEP 9\r\n");
    client.hang_up();
    assert_eq!(server.read_all(&client), "");
    server.wait(4 * SECOND);
    assert_eq!(client.read(), "+OK\r\n+PONG\r\n");
    server.assert_closes_after(&client, HANG_UP_TIMEOUT);
    server.assert_all_closed();
}

#[test]
fn no_blocking_command_is_passed_on_for_a_client_that_has_hung_up() {
    let mut server = Server::start();
    let client = server.connect_resp();
    server.ask(&client, "DEBUG SLEEP 1\r\nBRPOP jobs 0\r\nSET later 1");
    client.hang_up();
    server.wait(SECOND);
    assert_eq!((server.read_to_close(&client).as_str(), server.executed), ("+OK\r\n", 0));
    server.assert_all_closed();
}

#[test]
fn a_pause_of_another_node_is_answered_once_the_earlier_writes_have_ended() {
    let mut server = Server::start();
    let [writer, reader, worker] = [(); 3].map(|()| server.connect_resp());
    writer.write("SET a 1\r\nSET b 2\r\n");
    reader.write("GET a\r\n");
    worker.write("BLPOP queue 0\r\n");
    server.poll();
    let mut writes = server.take_requests();
    writes.retain(|(ticket, _)| ticket.connection == 1);

    let command = ClientCommand::Pause { length_ms: 1000, writes_only: true };
    server.deliver(Output::Command(Box::new(AskedCommand {
        asker: NodeId(2),
        number: 7,
        command,
    })));
    writer.write("SET c 3\r\n");
    server.poll();

    // The replies of several shards may come in any order.
    assert_eq!(writes.len(), 2);
    while let Some(write) = writes.pop() {
        assert!(server.frontend.common.inputs.is_empty());
        server.reply_to(vec![write]);
    }
    let inputs = &server.frontend.common.inputs;
    assert!(matches!(&inputs[..], [Input::ClientAnswer(NodeId(2), answer)] if answer.number == 7));
}
