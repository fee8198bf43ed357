//! Lets a snapshot be read from a pipe or a socket, which have neither a size nor offsets.

use std::cell::RefCell;
use std::io::{self, Read};

use super::disk::DiskFile;

/// The size that a [`Stream`] reports.
pub(super) const UNKNOWN_SIZE: u64 = u64::MAX;

/// A file that can only be read, each byte once and in order.
pub struct Stream<R>(RefCell<(R, u64)>);

impl<R> Stream<R> {
    /// Begins at the next byte of `source`.
    pub fn new(source: R) -> Self {
        Self(RefCell::new((source, 0)))
    }
}

impl<R: Read + Send> DiskFile for Stream<R> {
    fn size(&self) -> io::Result<u64> {
        Ok(UNKNOWN_SIZE)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let (source, position) = &mut *self.0.borrow_mut();
        assert_eq!(offset, *position, "a stream is read in order");
        *position += into.len() as u64;
        source.read_exact(into).map_err(|error| match error.kind() {
            kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, "the file ends early"),
            _ => error,
        })
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
