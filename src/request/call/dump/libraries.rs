//! The payloads of FUNCTION DUMP and FUNCTION RESTORE: a marker and a string for each library.

use bytes::Bytes;

use super::read::{Part, Sink};
use super::{Data, Outcome, REDIS_7_0, open_intact, seal, write};
use crate::request::call::Content;

const MARKER: u8 = 245;

/// Makes the payload for the texts of libraries.
pub fn to_payload<'a>(data: &Data, texts: impl Iterator<Item = &'a [u8]>) -> Outcome<Vec<u8>> {
    let mut body = Vec::new();
    for text in texts {
        body.push(MARKER);
        body.extend(&write::value(data, &Content::String(Bytes::copy_from_slice(text)))?[1..]);
    }
    Ok(seal(body, REDIS_7_0))
}

/// Returns the texts in a payload, one at a time.
pub fn from_payload(payload: &[u8]) -> Outcome<impl Iterator<Item = Outcome<Vec<u8>>>> {
    let mut decoder = open_intact(payload, ())?;
    Ok(std::iter::from_fn(move || match *decoder.source.split_off_first()? {
        MARKER => Some(decoder.string()),
        _ => Some(Err("ERR given type is not a function".into())),
    }))
}

impl Sink for () {
    fn take(&mut self, _: Part) -> Outcome<()> {
        Ok(())
    }
}
