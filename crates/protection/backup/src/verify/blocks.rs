//! Finds the blocks of the file system that no replica can return, so that they can be restored from a repository.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::try_join_all;
use namespace::{StoreError, View};
use repo::{
    BlockSearch, FoundBlock, Inventory, KeyedDigest, ObjectNumber, RebuildOptions, RecoveryKit, Repository, Unlock,
};
use tokio::sync::mpsc;
use types::{BlockLocation, Digest, ErrorKind, Extent, FileKind, Lin, Site, SiteId};
use wire::v1;

use crate::plan::{Descent, Item, Piece, Pieces, Result, Visit, path_of, walk};
use crate::sites::maintenance;
use crate::{Activity, BackupContext, Maintainer, PlanError};

/// Concurrent block reads. Few, because clients use the same disks.
const READS_MAX: usize = 4;

/// Reads the blocks of the tree at `root`, and sends those that are lost. If `quick` is set, reads only the blocks that
/// are known to lack a replica.
pub async fn find_lost_blocks(
    context: &BackupContext,
    view: View,
    root: Lin,
    quick: bool,
    lost: &mpsc::Sender<Result<v1::LostBlock, tonic::Status>>,
) -> Result<()> {
    let (sender, mut extents) = runtime::producer_channel(READS_MAX);
    let walked = view.clone();
    let list = runtime::blocking(move || walk(&walked, root, |view, file| send_extents(view, file, quick, &sender)));
    let read = async move {
        let mut batch = Vec::new();
        while extents.recv_many(&mut batch, READS_MAX).await > 0 {
            let read = |(lin, extent)| lost_block(context, view.clone(), lin, extent);
            let reads = Vec::from_iter(batch.drain(..).map(read));
            for block in try_join_all(reads).await?.into_iter().flatten() {
                lost.send(Ok(block)).await.map_err(|_| PlanError::Stopped)?;
            }
        }
        Ok(())
    };
    futures::try_join!(list, read).map(drop)
}

/// Reads an extent's block, and describes it if that fails.
async fn lost_block(context: &BackupContext, view: View, lin: Lin, extent: Extent) -> Result<Option<v1::LostBlock>> {
    // A block that is not found has been freed since the walk began.
    if !context.blocks.read(&extent).await.is_err_and(|error| error.kind != ErrorKind::NotFound) {
        return Ok(None);
    }
    let describe = move || -> Result<_> {
        let extent = view.extent_to_heal(lin, extent)?;
        Ok(Some(v1::LostBlock { path: path_of(&view, lin)?.into(), extent: Some(extent.into()) }))
    };
    runtime::blocking(describe).await
}

/// Returns whether a block must be read to tell if it is lost. Blocks.
fn may_be_lost(view: &View, extent: &Extent, quick: bool) -> Result<bool, StoreError> {
    Ok(match view.block_location(extent.block)? {
        Some(BlockLocation::Replicas { pg, id }) => !quick || !view.nodes_missing(pg, id)?.is_empty(),
        Some(BlockLocation::Lost) => true,
        Some(BlockLocation::Cloud(_)) | None => false,
    })
}

fn send_extents(view: &View, file: &Visit, quick: bool, sender: &mpsc::Sender<(Lin, Extent)>) -> Result<Descent> {
    if sender.is_closed() {
        return Err(PlanError::Stopped);
    }
    if file.kind != FileKind::File {
        return Ok(Descent::Into);
    }
    let mut pieces = Pieces::new(view, Item::whole(file.lin))?;
    while let Some(piece) = pieces.take()? {
        if let Piece::Block(extent) = piece
            && may_be_lost(view, &extent, quick)?
        {
            runtime::send_blocking(sender, (file.lin, extent)).map_err(|_| PlanError::Stopped)?;
        }
    }
    Ok(Descent::Skip)
}

/// Returns the stored form of an extent's block, or `None` if `plain` is not that block. Blocks.
pub fn encode_block(extent: &Extent, plain: &[u8]) -> Option<Bytes> {
    block::encode(plain).ok().filter(|encoded| encoded.digest == extent.digest).map(|encoded| encoded.stored)
}

impl Maintainer {
    /// Returns a search of a site's newest commit and its journals, which can decrypt the blocks.
    ///
    /// # Errors
    /// The site cannot be read, or the kit is not its own.
    pub async fn unlock_blocks(&self, record: &Site, kit: RecoveryKit) -> maintenance::Result<BlockSearch> {
        let context = self.context.clone().doing(Activity::Restore);
        let site = context.repositories(&self.options).open_site(record).await?;
        Ok(self.search_in(Inventory::of(&Repository::open_head(&site, Unlock::Kit(kit)).await?)))
    }

    /// Opens a site to find out which blocks it has. Returns `None` before its first backup.
    ///
    /// # Errors
    /// The site cannot be read.
    pub async fn blocks_at(&self, site: SiteId) -> maintenance::Result<Option<SiteBlocks>> {
        let target = self.target(site).await?;
        if target.site.state.head.is_none() {
            return Ok(None);
        }
        let search = self.search_in(Box::pin(self.inventory(&target.site)).await?);
        Ok(Some(SiteBlocks { search, lost: target.record.lost, found: BTreeMap::new() }))
    }

    fn search_in(&self, inventory: Inventory) -> BlockSearch {
        let BackupContext { files, seed, dir, .. } = &self.context;
        BlockSearch::new(
            inventory,
            RebuildOptions { files: files.clone(), seed: seed.clone(), dir: dir.join("journal") },
        )
    }
}

/// Tells which blocks the backups and journals at a site have, without the private key.
pub struct SiteBlocks {
    search: BlockSearch,
    /// The objects that are known to be damaged.
    lost: BTreeSet<ObjectNumber>,
    found: BTreeMap<KeyedDigest, FoundBlock>,
}

impl SiteBlocks {
    /// Looks for blocks, which [`Self::take_found`] then returns, even if the search fails or is dropped.
    ///
    /// # Errors
    /// The site cannot be read.
    pub async fn find(&mut self, wanted: &BTreeSet<Digest>) -> maintenance::Result<()> {
        let keyed = wanted.iter().map(|digest| self.search.keys().keyed(digest)).collect();
        Ok(Box::pin(self.search.find(keyed, &mut self.found)).await?)
    }

    /// Returns the blocks that have been found since the last call, in an object which is not known to be damaged.
    pub fn take_found(&mut self) -> BTreeSet<Digest> {
        let mut found = std::mem::take(&mut self.found);
        found.retain(|_, block| block.copies.iter().any(|copy| !self.lost.contains(&copy.location.object)));
        found.keys().map(|digest| self.search.keys().unkeyed(digest)).collect()
    }
}
