//! Checks that every acknowledged increment counts exactly once.

use std::collections::BTreeSet;

/// Checks a counter that began at 0 and was only incremented by 1. `results` are the replies to
/// acknowledged increments, `unknown` is the number of those without a known outcome, and `last` is
/// the value at the end. An increment that was sent again in its session counts as one.
pub fn check(results: &[i64], unknown: usize, last: i64) -> Result<(), String> {
    let distinct: BTreeSet<i64> = results.iter().copied().collect();
    if distinct.len() < results.len() {
        return Err(format!("two increments have the same result: {results:?}"));
    }

    if let Some(result) = results.iter().find(|&&result| result < 1 || last < result) {
        return Err(format!(
            "an increment returned {result}, but the counter went from 1 to {last}"
        ));
    }

    // All results are different and at most `last`, so no acknowledged increment is missing.
    let most = results.len() + unknown;
    match usize::try_from(last).is_ok_and(|last| last <= most) {
        true => Ok(()),
        false => Err(format!(
            "the counter is {last} after {} increments and {unknown} unknown ones",
            results.len()
        )),
    }
}
