//! The numbers and durations in messages between nodes, which are refused beyond their limits.

use std::time::Duration;

use bytes::BufMut;

use crate::encoding::{Malformed, Reader, Wire};
use crate::raft::{Index, Term};

/// Terms, indexes and clock readings must be below this, so that additions can't overflow.
const NUMBER_LIMIT: u64 = 1 << 62;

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

/// Returns an error if later additions to the number could overflow.
pub(super) fn decode_number(reader: &mut Reader) -> Result<u64, Malformed> {
    let number = reader.u64()?;
    if number < NUMBER_LIMIT { Ok(number) } else { Err(Malformed("a number is too large")) }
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
