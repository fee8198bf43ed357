//! The keyspace notifications of calls.
//!
//! Each changed key gets the event of the command's definition, unless the function has named its
//! events with `Data::notify`. The class, `new` and `del` follow from the key before and after.

use super::data::Data;
use super::declaration::Access;
use super::definition::Definition;
use super::key::Key;
use crate::types::collection::Kind;

fn class_of(kind: Kind) -> char {
    match kind {
        Kind::String => '$',
        Kind::Hash => 'h',
        Kind::List => 'l',
        Kind::Set => 's',
        Kind::SortedSet => 'z',
        Kind::Stream => 't',
    }
}

/// Records the notifications of a call that has succeeded.
pub fn record(data: &mut Data, command: &Definition, keys: &[(Key, Access)]) {
    let Data { slots, events, notices: Some(notices), .. } = data else { return };
    let classes = notices.classes;
    let named = &mut notices.named;
    if named.is_empty() {
        let changed = (0..slots.len()).filter(|&at| slots[at].is_changed);
        named.extend(changed.filter_map(|at| Some((at, command.event?))));
    }

    let replaced: Vec<_> = keys.iter().filter(|(_, access)| *access == Access::REPLACE).collect();
    for of_key in named.chunk_by(|(slot, _), (next_slot, _)| slot == next_slot) {
        let (at, first_event) = of_key[0];
        let key = &slots[at].key;
        let old = notices.kinds[at];
        let new = slots[at].kind();
        let Some(kind) = new.or(old) else { continue };

        // The letters are the classes of `notify-keyspace-events`: `n` is new, `g` generic.
        if old.is_none() || (new.is_some() && command.creates_anew) {
            classes.notify(events, 'n', "new", key);
        }

        // A key that was edited gets all of its events. A key that was replaced as a whole gets one,
        // before `overwritten` for RESTORE, and after it for a command such as SUNIONSTORE.
        let is_replaced = replaced.iter().any(|(target, _)| target == key);
        if !is_replaced {
            for &(_, event) in of_key {
                classes.notify(events, class_of(kind), event, key);
            }
        } else if new.is_some() && command.creates_anew {
            classes.notify(events, 'g', command.name, key);
            classes.notify_replaced(events, [old, new], key);
        } else if new.is_some() {
            classes.notify_replaced(events, [old, new], key);
            classes.notify(events, class_of(kind), first_event, key);
        }

        if new.is_none() {
            classes.notify(events, 'g', "del", key);
        }
    }
}
