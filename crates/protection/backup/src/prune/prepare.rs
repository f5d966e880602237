//! The part of a prune or healing that needs no lock: a first mark, and repacking.
//!
//! It only adds copies of blocks, and nothing relies on its mark. Each new object is uploaded and then recorded in Raft, so an
//! interruption loses only the uploads in flight. A prune pauses while a backup runs, since they share the link.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use control::StateError;
use control::job::Progress;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use namespace::View;
use repo::{
    Amount, Batch, KeyedDigest, LocalBlock, LocalBlocks, Manifest, PruneOptions, PruneReport, Replacement, Writer,
    WriterKeys,
};
use site::Operation;
use types::{Lin, PolicyTarget, SiteId, SnapshotId};

use super::{AUTOMATIC_GAIN_PERCENT_MIN, Pruner, Purpose, is_worthwhile};
use crate::BackupContext;
use crate::plan::{Item, Piece, Pieces, piece_fingerprint};
use crate::sites::SiteSpace;
use crate::sites::maintenance::session::{ClaimedSite, Lock};
use crate::sites::maintenance::{Maintainer, MaintenanceError, Result, open_jobs_at, tiered};
use crate::sites::upkeep::{MarkSummary, SavedReplacement, SiteUpkeep};

/// Objects that are repacked at once, unless the site has a setting. One is filled while two are uploaded.
const BATCHES_DEFAULT: u32 = 3;
/// The uploads of a prune are dropped when they have shared the link with a backup for once to twice this long.
const SHARING_INTERVAL: Duration = Duration::from_mins(1);

/// What has been done without the lock.
pub(super) struct Prepared {
    /// Whether new tables would free or heal enough.
    pub needs_rewrite: bool,
    pub summary: MarkSummary,
    /// The number of the commit that was marked.
    pub commit: u64,
    /// The state at that time, only for the simulator's planted bug.
    pub stale_view: Option<View>,
}

/// Uploads the batches of a prune.
pub(super) struct Repacker<'a> {
    pub maintainer: &'a Maintainer,
    pub session: &'a ClaimedSite,
    pub prune: &'a repo::Prune<'a>,
    pub purpose: Purpose,
    pub progress: &'a Progress,
    /// The first of the reserved names.
    pub writer: Writer,
    pub has_lock: bool,
}

/// What the concurrent batches of a [`Repacker`] share.
struct Shared {
    local: ClusterBlocks,
    sequence: AtomicU64,
    bytes_uploaded: AtomicU64,
}

impl Pruner<'_> {
    /// Marks and repacks. Returns `None` if that must be done under the lock, because the site is full.
    pub(super) async fn prepare(&self, site: SiteId, options: PruneOptions) -> Result<Option<Prepared>> {
        let session = Box::pin(ClaimedSite::open(self.maintainer, site)).await?;
        let session = match self.purpose {
            Purpose::Healing => session.with_scratch("heal"),
            Purpose::ManualPrune | Purpose::AutomaticPrune | Purpose::Deletion(_) => {
                session.with_scratch("repack").stopping_at_hold(&[Operation::Put])
            }
        };
        match Box::pin(self.mark_and_repack(&session, options)).await {
            Err(error) if error.is_site_full() => Ok(None),
            result => result.map(Some),
        }
    }

    async fn mark_and_repack(&self, session: &ClaimedSite, mut options: PruneOptions) -> Result<Prepared> {
        let Self { maintainer, purpose, progress } = *self;
        // A new fencing token makes the names sort after every prune commit so far, and before the next.
        let lock = session.lock().await?;
        let writer = lock.writer();
        lock.release(false).await?;
        progress.begin("marking");
        let (head, policies) = session.head_for_prune(&mut options).await?;
        let (commit, mut manifest) = head.map(|head| (head.commit.number, head.manifest)).unwrap_or_default();
        let view = session.view().await?;
        purpose.expire(&mut manifest, &policies, &session.record, &view)?;
        let summary = summarize(&manifest, commit, &view, &options)?;
        let stale_view = runtime::host::fault_point("planted-stale-tiered-blocks").then(|| view.clone());
        let mut prepared = Prepared { needs_rewrite: false, summary, commit, stale_view };
        let is_optional = purpose == Purpose::AutomaticPrune && options.replacements.is_empty();
        let last = SiteUpkeep::of(&view, session.record.id)?.marked;
        if let Some(last) = last.filter(|last| is_optional && !may_have_garbage(last, &summary)) {
            return Ok(Prepared { summary: last, ..prepared });
        }
        let damaged = options.damaged.clone();
        let roots = Box::pin(tiered::roots(session, view)).await?;
        let prune = &Box::pin(repo::Prune::plan(session.resources(), &manifest, roots, options)).await?;
        if runtime::host::fault_point("slow-mark") {
            maintainer.context.clock.sleep(Duration::from_secs(12)).await;
        }
        let planned = prune.report();
        prepared.summary =
            MarkSummary { bytes_live: planned.bytes_live, objects_live: planned.objects_live, ..summary };
        if is_optional && !is_worthwhile(planned, &maintainer.options) {
            return Ok(prepared);
        }
        let repacker = Repacker { maintainer, session, prune, purpose, progress, writer, has_lock: false };
        let has_repacked = Box::pin(repacker.run(&policies)).await?.len() + prune.replacements().len() > 0;
        let unused_only = PruneReport { repacked: Amount::default(), bytes_uploaded: 0, ..*planned };
        prepared.needs_rewrite = match purpose {
            Purpose::Healing => has_repacked || prune.unused().values().any(|object| damaged.contains(object)),
            Purpose::ManualPrune | Purpose::AutomaticPrune | Purpose::Deletion(_) => {
                has_repacked || !is_optional || is_worthwhile(&unused_only, &maintainer.options)
            }
        };
        Ok(prepared)
    }
}

impl Maintainer {
    /// Takes the lock at a moment when no backup runs. Waiting with the lock would hold up all later backups.
    pub(super) async fn lock_when_idle<'a>(&self, session: &'a ClaimedSite, progress: &Progress) -> Result<Lock<'a>> {
        let site = session.record.id;
        loop {
            // The footers of the new objects cannot be read during a pause, and holds need the lock too.
            while self.context.upload_limits(site).limit_at(self.context.now()) == 0 {
                progress.begin("waiting");
                self.pause().await;
            }
            self.wait_until_idle(site, progress).await?;
            let lock = session.lock().await?;
            if !session.state().read(move |view| is_busy(&view, site)).await? {
                return Ok(lock);
            }
            lock.release(false).await?;
            self.pause().await;
        }
    }

    async fn wait_until_idle(&self, site: SiteId, progress: &Progress) -> Result<(), StateError> {
        while self.context.state.read_local(move |view| is_busy(&view, site)).await? {
            progress.begin("waiting for backups");
            self.pause().await;
        }
        Ok(())
    }

    /// Returns when a backup has been running for at least [`SHARING_INTERVAL`].
    async fn wait_for_slow_backup(&self, site: SiteId) -> Result<(), StateError> {
        let mut earlier = Vec::new();
        loop {
            self.context.clock.sleep(SHARING_INTERVAL).await;
            let jobs = self.context.state.read_local(move |view| open_jobs_at(&view, site)).await?;
            if jobs.iter().any(|job| earlier.contains(&job.id)) {
                return Ok(());
            }
            earlier = jobs.iter().map(|job| job.id).collect();
        }
    }
}

impl Repacker<'_> {
    /// Returns the new objects.
    pub async fn run(&self, policies: &[PolicyTarget]) -> Result<Vec<Replacement>> {
        let context = &self.maintainer.context;
        let is_healing = self.purpose == Purpose::Healing;
        let bases = policies.iter().filter_map(|policy| policy.target.base_snapshot).collect();
        let shared = &Shared {
            local: ClusterBlocks { context: context.clone(), keys: self.session.keys.clone(), bases, is_healing },
            sequence: AtomicU64::new(self.writer.sequence),
            bytes_uploaded: AtomicU64::new(self.prune.replacements().iter().map(|new| new.object.size).sum()),
        };
        let batches = stream::try_unfold(self.prune.batches().await?, |mut batches| async move {
            let batch = batches.next().await?;
            Ok::<_, MaintenanceError>(batch.map(|batch| (batch, batches)))
        });
        let concurrency = self.session.record.settings.upload_concurrency.unwrap_or(BATCHES_DEFAULT) as usize;
        let uploads =
            batches.map_ok(|batch| self.repack(batch, shared).boxed()).try_buffer_unordered(concurrency).boxed();
        Ok(uploads.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    async fn repack(&self, batch: Batch, shared: &Shared) -> Result<Option<Replacement>> {
        let site = self.session.record.id;
        let gives_way = !self.has_lock && self.purpose != Purpose::Healing;
        let replacement = loop {
            if gives_way {
                self.maintainer.wait_until_idle(site, self.progress).await?;
            }
            self.check_names().await?;
            self.progress.begin_transfer("repacking", self.prune.report().bytes_uploaded);
            self.progress.set_bytes(shared.bytes_uploaded.load(Ordering::Relaxed));
            let writer = self.writer.with_sequence(shared.sequence.fetch_add(1, Ordering::Relaxed));
            tokio::select! {
                biased;
                repacked = self.prune.repack(&batch, writer, &shared.local).boxed() => break repacked?,
                waited = self.maintainer.wait_for_slow_backup(site), if gives_way => waited?,
            }
        };
        let Some(replacement) = replacement else { return Ok(None) };
        shared.bytes_uploaded.fetch_add(replacement.object.size, Ordering::Relaxed);
        if !self.has_lock {
            SavedReplacement::save(self.session.state(), site, &replacement).await?;
        }
        Ok(Some(replacement))
    }

    /// Fails if no commit would accept objects with the reserved names any more.
    async fn check_names(&self) -> Result<()> {
        let site = self.session.record.id;
        let writer = self.writer;
        let are_valid = move |view: View| {
            let is_discarded = SiteUpkeep::of(&view, site)?.discarded_before > Some(writer);
            Ok::<_, StateError>(!is_discarded && view.site(site)?.generation == writer.generation)
        };
        let superseded = || MaintenanceError::Superseded { site: self.session.record.name.clone() };
        self.session.state().read(are_valid).await?.then_some(()).ok_or_else(superseded)
    }
}

/// Returns whether a prune must wait for a backup. One whose commit does not fit is itself waiting for a prune.
fn is_busy(view: &View, site: SiteId) -> Result<bool, StateError> {
    let is_stuck = view.site(site)?.state.pending.is_some() && SiteSpace::of(view, site)?.has_refused();
    Ok(!is_stuck && !open_jobs_at(view, site)?.is_empty())
}

/// Returns the figures that are known without a mark.
fn summarize(manifest: &Manifest, commit: u64, view: &View, options: &PruneOptions) -> Result<MarkSummary, StateError> {
    let totals = manifest.backups.iter().map(|backup| backup.totals);
    let small = totals.filter(|totals| options.is_small(totals.bytes_uploaded / totals.objects.max(1)));
    Ok(MarkSummary {
        surplus_commits: commit.saturating_sub(manifest.backups.len() as u64),
        bytes_tiered: view.tiered_usage()?.values().map(|usage| usage.bytes).sum(),
        objects_small: small.map(|totals| totals.objects).sum(),
        ..MarkSummary::default()
    })
}

fn may_have_garbage(last: &MarkSummary, now: &MarkSummary) -> bool {
    let many = (last.objects_live * AUTOMATIC_GAIN_PERCENT_MIN / 100).max(PruneOptions::MERGED_MIN as u64);
    now.surplus_commits != last.surplus_commits
        || now.bytes_tiered != last.bytes_tiered
        || now.objects_small >= last.objects_small + many
}

/// Looks in the base snapshots of a site's policies, which hold exactly their newest backups, in the live files, and then in
/// further snapshots.
struct ClusterBlocks {
    context: BackupContext,
    keys: WriterKeys,
    bases: Vec<SnapshotId>,
    /// A prune can download a block that it does not find. For healing, any snapshot may have the last copy, so all that cover
    /// the file are searched.
    is_healing: bool,
}

impl LocalBlocks for ClusterBlocks {
    fn read(&self, lin: Lin, offset: u64, digest: KeyedDigest) -> BoxFuture<'_, Option<LocalBlock>> {
        let state = self.context.state.clone();
        let keys = self.keys.clone();
        let bases = self.bases.clone();
        let is_healing = self.is_healing;
        let find = move || {
            let live = state.view().ok()?;
            let further = if is_healing { live.snapshots_covering(lin).ok()? } else { Vec::new() };
            let open = |snapshot: &SnapshotId| live.at_covered(*snapshot).ok();
            let views = bases.iter().filter_map(open).chain([live.clone()]).chain(further.iter().filter_map(open));
            let mut pieces = views.filter_map(|view| piece_at(&view, lin, offset));
            pieces.find(|piece| piece_fingerprint(piece, &keys).1 == digest)
        };
        Box::pin(async move {
            match runtime::blocking(find).await? {
                Piece::Tail(tail) => Some(LocalBlock::Inline(tail.bytes)),
                Piece::Block(extent) => self.context.blocks.read(&extent).await.ok().map(LocalBlock::Stored),
            }
        })
    }
}

/// Returns the piece that starts at `offset`. Any error means that the block has to be found elsewhere.
fn piece_at(view: &View, lin: Lin, offset: u64) -> Option<Piece> {
    let item = Item { from: offset, until: Some(offset.saturating_add(1)), ..Item::whole(lin) };
    Pieces::new(view, item).ok()?.take().ok()?
}
