//! RDB files and the payloads of DUMP. A file has to give the same records however it is split. A
//! payload has to be refused without an effect, or give a value that works and survives a round trip.
//!
//! An input is a file without its end, or a payload without its checksum.

use std::io::Read;

use raftcache::request::Value;
use raftcache::request::call::rdb::{Converter, Key, Product, Record, libraries_in};
use raftcache::util::encoding::digest;

use crate::input::tagged;
use crate::node::{NOW_MS, Node};
use crate::samples;

/// A Redis whose checksums are turned off writes this one, so it is always accepted.
const NO_CHECKSUM: &[u8] = &[0; 8];
const END_OF_FILE: &[u8] = &[0xff];

/// Commands that read and change a value of each type.
const USES: &str = "PFCOUNT k\nPFADD k a\nLINSERT k BEFORE a b\nRPOP k\nSADD k 1\nSPOP k\n\
    ZINCRBY k 1 a\nZPOPMIN k\nHINCRBY k b 1\nHPEXPIRE k 9 FIELDS 1 a\nHGETALL k\nXADD k * a b\n\
    XREADGROUP GROUP 1 c STREAMS k >\nXAUTOCLAIM k 1 c 0 0\nXINFO STREAM k FULL\nXTRIM k MAXLEN 1";

pub fn check_file(input: &[u8]) {
    let file = [input, END_OF_FILE, NO_CHECKSUM].concat();
    let (front, back) = file.split_at(digest(input) as usize % file.len());

    for product in [Product::Digests(NOW_MS), Product::Replacements] {
        let whole = convert(product, &file[..]);
        assert_eq!(whole, convert(product, front.chain(back)), "the result depends on the pieces");

        // The commands for a damaged collection need a temporary name, which takes long to find.
        if whole.is_none() {
            return;
        }
    }
}

/// Returns hashes of the records of a file, or `None` if it is refused.
fn convert(product: Product, file: impl Read) -> Option<Vec<u64>> {
    let mut hashes: Vec<u64> = Vec::new();
    let mut converter = Converter {
        product,
        selects: &|key: &Key| key.db != 1,
        take: &mut |record: Record| {
            match record {
                Record::Command(args, _) => hashes.extend(args.iter().copied().map(digest)),
                other => hashes.push(digest(format!("{other:?}").as_bytes())),
            }
            Ok(())
        },
    };
    converter.file(file).ok()?;
    Some(hashes)
}

pub fn check_payload(input: &[u8]) {
    let payload = [input, NO_CHECKSUM].concat();
    import(&payload);

    let mut node = Node::empty();
    if !matches!(restore(&mut node, &payload), Some(Value::Status(_))) {
        assert_eq!(node.fsm.keys(), 0, "a refused payload has left a key");
        return;
    }

    assert_round_trip(&mut node);
    node.run(USES);
    assert_round_trip(&mut node);
}

/// Reads a payload as `cachecli import` does, both as a value and as libraries of functions.
fn import(payload: &[u8]) {
    let mut converter = Converter {
        product: Product::Digests(NOW_MS),
        selects: &|_: &Key| true,
        take: &mut |_: Record| Ok(()),
    };
    let _ = converter.payload(&Key { db: 0, name: b"k", deadline_ms: None }, payload);

    if let Ok(mut libraries) = libraries_in(payload) {
        let _ = libraries.find(Result::is_err);
    }
}

fn assert_round_trip(node: &mut Node) {
    let Some(payload) = dump(node) else { return };
    let mut other = Node::empty();
    let Some(reply) = restore(&mut other, &payload) else { return };
    assert!(matches!(reply, Value::Status(_)), "our own payload is refused: {reply:?}");

    if let Some(again) = dump(&mut other) {
        assert_eq!(again, payload, "a round trip changes the value");
    }
}

fn restore(node: &mut Node, payload: &[u8]) -> Option<Value> {
    node.call(&[b"RESTORE", b"k", b"0", payload])
}

fn dump(node: &mut Node) -> Option<Vec<u8>> {
    let Value::Bytes(payload) = node.call(&[b"DUMP", b"k"])? else { return None };
    Some(payload.to_vec())
}

/// Returns values in many encodings. Each begins with the code of its type, from `src/types/rdb.rs`.
fn values() -> Vec<Vec<u8>> {
    const ZIPLIST: &[u8] =
        b"\x17\x17\0\0\0\x14\0\0\0\x04\0\0\x01a\x03\xc0\xfe\xff\x04\x01b\x03\xf4\xff";
    const LISTPACK: &[u8] = b"\x0c\x0c\0\0\0\x02\0\x81a\x02\x07\x01\xff";
    const TIMED_LISTPACK: &[u8] = b"\x11\x11\0\0\0\x03\0\x81a\x02\x07\x01\xf2\0\0\x70\x04\xff";
    const TIME: &[u8] = b"\0\0\x70\0\0\0\0\0";
    const VERSION_AND_CHECKSUM_BYTES: usize = 10;

    // Our DUMP writes few of the encodings that RESTORE reads.
    let mut values = vec![
        tagged(0, b"\xc3\x06\x0d\x01ab\xe0\x02\x01"),
        tagged(1, b"\x02\x01a\xc0\x07"),
        tagged(3, b"\x02\x01a\x031.5\x01b\xff"),
        tagged(4, b"\x01\x01a\x01x"),
        tagged(7, b"\x01\x02\x07\x05\x01a\0"),
        tagged(9, b"\x09\x01\x01a\x01\x02x..\xff"),
        tagged(11, b"\x0c\x02\0\0\0\x02\0\0\0\xff\xff\x05\0"),
        tagged(14, &[&b"\x01"[..], ZIPLIST].concat()),
        tagged(18, &[&b"\x02\x01\x01x\x02"[..], LISTPACK].concat()),
        tagged(22, b"\x01\x09\x01a\x01x"),
        tagged(22, &[&b"\x01\x01a\x01x"[..], TIME].concat()),
        tagged(23, TIMED_LISTPACK),
        tagged(25, &[TIME, TIMED_LISTPACK].concat()),
    ];
    values.extend([10, 12, 13].map(|code| tagged(code, ZIPLIST)));
    values.extend([16, 17, 20].map(|code| tagged(code, LISTPACK)));

    for mut node in samples::nodes() {
        let payload = dump(&mut node).expect("each sample has the key");
        let reply = restore(&mut Node::empty(), &payload);
        assert!(matches!(reply, Some(Value::Status(_))), "a sample is refused: {reply:?}");
        values.push(payload[..payload.len() - VERSION_AND_CHECKSUM_BYTES].to_vec());
    }
    values
}

pub fn payload_seeds() -> Vec<Vec<u8>> {
    let library = b"\xf5\x06source".to_vec();
    let mut seeds = Vec::new();
    for value in values().into_iter().chain([library]) {
        for version in [14_u16, 15, 80] {
            seeds.push([&value[..], &version.to_le_bytes()[..]].concat());
        }
    }
    seeds
}

pub fn file_seeds() -> Vec<Vec<u8>> {
    // These records are a fact, a library, a database, the sizes of its tables, and an expiry time.
    const RECORDS: &[u8] =
        b"\xfa\x0erepl-stream-db\x012\xf5\x06source\xfe\0\xfb\x01\x01\xfd\0\0\0\x70";

    let mut seeds = Vec::new();
    for value in values() {
        let (code, body) = value.split_at(1);
        for header in ["REDIS0014", "VALKEY080"] {
            seeds.push([header.as_bytes(), RECORDS, code, &b"\x01k"[..], body].concat());
        }
    }
    seeds
}
