//! The node keys that one node holds, and the rules by which they change.
//!
//! Any two members must always share a key, or they could never connect again. Three rules make
//! sure of that:
//!
//! 1. Only a leader changes a ring. It stamps the ring with its term and stores it before it hands
//!    it out.
//! 2. A node replaces its ring only with one with a higher stamp.
//! 3. A leader drops the old key only when all members have stored the new one, in a ring of its
//!    own term. So every later leader had the new key before it stamped a ring, and passes it on.

use std::fmt;

use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};

use crate::raft::Raft;
use crate::util::encoding::{Malformed, Reader, Wire, wire_structs};
use crate::util::format::{Format, Stored};

/// The term of the leader that made a ring, and the number of the change in that term.
pub type Stamp = (u64, u64);

/// The epoch of a provisional key. The users never have it, so a leader replaces that key.
const PROVISIONAL_EPOCH: u64 = u64::MAX;

/// The secret that members prove to each other. `Debug` doesn't show it.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeKey(pub [u8; 32]);

impl NodeKey {
    /// The key with which a node signs for its shard. The map has only its public half, so neither
    /// a map nor a backup admits a node.
    pub(crate) fn signer(&self) -> Ed25519KeyPair {
        let seed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"shard");
        Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).expect("the seed has 32 bytes")
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeKey(…)")
    }
}

/// The keys of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyRing {
    /// The id of the cluster, or 0 while a newcomer knows none.
    pub cluster: u128,
    /// Orders the rings of a cluster.
    pub stamp: Stamp,
    /// The key in use, and during a change the new one. Empty until the node is admitted.
    pub keys: Vec<NodeKey>,
    /// The [epoch](crate::acl::Users::key_epoch) for which the last key was generated.
    pub epoch: u64,
    /// Whether the cluster is known to have left format 1, which has no node keys. Until then, the
    /// version that has written the data can still start from a provisional ring.
    pub is_demanded: bool,
    /// Whether the cluster had authentication when this was last known. It is used by a node that
    /// has no users yet.
    pub is_closed: bool,
}

/// A leader's change to its ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyChange {
    /// Generates a new key for this epoch, and adds it.
    Draw(u64),
    /// Changes only the stamp, so that members refuse the rings of earlier leaders.
    Restamp,
    /// Drops the old key.
    Retire,
}

impl KeyRing {
    /// The ring of a node without a key file, whose identity is marked with this format.
    pub fn without_keys(cluster: u128, marked: Format) -> Self {
        Self { cluster, is_demanded: marked.has(Stored::NodeKey), ..Self::default() }
    }

    /// Gives a member whose log has format 1 the *provisional key*, which follows from the
    /// cluster's id. Returns whether the ring has changed. It then has to be stored before the node
    /// takes a turn, because a log with the raise no longer shows that the key is needed.
    ///
    /// That key lets a majority connect and raise the format without the other members, and an
    /// ordinary change then replaces it. It is no secret, so it admits no caller that format 1 would
    /// refuse, and the cluster takes no password before it is gone.
    pub fn add_provisional_key(&mut self, log_format: Format) -> bool {
        // A newcomer's log begins in format 1 too, but its ring is demanded.
        if self.is_demanded || log_format.has(Stored::NodeKey) {
            return false;
        }
        if self.has_provisional_key() {
            return false;
        }

        // An interrupted upgrade may have left a key. A member that has stored the entry of that
        // upgrade has no other.
        self.keys = [self.provisional_key()].into_iter().chain(self.keys.pop()).collect();
        self.stamp = (0, 0);
        self.epoch = PROVISIONAL_EPOCH;
        true
    }

    fn provisional_key(&self) -> NodeKey {
        let cluster = hmac::Key::new(hmac::HMAC_SHA256, &self.cluster.to_le_bytes());
        let derived = hmac::sign(&cluster, b"provisional node key");
        NodeKey(derived.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// Whether the provisional key is still valid.
    pub fn has_provisional_key(&self) -> bool {
        self.keys.contains(&self.provisional_key())
    }

    /// This ring without the provisional key.
    pub(crate) fn only_secret(mut self) -> Self {
        let provisional = self.provisional_key();
        self.keys.retain(|key| *key != provisional);
        self
    }

    /// The keys by which other shards know this one.
    pub(crate) fn public_keys(&self) -> Vec<bytes::Bytes> {
        self.keys.iter().map(|key| key.signer().public_key().as_ref().to_vec().into()).collect()
    }

    /// Whether the ring has a new key beside the old one.
    pub fn is_changing(&self) -> bool {
        self.keys.len() > 1
    }

    /// The next change for the leader of `term`. `others` has the stamp that each other member has
    /// confirmed. A further key waits for the end of a change, because the old one is valid until
    /// then anyway.
    pub fn next_change(
        &self,
        term: u64,
        epoch: u64,
        others: &[Option<Stamp>],
    ) -> Option<KeyChange> {
        // A leader must not change the ring of a later leader.
        let (ring_term, _) = self.stamp;
        if ring_term > term {
            return None;
        }
        if self.keys.is_empty() || (!self.is_changing() && self.epoch != epoch) {
            return Some(KeyChange::Draw(epoch));
        }

        // The old key may be dropped only from a ring of this term. And a member with a higher
        // stamp would refuse this ring.
        let is_overtaken = others.iter().any(|&other| other > Some(self.stamp));
        if ring_term < term && (self.is_changing() || !self.is_demanded || is_overtaken) {
            return Some(KeyChange::Restamp);
        }

        let is_confirmed = others.iter().all(|&other| other == Some(self.stamp));
        (self.is_changing() && is_confirmed).then_some(KeyChange::Retire)
    }

    /// Makes a change as the leader of `term`. `random` becomes the new key, if the change adds
    /// one.
    pub fn change(&mut self, change: KeyChange, term: u64, random: [u8; 32]) {
        let (ring_term, last_number) = self.stamp;
        let number = if ring_term == term { last_number.saturating_add(1) } else { 1 };
        self.stamp = (term, number);

        match change {
            KeyChange::Draw(epoch) => {
                self.keys.push(NodeKey(random));
                self.epoch = epoch;
            }
            KeyChange::Restamp => {}
            KeyChange::Retire => drop(self.keys.remove(0)),
        }
    }

    /// The first term whose rings a member refuses; `None` for a newcomer, which doesn't know the term.
    pub fn first_refused_term(raft: &Raft) -> Option<u64> {
        // A learner counts only once its entry is applied. If that entry were lost, no leader would
        // tell it of later terms, and it would refuse their keys for ever.
        let is_member = raft.applied_membership().contains(raft.id())
            || raft.membership().get(raft.id()).is_some_and(|own| own.voter);

        // A leader refuses all delivered key rings. Any other member accepts those of earlier
        // terms, and those of its own term if it knows the leader.
        is_member.then(|| match raft.leader() {
            Some(leader) if leader == raft.id() => 0,
            Some(_) => raft.term().0.saturating_add(1),
            None => raft.term().0,
        })
    }

    /// Checks that a ring which is delivered to the holder of this one can be the leader's.
    pub fn check_delivery(
        &self,
        offered: &Self,
        first_refused_term: Option<u64>,
    ) -> Result<(), String> {
        let (term, _) = offered.stamp;
        if first_refused_term.is_some_and(|first_refused| term >= first_refused) {
            return Err("it doesn't follow the leader that offers the node key".to_owned());
        }
        if self.is_demanded && !self.keys.iter().any(|key| offered.keys.contains(key)) {
            return Err("the offered node keys include none of its own".to_owned());
        }
        Ok(())
    }

    /// Takes what is newer in the ring of a trusted node. Only a newcomer may be given the ring of
    /// another cluster.
    pub fn adopt(&mut self, mut other: Self) {
        // A leader that has missed the end of a change must not bring the old key back.
        if other.is_changing() && other.keys.last() == self.keys.first() {
            other.keys.remove(0);
        }

        let is_same_cluster = self.cluster == other.cluster;
        let is_demanded = other.is_demanded || (is_same_cluster && self.is_demanded);
        if !is_same_cluster || other.stamp >= self.stamp {
            *self = other;
        }
        self.is_demanded = is_demanded;
    }
}

impl Wire for [u8; 32] {
    fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(self);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(reader.take(32)?[..].try_into().expect("32 bytes were taken"))
    }
}

impl Wire for NodeKey {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.0.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Wire::decode(reader).map(Self)
    }
}

fn decode_keys(reader: &mut Reader) -> Result<Vec<NodeKey>, Malformed> {
    let keys = Vec::decode(reader)?;
    if keys.len() > 2 { Err(Malformed("more than two node keys")) } else { Ok(keys) }
}

wire_structs! { KeyRing { cluster, stamp, keys = decode_keys, epoch, is_demanded, is_closed } }

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(stamp: Stamp, keys: &[u8]) -> KeyRing {
        let keys = keys.iter().map(|&byte| NodeKey([byte; 32])).collect();
        KeyRing { stamp, keys, ..KeyRing::default() }
    }

    #[test]
    fn a_retired_key_does_not_come_back() {
        for mut own in [ring((1, 2), &[2]), ring((1, 3), &[2, 3])] {
            own.adopt(ring((2, 1), &[1, 2]));
            assert_eq!(own, ring((2, 1), &[2]));
        }
    }

    #[test]
    fn members_of_format_1_share_a_provisional_key_that_a_leader_replaces() {
        let mut plain = ring((0, 0), &[]);
        let mut interrupted = ring((3, 1), &[7]);
        assert!(plain.add_provisional_key(Format::V1));
        assert!(interrupted.add_provisional_key(Format::V1));
        assert_eq!(interrupted.keys, [plain.keys[0].clone(), NodeKey([7; 32])]);
        assert!(!interrupted.add_provisional_key(Format::V1), "a second start adds nothing");
        assert!(!plain.is_demanded, "the older version could no longer start");
        assert_eq!(plain.next_change(4, 0, &[None]), Some(KeyChange::Draw(0)));

        let mut foreign = KeyRing::without_keys(1, Format::V1);
        assert!(foreign.add_provisional_key(Format::V1));
        assert_ne!(foreign.keys, plain.keys);
    }

    #[test]
    fn a_cluster_that_may_have_passwords_gets_no_provisional_key() {
        let mut newcomer = KeyRing { is_demanded: true, ..ring((1, 1), &[1]) };
        assert!(!newcomer.add_provisional_key(Format::V1));
        assert!(!KeyRing::without_keys(1, Format::V2).add_provisional_key(Format::V1));
        assert!(!ring((1, 1), &[1]).add_provisional_key(Format::V2));
    }

    #[test]
    fn each_term_counts_its_own_changes() {
        let mut own = ring((1, u64::MAX), &[1]);
        own.change(KeyChange::Draw(0), 2, [2; 32]);
        own.change(KeyChange::Retire, 2, [0; 32]);
        assert_eq!(own, ring((2, 2), &[2]));
    }
}
