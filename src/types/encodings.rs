//! The names that OBJECT ENCODING gives to collections. They say nothing about our storage.

use super::base::answer::Encoding;
use super::base::members;
use super::{hash, set};
use crate::types::collection::{Kind, MEMBERS, Rows};

/// The encoding that Redis would choose for a collection of this size, with its default settings.
pub fn encoding_of(kind: Kind, rows: &Rows) -> Encoding {
    const LIST_BYTES: usize = 8192;
    let members = || rows.in_section(MEMBERS).map(|row| row.name.bytes);
    let is_small = || members().len() <= members::SMALL && members().all(members::is_short);
    // A row counts for ten bytes and an eighth more than an element of a listpack.
    let list_bytes =
        || (rows.totals().weight_bytes as usize * 8 / 9).saturating_sub(10 * rows.len());

    match kind {
        Kind::Hash => hash::encoding(rows),
        Kind::Set if set::is_intset(rows) => Encoding::Intset,
        Kind::Set | Kind::SortedSet if is_small() => Encoding::Listpack,
        Kind::Set => Encoding::Hashtable,
        Kind::SortedSet => Encoding::Skiplist,
        Kind::List if list_bytes() < LIST_BYTES => Encoding::Listpack,
        Kind::List => Encoding::Quicklist,
        Kind::Stream | Kind::String => Encoding::Stream,
    }
}
