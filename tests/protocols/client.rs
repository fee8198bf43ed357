//! What the suite needs from a client of a protocol.
//!
//! The clients are written from the reference of their protocol, or use a library of other authors.
//! They never use the codec that they test. A new protocol needs an implementation of [`Client`]
//! and a place in [`all`].

use crate::binary::{Binary, Classic};
use crate::http::Http;
use crate::resp::{Resp2, Resp3};
use crate::suite::{Call, Outcome};
use crate::text::Text;

/// A client of one protocol.
pub trait Client: Sync {
    /// The name in messages of tests.
    fn name(&self) -> &'static str;

    /// The bytes with which a connection begins.
    fn handshake(&self) -> Vec<u8> {
        Vec::new()
    }

    /// The length of the reply to the handshake, or `None` while it is incomplete.
    fn handshake_reply_bytes(&self, _input: &[u8]) -> Option<usize> {
        Some(0)
    }

    /// Encodes a request. `None` if the protocol doesn't support it.
    fn encode(&self, call: &Call) -> Option<Vec<u8>>;

    /// Whether the protocol allows a request of this size.
    fn fits(&self, _request: &[u8]) -> bool {
        true
    }

    /// Decodes the first reply in `input` and returns its length, too. `None` while it is
    /// incomplete.
    fn decode(&self, call: &Call, input: &[u8]) -> Option<(Outcome, usize)>;

    /// What a client can see of an outcome. This can be another one, if the protocol has the same
    /// reply for both. `None` if the client can't even tell where the reply ends.
    fn visible_outcome(&self, _call: &Call, outcome: &Outcome) -> Option<Outcome> {
        Some(outcome.clone())
    }

    /// The exchanges that the protocol doesn't support, one scenario a line.
    fn unsupported(&self) -> &'static str;

    /// The exchanges of which a client doesn't see the exact outcome.
    fn imprecise(&self) -> &'static str {
        ""
    }

    /// Parts of requests for random byte streams, among them those that a codec could easily
    /// misread.
    fn fragments(&self) -> Vec<Vec<u8>>;

    /// The replies to a GET of a key that is a byte too long, and to a GET of an absent key after
    /// it.
    fn reply_to_long_key(&self) -> &'static str;

    /// The replies to a SET of a value that is a byte too long, and to a GET of an absent key after
    /// it.
    fn reply_to_long_value(&self) -> &'static str;
}

/// Every protocol, in every version.
pub fn all() -> [&'static dyn Client; 6] {
    [&Binary, &Classic, &Resp2, &Resp3, &Http, &Text]
}

/// Removes the next `count` bytes from the input and returns them. `None` if there are fewer.
pub fn take<'a>(input: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    input.split_off(..count)
}
