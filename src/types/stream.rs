//! Streams. An empty stream keeps its counters, and so its key.
//!
//! ```text
//! COUNTERS  |              → last id, highest deleted id, entries added, last serial
//! PRODUCERS | see `producers`, and `field_names` for the next row
//! GROUPS    | name         → serial, last delivered id, entries read
//! CONSUMERS | group, name  → serial, time seen, time active
//! NAMES     | consumer     → name
//! PENDING   | group, id    → consumer, time of delivery, deliveries, serial of its release
//! OWNED     | consumer, id →
//! ENTRIES   | id           → count, (length, field or value) …
//! ```
//!
//! Rows refer to a group or a consumer by its serial. An entry that XNACK has released has its group in
//! place of a consumer. All times are Unix times. The entries come
//! last, because a tree that grows at its end has full leaves.

mod claims;
pub(super) mod delivery;
mod field_names;
mod groups;
mod id;
mod info;
mod layout;
mod producers;
mod releases;
mod removal;
#[cfg(test)]
mod tests;

pub(super) use groups::GroupProgress;
pub(super) use id::Id;
pub(super) use layout::{Consumer, Counters, Group, Pending, StreamEntry};

use super::base::args::Args;
use super::base::data::{Data, Outcome};
use super::base::definition::Code::{Change, Query};
use super::base::definition::{ALL_ROWS, Definition, Reach, UNBOUNDED};
use super::base::facts::commands;
use super::base::reply::{count, ok};
use super::base::syntax::{SYNTAX, wrong_arity};
use super::base::value::Value;
use crate::types::collection::Kind::Stream;
use crate::types::collection::Rows;
use crate::util::format::{Format, Stored};
#[cfg(feature = "server")]
pub(crate) use field_names::FIELD_NAMES_BYTES;
pub(super) use producers::ProducerSettings;
use producers::{Message, Naming};
#[cfg(feature = "server")]
pub(crate) use producers::{
    count_expired_ids, first_id_expiry_ms, forget_expired_ids, put_shifted,
};
use removal::{Policy, Removal};

commands! {
    static COMMANDS: [Definition];

    group "stream"
    /// Marks pending entries of a group as done.
    "XACK key group id [id ...]"
    "xack" -4 [WRITES_HIT] [Write Stream Fast] [UPDATE.at(1)] => Change(groups::xack), event: None;
    /// Marks pending entries of a group as done, and removes them from the stream.
    "XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]"
    "xackdel" -6 [WRITES_HIT] [Write Stream Fast] [UPDATE_AND_DELETE.at(1)] =>
        Change(removal::xackdel), visits: |args| removal::most_visited(args, 3), event: None;
    /// Adds an entry at the end of a stream.
    "XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid] \
     [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]"
    "xadd" -5 [GROWS] [Write Stream Fast] [UPDATE.at(1)] =>
        Change(xadd), visits: TrimOptions::most_visited, event: None,
        removes: TrimOptions::most_removed, reach: TrimOptions::reach;
    /// Finds idle pending entries, and gives them to a consumer.
    "XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]"
    "xautoclaim" -6 [WRITES_HIT] [Write Stream Fast] [DELETE_IF.at(1)] => Change(claims::xautoclaim),
        uses_reserve: true, visits: claims::most_visited_to_claim, event: None,
        returns: Some(claims::most_claimed);
    /// Sets how many ids of each producer a stream remembers, and for how long.
    "XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]"
    "xcfgset" -2 [] [Write Stream Fast] [UPDATE.at(1)] =>
        Change(producers::xcfgset), uses_reserve: true, removes: ALL_ROWS, event: None;
    /// Gives pending entries to a consumer.
    "XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] \
     [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]"
    "xclaim" -6 [WRITES_HIT] [Write Stream Fast] [UPDATE.at(1)] => Change(claims::xclaim),
        uses_reserve: true, visits: Args::len, event: None, returns: Some(Args::len);
    /// Removes entries by their ids.
    "XDEL key id [id ...]"
    "xdel" -3 [] [Write Stream Fast] [DELETE_IF.at(1)] => Change(xdel);
    /// Removes entries by their ids, with a policy for those that a group still needs.
    "XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]"
    "xdelex" -5 [] [Write Stream Fast] [DELETE_IF.at(1)] =>
        Change(removal::xdelex), visits: |args| removal::most_visited(args, 2), event: None;
    /// Adds a consumer group to a stream.
    "XGROUP CREATE key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]"
    "xgroup|create" -5 [GROWS] [Write Stream] [EXTEND.at(2)] => Change(groups::create),
        event: Some("xgroup-create");
    /// Adds a consumer to a group.
    "XGROUP CREATECONSUMER key group consumer"
    "xgroup|createconsumer" 5 [GROWS] [Write Stream] [EXTEND.at(2)] =>
        Change(groups::createconsumer), event: Some("xgroup-createconsumer");
    /// Removes a consumer, and forgets its pending entries.
    "XGROUP DELCONSUMER key group consumer"
    "xgroup|delconsumer" 5 [] [Write Stream] [DELETE_IF.at(2)] => Change(groups::delconsumer),
        event: Some("xgroup-delconsumer"),
        reach: UNBOUNDED;
    /// Removes a group with its consumers.
    "XGROUP DESTROY key group"
    "xgroup|destroy" 4 [] [Write Stream] [DELETE_IF.at(2)] => Change(groups::destroy),
        event: Some("xgroup-destroy"),
        reach: UNBOUNDED;
    /// Sets the id after which a group goes on reading.
    "XGROUP SETID key group <id | $> [ENTRIESREAD entries-read]"
    "xgroup|setid" -5 [] [Write Stream] [UPDATE.at(2)] => Change(groups::setid),
        uses_reserve: true, event: Some("xgroup-setid");
    /// Records that a producer has added an existing entry under an id.
    "XIDMPRECORD key pid iid stream-id"
    "xidmprecord" 5 [GROWS] [Write Stream Fast] [UPDATE.at(1)] =>
        Change(producers::xidmprecord), event: None;
    /// Describes the consumers of a group.
    "XINFO CONSUMERS key group"
    "xinfo|consumers" 4 [] [Read Stream] [READ.at(2)] => Query(info::consumers),
        reach: UNBOUNDED;
    /// Describes the groups of a stream.
    "XINFO GROUPS key"
    "xinfo|groups" 3 [] [Read Stream] [READ.at(2)] => Query(info::groups),
        reach: UNBOUNDED;
    /// Describes a stream.
    "XINFO STREAM key [FULL [COUNT count]]"
    "xinfo|stream" -3 [] [Read Stream] [READ.at(2)] => Query(info::stream),
        reach: UNBOUNDED;
    /// Counts the entries of a stream.
    "XLEN key"
    "xlen" 2 [] [Read Stream Fast] [INSPECT.at(1)] =>
        Query(|args, data| Ok(count(StreamEntry::bare(data.get(&args[1], Stream)?, ..).len())));
    /// Takes pending entries from their consumers, so that others can claim them at once.
    "XNACK key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]"
    "xnack" -7 [] [Write Stream Fast] [UPDATE.at(1)] =>
        Change(releases::xnack), uses_reserve: true, visits: Args::len, event: None;
    /// Describes the entries that a group has read but not acknowledged.
    "XPENDING key group [[IDLE min-idle-time] start end count [consumer]]"
    "xpending" -3 [] [Read Stream] [READ.at(1)] => Query(info::xpending),
        reach: UNBOUNDED;
    /// Returns the entries between two ids.
    "XRANGE key start end [COUNT count]"
    "xrange" -4 [] [Read Stream] [READ.at(1)] => Query(|args, data| xrange(args, data, 2, 3)),
        returns: Some(most_in_range);
    /// Returns the entries after an id, for each of several streams.
    "XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]"
    "xread" -4 [] [Read Stream Blocking] [READ.streams(1)] =>
        Query(delivery::xread), blocking: delivery::BLOCKING,
        returns: Some(delivery::most_delivered);
    /// Delivers new entries to a consumer, or its pending ones again.
    "XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] \
     [NOACK] STREAMS key [key ...] id [id ...]"
    "xreadgroup" -7 [WRITES_HIT] [Write Stream Blocking] [MODIFY.streams(4)] =>
        Change(delivery::xreadgroup), blocking: delivery::BLOCKING, uses_reserve: true,
        reach: delivery::reach_of_group_read, visits: delivery::most_read, event: None, returns: Some(delivery::most_delivered),
        due_queries: delivery::due_queries;
    /// Returns the milliseconds until a pending entry of a group has been idle for a given time.
    "_XDUE key group min-idle-time"
    "_xdue" 4 [INTERNAL] [Read Stream] [READ.at(1)] => Query(delivery::due);
    /// Returns the last id of each stream.
    "_XLAST key [key ...]"
    "_xlast" -2 [INTERNAL] [Read Stream] [READ.rest(1, 1)] => Query(delivery::last_ids);
    /// Counts the blocked readers of an id or of a group that a stream can serve.
    "_XREADY key id [group]"
    "_xready" -3 [INTERNAL] [Read Stream] [READ.at(1)] => Query(delivery::ready);
    /// Returns the entries between two ids, the newest first.
    "XREVRANGE key end start [COUNT count]"
    "xrevrange" -4 [] [Read Stream] [READ.at(1)] => Query(|args, data| xrange(args, data, 3, 2)),
        returns: Some(most_in_range);
    /// Sets the last id and the counters of a stream.
    "XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]"
    "xsetid" -3 [GROWS] [Write Stream Fast] [UPDATE.at(1)] => Change(xsetid);
    /// Removes the oldest entries.
    "XTRIM key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]"
    "xtrim" -4 [] [Write Stream] [DELETE_IF.at(1)] =>
        Change(xtrim), visits: TrimOptions::most_visited,
        removes: TrimOptions::most_removed, reach: TrimOptions::reach;
}

/// Redis keeps entries in blocks up to this number and size. A trim with `~` removes whole blocks.
pub(super) const BLOCK_ENTRIES: usize = 100;
pub(super) const BLOCK_BYTES: usize = 4096;

/// The most entries that a trim with `~` and without LIMIT removes.
const USUAL_TRIM_ENTRIES: usize = 100 * BLOCK_ENTRIES;

fn existing<'a>(data: &'a Data, key: &[u8]) -> Outcome<&'a Rows> {
    let stream = data.get(key, Stream)?;
    if stream.is_empty() {
        return Err("ERR no such key".into());
    }
    Ok(stream)
}

/// Argument `i` as a number, with this error if it is negative.
fn unsigned(args: &Args, i: usize, error: &'static str) -> Outcome<usize> {
    Ok(usize::try_from(args.integer(i)?).or(Err(error))?)
}

/// The entries that a trim keeps.
#[derive(Clone, Copy)]
enum Keep {
    Newest(usize),
    From(Id),
}

/// The options of XADD and XTRIM.
#[derive(Default)]
struct TrimOptions {
    keep: Option<Keep>,
    is_approximate: bool,
    limit: Option<usize>,
    policy: Option<Policy>,
    needs_stream: bool,
    naming: Option<Naming>,
    /// The position of the first argument that isn't an option.
    end: usize,
}

impl TrimOptions {
    /// Parses the options of XADD or XTRIM. `end` is the position of the first other argument.
    fn parse(args: &Args, format: Format) -> Outcome<Self> {
        let mut options = Self::default();
        let mut i = 2;
        loop {
            let takes_policy = format.has(Stored::StreamDeletePolicies) && options.policy.is_none();
            let has_value = i + 1 < args.len();
            match &args.keyword(i)[..] {
                b"maxlen" | b"minid" if has_value && options.keep.is_some() => {
                    return Err("ERR syntax error, MAXLEN and MINID options at the same time are \
                                not compatible"
                        .into());
                }
                option @ (b"maxlen" | b"minid") if has_value => {
                    options.is_approximate = &args[i + 1] == b"~";
                    let has_sign = matches!(&args[i + 1], b"~" | b"=") && i + 2 < args.len();
                    i += 1 + usize::from(has_sign);
                    options.keep = Some(if option == b"minid" {
                        Keep::From(Id::parse(&args[i])?)
                    } else {
                        Keep::Newest(unsigned(args, i, "ERR The MAXLEN argument must be >= 0.")?)
                    });
                }
                b"limit" if has_value => {
                    i += 1;
                    options.limit =
                        Some(unsigned(args, i, "ERR The LIMIT argument must be >= 0.")?);
                }
                b"nomkstream" if args.is(0, "xadd") => options.needs_stream = true,
                b"idmp" | b"idmpauto" if let Some(naming) = Naming::at(args, i, format) => {
                    naming.check(args, options.naming)?;
                    options.naming = Some(naming);
                    i = naming.last_position();
                }
                arg if takes_policy && let Some(policy) = Policy::named(arg) => {
                    options.policy = Some(policy);
                }
                _ => return Ok(Self { end: i, ..options }),
            }
            i += 1;
        }
    }

    /// The policy, if it may be another than the default.
    fn policy_of(args: &Args) -> Option<Policy> {
        // Admission asks for this several times, and a search is far cheaper than parsing.
        let is_rare_policy =
            |arg: &[u8]| arg.eq_ignore_ascii_case(b"delref") || arg.eq_ignore_ascii_case(b"acked");
        if !args.from(2).any(is_rare_policy) {
            return None;
        }
        Self::parse(args, Format::NEWEST).ok()?.policy
    }

    fn most_visited(args: &Args) -> usize {
        Self::policy_of(args).map_or(0, |policy| policy.most_visited(args))
    }

    /// The most entries that the trim removes. Any LIMIT counts as none.
    fn most_removed(args: &Args) -> usize {
        match Self::parse(args, Format::NEWEST) {
            Ok(Self { keep: None, .. }) | Err(_) => 0,
            Ok(Self { is_approximate: true, limit: None, .. }) => USUAL_TRIM_ENTRIES,
            Ok(_) => usize::MAX,
        }
    }

    /// With ACKED, a trim asks all groups again for each batch of entries.
    fn reach(args: &Args) -> Reach {
        let repeats = Self::policy_of(args) == Some(Policy::OnlyAcknowledged);
        if repeats { Reach::Unbounded } else { Reach::EachRow }
    }

    fn check(&self, args: &Args) -> Outcome<()> {
        let reason = match (self.keep, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if args.is(0, "xtrim") => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        Err(format!("{SYNTAX}, {reason}").into())
    }

    /// Plans the trim that follows once the entry `new` is added, and spends for it.
    fn trim(&self, data: &Data, stream: &Rows, new: Option<Id>) -> Outcome<Removal> {
        let Some(keep) = self.keep else { return Ok(Removal::default()) };
        let entries = StreamEntry::bare(stream, ..);
        let len = entries.len() + usize::from(new.is_some());
        let excess = match keep {
            Keep::Newest(kept) => len.saturating_sub(kept),
            Keep::From(id) if new.is_some_and(|new| new < id) => len,
            Keep::From(id) => entries.len() - StreamEntry::bare(stream, id..).len(),
        };
        let stored_count = entries.len();
        let wanted = if self.is_approximate { self.roughly(entries, excess, len) } else { excess };
        let policy = self.policy.unwrap_or_default();
        if wanted == 0 && policy == Policy::KeepReferences {
            return Ok(Removal::default());
        }

        // In place of the entries that ACKED keeps, MAXLEN removes later ones.
        let candidates = if matches!(keep, Keep::Newest(_)) { len } else { excess };
        let stored = StreamEntry::last(stream, stored_count);
        let oldest = stored.chain(new.map(StreamEntry::without_body)).take(candidates);
        Removal::of_oldest(data, stream, oldest, wanted, policy)
    }

    /// The number of entries that a trim with `~` removes, if `excess` of `len` are too many.
    fn roughly<'a>(
        &self,
        mut entries: impl Iterator<Item = StreamEntry<'a>>,
        excess: usize,
        len: usize,
    ) -> usize {
        let limit = match self.limit {
            Some(0) => usize::MAX,
            limit => limit.unwrap_or(USUAL_TRIM_ENTRIES),
        };
        let entry_bytes = entries.next().map_or(0, |oldest| oldest.body.len());
        let block_entries = (BLOCK_BYTES / (entry_bytes + 1)).clamp(1, BLOCK_ENTRIES);
        let in_blocks =
            |count: usize| if count < len { count - count % block_entries } else { len };

        match self.policy.unwrap_or_default() {
            Policy::KeepReferences => in_blocks(excess.min(limit)),
            // With the other policies, Redis also trims within a block that the limit covers.
            _ => excess.min(in_blocks(limit)),
        }
    }
}

fn xadd(args: &Args, data: &mut Data) -> Outcome {
    let options = TrimOptions::parse(args, data.format)?;
    let wanted = args.get(options.end).filter(|arg| arg != b"*");
    let wanted = wanted.map(Id::parse_new).transpose()?;
    if wanted.is_some() && options.naming.is_some() {
        return Err(
            format!("{SYNTAX}, IDMP/IDMPAUTO can be used only with auto-generated IDs").into()
        );
    }
    options.check(args)?;
    let fields = args.from(options.end + 1);
    if fields.len() == 0 || fields.len() % 2 == 1 {
        return Err(wrong_arity("xadd"));
    }

    // The argument allows a range of ids. `*` allows all from the current time on.
    let (lowest, highest) = wanted.unwrap_or((Id::new(data.unix_ms(), 0), Id::MAX));
    if highest == Id::ZERO {
        return Err("ERR The ID specified in XADD must be greater than 0-0".into());
    }

    // `is_empty` means that the key is absent: a stream without entries still has its counters.
    let stream = data.get(&args[1], Stream)?;
    if stream.is_empty() && options.needs_stream {
        return Ok(Value::Null);
    }

    let now_ms = data.clock_ms;
    let message = options.naming.map(|naming| naming.message(args, options.end + 1));
    if let Some(id) = message.as_ref().and_then(|message| message.find(stream, now_ms)) {
        Message::count_duplicate(data.edit(&args[1], Stream));
        return Ok(id.reply());
    }

    let counters = Counters::of(stream);
    let exhausted = "ERR The stream has exhausted the last possible ID, unable to add more items";
    let id = counters.last.next().ok_or(exhausted)?.max(lowest);
    if id > highest {
        let error =
            "ERR The ID specified in XADD is equal or smaller than the target stream top item";
        return Err(error.into());
    }

    // The trim is planned before the edit, because it can exceed the budget.
    let trim = options.trim(data, stream, Some(id))?;
    let format = data.format;
    let stream = data.edit(&args[1], Stream);
    Counters { last: id, added: counters.added.saturating_add(1), ..counters }.save(stream);
    StreamEntry::insert(stream, id, fields, format);
    trim.apply(stream);
    producers::forget_expired_ids(stream, now_ms, producers::FORGOTTEN_PER_ADD);
    if let Some(message) = message {
        message.record(stream, id, now_ms);
    }

    data.notify(&args[1], "xadd");
    if trim.len() > 0 {
        data.notify(&args[1], "xtrim");
    }
    Ok(id.reply())
}

fn xtrim(args: &Args, data: &mut Data) -> Outcome {
    let options = TrimOptions::parse(args, data.format)?;
    if options.end < args.len() {
        return Err(SYNTAX);
    }
    options.check(args)?;

    let trim = options.trim(data, data.get(&args[1], Stream)?, None)?;
    if trim.len() > 0 {
        trim.apply(data.edit(&args[1], Stream));
    }
    Ok(count(trim.len()))
}

fn xdel(args: &Args, data: &mut Data) -> Outcome {
    let stream = data.get(&args[1], Stream)?;
    if stream.is_empty() {
        return Ok(count(false));
    }

    let mut ids = Vec::new();
    for arg in args.from(2) {
        if let Some(entry) = StreamEntry::find(stream, Id::parse(arg)?) {
            data.spend_bytes(entry.body.len())?;
            ids.push(entry.id);
        }
    }
    let Some(&highest) = ids.iter().max() else { return Ok(count(false)) };

    let counters = Counters::of(stream);
    let stream = data.edit(&args[1], Stream);
    Counters { deleted: counters.deleted.max(highest), ..counters }.save(stream);

    // An id that is named twice counts once.
    let mut removed = 0_usize;
    for id in ids {
        let existed = StreamEntry::remove(stream, id);
        removed += usize::from(existed);
    }
    Ok(count(removed))
}

fn most_in_range(args: &Args) -> usize {
    args.highest_after("count", 4, 1).unwrap_or(usize::MAX)
}

/// The arguments `low` and `high` are the ends of the range.
fn xrange(args: &Args, data: &Data, low: usize, high: usize) -> Outcome {
    let ids = Id::parse_start(&args[low])?..=Id::parse_end(&args[high])?;
    let mut limit = usize::MAX;
    for i in (4..args.len()).step_by(2) {
        if !args.is(i, "count") || i + 1 == args.len() {
            return Err(SYNTAX);
        }
        limit = args.integer(i + 1)?.max(0) as usize;
    }

    let stream = data.get(&args[1], Stream)?;
    if limit == 0 && !stream.is_empty() {
        return Ok(data.no_list());
    }
    let entries = StreamEntry::range(stream, ids);
    let is_ascending = low < high;
    if is_ascending {
        data.list(entries.take(limit).map(|entry| entry.reply(data)))
    } else {
        data.list(entries.rev().take(limit).map(|entry| entry.reply(data)))
    }
}

fn xsetid(args: &Args, data: &mut Data) -> Outcome {
    let below = |what, than| {
        Err(format!("ERR The {what} specified in XSETID is smaller than {than}").into())
    };

    let last = Id::parse(&args[2])?;
    let mut added = None;
    let mut deleted = Id::ZERO;
    for i in (3..args.len()).step_by(2) {
        match &args.keyword(i)[..] {
            _ if i + 1 == args.len() => return Err(SYNTAX),
            b"entriesadded" => {
                added = Some(unsigned(args, i + 1, "ERR entries_added must be positive")?)
            }
            b"maxdeletedid" => deleted = Id::parse(&args[i + 1])?,
            _ => return Err(SYNTAX),
        }
        if last < deleted {
            return below("ID", "the provided max_deleted_entry_id");
        }
    }

    let stream = existing(data, &args[1])?;
    let old = Counters::of(stream);
    if last < old.deleted {
        return below("ID", "current max_deleted_entry_id");
    }
    if StreamEntry::range(stream, last.after()).len() > 0 {
        return below("ID", "the target stream top item");
    }
    if added.is_some_and(|added| added < StreamEntry::all(stream).len()) {
        return below("entries_added", "the target stream length");
    }

    let added = added.map_or(old.added, |added| added as i64);
    let deleted = if deleted == Id::ZERO { old.deleted } else { deleted };
    Counters { last, deleted, added, ..old }.save(data.edit(&args[1], Stream));
    Ok(ok())
}
