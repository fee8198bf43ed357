//! Clients must not be able to crash a node, fill its memory, or keep it from serving others.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use bytes::Bytes;

use crate::support::processes::{Cluster, PATIENCE, User, eventually};
use crate::wire::{Wire, bytes, get, set};

const MIB: u64 = 1 << 20;

/// An idle node uses less memory than this.
const AT_REST_BYTES: u64 = 128 * MIB;

/// Maximum size of the buffers of all connections together, as in the node's limits.
const BUFFERS_BYTES: u64 = 512 * MIB;

/// Checks that a well-behaved client is served.
fn assert_served(user: &mut User) {
    user.set("good", "manners").expect("the write succeeds");
    assert_eq!(user.get("good"), Ok(Some(Bytes::from("manners"))));
}

/// The node can't know where the next request begins, so it closes the connection. At most, it
/// sends an error as text first. Other clients aren't affected.
#[test]
fn invalid_bytes_close_the_connection() {
    let cluster = Cluster::one(&[]);
    let mut user = cluster.user();
    for wrong in [
        "01 ffffffff",                          // a key of length -1
        "01 00000080",                          // a key of length -2^31
        "01 01000100 00",                       // a key of 64 KiB and one byte
        "01 01000000 61 ffffffff",              // a value of length -1
        "01 01000000 61 01000001",              // a value of 16 MiB and one byte
        "01 01000000 61 ffffff7f",              // a value of 2 GiB
        "02 ffffffff",                          // GET
        "03 ffffffff",                          // JOIN
        "05",                                   // an unknown opcode
        "16",                                   // the first byte of a TLS connection
        "00",                                   // no protocol begins with this byte
        "ff",                                   // no protocol begins with this byte
        "10 ffffffff",                          // a frame of length -1
        "10 01000000 00",                       // a PING with a field
        "11 09000000 07 00 03000000 4b5f30",    // an invalid consistency
        "1a 09000000 00 ffffff7f 00000000",     // MGET of 2^31 - 1 keys
        "1f ee 00000000",                       // an unknown extended opcode
        "1e ffffff7f",                          // a BATCH of 2 GiB
        "13 08000000 00 ff000000 4b5f30",       // a key longer than its frame
        "474554202f20485454502f312e310d0a0d0a", // HTTP without a host
        "2a780d0a",                             // RESP without a count
        "504f535420666f6f0d0a",                 // POST foo, as a web page could make a browser send
    ] {
        let mut wire = Wire::to(&cluster.nodes[0]);
        wire.send(&bytes(wrong));
        let rest = wire.rest();
        let is_text = rest.iter().all(|&byte| byte.is_ascii_graphic() || b" \r\n".contains(&byte));
        assert!(rest.is_empty() || is_text, "{wrong}: {rest:02x?}");
        assert_served(&mut user);
    }
}

/// The requests in front of the invalid bytes are executed and answered.
#[test]
fn requests_before_invalid_bytes_are_answered() {
    let cluster = Cluster::one(&[]);
    let mut wire = Wire::to(&cluster.nodes[0]);
    wire.send(&[set("a", b"1"), get("a"), bytes("01 ffffffff"), set("a", b"2")].concat());
    assert_eq!(wire.rest(), bytes("01 01 01000000 31"));
    assert_eq!(cluster.user().get("a"), Ok(Some(Bytes::from("1"))));
}

/// A request that was cut off at any byte must not be executed, not even in part.
#[test]
fn a_truncated_request_is_never_applied() {
    let cluster = Cluster::one(&[]);
    let whole = set("cut", b"value");
    for length in 1..whole.len() {
        let mut wire = Wire::to(&cluster.nodes[0]);
        wire.send(&whole[..length]);
        wire.0.shutdown(Shutdown::Write).expect("the socket is open");
        assert_eq!(wire.rest(), b"", "of {length} bytes");
    }
    assert_eq!(cluster.user().get("cut"), Ok(None));
}

/// The clients request gigabytes and read nothing. The node stops reading from them and uses little
/// memory.
#[test]
fn a_client_that_never_reads_takes_little_memory() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let mut user = cluster.user();
    user.set("large", vec![b'x'; 1 << 20]).expect("the write succeeds");
    let mut greedy: Vec<_> = (0..4).map(|_| Wire::to(node)).collect();
    for wire in &mut greedy {
        wire.0.set_write_timeout(Some(Duration::from_millis(200))).expect("the socket is open");
        let requests = get("large").repeat(1000);
        // This writes until the node reads no more.
        for _ in 0..1000 {
            match wire.0.write(&requests) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The node may also close the connection.
                Err(_) => break,
            }
        }
        assert_served(&mut user);
        let peak = node.peak_resident_bytes();
        assert!(peak < AT_REST_BYTES + 64 * MIB, "{} MiB were resident", peak / MIB);
    }
}

#[test]
fn a_client_that_reads_late_gets_all_replies_in_order() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let value: Vec<u8> = (0..1 << 18).map(|at: u32| at.to_le_bytes()[1]).collect();
    cluster.user().set("large", value.clone()).expect("the write succeeds");
    let mut wire = Wire::to(node);
    wire.send(&get("large").repeat(300));
    wire.send(&set("after", b"1"));
    let mut reply = vec![0; 5 + value.len()];
    for number in 0..300 {
        wire.0.read_exact(&mut reply).expect("the node replies");
        assert!(reply[5..] == value, "reply {number}");
        assert!(node.peak_resident_bytes() < AT_REST_BYTES + 64 * MIB);
    }
    assert_eq!(wire.receive(1), [1]);
}

/// The values are as large as possible, and together larger than the buffers of all connections. A
/// client that reads still gets all of them.
#[test]
fn a_long_pipeline_of_the_largest_values_is_answered() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let value = vec![b'x'; 16 << 20];
    cluster.user().set("large", value.clone()).expect("the write succeeds");
    let mut wire = Wire::to(node);
    wire.send(&get("large").repeat(40));
    let mut reply = vec![0; 5 + value.len()];
    for number in 0..40 {
        wire.0.read_exact(&mut reply).expect("the node replies");
        assert!(reply[5..] == value, "reply {number}");
    }
}

/// 50 clients send 12 MiB each of a request that they don't complete, and one in their midst sends
/// 30 MiB. The node limits their common size by closing connections, the largest one first.
#[test]
fn incomplete_requests_have_a_common_limit() {
    const LARGEST: usize = 20;
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let mut user = cluster.user();
    let piece = vec![0; 1 << 20];
    let is_open = |wire: &Wire| {
        wire.0.set_nonblocking(true).expect("the socket exists");
        wire.0.peek(&mut [0]).is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
    };
    let mut clients = Vec::new();
    for number in 0..=50 {
        let mut wire = Wire::to(node);
        // An MSET that is 1 MiB longer. Sending fails if this connection is closed.
        let mib: u32 = if number == LARGEST { 30 } else { 12 };
        let mut sent = wire.0.write_all(&[&[0x1b][..], &((mib + 1) << 20).to_le_bytes()].concat());
        for _ in 0..mib {
            sent = sent.and_then(|()| wire.0.write_all(&piece));
        }
        clients.push(wire);
        assert_served(&mut user);
        // A client counts as stalled after a second, and stalled ones are closed before all others.
        if number == LARGEST {
            std::thread::sleep(std::time::Duration::from_secs(2));
        }
        let closed = clients.iter().position(|wire| !is_open(wire));
        assert!(closed.is_none() || !is_open(&clients[LARGEST]), "{closed:?} was closed first");
    }
    eventually("630 MiB exceed the common limit, so the largest connection is closed", || {
        if is_open(&clients[LARGEST]) { Err("it is open".to_owned()) } else { Ok(()) }
    });
    let open = clients.iter().filter(|wire| is_open(wire)).count();
    assert!(open >= 25, "only {open} connections are left");
    let peak = node.peak_resident_bytes();
    let bound = AT_REST_BYTES + BUFFERS_BYTES + 64 * MIB;
    assert!(peak < bound, "{} MiB were resident", peak / MIB);
    drop(clients);
    eventually("the closed connections have freed their buffers", || {
        let mut wire = Wire::to(node);
        wire.0.write_all(&set("a", &vec![b'x'; 16 << 20])).map_err(|error| error.to_string())?;
        let mut status = [0];
        wire.0.read_exact(&mut status).map_err(|error| error.to_string())?;
        assert_eq!(status, [1]);
        Ok(())
    });
}

/// Otherwise a client that has begun its next request would occupy the memory of a large previous
/// one, and the limit on all buffers wouldn't count it.
#[test]
fn the_memory_of_a_large_request_is_freed() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let large = [b"*2\r\n$4\r\nNOPE\r\n$16777216\r\n", &vec![b'x'; 16 << 20][..], b"\r\n*1\r\n$4"];
    let large = large.concat();
    let mut clients: Vec<_> = (0..20).map(|_| Wire::to(node)).collect();
    for wire in &mut clients {
        wire.send(&large);
        assert_eq!(wire.receive(4), *b"-ERR");
    }
    let peak = node.peak_resident_bytes();
    assert!(peak < AT_REST_BYTES + 64 * MIB, "{} MiB were resident", peak / MIB);
}

/// Hundreds of clients connect and send nothing, send an incomplete request, or disconnect at once.
#[test]
fn silent_and_vanishing_clients_do_no_harm() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let mut user = cluster.user();
    let silent: Vec<_> = (0..300).map(|_| Wire::to(node)).collect();
    let mut incomplete: Vec<_> = (0..300).map(|_| Wire::to(node)).collect();
    incomplete.iter_mut().for_each(|wire| wire.send(&[0x01, 3, 0]));
    for _ in 0..300 {
        Wire::to(node).send(&get("a"));
    }
    assert_served(&mut user);
    assert!(node.peak_resident_bytes() < AT_REST_BYTES + 64 * MIB);
    drop((silent, incomplete));
    assert_served(&mut user);
}

/// Returns the lowest descriptor that a process doesn't use. With this number as its limit, the
/// process can't open another one.
#[cfg(target_os = "linux")]
fn lowest_unused_descriptor(pid: u32) -> u64 {
    let is_free =
        |number: &u64| !std::path::Path::new(&format!("/proc/{pid}/fd/{number}")).is_symlink();
    (0..).find(is_free).expect("a process has a limited number of descriptors")
}

/// The process has no file descriptor left. Connected clients are still served. New ones are served
/// as soon as a descriptor is free. Until then, the node neither stops nor tries again without a
/// pause.
#[test]
#[cfg(target_os = "linux")]
fn a_node_without_free_descriptors_serves_its_clients() {
    use std::time::Instant;

    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

    use crate::wire::found;

    let cluster = Cluster::one(&["--segment-bytes", "1048576"]);
    let node = &cluster.nodes[0];
    let mut user = cluster.user();
    assert_served(&mut user);
    eventually("the next segment is prepared", || match &node.files("journal-next.tmp")[..] {
        [(_, 1_048_576)] => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // The process has inherited the limits of this one.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = |current| {
        let pid = Pid::from_raw(node.pid() as i32);
        prlimit(pid, Resource::Nofile, Rlimit { current, maximum })
            .expect("the process is a child of this one");
    };
    let begun = Instant::now();
    limit(Some(lowest_unused_descriptor(node.pid())));
    let mut wire = Wire::to(node);
    wire.send(&get("good"));
    let failed_accepts = || node.log().matches("cannot accept a connection").count();
    eventually("accepting has failed several times", || match failed_accepts() {
        0..5 => Err(node.log()),
        _ => Ok(()),
    });
    assert_served(&mut user);
    let (attempts, pauses) = (failed_accepts(), begun.elapsed().as_millis() / 100);
    assert!(
        attempts as u128 <= pauses + 1,
        "{attempts} attempts, but time for only {pauses} pauses"
    );
    limit(maximum);
    assert_eq!(wire.receive(found(b"manners").len()), found(b"manners"));
    assert_served(&mut user);
}

/// A client beyond the limit is told so and disconnected. After another client has disconnected, a
/// new one can connect.
#[test]
fn connections_are_limited() {
    let cluster = Cluster::one(&["--max-connections", "5"]);
    let node = &cluster.nodes[0];
    let mut held: Vec<_> = Vec::new();
    eventually("five clients are served", || {
        let mut wire = Wire::to(node);
        wire.0.write_all(&bytes("10 00000000")).map_err(|error| error.to_string())?;
        let mut reply = [0; 5];
        wire.0.read_exact(&mut reply).map_err(|error| error.to_string())?;
        held.push(wire);
        if held.len() == 5 { Ok(()) } else { Err(format!("{}", held.len())) }
    });
    assert_eq!(Wire::to(node).rest(), b"-ERR max number of clients reached\r\n");
    held.pop();
    eventually("another client can connect", || {
        let mut wire = Wire::to(node);
        wire.0.set_read_timeout(Some(PATIENCE)).map_err(|error| error.to_string())?;
        wire.0.write_all(&bytes("10 00000000")).map_err(|error| error.to_string())?;
        let mut reply = [0; 5];
        wire.0.read_exact(&mut reply).map_err(|error| error.to_string())
    });
}
