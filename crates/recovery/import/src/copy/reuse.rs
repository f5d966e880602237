//! Takes the blocks of a recovery from the volumes of the lost cluster instead of the repository
//! (docs/protocols/storage-cluster.md#returning-volumes).
//!
//! A block gets a new ID, like a downloaded one. Its previous copies are deleted only after it has been published, so a
//! crash leaves them until the recovery ends.

use std::collections::BTreeMap;

use cluster::data::{PreviousBlocks, ReusedBlock};
use futures::{StreamExt as _, stream};
use repo::Block;
use types::{Content, Digest, ImportStep, NewExtent, NewInode, NodeId, OperationError};

use super::fetch::{Payload, Payloads, Wanted, fetch, payload};
use super::store::Need;
use super::{Copier, versions};
use crate::job::{Job, Report};
use crate::{ImportContext, Result};

/// Blocks of up to 4 MiB that are read at once.
pub const READS_IN_FLIGHT: usize = 4;

/// The extents that use one block, each with its position among all wanted extents.
pub type Uses = Vec<(usize, Wanted)>;
/// The data that needs no download, by the position of its extent.
pub type Reused = BTreeMap<usize, Payload>;

impl Copier<'_> {
    /// Like [`fetch`], but downloads only what the cluster lacks.
    pub(super) async fn reuse_or_fetch(&self, needs: &[Need<'_>]) -> Result<(Payloads, Report)> {
        let wanted: Vec<Wanted> = needs.iter().map(|need| need.first.wanted.clone()).collect();
        let mut reused = if self.job.scope.is_recovery() {
            self.reuse(&wanted).await?
        } else {
            let found = versions::find(self.context, self.backup, needs).await?;
            versions::read(self.context, found, &wanted).await
        };
        let count = wanted.len();
        let rest = wanted.into_iter().enumerate().filter(|(index, _)| !reused.contains_key(index));
        let rest: Vec<Wanted> = rest.map(|(_, wanted)| wanted).collect();
        let (fetched, costs) = fetch(&self.reader, rest).await?;
        let mut fetched = fetched.into_iter();
        let all = (0..count).filter_map(|index| reused.remove(&index).map(Ok).or_else(|| fetched.next()));
        Ok((all.collect(), costs))
    }

    /// Returns the data that previous volumes have.
    async fn reuse(&self, wanted: &[Wanted]) -> Result<Reused> {
        let Some(previous) = self.context.host.previous_blocks() else { return Ok(Reused::new()) };
        let mut blocks = BTreeMap::<Digest, Uses>::new();
        for (index, wanted) in wanted.iter().enumerate() {
            blocks.entry(self.backup.keys().unkeyed(&wanted.extent.digest)).or_default().push((index, wanted.clone()));
        }
        let digests: Vec<Digest> = blocks.keys().copied().collect();
        let holders = previous.locate(&digests).await?;
        let mut reads = Vec::new();
        for ((digest, uses), holders) in blocks.into_iter().zip(holders).filter(|(_, holders)| !holders.is_empty()) {
            reads.push(Box::pin(read(previous, digest, holders, uses)));
        }
        let payloads: Vec<_> = stream::iter(reads).buffer_unordered(READS_IN_FLIGHT).collect().await;
        Ok(payloads.into_iter().flatten().collect())
    }
}

async fn read(previous: &PreviousBlocks, digest: Digest, holders: Vec<NodeId>, uses: Uses) -> Vec<(usize, Payload)> {
    let Some(ReusedBlock { plain, stored }) = previous.read(digest, &holders).await else { return Vec::new() };
    payloads(Block { plain, stored: Some(stored) }, uses).await
}

/// Returns the data of the extents that use a block, each with its position.
pub async fn payloads(block: Block, uses: Uses) -> Vec<(usize, Payload)> {
    let convert = move |(index, wanted)| Some((index, payload(&wanted, &block)?));
    runtime::blocking(move || uses.into_iter().filter_map(convert).collect()).await
}

/// Returns for each inode the digests of the blocks whose previous copies its steps make unnecessary. A rehearsal
/// leaves them all for the real recovery.
pub fn digests(job: &Job, inodes: &[Vec<ImportStep>]) -> Vec<Vec<Digest>> {
    if !job.scope.adopts() || job.scope.is_instant() {
        return Vec::new();
    }
    inodes.iter().map(|steps| steps.iter().flat_map(extents).map(|new| new.extent.digest).collect()).collect()
}

fn extents(step: &ImportStep) -> &[NewExtent] {
    match step {
        ImportStep::Create { inode: NewInode { content: Content::Extents(extents), .. }, .. }
        | ImportStep::Extend { extents, .. } => extents.as_slice(),
        _ => &[],
    }
}

/// Deletes the previous copies of the [`digests`] of those inodes whose steps were accepted.
pub async fn release(context: &ImportContext, digests: Vec<Vec<Digest>>, rejections: &[Option<OperationError>]) {
    let Some(previous) = context.host.previous_blocks() else { return };
    let accepted = digests.into_iter().zip(rejections).filter(|(_, rejection)| rejection.is_none());
    let published: Vec<_> = accepted.flat_map(|(digests, _)| digests).collect();
    previous.remove(&published).await;
}
