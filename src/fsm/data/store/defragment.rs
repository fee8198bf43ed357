//! A pass over all databases that moves their large items and trees; see [`Relocation`].

use super::Store;
use crate::fsm::data::heap::LargeCursor;
use crate::types::collection::Relocation;

/// The position of a pass. Writes never make it invalid, but the pass may miss what they change.
#[derive(Debug, Default)]
pub(crate) struct DefragCursor {
    db: usize,
    in_heap: LargeCursor,
}

impl Store {
    /// Continues a pass, for as long as it takes to copy about `budget_bytes`. Returns whether there
    /// is more to do. Only addresses change, so each node may do this at any time.
    pub(crate) fn defragment(&mut self, cursor: &mut DefragCursor, budget_bytes: usize) -> bool {
        let mut relocation = Relocation::new(budget_bytes);
        while let Some(database) = self.databases.get_mut(cursor.db) {
            if let Some(database) = database
                && database.slots.heap.move_large(&mut cursor.in_heap, &mut relocation)
            {
                return true;
            }
            cursor.db += 1;
            cursor.in_heap = LargeCursor::default();
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::data::form::Form;
    use crate::fsm::data::item::{NEVER, NewItem};
    use crate::request::Key;
    use crate::types::collection::{Kind, Name, Rows};

    const BUDGET_BYTES: usize = 20_000;
    const ROW_BYTES: usize = 900;

    fn key(db: u8) -> Key {
        Key { db, name: "key".into() }
    }

    /// A store with a tree of three levels in database 0, and a string in database 3.
    fn filled_store(string_bytes: usize) -> Store {
        let mut rows = Rows::default();
        for number in 0..500 {
            rows.put(Name::new(0, number, &[]), &[number as u8; ROW_BYTES]);
        }
        let (form, value) = Form::of(Kind::List, &rows, crate::util::format::Format::NEWEST);

        let mut store = Store::default();
        let item = NewItem { name: b"key", deadline_ms: NEVER, version: 1, ..NewItem::default() };
        store.put(0, &NewItem { value: &value, form, tree: Some(&rows), ..item });
        store.put(3, &NewItem { value: &vec![7; string_bytes], ..item });
        store
    }

    fn tree(store: &Store) -> &Rows {
        store.find(&key(0)).unwrap().tree.unwrap()
    }

    /// The values of all rows, and then the string.
    fn values(store: &Store) -> impl Iterator<Item = &[u8]> {
        let string = store.find(&key(3)).unwrap().value();
        tree(store).iter().map(|row| row.value).chain([string])
    }

    /// Runs a pass, checks that its steps are short, and returns how often each value has moved.
    fn count_moves(store: &mut Store) -> Vec<usize> {
        let mut moves = vec![0; values(store).count()];
        let mut cursor = DefragCursor::default();
        loop {
            let addresses = Vec::from_iter(values(store).map(<[u8]>::as_ptr));
            let has_more = store.defragment(&mut cursor, BUDGET_BYTES);

            let mut moved_bytes = 0;
            for (index, value) in values(store).enumerate() {
                if value.as_ptr() != addresses[index] {
                    moves[index] += 1;
                    moved_bytes += value.len();
                }
            }
            assert!(moved_bytes < 2 * BUDGET_BYTES, "{moved_bytes} bytes in one step");
            if !has_more {
                return moves;
            }
        }
    }

    #[test]
    fn a_pass_moves_each_value_once_and_changes_none() {
        let mut store = filled_store(5000);
        assert_eq!(count_moves(&mut store), [1; 501]);
        assert!(values(&store).eq(values(&filled_store(5000))));
    }

    #[test]
    fn what_a_snapshot_or_a_reply_shares_is_not_copied() {
        let mut store = filled_store(5000);
        let _reply = store.find(&key(3)).unwrap().value_bytes();
        let mut clone = tree(&store).clone();
        assert_eq!(count_moves(&mut store), [0; 501]);

        // After this write, the two trees share all leaves but one, which has four rows.
        clone.put(Name::new(0, 0, &[]), &[1; ROW_BYTES]);
        assert_eq!(count_moves(&mut store).iter().sum::<usize>(), 4);
    }

    #[test]
    fn a_value_that_would_take_long_to_copy_stays_in_place() {
        assert_eq!(count_moves(&mut filled_store(1 << 20)).last(), Some(&0));
    }

    #[test]
    fn a_pass_survives_the_deletion_of_the_tree_that_it_has_reached() {
        let mut store = filled_store(5000);
        let mut cursor = DefragCursor::default();
        assert!(store.defragment(&mut cursor, BUDGET_BYTES));

        store.remove(0, b"key");
        assert!(!store.defragment(&mut cursor, BUDGET_BYTES));
    }
}
