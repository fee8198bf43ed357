//! What single file systems of Linux need. On other systems, these calls do nothing.

use std::path::Path;

pub(crate) use system::{
    begin_to_settle_free_space, forget_cache, is_in_memory, settle_free_space,
};

/// The size of a directory's volume, as far as this user may fill it. `None` if the system doesn't tell.
pub(crate) fn volume_bytes(dir: &Path) -> Option<u64> {
    let size_bytes = super::disk_space(dir)?.size_bytes;
    Some(size_bytes.saturating_sub(system::reserved_bytes(dir)))
}

#[cfg(target_os = "linux")]
mod system {
    use std::fs::File;
    use std::path::Path;

    use rustix::fs::{Advice, fadvise, statfs, statvfs, syncfs};
    use rustix::ioctl::{Getter, Opcode, ioctl, opcode};

    const BTRFS: u32 = 0x9123_683e;
    const RAMFS: u32 = 0x8584_58f6;
    const TMPFS: u32 = 0x0102_1994;

    /// The number that names the file system of a directory. Its type differs between processors.
    fn magic_number(dir: &Path) -> Option<u32> {
        Some(statfs(dir).ok()?.f_type as u32)
    }

    /// Whether the files of a directory are kept in memory.
    pub fn is_in_memory(dir: &Path) -> bool {
        matches!(magic_number(dir), Some(TMPFS | RAMFS))
    }

    /// The part of a directory's volume that only root may use.
    pub fn reserved_bytes(dir: &Path) -> u64 {
        let Ok(volume) = statvfs(dir) else { return 0 };
        volume.f_bfree.saturating_sub(volume.f_bavail).saturating_mul(volume.f_frsize)
    }

    /// Makes the free space of a directory include all changes so far. On btrfs, it shows some of them
    /// only after the next commit, up to 30 seconds later.
    pub fn settle_free_space(dir: &Path) {
        if magic_number(dir) == Some(BTRFS)
            && let Ok(directory) = File::open(dir)
        {
            // The next sync of the write-ahead log reports a failing disk.
            let _ = syncfs(directory);
        }
    }

    /// Makes the free space include all changes soon. Unlike [`settle_free_space`], this flushes no file
    /// of another program, and doesn't wait for the commit.
    pub fn begin_to_settle_free_space(dir: &Path) {
        const START_SYNC: Opcode = opcode::read::<u64>(0x94, 24);
        if magic_number(dir) == Some(BTRFS)
            && let Ok(directory) = File::open(dir)
        {
            // SAFETY: on btrfs, this call writes the 64-bit id of its transaction.
            let _ = unsafe { ioctl(directory, Getter::<START_SYNC, u64>::new()) };
        }
    }

    /// Drops the cached pages of a synced file, so that the next reads come from the disk.
    pub fn forget_cache(file: &File) {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::fs::File;
    use std::path::Path;

    pub fn is_in_memory(_dir: &Path) -> bool {
        false
    }

    pub fn reserved_bytes(_dir: &Path) -> u64 {
        0
    }

    pub fn settle_free_space(_dir: &Path) {}

    pub fn begin_to_settle_free_space(_dir: &Path) {}

    pub fn forget_cache(_file: &File) {}
}
