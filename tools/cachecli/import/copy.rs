//! Reads all data of a running server: as its replica, or key by key.

use std::collections::BTreeSet;
use std::io::{self, Read};

use indicatif::ProgressBar;
use raftcache::request::call::rdb::{
    Converter, Key, Partial, Product, Record, downgraded, libraries_in,
};
use raftcache::request::syntax::CommandError;

use super::clock::Clock;
use super::link::{Link, Reply};
use super::position::Place;
use super::seen::Seen;
use super::server::Server;
use super::{PATIENCE, pages};
use crate::resp_codec::{put_command, read_line};

/// A scan asks for so many values at once that their replies have about this size. The server keeps
/// them all in its memory until they are read.
const WINDOW_BYTES: usize = 4 << 20;
const FIRST_WINDOW_KEYS: usize = 8;
const MAX_WINDOW_KEYS: usize = 1000;

/// The parts of a server that a scan has to look at.
pub struct Scope {
    /// The server's databases with keys, if they are known.
    pub used_dbs: Option<BTreeSet<u64>>,
    /// Whether its functions are wanted.
    pub has_libraries: bool,
    /// Whether it is asked for expiry times instead of TTLs, which a slow reply would distort. A
    /// source may lack that command.
    pub has_expiry_times: bool,
    /// The clock that turns a TTL into an expiry time.
    pub clock: Clock,
}

/// Reads all data: as of one moment, or key by key if the server refuses replicas.
pub fn copy(
    server: &Server,
    scope: &Scope,
    converter: &mut Converter,
    progress: &ProgressBar,
) -> io::Result<()> {
    let mut link = server.connect_as_replica()?;
    link.ask(&[b"REPLCONF", b"rdb-only", b"1"])?;

    // A user for replicas has only the permission for PSYNC, and Redis 2.6 knows only SYNC.
    if let Reply::Error(text) = link.ask(&[b"PSYNC", b"?", b"-1"])? {
        report_if_cut_off(&text, converter)?;
        link.send(&[b"SYNC"])?;
    }
    let header = read_line(&mut link)?;
    let Some(refusal) = header.strip_prefix(b"-") else {
        return read_rdb(&mut link, &header, converter, progress);
    };

    let refusal = String::from_utf8_lossy(refusal);
    report_if_cut_off(&refusal, converter)?;
    let mut link = server.connect(PATIENCE)?;
    if let Reply::Error(text) = link.ask(&[b"SCAN", b"0"])? {
        return Err(io::Error::other(format!(
            "it refuses a replica ({refusal}) and SCAN ({text})"
        )));
    }
    eprintln!("cachecli: the source refuses a replica ({refusal}), so it is read key by key");
    scan(&mut link, scope, converter, progress)
}

/// Reports that the data is stale, if the source's reason for refusing a replica shows that.
fn report_if_cut_off(refusal: &str, converter: &mut Converter) -> io::Result<()> {
    if !refusal.starts_with("NOMASTERLINK") {
        return Ok(());
    }
    (converter.take)(Record::Partial(Partial::CutOffReplica)).map_err(stopped)
}

/// Reads the first copy for a replica. Returns the link, at the beginning of the stream.
pub fn begin_stream(
    server: &Server,
    converter: &mut Converter,
    progress: &ProgressBar,
) -> io::Result<(Link, Place)> {
    let mut link = server.connect_as_replica()?;
    let reply = link.ask(&[b"PSYNC", b"?", b"-1"])?.ok().map_err(|error| {
        io::Error::other(format!("it refuses a replica ({error}), which --follow has to be"))
    })?;

    let [_, id, offset] = reply.text().split(' ').collect::<Vec<_>>()[..] else {
        return Err(io::Error::other("its reply to PSYNC is invalid"));
    };
    let place =
        Place { id: id.to_owned(), offset: offset.parse().map_err(io::Error::other)?, db: 0 };

    let header = read_line(&mut link)?;
    read_rdb(&mut link, &header, converter, progress)?;
    Ok((link, place))
}

/// Reads the RDB file that a server sends after the header `$LENGTH` or `$EOF:MARK`.
fn read_rdb(
    link: &mut Link,
    header: &[u8],
    converter: &mut Converter,
    progress: &ProgressBar,
) -> io::Result<()> {
    let length = str::from_utf8(header).ok().and_then(|text| text.strip_prefix('$')?.parse().ok());
    let mark = header.strip_prefix(b"$EOF:");
    let start = link.offset;
    if length.is_none() && mark.is_none() {
        return Err(io::Error::other(format!("it answers {}", header.escape_ascii())));
    }

    if let Some(bytes) = length {
        progress.set_length(bytes);
    }
    converter.file(progress.wrap_read(&mut *link)).map_err(io::Error::other)?;

    let mut end = Vec::new();
    link.take(mark.map_or(0, <[u8]>::len) as u64).read_to_end(&mut end)?;
    let is_whole = mark == Some(&end[..]) || length == Some(link.offset - start);
    if is_whole { Ok(()) } else { Err(io::Error::other("its copy doesn't end where it should")) }
}

fn stopped(error: CommandError) -> io::Error {
    io::Error::other(error.0)
}

/// Copies the functions and all databases with SCAN and DUMP, over a new connection.
pub fn scan(
    link: &mut Link,
    scope: &Scope,
    converter: &mut Converter,
    progress: &ProgressBar,
) -> io::Result<()> {
    if scope.has_libraries {
        copy_libraries(link, converter)?;
    }

    let used_dbs = scope.used_dbs.as_ref();
    let mut scan = Scan { link, scope, converter, progress, window_keys: FIRST_WINDOW_KEYS };
    scan.database(0)?;
    for db in (1..=u16::MAX.into()).filter(|db| used_dbs.is_none_or(|used| used.contains(db))) {
        match scan.link.ask(&[b"SELECT", db.to_string().as_bytes()])? {
            Reply::Error(text) if used_dbs.is_some() => {
                let lost = Record::Lost(format!("database {db}: {text}"));
                (scan.converter.take)(lost).map_err(stopped)?;
            }
            // The server has no further database.
            Reply::Error(text) if text.starts_with("ERR") => break,
            reply => {
                reply.ok()?;
                scan.database(db)?;
            }
        }
    }
    Ok(())
}

fn copy_libraries(link: &mut Link, converter: &mut Converter) -> io::Result<()> {
    let reply = match link.ask(&[b"FUNCTION", b"DUMP"])? {
        // Functions came with Redis 7.
        Reply::Error(text) if text.starts_with("ERR unknown command") => return Ok(()),
        Reply::Error(text) => {
            let lost = Record::Lost(format!("any functions: {text}"));
            return (converter.take)(lost).map_err(stopped);
        }
        reply => reply,
    };

    let payload = downgraded(reply.bytes()).map_err(io::Error::other)?;
    for source in libraries_in(&payload).map_err(stopped)? {
        let source = source.map_err(stopped)?;
        (converter.take)(Record::Library(&source)).map_err(stopped)?;
    }
    Ok(())
}

struct Scan<'a, 'b> {
    link: &'a mut Link,
    scope: &'a Scope,
    converter: &'a mut Converter<'b>,
    progress: &'a ProgressBar,
    /// The number of values that are asked for at once.
    window_keys: usize,
}

impl Scan<'_, '_> {
    /// Copies the selected database, which has this number.
    fn database(&mut self, db: u64) -> io::Result<()> {
        let mut cursor = b"0".to_vec();
        let mut seen = Seen::default();
        loop {
            let page = self.link.ask(&[b"SCAN", &cursor, b"COUNT", b"1000"])?.ok()?;
            let [next, names] = page.elements() else {
                return Err(io::Error::other("SCAN failed"));
            };

            let mut wanted = Vec::new();
            for name in names.strings() {
                // SCAN may return a key more than once.
                if !seen.insert(name) {
                    continue;
                }
                let key = Key { db, name, deadline_ms: None };
                if (self.converter.selects)(&key) {
                    wanted.push(name);
                } else {
                    self.take(Record::Filtered(&key))?;
                }
            }

            let mut rest = &wanted[..];
            while !rest.is_empty() {
                let (window, later) = rest.split_at(self.window_keys.min(rest.len()));
                self.values(db, window)?;
                rest = later;
            }

            cursor = next.bytes().to_vec();
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// Copies these keys in one round trip, and adapts the window to the size of their values.
    fn values(&mut self, db: u64, names: &[&[u8]]) -> io::Result<()> {
        let time_command: &[u8] =
            if self.scope.has_expiry_times { b"PEXPIRETIME" } else { b"PTTL" };
        let mut commands = Vec::new();
        for name in names {
            put_command(&[b"DUMP", name], &mut commands);
            put_command(&[time_command, name], &mut commands);
        }

        // PTTL is relative, and PEXPIRETIME is absolute. A TTL is added to the time of the request,
        // because writing to a slow cluster can delay the reading of the replies.
        let origin_ms = if self.scope.has_expiry_times { 0 } else { self.scope.clock.now_ms() };
        let start = self.link.offset;
        self.link.write(&commands)?;

        let mut refused = Vec::new();
        for name in names {
            let payload = self.link.receive()?;
            let ttl = self.link.receive()?;
            // Neither -1 (no expiry) nor -2 (no key) parses as a `u64`.
            let deadline_ms = ttl.text().parse().ok().map(|ms: u64| ms.saturating_add(origin_ms));
            let key = Key { db, name, deadline_ms };
            self.progress.inc(payload.bytes().len() as u64);
            match (payload, &ttl) {
                (_, Reply::Error(text)) => self.take(Record::LostKey(&key, text))?,
                (Reply::Error(text), _) => refused.push((key, text)),
                (Reply::Text(payload), _) if ttl.text() != "-2" => {
                    self.converter.payload(&key, &payload).map_err(stopped)?;
                }
                // The key has expired or was deleted after the scan had listed it.
                _ => self.take(Record::Expired)?,
            }
        }

        // The next window aims at `WINDOW_BYTES`, but at most doubles.
        let bytes_per_key = (self.link.offset - start) as usize / names.len();
        self.window_keys =
            (WINDOW_BYTES / bytes_per_key).clamp(1, MAX_WINDOW_KEYS.min(2 * self.window_keys));

        // The link is free for other commands only now.
        for (key, refusal) in &refused {
            self.without_payload(key, refusal)?;
        }
        Ok(())
    }

    /// Handles a key for which DUMP has failed, as it does here if the value is too large for a reply.
    fn without_payload(&mut self, key: &Key, refusal: &str) -> io::Result<()> {
        let Product::Digests(now_ms) = self.converter.product else {
            return self.take(Record::LostKey(key, refusal));
        };
        match pages::digest(self.link, key.name, now_ms) {
            Ok((digest, timed_fields)) => {
                if !timed_fields.is_empty() {
                    self.take(Record::TimedFields(timed_fields))?;
                }
                self.take(Record::Digest(key, digest))
            }
            Err(pages::Error::Refused(reason)) => self.take(Record::LostKey(key, &reason)),
            Err(pages::Error::Link(error)) => Err(error),
        }
    }

    fn take(&mut self, record: Record) -> io::Result<()> {
        (self.converter.take)(record).map_err(stopped)
    }
}
