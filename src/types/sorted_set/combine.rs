//! Unions, intersections and differences. A source may also be a set, whose scores count as 1.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{ScoredMember, collect, ordered, parse_score, reply, score};
use crate::types::base::args::Args;
use crate::types::base::data::{Data, Outcome};
use crate::types::base::reply::count;
use crate::types::base::syntax::SYNTAX;
use crate::types::collection::{Iter, Kind, MEMBERS, Row, Rows};
use crate::util::format::Stored;

#[derive(Clone, Copy, PartialEq)]
pub enum Operator {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result.
#[derive(Clone, Copy, PartialEq)]
enum CombineOutput {
    List,
    Store,
    Count,
}

struct CombineInput<'a> {
    rows: &'a Rows,
    has_scores: bool,
    weight: f64,
}

impl<'a> CombineInput<'a> {
    fn open(data: &'a Data, key: &[u8]) -> Outcome<Self> {
        let sorted = data.get(key, Kind::SortedSet);
        let has_scores = sorted.is_ok();
        Ok(Self { rows: sorted.or_else(|_| data.get(key, Kind::Set))?, has_scores, weight: 1.0 })
    }

    fn members(&self) -> Iter<'a> {
        self.rows.in_section(MEMBERS)
    }

    /// The weighted score of a member whose row has this value. It can be NaN.
    fn score(&self, value: &[u8]) -> f64 {
        self.weight * if self.has_scores { score::from_bytes(value) } else { 1.0 }
    }
}

/// The members of a result with their scores. Those from packed sources are copies.
type Combined<'a> = Vec<(Cow<'a, [u8]>, f64)>;

fn borrowed<'a>(entries: &'a Combined) -> impl Iterator<Item = ScoredMember<'a>> {
    entries.iter().map(|(member, score)| (&member[..], *score))
}

/// Joins the score so far with that of the next source.
type Aggregate = fn(f64, f64) -> f64;

fn sum(a: f64, b: f64) -> f64 {
    or_zero(a + b)
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

pub fn list(args: &Args, data: &Data, operator: Operator) -> Outcome {
    let (mut entries, with_scores) = combine(args, data, operator, CombineOutput::List)?;
    entries.sort_unstable_by(|a, b| ordered((&a.0, a.1)).cmp(&ordered((&b.0, b.1))));
    reply(data, borrowed(&entries), with_scores)
}

pub fn store(args: &Args, data: &mut Data, operator: Operator) -> Outcome {
    let (entries, _) = combine(args, data, operator, CombineOutput::Store)?;
    let set = collect(data, borrowed(&entries))?;
    Ok(super::store(data, &args[1], set))
}

pub fn zintercard(args: &Args, data: &Data) -> Outcome {
    let (entries, _) = combine(args, data, Operator::Intersection, CombineOutput::Count)?;
    Ok(count(entries.len()))
}

/// Opens the keys from argument `first` on. The argument before them is their number.
fn open_sources<'a>(args: &Args, data: &'a Data, first: usize) -> Outcome<Vec<CombineInput<'a>>> {
    if args.integer(first - 1)? < 1 {
        let error = format!("ERR at least 1 input key is needed for '{}' command", args.name());
        return Err(error.into());
    }
    let keys =
        args.at_least(first - 1, 1).filter(|&keys| keys <= args.len() - first).ok_or(SYNTAX)?;
    args.from(first).take(keys).map(|key| CombineInput::open(data, key)).collect()
}

/// Returns the entries of the result, and whether the call has WITHSCORES.
fn combine<'a>(
    args: &Args,
    data: &'a Data,
    operator: Operator,
    output: CombineOutput,
) -> Outcome<(Combined<'a>, bool)> {
    let first_key = if output == CombineOutput::Store { 3 } else { 2 };
    let mut sources = open_sources(args, data, first_key)?;
    let keys = sources.len();

    let joins_scores = operator != Operator::Difference && output != CombineOutput::Count;
    let mut aggregate: Aggregate = sum;
    // As in ZINTERCARD, 0 means no limit.
    let mut limit = 0;
    let mut with_scores = false;
    let mut ignores_scores = false;
    let mut options = first_key + keys..args.len();
    while let Some(i) = options.next() {
        match &args.keyword(i)[..] {
            b"weights" if joins_scores && options.nth(keys - 1).is_some() => {
                for (source, arg) in sources.iter_mut().zip(args.from(i + 1)) {
                    source.weight = parse_score(arg).ok_or("ERR weight value is not a float")?;
                }
            }
            b"aggregate" if joins_scores && options.next().is_some() => {
                ignores_scores = args.is(i + 1, "count");
                // `f64::min` and `f64::max` leave the choice between 0 and -0 to the platform.
                aggregate = match &args.keyword(i + 1)[..] {
                    b"sum" => sum,
                    b"count" if data.format.has(Stored::AggregateCount) => sum,
                    b"min" => |a, b| if b < a { b } else { a },
                    b"max" => |a, b| if b > a { b } else { a },
                    _ => return Err(SYNTAX),
                };
            }
            b"withscores" if output == CombineOutput::List => with_scores = true,
            b"limit" if output == CombineOutput::Count && options.next().is_some() => {
                limit = args.at_least(i + 1, 0).ok_or("ERR LIMIT can't be negative")?;
            }
            _ => return Err(SYNTAX),
        }
    }

    // COUNT sums the weights of the sources that have a member, as SUM does for plain sets.
    if ignores_scores {
        for source in &mut sources {
            source.has_scores = false;
        }
    }
    // The rounding of a sum depends on its order, and Redis begins with the smallest source.
    if operator != Operator::Difference {
        sources.sort_by_cached_key(|source| source.rows.section(MEMBERS).len());
    }

    let entries = match operator {
        Operator::Union => union(data, &sources, aggregate),
        Operator::Intersection => select(data, &sources, Some(aggregate), limit),
        // Without an aggregate, `select` keeps the members that all other sources lack.
        Operator::Difference => select(data, &sources, None, limit),
    };
    Ok((entries?, with_scores))
}

fn union<'a>(
    data: &Data,
    sources: &[CombineInput<'a>],
    aggregate: Aggregate,
) -> Outcome<Combined<'a>> {
    let mut scores = BTreeMap::new();
    for source in sources {
        let mut add = |Row { name, value }: Row, member: Cow<'a, [u8]>| {
            let score = or_zero(source.score(value));
            let total = scores.entry((name.number, member));
            total.and_modify(|total| *total = aggregate(*total, score)).or_insert(score);
            data.spend_row(name.bytes.len())
        };

        if source.rows.is_packed() {
            let rows = source.rows.clone();
            rows.in_section(MEMBERS)
                .try_for_each(|row| add(row, row.name.bytes.to_vec().into()))?;
        } else {
            source.members().try_for_each(|row| add(row, row.name.bytes.into()))?;
        }
    }
    Ok(scores.into_iter().map(|((_, member), score)| (member, score)).collect())
}

/// The members of the first source that all other sources have or, without an aggregate, that all
/// of them lack. A `limit` of 0 is no limit.
fn select<'a>(
    data: &Data,
    sources: &[CombineInput<'a>],
    aggregate: Option<Aggregate>,
    limit: usize,
) -> Outcome<Combined<'a>> {
    let mut entries = Vec::new();
    'members: for Row { name, value } in sources[0].members() {
        data.spend_row(name.bytes.len())?;
        let mut score = or_zero(sources[0].score(value));
        for source in &sources[1..] {
            data.spend_row(name.bytes.len())?;
            match (source.rows.get(name), aggregate) {
                (Some(value), Some(aggregate)) => score = aggregate(score, source.score(value)),
                (None, None) => {}
                _ => continue 'members,
            }
        }

        entries.push((name.bytes.into(), score));
        if entries.len() == limit {
            break;
        }
    }
    Ok(entries)
}
