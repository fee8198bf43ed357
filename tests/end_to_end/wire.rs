//! The bytes of the binary protocol, sent over a socket.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use crate::support::processes::{Cluster, Node, PATIENCE, eventually};

/// A plain connection for raw bytes.
pub struct Wire(pub TcpStream);

impl Wire {
    pub fn to(node: &Node) -> Self {
        let stream = TcpStream::connect(&node.address).expect("the node accepts connections");
        stream.set_nodelay(true).expect("the socket is open");
        stream.set_read_timeout(Some(PATIENCE)).expect("the socket is open");
        stream.set_write_timeout(Some(PATIENCE)).expect("the socket is open");
        Self(stream)
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the node reads");
    }

    pub fn receive(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).expect("the node replies");
        bytes
    }

    /// Sends a request and expects exactly this reply. Both are written in hex digits.
    pub fn assert_reply(&mut self, request: &str, reply: &str) {
        self.send(&bytes(request));
        let expected = bytes(reply);
        let found = self.receive(expected.len());
        assert_eq!(found, expected, "to {request}");
    }

    /// Reads until the node closes the connection. A reset counts as well: it means that the node
    /// has left some bytes unread.
    pub fn rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        match self.0.read_to_end(&mut rest) {
            Err(error) if error.kind() != io::ErrorKind::ConnectionReset => {
                panic!("the node does not close: {error}")
            }
            _ => rest,
        }
    }
}

/// Converts hex digits to bytes and ignores spaces.
pub fn bytes(hex: &str) -> Vec<u8> {
    let digits: Vec<_> = hex.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    let byte = |pair: &[u8]| {
        let pair = std::str::from_utf8(pair).expect("ASCII");
        u8::from_str_radix(pair, 16).expect("hex digits")
    };
    digits.chunks(2).map(byte).collect()
}

pub fn set(key: &str, value: &[u8]) -> Vec<u8> {
    let mut request = vec![0x01];
    request.extend((key.len() as u32).to_le_bytes());
    request.extend(key.as_bytes());
    request.extend((value.len() as u32).to_le_bytes());
    request.extend(value);
    request.extend([0; 4]);
    request
}

pub fn get(key: &str) -> Vec<u8> {
    let mut request = vec![0x02];
    request.extend((key.len() as u32).to_le_bytes());
    request.extend(key.as_bytes());
    request
}

/// The reply to a GET that finds this value.
pub fn found(value: &[u8]) -> Vec<u8> {
    let mut reply = vec![0x01];
    reply.extend((value.len() as u32).to_le_bytes());
    reply.extend(value);
    reply
}

const SET_K_0: &str = "01 03000000 4b5f30 03000000 565f30 00000000";
const GET_K_0: &str = "02 03000000 4b5f30";
const IS_V_0: &str = "01 03000000 565f30";
const MISSING: &str = "03 00000000";

#[test]
fn requests_and_replies_have_the_documented_bytes() {
    let cluster = Cluster::one(&[]);
    let mut wire = Wire::to(&cluster.nodes[0]);
    wire.assert_reply(GET_K_0, MISSING);
    wire.assert_reply(SET_K_0, "01");
    wire.assert_reply(GET_K_0, IS_V_0);
    // Keys and values may be empty.
    wire.assert_reply("02 00000000", MISSING);
    wire.assert_reply("01 00000000 00000000 00000000", "01");
    wire.assert_reply("02 00000000", "01 00000000");
    // A negative TTL means that the key doesn't expire.
    wire.assert_reply("01 03000000 4b5f30 03000000 565f30 ffffffff", "01");
    wire.assert_reply("18 09000000 00 00 03000000 4b5f30", "01 08000000 ffffffffffffffff");
    // PING, DEL, EXISTS and INCRBY -2.
    wire.assert_reply("10 00000000", "01 00000000");
    wire.assert_reply("14 09000000 00 00 03000000 4b5f30", "01 08000000 0100000000000000");
    wire.assert_reply("13 08000000 00 03000000 4b5f30", "01 08000000 0100000000000000");
    wire.assert_reply("14 09000000 00 00 03000000 4b5f30", "01 08000000 0000000000000000");
    wire.assert_reply(
        "19 10000000 00 03000000 4b5f30 feffffffffffffff",
        "01 08000000 feffffffffffffff",
    );
    // GET with a version, for a key that doesn't exist.
    wire.assert_reply("11 09000000 00 00 03000000 4b5f31", MISSING);
}

/// Sets keys that expire after one and two seconds. A SET without a TTL removes the expiry.
#[test]
fn a_ttl_has_the_documented_bytes() {
    let cluster = Cluster::one(&[]);
    let mut wire = Wire::to(&cluster.nodes[0]);
    wire.assert_reply("01 03000000 466f6f 03000000 426172 02000000", "01");
    wire.assert_reply("01 03000000 4b5f30 03000000 565f30 01000000", "01");
    wire.assert_reply(SET_K_0, "01");
    eventually("Foo has expired", || {
        wire.send(&get("Foo"));
        match wire.receive(1)[0] {
            3 => {
                assert_eq!(wire.receive(4), [0; 4]);
                Ok(())
            }
            1 => Err(format!("{:?}", wire.receive(7))),
            other => panic!("status {other}"),
        }
    });
    wire.assert_reply(GET_K_0, IS_V_0);
}

#[test]
fn a_request_may_arrive_byte_by_byte() {
    let cluster = Cluster::one(&[]);
    let mut wire = Wire::to(&cluster.nodes[0]);
    for request in [SET_K_0, GET_K_0, "10 00000000"] {
        bytes(request).iter().for_each(|&byte| wire.send(&[byte]));
    }
    let expected = bytes(&["01", IS_V_0, "01 00000000"].concat());
    assert_eq!(wire.receive(expected.len()), expected);
}

#[test]
fn a_pipeline_keeps_its_order() {
    keeps_the_order_of_a_pipeline(&Cluster::one(&[]).nodes[0]);
}

/// Sends a thousand commands before it reads the first reply. Each GET has to see the SET in front
/// of it, and the replies have to be in the order of the requests.
pub(super) fn keeps_the_order_of_a_pipeline(node: &Node) {
    let mut wire = Wire::to(node);
    let (mut requests, mut replies) = (Vec::new(), Vec::new());
    for number in 0..500 {
        let value = format!("value {number}");
        // There are only ten keys, so each of them has several values.
        let key = format!("key {}", number % 10);
        requests.extend([set(&key, value.as_bytes()), get(&key)].concat());
        replies.extend([&[1][..], &found(value.as_bytes())].concat());
    }
    wire.send(&requests);
    let received = wire.receive(replies.len());
    assert!(received == replies, "{}", String::from_utf8_lossy(&received));
}

/// JOIN exists under two opcodes: the documented one, and the one that early clients have sent.
#[test]
fn join_has_the_documented_bytes() {
    let mut cluster = Cluster::one(&[]);
    let newcomer = cluster.add();
    // The node can't reach the address that it asks, so it joins only through the frames below.
    cluster.nodes[newcomer].join = vec![cluster.nodes[newcomer].address.replace(":3", ":5")];
    cluster.nodes[newcomer].start();
    eventually("the node accepts connections", || {
        cluster.nodes[newcomer].user().status().map_err(|error| error.to_string())
    });
    let mut wire = Wire::to(&cluster.nodes[0]);
    // This names node2 at 127.0.0.1:1112, where no node is.
    wire.assert_reply("03 05000000 6e6f646532 0e000000 3132372e302e302e313a31313132", "02");
    for opcode in [0x03, 0x04] {
        wire.send(&join(opcode, "node2", &cluster.nodes[newcomer].peer_address));
        assert_eq!(wire.receive(1), [1]);
    }
    cluster.wait_voter(newcomer);
}

pub fn join(opcode: u8, name: &str, peer_address: &str) -> Vec<u8> {
    let mut request = vec![opcode];
    for text in [name, peer_address] {
        request.extend((text.len() as u32).to_le_bytes());
        request.extend(text.as_bytes());
    }
    request
}

#[test]
fn only_the_port_for_cashe_has_its_opcodes() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let address = cluster.nodes[0].address.replace(":3", ":5");
    cluster.nodes[0].flags = vec![format!("--listen-cashe={address}")];
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    let mut cashe = Wire(TcpStream::connect(address).expect("the node accepts connections"));
    cashe.assert_reply(SET_K_0, "01");
    Wire::to(&cluster.nodes[0])
        .assert_reply("14 09000000 00 00 03000000 4b5f30", "01 08000000 0100000000000000");
    cashe.assert_reply("04 03000000 4b5f30", "01 01");
    cashe.assert_reply("03 03000000 4b5f30", "01");
    // LEAVE has no reply, so these bytes are the one to HAS.
    cashe.assert_reply("06 01000000 78  04 03000000 4b5f30", "03 00");
}
