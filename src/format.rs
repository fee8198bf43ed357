//! The cluster format: one number that says what nodes may store and send to each other.
//!
//! This module has the values that all layers share. `group/members/upgrade.rs` raises the number,
//! and `wal/identity.rs` keeps older programs away from newer files.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("docs/formats.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("docs/upgrading.md"))]

use std::fmt;

use bytes::BufMut;

use crate::encoding::{Malformed, Reader, put_bytes};

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The version with its commit and the date of that commit, as `--version` prints it.
pub const LONG_VERSION: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("RAFTCACHE_SOURCE"), ")");

/// The maximum length of a version that another program reports.
const VERSION_LIMIT_BYTES: usize = 64;

/// A cluster format. Each one includes all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(pub u8);

impl Format {
    /// The format of version 0.1, and of every cluster whose log names no other.
    pub const V1: Self = Self(1);
    /// The format that version 0.2 has added.
    pub const V2: Self = Self(2);
    /// The format that version 0.3 has added.
    pub const V3: Self = Self(3);
    /// The format that version 0.4 has added.
    pub const V4: Self = Self(4);
    /// The format that version 0.5 has added.
    pub const V5: Self = Self(5);
    /// The highest format that this program reads. New clusters start with it.
    pub const NEWEST: Self = Self::V5;

    /// Names the versions that read this format, for messages.
    pub fn readers(self) -> &'static str {
        match self {
            Self::V1 => "0.1 or later",
            Self::V2 => "0.2 or later",
            Self::V3 => "0.3 or later",
            Self::V4 => "0.4 or later",
            Self::V5 => "0.5 or later",
            _ => "a later version",
        }
    }

    /// Reads the format of stored data, which has to be one that this program knows.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let format = Self(reader.u8()?);
        let is_known = (Self::V1..=Self::NEWEST).contains(&format);
        if is_known { Ok(format) } else { Err(Malformed("unknown cluster format")) }
    }
}

impl Default for Format {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "format {}", self.0)
    }
}

/// The program that a node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// The version, such as `0.2.0`. It is only shown to people.
    pub version: String,
    /// The highest format that the program reads.
    pub reads: Format,
}

impl Program {
    /// This program.
    pub fn current() -> Self {
        Self { version: VERSION.to_owned(), reads: Format::NEWEST }
    }

    /// The first release. It is the only one that doesn't report its version.
    pub fn first() -> Self {
        Self { version: "0.1.0".to_owned(), reads: Format::V1 }
    }

    /// Tells the operator what to do with the node `name` if this program doesn't read a format.
    pub fn explain_too_old(&self, name: &str, format: Format) -> Option<String> {
        let (version, readers) = (&self.version, format.readers());
        (self.reads < format).then(|| {
            format!("{name} runs {version}, which can't read {format}: start it with {readers}")
        })
    }

    /// Appends `reads u8 | length u32 | version …`.
    pub fn encode(&self, buffer: &mut impl BufMut) {
        buffer.put_u8(self.reads.0);
        put_bytes(buffer, self.version.as_bytes());
    }

    /// Reads what [`Program::encode`] wrote. The version is safe to print in a log or a table.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (reads, version) = (Format(reader.u8()?), reader.string()?);
        let is_printable = version.bytes().all(|byte| byte.is_ascii_graphic());
        if reads < Format::V1 || version.len() > VERSION_LIMIT_BYTES || !is_printable {
            return Err(Malformed("invalid version of a program"));
        }
        Ok(Self { version, reads })
    }
}

/// A random number that only the nodes of a cluster know. It is drawn when the cluster is founded,
/// and is the key for hashing the names of keys. Clusters that began with format 1 have none.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(pub u128);

impl Secret {
    /// Appends `0`, or `1 | secret u128`.
    pub fn encode(secret: Option<Self>, buffer: &mut Vec<u8>) {
        buffer.put_u8(secret.is_some().into());
        if let Some(Self(secret)) = secret {
            buffer.put_u128_le(secret);
        }
    }

    /// Reads what [`Secret::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Option<Self>, Malformed> {
        reader.bool()?.then(|| reader.u128().map(Self)).transpose()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}
