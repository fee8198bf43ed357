//! Keeps the segments and snapshots that the journal has retired, in the subfolder `history`.
//!
//! A retired file is only renamed, which costs the journal no more than deleting it. A thread of its
//! own deletes what the [plan](crate::replica::storage::history::retention) doesn't keep. No failure here
//! reaches the journal: a file that can't be kept is deleted as usual.
//!
//! A *gap* is an index up to which a snapshot has replaced the log, so that the history lacks the
//! entries before it.
//!
//! One wrong clock must not make the history look old. So files are deleted by age only while this
//! node's clock agrees with the cluster's, and a snapshot is as young as either clock has dated it.
//!
//! A write that finds the disk full deletes history itself, and tries again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};
use std::{io, thread};

use parking_lot::Mutex;

use super::discard;
use super::folder::PlainFile;
use crate::os;
use crate::raft::Index;
use crate::replica::group::Group;
use crate::replica::storage::backup::head_of;
use crate::replica::storage::history::FOLDER;
use crate::replica::storage::history::retention::{
    self, Inventory, Limits, Plan, Segment, Snapshot,
};
use crate::request::warnings::{self, Warning};
use crate::server::system::platform;
use crate::wal::archive::Archive;
use crate::wal::segment::{self, Header};
use crate::wal::{SnapshotReader, StdDisk, snapshot_file};

/// The time between two looks at the files.
const INTERVAL: Duration = Duration::from_millis(500);

/// The beginning of the name of an empty file that notes a gap. Its index follows.
const GAP: &str = "gap-";

/// The history of a running node.
pub struct Keeper {
    data_dir: PathBuf,
    folder: PathBuf,
    limits: Limits,
    /// The free disk space that the node needs for its next snapshot.
    needed_bytes: AtomicU64,
    /// The size of the retired files.
    retired_bytes: AtomicU64,
    /// The gaps that the journal has reported, until each has its file.
    new_gaps: Mutex<BTreeSet<Index>>,
    /// The index before each segment, by its number, so that a header is read only once.
    headers: Mutex<BTreeMap<u64, Index>>,
    /// The cluster's time in each snapshot, by its index, for the same reason.
    written_ms: Mutex<BTreeMap<Index, u64>>,
    /// The last reading of the wall clock, in milliseconds since 1970; 0 unless it has agreed with the
    /// cluster's time. A flag would let the clock jump between the comparison and its use.
    agreed_now_ms: AtomicU64,
    /// The time from which on all states are within reach, in milliseconds since 1970, or 0.
    since_ms: AtomicU64,
    /// The warning that a lack of room has cut the history short, until it has its length again.
    shortfall: Mutex<Option<Warning>>,
    /// Held from a plan until its files are freed. Of two threads with the same plan, one would
    /// otherwise delete nothing, and conclude that the history has no space to give.
    deleting: Mutex<()>,
}

impl Keeper {
    /// Begins to keep the files of a data directory whose journal isn't open yet, and starts the
    /// thread that prunes them. Returns `None` without `--history`, or if the thread can't start.
    pub fn start(disk: &StdDisk, limits: Option<Limits>) -> Option<Arc<Self>> {
        let folder = disk.root().join(FOLDER);
        let Some(limits) = limits else {
            if folder.exists() {
                log::warn!("without --history, {} isn't used: delete it", folder.display());
            }
            return None;
        };
        let keeper = Arc::new(Self {
            data_dir: disk.root().to_owned(),
            folder,
            limits,
            needed_bytes: AtomicU64::default(),
            retired_bytes: AtomicU64::default(),
            new_gaps: Mutex::default(),
            headers: Mutex::default(),
            written_ms: Mutex::default(),
            agreed_now_ms: AtomicU64::default(),
            since_ms: AtomicU64::default(),
            shortfall: Mutex::default(),
            deleting: Mutex::default(),
        });

        if let Ok(inventory) = keeper.inventory() {
            keeper.retired_bytes.store(inventory.retired_bytes(), Relaxed);
        }

        // The thread holds no strong reference while it sleeps, so it exits once the keeper is
        // dropped.
        let weak = Arc::downgrade(&keeper);
        let run = move || {
            thread::sleep(INTERVAL);
            while let Some(keeper) = weak.upgrade() {
                keeper.prune();
                drop(keeper);
                thread::sleep(INTERVAL);
            }
        };
        if let Err(error) = thread::Builder::new().name("history".to_owned()).spawn(run) {
            log::error!("cannot start a thread ({error}), so this node keeps no history");
            return None;
        }

        disk.set_archive(Arc::clone(&keeper) as Arc<dyn Archive>);
        Some(keeper)
    }

    /// Compares the clocks, and notes the disk space that the group needs.
    pub(crate) fn observe(&self, group: &Group) {
        let now = platform::now();
        let agrees = group.has_agreeing_clock(now);
        self.agreed_now_ms.store(if agrees { now.wall_ms } else { 0 }, Relaxed);
        self.needed_bytes.store(group.needed_disk_bytes(), Relaxed);
    }

    /// The time from which on all states are within reach, in milliseconds since 1970, or 0.
    pub(crate) fn since_ms(&self) -> u64 {
        self.since_ms.load(Relaxed)
    }

    /// The warning that a lack of room has cut the history short, if it has.
    pub(crate) fn warning(&self) -> Option<Warning> {
        self.shortfall.lock().clone()
    }

    /// Deletes what is too old or too much. It leaves the node room for its next snapshot.
    fn prune(&self) {
        self.store_gaps();
        let _deleting = self.deleting.lock();
        let counted_bytes = self.retired_bytes.load(Relaxed);
        let Ok(inventory) = self.inventory() else { return };
        // An operator may have deleted files. If the journal has just added one, the next look counts.
        let found_bytes = inventory.retired_bytes();
        let _ = self.retired_bytes.compare_exchange(counted_bytes, found_bytes, Relaxed, Relaxed);

        let free_bytes = discard::free_bytes(&self.data_dir).unwrap_or(u64::MAX);
        let available_bytes = found_bytes.saturating_add(free_bytes);
        let room_bytes = available_bytes.saturating_sub(self.needed_bytes.load(Relaxed));

        let plan = self.plan(&inventory, room_bytes);
        for name in &plan.deleted {
            let path = self.folder.join(name);
            let file = File::options().write(true).open(&path);
            let is_removed = self.remove(&path);
            // Freeing cuts the file short, and an operator may have given it another name.
            if is_removed
                && let Ok(file) = file
                && os::is_unlinked(&file)
            {
                discard::free(file);
            }
        }
        for gap in inventory.gaps.iter().filter(|&&gap| gap <= plan.oldest) {
            let _ = fs::remove_file(self.folder.join(format!("{GAP}{gap}")));
        }
    }

    /// Removes a retired file, and returns whether it could.
    fn remove(&self, path: &Path) -> bool {
        let bytes = fs::metadata(path).map_or(0, |file| file.len());
        let is_removed = fs::remove_file(path).is_ok();
        if is_removed {
            let reduce = |total: u64| Some(total.saturating_sub(bytes));
            let _ = self.retired_bytes.try_update(Relaxed, Relaxed, reduce);
        }
        is_removed
    }

    fn plan(&self, inventory: &Inventory, room_bytes: u64) -> Plan {
        let limits = Limits { bytes: self.limits.bytes.min(room_bytes), ..self.limits };
        let plan = inventory.plan(limits, self.agreed_now_ms.load(Relaxed));
        self.since_ms.store(plan.since_ms.unwrap_or(0), Relaxed);
        self.note_shortfall(&plan, room_bytes);
        plan
    }

    /// Warns if a plan cuts the history short. Only the plan that deletes the files says so, and the
    /// warning has to last until the history reaches back far enough again.
    fn note_shortfall(&self, plan: &Plan, room_bytes: u64) {
        if plan.is_cut_short {
            let lacks_disk = room_bytes < self.limits.bytes;
            let advice = if lacks_disk { "free disk space" } else { "raise --history-bytes" };
            let warning = warnings::history_short(advice);
            let mut shortfall = self.shortfall.lock();
            if shortfall.as_ref() != Some(&warning) {
                log::warn!("{warning}");
            }
            *shortfall = Some(warning);
            return;
        }

        let length_ms =
            plan.since_ms.map_or(0, |since| platform::now().wall_ms.saturating_sub(since));
        if Duration::from_millis(length_ms) >= self.limits.duration {
            *self.shortfall.lock() = None;
        }
    }

    fn store_gaps(&self) {
        let gaps = self.new_gaps.lock().clone();
        for gap in gaps {
            let path = self.folder.join(format!("{GAP}{gap}"));
            let created = self.create_folder().and_then(|()| File::create(path));
            if created.is_ok() {
                self.new_gaps.lock().remove(&gap);
            }
        }
    }

    /// Creates the subfolder with the permissions of the data directory, unless it exists.
    fn create_folder(&self) -> io::Result<()> {
        if self.folder.is_dir() {
            return Ok(());
        }
        os::create_dir_like(&self.folder, &self.data_dir)
    }

    /// Lists the segments, snapshots and gaps from which a plan is made: those that the journal
    /// still uses, and the retired ones. It also forgets the cached headers of files that are gone.
    fn inventory(&self) -> io::Result<Inventory> {
        let mut segments = BTreeMap::new();
        let mut snapshots = BTreeMap::new();
        let mut gaps = Vec::from_iter(self.new_gaps.lock().iter().copied());

        // The subfolder comes last, so that a file that is moved there meanwhile is found.
        for (folder, is_retired) in [(&self.data_dir, false), (&self.folder, true)] {
            let entries = match fs::read_dir(folder) {
                // The subfolder is created only when it is needed.
                Err(_) if is_retired => continue,
                entries => entries?,
            };
            for entry in entries.flatten() {
                let Some(mut file) = describe(&entry, is_retired) else { continue };
                if let Some(number) = segment::number(&file.name) {
                    let after = self.index_before(number, &entry.path());
                    segments.insert(number, Segment { file, number, after });
                } else if let Some(last) = snapshot_file::id(&file.name) {
                    // The time of the file is too early if this node's clock was behind back then.
                    let written_ms = self.written_ms(last.index, &entry.path());
                    file.wall_ms = file.wall_ms.max(written_ms.unwrap_or(0));
                    snapshots.insert(last.index, Snapshot { file, last: last.index });
                } else if let Some(Ok(index)) = file.name.strip_prefix(GAP).map(str::parse) {
                    gaps.push(Index(index));
                }
            }
        }

        self.headers.lock().retain(|number, _| segments.contains_key(number));
        self.written_ms.lock().retain(|last, _| snapshots.contains_key(last));
        Ok(Inventory {
            segments: segments.into_values().collect(),
            snapshots: snapshots.into_values().collect(),
            gaps,
        })
    }

    fn index_before(&self, number: u64, path: &Path) -> Option<Index> {
        if let Some(&known) = self.headers.lock().get(&number) {
            return Some(known);
        }

        let header = Header::read(&PlainFile::open(path).ok()?, String::new).ok()?;
        self.headers.lock().insert(number, header.last.index);
        Some(header.last.index)
    }

    /// The cluster's time at the last command in a snapshot; `None` if its header is unreadable.
    fn written_ms(&self, last: Index, path: &Path) -> Option<u64> {
        if let Some(&known) = self.written_ms.lock().get(&last) {
            return Some(known);
        }

        let reader = SnapshotReader::of_file(PlainFile::open(path).ok()?, String::new()).ok()?;
        let written_ms = head_of(&reader).ok()?.written_ms();
        self.written_ms.lock().insert(last, written_ms);
        Some(written_ms)
    }
}

fn describe(entry: &DirEntry, is_retired: bool) -> Option<retention::File> {
    let name = entry.file_name().into_string().ok()?;
    let metadata = entry.metadata().ok()?;

    let modified = metadata.modified().ok()?;
    let time = match segment::number(&name) {
        Some(_) => metadata.created().map_or(modified, |created| created.min(modified)),
        None => modified,
    };
    let wall_ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    Some(retention::File { name, bytes: metadata.len(), is_retired, wall_ms })
}

impl Archive for Keeper {
    fn take(&self, name: &str) -> bool {
        let path = self.data_dir.join(name);
        let bytes = fs::metadata(&path).map_or(0, |file| file.len());
        let rename = |()| os::rename(&path, &self.folder.join(name));
        if let Err(error) = self.create_folder().and_then(rename) {
            let folder = self.folder.display();
            log::warn!("cannot move a file to {folder} ({error}), so the history gets a gap");
            return false;
        }

        self.retired_bytes.fetch_add(bytes, Relaxed);
        true
    }

    fn bytes(&self) -> u64 {
        self.retired_bytes.load(Relaxed)
    }

    fn note_gap(&self, last: Index) {
        self.new_gaps.lock().insert(last);
    }

    fn free_space(&self) -> bool {
        let _deleting = self.deleting.lock();
        let Ok(inventory) = self.inventory() else { return false };
        let plan = self.plan(&inventory, inventory.retired_bytes() / 2);

        let mut has_freed = false;
        for name in &plan.deleted {
            has_freed |= self.remove(&self.folder.join(name));
        }
        has_freed
    }
}
