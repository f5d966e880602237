//! All snapshots in memory. Views share one table until a snapshot changes, so the requests and background tasks that need
//! the list read no rows.

use std::sync::Arc;

use types::{Snapshot, SnapshotId};

use crate::error::Result;
use crate::schema::rows::SnapshotRow;
use crate::schema::tables::Snapshots;
use crate::storage::keepers::LiveSnapshots;
use crate::storage::{Read as _, Rows};

/// Each list starts with the oldest snapshot.
pub struct SnapshotTable {
    /// Includes those that are being deleted.
    pub rows: Vec<SnapshotRow>,
    pub live: LiveSnapshots,
    /// Those that clients may read.
    pub visible: Arc<[Snapshot]>,
}

impl SnapshotTable {
    pub fn of(rows: &dyn Rows) -> Result<Arc<Self>> {
        let read = || Self::read(rows).map(Arc::new);
        rows.snapshot_cache().map_or_else(read, |cache| cache.get("", read))
    }

    /// Returns a snapshot, even while it is being deleted.
    pub fn get(&self, id: SnapshotId) -> Option<&Snapshot> {
        let index = self.rows.binary_search_by_key(&id, |row| row.snapshot.id).ok()?;
        self.rows.get(index).map(|row| &row.snapshot)
    }

    fn read(rows: &dyn Rows) -> Result<Self> {
        let rows = rows.all::<Snapshots>().map(|row| row.map(|(_, row)| row)).collect::<Result<Vec<_>>>()?;
        let snapshots = || rows.iter().map(|row| &row.snapshot);
        let mut live = LiveSnapshots::default();
        snapshots().for_each(|snapshot| live.update(snapshot));
        let visible = snapshots().filter(|snapshot| snapshot.is_visible()).cloned().collect();
        Ok(Self { rows, live, visible })
    }
}
