//! `import --verify`: compares a source with the cluster, and writes nothing.
//!
//! Both are read as an import reads them, but each value becomes a hash. The names and hashes of the
//! source stay in memory until the cluster's keys have been seen.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::ProgressBar;
use raftcache::client::Error;
use raftcache::request::call::rdb::{Converter, Key, Product, Record, TimedField};
use serde_json::json;

use super::clock::Clock;
use super::copy::Scope;
use super::examine::warn;
use super::server::Server;
use super::source::{Source, Stop};
use super::{MAX_NAMED, NOTHING_CHOSEN, PATIENCE, copy};
use crate::commands::{Failure, Outcome};
use crate::output::Shown;

/// Expiry times count as equal if they differ by at most this, because a scan computes them from
/// TTLs, and a move between shards delays them.
const EXPIRY_MARGIN_MS: u64 = 2000;

/// Fields that expire within this time from the start aren't compared, because one side is read later.
const FIELD_MARGIN_MS: u64 = 60_000;

/// The exit code for data that differs.
const DIFFERS: u8 = 1;

struct Value {
    digest: u64,
    expires_at_ms: Option<u64>,
    /// The fields of a hash that have an expiry time, in the order of their digests.
    timed_fields: Box<[TimedField]>,
}

impl Value {
    /// Whether the key may have expired on the other side before it was read there.
    fn is_expiring(&self, clock: Clock) -> bool {
        self.expires_at_ms.is_some_and(|ms| ms <= clock.now_ms() + EXPIRY_MARGIN_MS)
    }

    /// Whether the other value has each timed field of this one, with about the same expiry time. A
    /// field at the edge of the [`FIELD_MARGIN_MS`] may have been left out on the other side only.
    fn has_timed_fields_in(&self, other: &Self, clock: Clock) -> bool {
        let edge_ms = clock.now_ms() + FIELD_MARGIN_MS + EXPIRY_MARGIN_MS;
        let theirs = &other.timed_fields;
        self.timed_fields.iter().all(|field| {
            match theirs.binary_search_by_key(&field.digest, |their_field| their_field.digest) {
                Ok(place) => theirs[place].expiry_ms.abs_diff(field.expiry_ms) <= EXPIRY_MARGIN_MS,
                Err(_) => field.expiry_ms <= edge_ms,
            }
        })
    }

    fn difference_from(&self, other: &Self, clock: Clock) -> Option<&'static str> {
        let have_same_expiry = match (self.expires_at_ms, other.expires_at_ms) {
            (Some(one), Some(another)) => one.abs_diff(another) <= EXPIRY_MARGIN_MS,
            (one, another) => one == another,
        };
        let have_same_fields =
            self.has_timed_fields_in(other, clock) && other.has_timed_fields_in(self, clock);
        if self.digest != other.digest || !have_same_fields {
            return Some("its value differs");
        }
        let are_expiring = self.is_expiring(clock) && other.is_expiring(clock);
        (!have_same_expiry && !are_expiring).then_some("its TTL differs")
    }
}

#[derive(Default)]
struct Comparison {
    /// The keys of the source, by their database here and their name. One that is counted already
    /// has no value any more, so that it isn't counted again.
    keys: BTreeMap<(u64, Vec<u8>), Option<Value>>,
    /// The timed fields of the key whose digest comes next.
    timed_fields: Vec<TimedField>,
    source_libraries: BTreeSet<Vec<u8>>,
    cluster_libraries: BTreeSet<Vec<u8>>,
    equal: u64,
    different: u64,
    /// The first differences.
    named: Vec<String>,
}

impl Comparison {
    fn differs(&mut self, what: String) {
        self.different += 1;
        if self.different <= MAX_NAMED {
            self.named.push(what);
        }
    }

    fn value_of(&mut self, key: &Key, digest: u64) -> Value {
        let mut timed_fields = std::mem::take(&mut self.timed_fields).into_boxed_slice();
        timed_fields.sort_unstable_by_key(|field| field.digest);
        Value { digest, expires_at_ms: key.deadline_ms, timed_fields }
    }

    fn take_of_source(&mut self, record: Record, db_here: impl Fn(u64) -> u64) {
        match record {
            Record::TimedFields(fields) => self.timed_fields = fields,
            Record::Digest(key, Some(digest)) => {
                let value = self.value_of(key, digest);
                self.keys.insert((db_here(key.db), key.name.to_vec()), Some(value));
            }
            Record::LostKey(key, reason) => {
                self.keys.insert((db_here(key.db), key.name.to_vec()), None);
                self.differs(key.describe(reason));
            }
            Record::Library(text) => _ = self.source_libraries.insert(text.to_vec()),
            Record::Lost(what) => self.differs(what),
            _ => {}
        }
    }

    fn take_of_cluster(&mut self, record: Record, clock: Clock) {
        match record {
            Record::TimedFields(fields) => self.timed_fields = fields,
            Record::Digest(key, Some(digest)) => {
                let ours = self.value_of(key, digest);
                let before = self.keys.insert((key.db, key.name.to_vec()), None);
                let difference = match before {
                    Some(Some(theirs)) => ours.difference_from(&theirs, clock),
                    None if !ours.is_expiring(clock) => Some("the source doesn't have it"),
                    None | Some(None) => return,
                };
                match difference {
                    Some(remark) => self.differs(key.describe(remark)),
                    None => self.equal += 1,
                }
            }
            Record::LostKey(key, reason) => {
                let before = self.keys.insert((key.db, key.name.to_vec()), None);
                let is_counted = matches!(before, Some(None));
                if !is_counted {
                    self.differs(key.describe(reason));
                }
            }
            Record::Library(text) => _ = self.cluster_libraries.insert(text.to_vec()),
            Record::Lost(what) => self.differs(what),
            _ => {}
        }
    }

    fn finish(mut self, compares_libraries: bool, clock: Clock) -> Shown {
        for ((db, name), value) in std::mem::take(&mut self.keys) {
            if value.is_some_and(|value| !value.is_expiring(clock)) {
                self.differs(
                    Key { db, name: &name, deadline_ms: None }.describe("it is missing here"),
                );
            }
        }
        if compares_libraries && self.source_libraries != self.cluster_libraries {
            self.differs("the functions differ".to_owned());
        }

        let Self { equal, different, named, .. } = self;
        let lines = String::from_iter(named.iter().map(|what| format!("{what}\n")));
        let rest = if different > MAX_NAMED {
            format!("; the first {MAX_NAMED} are named")
        } else {
            String::new()
        };
        let text = format!("{lines}{equal} keys are equal, {different} differ{rest}");
        let json = json!({ "equal": equal, "different": different, "differences": named });
        Shown::text(text, json).exiting(if different > 0 { DIFFERS } else { 0 })
    }
}

/// Compares the selected keys of a source with those that a node of the cluster shows.
pub fn run(mut source: Source, node: &Server, clock: Clock, progress: &ProgressBar) -> Outcome {
    let product = Product::Digests(clock.now_ms() + FIELD_MARGIN_MS);
    let selection = source.selection.clone();
    let mut comparison = Comparison::default();

    let take = &mut |record: Record| {
        comparison.take_of_source(record, |db| selection.db_here(db));
        Ok(())
    };
    source.read(product, clock, take).map_err(|stop| match stop {
        Stop::Unreadable(error) => {
            Failure::Damaged(format!("cannot read {}: {error}", source.name))
        }
        Stop::Failed(failure) => failure,
    })?;

    if comparison.keys.is_empty() && !selection.is_all() {
        warn(NOTHING_CHOSEN);
    }

    let here = selection.here();
    let take = &mut |record: Record| {
        comparison.take_of_cluster(record, clock);
        Ok(())
    };
    let converter = &mut Converter { product, selects: &|key| here.selects(key), take };
    let scope = Scope {
        used_dbs: None,
        has_libraries: selection.selects_libraries(),
        has_expiry_times: true,
        clock,
    };
    let scanned = node
        .connect(PATIENCE)
        .and_then(|mut link| copy::scan(&mut link, &scope, converter, progress));
    scanned.map_err(|error| match error.to_string() {
        denial if denial.starts_with("NOPERM") => Failure::Condition(denial),
        reason => Error::Unreachable(format!("{}: {reason}", node.address)).into(),
    })?;

    Ok(comparison.finish(selection.selects_libraries(), clock))
}
