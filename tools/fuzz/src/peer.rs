//! The protocol between nodes. Each message that is accepted has to survive a round trip, and a frame
//! has to give the same result however it is split.
//!
//! The first byte of an input chooses the decoder. The rest is a body without length and checksum.

use bytes::{BufMut, Bytes, BytesMut};
use raftcache::raft::{ClusterId, NodeId};
use raftcache::replica::group::{KeyRing, SharedPush, Ticket, Tunnel};
use raftcache::replica::peer::{
    Endpoints, FRAME_HEAD_BYTES, FrameDecoder, Hello, Intent, PeerError, Step, Welcome,
    decode_frame, decode_tunnel, encode_frame, encode_tunnel,
};
use raftcache::request::shards::{Change, Map, SLOTS, Shard, Slots};
use raftcache::util::encoding::Wire;
use raftcache::util::format::Program;

use crate::input::{assert_stable, crc, from_hex, tagged};
use crate::samples;

const FRAME: u8 = 0;
const TUNNEL: u8 = 1;
/// A hello or a welcome. Its body follows its magic bytes and its version.
const GREETING: u8 = 2;
/// A step of the handshake, as it is after decryption.
const STEP: u8 = 3;

const MAGIC_AND_VERSION_BYTES: usize = 10;
const GREETING_HEAD_BYTES: usize = 16;
const LIMIT_BYTES: usize = 1 << 20;

pub fn check(input: &[u8]) {
    match input {
        [FRAME, body @ ..] => check_frame(body),
        [TUNNEL, body @ ..] => check_tunnel(body),
        [GREETING, rest @ ..] => check_greeting(rest),
        [STEP, body @ ..] => assert_stable(body, |bytes| {
            Some(Step::decode_all(Bytes::copy_from_slice(bytes)).ok()?.encoded())
        }),
        _ => {}
    }
}

fn seal(initial_crc: u32, body: &[u8]) -> BytesMut {
    let mut frame = BytesMut::new();
    frame.put_u32_le(body.len() as u32);
    frame.put_u32_le(crc(initial_crc, &[body]));
    frame.put_slice(body);
    frame
}

fn check_frame(body: &[u8]) {
    let [cluster, from, to] = [9_u128, 1, 2];
    let endpoints = Endpoints::new(ClusterId(cluster), NodeId(from), NodeId(to));
    let decode = |bytes: &[u8]| decode_frame(&endpoints, LIMIT_BYTES, &mut BytesMut::from(bytes));
    // Without a seal, the input also chooses the length.
    let _ = decode(body);

    let ids = [cluster, from, to].map(u128::to_le_bytes);
    let group = 0_u32.to_le_bytes();
    let frame = seal(crc(0, &[ids.as_flattened(), &group]), body);
    let whole = decode(&frame[..]);
    assert_ne!(whole, Err(PeerError::Checksum), "the fuzzer's checksum is outdated");

    let mut decoder = FrameDecoder::new(endpoints, LIMIT_BYTES);
    let mut arrived = BytesMut::new();
    let mut in_pieces = Ok(None);
    for piece in frame.chunks(1 + body.len() % 16) {
        assert_eq!(in_pieces, Ok(None), "an incomplete frame has a result");
        arrived.extend_from_slice(piece);
        in_pieces = decoder.decode(&mut arrived);
    }
    assert_eq!(whole, in_pieces, "the result depends on the pieces");

    if let Ok(Some(message)) = &whole {
        let mut again = Vec::new();
        encode_frame(&endpoints, message, &mut again);
        assert_eq!(decode(&again[..]), whole, "a round trip changes the message");
    }
}

fn check_tunnel(body: &[u8]) {
    let decode = |bytes: &[u8]| decode_tunnel(&mut BytesMut::from(bytes), LIMIT_BYTES);
    let _ = decode(body);

    let decoded = decode(&seal(0, body)[..]);
    assert_ne!(decoded, Err(PeerError::Checksum), "the fuzzer's checksum is outdated");

    if let Ok(Some(event)) = &decoded {
        let mut again = Vec::new();
        encode_tunnel(event, usize::MAX, &mut again);
        assert_eq!(decode(&again[..]), decoded, "a round trip changes the event");
    }
}

fn check_greeting(input: &[u8]) {
    let Some((start, body)) = input.split_at_checked(MAGIC_AND_VERSION_BYTES) else { return };
    let mut sealed = start.to_vec();
    sealed.put_u16_le(body.len() as u16);
    sealed.put_u32_le(crc(0, &[body]));
    sealed.put_slice(body);

    for greeting in [input, &sealed[..]] {
        assert_stable(greeting, |bytes| Some(decode_hello(bytes)?.encode()));
        assert_stable(greeting, |bytes| Some(decode_welcome(bytes)?.encode()));
    }
}

fn decode_hello(bytes: &[u8]) -> Option<Hello> {
    Hello::decode(&mut BytesMut::from(bytes)).ok().flatten()
}

fn decode_welcome(bytes: &[u8]) -> Option<Welcome> {
    Welcome::decode(&mut BytesMut::from(bytes)).ok().flatten()
}

pub fn seeds() -> Vec<Vec<u8>> {
    let steps = [
        Step::Open(Intent::Join, vec![[1; 32]]),
        Step::Apply("user".to_owned(), true, vec![Bytes::from("share")]),
        Step::Offer(vec![1, 2, 3], KeyRing::default()),
    ];

    let mut seeds = golden_seeds();
    seeds.extend(steps.iter().map(|step| tagged(STEP, &step.encoded())));
    seeds.extend(tunnel_events().iter().map(|event| tagged(TUNNEL, &event.encoded())));
    seeds
}

fn golden_seeds() -> Vec<Vec<u8>> {
    const GOLDEN: &str = concat!(
        include_str!("../../../src/replica/peer_golden.txt"),
        include_str!("../../../src/replica/peer_golden_2.txt"),
    );
    let mut seeds = Vec::new();
    for bytes in GOLDEN.lines().filter_map(|line| from_hex(line.rsplit_once(": ")?.1)) {
        seeds.push(unseal(&bytes));

        // The golden hellos have version 1, which lacks some fields.
        if let Some(mut hello) = decode_hello(&bytes) {
            hello.sender.program = Program::current();
            seeds.push(unseal(&hello.encode()));
            seeds.push(unseal(&Welcome::Accepted(hello.sender).encode()));
        }
    }
    seeds
}

/// Makes an input of a frame, a hello or a welcome.
fn unseal(bytes: &[u8]) -> Vec<u8> {
    if !bytes.starts_with(b"RAFT") {
        return tagged(FRAME, &bytes[FRAME_HEAD_BYTES..]);
    }
    tagged(GREETING, &[&bytes[..MAGIC_AND_VERSION_BYTES], &bytes[GREETING_HEAD_BYTES..]].concat())
}

fn tunnel_events() -> Vec<Tunnel> {
    let ticket = Ticket { connection: 1, number: 2 };
    let shard =
        Shard { slots: Slots::of(0..SLOTS), nodes: vec![Default::default()], ..Shard::default() };
    let map = Map { shards: vec![shard], moving: Some(Default::default()), ..Map::default() };

    let mut events = vec![
        Tunnel::Request(ticket, Change::Map(1, map).into(), Default::default()),
        Tunnel::Push(SharedPush::default()),
    ];
    for (request, reply) in samples::exchanges() {
        events.push(Tunnel::Request(ticket, request, Default::default()));
        events.push(Tunnel::Reply(ticket, reply));
    }
    events
}
