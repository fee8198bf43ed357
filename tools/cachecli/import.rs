//! `import`: copies the data of a Redis or Valkey, or of an RDB file, into the cluster.
//!
//! The position that the cluster stores is `copy RUN STEP` or `follow RUN STEP`. After the first
//! copy of `--follow`, the place in the source's stream is added to it.

mod follow;
mod link;
mod source;
mod target;

use std::fs::File;
use std::io::{self, Seek};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use raftcache::client::Error;
use raftcache::request::call::rdb::{Converter, Key, Record};
use serde_json::json;

use crate::commands::{Failure, Outcome, Session, done};
use crate::output::Shown;
use follow::Place;
use link::Reply;
use source::{Server, read_file};
use target::Target;

/// The time for which a silent source, or a cluster without a leader, is waited for.
const PATIENCE: Duration = Duration::from_secs(60);

/// The time between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// The variable with the password of the source.
pub const SOURCE_PASSWORD: &str = "CACHECLI_SOURCE_PASSWORD";

const EXISTS: &str = "it exists already, and --replace isn't given";

#[derive(Debug, Clone, clap::Args)]
pub struct Import {
    /// redis://USER:PASSWORD@HOST:PORT, rediss://… for TLS, an RDB file, or - for standard input
    ///
    /// A file may be compressed with gzip. CACHECLI_SOURCE_PASSWORD can hold the password.
    #[arg(required_unless_present = "finish")]
    source: Option<PathBuf>,
    /// Overwrite keys and functions that exist
    #[arg(long)]
    replace: bool,
    /// Go on as a replica of the source until Ctrl-C. The cluster must have no keys
    #[arg(long, conflicts_with = "replace")]
    follow: bool,
    /// Trust only these authorities (PEM) for the source's certificate
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// End an import that can't go on, and keep what it has written
    #[arg(long, conflicts_with_all = ["source", "follow", "replace"])]
    finish: bool,
}

/// Executes `import`. It blocks, so it has a thread of its own.
pub async fn run(session: &mut Session, plan: &Import) -> Outcome {
    // The other members take over if the named nodes die.
    let members = session.client.members().await.unwrap_or_default();
    let (options, is_prompt) = (&session.options, session.is_prompt);
    let addresses =
        options.addr.iter().cloned().chain(members.into_iter().map(|it| it.client_address));
    let work = || Job::new(Target::new(options, addresses.collect()), plan).run(is_prompt);
    std::thread::scope(|scope| scope.spawn(work).join().expect("a panic ends the process"))
}

/// Tells the user of data that is left out. A source may have millions of such keys.
fn name_loss(what: &str) {
    const MAX_NAMED: u64 = 1000;
    static NAMED: AtomicU64 = AtomicU64::new(0);
    match NAMED.fetch_add(1, Ordering::Relaxed) {
        ..MAX_NAMED => eprintln!("cachecli: left out: {what}"),
        MAX_NAMED => eprintln!("cachecli: what else is left out is only counted"),
        _ => {}
    }
}

#[derive(Default)]
struct Counts {
    /// The keys that were sent, also if the cluster has refused them.
    keys: u64,
    libraries: u64,
    /// The commands of the replication stream.
    commands: u64,
    /// The things that weren't sent.
    lost: u64,
}

struct Job<'a> {
    plan: &'a Import,
    target: Target<'a>,
    /// The name of the source in errors, without its password.
    name: String,
    run: u64,
    steps: u64,
    counts: Counts,
    /// The database of the key that is being written; `None` if that key is left out.
    db: Option<u64>,
    stream_db: u64,
    progress: ProgressBar,
}

impl<'a> Job<'a> {
    fn new(target: Target<'a>, plan: &'a Import) -> Self {
        let style = ProgressStyle::with_template("{spinner} {bytes} {wide_bar} {msg}");
        let progress = ProgressBar::no_length().with_style(style.expect("the template is valid"));
        let run = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
        let (name, steps, counts, db, stream_db) = Default::default();
        Self { plan, target, name, run, steps, counts, db, stream_db, progress }
    }

    fn run(mut self, is_prompt: bool) -> Outcome {
        let (start, Import { follow, source_ca, .. }) = (Instant::now(), self.plan);
        let Some(path) = &self.plan.source else {
            self.target.restart()?;
            return self.finish().map(|()| done("no import is under way now"));
        };
        let server = Server::parse(&path.to_string_lossy(), source_ca.as_deref())?;
        self.name = server.as_ref().map_or(path.display().to_string(), |it| it.address.clone());
        let result = match &server {
            Some(server) => {
                let unreachable = |why| {
                    let reason = format!("{}: {why}", self.name);
                    Error::Unreachable(reason.replace("--tls-ca", "--source-ca"))
                };
                let info = server.connect().and_then(|mut it| it.ask(&[b"INFO", b"cluster"]));
                if info.map_err(unreachable)?.text().contains("cluster_enabled:1") {
                    eprintln!("cachecli: this is one shard of a Redis Cluster: import each master");
                }
                match self.begin()? {
                    place if *follow => self.follow(server, place),
                    _ => self.convert(|converter, progress| server.copy(converter, progress)),
                }
            }
            None if *follow => return Err(Failure::Usage("--follow needs redis://…".to_owned())),
            None if path.as_os_str() != "-" => {
                let file = self.open_checked(path)?;
                self.begin()?;
                self.convert(|converter, progress| read_file(progress.wrap_read(file), converter))
            }
            None if is_prompt => {
                return Err(Failure::Usage(
                    "standard input holds commands: name a file".to_owned(),
                ));
            }
            None => {
                self.name = "standard input".to_owned();
                self.begin()?;
                self.convert(|converter, it| read_file(it.wrap_read(io::stdin()), converter))
            }
        };
        self.progress.finish_and_clear();
        // An import that has written nothing leaves no trace, and a full cache has to evict again.
        let is_full = matches!(&result, Err(Failure::Condition(it)) if it.starts_with("OOM"));
        if result.is_err() && self.steps == 1 && Place::of(&self.target.position).is_none() {
            let _ = self.finish();
        } else if is_full && !follow {
            self.target.restart()?;
            self.finish()?;
        }
        result?;
        let failures = self.target.state()?.1;
        self.finish()?;
        let Counts { keys, libraries, commands, lost } = self.counts;
        let (keys, lost) = (keys.saturating_sub(failures), lost + failures);
        let seconds = start.elapsed().as_secs_f64();
        let followed = if *follow { format!(", {commands} commands") } else { String::new() };
        let text = format!(
            "imported {keys} keys, {libraries} libraries{followed} in {seconds:.1} s; {lost} left out"
        );
        let json = json!({
            "keys": keys, "libraries": libraries, "commands": commands, "left_out": lost,
            "seconds": seconds,
        });
        Ok(Shown::text(text, json).exiting(if lost > 0 { 4 } else { 0 }))
    }

    /// Opens a file, and reads it once without writing anything, unless it is a pipe.
    fn open_checked(&self, path: &PathBuf) -> Result<File, Failure> {
        let unreadable = |error| Failure::Usage(format!("cannot read {}: {error}", self.name));
        let mut file = File::open(path).map_err(unreadable)?;
        if let Some(found) = file.metadata().ok().filter(|it| it.is_file()) {
            self.progress.set_length(found.len());
            self.progress.set_message("checking");
            let mut converter = Converter { replaces: false, take: &mut |_| Ok(()) };
            read_file(self.progress.wrap_read(&file), &mut converter)
                .map_err(|it| self.failed(it))?;
            self.progress.reset();
            file.rewind().map_err(unreadable)?;
        }
        Ok(file)
    }

    /// Stores the first position, or returns the place at which `--follow` goes on.
    fn begin(&mut self) -> Result<Option<Place>, Failure> {
        let failures = self.target.restart()?;
        if self.target.position.starts_with("follow ") {
            let place = Place::of(&self.target.position).filter(|_| failures == 0);
            let reason = "an earlier import with --follow is unfinished, and this one can't \
                          continue it: end it with `cachecli import --finish`";
            let place = place.filter(|_| self.plan.follow).map(Some);
            return place.ok_or_else(|| Failure::Condition(reason.to_owned()));
        } else if !self.target.position.is_empty() {
            self.finish()?;
        }
        self.step("")?;
        self.target.settle().map(|()| None)
    }

    /// Sends the pending commands. `place` is the end of their position.
    fn step(&mut self, place: &str) -> Result<(), Failure> {
        let mode = if self.plan.follow { "follow" } else { "copy" };
        self.steps += 1;
        self.target.step(format!("{mode} {:x} {}{place}", self.run, self.steps - 1))
    }

    fn finish(&mut self) -> Result<(), Failure> {
        self.target.step(String::new()).and_then(|()| self.target.settle())
    }

    /// The error for a source that can't be read any further.
    fn failed(&self, error: io::Error) -> Failure {
        let Counts { keys, commands, .. } = self.counts;
        let written = match keys + commands {
            0 => "nothing was written".to_owned(),
            _ => format!("up to {keys} keys and {commands} commands were written, and stay"),
        };
        Failure::Damaged(format!("cannot import {}: {error}; {written}", self.name))
    }

    /// Writes all records that `read` makes.
    fn convert(
        &mut self,
        read: impl FnOnce(&mut Converter, &ProgressBar) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let (mut failure, progress, replaces) = (None, self.progress.clone(), self.plan.replace);
        let take = &mut |record: Record| {
            self.take(record).map_err(|it| failure = Some(it)).map_err(|()| "stopped".into())
        };
        let result = read(&mut Converter { replaces, take }, &progress);
        failure.map_or(Ok(()), Err)?;
        if result.is_ok() || self.counts.keys > 0 {
            self.step("").and_then(|()| self.target.settle())?;
        }
        result.map_err(|error| self.failed(error))
    }

    fn take(&mut self, record: Record) -> Result<(), Failure> {
        match record {
            Record::Key(db) => {
                self.db = Some(db.into());
                self.counts.keys += 1;
            }
            Record::LargeKey(db, name) => {
                let db = db.into();
                if self.plan.replace {
                    self.target.push(db, &[b"DEL", name], 0);
                } else {
                    // A scan may list a key twice, so the pending commands count too.
                    self.step("")?;
                    if self.target.ask(db, &[b"EXISTS", name])?.text() != "0" {
                        self.db = None;
                        return self.take(Key { db, name, deadline_ms: None }.lost(EXISTS));
                    }
                }
                self.db = Some(db);
                self.counts.keys += 1;
            }
            Record::Command(words, memory_bytes) => {
                let Some(db) = self.db else { return Ok(()) };
                // This command takes back a large key that can't be completed.
                self.counts.keys -= u64::from(words[0] == b"DEL");
                self.target.push(db, words, memory_bytes);
                if self.target.is_full() {
                    self.progress.set_message(format!("{} keys", self.counts.keys));
                    self.step("")?;
                }
            }
            Record::Library(text) => {
                let mut words = vec![&b"FUNCTION"[..], b"LOAD", b"REPLACE", text];
                words.retain(|it| self.plan.replace || it != b"REPLACE");
                match self.target.ask(0, &words)? {
                    // An earlier attempt may have loaded it.
                    Reply::Error(error) if !self.target.has_library(text)? => {
                        self.take(Record::Lost(format!("a library: {error}")))?;
                    }
                    _ => self.counts.libraries += 1,
                }
            }
            Record::Lost(what) => {
                self.counts.lost += 1;
                self.progress.suspend(|| name_loss(&what));
            }
            Record::StreamDatabase(db) => self.stream_db = db,
        }
        Ok(())
    }
}
