//! The source of an import, whatever its kind: opening and examining it, and reading it once.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use raftcache::request::call::rdb::{Converter, Key, Partial, Product, Record};
use xxhash_rust::xxh3::xxh3_64;

use super::clock::Clock;
use super::cluster::Masters;
use super::copy::Scope;
use super::examine::{Examined, check_endings, explain, warn_of_append_only_file};
use super::files::{self, Checked, Opened};
use super::nodes::Node;
use super::selection::Selection;
use super::server::{Info, Server};
use super::{Import, PATIENCE, copy};
use crate::commands::Failure;

/// The receiver of the records.
pub type Take<'a> = &'a mut dyn FnMut(Record) -> Result<(), Failure>;

/// Why a source wasn't read to its end.
pub enum Stop {
    /// It is damaged, or its connection has broken.
    Unreadable(io::Error),
    /// The receiver has failed, or the data isn't accepted.
    Failed(Failure),
}

pub enum Kind {
    /// One server, or the masters of a Redis Cluster with their slots.
    Servers(Vec<Examined>, Option<Masters>),
    /// One file, or the backups of several shards.
    Files(Vec<Checked>),
    /// A file that can be read only once, until it is.
    Pipe(Option<Opened>),
}

pub struct Source<'a> {
    plan: &'a Import,
    /// Its name in errors, without a password.
    pub name: String,
    pub kind: Kind,
    pub selection: Selection,
    progress: ProgressBar,
    /// Whether it needs no further error or warning for holding only a part of its server's data.
    is_part_accepted: Cell<bool>,
}

impl<'a> Source<'a> {
    /// Opens a source, and refuses one that is known to be stale or only a part.
    pub fn open(
        path: &Path,
        plan: &'a Import,
        selection: Selection,
        progress: &ProgressBar,
    ) -> Result<Self, Failure> {
        let mut source = Self {
            plan,
            name: path.display().to_string(),
            kind: Kind::Pipe(None),
            selection,
            progress: progress.clone(),
            is_part_accepted: Cell::new(false),
        };

        match Server::parse(&path.to_string_lossy(), plan)? {
            Some(server) => source.open_server(server)?,
            None if plan.follow => {
                return Err(Failure::Usage("--follow needs redis://…".to_owned()));
            }
            None => source.open_files(path)?,
        }
        Ok(source)
    }

    /// Whether the data comes from backups of raftcache.
    pub fn is_backup(&self) -> bool {
        match &self.kind {
            Kind::Servers(..) => false,
            Kind::Files(files) => files.iter().all(|file| file.is_backup),
            Kind::Pipe(pipe) => pipe.as_ref().is_some_and(|pipe| pipe.is_backup),
        }
    }

    /// A hash of the files and of the options, by which an import recognises its repetition. A
    /// running source has none, because its data changes.
    pub fn fingerprint(&self) -> Option<u32> {
        let files = match &self.kind {
            Kind::Servers(..) => return None,
            Kind::Files(files) => Vec::from_iter(files.iter().map(|file| file.start_hash)),
            Kind::Pipe(pipe) => vec![pipe.as_ref()?.start_hash],
        };

        let Import { replace, matched, excluded, source_db, shard, .. } = self.plan;
        let options = (replace, matched, excluded, source_db, shard, self.selection.target_db);
        Some(xxh3_64(format!("{files:?} {options:?}").as_bytes()) as u32)
    }

    /// Finds and examines the servers to read: the given one, the master of a sentinel, or all masters
    /// of a Redis Cluster. Then it chooses the source's database.
    fn open_server(&mut self, mut server: Server) -> Result<(), Failure> {
        // Most URLs end in `/0`, which alone doesn't ask for only that database.
        let named_db = server.db.filter(|&db| db != 0 || self.selection.target_db.is_some());
        if let Some(given) = self.selection.source_db
            && let Some(named) = server.db
            && named != 0
            && given != named
        {
            let reason = format!("the URL names database {named}, but --source-db names {given}");
            return Err(Failure::Usage(reason));
        }
        self.selection.source_db = self.selection.source_db.or(named_db);

        let resolved = server.resolve_sentinel(self.plan.source_master.as_deref());
        resolved.map_err(|error| server.unreachable(&error))?;
        self.name.clone_from(&server.address);

        let examine = |server: Server| {
            Examined::new(server.clone()).map_err(|error| server.unreachable(&error))
        };
        let mut servers = vec![examine(server.clone())?];
        let mut cluster = None;
        if servers[0].is_in_cluster() {
            let nodes = server.connect(PATIENCE).and_then(|mut link| Node::all(&mut link));
            // `--follow` reads only one server, which has only a part of the keys.
            match nodes.ok().filter(|_| !self.plan.follow) {
                None => self.refuse_partial(Partial::ClusterNode)?,
                Some(nodes) => {
                    let masters = Masters::find(&server, &nodes, self.plan)?;
                    servers = masters.servers().map(examine).collect::<Result<_, _>>()?;
                    eprintln!(
                        "cachecli: this is a Redis Cluster, whose {} masters are read",
                        servers.len()
                    );
                    // Each master's copy is only a part, which is no error now that all are read.
                    self.is_part_accepted.set(true);
                    cluster = Some(masters);
                }
            }
        }

        for server in &servers {
            server.check_role(self.plan)?;
        }
        // `check_role` has let this replica pass with a warning, which needn't be repeated.
        if servers.iter().any(|server| server.info.as_ref().is_some_and(Info::is_cut_off)) {
            self.is_part_accepted.set(true);
        }

        let used_dbs = servers.iter().map(Examined::used_dbs).collect::<Option<Vec<_>>>();
        let used_dbs = used_dbs.map(|all| BTreeSet::from_iter(all.into_iter().flatten()));
        self.kind = Kind::Servers(servers, cluster);
        self.selection.choose_source_db(used_dbs.as_ref())
    }

    fn open_files(&mut self, path: &Path) -> Result<(), Failure> {
        let is_address = !path.exists() && self.name.contains(':');
        let advice = if is_address { "; a server is written as redis://HOST:PORT" } else { "" };
        let unreadable =
            |error| Failure::Usage(format!("cannot read {}: {error}{advice}", path.display()));

        let pipe = if path.as_os_str() == "-" {
            self.name = "standard input".to_owned();
            Opened::new(self.progress.wrap_read(io::stdin()))
        } else if path.is_dir() {
            return self.check_files(files::backups_in(path).map_err(unreadable)?);
        } else {
            let file = File::open(path).map_err(unreadable)?;
            if path.is_file() {
                return self.check_files(vec![path.to_owned()]);
            }
            Opened::new(self.progress.wrap_read(file))
        };
        self.kind = Kind::Pipe(Some(pipe.map_err(|error| damaged(&self.name, &error))?));
        self.selection.choose_source_db(None)
    }

    /// Reads files once without writing anything.
    fn check_files(&mut self, paths: Vec<PathBuf>) -> Result<(), Failure> {
        self.progress.set_message("checking");
        let check = |path: PathBuf| {
            let name = path.display().to_string();
            Checked::new(path, &self.progress).map_err(|error| damaged(&name, &error))
        };
        let mut files = paths.into_iter().map(check).collect::<Result<Vec<_>, _>>()?;

        // A directory keeps the file of a shard that was removed before the last backup.
        let mut shard_states = files.iter().filter_map(|file| file.ending.shard_state.as_ref());
        if let Some(map) = shard_states.find(|own| own.is_first()).map(|first| first.map.clone()) {
            let is_listed = |name: &str| {
                map.shards.iter().any(|shard| shard.name == name && !shard.slots.is_empty())
            };
            files.retain(|file| match &file.ending.shard_state {
                Some(own) => own.is_first() || is_listed(own.listed_name()),
                None => true,
            });
        }

        for partial in files.iter().filter_map(|file| file.partial) {
            self.refuse_partial(partial)?;
        }
        for file in files.iter().filter(|file| !file.is_backup && file.partial.is_none()) {
            warn_of_append_only_file(&file.path);
        }

        let used_dbs = files.iter().flat_map(|file| &file.used_dbs).copied().collect();
        self.selection.choose_source_db(Some(&used_dbs))?;
        check_endings(self.plan, &self.selection, files.iter().map(|file| &file.ending))?;
        self.kind = Kind::Files(files);
        Ok(())
    }

    fn refuse_partial(&self, partial: Partial) -> Result<(), Failure> {
        if self.is_part_accepted.get() {
            return Ok(());
        }
        self.is_part_accepted.set(true);
        self.plan.refuse_unless_accepted(explain(partial))
    }

    /// Hands all selected data to `take`.
    pub fn read(&mut self, product: Product, clock: Clock, take: Take) -> Result<(), Stop> {
        if let Kind::Pipe(pipe) = &mut self.kind
            && let Some(pipe) = pipe.take()
        {
            let ending = self.convert(product, |_| true, take, |converter| pipe.read(converter))?;
            // A pipe can be checked only after its keys were written. `Unreadable` makes the error
            // tell the user how many those are, which `Failed` wouldn't.
            return check_endings(self.plan, &self.selection, [ending].iter())
                .map_err(|failure| Stop::Unreadable(io::Error::other(failure.to_string())));
        }

        match &self.kind {
            Kind::Pipe(_) => unreachable!("a source is read once"),
            Kind::Files(files) => {
                for file in files {
                    self.read_file(file, product, take)?;
                }
                Ok(())
            }
            Kind::Servers(servers, cluster) => {
                for examined in servers {
                    let has_libraries = self.selection.selects_libraries();
                    let scope = Scope {
                        used_dbs: examined.used_dbs(),
                        has_libraries,
                        has_expiry_times: false,
                        clock,
                    };
                    let read = |converter: &mut Converter| {
                        copy::copy(&examined.server, &scope, converter, &self.progress)
                    };
                    self.convert(product, |_| true, take, read)?;
                }

                let Some(masters) = cluster else { return Ok(()) };
                masters.check_unchanged(self.plan).map_err(Stop::Failed)
            }
        }
    }

    fn read_file(&self, file: &Checked, product: Product, take: Take) -> Result<(), Stop> {
        let share = file.ending.share();
        let is_own = |key: &Key| share.has(key.db, key.name);
        let read =
            |converter: &mut Converter| files::open(&file.path, &self.progress)?.read(converter);
        self.convert(product, is_own, take, read).map(drop)
    }

    /// Runs `read` with a converter that hands the selected data to `take`. A key for which `is_own`
    /// is false belongs to another shard's backup, and doesn't even count as filtered.
    pub fn convert<T>(
        &self,
        product: Product,
        is_own: impl Fn(&Key) -> bool,
        take: Take,
        read: impl FnOnce(&mut Converter) -> io::Result<T>,
    ) -> Result<T, Stop> {
        // The converter's error is only a text, so the failure itself is kept here.
        let mut failure = None;
        let take = &mut |record: Record| {
            let result = match record {
                Record::Partial(partial) => self.refuse_partial(partial),
                Record::Library(_) if !self.selection.selects_libraries() => Ok(()),
                // A shard's backup may have copies of keys that belong to another shard.
                Record::Filtered(key) if !is_own(key) => Ok(()),
                _ => take(record),
            };
            if let Err(error) = result {
                failure = Some(error);
                return Err("stopped".into());
            }
            Ok(())
        };

        let selects = &|key: &Key| self.selection.selects(key) && is_own(key);
        let result = read(&mut Converter { product, selects, take });
        match failure {
            Some(failure) => Err(Stop::Failed(failure)),
            None => result.map_err(Stop::Unreadable),
        }
    }
}

fn damaged(name: &str, error: &io::Error) -> Failure {
    Failure::Damaged(format!("cannot import {name}: {error}; nothing was written"))
}
