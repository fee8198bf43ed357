//! SORT, which reads a list, a set or a sorted set. Texts are compared by their bytes, because the
//! locales of nodes can differ.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::base::args::Args;
use super::base::data::{Budget, Content, Data, Outcome};
use super::base::definition::Code::{Change, Query};
use super::base::definition::{Definition, Reach};
use super::base::facts::commands;
use super::base::reply::count;
use super::base::syntax::{SYNTAX, WRONG_TYPE};
use super::sorted_set::{self, Order, parse_score};
use super::{hash, list, set};
use crate::types::collection::{Kind, Rows, joined, joined_len};

commands! {
    static COMMANDS: [Definition];

    group "generic"
    /// Returns or stores the elements of a list, a set or a sorted set in order.
    "SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] \
     [STORE destination]"
    "sort" -2 [GROWS STORES KEY_PATTERNS] [Write Set SortedSet List Dangerous]
        [READ.at(1), REPLACE.after("STORE", 2)] =>
        Change(sort), reads_other_keys: reads_other_keys, size: most_stored_by_get,
        event: Some("sortstore"),
        returns: Some(most_returned), reach: reach;
    /// Returns the elements of a list, a set or a sorted set in order.
    "SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]"
    "sort_ro" -2 [KEY_PATTERNS] [Read Set SortedSet List Dangerous] [READ.at(1)] =>
        Query(sort_ro), reads_other_keys: reads_other_keys,
        reach: reach;
}

/// The rows that finding a key by a pattern counts for.
const LOOK_UP_ROWS: usize = 4;

/// The argument of BY or GET, which leads from an element to a text.
#[derive(Clone, Copy, Default, PartialEq)]
enum Pattern<'a> {
    /// `#` stands for the element itself.
    #[default]
    Element,
    /// `prefix*suffix` names a string, and `prefix*suffix->field` a field of a hash.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
    /// Any other argument finds nothing. After BY, it turns sorting off.
    Nothing,
}

type Text<'a> = Option<Cow<'a, [u8]>>;

impl<'a> Pattern<'a> {
    fn parse(arg: &'a [u8]) -> Self {
        let Some(star) = memchr::memchr(b'*', arg) else { return Self::Nothing };
        let prefix = &arg[..star];
        let rest = &arg[star + 1..];
        let arrow = memchr::memmem::find(rest, b"->").filter(|at| at + 2 < rest.len());
        let suffix = &rest[..arrow.unwrap_or(rest.len())];
        Self::Key { prefix, suffix, field: arrow.map(|at| &rest[at + 2..]) }
    }

    fn text<'e>(self, data: &Data, element: &'e [u8]) -> Outcome<Text<'e>> {
        let Self::Key { prefix, suffix, field } = self else {
            return Ok((self == Self::Element).then_some(element.into()));
        };

        let key = [prefix, element, suffix].concat();
        data.spend(LOOK_UP_ROWS)?;
        data.spend_bytes(key.len() + field.map_or(0, <[u8]>::len))?;

        let copy = |text: &[u8]| data.spend_bytes(text.len()).map(|()| text.to_vec().into());
        match (data.other(&key).map(|object| object.content), field) {
            (Some(Content::String(text)), None) => copy(&text).map(Some),
            (Some(Content::Rows(Kind::String, chunks)), None) => {
                data.spend_bytes(joined_len(&chunks))?;
                Ok(Some(joined(&chunks).into()))
            }
            (Some(Content::Rows(Kind::Hash, rows)), Some(field)) => {
                hash::value(&rows, field, data.now_ms).map(copy).transpose()
            }
            _ => Ok(None),
        }
    }
}

/// Whether a command has the option STORE.
#[derive(Clone, Copy, PartialEq)]
enum Store {
    Allowed,
    Refused,
}

#[derive(Default)]
struct Sort<'a> {
    source: &'a [u8],
    target: Option<&'a [u8]>,
    by: Pattern<'a>,
    gets: Vec<Pattern<'a>>,
    is_descending: bool,
    compares_texts: bool,
    offset: usize,
    limit: usize,
}

impl<'a> Sort<'a> {
    fn parse(args: &'a Args, store: Store) -> Outcome<Self> {
        let mut sort = Self { source: &args[1], limit: usize::MAX, ..Self::default() };
        let mut options = 2..args.len();
        while let Some(i) = options.next() {
            let argument = &args[i + 1];
            match &args.keyword(i)[..] {
                b"asc" => sort.is_descending = false,
                b"desc" => sort.is_descending = true,
                b"alpha" => sort.compares_texts = true,
                // All other options have at least one argument.
                _ if options.next().is_none() => return Err(SYNTAX),
                b"limit" if options.next().is_some() => {
                    sort.offset = args.integer(i + 1)?.try_into().unwrap_or(0);
                    sort.limit = args.integer(i + 2)?.try_into().unwrap_or(usize::MAX);
                }
                b"store" if store == Store::Allowed => sort.target = Some(argument),
                // Once a BY without `*` has turned sorting off, later ones are ignored.
                b"by" if sort.by == Pattern::Nothing => {}
                b"by" => sort.by = Pattern::parse(argument),
                b"get" if argument == b"#" => sort.gets.push(Pattern::Element),
                b"get" => sort.gets.push(Pattern::parse(argument)),
                _ => return Err(SYNTAX),
            }
        }

        if sort.gets.is_empty() {
            sort.gets.push(Pattern::Element);
        }
        Ok(sort)
    }

    /// The elements within the limit, in their order.
    fn elements<'d>(&self, data: &'d Data) -> Outcome<Vec<&'d [u8]>> {
        let Some(object) = data.object(self.source)? else { return Ok(Vec::new()) };
        let Content::Rows(kind, rows) = &object.content else { return Err(WRONG_TYPE) };
        let order = if self.is_descending { Order::Descending } else { Order::Ascending };
        let window = |order: Order, len| {
            let ranks = order.limit(0..len, self.offset, self.limit);
            data.spend(ranks.len()).map(|()| ranks)
        };

        // `Pattern::Nothing` turns sorting off, except for a set whose result is stored.
        match (kind, self.by) {
            (Kind::List, Pattern::Nothing) => {
                let ranks = window(order, rows.len())?;
                Ok(order.walk(rows.range(ranks)).map(|row| row.value).collect())
            }
            (Kind::SortedSet, Pattern::Nothing) => {
                let ranks = window(order, sorted_set::entries(rows).len())?;
                Ok(order.walk(sorted_set::slice(rows, ranks)).map(|(member, _)| member).collect())
            }
            (Kind::Set, Pattern::Nothing) if self.target.is_none() => {
                let ranks = window(Order::Ascending, rows.len())?;
                // The members before the offset are visited too.
                data.spend(ranks.start)?;
                Ok(set::members(rows).take(ranks.end).skip(ranks.start).collect())
            }
            (Kind::List, _) => self.sorted(data, rows.iter().map(|row| row.value)),
            (Kind::SortedSet, _) => {
                self.sorted(data, sorted_set::entries(rows).map(|(member, _)| member))
            }
            (Kind::Set, _) => self.sorted(data, set::members(rows)),
            _ => Err(WRONG_TYPE),
        }
    }

    /// What an element is sorted by. The number is never NaN.
    fn weight<'e>(&self, data: &Data, element: &'e [u8]) -> Outcome<(f64, Text<'e>)> {
        data.spend_row(element.len())?;
        let number = match self.by.text(data, element)? {
            // A set has no order to keep, so Redis stores it in the order of its members.
            _ if self.by == Pattern::Nothing => Some(0.0),
            text if self.compares_texts => return Ok((0.0, text)),
            Some(text) => parse_score(&text),
            None => Some(0.0),
        };
        let number = number.ok_or("ERR One or more scores can't be converted into double")?;
        Ok((number, Some(element.into())))
    }

    fn sorted<'e>(
        &self,
        data: &Data,
        all: impl Iterator<Item = &'e [u8]>,
    ) -> Outcome<Vec<&'e [u8]>> {
        let weighted = all.map(|element| Ok((self.weight(data, element)?, element)));
        let mut weighted = weighted.collect::<Outcome<Vec<_>>>()?;
        weighted.sort_by(|(a, _), (b, _)| {
            let ordering = a.partial_cmp(b).unwrap_or(Ordering::Equal);
            if self.is_descending { ordering.reverse() } else { ordering }
        });
        Ok(weighted
            .iter()
            .skip(self.offset)
            .take(self.limit)
            .map(|&(_, element)| element)
            .collect())
    }

    /// The text of each GET for each element.
    fn texts<'d>(&self, data: &'d Data) -> Outcome<impl Iterator<Item = Outcome<Text<'d>>>> {
        let texts = move |element| self.gets.iter().map(move |get| get.text(data, element));
        Ok(self.elements(data)?.into_iter().flat_map(texts))
    }

    fn reply(&self, data: &Data) -> Outcome {
        data.list(self.texts(data)?.map(|text| data.bulk(text?.as_deref())))
    }
}

fn reads_other_keys(args: &Args) -> bool {
    let is_key = |pattern: &Pattern| matches!(pattern, Pattern::Key { .. });
    Sort::parse(args, Store::Allowed)
        .is_ok_and(|sort| is_key(&sort.by) || sort.gets.iter().any(is_key))
}

/// The size of the source bounds neither the values of other keys nor the repetitions of `GET #`.
fn reach(args: &Args) -> Reach {
    let has_gets =
        Sort::parse(args, Store::Allowed).is_ok_and(|sort| sort.gets != [Pattern::Element]);
    if has_gets || reads_other_keys(args) { Reach::Unbounded } else { Reach::EachRow }
}

fn most_returned(args: &Args) -> usize {
    Sort::parse(args, Store::Allowed)
        .ok()
        .filter(|sort| sort.target.is_none())
        .map_or(0, |sort| sort.limit)
}

/// The most that a result takes which GET has made of other things than the elements. Only the
/// budget limits it: the texts may be as large as a reply, and each row takes 14 bytes besides.
fn most_stored_by_get(args: &Args) -> u64 {
    let has_gets = |sort: Sort| sort.target.is_some() && sort.gets != [Pattern::Element];
    if !Sort::parse(args, Store::Allowed).is_ok_and(has_gets) {
        return 0;
    }
    (Budget::ENTRY.reply_bytes * 9 / 8 + Budget::ENTRY.rows * 14) as u64
}

fn sort_ro(args: &Args, data: &Data) -> Outcome {
    Sort::parse(args, Store::Refused)?.reply(data)
}

fn sort(args: &Args, data: &mut Data) -> Outcome {
    let sort = Sort::parse(args, Store::Allowed)?;
    let Some(target) = sort.target else { return sort.reply(data) };

    let mut result = Rows::default();
    let mut bytes = 0;
    for text in sort.texts(data)? {
        let text = text?.unwrap_or_default();
        data.spend_row(text.len())?;
        // The size of the source doesn't limit these texts, so they are limited like a reply.
        if sort.gets != [Pattern::Element] {
            bytes += text.len();
            data.check_reply(bytes)?;
        }
        list::push_back(&mut result, &text);
    }

    let reply = count(result.len());
    data.store(target, Kind::List, result);
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use crate::types::tests::Keys;

    #[test]
    fn a_pattern_finds_no_expired_field() {
        let mut keys = Keys::default();
        keys.check(
            "RPUSH l a b => 2
             HSET h:a weight 1 => 1
             HSET h:b weight 2 name Bo => 2
             HPEXPIRE h:b 10 FIELDS 1 weight => [1]
             SORT l BY h:*->weight GET # GET h:*->name => [a nil b Bo]",
        );
        keys.context.now_ms += 11;
        keys.check("SORT_RO l BY h:*->weight => [b a]");
    }

    #[test]
    fn too_many_look_ups_store_nothing() {
        let elements = " 1".repeat(250);
        let gets = " GET k*".repeat(201);
        Keys::default().check(&format!(
            "RPUSH l {elements} => 250
             SORT l {gets} STORE l => ERR too many elements for one command or transaction
             LLEN l => 250"
        ));
    }
}
