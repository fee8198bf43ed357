//! Keyspace notifications: the setting that chooses them, and their messages.
//!
//! Every node makes them for its own subscribers while it applies an entry. The setting is a key of
//! the hidden database, so all nodes send the same ones.

use std::fmt;

use bytes::Bytes;

use super::event::{Event, Events};
use super::key::{HIDDEN, Key};
use crate::types::collection::Kind;

/// The name of the setting, and of its key.
pub const SETTING: &str = "notify-keyspace-events";

/// The name of the setting that gives a subscriber the notifications of all shards, and of its key.
pub const ALL_SHARDS: &str = "notify-all-shards";

/// The letters of the setting, in the order in which Redis shows them.
const LETTERS: &str = "g$lshzxetdanocKEmSTIV";

/// The letters that `A` stands for.
const ALL: &str = "g$lshzxetda";

/// The letters of events that nodes never send: reads that miss, and changes of single fields.
#[cfg(feature = "server")]
const NEVER_SENT: &str = "mSTIV";

/// A value of the setting, with one bit for each letter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Classes(u32);

impl Classes {
    /// Returns `None` if a letter is unknown.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let bits = |&letter| match letter {
            b'A' => Some((1 << ALL.len()) - 1),
            _ => LETTERS.find(char::from(letter)).map(|at| 1 << at),
        };
        text.iter().try_fold(0, |all, letter| Some(all | bits(letter)?)).map(Self)
    }

    /// Returns the classes of both values.
    #[cfg(feature = "server")]
    #[inline]
    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether notifications have to be added to these events.
    #[inline]
    pub fn are_wanted(self, events: &Events) -> bool {
        self.0 != 0 && events.0.is_some()
    }

    /// The letters that are set although their events are never sent, if there are any.
    #[cfg(feature = "server")]
    pub(crate) fn never_sent(self) -> Option<String> {
        let letters: String = NEVER_SENT.chars().filter(|&letter| self.has(letter)).collect();
        if letters.is_empty() {
            return None;
        }
        Some(letters)
    }

    fn has(self, letter: char) -> bool {
        LETTERS.find(letter).is_some_and(|at| self.0 >> at & 1 == 1)
    }

    /// Records the messages for an event of a key, if its class is chosen.
    pub fn notify(self, events: &mut Events, class: char, event: &'static str, key: &Key) {
        if !self.has(class) || key.db == HIDDEN {
            return;
        }

        let message = |space, subject, payload| {
            let channel = [format!("__{space}@{}__:", key.db).as_bytes(), subject].concat().into();
            Event::Message { channel, payload, is_shard: false }
        };
        if self.has('K') {
            events.emit(|| message("keyspace", &key.name[..], event.into()));
        }
        if self.has('E') {
            events
                .emit(|| message("keyevent", event.as_bytes(), Bytes::copy_from_slice(&key.name)));
        }
    }

    /// Records that a whole value was replaced, if the key has a type before and after.
    pub fn notify_replaced(self, events: &mut Events, kinds: [Option<Kind>; 2], key: &Key) {
        if let [Some(old), Some(new)] = kinds {
            self.notify(events, 'o', "overwritten", key);
            if old != new {
                self.notify(events, 'c', "type_changed", key);
            }
        }
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters: String = LETTERS.chars().filter(|&letter| self.has(letter)).collect();
        f.write_str(&letters.replace(ALL, "A"))
    }
}
