//! Data that a unit does not download: the tiered blocks of an instant recovery
//! (docs/protocols/protection-backups.md#instant-recovery), and archived objects.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use repo::{BlockAddress, ExtentRecord, ObjectNumber, ObjectRow, RepoError};
use types::{CloudCopy, Extent, NewExtent, PgId, PgVersion, ReplicaSet};

use super::Copier;
use crate::plan::{Data, Item};

const PROBES_IN_FLIGHT: usize = 8;

impl Copier<'_> {
    /// Returns those of a file's extents that the job defers, with tiered blocks. Reads only the table of objects.
    pub(super) async fn defer(&self, extents: &[(u64, ExtentRecord)]) -> Result<Vec<NewExtent>, RepoError> {
        let mut blocks = BTreeMap::new();
        let mut deferred = Vec::new();
        for &(offset, record) in extents {
            if !self.job.scope.defers(&record) {
                continue;
            }
            let ExtentRecord { length, digest, block_offset, location } = record;
            let digest = self.backup.keys().unkeyed(&digest);
            let block_length = location.plain_length;
            // The extents of a packed or partly overwritten block keep sharing it, so that it is recalled once.
            let block = match blocks.get(&digest).copied() {
                Some(block) => block,
                None => {
                    let object = ObjectRow::clone(&*self.backup.object(location.object).await?);
                    let site = self.job.site.id;
                    let address = BlockAddress { location, object }.encode();
                    self.session.add_tiered(CloudCopy { site, digest, length: block_length, address })
                }
            };
            blocks.insert(digest, block);
            let extent = Extent { offset, length, block, block_offset, block_length, digest, pg: PgId(0) };
            deferred.push(NewExtent { extent, pg_version: PgVersion(0), acknowledged: ReplicaSet::default() });
        }
        Ok(deferred)
    }

    /// Returns the names of the archived objects that hold data of some items, at one request for each object.
    pub(super) async fn archived_objects(&self, items: Vec<&Item>) -> Result<BTreeSet<String>, RepoError> {
        let mut objects = BTreeSet::new();
        for item in items {
            objects.extend(item.extents().iter().map(|(_, extent)| extent.location.object));
            if let Data::Large(source) = item.data {
                let mut rows = self.backup.extents_of(source).await?;
                while let Some(row) = rows.next().await? {
                    objects.extend(row.extent.map(|extent| extent.location.object));
                }
            }
        }
        let probes: Vec<_> = objects.into_iter().map(|object| self.name_if_archived(object)).collect();
        let names: Vec<_> = stream::iter(probes).buffer_unordered(PROBES_IN_FLIGHT).collect().await;
        Ok(names.into_iter().flatten().collect())
    }

    async fn name_if_archived(&self, object: ObjectNumber) -> Option<String> {
        Box::pin(self.backup.fetch(object, 0..1)).await.err()?.archived_object().map(str::to_owned)
    }
}
