//! Log entries, their ids, and the state that a node must keep across a restart.
//!
//! Entries, hard state and snapshot metadata have the same bytes in the journal and between
//! nodes. Numbers are little-endian, and lengths are u32:
//!
//! ```text
//! entry     | term u64 | index u64 | kind u8 | length u32 | payload … |
//!             kind 0: no-op (length 0)   1: command   2: membership
//!                  3: cluster format u8, has a secret u8, and if so the secret u128
//! hard      | term u64 | voted u8 | vote u128 | commit u64 |
//! snapshot  | term u64 | index u64 | membership … |
//! ```

use std::fmt;

use bytes::{BufMut, Bytes};

use super::membership::Membership;
use crate::util::encoding::{Malformed, Reader};
use crate::util::format::{Format, Secret, Stored};

const KIND_NOOP: u8 = 0;
const KIND_COMMAND: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;
const KIND_FORMAT: u8 = 3;

/// The id of a node: a random number that its data directory got when it was created.
///
/// A user can give a node's name to another machine, but an id is never reused. So the votes and
/// acknowledgements of one disk never count for another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u128);

impl fmt::Display for NodeId {
    /// `n7` for the small numbers that tests use, otherwise the first eight hex digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 < 1000 { write!(f, "n{}", self.0) } else { write!(f, "{:08x}", self.0 >> 96) }
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The id of a cluster: a random number chosen by the node that bootstrapped it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A Raft term. Each term has at most one leader.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// Terms and indexes are counted up from zero, so they never get this large. A larger one comes
/// from a faulty peer or file, and calculating with it could overflow.
const COUNTING_LIMIT: u64 = 1 << 62;

impl Term {
    /// Whether this is a term that a cluster can reach.
    pub fn is_sane(self) -> bool {
        self.0 < COUNTING_LIMIT
    }

    /// The next term.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{}", self.0)
    }
}

/// A position in the log. The first entry has index 1, and 0 is the position before it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

impl Index {
    /// Whether this is an index that a log can reach.
    pub fn is_sane(self) -> bool {
        self.0 < COUNTING_LIMIT
    }

    /// The next position.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The previous position. For 0 it is 0.
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "i{}", self.0)
    }
}

/// The id of an entry. No two different entries of a cluster's history have the same id.
///
/// The derived order compares terms first and then indexes. Voters use this order to decide whose
/// log is more up to date (Raft paper, section 5.4.1).
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term of the leader that created it.
    pub term: Term,
    /// The position in the log.
    pub index: Index,
}

impl EntryId {
    /// The position before the first entry.
    pub const ZERO: Self = Self { term: Term(0), index: Index(0) };

    /// Creates an id from plain numbers, for traces and tests.
    pub fn new(term: u64, index: u64) -> Self {
        Self { term: Term(term), index: Index(index) }
    }
}

impl fmt::Display for EntryId {
    /// `index@term`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

impl fmt::Debug for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The content of an entry.
#[derive(Clone, PartialEq, Eq)]
pub enum Payload {
    /// No content. A new leader commits such an entry to find out what is committed.
    Noop,
    /// A command for the state machine. Consensus doesn't look into it.
    Command(Bytes),
    /// A new configuration. A node uses it as soon as the entry is in its log.
    Membership(Membership),
    /// Raises the cluster format. This is not a command, because an older version stores commands
    /// without looking into them, and would end up with a log that it can't apply.
    Format {
        /// The format of all later entries.
        format: Format,
        /// The secret of a new cluster. `None` in an upgrade.
        secret: Option<Secret>,
    },
}

impl Payload {
    /// Approximate number of bytes in memory and on the wire.
    pub fn size(&self) -> usize {
        match self {
            Self::Noop => 0,
            Self::Command(bytes) => bytes.len(),
            Self::Membership(membership) => membership.size(),
            Self::Format { .. } => 1 + 1 + 16,
        }
    }

    /// The cluster format that this payload sets, if any.
    pub fn format(&self) -> Option<Format> {
        if let Self::Format { format, .. } = self { Some(*format) } else { None }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Noop => f.write_str("noop"),
            Self::Command(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) if text.len() <= 16 => write!(f, "{text:?}"),
                _ => write!(f, "{} bytes", bytes.len()),
            },
            Self::Membership(membership) => write!(f, "{membership}"),
            Self::Format { format, .. } => write!(f, "{format}"),
        }
    }
}

/// An entry of the log.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// The entry's term and index.
    pub id: EntryId,
    /// The entry's content.
    pub payload: Payload,
}

impl Entry {
    /// Number of bytes of an entry without its payload.
    pub const OVERHEAD: usize = 8 + 8 + 1 + 4;

    /// Approximate number of bytes in memory and on the wire.
    pub fn size(&self) -> usize {
        Self::OVERHEAD + self.payload.size()
    }

    /// Appends the bytes described in the module's documentation.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        match &self.payload {
            Payload::Noop => self.encode_with(KIND_NOOP, &[], buffer),
            Payload::Command(bytes) => self.encode_with(KIND_COMMAND, bytes, buffer),
            Payload::Membership(membership) => {
                let mut bytes = Vec::new();
                membership.encode(&mut bytes);
                self.encode_with(KIND_MEMBERSHIP, &bytes, buffer);
            }
            Payload::Format { format, secret } => {
                let mut bytes = vec![format.0];
                Secret::encode(*secret, &mut bytes);
                self.encode_with(KIND_FORMAT, &bytes, buffer);
            }
        }
    }

    /// Appends the entry with an encoded payload of this kind. The fields before that are appended
    /// in one step, because a leader encodes each entry for its disk and for every follower.
    #[inline]
    fn encode_with(&self, kind: u8, payload: &[u8], buffer: &mut Vec<u8>) {
        let length = u32::try_from(payload.len()).expect("all limits on sizes are far below 4 GiB");
        let mut head = [0; Self::OVERHEAD];
        head[..8].copy_from_slice(&self.id.term.0.to_le_bytes());
        head[8..16].copy_from_slice(&self.id.index.0.to_le_bytes());
        head[16] = kind;
        head[17..].copy_from_slice(&length.to_le_bytes());

        buffer.extend_from_slice(&head);
        buffer.extend_from_slice(payload);
    }

    /// Reads one entry. A command shares the reader's memory.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let id = decode_id(reader)?;
        let kind = reader.u8()?;
        let bytes = reader.bytes()?;

        let payload = match kind {
            KIND_NOOP if bytes.is_empty() => Payload::Noop,
            KIND_NOOP => return Err(Malformed("no-op entry with a payload")),
            KIND_COMMAND => Payload::Command(bytes),
            KIND_MEMBERSHIP => {
                let mut inner = Reader::new(bytes);
                let membership = Membership::decode(&mut inner)?;
                inner.finish()?;
                Payload::Membership(membership)
            }
            KIND_FORMAT => {
                let mut inner = Reader::new(bytes);
                let format = Format::decode(&mut inner)?;
                let secret = Secret::decode(&mut inner)?;
                inner.finish()?;
                if !format.has(Stored::FormatEntries) {
                    return Err(Malformed("no entry sets format 1"));
                }
                Payload::Format { format, secret }
            }
            _ => return Err(Malformed("unknown kind of entry")),
        };
        Ok(Self { id, payload })
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:?}", self.id, self.payload)
    }
}

/// The state that a node must keep across a restart, besides its log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The node that this one voted for in that term.
    pub vote: Option<NodeId>,
    /// The commit index when this was written. After a restart the node can apply entries up to
    /// here at once. It may be out of date, so the node never syncs the disk only to update it.
    pub commit: Index,
}

impl HardState {
    /// Appends the bytes described in the module's documentation.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.put_u64_le(self.term.0);
        buffer.put_u8(u8::from(self.vote.is_some()));
        buffer.put_u128_le(self.vote.map_or(0, |node| node.0));
        buffer.put_u64_le(self.commit.0);
    }

    /// Reads what [`HardState::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let term = Term(decode_number(reader)?);
        let voted = reader.bool()?;
        let node = NodeId(reader.u128()?);
        let commit = Index(decode_number(reader)?);
        Ok(Self { term, vote: voted.then_some(node), commit })
    }
}

/// What consensus needs to know about a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The configuration in force at that entry.
    pub membership: Membership,
}

impl SnapshotMeta {
    /// Appends the bytes described in the module's documentation.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        encode_id(self.last, buffer);
        self.membership.encode(buffer);
    }

    /// Reads what [`SnapshotMeta::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let last = decode_id(reader)?;
        let membership = Membership::decode(reader)?;
        Ok(Self { last, membership })
    }
}

/// Appends the term and the index.
pub fn encode_id(id: EntryId, buffer: &mut Vec<u8>) {
    buffer.put_u64_le(id.term.0);
    buffer.put_u64_le(id.index.0);
}

/// Reads what [`encode_id`] wrote.
pub fn decode_id(reader: &mut Reader) -> Result<EntryId, Malformed> {
    let term = Term(decode_number(reader)?);
    let index = Index(decode_number(reader)?);
    Ok(EntryId { term, index })
}

/// Reads a term, an index or a clock reading, and refuses one to which additions could overflow.
pub(crate) fn decode_number(reader: &mut Reader) -> Result<u64, Malformed> {
    let number = reader.u64()?;
    if number >= COUNTING_LIMIT {
        return Err(Malformed("a number is too large"));
    }
    Ok(number)
}

/// Counts the first entries that fit in `limit_bytes`. The very first counts even if it is larger.
pub(super) fn count_fitting<'a>(
    entries: impl IntoIterator<Item = &'a Entry>,
    limit_bytes: usize,
) -> usize {
    let mut count = 0;
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.size();
        if bytes > limit_bytes && count > 0 {
            break;
        }
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::membership::Member;

    #[test]
    fn ids_are_ordered_by_term_and_then_by_index() {
        assert!(EntryId::new(2, 1) > EntryId::new(1, 9), "a later term is greater");
        assert!(EntryId::new(2, 3) > EntryId::new(2, 2), "in one term, a higher index is greater");
    }

    #[test]
    fn encoding_and_decoding_returns_the_same_entry() {
        let mut membership = Membership::default();
        membership.insert(NodeId(7), Member::test("a", true));
        let payloads = [
            Payload::Noop,
            Payload::Command(Bytes::from_static(b"x")),
            Payload::Membership(membership.clone()),
        ];
        for payload in payloads {
            let entry = Entry { id: EntryId::new(3, 4), payload };
            let mut bytes = Vec::new();
            entry.encode(&mut bytes);
            let mut reader = Reader::new(bytes.into());
            assert_eq!(Entry::decode(&mut reader), Ok(entry));
            reader.finish().unwrap();
        }

        let meta = SnapshotMeta { last: EntryId::new(1, 2), membership };
        let mut bytes = Vec::new();
        meta.encode(&mut bytes);
        assert_eq!(SnapshotMeta::decode(&mut Reader::new(bytes.into())), Ok(meta));
    }

    #[test]
    fn a_stored_term_or_index_that_could_overflow_is_refused() {
        let largest = COUNTING_LIMIT - 1;
        let cases = [(largest, largest, true), (largest + 1, 1, false), (1, u64::MAX, false)];
        for (term, index, is_valid) in cases {
            let mut id = Vec::new();
            encode_id(EntryId::new(term, index), &mut id);
            assert_eq!(decode_id(&mut Reader::new(id.into())).is_ok(), is_valid);

            let mut state = Vec::new();
            HardState { term: Term(term), vote: None, commit: Index(index) }.encode(&mut state);
            assert_eq!(HardState::decode(&mut Reader::new(state.into())).is_ok(), is_valid);
        }
    }

    #[test]
    fn no_vote_differs_from_a_vote_for_node_zero() {
        for vote in [None, Some(NodeId(0)), Some(NodeId(u128::MAX))] {
            let state = HardState { term: Term(5), vote, commit: Index(9) };
            let mut bytes = Vec::new();
            state.encode(&mut bytes);
            assert_eq!(HardState::decode(&mut Reader::new(bytes.into())), Ok(state));
        }
    }

    #[test]
    fn the_entry_that_raises_the_format_has_fixed_bytes() {
        let with_secret = [&[3, 18, 0, 0, 0, 2, 1, 9][..], &[0; 15]].concat();
        for (secret, expected) in
            [(None, vec![3, 2, 0, 0, 0, 2, 0]), (Some(Secret(9)), with_secret)]
        {
            let payload = Payload::Format { format: Format::V2, secret };
            let entry = Entry { id: EntryId::new(3, 4), payload };
            let mut bytes = Vec::new();
            entry.encode(&mut bytes);
            assert_eq!(bytes[16..], expected);
            assert_eq!(Entry::decode(&mut Reader::new(bytes.clone().into())), Ok(entry));

            for invalid in [0, 1, Format::NEWEST.0 + 1] {
                bytes[Entry::OVERHEAD] = invalid;
                assert!(
                    Entry::decode(&mut Reader::new(bytes.clone().into())).is_err(),
                    "{invalid}"
                );
            }
        }
    }
}
