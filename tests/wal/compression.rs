//! The compressed blocks of snapshots.

use raftcache::raft::{ClusterId, EntryId, Membership, SnapshotMeta};
use raftcache::replica::storage::backup;
use raftcache::util::format::Format;
use raftcache::wal::disk::StdDisk;
use raftcache::wal::snapshot_file::{BLOCK_LIMIT_BYTES, SnapshotWriter};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

fn write(format: Format, blocks: &[Vec<u8>]) -> Vec<u8> {
    let temp = tempfile::tempdir().unwrap();
    let disk = StdDisk::open(temp.path()).unwrap();
    let meta = SnapshotMeta { last: EntryId::new(1, 1), membership: Membership::default() };
    let writer = SnapshotWriter::create(&disk, ClusterId(1), &meta, b"state").unwrap();
    let mut writer = writer.in_format(format);
    blocks.iter().for_each(|block| writer.write_block(block).unwrap());
    writer.finish_as("file").unwrap();
    std::fs::read(temp.path().join("file")).unwrap()
}

fn read(file: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut reader = backup::open(file, "file").map_err(|error| error.to_string())?;
    let blocks = std::iter::from_fn(|| reader.next_block().transpose());
    blocks.map(|block| block.map(Vec::from).map_err(|error| error.to_string())).collect()
}

#[test]
fn only_format_3_compresses_and_no_block_grows() {
    let mut noise = vec![0; 20_000];
    SmallRng::seed_from_u64(1).fill(&mut noise[..]);
    let blocks = [b"text ".repeat(4000), noise, b"more ".repeat(4000)];
    let [old, new] = [Format::V2, Format::V3].map(|format| write(format, &blocks));
    assert!(old.len() > 60_000 && new.len() < 20_300, "{} and {} bytes", old.len(), new.len());
    assert!(read(&old).unwrap() == blocks && read(&new).unwrap() == blocks);
    assert_eq!(write(Format::V2, &blocks[1..2]), write(Format::V3, &blocks[1..2]));
}

#[test]
fn every_flipped_bit_is_noticed() {
    let file = write(Format::V3, &[b"text ".repeat(4000)]);
    for bit in 0..8 * file.len() {
        let mut damaged = file.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&damaged).is_err(), "bit {bit}");
    }
}

#[test]
fn a_frame_with_a_right_checksum_is_still_checked() {
    let zeros = |bytes| zstd::bulk::compress(&vec![0; bytes], 1).unwrap();
    for frame in [zeros(0), zeros(BLOCK_LIMIT_BYTES + 1), zeros(99).repeat(2), b"none".to_vec()] {
        let mut file = write(Format::V3, &[]);
        file.truncate(file.len() - 24);
        let length = (frame.len() as u32 | 1 << 31).to_le_bytes();
        let chain = u32::from_le_bytes(file[12..16].try_into().unwrap());
        let mut crc = crc32fast::Hasher::new_with_initial(chain);
        crc.update(&[&length[..], &frame].concat());
        file.extend([&length[..], &crc.finalize().to_le_bytes(), &frame].concat());
        assert!(read(&file).unwrap_err().contains("can't be decompressed"));
    }
}
