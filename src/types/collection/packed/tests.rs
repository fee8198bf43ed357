//! Compares packed collections with the rows that they stand for.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::tiers::few_or_all;
use crate::types::collection::{Kind, LIST_STEP, Name, Rows, SCORES, put_varint};

const KINDS: [Kind; 4] = [Kind::Set, Kind::Hash, Kind::List, Kind::SortedSet];

const ODD_TEXTS: [&str; 9] =
    ["", "0", "007", "-0", "-5", "+1", "1x", "9223372036854775808", "18446744073709551616"];

fn text(rng: &mut SmallRng) -> Vec<u8> {
    match rng.random_range(0..20) {
        0 => ODD_TEXTS.choose(rng).unwrap().as_bytes().to_vec(),
        1 => vec![rng.random(); rng.random_range(60..70)],
        2..8 => format!("m{}", rng.random_range(0..300)).into_bytes(),
        8..14 => ((1_u64 << rng.random_range(0..64)) - rng.random_range(0..2)).to_string().into(),
        _ => rng.random_range(0..300).to_string().into_bytes(),
    }
}

/// Makes the same random change to all of these equal collections.
fn change<const N: usize>(kind: Kind, all: [&mut Rows; N], rng: &mut SmallRng, adds: bool) {
    let member = &text(rng);
    let name = Name::member(member);
    let len = all[0].len();
    let start = rng.random_range(0..=len / 2);
    let count = rng.random_range(0..4);

    let mut value = Vec::new();
    put_varint(&mut value, rng.random_range(0..100) << 1);
    value.extend(text(rng));
    let order = [rng.random(), rng.random::<u64>() << 48, 1 << 63, 3 << 62][rng.random_range(0..4)];
    let position = rng.random_range(-40..40) * LIST_STEP + i64::from(rng.random_ratio(1, 9));

    let results = all.map(|rows| match (kind, adds) {
        (Kind::Set, true) => rows.put(name, &[]),
        (Kind::Hash, true) => rows.put(name, &value),
        (Kind::Set | Kind::Hash, false) => rows.remove(name),
        (Kind::List, true) => rows.put(Name::in_list(position), member),
        (Kind::List, false) if count == 0 => rows.remove(Name::in_list(position)),
        (Kind::List, false) => {
            rows.cut(start..start + count);
            true
        }
        _ => {
            let old = rows.get(name).map(crate::types::collection::scores::order_of_bits);
            match old {
                _ if adds => rows.put_scored(old, Name::new(SCORES, order, member)),
                Some(old) => rows.remove_scored(Name::new(SCORES, old, member)),
                None => rows.cut_scored(len / 2 + start..len.min(len / 2 + start + count)),
            }
            old.is_some()
        }
    });
    assert!(results.iter().all(|&result| result == results[0]));
}

/// The packed bytes of some rows, and the rows as a command would open them.
fn stored(kind: Kind, rows: &Rows) -> Option<(Vec<u8>, Rows)> {
    let mut bytes = Vec::new();
    let opened = if let Some(leaf) = rows.flat() {
        Rows::pack_flat(kind, leaf, &mut bytes).unwrap();
        Rows::from_packed_flat(kind, bytes.clone().into(), leaf.len())
    } else {
        rows.is_small_tree(kind).then(|| rows.pack_tree(kind, &mut bytes).unwrap())?;
        Rows::from_packed_tree(kind, bytes.clone().into(), rows.totals())
    };
    Some((bytes, opened))
}

fn assert_reads_alike(packed: &Rows, plain: &Rows, rng: &mut SmallRng) {
    assert_eq!((packed.len(), packed.size_bytes()), (plain.len(), plain.size_bytes()));
    let member = &text(rng);
    let known = plain.at(rng.random_range(0..=plain.len())).map(|row| row.name);
    let others = [Name::member(member), Name::new(SCORES, rng.random(), member)];
    for name in known.into_iter().chain(others) {
        assert_eq!(packed.clone().get(name), plain.get(name));
        assert_eq!(packed.clone().rank(name), plain.rank(name));
    }

    let start = rng.random_range(0..=plain.len());
    let ranks = start..start + rng.random_range(0..9);
    assert!(packed.clone().range(ranks.clone()).eq(plain.range(ranks)));
    assert_eq!(packed.highest_leading_number(), plain.highest_leading_number());
    assert!(packed.clone().iter().eq(plain.iter()));
    assert_eq!((packed.flat(), packed.totals()), (plain.flat(), plain.totals()));
}

#[test]
fn packed_rows_are_read_and_edited_like_plain_ones_and_have_the_same_bytes_afterwards() {
    let mut direct_edits = [0; KINDS.len()];
    for seed in 0..few_or_all(16, 400) {
        println!("seed {seed}");
        let rng = &mut SmallRng::seed_from_u64(seed);
        let kind = KINDS[seed as usize % 4];
        let mut plain = Rows::default();
        let mut edited = Rows::default();

        for step in 0..1500 {
            // Half of the seeds often pass the size at which rows become a tree.
            if seed % 8 >= 4 && plain.is_tree() {
                [plain, edited] = [(); 2].map(|()| Rows::default());
            }
            let adds = rng.random_ratio(if step < 1000 { 4 } else { 1 }, 5);
            change(kind, [&mut plain, &mut edited], rng, adds);
            direct_edits[seed as usize % 4] += usize::from(edited.is_packed() && edited.is_tree());

            let Some((bytes, opened)) = stored(kind, &edited) else {
                assert!(edited.iter().eq(plain.iter()) && stored(kind, &plain).is_none());
                assert_eq!(edited.saved_bytes(kind), plain.saved_bytes(kind));
                continue;
            };
            assert_eq!(bytes, stored(kind, &plain).unwrap().0, "step {step}");
            assert!(edited.packed_bytes().is_none_or(|edited| edited == bytes), "step {step}");
            assert_eq!(
                (edited.size_bytes(), edited.totals()),
                (plain.size_bytes(), plain.totals())
            );
            assert_reads_alike(&opened, &plain, rng);
            edited = opened;
        }
    }
    assert!(direct_edits.iter().all(|&count| count > 100), "{direct_edits:?}");
}

#[test]
fn many_lookups_of_numbers_keep_a_bounded_number_of_parts() {
    let mut hash = Rows::default();
    for field in 0..200 {
        hash.put(Name::member(field.to_string().as_bytes()), format!("\0{field}").as_bytes());
    }

    let (_, opened) = stored(Kind::Hash, &hash).unwrap();
    for field in 0..200 {
        let value = opened.get(Name::member(field.to_string().as_bytes()));
        assert_eq!(value, Some(format!("\0{field}").as_bytes()));
        assert_eq!(opened.packed().unwrap().is_unpacked(), field >= super::MOST_PARTS);
    }
}

#[test]
fn both_rows_of_a_long_member_share_it_through_splits_and_merges() {
    let member = |number: u64| format!("{number:0100}").into_bytes();
    let mut set = Rows::empty_tree();
    for number in 0..3000 {
        set.put_scored(None, Name::new(SCORES, number * 7919 % 3000, &member(number)));
    }
    for number in (0..3000).filter(|number| number % 10 != 0) {
        set.remove_scored(Name::new(SCORES, number * 7919 % 3000, &member(number)));
    }

    assert_eq!(set.len(), 600);
    let mut new = Rows::default();
    new.put_scored(None, Name::new(SCORES, 1, &[7; 10_000]));
    for set in [set, new] {
        for ordered in set.in_section(SCORES) {
            let own = set.at(set.rank(Name::member(ordered.name.bytes))).unwrap();
            assert!(std::ptr::eq(own.name.bytes, ordered.name.bytes));
        }
    }
}
