//! Compares the store with the model.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{ChangeFlags, Family, SeekResult, View};
use types::{
    Attributes, BlockId, CLONE_ALIGNMENT, FileKind, Lin, NodeId, PgId, Seek, SessionId, Snapshot, SnapshotId, Timestamp,
};

use super::{FILE_BYTES_MAX, History};
use crate::model::Tree;

impl History {
    /// Compares the head, all snapshots, their diffs and all blocks. Also runs the invariant check and compares the
    /// follower.
    pub fn compare(&mut self) {
        let view = self.fixture.view();
        self.compare_head(&view);
        self.compare_directory_snapshots(&view);
        for taken in self.model.live().filter(|taken| taken.snapshot.root.is_none()) {
            let then = view.at(taken.snapshot.id).unwrap();
            // Every other snapshot is read ahead.
            let lins = taken.tree.0.keys().copied().filter(|_| taken.snapshot.id.0.is_multiple_of(2));
            assert_eq!(Tree::read(&then.with_read_ahead(lins)), taken.tree, "snapshot {}", taken.snapshot.id);
        }
        self.model.audit.compare(&view.audit_log(None, usize::MAX).unwrap());
        self.compare_holes(&view);
        self.compare_differences(&view);
        let freed = self.compare_freed(&view);
        self.compare_missing(&view, &freed);
        self.compare_orphans(&view, &freed);
        self.fixture.check();
        let follower_backlog = std::mem::take(&mut self.follower_backlog);
        self.follower.apply(&follower_backlog).unwrap();
        assert_eq!(self.follower.view().unwrap().digest(), view.digest());
    }

    /// Compares the head's tree, snapshot records, handles and leases, which is cheap.
    pub fn compare_head(&mut self, view: &View) {
        assert_eq!(Tree::read(view), self.model.head, "the head");
        self.compare_snapshots(view);
        self.compare_handles(view);
        self.model.compare_leases(view);
    }

    /// Checks and returns the blocks freed so far, including acknowledged ones. Blocks of a dying snapshot may or may
    /// not be freed yet; all others must match the model exactly.
    fn compare_freed(&self, view: &View) -> BTreeSet<BlockId> {
        let freed_of = |node| {
            let reported = view.freed(node, None, usize::MAX).unwrap();
            let reported: BTreeSet<BlockId> = reported.into_iter().map(|replica| replica.block).collect();
            let done = self.model.acknowledged.get(&node).cloned().unwrap_or_default();
            assert!(
                reported.is_disjoint(&done),
                "node {node} has acknowledged blocks queued again: {:?}",
                &reported & &done
            );
            &reported | &done
        };
        let mut freed: Vec<_> = view.nodes().unwrap().iter().map(|node| freed_of(node.id)).collect();
        assert!(freed.windows(2).all(|pair| pair[0] == pair[1]), "all nodes must free the same blocks");
        let freed = freed.swap_remove(0);
        let unused = self.model.unused_blocks();
        let dead = self.model.dead_blocks();
        assert!(freed.is_subset(&unused), "freed and still used: {:?}", &freed - &unused);
        assert!(dead.is_subset(&freed), "dead and not freed: {:?}", &dead - &freed);
        let untouched = &self.model.untouched;
        assert!(freed.is_disjoint(untouched), "freed before their snapshot was processed: {:?}", &freed & untouched);
        freed
    }

    /// Asserts that exactly the unacknowledged or lost replicas of live blocks are missing and queued for repair.
    fn compare_missing(&self, view: &View, freed: &BTreeSet<BlockId>) {
        let groups = view.placement_groups().unwrap();
        let mut reported = BTreeSet::new();
        for (&block, &(pg, _)) in &self.model.placed {
            reported.extend(view.nodes_missing(pg, block).unwrap().into_iter().map(|node| (pg, block, node)));
        }
        let placed = self.model.placed.iter().filter(|(block, _)| !freed.contains(block));
        let expected: BTreeSet<(PgId, BlockId, NodeId)> = placed
            .flat_map(|(&block, &(pg, acknowledged))| {
                let group = groups.iter().find(|group| group.id == pg).unwrap();
                let replicas = group.replicas.iter().enumerate().filter(move |(index, replica)| {
                    let reported = self.model.copies.get(&(replica.node, block)).copied();
                    !reported.unwrap_or(acknowledged.contains(*index))
                });
                replicas.map(move |(_, replica)| (pg, block, replica.node))
            })
            .collect();
        assert_eq!(reported, expected, "missing replicas");
        let rows = (Family::UnderReplicated, expected.len() as u64);
        assert!(view.row_counts().unwrap().contains(&rows), "missing replicas of other blocks");
        for node in view.nodes().unwrap() {
            let repairs = view.repairs(node.id, None, usize::MAX).unwrap();
            assert!(repairs.is_sorted(), "repairs must be sorted by urgency");
            let reported: BTreeSet<_> = repairs.into_iter().map(|repair| (repair.pg, repair.block, node.id)).collect();
            assert!(
                reported.iter().eq(expected.iter().filter(|missing| missing.2 == node.id)),
                "repair queue of node {}",
                node.id
            );
        }
    }

    /// Asserts that exactly the unused, unpublishable blocks are orphans. Blocks that were published and freed may go
    /// either way.
    fn compare_orphans(&self, view: &View, freed: &BTreeSet<BlockId>) {
        let published = self.model.published.iter().map(|block| block.session);
        let sessions: BTreeSet<SessionId> = self.model.sessions.keys().copied().chain(published).collect();
        let some = |session| (0..=self.block).step_by(16).map(move |sequence| BlockId { session, sequence });
        let all: BTreeSet<BlockId> = sessions.into_iter().flat_map(some).chain(self.model.published.clone()).collect();
        let all: Vec<_> = all.into_iter().collect();
        let orphans: BTreeSet<BlockId> = view.orphaned_blocks(&all).unwrap().into_iter().collect();
        for block in all {
            let was_published = self.model.published.contains(&block);
            let in_use = was_published && !freed.contains(&block);
            let publishable = self.model.is_publishable(block);
            let is_orphan = orphans.contains(&block);
            assert!(!is_orphan || !in_use, "live block {block} is reported as an orphan");
            assert!(!is_orphan || !publishable || was_published, "block {block} may still be published");
            assert!(is_orphan || in_use || publishable, "block {block} would leak");
            let may_be_published = view.may_be_published(block).unwrap();
            assert_eq!(may_be_published, publishable && !was_published, "block {block} may be published");
        }
    }

    /// Compares snapshot records and the deadlist sizes of dying snapshots.
    fn compare_snapshots(&mut self, view: &View) {
        let expected: Vec<Snapshot> = self.model.snapshots.values().map(|taken| taken.snapshot.clone()).collect();
        assert_eq!(view.snapshots().unwrap(), expected);
        let dying: Vec<SnapshotId> = self.model.dying().collect();
        dying.into_iter().for_each(|snapshot| self.count_rows(view, snapshot));
    }

    /// Checks a dying snapshot's deadlist size and narrows the model's estimate to it.
    pub fn count_rows(&mut self, view: &View, snapshot: SnapshotId) {
        let rows = rows_from(view, snapshot.0) - rows_from(view, snapshot.0 + 1);
        let expected = &mut self.model.snapshots.get_mut(&snapshot).unwrap().rows;
        assert!(expected.contains(&rows), "snapshot {snapshot} has {rows} deadlist rows, expected {expected:?}");
        *expected = rows..=rows;
    }

    fn compare_handles(&mut self, view: &View) {
        for (&lin, inode) in &self.model.head.0 {
            if !self.model.head.is_named(lin) {
                let counted = if inode.kind == FileKind::Directory { &mut self.removed } else { &mut self.unlinked };
                *counted += 1;
            }
            let holds = self.model.handles.iter().filter(|(_, held)| *held == lin);
            let sessions: Vec<SessionId> = holds.map(|(session, _)| *session).collect();
            assert_eq!(view.sessions_with_handle(lin).unwrap(), sessions, "sessions with a handle on {lin}");
        }
    }

    /// Compares `SEEK_DATA` and `SEEK_HOLE`, scanning one extent per call.
    fn compare_holes(&self, view: &View) {
        let files = self.model.head.0.iter().filter(|(_, inode)| inode.kind == FileKind::File);
        for (&lin, inode) in files {
            // Only offsets near the start of an alignment unit or the end of the file can differ.
            let length = inode.bytes.len() as u64;
            let near = |offset: &u64| offset % CLONE_ALIGNMENT < 2 * FILE_BYTES_MAX || length - offset < 3;
            for offset in (0..=length).filter(near) {
                for what in [Seek::Data, Seek::Hole] {
                    let found = seek(view, lin, offset, what);
                    assert_eq!(found, self.model.head.seek(lin, offset, what), "{what:?} of {lin} from {offset}");
                }
            }
        }
    }

    fn compare_differences(&self, view: &View) {
        let live: Vec<_> = self.model.live().filter(|taken| taken.snapshot.root.is_none()).collect();
        for (index, to) in live.iter().enumerate() {
            for base in &live[..index] {
                let page = view.changed_since(Some(base.snapshot.id), to.snapshot.id, None, usize::MAX).unwrap();
                let found: BTreeMap<Lin, ChangeFlags> =
                    page.changes.iter().map(|change| (change.lin, change.flags)).collect();
                for (lin, expected) in differences(&base.tree, &to.tree) {
                    let flags = found.get(&lin).copied().unwrap_or_default();
                    let base = base.snapshot.id;
                    let to = to.snapshot.id;
                    assert!(flags.contains(expected), "{lin} from {base} to {to}: {flags:?} lacks {expected:?}");
                }
                for (lin, flags) in &found {
                    let before = base.tree.0.contains_key(lin);
                    let after = to.tree.0.contains_key(lin);
                    assert!(before || after, "{lin} is in the diff but in neither snapshot");
                    assert_eq!(flags.contains(ChangeFlags::CREATED), !before, "{lin}: {flags:?}");
                    assert_eq!(flags.contains(ChangeFlags::REMOVED), !after, "{lin}: {flags:?}");
                }
            }
        }
    }
}

/// Counts the store's rows from a snapshot's deadlist onward.
fn rows_from(view: &View, snapshot: u64) -> u64 {
    let mut position = [&[Family::Deadlist.tag()], &snapshot.to_be_bytes()[..]].concat();
    let mut rows = 0;
    while !position.is_empty() {
        let scan = view.scan(&position).unwrap();
        (position, rows) = (scan.next.to_vec(), rows + scan.rows);
    }
    rows
}

fn seek(view: &View, lin: Lin, mut offset: u64, what: Seek) -> Option<u64> {
    loop {
        match view.seek(lin, offset, what, 1).unwrap() {
            SeekResult::Found(found) => return Some(found),
            SeekResult::NotFound => return None,
            SeekResult::Continue(next) => offset = next,
        }
    }
}

/// Returns the flags that a diff must report for each LIN.
fn differences(base: &Tree, to: &Tree) -> Vec<(Lin, ChangeFlags)> {
    let lins: BTreeSet<Lin> = base.0.keys().chain(to.0.keys()).copied().collect();
    let difference = |lin| {
        let flags = match (base.0.get(&lin), to.0.get(&lin)) {
            (Some(_), None) => ChangeFlags::REMOVED,
            (None, _) => ChangeFlags::CREATED,
            (Some(before), Some(after)) => {
                let mut flags = ChangeFlags::default();
                if base.attributes(lin).map(without_ctime) != to.attributes(lin).map(without_ctime) {
                    flags = flags | ChangeFlags::ATTRIBUTES;
                }
                if (&before.bytes, &before.inline) != (&after.bytes, &after.inline) {
                    flags = flags | ChangeFlags::CONTENT;
                }
                if before.xattrs != after.xattrs {
                    flags = flags | ChangeFlags::XATTRS;
                }
                if base.links(lin) != to.links(lin) {
                    flags = flags | ChangeFlags::LINKS;
                }
                flags
            }
        };
        (lin, flags)
    };
    lins.into_iter().map(difference).filter(|(_, flags)| *flags != ChangeFlags::default()).collect()
}

/// Omits what the `ATTRIBUTES` flag does not cover.
fn without_ctime(attributes: Attributes) -> Attributes {
    Attributes { ctime: Timestamp::default(), revision: types::Revision(0), xattrs: 0, ..attributes }
}
