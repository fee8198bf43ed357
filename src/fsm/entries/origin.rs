//! The origin of a forwarded write. From format 2 on, it precedes the proposal in the entry.
//!
//! ```text
//! origin | the byte 2 | node u128 | run u64 | number u64 |
//! ```
//!
//! It has no effect on the state. The node that has forwarded the write recognizes the entry by it,
//! and so learns the outcome even if the leader never replies.

use bytes::{Buf, BufMut};

/// The first byte. That of a proposal is its version, which is 1.
const MARK: u8 = 2;
const LENGTH: usize = 1 + 16 + 8 + 8;

/// Identifies a forwarded write among all writes that any process has ever sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// The id of the node that has forwarded the write.
    pub node: u128,
    /// The process instance of that node, which changes with each restart.
    pub run: u64,
    /// The number of the request in that process instance.
    pub number: u64,
}

impl Origin {
    /// Appends the encoding to a buffer.
    pub(super) fn encode_to(&self, buffer: &mut Vec<u8>) {
        buffer.put_u8(MARK);
        buffer.put_u128_le(self.node);
        buffer.put_u64_le(self.run);
        buffer.put_u64_le(self.number);
    }

    /// The origin that the command of an entry begins with, if any.
    pub fn of(command: &[u8]) -> Option<Self> {
        let mut fields = command.get(1..Self::length_in(command))?;
        let node = fields.get_u128_le();
        let run = fields.get_u64_le();
        let number = fields.get_u64_le();
        Some(Self { node, run, number })
    }

    /// Number of bytes before the proposal in the command of an entry.
    pub(super) fn length_in(command: &[u8]) -> usize {
        if command.len() >= LENGTH && command[0] == MARK { LENGTH } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::fsm::{Action, Proposal};
    use crate::request::{Batch, Command, Key, SecurityChange};

    const ORIGIN: Origin = Origin { node: 1, run: 2, number: 3 };

    fn with_origin(action: Action) -> (Proposal, Bytes) {
        let proposal = Proposal { stamp_ms: 7, action };
        let mut bytes = Vec::new();
        proposal.encode_after(Some(ORIGIN), &mut bytes);
        (proposal, bytes.into())
    }

    #[test]
    fn the_proposal_behind_an_origin_is_found() {
        let batch = Batch::of(Command::Delete(Key::new("k")));
        let (proposal, bytes) = with_origin(Action::Run { batch, session: None });
        assert_eq!((Origin::of(&bytes), Origin::of(&proposal.encode())), (Some(ORIGIN), None));
        assert_eq!(Proposal::first_key(&bytes), Some((0, &b"k"[..])));
        assert_eq!(Proposal::decode(bytes.clone()), Ok(proposal));
        for length in 0..bytes.len() {
            assert!(Proposal::decode(bytes.slice(..length)).is_err(), "{length} bytes");
            assert_eq!(Origin::of(&bytes[..length]).is_some(), length >= LENGTH);
        }
    }

    /// A starting node authorises its clients by the security changes in its log.
    #[test]
    fn a_forwarded_change_of_security_is_found() {
        let change = SecurityChange::RequireTls(true);
        let (_, bytes) = with_origin(Action::Secure { change: change.clone(), by: None });
        assert_eq!(Proposal::security_change(&bytes), Some(change));
    }
}
