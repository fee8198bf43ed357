//! A map for requests by their ids, which mostly arrive and leave in ascending order.
//!
//! It is a sorted queue. The usual id is found without a search, because it is as far from the front
//! as it is above the first id. A value that leaves early leaves a gap, so that no other one moves.

use std::collections::VecDeque;

/// The queue may always have this many gaps, and room for this many more values.
const SPARE_PLACES: usize = 1024;

#[derive(Debug, Clone)]
struct IdSlot<T> {
    id: u64,
    /// `None` in a gap.
    value: Option<T>,
}

/// See the [module](self).
///
/// Invariants: the ids ascend, the first place has a value, and `len` counts the values.
#[derive(Debug, Clone)]
pub struct IdMap<T> {
    places: VecDeque<IdSlot<T>>,
    len: usize,
}

impl<T> Default for IdMap<T> {
    fn default() -> Self {
        Self { places: VecDeque::new(), len: 0 }
    }
}

impl<T> IdMap<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// The position of an id, or else the position at which it belongs.
    #[inline]
    fn position_of(&self, id: u64) -> Result<usize, usize> {
        if self.places.back().is_none_or(|last| last.id < id) {
            return Err(self.places.len());
        }
        let Some(distance) = id.checked_sub(self.places[0].id) else { return Err(0) };
        match self.places.get(distance as usize) {
            Some(place) if place.id == id => Ok(distance as usize),
            _ => self.places.binary_search_by_key(&id, |place| place.id),
        }
    }

    /// Adds a value, unless the id has one.
    #[inline]
    pub fn add(&mut self, id: u64, value: T) {
        match self.position_of(id) {
            Ok(at) if self.places[at].value.is_some() => return,
            Ok(at) => self.places[at].value = Some(value),
            Err(at) if at == self.places.len() => {
                self.places.push_back(IdSlot { id, value: Some(value) })
            }
            Err(at) => self.places.insert(at, IdSlot { id, value: Some(value) }),
        }
        self.len += 1;
    }

    pub fn get(&self, id: u64) -> Option<&T> {
        self.places[self.position_of(id).ok()?].value.as_ref()
    }

    pub fn get_mut(&mut self, id: u64) -> Option<&mut T> {
        let at = self.position_of(id).ok()?;
        self.places[at].value.as_mut()
    }

    /// The lowest id.
    pub fn first_id(&self) -> Option<u64> {
        self.places.front().map(|place| place.id)
    }

    /// Removes the value of an id, if it fulfils a condition.
    #[inline]
    pub fn take_if(&mut self, id: u64, is_taken: impl FnOnce(&T) -> bool) -> Option<T> {
        let at = self.position_of(id).ok()?;
        let value = self.places[at].value.take_if(|value| is_taken(value))?;
        self.len -= 1;
        self.close_gaps();
        Some(value)
    }

    /// Removes the matching values with lower ids than `end`, in order.
    pub fn take_before(&mut self, end: u64, is_taken: impl Fn(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        for place in self.places.iter_mut().take_while(|place| place.id < end) {
            if let Some(value) = place.value.take_if(|value| is_taken(value)) {
                taken.push(value);
            }
        }

        self.len -= taken.len();
        self.close_gaps();
        taken
    }

    /// Removes the gaps at the front. Removes all others if they have become the majority, as they
    /// do behind a request that waits for long.
    fn close_gaps(&mut self) {
        while self.places.front().is_some_and(|place| place.value.is_none()) {
            self.places.pop_front();
        }
        if self.places.len() > 2 * self.len + SPARE_PLACES {
            self.places.retain(|place| place.value.is_some());
        }

        let needed = self.places.len() + SPARE_PLACES;
        if self.places.capacity() > 4 * needed {
            self.places.shrink_to(needed);
        }
    }

    /// All values, in the order of their ids.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.places.iter().filter_map(|place| place.value.as_ref())
    }

    /// The values from this id on, in order and with their ids.
    pub fn iter_mut_from(&mut self, first: u64) -> impl Iterator<Item = (u64, &mut T)> {
        let (Ok(start) | Err(start)) = self.position_of(first);
        self.places.range_mut(start..).filter_map(|place| Some((place.id, place.value.as_mut()?)))
    }

    /// All values, in the order of their ids.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.places.iter_mut().filter_map(|place| place.value.as_mut())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn it_behaves_like_a_tree_map() {
        for seed in 0..20 {
            let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
            let mut map = IdMap::default();
            let mut model = BTreeMap::new();
            for step in 0..3000 {
                // The ids rise, but some come late, twice or never.
                let id = 100 + step / 3 - rng.random_range(0..=5 * seed);
                match rng.random_range(0..100) {
                    0..50 => {
                        map.add(id, step);
                        model.entry(id).or_insert(step);
                    }
                    50..99 => assert_eq!(map.take_if(id, |_| true), model.remove(&id)),
                    _ => {
                        let odd = model.extract_if(..id, |_, value| *value % 2 == 1);
                        let odd = Vec::from_iter(odd.map(|(_, value)| value));
                        assert_eq!(map.take_before(id, |value| value % 2 == 1), odd);
                    }
                }

                assert_eq!((map.len(), map.get(id)), (model.len(), model.get(&id)), "seed {seed}");
                assert_eq!(map.first_id(), model.keys().next().copied(), "seed {seed}");
                let next = model.range(id..).next().map(|(&id, _)| id);
                assert_eq!(map.iter_mut_from(id).next().map(|(id, _)| id), next, "seed {seed}");
            }
            assert!(map.values().eq(model.values()), "seed {seed}");
        }
    }

    #[test]
    fn a_request_that_waits_for_long_keeps_no_memory_of_later_ones() {
        let mut map = IdMap::default();
        for id in 0..100_000 {
            map.add(id, id);
        }
        for id in 1..100_000 {
            assert_eq!(map.take_if(id, |_| true), Some(id));
        }

        assert_eq!((map.len(), map.get(0)), (1, Some(&0)));
        assert!(map.places.capacity() <= 10 * SPARE_PLACES, "{}", map.places.capacity());
    }
}
