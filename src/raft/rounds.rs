//! The leader's heartbeat rounds, and the requests for a read index that wait for one.
//!
//! Rounds are numbered within a term, and a node leads a term only once. So a response with the
//! right term and number belongs to that very round. It also confirms all earlier rounds, so
//! several can be in flight.

use std::collections::VecDeque;
use std::time::Duration;

use super::entry::{Index, NodeId};
use super::message::ReadId;
use super::time::Time;

/// While a round is unanswered, reads gather for at least this long before they get the next one. On a
/// fast network, the answer comes first, so there is one round at a time.
const ROUND_INTERVAL: Duration = Duration::from_micros(250);

/// Reads begin no further round while they wait for this many.
const MAX_UNANSWERED: usize = 8;

/// A request for a read index.
#[derive(Debug, Clone, Copy)]
pub struct ReadRequest {
    /// The node that needs it: the leader itself, or one of its followers.
    pub node: NodeId,
    /// The last read that it is for.
    pub id: ReadId,
}

/// A round for which reads wait.
#[derive(Debug, Clone)]
pub struct AwaitedRound {
    number: u64,
    sent_at: Time,
    /// The time at which to ask all voters. `None` if this round or a later one has done that.
    overdue_at: Option<Time>,
    /// The read index: the commit index when the round began.
    pub index: Index,
    /// The requests that had arrived by then.
    pub requests: Vec<ReadRequest>,
}

/// See the [module](self).
#[derive(Debug, Clone, Default)]
pub struct Rounds {
    latest: u64,
    /// The latest rounds and when they were sent.
    sent: VecDeque<(u64, Time)>,
    /// Requests for which no round was sent yet.
    new_requests: Vec<ReadRequest>,
    /// The rounds for which reads wait, oldest first.
    awaited: VecDeque<AwaitedRound>,
    /// How long the last of them took.
    round_trip: Duration,
}

impl Rounds {
    /// The number of the latest round.
    pub fn latest(&self) -> u64 {
        self.latest
    }

    /// Adds a request for a read index. It replaces an earlier one of the same node for which no
    /// round was sent yet, because the new read index is valid for both.
    pub fn add(&mut self, request: ReadRequest) {
        self.new_requests.retain(|earlier| earlier.node != request.node);
        self.new_requests.push(request);
    }

    /// The requests for which no round was sent yet.
    pub fn new_requests(&self) -> &[ReadRequest] {
        &self.new_requests
    }

    /// Removes a new request, because it needs no round.
    pub fn remove_new(&mut self, node: NodeId) {
        self.new_requests.retain(|request| request.node != node);
    }

    /// The time from which the new requests can have a round. `None` if there are none, or if an
    /// earlier round has to be answered first.
    pub fn next_round_at(&self) -> Option<Time> {
        if self.new_requests.is_empty() || self.awaited.len() >= MAX_UNANSWERED {
            return None;
        }

        // On a slow network, the permitted rounds are spread over the whole round trip.
        let interval = ROUND_INTERVAL.max(self.round_trip / MAX_UNANSWERED as u32);
        Some(self.awaited.back().map_or(Time::ZERO, |round| round.sent_at + interval))
    }

    /// The time at which all voters have to be asked, because the chosen ones haven't responded.
    pub fn overdue_at(&self) -> Option<Time> {
        self.awaited.iter().filter_map(|round| round.overdue_at).min()
    }

    /// Starts a round at `now` and returns its number. Its time is kept for `keep`. `overdue_at` is
    /// `None` if it goes to all voters.
    ///
    /// The new requests wait for this round, unless the leader doesn't know the commit index yet.
    pub fn start(
        &mut self,
        now: Time,
        keep: Duration,
        commit: Option<Index>,
        overdue_at: Option<Time>,
    ) -> u64 {
        self.latest += 1;
        while self.sent.front().is_some_and(|&(_, at)| now.since(at) > keep) {
            self.sent.pop_front();
        }
        self.sent.push_back((self.latest, now));

        if overdue_at.is_none() {
            for round in &mut self.awaited {
                round.overdue_at = None;
            }
        }

        if let Some(index) = commit
            && !self.new_requests.is_empty()
        {
            let number = self.latest;
            let requests = std::mem::take(&mut self.new_requests);
            let round = AwaitedRound { number, sent_at: now, overdue_at, index, requests };
            self.awaited.push_back(round);
        }
        self.latest
    }

    /// Forgets when the rounds were sent, so that responses to them give no lease.
    pub fn forget_times(&mut self) {
        self.sent.clear();
    }

    /// The time at which a round was sent. `None` if it is no longer kept.
    pub fn sent_at(&self, round: u64) -> Option<Time> {
        let place = self.sent.binary_search_by_key(&round, |&(round, _)| round).ok()?;
        let (_, sent_at) = self.sent[place];
        Some(sent_at)
    }

    /// Removes the oldest awaited round, if a majority has responded to it. `answered` is the latest
    /// round to which a majority has responded.
    pub fn pop_confirmed(&mut self, answered: u64, now: Time) -> Option<AwaitedRound> {
        let round = self.awaited.pop_front_if(|round| round.number <= answered)?;
        self.round_trip = now.since(round.sent_at);
        Some(round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: Duration = Duration::from_secs(1);

    fn request(id: u64) -> ReadRequest {
        ReadRequest { node: NodeId(1), id: ReadId(id) }
    }

    #[test]
    fn a_read_waits_for_a_round_that_starts_after_it() {
        let mut rounds = Rounds::default();
        let early = rounds.start(Time::ZERO, KEEP, Some(Index(1)), None);
        rounds.add(request(1));
        assert!(rounds.pop_confirmed(early, Time::ZERO).is_none(), "it began before the read");

        let round = rounds.start(Time::ZERO, KEEP, Some(Index(7)), None);
        assert!(rounds.pop_confirmed(early, Time::ZERO).is_none());
        let confirmed = rounds.pop_confirmed(round, Time::ZERO).unwrap();
        assert_eq!((confirmed.requests.len(), confirmed.index), (1, Index(7)));
    }

    #[test]
    fn rounds_overlap_after_an_interval_and_up_to_a_limit() {
        let mut rounds = Rounds::default();
        assert_eq!(rounds.next_round_at(), None, "no read needs a round");

        let mut now = Time::ZERO;
        for id in 1..=MAX_UNANSWERED as u64 {
            rounds.add(request(id));
            assert_eq!(rounds.next_round_at(), Some(now));
            rounds.start(now, KEEP, Some(Index(1)), None);
            now = now + ROUND_INTERVAL;
        }

        rounds.add(request(100));
        assert_eq!(rounds.next_round_at(), None);
        rounds.pop_confirmed(1, now).unwrap();
        assert_eq!(rounds.next_round_at(), Some(now));

        // The second round takes 80 ms, so the later ones are 10 ms apart.
        let last_sent_at = rounds.sent_at(rounds.latest()).unwrap();
        rounds.pop_confirmed(2, Time::from_millis(80) + ROUND_INTERVAL).unwrap();
        assert_eq!(rounds.next_round_at(), Some(last_sent_at + Duration::from_millis(10)));
    }
}
