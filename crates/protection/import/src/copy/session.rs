//! Writes blocks and metadata into the cluster, under one session.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use block::Encoded;
use cluster::ClusterError;
use cluster::data::{Put, StoredBlock};
use cluster::rules::Targets;
use futures::future::try_join_all;
use parking_lot::Mutex;
use placement::PlacementKey;
use types::{
    BlockId, CloudCopy, Content, ErrorKind, Extent, Import, ImportStep, NewExtent, NewInode, Operation, OperationError,
    Outcome, PlacementGroup, SessionId,
};
use wire::{ErrorCode, Failure};

use super::reuse;
use crate::job::Job;
use crate::{ImportContext, ImportError};

/// Placement groups tried for each request, when some lack a quorum or space.
const GROUPS_TRIED: u32 = 8;
/// A request to a placement group is closed at this many bytes.
const PUT_BYTES: usize = 4 << 20;
/// A proposal is closed at this many operations or bytes, well within the limits of a log entry.
const PROPOSAL_STEPS: usize = 1024;
const PROPOSAL_BYTES: usize = 2 << 20;

/// A block for a range of a file.
pub struct NewBlock {
    pub offset: u64,
    pub key: PlacementKey,
    pub encoded: Encoded,
}

/// A session. Blocks that it has not published, and files that it has not named, are deleted when it ends
/// (docs/protocols/storage-data.md#orphans).
pub struct Publisher<'a> {
    context: &'a ImportContext,
    job: &'a Job,
    pub id: SessionId,
    next_block: AtomicU64,
    /// The tiered blocks that no step has imported yet.
    tiered: Mutex<BTreeMap<BlockId, CloudCopy>>,
}

impl<'a> Publisher<'a> {
    pub async fn open(context: &'a ImportContext, job: &'a Job) -> Result<Self, ImportError> {
        match context.state.propose(Operation::OpenSession { label: format!("restore job {}", job.id) }).await? {
            Outcome::Session(id) => {
                Ok(Self { context, job, id, next_block: AtomicU64::new(0), tiered: Mutex::default() })
            }
            other => Err(ClusterError::unexpected("OpenSession", &other).into()),
        }
    }

    /// Closes the session. If that fails, it expires.
    pub async fn close(&self) {
        if let Err(error) = self.context.state.propose(Operation::CloseSession { session: self.id }).await {
            tracing::debug!(session = %self.id, %error, "failed to close the session");
        }
    }

    /// Assigns an ID to a block that stays in the repository.
    pub fn add_tiered(&self, copy: CloudCopy) -> BlockId {
        let block = BlockId { session: self.id, sequence: self.next_block.fetch_add(1, Ordering::Relaxed) };
        self.tiered.lock().insert(block, copy);
        block
    }

    /// Returns a step together with the tiered blocks that it publishes.
    fn import(&self, step: ImportStep) -> Import {
        let extents = match &step {
            ImportStep::Create { inode: NewInode { content: Content::Extents(extents), .. }, .. }
            | ImportStep::Extend { extents, .. } => extents.as_slice(),
            _ => &[],
        };
        let mut pending = self.tiered.lock();
        let tiered = extents.iter().filter_map(|new| pending.remove_entry(&new.extent.block)).collect();
        Import { lock: self.job.lock(), step, tiered, overwrite: self.job.scope.overwrites() }
    }

    /// Stores blocks on a quorum of replicas, and returns their extents in order.
    pub async fn put(&self, blocks: Vec<NewBlock>) -> Result<Vec<NewExtent>, ImportError> {
        if blocks.is_empty() {
            return Ok(Vec::new());
        }
        let owners = blocks.iter().map(|block| block.key.owner).collect();
        let targets = self.context.state.read_local(move |view| Targets::read(&view, owners)).await?;
        let mut requests = Vec::new();
        let mut open = BTreeMap::<_, (usize, Vec<_>)>::new();
        for (index, block) in blocks.into_iter().enumerate() {
            let (bytes, request) = open.entry(targets.choose(block.key, 0).map(|group| group.id)).or_default();
            *bytes += block.encoded.stored.len();
            request.push((index, block));
            if *bytes >= PUT_BYTES {
                *bytes = 0;
                requests.push(std::mem::take(request));
            }
        }
        requests.extend(open.into_values().map(|(_, request)| request));
        let puts: Vec<_> = requests.iter().map(|request| self.put_anywhere(&targets, request)).collect();
        let mut extents: Vec<_> = try_join_all(puts).await?.into_iter().flatten().collect();
        extents.sort_by_key(|(index, _)| *index);
        Ok(extents.into_iter().map(|(_, extent)| extent).collect())
    }

    async fn put_anywhere(
        &self,
        targets: &Targets,
        blocks: &[(usize, NewBlock)],
    ) -> Result<Vec<(usize, NewExtent)>, ClusterError> {
        let Some(key) = blocks.first().map(|(_, block)| block.key) else { return Ok(Vec::new()) };
        let mut result =
            Err(Failure::new(ErrorKind::Unavailable, ErrorCode::NoPlacement, "no placement group is writable").into());
        for attempt in 0..GROUPS_TRIED {
            let Some(group) = targets.choose(key, attempt) else { break };
            result = self.put_in(group, blocks).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Each attempt uses new block IDs, so that an ID never refers to two placements
    /// (docs/protocols/storage-data.md#group-versions).
    async fn put_in(
        &self,
        group: &PlacementGroup,
        blocks: &[(usize, NewBlock)],
    ) -> Result<Vec<(usize, NewExtent)>, ClusterError> {
        let first = self.next_block.fetch_add(blocks.len() as u64, Ordering::Relaxed);
        let mut stored = Vec::new();
        let mut extents = Vec::new();
        for (sequence, (index, NewBlock { offset, encoded, .. })) in (first..).zip(blocks) {
            let block = BlockId { session: self.id, sequence };
            let digest = encoded.digest;
            let length = encoded.plain_length;
            stored.push(StoredBlock { id: block, digest, stored: encoded.stored.clone() });
            let offset = *offset;
            let pg = group.id;
            extents.push((*index, Extent { offset, length, block, block_offset: 0, block_length: length, digest, pg }));
        }
        let acknowledged = self.context.host.replicate(Put { group: group.clone(), blocks: stored }).await?;
        let accepted = |(index, extent)| (index, NewExtent { extent, pg_version: group.version, acknowledged });
        Ok(extents.into_iter().map(accepted).collect())
    }

    /// Applies the steps of several inodes, in order. Returns for each inode the first rejection that retrying cannot
    /// overcome.
    pub async fn apply(&self, inodes: Vec<Vec<ImportStep>>) -> Result<Vec<Option<OperationError>>, ImportError> {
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

    async fn propose(
        &self,
        batch: Vec<(usize, Import)>,
        rejections: &mut [Option<OperationError>],
    ) -> Result<(), ClusterError> {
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

/// Rejections without an error number call for storing the blocks again, unless the backup itself is malformed.
const fn is_permanent(error: &OperationError) -> bool {
    error.errno().is_some()
        || matches!(error, OperationError::MalformedExtents { .. } | OperationError::OutOfRange { .. })
}
