//! Checks the absent watched keys of an EXEC against the applied entries.
//!
//! The node that has served the WATCH follows the keys until the EXEC arrives, and notes the version
//! that its state has then. The node that executes the EXEC checks the entries after that version.

use crate::acl::AuthContext;
use crate::fsm::Fsm;
use crate::request::{Batch, Key};

/// The watched keys of an EXEC that were absent.
pub fn absent_keys(batch: &Batch) -> impl Iterator<Item = &Key> {
    batch.guards.iter().filter(|guard| guard.version == 0).map(|guard| &guard.key)
}

/// Whether an applied entry may have created an absent watched key since its WATCH.
#[inline]
pub fn is_broken(fsm: &Fsm, batch: &Batch, auth: &AuthContext) -> bool {
    let Some(version) = auth.absent_through else { return false };
    absent_keys(batch).any(|key| fsm.was_stored_after(key, version.get()))
}
