//! Fits the settings of a node to the size of its volume, and says what is wrong with that volume.

use std::fs;
use std::path::{Path, absolute};

use crate::os;
use crate::request::warnings::{self, Warning};
use crate::server::config::Settings;
use crate::server::system::platform;
use crate::wal::{Disk, SnapshotReader, StdDisk, WalError, snapshot_file};

/// The default of `--segment-bytes`.
const USUAL_SEGMENT_BYTES: u64 = 64 << 20;

/// With that default, a volume has room for at least this many segments.
const SEGMENTS_PER_VOLUME: u64 = 64;

/// That default never shrinks below this.
const SMALLEST_SEGMENT_BYTES: u64 = 256 << 10;

/// Adapts the size of segments to the volume of the data directory, and warns if a full data set
/// wouldn't fit there.
pub fn fit_settings(settings: &mut Settings) {
    let Some(volume_bytes) = size_bytes(&settings.data_dir) else { return };
    settings.segment_bytes = segment_bytes(settings.segment_bytes, volume_bytes);

    let limit_bytes = settings.memory.bytes;
    let needed_bytes = least_bytes(limit_bytes, settings.segment_bytes);
    if !settings.is_memory_default && volume_bytes < needed_bytes {
        log::warn!(
            "the disk of {} has {volume_bytes} bytes, but a data set at the memory limit of \
             {limit_bytes} bytes may need {needed_bytes}: enlarge the volume, or lower maxmemory",
            settings.data_dir.display()
        );
    }
}

/// The warnings about the volume of a data directory. `lacks_space` says whether the node is full.
pub fn warnings(dir: &Path, lacks_space: bool) -> Vec<Warning> {
    let mut found = Vec::new();
    if os::is_in_memory(dir) {
        found.push(warnings::data_in_memory(dir.display()));
    }
    if lacks_space {
        found.extend(about_old_copies(dir));
    }
    found
}

/// Checks that a damaged directory leaves room for the leader's snapshot, and for the node's own next
/// one. If not, it keeps only one snapshot, an intact one if there is any. A leader has agreed that the
/// other nodes have all its data.
pub fn make_room_for_repair(disk: &StdDisk) {
    let mut names = disk.list().unwrap_or_default();
    names.retain(|name| snapshot_file::id(name).is_some());
    names.sort();
    let sizes = names.iter().map(|name| disk.size_of(name).unwrap_or(0));
    let needed_bytes = 2 * sizes.max().unwrap_or(0);
    let missing_bytes = || {
        disk.settle_free_bytes();
        needed_bytes.saturating_sub(platform::free_disk_bytes(disk.root()).unwrap_or(u64::MAX))
    };
    if missing_bytes() == 0 {
        return;
    }

    let kept = names.iter().rfind(|name| is_intact(disk, name)).or(names.last());
    for name in names.iter().filter(|&name| Some(name) != kept) {
        if disk.remove(name).is_ok() {
            log::warn!("deleted {}, to make room for the repair", disk.path(name));
        }
    }

    let missing_bytes = missing_bytes();
    if missing_bytes > 0 {
        log::warn!(
            "the repair may lack {missing_bytes} bytes of disk space: delete old-* in {}, or enlarge \
             the volume",
            disk.root().display()
        );
    }
}

fn is_intact(disk: &StdDisk, name: &str) -> bool {
    let Ok(file) = disk.open(name) else { return false };
    let check = || {
        let mut reader = SnapshotReader::of_file(file, disk.path(name))?;
        while reader.check_next_block()? {}
        Ok::<(), WalError>(())
    };
    check().is_ok()
}

/// Names the space of the old copies on the volume of a data directory, if there are any.
fn about_old_copies(dir: &Path) -> Option<Warning> {
    let dir = dir.canonicalize().ok()?;
    let device = |path: &Path| os::file_id(path).ok().map(|id| id.device);
    let mut bytes = bytes_of_folders(&dir, "old-");
    if let (Some(parent), Some(name)) = (dir.parent(), dir.file_name())
        && device(parent) == device(&dir)
    {
        bytes += bytes_of_folders(parent, &format!("{}.old-", name.display()));
    }
    (bytes > 0).then(|| warnings::old_copies_take_space(bytes, dir.display()))
}

/// The size of the files in the folders of `parent` whose names begin like this. It follows no links.
fn bytes_of_folders(parent: &Path, prefix: &str) -> u64 {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let is_named = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(prefix);
    let mut pending: Vec<_> = entries(parent).filter(is_named).collect();

    let mut bytes = 0;
    while let Some(entry) = pending.pop() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            pending.extend(entries(&entry.path()));
        } else {
            bytes += metadata.len();
        }
    }
    bytes
}

/// The size of the file system on which a directory is, or will be created.
fn size_bytes(dir: &Path) -> Option<u64> {
    let space = absolute(dir).ok()?.ancestors().find_map(os::disk_space)?;
    Some(space.size_bytes).filter(|&bytes| bytes > 0)
}

fn segment_bytes(flag_bytes: u64, volume_bytes: u64) -> u64 {
    if flag_bytes != USUAL_SEGMENT_BYTES {
        return flag_bytes;
    }
    let share_bytes = volume_bytes / SEGMENTS_PER_VOLUME;
    1 << share_bytes.clamp(SMALLEST_SEGMENT_BYTES, USUAL_SEGMENT_BYTES).ilog2()
}

/// The least that a node needs: two snapshots, and as much as one for the log between them. It is
/// full with less than seven segments for that log.
fn least_bytes(data_bytes: u64, segment_bytes: u64) -> u64 {
    let log_bytes = data_bytes.max(7 * segment_bytes);
    data_bytes.saturating_mul(2).saturating_add(log_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_size_of_segments_shrinks_with_the_volume() {
        let default_for = |mib: u64| segment_bytes(USUAL_SEGMENT_BYTES, mib << 20) >> 10;
        assert_eq!([1, 64, 1000, 4096, 1 << 20].map(default_for), [256, 1024, 8192, 65536, 65536]);
        assert_eq!(segment_bytes(32 << 20, 64 << 20), 32 << 20);
    }

    #[test]
    fn old_copies_count_in_and_beside_the_directory() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("data");
        fs::create_dir(&dir).unwrap();
        assert_eq!(about_old_copies(&dir), None);

        for (folder, bytes) in [("data/old-1/history", 100), ("data.old-2", 20), ("other", 3)] {
            fs::create_dir_all(temp.path().join(folder)).unwrap();
            fs::write(temp.path().join(folder).join("file"), vec![0; bytes]).unwrap();
        }
        let warning = about_old_copies(&dir).unwrap().to_string();
        assert!(warning.contains("old-*") && warning.contains("free 120 bytes"), "{warning}");
    }

    #[test]
    fn a_directory_that_does_not_exist_yet_has_the_volume_of_its_parent() {
        let temp = tempfile::tempdir().unwrap();
        assert!(size_bytes(temp.path()).is_some());
        assert_eq!(size_bytes(&temp.path().join("new/data")), size_bytes(temp.path()));
    }
}
