//! The encoding of a configuration, in log entries and snapshots.

use bytes::BufMut;

use super::{Member, Membership, Replacement, remember};
use crate::raft::entry::NodeId;
use crate::util::encoding::{Malformed, Reader, put_bytes};

/// This bit in the encoded number of members says that replacements and removed nodes follow.
const HAS_RECORDS: u32 = 1 << 31;

/// The bytes that encode the role of a member.
const LEARNER: u8 = 0;
const VOTER: u8 = 1;
const READ_REPLICA: u8 = 2;

impl Membership {
    /// Number of bytes of the encoding.
    pub fn size(&self) -> usize {
        let member_size = |member: &Member| {
            let texts = member.name.len() + member.peer_address.len() + member.client_address.len();
            16 + 1 + 3 * 4 + texts
        };
        let members = 4 + self.members.values().map(member_size).sum::<usize>();
        if !self.has_records() {
            return members;
        }

        let replacements = 4 + (16 + 16 + 1) * self.replacements.len();
        let removed = 4 + 16 * self.removed.len();
        members + replacements + removed
    }

    /// Appends the number of members (u32), then for each member its id (u128), its role (u8: 0
    /// learner, 1 voter, 2 read replica), its name, peer address and client address.
    ///
    /// If the highest bit of that number is set, two lists follow, each after its length (u32): the
    /// replacements (new id u128, old id u128, is requested u8), and the removed ids (u128).
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        let count =
            u32::try_from(self.members.len()).expect("a configuration has at most LIMIT members");
        buffer.put_u32_le(if self.has_records() { count | HAS_RECORDS } else { count });
        for (node, member) in self.iter() {
            buffer.put_u128_le(node.0);
            let learner = if self.is_read_replica(node) { READ_REPLICA } else { LEARNER };
            buffer.put_u8(if member.voter { VOTER } else { learner });
            put_bytes(buffer, member.name.as_bytes());
            put_bytes(buffer, member.peer_address.as_bytes());
            put_bytes(buffer, member.client_address.as_bytes());
        }

        if self.has_records() {
            buffer.put_u32_le(self.replacements.len() as u32);
            for (new, replacement) in &self.replacements {
                buffer.put_u128_le(new.0);
                buffer.put_u128_le(replacement.old.0);
                buffer.put_u8(u8::from(replacement.is_requested));
            }

            buffer.put_u32_le(self.removed.len() as u32);
            for node in &self.removed {
                buffer.put_u128_le(node.0);
            }
        }
    }

    /// Reads what [`Membership::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let head = reader.u32()?;
        let count = (head & !HAS_RECORDS) as usize;
        if count > Self::LIMIT {
            return Err(Malformed("too many members"));
        }

        let mut membership = Self::default();
        for _ in 0..count {
            let node = NodeId(reader.u128()?);
            let role = reader.u8()?;
            // A forged entry could list an id twice, and so make it both a read replica and a voter.
            if role > READ_REPLICA || membership.is_read_replica(node) {
                return Err(Malformed("invalid role of a member"));
            }
            if role == READ_REPLICA {
                membership.read_replicas.insert(node);
            }

            let voter = role == VOTER;
            let name = reader.string()?;
            let peer_address = reader.string()?;
            let client_address = reader.string()?;
            membership.insert(node, Member { name, peer_address, client_address, voter });
        }

        if head & HAS_RECORDS != 0 {
            membership.decode_records(reader)?;
        }
        Ok(membership)
    }

    fn decode_records(&mut self, reader: &mut Reader) -> Result<(), Malformed> {
        for _ in 0..reader.count(16 + 16 + 1)? {
            let new = NodeId(reader.u128()?);
            let old = NodeId(reader.u128()?);
            if new == old || !self.contains(new) || !self.contains(old) {
                return Err(Malformed("a replacement isn't between two members"));
            }
            self.replacements.insert(new, Replacement { old, is_requested: reader.bool()? });
        }

        for _ in 0..reader.count(16)? {
            remember(&mut self.removed, NodeId(reader.u128()?));
        }
        Ok(())
    }
}
