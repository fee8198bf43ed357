//! Sets. Each member is a row without a value.
//!
//! ```text
//! MEMBERS | digest, member →
//! ```

use super::base::args::Args;
use super::base::data::{Data, Outcome};
use super::base::definition::Code::{Change, Query};
use super::base::definition::{Definition, Reach, UNBOUNDED};
use super::base::facts::commands;
use super::base::members::reach_of_random_choice;
use super::base::members::{Page, random_rows, signed_count};
use super::base::reply::count;
use super::base::syntax::SYNTAX;
use crate::types::collection::Kind::Set;
use crate::types::collection::{Name, Row, Rows};
use crate::util::encoding::parse_i64;
use crate::util::format::Stored;

commands! {
    static COMMANDS: [Definition];

    group "set"
    /// Adds members to a set.
    "SADD key member [member ...]"
    "sadd" -3 [GROWS] [Write Set Fast] [EXTEND.at(1)] => Change(sadd);
    /// Counts the members of a set.
    "SCARD key"
    "scard" 2 [] [Read Set Fast] [INSPECT.at(1)] =>
        Query(|args, data| Ok(count(data.get(&args[1], Set)?.len())));
    /// Returns the members of the first set that no other has.
    "SDIFF key [key ...]"
    "sdiff" -2 [] [Read Set] [READ.rest(1, 1)] =>
        Query(|args, data| combine(args, data, difference)),
        reach: |_| Reach::EachRowPerKey;
    /// Stores the members of the first set that no other has.
    "SDIFFSTORE destination key [key ...]"
    "sdiffstore" -3 [GROWS STORES] [Write Set] [REPLACE.at(1), READ.rest(2, 1)] =>
        Change(|args, data| store(args, data, difference)),
        reach: |_| Reach::EachRowPerKey;
    /// Returns the members that all sets have.
    "SINTER key [key ...]"
    "sinter" -2 [] [Read Set] [READ.rest(1, 1)] =>
        Query(|args, data| combine(args, data, intersection));
    /// Counts the members that all sets have.
    "SINTERCARD numkeys key [key ...] [LIMIT limit]"
    "sintercard" -3 [] [Read Set] [READ.counted(1, 1)] => Query(sintercard);
    /// Stores the members that all sets have.
    "SINTERSTORE destination key [key ...]"
    "sinterstore" -3 [GROWS STORES] [Write Set] [REPLACE.at(1), READ.rest(2, 1)] =>
        Change(|args, data| store(args, data, intersection));
    /// Says whether a set has a member.
    "SISMEMBER key member"
    "sismember" 3 [] [Read Set Fast] [INSPECT.at(1)] =>
        Query(|args, data| Ok(count(has(data.get(&args[1], Set)?, &args[2]))));
    /// Returns all members of a set.
    "SMEMBERS key"
    "smembers" 2 [] [Read Set] [READ.at(1)] =>
        Query(|args, data| data.set(members(data.get(&args[1], Set)?)));
    /// Says which of several members a set has.
    "SMISMEMBER key member [member ...]"
    "smismember" -3 [] [Read Set Fast] [READ.at(1)] => Query(smismember);
    /// Moves a member to another set.
    "SMOVE source destination member"
    "smove" 4 [] [Write Set Fast] [TAKE.at(1), EXTEND.at(2)] => Change(smove),
        uses_reserve: true;
    /// Removes and returns random members.
    "SPOP key [count]"
    "spop" -2 [] [Write Set Fast] [TAKE.at(1)] => Change(spop), uses_random: true,
        returns: Some(Args::popped);
    /// Returns random members.
    "SRANDMEMBER key [count]"
    "srandmember" -2 [] [Read Set] [READ.at(1)] => Query(srandmember), repeats: true,
        returns: Some(Args::popped), reach: reach_of_random_choice;
    /// Removes members from a set.
    "SREM key member [member ...]"
    "srem" -3 [] [Write Set Fast] [DELETE_IF.at(1)] => Change(srem);
    /// Returns the members of a set in several steps.
    "SSCAN key cursor [MATCH pattern] [COUNT count]"
    "sscan" -3 [] [Read Set] [READ.at(1)] => Query(sscan),
        reach: UNBOUNDED;
    /// Returns the members of all sets.
    "SUNION key [key ...]"
    "sunion" -2 [] [Read Set] [READ.rest(1, 1)] => Query(|args, data| combine(args, data, union));
    /// Stores the members of all sets.
    "SUNIONSTORE destination key [key ...]"
    "sunionstore" -3 [GROWS STORES] [Write Set] [REPLACE.at(1), READ.rest(2, 1)] =>
        Change(|args, data| store(args, data, union));
}

/// Whether Redis would keep the set as sorted integers.
pub(super) fn is_intset(set: &Rows) -> bool {
    set.len() <= 512 && set.iter().all(|row| parse_i64(row.name.bytes).is_some())
}

/// All members. A small set of integers has them in order, as in Redis.
pub(super) fn members(set: &Rows) -> impl Iterator<Item = &[u8]> {
    let mut sorted: Vec<Row> = if is_intset(set) { set.iter().collect() } else { Vec::new() };
    sorted.sort_by_cached_key(|row| parse_i64(row.name.bytes));
    set.iter().skip(sorted.len()).chain(sorted).map(|row| row.name.bytes)
}

/// Adds a member. Returns whether it is new.
pub(super) fn insert(set: &mut Rows, member: &[u8]) -> bool {
    set.put(Name::member(member), &[])
}

fn has(set: &Rows, member: &[u8]) -> bool {
    set.get(Name::member(member)).is_some()
}

fn sadd(args: &Args, data: &mut Data) -> Outcome {
    let set = data.get(&args[1], Set)?;
    if args.from(2).all(|member| has(set, member)) {
        return Ok(count(false));
    }

    let set = data.edit(&args[1], Set);
    let mut added = 0_usize;
    for member in args.from(2) {
        let is_new = insert(set, member);
        added += usize::from(is_new);
    }
    Ok(count(added))
}

fn srem(args: &Args, data: &mut Data) -> Outcome {
    let set = data.get(&args[1], Set)?;
    if !args.from(2).any(|member| has(set, member)) {
        return Ok(count(false));
    }

    let set = data.edit(&args[1], Set);
    let mut removed = 0_usize;
    for member in args.from(2) {
        let was_member = set.remove(Name::member(member));
        removed += usize::from(was_member);
    }
    Ok(count(removed))
}

fn smismember(args: &Args, data: &Data) -> Outcome {
    let set = data.get(&args[1], Set)?;
    data.list(args.from(2).map(|member| count(has(set, member))))
}

fn smove(args: &Args, data: &mut Data) -> Outcome {
    let from = &args[1];
    let to = &args[2];
    let member = &args[3];
    let source = data.get(from, Set)?;
    if source.is_empty() {
        return Ok(count(false));
    }

    let is_member = has(source, member);
    let is_new = !has(data.get(to, Set)?, member);
    if is_member && from != to {
        data.edit(from, Set).remove(Name::member(member));
        data.notify(from, "srem");
    }
    if is_member && is_new {
        insert(data.edit(to, Set), member);
        data.notify(to, "sadd");
    }
    Ok(count(is_member))
}

fn spop(args: &Args, data: &mut Data) -> Outcome {
    let wanted = match args.len() {
        2 => 1,
        3 => args.count(2)? as i64,
        _ => return Err(SYNTAX),
    };

    let chosen = random_rows(data, data.get(&args[1], Set)?, wanted)?;
    let chosen: Vec<_> = chosen.map(|row| row.name.bytes).collect();
    let mut all = chosen.iter().copied();
    let reply = if args.len() == 2 { data.bulk(all.next()) } else { data.set(all) }?;

    // The chosen members borrow from the set, so they are copied before it changes.
    let copies: Vec<_> = chosen.into_iter().map(<[u8]>::to_vec).collect();
    for member in copies {
        data.edit(&args[1], Set).remove(Name::member(&member));
    }
    Ok(reply)
}

fn srandmember(args: &Args, data: &Data) -> Outcome {
    let wanted = match args.len() {
        2 => 1,
        3 => signed_count(args, 2)?,
        _ => return Err(SYNTAX),
    };
    let mut chosen = random_rows(data, data.get(&args[1], Set)?, wanted)?.map(|row| row.name.bytes);
    if args.len() == 2 { data.bulk(chosen.next()) } else { data.list(chosen) }
}

fn sscan(args: &Args, data: &Data) -> Outcome {
    let mut page = Page::scan(args, data, Set)?;
    if page.is_whole {
        page.rows.sort_by_cached_key(|row| parse_i64(row.name.bytes));
    }
    Ok(page.reply(data.list(page.rows.iter().map(|row| row.name.bytes))?))
}

/// Makes one set of at least one.
type Operator = fn(&Data, Vec<&Rows>) -> Outcome<Rows>;

fn sets<'a, 'k>(data: &'a Data, keys: impl Iterator<Item = &'k [u8]>) -> Outcome<Vec<&'a Rows>> {
    keys.map(|key| data.get(key, Set)).collect()
}

fn combine(args: &Args, data: &Data, operator: Operator) -> Outcome {
    let result = operator(data, sets(data, args.from(1))?)?;
    data.set(members(&result))
}

fn store(args: &Args, data: &mut Data, operator: Operator) -> Outcome {
    let result = operator(data, sets(data, args.from(2))?)?;
    let reply = count(result.len());
    data.store(&args[1], Set, result);
    Ok(reply)
}

fn union(data: &Data, sets: Vec<&Rows>) -> Outcome<Rows> {
    for set in &sets {
        data.spend_all(set)?;
    }

    let mut result = Rows::default();
    // A clone keeps only one packed set unpacked at a time.
    for set in sets {
        let set = set.clone();
        set.iter().for_each(|row| _ = result.put(row.name, &[]));
    }
    Ok(result)
}

fn intersection(data: &Data, mut sets: Vec<&Rows>) -> Outcome<Rows> {
    sets.sort_by_key(|set| set.len());
    select(data, &sets, Membership::InAll)
}

/// Each member of the first set is looked up in all others. From format 4 on, the small ones among
/// those are united first, so that the work follows the sum of the sizes and not their product.
fn difference(data: &Data, sets: Vec<&Rows>) -> Outcome<Rows> {
    let (small, large): (Vec<&Rows>, Vec<&Rows>) =
        sets[1..].iter().partition(|set| set.len() < sets[0].len() / 2);
    if small.len() < 2 || !data.format.has(Stored::UnitedDifference) {
        return select(data, &sets, Membership::InNone);
    }
    let united = union(data, small)?;
    select(data, &[&[sets[0], &united], &large[..]].concat(), Membership::InNone)
}

/// The other sets in which a selected member has to be.
#[derive(Clone, Copy, PartialEq)]
enum Membership {
    InAll,
    InNone,
}

/// The members of the first set that all other sets have, or that all of them lack.
fn select(data: &Data, sets: &[&Rows], wanted: Membership) -> Outcome<Rows> {
    // Only the second set gets every lookup, and unpacking thousands would take too much memory.
    if let Some(second) = sets.get(1) {
        second.expect_lookups(sets[0].len());
    }

    let mut result = Rows::default();
    for Row { name, .. } in sets[0].iter() {
        if is_selected(data, name, &sets[1..], wanted)? {
            result.put(name, &[]);
        }
    }
    Ok(result)
}

/// Whether all of the other sets have a member, or all of them lack it. Spends for the lookups.
fn is_selected(data: &Data, member: Name, others: &[&Rows], wanted: Membership) -> Outcome<bool> {
    let is_shared = wanted == Membership::InAll;
    let passed = others.iter().take_while(|set| set.get(member).is_some() == is_shared).count();
    (0..=passed).try_for_each(|_| data.spend_row(member.bytes.len()))?;
    Ok(passed == others.len())
}

fn sintercard(args: &Args, data: &Data) -> Outcome {
    let keys = args.at_least(1, 1).ok_or("ERR numkeys should be greater than 0")?;
    if keys > args.len() - 2 {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }

    let mut limit = 0;
    for i in (2 + keys..args.len()).step_by(2) {
        if !args.is(i, "limit") || i + 1 == args.len() {
            return Err(SYNTAX);
        }
        limit = args.at_least(i + 1, 0).ok_or("ERR LIMIT can't be negative")?;
    }

    let mut sets = sets(data, args.from(2).take(keys))?;
    sets.sort_by_key(|set| set.len());
    let mut shared = 0;
    for Row { name, .. } in sets[0].iter() {
        if is_selected(data, name, &sets[1..], Membership::InAll)? {
            shared += 1;
            // A limit of 0, which means none, is never reached.
            if shared == limit {
                break;
            }
        }
    }
    Ok(count(shared))
}
