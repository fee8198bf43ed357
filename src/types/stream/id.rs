//! The id of an entry, and its forms in the arguments of a command.

use std::io::Write;
use std::ops::Bound;

use bytes::Bytes;

use crate::types::base::data::Outcome;
use crate::types::base::value::Value;

/// A time in milliseconds in the high half, and a sequence number in the low half.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id(pub u128);

impl Id {
    pub const ZERO: Self = Self(0);
    pub const MAX: Self = Self(u128::MAX);

    pub fn new(ms: u64, sequence: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(sequence))
    }

    pub fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// The range of all higher ids.
    pub fn after(self) -> (Bound<Self>, Bound<Self>) {
        (Bound::Excluded(self), Bound::Unbounded)
    }

    /// Parses `5-1`, or `5` for `5-0`.
    pub fn parse(arg: &[u8]) -> Outcome<Self> {
        Self::parse_or(arg, 0)
    }

    /// Parses an id, which gets `sequence` if it has none.
    fn parse_or(arg: &[u8], sequence: u64) -> Outcome<Self> {
        let number = |text: &str| text.trim_ascii_start().parse().ok();
        let parse = |text: &str| match text.split_once('-') {
            Some((ms, sequence)) => Some(Self::new(number(ms)?, number(sequence)?)),
            None => Some(Self::new(number(text)?, sequence)),
        };
        let id = str::from_utf8(arg).ok().filter(|text| text.len() < 128).and_then(parse);
        Ok(id.ok_or("ERR Invalid stream ID specified as stream command argument")?)
    }

    /// Returns the lowest and the highest id that an argument of XADD, such as `5-*`, allows.
    pub fn parse_new(arg: &[u8]) -> Outcome<(Self, Self)> {
        match arg.strip_suffix(b"-*").filter(|ms| !ms.contains(&b'-')) {
            Some(ms) => Self::parse(ms).map(|id| (id, Self::new(id.ms(), u64::MAX))),
            None => Self::parse(arg).map(|id| (id, id)),
        }
    }

    /// Also accepts `-` for the lowest id and `+` for the highest.
    pub fn parse_bound(arg: &[u8], sequence: u64) -> Outcome<Self> {
        match arg {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            _ => Self::parse_or(arg, sequence),
        }
    }

    /// Returns the first id of a range. A `(` excludes the id after it.
    pub fn parse_start(arg: &[u8]) -> Outcome<Self> {
        let [b'(', excluded @ ..] = arg else { return Self::parse_bound(arg, 0) };
        Ok(Self::parse(excluded)?.next().ok_or("ERR invalid start ID for the interval")?)
    }

    /// Returns the last id of a range.
    pub fn parse_end(arg: &[u8]) -> Outcome<Self> {
        let [b'(', excluded @ ..] = arg else { return Self::parse_bound(arg, u64::MAX) };
        let previous = Self::parse_or(excluded, u64::MAX)?.0.checked_sub(1);
        Ok(Self(previous.ok_or("ERR invalid end ID for the interval")?))
    }

    /// Passes the id as text, without an allocation.
    pub fn with_text<T>(self, take: impl FnOnce(&[u8]) -> T) -> T {
        let mut text = std::io::Cursor::new([0; 41]);
        write!(text, "{}-{}", self.ms(), self.sequence()).expect("a u64 has at most 20 digits");
        take(&text.get_ref()[..text.position() as usize])
    }

    pub fn reply(self) -> Value {
        Value::Bytes(self.with_text(Bytes::copy_from_slice))
    }
}
