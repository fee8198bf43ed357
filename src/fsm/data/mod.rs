//! The keys and their values in memory: the databases, their hash tables and their expiry times.
//!
//! This folder knows no commands and no clock. It stores what it is given, and keeps the totals from
//! which the memory and the state hash are computed.
//!
//! | file | content |
//! |---|---|
//! | [`hash`], [`hasher`], [`key_hash`] | the hash functions; the cluster's secret; the place of a key in the hash table |
//! | [`form`], [`item`], [`heap`] | the layout of keys and values, and their memory |
//! | [`hash_table`], `prefetched` | the hash table that finds keys; the hashes of the keys that are looked up next |
//! | [`expiry`] | the expiry index |
//! | [`database`] | one database: a hash table, its expiry times and its totals |
//! | [`walk`] | reading all items for a snapshot while writes continue |
//! | `lookups` | a record of the keys that commands read, for statistics and eviction |
//! | `removals` | the keys that were removed not long ago, for WATCH |
//! | [`store`], `objects` | all databases; taking values out for a call, and storing them again |

pub mod database;
pub mod expiry;
pub mod footprint;
pub mod form;
pub mod hash;
pub mod hash_table;
pub mod hasher;
pub mod heap;
pub mod item;
pub mod key_hash;
pub(crate) mod lookups;
mod objects;
mod prefetched;
mod record;
mod removals;
pub mod store;
pub mod walk;
