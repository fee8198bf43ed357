//! Runs calls on a map of keys, for the tests of each type.

use std::collections::BTreeMap;

use rand::seq::IndexedRandom;
use rand::{SeedableRng, rngs::SmallRng};

use super::base::event::Events;
use super::base::value::Value;
use super::*;
use crate::templates;
use crate::types::collection::{DEADLINES, Rows};
use crate::util::encoding::{Reader, Wire};
use crate::util::format::Format;

/// The keys of one database.
#[derive(Clone)]
pub struct Keys {
    pub objects: BTreeMap<Vec<u8>, Object>,
    pub context: CallContext,
}

impl Default for Keys {
    fn default() -> Self {
        let context = CallContext { format: Format::NEWEST, ..CallContext::default() };
        Self { objects: BTreeMap::new(), context }
    }
}

impl Keys {
    pub fn find(&self, name: &[u8]) -> Option<Object> {
        let now_ms = self.context.now_ms;
        let object = self.objects.get(name)?;
        if object.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms) {
            return None;
        }

        let is_gone = |rows: &Rows| rows.due(now_ms).len() == rows.section(DEADLINES).start;
        if matches!(&object.content, Content::Rows(_, rows) if is_gone(rows)) {
            return None;
        }
        Some(object.clone())
    }

    /// Runs a call. It is first stopped as long at a varying point, which must leave no trace.
    pub fn call(&mut self, call: &Call) -> Value {
        self.context.seed += 1 << 32;
        let mut slots = call.slots(|key| self.find(&key.name));
        let mut run = |short_rows| {
            let budget = &mut Budget { short_rows, ..Budget::ENTRY };
            call.run(
                &mut slots,
                &|name| self.find(name),
                self.context,
                budget,
                &mut Events::default(),
            )
        };
        let short_rows = call.args().len() + (self.context.seed >> 32) as usize % 5;
        let reply = run(short_rows).or_else(|| run(usize::MAX)).unwrap();

        for Slot { key, object, .. } in slots.into_iter().filter(|slot| slot.is_changed) {
            assert!(call.keys().iter().any(|(named, access)| *named == key && access.writes()));
            self.objects.remove(&key.name[..]);
            if let Some(object) = object {
                self.objects.insert(key.name.to_vec(), object);
            }
        }
        reply.unpacked().unwrap()
    }

    /// Runs a command whose arguments are separated by spaces, and shows the reply.
    pub fn run(&mut self, line: &str) -> String {
        let args: Vec<_> = line.split_whitespace().collect();
        Call::parse(0, &args).map_or_else(|error| error.to_string(), |call| show(&self.call(&call)))
    }

    /// Runs lines of the form `command => reply`.
    #[track_caller]
    pub fn check(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (command, reply) = line.split_once(" => ").unwrap();
            assert_eq!(self.run(command), reply, "{command}");
        }
    }
}

/// Shows a reply like `[a 1 nil]`.
pub fn show(value: &Value) -> String {
    match (value, value.text()) {
        (_, Some(text)) => String::from_utf8_lossy(text).into_owned(),
        (Value::Null | Value::NullList, _) => "nil".to_owned(),
        (Value::Integer(number), _) => number.to_string(),
        (Value::Packed(_), _) => show(&value.clone().unpacked().unwrap()),
        _ => format!("[{}]", value.elements().map(show).collect::<Vec<_>>().join(" ")),
    }
}

#[test]
fn a_call_survives_its_encoding_and_an_unknown_one_is_malformed() {
    let call = Call::parse(3, &["SADD", "k", ""]).unwrap();
    let mut encoded = call.encoded();
    assert_eq!(encoded, b"\x03\x01\x11\0\0\0\x04\0\0\0SADD\x01\0\0\0k\0\0\0\0");
    assert_eq!(Call::decode(&mut Reader::new(encoded.clone().into())), Ok(call));
    encoded[10] = b'Q';
    assert!(Call::decode(&mut Reader::new(encoded.into())).is_err());
}

#[test]
fn sets_combine_and_refuse_a_count_that_no_reply_could_hold() {
    Keys::default().check(
        "SADD a 10 9 -1 9 => 3
         SADD b 9 7 => 2
         SUNION a b none => [-1 7 9 10]
         SINTER a b => [9]
         SDIFFSTORE b a b => 2
         SMOVE b c 10 => 1
         SRANDMEMBER c -3 => [10 10 10]
         SRANDMEMBER c -9999999999 => ERR the reply is too large, ask for fewer elements
         SPOP c 9999999999 => [10]
         SCARD c => 0",
    );
}

/// Otherwise, an option that a row forgets to name would reach a node that can't apply it, or an
/// option that a function forgets to guard would change what an old entry does.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_call_needs_the_newest_format_exactly_if_it_works_only_there() {
    let mut keys = Keys::default();
    let rng = &mut SmallRng::seed_from_u64(1);
    let mut newer = std::collections::BTreeSet::new();
    for _ in 0..40_000 {
        let args = templates::ALL.choose(rng).unwrap().draw(rng, 0.2);
        let Ok(call) = Call::parse(0, &args) else { continue };
        let mut old_keys = keys.clone();
        old_keys.context.format = Format::FLOOR;
        let old = old_keys.call(&call);
        let new = keys.call(&call);

        if call.definition().since > Format::FLOOR {
            assert_eq!(call.format(), call.definition().since);
        } else if call.format() > Format::FLOOR {
            assert!(matches!(old, Value::Error(_)), "{args:?}: {old:?}");
            newer.insert(call.declaration().name);
        } else if !matches!((&old, &new), (Value::Error(_), Value::Error(_))) {
            assert_eq!(format!("{old:?}"), format!("{new:?}"), "{args:?}");
        }
    }

    let with_newer_options: [&str; 0] = [];
    assert_eq!(Vec::from_iter(newer), with_newer_options);
}
