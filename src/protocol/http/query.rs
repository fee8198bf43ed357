//! The target of a request: path segments, and parameters after a `?`.
//!
//! An unknown or repeated parameter is an error. If it were ignored, `?tll=10s` would store a key
//! forever.

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::response::{Response, bad_request};
use crate::util::units;

/// Decodes percent-encoded bytes.
pub fn percent_decoded(text: &str) -> Result<Bytes, Response> {
    let is_escape = |rest: &str| {
        let digits = rest.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    if !text.split('%').skip(1).all(is_escape) {
        return Err(bad_request("% must be followed by two hexadecimal digits"));
    }
    Ok(percent_decode_str(text).collect())
}

/// Decodes percent-encoded text.
pub fn percent_decoded_text(text: &str) -> Result<String, Response> {
    String::from_utf8(percent_decoded(text)?.into()).map_err(|_| {
        let why = format!("{text} is not UTF-8; names of nodes and parameters have to be");
        bad_request(&why)
    })
}

/// The parameters that no route has taken yet.
pub struct Parameters(Vec<(String, String)>);

impl Parameters {
    /// Parses the part of a target after the `?`.
    pub fn parse(query: &str) -> Result<Self, Response> {
        let pair = |part: &str| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            Ok((percent_decoded_text(name)?, percent_decoded_text(value)?))
        };
        let parts = query.split('&').filter(|part| !part.is_empty());
        Ok(Self(parts.map(pair).collect::<Result<_, _>>()?))
    }

    /// Takes the value of a parameter. It is empty if the parameter has none.
    pub fn take(&mut self, name: &str) -> Option<String> {
        let place = self.0.iter().position(|(known, _)| known == name)?;
        let (_, value) = self.0.remove(place);
        Some(value)
    }

    /// Takes a parameter without a value. Returns whether it was there.
    pub fn take_flag(&mut self, name: &str) -> Result<bool, Response> {
        match self.take(name).as_deref() {
            None => Ok(false),
            Some("" | "1" | "true") => Ok(true),
            Some(_) => Err(bad_request(&format!("{name} takes no value"))),
        }
    }

    /// Takes the version of a condition.
    pub fn take_version(&mut self) -> Result<Option<u64>, Response> {
        let wrong = |_| bad_request("version must be a number");
        self.take("version").map(|version| version.parse().map_err(wrong)).transpose()
    }

    /// Takes the time to live, in milliseconds.
    pub fn take_ttl_ms(&mut self) -> Result<Option<u64>, Response> {
        let Some(text) = self.take("ttl") else { return Ok(None) };
        let wrong = |error| bad_request(&format!("ttl is {text:?}: {error}"));
        let ttl = units::duration(&text).map_err(wrong)?;
        Ok(Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Returns an error if parameters are left over.
    pub fn check_all_used(self) -> Result<(), Response> {
        match self.0.first() {
            None => Ok(()),
            Some((name, _)) => {
                let why = format!("unknown or repeated parameter {name:?}");
                Err(bad_request(&why))
            }
        }
    }
}
