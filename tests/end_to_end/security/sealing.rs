//! The network between nodes sees no data, although they have no certificates in common.

use std::cell::RefCell;

use raftcache::request::security::PasswordHash;

use super::Resp;
use crate::faults::network::Network;
use crate::shards::Shards;
use crate::support::processes::churn::{COMPACTING, noise};
use crate::support::processes::{Cluster, cachecli_command};

const VALUE_BYTES: usize = 100_000;

/// A value that compression leaves as it is.
fn value() -> Vec<u8> {
    noise(VALUE_BYTES, 1)
}

/// Whether the network can read a value, which `send` has to make one node send to another.
#[track_caller]
pub fn shows_value(network: &Network, send: impl FnOnce(Vec<u8>)) -> bool {
    let seen = network.record(|| send(value()));
    assert!(seen.len() > VALUE_BYTES, "only {} bytes have passed the network", seen.len());
    // The bytes of other connections may interrupt the value at any one place.
    value().chunks(VALUE_BYTES / 4).any(|part| memchr::memmem::find(&seen, &part[..32]).is_some())
}

#[test]
fn entries_forwarded_requests_and_snapshots_are_unreadable() {
    let (mut cluster, network) = Network::around(3, &COMPACTING);
    let leader = cluster.wait_leader();
    let (follower, absent) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[absent].kill9();

    let mut user = cluster.nodes[follower].user();
    assert!(!shows_value(&network, |value| _ = user.set_patiently("k", value)));

    cluster.outrun_absent_nodes();
    assert!(!shows_value(&network, |_| {
        cluster.nodes[absent].start();
        cluster.wait_restored(absent);
    }));

    let mut client = Resp::to(&cluster.nodes[follower]);
    let seen = network.record(|| client.expect("ACL SETUSER app on >sesame => +OK"));
    assert_eq!(memchr::memmem::find(&seen, &PasswordHash::of(b"sesame").0), None);
}

#[test]
fn a_tunnel_between_shards_is_unreadable() {
    let network = RefCell::new(Network::empty());
    let shards = Shards::start_prepared(2, 1, &[], |node| network.borrow_mut().put_before(node));
    shards.add(1);
    shards.wait_balanced();

    // One of the two nodes lacks the key's slot, and each has no other peer.
    assert!(!shows_value(&network.borrow(), |value| {
        for node in &shards.all.nodes {
            node.user().set_patiently("k", value.clone());
        }
    }));
}

#[test]
fn nodes_with_certificates_of_different_cas_warn_and_still_encrypt() {
    let mut cluster = Cluster::empty(&[]);
    let mut network = Network::empty();
    for ca in ["ours", "theirs"] {
        let dir = cluster.dir.path().join(ca);
        let made = cachecli_command().args(["cert", "any", "--dir"]).arg(&dir).output().unwrap();
        assert!(made.status.success());

        let number = cluster.add_joining();
        let node = &mut cluster.nodes[number];
        for (flag, file) in [("cert", "any.crt"), ("key", "any.key"), ("ca", "ca.crt")] {
            node.flags.push(format!("--tls-{flag}={}", dir.join(file).display()));
        }
        network.put_before(node);
        node.start_afresh();
        cluster.wait_voter(number);
    }

    cluster.nodes[0].wait_warning("node1 reaches node2 without certificates: TLS failed");
    assert!(!shows_value(&network, |value| _ = cluster.user().set_patiently("k", value)));
}
