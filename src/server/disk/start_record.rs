//! The record of a node that is started like Redis: what its earlier starts have seen.
//!
//! It is local, and written only after the identity. Version 0.6 ignores it. A rebuild and a restore set
//! it aside with the other files, and the ids in it keep a copy from counting for another node.
//!
//! ```text
//! record   | CRC-32 of the rest u32 | node u128 | cluster u128 | password | replaced password |
//!          | dbfilename | number of files u32 | checksum u32 … |
//! password | 0: unknown; 1: none; 2: salt u128 and SHA-256 |
//! ```

use std::path::Path;
use std::{fs, io};

use super::small_file;
use crate::acl::requirepass::{Recorded, SaltedPassword};
use crate::request::security::PasswordHash;
use crate::util::encoding::{Malformed, Reader, Wire};

/// The name of the file.
pub const NAME: &str = "redis-start";

/// See the [module](self).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StartRecord {
    /// The node and the cluster for which the passwords hold. The cluster is 0 until the node has one.
    pub node: u128,
    pub cluster: u128,
    /// The last `requirepass` that the node has seen in force.
    pub password: Recorded,
    /// The one before that, while the cluster still has it.
    pub replaced_password: Option<SaltedPassword>,
    /// The `dbfilename` of the first start.
    pub instance_name: String,
    /// The checksums of Redis' files at that start, or at the last import.
    pub file_checksums: Vec<u32>,
}

impl StartRecord {
    /// Returns the record in a data directory. A damaged one counts as absent, which is always safe.
    pub fn load(dir: &Path) -> Option<Self> {
        let path = dir.join(NAME);
        let result =
            fs::read(&path).and_then(|bytes| Self::unseal(&bytes).map_err(io::Error::other));
        match result {
            Ok(record) => return Some(record),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => log::warn!("ignoring {path:?}, which can't be read: {error}"),
        }
        None
    }

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let body = self.encoded();
        let bytes = [&crc32fast::hash(&body).to_le_bytes(), &body[..]].concat();
        small_file::write(dir, NAME, &bytes, None)
    }

    fn unseal(bytes: &[u8]) -> Result<Self, Malformed> {
        const DAMAGED: Malformed = Malformed("the checksum is wrong");
        let (crc, body) = bytes.split_first_chunk::<4>().ok_or(DAMAGED)?;
        if *crc != crc32fast::hash(body).to_le_bytes() {
            return Err(DAMAGED);
        }
        Self::decode(&mut Reader::new(body.to_vec().into()))
    }
}

impl Wire for StartRecord {
    fn encode(&self, buffer: &mut Vec<u8>) {
        (self.node, self.cluster).encode(buffer);
        self.password.encode(buffer);
        self.replaced_password.map_or(Recorded::Unknown, Recorded::Password).encode(buffer);
        self.instance_name.encode(buffer);
        self.file_checksums.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (node, cluster) = Wire::decode(reader)?;
        let password = Recorded::decode(reader)?;
        let replaced_password = match Recorded::decode(reader)? {
            Recorded::Password(replaced) => Some(replaced),
            Recorded::Unknown | Recorded::NoPassword => None,
        };
        let (instance_name, file_checksums) = Wire::decode(reader)?;
        Ok(Self { node, cluster, password, replaced_password, instance_name, file_checksums })
    }
}

impl Wire for Recorded {
    fn encode(&self, buffer: &mut Vec<u8>) {
        match *self {
            Self::Unknown => buffer.push(0),
            Self::NoPassword => buffer.push(1),
            Self::Password(SaltedPassword { salt, digest }) => (2_u8, salt, digest).encode(buffer),
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        match reader.u8()? {
            0 => Ok(Self::Unknown),
            1 => Ok(Self::NoPassword),
            2 => {
                let (salt, digest) = <(u128, PasswordHash)>::decode(reader)?;
                Ok(Self::Password(SaltedPassword { salt, digest }))
            }
            _ => Err(Malformed("unknown state of a password")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_back_without_the_plain_hash_and_is_ignored_if_any_byte_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let hash = PasswordHash::of(b"secret");
        let record = StartRecord {
            node: 1,
            cluster: 2,
            password: Recorded::Password(SaltedPassword::new(hash, 3)),
            replaced_password: Some(SaltedPassword::new(hash, 4)),
            instance_name: "dump.rdb".to_owned(),
            file_checksums: vec![5, 6],
        };
        assert_eq!(StartRecord::load(dir.path()), None);
        record.save(dir.path()).unwrap();
        assert_eq!(StartRecord::load(dir.path()), Some(record));

        let bytes = fs::read(dir.path().join(NAME)).unwrap();
        assert!(!bytes.windows(32).any(|window| window == hash.0));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(
                StartRecord::unseal(&damaged).is_err()
                    && StartRecord::unseal(&bytes[..at]).is_err()
            );
        }
    }
}
