//! Snapshot files. A head has to survive a round trip, and a snapshot that can be restored has to
//! pass the check of a backup too.
//!
//! The parts of an input are the metadata of Raft, the head, and the blocks. The first byte of a block
//! says whether it is compressed. The fuzzer adds the CRCs, but not the hash of the contents: a
//! restore compares that only after it has decoded and stored every item.

use bytes::{BufMut, Bytes};
use raftcache::fsm::snapshot::Check;
use raftcache::fsm::{Fsm, Limits, Restore, SnapshotHead, SnapshotProgress};
use raftcache::raft::{EntryId, SnapshotMeta};
use raftcache::util::encoding::put_bytes;
use raftcache::wal::SnapshotReader;

use crate::disk::MemoryFile;
use crate::input::{assert_stable, crc, encoded, join, split, tagged};
use crate::node::Node;
use crate::samples;

const PLAIN: u8 = 0;
const COMPRESSED: u8 = 1;

pub fn check(input: &[u8]) {
    // Without a seal, the input also chooses the lengths and the footer.
    restore(input.to_vec());
    restore(seal(input));
}

/// Returns `None` if the file is refused.
fn restore(file: Vec<u8>) -> Option<Fsm> {
    let mut reader = SnapshotReader::of_file(MemoryFile::new(file), "snapshot".to_owned()).ok()?;
    let head = reader.state().clone();
    assert_stable(&head, |bytes| {
        Some(SnapshotHead::decode(Bytes::copy_from_slice(bytes)).ok()?.encoded())
    });

    let mut restore = Restore::new(head.clone(), Limits::default()).ok()?;
    let mut check = Check::new(head).expect("the check accepts a head that can be restored");
    while let Some(block) = reader.next_block().ok()? {
        let checked = check.push(block.clone());
        restore.push(block).ok()?;
        checked.expect("the check accepts a piece that can be restored");
    }

    let checked = check.finish();
    let fsm = restore.finish().ok()?;
    checked.expect("the check accepts a snapshot that can be restored");
    Some(fsm)
}

/// Lays the parts out as `src/wal/snapshot_file.rs` describes it.
fn seal(input: &[u8]) -> Vec<u8> {
    let parts = split(input);
    let [meta, head, blocks @ ..] = &parts[..] else { return Vec::new() };

    let cluster = 9_u128;
    let mut body = cluster.to_le_bytes().to_vec();
    body.put_slice(meta);
    put_bytes(&mut body, head);

    let mut file = b"RAFTSNAP\x01\0\0\0".to_vec();
    let mut chain = crc(0, &[&file, &(body.len() as u32).to_le_bytes(), &body]);
    file.put_u32_le(chain);
    put_bytes(&mut file, &body);

    for block in blocks {
        let Some((&tag, bytes)) = block.split_first() else { continue };
        let flag = u32::from(tag == COMPRESSED) << 31;
        chain = put_block(&mut file, chain, flag | bytes.len() as u32, bytes);
    }

    let footer = [blocks.len() as u64, file.len() as u64].map(u64::to_le_bytes);
    put_block(&mut file, chain, 0, footer.as_flattened());
    file
}

/// Appends a block, and returns its CRC.
fn put_block(file: &mut Vec<u8>, chain: u32, length: u32, bytes: &[u8]) -> u32 {
    let checksum = crc(chain, &[&length.to_le_bytes(), bytes]);
    file.put_u32_le(length);
    file.put_u32_le(checksum);
    file.put_slice(bytes);
    checksum
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut with_users = Node::empty();
    for action in samples::other_actions() {
        with_users.apply(action);
    }
    let in_first_format = Node { fsm: Fsm::new(Limits::default()) };

    let mut seeds = Vec::new();
    for mut node in samples::nodes().into_iter().chain([with_users, in_first_format]) {
        let plain = seed(&mut node.fsm, |piece| tagged(PLAIN, piece));
        let file = seal(&plain);
        assert!(restore(file.clone()).is_some(), "the fuzzer's layout is outdated");
        seeds.extend([plain, file, seed(&mut node.fsm, as_zstd_frame)]);
    }
    seeds
}

fn seed(fsm: &mut Fsm, make_block: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
    let head = fsm.begin_snapshot();
    let meta =
        SnapshotMeta { last: EntryId::new(1, head.applied), membership: samples::membership() };

    let mut parts = vec![encoded(|buffer| meta.encode(buffer)), head.encoded()];
    while let SnapshotProgress::Piece(piece) = fsm.next_snapshot_piece(1000) {
        parts.push(make_block(&encoded(|buffer| piece.encode(buffer))));
    }
    join(&parts)
}

/// Wraps a piece in a frame of Zstandard that has the size of its content, and one raw block.
fn as_zstd_frame(piece: &[u8]) -> Vec<u8> {
    const IS_LAST_BLOCK: u64 = 1;
    let mut part = tagged(COMPRESSED, b"\x28\xb5\x2f\xfd\xa0");
    part.put_u32_le(piece.len() as u32);
    part.put_uint_le(((piece.len() as u64) << 3) | IS_LAST_BLOCK, 3);
    part.put_slice(piece);
    part
}
