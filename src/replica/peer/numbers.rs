//! The numbers and durations in messages between nodes, which are refused beyond their limits.

use std::time::Duration;

use bytes::BufMut;

use crate::raft::entry::decode_number;
use crate::raft::{Index, Term};
use crate::util::encoding::{Malformed, Reader, Wire};

/// The longest duration in a message.
const DURATION_LIMIT: Duration = Duration::from_secs(24 * 60 * 60);

impl Wire for Term {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.0.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        decode_number(reader).map(Self)
    }
}

impl Wire for Index {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.0.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        decode_number(reader).map(Self)
    }
}

impl Wire for Duration {
    fn encode(&self, buffer: &mut Vec<u8>) {
        let micros = (*self).min(DURATION_LIMIT).as_micros();
        buffer.put_u64_le(u64::try_from(micros).expect("a day has less than 2^64 microseconds"));
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let duration = Self::from_micros(reader.u64()?);
        if duration > DURATION_LIMIT { Err(Malformed("a time is too long")) } else { Ok(duration) }
    }
}
