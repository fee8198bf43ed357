//! The identity file: which node and which cluster a data directory belongs to.
//!
//! ```text
//!  ┌────────────┬─────────┬─────────┬───────────┬────────────┬───────────┬──────┐
//!  │ "RAFTNODE" │ format  │ crc u32 │ node u128 │ joined u8  │ journal   │ name │
//!  │            │ u32     │         │           │ cluster    │ u8        │ u32… │
//!  └────────────┴─────────┴─────────┴───────────┴─u128───────┴───────────┴──────┘
//!   joined: 0 no cluster · 1 it bootstrapped the cluster · 2 it joined the cluster
//!   journal: 1 once the journal exists
//! ```
//!
//! The file is replaced by a rename, so a crash leaves either the old version or the new one. At
//! its first start, a node takes these steps, and each is durable before the next:
//!
//! 1. It saves its id before it contacts other nodes. Without this, a node could join a cluster,
//!    forget its id in a crash, and come back under the same name as another node.
//! 2. It saves its cluster, and whether it bootstrapped that cluster. Only then does its empty
//!    journal get a first entry. If a node that has joined the cluster wrote one, too, there would
//!    be two clusters with the same id.
//! 3. It creates the journal. [`Config::create`](super::Config::create) is set until step 4 is
//!    done.
//! 4. It saves that the journal exists. From now on, a missing journal is damage, not a first
//!    start.
//!
//! # Keeping older versions out
//!
//! Before a node stores anything of a higher cluster format, it marks its identity with that format
//! ([`Identity::mark`]). A version that doesn't read the format then stops and changes nothing.
//!
//! Version 0.1 would call a file with another format damaged and advise a rebuild. An operator who
//! did that on all machines would set all data aside. So `identity` always has format 1, and the
//! mark is in its name field: `a (format 2, needs 0.2 or later)`. Version 0.1 prints that as the
//! name of another node, and stops. The real identity is then in `identity-2`, whose checksum also
//! covers its format. That file is written first, and counts only once `identity` has the mark.

use std::sync::{Mutex, PoisonError};

use bytes::{BufMut, Bytes};

use super::disk::{Disk, DiskFile};
use super::error::{FileContext, Result, WalError};
use crate::raft::{ClusterId, NodeId};
use crate::util::encoding::{Malformed, Reader, put_bytes};
use crate::util::format::{Format, Stored};

const MAGIC: u64 = u64::from_le_bytes(*b"RAFTNODE");
const TEMPORARY: &str = "identity.tmp";

/// The file with the real identity, from format 2 on.
const SECOND_FILE: &str = "identity-2";

/// Begins the mark in the name field. No node has such a name, because names have no spaces.
const MARK: &str = " (format ";

/// Keeps the journal's thread and the snapshot thread from marking the identity at the same time.
static MARKING: Mutex<()> = Mutex::new(());

/// The longest name.
const NAME_LIMIT_BYTES: usize = 255;

/// The largest size of the file, in this format and in all later ones.
const LIMIT_BYTES: usize = 64 << 10;

/// The content of the identity file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The id that this data directory got when it was created.
    pub node: NodeId,
    /// The cluster that the node belongs to. `None` until it has joined one.
    pub cluster: Option<ClusterId>,
    /// Whether the node bootstrapped its cluster. False while it belongs to none.
    pub founder: bool,
    /// Whether the journal was created.
    pub has_journal: bool,
    /// The name that the operator has given to the node.
    pub name: String,
    /// The highest cluster format that files in the directory may have.
    pub format: Format,
}

impl Identity {
    /// The name of the file.
    pub const NAME: &str = "identity";

    /// Reads the file; `None` if the directory has none yet. What this returns is durable, even if
    /// the process that wrote it was killed before the sync.
    pub fn load<D: Disk>(disk: &D) -> Result<Option<Self>> {
        let Some(mut identity) = Self::read(disk, Self::NAME)? else { return Ok(None) };
        if identity.name.contains(MARK) {
            let real = Self::read(disk, SECOND_FILE)?.filter(|real| real.node == identity.node);
            let what = "the file is missing, or belongs to another node";
            identity = real.ok_or_else(|| WalError::damaged(disk.path(SECOND_FILE), 0, what))?;
        }

        disk.sync_dir().synced(|| disk.path(""))?;
        Ok(Some(identity))
    }

    /// Reads the node's id, for which one intact file of the two is enough.
    pub(crate) fn load_node<D: Disk>(disk: &D) -> Option<NodeId> {
        [Self::NAME, SECOND_FILE].iter().find_map(|name| {
            let identity = Self::read(disk, name).ok().flatten()?;
            Some(identity.node)
        })
    }

    /// Replaces the identity, durably.
    pub fn save<D: Disk>(&self, disk: &D) -> Result<()> {
        if !self.format.has(Stored::MarkedIdentity) {
            return self.write(disk, Self::NAME);
        }

        // The real identity has to be durable before the mark refers to it.
        self.write(disk, SECOND_FILE)?;
        let mark = format!("{MARK}{}, needs {})", self.format.0, self.format.readers());
        // Version 0.1 would take a longer name for damage.
        let length = self.name.floor_char_boundary(NAME_LIMIT_BYTES - mark.len());
        let name = [&self.name[..length], &mark].concat();
        Self { name, format: Format::V1, ..*self }.write(disk, Self::NAME)
    }

    /// Records durably that the directory may hold files of this format. The mark is never lowered.
    pub fn mark<D: Disk>(disk: &D, format: Format) -> Result<()> {
        if !format.has(Stored::MarkedIdentity) {
            return Ok(());
        }

        let _guard = MARKING.lock().unwrap_or_else(PoisonError::into_inner);
        match Self::load(disk)? {
            Some(identity) if identity.format >= format => Ok(()),
            Some(identity) => Self { format, ..identity }.save(disk),
            None => Err(WalError::damaged(disk.path(Self::NAME), 0, "the file is missing")),
        }
    }

    fn read<D: Disk>(disk: &D, name: &str) -> Result<Option<Self>> {
        let path = || disk.path(name);
        let Some(file) = disk.open(name).if_exists(path)? else { return Ok(None) };
        let size = file.size().at("get the size", path)?.min(1 + LIMIT_BYTES as u64);
        let mut bytes = vec![0; size as usize];
        file.read_at(0, &mut bytes).at("read", path)?;

        if !bytes.starts_with(&MAGIC.to_le_bytes()) {
            return Err(WalError::Foreign { file: path(), what: "is not a raftcache file".into() });
        }
        let damaged = |error| WalError::damaged(path(), 0, error);
        let (format, body) = checked_body(bytes.into()).map_err(damaged)?;
        if format > Format::NEWEST {
            return Err(WalError::TooNew { file: path(), format });
        }
        Self::decode(format, body).map(Some).map_err(damaged)
    }

    fn write<D: Disk>(&self, disk: &D, name: &str) -> Result<()> {
        let path = || disk.path(TEMPORARY);
        let file = disk.create(TEMPORARY).growing("create", path)?;
        file.write_at(0, &self.encode()).growing("write", path)?;
        file.sync_data().synced_growing(path)?;
        disk.rename(TEMPORARY, name).growing("rename", path)?;
        disk.sync_dir().synced(|| disk.path(""))
    }

    fn encode(&self) -> Vec<u8> {
        assert!(
            self.name.len() <= NAME_LIMIT_BYTES,
            "the server has checked the length of its name"
        );

        let mut body = Vec::new();
        body.put_u128_le(self.node.0);
        body.put_u8(match (self.cluster, self.founder) {
            (None, _) => 0,
            (Some(_), true) => 1,
            (Some(_), false) => 2,
        });
        body.put_u128_le(self.cluster.map_or(0, |cluster| cluster.0));
        body.put_u8(u8::from(self.has_journal));
        put_bytes(&mut body, self.name.as_bytes());

        let mut bytes = Vec::new();
        bytes.put_u64_le(MAGIC);
        bytes.put_u32_le(self.format.0.into());
        bytes.put_u32_le(checksum(self.format, &body));
        bytes.put_slice(&body);
        bytes
    }

    fn decode(format: Format, body: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(body);
        let node = NodeId(reader.u128()?);
        let joined = reader.u8()?;
        if joined > 2 {
            return Err(Malformed("the file has an unknown way to belong to a cluster"));
        }
        let cluster = ClusterId(reader.u128()?);
        let has_journal = reader.bool()?;
        let name = reader.string()?;
        reader.finish()?;

        let cluster = (joined > 0).then_some(cluster);
        let founder = joined == 1;
        Ok(Self { node, cluster, founder, has_journal, name, format })
    }
}

/// Returns the format and the body of a file whose checksum is right. The header is the same in all
/// formats, so that a later format can be told from damage.
fn checked_body(bytes: Bytes) -> Result<(Format, Bytes), Malformed> {
    let mut reader = Reader::new(bytes);
    let _magic = reader.u64()?;
    let format =
        u8::try_from(reader.u32()?).ok().map(Format).filter(|&format| format >= Format::OLDEST);
    let format = format.ok_or(Malformed("the file has an invalid format"))?;

    let crc = reader.u32()?;
    let body = reader.take(reader.remaining())?;
    if crc != checksum(format, &body) {
        return Err(Malformed("the checksum is wrong"));
    }
    Ok((format, body))
}

/// For format 1, this is the plain CRC-32 of the body.
fn checksum(format: Format, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(u32::from(format.0) - 1);
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faulty_disk::{Crash, FaultyDisk};

    fn identity(has_journal: bool) -> Identity {
        let cluster = has_journal.then_some(ClusterId(9));
        Identity {
            node: NodeId(7),
            cluster,
            founder: has_journal,
            has_journal,
            name: "alpha".to_owned(),
            format: Format::V1,
        }
    }

    #[test]
    fn a_crash_leaves_the_old_or_the_new_identity() {
        let disk = FaultyDisk::default();
        assert_eq!(Identity::load(&disk).unwrap(), None);
        identity(false).save(&disk).unwrap();
        let first = disk.operations();
        identity(true).save(&disk).unwrap();

        for at in 0..=disk.operations() {
            for crash in [Crash::Lost, Crash::Kept, Crash::Torn(1), Crash::Killed] {
                let image = disk.image(at, crash);
                let found = Identity::load(&image).unwrap();
                let old = (at < first && found.is_none()) || found == Some(identity(false));
                if at == disk.operations() {
                    assert_eq!(found, Some(identity(true)), "a saved identity must not get lost");
                }
                assert!(old || found == Some(identity(true)), "{at} {crash:?}: {found:?}");
                // What was read is durable from then on.
                assert_eq!(Identity::load(&image.crash(Crash::Lost)).unwrap(), found);
            }
        }
    }

    #[test]
    fn a_node_that_joined_is_not_the_initial_member() {
        let disk = FaultyDisk::default();
        let joined_later = Identity { founder: false, ..identity(true) };
        joined_later.save(&disk).unwrap();
        assert_eq!(Identity::load(&disk).unwrap(), Some(joined_later));
    }

    #[test]
    fn a_damaged_identity_is_told_from_a_missing_and_a_foreign_one() {
        let disk = FaultyDisk::default();
        identity(true).save(&disk).unwrap();
        let size = disk.content(Identity::NAME).unwrap().len() as u64;
        for at in 0..size {
            let disk = disk.crash(Crash::Lost);
            disk.flip_bit(Identity::NAME, at, at as u8).unwrap();
            match Identity::load(&disk).unwrap_err() {
                WalError::Foreign { .. } => assert!(at < 8),
                WalError::Damaged { .. } => assert!(at >= 8),
                other => panic!("{other}"),
            }
        }

        disk.damage(Identity::NAME, |content| content.truncate(20)).unwrap();
        assert!(matches!(Identity::load(&disk), Err(WalError::Damaged { .. })));
    }

    fn marked(format: Format) -> Identity {
        Identity { format, ..identity(true) }
    }

    #[test]
    fn after_a_crash_while_marking_both_versions_agree_on_the_format() {
        let disk = FaultyDisk::default();
        identity(true).save(&disk).unwrap();
        let first = disk.operations();
        Identity::mark(&disk, Format::V2).unwrap();

        for at in first..=disk.operations() {
            for crash in [Crash::Lost, Crash::Kept, Crash::Torn(1), Crash::Killed] {
                let image = disk.image(at, crash);
                let seen_by_old = Identity::read(&image, Identity::NAME).unwrap().unwrap();
                assert_eq!(seen_by_old.format, Format::V1);
                let format = match &seen_by_old.name[..] {
                    "alpha" if at < disk.operations() => Format::V1,
                    "alpha (format 2, needs 0.2 or later)" => Format::V2,
                    other => panic!("{at} {crash:?}: {other}"),
                };
                assert_eq!(Identity::load(&image).unwrap(), Some(marked(format)));
            }
        }
    }

    #[test]
    fn the_longest_name_can_be_marked() {
        for name in ["ä".repeat(127) + "a", "a".to_owned() + &"ä".repeat(127)] {
            let disk = FaultyDisk::default();
            let long = Identity { name, ..marked(Format::V2) };
            long.save(&disk).unwrap();
            assert_eq!(Identity::load(&disk).unwrap(), Some(long));
        }
    }

    #[test]
    fn a_later_format_is_told_from_damage() {
        let disk = FaultyDisk::default();
        marked(Format(Format::NEWEST.0 + 1)).save(&disk).unwrap();
        let error = Identity::load(&disk).unwrap_err().to_string();
        assert!(error.contains("later version") && !error.contains("rebuild"), "{error}");

        marked(Format::V2).save(&disk).unwrap();
        for bit in 8 * 8..8 * disk.content(SECOND_FILE).unwrap().len() as u64 {
            let disk = disk.crash(Crash::Lost);
            disk.flip_bit(SECOND_FILE, bit / 8, bit as u8 % 8).unwrap();
            assert!(matches!(Identity::load(&disk), Err(WalError::Damaged { .. })), "{bit}");
        }

        disk.remove(SECOND_FILE).unwrap();
        assert!(matches!(Identity::load(&disk), Err(WalError::Damaged { .. })));
    }
}
