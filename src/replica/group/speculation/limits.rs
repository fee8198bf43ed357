//! The checks that stop a script: on each command that it calls, and on the sum of its changes.

use crate::fsm::Fsm;
use crate::fsm::entries::import_step::{READ_ONLY, is_kept_out};
use crate::fsm::speculative::preview::SpeculativeState;
use crate::lua::Stop;
use crate::replica::group::capacity::state::Capacity;
use crate::replica::group::members::upgrade::explain_format;
use crate::request::many::MAX_KEYS;
use crate::request::shards::Place;
use crate::request::{Batch, Command, MAX_PARTS};

/// The limits on the existing keys that a batch opens for writing, whether it changes them or not.
/// They only bound the memory of the speculative state.
const MAX_OPENED_KEYS: usize = 2 * MAX_KEYS;
const MAX_OPENED_BYTES: usize = 64 << 20;

/// The maximum size of a batch's entry: its guards, its writes, and its reply if the entry has it.
const MAX_ENTRY_BYTES: usize = 31 << 20;

pub const OUT_OF_MEMORY: &str = "OOM the script's writes exceed 'maxmemory', not applied";

/// Checks that a script which may use only the data of `place` may run the commands of one call.
pub fn check_commands(fsm: &Fsm, batch: &Batch, place: Option<Place>) -> Result<(), Stop> {
    if place.is_some_and(|place| place.and(Place::of(batch)) != place || fsm.refuses(batch)) {
        let reason = "CROSSSLOT a script reaches only the slot of its declared keys, not applied";
        return Err(Stop(reason.to_owned()));
    }
    if batch.commands.iter().any(|command| matches!(command, Command::Clear { .. })) {
        return Err(Stop("ERR FLUSHDB and FLUSHALL can't run with a script, not applied".into()));
    }
    if is_kept_out(fsm.import_mode(), batch) {
        return Err(Stop(READ_ONLY.to_owned()));
    }
    if batch.format() > fsm.format() {
        let advice = explain_format(fsm, batch.format());
        return Err(Stop(format!("ERR {advice}, script not applied")));
    }
    Ok(())
}

/// Checks the sizes of the commands of one call.
pub fn check_sizes(fsm: &Fsm, batch: &Batch) -> Result<(), Stop> {
    fsm.check(batch).map_err(|reason| Stop(format!("ERR {reason}, script not applied")))
}

/// Whether the running batch has added more than memory can be found for. It then has to stop,
/// because the speculative state itself takes that memory on the leader.
pub fn is_too_large(capacity: &Capacity, fsm: &Fsm, speculative: &SpeculativeState) -> bool {
    let used_bytes = fsm.used_bytes().saturating_add(capacity.backlog.growth().likely_bytes);
    speculative.changes.peak_bytes > capacity.hard_limit.room_for_speculation(used_bytes)
}

/// Checks everything that the running batch has changed so far.
pub fn check_changes(
    capacity: &Capacity,
    fsm: &Fsm,
    speculative: &SpeculativeState,
) -> Result<(), Stop> {
    let changes = &speculative.changes;
    let exceeds = |what: String| {
        Err(Stop(format!("ERR the script {what}, not applied: split its work into several calls")))
    };
    if changes.parts > MAX_PARTS {
        return exceeds(format!("has more than {MAX_PARTS} writes"));
    }
    if changes.deleted_keys > MAX_KEYS {
        return exceeds(format!("deletes more than {MAX_KEYS} keys"));
    }
    if changes.keys.len() > MAX_OPENED_KEYS || changes.key_bytes > MAX_OPENED_BYTES {
        let most_mib = MAX_OPENED_BYTES >> 20;
        return exceeds(format!(
            "tries to write more than {MAX_OPENED_KEYS} keys or {most_mib} MiB of names"
        ));
    }

    if changes.encoded_bytes > MAX_ENTRY_BYTES {
        return exceeds(format!("writes more than {} MiB", MAX_ENTRY_BYTES >> 20));
    }
    if is_too_large(capacity, fsm, speculative) {
        return Err(Stop(OUT_OF_MEMORY.to_owned()));
    }
    Ok(())
}

/// Checks the size of the entry of a finished batch.
pub fn check_entry(entry_bytes: usize) -> Result<(), Stop> {
    if entry_bytes <= MAX_ENTRY_BYTES {
        return Ok(());
    }
    let limit = MAX_ENTRY_BYTES >> 20;
    Err(Stop(format!(
        "ERR the script's writes and reply exceed {limit} MiB, not applied: split its work into \
         several calls"
    )))
}
