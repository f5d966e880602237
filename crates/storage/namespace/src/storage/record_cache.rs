//! Decoded records. Every file request reads its export and the blocked users, and background tasks poll the
//! topology and the settings. All of these rarely change.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::schema::family::Family;

/// The families that hold records. Nothing else may be cached with them.
pub const RECORD_FAMILIES: &[Family] =
    &[Family::Node, Family::Pg, Family::Pool, Family::Site, Family::Policy, Family::SnapshotSchedule, Family::Record];
/// Maximum cached names of one type, which clients choose. On overflow they are all dropped.
const NAMES_MAX: usize = 1024;

type ByName = BTreeMap<String, Box<dyn Any + Send>>;

/// The caches whose rows a batch may write. The file system's snapshots have their own, because there can be thousands,
/// and they change less often than records.
#[derive(Clone, Copy)]
pub struct Outdated {
    pub records: bool,
    pub snapshots: bool,
}

/// Shared by all snapshots of the database between two batches that write its rows.
#[derive(Default)]
pub struct RecordCache(Mutex<BTreeMap<TypeId, ByName>>);

impl RecordCache {
    /// Returns the value of this type and name, and calls `read` only if it is not cached.
    pub fn get<T: Any + Clone + Send, E>(&self, name: &str, read: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let id = TypeId::of::<T>();
        if let Some(cached) = self.0.lock().get(&id).and_then(|names| names.get(name)?.downcast_ref::<T>()) {
            return Ok(cached.clone());
        }
        let value = read()?;
        let mut types = self.0.lock();
        let names = types.entry(id).or_default();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.insert(name.to_owned(), Box::new(value.clone()));
        Ok(value)
    }
}
