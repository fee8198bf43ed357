//! Commands that change an existing value or move it: append, overwrite, add, rename and copy.
//!
//! All of them keep the key's expiry time. If one fails, it changes nothing.

use std::borrow::Cow;

use super::execute::{AfterCopy, Execution};
use crate::fsm::data::item::{Item, NEVER};
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::request::decimal::Decimal;
use crate::request::{Answer, Failure, Item as ItemAnswer, Key, Only};
use crate::types::collection::{Kind, Rows, overwrite};
use crate::types::{Content, Object};
use crate::util::format::Stored;

/// From format 4 on, a longer string is split into chunks when a part of it changes. Otherwise each
/// change would copy and hash all of it. A part of the format.
pub(in crate::fsm) const WHOLE_STRING_BYTES: usize = 16 << 10;

impl Execution<'_> {
    /// The value and the expiry time of a key. An absent key has an empty value and no expiry time.
    fn current(&self, key: &Key) -> (Cow<'_, [u8]>, u64) {
        let item = self.view().find_live(key);
        (item.and_then(Item::string).unwrap_or_default(), item.map_or(NEVER, Item::deadline_ms))
    }

    pub(super) fn append(&mut self, key: &Key, tail: &[u8]) -> Result<Answer, Failure> {
        let old_length = self.view().find_string(key)?.map_or(0, Item::string_len);
        self.write_part(key, old_length, tail, "append")
    }

    pub(super) fn set_range(
        &mut self,
        key: &Key,
        offset: u32,
        part: &[u8],
    ) -> Result<Answer, Failure> {
        let old_length = self.view().find_string(key)?.map_or(0, Item::string_len);
        if part.is_empty() {
            return Ok(integer(old_length));
        }
        self.write_part(key, offset as usize, part, "setrange")
    }

    /// Writes bytes into a string from an offset on, and answers with its new length.
    fn write_part(
        &mut self,
        key: &Key,
        offset: usize,
        part: &[u8],
        event: &'static str,
    ) -> Result<Answer, Failure> {
        let item = self.view().find_live(key);
        let old_length = item.map_or(0, Item::string_len);
        let has_chunks = item.is_some_and(|item| item.form().is_tree());
        let end = checked_length(offset, part.len())?;
        let length = old_length.max(end);

        if self.format.has(Stored::ChunkedStrings) && (has_chunks || length > WHOLE_STRING_BYTES) {
            let changed_bytes = if has_chunks { end - offset.min(old_length) } else { length };
            self.spend(changed_bytes)?;
            self.write_chunks(key, offset, part, event);
            return Ok(integer(length));
        }

        self.spend(length)?;
        let (old, deadline_ms) = self.current(key);
        let mut value = Vec::with_capacity(length);
        value.extend_from_slice(&old);
        value.resize(length, 0);
        value[offset..end].copy_from_slice(part);
        self.put(key, &value, deadline_ms, event);
        Ok(integer(length))
    }

    /// Writes bytes into the chunks of a string. A string that is stored whole is split first.
    fn write_chunks(&mut self, key: &Key, offset: usize, part: &[u8], event: &'static str) {
        let is_new = self.notified_kind(key).is_none();
        let old = self.store.lend(key, self.now_ms);
        let expiry_ms = old.as_ref().and_then(|object| object.expiry_ms);

        let mut chunks = Rows::empty_tree();
        match old.map(|object| object.content) {
            Some(Content::Rows(_, rows)) => chunks = rows,
            Some(Content::String(whole)) => overwrite(&mut chunks, 0, &whole),
            None => {}
        }
        overwrite(&mut chunks, offset, part);

        let object = Object { content: Content::Rows(Kind::String, chunks), expiry_ms };
        let version = self.index;
        let format = self.format;
        self.write(key.db, |store| store.put_object(key, object, version, format));

        if is_new {
            self.store.notify('n', "new", key);
        }
        self.store.notify('$', event, key);
    }

    pub(super) fn increment_float(&mut self, key: &Key, by: &[u8]) -> Result<Answer, Failure> {
        let number = |text: &[u8]| Decimal::parse(text).ok_or(Failure::NotAFloat);
        let (old, deadline_ms) = match self.view().find_number(key)? {
            Some((old, deadline_ms)) => (number(old)?, deadline_ms),
            None => (Decimal::ZERO, NEVER),
        };

        let sum = old.checked_add(number(by)?).ok_or(Failure::NotAFloat)?;
        let value = sum.to_string();
        self.put(key, value.as_bytes(), deadline_ms, "incrbyfloat");
        Ok(Answer::Item(Some(ItemAnswer { value: value.into(), version: self.index })))
    }

    /// Whether a key exists and its current expiry time allows the new one.
    pub(super) fn allows_expiry(&self, key: &Key, deadline_ms: u64, only: Only) -> bool {
        let Some(old_ms) = self.view().find_live(key).map(Item::deadline_ms) else { return false };
        match only {
            Only::IfNone => old_ms == NEVER,
            Only::IfAny => old_ms != NEVER,
            Only::IfLater => deadline_ms > old_ms,
            Only::IfEarlier => deadline_ms < old_ms,
            Only::IfAnyAndEarlier => old_ms != NEVER && deadline_ms < old_ms,
        }
    }

    /// Executes COPY, RENAME or MOVE. Answers 0 if `to` exists and `replace` is false, and otherwise 1.
    pub(super) fn copy(
        &mut self,
        from: &Key,
        to: &Key,
        replace: bool,
        source: AfterCopy,
    ) -> Result<Answer, Failure> {
        let item = self.view().find_live(from).ok_or(Failure::NoSuchKey)?;
        let object = item.object();
        // The copy of a tree shares its rows, so only the record counts.
        let copied_bytes = item.value_len();

        if !replace && self.view().find_live(to).is_some() {
            return Ok(Answer::Integer(0));
        }
        // Copying a key to itself would change nothing but its version.
        if from == to {
            return Ok(Answer::Integer(1));
        }

        self.spend(copied_bytes)?;
        let replaced_kind = self.notified_kind(to);
        let version = self.index;
        let format = self.format;
        self.write(to.db, |store| store.put_object(to, object, version, format));
        self.store.notify('n', "new", to);

        match source {
            AfterCopy::Keep => self.store.notify('g', "copy_to", to),
            AfterCopy::Delete if from.db == to.db => {
                self.delete_as('g', "rename_from", from);
                self.store.notify('g', "rename_to", to);
            }
            AfterCopy::Delete => {
                self.delete_as('g', "move_from", from);
                self.store.notify('g', "move_to", to);
            }
        }
        self.notify_replaced(replaced_kind, to);
        Ok(Answer::Integer(1))
    }
}

/// Adds two lengths, and fails if no value may be that long.
fn checked_length(length: usize, more: usize) -> Result<usize, Failure> {
    length.checked_add(more).filter(|&sum| sum <= GROWN_VALUE_BYTES).ok_or(Failure::TooLong)
}

fn integer(length: usize) -> Answer {
    Answer::Integer(i64::try_from(length).expect("the limit on values is far lower"))
}
