//! Data that a unit does not download: the tiered blocks of an instant recovery
//! (docs/protocols/protection-backups.md#instant-recovery), and what is only counted, for a thaw or a dry run.

use std::collections::BTreeMap;

use repo::{BlockAddress, BlockRow, ExtentRecord, ObjectRow, RepoError};
use restore::Summary;
use types::{CloudCopy, Extent, NewExtent, PgId, PgVersion, ReplicaSet};

use super::{Copier, Found, Part, Transfer, find, next_part, read_options, versions};
use crate::Result;
use crate::plan::{Data, Item, Plan};

impl Copier<'_> {
    /// Returns those of a file's extents that the job defers, with tiered blocks. Reads only the table of objects.
    pub(super) async fn defer(&self, extents: &[(u64, ExtentRecord)]) -> Result<Vec<NewExtent>, RepoError> {
        let mut blocks = BTreeMap::new();
        let mut deferred = Vec::new();
        for &(offset, record) in extents.iter().filter(|(_, record)| self.job.scope.defers(record)) {
            let ExtentRecord { length, digest, block_offset, location } = record;
            let digest = self.backup.keys().unkeyed(&digest);
            let block_length = location.plain_length;
            // The extents of a packed or partly overwritten block keep sharing it, so that it is recalled once.
            let block = match blocks.get(&digest).copied() {
                Some(block) => block,
                None => {
                    let object = ObjectRow::clone(&*self.backup.object(location.object).await?);
                    let address = BlockAddress { location, object }.encode();
                    self.session.add_tiered(CloudCopy { site: self.job.site.id, digest, length: block_length, address })
                }
            };
            blocks.insert(digest, block);
            let extent = Extent { offset, length, block, block_offset, block_length, digest, pg: PgId(0) };
            deferred.push(NewExtent { extent, pg_version: PgVersion(0), acknowledged: ReplicaSet::default() });
        }
        Ok(deferred)
    }
}

impl Transfer<'_> {
    /// Returns the downloads for those items of a plan that the cluster does not have yet.
    pub async fn remaining(self, plan: &Plan) -> Result<Summary> {
        let mut summary = Summary::default();
        for unit in 0..plan.summary.units {
            let items = plan.read(unit).await?;
            let found = items.iter().zip(find(self.context, self.job, &items).await?);
            // A dry run reserves no LINs, so those of its plan belong to other files.
            let missing = found.filter(|(_, found)| self.job.lin_offset.is_none() || *found != Found::Complete);
            let missing = missing.map(|(item, _)| item).collect();
            self.add_downloads(&mut summary, missing).await?;
        }
        Ok(summary)
    }

    /// Adds the requests and objects that some items of one unit need.
    pub(super) async fn add_downloads(self, summary: &mut Summary, items: Vec<&Item>) -> Result<()> {
        let mut listed = Vec::new();
        for item in items {
            listed.push((item, item.extents()));
            if let Data::Large(source) = item.data {
                let mut rows = self.backup.extents_of(source).await?;
                while let Some(part) = next_part(&mut rows, 0, &self.job.scope).await? {
                    self.add_parts(summary, &[(item, &part)]).await?;
                }
            }
        }
        self.add_parts(summary, &listed).await
    }

    /// Adds what it takes to download together those extents of `parts` that the cluster lacks.
    async fn add_parts(self, summary: &mut Summary, parts: &[Part<'_>]) -> Result<()> {
        let found = versions::find(self.context, self.backup, parts).await?;
        let extents = parts.iter().flat_map(|(_, extents)| *extents).enumerate();
        let lacking = extents.filter(|(position, _)| !found.contains_key(position));
        let blocks: Vec<_> = lacking.map(|(_, (_, extent))| BlockRow::from(extent)).collect();
        Ok(summary.add_read(self.backup, &blocks, &read_options()).await?)
    }
}
