//! Data that a unit does not download: the tiered blocks of an instant recovery
//! (docs/protocols/protection-backups.md#instant-recovery), and what is only counted, for a thaw or a dry run.

use repo::{BlockAddress, BlockRow, ExtentRecord, ObjectRow, RepoError};
use restore::Summary;
use types::{CloudCopy, Extent, NewExtent, PgId, PgVersion, ReplicaSet};

use super::parts::{FirstUse, Part, Parts};
use super::store::Need;
use super::{Copier, Found, Transfer, find, read_options, versions};
use crate::Result;
use crate::plan::{Data, Item, Plan};

impl Copier<'_> {
    /// Returns an extent whose block is tiered. Reads only the table of objects.
    pub(super) async fn defer(&self, first: &FirstUse) -> Result<NewExtent, RepoError> {
        let ExtentRecord { length, digest, block_offset, location } = first.wanted.extent;
        let digest = self.backup.keys().unkeyed(&digest);
        let block_length = location.plain_length;
        let object = ObjectRow::clone(&*self.backup.object(location.object).await?);
        let address = BlockAddress { location, object }.encode();
        let block =
            self.session.add_tiered(CloudCopy { site: self.job.site.id, digest, length: block_length, address });
        let extent = Extent { offset: first.offset, length, block, block_offset, block_length, digest, pg: PgId(0) };
        Ok(NewExtent { extent, pg_version: PgVersion(0), acknowledged: ReplicaSet::default() })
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
            listed.push((item, Part::of(item, &self.job.scope)));
            if let Data::Large(source) = item.data {
                let mut parts = Parts::new(self.backup.extents_of(source).await?, 0, &self.job.scope);
                while let Some(part) = parts.next().await? {
                    self.add_parts(summary, &[(item, &part)]).await?;
                }
            }
        }
        let listed: Vec<_> = listed.iter().map(|(item, part)| (*item, part)).collect();
        self.add_parts(summary, &listed).await
    }

    /// Adds what it takes to download together those blocks of `parts` that the cluster lacks. A clone counts in full.
    async fn add_parts(self, summary: &mut Summary, parts: &[(&Item, &Part)]) -> Result<()> {
        let needs = Need::all(parts);
        let found = versions::find(self.context, self.backup, &needs).await?;
        let lacking = needs.iter().enumerate().filter(|(position, _)| !found.contains_key(position));
        let blocks: Vec<_> = lacking.map(|(_, need)| BlockRow::from(&need.first.wanted.extent)).collect();
        Ok(summary.add_read(self.backup, &blocks, &read_options()).await?)
    }
}
