//! Checks rate limiters: no more requests pass than the limit allows.
//!
//! Each function takes the sorted times at which requests have passed, by the limiter's own clock,
//! and returns the first run of them that is too dense.

use std::time::Duration;

/// The number of requests that may pass in one window, which is also the capacity of the bucket.
pub const LIMIT: usize = 10;
pub const WINDOW: Duration = Duration::from_secs(1);
/// The time in which the bucket gains one token.
pub const REFILL: Duration = Duration::from_millis(100);

/// Returns the number of the fixed window in which a time lies.
pub fn window_of(time: Duration) -> u64 {
    (time.as_micros() / WINDOW.as_micros()) as u64
}

/// No fixed window has more than the limit.
pub fn excess_in_fixed_window(passes: &[Duration]) -> Option<&[Duration]> {
    let mut windows = passes.chunk_by(|&earlier, &later| window_of(earlier) == window_of(later));
    windows.find(|window| window.len() > LIMIT)
}

/// No stretch of time that is shorter than a window has more than the limit.
pub fn excess_in_sliding_window(passes: &[Duration]) -> Option<&[Duration]> {
    passes.windows(LIMIT + 1).find(|run| run[LIMIT] - run[0] < WINDOW)
}

/// No stretch of time has more than a full bucket, plus the tokens that the bucket gains in it.
pub fn excess_over_bucket(passes: &[Duration]) -> Option<&[Duration]> {
    // This is the place of the last request that has found the bucket full.
    let mut first = 0;
    for (place, &time) in passes.iter().enumerate() {
        let gained = ((time - passes[first]).as_micros() / REFILL.as_micros()) as usize;
        let taken = place - first;
        if gained >= taken {
            first = place;
        } else if taken >= LIMIT + gained {
            return Some(&passes[first..=place]);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a full limit of passes at `first` ms, and one more at `last` ms.
    fn one_more(first: u64, last: u64) -> Vec<Duration> {
        let mut passes = vec![Duration::from_millis(first); LIMIT];
        passes.push(Duration::from_millis(last));
        passes
    }

    #[test]
    fn each_limiter_admits_one_more_request_at_its_own_time() {
        assert!(excess_in_fixed_window(&one_more(500, 999)).is_some());
        assert!(excess_in_fixed_window(&one_more(500, 1000)).is_none());
        assert!(excess_in_sliding_window(&one_more(500, 1499)).is_some());
        assert!(excess_in_sliding_window(&one_more(500, 1500)).is_none());
        assert!(excess_over_bucket(&one_more(500, 599)).is_some());
        assert!(excess_over_bucket(&one_more(500, 600)).is_none());
    }

    #[test]
    fn the_check_of_the_bucket_agrees_with_trying_every_stretch() {
        for seed in 0..500 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut passes: Vec<Duration> =
                (0..rng.usize(20..45)).map(|_| Duration::from_millis(rng.u64(..3000))).collect();
            passes.sort_unstable();
            let is_too_dense = |run: &[Duration]| {
                REFILL * (run.len() - LIMIT) as u32 > run[run.len() - 1] - run[0]
            };
            let mut runs = (LIMIT + 1..=passes.len()).flat_map(|length| passes.windows(length));
            assert_eq!(excess_over_bucket(&passes).is_some(), runs.any(is_too_dense), "{seed}");
        }
    }
}
