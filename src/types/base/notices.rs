//! The keyspace notifications of calls.
//!
//! Each changed key gets the event of the command's row, unless the function has named its
//! events with `Data::notify`. The class, `new` and `del` follow from the key before and after.

use super::data::Data;
use super::declaration::Access;
use super::definition::Definition;
use super::key::Key;
use crate::collection::Kind;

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
    let (classes, named) = (notices.classes, &mut notices.named);
    if named.is_empty() {
        let changed = (0..slots.len()).filter(|&at| slots[at].is_changed);
        named.extend(changed.filter_map(|at| Some((at, command.event?))));
    }
    let targets: Vec<_> = keys.iter().filter(|it| it.1 == Access::REPLACE).collect();
    for of_key in named.chunk_by(|a, b| a.0 == b.0) {
        let at = of_key[0].0;
        let (key, kinds @ [old, new]) = (&slots[at].key, [notices.kinds[at], slots[at].kind()]);
        let Some(kind) = new.or(old) else { continue };
        if old.is_none() || (new.is_some() && command.creates_anew) {
            classes.notify(events, 'n', "new", key);
        }
        match targets.iter().any(|it| it.0 == *key) {
            false => of_key.iter().for_each(|it| classes.notify(events, class_of(kind), it.1, key)),
            true if new.is_none() => {}
            true if command.creates_anew => {
                classes.notify(events, 'g', command.name, key);
                classes.notify_replaced(events, kinds, key);
            }
            true => {
                classes.notify_replaced(events, kinds, key);
                classes.notify(events, class_of(kind), of_key[0].1, key);
            }
        }
        if new.is_none() {
            classes.notify(events, 'g', "del", key);
        }
    }
}
