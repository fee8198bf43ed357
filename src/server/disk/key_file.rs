//! The file with the node keys, and with the addresses that a rebuilt node asks.
//!
//! ```text
//! "RAFTKEYS" | CRC-32 of the rest u32 | ring | count u32 | client address …
//! ring  cluster u128 | term u64 | change u64 | count u32 | key of 32 bytes … | epoch u64
//!       | is demanded u8 | has authentication u8
//! ```
//!
//! It is replaced by a rename. It names no node, so a copy from another member is as good.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use crate::replica::group::KeyRing;
use crate::server::disk::small_file;
use crate::util::encoding::{Malformed, Reader, Wire, wire_structs};
use crate::wal::StdDisk;

/// The name of the file.
pub const NAME: &str = "node-key";

const MAGIC: &[u8] = b"RAFTKEYS";
const LIMIT_BYTES: u64 = 1 << 20;

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyFile {
    /// The keys.
    pub ring: KeyRing,
    /// The client addresses of the other members.
    pub addresses: Vec<String>,
}

wire_structs! { KeyFile { ring, addresses } }

impl KeyFile {
    /// Reads the file of a directory; `None` if there is none.
    pub fn load(dir: &Path) -> io::Result<Option<Self>> {
        let mut bytes = Vec::new();
        match File::open(dir.join(NAME)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?.take(LIMIT_BYTES).read_to_end(&mut bytes)?,
        };

        // Encoding the content again checks the magic, the checksum and the length.
        let body = bytes.get(MAGIC.len() + 4..).unwrap_or_default().to_vec();
        match Self::decode(&mut Reader::new(body.into())) {
            Ok(content) if content.to_bytes() == bytes => Ok(Some(content)),
            _ => Err(io::Error::new(
                ErrorKind::InvalidData,
                format!(
                    "the file {NAME} is damaged: copy it from another member, or delete it and \
                     start with the password of a user with +join"
                ),
            )),
        }
    }

    /// Replaces the file, durably.
    pub fn save(&self, disk: &StdDisk) -> io::Result<()> {
        small_file::write(disk.root(), NAME, &self.to_bytes(), None)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let body = self.encoded();
        [MAGIC, &crc32fast::hash(&body).to_le_bytes(), &body].concat()
    }
}
