//! The commands on a range of members. Each kind of range is first turned into ranks.

use std::ops::Range;

use super::Order::{self, Ascending, Descending};
use super::score::parse_bound;
use super::{ScoredMember, collect, len, rank, remove_ranks, reply, slice, store};
use crate::types::base::args::{Args, positions};
use crate::types::base::data::{Data, Outcome};
use crate::types::base::reply::count;
use crate::types::base::syntax::SYNTAX;
use crate::types::collection::Kind::SortedSet;
use crate::types::collection::Rows;

/// What the bounds of a range are.
#[derive(Clone, Copy, PartialEq)]
pub enum By {
    Rank,
    Score,
    Member,
}

#[derive(Clone, Copy)]
enum Bound {
    Min,
    Max,
}

/// A place between two members, at which a range starts or ends.
#[derive(Clone, Copy)]
enum Cut<'a> {
    BeforeScore(f64),
    Before(&'a [u8]),
    After(&'a [u8]),
    End,
}

impl<'a> Cut<'a> {
    fn parse(arg: &'a [u8], by: By, bound: Bound) -> Outcome<Self> {
        let excluded = arg.strip_prefix(b"(");
        // The cut lies after an excluded minimum, and after an included maximum.
        let is_after = match bound {
            Bound::Min => excluded.is_some(),
            Bound::Max => excluded.is_none(),
        };

        if by == By::Score {
            return match parse_bound(excluded.unwrap_or(arg)) {
                Some(f64::INFINITY) if is_after => Ok(Self::End),
                Some(score) if is_after => Ok(Self::BeforeScore(score.next_up())),
                Some(score) => Ok(Self::BeforeScore(score)),
                None => Err("ERR min or max is not a float".into()),
            };
        }

        match arg {
            b"-" => Ok(Self::BeforeScore(f64::NEG_INFINITY)),
            b"+" => Ok(Self::End),
            [b'(' | b'[', member @ ..] if is_after => Ok(Self::After(member)),
            [b'(' | b'[', member @ ..] => Ok(Self::Before(member)),
            _ => Err("ERR min or max not valid string range item".into()),
        }
    }

    /// The number of members before the cut.
    fn rank(self, set: &Rows) -> usize {
        match self {
            Self::BeforeScore(score) => rank(set, (&[], score)),
            Self::Before(bound) => bisect(set, |member| member < bound),
            Self::After(bound) => bisect(set, |member| member <= bound),
            Self::End => len(set),
        }
    }
}

/// Counts the members that pass a test, if they all come first. Their scores need not be equal.
fn bisect(set: &Rows, is_before: impl Fn(&[u8]) -> bool) -> usize {
    let mut ranks = 0..len(set);
    while !ranks.is_empty() {
        let middle = ranks.start.midpoint(ranks.end);
        let passes = slice(set, middle..middle + 1).all(|(member, _)| is_before(member));
        ranks = if passes { middle + 1..ranks.end } else { ranks.start..middle };
    }
    ranks.start
}

/// The ranks in the set at argument `key` that lie between the next two arguments.
fn find(args: &Args, data: &Data, key: usize, by: By, order: Order) -> Outcome<Range<usize>> {
    if by == By::Rank {
        let start = args.integer(key + 1)?;
        let stop = args.integer(key + 2)?;
        let len = len(data.get(&args[key], SortedSet)?);
        let positions = positions(start, stop, len);
        return Ok(order.limit(0..len, positions.start, positions.len()));
    }

    let (min_at, max_at) = if order == Ascending { (key + 1, key + 2) } else { (key + 2, key + 1) };
    let min = Cut::parse(&args[min_at], by, Bound::Min)?;
    let max = Cut::parse(&args[max_at], by, Bound::Max)?;
    let set = data.get(&args[key], SortedSet)?;
    Ok(min.rank(set)..max.rank(set))
}

/// Returns the entries that ZRANGE or a relative asks for, and whether it has WITHSCORES. `fixed`
/// has the options that follow from the name of the command.
fn select<'a>(
    args: &Args,
    data: &'a Data,
    fixed: Option<(By, Order)>,
    stores: bool,
) -> Outcome<(impl Iterator<Item = ScoredMember<'a>> + use<'a>, bool)> {
    let key = if stores { 2 } else { 1 };
    let (mut by, mut order) = fixed.unzip();
    let mut offset = 0;
    let mut limit = -1;
    let mut with_scores = false;
    let mut options = key + 3..args.len();
    while let Some(i) = options.next() {
        match &args.keyword(i)[..] {
            b"withscores" if !stores => with_scores = true,
            b"limit" if options.nth(1).is_some() => {
                offset = args.integer(i + 1)?;
                limit = args.integer(i + 2)?;
            }
            b"rev" if order.is_none() => order = Some(Descending),
            b"byscore" if by.is_none() => by = Some(By::Score),
            b"bylex" if by.is_none() => by = Some(By::Member),
            _ => return Err(SYNTAX),
        }
    }

    let by = by.unwrap_or(By::Rank);
    let order = order.unwrap_or(Ascending);
    if by == By::Rank && limit != -1 {
        let problem = "LIMIT is only supported in combination with either BYSCORE or BYLEX";
        return Err(format!("ERR syntax error, {problem}").into());
    }
    if by == By::Member && with_scores {
        return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX".into());
    }

    // A negative offset skips all members, and a negative count takes all.
    let offset = usize::try_from(offset).unwrap_or(usize::MAX);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let ranks = find(args, data, key, by, order)?;
    let ranks = if by == By::Rank { ranks } else { order.limit(ranks, offset, limit) };
    Ok((order.walk(slice(data.get(&args[key], SortedSet)?, ranks)), with_scores))
}

/// The most members that ZRANGE or ZREVRANGE returns.
pub fn most_in_range(args: &Args) -> usize {
    let is_by_rank = !(4..args.len()).any(|i| args.is(i, "byscore") || args.is(i, "bylex"));
    if is_by_rank { args.spanned() } else { most_by_limit(args) }
}

/// The most members that a range of scores or of members returns.
pub fn most_by_limit(args: &Args) -> usize {
    args.highest_after("limit", 4, 2).unwrap_or(usize::MAX)
}

pub fn zrange(args: &Args, data: &Data, fixed: Option<(By, Order)>) -> Outcome {
    let stores = false;
    let (entries, with_scores) = select(args, data, fixed, stores)?;
    reply(data, entries, with_scores)
}

pub fn zrangestore(args: &Args, data: &mut Data) -> Outcome {
    let stores = true;
    let (entries, _) = select(args, data, None, stores)?;
    let set = collect(data, entries)?;
    Ok(store(data, &args[1], set))
}

pub fn zcount(args: &Args, data: &Data, by: By) -> Outcome {
    Ok(count(find(args, data, 1, by, Ascending)?.len()))
}

pub fn zremrange(args: &Args, data: &mut Data, by: By) -> Outcome {
    let ranks = find(args, data, 1, by, Ascending)?;
    remove_ranks(data, &args[1], ranks.clone())?;
    Ok(count(ranks.len()))
}
