//! The last denials of a node, for ACL LOG.

use std::collections::VecDeque;

use super::client_info::ClientInfo;
use crate::acl::Denial;

/// The number of entries that are kept, as in Redis.
const MAX_ENTRIES: usize = 128;

/// A denial is added to an equal one among this many of the newest entries.
const COMPARED_ENTRIES: usize = 10;

/// Equal denials are counted in one entry while they are at most this far apart.
const GROUPING_MS: u64 = 60_000;

/// Equal denials of one user.
#[derive(Debug, Clone)]
pub struct LoggedDenial {
    /// Counts the entries from 0.
    pub id: u64,
    /// The number of denials.
    pub count: u64,
    /// The reason.
    pub denial: Denial,
    /// The name of the user.
    pub user: String,
    /// The last client that was denied.
    pub client: ClientInfo,
    /// The time of the first denial, in milliseconds since 1970.
    pub first_ms: u64,
    /// The time of the last one.
    pub last_ms: u64,
}

/// The numbers of denials by their reason, for INFO.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DenialCounts {
    /// Number of failed logins.
    pub logins: u64,
    /// Number of forbidden commands.
    pub commands: u64,
    /// Number of commands with a forbidden key.
    pub keys: u64,
    /// Number of commands with a forbidden channel.
    pub channels: u64,
}

/// The last denials.
#[derive(Debug, Default)]
pub struct DenialLog {
    /// The entries, the newest first.
    pub entries: VecDeque<LoggedDenial>,
    /// The numbers of all denials. ACL LOG RESET keeps them.
    pub(crate) counts: DenialCounts,
    next_id: u64,
}

impl DenialLog {
    /// Records a denial.
    pub fn add(&mut self, denial: Denial, user: String, client: ClientInfo, last_ms: u64) {
        match denial {
            Denial::WrongPassword => self.counts.logins += 1,
            Denial::Command(..) => self.counts.commands += 1,
            Denial::Key(..) => self.counts.keys += 1,
            Denial::Channel(..) => self.counts.channels += 1,
            Denial::NoLogin | Denial::Loading | Denial::BeingReplaced => {}
        }

        let is_same = |old: &LoggedDenial| {
            old.denial == denial && old.user == user && last_ms <= old.last_ms + GROUPING_MS
        };
        let place = self.entries.iter().take(COMPARED_ENTRIES).position(is_same);
        let earlier = place.and_then(|place| self.entries.remove(place));
        let (id, count, first_ms) = match earlier {
            Some(old) => (old.id, old.count + 1, old.first_ms),
            None => (self.next_id, 1, last_ms),
        };

        self.next_id = self.next_id.max(id + 1);
        self.entries.push_front(LoggedDenial {
            id,
            count,
            denial,
            user,
            client,
            first_ms,
            last_ms,
        });
        self.entries.truncate(MAX_ENTRIES);
    }
}
