//! Finds the state hash that a majority of the voters has, or says why there is none yet.

use std::collections::BTreeMap;

/// The result of comparing the voters' hashes at one index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// A majority has this hash.
    Majority(u64),
    /// All known hashes are equal, but too few are known for a majority.
    Equal,
    /// The hashes differ, and no majority can agree any more.
    NoMajority,
    /// The hashes differ, and the unknown ones will decide.
    Pending,
}

/// Compares the hashes of all voters; `None` is an unknown hash.
pub fn compare_hashes(hashes: &[Option<u64>]) -> Comparison {
    let mut counts = BTreeMap::<u64, usize>::new();
    for hash in hashes.iter().flatten() {
        *counts.entry(*hash).or_default() += 1;
    }

    let unknown = hashes.iter().filter(|hash| hash.is_none()).count();
    let majority = hashes.len() / 2 + 1;
    match counts.iter().max_by_key(|&(_, count)| *count) {
        Some((&hash, &count)) if count >= majority => Comparison::Majority(hash),
        _ if counts.len() < 2 => Comparison::Equal,
        Some((_, &count)) if count + unknown < majority => Comparison::NoMajority,
        _ => Comparison::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_all_voters_decides() {
        let [a, b, c] = [1, 2, 3].map(Some);
        let cases: [(&[Option<u64>], Comparison); 10] = [
            (&[a], Comparison::Majority(1)),
            (&[a, a, None], Comparison::Majority(1)),
            (&[a, None, None], Comparison::Equal),
            (&[a, b, None], Comparison::Pending),
            (&[a, b, b], Comparison::Majority(2)),
            (&[a, b], Comparison::NoMajority),
            (&[a, b, c], Comparison::NoMajority),
            (&[a, a, b, None, None], Comparison::Pending),
            (&[a, a, b, b, None], Comparison::Pending),
            (&[a, a, b, b, c], Comparison::NoMajority),
        ];
        for (hashes, finding) in cases {
            assert_eq!(compare_hashes(hashes), finding, "{hashes:?}");
        }
    }
}
