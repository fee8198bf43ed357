//! A node with several front ends looks like one to its clients.

use std::sync::atomic::Ordering;
use std::thread;

use super::fake::Server;
use crate::server::frontend::ClientLimits;
use crate::server::frontend::net::rounds::OVERFLOW_TIMEOUT;

/// Whether another front end has woken this one since the last call.
fn was_woken(server: &Server) -> bool {
    server.frontend.sockets.is_woken.swap(false, Ordering::Relaxed)
}

/// A long command, without its last line end.
fn upload(kib: usize) -> String {
    format!("*2\r\n$4\r\nECHO\r\n${}\r\n{}", kib << 10, "v".repeat(kib << 10))
}

#[test]
fn clients_are_listed_and_killed_wherever_they_are() {
    let [mut a, mut b] = Server::several(ClientLimits::default());
    let victim = b.connect_resp();
    let admin = a.connect_resp();
    assert_eq!([b.ask(&victim, "CLIENT ID"), a.ask(&admin, "CLIENT ID")], [":3\r\n", ":4\r\n"]);
    b.ask(&victim, "CLIENT SETNAME victim");
    let list = a.ask(&admin, "CLIENT LIST");
    assert!(list.contains("name=victim") && list.contains("id=4"), "{list}");
    assert!(!was_woken(&b));

    assert_eq!(a.ask(&admin, "CLIENT KILL ID 3"), ":1\r\n");
    assert!(was_woken(&b) && !a.ask(&admin, "CLIENT LIST").contains("victim"));
    b.settle();
    assert!(victim.is_closed());
}

#[test]
fn a_pause_and_changed_settings_hold_everywhere() {
    let [mut a, mut b] = Server::several(ClientLimits::default());
    let admin = a.connect_resp();
    let client = b.connect_resp();
    a.ask(&admin, "CLIENT PAUSE 100000");
    assert_eq!(b.ask(&client, "SET k v"), "");
    a.ask(&admin, "CLIENT UNPAUSE");
    assert!(was_woken(&b));
    assert_eq!(b.read_all(&client), "+OK\r\n");

    a.ask(&admin, "CONFIG SET slowlog-log-slower-than 0 timeout 7 hz 20");
    assert!(b.ask(&client, "CONFIG GET timeout").ends_with("\r\n7\r\n"));
    assert!(b.ask(&client, "CONFIG GET hz").ends_with("\r\n20\r\n"));
    b.ask(&client, "GET slow");
    assert!(a.ask(&admin, "SLOWLOG GET").contains("\r\nslow\r\n"));
    assert!(a.ask(&admin, "CONFIG GET io-threads").ends_with("\r\n2\r\n"));
}

#[test]
fn the_limit_of_connections_counts_those_of_all_front_ends() {
    let [mut a, mut b] = Server::several(ClientLimits { connections: 2, ..Default::default() });
    let clients = [a.connect_resp(), a.connect_resp()];
    let refused = b.connect(super::fake::RESP_PING);
    assert!(b.read_all(&refused).contains("max number of clients"));
    clients[0].reset();
    a.settle();
    b.connect_resp();
}

#[test]
fn the_client_with_the_largest_buffers_is_closed_although_another_front_end_fills_the_buffers() {
    let limits = ClientLimits { buffers_total_bytes: 10 << 20, ..Default::default() };
    let [mut a, mut b] = Server::several(limits);
    b.set("k", 8 << 20);
    a.set("k", 3 << 20);
    let largest = b.connect("GET k\n");
    b.settle();
    let last = a.connect("GET k\n");
    a.settle();
    assert!(was_woken(&b));

    for _ in 0..2 {
        b.wait(OVERFLOW_TIMEOUT);
        a.wait(OVERFLOW_TIMEOUT);
    }
    assert_eq!((largest.is_closed(), last.is_closed()), (true, false));
}

#[test]
fn a_waiting_upload_goes_on_as_soon_as_another_front_end_has_made_room() {
    let limits = ClientLimits { buffers_total_bytes: 1 << 20, ..Default::default() };
    let [mut a, mut b] = Server::several(limits);
    let [holder, _exempt] = [400, 900].map(|kib| a.connect(upload(kib)));
    a.settle();
    let waiter = b.connect(upload(400));
    b.settle();
    assert!(!waiter.wire().requests.is_empty(), "the input waits in the socket");

    was_woken(&b);
    holder.reset();
    a.settle();
    assert!(was_woken(&b));
    assert!(b.ask(&waiter, "").len() > 400 << 10);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn front_ends_that_visit_each_other_at_once_do_not_deadlock() {
    let servers: [Server; 3] = Server::several(ClientLimits::default());
    thread::scope(|scope| {
        for mut server in servers {
            scope.spawn(move || {
                let client = server.connect_resp();
                let commands =
                    "CLIENT LIST\r\nCONFIG RESETSTAT\r\nCONFIG SET slowlog-max-len 5\r\n";
                client.write(commands.repeat(1000));
                assert_eq!(server.read_all(&client).matches("+OK").count(), 2000);
            });
        }
    });
}
