//! Uploads the difference between two snapshots, with the planner, differ and packer of backup jobs.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use namespace::View;
use parking_lot::Mutex;
use repo::{JournalId, MemberCodec, ObjectSummary, RootRecord};
use site::Retry;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::{Lin, PolicyTarget, SetDefinition, SnapshotId};

use super::record::Point;
use super::writer::JournalError;
use crate::plan::{Membership, Piece, PlanError, Planner, Unit, UnitOptions, resolve_roots};
use crate::run::bandwidth::{Pacer, object_length};
use crate::run::worker::diff::{Differ, Difference};
use crate::run::worker::packer::{Loaded, Packed, Packer};
use crate::run::worker::shared_blocks::SharedBlocks;
use crate::run::worker::{WorkerError, pipeline};
use crate::sites::OpenRepository;
use crate::{BackupContext, BlockReadError, Options};

/// Objects are smaller than those of backups, so that packing and several uploads overlap within one interval.
const OBJECT_LENGTH_MAX: usize = 16 << 20;
/// Default uploads in flight.
const UPLOADS_DEFAULT: u32 = 4;
/// Retries of a block read. What remains unreadable is tried again in the next interval.
const READ_RETRIES: u32 = 2;
/// Maximum unreadable extents, all of which the replicated record lists.
const UNREADABLE_MAX: usize = 10_000;

pub(super) type SharedPacker = Arc<Mutex<Packer>>;

/// What packing one interval needs.
pub(super) struct Packing<'a> {
    pub context: &'a BackupContext,
    pub options: &'a Options,
    pub connection: &'a OpenRepository,
    pub policy: &'a PolicyTarget,
    pub journal: JournalId,
}

/// An uploaded difference.
pub(super) struct Uploaded {
    /// The set at its end.
    pub point: Point,
    pub roots: Vec<RootRecord>,
    /// In packing order. Empty if the set is unchanged.
    pub objects: Vec<ObjectSummary>,
}

impl Packing<'_> {
    pub fn new_packer(&self, sequence: Arc<AtomicU64>) -> SharedPacker {
        let Self { context, options, connection, policy, journal } = *self;
        let seed = context.seed.clone();
        let packer = Packer::new(connection, policy.target.set, journal.anchor, options.objects, seed, sequence);
        Arc::new(Mutex::new(packer))
    }

    /// Uploads what has changed between `from` and the snapshot `to`. After an error, the packer must be discarded.
    pub async fn run(&self, packer: &SharedPacker, from: &Point, to: SnapshotId) -> Result<Uploaded, JournalError> {
        let (found_sender, found) = runtime::producer_channel(1);
        let (packed_sender, packed) = mpsc::channel(1);
        let view = self.context.state.latest().await?;
        let before = from.clone();
        let definition = self.policy.spec.definition.clone();
        let units = self.options.units;
        let find = runtime::blocking(move || compare(&view, &before, to, definition, units, &found_sender));
        // A stage stops when the next one fails, so report the error of the last failed stage.
        let (found, sealed, uploaded) =
            futures::join!(find, Box::pin(self.seal(packer, found, packed_sender)), Box::pin(self.upload(packed)));
        let objects = uploaded?;
        let unreadable = sealed?;
        let (point, roots) = found?;
        if !unreadable.is_empty() {
            // The blocks are lost only if this node is still in touch, and the snapshot still holds them.
            self.context.state.read(move |view| view.at(to).map(drop)).await?;
        }
        Ok(Uploaded { point: Point { unreadable, ..point }, roots, objects })
    }

    /// Reads the blocks of the differences and fills objects. Returns the extents that could not be read.
    async fn seal(
        &self,
        packer: &SharedPacker,
        mut found: mpsc::Receiver<Vec<Difference>>,
        sender: mpsc::Sender<Packed>,
    ) -> Result<Vec<(Lin, u64)>, JournalError> {
        let writer = self.journal.writer(self.context.node, self.context.incarnation);
        let length_max = object_length(self.bandwidth_limit()).min(OBJECT_LENGTH_MAX);
        let shared_blocks = SharedBlocks::new(MemberCodec::Frames);
        let mut unreadable = Vec::new();
        let mut is_last = false;
        while !is_last {
            let batch = found.recv().await;
            is_last = batch.is_none();
            let reads = stream::iter(batch.unwrap_or_default()).map(|difference| self.load(&shared_blocks, difference));
            let loaded: Vec<Loaded> = reads.buffered(self.options.reads_max).collect().await;
            let packer = Arc::clone(packer);
            let sealed = runtime::blocking(move || {
                let mut sealed = pipeline::seal(&packer, loaded, writer, length_max)?;
                sealed.extend(if is_last { packer.lock().take()? } else { None });
                Ok::<_, JournalError>(sealed)
            });
            for packed in sealed.await? {
                unreadable.extend_from_slice(&packed.unreadable);
                sender.send(packed).await.map_err(|_| WorkerError::Stopped)?;
            }
            if unreadable.len() > UNREADABLE_MAX {
                return Err(JournalError::Unreadable);
            }
        }
        Ok(unreadable)
    }

    async fn load(&self, shared_blocks: &SharedBlocks, difference: Difference) -> Loaded {
        let Difference::Piece { piece: Piece::Block(extent), .. } = &difference else {
            return Loaded { difference, content: None };
        };
        let retry = Retry::new(&self.context.clock, READ_RETRIES, self.options.retry_first);
        let read = retry.run("read a block", |error: &BlockReadError| error.kind, || self.context.blocks.read(extent));
        let content = shared_blocks.load(extent, Box::pin(read.map_ok(Some))).await.unwrap_or_else(|error| {
            tracing::warn!(policy = %self.policy.id, %error, "the journal skips an unreadable extent");
            None
        });
        Loaded { difference, content }
    }

    async fn upload(&self, packed: mpsc::Receiver<Packed>) -> Result<Vec<ObjectSummary>, WorkerError> {
        let OpenRepository { record, site, .. } = self.connection;
        let pacer = &Mutex::new(Pacer::default());
        let put = |packed: Packed| async move {
            let Some(object) = packed.object else { return Ok::<_, WorkerError>(None) };
            let size = object.bytes.len() as u64;
            if let Some(limit) = self.bandwidth_limit() {
                let delay = pacer.lock().reserve(size, limit, self.context.clock.now());
                self.context.clock.sleep(delay).await;
            }
            site.put_same(&object.name, object.bytes.clone()).await?;
            self.context.metrics.journal_bytes.inc_by(size);
            Ok(Some(object.summary()))
        };
        let uploads = record.settings.upload_concurrency.unwrap_or(UPLOADS_DEFAULT) as usize;
        let objects: Vec<Option<ObjectSummary>> =
            ReceiverStream::new(packed).map(put).buffered(uploads).try_collect().await?;
        Ok(objects.into_iter().flatten().collect())
    }

    fn bandwidth_limit(&self) -> Option<NonZeroU64> {
        self.policy.spec.bandwidth_limit.and_then(NonZeroU64::new)
    }
}

/// Sends the differences in batches, and returns the set in the snapshot `to` with its roots.
/// Blocks the calling thread.
fn compare(
    view: &View,
    from: &Point,
    to: SnapshotId,
    definition: SetDefinition,
    units: UnitOptions,
    sender: &mpsc::Sender<Vec<Difference>>,
) -> Result<(Point, Vec<RootRecord>), WorkerError> {
    let now = view.at(to)?;
    let before = view.at(from.snapshot)?;
    let set = || Membership::new(now.clone(), &definition);
    let base = || Membership::new(before.clone(), &from.definition);
    let mut differ = Differ::new(set()?, Some(base()?), &from.unreadable);
    let mut emit = |unit: Unit| match pipeline::find(&mut differ, &unit, sender) {
        Err(WorkerError::Tree(failure)) => Err(PlanError::Tree(failure)),
        found => found.map_err(|_| PlanError::Stopped),
    };
    let earlier = Some((base()?, from.snapshot));
    let totals = Planner::between(view, earlier, (set()?, to), &from.unreadable, units, &mut emit)?.run()?;
    let roots = resolve_roots(&now, &definition.paths)?;
    Ok((Point { snapshot: to, definition, lins: totals.lins_in_set(from.lins), unreadable: Vec::new() }, roots))
}
