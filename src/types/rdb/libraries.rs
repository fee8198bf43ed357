//! The payloads of FUNCTION DUMP and FUNCTION RESTORE: a marker and a string for each library.

use super::file::LIBRARY;
use super::read::{Sink, ValuePart};
use super::{Data, Outcome, REDIS_7_0, open_intact, seal, write};

/// Makes the payload for the sources of libraries.
pub fn to_payload<'a>(data: &Data, sources: impl Iterator<Item = &'a [u8]>) -> Outcome<Vec<u8>> {
    let mut body = Vec::new();
    for source in sources {
        body.extend(encode(data, source)?);
    }
    Ok(seal(body, REDIS_7_0))
}

/// Encodes the source of one library, for a payload or an RDB file.
pub fn encode(data: &Data, source: &[u8]) -> Outcome<Vec<u8>> {
    data.spend_bytes(2 * source.len())?;
    write::coded_string(data, LIBRARY, source)
}

/// Returns the library sources in a payload, one at a time.
pub fn from_payload(payload: &[u8]) -> Outcome<impl Iterator<Item = Outcome<Vec<u8>>>> {
    let mut decoder = open_intact(payload, ())?;
    Ok(std::iter::from_fn(move || match *decoder.source.split_off_first()? {
        LIBRARY => Some(decoder.string()),
        _ => Some(Err("ERR given type is not a function".into())),
    }))
}

impl Sink for () {
    fn take(&mut self, _: ValuePart) -> Outcome<()> {
        Ok(())
    }
}
