//! `import`: copies the data of a Redis or Valkey, of an RDB file or of a backup into the cluster.
//!
//! A source is examined first, and then turned into *records*, which the writer sends in *steps*. Each
//! step is a transaction that also stores the import's *position*, so it takes effect exactly once.
//!
//! | file | content |
//! |---|---|
//! | `link`, `server` | a connection; the address and the login of a running source |
//! | `nodes`, `cluster` | the nodes of a Redis Cluster; the masters to read |
//! | `copy`, `seen`, `files` | reading a running source; the repeats of a scan; reading an RDB file or a backup |
//! | `selection`, `examine` | the keys to take; the reasons not to trust a source |
//! | `source` | opening and reading any of them |
//! | `position`, `step`, `target` | the steps, and their repetition or splitting after a failure |
//! | `heartbeat` | the steps which show that the tool is alive |
//! | `writer`, `clock` | the commands for each record, and the counts; the time by which keys expire |
//! | `stream` | the commands of a replication stream |
//! | `translate`, `field_expiry` | the commands that nodes accept only in another form |
//! | `observer`, `follow` | the stream at the source's address; the cut-over |
//! | `verify`, `pages` | comparing instead of writing; reading a large value in parts |

mod clock;
mod cluster;
mod copy;
mod examine;
mod field_expiry;
mod files;
mod follow;
mod heartbeat;
mod link;
mod nodes;
mod observer;
mod pages;
mod position;
mod seen;
mod selection;
mod server;
mod source;
mod step;
mod stream;
mod target;
mod translate;
mod verify;
mod writer;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use raftcache::client::Error;
use raftcache::request::call::ImportMode;
use raftcache::request::shards::{Map, Shard};
use serde_json::json;

use crate::across;
use crate::args::Options;
use crate::commands::{Failure, Outcome, Session, done};
use crate::output::Shown;
use crate::shards::{are_moves_paused, client_of};
use crate::upgrade::check_floor;
use clock::Clock;
pub use files::is_backup;
use follow::Follower;
use heartbeat::Heartbeat;
use link::Reply;
use position::{Place, Position};
use selection::{Selection, Share};
pub use server::{Info, Server};
use source::{Kind, Source, Stop};
use target::{TAKEN_OVER, Target};
use writer::{KeyCounts, Writer};

/// How long to wait for a silent source, or for a cluster without a leader.
const PATIENCE: Duration = Duration::from_secs(60);

/// The time between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// At most this many keys are named. A source may have millions that are left out.
const MAX_NAMED: u64 = 1000;

/// The variable with the password of the source.
pub const SOURCE_PASSWORD: &str = "CACHECLI_SOURCE_PASSWORD";

const NOTHING_CHOSEN: &str =
    "the source has no unexpired key that matches the options: check their spelling";

const EXISTS: &str = "it exists already, and --replace isn't given";

/// The end of the advice to import a source again.
const BOTH_CHOICES: &str = "With --replace, that overwrites the keys here, even those that clients \
    have written since. Without it, they stay, even those that have changed at the source";

#[derive(Debug, Clone, clap::Args)]
pub struct Import {
    /// redis://USER:PASSWORD@HOST:PORT, rediss://… for TLS, an RDB file, a backup, or - for standard
    /// input
    ///
    /// The address may also name a sentinel, or any node of a Redis Cluster. A file may be
    /// compressed with gzip, and the backups of shards are in a directory. CACHECLI_SOURCE_PASSWORD
    /// can hold the password.
    #[arg(required_unless_present = "finish")]
    source: Option<PathBuf>,
    /// Overwrite keys and functions that exist
    #[arg(long)]
    replace: bool,
    /// Continue as a replica of the source until Ctrl-C. The cluster must have no keys
    #[arg(long, conflicts_with_all = ["replace", "matched", "excluded", "shard"])]
    follow: bool,
    /// With --follow, refuse the writes of clients with READONLY until the import is finished
    #[arg(long, requires = "follow")]
    read_only: bool,
    /// Write nothing, but compare the source with the cluster and name the keys that differ
    #[arg(long, conflicts_with_all = ["replace", "follow"])]
    verify: bool,
    /// Take only the keys that match this pattern, and no functions. Can be given several times
    #[arg(long = "match", value_name = "PATTERN")]
    matched: Vec<OsString>,
    /// Leave out the keys that match this pattern. Can be given several times
    #[arg(long = "exclude", value_name = "PATTERN")]
    excluded: Vec<OsString>,
    /// Take only this database of the source. It goes to --db, or else to the one with its number
    #[arg(long, value_name = "DB")]
    source_db: Option<u64>,
    /// Take only the keys that this shard of the cluster has to have now, and no functions
    #[arg(long, value_name = "NAME")]
    shard: Option<String>,
    /// Take data that is known to be stale, or only a part
    #[arg(long)]
    accept_stale: bool,
    /// The name of the master, if the source is a sentinel that has several
    #[arg(long, value_name = "NAME")]
    source_master: Option<String>,
    /// Trust only the CAs in this PEM file for the source's certificate
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// A client certificate (PEM) for the source
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,
    /// Its private key (PEM)
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// End an import that can't continue, and keep what it has written
    #[arg(long, conflicts_with_all = ["source", "follow", "replace", "verify"])]
    finish: bool,
}

impl Import {
    /// Whether keys are chosen by patterns.
    pub fn has_patterns(&self) -> bool {
        !self.matched.is_empty() || !self.excluded.is_empty()
    }

    fn selection(&self, options: &Options, shards: &[Shard]) -> Result<Selection, Failure> {
        let bytes = |all: &[OsString]| {
            all.iter().map(|pattern| pattern.as_encoded_bytes().to_vec()).collect()
        };
        let share_of = |name: &String| match shards.iter().position(|shard| shard.name == *name) {
            Some(place) => Ok(Share { slots: shards[place].slots.clone(), is_first: place == 0 }),
            None => Err(Failure::Usage(format!(
                "there is no shard {name:?}: `cachecli shards` lists them"
            ))),
        };

        Ok(Selection {
            matched: bytes(&self.matched),
            excluded: bytes(&self.excluded),
            source_db: self.source_db,
            is_source_db_guessed: false,
            target_db: options.chosen_db,
            share: self.shard.as_ref().map(share_of).transpose()?,
        })
    }
}

/// Executes `import`. It blocks, so it has a thread of its own.
pub async fn run(session: &mut Session, plan: &Import) -> Outcome {
    if session.is_prompt && plan.source.as_ref().is_some_and(|path| path.as_os_str() == "-") {
        return Err(Failure::Usage("standard input holds commands: name a file".to_owned()));
    }

    // The other members take over if the named nodes die.
    let members = session.client.members().await.unwrap_or_default();
    let (_, shards) = across::shards(session).await.unwrap_or_default();
    let is_paused = shards.len() > 1 && are_moves_paused(&mut session.client).await;

    check_floor(&mut session.client).await?;
    for shard in shards.iter().filter(|shard| !shard.slots.is_empty()) {
        check_floor(&mut client_of(&session.options, shard)).await?;
    }

    let options = &session.options;
    let addresses =
        options.addr.iter().cloned().chain(members.into_iter().map(|member| member.client_address));
    let style = ProgressStyle::with_template("{spinner} {bytes} {wide_bar} {msg}");
    let progress = ProgressBar::no_length().with_style(style.expect("the template is valid"));
    let writer = Writer::new(Target::new(options, addresses.collect()), progress.clone());

    let job = Job { plan, options, shards, is_paused, writer };
    let outcome = crate::backup::on_own_thread(|| job.run());
    progress.finish_and_clear();
    outcome
}

/// The error for an import with `--follow` that can't continue.
fn ended(reason: impl std::fmt::Display) -> Failure {
    Failure::Condition(format!(
        "{reason}. To start over, run `cachecli import --finish` and `cachecli flushall`"
    ))
}

/// Tells the user of data that is left out.
fn name_loss(what: &str) {
    static NAMED: AtomicU64 = AtomicU64::new(0);
    match NAMED.fetch_add(1, Ordering::Relaxed) {
        ..MAX_NAMED => eprintln!("cachecli: left out: {what}"),
        MAX_NAMED => eprintln!("cachecli: what else is left out is only counted"),
        _ => {}
    }
}

/// The error for a source that wasn't read to its end. The whole keys before that place are stored.
fn explain_stop(stop: Stop, name: &str, writer: &mut Writer) -> Failure {
    let error = match stop {
        Stop::Unreadable(error) => error,
        Stop::Failed(failure) => return failure,
    };

    let has_sent = writer.counts.keys.sent > 0 || writer.next.step > 1;
    writer.drop_large();
    if has_sent && let Err(failure) = writer.flush() {
        return failure;
    }

    let written = match writer.counts.keys.sent {
        0 => "nothing was written".to_owned(),
        keys => format!("up to {keys} keys were written, and stay"),
    };
    Failure::Damaged(format!("cannot import {name}: {error}; {written}"))
}

struct Job<'a> {
    plan: &'a Import,
    options: &'a Options,
    /// The shards, the first one first. There are none if the cluster has no map.
    shards: Vec<Shard>,
    /// Whether a resize waits for `cachecli shards resume`.
    is_paused: bool,
    writer: Writer<'a>,
}

impl Job<'_> {
    /// Verifies, copies or follows the source. Without a source, it ends an unfinished import.
    fn run(mut self) -> Outcome {
        let start = Instant::now();
        let plan = self.plan;
        let Some(path) = &plan.source else { return self.repeat_while_overtaken(Self::finish) };

        let selection = plan.selection(self.options, &self.shards)?;
        let mut source = Source::open(path, plan, selection, &self.writer.progress)?;
        if plan.verify {
            // The count isn't needed. This waits until the node can serve a read, because only then
            // does it know the cluster's time.
            if let Reply::Error(refusal) = self.writer.target.ask(0, &[b"DBSIZE"])?
                && !refusal.starts_with("NOPERM")
            {
                let address = self.writer.target.address();
                return Err(Error::Unreachable(format!("{address}: {refusal}")).into());
            }
            let clock = Clock::of_cluster(&mut self.writer.target)?;
            let node = Server::of_node(self.options, self.writer.target.address());
            return verify::run(source, &node, clock, &self.writer.progress);
        }

        self.repeat_while_overtaken(|job| job.import(&mut source))?;
        self.conclude(start)
    }

    /// Runs an attempt that reads the stored position and continues from there. A step that a killed
    /// process had sent can arrive in between. The attempt has then written nothing, and is repeated.
    fn repeat_while_overtaken<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let start = Instant::now();
        loop {
            self.writer.target.wait_for_rest()?;
            let result = attempt(self);
            if !self.writer.target.is_overtaken || start.elapsed() > PATIENCE {
                return result;
            }
            self.writer = self.writer.renewed();
        }
    }

    /// Executes `--finish`.
    fn finish(&mut self) -> Outcome {
        // An empty position means that no import is in progress.
        self.writer.target.reset_to_stored()?;
        if self.writer.target.position.is_empty() {
            return Ok(done("no import was unfinished, and no import is in progress now"));
        }

        self.writer.finish()?;
        Ok(done("the import has ended as it is; no import is in progress now"))
    }

    /// Copies or follows the source.
    fn import(&mut self, source: &mut Source) -> Result<(), Failure> {
        let plan = self.plan;
        if let Some(fingerprint) = source.fingerprint() {
            self.writer.next.set_fingerprint(fingerprint);
        }
        self.writer.selection = source.selection.clone();
        self.writer.next.route = source.selection.route();
        self.writer.replaces = plan.replace;
        self.writer.next.mode = match (plan.follow, plan.read_only) {
            (true, true) => ImportMode::FollowReadOnly,
            (true, false) => ImportMode::Follow,
            (false, _) if source.is_backup() => ImportMode::Merge,
            (false, _) => ImportMode::Copy,
        };

        let resume_at = self.begin(source)?;
        let addresses = self.writer.target.addresses.clone();
        let _heartbeat = Heartbeat::start(self.options.clone(), addresses, self.writer.next.run);
        let result = match &source.kind {
            Kind::Servers(servers, _) if plan.follow => {
                Follower::new(plan, source, &servers[0], &mut self.writer).run(resume_at)
            }
            _ => self.copy(source),
        };
        result.map_err(|failure| self.give_up(failure))
    }

    /// Stores the first position, or returns the place at which `--follow` continues.
    fn begin(&mut self, source: &Source) -> Result<Option<Place>, Failure> {
        let failures = self.writer.target.reset_to_stored()?;
        let stored_mode = ImportMode::of(self.writer.target.position.as_bytes());
        if stored_mode.is_some_and(ImportMode::follows) {
            return self.place_to_resume(failures).map(Some);
        }

        if let Kind::Servers(servers, _) = &source.kind
            && let Some(here) = Info::of(&self.writer.target.ask(0, &[b"INFO", b"memory"])?)
        {
            let shards = self.shards.len().max(1);
            examine::check_fit(servers, &here, shards, &source.selection, self.plan.replace)?;
            examine::Setup::of(|args| self.writer.target.ask(0, args))?.warn_of_missing(servers);
        }

        if stored_mode.is_some() {
            self.check_may_supersede(source)?;
            self.writer.finish()?;
        }

        self.writer.flush().map_err(|failure| self.give_up(failure))?;
        Ok(None)
    }

    /// Returns the place that an unfinished `--follow` has reached, if this import can continue it.
    /// `failures` is the number that the cluster has counted for it.
    fn place_to_resume(&mut self, failures: u64) -> Result<Place, Failure> {
        let reason = "an earlier import with --follow is unfinished, and this one can't \
                      continue it: end it with `cachecli import --finish`";
        let stored = self.writer.target.position.clone();

        // Leaving the flag out must not let clients write before the import is finished.
        if ImportMode::of(stored.as_bytes()) == Some(ImportMode::FollowReadOnly) {
            self.writer.next.mode = ImportMode::FollowReadOnly;
        }
        if !self.plan.follow {
            return Err(Failure::Condition(reason.to_owned()));
        }

        let stored_route = Position::parse(&stored).and_then(|position| position.route);
        if stored_route != self.writer.next.route {
            let flags = match stored_route {
                Some(route) => format!("--source-db {} --db {}", route.from, route.to),
                None => "neither --source-db nor --db".to_owned(),
            };
            return Err(Failure::Condition(format!("{reason}, or give {flags} as it did")));
        }

        if failures > 0 {
            return Err(ended(
                "another client has written here during the earlier import, or a command of the \
                 source has failed, so the data differs",
            ));
        }
        Position::place_in(&stored).ok_or_else(|| Failure::Condition(reason.to_owned()))
    }

    /// Checks that this import can complete an unfinished one. Otherwise it would only end the warning.
    fn check_may_supersede(&self, source: &Source) -> Result<(), Failure> {
        let map = Map { shards: self.shards.clone(), ..Map::default() };
        if self.shards.len() > 1 && !map.is_balanced() && !self.is_paused {
            return Err(Failure::Condition(format!(
                "an earlier import is unfinished, and slots wait for its end. Run `cachecli import \
                 --finish`, wait until `cachecli shards` says balanced, and repeat it. {BOTH_CHOICES}"
            )));
        }
        if self.plan.replace {
            return Ok(());
        }

        // The keys that have arrived from a file are whole, and the file still has the same values.
        let earlier = Position::parse(&self.writer.target.position);
        if earlier.is_some_and(|earlier| Some(earlier.fingerprint()) == source.fingerprint()) {
            examine::warn(
                "this repeats an unfinished import, whose keys stay and count as left out",
            );
            return Ok(());
        }

        Err(Failure::Condition(format!(
            "an earlier import is unfinished, and only some of its keys are here. If it has read a \
             file, repeat it as it was typed. If that is refused, or if it has read a server, run \
             `cachecli import --finish`, and import its source again. {BOTH_CHOICES}"
        )))
    }

    fn copy(&mut self, source: &mut Source) -> Result<(), Failure> {
        let writer = &mut self.writer;
        let clock = Clock::of_cluster(&mut writer.target)?;
        writer.clock = Some(clock);

        match source.read(writer.product(), clock, &mut |record| writer.take(record)) {
            Ok(()) => writer.flush(),
            Err(stop) => Err(explain_stop(stop, &source.name, writer)),
        }
    }

    /// Ends a failed import if it has written nothing, or if a full cache has to evict again.
    fn give_up(&mut self, failure: Failure) -> Failure {
        let writer = &self.writer;
        let is_full = matches!(&failure, Failure::Condition(text) if text.starts_with("OOM"));
        let has_only_begun =
            writer.next.step == 1 && Position::place_in(&writer.target.position).is_none();
        let may_end = has_only_begun || (is_full && !self.plan.follow);
        if may_end {
            // The user is told of the first failure, and not of this one.
            let _ = self.finish_own_import();
        }

        if !is_full {
            return failure;
        }
        Failure::Condition(format!(
            "{failure} The data doesn't fit, so only some of its keys are imported: raise maxmemory, \
             or enlarge the volume if `cachecli status` names one, and import it again. {BOTH_CHOICES}"
        ))
    }

    /// Ends the import, unless another process has taken it over.
    fn finish_own_import(&mut self) -> Result<(), Failure> {
        self.writer.target.reset_to_stored()?;
        let stored = Position::parse(&self.writer.target.position);
        if stored.is_some_and(|stored| stored.run != self.writer.next.run) {
            return Ok(());
        }
        self.writer.finish()
    }

    /// Ends a complete import, and describes it.
    fn conclude(mut self, start: Instant) -> Outcome {
        /// The exit code if data is missing or may differ.
        const INCOMPLETE: u8 = 4;

        self.writer.check_libraries()?;

        // Once another command has ended the import, the cluster no longer counts what spoils it.
        let state = self.writer.target.state()?;
        if state.position != self.writer.target.position {
            return Err(Failure::Condition(TAKEN_OVER.to_owned()));
        }

        let failures_in_cluster = state.failures;
        self.writer.finish()?;
        if self.writer.next.mode == ImportMode::Merge
            && let Ok(reply) = self.writer.target.ask(0, &[b"INFO", b"memory"])
            && let Some(info) = Info::of(&reply)
        {
            examine::warn_of_eviction(&info);
        }

        let counts = &self.writer.counts;
        let KeyCounts { sent, expired, filtered, left_out } = counts.keys;
        if sent + left_out + counts.commands == 0 && !self.writer.selection.is_all() {
            examine::warn(NOTHING_CHOSEN);
        }
        // The cluster has one counter for failed commands and for the writes of other clients.
        let (failures, foreign_writes) = match self.plan.follow {
            // A failed command would have ended the import, so all are writes of other clients.
            true => (0, failures_in_cluster + counts.foreign_library_changes),
            // Each failure is a key that is left out, except for the failed parts of large keys. The
            // writer has counted those keys already.
            false => (failures_in_cluster.saturating_sub(counts.explained_failures), 0),
        };
        let keys = sent.saturating_sub(failures);
        let left_out = left_out + failures;
        let libraries = counts.libraries.len();
        let commands = counts.commands;
        let seconds = start.elapsed().as_secs_f64();

        let followed =
            if self.plan.follow { format!(", {commands} commands") } else { String::new() };
        let mut text = format!(
            "imported {keys} keys, {libraries} libraries{followed} in {seconds:.1} s; {left_out} left out"
        );
        for (count, kind) in [(expired, "expired"), (filtered, "filtered")] {
            if count > 0 {
                text += &format!(", {count} {kind}");
            }
        }
        let other_losses = counts.other_losses;
        if other_losses > 0 {
            text += &format!("; besides keys, {other_losses} libraries or other data are missing");
        }
        if foreign_writes > 0 {
            text += &format!(
                "; but other clients have written here {foreign_writes} times, so the data may \
                 differ: `cachecli import --verify` names the keys"
            );
        }

        let json = json!({
            "keys": keys, "libraries": libraries, "commands": commands, "left_out": left_out,
            "expired": expired, "filtered": filtered, "other_left_out": other_losses,
            "seconds": seconds, "other_writes": foreign_writes,
        });
        let is_complete = left_out + other_losses + foreign_writes == 0;
        Ok(Shown::text(text, json).exiting(if is_complete { 0 } else { INCOMPLETE }))
    }
}
