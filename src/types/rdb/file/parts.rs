//! Turns the parts of a large collection into the commands that build it.

use std::collections::BTreeMap;

use super::{DAMAGED, Outcome, Record, Sink, TOO_LARGE, ValuePart};
use crate::types::hash::MAX_UNIX_MS;
use crate::types::stream::{Id, Pending};

/// A command ends once its elements have this size, with some bytes for each.
const COMMAND_BYTES: usize = 64 << 10;

pub struct ValueCommands<'a> {
    key: &'a [u8],
    take: &'a mut dyn FnMut(Record) -> Outcome<()>,
    /// The name of the unfinished command, its arguments after the key, and their size.
    name: &'static str,
    args: Vec<Vec<u8>>,
    bytes: usize,
    has_lost: bool,
    has_entries: bool,
    /// The last group of a stream, and its last consumer.
    group: Vec<u8>,
    consumer: Vec<u8>,
    /// The group's pending entries that no consumer has listed yet.
    pending: BTreeMap<Id, Pending>,
}

fn text(id: Id) -> Vec<u8> {
    id.with_text(<[u8]>::to_vec)
}

fn digits(number: impl ToString) -> Vec<u8> {
    number.to_string().into()
}

impl<'a> ValueCommands<'a> {
    pub fn new(key: &'a [u8], take: &'a mut dyn FnMut(Record) -> Outcome<()>) -> Self {
        Self {
            key,
            take,
            name: "",
            args: Vec::new(),
            bytes: 0,
            has_lost: false,
            has_entries: false,
            group: Vec::new(),
            consumer: Vec::new(),
            pending: BTreeMap::new(),
        }
    }

    /// Ends the value, unless it has turned out too large.
    pub fn finish(mut self) -> Outcome<()> {
        if self.has_lost {
            return Err(TOO_LARGE);
        }
        self.flush()?;
        (self.take)(Record::LargeKeyEnd)
    }

    fn send(&mut self, args: &[&[u8]]) -> Outcome<()> {
        (self.take)(Record::Command(args, 0))
    }

    fn add(&mut self, name: &'static str, args: &[&[u8]]) -> Outcome<()> {
        self.name = name;
        self.args.extend(args.iter().map(|arg| arg.to_vec()));
        self.bytes += args.iter().map(|arg| 16 + arg.len()).sum::<usize>();
        if self.bytes < COMMAND_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Outcome<()> {
        let args = std::mem::take(&mut self.args);
        let all =
            [self.name.as_bytes(), self.key].into_iter().chain(args.iter().map(|arg| &arg[..]));
        self.bytes = 0;
        if args.is_empty() { Ok(()) } else { self.send(&all.collect::<Vec<_>>()) }
    }

    fn claim(&mut self, id: Id) -> Outcome<()> {
        let Pending { delivered_ms, deliveries, .. } = self.pending.remove(&id).ok_or(DAMAGED)?;
        let id = &text(id);
        let time = &digits(delivered_ms);
        let count = &digits(deliveries);

        let claim: [&[u8]; _] = [b"XCLAIM", self.key, &self.group, &self.consumer, b"0", id];
        let options: [&[u8]; _] = [b"TIME", time, b"RETRYCOUNT", count, b"FORCE", b"JUSTID"];
        // An entry stays pending after its message is deleted.
        (self.take)(Record::Command(&[&claim[..], &options, &[b"KEEPREF"]].concat(), 0))
    }
}

impl Sink for ValueCommands<'_> {
    fn lose(&mut self) -> Outcome<()> {
        self.has_lost = true;
        Ok(())
    }

    fn has_lost(&self) -> bool {
        self.has_lost
    }

    fn take(&mut self, part: ValuePart) -> Outcome<()> {
        // After a string that was too large, the rest of the value is skipped, and `finish` fails.
        if self.has_lost {
            return Ok(());
        }

        let key = self.key;
        match part {
            ValuePart::String(value) => self.send(&[b"SET", key, value]),
            ValuePart::Element(element) => self.add("RPUSH", &[element]),
            ValuePart::Member(member) => self.add("SADD", &[member]),
            ValuePart::Scored(member, score) => {
                self.add("ZADD", &[format!("{score:e}").as_bytes(), member])
            }
            ValuePart::Field { name, value, expiry_ms: None } => self.add("HSET", &[name, value]),
            ValuePart::Field { name, value, expiry_ms: Some(ms) } => {
                let ms = &digits(ms.min(MAX_UNIX_MS));
                self.send(&[b"HSETEX", key, b"PXAT", ms, b"FIELDS", b"1", name, value])
            }
            ValuePart::Entry(id, elements) => {
                self.has_entries = true;
                self.send(&[&[b"XADD", key, &text(id)][..], elements].concat())
            }
            ValuePart::Counters(counters) => {
                // XSETID needs an existing stream, so an empty one is created first.
                if !self.has_entries {
                    self.send(&[b"XADD", key, b"MAXLEN", b"0", b"0-1", b"", b""])?;
                }
                let last = &text(counters.last);
                let added = &digits(counters.added);
                let deleted = &text(counters.deleted);
                self.send(&[b"XSETID", key, last, b"ENTRIESADDED", added, b"MAXDELETEDID", deleted])
            }
            ValuePart::Group { name, last, read } => {
                self.group = name.to_vec();
                let read = &digits(read.unwrap_or(-1));
                self.send(&[b"XGROUP", b"CREATE", key, name, &text(last), b"ENTRIESREAD", read])
            }
            // XCLAIM needs the entry's consumer, which only a later `Owned` or `Released` tells.
            ValuePart::Pending(pending) => {
                self.pending.insert(pending.id, pending);
                Ok(())
            }
            ValuePart::Consumer { name, .. } => {
                self.consumer = name.to_vec();
                self.send(&[b"XGROUP", b"CREATECONSUMER", key, &self.group.clone(), name])
            }
            ValuePart::Owned(id) => self.claim(id),
            ValuePart::ProducerSettings(settings) => {
                let seconds = &digits(settings.duration_s);
                let count = &digits(settings.most_ids);
                self.send(&[b"XCFGSET", key, b"IDMP-DURATION", seconds, b"IDMP-MAXSIZE", count])
            }
            // An entry needs a consumer to become pending, so it passes the one with the empty name.
            ValuePart::Released(id) => {
                self.consumer.clear();
                self.claim(id)?;
                self.send(&[b"XNACK", key, &self.group.clone(), b"FAIL", b"IDS", b"1", &text(id)])
            }
        }
    }
}
