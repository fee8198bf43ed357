//! Lists. Each element is a row, and its index is the rank of the row.
//!
//! ```text
//! 0 | negative position → element
//! 1 | other position    → element
//! ```
//!
//! Positions only give the order. Pushes leave gaps between them, so LINSERT seldom moves a row.

use std::ops::Range;

use super::base::args::{Args, positions};
use super::base::data::{Data, Outcome};
use super::base::definition::Code::{Change, Query};
use super::base::definition::{ALL_ROWS, Definition};
use super::base::facts::commands;
use super::base::members::signed_count;
use super::base::reply::{count, ok};
use super::base::syntax::{SYNTAX, wrong_arity};
use super::base::value::Value;
use crate::types::collection::Kind::List;
use crate::types::collection::{LIST_STEP, Name, Row, Rows};
use End::{Left, Right};

commands! {
    static COMMANDS: [Definition];

    group "list"
    /// Returns the element at an index.
    "LINDEX key index"
    "lindex" 3 [] [Read List] [READ.at(1)] => Query(lindex),
        returns: Some(|_| 1);
    /// Adds an element beside another.
    "LINSERT key <BEFORE | AFTER> pivot element"
    "linsert" 5 [GROWS] [Write List] [EXTEND.at(1)] => Change(linsert), visits: ALL_ROWS;
    /// Counts the elements of a list.
    "LLEN key"
    "llen" 2 [] [Read List Fast] [INSPECT.at(1)] =>
        Query(|args, data| Ok(count(data.get(&args[1], List)?.len())));
    /// Moves an element from an end of one list to an end of another.
    "LMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT>"
    "lmove" 5 [GROWS] [Write List] [TAKE.at(1), EXTEND.at(2)] =>
        Change(|args, data| lmove(args, data, End::parse(args, 3)?, End::parse(args, 4)?)),
        uses_reserve: true;
    /// Removes and returns elements of the first list that has any.
    "LMPOP numkeys key [key ...] <LEFT | RIGHT> [COUNT count]"
    "lmpop" -4 [] [Write List] [TAKE.counted(1, 1)] => Change(lmpop),
        returns: Some(Args::popped_by_option);
    /// Removes and returns the first elements.
    "LPOP key [count]"
    "lpop" -2 [] [Write List Fast] [TAKE.at(1)] => Change(|args, data| pop(args, data, Left)),
        returns: Some(Args::popped);
    /// Finds the indexes of an element.
    "LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]"
    "lpos" -3 [] [Read List] [READ.at(1)] => Query(lpos);
    /// Adds elements at the front of a list.
    "LPUSH key element [element ...]"
    "lpush" -3 [GROWS] [Write List Fast] [EXTEND.at(1)] =>
        Change(|args, data| push(args, data, Left));
    /// Adds elements at the front of a list that exists.
    "LPUSHX key element [element ...]"
    "lpushx" -3 [GROWS] [Write List Fast] [EXTEND.at(1)] =>
        Change(|args, data| pushx(args, data, Left)), event: Some("lpush");
    /// Returns the elements between two indexes.
    "LRANGE key start stop"
    "lrange" 4 [] [Read List] [READ.at(1)] => Query(lrange),
        returns: Some(Args::spanned);
    /// Removes the elements that equal a value.
    "LREM key count element"
    "lrem" 4 [] [Write List] [DELETE_IF.at(1)] => Change(lrem), visits: ALL_ROWS;
    /// Replaces the element at an index.
    "LSET key index element"
    "lset" 4 [GROWS] [Write List] [UPDATE.at(1)] => Change(lset);
    /// Keeps only the elements between two indexes.
    "LTRIM key start stop"
    "ltrim" 4 [] [Write List] [DELETE_IF.at(1)] => Change(ltrim),
        removes: ALL_ROWS;
    /// Removes and returns the last elements.
    "RPOP key [count]"
    "rpop" -2 [] [Write List Fast] [TAKE.at(1)] => Change(|args, data| pop(args, data, Right)),
        returns: Some(Args::popped);
    /// Moves the last element of a list to the front of another.
    "RPOPLPUSH source destination"
    "rpoplpush" 3 [GROWS] [Write List] [TAKE.at(1), EXTEND.at(2)] =>
        Change(|args, data| lmove(args, data, Right, Left)), uses_reserve: true;
    /// Adds elements at the back of a list.
    "RPUSH key element [element ...]"
    "rpush" -3 [GROWS] [Write List Fast] [EXTEND.at(1)] =>
        Change(|args, data| push(args, data, Right));
    /// Adds elements at the back of a list that exists.
    "RPUSHX key element [element ...]"
    "rpushx" -3 [GROWS] [Write List Fast] [EXTEND.at(1)] =>
        Change(|args, data| pushx(args, data, Right)), event: Some("rpush");
}

/// The first position in a new list. Eight million pushes at either end fit into four bytes.
const ORIGIN: i64 = 1 << 31;

fn position(row: Row) -> i64 {
    row.name.number.cast_signed()
}

/// An end of a list. Index 0 is at the left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Left,
    Right,
}

impl End {
    fn parse(args: &Args, i: usize) -> Outcome<Self> {
        match &args.keyword(i)[..] {
            b"left" => Ok(Left),
            b"right" => Ok(Right),
            _ => Err(SYNTAX),
        }
    }

    /// Iterates from this end to the other.
    fn walk<T>(self, mut all: impl DoubleEndedIterator<Item = T>) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || if self == Left { all.next() } else { all.next_back() })
    }

    fn row(self, list: &Rows) -> Option<Row<'_>> {
        list.at(if self == Left { 0 } else { list.len().saturating_sub(1) })
    }

    fn push(self, list: &mut Rows, element: &[u8]) {
        let step = if self == Left { -LIST_STEP } else { LIST_STEP };
        let next = self.row(list).map_or(ORIGIN, |row| position(row).wrapping_add(step));
        list.put(Name::in_list(next), element);
    }

    fn remove(self, list: &mut Rows, elements: usize) {
        let len = list.len();
        match self {
            Left => list.cut(0..elements),
            Right => list.cut(len.saturating_sub(elements)..len),
        }
    }
}

/// Adds a last element.
pub(super) fn push_back(list: &mut Rows, element: &[u8]) {
    Right.push(list, element);
}

fn push(args: &Args, data: &mut Data, end: End) -> Outcome {
    data.get(&args[1], List)?;
    let list = data.edit(&args[1], List);
    for element in args.from(2) {
        end.push(list, element);
    }
    Ok(count(list.len()))
}

fn pushx(args: &Args, data: &mut Data, end: End) -> Outcome {
    if data.get(&args[1], List)?.is_empty() { Ok(count(false)) } else { push(args, data, end) }
}

fn pop(args: &Args, data: &mut Data, end: End) -> Outcome {
    match args.len() {
        2 => pop_one(data, &args[1], end),
        3 => Ok(pop_many(data, &args[1], end, args.count(2)?)?.unwrap_or(data.no_list())),
        _ => Err(wrong_arity(&args.name())),
    }
}

/// Removes and returns an element, or nil if the key is absent.
fn pop_one(data: &mut Data, key: &[u8], end: End) -> Outcome {
    let Some(row) = end.row(data.get(key, List)?) else { return Ok(Value::Null) };
    let reply = data.bulk(Some(row.value))?;
    let position = position(row);
    data.edit(key, List).remove(Name::in_list(position));
    data.notify(key, if end == Left { "lpop" } else { "rpop" });
    Ok(reply)
}

/// Removes and returns up to `wanted` elements, or `None` if the key is absent.
fn pop_many(data: &mut Data, key: &[u8], end: End, wanted: usize) -> Outcome<Option<Value>> {
    let list = data.get(key, List)?;
    if list.is_empty() {
        return Ok(None);
    }

    let ranks = if end == Left { 0..wanted } else { list.len().saturating_sub(wanted)..list.len() };
    let reply = data.list(end.walk(list.range(ranks)).map(|row| row.value))?;
    if wanted > 0 {
        end.remove(data.edit(key, List), wanted);
        data.notify(key, if end == Left { "lpop" } else { "rpop" });
    }
    Ok(Some(reply))
}

fn lmpop(args: &Args, data: &mut Data) -> Outcome {
    let (keys, end, wanted) = args.multi_pop([("left", Left), ("right", Right)])?;
    for i in keys {
        if let Some(elements) = pop_many(data, &args[i], end, wanted)? {
            return Ok(Value::List(vec![Value::Bytes(args.bytes(i)), elements]));
        }
    }
    Ok(data.no_list())
}

fn lmove(args: &Args, data: &mut Data, from: End, to: End) -> Outcome {
    // The destination's type is checked before the pop, because a call can't fail after an edit.
    if !data.get(&args[1], List)?.is_empty() {
        data.get(&args[2], List)?;
        data.notify(&args[2], if to == Left { "lpush" } else { "rpush" });
    }

    let reply = pop_one(data, &args[1], from)?;
    if let Value::Bytes(element) = &reply {
        to.push(data.edit(&args[2], List), element);
    }
    Ok(reply)
}

/// The row at an index. A negative one counts from the right.
fn at(list: &Rows, index: i64) -> Option<Row<'_>> {
    list.range(positions(index, index, list.len())).next()
}

fn lindex(args: &Args, data: &Data) -> Outcome {
    let list = data.get(&args[1], List)?;
    let row = if list.is_empty() { None } else { at(list, args.integer(2)?) };
    data.bulk(row.map(|row| row.value))
}

fn lset(args: &Args, data: &mut Data) -> Outcome {
    let list = data.get(&args[1], List)?;
    if list.is_empty() {
        return Err("ERR no such key".into());
    }

    let old = at(list, args.integer(2)?).ok_or("ERR index out of range")?;
    data.spend_bytes(old.value.len())?;
    let name = Name::in_list(position(old));
    data.edit(&args[1], List).put(name, &args[3]);
    Ok(ok())
}

fn lrange(args: &Args, data: &Data) -> Outcome {
    let start = args.integer(2)?;
    let stop = args.integer(3)?;
    let list = data.get(&args[1], List)?;
    data.list(list.range(positions(start, stop, list.len())).map(|row| row.value))
}

fn ltrim(args: &Args, data: &mut Data) -> Outcome {
    let start = args.integer(2)?;
    let stop = args.integer(3)?;
    let list = data.get(&args[1], List)?;

    let len = list.len();
    let kept = positions(start, stop, len);
    for removed in [0..kept.start, kept.end..len] {
        list.forward(removed).try_for_each(|row| data.spend_row(row.value.len()))?;
    }

    if kept.len() < len {
        let list = data.edit(&args[1], List);
        Left.remove(list, kept.start);
        Right.remove(list, len - kept.end);
    }
    data.notify(&args[1], "ltrim");
    Ok(ok())
}

/// Finds the indexes of up to `wanted` copies of an element, among the `reach` elements at an end.
/// For both numbers, 0 means all.
fn search(
    data: &Data,
    list: &Rows,
    element: &[u8],
    (end, reach): (End, usize),
    wanted: usize,
) -> Outcome<Vec<usize>> {
    // Passing an element takes about as long as copying this many bytes.
    const VISIT_BYTES: usize = 64;

    let reach = if reach == 0 { list.len() } else { reach };
    let mut found = Vec::new();
    for (index, row) in end.walk(list.iter().enumerate()).take(reach) {
        data.spend_bytes(VISIT_BYTES + row.value.len().min(element.len()))?;
        if row.value == element {
            data.spend(1)?;
            found.push(index);
            if found.len() == wanted {
                break;
            }
        }
    }
    Ok(found)
}

/// Parses a number of matches. A negative one counts them from the right.
fn parse_matches(args: &Args, i: usize) -> Outcome<(End, usize)> {
    let number = signed_count(args, i)?;
    Ok((if number < 0 { Right } else { Left }, number.unsigned_abs() as usize))
}

fn lpos(args: &Args, data: &Data) -> Outcome {
    const ZERO_RANK: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from \
        the second ... or use negative to start from the end of the list";

    let mut end = Left;
    let mut rank = 1;
    let mut wanted = None;
    let mut reach = 0;
    for i in (4..=args.len()).step_by(2) {
        match &args.keyword(i - 1)[..] {
            _ if i == args.len() => return Err(SYNTAX),
            b"rank" if args.is(i, "0") => return Err(ZERO_RANK.into()),
            b"rank" => (end, rank) = parse_matches(args, i)?,
            b"count" => wanted = Some(args.at_least(i, 0).ok_or("ERR COUNT can't be negative")?),
            b"maxlen" => reach = args.at_least(i, 0).ok_or("ERR MAXLEN can't be negative")?,
            _ => return Err(SYNTAX),
        }
    }

    let list = data.get(&args[1], List)?;
    let skipped = rank.saturating_sub(1);
    let limit = if wanted == Some(0) { 0 } else { skipped.saturating_add(wanted.unwrap_or(1)) };
    let found = search(data, list, &args[2], (end, reach), limit)?;
    let mut found = found.into_iter().skip(skipped).map(count);
    if wanted.is_some() { data.list(found) } else { Ok(found.next().unwrap_or(Value::Null)) }
}

fn lrem(args: &Args, data: &mut Data) -> Outcome {
    let (end, wanted) = parse_matches(args, 2)?;
    let list = data.get(&args[1], List)?;
    let found = search(data, list, &args[3], (end, 0), wanted)?;

    // A removal changes the indexes of other elements, but not their positions.
    let found: Vec<_> =
        found.into_iter().filter_map(|index| list.at(index)).map(position).collect();
    for &position in &found {
        data.edit(&args[1], List).remove(Name::in_list(position));
    }
    Ok(count(found.len()))
}

fn linsert(args: &Args, data: &mut Data) -> Outcome {
    let side = ["before", "after"].iter().position(|side| args.is(2, side)).ok_or(SYNTAX)?;
    let list = data.get(&args[1], List)?;
    let Some(pivot) = search(data, list, &args[3], (Left, 0), 1)?.pop() else {
        return Ok(Value::Integer(if list.is_empty() { 0 } else { -1 }));
    };

    let index = pivot + side;
    let (moved, mut position, step) = find_room(list, index);
    data.spend(moved.len())?;
    let mut elements = Vec::new();
    for row in list.range(moved.clone()) {
        data.spend_row(row.value.len())?;
        elements.push(row.value.to_vec());
    }
    elements.insert(index - moved.start, args[4].to_vec());

    let list = data.edit(&args[1], List);
    list.cut(moved);
    for element in elements {
        position = position.wrapping_add(step);
        list.put(Name::in_list(position), &element);
    }
    Ok(count(list.len()))
}

/// Chooses the neighbours that are spread out evenly together with a new element at `index`.
/// Returns their indexes, the position before them, and their new distance.
///
/// The range doubles until it has room. A wider one needs larger gaps, so that even inserts at a
/// single place move few elements on average.
fn find_room(list: &Rows, index: usize) -> (Range<usize>, i64, i64) {
    let mut reach = 0;
    let mut least_step = 1;
    loop {
        let moved = index.saturating_sub(reach)..list.len().min(index + reach);
        let gaps = moved.len() as i64 + 2;
        let after = list.at(moved.end).map(position);
        let before = list.range(0..moved.start).next_back().map(position);
        let before = before.unwrap_or(after.unwrap_or(ORIGIN).wrapping_sub(gaps * LIST_STEP));
        let step = after.map_or(LIST_STEP, |after| after.wrapping_sub(before) / gaps);
        if step >= least_step {
            return (moved, before, step);
        }

        reach = 2 * reach + 1;
        least_step += 4;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::tests::Keys;

    #[test]
    #[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
    fn inserts_at_one_place_keep_the_order() {
        let numbers =
            |range: Range<u32>| range.map(|i| i.to_string()).collect::<Vec<_>>().join(" ");
        for (first, pivot) in [(1, 999), (1, 600), (300, 999), (300, 700)] {
            let mut keys = Keys::default();
            keys.run(&format!("RPUSH l {} {}", numbers(0..first), numbers(pivot..1000)));
            for i in first..pivot {
                keys.run(&format!("LINSERT l BEFORE {pivot} {i}"));
            }
            keys.check(&format!("LRANGE l 0 -1 => [{}]", numbers(0..1000)));
        }
    }

    #[test]
    fn a_queue_keeps_its_order_when_positions_become_negative() {
        let mut list = Rows::default();
        list.put(Name::in_list(LIST_STEP), b"d");
        for element in [b"c", b"b", b"a"] {
            Left.push(&mut list, element);
        }
        assert!(list.iter().flat_map(|row| row.value).eq(b"abcd"));
    }
}
