//! Rewrites the commands of a replication stream that a node wouldn't accept as they are.
//!
//! If a new version accepted the source's forms instead, the nodes of a mixed cluster would apply the
//! same entry differently.

use std::borrow::Cow;

use raftcache::request::call::rdb::{Key, downgraded};

/// Removes the options without effect from XADD or XTRIM. Redis replicates `~` as `=`, but leaves a
/// LIMIT after it, which it accepts only from a master. The same holds for IDMP beside an entry's id.
///
/// Returns `None` for an XADD that has added nothing, because its producer had sent it before. Only such
/// a one still has `*` for its id, and its `~`.
pub fn as_executed(mut args: Vec<&[u8]>) -> Option<Vec<&[u8]>> {
    let mut at = 2;
    while let Some(arg) = args.get(at) {
        match &arg.to_ascii_lowercase()[..] {
            b"maxlen" | b"minid" if matches!(args.get(at + 1), Some(&(b"=" | b"~"))) => at += 3,
            b"maxlen" | b"minid" => at += 2,
            b"nomkstream" | b"delref" | b"acked" => at += 1,
            b"keepref" => _ = args.remove(at),
            b"limit" | b"idmpauto" if at + 1 < args.len() => drop(args.drain(at..at + 2)),
            b"idmp" if at + 2 < args.len() => drop(args.drain(at..at + 3)),
            b"*" => return None,
            _ => break,
        }
    }
    Some(args)
}

/// Returns the payload of a RESTORE in a version that nodes accept, or says which key has none.
pub fn restorable<'a>(db: u64, name: &[u8], payload: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
    downgraded(payload).map_err(|reason| Key { db, name, deadline_ms: None }.describe(reason))
}
