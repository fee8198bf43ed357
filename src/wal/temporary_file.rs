//! A large file that gets its name only when it is complete and durable.

use super::disk::{Disk, DiskFile};
use super::error::{FileContext, Result};

/// The number of bytes after which a growing file is synced. The journal's syncs have to wait for
/// such a sync: 5 ms with this value, 30 ms with 8 MiB, and 2 ms with 256 KiB. But the smaller the
/// value, the longer a large snapshot takes on a disk that needs some milliseconds for any sync.
const SYNC_EVERY_BYTES: usize = 1 << 20;

/// A file that grows under a temporary name, and is renamed when it is complete.
pub struct TemporaryFile<D: Disk> {
    pub disk: D,
    file: D::File,
    pub temporary: String,
    pub size: u64,
    synced: u64,
}

impl<D: Disk> TemporaryFile<D> {
    pub fn create(disk: &D, temporary: String) -> Result<Self> {
        let file = disk.create(&temporary).growing("create", || disk.path(&temporary))?;
        Ok(Self { disk: disk.clone(), file, temporary, size: 0, synced: 0 })
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let path = || self.disk.path(&self.temporary);
        for piece in bytes.chunks(SYNC_EVERY_BYTES) {
            self.file.write_at(self.size, piece).growing("write", path)?;
            self.size += piece.len() as u64;
            if self.size - self.synced >= SYNC_EVERY_BYTES as u64 {
                self.sync()?;
                self.synced = self.size;
            }
        }
        Ok(())
    }

    /// Syncs the file. A full disk isn't fatal, because the journal doesn't list this file yet.
    fn sync(&self) -> Result<()> {
        self.file.sync_data().synced_growing(|| self.disk.path(&self.temporary))
    }

    pub fn finish(&mut self, name: &str) -> Result<()> {
        let path = || self.disk.path(name);
        self.sync()?;
        self.disk.rename(&self.temporary, name).at("rename", path)?;
        self.disk.sync_dir().synced(|| self.disk.path(""))
    }

    pub fn abandon(&self) {
        // If this fails, the next start deletes the file.
        let _ = self.disk.remove(&self.temporary);
    }
}
