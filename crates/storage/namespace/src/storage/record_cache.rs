//! Decoded records. Every file request reads its export, the blocked users and the format level, which rarely change.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Maximum cached names of one type, which clients choose. On overflow they are all dropped.
const NAMES_MAX: usize = 1024;

type ByName = BTreeMap<String, Box<dyn Any + Send>>;

/// Shared by all snapshots of the database between two batches that write records.
#[derive(Default)]
pub struct RecordCache(Mutex<BTreeMap<TypeId, ByName>>);

impl RecordCache {
    pub fn get<T: Any + Clone>(&self, name: &str) -> Option<T> {
        self.0.lock().get(&TypeId::of::<T>())?.get(name)?.downcast_ref::<T>().cloned()
    }

    pub fn insert<T: Any + Send>(&self, name: &str, value: T) {
        let mut types = self.0.lock();
        let names = types.entry(TypeId::of::<T>()).or_default();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.insert(name.to_owned(), Box::new(value));
    }
}
