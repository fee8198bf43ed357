//! What hashes, sets and sorted sets share: scans and random choices among their members.

use std::collections::BTreeSet;

use super::args::Args;
use super::data::{Data, Outcome};
use super::definition::Reach;
use super::glob::Pattern;
use super::limit_errors::SCAN_PATTERN_TOO_LONG;
use super::syntax::{SYNTAX, parse_cursor};
use super::value::Value;
use crate::types::collection::{Kind, MEMBERS, Name, Row, Rows};
use crate::util::format::{Format, Stored};

/// Up to this many members, Redis keeps a collection in a compact form. Users' programs rely on
/// what follows from that: one scan returns all members, and they have an order.
pub const SMALL: usize = 128;

/// The same for the fields of a hash, from format 7 on.
pub const SMALL_HASH: usize = 512;

/// The weight of that many fields with the longest names and values of Redis' compact form.
const SMALL_HASH_BYTES: usize = SMALL_HASH * 161;

const MAX_PATTERN_BYTES: usize = 1024;

/// Whether a member or a value is short enough for the compact form of Redis.
pub fn is_short(bytes: &[u8]) -> bool {
    bytes.len() <= 64
}

/// The most fields that any small hash has.
pub fn most_small_fields(format: Format) -> usize {
    if format.has(Stored::LargerSmallHashes) { SMALL_HASH } else { SMALL }
}

/// The number of fields up to which this hash is small.
pub fn small_fields(hash: &Rows, format: Format) -> usize {
    if hash.size_bytes() <= SMALL_HASH_BYTES { most_small_fields(format) } else { SMALL }
}

/// The members that one call of HSCAN, SSCAN or ZSCAN has found.
#[derive(Default)]
pub struct Page<'a> {
    pub rows: Vec<Row<'a>>,
    /// Whether the collection is small, so that the caller has to sort the rows.
    pub is_whole: bool,
    /// Whether the call has the option NOVALUES.
    pub omits_values: bool,
    cursor: u64,
}

impl<'a> Page<'a> {
    /// Scans from the cursor, which is a digest. So a page never ends between equal digests.
    pub fn scan(args: &Args, data: &'a Data, kind: Kind) -> Outcome<Self> {
        Self::scan_live(args, data, kind, |_| true)
    }

    /// Returns one page of HSCAN, SSCAN or ZSCAN, as if the expired members were removed. Members are
    /// ordered by the digest of their name, which is `row.name.number`.
    pub fn scan_live(
        args: &Args,
        data: &'a Data,
        kind: Kind,
        is_live: impl Fn(Row) -> bool,
    ) -> Outcome<Self> {
        // These cursors are rejected here, because `parse_cursor` accepts them for SCAN, as older
        // versions of Redis did.
        if args[2].is_empty() || args.integer(2).is_ok_and(i64::is_negative) {
            return Err("ERR invalid cursor".into());
        }
        let cursor = parse_cursor(&args[2])?;
        let rows = data.get(&args[1], kind)?;
        let mut page = Self::default();

        // The options aren't checked if the key is absent.
        let mut count = 10;
        let mut pattern = None;
        let mut options = 3..args.len();
        while !rows.is_empty()
            && let Some(i) = options.next()
        {
            match &args.keyword(i)[..] {
                b"count" if options.next().is_some() => {
                    // A count that isn't an integer has another error than one below 1.
                    args.integer(i + 1)?;
                    count = args.at_least(i + 1, 1).ok_or(SYNTAX)?;
                }
                b"match" if options.next().is_some() => pattern = Some(&args[i + 1]),
                b"novalues" if kind == Kind::Hash => page.omits_values = true,
                b"novalues" => return Err("ERR NOVALUES option can only be used in HSCAN".into()),
                _ => return Err(SYNTAX),
            }
        }
        let pattern_bytes = pattern.map_or(0, <[u8]>::len);
        if pattern_bytes > MAX_PATTERN_BYTES {
            return Err(SCAN_PATTERN_TOO_LONG.into());
        }

        let mut pattern = pattern.map(Pattern::new);
        let len = rows.section(MEMBERS).end;
        // As in Redis, a small collection is returned at once. Expired members don't count.
        let small_len = if kind == Kind::Hash { small_fields(rows, data.format) } else { SMALL };
        page.is_whole = len <= small_len + rows.due(data.now_ms).len();
        let start = if page.is_whole { 0 } else { rows.rank(Name::new(MEMBERS, cursor, &[])) };

        let mut seen = 0;
        let mut last_digest = 0;
        for row in rows.range(start..len) {
            if !is_live(row) {
                data.spend(1)?;
                continue;
            }
            // The cursor is a digest, so a page can't end between members with equal digests.
            if seen >= count && row.name.number != last_digest && !page.is_whole {
                page.cursor = row.name.number;
                break;
            }

            seen += 1;
            last_digest = row.name.number;
            // Matching is charged as the product of both lengths, with at most 64 bytes of the pattern.
            data.spend_row(row.name.bytes.len() * pattern_bytes.min(64))?;
            if pattern.as_mut().is_none_or(|pattern| pattern.matches(row.name.bytes)) {
                page.rows.push(row);
            }
        }
        Ok(page)
    }

    /// The reply with the next cursor and these elements.
    pub fn reply(&self, elements: Value) -> Value {
        Value::List(vec![Value::Bytes(self.cursor.to_string().into()), elements])
    }
}

/// Parses a count whose sign is an option, and which can be negated.
pub fn signed_count(args: &Args, i: usize) -> Outcome<i64> {
    let count = args.integer(i)?;
    if count == i64::MIN {
        let error = format!("ERR value is out of range, value must between -{0} and {0}", i64::MAX);
        return Err(error.into());
    }
    Ok(count)
}

/// The reach of a random choice. With a negative count, it may repeat a member any number of times.
pub fn reach_of_random_choice(args: &Args) -> Reach {
    if args[2].starts_with(b"-") { Reach::Unbounded } else { Reach::EachRow }
}

/// Parses `count [option]` from argument 2 on, for HRANDFIELD and ZRANDMEMBER. Also returns whether
/// the option is given.
pub fn random_count(args: &Args, option: &str) -> Outcome<(i64, bool)> {
    let count = signed_count(args, 2)?;
    let has_option = args.len() > 3;
    if args.len() > 4 || (has_option && !args.is(3, option)) {
        return Err(SYNTAX);
    }
    if has_option && count.abs() > i64::MAX / 2 {
        return Err("ERR value is out of range".into());
    }
    Ok((count, has_option))
}

/// Chooses random positions below `len`. They are distinct and sorted, unless `count` is negative.
pub fn random_positions(data: &Data, len: usize, count: i64) -> Outcome<Vec<usize>> {
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 && len > 0 {
        data.check_reply(wanted.saturating_mul(size_of::<u64>()))?;
        data.spend(wanted)?;
        return Ok((0..wanted).map(|_| data.random(len)).collect());
    }

    data.spend(wanted.min(len))?;
    // This is Floyd's algorithm, which needs one random number for each position.
    let mut chosen = BTreeSet::new();
    for highest in len.saturating_sub(wanted)..len {
        let is_new = chosen.insert(data.random(highest + 1));
        if !is_new {
            chosen.insert(highest);
        }
    }
    Ok(chosen.into_iter().collect())
}

/// Chooses random members, as [`random_positions`] does.
pub fn random_rows<'a>(
    data: &Data,
    rows: &'a Rows,
    count: i64,
) -> Outcome<impl Iterator<Item = Row<'a>> + use<'a>> {
    let ranks = random_positions(data, rows.section(MEMBERS).end, count)?;
    Ok(ranks.into_iter().filter_map(|rank| rows.at(rank)))
}
