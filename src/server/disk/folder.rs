//! Files outside of a node's journal: those that a command reads beside a node, and those it writes.
//!
//! Unlike [`StdDisk`](crate::wal::StdDisk), nothing here takes a lock or creates a lock file.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::os::{self, Readers};
use crate::wal::{Disk, DiskFile};

/// An open file.
pub enum PlainFile {
    OnDisk(File),
    /// Standard output, which takes its bytes in order.
    Stdout,
}

impl PlainFile {
    /// Opens a file for reading.
    pub fn open(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self::OnDisk)
    }

    fn on_disk(&self) -> io::Result<&File> {
        match self {
            Self::OnDisk(file) => Ok(file),
            Self::Stdout => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

impl DiskFile for PlainFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.on_disk()?.metadata()?.len())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        os::read_exact_at(self.on_disk()?, into, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::OnDisk(file) => os::write_all_at(file, bytes, offset),
            Self::Stdout => io::stdout().write_all(bytes),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        match self {
            Self::OnDisk(file) => file.sync_data(),
            Self::Stdout => io::stdout().flush(),
        }
    }
}

/// A place for files.
#[derive(Clone)]
pub enum Folder {
    /// A directory in which nothing may change.
    ReadOnly(PathBuf),
    /// A directory for new files, which only their owner can read.
    Writable(PathBuf),
    /// Each new file goes to standard output.
    Stdout,
}

impl Disk for Folder {
    type File = PlainFile;

    fn list(&self) -> io::Result<Vec<String>> {
        let (Self::ReadOnly(root) | Self::Writable(root)) = self else { return Ok(Vec::new()) };
        super::set_aside::names_in(root)
    }

    fn create(&self, name: &str) -> io::Result<PlainFile> {
        match self {
            Self::ReadOnly(_) => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
            Self::Writable(root) => {
                os::create_new(&root.join(name), Readers::Owner).map(PlainFile::OnDisk)
            }
            Self::Stdout => Ok(PlainFile::Stdout),
        }
    }

    fn open(&self, name: &str) -> io::Result<PlainFile> {
        match self {
            Self::ReadOnly(root) | Self::Writable(root) => PlainFile::open(&root.join(name)),
            Self::Stdout => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let Self::Writable(root) = self else { return Ok(()) };
        os::rename(&root.join(from), &root.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let Self::Writable(root) = self else { return Ok(()) };
        os::remove_file(&root.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        let Self::Writable(root) = self else { return Ok(()) };
        os::sync_directory(root)
    }

    fn path(&self, name: &str) -> String {
        match self {
            Self::ReadOnly(root) | Self::Writable(root) => root.join(name).display().to_string(),
            Self::Stdout => "standard output".to_owned(),
        }
    }
}
