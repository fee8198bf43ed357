//! The file operations that the write-ahead log (the *journal*) uses, on one flat directory.
//!
//! The operations are defined by two small traits, so that tests can run the journal on a disk in
//! memory that crashes, tears writes, fails, and fills up (`tests/support/faulty_disk.rs`). The
//! journal relies on these rules:
//!
//! - A write is durable when `sync_data` of the same open file has returned. Before that, a power
//!   cut may keep or lose any of its sectors.
//! - The name of a file is durable when `sync_dir` has returned. This applies to created, renamed
//!   and removed names, even if the file itself was synced.
//! - A write within the size of a file takes no new space, so it succeeds on a full disk.
//! - `rename` replaces its target atomically.
//! - After a failed sync, the content of the disk is unknown. A second sync may succeed and prove
//!   nothing.
//!
//! [`StdDisk`] is the real disk. It holds a lock on its directory as long as any clone of it
//! exists, because two processes that use one journal would destroy it.

use std::cell::RefCell;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use super::archive::{Archive, with_space};
use super::record::SECTOR_BYTES;
use crate::os::{self, Lock, Readers};
use crate::raft::Index;

/// A directory. All clones of a value refer to the same directory.
pub trait Disk: Clone + Send + 'static {
    /// An open file.
    type File: DiskFile;
    /// Lists the names of all files, in any order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file. It replaces a file of the same name.
    fn create(&self, name: &str) -> io::Result<Self::File>;
    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;
    /// Renames a file. It replaces a file that is named `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Removes a segment or a snapshot that compaction has made unnecessary. An implementation may
    /// move it to an archive instead.
    fn retire(&self, name: &str) -> io::Result<()> {
        self.remove(name)
    }
    /// Tells the archive, if there is one, that the log lacks entries up to this index, because a
    /// snapshot has replaced them.
    fn note_gap(&self, _last: Index) {}
    /// The size of the files in the archive. It deletes them when their space is needed.
    fn archived_bytes(&self) -> u64 {
        0
    }
    /// The bytes that may still be written, with those of removed files that are about to be freed.
    /// `None` if that is unknown.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// Makes [`Self::free_bytes`] include all changes so far. On some file systems, that takes a sync.
    fn settle_free_bytes(&self) {}
    /// Makes that happen soon, without a wait for other files.
    fn begin_to_settle_free_bytes(&self) {}
    /// The size of the volume. `None` if that is unknown.
    fn volume_bytes(&self) -> Option<u64> {
        None
    }
    /// The size of a file that another thread may be writing or removing.
    fn size_of(&self, name: &str) -> io::Result<u64> {
        self.open(name)?.size()
    }
    /// Makes the next reads of a synced file come from the disk, if the system can do that.
    fn forget_cache(&self, _name: &str) {}
    /// Makes all created, renamed and removed names durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// The path of a file, for messages.
    fn path(&self, name: &str) -> String;
    /// Runs both functions, in parallel if possible. This speeds up reading large files, which
    /// takes CPU time as well as disk time.
    fn in_parallel<A: Send, B>(
        &self,
        aside: impl FnOnce() -> A + Send,
        here: impl FnOnce() -> B,
    ) -> (A, B) {
        (aside(), here())
    }
}

/// One open file. Offsets and sizes are in bytes.
pub trait DiskFile: Send {
    /// The size of the file.
    fn size(&self) -> io::Result<u64>;
    /// An offset from which the file holds only zeros, if the file system can tell that without
    /// reading the file.
    fn zeros_from(&self) -> Option<u64> {
        None
    }
    /// Fills `into` with the bytes from `offset` on. It is an error if the file is too short for
    /// that.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes`; writing past the end grows the file.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Writes like [`Self::write_at`], but the operating system need not cache the data. This is
    /// for data that is synced at once and hardly ever read. Works best with whole sectors.
    fn write_uncached_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }
    /// Extends a file whose size is `end` by `bytes` bytes, which read as zeros. Their disk space
    /// is allocated, but nothing is written. Returns false if the file system can't do that.
    fn reserve(&self, _end: u64, _bytes: u64) -> io::Result<bool> {
        Ok(false)
    }
    /// Makes the content of the file durable, and its size if that has changed.
    fn sync_data(&self) -> io::Result<()>;
}

/// The largest write that bypasses the operating system's cache. Bypassing it saves a tenth of a
/// write's duration and a fifth of its CPU time. But the data has to be copied into an aligned
/// buffer first, so larger writes go through the cache.
const DIRECT_BYTES: usize = 512 << 10;

/// File operations that not every operating system offers. Without them the journal is slower, and
/// a full disk may stop it.
#[derive(Debug, Clone, Copy)]
pub struct SystemCalls {
    /// Opens the same file again, for writes that bypass the operating system's cache. With
    /// `syncs`, each of them is durable when it returns (`O_DSYNC`).
    pub open_direct: fn(&File, syncs: bool) -> Option<File>,
    /// Turns off copy-on-write for a file, which must still be empty. Otherwise a file system such
    /// as btrfs takes new space for each write.
    pub overwrite_in_place: fn(&File),
    /// See [`DiskFile::reserve`].
    pub reserve: fn(&File, end: u64, bytes: u64) -> io::Result<bool>,
    /// See [`DiskFile::zeros_from`].
    pub zeros_from: fn(&File) -> Option<u64>,
    /// Closes a removed file in the background, because freeing its space can take long.
    pub discard: fn(File),
    /// Waits until that has freed some more space. Returns false if there is none to wait for.
    pub await_discarded: fn() -> bool,
    /// See [`Disk::free_bytes`].
    pub free_bytes: fn(&Path) -> Option<u64>,
    /// Runs each function once; see [`Disk::in_parallel`].
    pub in_parallel: fn(aside: &mut (dyn FnMut() + Send), here: &mut dyn FnMut()),
}

impl Default for SystemCalls {
    fn default() -> Self {
        let in_parallel = |aside: &mut (dyn FnMut() + Send), here: &mut dyn FnMut()| {
            aside();
            here();
        };
        Self {
            open_direct: |_, _| None,
            overwrite_in_place: |_| {},
            reserve: |_, _, _| Ok(false),
            zeros_from: |_| None,
            discard: drop,
            await_discarded: || false,
            free_bytes: |_| None,
            in_parallel,
        }
    }
}

/// A directory of the file system. It is locked while it is in use.
#[derive(Clone)]
pub struct StdDisk {
    shared: Arc<Shared>,
}

struct Shared {
    root: PathBuf,
    directory: File,
    calls: SystemCalls,
    archive: OnceLock<Arc<dyn Archive>>,
    read_bytes: Arc<AtomicU64>,
    /// The operating system releases the lock when the last clone is dropped, or when the process
    /// exits or crashes.
    lock: File,
    /// Whether the lock is held. Windows refuses to take or release it twice.
    is_locked: Mutex<bool>,
}

impl StdDisk {
    /// The name of the lock file. It is never removed, because another process may have opened it
    /// to lock it, and would then lock a file that no longer has this name.
    pub const LOCK: &str = "lock";

    /// Opens the directory, or creates it, and locks it.
    ///
    /// Fails with `WouldBlock` if another process uses the directory. It also fails if the file
    /// system can't make writes durable.
    pub fn open(root: impl AsRef<Path>) -> io::Result<Self> {
        Self::open_with(root, SystemCalls::default())
    }

    /// Opens the directory like [`Self::open`], and uses the optional operations in `calls`.
    pub fn open_with(root: impl AsRef<Path>, calls: SystemCalls) -> io::Result<Self> {
        let root = root.as_ref().to_path_buf();
        create_durably(&root, os::sync_directory)?;

        let truncate = false;
        let lock = create_private(&root, Self::LOCK, truncate)?;
        match os::try_lock(&lock, Lock::Exclusive) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = format!(
                    "{} is in use by another process: stop that process, or use another directory",
                    root.display()
                );
                return Err(io::Error::new(io::ErrorKind::WouldBlock, text));
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }

        let directory = os::open_directory(&root)?;
        os::check_durability(&directory)?;
        let archive = OnceLock::new();
        let is_locked = Mutex::new(true);
        let read_bytes = Arc::default();
        let shared = Shared { root, directory, calls, archive, read_bytes, lock, is_locked };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Gives the retired files to an archive from now on. Later calls have no effect.
    pub(crate) fn set_archive(&self, archive: Arc<dyn Archive>) {
        self.shared.archive.get_or_init(|| archive);
    }

    fn archive(&self) -> Option<&dyn Archive> {
        self.shared.archive.get().map(Arc::as_ref)
    }

    /// Releases the lock, or takes it again. While the lock is released, the caller must not use
    /// the files.
    pub(crate) fn set_locked(&self, is_locked: bool) -> io::Result<()> {
        let mut was_locked = self.shared.is_locked.lock();
        match (*was_locked, is_locked) {
            (false, true) => os::try_lock(&self.shared.lock, Lock::Exclusive)?,
            (true, false) => os::unlock(&self.shared.lock)?,
            _ => {}
        }
        *was_locked = is_locked;
        Ok(())
    }

    /// The directory.
    pub(crate) fn root(&self) -> &Path {
        &self.shared.root
    }

    /// The bytes that were read from all files so far.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.shared.read_bytes.load(Relaxed)
    }

    fn file(&self, file: File) -> StdFile {
        let direct = Default::default();
        let content = Mutex::new(Content::Unsynced);
        let archive = self.shared.archive.get().cloned();
        let read_bytes = Arc::clone(&self.shared.read_bytes);
        StdFile { file, direct, content, calls: self.shared.calls, archive, read_bytes }
    }
}

/// Opens or creates a file that only its owner may access. If the directory's group may access the
/// directory, that group gets the same access to the file.
fn create_private(root: &Path, name: &str, truncate: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.truncate(truncate).read(true).write(true);
    os::share_with_group(os::open_or_create(&mut options, &root.join(name), Readers::Owner)?, root)
}

/// Creates a directory and its parents, and makes their names durable. Each name is synced in the
/// directory that holds it. Without this, a power cut could remove the directory with everything
/// that is in it. Names that exist already are synced, too, because they may have been created a
/// moment ago and not be durable yet.
///
/// This stops at a mount point, whose name belongs to another file system.
fn create_durably(path: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    os::create_private_dir(path)?;

    let path = path.canonicalize()?;
    let device = os::file_id(&path)?.device;
    for parent in path.ancestors().skip(1) {
        if os::file_id(parent)?.device != device || os::is_sealed(parent) {
            break;
        }
        match sync(parent) {
            // This user can't read the directories from here on up, so the operator has to make
            // their names durable.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
            // A read-only part of the tree has no new names.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => break,
            other => other?,
        }
    }
    Ok(())
}

/// What is known about the durability of a file's content.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// A part of it may not be durable.
    Unsynced,
    /// Nothing has changed since the last sync.
    Synced,
    /// All writes since the last sync were durable by themselves, so the next sync is needless.
    WrittenThrough,
}

/// A file of a [`StdDisk`].
///
/// If all earlier writes to the file are durable, an uncached write is made with `O_DSYNC`. It is
/// then durable when it returns, and the `sync_data` after it does nothing. That is one system call
/// instead of two, and many disks then store the write without flushing their whole cache. Because
/// `sync_data` may do nothing, it covers only the writes that were made through this `StdFile`, and
/// not those through another handle of the same file.
pub struct StdFile {
    file: File,
    /// Two more handles of this file, opened for writes that bypass the cache: at index 0 without
    /// `O_DSYNC`, and at index 1 with it. Each is opened when it is first needed, and is `None` if
    /// that fails.
    direct: [OnceLock<Option<File>>; 2],
    content: Mutex<Content>,
    calls: SystemCalls,
    archive: Option<Arc<dyn Archive>>,
    /// The counter of its directory.
    read_bytes: Arc<AtomicU64>,
}

impl StdFile {
    fn with_space<T>(&self, operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        with_space(self.calls.await_discarded, self.archive.as_deref(), operation)
    }

    /// Locks the state for an operation, and marks the file as unsynced. Returns the guard and the
    /// previous state. An operation that makes the file durable sets the state through the guard.
    fn change(&self) -> (MutexGuard<'_, Content>, Content) {
        let mut content = self.content.lock();
        let before = std::mem::replace(&mut *content, Content::Unsynced);
        (content, before)
    }

    /// Writes whole sectors past the cache. Returns false if the system can't do that.
    fn try_write_direct(&self, offset: u64, bytes: &[u8]) -> io::Result<bool> {
        // `O_DSYNC` covers only this write, so it saves the sync only if all others are durable.
        let (mut content, before) = self.change();
        let syncs = before != Content::Unsynced;
        let open = || (self.calls.open_direct)(&self.file, syncs);
        let Some(direct) = self.direct[usize::from(syncs)].get_or_init(open) else {
            return Ok(false);
        };

        match write_sectors(direct, offset, bytes) {
            // The disk has larger sectors than we assume.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(false),
            other => other?,
        }
        if syncs {
            *content = Content::WrittenThrough;
        }
        Ok(true)
    }
}

impl Drop for StdFile {
    /// Closing a removed file frees its space, which can take long, so this is done in the
    /// background.
    fn drop(&mut self) {
        self.direct = Default::default();
        if os::is_unlinked(&self.file)
            && let Ok(file) = self.file.try_clone()
        {
            (self.calls.discard)(file);
        }
    }
}

/// Writes whole sectors and bypasses the cache. The operating system requires the buffer to be
/// aligned to sectors, too, so the bytes are copied into an aligned one.
fn write_sectors(file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    thread_local! {
        /// It grows to at most `DIRECT_BYTES` and one sector.
        static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }

    BUFFER.with_borrow_mut(|buffer| {
        let needed_bytes = bytes.len() + SECTOR_BYTES;
        if buffer.len() < needed_bytes {
            *buffer = vec![0; needed_bytes];
        }

        let start = buffer.as_ptr().align_offset(SECTOR_BYTES);
        let aligned = &mut buffer[start..][..bytes.len()];
        aligned.copy_from_slice(bytes);
        os::write_all_at(file, aligned, offset)
    })
}

impl Disk for StdDisk {
    type File = StdFile;

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.shared.root)? {
            // The journal's own names are all valid UTF-8.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<StdFile> {
        let truncate = true;
        let create = || create_private(&self.shared.root, name, truncate);
        let file = with_space(self.shared.calls.await_discarded, self.archive(), create)?;
        (self.shared.calls.overwrite_in_place)(&file);
        Ok(self.file(file))
    }

    fn open(&self, name: &str) -> io::Result<StdFile> {
        let path = self.shared.root.join(name);
        Ok(self.file(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        os::rename(&self.shared.root.join(from), &self.shared.root.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        // While the file is open, removing it only removes its name. Dropping `_open_file` then
        // frees its space in the background.
        let _open_file = self.open(name);
        os::remove_file(&self.shared.root.join(name))
    }

    fn retire(&self, name: &str) -> io::Result<()> {
        if self.archive().is_some_and(|archive| archive.take(name)) {
            return Ok(());
        }
        self.remove(name)
    }

    fn note_gap(&self, last: Index) {
        if let Some(archive) = self.archive() {
            archive.note_gap(last);
        }
    }

    fn archived_bytes(&self) -> u64 {
        self.archive().map_or(0, Archive::bytes)
    }

    fn free_bytes(&self) -> Option<u64> {
        (self.shared.calls.free_bytes)(&self.shared.root)
    }

    fn settle_free_bytes(&self) {
        os::settle_free_space(&self.shared.root);
    }

    fn begin_to_settle_free_bytes(&self) {
        os::begin_to_settle_free_space(&self.shared.root);
    }

    fn volume_bytes(&self) -> Option<u64> {
        os::volume_bytes(&self.shared.root)
    }

    fn size_of(&self, name: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.shared.root.join(name))?.len())
    }

    fn forget_cache(&self, name: &str) {
        if let Ok(file) = File::open(self.shared.root.join(name)) {
            os::forget_cache(&file);
        }
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.shared.directory.sync_all()
    }

    fn path(&self, name: &str) -> String {
        self.shared.root.join(name).display().to_string()
    }

    fn in_parallel<A: Send, B>(
        &self,
        aside: impl FnOnce() -> A + Send,
        here: impl FnOnce() -> B,
    ) -> (A, B) {
        // A function pointer can't be generic, so it gets two `FnMut`s that store their results.
        let mut aside = Some(aside);
        let mut aside_result = None;
        let mut run_aside = || aside_result = aside.take().map(|aside| aside());

        let mut here = Some(here);
        let mut here_result = None;
        let mut run_here = || here_result = here.take().map(|here| here());

        (self.shared.calls.in_parallel)(&mut run_aside, &mut run_here);
        aside_result.zip(here_result).expect("both have run")
    }
}

impl DiskFile for StdFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn zeros_from(&self) -> Option<u64> {
        (self.calls.zeros_from)(&self.file)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.read_bytes.fetch_add(into.len() as u64, Relaxed);
        os::read_exact_at(&self.file, into, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let _changing = self.change();
        self.with_space(|| os::write_all_at(&self.file, bytes, offset))
    }

    fn write_uncached_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let is_whole = |at: usize| at.is_multiple_of(SECTOR_BYTES);
        if bytes.len() <= DIRECT_BYTES && is_whole(bytes.len()) && is_whole(offset as usize) {
            let is_written = self.try_write_direct(offset, bytes)?;
            if is_written {
                return Ok(());
            }
        }
        self.write_at(offset, bytes)
    }

    fn reserve(&self, end: u64, bytes: u64) -> io::Result<bool> {
        let _changing = self.change();
        self.with_space(|| (self.calls.reserve)(&self.file, end, bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        let (mut content, before) = self.change();
        if before != Content::WrittenThrough {
            self.file.sync_data()?;
        }
        *content = Content::Synced;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_used_by_one_process() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("new/data");
        let disk = StdDisk::open(&root).unwrap();
        let error = StdDisk::open(&root).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        assert!(error.to_string().contains("in use by another process"), "{error}");
        drop(disk);
        StdDisk::open(&root).unwrap();
    }

    #[test]
    fn the_lock_can_be_released_and_taken_repeatedly() {
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(temp.path()).unwrap();
        for is_locked in [true, false, false, true, true, false] {
            disk.set_locked(is_locked).unwrap();
            assert_eq!(StdDisk::open(temp.path()).is_err(), is_locked);
        }
    }

    #[test]
    fn an_existing_directory_is_made_durable_like_a_new_one() {
        let temp = tempfile::tempdir().unwrap();
        let top = temp.path().canonicalize().unwrap();
        let root = top.join("new/data");
        for _ in 0..2 {
            let mut synced = Vec::new();
            create_durably(&temp.path().join("new/data"), |directory| {
                synced.push(directory.to_path_buf());
                Ok(())
            })
            .unwrap();
            assert!(root.is_dir() && synced.starts_with(&[top.join("new"), top.clone()]));
            assert!(
                !synced.contains(&root),
                "the write-ahead log syncs its own directory when necessary"
            );
        }
    }

    #[test]
    fn the_real_disk_behaves_as_the_traits_say() {
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(temp.path()).unwrap();
        let file = disk.create("a.tmp").unwrap();
        file.write_at(4, b"text").unwrap();
        file.sync_data().unwrap();
        disk.rename("a.tmp", "a").unwrap();
        disk.sync_dir().unwrap();
        drop(file);

        let file = disk.open("a").unwrap();
        assert_eq!(file.size().unwrap(), 8);
        let mut bytes = [1; 8];
        file.read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"\0\0\0\0text");
        assert!(file.read_at(1, &mut bytes).is_err(), "the file ends before");

        // Wine and older releases of Windows list a removed file for as long as it is open.
        drop(file);
        disk.remove("a").unwrap();
        assert_eq!(disk.list().unwrap(), ["lock"]);
        assert_eq!(disk.in_parallel(|| 1, || "two"), (1, "two"));
    }
}
