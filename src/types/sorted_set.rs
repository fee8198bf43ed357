//! Sorted sets. Each member has two rows, so the second half of the rows is in the order of scores.
//!
//! ```text
//! MEMBERS | digest, member → the bits of the score, big-endian, without trailing zero bytes
//! SCORES  | score,  member →
//! ```

mod combine;
mod range;
mod score;
#[cfg(test)]
mod tests;

use std::ops::Range;

use smallvec::SmallVec;

pub(super) use score::{NOT_A_FLOAT, Score, parse_score};

use super::base::args::Args;
use super::base::data::{Data, Outcome};
use super::base::definition::Code::{Change, Query};
use super::base::definition::{ALL_ROWS, Definition, Reach, UNBOUNDED};
use super::base::facts::commands;
use super::base::members::reach_of_random_choice;
use super::base::members::{Page, random_count, random_rows};
use super::base::reply::count;
use super::base::syntax::{SYNTAX, wrong_arity};
use super::base::value::Value;
use crate::types::collection::Kind::SortedSet;
use crate::types::collection::{Name, Row, Rows, SCORES};
use Order::{Ascending, Descending};
use combine::Operator::{Difference, Intersection, Union};
use range::By;

commands! {
    static COMMANDS: [Definition];

    group "sorted-set"
    /// Adds members to a sorted set, or changes their scores.
    "ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]"
    "zadd" -4 [GROWS] [Write SortedSet Fast] [UPDATE.at(1)] =>
        Change(|args, data| zadd(args, data, Scores::AsOptionsSay));
    /// Counts the members of a sorted set.
    "ZCARD key"
    "zcard" 2 [] [Read SortedSet Fast] [INSPECT.at(1)] =>
        Query(|args, data| Ok(count(len(data.get(&args[1], SortedSet)?))));
    /// Counts the members between two scores.
    "ZCOUNT key min max"
    "zcount" 4 [] [Read SortedSet Fast] [READ.at(1)] =>
        Query(|args, data| range::zcount(args, data, By::Score));
    /// Returns the members of the first sorted set that no other has.
    "ZDIFF numkeys key [key ...] [WITHSCORES]"
    "zdiff" -3 [] [Read SortedSet] [READ.counted(1, 1)] =>
        Query(|args, data| combine::list(args, data, Difference)),
        reach: |_| Reach::EachRowPerKey;
    /// Stores the members of the first sorted set that no other has.
    "ZDIFFSTORE destination numkeys key [key ...]"
    "zdiffstore" -4 [GROWS STORES] [Write SortedSet] [REPLACE.at(1), READ.counted(2, 1)] =>
        Change(|args, data| combine::store(args, data, Difference)),
        reach: |_| Reach::EachRowPerKey;
    /// Adds a number to the score of a member.
    "ZINCRBY key increment member"
    "zincrby" 4 [GROWS] [Write SortedSet Fast] [MODIFY.at(1)] =>
        Change(|args, data| zadd(args, data, Scores::Increments));
    /// Returns the members that all sorted sets have.
    "ZINTER numkeys key [key ...] [WEIGHTS weight [weight ...]] \
     [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]"
    "zinter" -3 [] [Read SortedSet] [READ.counted(1, 1)] =>
        Query(|args, data| combine::list(args, data, Intersection));
    /// Counts the members that all sorted sets have.
    "ZINTERCARD numkeys key [key ...] [LIMIT limit]"
    "zintercard" -3 [] [Read SortedSet] [READ.counted(1, 1)] => Query(combine::zintercard);
    /// Stores the members that all sorted sets have.
    "ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM \
     | MIN | MAX | COUNT>]"
    "zinterstore" -4 [GROWS STORES] [Write SortedSet] [REPLACE.at(1), READ.counted(2, 1)] =>
        Change(|args, data| combine::store(args, data, Intersection));
    /// Counts the members between two strings.
    "ZLEXCOUNT key min max"
    "zlexcount" 4 [] [Read SortedSet Fast] [READ.at(1)] =>
        Query(|args, data| range::zcount(args, data, By::Member));
    /// Removes and returns members at one end of the first sorted set that exists.
    "ZMPOP numkeys key [key ...] <MIN | MAX> [COUNT count]"
    "zmpop" -4 [] [Write SortedSet] [TAKE.counted(1, 1)] => Change(zmpop),
        returns: Some(Args::popped_by_option);
    /// Returns the scores of several members.
    "ZMSCORE key member [member ...]"
    "zmscore" -3 [] [Read SortedSet Fast] [READ.at(1)] => Query(zmscore);
    /// Removes and returns the members with the highest scores.
    "ZPOPMAX key [count]"
    "zpopmax" -2 [] [Write SortedSet Fast] [TAKE.at(1)] =>
        Change(|args, data| zpop(args, data, Descending)), returns: Some(Args::popped);
    /// Removes and returns the members with the lowest scores.
    "ZPOPMIN key [count]"
    "zpopmin" -2 [] [Write SortedSet Fast] [TAKE.at(1)] =>
        Change(|args, data| zpop(args, data, Ascending)), returns: Some(Args::popped);
    /// Returns random members.
    "ZRANDMEMBER key [count [WITHSCORES]]"
    "zrandmember" -2 [] [Read SortedSet] [READ.at(1)] => Query(zrandmember), repeats: true,
        returns: Some(Args::popped), reach: reach_of_random_choice;
    /// Returns the members between two ranks, scores or strings.
    "ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]"
    "zrange" -4 [] [Read SortedSet] [READ.at(1)] =>
        Query(|args, data| range::zrange(args, data, None)),
        returns: Some(range::most_in_range);
    /// Returns the members between two strings.
    "ZRANGEBYLEX key min max [LIMIT offset count]"
    "zrangebylex" -4 [] [Read SortedSet] [READ.at(1)] =>
        Query(|args, data| range::zrange(args, data, Some((By::Member, Ascending)))),
        returns: Some(range::most_by_limit);
    /// Returns the members between two scores.
    "ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]"
    "zrangebyscore" -4 [] [Read SortedSet] [READ.at(1)] =>
        Query(|args, data| range::zrange(args, data, Some((By::Score, Ascending)))),
        returns: Some(range::most_by_limit);
    /// Stores the members between two ranks, scores or strings.
    "ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]"
    "zrangestore" -5 [GROWS STORES] [Write SortedSet] [REPLACE.at(1), READ.at(2)] =>
        Change(range::zrangestore);
    /// Counts the members before a member.
    "ZRANK key member [WITHSCORE]"
    "zrank" -3 [] [Read SortedSet Fast] [READ.at(1)] =>
        Query(|args, data| zrank(args, data, Ascending));
    /// Removes members from a sorted set.
    "ZREM key member [member ...]"
    "zrem" -3 [] [Write SortedSet Fast] [DELETE_IF.at(1)] => Change(zrem);
    /// Removes the members between two strings.
    "ZREMRANGEBYLEX key min max"
    "zremrangebylex" 4 [] [Write SortedSet] [DELETE_IF.at(1)] =>
        Change(|args, data| range::zremrange(args, data, By::Member)),
        removes: ALL_ROWS;
    /// Removes the members between two ranks.
    "ZREMRANGEBYRANK key start stop"
    "zremrangebyrank" 4 [] [Write SortedSet] [DELETE_IF.at(1)] =>
        Change(|args, data| range::zremrange(args, data, By::Rank)),
        removes: ALL_ROWS;
    /// Removes the members between two scores.
    "ZREMRANGEBYSCORE key min max"
    "zremrangebyscore" 4 [] [Write SortedSet] [DELETE_IF.at(1)] =>
        Change(|args, data| range::zremrange(args, data, By::Score)),
        removes: ALL_ROWS;
    /// Returns the members between two ranks, the highest first.
    "ZREVRANGE key start stop [WITHSCORES]"
    "zrevrange" -4 [] [Read SortedSet] [READ.at(1)] =>
        Query(|args, data| range::zrange(args, data, Some((By::Rank, Descending)))),
        returns: Some(range::most_in_range);
    /// Returns the members between two strings, the highest first.
    "ZREVRANGEBYLEX key max min [LIMIT offset count]"
    "zrevrangebylex" -4 [] [Read SortedSet] [READ.at(1)] =>
        Query(|args, data| range::zrange(args, data, Some((By::Member, Descending)))),
        returns: Some(range::most_by_limit);
    /// Returns the members between two scores, the highest first.
    "ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]"
    "zrevrangebyscore" -4 [] [Read SortedSet] [READ.at(1)] =>
        Query(|args, data| range::zrange(args, data, Some((By::Score, Descending)))),
        returns: Some(range::most_by_limit);
    /// Counts the members after a member.
    "ZREVRANK key member [WITHSCORE]"
    "zrevrank" -3 [] [Read SortedSet Fast] [READ.at(1)] =>
        Query(|args, data| zrank(args, data, Descending));
    /// Returns the members of a sorted set and their scores in several steps.
    "ZSCAN key cursor [MATCH pattern] [COUNT count]"
    "zscan" -3 [] [Read SortedSet] [READ.at(1)] => Query(zscan),
        reach: UNBOUNDED;
    /// Returns the score of a member.
    "ZSCORE key member"
    "zscore" 3 [] [Read SortedSet Fast] [READ.at(1)] =>
        Query(|args, data| Ok(double(score_of(data.get(&args[1], SortedSet)?, &args[2]))));
    /// Returns the members of all sorted sets.
    "ZUNION numkeys key [key ...] [WEIGHTS weight [weight ...]] \
     [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]"
    "zunion" -3 [] [Read SortedSet] [READ.counted(1, 1)] =>
        Query(|args, data| combine::list(args, data, Union));
    /// Stores the members of all sorted sets.
    "ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM \
     | MIN | MAX | COUNT>]"
    "zunionstore" -4 [GROWS STORES] [Write SortedSet] [REPLACE.at(1), READ.counted(2, 1)] =>
        Change(|args, data| combine::store(args, data, Union));
}

/// A member with its score, which is never NaN.
type ScoredMember<'a> = (&'a [u8], f64);

/// The direction in which members are counted and returned.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

impl Order {
    /// The part of `ranks` that has up to `limit` ranks after the first `offset`.
    pub fn limit(self, ranks: Range<usize>, offset: usize, limit: usize) -> Range<usize> {
        let near = offset.min(ranks.len());
        let far = offset.saturating_add(limit).min(ranks.len());
        match self {
            Ascending => ranks.start + near..ranks.start + far,
            Descending => ranks.end - far..ranks.end - near,
        }
    }

    /// Returns ascending items in this order.
    pub fn walk<T>(self, mut items: impl DoubleEndedIterator<Item = T>) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || if self == Ascending { items.next() } else { items.next_back() })
    }
}

fn len(set: &Rows) -> usize {
    set.len() / 2
}

/// The name of an entry's row in [`SCORES`].
fn ordered((member, score): ScoredMember) -> Name {
    Name::new(SCORES, score::to_number(score), member)
}

/// Reads a row of the section of members.
fn entry(row: Row) -> ScoredMember {
    (row.name.bytes, score::from_bytes(row.value))
}

pub(super) fn score_of(set: &Rows, member: &[u8]) -> Option<f64> {
    set.get(Name::member(member)).map(score::from_bytes)
}

/// The number of members before an entry, which need not exist.
pub(super) fn rank(set: &Rows, entry: ScoredMember) -> usize {
    set.rank(ordered(entry)).saturating_sub(len(set))
}

/// All entries, by score.
pub(super) fn entries(
    set: &Rows,
) -> impl DoubleEndedIterator<Item = ScoredMember<'_>> + ExactSizeIterator {
    slice(set, 0..len(set))
}

/// The entries of these ranks.
pub(super) fn slice(
    set: &Rows,
    ranks: Range<usize>,
) -> impl DoubleEndedIterator<Item = ScoredMember<'_>> + ExactSizeIterator {
    let rows = set.range(len(set) + ranks.start..len(set) + ranks.end);
    rows.map(|row| (row.name.bytes, score::from_number(row.name.number)))
}

/// Adds a member or changes its score. Returns whether it is new.
pub(super) fn insert(set: &mut Rows, member: &[u8], score: f64) -> bool {
    replace(set, member, score_of(set, member), score)
}

/// Is [`insert`] for a caller that knows the old score.
fn replace(set: &mut Rows, member: &[u8], old: Option<f64>, new: f64) -> bool {
    set.put_scored(old.map(score::to_number), ordered((member, new)));
    old.is_none()
}

/// Makes a sorted set of distinct members.
pub(super) fn collect<'a>(
    data: &Data,
    entries: impl IntoIterator<Item = ScoredMember<'a>>,
) -> Outcome<Rows> {
    let mut set = Rows::default();
    for (member, score) in entries {
        spend_member(data, member)?;
        replace(&mut set, member, None, score);
    }
    Ok(set)
}

/// Stores the result of a command, and replies with its size.
pub(super) fn store(data: &mut Data, key: &[u8], set: Rows) -> Value {
    let reply = count(len(&set));
    data.store(key, SortedSet, set);
    reply
}

/// Counts both rows of a member.
fn spend_member(data: &Data, member: &[u8]) -> Outcome<()> {
    data.spend_row(member.len())?;
    data.spend_row(member.len())
}

fn remove_ranks(data: &mut Data, key: &[u8], ranks: Range<usize>) -> Outcome<()> {
    let set = data.get(key, SortedSet)?;
    for (member, _) in slice(set, ranks.clone()) {
        spend_member(data, member)?;
    }
    let rows = len(set) + ranks.start..len(set) + ranks.end;
    if rows.is_empty() {
        return Ok(());
    }

    data.edit(key, SortedSet).cut_scored(rows);
    Ok(())
}

fn double(score: Option<f64>) -> Value {
    score.map_or(Value::Null, |score| Score(score).into())
}

fn printed((member, score): ScoredMember<'_>) -> (&[u8], Score) {
    (member, Score(score))
}

fn reply<'a>(
    data: &Data,
    entries: impl Iterator<Item = ScoredMember<'a>>,
    with_scores: bool,
) -> Outcome {
    if with_scores {
        data.pairs(entries.map(printed))
    } else {
        data.list(entries.map(|(member, _)| member))
    }
}

/// The options of ZADD and GEOADD.
#[derive(Default)]
pub(super) struct Add {
    pub only_new: bool,
    pub only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl Add {
    /// Returns the options and the position of the argument after them.
    pub fn parse(args: &Args, is_geo: bool) -> (Self, usize) {
        let mut add = Self::default();
        let mut i = 2;
        loop {
            match &args.keyword(i)[..] {
                b"nx" => add.only_new = true,
                b"xx" => add.only_existing = true,
                b"ch" => add.counts_changes = true,
                b"gt" if !is_geo => add.only_greater = true,
                b"lt" if !is_geo => add.only_less = true,
                b"incr" if !is_geo => add.increments = true,
                _ => return (add, i),
            }
            i += 1;
        }
    }

    /// The score that a member gets, or `None` if an option forbids the change.
    fn new_score(&self, old: Option<f64>, given: f64) -> Option<f64> {
        let Some(old) = old else { return (!self.only_existing).then_some(given) };
        let new = if self.increments { old + given } else { given };
        let is_refused = (self.only_greater && new <= old) || (self.only_less && new >= old);
        (!self.only_new && !is_refused).then_some(new)
    }

    /// Adds entries. An increment can fail, so it has to be the only one.
    pub fn apply(&self, data: &mut Data, key: &[u8], entries: &[ScoredMember]) -> Outcome {
        let mut changes = 0;
        let mut new = None;
        for &(member, given) in entries {
            let old = score_of(data.get(key, SortedSet)?, member);
            new = self.new_score(old, given);
            let Some(score) = new else { continue };
            if new == old {
                continue;
            }
            if score.is_nan() {
                return Err("ERR resulting score is not a number (NaN)".into());
            }

            let is_new = replace(data.edit(key, SortedSet), member, old, score);
            changes += usize::from(is_new || self.counts_changes);
            data.notify(key, if self.increments { "zincr" } else { "zadd" });
        }
        Ok(if self.increments { double(new) } else { count(changes) })
    }
}

/// What the numbers in the arguments of ZADD or ZINCRBY are.
#[derive(Clone, Copy, PartialEq)]
enum Scores {
    /// They are new scores, unless the call has INCR.
    AsOptionsSay,
    Increments,
}

fn zadd(args: &Args, data: &mut Data, scores: Scores) -> Outcome {
    let is_geo = false;
    let (mut add, first) = Add::parse(args, is_geo);
    add.increments |= scores == Scores::Increments;

    let left = args.len() - first;
    if left == 0 || !left.is_multiple_of(2) {
        return Err(SYNTAX);
    }
    if add.only_new && add.only_existing {
        return Err("ERR XX and NX options at the same time are not compatible".into());
    }
    if u8::from(add.only_new) + u8::from(add.only_greater) + u8::from(add.only_less) > 1 {
        return Err("ERR GT, LT, and/or NX options at the same time are not compatible".into());
    }
    if add.increments && left > 2 {
        return Err("ERR INCR option supports a single increment-element pair".into());
    }

    let entries = args.pairs(first).map(|(score, member)| Some((member, parse_score(score)?)));
    let entries: Option<SmallVec<ScoredMember, 4>> = entries.collect();
    add.apply(data, &args[1], &entries.ok_or(NOT_A_FLOAT)?)
}

fn zrem(args: &Args, data: &mut Data) -> Outcome {
    let mut removed = 0;
    for member in args.from(2) {
        let Some(score) = score_of(data.get(&args[1], SortedSet)?, member) else { continue };
        data.edit(&args[1], SortedSet).remove_scored(ordered((member, score)));
        removed += 1;
    }
    Ok(Value::Integer(removed))
}

fn zmscore(args: &Args, data: &Data) -> Outcome {
    let set = data.get(&args[1], SortedSet)?;
    data.list(args.from(2).map(|member| score_of(set, member).map(Score)))
}

fn zrank(args: &Args, data: &Data, order: Order) -> Outcome {
    let with_score = match args.len() {
        3 => false,
        4 if args.is(3, "withscore") => true,
        4 => return Err(SYNTAX),
        _ => return Err(wrong_arity(&args.name())),
    };

    let set = data.get(&args[1], SortedSet)?;
    let Some(score) = score_of(set, &args[2]) else {
        return Ok(if with_score { data.no_list() } else { Value::Null });
    };

    let before = rank(set, (&args[2], score));
    let rank = count(if order == Ascending { before } else { len(set).saturating_sub(before + 1) });
    Ok(if with_score { Value::List(vec![rank, Score(score).into()]) } else { rank })
}

/// Removes up to `wanted` entries, after `reply` has made the reply of them.
fn pop(
    data: &mut Data,
    key: &[u8],
    (order, wanted): (Order, usize),
    reply: impl FnOnce(&Data, &mut dyn Iterator<Item = (&[u8], Score)>) -> Outcome,
) -> Outcome {
    let set = data.get(key, SortedSet)?;
    let ranks = order.limit(0..len(set), 0, wanted);
    let reply = reply(data, &mut order.walk(slice(set, ranks.clone())).map(printed))?;

    if !ranks.is_empty() {
        data.notify(key, if order == Ascending { "zpopmin" } else { "zpopmax" });
    }
    remove_ranks(data, key, ranks)?;
    Ok(reply)
}

fn zpop(args: &Args, data: &mut Data, order: Order) -> Outcome {
    match args.len() {
        2 => pop(data, &args[1], (order, 1), |data, popped| data.flat(popped)),
        3 => pop(data, &args[1], (order, args.count(2)?), |data, popped| data.pairs(popped)),
        _ => Err(SYNTAX),
    }
}

fn zmpop(args: &Args, data: &mut Data) -> Outcome {
    let (keys, order, wanted) = args.multi_pop([("min", Ascending), ("max", Descending)])?;
    for key in keys.map(|i| &args[i]) {
        if !data.get(key, SortedSet)?.is_empty() {
            return pop(data, key, (order, wanted), |data, popped| {
                data.flat([(key, data.list(popped))])
            });
        }
    }
    Ok(data.no_list())
}

fn zrandmember(args: &Args, data: &Data) -> Outcome {
    let is_single = args.len() == 2;
    let (wanted, with_scores) =
        if is_single { (1, false) } else { random_count(args, "withscores")? };
    let mut chosen = random_rows(data, data.get(&args[1], SortedSet)?, wanted)?.map(entry);
    if is_single {
        data.bulk(chosen.next().map(|(member, _)| member))
    } else {
        reply(data, chosen, with_scores)
    }
}

fn zscan(args: &Args, data: &Data) -> Outcome {
    let mut page = Page::scan(args, data, SortedSet)?;
    if page.is_whole {
        page.rows.sort_by_key(|&row| ordered(entry(row)));
    }
    let as_text = |(member, score)| (member, Value::Bytes(Score(score).to_string().into()));
    Ok(page.reply(data.flat(page.rows.iter().copied().map(entry).map(as_text))?))
}
