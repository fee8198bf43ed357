//! Damaged disks: a file doesn't hold what was written and synced. The node must notice that when
//! it starts. Other nodes hold what it has lost.

use raftcache::wal::{Disk, SECTOR_BYTES};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::faulty_disk::{Crash, FaultyDisk};
use super::plan::{MS, SECOND};
use super::world::{Event, World};

/// The offset of the first batch in a segment, behind the header and two marks.
const DATA_START: usize = 3 * SECTOR_BYTES;

/// The first bytes of a mark, and the offset of the field that says how far the segment was synced.
const MARK: &[u8] = b"RMRK";
const MARK_END: usize = 24;

/// The offset of the kind in a record, the size of its header, and two kinds.
const RECORD_KIND: usize = 12;
const RECORD_HEADER: usize = 40;
const ENTRY: u8 = 1;
const SEAL: u8 = 4;

fn number(bytes: &[u8], at: usize, size: usize) -> usize {
    let bytes = bytes.get(at..at + size).unwrap_or_default();
    bytes.iter().rev().fold(0, |number, &byte| number << 8 | usize::from(byte))
}

/// The offset up to which the segment was synced, according to its marks.
fn marked(segment: &[u8]) -> usize {
    let marks = [SECTOR_BYTES, 2 * SECTOR_BYTES];
    let is_mark = |&at: &usize| segment.get(at..).unwrap_or_default().starts_with(MARK);
    let ends = marks.into_iter().filter(is_mark).map(|at| number(segment, at + MARK_END, 8));
    ends.max().unwrap_or(0)
}

/// A batch: its offset, the offsets of its last entry and its seal, and its end.
struct Batch {
    at: usize,
    last_entry: Option<usize>,
    seal: usize,
    end: usize,
}

/// All batches that are complete up to their seals.
fn batches(segment: &[u8]) -> Vec<Batch> {
    let mut batches = Vec::new();
    let mut at = DATA_START;
    let mut begin = at;
    let mut last_entry = None;

    while at + RECORD_HEADER <= segment.len() {
        let next = at + RECORD_HEADER + number(segment, at, 4);
        match segment[at + RECORD_KIND] {
            SEAL => {
                batches.push(Batch {
                    at: begin,
                    last_entry: last_entry.take(),
                    seal: at,
                    end: next,
                });
                at = next.next_multiple_of(SECTOR_BYTES);
                begin = at;
            }
            0 => break,
            kind => {
                if kind == ENTRY {
                    last_entry = Some(at);
                }
                at = next;
            }
        }
    }
    batches
}

/// Damages a file that isn't empty, and returns a description.
///
/// Damage that looks like an interrupted write is avoided, because no node could notice it.
fn damage(disk: &FaultyDisk, name: &str, rng: &mut Xoshiro256PlusPlus) -> Option<String> {
    let content = disk.content(name).expect("the file was listed");
    let is_segment = name.starts_with("journal");
    let marked = marked(&content);
    let batches = batches(&content);
    let last = batches.last().filter(|_| is_segment);
    let end = match last {
        // A batch is only written when the previous one is synced.
        Some(last) => marked.max(last.at),
        None if is_segment => marked,
        None => content.len(),
    };

    let start = if is_segment && rng.random_bool(0.8) { DATA_START } else { 0 };
    // Only change written bytes, so that the damage matters.
    let written: Vec<usize> = (start..end).filter(|&at| content[at] != 0).collect();
    if written.is_empty() {
        return None;
    }
    let at = written[rng.random_range(0..written.len())];
    let until = (at + rng.random_range(1..600)).min(end);

    let kind = rng.random_range(0..6);
    let done = match kind {
        0 => disk.flip_bit(name, at as u64, rng.random_range(0..8)),
        1 => disk.zero(name, at as u64..until as u64),
        // Everything behind this place becomes zeros, except for the marks.
        2 if at < marked => disk.zero(name, at.max(DATA_START) as u64..content.len() as u64),
        3 => disk.remove(name),
        // Bytes were written to the wrong place.
        4 => {
            let from = rng.random_range(0..end);
            let length = (until - at).min(content.len() - from);
            disk.damage(name, |bytes| bytes.copy_within(from..from + length, at))
        }
        // The last batch lacks its last entry, and is complete otherwise.
        _ => match last {
            Some(last)
                if last.at < marked
                    && let Some(entry) = last.last_entry =>
            {
                disk.damage(name, |bytes| {
                    bytes.copy_within(last.seal..last.end, entry);
                    bytes[entry + last.end - last.seal..last.end].fill(0);
                })
            }
            _ => disk.flip_bit(name, at as u64, rng.random_range(0..8)),
        },
    };
    done.expect("the file exists");
    Some(format!("{name}: damage of kind {kind} at {at}, where {end} is known to be synced"))
}

impl World {
    /// Crashes a node, and damages one of its files, or removes the whole journal.
    pub fn damage_at_rest(&mut self, victim: usize) {
        let seed = self.rng.random();
        self.crash(victim, [Crash::Kept, Crash::Killed, Crash::Torn(seed)][(seed % 3) as usize]);
        let downtime = self.within((10 * MS, SECOND));
        self.after(downtime, Event::Start { machine: victim });

        let disk = self.machines[victim].disk.clone();
        let names = disk.list().expect("listing a simulated disk never fails");
        let only_segments = self.rng.random_bool(0.8);
        let prefix = if only_segments { "journal-0" } else { "" };
        let is_candidate = |name: &String| !name.ends_with(".tmp") && name.starts_with(prefix);
        let names: Vec<String> = names.into_iter().filter(is_candidate).collect();
        if names.is_empty() {
            return;
        }

        if only_segments && self.rng.random_bool(0.1) {
            for name in &names {
                disk.remove(name).expect("the file was listed");
            }
            disk.sync_dir().expect("no sync is to fail now");
            return self.damaged(victim);
        }

        // More than half of the choices fall on the last file.
        let which = self.rng.random_range(0..2 * names.len()).min(names.len() - 1);
        if let Some(description) = damage(&disk, &names[which], &mut self.rng) {
            self.trace.log(self.now, || description);
            self.damaged(victim);
        }
    }

    fn damaged(&mut self, victim: usize) {
        self.machines[victim].damaged = true;
        self.trace.count("disks damaged");
    }
}
