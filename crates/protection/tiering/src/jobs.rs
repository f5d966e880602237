//! The jobs that tier and recall a file or tree. Another attempt skips what has moved.

use std::collections::BTreeSet;

use control::job::{JobError, JobKind, Progress};
use futures::future::BoxFuture;
use namespace::View;
use repo::BlockAddress;
use serde::{Deserialize, Serialize};
use types::{Action, ErrorKind, Lin, SnapshotId, rounded_bytes};
use wire::v1::MoveReport;
use wire::{ErrorCode, Failure};

use crate::scan::{LocatedExtent, Scan};
use crate::{Result, Tiering, Totals};

/// Bounds the memory with which the size of a recall is estimated. Further blocks are not counted.
const COUNTED_BLOCKS_MAX: usize = 1 << 20;

/// A file or tree, in the head or in a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tree {
    root: Lin,
    snapshot: Option<SnapshotId>,
    /// Where it was when the job started.
    path: String,
}

/// Frees the replicas of the backed-up data of a tree.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tier(pub Tree);

/// Gives the tiered data of a tree replicas again.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recall(pub Tree);

impl Tree {
    /// Describes an inode, given a view of the head. Blocks.
    ///
    /// # Errors
    /// The inode or the snapshot does not exist.
    pub fn new(head: &View, root: Lin, snapshot: Option<SnapshotId>) -> Result<Self> {
        let path = match snapshot {
            Some(id) => format!("/.snapshot/{}{}", head.snapshot(id)?.name, path(&head.at_covered(id)?, root)?),
            None => path(head, root)?,
        };
        Ok(Self { root, snapshot, path })
    }

    /// Returns the bytes of its blocks that are tiered, or of those that are not. A shared block counts for each use.
    async fn measure(&self, tiering: &Tiering, is_tiered: bool) -> Result<u64> {
        let mut scan = Scan::new(vec![self.root], self.snapshot);
        let mut bytes = 0;
        while let Some(batch) = scan.next(&*tiering.state).await? {
            bytes +=
                batch.iter().filter(|found| found.is_tiered() == is_tiered).map(LocatedExtent::length).sum::<u64>();
        }
        Ok(bytes)
    }

    /// Fails if its tiered blocks, which have at most `plain_bytes` before compression, cannot fit into the cluster.
    async fn check_room(&self, tiering: &Tiering, plain_bytes: u64) -> Result<()> {
        let room = tiering.mover.room().await?;
        if plain_bytes <= room {
            return Ok(());
        }
        let mut scan = Scan::new(vec![self.root], self.snapshot);
        let mut counted = BTreeSet::new();
        let mut needed = 0;
        while counted.len() < COUNTED_BLOCKS_MAX
            && let Some(batch) = scan.next(&*tiering.state).await?
        {
            for found in batch {
                let address = found.location.cloud().and_then(|copy| BlockAddress::decode(&copy.address));
                let address = address.filter(|_| counted.insert(found.extent.block));
                needed += address.map_or(0, |address| address.location.stored_estimate());
            }
        }
        if needed <= room {
            return Ok(());
        }
        let text = format!(
            "the cluster is too full to recall {}: it needs at least {}, and {} are available; delete files or snapshots, \
             or add capacity",
            self.path,
            rounded_bytes(needed),
            rounded_bytes(room)
        );
        Err(Failure::new(ErrorKind::NoSpace, ErrorCode::NoSpace, text).into())
    }
}

/// Returns a path of an inode, for people. Blocks.
pub fn path(view: &View, lin: Lin) -> Result<String> {
    view.attributes(lin)?;
    let Some((parent, name)) = view.links(lin)?.into_iter().next() else {
        return Ok(if lin == Lin::ROOT { "/".to_owned() } else { format!("inode {lin}") });
    };
    let directory = view.directory_path(parent)?.unwrap_or_else(|| "...".into());
    Ok(format!("{}/{name}", String::from_utf8_lossy(&directory).trim_end_matches('/')))
}

impl JobKind for Tier {
    const NAME: &'static str = "tier";
    const ACTION: Action = Action::TierFiles;

    type Context = Tiering;
    type Report = MoveReport;

    fn subject(&self) -> String {
        self.0.path.clone()
    }

    fn is_partial(report: &MoveReport) -> bool {
        report.skipped_bytes > 0
    }

    async fn run(&self, tiering: &Tiering, progress: &Progress) -> Result<MoveReport, JobError> {
        let Self(tree) = self;
        control::hold::require_none(&*tiering.state, "tiering").await?;
        progress.begin("scanning");
        progress.begin_transfer("tiering", tree.measure(tiering, false).await.map_err(Failure::from)?);
        let totals = Totals::default();
        let work = Box::pin(tiering.tier(tree.root, tree.snapshot, &totals));
        Ok(follow(work, &totals, progress).await.map_err(Failure::from)?)
    }
}

impl JobKind for Recall {
    const NAME: &'static str = "recall";
    const ACTION: Action = Action::RecallFiles;

    type Context = Tiering;
    type Report = MoveReport;

    fn subject(&self) -> String {
        self.0.path.clone()
    }

    async fn run(&self, tiering: &Tiering, progress: &Progress) -> Result<MoveReport, JobError> {
        let Self(tree) = self;
        progress.begin("scanning");
        let usage = tiering.state.read(|view| view.tiered_usage()).await.map_err(Failure::from)?;
        let mut bytes = usage.values().map(|usage| usage.bytes).sum();
        if bytes > 0 && (tree.root != Lin::ROOT || tree.snapshot.is_some()) {
            bytes = tree.measure(tiering, true).await.map_err(Failure::from)?;
        }
        Box::pin(tree.check_room(tiering, bytes)).await.map_err(Failure::from)?;
        progress.begin_transfer("recalling", bytes);
        let totals = Totals::default();
        let work = Box::pin(tiering.recall(tree.root, tree.snapshot, &totals));
        Ok(follow(work, &totals, progress).await.map_err(Failure::from)?)
    }
}

/// Runs `work`, and reports its `totals` as the progress of the job.
async fn follow(mut work: BoxFuture<'_, Result<()>>, totals: &Totals, progress: &Progress) -> Result<MoveReport> {
    let mut updates = totals.subscribe();
    loop {
        tokio::select! {
            result = &mut work => return result.map(|()| totals.borrow().clone()),
            _ = updates.changed() => {
                let totals = updates.borrow();
                progress.set_bytes(totals.moved_bytes + totals.pinned_bytes + totals.skipped_bytes);
            }
        }
    }
}
