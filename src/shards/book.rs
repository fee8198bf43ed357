//! The guest's side of its [books of receipts](crate::request::shards::receipts) in one shard.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::errors::{interrupted, unknown};
use crate::fsm::sessions::reply;
use crate::group::Ticket;
use crate::mutants::{self, Mutant};
use crate::raft::Time;
use crate::request::shards::receipts::{Receipt, SealedBook, WINDOW};
use crate::request::{Reply, SessionStamp};

/// A book that had no write for this long is replaced, well before its shard would let it expire.
const MAX_IDLE: Duration = Duration::from_secs(20 * 60);

/// The book in which new writes get their receipts.
#[derive(Debug)]
struct OpenBook {
    id: u64,
    last_number: u64,
    used_at: Time,
}

/// A write whose tunnel has broken.
#[derive(Debug)]
struct LostWrite {
    receipt: Receipt,
    /// The time at which its outcome counts as unknown.
    deadline: Time,
}

/// The books of this node in one shard.
#[derive(Debug, Default)]
pub struct Books {
    open: Option<OpenBook>,
    /// The receipts of the writes whose replies are awaited.
    awaited: BTreeSet<Receipt>,
    lost: BTreeMap<Ticket, LostWrite>,
}

impl Books {
    /// Returns the receipt and the stamp for a write. Without a book that has room, the write has to
    /// go without: waiting would make the book a new reason for failures.
    pub fn issue(&mut self, now: Time) -> Option<(Receipt, SessionStamp)> {
        let oldest = self.oldest_awaited()?;
        let book = self.open.as_mut()?;
        let receipt = Receipt { book: book.id, number: book.last_number + 1 };
        if receipt.number - oldest >= WINDOW {
            return None;
        }
        book.last_number = receipt.number;
        book.used_at = now;
        self.awaited.insert(receipt);
        Some((receipt, receipt.stamp(oldest)))
    }

    /// The number of the oldest write in the open book that has no reply, or else of the next write.
    fn oldest_awaited(&self) -> Option<u64> {
        let book = self.open.as_ref()?;
        let from_start = self.awaited.range(Receipt { book: book.id, number: 0 }..).next();
        let oldest = from_start.filter(|receipt| receipt.book == book.id);
        Some(oldest.map_or(book.last_number + 1, |receipt| receipt.number))
    }

    /// Notes that a write has its reply, or that its client no longer waits for one.
    pub fn forget(&mut self, receipt: Receipt) {
        self.awaited.remove(&receipt);
    }

    /// Notes that the shard has refused a write, because its book is sealed or has expired.
    pub fn abandon(&mut self, book: u64) {
        self.open.take_if(|open| open.id == book);
    }

    /// Notes that the tunnel of a write has broken.
    pub fn lose(&mut self, ticket: Ticket, receipt: Receipt, deadline: Time) {
        self.lost.insert(ticket, LostWrite { receipt, deadline });
    }

    /// Whether a write waits until its book is sealed.
    pub fn has_lost_writes(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns the books to seal, if a new book has to be opened now.
    pub fn due_renewal(&self, now: Time) -> Option<Vec<u64>> {
        let is_usable =
            self.open.as_ref().zip(self.oldest_awaited()).is_some_and(|(book, oldest)| {
                // One write can wait for as long as its client doesn't read, and blocks the window.
                book.last_number + 1 - oldest < WINDOW / 2 && now.since(book.used_at) < MAX_IDLE
            });
        if is_usable && self.lost.is_empty() {
            return None;
        }
        let books: BTreeSet<u64> = self.lost.values().map(|write| write.receipt.book).collect();
        Some(books.into_iter().collect())
    }

    /// Takes the result of a renewal that has asked to seal the books `asked`. Returns the replies
    /// to their lost writes.
    pub fn renew(
        &mut self,
        now: Time,
        opened: u64,
        asked: &[u64],
        sealed: &[SealedBook],
    ) -> Vec<(Ticket, Reply)> {
        self.open = Some(OpenBook { id: opened, last_number: 0, used_at: now });
        self.end_lost(|write| {
            let Receipt { book, number } = write.receipt;
            let contents = sealed.iter().find(|contents| contents.book == book);
            // A book that has expired has forgotten its writes.
            let reply = || contents.map_or_else(unknown, |contents| reply_in(contents, number));
            asked.contains(&book).then(reply)
        })
    }

    /// Returns the replies to the lost writes whose shard hasn't answered in time.
    pub fn expire(&mut self, now: Time) -> Vec<(Ticket, Reply)> {
        self.end_lost(|write| (write.deadline <= now).then(unknown))
    }

    fn end_lost(&mut self, reply_to: impl Fn(&LostWrite) -> Option<Reply>) -> Vec<(Ticket, Reply)> {
        let mut replies = Vec::new();
        self.lost.retain(|&ticket, write| {
            let Some(reply) = reply_to(write) else { return true };
            self.awaited.remove(&write.receipt);
            replies.push((ticket, reply));
            false
        });
        replies
    }

    /// The time at which [`Self::expire`] has more to do.
    pub fn wake_at(&self) -> Option<Time> {
        self.lost.values().map(|write| write.deadline).min()
    }
}

/// The reply to a write, by the contents of its sealed book.
fn reply_in(book: &SealedBook, number: u64) -> Reply {
    if mutants::on(Mutant::ReceiptsIgnored) {
        return interrupted();
    }
    if number <= book.floor {
        return unknown();
    }
    let Ok(place) = book.executed.binary_search_by_key(&number, |&(number, _)| number) else {
        return interrupted();
    };
    let (_, kept) = &book.executed[place];
    kept.clone().and_then(|bytes| reply::decode(bytes).ok()).unwrap_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Answer;
    use crate::request::shards::receipts::FIRST_BOOK;

    fn with_book() -> Books {
        let mut books = Books::default();
        assert!(books.issue(Time::ZERO).is_none() && books.due_renewal(Time::ZERO).is_some());
        books.renew(Time::ZERO, FIRST_BOOK, &[], &[]);
        books
    }

    #[test]
    fn a_lost_write_gets_its_reply_or_counts_as_refused_or_stays_unknown() {
        let mut books = with_book();
        for number in 0..3 {
            let (receipt, _) = books.issue(Time::ZERO).unwrap();
            books.lose(Ticket { connection: 1, number }, receipt, Time::MAX);
        }
        assert_eq!(books.due_renewal(Time::ZERO), Some(vec![FIRST_BOOK]));
        let stored = Reply::Answers(vec![Answer::Integer(7)]);
        let executed = vec![(1, reply::encode(&stored)), (3, None)];
        let sealed = SealedBook { book: FIRST_BOOK, floor: 0, executed };
        let replies = books.renew(Time::ZERO, FIRST_BOOK + 1, &[FIRST_BOOK], &[sealed]);
        let replies = Vec::from_iter(replies.into_iter().map(|(_, reply)| reply));
        assert_eq!(replies, [stored, interrupted(), unknown()]);
        assert!(books.awaited.is_empty() && books.due_renewal(Time::ZERO).is_none());
    }

    #[test]
    fn a_write_without_a_reply_asks_for_a_new_book_before_it_fills_the_window() {
        let mut books = with_book();
        books.issue(Time::ZERO).unwrap();
        for count in 2..=WINDOW {
            let (receipt, _) = books.issue(Time::ZERO).unwrap();
            books.forget(receipt);
            assert_eq!(books.due_renewal(Time::ZERO).is_some(), count >= WINDOW / 2);
        }
        assert!(books.issue(Time::ZERO).is_none());
    }
}
