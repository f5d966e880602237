//! Finds the blocks of backed-up extents in the cluster.

use std::sync::Arc;

use futures::future::BoxFuture;
use namespace::View;
use repo::{KeyedDigest, LocalBlock, LocalBlocks, WriterKeys};
use types::{Lin, PolicyTarget, Snapshot, SnapshotId};

use crate::BackupContext;
use crate::plan::{Item, Piece, Pieces, piece_fingerprint};

/// Looks in the base snapshots of a site's policies, which hold exactly their newest backups, in the live files, and then in
/// further snapshots.
pub struct ClusterBlocks {
    context: BackupContext,
    keys: WriterKeys,
    bases: Vec<SnapshotId>,
    further: Arc<[SnapshotId]>,
}

impl ClusterBlocks {
    /// Each of the `further` snapshots costs a search for every block that has not been found before it.
    pub fn new(context: BackupContext, keys: WriterKeys, policies: &[PolicyTarget], further: &[Snapshot]) -> Self {
        let bases = policies.iter().filter_map(|policy| policy.target.base_snapshot).collect();
        Self { context, keys, bases, further: further.iter().map(|snapshot| snapshot.id).collect() }
    }
}

impl LocalBlocks for ClusterBlocks {
    fn read(&self, lin: Lin, offset: u64, digest: KeyedDigest) -> BoxFuture<'_, Option<LocalBlock>> {
        let state = self.context.state.clone();
        let keys = self.keys.clone();
        let bases = self.bases.clone();
        let further = Arc::clone(&self.further);
        let find = move || {
            let live = state.view().ok()?;
            let open = |snapshot: &SnapshotId| live.at(*snapshot).ok();
            let views = bases.iter().filter_map(open).chain([live.clone()]).chain(further.iter().filter_map(open));
            views
                .filter_map(|view| piece_at(&view, lin, offset))
                .find(|piece| piece_fingerprint(piece, &keys).1 == digest)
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
