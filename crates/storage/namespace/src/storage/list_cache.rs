//! The decoded access lists, which every permission check reads, also in the state machine.

use std::sync::Arc;

use parking_lot::Mutex;
use types::{AccessLists, Record as _};

use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, RecordKey};
use crate::schema::rows::RecordRow;
use crate::storage::database::Rows;
use crate::storage::read::{Read as _, decode_row};

/// The lists that were read last. They are used only for an identical row, so the cache needs no invalidation.
#[derive(Default)]
pub struct ListCache(Mutex<Option<Decoded>>);

struct Decoded {
    row: Vec<u8>,
    lists: Arc<AccessLists>,
}

impl ListCache {
    fn decode(&self, key: &[u8], row: &[u8]) -> Result<Arc<AccessLists>, StoreError> {
        let mut cached = self.0.lock();
        if let Some(known) = cached.as_ref().filter(|known| known.row == row) {
            return Ok(Arc::clone(&known.lists));
        }
        let record: RecordRow = decode_row(Family::Record, key, row)?;
        let lists: AccessLists = serde_json::from_slice(&record.value)
            .map_err(|error| StoreError::corrupt(Family::Record.name(), key, error))?;
        Ok(Arc::clone(&cached.insert(Decoded { row: row.to_vec(), lists: Arc::new(lists) }).lists))
    }
}

/// Returns the cluster's access lists.
pub fn access_lists(rows: &dyn Rows) -> Result<Arc<AccessLists>, StoreError> {
    let key = RecordKey { kind: AccessLists::KIND.to_owned(), name: AccessLists::NAME.to_owned() }.encode();
    let unshared = ListCache::default();
    let cache = rows.list_cache().unwrap_or(&unshared);
    Ok(rows.get_with(Family::Record, &key, |row| cache.decode(&key, row))?.transpose()?.unwrap_or_default())
}
