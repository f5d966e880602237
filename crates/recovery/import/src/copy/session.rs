//! Writes blocks and metadata into the cluster, under one session.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use block::Encoded;
use cluster::ClusterError;
use cluster::data::{Put, StoredBlock};
use cluster::rules::Targets;
use futures::future::try_join_all;
use parking_lot::Mutex;
use placement::{PlacementKey, SmallFileStripes};
use types::{
    BlockId, CloudCopy, Content, ErasurePolicy, ErrorKind, Extent, Import, ImportStep, NewExtent, NewInode,
    NewReplicas, Operation, OperationError, PgId, PgVersion, PlacementGroup, ReplicaSet, SessionId, StandbyStep,
};
use wire::{ErrorCode, Failure};

use super::reuse;
use crate::job::Job;
use crate::{ImportContext, Result};

/// Placement groups tried for each request, when some lack a quorum or space.
const GROUPS_TRIED: u32 = 8;
/// A request to a placement group is closed at this many bytes.
const PUT_BYTES: usize = 4 << 20;
/// A proposal is closed at this many operations or bytes, well within the limits of a log entry.
const PROPOSAL_STEPS: usize = 1024;
const PROPOSAL_BYTES: usize = 2 << 20;
/// Coded blocks have a range of sequence numbers of their own, because aligning them among the others would leave gaps, of
/// which a session may have only so many.
const FIRST_CODED_SEQUENCE: u64 = 1 << 48;
/// Well within the lease of a session, which is an hour by default.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(15);

/// A block for a range of a file.
pub struct NewBlock {
    pub offset: u64,
    /// The part of the block that the range has.
    pub used: Range<u32>,
    pub key: PlacementKey,
    pub encoded: Encoded,
}

impl NewBlock {
    fn extent(&self, NewReplicas { id: block, length, pg, pg_version, acknowledged }: NewReplicas) -> NewExtent {
        let digest = self.encoded.digest;
        let Range { start: block_offset, end } = self.used;
        let extent = Extent {
            offset: self.offset,
            length: end - block_offset,
            block,
            block_offset,
            block_length: length,
            digest,
            pg,
        };
        NewExtent { extent, pg_version, acknowledged }
    }
}

/// Blocks for one placement group, each with its position among all.
#[derive(Default)]
struct Request {
    is_coded: bool,
    bytes: usize,
    blocks: Vec<(usize, NewBlock)>,
}

/// The extents of a [`Request`] that has been stored, with the same positions.
type Placed = Vec<(usize, NewExtent)>;

/// A session. Blocks that it has not published, and files that it has not named, are deleted when it ends
/// (docs/protocols/storage-data.md#orphans).
pub struct Publisher<'a> {
    context: &'a ImportContext,
    job: &'a Job,
    pub id: SessionId,
    next_block: AtomicU64,
    next_coded: AtomicU64,
    small_files: SmallFileStripes,
    /// The tiered blocks that no step has imported yet.
    tiered: Mutex<BTreeMap<BlockId, CloudCopy>>,
    /// Like `tiered`, for coded blocks and their shards.
    coded: Mutex<BTreeMap<BlockId, NewReplicas>>,
}

impl<'a> Publisher<'a> {
    pub async fn open(context: &'a ImportContext, job: &'a Job) -> Result<Self> {
        let id = context.open_session(format!("restore job {}", job.id)).await?;
        let next_block = AtomicU64::new(0);
        let next_coded = AtomicU64::new(FIRST_CODED_SEQUENCE);
        let small_files = SmallFileStripes::new(id);
        Ok(Self {
            context,
            job,
            id,
            next_block,
            next_coded,
            small_files,
            tiered: Mutex::default(),
            coded: Mutex::default(),
        })
    }

    /// Renews the lease, which a download over a slow link would outlast. If that fails, so does the next step.
    pub async fn keep_alive(&self) -> Infallible {
        loop {
            self.context.clock.sleep(RENEWAL_INTERVAL).await;
            let _ = self.context.state.propose(Operation::RaiseBlockMark { session: self.id, mark: 0 }).await;
        }
    }

    /// Closes the session. If that fails, it expires.
    pub async fn close(&self) {
        if let Err(error) = self.context.state.propose(Operation::CloseSession { session: self.id }).await {
            tracing::debug!(session = %self.id, %error, "failed to close the session");
        }
    }

    /// Releases the blocks that are not published, but keeps the files. If that fails, they go when the session expires.
    pub async fn abandon_blocks(&self) {
        let abandon = Operation::RaiseBlockMark { session: self.id, mark: u64::MAX };
        if let Err(error) = self.context.state.propose(abandon).await {
            tracing::debug!(session = %self.id, %error, "failed to release unpublished blocks");
        }
    }

    /// Assigns an ID to a block that stays in the repository.
    pub fn add_tiered(&self, copy: CloudCopy) -> BlockId {
        let block = BlockId { session: self.id, sequence: self.next_block.fetch_add(1, Ordering::Relaxed) };
        self.tiered.lock().insert(block, copy);
        block
    }

    /// Returns a step together with the tiered and coded blocks that it publishes.
    fn import(&self, step: ImportStep) -> Import {
        let extents = match &step {
            ImportStep::Create { inode: NewInode { content: Content::Extents(extents), .. }, .. }
            | ImportStep::Standby(StandbyStep::Write { content: Content::Extents(extents), .. })
            | ImportStep::Extend { extents, .. } => extents.as_slice(),
            _ => &[],
        };
        let mut pending = self.tiered.lock();
        let tiered = extents.iter().filter_map(|new| pending.remove_entry(&new.extent.block)).collect();
        let mut pending = self.coded.lock();
        let coded = extents.iter().filter_map(|new| pending.remove_entry(&new.extent.block)).collect();
        // A file that appears during the job also counts as existing.
        let overwrite = self.job.scope.overwrites() && !self.job.scope.skips_existing();
        Import { lock: self.job.step_lock(), step, tiered, overwrite, coded }
    }

    /// Stores blocks as replicas or shards, and returns their extents in order.
    pub async fn put(&self, mut blocks: Vec<NewBlock>) -> Result<Vec<NewExtent>> {
        if blocks.is_empty() {
            return Ok(Vec::new());
        }
        for block in &mut blocks {
            block.key = self.small_files.place(block.key, block.encoded.plain_length);
        }
        let owners = blocks.iter().map(|block| block.key.owner).collect();
        let targets = self.context.state.read_local(move |view| Targets::read(&view, owners)).await?;
        // The backup that is being recovered is the one that a single parity shard requires.
        let may_code = self.job.scope.is_recovery() && !self.job.is_repetition();
        let requests = requests(blocks, &targets, may_code);
        let puts: Vec<_> = requests.iter().map(|request| self.put_anywhere(&targets, request)).collect();
        let mut extents: Vec<_> = try_join_all(puts).await?.into_iter().flatten().collect();
        extents.sort_by_key(|(index, _)| *index);
        Ok(extents.into_iter().map(|(_, extent)| extent).collect())
    }

    /// Falls back from shards to replicas, which need only a quorum, unless the shards lack space.
    async fn put_anywhere(&self, targets: &Targets, request: &Request) -> Result<Placed, ClusterError> {
        let Some(key) = request.blocks.first().map(|(_, block)| block.key) else { return Ok(Vec::new()) };
        if request.is_coded {
            let groups = (0..GROUPS_TRIED).filter_map(|attempt| targets.choose_coded(key, attempt)).collect();
            match self.put_in_any(groups, request).await {
                Err(error) if error.kind() != ErrorKind::NoSpace => tracing::debug!(%error, "cannot store shards"),
                result => return result,
            }
        }
        let groups = (0..GROUPS_TRIED).filter_map(|attempt| targets.choose(key, attempt)).collect();
        self.put_in_any(groups, request).await
    }

    async fn put_in_any(&self, groups: Vec<&PlacementGroup>, request: &Request) -> Result<Placed, ClusterError> {
        let mut result =
            Err(Failure::new(ErrorKind::Unavailable, ErrorCode::NoPlacement, "no placement group is writable").into());
        for group in groups {
            result = self.put_in(group, &request.blocks).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Each attempt uses new block IDs, so that an ID never refers to two placements
    /// (docs/protocols/storage-data.md#group-versions).
    async fn put_in(&self, group: &PlacementGroup, blocks: &[(usize, NewBlock)]) -> Result<Placed, ClusterError> {
        let ids = self.allocate(group, blocks.len() as u64);
        let mut stored = Vec::new();
        for (&id, (_, NewBlock { encoded, .. })) in ids.iter().zip(blocks) {
            stored.push(StoredBlock { id, digest: encoded.digest, stored: encoded.stored.clone() });
        }
        let put = Put { group: group.clone(), blocks: stored };
        let acknowledged = self.context.host.store(put, self.job.priority()).await?;
        let mut extents = Vec::new();
        for (id, (index, block)) in ids.into_iter().zip(blocks) {
            let length = block.encoded.plain_length;
            let new = NewReplicas { id, length, pg: group.id, pg_version: group.version, acknowledged };
            let named = if group.scheme.is_some() { self.add_coded(new) } else { new };
            extents.push((*index, block.extent(named)));
        }
        Ok(extents)
    }

    /// Returns unused IDs for blocks in `group`.
    fn allocate(&self, group: &PlacementGroup, count: u64) -> Vec<BlockId> {
        let next = if group.scheme.is_some() { &self.next_coded } else { &self.next_block };
        let stride = group.scheme.map_or(1, |_| BlockId::CODED_STRIDE);
        let first = next.fetch_add(count * stride, Ordering::Relaxed);
        (0..count).map(|index| BlockId { session: self.id, sequence: first + index * stride }).collect()
    }

    /// Records a coded block, and returns the reference that its extents use. As for a block that has moved, that has
    /// an ID which no volume stores, and no group.
    fn add_coded(&self, shards: NewReplicas) -> NewReplicas {
        let id = BlockId { sequence: shards.id.sequence + BlockId::CODED_STRIDE - 1, ..shards.id };
        self.coded.lock().insert(id, shards);
        NewReplicas { id, pg: PgId(0), pg_version: PgVersion(0), acknowledged: ReplicaSet::default(), ..shards }
    }

    /// Applies the steps of several inodes, in order. Returns for each inode the first rejection that retrying cannot
    /// overcome.
    pub async fn apply(&self, inodes: Vec<Vec<ImportStep>>) -> Result<Vec<Option<OperationError>>> {
        self.context.host.check_growth()?;
        let digests = reuse::digests(self.job, &inodes);
        let mut rejections = vec![None; inodes.len()];
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (index, steps) in inodes.into_iter().enumerate() {
            for step in steps {
                let import = self.import(step);
                bytes += types::encoding::encode(&import).len();
                batch.push((index, import));
                if batch.len() >= PROPOSAL_STEPS || bytes >= PROPOSAL_BYTES {
                    self.propose(std::mem::take(&mut batch), &mut rejections).await?;
                    bytes = 0;
                }
            }
        }
        if !batch.is_empty() {
            self.propose(batch, &mut rejections).await?;
        }
        Box::pin(reuse::release(self.context, digests, &rejections)).await;
        Ok(rejections)
    }

    async fn propose(&self, batch: Vec<(usize, Import)>, rejections: &mut [Option<OperationError>]) -> Result<()> {
        let (indices, mut operations): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|(index, import)| (index, Operation::Import(Box::new(import)))).unzip();
        // Renews the lease. It comes last, so that its failure explains those of the steps.
        operations.push(Operation::RaiseBlockMark { session: self.id, mark: 0 });
        let mut results = self.context.state.submit_all(operations).await?;
        results.pop().transpose()?;
        for (index, result) in indices.into_iter().zip(results) {
            match (result, rejections.get_mut(index)) {
                (Err(error), Some(first)) if is_permanent(&error) => drop(first.get_or_insert(error)),
                (Err(error), _) => return Err(error.into()),
                (Ok(_), _) => {}
            }
        }
        Ok(())
    }
}

/// Divides blocks among their preferred placement groups.
fn requests(blocks: Vec<NewBlock>, targets: &Targets, may_code: bool) -> Vec<Request> {
    let mut requests = Vec::new();
    let mut open = BTreeMap::<_, Request>::new();
    for (index, block) in blocks.into_iter().enumerate() {
        let is_large = block.encoded.plain_length >= ErasurePolicy::BLOCK_LENGTH_MIN;
        let coded = targets.choose_coded(block.key, 0).filter(|_| may_code && is_large);
        let request = open.entry(coded.or_else(|| targets.choose(block.key, 0)).map(|group| group.id)).or_default();
        request.is_coded = coded.is_some();
        request.bytes += block.encoded.stored.len();
        request.blocks.push((index, block));
        if request.bytes >= PUT_BYTES {
            requests.push(std::mem::take(request));
        }
    }
    requests.extend(open.into_values());
    requests
}

/// Rejections without an error number call for storing the blocks again, unless the backup itself is malformed.
const fn is_permanent(error: &OperationError) -> bool {
    error.errno().is_some()
        || matches!(error, OperationError::MalformedExtents { .. } | OperationError::OutOfRange { .. })
}
