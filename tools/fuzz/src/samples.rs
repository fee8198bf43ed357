//! Valid commands and data, of which several targets make their seeds.

use raftcache::fsm::Action;
use raftcache::raft::{Member, Membership, NodeId};
use raftcache::request::{Reply, Request, SecurityChange};

use crate::node::Node;

/// Commands that create the key `k`, for each group of commands that has a type.
pub const VALUES: &[(&str, &str)] = &[
    ("string", "SET k 10 EX 100"),
    ("bitmap", "SETBIT k 300 1"),
    ("hyperloglog", "PFADD k 1 a b"),
    ("list", "RPUSH k 1 a -70000"),
    ("set", "SADD k 1 a 2"),
    ("sorted-set", "ZADD k 1 1 2.5 a -inf b"),
    ("geo", "GEOADD k 1 1 1 13.4 38.1 a"),
    ("hash", "HSET k 1 1 a b\nHEXPIRE k 100 FIELDS 1 a"),
    (
        "stream",
        "XADD k 1-1 a b\nXADD k * a c\nXGROUP CREATE k 1 0\nXREADGROUP GROUP 1 1 STREAMS k >",
    ),
];

/// Commands with a syntax or a sequence that mutations would take long to find.
pub const SCENARIOS: &[&str] = &[
    "HELLO 3 SETNAME 'a'\nSELECT 1\nSET \"k\\x00\\n\" v NX GET PX 10\nSCAN 0 MATCH [a-k]* TYPE string",
    "WATCH k\nMULTI\nMSET k 1 j 2\nINCRBYFLOAT k 1e3\nMGET k j\nRENAME k j\nDEL j\nEXEC",
    "INCREX k UBOUND 100 EX 60 ENX\nAPPEND k 1\nSETRANGE k 3 a\nCOPY k j\nEXPIRE k 9 GT\nLCS k j IDX",
    "BITFIELD k SET u8 #1 255 OVERFLOW SAT INCRBY i5 3 9\nBITOP XOR j k k\nBITPOS k 1 0 -1 BIT",
    "RPUSH k 2 1\nSORT k BY w*->f LIMIT 0 1 GET # STORE j\nLMPOP 1 k LEFT\nLMOVE k j LEFT RIGHT",
    "ZADD k 1 a\nZRANGE k [a + BYLEX LIMIT 0 1\nZCOUNT k (1 inf\nZUNION 2 k k WEIGHTS 1 2 AGGREGATE MAX",
    "GEOADD k 1 1 a\nGEOSEARCH k FROMLONLAT 1 1 BYBOX 9 9 km ASC WITHDIST\nGEORADIUS k 1 1 9 mi",
    "HSETEX k FNX PX 9 FIELDS 1 a b\nHGETEX k PERSIST FIELDS 1 a\nHTTL k FIELDS 1 a",
    "XADD k MAXLEN ~ 9 1-* a b\nXRANGE k (0-1 + COUNT 1\nXREAD COUNT 1 STREAMS k 0",
    "ACL SETUSER u on nopass %R~k* &c +@read -get\nCONFIG SET maxmemory 1gb\nFLUSHALL",
];

/// Returns the requests on keys that the commands above become, with their replies.
pub fn exchanges() -> Vec<(Request, Reply)> {
    let values = VALUES.iter().map(|(_, commands)| commands);
    let all = values.chain(SCENARIOS).flat_map(|commands| Node::empty().run(commands).exchanges);
    all.filter(|(request, _)| matches!(request, Request::Run { .. })).collect()
}

/// Returns nodes that each have another kind of value in the key `k`.
pub fn nodes() -> Vec<Node> {
    let tree = format!("RPUSH k{}", " an-element-of-a-list-that-needs-a-tree".repeat(30));
    let node_after = |commands: &str| {
        let mut node = Node::empty();
        node.run(commands);
        node
    };
    VALUES.iter().map(|&(_, commands)| commands).chain([tree.as_str()]).map(node_after).collect()
}

/// Returns actions that change no key.
pub fn other_actions() -> Vec<Action> {
    let change = SecurityChange::SetUser { name: "u".to_owned(), rules: Vec::new() };
    vec![
        Action::Tick,
        Action::OpenSession(0),
        Action::SetWallOffset(-5),
        Action::Secure { change, by: None },
    ]
}

pub fn membership() -> Membership {
    let member = Member {
        name: "a".to_owned(),
        peer_address: "a:4001".to_owned(),
        client_address: "a:3001".to_owned(),
        voter: true,
    };
    let mut membership = Membership::default();
    membership.insert(NodeId(1), member);
    membership
}
