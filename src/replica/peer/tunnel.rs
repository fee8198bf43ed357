//! The frames of a tunnel between shards, which travel in both directions.
//!
//! ```text
//! frame | length u32 | crc u32 | kind u8 | fields, as in the table below |
//! ```

use bytes::{Buf, BytesMut};

use super::PeerError;
use super::frames::{FRAME_HEAD_BYTES, decode_auth_context, encode_auth_context};
use crate::acl::AuthContext;
use crate::replica::group::{SharedPush, Ticket, Tunnel};
use crate::request::bytes::{decode_reply, decode_request, encode_reply, encode_request};
use crate::request::event::Push;
use crate::request::{ErrorKind, Reply, Request, TOO_LARGE_TO_SEND};
use crate::types::Unblock;
use crate::util::encoding::{Malformed, Reader, Wire, wire_enum, wire_structs};

wire_enum! { Tunnel, "unknown event of a tunnel";
    0 (Tunnel::Open(shard, address)) shard, address;
    1 (Tunnel::Closed);
    2 (Tunnel::Alive);
    3 (Tunnel::Leaving);
    4 (Tunnel::Request(ticket, request, auth)) ticket, request, auth;
    5 (Tunnel::Unblock(connection, how)) connection, how;
    6 (Tunnel::End(connection)) connection;
    7 (Tunnel::Reply(ticket, reply)) ticket, reply;
    8 (Tunnel::Push(push)) push;
    9 (Tunnel::Paused(ticket)) ticket;
    10 (Tunnel::Resume(ticket)) ticket;
    11 (Tunnel::Reads(format)) format;
    12 (Tunnel::Connected { has_tls }) has_tls;
    13 (Tunnel::Dismissed(view)) view;
}

wire_enum! { Unblock, "unknown end of a blocking command";
    0 (Unblock::Timeout);
    1 (Unblock::Error);
    2 (Unblock::Close);
}

wire_structs! {
    Ticket { connection, number }
    Push { to, resp2, resp3, confirms }
}

/// The tail travels as a part of the bytes for each protocol.
impl Wire for SharedPush {
    fn encode(&self, buffer: &mut Vec<u8>) {
        Push::from(self).encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Push::decode(reader).map(Self::from)
    }
}

macro_rules! wire_by {
    ($($type:ty: $encode:expr, $decode:expr;)+) => { $(
        impl Wire for $type {
            fn encode(&self, buffer: &mut Vec<u8>) {
                $encode(buffer, self);
            }

            fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
                $decode(reader)
            }
        }
    )+ };
}

wire_by! {
    Request: encode_request, decode_request;
    Reply: encode_reply, decode_reply;
    AuthContext: |buffer, auth| encode_auth_context(auth, buffer), decode_auth_context;
    std::sync::Arc<[u64]>: |buffer, all: &Self| all.to_vec().encode(buffer),
        |reader| Vec::decode(reader).map(Self::from);
}

/// Appends a frame. A reply that would exceed the limit becomes an error.
pub fn encode_tunnel(event: &Tunnel, limit: usize, buffer: &mut Vec<u8>) {
    if let Tunnel::Reply(ticket, reply) = event
        && reply.size_bytes() + (64 << 10) > limit
    {
        let error = Reply::Error(ErrorKind::Unknown, TOO_LARGE_TO_SEND.to_owned());
        return encode_tunnel(&Tunnel::Reply(*ticket, error), usize::MAX, buffer);
    }

    let start = buffer.len();
    buffer.extend([0; FRAME_HEAD_BYTES]);
    event.encode(buffer);

    let (head, body) = buffer[start..].split_at_mut(FRAME_HEAD_BYTES);
    let size = body.len() as u32;
    let checksum = crc32fast::hash(body);
    head[..4].copy_from_slice(&size.to_le_bytes());
    head[4..].copy_from_slice(&checksum.to_le_bytes());
}

/// Takes a frame off the input, if it is complete.
pub fn decode_tunnel(input: &mut BytesMut, limit: usize) -> Result<Option<Tunnel>, PeerError> {
    let Some(mut head) = input.get(..FRAME_HEAD_BYTES) else { return Ok(None) };
    let size = head.get_u32_le() as usize;
    let checksum = head.get_u32_le();
    if size > limit {
        return Err(PeerError::OverLimit { size, limit });
    }

    let Some(body) = input.get(FRAME_HEAD_BYTES..FRAME_HEAD_BYTES + size) else { return Ok(None) };
    if crc32fast::hash(body) != checksum {
        return Err(PeerError::Checksum);
    }

    // A blocked request would otherwise keep the whole buffer in memory.
    let event = Tunnel::decode_all(body.to_vec().into())?;
    input.advance(FRAME_HEAD_BYTES + size);

    match event {
        Tunnel::Open(..) | Tunnel::Closed | Tunnel::Connected { .. } | Tunnel::Dismissed(_) => {
            Err(Malformed("this event is never sent").into())
        }
        event => Ok(Some(event)),
    }
}
