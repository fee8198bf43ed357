//! Tells a refused client the reason, in its own protocol.

use bytes::BytesMut;

use crate::protocol::binary::{BinaryCodec, encode_request};
use crate::protocol::{Codec, Limits, Protocol, Recognition, http, recognise};
use crate::request::{ErrorKind, Reply, Request};

/// The error for a client that has begun with these bytes. `status` is the status code for a client
/// that speaks HTTP.
pub fn refusal(input: &[u8], status: u16, why: &str) -> BytesMut {
    refusal_with_line(input, status, why, &format!("ERR {why}"))
}

/// Like [`refusal`]. `line` is the error for a client of RESP or of plain lines, with its code.
pub fn refusal_with_line(input: &[u8], status: u16, why: &str, line: &str) -> BytesMut {
    match recognise(input) {
        Recognition::Protocol(Protocol::Binary) => {
            // The client's request may be incomplete, so this replies to a ping in its place.
            let limits = Limits::default();
            let mut codec = BinaryCodec::new(limits);
            let mut ping = BytesMut::new();
            encode_request(&Request::Ping, &limits, &mut ping).expect("a ping is small");
            codec.decode(&mut ping).expect("a ping is valid");

            let mut output = BytesMut::new();
            codec.encode(&Reply::Error(ErrorKind::NotServing, why.to_owned()), &mut output);
            output
        }
        Recognition::Protocol(Protocol::Http) => http::refusal(status, why).into(),
        _ => format!("-{line}\r\n").as_str().into(),
    }
}
