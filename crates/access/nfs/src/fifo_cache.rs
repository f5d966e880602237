//! A bounded map that evicts its oldest entry.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// Unlike a frequency-based cache, it guarantees that an entry outlives the next `capacity - 1` insertions.
pub struct FifoCache<K, V> {
    entries: HashMap<K, V>,
    order: VecDeque<K>,
    capacity: usize,
}

impl<K: Copy + Eq + Hash, V> FifoCache<K, V> {
    pub fn new(capacity: usize) -> Self {
        Self { entries: HashMap::new(), order: VecDeque::new(), capacity }
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)
    }

    pub fn get_or_insert_with(&mut self, key: K, value: impl FnOnce() -> V) -> &mut V {
        if !self.entries.contains_key(&key) {
            if self.order.len() >= self.capacity
                && let Some(oldest) = self.order.pop_front()
            {
                self.entries.remove(&oldest);
            }
            self.order.push_back(key);
        }
        self.entries.entry(key).or_insert_with(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_the_oldest_entry() {
        let mut cache = FifoCache::new(2);
        for (value, key) in ["a", "b", "b", "c"].into_iter().enumerate() {
            cache.get_or_insert_with(key, || value);
        }
        assert_eq!(["a", "b", "c"].map(|key| cache.get(&key).copied()), [None, Some(1), Some(3)]);
    }
}
