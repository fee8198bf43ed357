//! `cached restore` and `cached recover`: a new cluster from a backup, or from what is left of one.
//!
//! Both only write the seed, a file with the data. The next start bootstraps the cluster from it;
//! see [`from_backup`]. Until then, deleting the file cancels the command.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/operate/backup.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../../docs/operate/recover.md"))]

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use clap::Parser;

use crate::acl::Users;
use crate::fsm::Fsm;
use crate::os;
use crate::raft::{EntryId, Membership, NodeId, Payload, Term};
use crate::replica::group::{Acknowledged, AcknowledgedIndexes};
use crate::replica::storage::backup::{self, SEED, UNFINISHED_SEED};
use crate::request::security::LoginMode;
use crate::server::config::Flags;
use crate::server::disk::acknowledged_file;
use crate::server::disk::set_aside::{own_names, unexpected_file};
use crate::server::lifecycle::{from_backup, old_members};
use crate::server::system::platform;
use crate::wal::{self, Disk, Identity, StdDisk, SystemCalls, Wal};

/// Prepare a new cluster with the data of a backup.
///
/// Then start a node with this data directory, and let the others join it with empty ones. Keys
/// that have expired since the backup are gone.
#[derive(Debug, Parser)]
pub struct Restore {
    /// A file of `cachecli backup`, or - for standard input.
    file: PathBuf,

    /// An empty directory for the first node of the new cluster.
    #[arg(long, env = "CACHED_DATA_DIR", value_name = "DIR", default_value = "data")]
    data_dir: PathBuf,

    /// Lets the new cluster run beside the old one, for example for tests. Without this, the node
    /// serves only once no member of the old cluster answers.
    #[arg(long)]
    copy: bool,

    /// Leaves out the users of the backup. The new cluster then gets the password that its first
    /// node is started with, or none.
    #[arg(long)]
    without_users: bool,
}

impl Restore {
    /// Writes the seed. Returns what the operator has to do next, or what is wrong.
    pub fn run(self) -> Result<String, String> {
        let (source, name) = self.open_source()?;
        let mut source = BufReader::new(source);
        backup::check_kind(&mut source, &name)?;
        let mut reader = backup::open(source, &name).map_err(|error| backup::explain(&error))?;

        let dir = self.data_dir.display();
        let disk = lock(&self.data_dir)?;
        let mut names = own_names(&self.data_dir, &Flags::files_in_variables())
            .map_err(|error| format!("cannot read {dir}: {error}"))?;
        names.retain(|name| name != UNFINISHED_SEED);
        if let Some(found) = unexpected_file(&names) {
            return Err(format!(
                "{dir} contains {found:?}: name an empty directory; only files that variables \
                 such as CACHED_LOG_FILE name may be there"
            ));
        }

        let keeps_users = !self.without_users;
        let planted = backup::plant(&disk, &mut reader, self.copy, keeps_users);
        let (fsm, next_steps) = finish(&disk, planted)?;
        let keys = fsm.keys();
        let access = if self.without_users { NEEDS_PASSWORD } else { describe_access(fsm.users()) };
        Ok(format!("{dir} has the {keys} keys of the backup. {next_steps}{access}"))
    }

    /// Opens the backup. Also returns its name for messages.
    fn open_source(&self) -> Result<(Box<dyn Read + Send>, String), String> {
        if self.file == Path::new("-") {
            return Ok((Box::new(io::stdin()), "standard input".to_owned()));
        }

        let file = self.file.display();
        if self.file.is_dir() {
            return Err(format!("{file} is a directory: name the file of one shard in it"));
        }
        let source =
            File::open(&self.file).map_err(|error| format!("cannot read {file}: {error}"))?;
        Ok((Box::new(source), file.to_string()))
    }
}

/// Prepare a new cluster after a majority is lost permanently.
///
/// Writes that only the lost nodes had are lost, although they were acknowledged. Stop one member
/// that is left, and run this on it. If others still run, the command names the one with the latest
/// entry.
#[derive(Debug, Parser)]
pub struct Recover {
    /// Confirms that the other members will never run again with their data.
    #[arg(long, required = true)]
    unsafe_new_cluster: bool,

    /// The data directory of a stopped member. Of several, the one with the latest entry is taken,
    /// and of equal ones a voter's.
    #[arg(long, env = "CACHED_DATA_DIR", value_name = "DIR", default_value = "data")]
    data_dir: Vec<PathBuf>,

    /// Takes the directory even if it is an old copy, which lacks writes that it had acknowledged.
    #[arg(long)]
    force: bool,
}

const WAS_READ_REPLICA: &str = " It was a read replica, for which no write has waited, so \
    acknowledged writes may be missing. It becomes the first voter, despite --read-replica.";

/// The locked directory of a stopped member.
struct StoppedMember<'a> {
    dir: &'a Path,
    disk: StdDisk,
    name: String,
    journal: wal::Config,
    term: Term,
    last: EntryId,
    /// The acknowledged indexes that it has stored.
    indexes: AcknowledgedIndexes,
    /// The last members in its log.
    members: Membership,
}

impl StoppedMember<'_> {
    fn is_read_replica(&self) -> bool {
        self.members.is_read_replica(self.journal.node)
    }

    /// The last entry that a node has acknowledged, as far as this member knows.
    fn acknowledged_by(&self, node: NodeId) -> Option<&Acknowledged> {
        self.indexes.acknowledged.get(&node)
    }

    /// Whether the acknowledged indexes in any of these directories show that this one has lost
    /// entries.
    fn is_old_copy(&self, all: &[StoppedMember]) -> bool {
        let mut own = all.iter().filter_map(|stopped| stopped.acknowledged_by(self.journal.node));
        self.indexes.is_lost
            || own.any(|acknowledged| acknowledged.is_missing_from(self.term, self.last))
    }

    /// Names the members outside of `all` that have acknowledged later entries, the latest first.
    fn better_members(&self, all: &[StoppedMember]) -> Option<String> {
        let mut better = BTreeSet::new();
        for (node, member) in self.members.iter() {
            if all.iter().any(|stopped| stopped.journal.node == node) {
                continue;
            }
            let known = all.iter().filter_map(|stopped| stopped.acknowledged_by(node));
            if let Some(latest) = known.map(|acknowledged| acknowledged.entry).max()
                && latest > self.last
            {
                better.insert((Reverse(latest), format!("{:?}", member.name)));
            }
        }

        let names = better.into_iter().map(|(_, name)| name);
        names.reduce(|all, next| format!("{all}, or else {next}"))
    }
}

const LOSES_OLD_FILES: &str = " The disk is low on space, so the start deletes old snapshots and \
    segments instead of keeping them in old-*. To keep them, free space first.";

impl Recover {
    /// Writes the seed. Returns what the operator has to do next, or what is wrong.
    pub fn run(self) -> Result<String, String> {
        let all = self.data_dir.iter().map(|dir| inspect(dir)).collect::<Result<Vec<_>, _>>()?;
        // The member with the latest entry is recovered. Among equal ranks, `rev` picks the first.
        let rank = |member: &&StoppedMember| {
            (member.last, !member.is_old_copy(&all), !member.is_read_replica())
        };
        let best = all.iter().rev().max_by_key(rank);
        let best = best.expect("the flag has a default");

        let cluster = best.journal.cluster;
        let dir = best.dir.display();
        if let Some(other) = all.iter().find(|member| member.journal.cluster != cluster) {
            let other = other.dir.display();
            return Err(format!("{dir} and {other} belong to different clusters: leave one out"));
        }

        let members_ahead = best.better_members(&all);
        if best.is_old_copy(&all) && !self.force {
            return Err(format!(
                "{dir} is an old copy, which lacks writes that it had acknowledged: recover {}; \
                 only if no better directory is left, add --force",
                members_ahead.as_deref().unwrap_or("another member")
            ));
        }
        check_none_answers(best, &all)?;

        let planted = backup::plant_journal(&best.disk, best.journal.clone());
        if matches!(planted, Err(wal::WalError::Full { .. })) {
            return Err(format!(
                "{dir} is not recovered, because its disk needs room for a snapshot of the \
                 data: free space, enlarge the volume, or copy the directory to a larger one"
            ));
        }
        let (fsm, next_steps) = finish(&best.disk, planted)?;

        let seed_bytes = best.disk.size_of(SEED).unwrap_or(0);
        let is_tight = backup::missing_for_bootstrap(&best.disk, seed_bytes) > 0;
        let room = if is_tight { LOSES_OLD_FILES } else { "" };

        let keys = fsm.keys();
        let access = describe_access(fsm.users());
        let later =
            members_ahead.map_or(String::new(), |names| format!(" Later entries were on {names}."));
        let role = if best.is_read_replica() { WAS_READ_REPLICA } else { "" };
        let name = &best.name;
        let index = best.last.index;
        Ok(format!(
            "{dir}, the directory of {name:?}, is recovered: {keys} keys, up to index {index}.{later}{role}{room} \
             {next_steps}{access}"
        ))
    }
}

/// Locks the directory of a stopped member, and reads its identity, the end of its log and its
/// latest membership, committed or not.
fn inspect(dir: &Path) -> Result<StoppedMember<'_>, String> {
    let no_member = || format!("{} holds no member's data: check --data-dir", dir.display());
    if !dir.join(Identity::NAME).exists() {
        return Err(no_member());
    }

    let explain = |error| match error {
        wal::WalError::Damaged { file, offset, what, .. } => format!(
            "{file} is damaged at byte {offset} ({what}): recover another member, or restore a backup"
        ),
        other => other.to_string(),
    };
    let disk = lock(dir)?;
    let identity = Identity::load(&disk).map_err(explain)?.filter(|identity| identity.has_journal);
    let Some(Identity { node, cluster: Some(cluster), name, .. }) = identity else {
        return Err(no_member());
    };

    let journal = wal::Config::new(node, cluster);
    let (wal, snapshot) =
        Wal::recover(disk.clone(), journal.clone(), |_| Ok(())).map_err(explain)?;
    let mut members = snapshot.map(|(meta, ())| meta.membership);
    for entry in wal.tail() {
        if let Payload::Membership(later) = entry.map_err(explain)?.payload {
            members = Some(later);
        }
    }
    let members = members.ok_or_else(no_member)?;

    let term = wal.hard_state().term;
    let (_, indexes) = acknowledged_file::load(dir);
    Ok(StoppedMember { dir, disk, name, journal, term, last: wal.last(), indexes, members })
}

fn check_none_answers(best: &StoppedMember, stopped: &[StoppedMember]) -> Result<(), String> {
    let survivors = old_members::find(best.journal.cluster, &best.members);
    let survivors = survivors.map_err(|error| error.to_string())?;
    let Some(first) = survivors.first() else { return Ok(()) };

    let voters = || best.members.iter().filter(|(_, member)| member.voter);
    let left = voters().filter(|&(node, member)| {
        stopped.iter().any(|other| other.journal.node == node && !other.is_old_copy(stopped))
            || survivors.iter().any(|survivor| survivor.member == *member)
    });
    let is_majority_left = 2 * left.count() > voters().count();
    let advice = if is_majority_left {
        "With the stopped ones they are a majority, so starting those loses nothing. \
         Only if that is impossible, stop them"
    } else {
        "Stop them"
    };

    let is_first_better = (first.last, first.member.voter) > (best.last, !best.is_read_replica());
    let latest = if is_first_better { &first.member.name } else { &best.name };
    Err(format!(
        "members of this cluster still answer: {}. {advice}, and recover {latest:?}, which has \
         the latest entry",
        old_members::list(&survivors)
    ))
}

fn lock(dir: &Path) -> Result<StdDisk, String> {
    let calls = SystemCalls { free_bytes: platform::free_disk_bytes, ..SystemCalls::default() };
    let disk = StdDisk::open_with(dir, calls)
        .map_err(|error| format!("cannot use {}: {error}", dir.display()))?;
    hand_over(dir, StdDisk::LOCK)?;
    Ok(disk)
}

/// Gives a file to the owner of its directory, if root runs this for a node of another user.
fn hand_over(dir: &Path, name: &str) -> Result<(), String> {
    let path = dir.join(name);
    let changed = os::hand_over(&path, dir);
    changed.map_err(|error| format!("cannot set the owner of {}: {error}", path.display()))
}

/// Makes a new seed ready for the bootstrap. Returns its state, and the operator's next steps.
fn finish(disk: &StdDisk, planted: wal::Result<Fsm>) -> Result<(Fsm, String), String> {
    let fsm = planted.map_err(|error| backup::explain(&error))?;
    let dir = disk.root().display();
    hand_over(disk.root(), SEED)?;
    from_backup::release(disk).map_err(|error| format!("cannot write to {dir}: {error}"))?;

    let tls =
        if fsm.users().requires_tls { " The cluster requires TLS between nodes." } else { "" };
    let next_steps = format!(
        "Start a node with --data-dir {dir}; it bootstraps the new cluster. Then start the other \
         nodes with empty directories, and with its address in --join.{tls}"
    );
    Ok((fsm, next_steps))
}

const NEEDS_PASSWORD: &str =
    " Anonymous clients can reach the keys, unless the first node is started with a password.";

/// Returns a sentence if the new cluster may serve anonymous clients, and otherwise an empty text.
fn describe_access(users: &Users) -> &'static str {
    if !users.has_changed_default() {
        return NEEDS_PASSWORD;
    }

    match users.login_mode() {
        LoginMode::Required => "",
        LoginMode::Optional => {
            " Anonymous clients can reach the keys at a node without a password, because the old \
             cluster's password was optional: run `cachecli passwd --require` in the new one."
        }
        LoginMode::Open => {
            " Anonymous clients can reach the keys at a node without a password, because the \
             user \"default\" keeps its rules: run `cachecli passwd`, and then `cachecli passwd \
             --require`."
        }
    }
}
