//! Blocked clients of a follower, with their sockets.

use std::io::{Write, read_to_string};
use std::net::{Shutdown, TcpStream};

use crate::disks::disasters::shell;
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{RespClient, command};

fn encoded(lines: &str) -> Vec<u8> {
    let words = |line: &str| Vec::from_iter(line.split(' ').map(Vec::from));
    lines.split(", ").flat_map(|line| command(&words(line))).collect()
}

#[test]
fn a_blocked_client_waits_through_a_failover_and_one_that_has_left_takes_no_job() {
    let mut cluster = Cluster::of(3, &["--io-threads", "2", "--request-timeout-ms", "30000"]);
    let leader = cluster.wait_leader();
    let follower = (leader + 1) % 3;
    let address = &cluster.nodes[follower].address.clone();
    let ask = |line: &str| RespClient::to(address).ask(&Vec::from_iter(line.split(' '))).text();
    let wait_blocked = |count: usize| {
        eventually("the blocked clients", || {
            let info = ask("INFO clients");
            info.contains(&format!("blocked_clients:{count}\\r")).then_some(()).ok_or(info)
        })
    };
    let mut worker = RespClient::to(address);
    let id = worker.ask(&["CLIENT", "ID"]).integer().unwrap();
    worker.send(&encoded(
        "MULTI, BLPOP q 0, EXEC, BLMOVE q r LEFT LEFT 0.005, BLPOP q 0, BLPOP q 0, LLEN q, \
         HELLO 3, SUBSCRIBE c, XREAD BLOCK 0 STREAMS s $",
    ));
    assert_eq!([(); 4].map(|()| worker.receive().text()), ["+OK", "+QUEUED", "*[*-1]", "*-1"]);
    wait_blocked(1);
    assert!(ask(&format!("CLIENT LIST ID {id}")).contains(" flags=b "));
    assert_eq!(ask(&format!("CLIENT UNBLOCK {id} ERROR")), ":1");
    assert!(worker.receive().text().starts_with("-UNBLOCKED"));
    wait_blocked(1);

    let [mut leaving, mut http] = [(); 2].map(|()| TcpStream::connect(address).unwrap());
    leaving.write_all(&encoded("ECHO a, BLPOP q 0")).unwrap();
    wait_blocked(2);
    http.write_all(b"POST /v1/commands/blpop/q/0 HTTP/1.0\r\nContent-Length: 0\r\n\r\n").unwrap();
    wait_blocked(3);
    leaving.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_to_string(leaving).unwrap(), "$1\r\na\r\n");

    // This is more than sockets hold, so the close arrives only if the node reads on.
    let mut uploading = TcpStream::connect(address).unwrap();
    uploading.set_write_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    let pipeline = format!("BLPOP q 0, SET large {}", "x".repeat(12_000_000));
    uploading.write_all(&encoded(&pipeline)).unwrap();
    uploading.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_to_string(uploading).unwrap(), "");
    assert!(shell(&cluster, "cachecli blpop q 0.005 --output json", 1).contains("null"));

    cluster.nodes[leader].kill9();
    assert_eq!(ask("RPUSH q a b c"), ":3");
    assert!(read_to_string(http).unwrap().ends_with(r#"{"result":["q","b"]}"#));
    assert_eq!([(); 2].map(|()| worker.receive().text()), ["*[$q $a]", ":1"]);
    wait_blocked(1);
    assert_eq!(ask("PUBLISH c news"), ":1");
    while !worker.receive().text().contains("news") {}
    assert!(cluster.nodes[follower].sigterm().success());
    assert!(worker.is_closed());
}
