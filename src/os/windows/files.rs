//! Files and their durability on Windows.
//!
//! NTFS records each change of a name in its own log, and flushing a directory writes that log to
//! the disk. Other file systems aren't known to do that, so a node refuses them.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::windows::ffi::OsStrExt;
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::os::windows::io::AsRawHandle;
use std::path::{Component, Path, Prefix};
use std::ptr::null_mut;
use std::time::{Duration, Instant};

use windows_sys::Win32::Foundation::{
    ERROR_ACCESS_DENIED, ERROR_LOCK_VIOLATION, ERROR_SHARING_VIOLATION, WIN32_ERROR,
};
use windows_sys::Win32::Storage::FileSystem::{
    FILE_FLAG_BACKUP_SEMANTICS, GetVolumeInformationByHandleW, LOCKFILE_EXCLUSIVE_LOCK,
    LOCKFILE_FAIL_IMMEDIATELY, LockFileEx, MOVEFILE_REPLACE_EXISTING, MOVEFILE_WRITE_THROUGH,
    MoveFileExW, UnlockFile,
};
use windows_sys::Win32::System::IO::OVERLAPPED;

use super::check;
use crate::os::{FileId, Lock};

/// How long another program, such as a virus scanner, may keep a file from being renamed or removed.
const SHARING_PATIENCE: Duration = Duration::from_secs(2);

const SHARING_PAUSE: Duration = Duration::from_millis(5);

/// Encodes a text for a system call.
pub(super) fn terminated(text: &OsStr) -> Vec<u16> {
    text.encode_wide().chain([0]).collect()
}

/// Encodes a path for a system call, in the form that may exceed 260 characters.
pub(super) fn long_path(path: &Path) -> io::Result<Vec<u16>> {
    let path = std::path::absolute(path)?;
    let Some(Component::Prefix(prefix)) = path.components().next() else {
        return Err(io::ErrorKind::InvalidFilename.into());
    };

    let (marker, skipped) = match prefix.kind() {
        Prefix::Disk(_) => (r"\\?\", 0),
        // The marker replaces the two backslashes before the name of the server.
        Prefix::UNC(..) => (r"\\?\UNC\", 2),
        _ => ("", 0),
    };
    let rest = terminated(path.as_os_str()).into_iter().skip(skipped);
    Ok(marker.encode_utf16().chain(rest).collect())
}

/// Opens a file or a directory with this access mask.
pub(super) fn open_any(path: &Path, access: u32) -> io::Result<File> {
    File::options().access_mode(access).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}

fn has_code(error: &io::Error, code: WIN32_ERROR) -> bool {
    error.raw_os_error() == Some(code.cast_signed())
}

/// Opens a directory so that it can be synced. Windows flushes only what is open for writing.
pub fn open_directory(dir: &Path) -> io::Result<File> {
    File::options().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir)
}

pub fn sync_file(path: &Path) -> io::Result<()> {
    File::options().write(true).open(path)?.sync_data()
}

pub fn check_durability(directory: &File) -> io::Result<()> {
    let mut name = [0; 32];
    // SAFETY: the handle is open, and the call writes at most the given number of characters.
    check(unsafe {
        let handle = directory.as_raw_handle();
        let unused = null_mut();
        let into = name.as_mut_ptr();
        let length = name.len() as u32;
        GetVolumeInformationByHandleW(handle, null_mut(), 0, unused, unused, unused, into, length)
    })?;
    check_file_system(String::from_utf16_lossy(&name).trim_end_matches('\0'))?;

    // A file server may call its share NTFS, and still refuse the flush.
    directory.sync_all().map_err(|error| not_durable(&error.to_string()))
}

fn check_file_system(name: &str) -> io::Result<()> {
    if name == "NTFS" { Ok(()) } else { Err(not_durable(&format!("it is {name}"))) }
}

fn not_durable(why: &str) -> io::Error {
    let text =
        format!("its file system can't make renames durable ({why}): use a local disk with NTFS");
    io::Error::new(io::ErrorKind::Unsupported, text)
}

pub fn read_exact_at(file: &File, mut into: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !into.is_empty() {
        let count = file.seek_read(into, offset)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        into = &mut into[count..];
        offset += count as u64;
    }
    Ok(())
}

/// Writes all bytes at an offset.
pub fn write_all_at(file: &File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let count = file.seek_write(bytes, offset)?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        bytes = &bytes[count..];
        offset += count as u64;
    }
    Ok(())
}

/// NTFS allocates the space when a file is lengthened, and reads it as zeros until it is written.
pub fn reserve(file: &File, end: u64, bytes: u64) -> io::Result<bool> {
    file.set_len(end + bytes).map(|()| true)
}

/// Repeats an operation while another program has its file open. Without this, a virus scanner or
/// an indexer that looks at a new file would stop the node.
fn despite_readers(operation: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let start = Instant::now();
    loop {
        let Err(error) = operation() else { return Ok(()) };

        // A file that is open and would be replaced causes the second error.
        let may_be_open =
            has_code(&error, ERROR_SHARING_VIOLATION) || has_code(&error, ERROR_ACCESS_DENIED);
        if !may_be_open || start.elapsed() > SHARING_PATIENCE {
            return Err(error);
        }
        std::thread::sleep(SHARING_PAUSE);
    }
}

/// Renames a file, and replaces one that has the new name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    const FLAGS: u32 = MOVEFILE_REPLACE_EXISTING | MOVEFILE_WRITE_THROUGH;
    let old = long_path(from)?;
    let new = long_path(to)?;

    despite_readers(|| {
        // SAFETY: both names end with a zero.
        match check(unsafe { MoveFileExW(old.as_ptr(), new.as_ptr(), FLAGS) }) {
            // Rust's own call can replace a file that is open. The caller's flush of the directory
            // makes that durable.
            Err(error) if has_code(&error, ERROR_ACCESS_DENIED) => fs::rename(from, to),
            result => result,
        }
    })
}

/// Removes a file.
pub fn remove_file(path: &Path) -> io::Result<()> {
    despite_readers(|| fs::remove_file(path))
}

/// The upper half of the offset of the one byte that is locked. It lies far behind the end of any
/// file, because other processes can't read locked bytes.
const LOCKED_OFFSET_HIGH: u32 = 1 << 30;

/// Locks a file until it is closed.
pub fn try_lock(file: &File, lock: Lock) -> Result<(), TryLockError> {
    let kind = if lock == Lock::Exclusive { LOCKFILE_EXCLUSIVE_LOCK } else { 0 };
    let mut place = OVERLAPPED::default();
    place.Anonymous.Anonymous.OffsetHigh = LOCKED_OFFSET_HIGH;
    let flags = kind | LOCKFILE_FAIL_IMMEDIATELY;

    // SAFETY: the handle is open and synchronous, so the call doesn't keep the struct.
    match check(unsafe { LockFileEx(file.as_raw_handle(), flags, 0, 1, 0, &raw mut place) }) {
        Err(error) if has_code(&error, ERROR_LOCK_VIOLATION) => Err(TryLockError::WouldBlock),
        result => result.map_err(TryLockError::Error),
    }
}

pub fn unlock(file: &File) -> io::Result<()> {
    // SAFETY: the handle is open, and the other arguments are numbers.
    check(unsafe { UnlockFile(file.as_raw_handle(), 0, LOCKED_OFFSET_HIGH, 1, 0) })
}

/// Returns false, so that a removed file is closed at once. Before that, its name may still exist.
pub fn is_unlinked(_: &File) -> bool {
    false
}

pub(crate) fn file_id(path: &Path) -> io::Result<FileId> {
    let found = winapi_util::file::information(open_any(path, 0)?)?;
    Ok(FileId { device: found.volume_serial_number(), inode: found.file_index() })
}

/// Returns false, because Windows has no link like `/dev/stdout`.
pub fn is_standard_output(_: &Path) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_get_their_long_form() {
        for (path, long) in [
            (r"C:\a/b\..\c", r"\\?\C:\a\c"),
            (r"\\server\share\a", r"\\?\UNC\server\share\a"),
            (r"\\?\C:\a", r"\\?\C:\a"),
        ] {
            assert_eq!(long_path(path.as_ref()).unwrap(), terminated(long.as_ref()), "{path}");
        }
    }

    #[test]
    fn only_ntfs_is_accepted() {
        check_file_system("NTFS").unwrap();
        let error = check_file_system("exFAT").unwrap_err().to_string();
        assert!(error.contains("it is exFAT") && error.contains("NTFS"), "{error}");
    }

    #[test]
    fn a_rename_waits_for_a_program_that_does_not_share_the_file() {
        let temp = tempfile::tempdir().unwrap();
        let [from, to] = ["a", "b"].map(|name| temp.path().join(name));
        fs::write(&from, "text").unwrap();
        let scanner = File::options().read(true).share_mode(0).open(&from).unwrap();
        let scanner = std::cell::Cell::new(Some(scanner));

        // The scanner closes the file after the first attempt.
        despite_readers(|| fs::rename(&from, &to).inspect_err(|_| drop(scanner.take()))).unwrap();
        assert!(scanner.take().is_none(), "the first attempt has failed");
        assert_eq!(fs::read(&to).unwrap(), b"text");
    }
}
