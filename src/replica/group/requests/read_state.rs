//! The state that all [reads](super::reads) share.

use super::listings::Listings;
use super::long_calls::LongCalls;
use crate::fsm::costs::replies::LargeWrites;
use crate::raft::ReadId;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Reads {
    pub(in crate::replica::group) long_calls: LongCalls,
    pub(in crate::replica::group) listings: Listings,
    pub(in crate::replica::group) large_writes: LargeWrites,
    /// The last read whose read index is confirmed and applied.
    pub confirmed: Option<ReadId>,
    /// The last read that was begun only to learn the leader's commit index.
    pub last_poll: Option<ReadId>,
}
