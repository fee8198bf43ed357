//! Hashes a value for `--verify` from many small replies, if DUMP can't return it at once.

use std::io;

use raftcache::request::call::rdb::{Digester, TimedField};

use super::link::{Link, Reply};
use super::seen::Seen;

/// A page grows until its reply has about this size, or this many elements.
const PAGE_BYTES: u64 = 4 << 20;
const MAX_PAGE_ELEMENTS: usize = 4096;

pub enum Error {
    /// The server doesn't show this value, for this reason.
    Refused(String),
    Link(io::Error),
}

/// Returns the hash that the payload of a key would have; `None` if nothing is left of the key.
/// The fields that have an expiry time follow it. Those that expire by `now_ms` don't count.
pub fn digest(
    link: &mut Link,
    key: &[u8],
    now_ms: u64,
) -> Result<(Option<u64>, Vec<TimedField>), Error> {
    let mut pages = Pages { link, key, elements: 1, digester: Digester::new(now_ms) };
    match pages.ask(&[b"TYPE", key])?.text() {
        "none" => {}
        "string" => {
            let value = pages.ask(&[b"GET", key])?;
            pages.digester.string(value.bytes());
        }
        "list" => pages.list()?,
        "set" => pages.set()?,
        "zset" => pages.sorted_set()?,
        "hash" => pages.hash()?,
        "stream" => pages.stream()?,
        other => return Err(Error::Refused(format!("it has the type {other}"))),
    }

    let timed_fields = pages.digester.take_timed_fields();
    let digest = pages.digester.finish().map_err(|error| Error::Refused(error.0.into_owned()))?;
    Ok((digest, timed_fields))
}

fn invalid() -> Error {
    Error::Refused("a reply with a part of it is invalid".to_owned())
}

struct Pages<'a> {
    link: &'a mut Link,
    key: &'a [u8],
    /// The number of elements that the next page asks for.
    elements: usize,
    digester: Digester,
}

impl Pages<'_> {
    fn ask(&mut self, args: &[&[u8]]) -> Result<Reply, Error> {
        match self.link.ask(args).map_err(Error::Link)? {
            Reply::Error(text) => Err(Error::Refused(text)),
            reply => Ok(reply),
        }
    }

    /// Reads a page with the command `before`, a number, and `after`. `number` makes that of the
    /// number of elements.
    fn page(
        &mut self,
        before: &[&[u8]],
        number: impl Fn(usize) -> usize,
        after: &[&[u8]],
    ) -> Result<Reply, Error> {
        loop {
            let start = self.link.offset;
            let number = number(self.elements).to_string();
            match self.ask(&[before, &[number.as_bytes()], after].concat()) {
                // These elements may be far larger than the earlier ones.
                Err(Error::Refused(_)) if self.elements > 1 => self.elements = 1,
                result => {
                    let is_small = self.link.offset - start < PAGE_BYTES;
                    let elements = if is_small { self.elements * 2 } else { self.elements / 2 };
                    self.elements = elements.clamp(1, MAX_PAGE_ELEMENTS);
                    return result;
                }
            }
        }
    }

    /// Reads the page of LRANGE or ZRANGE that begins at an index.
    fn range(&mut self, command: &[u8], first: usize, options: &[&[u8]]) -> Result<Reply, Error> {
        let start = first.to_string();
        self.page(&[command, self.key, start.as_bytes()], |count| first + count - 1, options)
    }

    /// Hands each page of SSCAN or HSCAN to `take`.
    fn scan(
        &mut self,
        command: &[u8],
        mut take: impl FnMut(&mut Self, &[&[u8]]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut cursor = b"0".to_vec();
        loop {
            let page = self.page(&[command, self.key, &cursor, b"COUNT"], |count| count, &[])?;
            let [next, elements] = page.elements() else { return Err(invalid()) };
            take(self, &elements.strings())?;
            if next.bytes() == b"0" {
                return Ok(());
            }
            cursor = next.bytes().to_vec();
        }
    }

    /// Hands each row of XRANGE or XPENDING to `take`, as its id and its next element.
    fn by_id(
        &mut self,
        command: &[&[u8]],
        end: &[&[u8]],
        take: impl Fn(&mut Digester, &[u8], &Reply),
    ) -> Result<(), Error> {
        // No range can begin behind this id.
        let greatest_id = format!("{0}-{0}", u64::MAX);
        let mut start = b"-".to_vec();
        loop {
            let page = self.page(&[command, &[&start], end].concat(), |count| count, &[])?;
            let mut last_id = None;
            for row in page.elements() {
                let [id, content, ..] = row.elements() else { return Err(invalid()) };
                take(&mut self.digester, id.bytes(), content);
                last_id = Some(id.bytes());
            }

            match last_id {
                Some(id) if id != greatest_id.as_bytes() => start = [b"(", id].concat(),
                _ => return Ok(()),
            }
        }
    }

    fn list(&mut self) -> Result<(), Error> {
        let mut index = 0;
        loop {
            let page = self.range(b"LRANGE", index, &[])?;
            if page.elements().is_empty() {
                return Ok(());
            }
            for element in page.elements() {
                self.digester.element(element.bytes());
            }
            index += page.elements().len();
        }
    }

    fn sorted_set(&mut self) -> Result<(), Error> {
        let mut rank = 0;
        loop {
            let page = self.range(b"ZRANGE", rank, &[b"WITHSCORES"])?;
            if page.elements().is_empty() {
                return Ok(());
            }
            for pair in page.elements().chunks(2) {
                let [member, score] = pair else { return Err(invalid()) };
                self.digester.scored(member.bytes(), score.text().parse().map_err(|_| invalid())?);
                rank += 1;
            }
        }
    }

    fn set(&mut self) -> Result<(), Error> {
        let mut seen = Seen::default();
        self.scan(b"SSCAN", |pages, members| {
            for member in members {
                if seen.insert(member) {
                    pages.digester.member(member);
                }
            }
            Ok(())
        })
    }

    /// Adds each field of a Redis hash to the digest once, with its value and expiry time.
    fn hash(&mut self) -> Result<(), Error> {
        let mut seen = Seen::default();
        self.scan(b"HSCAN", |pages, elements| {
            let mut pairs = Vec::new();
            for &[field, value] in elements.as_chunks().0 {
                if seen.insert(field) {
                    pairs.push((field, value));
                }
            }
            if pairs.is_empty() {
                return Ok(());
            }

            let count = pairs.len().to_string();
            let mut command = vec![b"HPEXPIRETIME", pages.key, b"FIELDS", count.as_bytes()];
            command.extend(pairs.iter().map(|&(field, _)| field));
            let times = pages.ask(&command)?;
            if times.elements().len() != pairs.len() {
                return Err(invalid());
            }

            for (&(field, value), time) in pairs.iter().zip(times.elements()) {
                match time.number().ok_or_else(invalid)? {
                    -1 => pages.digester.field(field, value, None),
                    // The field has expired since the page was read.
                    ..0 => {}
                    ms => pages.digester.field(field, value, Some(ms as u64)),
                }
            }
            Ok(())
        })
    }

    fn stream(&mut self) -> Result<(), Error> {
        let key = self.key;
        self.by_id(&[b"XRANGE", key], &[b"+", b"COUNT"], |digester, id, fields| {
            digester.entry(id, &fields.strings());
        })?;

        let facts = self.ask(&[b"XINFO", b"STREAM", key])?;
        self.digester.last_id(facts.field("last-generated-id").bytes());

        for group in self.ask(&[b"XINFO", b"GROUPS", key])?.elements() {
            let name = group.field("name").bytes();
            self.digester.group(name, group.field("last-delivered-id").bytes());
            self.by_id(&[b"XPENDING", key, name], &[b"+"], |digester, id, consumer| {
                digester.pending(consumer.bytes(), id);
            })?;
        }
        Ok(())
    }
}
