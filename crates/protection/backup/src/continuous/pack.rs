//! Uploads the difference between two snapshots, with the planner, differ and packer of backup jobs.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is backed up")]

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use namespace::View;
use parking_lot::Mutex;
use repo::{JournalId, MemberCodec, ObjectSummary, Repository, RootRecord, SealedObject};
use site::Retry;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_stream::wrappers::ReceiverStream;
use types::encoding;
use types::problem::Problem;
use types::{ErrorKind, PolicyTarget, SetDefinition, SnapshotId};

use super::record::{Journal, Point, Prefix, Unfinished};
use super::writer::JournalError;
use crate::plan::{Membership, Piece, PlanError, Planner, Unit, UnitOptions, resolve_roots};
use crate::run::worker::diff::{Batch, Differ, Difference};
use crate::run::worker::packer::{Loaded, Packed, Packer};
use crate::run::worker::pipeline::SharedBlocks;
use crate::run::worker::{WorkerError, pipeline};
use crate::sites::{OpenRepository, SiteHead};
use crate::{BackupContext, BlockReadError, Options};

/// A result whose error is a [`JournalError`], unless it names another.
type Result<T, E = JournalError> = std::result::Result<T, E>;

/// Objects are smaller than those of backups, so that packing and several uploads overlap within one interval.
const OBJECT_LENGTH_MAX: usize = 16 << 20;
/// Default uploads in flight.
const UPLOADS_DEFAULT: u32 = 4;
/// Further attempts at one object of a large interval: about a minute and a half. Giving up wastes the other uploads in flight.
const UPLOAD_RETRIES: u32 = 20;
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
    /// Begins with what earlier attempts have uploaded.
    pub progress: &'a Mutex<Unfinished>,
}

/// An uploaded difference.
pub(super) struct Uploaded {
    /// The set at its end.
    pub point: Point,
    pub roots: Vec<RootRecord>,
    /// In packing order. Empty if the set is unchanged.
    pub objects: Vec<ObjectSummary>,
}

/// An object that is ready to seal and upload.
struct Filled {
    packed: Packed,
    /// The differences that it and the earlier objects hold.
    prefix: Prefix,
    /// Whether its interval has no other object.
    is_alone: bool,
}

impl Prefix {
    fn push(&mut self, difference: &Difference) {
        let key = match difference {
            Difference::Inode { lin, .. } => (*lin, None, None),
            Difference::Entry { parent, name, .. } => (*parent, None, Some(name)),
            Difference::Piece { lin, piece, .. } => (*lin, Some(piece.offset()), None),
            Difference::PieceRemoved { lin, offset } => (*lin, Some(*offset), None),
        };
        self.length += 1;
        self.hash = blake3::keyed_hash(&self.hash, &encoding::encode(&key)).into();
    }
}

impl Packing<'_> {
    pub fn new_packer(&self, sequence: Arc<AtomicU64>) -> SharedPacker {
        let Self { context, options, connection, policy, journal, .. } = *self;
        let seed = context.seed.clone();
        let packer = Packer::new(connection, policy.target.set, journal.anchor, options.objects, seed, sequence);
        Arc::new(Mutex::new(packer))
    }

    /// Fails if the site has more than `length` entries of the journal, or commits that the cluster does not know
    /// (docs/protocols/protection-repository.md#reverted-owner). Readers would ignore what this writer added.
    pub async fn check_not_reverted(&self, length: u64) -> Result<()> {
        let Self { connection: OpenRepository { record, site, keys, .. }, policy, journal, .. } = *self;
        // The commits of another owner call for other advice.
        repo::check_owner(site, record.repository, record.generation).await?;
        SiteHead::new(&*self.context.state, record, site, keys).check_known::<JournalError>().await?;
        if Repository::with_keys(site, record.repository, keys).has_entries_after(journal, length).await? {
            return Err(JournalError::Ahead { policy: policy.spec.name.clone() });
        }
        Ok(())
    }

    /// Uploads what has changed since `from`, and records its progress for later attempts. After an error, the packer must be
    /// discarded.
    pub async fn run(&self, packer: &SharedPacker, from: &Point) -> Result<Uploaded> {
        if self.progress.lock().packed == Unfinished::TOO_LARGE {
            return Err(JournalError::TooLarge { policy: self.policy.spec.name.clone() });
        }
        let clock = &self.context.clock;
        let started = clock.now();
        let keep_saving = async {
            loop {
                clock.sleep(self.options.checkpoint_pause(clock.now() - started)).await;
                self.save(None).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = Box::pin(self.pack(packer, from)) => result,
            never = keep_saving => never,
        };
        if matches!(result, Err(JournalError::Diverged | JournalError::Unreadable)) {
            self.progress.lock().objects.clear();
        }
        if let Err(error) = &result {
            self.save(error.failure()).await;
        }
        result
    }

    /// Records the progress, and the `failure` that holds it up. If that fails, the next attempt merely uploads more.
    async fn save(&self, failure: Option<Problem>) {
        let progress = self.progress.lock().recorded();
        let save = |record: &mut Journal| {
            if failure.is_some() || record.unfinished != progress {
                (record.unfinished, record.failure) = (progress.clone(), failure.clone());
            }
        };
        if self.context.state.is_leader() {
            let _ = Journal::update(self.context, self.policy.target_id(), save).await;
        }
    }

    async fn pack(&self, packer: &SharedPacker, from: &Point) -> Result<Uploaded> {
        let to = self.progress.lock().to;
        let (found_sender, found) = runtime::producer_channel(1);
        let (packed_sender, packed) = mpsc::channel(1);
        let view = self.context.state.latest().await?;
        let before = from.clone();
        let definition = self.policy.spec.definition.clone();
        let units = self.options.units;
        let find = runtime::blocking(move || compare(&view, &before, to, definition, units, &found_sender));
        // A stage stops when the next one fails, so report the error of the last failed stage.
        let (found, filled, uploaded) =
            futures::join!(find, Box::pin(self.fill(packer, found, packed_sender)), Box::pin(self.upload(packed)));
        uploaded.and(filled)?;
        let (point, roots) = found?;
        let Unfinished { objects, unreadable, .. } = self.progress.lock().clone();
        if !unreadable.is_empty() {
            // The blocks are lost only if this node is still in touch, and the snapshot still holds them.
            self.context.state.read(move |view| view.at(to).map(drop)).await?;
        }
        Ok(Uploaded { point: Point { unreadable, ..point }, roots, objects })
    }

    /// Reads the blocks of the differences that are not uploaded yet, and fills objects.
    async fn fill(&self, packer: &SharedPacker, mut found: Receiver<Batch>, sender: Sender<Filled>) -> Result<()> {
        let writer = self.journal.writer(self.context.node, self.context.incarnation);
        let shared_blocks = SharedBlocks::new(MemberCodec::Frames);
        let uploaded = self.progress.lock().packed;
        let mut prefix = Prefix { length: 0, hash: repo::definition_hash(&self.policy.spec.definition) };
        let mut is_first = uploaded.length == 0;
        let mut is_caught_up = is_first;
        let mut is_last = false;
        while !is_last {
            let batch = found.recv().await;
            is_last = batch.is_none();
            let mut batch = batch.unwrap_or_default().into_iter();
            while prefix.length < uploaded.length {
                let Some(difference) = batch.next() else { break };
                prefix.push(&difference);
            }
            // The order of very many differences can vary, because the change index moves its rows.
            is_caught_up |= prefix == uploaded;
            if !is_caught_up && (is_last || prefix.length == uploaded.length) {
                return Err(JournalError::Diverged);
            }
            let reads = stream::iter(batch).map(|difference| self.load(&shared_blocks, difference));
            let loaded: Vec<Loaded> = reads.buffered(self.options.reads_max).collect().await;
            let packer = Arc::clone(packer);
            // Raft records the list of objects, so they grow with their number.
            let least = self.progress.lock().objects.len() << 16;
            let length_max = self.context.object_length(self.policy.target.site).max(least).min(OBJECT_LENGTH_MAX);
            let filling = runtime::blocking(move || {
                let mut packer = packer.lock();
                let mut filled = Vec::new();
                for loaded in loaded {
                    prefix.push(&loaded.difference);
                    packer.add(loaded, writer)?;
                    let full = packer.take_full(length_max);
                    filled.extend(full.map(|packed| Filled { packed, prefix, is_alone: false }));
                }
                if is_last {
                    filled.extend(packer.take().map(|packed| Filled { packed, prefix, is_alone: is_first }));
                }
                Ok::<_, JournalError>((filled, prefix))
            });
            let filled;
            (filled, prefix) = filling.await?;
            for object in filled {
                is_first = false;
                sender.send(object).await.map_err(|_| WorkerError::Stopped)?;
            }
        }
        Ok(())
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

    /// Seals and uploads the objects, and adds them to the progress in packing order.
    async fn upload(&self, filled: Receiver<Filled>) -> Result<()> {
        let put = |mut filled: Filled| async move {
            let object = filled.packed.seal().await?;
            if let Some(object) = &object {
                self.put(object, if filled.is_alone { 0 } else { UPLOAD_RETRIES }).await?;
            }
            Ok::<_, JournalError>((filled, object.as_ref().map(SealedObject::summary)))
        };
        let uploads = self.connection.record.settings.upload_concurrency.unwrap_or(UPLOADS_DEFAULT) as usize;
        let mut uploaded = ReceiverStream::new(filled).map(put).buffered(uploads);
        while let Some((Filled { packed, prefix, .. }, summary)) = uploaded.try_next().await? {
            let mut progress = self.progress.lock();
            progress.objects.extend(summary);
            progress.unreadable.extend(packed.unreadable);
            progress.packed = prefix;
            if progress.unreadable.len() > UNREADABLE_MAX {
                return Err(JournalError::Unreadable);
            }
        }
        Ok(())
    }

    async fn put(&self, object: &SealedObject, mut retries: u32) -> Result<(), WorkerError> {
        while let Err(error) = self.connection.site.put_same(&object.name, object.bytes.clone()).await {
            if retries == 0 || error.kind() != ErrorKind::Unavailable {
                return Err(error.into());
            }
            retries -= 1;
            self.save(Some(error.explain())).await;
            self.context.clock.sleep(self.options.restart_pause).await;
        }
        self.context.metrics.journal_bytes.inc_by(object.bytes.len() as u64);
        Ok(())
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
    sender: &Sender<Batch>,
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
