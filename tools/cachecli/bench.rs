//! `bench`: plans a load, shows its progress, and reports what was measured. The generator itself
//! is [`load`].

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::BytesMut;
use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use raftcache::client::{Error, dialled};
use raftcache::os;
use raftcache::protocol::{Limits, binary::encode_request};
use raftcache::request::{Command, ErrorKind, Key, Request};
use raftcache::tls::Session;
use raftcache::util::format::{DEBUG_BUILD_WARNING, IS_DEBUG_BUILD};
use serde_json::{Value, json};

use crate::args::{Bench, Options, Protocol};
use crate::commands::{Failure, Outcome};
use crate::import::{Info, Server};
use crate::load::binary::Binary;
use crate::load::resp::Resp;
use crate::load::wire::{Reply, Wire};
use crate::load::{self, BeginTls, Cipher, Order, Plan, Tally, Work, histogram};
use crate::login::Login;
use crate::output::Shown;
use crate::resp_codec::put_command;

/// The beginning of the names of all keys that a benchmark uses. `seed` has another one.
const PREFIX: &str = "bench:";

/// Removing the keys tries each name. Beyond this number, that is done only if many were written.
const MAX_REMOVED_KEYS: u64 = 1_000_000;

/// Runs the load, removes the keys that it has written, and reports the measurements.
pub fn run(options: &Options, plan: &Bench) -> Outcome {
    os::raise_descriptor_limit();

    let db = options.db;
    let stale = plan.stale;
    let wire: &dyn Wire = match plan.protocol {
        Protocol::Binary => &Binary { db, stale },
        Protocol::Resp => &Resp { db, stale },
    };
    let login = options.login.as_ref().map(|login| encode_login(login, plan.protocol));
    let logged_in = login.transpose()?.map(|login| LoggedIn { wire, login });
    let wire = logged_in.as_ref().map_or(wire, |wire| wire);

    let addresses = options.addr.iter().map(|address| resolve(address, options.timeout()));
    let begin_tls = options.trust.as_ref().map(|trust| {
        move |index: usize| -> io::Result<Box<dyn Cipher>> {
            Ok(Box::new(trust.begin(&dialled(&options.addr[index]))?))
        }
    });
    let load = Plan {
        tls: begin_tls.as_ref().map(|begin| begin as BeginTls),
        wire,
        addresses: addresses.collect::<Result<_, _>>()?,
        timeout: options.timeout(),
        work: Work {
            clients: plan.clients as usize,
            idle: 0,
            pipeline: plan.pipeline as usize,
            keys: 0..plan.keys,
            prefix: PREFIX,
            order: Order::Random,
            value_bytes: plan.value_bytes as usize,
            read_share: plan.read_share,
            duration: plan.duration,
        },
    };

    if logged_in.is_some() {
        check_login(&load)?;
    }
    let prefills_keys = plan.read_share > 0.0 && !plan.no_prepare;
    let measured = measure(plan, &load, prefills_keys);

    // Keys are removed even after a failed run. But one that has only read, without filling the keys
    // first, has none of its own, and one that no node has let in has written none.
    let writes = measured.as_ref().map_or(0, |tally| tally.writes.len());
    let written = if prefills_keys { plan.keys } else { writes };
    let is_unreachable = measured.as_ref().is_err_and(Failure::is_unreachable);
    let is_refused = matches!(&measured, Err(Failure::Load(error)) if refuses_client(&error.kind));
    let removes = written > 0 && !is_unreachable && !is_refused && !plan.keep_keys;
    if removes {
        remove_keys(plan, &load, db, written);
    }

    let tally = measured?;
    warn_of_debug_builds(options);
    Ok(report(plan, &tally))
}

/// Whether an error of this kind says that the client lacks TLS, a certificate or a login.
fn refuses_client(kind: &str) -> bool {
    let no_login = ErrorKind::NoAuth;
    [ErrorKind::NotServing.name(), "ERR", no_login.name()].contains(&kind)
        || no_login.denial_word() == Some(kind)
}

/// Deletes the keys of a run that has written about `written` of them. A failure is only a warning.
fn remove_keys(plan: &Bench, load: &Plan<'_>, db: u8, written: u64) {
    if plan.keys > MAX_REMOVED_KEYS.max(10 * written) {
        eprintln!("cachecli: warning: too many names to try, so the keys {PREFIX}* are left");
        return;
    }

    let wire = &Removing { wire: load.wire, protocol: plan.protocol, db };
    if let Err(error) = write_each_key(&Plan { wire, ..load.clone() }) {
        eprintln!("cachecli: warning: some of the keys {PREFIX}* were not removed: {error}");
    }
}

/// Warns if a slow build of this tool or of the first node that answers has spoilt the figures.
fn warn_of_debug_builds(options: &Options) {
    if IS_DEBUG_BUILD {
        eprintln!("cachecli: warning: this tool {DEBUG_BUILD_WARNING}");
    }

    for address in &options.addr {
        let link = Server::of_node(options, address).connect(options.timeout());
        let Ok(reply) = link.and_then(|mut link| link.ask(&[b"INFO", b"server"])) else { continue };
        if Info::of(&reply).is_some_and(|info| info.text("raftcache_debug_build") == "1") {
            eprintln!("cachecli: warning: the node at {address} {DEBUG_BUILD_WARNING}");
        }
        return;
    }
}

fn measure(plan: &Bench, load: &Plan<'_>, prepares: bool) -> Result<Tally, Failure> {
    if prepares {
        write_each_key(load)?;
    }

    let bar = progress(plan.duration);
    let tally = load::run(load, |elapsed, done| {
        bar.set_position(elapsed.as_millis() as u64);
        bar.set_message(format!("{:.0} ops/s", done as f64 / elapsed.as_secs_f64().max(1e-3)));
    });
    bar.finish_and_clear();

    let tally = tally.map_err(no_sockets)?;
    match &tally.last_error {
        Some(error) if tally.done() == 0 => Err(Failure::Load(error.clone())),
        _ => Ok(tally),
    }
}

/// A protocol whose writes delete their keys.
struct Removing<'a> {
    wire: &'a dyn Wire,
    protocol: Protocol,
    db: u8,
}

impl Wire for Removing<'_> {
    fn put_setup(&self, output: &mut Vec<u8>) -> usize {
        self.wire.put_setup(output)
    }

    fn put_get(&self, key: &[u8], output: &mut Vec<u8>) {
        self.wire.put_get(key, output);
    }

    fn put_set(&self, key: &[u8], _: &[u8], output: &mut Vec<u8>) {
        if self.protocol == Protocol::Resp {
            return put_command(&[b"DEL", key], output);
        }
        let delete = Request::run(Command::Delete(Key { db: self.db, name: key.to_vec().into() }));
        let mut bytes = BytesMut::new();
        encode_request(&delete, &Limits::default(), &mut bytes).expect("the key is short");
        output.extend_from_slice(&bytes);
    }

    fn parse<'a>(
        &self,
        reads: bool,
        input: &'a [u8],
    ) -> Result<Option<(Reply<'a>, usize)>, String> {
        self.wire.parse(reads, input)
    }
}

/// A protocol whose connections begin with this encoded login.
struct LoggedIn<'a> {
    wire: &'a dyn Wire,
    login: Vec<u8>,
}

impl Wire for LoggedIn<'_> {
    fn put_setup(&self, output: &mut Vec<u8>) -> usize {
        output.extend_from_slice(&self.login);
        1 + self.wire.put_setup(output)
    }

    fn put_get(&self, key: &[u8], output: &mut Vec<u8>) {
        self.wire.put_get(key, output);
    }

    fn put_set(&self, key: &[u8], value: &[u8], output: &mut Vec<u8>) {
        self.wire.put_set(key, value, output);
    }

    fn parse<'a>(
        &self,
        reads: bool,
        input: &'a [u8],
    ) -> Result<Option<(Reply<'a>, usize)>, String> {
        self.wire.parse(reads, input)
    }
}

fn encode_login(login: &Login, protocol: Protocol) -> Result<Vec<u8>, Failure> {
    let Login { user, password, .. } = login.clone();
    if protocol == Protocol::Resp {
        let mut output = Vec::new();
        put_command(&[b"AUTH", user.as_bytes(), &password.0], &mut output);
        return Ok(output);
    }

    let mut output = BytesMut::new();
    encode_request(&Request::Login { user, password }, &Limits::default(), &mut output)
        .map_err(|error| Failure::Usage(format!("--user: {error}")))?;
    Ok(output.into())
}

/// Logs in once at each address, so that a wrong password fails before any key is written.
fn check_login(load: &Plan<'_>) -> Result<(), Failure> {
    let idle = load.addresses.len();
    let work = Work { clients: 0, idle, duration: Duration::ZERO, ..load.work.clone() };
    let tally = load::run(&Plan { work, ..load.clone() }, |_, _| ()).map_err(no_sockets)?;

    let kind = ErrorKind::WrongPassword;
    let is_denial =
        |name: &String| name == kind.name() || Some(name.as_str()) == kind.denial_word();
    if tally.errors.keys().any(is_denial) {
        return Err(Error::Refused(kind, "the server refused the login".to_owned()).into());
    }
    Ok(())
}

impl Cipher for Session {
    fn decrypt(&mut self, received: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        Session::decrypt(self, received, plain)
    }

    fn encrypt(&mut self, plain: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        Session::encrypt(self, plain, output)
    }
}

/// Writes every key once, in the protocol of the server that is measured.
fn write_each_key(load: &Plan<'_>) -> Result<(), Failure> {
    let keys = load.work.keys.clone();
    let key_count = keys.end - keys.start;
    let filling = load::filling(keys, load.work.value_bytes);

    // Further connections would have no keys to write, and their TLS handshakes would delay the
    // others. But each address gets one, because some nodes may be down.
    let pipelines = key_count.div_ceil(filling.pipeline as u64);
    let useful_clients = pipelines.max(load.addresses.len() as u64);
    let clients = useful_clients.min(filling.clients as u64) as usize;
    let work = Work { clients, prefix: PREFIX, ..filling };

    let filled = load::run(&Plan { work, ..load.clone() }, |_, _| ()).map_err(no_sockets)?;
    match filled.last_error {
        Some(error) if filled.done() < key_count => Err(Failure::Load(error)),
        _ => Ok(()),
    }
}

fn no_sockets(error: io::Error) -> Failure {
    Failure::Usage(format!("cannot wait for sockets: {error}"))
}

/// A name may stand for several addresses; the first that answers is taken, so
/// that `localhost` is where the node listens.
fn resolve(address: &str, timeout: Duration) -> Result<SocketAddr, Failure> {
    let unknown = |why: String| {
        let message = format!("{address}: {why}");
        Failure::Load(load::tally::Error {
            kind: load::tally::Error::UNREACHABLE.to_owned(),
            message,
        })
    };
    let found = dialled(address).to_socket_addrs().map_err(|error| unknown(error.to_string()))?;
    let found: Vec<_> = found.collect();

    let answers = |address: &&SocketAddr| TcpStream::connect_timeout(address, timeout).is_ok();
    let first = if found.len() > 1 { found.iter().find(answers) } else { None };
    first.or(found.first()).copied().ok_or_else(|| unknown("no such host".to_owned()))
}

/// A bar for the time, on a terminal only.
fn progress(duration: Duration) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {elapsed} {msg}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(duration.as_millis() as u64).with_style(style)
}

fn report(plan: &Bench, tally: &Tally) -> Shown {
    let kinds = [("SET", &tally.writes), ("GET", &tally.reads)];
    let kinds = kinds.into_iter().filter(|(_, latencies)| !latencies.is_empty());
    let seconds = tally.duration.as_secs_f64();
    let rate = |latencies: &Histogram<u64>| latencies.len() as f64 / seconds;

    let row = |(name, latencies): (&str, &Histogram<u64>)| {
        let mut row = vec![name.to_owned(), format!("{:.0}", rate(latencies))];
        row.extend(histogram::cells(latencies));
        row
    };
    let rows: Vec<_> = kinds.clone().map(row).collect();
    let chart = |(name, latencies)| format!("\n{name} latency\n{}", histogram::render(latencies));
    let charts: String = kinds.map(chart).collect();

    let header = [&["", "ops/s"][..], &histogram::titles()[..]].concat();
    let note = format!("{}{charts}", faults(plan, tally));
    let exit = u8::from(tally.wrong > 0);
    Shown::rows(&header, &rows, report_json(plan, tally, seconds)).with_note(&note).exiting(exit)
}

/// Describes the settings of the run, and any anomalies.
fn faults(plan: &Bench, tally: &Tally) -> String {
    let mut lines = format!(
        "{} clients, pipeline {}, {} B values, {} keys\n",
        plan.clients, plan.pipeline, plan.value_bytes, plan.keys
    );
    let errors = tally.errors.iter().map(|(kind, count)| (kind.as_str(), *count));
    let odd = [("reads of missing keys", tally.misses), ("wrong values", tally.wrong)];
    for (kind, count) in errors.chain(odd).filter(|(_, count)| *count > 0) {
        lines += &format!("{kind}: {count}\n");
    }
    lines
}

fn report_json(plan: &Bench, tally: &Tally, seconds: f64) -> Value {
    let kind = |latencies: &Histogram<u64>| {
        let mut json = histogram::figures(latencies);
        json["count"] = latencies.len().into();
        json["ops_per_s"] = json!(latencies.len() as f64 / seconds);
        json
    };
    json!({
        "clients": plan.clients,
        "pipeline": plan.pipeline,
        "value_bytes": plan.value_bytes,
        "keys": plan.keys,
        "read_share": plan.read_share,
        "seconds": seconds,
        "ops_per_s": tally.done() as f64 / seconds,
        "set": kind(&tally.writes),
        "get": kind(&tally.reads),
        "misses": tally.misses,
        "wrong": tally.wrong,
        "errors": tally.errors,
    })
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use raftcache::protocol::binary::BinaryCodec;
    use raftcache::protocol::resp::RespCodec;
    use raftcache::protocol::{Codec, Decoded, Limits};
    use raftcache::request::{Answer, Command, ErrorKind, Item, Reply as Said, Request};

    use super::*;

    /// The command that a node decodes from a request.
    fn taken(codec: &mut dyn Codec, request: &[u8]) -> Command {
        let mut input = BytesMut::from(request);
        match codec.decode(&mut input).unwrap().unwrap() {
            Decoded::Request(Request::Run { mut batch, .. }) if input.is_empty() => {
                batch.commands.remove(0)
            }
            other => panic!("{other:?}"),
        }
    }

    /// The generator writes and parses by itself, to be quick; the codecs of the
    /// nodes have to agree.
    fn is_understood(wire: &dyn Wire, codec: &mut dyn Codec) {
        let mut request = Vec::new();
        wire.put_set(b"key", b"value", &mut request);
        let Command::Set { key, value, .. } = taken(codec, &request) else { panic!("no SET") };
        assert_eq!((key.db, &key.name[..], &value[..]), (0, &b"key"[..], &b"value"[..]));

        let mut answered = |reads, reply: &Said, expected: &dyn Fn(Reply<'_>) -> bool| {
            if reads {
                let mut request = Vec::new();
                wire.put_get(b"key", &mut request);
                assert!(matches!(taken(codec, &request), Command::Get(_)));
            }
            let mut output = BytesMut::new();
            assert!(codec.encode(reply, &mut output).is_none());
            let (reply, length) = wire.parse(reads, &output).unwrap().unwrap();
            assert_eq!(length, output.len());
            assert!(expected(reply), "{output:?}");
        };

        let one = |answer| Said::Answers(vec![answer]);
        answered(false, &one(Answer::Stored { version: 7 }), &|reply| reply == Reply::Done);
        let item = Item { value: Bytes::from_static(b"value"), version: 7 };
        answered(true, &one(Answer::Item(Some(item))), &|reply| reply == Reply::Value(b"value"));
        answered(true, &one(Answer::Item(None)), &|reply| reply == Reply::Missing);
        let busy = Said::Error(ErrorKind::Busy, "later".to_owned());
        answered(true, &busy, &|reply| matches!(reply, Reply::Failed { .. }));
    }

    #[test]
    fn nodes_understand_the_generator() {
        is_understood(&Binary::default(), &mut BinaryCodec::default());
        let mut codec = RespCodec::new(Limits::default(), 1, 1);
        is_understood(&Resp::default(), &mut codec);
    }

    #[test]
    fn failures_have_the_names_of_the_library() {
        for kind in ErrorKind::ALL {
            let mut codec = BinaryCodec::default();
            let mut request = Vec::new();
            Binary::default().put_get(b"key", &mut request);
            taken(&mut codec, &request);

            let mut output = BytesMut::new();
            codec.encode(&Said::Error(kind, "why".to_owned()), &mut output);
            let failed = Reply::Failed { kind: kind.name(), message: "why" };
            let parsed = Binary::default().parse(true, &output).unwrap();
            assert_eq!(parsed, Some((failed, output.len())));
        }
    }
}
