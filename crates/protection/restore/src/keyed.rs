//! Records for an external sort that are ordered by only a part of their content.

use std::cmp::Ordering;

use repo::sort::Sortable;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A value that is compared by its key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Keyed<K, V> {
    /// What the records are ordered by.
    pub key: K,
    /// The rest of the record.
    pub value: V,
    /// Bytes that key and value hold on the heap.
    pub heap: usize,
}

impl<K, V> Sortable for Keyed<K, V>
where
    K: Ord + Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.heap
    }
}

impl<K: Ord, V> Ord for Keyed<K, V> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key.cmp(&other.key)
    }
}

impl<K: Ord, V> PartialOrd for Keyed<K, V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<K: Ord, V> PartialEq for Keyed<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl<K: Ord, V> Eq for Keyed<K, V> {}
