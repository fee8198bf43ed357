//! The sources of an import: an RDB file, or a running server.

use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use flate2::bufread::MultiGzDecoder;
use indicatif::ProgressBar;
use percent_encoding::percent_decode_str;
use raftcache::client::Trust;
use raftcache::command_line;
use raftcache::request::call::rdb::{Converter, Key, Record, libraries_in};

use super::link::{Link, Reply, line};
use super::{PATIENCE, SOURCE_PASSWORD};
use crate::commands::Failure;

/// Reads a whole file, which may be compressed with gzip.
pub fn read_file(file: impl Read, converter: &mut Converter) -> io::Result<()> {
    let mut file = BufReader::with_capacity(64 << 10, file);
    let mut file: Box<dyn BufRead> = match file.fill_buf()? {
        [0x1f, ..] => Box::new(BufReader::new(MultiGzDecoder::new(file))),
        _ => Box::new(file),
    };
    converter.file(&mut file).map_err(io::Error::other)?;
    // `redis-cli --rdb -` leaves the 40 bytes that mark the end of a transfer.
    match io::copy(&mut file, &mut io::sink())? {
        0 | 40 => Ok(()),
        rest => Err(io::Error::other(format!("{rest} bytes follow its end, as in an AOF file"))),
    }
}

/// A Redis or Valkey.
pub struct Server {
    pub address: String,
    trust: Option<Trust>,
    /// The arguments of AUTH, if there are any.
    login: Vec<Vec<u8>>,
}

impl Server {
    /// Reads `redis://[[USER]:PASSWORD@]HOST[:PORT]`. Returns `None` for the name of a file.
    pub fn parse(url: &str, authority: Option<&Path>) -> Result<Option<Self>, Failure> {
        let wrong = || Failure::Usage("write the source as redis://USER:PASSWORD@HOST:PORT".into());
        let (trust, rest) = match url.split_once("://") {
            None => return Ok(None),
            Some(("redis" | "valkey", rest)) if authority.is_none() => (None, rest),
            Some(("redis" | "rediss" | "valkey" | "valkeys", rest)) => {
                (Some(authority.map_or_else(Trust::system, Trust::authority)?), rest)
            }
            Some(_) => return Err(wrong()),
        };
        let (login, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let host = host.trim_end_matches("/0").trim_end_matches('/');
        let address = match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
            _ if host.is_empty() || host.contains(['/', '?']) => return Err(wrong()),
            Some((_, port)) => port.parse::<u16>().map(|_| host.to_owned()).map_err(|_| wrong())?,
            None => format!("{host}:6379"),
        };
        let decode = |text| percent_decode_str(text).collect::<Vec<u8>>();
        let variable = command_line::variable(SOURCE_PASSWORD);
        let login = match (login.split_once(':'), variable) {
            (Some((user, password)), _) => [decode(user), decode(password)],
            (None, Some(password)) => [decode(login), password.into_encoded_bytes()],
            (None, None) => [Vec::new(), decode(login)],
        };
        let login = login.into_iter().skip_while(Vec::is_empty).collect();
        Ok(Some(Self { address, trust, login }))
    }

    pub fn connect(&self) -> io::Result<Link> {
        let mut link = Link::open(&self.address, self.trust.as_ref(), PATIENCE)?;
        if !self.login.is_empty() {
            let login = self.login.iter().map(Vec::as_slice);
            link.ask(&[&b"AUTH"[..]].into_iter().chain(login).collect::<Vec<_>>())?.ok()?;
        }
        Ok(link)
    }

    /// Connects as a replica. A server that doesn't know one of these settings does without it.
    pub fn connect_as_replica(&self) -> io::Result<Link> {
        let mut link = self.connect()?;
        link.ask(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        // Valkey sends the TTLs of fields only to a replica that is new enough.
        link.ask(&[b"REPLCONF", b"version", b"9.0.0"])?;
        Ok(link)
    }

    /// Reads all data: as of one moment, or key by key if the server refuses replicas.
    pub fn copy(&self, converter: &mut Converter, progress: &ProgressBar) -> io::Result<()> {
        let mut link = self.connect_as_replica()?;
        link.ask(&[b"REPLCONF", b"rdb-only", b"1"])?;
        link.send(&[b"SYNC"])?;
        let header = line(&mut link)?;
        let Some(refusal) = header.strip_prefix(b"-") else {
            return read_copy(&mut link, &header, converter, progress);
        };
        let mut link = self.connect()?;
        link.ask(&[b"SCAN", b"0"])?.ok()?;
        let refusal = String::from_utf8_lossy(refusal);
        eprintln!("cachecli: the source refuses a replica ({refusal}), so it is read key by key");
        scan(&mut link, converter, progress)
    }
}

/// Reads the RDB file that a server sends after the header `$LENGTH` or `$EOF:MARK`.
pub fn read_copy(
    link: &mut Link,
    header: &[u8],
    converter: &mut Converter,
    progress: &ProgressBar,
) -> io::Result<()> {
    let length = str::from_utf8(header).ok().and_then(|it| it.strip_prefix('$')?.parse().ok());
    let (mark, start) = (header.strip_prefix(b"$EOF:"), link.offset);
    if length.is_none() && mark.is_none() {
        return Err(io::Error::other(format!("it answers {}", header.escape_ascii())));
    }
    length.inspect(|&bytes| progress.set_length(bytes));
    converter.file(progress.wrap_read(&mut *link)).map_err(io::Error::other)?;
    let mut end = Vec::new();
    link.take(mark.map_or(0, <[u8]>::len) as u64).read_to_end(&mut end)?;
    let is_whole = mark == Some(&end[..]) || length == Some(link.offset - start);
    if is_whole { Ok(()) } else { Err(io::Error::other("its copy doesn't end where it should")) }
}

/// Copies the functions and all databases with SCAN and DUMP.
fn scan(link: &mut Link, converter: &mut Converter, progress: &ProgressBar) -> io::Result<()> {
    let stopped = |error: raftcache::request::syntax::CommandError| io::Error::other(error.0);
    match link.ask(&[b"FUNCTION", b"DUMP"])? {
        // Functions came with Redis 7.
        Reply::Error(text) if text.starts_with("ERR unknown command") => Ok(()),
        Reply::Error(text) => (converter.take)(Record::Lost(format!("any functions: {text}"))),
        payload => libraries_in(payload.bytes()).and_then(|mut texts| {
            texts.try_for_each(|text| (converter.take)(Record::Library(&text?)))
        }),
    }
    .map_err(stopped)?;
    for db in 0..=u16::MAX.into() {
        let mut cursor = b"0".to_vec();
        loop {
            let page = link.ask(&[b"SCAN", &cursor, b"COUNT", b"1000"])?.ok()?;
            let [next, names] = page.elements() else {
                return Err(io::Error::other("SCAN failed"));
            };
            for name in names.words() {
                link.send(&[b"DUMP", name]).and_then(|()| link.send(&[b"PTTL", name]))?;
                let (payload, ttl) = (link.receive()?, link.receive()?.ok()?);
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                let deadline = |ms: u64| ms.saturating_add(now.as_millis() as u64);
                let key = Key { db, name, deadline_ms: ttl.text().parse().ok().map(deadline) };
                progress.inc(payload.bytes().len() as u64);
                match payload {
                    Reply::Error(text) => (converter.take)(key.lost(&text)),
                    Reply::Text(payload) if ttl.text() != "-2" => converter.payload(&key, &payload),
                    // The key was deleted after the scan had listed it.
                    _ => Ok(()),
                }
                .map_err(stopped)?;
            }
            cursor = next.bytes().to_vec();
            if cursor == b"0" {
                break;
            }
        }
        match link.ask(&[b"SELECT", (db + 1).to_string().as_bytes()])? {
            Reply::Error(text) if text.starts_with("ERR") => break,
            reply => reply.ok()?,
        };
    }
    Ok(())
}
