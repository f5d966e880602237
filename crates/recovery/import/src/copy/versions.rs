//! Takes the data of a restored file from its other versions in the cluster, so that only the rest is downloaded
//! (docs/restore.md#what-is-downloaded).
//!
//! Extents are matched by offset and digest, and each block is verified. A LIN that denotes another file in this cluster
//! therefore does no harm. The data is copied into new blocks, which follow the placement rule of their destination.

use std::collections::BTreeMap;

use backup::Piece;
use cluster::ClusterError;
use futures::{StreamExt as _, stream};
use namespace::{Failure, View};
use repo::{Backup, Block, ExtentRecord};
use types::{BlockLocation, SnapshotState};

use super::fetch::{Payload, Wanted};
use super::reuse::{READS_IN_FLIGHT, Reused, Uses, payloads};
use super::store::Need;
use crate::plan::Versions;
use crate::standby::local::{is_same, piece_at};
use crate::{ImportContext, Result, Unreadable};

/// Returns the pieces in the cluster that equal some extents, by the position of the extent in `needs`.
pub async fn find(context: &ImportContext, backup: &Backup, needs: &[Need<'_>]) -> Result<BTreeMap<usize, Piece>> {
    if needs.iter().all(|need| need.item.versions == Versions::default()) {
        return Ok(BTreeMap::new());
    }
    let extents =
        Vec::from_iter(needs.iter().map(|need| (need.item.versions, need.first.offset, need.first.wanted.extent)));
    let backup = backup.clone();
    let search = move |live: View| -> Result<_, ClusterError> {
        let search = Search::new(live, backup)?;
        let mut found = BTreeMap::new();
        for (position, (versions, offset, extent)) in extents.into_iter().enumerate() {
            found.extend(search.equal_piece(versions, offset, &extent)?.map(|piece| (position, piece)));
        }
        Ok(found)
    };
    Ok(context.state.read(search).await?)
}

/// Reads the pieces that [`find`] has returned for `wanted`. It leaves out those that fail, which are then downloaded.
pub async fn read(context: &ImportContext, found: BTreeMap<usize, Piece>, wanted: &[Wanted]) -> Reused {
    let mut blocks = BTreeMap::<_, (Piece, Uses)>::new();
    for (position, piece) in found {
        let Some(wanted) = wanted.get(position) else { continue };
        let (_, uses) = blocks.entry(wanted.extent.digest.0).or_insert((piece, Uses::new()));
        uses.push((position, wanted.clone()));
    }
    let reads: Vec<_> = blocks.into_values().map(|(piece, uses)| Box::pin(read_block(context, piece, uses))).collect();
    let read: Vec<_> = stream::iter(reads).buffer_unordered(READS_IN_FLIGHT).collect().await;
    read.into_iter().flatten().flatten().collect()
}

async fn read_block(context: &ImportContext, piece: Piece, uses: Uses) -> Option<Vec<(usize, Payload)>> {
    let block = match piece {
        Piece::Tail(tail) => Block { plain: tail.bytes, stored: None },
        Piece::Block(extent) => {
            let digest = extent.digest;
            let stored = context.host.read_block(extent).await.ok()?;
            let decode =
                move || Some(Block { plain: block::decode_shared(&stored, &digest).ok()?, stored: Some(stored) });
            runtime::blocking(decode).await?
        }
    };
    Some(payloads(block, uses).await)
}

/// The views that are likely to have the data of a backup. Its methods perform blocking I/O.
struct Search {
    live: View,
    /// The last snapshot of the cluster up to the backup's time, and the first after it.
    snapshots: Vec<View>,
    backup: Backup,
    unreadable: Unreadable,
}

impl Search {
    fn new(live: View, backup: Backup) -> Result<Self, ClusterError> {
        let all = live
            .snapshots()?
            .into_iter()
            .filter(|snapshot| snapshot.state == SnapshotState::Live && snapshot.root.is_none());
        let (later, earlier): (Vec<_>, Vec<_>) =
            all.partition(|snapshot| snapshot.created > backup.info().snapshot_time);
        let nearest = earlier.last().into_iter().chain(later.first());
        let snapshots = nearest.map(|snapshot| live.at(snapshot.id)).collect::<Result<_, _>>()?;
        Ok(Self { unreadable: Unreadable::recorded(&live)?, live, snapshots, backup })
    }

    fn equal_piece(&self, versions: Versions, offset: u64, extent: &ExtentRecord) -> Result<Option<Piece>, Failure> {
        let originals = self.snapshots.iter().chain([&self.live]).map(|view| (view, versions.original));
        for (view, lin) in originals.chain([(&self.live, versions.replaced)]) {
            if let Some(lin) = lin
                && let Some(piece) = piece_at(view, lin, offset)?
                && is_same(&piece, extent, self.backup.keys())
                && self.is_in_cluster(&piece)?
                && !self.unreadable.contains(&piece)?
            {
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    /// Reading a tiered block would be a download that evades the job's limit and its estimate.
    fn is_in_cluster(&self, piece: &Piece) -> Result<bool, Failure> {
        let Piece::Block(extent) = piece else { return Ok(true) };
        Ok(matches!(self.live.block_location(extent.block)?, Some(BlockLocation::Replicas { .. })))
    }
}
