//! A disk in memory on which everything goes wrong that can go wrong. The tests of the journal, of
//! `storage` and the simulator use it.
//!
//! It keeps two versions of every file and of the directory: what processes see (the page cache),
//! and what would survive a power cut (the disk). It also records all operations. From them it can
//! build the disk as it would be found after a crash between any two operations:
//!
//! ```text
//!           write          write     sync          write    rename
//! history ────┼──────────────┼─────────┼─────────────┼────────┼──▶
//!             each gap is a crash point; what was not synced by then is
//!             Lost · Kept · Torn (any subset of 512-byte sectors and of names)
//!             · Killed: only the process died; the next one sees the page
//!               cache, but the disk still lacks it, and a power cut may follow
//! ```
//!
//! It can also fail a sync, run out of space, flip bits, turn ranges to zeros, and fail to read
//! them. After a failed sync of a file, the unsynced pages are lost, although the cache still shows
//! them. Real kernels do the same. After a failed sync of the directory, names are as unsynced as
//! before: file systems keep them in a journal, and if they can't write that, they refuse all
//! writes until they are mounted again.
//!
//! With some [mutants], the disk lies: it reports success for a sync that it
//! skipped, or that failed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use raftcache::util::mutants::{self, Mutant};
use raftcache::wal::{Disk, DiskFile};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// The unit that is written atomically. It is the smallest one of real disks, so that tests notice
/// code that relies on a larger one.
const TORN_BYTES: usize = 512;

/// What a crash does to writes and names that are not synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// A power cut. None of them reached the disk.
    Lost,
    /// A power cut. All of them have reached the disk.
    Kept,
    /// A power cut. A random subset has reached the disk. The value is the seed.
    Torn(u64),
    /// The process died, but the machine runs on. The next process sees all of them, but none is
    /// durable.
    Killed,
}

/// A recorded operation. Failure messages show it in its `Debug` form.
#[derive(Debug, Clone)]
enum Operation {
    Create { name: String },
    Write { inode: usize, offset: u64, bytes: Bytes },
    Sync { inode: usize, failed: bool },
    Rename { from: String, to: String },
    Remove { name: String },
    SyncDir { failed: bool },
}

/// The bytes of a file. Clones of a disk share them until they are written to, because a simulated
/// cluster crashes often.
type Content = Arc<Vec<u8>>;

#[derive(Debug, Clone, Default)]
struct Inode {
    cache: Content,
    disk: Content,
    unsynced: Vec<(u64, Bytes)>,
}

/// Names that changed in one operation, and the file that each stands for now; `None` if it was
/// removed.
type NameChange = Vec<(String, Option<usize>)>;

#[derive(Debug, Clone, Default)]
struct State {
    inodes: Vec<Inode>,
    visible: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    unsynced: Vec<NameChange>,
}

fn write_content(content: &mut Content, offset: u64, bytes: &[u8]) {
    let content = Arc::make_mut(content);
    let start = offset as usize;
    let end = start + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[start..end].copy_from_slice(bytes);
}

fn apply_names(directory: &mut BTreeMap<String, usize>, change: &NameChange) {
    for (name, inode) in change {
        match inode {
            Some(inode) => directory.insert(name.clone(), *inode),
            None => directory.remove(name),
        };
    }
}

impl State {
    fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Create { name } => {
                self.inodes.push(Inode::default());
                self.change_names(vec![(name.clone(), Some(self.inodes.len() - 1))]);
            }
            Operation::Write { inode, offset, bytes } => {
                let file = &mut self.inodes[*inode];
                write_content(&mut file.cache, *offset, bytes);
                file.unsynced.push((*offset, bytes.clone()));
            }
            Operation::Sync { inode, failed } => self.inodes[*inode].sync(*failed),
            Operation::Rename { from, to } => {
                let inode = self.visible.get(from).copied();
                self.change_names(vec![(from.clone(), None), (to.clone(), inode)]);
            }
            Operation::Remove { name } => self.change_names(vec![(name.clone(), None)]),
            Operation::SyncDir { failed: false } => {
                for change in std::mem::take(&mut self.unsynced) {
                    apply_names(&mut self.durable, &change);
                }
            }
            Operation::SyncDir { failed: true } => {}
        }
    }

    fn change_names(&mut self, change: NameChange) {
        apply_names(&mut self.visible, &change);
        self.unsynced.push(change);
    }

    fn crash(mut self, crash: Crash) -> Self {
        let mut rng = match crash {
            Crash::Killed => return self,
            Crash::Lost | Crash::Kept => None,
            Crash::Torn(seed) => Some(Xoshiro256PlusPlus::seed_from_u64(seed)),
        };
        let mut survives = || rng.as_mut().map_or(crash == Crash::Kept, |rng| rng.random());

        for file in &mut self.inodes {
            file.tear(&mut survives);
        }
        for change in std::mem::take(&mut self.unsynced) {
            if survives() {
                apply_names(&mut self.durable, &change);
            }
        }
        self.visible = self.durable.clone();
        self
    }
}

impl Inode {
    /// A failed sync forgets the writes that it could not store, so the next sync succeeds without
    /// them.
    fn sync(&mut self, failed: bool) {
        for (offset, bytes) in std::mem::take(&mut self.unsynced) {
            if !failed {
                write_content(&mut self.disk, offset, &bytes);
            }
        }
    }

    fn tear(&mut self, survives: &mut impl FnMut() -> bool) {
        for (offset, bytes) in std::mem::take(&mut self.unsynced) {
            let mut at = 0;
            while at < bytes.len() {
                let to_boundary = TORN_BYTES - (offset as usize + at) % TORN_BYTES;
                let end = bytes.len().min(at + to_boundary);
                if survives() {
                    write_content(&mut self.disk, offset + at as u64, &bytes[at..end]);
                }
                at = end;
            }
        }
        self.cache = Arc::clone(&self.disk);
    }
}

#[derive(Debug, Default)]
struct Machine {
    start: State,
    state: State,
    history: Vec<Operation>,
    /// The size of the volume, which a crash doesn't change; `None` if it has no limit.
    volume_bytes: Option<u64>,
    /// The part of the volume that other programs leave to this one; `None` if they take nothing.
    capacity_bytes: Option<u64>,
    /// The bytes that are reported as free, but that no file gets.
    unusable_bytes: u64,
    /// The number of syncs that still succeed, and the error of the next one.
    failing_sync: Option<(u64, io::ErrorKind)>,
    /// The inodes and offsets of bytes that can't be read.
    unreadable: Vec<(usize, u64)>,
    read_bytes: usize,
    written_bytes: usize,
    /// The inode of each file that was opened. The pointer is dead once that file is closed.
    opened: Vec<Weak<usize>>,
}

impl Machine {
    fn new(start: State) -> Self {
        Self { state: start.clone(), start, ..Self::default() }
    }

    fn run(&mut self, operation: Operation) {
        self.state.apply(&operation);
        self.history.push(operation);
    }

    fn inode(&self, name: &str) -> io::Result<usize> {
        self.state.visible.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn open_inodes(&self) -> impl Iterator<Item = usize> {
        self.opened.iter().filter_map(Weak::upgrade).map(|inode| *inode)
    }

    /// A removed file keeps its space for as long as it is open.
    fn used_bytes(&self) -> u64 {
        let named = self.state.visible.values().copied();
        let inodes: BTreeSet<usize> = named.chain(self.open_inodes()).collect();
        inodes.into_iter().map(|inode| self.state.inodes[inode].cache.len() as u64).sum()
    }

    fn free_bytes(&self) -> Option<u64> {
        let limit_bytes = self.capacity_bytes.into_iter().chain(self.volume_bytes).min()?;
        Some(limit_bytes.saturating_sub(self.used_bytes()))
    }

    /// Counts down to the sync that has to fail, and returns its error.
    fn sync_error(&mut self) -> Option<io::ErrorKind> {
        match &mut self.failing_sync {
            Some((0, _)) => self.failing_sync.take().map(|(_, kind)| kind),
            Some((count, _)) => {
                *count -= 1;
                None
            }
            None => None,
        }
    }

    /// Syncs a file or the directory. If `is_skipped`, it only reports success.
    fn sync(&mut self, is_skipped: bool, sync: impl FnOnce(bool) -> Operation) -> io::Result<()> {
        if is_skipped {
            return Ok(());
        }
        let error = self.sync_error();
        self.run(sync(error.is_some()));
        match error {
            Some(kind) if !mutants::on(Mutant::SyncErrorIgnored) => {
                Err(io::Error::new(kind, "injected failure"))
            }
            _ => Ok(()),
        }
    }

    /// Whether a mutant lets the disk skip the sync of this file and report success.
    fn skips_file_sync(&self, inode: usize) -> bool {
        let is_snapshot = |(name, &named): (&String, &usize)| named == inode && is_snapshot(name);
        mutants::on(Mutant::SyncSkipped)
            || (mutants::on(Mutant::SnapshotNotSynced)
                && self.state.visible.iter().any(is_snapshot))
    }

    /// Whether a mutant lets the disk skip a sync of the directory and report success. That depends
    /// on the file that was renamed last.
    fn skips_directory_sync(&self) -> bool {
        let Some([_, (renamed, _)]) = self.state.unsynced.last().map(Vec::as_slice) else {
            return false;
        };
        (mutants::on(Mutant::SegmentNameNotSynced) && renamed.starts_with("journal-"))
            || (mutants::on(Mutant::SnapshotNameNotSynced) && is_snapshot(renamed))
    }
}

fn is_snapshot(name: &str) -> bool {
    name.starts_with("snapshot-")
}

/// The disk. Clones stand for the same disk.
#[derive(Debug, Clone, Default)]
pub struct FaultyDisk {
    machine: Arc<Mutex<Machine>>,
}

impl FaultyDisk {
    fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock().expect("nothing panics while the lock is held")
    }

    /// The number of operations since this disk was created. Every number up to this one is a crash
    /// point.
    pub fn operations(&self) -> usize {
        self.machine().history.len()
    }

    /// Describes the last operation before a crash point, for failure messages.
    pub fn operation(&self, at: usize) -> String {
        let machine = self.machine();
        match at.checked_sub(1).and_then(|last| machine.history.get(last)) {
            Some(Operation::Write { inode, offset, bytes }) => {
                format!("Write {{ inode: {inode}, offset: {offset}, {} bytes }}", bytes.len())
            }
            Some(operation) => format!("{operation:?}"),
            None => "nothing".to_owned(),
        }
    }

    /// The disk as it is found after a crash behind the first `at` operations.
    pub fn image(&self, at: usize, crash: Crash) -> Self {
        let machine = self.machine();
        let mut state = machine.start.clone();
        for operation in &machine.history[..at] {
            state.apply(operation);
        }
        Self::found_after(state, crash, machine.volume_bytes)
    }

    fn found_after(state: State, crash: Crash, volume_bytes: Option<u64>) -> Self {
        let machine = Machine { volume_bytes, ..Machine::new(state.crash(crash)) };
        Self { machine: Arc::new(Mutex::new(machine)) }
    }

    /// The disk as it is found after a crash at this moment.
    pub fn crash(&self, crash: Crash) -> Self {
        let machine = self.machine();
        Self::found_after(machine.state.clone(), crash, machine.volume_bytes)
    }

    /// Sets the size of the volume. `None` means no limit.
    pub fn set_volume(&self, bytes: Option<u64>) {
        self.machine().volume_bytes = bytes;
    }

    /// Lets other programs take all of the volume but these bytes. `None` deletes their files.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.machine().capacity_bytes = bytes;
    }

    /// Lets the disk report this many bytes beyond its capacity as free, as a full btrfs does.
    pub fn set_unusable(&self, bytes: u64) {
        self.machine().unusable_bytes = bytes;
    }

    /// The size of all files together.
    pub fn used_bytes(&self) -> u64 {
        self.machine().used_bytes()
    }

    /// The number of bytes that were read from all files.
    pub fn read_bytes(&self) -> usize {
        self.machine().read_bytes
    }

    /// The bytes that were written so far.
    pub fn written_bytes(&self) -> usize {
        self.machine().written_bytes
    }

    /// The number of open files.
    pub fn open_files(&self) -> usize {
        self.machine().open_inodes().count()
    }

    /// Lets `count` more syncs succeed, and then fails one. Syncs of the directory count, too.
    pub fn fail_sync_after(&self, count: u64) {
        self.machine().failing_sync = Some((count, io::ErrorKind::Other));
    }

    /// Lets the next sync find out that the disk is full. Some file systems don't notice that when
    /// the data is written.
    pub fn fill_at_next_sync(&self) {
        self.machine().failing_sync = Some((0, io::ErrorKind::StorageFull));
    }

    /// Makes all reads fail that include this byte of a file, until it is written again.
    pub fn fail_reads(&self, name: &str, offset: u64) -> io::Result<()> {
        let mut machine = self.machine();
        let inode = machine.inode(name)?;
        machine.unreadable.push((inode, offset));
        Ok(())
    }

    /// The content of a file, as processes see it.
    pub fn content(&self, name: &str) -> io::Result<Vec<u8>> {
        let machine = self.machine();
        let inode = machine.inode(name)?;
        Ok(machine.state.inodes[inode].cache.to_vec())
    }

    /// Changes a file in the cache and on the disk, without a recorded operation.
    pub fn damage(&self, name: &str, change: impl Fn(&mut Vec<u8>)) -> io::Result<()> {
        let mut machine = self.machine();
        let inode = machine.inode(name)?;
        let file = &mut machine.state.inodes[inode];
        change(Arc::make_mut(&mut file.cache));
        change(Arc::make_mut(&mut file.disk));

        // Crash points are counted from the damaged disk on.
        machine.start = machine.state.clone();
        machine.history.clear();
        Ok(())
    }

    /// Flips one bit of a file.
    pub fn flip_bit(&self, name: &str, offset: u64, bit: u8) -> io::Result<()> {
        self.damage(name, |content| content[offset as usize] ^= 1 << (bit & 7))
    }

    /// Turns a range of a file to zeros.
    pub fn zero(&self, name: &str, range: Range<u64>) -> io::Result<()> {
        self.damage(name, |content| {
            content[range.start as usize..range.end as usize].fill(0);
        })
    }
}

impl Disk for FaultyDisk {
    type File = FaultyFile;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.machine().state.visible.keys().cloned().collect())
    }

    fn free_bytes(&self) -> Option<u64> {
        let machine = self.machine();
        let reported_bytes = machine.free_bytes()? + machine.unusable_bytes;
        let volume_bytes = machine.volume_bytes.unwrap_or(u64::MAX);
        Some(reported_bytes.min(volume_bytes.saturating_sub(machine.used_bytes())))
    }

    fn volume_bytes(&self) -> Option<u64> {
        self.machine().volume_bytes
    }

    fn create(&self, name: &str) -> io::Result<FaultyFile> {
        self.machine().run(Operation::Create { name: name.to_owned() });
        self.open(name)
    }

    fn open(&self, name: &str) -> io::Result<FaultyFile> {
        let mut machine = self.machine();
        let inode = machine.inode(name)?;
        let open = Arc::new(inode);
        machine.opened.retain(|file| file.strong_count() > 0);
        machine.opened.push(Arc::downgrade(&open));
        Ok(FaultyFile { disk: self.clone(), inode, _open: open })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut machine = self.machine();
        machine.inode(from)?;
        machine.run(Operation::Rename { from: from.to_owned(), to: to.to_owned() });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut machine = self.machine();
        machine.inode(name)?;
        machine.run(Operation::Remove { name: name.to_owned() });
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut machine = self.machine();
        let is_skipped = machine.skips_directory_sync();
        machine.sync(is_skipped, |failed| Operation::SyncDir { failed })
    }

    fn path(&self, name: &str) -> String {
        name.to_owned()
    }
}

/// An open file of a [`FaultyDisk`].
#[derive(Debug, Clone)]
pub struct FaultyFile {
    disk: FaultyDisk,
    inode: usize,
    _open: Arc<usize>,
}

impl DiskFile for FaultyFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.machine().state.inodes[self.inode].cache.len() as u64)
    }

    /// Half of the files report the earliest offset that is true, even if the zeros were written.
    fn zeros_from(&self) -> Option<u64> {
        let machine = self.disk.machine();
        let is_readable = machine.unreadable.iter().all(|(inode, _)| *inode != self.inode);
        let content = &machine.state.inodes[self.inode].cache;
        let end = || content.iter().rposition(|&byte| byte != 0).map_or(0, |at| at as u64 + 1);
        (is_readable && self.inode % 4 < 2).then(end)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let mut machine = self.disk.machine();
        machine.read_bytes += into.len();

        let span = offset..offset + into.len() as u64;
        if machine.unreadable.iter().any(|(inode, at)| *inode == self.inode && span.contains(at)) {
            return Err(io::Error::other("injected failure"));
        }

        let content = &machine.state.inodes[self.inode].cache;
        let start = offset as usize;
        match content.get(start..start.saturating_add(into.len())) {
            Some(bytes) => into.copy_from_slice(bytes),
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut machine = self.disk.machine();
        let size = machine.state.inodes[self.inode].cache.len() as u64;
        let growth = (offset + bytes.len() as u64).saturating_sub(size);
        if growth > 0 && machine.free_bytes().is_some_and(|free_bytes| growth > free_bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let span = offset..offset + bytes.len() as u64;
        machine.unreadable.retain(|(inode, at)| *inode != self.inode || !span.contains(at));
        machine.written_bytes += bytes.len();
        let bytes = Bytes::copy_from_slice(bytes);
        machine.run(Operation::Write { inode: self.inode, offset, bytes });
        Ok(())
    }

    /// Half of the files can reserve space, so that both ways to prepare a segment are tested with
    /// all faults.
    fn reserve(&self, end: u64, bytes: u64) -> io::Result<bool> {
        if !self.inode.is_multiple_of(2) {
            return Ok(false);
        }
        self.write_at(end, &vec![0; bytes as usize])?;
        Ok(true)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut machine = self.disk.machine();
        let is_skipped = machine.skips_file_sync(self.inode);
        machine.sync(is_skipped, |failed| Operation::Sync { inode: self.inode, failed })
    }
}
