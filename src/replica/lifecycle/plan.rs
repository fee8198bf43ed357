//! Plans the start of a process, from its flags and from what its data directory holds.
//!
//! Marker files carry a change that takes several steps across a crash:
//!
//! | marker | meaning | it ends when |
//! |---|---|---|
//! | `restored` | The *seed*: the data that `cached restore` or `cached recover` has prepared | the node has created or found the cluster with that data |
//! | `leaving` | An unused node has accepted an invitation. It holds the inviter's address | the next start has set the other files aside, and renames it to `invited` |
//! | `invited` | The address stands in for `--join` | the node is a member |
//! | `rebuilt` | The node has set its data aside, so it creates no cluster. Once it is a member, it ignores a `--rebuild` that was left in a service file | a member starts without that flag, or a seed is used |
//! | `role` | The role that the node had before its rebuild | `rebuilt` ends |

use crate::request::RebuildReason;
use crate::wal::Identity;

/// The flags that decide about a start.
#[derive(Debug, Clone, Default)]
pub struct StartFlags {
    pub name: String,
    pub join: Vec<String>,
    pub rebuild: bool,
    pub repair: bool,
    /// Whether `--bootstrap` is `auto`, and no intended password is missing.
    pub bootstrap: bool,
    pub read_replica: bool,
    pub has_password: bool,
    /// Whether the node has `bootstrap`, but no `--join` and no `--shard`.
    pub is_self_starting: bool,
    /// Whether its peer address is meant for other machines.
    pub expects_other_machines: bool,
}

/// The files of a data directory, other than its markers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Contents {
    #[default]
    Empty,
    /// It has the log of HashiCorp's Raft library.
    OfAnotherProgram,
    /// It has this file, but no identity.
    Stray(String),
    /// It has an identity that can't be read.
    Unreadable,
    Node(Identity),
}

impl Contents {
    pub fn identity(&self) -> Option<&Identity> {
        if let Self::Node(identity) = self { Some(identity) } else { None }
    }
}

/// What a data directory holds.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    pub contents: Contents,
    /// Whether peers have found that the contents are an old copy.
    pub is_rolled_back: bool,
    pub has_seed: bool,
    pub has_unfinished_seed: bool,
    /// The addresses in `leaving` and in `invited`.
    pub leaving: Option<String>,
    pub invited: Option<String>,
    pub is_rebuilt: bool,
    /// Whether `role` names a read replica; `None` without that file.
    pub was_read_replica: Option<bool>,
}

/// A change of the directory that an earlier process has left unfinished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cleanup {
    /// Set the files aside, and rename `leaving` to `invited`.
    FinishLeaving,
    /// Delete `rebuilt` and `role`.
    EndRebuild,
    /// Set the files of a bootstrap aside that has written no entry.
    DiscardBootstrap,
}

/// The way in which a node gets its identity and its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// It continues with its stored identity, which may have no cluster yet.
    Resume,
    /// It is new, and creates a cluster alone.
    Create,
    /// It is new, or has another name before it has joined, and looks for a cluster.
    Join,
    /// It has a seed, and stores nothing until it creates or joins a cluster.
    Restore,
}

/// The reason why a node doesn't start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartRefusal {
    UnfinishedSeed,
    SeedWithRebuild,
    OfAnotherProgram,
    /// The directory has this file, but no identity.
    Occupied(String),
    /// The directory belongs to the node of this name.
    OtherName(String),
    /// The node was started to join a cluster, and has no list any more.
    Unjoined,
    /// The node would create a cluster, and may not.
    Empty,
    /// The node would create a cluster, although it may have lost the disk of one with other machines.
    ExpectsOtherMachines,
}

/// The reason why a directory can't be opened as planned, if other data would mend that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// The identity, the log or a snapshot is damaged.
    Damage,
    /// The contents are unusable in another way.
    Other,
}

/// The settings of a running node that follow from its flags and its markers together.
#[derive(Debug, Clone, Default)]
pub struct DiscoverySettings {
    /// The addresses of `--join`, or else that of an inviter.
    pub list: Vec<String>,
    /// Whether the node takes the place of a member with its name, and so creates no cluster.
    pub is_rebuilding: bool,
    /// Whether the operator wants the data replaced. A member runs until a leader agrees.
    pub wants_rebuild: bool,
    pub joins_as_read_replica: bool,
}

impl DiscoverySettings {
    /// Whether nothing ties the node to other nodes.
    pub fn is_alone(&self) -> bool {
        self.list.is_empty() && !self.is_rebuilding
    }
}

/// The steps of a start.
#[derive(Debug, Clone)]
pub struct Plan {
    /// These come first, in this order.
    pub cleanups: Vec<Cleanup>,
    pub way: Result<Way, StartRefusal>,
    pub discovery: DiscoverySettings,
}

/// Plans a start: the changes of the directory that have to be finished first, how the node gets
/// its cluster, and the settings with which it then runs. It changes nothing on the disk.
pub fn plan_start(flags: &StartFlags, found: &Directory) -> Plan {
    // Each cleanup changes this copy as it will change the directory.
    let mut dir = found.clone();
    let mut cleanups = Vec::new();
    if dir.leaving.is_some() {
        cleanups.push(Cleanup::FinishLeaving);
        dir.invited = dir.leaving.take();
        dir.contents = Contents::Empty;
        dir.is_rolled_back = false;
        dir.has_unfinished_seed = false;
    }

    // A disk that was rolled back may have the marker, but still needs a rebuild.
    let is_rebuilt = dir.is_rebuilt && !dir.is_rolled_back;
    let identity = dir.contents.identity();
    let has_cluster = identity.is_some_and(|identity| identity.cluster.is_some());
    if is_rebuilt && has_cluster && !flags.rebuild {
        cleanups.push(Cleanup::EndRebuild);
        dir.was_read_replica = None;
    }

    // After a restore or a recovery, the cluster that a rebuild would copy is gone.
    let is_superseded = dir.has_seed;
    let follows_inviter = flags.join.is_empty() && !flags.rebuild && !dir.has_seed;
    let discovery = DiscoverySettings {
        list: if follows_inviter {
            Vec::from_iter(dir.invited.clone())
        } else {
            flags.join.clone()
        },
        is_rebuilding: flags.rebuild || (is_rebuilt && !has_cluster && !is_superseded),
        // After a rebuild, `--rebuild` counts as left over in a service file, and is ignored. That
        // doesn't apply to a node whose identity is lost or unreadable: it could never start as a
        // member, which is what deletes the marker `rebuilt`.
        wants_rebuild: flags.rebuild && !(is_rebuilt && identity.is_some()),
        joins_as_read_replica: dir.was_read_replica.unwrap_or(flags.read_replica),
    };

    // This node began to bootstrap a cluster, and stopped before it had a log. If it resumed, its
    // first entry would name only itself, and not the other nodes of its list. No other node knows
    // that cluster, so it can start again as an empty node.
    let is_half_bootstrapped = identity.is_some_and(|own| own.founder && !own.has_journal);
    if is_half_bootstrapped
        && !discovery.list.is_empty()
        && !dir.has_seed
        && !dir.has_unfinished_seed
    {
        cleanups.push(Cleanup::DiscardBootstrap);
        dir.contents = Contents::Empty;
    }

    Plan { cleanups, way: choose_way(flags, dir, &discovery), discovery }
}

fn choose_way(
    flags: &StartFlags,
    dir: Directory,
    discovery: &DiscoverySettings,
) -> Result<Way, StartRefusal> {
    if dir.has_unfinished_seed {
        return Err(StartRefusal::UnfinishedSeed);
    }
    if dir.has_seed {
        return if discovery.is_rebuilding {
            Err(StartRefusal::SeedWithRebuild)
        } else {
            Ok(Way::Restore)
        };
    }

    match dir.contents {
        Contents::Empty if !discovery.is_alone() => Ok(Way::Join),
        Contents::Empty if flags.is_self_starting && flags.expects_other_machines => {
            Err(StartRefusal::ExpectsOtherMachines)
        }
        Contents::Empty if flags.bootstrap => Ok(Way::Create),
        Contents::Empty => Err(StartRefusal::Empty),
        Contents::OfAnotherProgram => Err(StartRefusal::OfAnotherProgram),
        // The files may belong to a member that has lost its identity. The cluster would remove that
        // member when this node joins under its name.
        Contents::Stray(name) => Err(StartRefusal::Occupied(name)),
        // A node without a cluster has no log, so it has stored neither an entry nor a vote. Its
        // identity may be in another node's log under the old name, so it gets a new one.
        Contents::Node(own) if own.name != flags.name && may_be_renamed(&own, discovery) => {
            Ok(Way::Join)
        }
        Contents::Node(own) if own.name != flags.name => Err(StartRefusal::OtherName(own.name)),
        // Another cluster may have this node in its log already.
        Contents::Node(own) if own.cluster.is_none() && discovery.is_alone() => {
            Err(StartRefusal::Unjoined)
        }
        // Opening an unreadable identity shows what is wrong with it.
        Contents::Node(_) | Contents::Unreadable => Ok(Way::Resume),
    }
}

/// A node that is rebuilding has to keep its name, by which it takes the place of a member.
fn may_be_renamed(own: &Identity, discovery: &DiscoverySettings) -> bool {
    own.cluster.is_none() && !discovery.list.is_empty() && !discovery.is_rebuilding
}

/// Returns the reason with which a node that can't start asks a leader whether it may set its data
/// aside. `None` if it has to exit.
pub fn plan_rebuild(
    flags: &StartFlags,
    discovery: &DiscoverySettings,
    defect: Defect,
) -> Option<RebuildReason> {
    if discovery.wants_rebuild {
        return Some(RebuildReason::Unusable);
    }
    (flags.repair && defect == Defect::Damage).then_some(RebuildReason::Damaged)
}
