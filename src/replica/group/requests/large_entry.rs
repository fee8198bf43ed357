//! Copies a long list of keys into the memory of its future entry, a piece in each turn.
//!
//! An entry is one byte string, and copying 20 MB into new memory takes 10 ms or more. So a request
//! with such a list waits in the router's queue until the copy is complete. It is admitted and
//! stamped only then, and the few other bytes of its proposal are written around the list.

use bytes::Bytes;

use crate::fsm::{Action, Origin, Proposal};
use crate::request::{Batch, Command};
use crate::util::encoding::encode_around;

/// The number of bytes that are copied in a turn.
const COPIED_BYTES: usize = 128 << 10;

/// The room before and after the list, for the other bytes of a proposal.
const MARGIN_BYTES: usize = 256;

/// The entry that is being prepared. There is only one at a time, which limits the work of a turn.
#[derive(Debug, Default)]
pub struct Draft {
    /// The list of the request; empty if there is none.
    list: Bytes,
    /// A margin, and the part of the list that is copied.
    entry: Vec<u8>,
    /// Whether a piece was copied in this turn.
    has_grown: bool,
}

impl Draft {
    /// Copies the next piece of a list, if that is due. Returns whether its request has to wait.
    pub fn prepare(&mut self, list: &Bytes) -> bool {
        if list.len() <= COPIED_BYTES {
            return false;
        }

        if self.list.is_empty() {
            self.list = list.clone();
            self.entry = Vec::with_capacity(list.len() + 2 * MARGIN_BYTES);
            self.entry.resize(MARGIN_BYTES, 0);
        }

        if self.is_for(list) && !self.has_grown {
            self.has_grown = true;
            let rest = &list[self.entry.len() - MARGIN_BYTES..];
            self.entry.extend_from_slice(&rest[..rest.len().min(COPIED_BYTES)]);
        }
        !self.has_all_of(list)
    }

    /// Keeps the draft through a turn that had no time for its request.
    pub fn keep(&mut self) {
        self.has_grown = true;
    }

    fn is_for(&self, list: &[u8]) -> bool {
        !list.is_empty() && std::ptr::eq(&self.list[..], list)
    }

    fn has_all_of(&self, list: &[u8]) -> bool {
        self.is_for(list) && self.entry.len() == MARGIN_BYTES + list.len()
    }

    /// Returns the encoding of a proposal with its origin, if its list is the one that was
    /// prepared.
    pub fn finish(&mut self, origin: Option<Origin>, proposal: &Proposal) -> Option<Bytes> {
        let Action::Run { batch, .. } = &proposal.action else { return None };
        let many = batch.many().filter(|many| self.has_all_of(many.list()))?;

        let (before, after) = encode_around(many.list().len(), |stand_in| {
            let mut proposal = proposal.clone();
            if let Action::Run { batch, .. } = &mut proposal.action {
                *batch = Batch::of(Command::Many(many.with_stand_in(stand_in)));
            }
            let mut buffer = Vec::new();
            proposal.encode_after(origin, &mut buffer);
            buffer
        });

        let start = MARGIN_BYTES.checked_sub(before.len())?;
        let mut entry = std::mem::take(&mut self.entry);
        self.list = Bytes::new();
        entry[start..MARGIN_BYTES].copy_from_slice(&before);
        entry.extend_from_slice(&after);
        Some(Bytes::from(entry).slice(start..))
    }

    /// Drops the draft if its request has stopped waiting, for example because it was refused.
    /// Returns whether a request may wait for the next turn. One whose copy is complete waits for
    /// something else.
    pub fn end_turn(&mut self) -> bool {
        let has_grown = std::mem::take(&mut self.has_grown);
        let is_abandoned = !has_grown && !self.list.is_empty();
        if is_abandoned {
            *self = Self::default();
        }
        (has_grown && !self.has_all_of(&self.list)) || is_abandoned
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Many, SessionStamp, Verb};

    /// Returns a command whose list has two and a half pieces.
    fn many(byte: u8) -> Many {
        let names: Vec<_> = (0..5).map(|i| vec![byte + i; COPIED_BYTES / 2]).collect();
        Many::new(Verb::Delete, 3, names.iter().map(Vec::as_slice)).unwrap()
    }

    fn proposal(many: &Many, session: Option<SessionStamp>) -> Proposal {
        let batch = Batch::of(Command::Many(many.clone()));
        Proposal { stamp_ms: 7, action: Action::Run { batch, session } }
    }

    #[test]
    fn a_turn_copies_one_piece_and_the_result_is_the_usual_encoding() {
        let mut draft = Draft::default();
        let many = many(0);
        let forwarded = (
            Some(SessionStamp { session: 5, sequence: 6 }),
            Some(Origin { node: 1, run: 2, number: 3 }),
        );

        for (session, origin) in [(None, None), forwarded] {
            let proposal = proposal(&many, session);
            let mut usual = Vec::new();
            proposal.encode_after(origin, &mut usual);
            for _ in 0..2 {
                assert!(draft.prepare(many.list()) && draft.prepare(many.list()));
                assert!(draft.finish(None, &proposal).is_none() && draft.end_turn());
            }

            assert!(!draft.prepare(many.list()));
            assert!(draft.finish(origin, &proposal) == Some(usual.into()));
            assert!(draft.end_turn() && !draft.end_turn());
        }
    }

    #[test]
    fn another_list_waits_until_the_first_is_given_up() {
        let mut draft = Draft::default();
        let first = many(0);
        let second = many(9);
        for is_last in [false, false, true] {
            assert_eq!(draft.prepare(first.list()), !is_last);
            assert!(draft.prepare(second.list()));
            assert!(draft.finish(None, &proposal(&second, None)).is_none());
            assert_eq!(draft.end_turn(), !is_last);
        }

        let turns = (1..9).find(|_| !(draft.prepare(second.list()) && draft.end_turn()));
        assert_eq!(turns, Some(4));
        assert!(
            draft.finish(None, &proposal(&second, None)) == Some(proposal(&second, None).encode())
        );
    }
}
