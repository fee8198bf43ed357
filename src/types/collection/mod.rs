//! The one structure behind all value types: rows that are sorted by name.
//!
//! A row has a [`Name`] and a value. A type, such as a hash or a stream, is only a layout of rows,
//! and its file in [`request::call`](crate::request::call) has a diagram of that layout. So memory
//! accounting, the state hash, snapshots and copies are written once for all types.
//!
//! Up to [`FLAT_BYTES`](rows::FLAT_BYTES), the rows are a single byte string, which is stored like any value. Beyond
//! that they become a B+ tree, and stay one. Its nodes are shared between clones and copied when
//! they are written, so a clone for a snapshot or a worker thread costs nothing.
//!
//! Between two commands, a small collection of either form is [packed](packed).
//!
//! The shape of a tree differs between nodes, so no result and no limit may depend on it.

mod chunks;
mod leaf;
mod packed;
mod row;
mod rows;
mod scores;
mod sums;
#[cfg(test)]
mod tests;
mod tree;

pub use chunks::{CHUNK_BYTES, chunk_name, joined, joined_len};
#[cfg(feature = "server")]
pub use chunks::{joined_part, overwrite};
#[cfg(feature = "server")]
pub(crate) use leaf::CACHE_LINE_BYTES;
#[cfg(feature = "server")]
pub use packed::Shape;
pub use row::{DEADLINES, LIST_STEP, MEMBERS, Name, Row, put_varint, take_varint};
pub use rows::{Iter, Rows};
pub use scores::SCORES;
#[cfg(feature = "server")]
pub use sums::Totals;
#[cfg(feature = "server")]
pub use tree::Garbage;
#[cfg(feature = "server")]
pub(crate) use tree::Relocation;

use crate::util::encoding::{Malformed, Reader, wire_enum};

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A string. Only a large one that is changed in parts is kept in rows.
    String,
    /// Fields with values.
    Hash,
    /// Elements in order.
    List,
    /// Distinct members.
    Set,
    /// Distinct members with scores, or with positions on the earth.
    SortedSet,
    /// Entries with rising ids, and consumer groups.
    Stream,
}

impl Kind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 6] =
        [Self::String, Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// The reply to TYPE.
    pub fn name(self) -> &'static str {
        ["string", "hash", "list", "set", "zset", "stream"][self as usize]
    }
}

wire_enum! { Kind, "unknown type of value";
    0 (Kind::String);
    1 (Kind::Hash);
    2 (Kind::List);
    3 (Kind::Set);
    4 (Kind::SortedSet);
    5 (Kind::Stream);
}
