//! What a majority of the voters has reached or decided, as pure functions.

use smallvec::SmallVec;

/// The largest value that a majority has reached. `None` without voters.
///
/// Of the durable indexes, it is the commit index. Of the latest heartbeat rounds that the voters
/// responded to, it is the latest round that confirms the leader. Of the times at which they
/// promised not to vote for another node, it is the start of the lease.
///
/// ```text
/// values of the voters      5  4  4  2  1      1  9      7
/// reached by a majority           4            1         7
/// ```
pub fn reached_by_majority<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    // This is on the stack because a leader checks its lease for nearly every read.
    let mut values: SmallVec<T, 8> = values.collect();
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(values.len() / 2).copied()
}

/// The result of an election so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoteOutcome {
    /// A majority has granted its vote.
    Won,
    /// So many voters have refused that a majority is impossible.
    Lost,
    /// Neither is certain yet.
    Pending,
}

/// Counts the votes. There is one value per voter, which is `None` if it hasn't responded.
pub fn tally(votes: impl Iterator<Item = Option<bool>>) -> VoteOutcome {
    let mut voters = 0;
    let mut yes = 0;
    let mut no = 0;
    for vote in votes {
        voters += 1;
        match vote {
            Some(true) => yes += 1,
            Some(false) => no += 1,
            None => {}
        }
    }

    let majority = voters / 2 + 1;
    if yes >= majority {
        VoteOutcome::Won
    } else if no > voters - majority {
        VoteOutcome::Lost
    } else {
        VoteOutcome::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_has_reached_the_returned_value() {
        let of = |values: &[u64]| reached_by_majority(values.iter().copied());
        assert_eq!(of(&[]), None);
        assert_eq!(of(&[7]), Some(7));
        assert_eq!(of(&[9, 1]), Some(1), "of two voters, both are needed");
        assert_eq!(of(&[3, 9, 1]), Some(3));
        assert_eq!(of(&[4, 4, 2, 9]), Some(4), "of four voters, three are needed");
        assert_eq!(of(&[5, 4, 4, 2, 1]), Some(4));
    }

    #[test]
    fn the_result_is_the_same_as_by_counting() {
        // Compares it with the obvious definition, for every small combination.
        for n in 1..=5_u32 {
            for code in 0..4_u64.pow(n) {
                let values: Vec<u64> = (0..n).map(|i| code / 4_u64.pow(i) % 4).collect();
                let reached = |v: u64| values.iter().filter(|&&x| x >= v).count() * 2 > n as usize;
                let counted = (0..4).rev().find(|&v| reached(v));
                assert_eq!(reached_by_majority(values.iter().copied()), counted, "{values:?}");
            }
        }
    }

    #[test]
    fn an_election_is_pending_until_its_result_is_certain() {
        let of = |answers: &[Option<bool>]| tally(answers.iter().copied());
        assert_eq!(of(&[Some(true)]), VoteOutcome::Won);
        assert_eq!(of(&[Some(true), None, None]), VoteOutcome::Pending);
        assert_eq!(of(&[Some(true), Some(true), None]), VoteOutcome::Won);
        assert_eq!(of(&[Some(true), Some(false), Some(false)]), VoteOutcome::Lost);
        assert_eq!(
            of(&[Some(true), Some(false)]),
            VoteOutcome::Lost,
            "of two voters, both are needed"
        );
        assert_eq!(of(&[]), VoteOutcome::Lost, "without voters there is no leader");
    }
}
