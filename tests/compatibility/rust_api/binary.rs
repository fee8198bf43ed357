//! The API of `raftcache::protocol::binary` in version 0.2, with the types that it names.

use std::fmt::Debug;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raftcache::acl::Calls;
use raftcache::encoding::Malformed;
#[expect(unused_imports, reason = "the module is public, but has no public items")]
use raftcache::protocol::binary::info as _;
use raftcache::protocol::binary::{
    Awaited, BinaryCodec, CasheCodec, Form, decode_reply, encode_classic, encode_request,
};
use raftcache::protocol::node_context::NodeContext;
use raftcache::protocol::{Codec, Decoded, Limits, ProtocolError};
use raftcache::request::{Answer, Command, Expected, Key, Reply, Request};

use super::any;

type DecodeResult = Result<Option<Decoded>, ProtocolError>;

structs! {
    Limits {
        key_bytes: usize, value_bytes: usize, name_bytes: usize, batch_commands: usize,
        request_bytes: usize, reply_bytes: usize,
    }
}

enums! {
    Awaited {
        ClassicSet, ClassicGet, ClassicJoin, Pong, Done, Session, Members, Status, Version, Upgrade,
        Security, Backup, One(Form), List(Vec<Form>),
    }
    Form { Item, Version, Integer, Ttl, Nothing, Value }
    ProtocolError {
        UnknownOpcode(u8), OverLimit { what: &'static str, size: usize, limit: usize },
        Resp(&'static str), NoBulk(u8), Unspoken, Malformed(Malformed),
    }
    Decoded {
        Request(Request), Reply(Reply), EncodedReply(Bytes), DelayedReply(Duration, Bytes), NoReply,
    }
}

implements! {
    [Codec] { BinaryCodec, CasheCodec }
    [Debug] { BinaryCodec, CasheCodec }
    [Debug + Clone + Eq] { Awaited, Decoded }
    [Debug + Copy + Eq] { Form, Limits, ProtocolError }
    [Default] { BinaryCodec, Limits }
    [std::error::Error] { ProtocolError }
}

functions! {
    BinaryCodec::new(Limits) -> BinaryCodec;
    CasheCodec::new(Limits) -> CasheCodec;
    encode_request(&Request, &Limits, &mut BytesMut) -> Result<Awaited, ProtocolError>;
    encode_classic(&Request, &mut BytesMut) -> Option<Awaited>;
    decode_reply(&Awaited, &Limits, &mut BytesMut) -> Result<Option<Reply>, ProtocolError>;
    ProtocolError::from(Malformed) -> ProtocolError;
    Codec::decode(&mut BinaryCodec, &mut BytesMut) -> DecodeResult;
    Codec::encode(&mut BinaryCodec, &Reply, &mut BytesMut) -> Option<Request>;
    Codec::has_long_list(&BinaryCodec) -> bool;
    Codec::calls(&BinaryCodec) -> Calls;
    Codec::awaits_reply(&BinaryCodec) -> bool;
    Codec::oldest_request(&BinaryCodec) -> Box<[u8]>;
    Codec::buffered_bytes(&BinaryCodec) -> usize;
    Codec::ends_connection(&BinaryCodec) -> bool;
    Codec::farewell(&mut BinaryCodec, &ProtocolError, &mut BytesMut);
}

const _: for<'a> fn(&BinaryCodec, &'a [u8]) -> Expected<'a> = Codec::peek_keys;

// A program can implement `Codec` with these methods alone, and use it as a trait object.
const _: &dyn Codec = {
    struct Own;
    impl Codec for Own {
        fn decode_with(&mut self, _: &mut BytesMut, _: &mut dyn NodeContext) -> DecodeResult {
            any()
        }
        fn encode_with(
            &mut self,
            _: &Reply,
            _: &mut BytesMut,
            _: &mut dyn NodeContext,
        ) -> Option<Request> {
            any()
        }
    }
    &Own
};

#[test]
fn a_request_and_its_reply_pass_through_the_codec_unchanged() {
    let limits = Limits::default();
    let (mut codec, mut wire) = (BinaryCodec::new(limits), BytesMut::new());

    let request = Request::run(Command::set(Key::new("colour"), "blue"));
    let awaited = encode_request(&request, &limits, &mut wire).unwrap();
    assert_eq!(codec.decode(&mut wire), Ok(Some(Decoded::Request(request))));

    let reply = Reply::Answers(vec![Answer::Stored { version: 7 }]);
    assert_eq!(codec.encode(&reply, &mut wire), None);
    assert_eq!(decode_reply(&awaited, &limits, &mut wire), Ok(Some(reply)));
    assert!(wire.is_empty());
}
