//! The encrypted part of a handshake: its messages, the proofs of the node key, and who is let in.
//!
//! After the challenge, the node that connects sends its own X25519 key of 32 bytes. Both sides
//! derive a [`Binding`] from the shared secret, both keys, and the hello, which names both nodes.
//! Proofs depend on it, so they are worthless on any other connection.
//!
//! ```text
//!  message  length u32 | step, encrypted with ChaCha20-Poly1305; the nonce counts the messages
//!
//!  always     -> Open        <- Proofs
//!  link       a seal      <- Welcome     then frames follow, unless the hello was a probe
//!  join       an admission and -> Done, unless a key was proved     <- Done
//!  delivery   <- Done, or an admission      -> Ring        <- Stored
//!  rebuild    without a key, an admission that ends with <- Done     -> Rebuild
//!             <- Role and -> Done, for a running member     <- Done
//!  inspection <- LastEntry, if the hello names the cluster of the node
//!  question   a login, unless a key was proved      <- JoinState
//!  bootstrap  a login      <- Done      -> Offer    <- Done
//!  invitation a login      <- Done      -> Invitation     <- Done; nothing if a key was proved
//!  tunnel     -> Signatures      a seal and <- Signatures, or <- Dismissal
//!  seal       <- Seal and a TLS handshake, within which all else follows; nothing for a probe,
//!             or a connection with certificates
//!  login      an admission without its last step
//!  admission  newcomer: Apply   member: Answers   newcomer: Chosen, Password   member: Ring
//!             A cluster without authentication answers Apply with Ring.
//! ```
//!
//! `Failed` can take the place of any step, and ends the connection.
//!
//! An attacker can't prevent a seal: a changed hello gives another binding, and a dropped step
//! leaves the next one with the wrong nonce.

use bytes::{Buf, Bytes, BytesMut};
use ring::{aead, hmac};
use subtle::ConstantTimeEq;

use super::join_state::{JoinState, decode_voters};
use super::{Hello, PeerError};
use crate::replica::group::{KeyRing, Stamp};
use crate::request::RebuildReason;
use crate::request::security::MAX_PASSWORD_BYTES;
use crate::util::encoding::{Malformed, Reader, Wire, put_bytes, wire_enum};

/// The largest encrypted message.
const LIMIT_BYTES: usize = MAX_PASSWORD_BYTES + 4096;

/// A MAC that shows the knowledge of a key.
pub type Proof = [u8; 32];

/// The reason for which a node connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// It wants to send frames, or only probes.
    Link,
    /// It asks to be a member, at the address in its hello.
    Join,
    /// It is the leader, and delivers its key ring.
    Deliver,
    /// It has this node in its `--join` list, and asks who this node is and whether it has a
    /// cluster.
    Ask,
    /// It wants to bootstrap a cluster with this node.
    Found,
    /// It asks whether a node of the cluster in its hello is there. It needs no key for that.
    Inspect,
    /// It asks whether it may set its data aside.
    Rebuild,
    /// It leads another cluster, to which an administrator adds this node.
    Invite,
    /// It belongs to another shard, and opens a tunnel.
    Tunnel,
}

wire_enum! { Intent, "unknown intent of a connection";
    0 (Intent::Link);
    1 (Intent::Join);
    2 (Intent::Deliver);
    3 (Intent::Ask);
    4 (Intent::Found);
    5 (Intent::Inspect);
    6 (Intent::Rebuild);
    7 (Intent::Invite);
    8 (Intent::Tunnel);
}

/// An encrypted message. It has no `Debug`, because it may hold a password.
#[derive(Clone, PartialEq, Eq)]
pub enum Step {
    /// The intent of the node that connects, and a proof for each of its keys.
    Open(Intent, Vec<Proof>),
    /// The proofs of the node that accepts; none for an unauthenticated node.
    Proofs(Vec<Proof>),
    /// An encoded [`Welcome`](super::Welcome).
    Welcome(Bytes),
    /// A user, whether the sender would trust a cluster without authentication, and its SPAKE2
    /// messages.
    Apply(String, bool, Vec<Bytes>),
    /// For each of these messages, the member's own, and a proof of the resulting key.
    Answers(Vec<(Bytes, Proof)>),
    /// The position of the answer with the correct proof. Its key encrypts all further steps.
    Chosen(u8),
    /// The password itself.
    Password(Bytes),
    /// The node keys.
    Ring(KeyRing),
    /// The stamp of the ring on the sender's disk.
    Stored(Stamp),
    /// The term and the index of the last entry in the sender's log.
    LastEntry(u64, u64),
    /// The reason why the sender wants to set its data aside.
    Rebuild(RebuildReason),
    /// The sender agrees.
    Done,
    /// The sender gives up, for this reason.
    Failed(String),
    /// The sender's identity, and whether it belongs to a cluster.
    Standing(JoinState),
    /// The voters of a new cluster in ascending order, and its node key.
    Offer(Vec<u128>, KeyRing),
    /// The name of the node that is to leave its unused cluster; empty if any will do.
    Invitation(String),
    /// A signature of the binding by each key of the sender's shard.
    Signatures(Vec<Bytes>),
    /// The sender's map lacks the shard that opens a tunnel. This has the sender's encoded view of
    /// that shard, and a signature of this view and of the binding by each key of the sender's
    /// shard.
    Dismissal(Bytes, Vec<Bytes>),
    /// Whether the member that asks for a rebuild is a read replica.
    Role(bool),
    /// Both nodes now begin TLS on this connection, with the keys of [`Binding::seal_seed`].
    Seal,
}

wire_enum! { Step, "unknown step of a handshake";
    0 (Step::Open(intent, proofs)) intent, proofs;
    1 (Step::Proofs(proofs)) proofs;
    2 (Step::Welcome(welcome)) welcome;
    3 (Step::Apply(user, trusts_open, shares)) user, trusts_open, shares;
    4 (Step::Answers(answers)) answers;
    5 (Step::Chosen(position)) position;
    6 (Step::Password(password)) password;
    7 (Step::Ring(ring)) ring;
    8 (Step::Stored(stamp)) stamp;
    9 (Step::Done);
    10 (Step::Failed(reason)) reason;
    11 (Step::Standing(join_state)) join_state;
    12 (Step::Offer(voters, ring)) voters = decode_voters, ring;
    13 (Step::LastEntry(term, index)) term, index;
    14 (Step::Rebuild(reason)) reason;
    15 (Step::Invitation(name)) name;
    16 (Step::Signatures(all)) all;
    17 (Step::Dismissal(view, signatures)) view, signatures;
    18 (Step::Role(is_read_replica)) is_read_replica;
    19 (Step::Seal);
}

/// An end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The node that connects.
    Dialer,
    /// The node that accepts.
    Acceptor,
}

fn mac(key: &[u8], parts: &[&[u8]]) -> Proof {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.concat());
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// A secret that only the two ends of one connection know.
#[derive(Clone, Copy)]
pub struct Binding([u8; 32]);

impl Binding {
    /// The text that a node signs for its shard, in a tunnel from one shard to another.
    pub(crate) fn to_sign(self, side: Side, shards: [u128; 2]) -> Vec<u8> {
        [&b"tunnel"[..], &[side as u8], shards.map(u128::to_le_bytes).as_flattened(), &self.0]
            .concat()
    }

    /// Derives it from the result of the key exchange, and from everything that was sent before.
    pub fn new(shared: &[u8], hello: &Hello, challenge: &[u8; 32], response: &[u8; 32]) -> Self {
        Self(mac(shared, &[b"raftcache handshake", challenge, response, &hello.encode()]))
    }

    /// Proves each key of a ring.
    pub fn prove(&self, side: Side, ring: &KeyRing) -> Vec<Proof> {
        let parts: [&[u8]; 4] = [b"node key", &[side as u8], &ring.cluster.to_le_bytes(), &self.0];
        ring.keys.iter().map(|key| mac(&key.0, &parts)).collect()
    }

    /// Whether that side has proved any key of a ring.
    pub fn verify(&self, side: Side, ring: &KeyRing, proofs: &[Proof]) -> bool {
        let is_given =
            |expected: &Proof| proofs.iter().take(2).any(|proof| proof.ct_eq(expected).into());
        self.prove(side, ring).iter().any(is_given)
    }

    /// The seed of the key with which a side identifies itself in the TLS of a sealed connection.
    pub fn seal_seed(&self, side: Side) -> [u8; 32] {
        mac(&self.0, &[b"seal", &[side as u8]])
    }

    /// Proves a key that SPAKE2 has agreed on.
    pub fn confirm(&self, key: &[u8]) -> Proof {
        mac(key, &[b"confirmation", &self.0])
    }
}

/// Encrypts and decrypts the steps at one end of a connection.
pub struct Channel {
    /// The secret of the connection.
    pub binding: Binding,
    side: Side,
    /// The number of messages that each side has sent.
    counts: [u64; 2],
}

impl Channel {
    /// Starts a channel on which nothing was sent yet.
    pub fn new(binding: Binding, side: Side) -> Self {
        Self { binding, side, counts: [0; 2] }
    }

    /// Makes all further steps depend on this key as well.
    pub fn mix(&mut self, key: &[u8]) {
        self.binding = Binding(mac(key, &[b"next binding", &self.binding.0]));
    }

    fn next_cipher(&mut self, sender: usize) -> (aead::LessSafeKey, aead::Nonce) {
        let key = mac(&self.binding.0, &[b"cipher", &[sender as u8]]);
        let key = aead::UnboundKey::new(&aead::CHACHA20_POLY1305, &key).expect("it has 32 bytes");

        let mut nonce = [0; aead::NONCE_LEN];
        nonce[..8].copy_from_slice(&self.counts[sender].to_le_bytes());
        self.counts[sender] += 1;
        (aead::LessSafeKey::new(key), aead::Nonce::assume_unique_for_key(nonce))
    }

    /// Returns the message for an encoded step.
    pub fn seal(&mut self, mut step: Vec<u8>) -> Vec<u8> {
        let (key, nonce) = self.next_cipher(self.side as usize);
        key.seal_in_place_append_tag(nonce, aead::Aad::empty(), &mut step).expect("it is small");

        let mut message = Vec::new();
        put_bytes(&mut message, &step);
        message
    }

    /// Takes a message off the front of `input`, or returns `None` while it is incomplete.
    pub fn open(&mut self, input: &mut BytesMut) -> Result<Option<Step>, PeerError> {
        let Some(mut head) = input.get(..4) else { return Ok(None) };
        let size = head.get_u32_le() as usize;
        if size > LIMIT_BYTES {
            return Err(PeerError::OverLimit { size, limit: LIMIT_BYTES });
        }
        if input.len() < 4 + size {
            return Ok(None);
        }

        let mut body = input.split_to(4 + size).split_off(4);
        let other_side = 1 - self.side as usize;
        let (key, nonce) = self.next_cipher(other_side);
        let decrypted = key.open_in_place(nonce, aead::Aad::empty(), &mut body);
        let plain = decrypted.map_err(|_| PeerError::Checksum)?;

        let mut reader = Reader::new(plain.to_vec().into());
        let step = Step::decode(&mut reader)?;
        reader.finish()?;
        Ok(Some(step))
    }
}
