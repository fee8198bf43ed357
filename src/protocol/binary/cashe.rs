//! The dialect of Cashe's clients. It has the classic SET and GET, but its opcodes from 3 on mean
//! something else than in the binary protocol, so it needs a port of its own.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{FieldScanner, ReplyFormat, classic_get, classic_set, op, status, take_field, text};
use crate::protocol::node_context::NodeContext;
use crate::protocol::{Codec, Decoded, Limits, ProtocolError};
use crate::request::{Answer, Command, Key, Reply, Request};

const DEL: u8 = 3;
const HAS: u8 = 4;
const JOIN: u8 = 5;
const LEAVE: u8 = 6;

/// The node's side of a connection of a Cashe client.
#[derive(Debug)]
pub struct CasheCodec {
    limits: Limits,
    /// The opcodes of the requests without a reply, the oldest first.
    opcodes: VecDeque<u8>,
}

impl CasheCodec {
    /// Creates a codec with these limits.
    pub fn new(limits: Limits) -> Self {
        Self { limits, opcodes: VecDeque::new() }
    }

    fn request(&self, opcode: u8, input: &mut BytesMut) -> Result<Option<Request>, ProtocolError> {
        let limits = &self.limits;
        match opcode {
            op::CLASSIC_SET => Ok(classic_set(input, limits)?.map(|(request, _)| request)),
            op::CLASSIC_GET => Ok(classic_get(input, limits)?.map(|(request, _)| request)),
            DEL => {
                let name = take_only_field(input, "key", limits.key_bytes)?;
                Ok(name.map(|name| Request::run(Command::Delete(Key::new(name)))))
            }
            HAS => {
                let name = take_only_field(input, "key", limits.key_bytes)?;
                Ok(name.map(|name| Request::run(Command::Exists(Key::new(name)))))
            }
            JOIN => take_join(input, limits),
            LEAVE => match take_only_field(input, "name", limits.name_bytes)? {
                Some(name) => Ok(Some(Request::Leave { name: text(name)? })),
                None => Ok(None),
            },
            _ => Err(ProtocolError::UnknownOpcode(opcode)),
        }
    }
}

/// Takes a request with one field off the front of `input`, and returns that field.
fn take_only_field(
    input: &mut BytesMut,
    what: &'static str,
    limit: usize,
) -> Result<Option<Bytes>, ProtocolError> {
    let Some(length) = FieldScanner::new(input).field(what, limit)? else { return Ok(None) };
    input.advance(1);
    Ok(Some(take_field(input, length)))
}

/// Takes a JOIN off the front of `input`. Unlike the classic JOIN, it has the address first.
fn take_join(input: &mut BytesMut, limits: &Limits) -> Result<Option<Request>, ProtocolError> {
    let mut scan = FieldScanner::new(input);
    let Some(address_length) = scan.field("name", limits.name_bytes)? else { return Ok(None) };
    let Some(name_length) = scan.field("name", limits.name_bytes)? else { return Ok(None) };

    input.advance(1);
    let address = take_field(input, address_length);
    let name = take_field(input, name_length);
    Ok(Some(Request::Join { name: text(name)?, peer_address: text(address)? }))
}

impl Codec for CasheCodec {
    fn decode_with(
        &mut self,
        input: &mut BytesMut,
        _: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError> {
        let Some(&opcode) = input.first() else { return Ok(None) };
        let Some(request) = self.request(opcode, input)? else { return Ok(None) };
        self.opcodes.push_back(opcode);
        Ok(Some(Decoded::Request(request)))
    }

    fn encode_with(
        &mut self,
        reply: &Reply,
        output: &mut BytesMut,
        _: &mut dyn NodeContext,
    ) -> Option<Request> {
        let opcode = self.opcodes.pop_front().expect("each reply belongs to a decoded request");
        let answers = if let Reply::Answers(answers) = reply { &answers[..] } else { &[] };

        match (opcode, answers) {
            (op::CLASSIC_SET, _) => ReplyFormat::ClassicStatus.write(reply, &self.limits, output),
            (op::CLASSIC_GET, _) => ReplyFormat::ClassicValue.write(reply, &self.limits, output),
            (DEL, [Answer::Integer(_)]) => output.put_u8(status::OK),
            (DEL, _) => output.put_u8(status::ERROR),
            (HAS, [Answer::Integer(1)]) => output.put_slice(&[status::OK, 1]),
            (HAS, [Answer::Integer(_)]) => output.put_slice(&[status::NOT_FOUND, 0]),
            (HAS, _) => output.put_slice(&[status::ERROR, 0]),
            // Cashe sends no reply to JOIN and LEAVE, so only the log can tell of a failure.
            _ => {
                if let Reply::Error(_, why) = reply {
                    log::warn!("JOIN or LEAVE of a Cashe client has failed: {why:?}");
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::ErrorKind;

    #[test]
    fn requests_and_replies_have_the_bytes_of_cashe() {
        let number = |number| Reply::Answers(vec![Answer::Integer(number)]);
        let busy = || Reply::Error(ErrorKind::Busy, String::new());
        let [get, del, has] = [Command::Get, Command::Delete, Command::Exists]
            .map(|of| Request::run(of(Key::new("k"))));
        let join = Request::Join { name: "b".to_owned(), peer_address: ":2".to_owned() };
        let table: [(&[u8], Request, Reply, &[u8]); 8] = [
            (b"\x02\x01\0\0\0k", get, Reply::Answers(vec![Answer::Item(None)]), &[3, 0, 0, 0, 0]),
            (b"\x03\x01\0\0\0k", del.clone(), number(0), &[1]),
            (b"\x03\x01\0\0\0k", del, busy(), &[2]),
            (b"\x04\x01\0\0\0k", has.clone(), number(1), &[1, 1]),
            (b"\x04\x01\0\0\0k", has.clone(), number(0), &[3, 0]),
            (b"\x04\x01\0\0\0k", has, busy(), &[2, 0]),
            (b"\x05\x02\0\0\0:2\x01\0\0\0b", join, Reply::Done, &[]),
            (b"\x06\x01\0\0\0b", Request::Leave { name: "b".to_owned() }, busy(), &[]),
        ];

        let mut codec = CasheCodec::new(Limits::default());
        for (bytes, request, reply, expected) in table {
            let mut input = BytesMut::new();
            for &byte in bytes {
                assert_eq!(codec.decode(&mut input), Ok(None));
                input.put_u8(byte);
            }
            assert_eq!(codec.decode(&mut input), Ok(Some(Decoded::Request(request))));

            let mut output = BytesMut::new();
            codec.encode(&reply, &mut output);
            assert_eq!((&input[..], &output[..]), (&[][..], expected));
        }

        for invalid in [&b"\x10"[..], b"\x03\xff\xff\xff\xff", b"\x06\x01\0\0\0\xff"] {
            assert!(codec.decode(&mut invalid.into()).is_err());
        }
    }
}
