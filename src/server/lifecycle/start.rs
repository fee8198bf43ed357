//! Carries out the plan of a start: opens the data directory, and builds the group from it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::directory;
use super::from_backup::Seed;
use super::handle::is_only_member;
use crate::fsm::{Fsm, Limits};
use crate::os;
use crate::raft::{self, ClusterId, Member, Membership, NodeId, Raft, Recovered};
use crate::replica::group::{self, Group, KeyChange, KeyRing, Peer};
use crate::replica::lifecycle::machine::Beginning;
use crate::replica::lifecycle::plan::{
    Contents, Directory, DiscoverySettings, Plan, StartFlags, StartRefusal, Way, plan_start,
};
use crate::replica::storage;
use crate::replica::storage::backup::{SEED, UNFINISHED_SEED};
use crate::replica::storage::open::open_with_reader;
use crate::request::security::PasswordHash;
use crate::server::config::Settings;
use crate::server::config::credentials::Credentials;
use crate::server::disk::discard::{await_discarded, discard, free_bytes};
use crate::server::disk::history::Keeper;
use crate::server::disk::journal::{Unjoined, wal_config};
use crate::server::disk::key_file::KeyFile;
use crate::server::disk::set_aside::keys_set_aside;
use crate::server::disk::start_record;
use crate::server::disk::{acknowledged_file, clock_file, permissions, read_ahead, read_progress};
use crate::server::error::StartError;
use crate::server::system::{memory, platform};
use crate::util::address;
use crate::util::format::{Format, Program, Secret};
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
    /// What the state machine of the node's life begins with.
    pub(in crate::server) beginning: Beginning,
}

/// Opens the data directory. If it is empty, the node creates a cluster of its own, or becomes a
/// node that asks to join another one.
pub fn open(settings: &Settings) -> Result<Started, StartError> {
    let found = directory::inspect(settings).map_err(unusable(settings))?;
    carry_out(settings, &found, plan_start(&start_flags(settings), &found))
}

pub(super) fn start_flags(settings: &Settings) -> StartFlags {
    StartFlags {
        name: settings.name.clone(),
        join: settings.join.clone(),
        rebuild: settings.rebuild,
        repair: settings.repair,
        bootstrap: settings.bootstrap,
        read_replica: settings.read_replica,
        has_password: settings.credentials.is_some(),
        is_self_starting: settings.is_self_starting(),
        expects_other_machines: settings.expects_other_machines(),
    }
}

/// Takes the steps that were planned for the directory as it was `found`: cleans it up, locks it,
/// and loads the identity, the node keys and the data. `way` says whether the node resumes, creates
/// a cluster, joins one or restores one. `discovery` says how it then finds its cluster.
pub(super) fn carry_out(
    settings: &Settings,
    found: &Directory,
    Plan { cleanups, way, discovery }: Plan,
) -> Result<Started, StartError> {
    let unusable = unusable(settings);
    for cleanup in cleanups {
        directory::clean_up(settings, cleanup).map_err(unusable)?;
    }
    let way = way.map_err(|refusal| explain_refusal(settings, refusal))?;

    let calls = SystemCalls { discard, await_discarded, free_bytes, ..platform::file_calls() };
    let disk = StdDisk::open_with(&settings.data_dir, calls).map_err(unusable)?;
    let identity = take_identity(settings, &disk, way, &found.contents)?;
    let is_bootstrapping = identity.founder && !identity.has_journal;
    if is_bootstrapping {
        settings.check_may_bootstrap()?;
    }
    let keys = match way {
        Way::Restore => KeyFile::default(),
        _ => load_keys(settings, &disk, &identity, &discovery).map_err(unusable)?,
    };
    permissions::restrict(&settings.data_dir);

    let beginning = Beginning {
        flags: start_flags(settings),
        discovery,
        way,
        node: identity.node,
        cluster: identity.cluster,
        remembers_members: !keys.addresses.is_empty(),
    };
    let mut started = load(settings, disk, identity, keys, beginning)?;
    add_provisional_key(&mut started).map_err(unusable)?;

    let Beginning { discovery, cluster, .. } = &started.beginning;
    // A node without a cluster has no data to replace. The mark keeps `--rebuild` from replacing
    // the data that it is about to copy, at its next start.
    if discovery.wants_rebuild && cluster.is_none() && !found.is_rebuilt {
        directory::mark_rebuilt(settings).map_err(unusable)?;
    }
    log_start(&started);
    Ok(started)
}

/// Stores the key with which a member of format 1 connects to the others.
fn add_provisional_key(Started { group, keys, disk, .. }: &mut Started) -> io::Result<()> {
    let has_cluster = group.config().cluster.is_some();
    if has_cluster && keys.ring.add_provisional_key(group.latest_format()) {
        let explain = |error| io::Error::other(format!("cannot store a node key: {error}"));
        keys.save(disk).map_err(explain)?;
    }
    Ok(())
}

/// Loads or generates the identity, in a directory that is locked by now. `found` was read before
/// the lock was taken, so this fails if another process has changed the contents since. A new
/// identity is saved, except for a restore, which leaves the old files alone for now.
fn take_identity(
    settings: &Settings,
    disk: &StdDisk,
    way: Way,
    found: &Contents,
) -> Result<Identity, StartError> {
    let changed = || unusable(settings)(io::Error::other("it has just changed: start again"));
    match way {
        Way::Restore => {
            let file = settings.data_dir.join(SEED);
            Seed::read_checked(settings)
                .map_err(|error| StartError::Seed(file, error.to_string()))?;
            Ok(restored_identity(settings))
        }
        Way::Resume => {
            let stored = Identity::load(disk)?;
            stored.filter(|stored| found.identity() == Some(stored)).ok_or_else(changed)
        }
        Way::Create | Way::Join => {
            match directory::contents(settings, Some(disk))? {
                Contents::Empty => {}
                Contents::Node(old) if found.identity() == Some(&old) => log::info!(
                    "{}: this node was called {:?}, but has never joined a cluster, so it starts \
                     with a new identity",
                    settings.name,
                    old.name
                ),
                _ => return Err(changed()),
            }

            let mut identity = new_identity(settings);
            if way == Way::Create {
                identity.cluster = Some(ClusterId(platform::random_u128()));
                identity.founder = true;
            }
            identity.save(disk)?;
            Ok(identity)
        }
    }
}

/// Builds the group: from the journal if the node has a cluster, and otherwise with an empty state.
fn load(
    settings: &Settings,
    disk: StdDisk,
    identity: Identity,
    keys: KeyFile,
    beginning: Beginning,
) -> Result<Started, WalError> {
    let own = Peer {
        node: identity.node,
        cluster: identity.cluster,
        name: settings.name.clone(),
        client_address: settings.advertise.clone(),
        rebuild: beginning.discovery.is_rebuilding,
        // The event loop sets this after each turn.
        member: false,
        read_replica: beginning.discovery.joins_as_read_replica,
        program: Program::current(),
        run: settings.run,
        machine_limit_bytes: Some(settings.machine_limit_bytes),
    };
    let history = Keeper::start(&disk, settings.history);

    let mut journal = None;
    let mut unjoined = None;
    let (recovered, fsm, newest_snapshot) = if let Some(cluster) = identity.cluster {
        // The voters and the format matter only if this start writes the first entries of a new
        // cluster.
        let other_voters = Membership::default();
        let opened = recover(settings, &disk, identity, cluster, &other_voters, Format::NEWEST)?;
        journal = Some(opened.wal);
        (opened.recovered, opened.fsm, opened.newest_snapshot)
    } else {
        let segment_bytes = settings.segment_bytes;
        unjoined = Some(Unjoined { disk: disk.clone(), identity, segment_bytes });
        (Recovered::default(), Fsm::new(Limits::default()), None)
    };

    let mut config = group_config(settings, own.cluster);
    config.joins_as_read_replica = own.read_replica;
    let group = Group::new(config, build_raft(settings, own.node, recovered), fsm, newest_snapshot);
    Ok(Started { group, journal, unjoined, own, disk, keys, history, beginning })
}

fn log_start(Started { group, keys, beginning, .. }: &Started) {
    let Beginning { flags, discovery, cluster, .. } = beginning;
    let name = &flags.name;
    let addresses = if discovery.list.is_empty() { &keys.addresses } else { &discovery.list };
    if cluster.is_none() && !addresses.is_empty() {
        log::info!("{name}: looking for a cluster at {}", addresses.join(", "));
    }

    if cluster.is_some() && flags.rebuild && !discovery.wants_rebuild {
        log::warn!(
            "{name}: --rebuild is ignored, because this node has been rebuilt; take the flag or \
             CACHED_REBUILD out, so that it works again after the next start"
        );
    }

    if keys.ring.is_demanded && keys.ring.keys.is_empty() && !is_only_member(group) {
        log::warn!(
            "{name}: the file node-key is missing, so the members have to admit this node again; if \
             they have no leader or answer DENIED, copy the file from one of them, and if none has \
             it, run `cached new-node-key` on one"
        );
    }
}

/// Bootstraps a cluster with these voters, on a node that has no cluster yet.
pub fn found(
    settings: &Settings,
    Unjoined { disk, identity, .. }: Unjoined,
    cluster: ClusterId,
    voters: &Membership,
    format: Format,
) -> Result<(Wal<StdDisk>, Group), WalError> {
    let node = identity.node;
    let identity = Identity { cluster: Some(cluster), founder: true, ..identity };
    identity.save(&disk)?;

    let opened = recover(settings, &disk, identity, cluster, voters, format)?;
    Ok(first_group(settings, node, opened))
}

/// Builds the group of a node that has just bootstrapped its cluster.
pub(super) fn first_group(
    settings: &Settings,
    node: NodeId,
    opened: storage::Opened<StdDisk>,
) -> (Wal<StdDisk>, Group) {
    let storage::Opened { wal, recovered, fsm, newest_snapshot } = opened;
    let config = group_config(settings, Some(wal.cluster()));
    (wal, Group::new(config, build_raft(settings, node, recovered), fsm, newest_snapshot))
}

/// The settings of the group.
pub(super) fn group_config(settings: &Settings, cluster: Option<ClusterId>) -> group::Config {
    let hashed = |login: &Credentials| (login.user.clone(), PasswordHash::of(&login.password.0));
    let mut defaults = group::Config::new(settings.name.clone(), settings.memory.bytes);
    memory::headroom(settings.machine_limit_bytes).fit_group(&mut defaults);

    group::Config {
        cluster,
        sentinel_name: settings.sentinel_name.clone(),
        shard: settings.shard.clone(),
        requires_tls: settings.requires_peer_tls,
        cluster_port: settings.cluster_port,
        sentinel_port: settings.sentinel_port,
        has_read_replica_flag: settings.read_replica,
        joins_as_read_replica: settings.read_replica,
        request_timeout: settings.request_timeout,
        snapshot_log_bytes: settings.snapshot_log_bytes,
        memory: settings.memory,
        default_memory_bytes: settings.is_memory_default.then_some(settings.memory.bytes),
        machine_limit_bytes: settings.machine_limit_bytes,
        system_bytes: memory::system_bytes(),
        credentials: settings.credentials.as_ref().map(hashed),
        requirepass: settings.like_redis.as_ref().map(|_| requirepass(settings)),
        is_self_starting: settings.is_self_starting(),
        disabled_commands: settings.disabled_commands(),
        own_classes: settings.tunables.notified.unwrap_or_default(),
        has_certificate: settings.tls.as_ref().is_some_and(|tls| tls.serves_nodes()),
        clock_note: cluster.and_then(|_| clock_file::load(&settings.data_dir)),
        run: settings.run,
        evidence: acknowledged_file::load_own(&settings.data_dir).1,
        boot: os::boot_id(),
        built_ms: env!("RAFTCACHE_BUILT_MS").parse().expect("the build script has set a number"),
        interpreter: Some(crate::replica::group::Interpreter::new(Some(
            crate::server::system::uptime,
        ))),
        planted_panic: crate::server::system::panics::planted(),
        ..defaults
    }
}

fn requirepass(settings: &Settings) -> group::Requirepass {
    group::Requirepass {
        record: start_record::passwords_in(&settings.data_dir),
        salt: platform::random_u128(),
        is_contradicted: settings.is_password_contradicted(),
    }
}

/// This node as the only member of a new cluster.
pub(super) fn first_member(settings: &Settings) -> Member {
    Member {
        name: settings.name.clone(),
        peer_address: address::with_own_host(&settings.peer_advertise),
        client_address: address::with_own_host(&settings.advertise),
        voter: true,
    }
}

fn build_raft(settings: &Settings, node: NodeId, recovered: Recovered) -> Raft {
    let seed = platform::random_u128() as u64;
    let mut config =
        raft::Config { read_mode: settings.read_mode, ..raft::Config::new(node, seed) };
    memory::headroom(settings.machine_limit_bytes).fit_raft(&mut config);
    Raft::new(config, recovered, platform::now().time)
}

/// Returns the identity in a directory, if it has one that can be read. This creates nothing.
pub fn stored_identity(dir: &Path) -> Option<Identity> {
    if !dir.join(Identity::NAME).exists() {
        return None;
    }
    let disk = StdDisk::open(dir).ok()?;
    Identity::load(&disk).ok()?
}

/// Generates the node key of a new cluster.
pub fn first_ring(settings: &Settings, cluster: ClusterId) -> KeyRing {
    let is_closed = settings.credentials.is_some();
    let mut ring =
        KeyRing { cluster: cluster.0, is_demanded: true, is_closed, ..KeyRing::default() };

    // Turning authentication on requires a new key. This one is new enough, and another would hold
    // up joins.
    let epoch = if is_closed { storage::open::FIRST_USER_INDEX } else { 0 };
    ring.change(KeyChange::Draw(epoch), 0, platform::random_key());
    ring
}

/// Loads the node keys. A bootstrapping node generates one before it writes its first entry, and a
/// rebuilt node takes those of its old directory.
fn load_keys(
    settings: &Settings,
    disk: &StdDisk,
    identity: &Identity,
    discovery: &DiscoverySettings,
) -> io::Result<KeyFile> {
    let is_ours =
        |file: &KeyFile| identity.cluster.is_none_or(|cluster| cluster.0 == file.ring.cluster);
    if let Some(file) = KeyFile::load(&settings.data_dir)?.filter(is_ours) {
        return Ok(file);
    }

    let cluster = identity.cluster.map_or(0, |cluster| cluster.0);
    let ring = KeyRing::without_keys(cluster, identity.format);
    let mut file = KeyFile { ring, ..KeyFile::default() };
    if identity.founder && !identity.has_journal {
        file.ring = first_ring(settings, ClusterId(file.ring.cluster));
    } else if discovery.is_rebuilding
        && let Some(old) = keys_set_aside(&settings.data_dir)
    {
        file = old;
    } else {
        return Ok(file);
    }
    file.save(disk)?;
    Ok(file)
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
        secret: Secret(platform::random_u128()),
        users: group_config(settings, Some(cluster)).founding_changes(),
    };
    read_progress::log_during(&settings.name, disk, || {
        let voters = voters.clone();
        open_with_reader(
            disk,
            &mut identity,
            journal,
            first_entries,
            voters,
            read_ahead::push_blocks,
        )
    })
}

/// Generates the identity of a node that has no cluster yet.
pub(super) fn new_identity(settings: &Settings) -> Identity {
    Identity {
        node: NodeId(platform::random_u128()),
        cluster: None,
        founder: false,
        has_journal: false,
        format: Format::V1,
        name: settings.name.clone(),
    }
}

/// Generates the identity of a node with a seed. Of several such nodes, the one with the smallest
/// becomes the first voter, so the highest bit puts read replicas last.
pub(super) fn restored_identity(settings: &Settings) -> Identity {
    let identity = new_identity(settings);
    let highest_bit = u128::from(settings.read_replica) << 127;
    Identity { node: NodeId(highest_bit | (identity.node.0 >> 1)), ..identity }
}

fn explain_refusal(settings: &Settings, refusal: StartRefusal) -> StartError {
    let dir = settings.data_dir.clone();
    match refusal {
        StartRefusal::UnfinishedSeed => {
            let advice = "`cached restore` or `cached recover` hasn't finished: run it again, or \
                          delete this file";
            StartError::Seed(dir.join(UNFINISHED_SEED), advice.to_owned())
        }
        StartRefusal::SeedWithRebuild => {
            let advice = "start without --rebuild, or delete this file to rebuild the node";
            StartError::Seed(dir.join(SEED), advice.to_owned())
        }
        StartRefusal::OfAnotherProgram => StartError::OfAnotherProgram(dir),
        StartRefusal::Occupied(file) => StartError::Occupied(dir, file),
        StartRefusal::OtherName(theirs) => {
            StartError::OtherName { dir, theirs, ours: settings.name.clone() }
        }
        StartRefusal::Unjoined => StartError::Unjoined(dir),
        StartRefusal::ExpectsOtherMachines => StartError::ExpectsOtherMachines(dir),
        StartRefusal::Empty => match settings.check_may_bootstrap() {
            Ok(()) => StartError::Empty(dir),
            Err(missing_password) => missing_password.into(),
        },
    }
}

/// Returns the function that describes an error of the data directory for the operator.
pub(super) fn unusable(settings: &Settings) -> impl Fn(io::Error) -> StartError + Copy {
    |error| {
        let error = match error.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
                io::Error::new(error.kind(), "there is a file with this name, not a directory")
            }
            _ => error,
        };
        StartError::DataDir(settings.data_dir.clone(), error)
    }
}
