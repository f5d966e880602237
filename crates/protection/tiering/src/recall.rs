//! Gives tiered blocks replicas again.

use std::collections::{BTreeMap, BTreeSet};

use cluster::ClusterError;
use futures::stream::{self, StreamExt as _};
use namespace::{MisplacedBlock, PlacementWalk, View};
use placement::PlacementKey;
use types::{BlockId, CloudCopy, ErasurePolicy, ErrorKind, Lin, PgId, PlacementRule, PoolId, SnapshotId};
use wire::{ErrorCode, Failure};

use crate::scan::{LocatedExtent, Scan};
use crate::{Result, Tiering, Totals};

/// Blocks are placed together until they have this many bytes.
const BATCH_BYTES: u64 = 8 << 20;
/// Batches that are recalled concurrently.
const BATCHES_MAX: usize = 4;
/// Placement groups tried for each batch, when some lack a quorum or space.
const GROUPS_TRIED: u32 = 8;
/// Moved blocks read per page.
const PAGE: usize = 256;

/// The error for blocks that the sites have lost. It does not stop the recall of the others.
type Damage = Option<ClusterError>;

/// A tiered block, and the file position that decides its placement.
struct RecallItem {
    block: BlockId,
    length: u64,
    lin: Lin,
    offset: u64,
    /// Whether it is coded at once, if its pool has erasure coding.
    is_coded: bool,
}

impl RecallItem {
    fn new(block: BlockId, length: u64, lin: Lin, offset: u64) -> Self {
        Self { block, length, lin, offset, is_coded: false }
    }

    fn of(found: &LocatedExtent) -> Self {
        Self::new(found.extent.block, found.length(), found.lin, found.extent.offset)
    }

    /// The block is in the backup that is being recovered, so a single parity shard suffices too.
    fn of_recovered(found: &LocatedExtent) -> Self {
        Self { is_coded: found.extent.block_length >= ErasurePolicy::BLOCK_LENGTH_MIN, ..Self::of(found) }
    }
}

/// Blocks that go to one placement group.
struct Batch {
    /// The coded groups to try first, in order.
    coded: Vec<PgId>,
    /// The replicated groups to try, in order.
    groups: Vec<PgId>,
    /// Each block with its uncompressed length.
    blocks: BTreeMap<BlockId, u64>,
}

impl Tiering {
    /// Recalls a file or tree, which counts as reading it. The root directory of the head stands for all tiered blocks,
    /// including those of snapshots and of unlinked files.
    ///
    /// # Errors
    /// The cluster is full, or a site is unusable. If it only lacks some blocks, the others are recalled first.
    pub async fn recall(&self, root: Lin, snapshot: Option<SnapshotId>, progress: &Totals) -> Result<()> {
        let mut damage = None;
        if !self.state.read(|view| view.tiered_usage()).await?.is_empty() {
            let mut scan = Scan::new(vec![root], snapshot);
            while let Some(mut items) = scan.next(&*self.state).await? {
                items.retain(LocatedExtent::is_tiered);
                self.mark_read(items.iter().map(|found| found.lin).collect()).await?;
                let items = items.iter().map(RecallItem::of).collect();
                self.recall_blocks(items, progress, &mut damage).await?;
            }
        }
        if (root, snapshot) == (Lin::ROOT, None) {
            self.recall_remaining(progress, &mut damage).await?;
        }
        damage.map_or(Ok(()), Err)
    }

    /// Recalls the regular files of a recovery, as shards where their pool has erasure coding. That does not count as reading
    /// them. Returns those that the sites have lost data of, each with a reason.
    pub async fn recall_files(&self, files: Vec<Lin>) -> Result<BTreeMap<Lin, String>> {
        let mut scan = Scan::new(files, None);
        let progress = Totals::new(wire::v1::MoveReport::default());
        let mut lost = BTreeMap::new();
        while let Some(mut items) = scan.next(&*self.state).await? {
            items.retain(LocatedExtent::is_tiered);
            let wanted = items.iter().map(RecallItem::of_recovered).collect();
            let mut damage = None;
            self.recall_blocks(wanted, &progress, &mut damage).await?;
            let Some(damage) = damage else { continue };
            let blocks = items.iter().map(|found| (found.extent.block, found.length())).collect();
            let left = self.state.read(move |view| still_tiered(&view, blocks)).await?;
            items.retain(|found| left.contains_key(&found.extent.block));
            lost.extend(items.iter().map(|found| (found.lin, damage.to_string())));
        }
        Ok(lost)
    }

    /// Recalls every tiered block, into the pool of the root directory if no rule governs it. Sets `damage` if the sites have lost some.
    pub async fn recall_remaining(&self, progress: &Totals, damage: &mut Damage) -> Result<()> {
        // Nothing leads from a block to its files, so the trees with rules come first.
        for rule in self.state.read(|view| view.records::<PlacementRule>()).await? {
            self.recall_governed(rule.name.parse().unwrap_or_default(), progress, damage).await?;
        }
        let mut after = None;
        loop {
            let page = self.state.read(move |view| view.tiered_blocks(after, PAGE)).await?;
            let item = |(block, copy): (BlockId, CloudCopy)| {
                RecallItem::new(block, copy.length.into(), Lin::ROOT, block.sequence.wrapping_mul(BATCH_BYTES))
            };
            self.recall_blocks(page.blocks.into_iter().map(item).collect(), progress, damage).await?;
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Recalls the blocks below a directory, including those that only snapshots have.
    async fn recall_governed(&self, directory: Lin, progress: &Totals, damage: &mut Damage) -> Result<()> {
        let mut walk = PlacementWalk::for_tiered_blocks(directory);
        while !walk.is_finished() {
            let step = move |view: View| view.misplaced_blocks(&mut walk).map(|found| (found, walk));
            let found;
            (found, walk) = self.state.read(step).await?;
            let item = |at: MisplacedBlock| RecallItem::new(at.block, at.length.into(), at.lin, at.offset);
            self.recall_blocks(found.into_iter().map(item).collect(), progress, damage).await?;
        }
        Ok(())
    }

    async fn recall_blocks(&self, items: Vec<RecallItem>, progress: &Totals, damage: &mut Damage) -> Result<()> {
        let batches = self.state.read_local(move |view| batches(&view, items)).await?;
        let recalls: Vec<_> = batches.into_iter().map(|batch| self.recall_batch(batch)).collect();
        let mut recalls = stream::iter(recalls).buffer_unordered(BATCHES_MAX);
        let mut failure = None;
        // Every batch is awaited, so that it closes its session.
        while let Some(result) = recalls.next().await {
            match result {
                Ok(bytes) => progress.send_modify(|progress| progress.moved_bytes += bytes),
                Err(error) if error.kind() == ErrorKind::Corrupt => *damage = Some(error),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// Returns the bytes recalled. A move is skipped if the block's address is updated meanwhile, and is then repeated.
    async fn recall_batch(&self, Batch { coded, groups, mut blocks }: Batch) -> Result<u64> {
        let bytes = blocks.values().sum();
        let mut failure =
            Failure::new(ErrorKind::Unavailable, ErrorCode::NoPlacement, "no placement group accepts the blocks");
        let mut can_code = true;
        for pg in [coded.as_slice(), groups.as_slice()].concat() {
            if !can_code && coded.contains(&pg) {
                continue;
            }
            let ids: Vec<_> = blocks.keys().copied().collect();
            match self.mover.recall(pg, &ids).await.map_err(Failure::from) {
                Ok(_) => {}
                Err(error) if error.code == ErrorCode::Site => return Err(error.into()),
                Err(error) => {
                    // Shards need all their nodes, and each attempt downloads the blocks again.
                    can_code = can_code && error.kind == ErrorKind::NoSpace;
                    failure = error;
                }
            }
            blocks = self.state.read(move |view| still_tiered(&view, blocks)).await?;
            if blocks.is_empty() {
                return Ok(bytes);
            }
        }
        Err(failure.into())
    }
}

fn still_tiered(view: &View, blocks: BTreeMap<BlockId, u64>) -> Result<BTreeMap<BlockId, u64>> {
    let mut tiered = BTreeMap::new();
    for (block, length) in blocks {
        tiered.extend(view.block_location(block)?.filter(|at| at.cloud().is_some()).map(|_| (block, length)));
    }
    Ok(tiered)
}

/// Cuts items into batches of consecutive blocks that belong in the same pool, and have the same form.
fn batches(view: &View, mut items: Vec<RecallItem>) -> Result<Vec<Batch>> {
    let pools = view.pools()?;
    let map = cluster::rules::placement_map(view, &view.placement_groups()?)?;
    let has_erasure = pools.iter().any(|pool| pool.erasure.is_some());
    items.iter_mut().for_each(|item| item.is_coded &= has_erasure);
    items.sort_by_key(|item| item.is_coded);
    let mut batches = Vec::<Batch>::new();
    let mut open = None::<((PoolId, bool), u64)>;
    // A block that several extents use would otherwise be stored once for each batch, because batches run concurrently.
    let mut seen = BTreeSet::new();
    for RecallItem { block, length, lin, offset, is_coded } in items.into_iter().filter(|item| seen.insert(item.block))
    {
        let pool = view.pool_for_block(lin, block)?;
        let bytes =
            open.filter(|&(known, bytes)| known == (pool, is_coded) && bytes < BATCH_BYTES).map(|(_, bytes)| bytes);
        if bytes.is_none() {
            let key = PlacementKey::of_file(lin, offset);
            let groups = (0..GROUPS_TRIED).filter_map(|attempt| map.choose(pool, key, attempt)).map(|group| group.id);
            let coded =
                (0..GROUPS_TRIED).filter(|_| is_coded).filter_map(|attempt| map.choose_coded(pool, key, attempt));
            let coded = coded.map(|group| group.id).collect();
            batches.push(Batch { coded, groups: groups.collect(), blocks: BTreeMap::new() });
        }
        open = Some(((pool, is_coded), bytes.unwrap_or(0) + length));
        if let Some(batch) = batches.last_mut() {
            batch.blocks.insert(block, length);
        }
    }
    Ok(batches)
}
