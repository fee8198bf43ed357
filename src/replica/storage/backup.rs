//! Backups on the disk: checking one, and bootstrapping a new cluster from it.
//!
//! A backup is a snapshot file. `cached restore` and `cached recover` leave such a file, the
//! *seed*, in a data directory. They don't know the node's name and addresses, so the node
//! bootstraps the cluster itself, at its next start ([`found`]). A seed lists the members of the
//! old cluster, and the node has to wait until they have stopped.

use std::io::{BufRead, Read};

use super::replay::Replay;
use crate::fsm::serial::{MARGIN, most_entries_in};
use crate::fsm::{Fsm, Limits, Restore, SnapshotHead};
use crate::raft::{
    DiskWrite, EntryId, HardState, Index, Member, Membership, SnapshotMeta, Term, WriteSeq,
};
use crate::request::SecurityChange;
use crate::util::format::Format;
use crate::wal::stream::Stream;
use crate::wal::{
    self, Disk, DiskFile, Identity, Result, SnapshotReader, SnapshotWriter, Wal, WalError,
};

/// The name of the seed in a data directory.
pub const SEED: &str = "restored";

/// The name of the seed while it is written.
pub const UNFINISHED_SEED: &str = "restoring";

/// A backup that is read once, from its first byte to its last.
pub type Backup<R> = SnapshotReader<Stream<R>>;

/// Reads the header of a backup. Errors call it by this name.
pub fn open<R: Read + Send>(source: R, name: &str) -> Result<Backup<R>> {
    SnapshotReader::of_file(Stream::new(source), name.to_owned())
}

/// Refuses an intact file of another kind, which [`open`] would call damaged. It consumes nothing.
pub fn check_kind(source: &mut impl BufRead, name: &str) -> std::result::Result<(), String> {
    // The next read reports an error of the source.
    let start = source.fill_buf().unwrap_or_default();
    if start.starts_with(b"REDIS") || start.starts_with(b"VALKEY") {
        return Err(format!("{name} is an RDB file, and isn't a backup: use `cachecli import`"));
    }

    let tool = match start {
        [0x1f, 0x8b, ..] => "gzip",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "zstd",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "xz",
        [b'B', b'Z', b'h', ..] => "bzip2",
        _ => return Ok(()),
    };
    Err(format!("{name} is compressed: pipe it through `{tool} -dc`, and name - as the file"))
}

/// Describes an error for the operator. The usual text would advise to rebuild a node.
pub fn explain(error: &WalError) -> String {
    match error {
        WalError::Damaged { file, offset, what, .. } => {
            format!("{file} is damaged at byte {offset}, or isn't a backup: {what}")
        }
        WalError::Full { file } => format!("{file}: the disk is full; free space, and try again"),
        other => other.to_string(),
    }
}

/// Decodes what a backup or a seed holds besides its keys.
pub fn head_of<F: DiskFile>(reader: &SnapshotReader<F>) -> Result<SnapshotHead> {
    SnapshotHead::decode(reader.state().clone()).map_err(|error| reader.damaged(error))
}

/// Checks a backup by loading it, and stores it as the seed. Returns the state of the backup, which
/// has its users even if the seed doesn't keep them.
///
/// With `is_copy`, the seed lists no old members. So the new cluster doesn't wait until they have
/// stopped, and may run beside its original.
pub fn plant<D: Disk, F: DiskFile>(
    disk: &D,
    backup: &mut SnapshotReader<F>,
    is_copy: bool,
    keeps_users: bool,
) -> Result<Fsm> {
    let mut head = head_of(backup)?;
    if !keeps_users {
        head.remove_users();
    }
    let mut meta = backup.meta().clone();
    if is_copy {
        meta.membership = Membership::default();
    }

    let loading = Restore::new(backup.state().clone(), Limits::default());
    let mut loading = loading.map_err(|error| backup.damaged(error))?;
    let temporary = UNFINISHED_SEED.to_owned();
    let writer =
        SnapshotWriter::create_as(disk, temporary, backup.cluster(), &meta, &head.encoded());
    let mut writer = writer?.in_format(head.format);

    let load_and_store = || -> Result<Fsm> {
        while let Some(block) = backup.next_block()? {
            writer.write_block(&block)?;
            loading.push(block).map_err(|error| backup.damaged(error))?;
        }
        let fsm = loading.finish().map_err(|error| backup.damaged(error))?;
        writer.finish_as(SEED)?;
        Ok(fsm)
    };
    let copied = load_and_store();
    if copied.is_err() {
        writer.abandon();
    }
    copied
}

/// The name of a complete seed, until it is known that the disk has room for its copy.
const UNCHECKED_SEED: &str = "restored-unchecked.tmp";

/// What a new cluster writes beside its snapshot: its first segment of up to 2 MiB, and small files.
const BOOTSTRAP_BYTES: u64 = (2 << 20) + (64 << 10);

/// The bytes that the disk lacks to bootstrap a cluster from a seed of this size.
pub(crate) fn missing_for_bootstrap(disk: &impl Disk, seed_bytes: u64) -> u64 {
    disk.settle_free_bytes();
    (seed_bytes + BOOTSTRAP_BYTES).saturating_sub(disk.free_bytes().unwrap_or(u64::MAX))
}

/// Applies the whole journal of a stopped member, and stores the result as the seed. Entries that
/// the member doesn't know to be committed count too, because they may have been acknowledged.
///
/// If the seed doesn't fit, the member gives up its older snapshot. The next start copies the seed, if
/// necessary in place of the old files. Without room for that, this fails with [`WalError::Full`].
pub fn plant_journal<D: Disk>(disk: &D, config: wal::Config) -> Result<Fsm> {
    let cluster = config.cluster;
    let (mut wal, snapshot) = Wal::recover(disk.clone(), config, super::restore)?;
    let loaded = snapshot.as_ref().map(|(meta, _)| meta.last);

    let mut replay = Replay::new(snapshot);
    for entry in wal.tail() {
        replay.apply(entry?).map_err(|what| WalError::damaged(disk.path(""), 0, what))?;
    }

    // Loading the snapshot has shown that it is intact.
    let mut written = replay.write(disk, cluster, UNFINISHED_SEED, UNCHECKED_SEED);
    if matches!(written, Err(WalError::Full { .. }))
        && let Some(last) = loaded
    {
        wal.delete_all_before(last)?;
        written = replay.write(disk, cluster, UNFINISHED_SEED, UNCHECKED_SEED);
    }
    written?;

    // Only the file shows how well the data compresses.
    let path = || disk.path(SEED);
    let failure = |what| move |source| WalError::Io { what, file: path(), source };
    let seed_bytes = disk.size_of(UNCHECKED_SEED).map_err(failure("get the size"))?;
    if missing_for_bootstrap(disk, seed_bytes) > wal.occupied_bytes() {
        disk.remove(UNCHECKED_SEED).map_err(failure("remove"))?;
        return Err(WalError::Full { file: path() });
    }

    disk.rename(UNCHECKED_SEED, SEED).map_err(failure("rename"))?;
    disk.sync_dir().map_err(|source| WalError::Sync { file: path(), source })?;
    Ok(replay.fsm)
}

/// The index at which the log of a new cluster begins, if its seed ends at the serial number
/// `highest`, was last written at `written_ms`, and the wall clock shows `now_ms`.
///
/// Versions and lock tokens follow from log indexes, and none may be given out twice. The serial numbers
/// of all clusters stay behind the clock, so the clock alone exceeds them, and
/// also the numbers of every earlier restore.
pub fn first_index(highest: Index, written_ms: u64, now_ms: u64) -> Index {
    let by_clock = most_entries_in(now_ms);
    // Without a write, log time is still 0, and no version was given out.
    let age_ms = if written_ms == 0 { 0 } else { now_ms.saturating_sub(written_ms) };

    // Version 0.8 has restored clusters ahead of the clock. Half of the clock's rate still exceeds any
    // cluster's, and lets the clock catch up.
    let by_seed = highest.0.saturating_add(most_entries_in(age_ms) / 2);

    // A clock that is behind the seed can't tell how many entries were lost.
    let margin = if written_ms > now_ms { MARGIN } else { 0 };
    Index(by_seed.max(by_clock).saturating_add(margin))
}

/// The initial member of a cluster that is bootstrapped from a seed.
pub struct InitialMember {
    /// Its name and addresses.
    pub member: Member,
    /// The changes that make the first users, if the seed's user `default` was never changed.
    pub users: Vec<SecurityChange>,
    /// The settings of its journal, with its id and that of the new cluster.
    pub journal: wal::Config,
    /// The wall clock, in milliseconds since 1970.
    pub now_ms: u64,
}

/// Bootstraps a new cluster: writes its snapshot and its journal into a directory that has only the
/// seed. Returns the identity, which the caller has to save last, and the state at the first index.
pub fn found<D: Disk>(
    disk: &D,
    seed: &mut SnapshotReader<D::File>,
    InitialMember { member, users, journal, now_ms }: InitialMember,
) -> Result<(Identity, SnapshotHead)> {
    let mut head = head_of(seed)?;
    let highest = seed.meta().last.index.max(Index(head.last_serial()));
    let index = first_index(highest, head.written_ms(), now_ms);
    if !index.is_sane() {
        return Err(seed.damaged("its log index is too large"));
    }
    head.begin_new_cluster(index.0, now_ms, &users).map_err(|reason| {
        seed.damaged(format!(
            "the password doesn't fit ({reason}); restore it with --without-users"
        ))
    })?;

    let node = journal.node;
    let cluster = journal.cluster;
    let name = member.name.clone();
    let (mut wal, _empty) = Wal::open(disk.clone(), wal::Config { create: true, ..journal })?;

    let mut membership = Membership::default();
    membership.insert(node, member);
    let meta = SnapshotMeta { last: EntryId { term: Term(1), index }, membership };
    let mut writer =
        SnapshotWriter::create(disk, cluster, &meta, &head.encoded())?.in_format(head.format);
    while let Some(block) = seed.next_block()? {
        writer.write_block(&block)?;
    }
    writer.finish(index)?;

    // A start uses only the snapshots that the journal lists.
    let hard_state = HardState { term: Term(1), vote: None, commit: index };
    let write = DiskWrite { seq: WriteSeq(0), hard_state, base: Some(meta), entries: Vec::new() };
    wal.write_and_sync(&[write])?;

    let identity = Identity {
        node,
        cluster: Some(cluster),
        founder: true,
        has_journal: true,
        name,
        format: Format::NEWEST,
    };
    Ok((identity, head))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Users;
    use crate::faulty_disk::{Crash, FaultyDisk};
    use crate::fsm::{Action, Proposal};
    use crate::raft::{ClusterId, Entry, NodeId, Payload};
    use crate::replica::storage::{self, Founding};
    use crate::request::security::{LoginMode, PasswordHash};
    use crate::request::{Answer, Batch, Command, Condition, Expiry, Key, Reply};
    use crate::util::format::Secret;

    const DAY_MS: u64 = 86_400_000;
    const THEN_MS: u64 = 1_800_000_000_000;

    fn member(name: &str) -> Member {
        let peer_address = format!("{name}:2");
        let client_address = format!("{name}:1");
        Member { name: name.to_owned(), peer_address, client_address, voter: true }
    }

    fn journal(number: u128) -> wal::Config {
        let config = wal::Config::new(NodeId(number), ClusterId(number));
        wal::Config { segment_bytes: 1 << 20, ..config }
    }

    fn password(text: &str) -> Vec<SecurityChange> {
        vec![SecurityChange::administrator("default", PasswordHash::of(text.as_bytes()))]
    }

    /// The seed of a member whose log holds a session and three keys, none known to be committed.
    fn backup(format: Format, users: Vec<SecurityChange>) -> Vec<u8> {
        let disk = FaultyDisk::default();
        let mut identity = Identity {
            node: NodeId(1),
            cluster: Some(ClusterId(1)),
            founder: true,
            has_journal: false,
            name: "old".to_owned(),
            format: Format::V1,
        };
        let founding = || Founding {
            member: member("old"),
            format: format.max(Format::V2),
            secret: Secret(5),
            users,
        };
        let mut wal = storage::open(&disk, &mut identity, journal(1), founding).unwrap().wal;

        let ttls = [Expiry::Never, Expiry::AfterMs(DAY_MS), Expiry::AfterMs(3 * DAY_MS)];
        let sets = ["kept", "day", "days"].into_iter().zip(ttls).map(|(name, expiry)| {
            let batch = Batch::of(Command::Set {
                key: Key::new(name),
                value: "v".into(),
                expiry,
                condition: Condition::Always,
            });
            Action::Run { batch, session: None }
        });
        // A log of format 1 has no entry that names the format, so the writes replace that entry.
        let first_index = if format == Format::V1 { 2 } else { wal.last().index.0 + 1 };
        let entries = sets.chain([Action::OpenSession(0)]).zip(first_index..);
        let entries = entries.map(|(action, index)| {
            let payload = Payload::Command(Proposal { stamp_ms: THEN_MS, action }.encode());
            Entry { id: EntryId::new(2, index), payload }
        });

        let hard_state = HardState { term: Term(2), vote: None, commit: Index(0) };
        let write =
            DiskWrite { seq: WriteSeq(1), hard_state, base: None, entries: entries.collect() };
        wal.write_and_sync(&[write]).unwrap();
        drop(wal);

        assert_eq!(plant_journal(&disk, journal(1)).unwrap().sessions(), 1);
        disk.crash(Crash::Lost).content(SEED).unwrap().to_vec()
    }

    /// Restores a backup two days later, and opens the directory after a power cut.
    fn restored(backup: &[u8], keeps_users: bool, users: Vec<SecurityChange>) -> Fsm {
        let disk = FaultyDisk::default();
        plant(&disk, &mut open(backup, "backup").unwrap(), false, keeps_users).unwrap();
        let mut seed = SnapshotReader::of_file(disk.open(SEED).unwrap(), SEED.into()).unwrap();
        assert!(seed.meta().membership.by_name("old").is_some());

        let journal = journal(2);
        let now_ms = THEN_MS + 2 * DAY_MS;
        let initial_member =
            InitialMember { member: member("new"), users, journal: journal.clone(), now_ms };
        let (mut identity, _) = found(&disk, &mut seed, initial_member).unwrap();

        let opened = storage::open(&disk.crash(Crash::Lost), &mut identity, journal, || panic!());
        let opened = opened.unwrap();
        let members = opened.recovered.snapshot.unwrap().membership;
        assert!(members.iter().eq([(NodeId(2), &member("new"))]));
        opened.fsm
    }

    #[test]
    fn a_new_cluster_has_the_keys_that_have_not_expired_meanwhile() {
        for format in [Format::V1, Format::V2] {
            let fsm = restored(&backup(format, Vec::new()), true, Vec::new());
            let exists = ["kept", "day", "days"].map(|name| Command::Exists(Key::new(name)));
            let expected = [1, 0, 1].map(Answer::Integer).into();
            assert_eq!(fsm.query(&Batch::all(exists.into()), 0), Reply::Answers(expected));
            assert_eq!((fsm.format(), fsm.sessions()), (Format::NEWEST, 0));
            assert_eq!(fsm.applied(), ((THEN_MS + 2 * DAY_MS) / 1000) << 20);
        }
    }

    #[test]
    fn the_password_of_the_start_counts_only_if_the_seed_has_none() {
        let accepts = |users: &Users, text: &str| {
            assert_eq!(users.login_mode(), LoginMode::Required);
            users.log_in(b"default", PasswordHash::of(text.as_bytes())).is_ok()
        };
        let with_password = backup(Format::V2, password("old"));
        let without_password = backup(Format::V1, Vec::new());

        assert!(accepts(restored(&with_password, true, password("new")).users(), "old"));
        assert!(accepts(restored(&with_password, true, Vec::new()).users(), "old"));
        assert!(accepts(restored(&with_password, false, password("new")).users(), "new"));
        assert!(accepts(restored(&without_password, true, password("new")).users(), "new"));
        assert!(restored(&with_password, false, Vec::new()).users().is_initial());
    }

    #[test]
    fn the_requirement_of_tls_survives_the_removal_of_the_users() {
        let changes = [password("old"), vec![SecurityChange::RequireTls(true)]].concat();
        let backup = backup(Format::V2, changes);
        for (first, mode) in
            [(Vec::new(), Users::default().login_mode()), (password("new"), LoginMode::Required)]
        {
            let fsm = restored(&backup, false, first);
            assert_eq!((fsm.users().requires_tls, fsm.users().login_mode()), (true, mode));
        }
    }

    #[test]
    fn a_backup_with_any_damage_leaves_no_seed() {
        let intact = backup(Format::V2, password("old"));
        let flipped = (0..intact.len()).map(|at| {
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << (at % 8);
            bytes
        });
        let cut = (0..intact.len()).map(|length| intact[..length].to_vec());

        for bytes in flipped.chain(cut).chain([[&intact[..], b"\n"].concat()]) {
            let disk = FaultyDisk::default();
            let planted =
                open(&bytes[..], "f").and_then(|mut reader| plant(&disk, &mut reader, true, true));
            let error = explain(&planted.expect_err("the damage is noticed"));
            assert!(error.starts_with("f is damaged at byte"), "{error}");
            assert_eq!(disk.list().unwrap(), [""; 0]);
        }
    }

    #[test]
    fn a_later_restore_begins_higher_whichever_backup_it_takes() {
        // Each cluster's first serial number, and the time of that number.
        let mut clusters = vec![(2, THEN_MS), (most_entries_in(THEN_MS) + 2, THEN_MS)];
        let mut now_ms = THEN_MS;
        for (round, pause_ms) in
            [1000, 20_000, DAY_MS, 30 * DAY_MS].repeat(8).into_iter().enumerate()
        {
            now_ms += pause_ms;
            // Two restores follow each other, and the third goes back to an original cluster.
            let source = if round % 3 == 2 { round % 2 } else { clusters.len() - 1 };
            let (first, began_ms) = clusters[source];
            let age_ms = [0, (now_ms - began_ms) / 2][round % 2];
            let index = first_index(Index(first + age_ms), began_ms + age_ms, now_ms).0;

            // Each cluster has appended 100,000 entries a second.
            let last_serial = |&(first, began_ms): &(u64, u64)| first + 100 * (now_ms - began_ms);
            assert!(clusters.iter().all(|cluster| last_serial(cluster) < index), "round {round}");
            clusters.push((index + 2, now_ms));
        }
    }

    #[test]
    fn a_restore_keeps_a_margin_if_the_clock_is_behind_its_seed() {
        let by_clock = most_entries_in(THEN_MS);
        assert_eq!(first_index(Index(by_clock), THEN_MS, 0).0, by_clock + MARGIN);
        assert!(first_index(Index(500), THEN_MS, THEN_MS - 1).0 > by_clock + MARGIN / 2);

        let ahead = Index(by_clock + MARGIN);
        let [second, third] = [5, 6].map(|s| first_index(ahead, THEN_MS, THEN_MS + s * 1000).0);
        assert!(second > ahead.0 + (1 << 20) && third > second);
        let day_24_ms = THEN_MS + 24 * DAY_MS;
        let on_day_24 = first_index(ahead, THEN_MS, day_24_ms);
        assert!(first_index(ahead, THEN_MS, day_24_ms + DAY_MS) > on_day_24);
        assert!(first_index(on_day_24, day_24_ms, day_24_ms + DAY_MS).0 < by_clock + 3 * MARGIN);
        let in_2241_ms = 271 * 365 * DAY_MS;
        assert!(first_index(ahead, THEN_MS, in_2241_ms).0 < 1 << 53);
    }
}
