//! Names the sets of uploaded backups, and chooses those to delete.
//!
//! The age of a set is only the difference between two clocks, either of which may be wrong. And after
//! a pause of the backups, all sets are old. So a number of the newest sets stay at any age.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// The time in the name of a set. It has no colon, which rclone could take for the end of a remote.
const TIME_FORMAT: &str = "%Y-%m-%dT%H%M%SZ";

/// The rule for deleting sets. A set stays if either field keeps it.
pub struct Retention {
    /// The age up to which all sets stay.
    pub age: Duration,
    /// The number of the newest sets that stay.
    pub count: usize,
}

impl Retention {
    /// Chooses the complete sets to delete, the oldest first. `now` is the time since 1970.
    pub fn expired<'a>(&self, complete: &[&'a str], now: Duration) -> Vec<&'a str> {
        // A folder with another kind of name is the operator's own.
        let dated = complete.iter().filter_map(|&name| Some((time_of(name)?, name)));
        let mut sets = Vec::from_iter(dated);

        // A clock that was ahead has named the sets from the future, so they may be the oldest of all.
        // They stay, but don't take the place of any other.
        sets.retain(|&(time, _)| time <= now);
        sets.sort_unstable();
        sets.truncate(sets.len().saturating_sub(self.count));

        let oldest_kept = now.saturating_sub(self.age);
        sets.into_iter().filter(|&(time, _)| time < oldest_kept).map(|(_, name)| name).collect()
    }
}

/// Names a new set. The random part keeps the sets of two machines apart whose timers fire together.
pub fn new_name(now: Duration) -> String {
    let time = Timestamp::from_second(now.as_secs().cast_signed()).unwrap_or_default();
    format!("{}-{:04x}", time.strftime(TIME_FORMAT), RandomState::new().hash_one(()) as u16)
}

/// The time in the name of a set, since 1970.
pub fn time_of(name: &str) -> Option<Duration> {
    let (time, _) = name.rsplit_once('-')?;
    let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
    let time = time.to_zoned_datetime(TimeZone::UTC).ok()?;
    Some(Duration::from_secs(time.timestamp().as_second().try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_set_has_its_time_and_other_names_have_none() {
        let time = Duration::from_secs(1_798_514_100);
        assert!(new_name(time).starts_with("2026-12-29T031500Z-"));
        assert_eq!(time_of(&new_name(time)), Some(time));
        assert_eq!(["keep-me", "2020-01-01", ""].map(time_of), [None; 3]);
    }
}
