//! Compares the codec with the library `redis-protocol`: each decodes what the other encodes.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use redis_protocol::resp2;
use redis_protocol::resp2::types::{OwnedFrame as Frame2, Resp2Frame};
use redis_protocol::resp3;
use redis_protocol::resp3::types::{OwnedFrame as Frame3, Resp3Frame, VerbatimStringFormat};

use super::*;
use crate::protocol::resp::parse::Parser;

/// A reply of any kind that the node writes.
#[derive(Debug, Clone)]
enum AnyReply {
    Simple(String),
    Error(String),
    Number(i64),
    Bulk(Vec<u8>),
    Verbatim(String),
    Null,
    NullArray,
    Array(Vec<AnyReply>),
    /// A set of strings.
    Set(Vec<Vec<u8>>),
    /// A map with strings as keys.
    Map(BTreeMap<Vec<u8>, AnyReply>),
}

impl AnyReply {
    fn write(&self, out: &mut ReplyWriter<'_>) {
        match self {
            Self::Simple(text) => out.simple(text),
            Self::Error(text) => out.error(text),
            Self::Number(number) => out.integer(*number),
            Self::Bulk(bytes) => out.bulk(bytes),
            Self::Verbatim(text) => out.verbatim(text),
            Self::Null => out.null(),
            Self::NullArray => out.null_array(),
            Self::Array(replies) => {
                out.array(replies.len());
                for reply in replies {
                    reply.write(out);
                }
            }
            Self::Set(args) => {
                out.set(args.len());
                for arg in args {
                    out.bulk(arg);
                }
            }
            Self::Map(pairs) => {
                out.map(pairs.len());
                for (name, reply) in pairs {
                    out.bulk(name);
                    reply.write(out);
                }
            }
        }
    }

    /// The reply as the library decodes it from RESP2.
    fn frame2(&self) -> Frame2 {
        match self {
            Self::Simple(text) => Frame2::SimpleString(text.clone().into()),
            Self::Error(text) => Frame2::Error(one_line(text)),
            Self::Number(number) => Frame2::Integer(*number),
            Self::Bulk(bytes) => Frame2::BulkString(bytes.clone()),
            Self::Verbatim(text) => Frame2::BulkString(text.clone().into()),
            Self::Null | Self::NullArray => Frame2::Null,
            Self::Array(replies) => Frame2::Array(replies.iter().map(Self::frame2).collect()),
            Self::Set(args) => {
                Frame2::Array(args.iter().cloned().map(Frame2::BulkString).collect())
            }
            Self::Map(pairs) => {
                let pair = |(name, reply): (&Vec<u8>, &Self)| {
                    [Frame2::BulkString(name.clone()), reply.frame2()]
                };
                Frame2::Array(pairs.iter().flat_map(pair).collect())
            }
        }
    }

    /// The reply as the library decodes it from RESP3.
    fn frame3(&self) -> Frame3 {
        let attributes = None;
        match self {
            Self::Simple(text) => Frame3::SimpleString { data: text.clone().into(), attributes },
            Self::Error(text) => Frame3::SimpleError { data: one_line(text), attributes },
            Self::Number(number) => Frame3::Number { data: *number, attributes },
            Self::Bulk(bytes) => blob(bytes),
            Self::Verbatim(text) => Frame3::VerbatimString {
                data: text.clone().into(),
                format: VerbatimStringFormat::Text,
                attributes,
            },
            Self::Null | Self::NullArray => Frame3::Null,
            Self::Array(replies) => {
                Frame3::Array { data: replies.iter().map(Self::frame3).collect(), attributes }
            }
            Self::Set(args) => {
                Frame3::Set { data: args.iter().map(|arg| blob(arg)).collect(), attributes }
            }
            Self::Map(pairs) => {
                let pair = |(name, reply): (&Vec<u8>, &Self)| (blob(name), reply.frame3());
                Frame3::Map { data: pairs.iter().map(pair).collect(), attributes }
            }
        }
    }
}

fn one_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

fn blob(bytes: &[u8]) -> Frame3 {
    Frame3::BlobString { data: bytes.to_vec(), attributes: None }
}

fn decoded2(bytes: &[u8]) -> Option<(Frame2, usize)> {
    resp2::decode::decode(bytes).unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii()))
}

fn decoded3(bytes: &[u8]) -> Option<(Frame3, usize)> {
    resp3::decode::complete::decode(bytes)
        .unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii()))
}

fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 0..20)
}

fn any_reply() -> impl Strategy<Value = AnyReply> {
    let leaf = prop_oneof![
        "[ -~]{0,20}".prop_map(AnyReply::Simple),
        "[A-Z]{1,9}[ -~\r\n\u{e4}]{0,20}".prop_map(AnyReply::Error),
        any::<i64>().prop_map(AnyReply::Number),
        any_bytes().prop_map(AnyReply::Bulk),
        "[ -~\r\n\u{e4}]{0,20}".prop_map(AnyReply::Verbatim),
        Just(AnyReply::Null),
        Just(AnyReply::NullArray),
        btree_map(any_bytes(), Just(()), 0..4)
            .prop_map(|args| AnyReply::Set(args.into_keys().collect())),
    ];
    leaf.prop_recursive(3, 24, 4, |reply| {
        prop_oneof![
            vec(reply.clone(), 0..4).prop_map(AnyReply::Array),
            btree_map(any_bytes(), reply, 0..4).prop_map(AnyReply::Map),
        ]
    })
}

/// Encodes a command with both encoders of the library.
fn commands(args: &[Vec<u8>]) -> [Vec<u8>; 2] {
    let frame2 = Frame2::Array(args.iter().cloned().map(Frame2::BulkString).collect());
    let mut bytes2 = vec![0; frame2.encode_len(false)];
    resp2::encode::encode(&mut bytes2, &frame2, false).unwrap();

    let data = args.iter().map(|arg| blob(arg)).collect();
    let frame3 = Frame3::Array { data, attributes: None };
    let mut bytes3 = vec![0; frame3.encode_len(false)];
    resp3::encode::complete::encode(&mut bytes3, &frame3, false).unwrap();
    [bytes2, bytes3]
}

fn assert_parsed(bytes: &[u8], args: &[Vec<u8>], cut: usize) {
    let mut parser = Parser::default();
    let limits = Limits::default();
    let mut input = BytesMut::from(&bytes[..cut]);
    assert_eq!(parser.next(&mut input, &limits), Ok(None), "the command is incomplete");

    input.extend_from_slice(&bytes[cut..]);
    input.extend_from_slice(b"*1");
    let parsed = parser.next(&mut input, &limits).unwrap().expect("the command is complete");
    let parsed: Vec<_> = parsed.args.from(0).map(<[u8]>::to_vec).collect();
    assert_eq!(parsed, args);
    assert_eq!(input, "*1", "the next command stays in the input");
}

proptest! {
    #![proptest_config(crate::properties::cases(256))]

    #[test]
    fn commands_of_the_library_are_parsed(args in vec(any_bytes(), 1..8), cut in any::<prop::sample::Index>()) {
        for bytes in commands(&args) {
            assert_parsed(&bytes, &args, cut.index(bytes.len()));
        }
    }

    #[test]
    fn replies_are_decoded_by_the_library(reply in any_reply(), cut in any::<prop::sample::Index>()) {
        let bytes = |dialect: Dialect| dialect.encode(|out| reply.write(out));
        let bytes2 = bytes(Dialect::Resp2);
        let bytes3 = bytes(Dialect::Resp3);
        prop_assert_eq!(decoded2(&bytes2), Some((reply.frame2(), bytes2.len())));
        prop_assert_eq!(decoded3(&bytes3), Some((reply.frame3(), bytes3.len())));
        prop_assert_eq!(decoded2(&bytes2[..cut.index(bytes2.len())]), None);
        prop_assert_eq!(decoded3(&bytes3[..cut.index(bytes3.len())]), None);
    }
}

/// In both versions, a reply must be complete and have nothing after its end.
#[test]
fn every_reply_is_a_single_frame() {
    let local: &[&[&str]] = &[
        &["HELLO"],
        &["COMMAND"],
        &["COMMAND", "DOCS"],
        &["COMMAND", "INFO", "get", "none"],
        &["COMMAND", "COUNT"],
        &["CLIENT", "INFO"],
        &["CLIENT", "LIST"],
        &["CONFIG", "GET", "*"],
        &["ECHO", "\r\n"],
        &["NONSENSE", "\r\n"],
    ];

    for version in ["2", "3"] {
        let is_one = |bytes: &[u8], args: &[&str]| {
            let length = match version {
                "2" => decoded2(bytes).map(|(_, length)| length),
                _ => decoded3(bytes).map(|(_, length)| length),
            };
            assert_eq!(length, Some(bytes.len()), "{args:?}: {}", bytes.escape_ascii());
        };

        let mut codec = codec();
        is_one(reply_of(&mut codec, &["HELLO", version]).as_bytes(), &["HELLO"]);
        for args in local {
            is_one(reply_of(&mut codec, args).as_bytes(), args);
        }

        for (args, _, reply, _) in exchanges() {
            request_of(&mut codec, args);
            is_one(encode(&mut codec, &answers(reply)).as_bytes(), args);
            request_of(&mut codec, args);
            let refused = Reply::Error(ErrorKind::Refused, "why\r\nnot".to_owned());
            is_one(encode(&mut codec, &refused).as_bytes(), args);
        }
    }
}
