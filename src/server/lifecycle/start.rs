//! Opens the data directory and builds the group from it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::from_backup::{self, Seed};
use crate::address;
use crate::format::{Feature, Format, Program, Secret};
use crate::fsm::{Fsm, Limits};
use crate::group::{self, Group, KeyChange, KeyRing, Peer, SnapshotInfo};
use crate::raft::{self, ClusterId, Member, Membership, NodeId, Raft, Recovered};
use crate::request::security::{LoginMode, PasswordHash};
use crate::server::config::credentials::Credentials;
use crate::server::config::{ServerConfig, Settings};
use crate::server::disk::discard::discard;
use crate::server::disk::history::Keeper;
use crate::server::disk::journal::{Unjoined, wal_config};
use crate::server::disk::key_file::KeyFile;
use crate::server::disk::set_aside::{self, keys_set_aside, names_in, own_names, unexpected_file};
use crate::server::disk::{acknowledged_file, clock_file, permissions, rebuilt};
use crate::server::error::StartError;
use crate::server::system::os;
use crate::storage;
use crate::wal::{Identity, StdDisk, SystemCalls, Wal, WalError};

/// The parts that a node starts with.
pub struct Started {
    /// The group, with the state that was on the disk.
    pub group: Group,
    /// The journal, if the node is a member of a cluster.
    pub journal: Option<Wal<StdDisk>>,
    /// The data directory, if the node was started to join a cluster and hasn't joined yet.
    pub unjoined: Option<Unjoined>,
    /// Describes this node to the others.
    pub own: Peer,
    /// The data directory.
    pub disk: StdDisk,
    /// The node keys.
    pub keys: KeyFile,
    /// The keeper of old segments and snapshots, if the node has a history.
    pub(in crate::server) history: Option<Arc<Keeper>>,
}

impl Started {
    /// Whether clients have to log in. A rebuilt node knows that only from its keys.
    pub fn requires_login(&self) -> bool {
        self.group.users().login_mode() == LoginMode::Required
            || (self.unjoined.is_some() && self.keys.ring.is_closed)
            || Seed::read(self.disk.root()).is_ok_and(|seed| seed.requires_login)
    }
}

/// Opens the data directory. If it is empty, the node creates a cluster of its own, or becomes a
/// node that asks to join another one.
pub fn open(settings: &Settings) -> Result<Started, StartError> {
    let unusable = |error| StartError::DataDir(settings.data_dir.clone(), explain(error));
    let has_seed = from_backup::has_seed(settings)?;
    // If a bootstrapping node was killed before its journal existed, no other node knows its
    // cluster.
    let is_half_bootstrapped = |it: Identity| it.founder && !it.has_journal;
    let asks_again = || stored_identity(&settings.data_dir).is_some_and(is_half_bootstrapped);
    if !has_seed && !settings.join.is_empty() && asks_again() {
        let _lock = StdDisk::open(&settings.data_dir).map_err(unusable)?;
        set_aside::put_aside(&settings.data_dir, &settings.extras.files).map_err(unusable)?;
    }
    // The same is checked again below, with the directory locked. This check comes first, so that a
    // node that is refused doesn't leave a lock file behind.
    let names = names_in(&settings.data_dir).map_err(unusable)?;
    if !has_seed && !names.iter().any(|name| name == Identity::NAME) {
        check_may_be_used(settings)?;
    }
    let calls = SystemCalls { discard, ..os::file_calls() };
    let disk = StdDisk::open_with(&settings.data_dir, calls).map_err(unusable)?;
    // A node with a seed is a new one, and stores nothing until it bootstraps or joins a cluster.
    let identity =
        if has_seed { restored_identity(settings) } else { load_identity(settings, &disk)? };
    if identity.founder && !identity.has_journal {
        settings.extras.check_may_bootstrap()?;
    }
    let keys = match has_seed {
        true => KeyFile::default(),
        false => load_keys(settings, &disk, &identity).map_err(unusable)?,
    };
    permissions::restrict(&settings.data_dir);
    let own = Peer {
        node: identity.node,
        cluster: identity.cluster,
        name: settings.name.clone(),
        client_address: settings.advertise.clone(),
        rebuild: settings.rebuild,
        member: false,
        read_replica: joins_as_read_replica(settings),
        program: Program::current(),
        run: settings.run,
        machine_limit_bytes: Some(settings.machine_limit_bytes),
    };
    let history = Keeper::start(&disk, settings.extras.history, settings.segment_bytes);
    let (mut journal, mut unjoined) = (None, None);
    let (recovered, fsm, newest_snapshot) = match identity.cluster {
        Some(cluster) => {
            let opened = recover(
                settings,
                &disk,
                identity,
                cluster,
                &Membership::default(),
                Format::NEWEST,
            )?;
            journal = Some(opened.wal);
            (opened.recovered, opened.fsm, opened.newest_snapshot)
        }
        None => {
            let addresses = if settings.join.is_empty() { &keys.addresses } else { &settings.join };
            if !addresses.is_empty() {
                log::info!("{}: looking for a cluster at {}", settings.name, addresses.join(", "));
            }
            let segment_bytes = settings.segment_bytes;
            unjoined = Some(Unjoined { disk: disk.clone(), identity, segment_bytes });
            (Recovered::default(), Fsm::new(Limits::default()), None)
        }
    };
    let group = build_group(settings, own.node, own.cluster, recovered, fsm, newest_snapshot);
    if keys.ring.is_demanded && keys.ring.keys.is_empty() && !is_only_member(&group) {
        log::warn!(
            "{}: the file node-key is missing, so the members have to admit this node again; if \
             they have no leader, copy the file from one of them, and if none has it, run \
             `cached new-node-key` on one",
            settings.name
        );
    }
    Ok(Started { group, journal, unjoined, own, disk, keys, history })
}

/// Bootstraps a cluster with these voters, on a node that has no cluster yet.
pub fn found(
    settings: &Settings,
    Unjoined { disk, identity, .. }: Unjoined,
    cluster: ClusterId,
    voters: &Membership,
    format: Format,
) -> Result<(Wal<StdDisk>, Group), WalError> {
    let (node, founder) =
        (identity.node, Identity { cluster: Some(cluster), founder: true, ..identity });
    founder.save(&disk)?;
    Ok(first_group(settings, node, recover(settings, &disk, founder, cluster, voters, format)?))
}

/// Builds the group of a node that has just bootstrapped its cluster.
pub(super) fn first_group(
    settings: &Settings,
    node: NodeId,
    opened: storage::Opened<StdDisk>,
) -> (Wal<StdDisk>, Group) {
    let storage::Opened { wal, recovered, fsm, newest_snapshot } = opened;
    let group = build_group(settings, node, Some(wal.cluster()), recovered, fsm, newest_snapshot);
    (wal, group)
}

/// Whether the node asks for the role of a read replica when it joins.
fn joins_as_read_replica(settings: &Settings) -> bool {
    rebuilt::was_read_replica(&settings.data_dir).unwrap_or(settings.extras.read_replica)
}

/// The settings of the group.
pub(super) fn group_config(settings: &Settings, cluster: Option<ClusterId>) -> group::Config {
    let hashed = |it: &Credentials| (it.user.clone(), PasswordHash::of(&it.password.0));
    let extras = &settings.extras;
    let defaults = group::Config::new(settings.name.clone(), settings.memory.bytes);
    group::Config {
        cluster,
        sentinel_name: extras.sentinel_name.clone().unwrap_or(defaults.sentinel_name),
        shard: extras.shard.clone(),
        requires_tls: extras.requires_peer_tls,
        cluster_port: extras.listen_cluster.as_deref().map_or(0, address::port_of),
        sentinel_port: extras.listen_sentinel.as_deref().map_or(0, address::port_of),
        has_read_replica_flag: extras.read_replica,
        joins_as_read_replica: joins_as_read_replica(settings),
        request_timeout: settings.request_timeout,
        snapshot_log_bytes: settings.snapshot_log_bytes,
        memory: settings.memory,
        default_memory_bytes: settings.is_memory_default.then_some(settings.memory.bytes),
        machine_limit_bytes: settings.machine_limit_bytes,
        credentials: settings.credentials.as_ref().map(hashed),
        has_certificate: settings.tls.as_ref().is_some_and(|tls| tls.serves_nodes()),
        clock_note: cluster.and_then(|_| clock_file::load(&settings.data_dir)),
        run: settings.run,
        evidence: acknowledged_file::load_own(&settings.data_dir).1,
        boot: os::boot_id(),
        built_ms: env!("RAFTCACHE_BUILT_MS").parse().expect("the build script has set a number"),
        interpreter: Some(crate::group::Interpreter::new(Some(crate::server::system::uptime))),
        planted_panic: crate::server::system::panics::planted(),
        ..defaults
    }
}

/// This node as the only member of a new cluster.
pub(super) fn first_member(config: &ServerConfig) -> Member {
    Member {
        name: config.name.clone(),
        peer_address: address::with_own_host(&config.peer_advertise),
        client_address: address::with_own_host(&config.advertise),
        voter: true,
    }
}

fn build_group(
    settings: &Settings,
    node: NodeId,
    cluster: Option<ClusterId>,
    recovered: Recovered,
    fsm: Fsm,
    newest_snapshot: Option<SnapshotInfo>,
) -> Group {
    let seed = os::random_u128() as u64;
    let raft_config =
        raft::Config { read_mode: settings.read_mode, ..raft::Config::new(node, seed) };
    let raft = Raft::new(raft_config, recovered, os::now().time);
    Group::new(group_config(settings, cluster), raft, fsm, newest_snapshot)
}

/// Returns the identity in a directory, if it has one that can be read. This creates nothing.
pub fn stored_identity(dir: &Path) -> Option<Identity> {
    let disk = dir.join(Identity::NAME).exists().then(|| StdDisk::open(dir))?;
    Identity::load(&disk.ok()?).ok()?
}

/// Generates the node key of a new cluster.
pub fn first_ring(config: &ServerConfig, cluster: ClusterId) -> KeyRing {
    let is_closed = config.credentials.is_some();
    let mut ring =
        KeyRing { cluster: cluster.0, is_demanded: true, is_closed, ..KeyRing::default() };
    // Turning authentication on requires a new key. This one is new enough, and another would hold
    // up joins.
    let epoch = if is_closed { storage::open::FIRST_USER_INDEX } else { 0 };
    ring.change(KeyChange::Draw(epoch), 0, os::random_key());
    ring
}

/// Loads the node keys. A bootstrapping node generates one before it writes its first entry, and a
/// rebuilt node takes those of its old directory.
fn load_keys(config: &ServerConfig, disk: &StdDisk, identity: &Identity) -> io::Result<KeyFile> {
    let is_ours = |file: &KeyFile| identity.cluster.is_none_or(|it| it.0 == file.ring.cluster);
    if let Some(file) = KeyFile::load(&config.data_dir)?.filter(is_ours) {
        return Ok(file);
    }
    let mut file = KeyFile::default();
    file.ring.cluster = identity.cluster.map_or(0, |cluster| cluster.0);
    file.ring.is_demanded = identity.format.has(Feature::NodeKey);
    if identity.founder && !identity.has_journal {
        file.ring = first_ring(config, ClusterId(file.ring.cluster));
    } else if config.rebuild
        && let Some(old) = keys_set_aside(&config.data_dir)
    {
        file = old;
    } else {
        return Ok(file);
    }
    file.save(disk).map(|()| file)
}

/// Opens the journal of a member. If the node has just created its cluster, the journal gets its
/// first entries, which name the node itself and these `voters`.
fn recover(
    settings: &Settings,
    disk: &StdDisk,
    mut identity: Identity,
    cluster: ClusterId,
    voters: &Membership,
    format: Format,
) -> Result<storage::Opened<StdDisk>, WalError> {
    let journal = wal_config(&identity, cluster, settings.segment_bytes);
    let listed = voters.get(identity.node).cloned();
    let first_entries = || storage::Founding {
        member: listed.unwrap_or_else(|| first_member(settings)),
        format,
        secret: Secret(os::random_u128()),
        users: group_config(settings, Some(cluster)).founding_changes(),
    };
    storage::open_with_voters(disk, &mut identity, journal, first_entries, voters.clone())
}

/// Whether this node is the only member of its cluster and no client has ever written there.
pub fn is_pristine(group: &Group) -> bool {
    is_unused(group) == Some(true)
}

/// Returns what [`is_pristine`] does, or `None` if that depends on entries that aren't applied yet.
pub fn is_unused(group: &Group) -> Option<bool> {
    match is_only_member(group) && was_never_written(group) {
        true => group.has_applied_all_requests().then_some(true),
        false => Some(false),
    }
}

/// Whether the applied entries have no write of a client. Log time is 0 until the first one and never
/// goes back. Keys and sessions are checked as well, because the clock may have been at 0 then.
pub(super) fn was_never_written(group: &Group) -> bool {
    let fsm = group.fsm();
    fsm.log_time_ms() == 0 && fsm.keys() == 0 && fsm.sessions() == 0
}

/// Whether the cluster has no member besides this node.
pub fn is_only_member(group: &Group) -> bool {
    let raft = group.raft();
    raft.membership().iter().map(|(node, _)| node).eq([raft.id()])
}

/// Generates the identity of a node, and that of its cluster if it `bootstraps` one alone.
pub(super) fn new_identity(config: &ServerConfig, bootstraps: bool) -> Identity {
    Identity {
        node: NodeId(os::random_u128()),
        cluster: bootstraps.then(|| ClusterId(os::random_u128())),
        founder: bootstraps,
        has_journal: false,
        format: Format::V1,
        name: config.name.clone(),
    }
}

/// Generates the identity of a node with a seed. Of several such nodes, the one with the smallest
/// becomes the first voter, so the highest bit puts read replicas last.
fn restored_identity(settings: &Settings) -> Identity {
    let identity = new_identity(settings, false);
    let highest_bit = u128::from(settings.extras.read_replica) << 127;
    Identity { node: NodeId(highest_bit | (identity.node.0 >> 1)), ..identity }
}

/// Loads the identity from the data directory, or creates one if the directory is unused.
fn load_identity(settings: &Settings, disk: &StdDisk) -> Result<Identity, StartError> {
    let (dir, bootstraps) = (|| settings.data_dir.clone(), settings.founds_alone());
    match Identity::load(disk)? {
        Some(identity) if identity.name != settings.name => Err(StartError::OtherName {
            dir: dir(),
            theirs: identity.name,
            ours: settings.name.clone(),
        }),
        // Another cluster may have this node in its log already, so it can't create a cluster of
        // its own.
        Some(identity) if identity.cluster.is_none() && bootstraps => {
            Err(StartError::Unjoined(dir()))
        }
        Some(identity) => Ok(identity),
        None => {
            check_may_be_used(settings)?;
            let identity = new_identity(settings, bootstraps);
            identity.save(disk)?;
            Ok(identity)
        }
    }
}

/// Checks whether a directory without an identity may be used. Even a node that joins a cluster
/// needs an empty one: the files may belong to a member that has lost its identity, and the cluster
/// would remove that member when the node joins under its name.
fn check_may_be_used(settings: &Settings) -> Result<(), StartError> {
    let names = own_names(&settings.data_dir, &settings.extras.files)?;
    match unexpected_file(&names) {
        _ if names.iter().any(|name| name == "raft.db") => {
            Err(StartError::OfAnotherProgram(settings.data_dir.clone()))
        }
        Some(name) => Err(StartError::Occupied(settings.data_dir.clone(), name.clone())),
        None if settings.founds_alone() && !settings.bootstrap => {
            settings.extras.check_may_bootstrap()?;
            Err(StartError::Empty(settings.data_dir.clone()))
        }
        None => Ok(()),
    }
}

/// Describes an error so that the operator understands it.
fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
            io::Error::new(error.kind(), "there is a file with this name, not a directory")
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::raft::EntryId;
    use crate::server::Flags;
    use crate::server::disk::key_file;
    use crate::server::lifecycle::rebuild;

    fn config(dir: &Path, args: &[&str]) -> Settings {
        let dir = ["cached", "--id", "a", "--data-dir", dir.to_str().unwrap()];
        let args = dir.into_iter().chain(args.iter().copied());
        Flags::try_parse_from(args).unwrap().try_into().unwrap()
    }

    /// With `--rebuild`, this does what the approval of a leader leads to.
    fn start(dir: &Path, args: &[&str]) -> Result<Started, StartError> {
        let settings = config(dir, args);
        if args.contains(&"--rebuild") && stored_identity(dir).is_some_and(|it| it.has_journal) {
            set_aside::put_aside(dir, &settings.extras.files).unwrap();
        }
        open(&settings)
    }

    fn is_newcomer(started: &Started) -> bool {
        assert_eq!(started.own.cluster.is_none(), started.unjoined.is_some());
        started.own.cluster.is_none()
    }

    #[test]
    fn a_restored_read_replica_leaves_the_bootstrap_to_a_restored_voter() {
        let id_with = |args: &[&str]| restored_identity(&config(Path::new("unused"), args)).node;
        for _ in 0..20 {
            assert!(id_with(&["--join", "a:1"]) < id_with(&["--join", "a:1", "--read-replica"]));
        }
    }

    #[test]
    fn a_node_without_join_creates_a_cluster_once() {
        let temp = tempfile::tempdir().unwrap();
        let first = start(temp.path(), &[]).unwrap();
        assert!(!is_newcomer(&first));
        assert_eq!(first.group.raft().last(), EntryId::new(1, 2));
        assert!(!is_pristine(&first.group), "an entry that isn't applied may be a command");
        let own = first.own.clone();
        drop(first);
        // The node is a member now, so `--join` doesn't make it join another cluster.
        let again = start(temp.path(), &["--join", "b:1"]).unwrap();
        assert_eq!((again.own.node, again.own.cluster), (own.node, own.cluster));
    }

    #[test]
    fn bootstrap_never_forbids_a_new_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("data");
        let error = start(&dir, &["--bootstrap", "never"]).err().unwrap();
        assert!(error.to_string().contains("--join"), "{error}");
        assert!(!dir.exists(), "the directory wasn't created");
        start(&dir, &["--bootstrap", "never", "--join", "b:1"]).unwrap();
    }

    #[test]
    fn a_joining_node_keeps_its_identity_and_creates_no_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let first = start(temp.path(), &["--join", "b:1"]).unwrap();
        assert!(is_newcomer(&first));
        assert!(first.group.raft().membership().is_empty());
        let node = first.own.node;
        drop(first);
        let again = start(temp.path(), &["--join", "b:1"]).unwrap();
        assert!(is_newcomer(&again));
        assert_eq!(again.own.node, node, "the cluster may have this identity in its log");
        drop(again);
        let error = start(temp.path(), &[]).err().unwrap();
        assert!(matches!(error, StartError::Unjoined(_)), "{error}");
    }

    /// Otherwise it would write a first entry that names only itself, and serve alone.
    #[test]
    fn a_bootstrapping_node_that_is_killed_before_its_journal_exists_asks_again() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, args) = (temp.path().join("data"), ["--join", "a:1,b:1"]);
        let Unjoined { disk, identity, .. } = start(&dir, &args).unwrap().unjoined.unwrap();
        Identity { cluster: Some(ClusterId(9)), founder: true, ..identity }.save(&disk).unwrap();
        drop(disk);
        let again = start(&dir, &args).unwrap();
        assert!(is_newcomer(&again));
        let mut voters = Membership::default();
        voters.insert(again.own.node, Member::test("a", true));
        voters.insert(NodeId(2), Member::test("b", true));
        let settings = config(&dir, &["--segment-bytes", "64kb"]);
        drop((
            again.disk,
            found(&settings, again.unjoined.unwrap(), ClusterId(8), &voters, Format::V2).unwrap(),
        ));
        assert_eq!(*start(&dir, &args).unwrap().group.raft().membership(), voters);
        assert_eq!(stored_identity(&dir).unwrap().format, Format::V2);
    }

    #[test]
    fn a_rebuild_renames_the_old_directory_once() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("data");
        let args = ["--join", "b:1", "--rebuild"];
        let old = start(&dir, &[]).unwrap().own.node;
        let rebuilt = start(&dir, &args).unwrap();
        assert!(is_newcomer(&rebuilt) && rebuilt.own.rebuild);
        let node = rebuilt.own.node;
        assert_ne!(node, old, "a rebuilt node needs a new identity");
        drop(rebuilt);
        // The rebuild was interrupted before the node had joined, so it continues.
        assert_eq!(start(&dir, &args).unwrap().own.node, node);
        let aside = StdDisk::open(temp.path().join("data.old-1")).unwrap();
        assert_eq!(Identity::load(&aside).unwrap().unwrap().node, old);
        assert!(!temp.path().join("data.old-2").exists());
    }

    #[test]
    fn a_crash_right_after_the_data_was_set_aside_keeps_the_role() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, flag) = (temp.path().join("data"), ["--join", "b:1", "--rebuild"]);
        let start = |args: &[&str]| rebuild::open(&mut config(&dir, args)).unwrap().0.own;
        start(&[]);
        rebuilt::note_role(&dir, true).unwrap();
        set_aside::put_aside(&dir, &[]).unwrap();
        assert!(start(&flag).read_replica);
    }

    #[test]
    fn the_noted_role_is_kept_until_the_rebuild_is_over() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("data");
        let start = || rebuild::open(&mut config(&dir, &[])).unwrap().0.own;
        start();
        rebuilt::note_role(&dir, true).unwrap();
        assert!(start().read_replica, "the leader may have removed this node already");
        rebuild::mark(&config(&dir, &[])).unwrap();
        assert!(!start().read_replica);
    }

    #[test]
    fn a_rebuilt_node_asks_for_no_rebuild_until_a_start_without_the_flag() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, flag) = (temp.path().join("data"), ["--join", "b:1", "--rebuild"]);
        let asks = |args: &[&str]| rebuild::open(&mut config(&dir, args)).unwrap().1;
        assert!(!asks(&[]) && asks(&flag));
        rebuild::mark(&config(&dir, &flag)).unwrap();
        assert!(!asks(&flag) && !asks(&flag));
        assert!(!asks(&[]) && asks(&flag));
    }

    /// Otherwise a node whose directory is a mounted volume couldn't be rebuilt ("device or
    /// resource busy").
    #[test]
    fn files_are_moved_out_of_a_directory_that_cannot_be_renamed() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::create_dir(temp.path().join("lost+found")).unwrap();
        // A path that ends in `..` can't be renamed.
        let dir = temp.path().join("lost+found").join("..");
        let args = ["--join", "b:1", "--rebuild"];
        for round in 1..=2 {
            let old = start(&dir, &[]).unwrap().own.node;
            let node = start(&dir, &args).unwrap().own.node;
            assert_ne!(node, old);
            assert_eq!(start(&dir, &args).unwrap().own.node, node, "interrupted");
            let aside = StdDisk::open(dir.join(format!("old-{round}"))).unwrap();
            assert_eq!(Identity::load(&aside).unwrap().unwrap().node, old);
            std::fs::remove_file(dir.join(Identity::NAME)).unwrap();
            assert_eq!(KeyFile::load(&dir).unwrap().unwrap().ring.keys.len(), 1);
            std::fs::remove_file(dir.join(key_file::NAME)).unwrap();
        }
    }

    #[test]
    #[cfg(unix)]
    fn what_belongs_to_a_volume_counts_as_empty_and_is_left_alone() {
        use std::os::unix::fs::PermissionsExt;

        for name in ["lost+found", ".snapshot", ".zfs", ".DS_Store"] {
            let temp = tempfile::tempdir().unwrap();
            let (dir, found) = (temp.path(), temp.path().join(name));
            std::fs::create_dir(&found).unwrap();
            std::fs::set_permissions(&found, PermissionsExt::from_mode(0o755)).unwrap();
            drop(start(dir, &[]).unwrap());
            set_aside::move_aside(dir, &[]).unwrap();
            assert_eq!(found.metadata().unwrap().permissions().mode() & 0o777, 0o755, "{name}");
            std::fs::write(dir.join(".profile"), "").unwrap();
            assert!(matches!(start(dir, &[]), Err(StartError::Occupied(..))), "{name}");
        }
    }

    /// Otherwise the link itself would be renamed, and the new journal would be on the small disk
    /// that holds the link.
    #[test]
    #[cfg(unix)]
    fn a_rebuild_keeps_a_link_to_the_data_directory() {
        let temp = tempfile::tempdir().unwrap();
        let (disk, dir) = (temp.path().join("disk"), temp.path().join("data"));
        std::fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, &dir).unwrap();
        drop(start(&dir, &[]).unwrap());
        drop(start(&dir, &["--join", "b:1", "--rebuild"]).unwrap());
        assert!(dir.is_symlink() && disk.join(Identity::NAME).exists());
    }

    #[test]
    #[cfg(unix)]
    fn files_that_flags_name_stay_in_the_data_directory() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, link) = (temp.path().join("data"), temp.path().join("link"));
        std::fs::create_dir_all(dir.join("v1")).unwrap();
        let files = ["log", "log.1", "v1/password"].map(|name| dir.join(name));
        files.iter().for_each(|file| std::fs::write(file, "secret").unwrap());
        std::os::unix::fs::symlink("v1", dir.join("current")).unwrap();
        std::os::unix::fs::symlink("data/current/password", &link).unwrap();
        let [log, password] = [&files[0], &link].map(|path| path.to_str().unwrap());
        let args = ["--log-file", log, "--password-file", password, "--join=b:1", "--rebuild"];
        assert!(matches!(start(&dir, &args[..2]), Err(StartError::Occupied(..))));
        drop(start(&dir, &args[..4]).unwrap());
        std::fs::write(dir.join("log-time"), "").unwrap();
        assert!(is_newcomer(&start(&dir, &args).unwrap()));
        assert!(files.iter().all(|file| file.exists()) && dir.join("old-1/log-time").exists());
    }

    #[test]
    fn a_node_that_lacks_its_password_restarts_but_does_not_bootstrap() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, log) = (temp.path(), temp.path().join("cached.log"));
        std::fs::write(&log, "").unwrap();
        let args = ["--log-file", log.to_str().unwrap(), "--user=admin"];
        let refusal = || start(dir, &args).err().unwrap().to_string();
        assert!(refusal().contains("no authentication"));
        assert!(!config(dir, &["--user=admin", "--join=a:1,b:1"]).bootstrap);
        drop(start(dir, &args[..2]).unwrap());
        let Started { own, disk, .. } = start(dir, &args).unwrap();
        let journal = crate::wal::Config::new(own.node, own.cluster.unwrap());
        storage::backup::plant_journal(&disk, journal).unwrap();
        drop(disk);
        assert!(refusal().contains("no authentication") && log.exists());
        let Started { own, disk, .. } = start(dir, &args[..2]).unwrap();
        drop((
            from_backup::found_cluster(&config(dir, &args[..2]), &disk, own.node, 7).unwrap(),
            disk,
        ));
        assert!(!is_newcomer(&start(dir, &args).unwrap()) && log.exists());
    }

    #[test]
    fn each_start_knows_that_the_cluster_has_authentication() {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("password");
        std::fs::write(&file, "secret").unwrap();
        let password = ["--password-file", file.to_str().unwrap()];
        for args in [&password[..], &[], &["--join", "b:1", "--rebuild"]] {
            assert!(start(&temp.path().join("closed"), args).unwrap().requires_login());
        }
        assert!(!start(&temp.path().join("open"), &[]).unwrap().requires_login());
    }

    #[test]
    fn the_directory_of_another_program_is_left_alone() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join("raft.db"), "").unwrap();
        for args in [&[][..], &["--join", "b:1", "--rebuild"]] {
            let error = rebuild::open(&mut config(temp.path(), args)).err().unwrap();
            assert!(error.to_string().contains("hraftd"), "{error}");
            assert_eq!(names_in(temp.path()).unwrap(), ["raft.db"]);
        }
    }

    #[test]
    fn a_full_disk_is_explained() {
        let error = StartError::from(WalError::Full { file: "data/journal-next.tmp".to_owned() });
        let error = error.to_string();
        for part in
            ["disk is full", "data/journal-next.tmp", "some disk space", "6 MiB", "--segment-bytes"]
        {
            assert!(error.contains(part), "no {part:?} in {error:?}");
        }
    }
}
