//! The record of a node that is started like Redis: what its earlier starts have seen.
//!
//! It is local, and written only after the identity. A rebuild and a restore set it aside with the other
//! files. Its passwords count only in the cluster that it names, so a rebuilt node takes them from that
//! old copy, and a restored one doesn't. Version 0.6 ignores both of its files, and 0.7 the second.
//!
//! ```text
//! redis-start     | CRC-32 of the rest u32 | node u128 | cluster u128 | password | 0 u8 |
//!                 | dbfilename | number of files u32 | checksum u32 … |
//! redis-passwords | CRC-32 of the rest u32 | cluster u128 | number u32 | password … |
//! password        | 0 or 1: none; 2: salt u128 and SHA-256 |
//! ```
//!
//! Version 0.7 may write a second password in place of the 0, and needs the id of the node.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{self, Arc};
use std::{fs, io};

use tokio::sync::Mutex;
use tokio::task::{spawn_blocking, spawn_local};

use super::{set_aside, small_file};
use crate::acl::requirepass::{MAX_OTHERS, SaltedPassword, SeenPasswords};
use crate::request::security::PasswordHash;
use crate::util::encoding::{Malformed, Reader, Wire};

/// The name of the first file.
const NAME: &str = "redis-start";

/// The name of the file with the passwords that weren't the node's own.
const OTHERS_NAME: &str = "redis-passwords";

/// See the [module](self).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StartRecord {
    pub node: u128,
    pub passwords: SeenPasswords,
    /// The `dbfilename` of the first start.
    pub instance_name: String,
    /// The checksums of Redis' files at that start, or at the last import.
    pub file_checksums: Vec<u32>,
}

/// Returns the recorded passwords of a data directory, or else those that a rebuild has set aside.
pub fn passwords_in(dir: &Path) -> SeenPasswords {
    let of_old_copy = || StartRecord::load(&set_aside::newest_with(dir, NAME)?);
    StartRecord::load(dir).or_else(of_old_copy).unwrap_or_default().passwords
}

impl StartRecord {
    /// Returns the record in a data directory. A damaged file counts as absent.
    pub fn load(dir: &Path) -> Option<Self> {
        let mut record: Self = load(dir, NAME)?;
        if let Some((cluster, others)) = load::<(u128, Vec<Stored>)>(dir, OTHERS_NAME)
            && cluster == record.passwords.cluster
        {
            let others = others.into_iter().filter_map(|Stored(password)| password);
            record.passwords.others = others.take(MAX_OTHERS).collect();
        }
        Some(record)
    }

    /// The other passwords come first, so that no record of a rebuilt node is found without them.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let SeenPasswords { cluster, others, .. } = &self.passwords;
        if !others.is_empty() || dir.join(OTHERS_NAME).exists() {
            let others = Vec::from_iter(others.iter().map(|&password| Stored(Some(password))));
            save(dir, OTHERS_NAME, &(*cluster, others))?;
        }
        save(dir, NAME, self)
    }
}

fn load<T: Wire>(dir: &Path, name: &str) -> Option<T> {
    let path = dir.join(name);
    match fs::read(&path).and_then(|bytes| unseal(&bytes).map_err(io::Error::other)) {
        Ok(content) => return Some(content),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => log::warn!("ignoring {path:?}, which can't be read: {error}"),
    }
    None
}

fn save(dir: &Path, name: &str, content: &impl Wire) -> io::Result<()> {
    let body = content.encoded();
    let bytes = [&crc32fast::hash(&body).to_le_bytes(), &body[..]].concat();
    small_file::write(dir, name, &bytes, None)
}

fn unseal<T: Wire>(bytes: &[u8]) -> Result<T, Malformed> {
    const DAMAGED: Malformed = Malformed("the checksum is wrong");
    let (crc, body) = bytes.split_first_chunk::<4>().ok_or(DAMAGED)?;
    if *crc != crc32fast::hash(body).to_le_bytes() {
        return Err(DAMAGED);
    }
    T::decode(&mut Reader::new(body.to_vec().into()))
}

impl Wire for StartRecord {
    fn encode(&self, buffer: &mut Vec<u8>) {
        (self.node, self.passwords.cluster).encode(buffer);
        (Stored(self.passwords.own), Stored(None)).encode(buffer);
        self.instance_name.encode(buffer);
        self.file_checksums.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (node, cluster) = Wire::decode(reader)?;
        let (Stored(own), Stored(_)) = Wire::decode(reader)?;
        let (instance_name, file_checksums) = Wire::decode(reader)?;
        let passwords = SeenPasswords { cluster, own, others: Vec::new() };
        Ok(Self { node, passwords, instance_name, file_checksums })
    }
}

/// A password in a file, or none.
struct Stored(Option<SaltedPassword>);

impl Wire for Stored {
    fn encode(&self, buffer: &mut Vec<u8>) {
        match self.0 {
            None => buffer.push(0),
            Some(SaltedPassword { salt, digest }) => (2_u8, salt, digest).encode(buffer),
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        match reader.u8()? {
            0 | 1 => Ok(Self(None)),
            2 => {
                let (salt, digest) = <(u128, PasswordHash)>::decode(reader)?;
                Ok(Self(Some(SaltedPassword { salt, digest })))
            }
            _ => Err(Malformed("unknown state of a password")),
        }
    }
}

/// The record of a running node, and the only writer of its files.
pub struct RecordFile {
    dir: PathBuf,
    record: RefCell<StartRecord>,
    /// The record as it is on the disk. The lock is held during a write.
    saved: Mutex<Option<StartRecord>>,
    /// Whether the last attempt to write it has failed.
    has_failed: Cell<bool>,
    /// Whether the node has stopped. The writing thread holds this lock.
    is_closed: Arc<sync::Mutex<bool>>,
}

impl RecordFile {
    pub fn new(dir: PathBuf, saved: Option<StartRecord>, record: StartRecord) -> Self {
        Self {
            dir,
            record: RefCell::new(record),
            saved: Mutex::new(saved),
            has_failed: Cell::new(false),
            is_closed: Arc::default(),
        }
    }

    pub fn has_checksum(&self, checksum: u32) -> bool {
        self.record.borrow().file_checksums.contains(&checksum)
    }

    /// Writes the record on this thread, before the node serves.
    pub fn save_at_start(&mut self) {
        let record = self.record.borrow().clone();
        let mut saved = self.saved.get_mut().take();
        if saved.as_ref() != Some(&record) {
            self.on_saved(record.save(&self.dir), record, &mut saved);
        }
        *self.saved.get_mut() = saved;
    }

    /// Changes the record, and begins to write it.
    pub fn update(self: &Rc<Self>, change: impl FnOnce(&mut StartRecord)) {
        change(&mut self.record.borrow_mut());
        let file = Rc::clone(self);
        spawn_local(async move { file.save_changes().await });
    }

    /// Writes the record on another thread, unless the disk has it.
    pub async fn save_changes(&self) {
        let mut saved = self.saved.lock().await;
        let record = self.record.borrow().clone();
        if saved.as_ref() == Some(&record) {
            return;
        }

        let written = record.clone();
        let dir = self.dir.clone();
        let is_closed = Arc::clone(&self.is_closed);
        let write = move || {
            let is_closed = is_closed.lock().expect("a panic ends the process");
            if *is_closed { Ok(()) } else { written.save(&dir) }
        };
        let result = spawn_blocking(write).await;
        self.on_saved(result.unwrap_or_else(|error| Err(error.into())), record, &mut saved);
    }

    /// Waits for a write in progress, and prevents later ones. The node may now set its files aside, and
    /// a late write would put half of the record into its new directory.
    pub fn close(&self) {
        *self.is_closed.lock().expect("a panic ends the process") = true;
    }

    /// Takes the result of a write. A failure never stops the node, which tries again.
    fn on_saved(
        &self,
        result: io::Result<()>,
        record: StartRecord,
        saved: &mut Option<StartRecord>,
    ) {
        let had_failed = self.has_failed.replace(result.is_err());
        if let Err(error) = result {
            if !had_failed {
                let path = self.dir.join(NAME);
                log::warn!(
                    "cannot write {path:?}, without which an outdated requirepass counts as an edit: \
                     {error}"
                );
            }
            return;
        }

        let own = record.passwords.own;
        let earlier = saved.replace(record).unwrap_or_default();
        if own.is_some() && own != earlier.passwords.own {
            log::info!("this node has recorded its requirepass, so that it can tell a later edit");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_record_is_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let file = RecordFile::new(dir.path().to_owned(), None, StartRecord::default());
        file.save_changes().await;
        assert_eq!(StartRecord::load(dir.path()), Some(StartRecord::default()));

        file.close();
        file.record.borrow_mut().node = 1;
        file.save_changes().await;
        assert_eq!(StartRecord::load(dir.path()), Some(StartRecord::default()));
    }

    #[test]
    fn a_record_is_read_back_without_the_plain_hash_and_is_ignored_if_any_byte_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let hash = PasswordHash::of(b"secret");
        let passwords = SeenPasswords {
            cluster: 2,
            own: Some(SaltedPassword::new(hash, 3)),
            others: vec![SaltedPassword::new(hash, 4)],
        };
        let instance_name = "dump.rdb".to_owned();
        let record = StartRecord { node: 1, passwords, instance_name, file_checksums: vec![5, 6] };
        assert_eq!(StartRecord::load(dir.path()), None);
        record.save(dir.path()).unwrap();
        assert_eq!(StartRecord::load(dir.path()), Some(record));

        for name in [NAME, OTHERS_NAME] {
            let bytes = fs::read(dir.path().join(name)).unwrap();
            assert!(!bytes.windows(32).any(|window| window == hash.0));
        }
        let bytes = fs::read(dir.path().join(NAME)).unwrap();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(unseal::<StartRecord>(&damaged).is_err());
            assert!(unseal::<StartRecord>(&bytes[..at]).is_err());
        }
    }
}
