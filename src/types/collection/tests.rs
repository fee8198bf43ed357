//! Compares rows with a `BTreeMap`.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;
use crate::tiers::few_or_all;

type Model = BTreeMap<(u8, u64, Vec<u8>), Vec<u8>>;

fn rows_of(model: &Model) -> impl DoubleEndedIterator<Item = Row<'_>> + Clone {
    model.iter().map(|((section, number, bytes), value)| {
        let name = Name::new(*section, *number, bytes);
        Row { name, value }
    })
}

fn assert_same(rows: &Rows, model: &Model, seed: u64) {
    let expected = rows_of(model);
    assert!(rows.iter().eq(expected.clone()), "seed {seed}");
    assert!(rows.iter().rev().eq(expected.clone().rev()), "seed {seed}");

    let mut rng = SmallRng::seed_from_u64(seed);
    for _ in 0..4 {
        let ranks = rng.random_range(0..=rows.len() / 2 + 1)..rng.random_range(0..rows.len() + 3);
        let within = expected.clone().take(ranks.end).skip(ranks.start);
        assert!(rows.forward(ranks.clone()).eq(within.clone()), "seed {seed}");
        let mut folded = Vec::new();
        rows.range(ranks).for_each(|row| folded.push(row));
        assert!(within.eq(folded), "seed {seed}");
    }

    let mut totals = Totals::default();
    for (rank, row) in expected.enumerate() {
        assert_eq!((rows.rank(row.name), rows.at(rank)), (rank, Some(row)), "seed {seed}");
        assert!(rows.section(row.name.section).contains(&rank), "seed {seed}");
        totals.add(row);
    }
    assert_eq!(rows.totals(), totals, "seed {seed}");
    assert!(rows.flat().is_none_or(Rows::is_flat), "seed {seed}");
}

#[test]
fn rows_grow_and_shrink_like_a_map_and_their_clones_stay() {
    for seed in 0..few_or_all(4, 24) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut rows = Rows::default();
        let mut model = Model::new();
        let (steps, longest) = [(40, 8), (3000, 20), (3000, 1500)][seed as usize % 3];

        for step in 0..steps {
            let numbers = [rng.random::<u64>() >> rng.random_range(0..64), step, !step, 7];
            let bytes = (0..rng.random_range(0..9)).map(|_| rng.random_range(0..2)).collect();
            let key: (u8, _, Vec<u8>) =
                (rng.random_range(0..2) * 15, numbers[seed as usize % 4], bytes);
            let name = Name::new(key.0, key.1, &key.2);
            assert_eq!(rows.get(name), model.get(&key).map(Vec::as_slice), "seed {seed}");

            let length =
                if rng.random_ratio(1, 200) { 70_000 } else { rng.random_range(0..longest) };
            let value = vec![step as u8; length];
            if rng.random_ratio(1, 5) {
                assert_eq!(rows.remove(name), model.remove(&key).is_some());
            } else {
                assert_eq!(rows.put(name, &value), model.insert(key, value).is_none());
            }
        }

        let mut clones = Vec::new();
        for step in 0.. {
            if step % 200 == 0 || rows.is_empty() {
                clones.push((rows.clone(), model.clone()));
            }
            if rows.is_empty() {
                break;
            }
            let start = rng.random_range(0..rows.len());
            rows.remove_range(start..start + 3, |_, name| {
                model.remove(&(name.section, name.number, name.bytes.to_vec())).unwrap();
            });
        }

        for (rows, model) in &clones {
            assert_same(rows, model, seed);
        }
    }
}

#[test]
fn a_cut_removes_just_its_ranks_and_leaves_a_tree_that_can_be_written() {
    for seed in 0..few_or_all(3, 40) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut rows = Rows::default();
        let mut model = Model::new();
        let (count, length) = [(20, 10), (500, 100), (12_000, 1500)][seed as usize % 3];
        for added in [count, count / 10, 0, 0, 5] {
            for _ in 0..added {
                let number = rng.random();
                let value = vec![7; rng.random_range(0..length)];
                rows.put(Name::new(0, number, &[]), &value);
                model.insert((0, number, Vec::new()), value);
            }

            let clone = rows.clone();
            let before = model.len();
            let mut end = || rng.random_range(0..=before * 3 / 2).saturating_sub(before / 4);
            let one = end();
            let other = end();
            let ranks = one.min(other)..one.max(other);
            rows.cut(ranks.clone());

            let mut all_ranks = 0..;
            model.retain(|_, _| !ranks.contains(&all_ranks.next().unwrap()));
            assert_same(&rows, &model, seed);
            assert_eq!(clone.iter().count(), before, "seed {seed}");
        }
    }
}

#[test]
fn a_tree_that_is_built_at_once_equals_a_map_and_can_be_written() {
    for seed in 0..12 {
        let mut rng = SmallRng::seed_from_u64(seed);
        // Long rows get a leaf each, so 65 and 4097 of them end in an inner node with one child.
        let (count, lengths) = [
            (0, 0..1),
            (1, 0..9),
            (900, 0..90),
            (900, 0..3000),
            (65, 1100..1200),
            (4097, 1100..1200),
        ][seed as usize % 6]
            .clone();

        let mut model = Model::new();
        for _ in 0..count {
            let key = (0, rng.random_range(0..50), rng.random::<u64>().to_le_bytes().to_vec());
            model.insert(key, vec![7; rng.random_range(lengths.clone())]);
        }

        let mut rows = Rows::tree_of(&Vec::from_iter(rows_of(&model)));
        assert!(rows.flat().is_none(), "seed {seed}");
        assert_same(&rows, &model, seed);

        for _ in 0..count / 2 {
            let ((section, number, bytes), _) = model.pop_last().unwrap();
            assert!(rows.remove(Name::new(section, number, &bytes)), "seed {seed}");
            let number = rng.random_range(0..50);
            let is_new = model.insert((0, number, Vec::new()), vec![1]).is_none();
            assert_eq!(rows.put(Name::new(0, number, &[]), &[1]), is_new, "seed {seed}");
        }
        assert_same(&rows, &model, seed);
    }
}

#[test]
fn chunks_are_read_and_overwritten_like_one_string() {
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..100 {
        let mut chunks = Rows::empty_tree();
        let mut whole = Vec::new();
        for byte in 1..10 {
            let mut near_border = || {
                let border: usize = rng.random_range(0..=4) * CHUNK_BYTES;
                (border + rng.random_range(0..3)).saturating_sub(1)
            };
            let offset = near_border();
            let part = vec![byte; near_border().max(1)];
            overwrite(&mut chunks, offset, &part);
            whole.resize(whole.len().max(offset + part.len()), 0);
            whole[offset..offset + part.len()].copy_from_slice(&part);
            assert_eq!((joined(&chunks), joined_len(&chunks)), (whole.clone(), whole.len()));

            let end = near_border().min(whole.len());
            let start = near_border().min(end);
            assert_eq!(joined_part(&chunks, start..end), whole[start..end]);
        }
    }
}

#[test]
fn flat_rows_have_the_recorded_bytes_and_damaged_ones_never_panic() {
    let mut rows = Rows::default();
    rows.put(Name::new(1, 0x0102, b"b"), b"v");
    rows.put(Name::new(0, 0, b""), b"");
    let flat = rows.flat().unwrap();
    assert_eq!(flat, [4, 0, 6, 0, 0x00, 0, 0x12, 2, 1, 1, b'b', b'v']);

    for (at, byte) in (0..flat.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
        let mut damaged = flat.to_vec();
        damaged[at] = byte;
        if Rows::is_flat(&damaged) {
            assert!(Rows::from_flat(&damaged).iter().is_sorted_by_key(|row| row.name));
        }
    }
}

#[test]
fn a_large_tree_is_freed_in_steps() {
    let mut rows = Rows::default();
    for number in 0..2000 {
        rows.put(chunk_name(number), &[0; CHUNK_BYTES]);
    }
    let mut garbage = Garbage::default();
    rows.discard(&mut garbage);
    assert!(garbage.free_some(100) && !garbage.free_some(1000));
}

#[test]
fn a_growing_leaf_has_little_free_space() {
    let mut leaf = leaf::Leaf::default();
    for at in 0..60 {
        assert!(leaf.splice(at..at, Some(Row { name: chunk_name(at), value: &[0; 30] }.into())));
        assert!(leaf.bytes.capacity() - leaf.bytes.len() < 128);
    }
}
