//! Examines a source before anything is written.
//!
//! If the data is known to be stale or incomplete, the import fails, unless the user accepts that
//! with `--accept-stale`. Facts that a source doesn't report, and those that may merely surprise,
//! cause a warning.
//!
//! It warns if the source is a connected replica, has a module or another eviction policy, has
//! users or keyspace notifications that the cluster lacks, may not fit, or doesn't answer INFO. It
//! also warns if an append-only file lies beside an RDB file, because that may have later writes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use raftcache::request::call::rdb::Partial;
use raftcache::request::shards::Slots;

use super::files::{Ending, LOAD_IN_REDIS};
use super::link::{Link, Reply, joined};
use super::selection::{Selection, Share};
use super::server::{Info, Server};
use super::{Import, PATIENCE};
use crate::commands::Failure;
use crate::output::size;

/// The same data can take this many times as much memory in Redis as here.
const MAX_REDIS_MEMORY_RATIO: u64 = 3;

/// An empty Redis counts less than this as its data set.
const EMPTY_REDIS_BYTES: u64 = 2 << 20;

/// The modules that Redis 8 and Valkey 9 always have.
const BUILT_IN_MODULES: [&str; 2] = ["vectorset", "lua"];

const NOTIFICATIONS: &str = "notify-keyspace-events";

pub fn warn(text: impl std::fmt::Display) {
    eprintln!("cachecli: warning: {text}");
}

impl Import {
    /// Fails the import because its data is stale or incomplete, or only warns with
    /// `--accept-stale`.
    pub fn refuse_unless_accepted(&self, reason: &str) -> Result<(), Failure> {
        if !self.accept_stale {
            return Err(Failure::Condition(format!(
                "{reason}. To take it as it is, add --accept-stale"
            )));
        }
        warn(reason);
        Ok(())
    }
}

/// A server that was examined.
pub struct Examined {
    pub server: Server,
    /// Its reply to INFO, if it gives one.
    pub info: Option<Info>,
    setup: Setup,
}

/// What programs rely on, but no import copies. A part is empty if the server doesn't tell it.
pub struct Setup {
    users: BTreeSet<String>,
    notifications: BTreeSet<char>,
}

impl Setup {
    pub fn of<Error>(mut ask: impl FnMut(&[&[u8]]) -> Result<Reply, Error>) -> Result<Self, Error> {
        let users = ask(&[b"ACL", b"USERS"])?;
        let settings = ask(&[b"CONFIG", b"GET", NOTIFICATIONS.as_bytes()])?;
        Ok(Self {
            users: users.elements().iter().map(|user| user.text().to_owned()).collect(),
            notifications: settings.field(NOTIFICATIONS).text().chars().collect(),
        })
    }

    /// Warns of what the servers have, and this setup of the cluster lacks.
    pub fn warn_of_missing(&self, sources: &[Examined]) {
        let setups = || sources.iter().map(|source| &source.setup);
        let users = setups().flat_map(|setup| setup.users.difference(&self.users));
        let users = BTreeSet::from_iter(users.filter(|&user| user != "default"));
        if !users.is_empty() {
            warn(format!("the source's users {users:?} stay behind: create them with ACL SETUSER"));
        }

        let is_missing = |setup: &&Self| !setup.notifications.is_subset(&self.notifications);
        if let Some(Self { notifications, .. }) = setups().find(is_missing) {
            let classes = String::from_iter(notifications);
            warn(format!(
                "the source sends keyspace notifications that this cluster may not: if your programs \
                 wait for them, run CONFIG SET {NOTIFICATIONS} {classes:?}"
            ));
        }
    }
}

impl Examined {
    pub fn new(server: Server) -> io::Result<Self> {
        let mut link = server.connect(PATIENCE)?;
        let reply = link.ask(&[b"INFO"])?;
        match &reply {
            Reply::Error(text) if text.starts_with("NOAUTH") => {
                let advice = "give its password in the URL or in CACHECLI_SOURCE_PASSWORD";
                return Err(io::Error::other(format!("{text} So {advice}")));
            }
            Reply::Error(text) => {
                warn(format!("the source's role and size can't be checked without INFO ({text})"));
            }
            _ => warn_of_modules(&mut link)?,
        }
        let setup = Setup::of(|args| link.ask(args))?;
        Ok(Self { info: Info::of(&reply), server, setup })
    }

    pub fn used_dbs(&self) -> Option<BTreeSet<u64>> {
        // A node of a cluster with shards counts only the keys of its own shard.
        self.info.as_ref().filter(|info| info.text("raft_node").is_empty()).map(Info::used_dbs)
    }

    pub fn is_in_cluster(&self) -> bool {
        let is_redis_cluster =
            |info: &Info| info.text("cluster_enabled") == "1" && info.text("raft_node").is_empty();
        self.info.as_ref().is_some_and(is_redis_cluster)
    }

    /// Checks that the server has its data, and that this is current.
    pub fn check_role(&self, plan: &Import) -> Result<(), Failure> {
        let Some(info) = &self.info else { return Ok(()) };
        let address = &self.server.address;
        if info.text("loading") == "1" {
            return Err(Failure::Condition(format!(
                "{address} is still loading its data: wait for that"
            )));
        }

        let master = joined(info.text("master_host"), info.text("master_port"));
        if info.is_cut_off() {
            return plan.refuse_unless_accepted(&format!(
                "{address} is a replica without a link to its master, so its data is stale: name the \
                 master, {master}"
            ));
        }
        if info.text("role") == "slave" {
            warn(format!("{address} is a replica, and may lack the last writes of {master}"));
        }
        Ok(())
    }
}

fn warn_of_modules(link: &mut Link) -> io::Result<()> {
    let modules = link.ask(&[b"MODULE", b"LIST"])?;
    let names = modules.elements().iter().filter_map(|module| module.elements().get(1));
    let names =
        Vec::from_iter(names.map(Reply::text).filter(|name| !BUILT_IN_MODULES.contains(name)));
    if !names.is_empty() {
        warn(format!(
            "the source has the modules {names:?}, whose keys and commands don't exist here"
        ));
    }
    Ok(())
}

/// Compares the size and the eviction policy of the servers with those of the cluster. `here` is the
/// INFO of one of its shards. It fails only if the data can't fit even at the best ratio of sizes,
/// and otherwise it at most warns.
pub fn check_fit(
    sources: &[Examined],
    here: &Info,
    shards: usize,
    selection: &Selection,
    replaces: bool,
) -> Result<(), Failure> {
    let infos = Vec::from_iter(sources.iter().filter_map(|source| source.info.as_ref()));
    let theirs = infos.first().map_or("", |info| info.text("maxmemory_policy"));
    let ours = here.text("maxmemory_policy");
    if !theirs.is_empty() && theirs != ours {
        warn(format!(
            "the source has the eviction policy {theirs}, and this cluster has {ours}, so they differ \
             once memory is full: see CONFIG SET maxmemory-policy"
        ));
    }

    // INFO gives only the size of all data, so a selection of keys can't be checked.
    let Some(limit_bytes) = here.number("maxmemory").filter(|_| selection.is_all()) else {
        return Ok(());
    };
    // With `--replace`, the import may overwrite all present keys, so their memory counts as free.
    let used_bytes = if replaces { 0 } else { here.number("used_memory").unwrap_or(0) };
    let room_bytes = limit_bytes.saturating_sub(used_bytes).saturating_mul(shards as u64);
    let data_bytes = infos.iter().filter_map(|info| info.number("used_memory_dataset"));
    let data_bytes: u64 = data_bytes.map(|bytes| bytes.saturating_sub(EMPTY_REDIS_BYTES)).sum();

    let sizes = format!(
        "the source has about {} of data, and this cluster has room for {}: raise maxmemory, or \
         choose keys with --match",
        size(data_bytes),
        size(room_bytes)
    );
    if data_bytes / MAX_REDIS_MEMORY_RATIO > room_bytes {
        return Err(Failure::Condition(format!("{sizes}; nothing was written")));
    }
    if data_bytes > room_bytes {
        warn(sizes);
    }
    Ok(())
}

/// Warns if the cluster, whose INFO this is, is so full that it may have evicted imported keys.
pub fn warn_of_eviction(here: &Info) {
    let Some(used_bytes) = here.number("used_memory") else { return };
    let Some(limit_bytes) = here.number("maxmemory") else { return };
    let is_full = used_bytes >= limit_bytes / 10 * 9;
    if is_full && here.text("maxmemory_policy") != "noeviction" {
        warn("the cache is full, so keys may have been evicted: `import --verify` names them");
    }
}

/// Warns if an RDB file has an append-only file beside it. Redis then loads only that one.
pub fn warn_of_append_only_file(dump: &Path) {
    let is_append_only = |path: &PathBuf| {
        path != dump
            && (path.ends_with("appendonlydir") || path.extension() == Some("aof".as_ref()))
    };
    let siblings = fs::read_dir(dump.with_file_name(".")).into_iter().flatten().flatten();
    let mut paths = siblings.map(|entry| dump.with_file_name(entry.file_name()));
    if let Some(found) = paths.find(is_append_only) {
        warn(format!(
            "the append-only file {found:?} may have later writes than {dump:?}. To import them, \
             {LOAD_IN_REDIS}"
        ));
    }
}

/// Says why a file isn't all data.
pub fn explain(partial: Partial) -> &'static str {
    match partial {
        Partial::AppendOnlyBase => {
            "this is only the base of an append-only file, without the later writes: start a Redis \
             on its directory, and import that"
        }
        Partial::CutOffReplica => {
            "this is a replica without a link to its master, so its data is stale: name the master"
        }
        Partial::UnfinishedImport => {
            "this backup was taken during an import that was unfinished, so it may lack keys"
        }
        Partial::ClusterNode => {
            "this is the data of only one node of a Redis Cluster: name a running node, by a user \
             with the permissions +info and +cluster|nodes, and without --follow"
        }
    }
}

/// Checks that nothing follows an RDB file, and that backups have each wanted slot once. With
/// `--accept-stale`, neither is an error.
pub fn check_endings<'a>(
    plan: &Import,
    selection: &Selection,
    endings: impl Iterator<Item = &'a Ending>,
) -> Result<(), Failure> {
    // Only database 0 is spread over the slots. The first shard has all other databases, so
    // `is_first` stands for the databases 1 to 15 here.
    let mut wanted = selection.share.clone().unwrap_or_else(Share::whole);
    match selection.source_db {
        Some(0) => wanted.is_first = false,
        Some(_) => wanted = Share { slots: Slots::default(), is_first: true },
        None => {}
    }

    let mut found = Share::default();
    let mut doubled = 0;
    for ending in endings {
        if ending.further_bytes > 0 && !plan.accept_stale {
            let bytes = ending.further_bytes;
            return Err(Failure::Damaged(format!(
                "{bytes} bytes follow the data, as the later writes do in an append-only file: {LOAD_IN_REDIS}"
            )));
        }
        let share = ending.share();
        doubled += share.slots.within(&found.slots).within(&wanted.slots).count();
        found = Share {
            slots: found.slots.with(&share.slots),
            is_first: found.is_first || share.is_first,
        };
    }

    let missing = wanted.slots.without(&found.slots).count();
    if missing > 0 || (wanted.is_first && !found.is_first) {
        let what =
            if missing > 0 { format!("{missing} slots") } else { "the databases 1 to 15".into() };
        plan.refuse_unless_accepted(&format!(
            "the backup lacks {what}, which another shard had: name a directory with the backups of \
             all shards, or choose one shard with --shard"
        ))?;
    }
    if doubled > 0 {
        plan.refuse_unless_accepted(&format!(
            "{doubled} slots are in several backups: leave the older files out"
        ))?;
    }
    Ok(())
}
