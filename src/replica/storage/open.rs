//! Opening the data directory of a member, and turning a new node's directory into one.

use super::snapshots::{PushBlocks, push_blocks, restore_with};
use crate::fsm::{Action, Fsm, Limits, Proposal};
use crate::raft::{
    ClusterId, DiskWrite, Entry, EntryId, HardState, Index, Member, Membership, Payload, Recovered,
    Term, WriteSeq,
};
use crate::replica::group::SnapshotInfo;
use crate::request::SecurityChange;
use crate::util::format::{Format, Secret};
use crate::wal::{self, Disk, DiskFile, Identity, Result, SnapshotReader, Wal};

/// The index of the entry that enables authentication, if a cluster is bootstrapped with a
/// password.
pub const FIRST_USER_INDEX: u64 = 3;

/// The opened data directory of a member.
pub struct Opened<D: Disk> {
    /// The journal.
    pub wal: Wal<D>,
    /// The hard state, the snapshot and the entries that consensus starts with.
    pub recovered: Recovered,
    /// The state in the newest valid snapshot, or an empty one.
    pub fsm: Fsm,
    /// The file of that snapshot. `None` if there is none.
    pub newest_snapshot: Option<SnapshotInfo>,
}

/// The data with which a new cluster is bootstrapped.
pub struct Founding {
    /// The initial member.
    pub member: Member,
    /// The cluster format.
    pub format: Format,
    /// The secret with which the names of keys are hashed.
    pub secret: Secret,
    /// The changes that make the first users.
    pub users: Vec<SecurityChange>,
}

/// Opens the journal of a member. If the node bootstraps the cluster and the journal is empty, it
/// gets its first entries from `founding`.
///
/// `identity` must name a cluster. It says which node and cluster the journal belongs to, and
/// whether it exists already; only the sizes are taken from `config`. When this returns, the
/// identity file says that the journal exists.
pub fn open<D: Disk>(
    disk: &D,
    identity: &mut Identity,
    config: wal::Config,
    founding: impl FnOnce() -> Founding,
) -> Result<Opened<D>> {
    open_with_voters(disk, identity, config, founding, Membership::default())
}

/// Does what [`open`] does. If it writes the first entries, they name these `voters` too.
pub fn open_with_voters<D: Disk>(
    disk: &D,
    identity: &mut Identity,
    config: wal::Config,
    founding: impl FnOnce() -> Founding,
    voters: Membership,
) -> Result<Opened<D>> {
    open_with_reader(disk, identity, config, founding, voters, push_blocks)
}

/// Does what [`open_with_voters`] does, with another way to read the blocks of the snapshot.
pub(crate) fn open_with_reader<D: Disk>(
    disk: &D,
    identity: &mut Identity,
    config: wal::Config,
    founding: impl FnOnce() -> Founding,
    voters: Membership,
    push_blocks: PushBlocks<D::File>,
) -> Result<Opened<D>> {
    let cluster = identity.cluster.expect("a member's identity names its cluster");
    let config =
        wal::Config { create: !identity.has_journal, ..owned_by(identity, cluster, config) };
    let restore = |reader: &mut _| restore(reader, push_blocks);
    let (mut wal, snapshot) = Wal::recover(disk.clone(), config, restore)?;
    let (snapshot, state) = snapshot.unzip();
    let mut recovered = super::tail::read(&wal, snapshot)?;

    if identity.founder && recovered == Recovered::default() {
        recovered = bootstrap(identity, founding(), voters, &mut wal)?;
        log::info!("{}: bootstrapped the new cluster {cluster}", identity.name);
    }
    if !identity.has_journal {
        identity.has_journal = true;
        identity.save(disk)?;
    }

    let (fsm, newest_snapshot) = state.unzip();
    let fsm = fsm.unwrap_or_else(|| Fsm::new(Limits::default()));
    Ok(Opened { wal, recovered, fsm, newest_snapshot })
}

/// Makes a new node a member of `cluster`, permanently. It saves the cluster in the identity file,
/// creates the journal, and then saves that the journal exists. Each step is durable before the
/// next one. Only the sizes are taken from `config`.
pub fn adopt<D: Disk>(
    disk: &D,
    identity: &mut Identity,
    cluster: ClusterId,
    config: wal::Config,
) -> Result<Wal<D>> {
    identity.cluster = Some(cluster);
    identity.founder = false;
    identity.save(disk)?;

    let config = wal::Config { create: true, ..owned_by(identity, cluster, config) };
    let (wal, _empty) = Wal::open(disk.clone(), config)?;

    identity.has_journal = true;
    identity.save(disk)?;
    Ok(wal)
}

/// The settings for the journal of this node. Only the sizes are taken from `config`.
fn owned_by(identity: &Identity, cluster: ClusterId, config: wal::Config) -> wal::Config {
    wal::Config { node: identity.node, cluster, ..config }
}

/// Restores the state from a snapshot file, and describes that file.
fn restore<F: DiskFile>(
    reader: &mut SnapshotReader<F>,
    push_blocks: PushBlocks<F>,
) -> Result<(Fsm, SnapshotInfo)> {
    log::info!("loading the snapshot at {}: {} bytes", reader.meta().last, reader.size_bytes());
    let fsm = restore_with(reader, push_blocks)?;
    Ok((fsm, SnapshotInfo { last: reader.meta().last, size_bytes: reader.size_bytes() }))
}

/// Writes the first entries of a new cluster: its members, then its format, secret and users.
fn bootstrap<D: Disk>(
    identity: &mut Identity,
    founding: Founding,
    mut membership: Membership,
    wal: &mut Wal<D>,
) -> Result<Recovered> {
    let Founding { member, format, secret, users } = founding;
    membership.insert(identity.node, member);
    let first = Entry { id: EntryId::new(1, 1), payload: Payload::Membership(membership) };
    let payload = Payload::Format { format, secret: Some(secret) };
    let mut entries = vec![first, Entry { id: EntryId::new(1, 2), payload }];
    for (change, index) in users.into_iter().zip(FIRST_USER_INDEX..) {
        let proposal = Proposal { stamp_ms: 0, action: Action::Secure { change, by: None } };
        let payload = Payload::Command(proposal.encode());
        entries.push(Entry { id: EntryId::new(1, index), payload });
    }

    // Without the mark in the identity, an older version would take the format's entry for damage.
    identity.format = format;
    identity.save(wal.disk())?;

    let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    let write = DiskWrite { seq: WriteSeq(0), hard_state, base: None, entries: entries.clone() };
    wal.write_and_sync(&[write])?;
    Ok(Recovered { hard_state, entries, ..Recovered::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faulty_disk::FaultyDisk;
    use crate::raft::{NodeId, SnapshotMeta};
    use crate::wal::{SnapshotWriter, snapshot_file};

    const CLUSTER: ClusterId = ClusterId(9);

    fn identity(cluster: Option<ClusterId>, founder: bool, has_journal: bool) -> Identity {
        Identity {
            node: NodeId(7),
            cluster,
            founder,
            has_journal,
            name: "a".to_owned(),
            format: Format::V1,
        }
    }

    fn initial_member() -> Identity {
        identity(Some(CLUSTER), true, false)
    }

    /// Sizes that suit a test. The node and the cluster in it are ignored.
    fn config() -> wal::Config {
        wal::Config { segment_bytes: 1 << 20, ..wal::Config::new(NodeId(1), ClusterId(1)) }
    }

    fn founding() -> Founding {
        let peer_address = "a:2".to_owned();
        let client_address = "a:1".to_owned();
        let member = Member { name: "a".to_owned(), peer_address, client_address, voter: true };
        Founding { member, format: Format::V2, secret: Secret(5), users: Vec::new() }
    }

    fn start(disk: &FaultyDisk, identity: &mut Identity) -> Result<Opened<FaultyDisk>> {
        open(disk, identity, config(), founding)
    }

    #[test]
    fn the_journal_of_an_initial_member_gets_its_first_entries_once() {
        let disk = FaultyDisk::default();
        let mut identity = initial_member();
        let first = start(&disk, &mut identity).unwrap().recovered;
        let payload = Payload::Format { format: Format::V2, secret: Some(Secret(5)) };
        assert_eq!(first.entries[1..], [Entry { id: EntryId::new(1, 2), payload }]);
        assert_eq!(identity.format, Format::V2);
        assert_eq!(Identity::load(&disk).unwrap().unwrap(), identity);

        let again =
            open(&disk, &mut identity, config(), || panic!("the log has its first entry already"))
                .unwrap();
        assert_eq!(again.recovered, first);
    }

    #[test]
    fn a_missing_journal_is_not_created_again() {
        let disk = FaultyDisk::default();
        let mut identity = initial_member();
        drop(start(&disk, &mut identity).unwrap());
        disk.remove("journal-0000000000000001").unwrap();

        let mut identity = Identity::load(&disk).unwrap().unwrap();
        let error = start(&disk, &mut identity).err().unwrap().to_string();
        assert!(error.contains("the write-ahead log is missing"), "{error}");
    }

    /// A node may be killed after it has joined a cluster, before its journal has an entry. If it
    /// took itself for the initial member then, there would be two clusters with the same id.
    #[test]
    fn a_node_that_has_joined_a_cluster_bootstraps_none() {
        for has_journal in [false, true] {
            let disk = FaultyDisk::default();
            let mut identity = identity(Some(CLUSTER), false, has_journal);
            if has_journal {
                let config = wal::Config { create: true, ..owned_by(&identity, CLUSTER, config()) };
                Wal::open(disk.clone(), config).unwrap();
            }
            let opened = start(&disk, &mut identity).unwrap();
            assert_eq!(opened.recovered, Recovered::default());
            assert_eq!(opened.wal.cluster(), CLUSTER);
        }
    }

    /// The next start would refuse a journal whose cluster the identity file doesn't name, and a
    /// missing journal that should exist.
    #[test]
    fn each_step_of_joining_a_cluster_is_durable_before_the_next() {
        let disk = FaultyDisk::default();
        let adopt = || adopt(&disk, &mut identity(None, false, false), CLUSTER, config());
        let belongs = || {
            let found = Identity::load(&disk).unwrap().unwrap();
            (found.cluster, found.founder, found.has_journal)
        };

        // The journal can't be created beside a snapshot, so this stops after the first step.
        let snapshot = snapshot_file::name(EntryId::new(1, 1));
        disk.create(&snapshot).unwrap();
        assert!(adopt().is_err());
        assert_eq!(belongs(), (Some(CLUSTER), false, false));

        disk.remove(&snapshot).unwrap();
        adopt().unwrap();
        assert_eq!(belongs(), (Some(CLUSTER), false, true));
    }

    /// Writes a snapshot at `index` whose state has `applied` as its last index. With `None`, the
    /// file is intact but doesn't hold a valid state.
    fn take_snapshot(wal: &mut Wal<FaultyDisk>, index: u64, applied: Option<u64>) {
        let mut head = Vec::new();
        if let Some(applied) = applied {
            let mut fsm = Fsm::new(Limits::default());
            for index in 1..=applied {
                fsm.apply_non_command(index);
            }
            fsm.begin_snapshot().encode(&mut head);
        }

        let last = EntryId::new(1, index);
        let meta = SnapshotMeta { last, membership: Membership::default() };
        let mut writer = SnapshotWriter::create(wal.disk(), wal.cluster(), &meta, &head).unwrap();
        writer.finish(last.index).unwrap();
        wal.snapshot_taken(last).unwrap();
    }

    #[test]
    fn a_snapshot_without_a_valid_state_is_skipped() {
        for (newest_snapshot, used) in [(Some(3), 3), (Some(4), 2), (None, 2)] {
            let disk = FaultyDisk::default();
            let mut identity = initial_member();
            let mut wal = start(&disk, &mut identity).unwrap().wal;
            let hard_state = HardState { term: Term(1), vote: None, commit: Index(4) };
            let noop = |index| Entry { id: EntryId::new(1, index), payload: Payload::Noop };
            let entries = (3..=4).map(noop).collect();
            wal.write_and_sync(&[DiskWrite { seq: WriteSeq(1), hard_state, base: None, entries }])
                .unwrap();

            take_snapshot(&mut wal, 2, Some(2));
            take_snapshot(&mut wal, 3, newest_snapshot);
            drop(wal);

            let opened = start(&disk, &mut identity).unwrap();
            let used = EntryId::new(1, used);
            assert_eq!(opened.fsm.applied(), used.index.0, "{newest_snapshot:?}");
            assert_eq!(opened.recovered.snapshot.unwrap().last, used);
            assert_eq!(opened.newest_snapshot.unwrap().last, used);
            assert_eq!(opened.wal.last(), EntryId::new(1, 4));
        }
    }
}
