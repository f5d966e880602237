//! A model of snapshots as copies of the tree.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use types::{
    BlockId, FileKind, Lin, Name, OperationError, Outcome, RecordKind, RelativePath, SessionId, Snapshot, SnapshotId,
    SnapshotRoot, SnapshotState, UseKind,
};

use super::{Model, OperationResult, Tree};

/// Maximum rows per drop step.
const STEP_ROWS_MAX: u32 = 10_000;

/// A snapshot and the tree that it sees.
pub struct ModelSnapshot {
    pub snapshot: Snapshot,
    /// For a directory snapshot, only the inodes that it covers and the directories above its root.
    pub tree: Tree,
    /// All inodes at that time.
    pub whole: Tree,
    /// Bounds on the deadlist size. Once the snapshot is dying, only its own steps change it.
    pub rows: RangeInclusive<u64>,
}

impl ModelSnapshot {
    /// Returns the links of an inode that the snapshot shows.
    pub fn links(&self, lin: Lin) -> BTreeSet<(Lin, Name)> {
        let mut links = self.whole.links(lin);
        if let Some(root) = self.snapshot.root.as_ref().filter(|root| lin != root.lin && !root.ancestors.contains(&lin))
        {
            let covered = self.whole.at_and_below(root.lin);
            links.retain(|(parent, _)| covered.contains(parent));
        }
        links
    }
}

impl Model {
    pub fn take(&mut self, name: &str, directory: &RelativePath) -> OperationResult {
        let root = self.resolve(directory)?;
        if self.live().any(|other| other.snapshot.name == name) {
            return Err(OperationError::RecordExists { what: RecordKind::Snapshot, name: name.into() });
        }
        let snapshot = Snapshot {
            id: SnapshotId(self.revision.0),
            name: name.into(),
            revision: self.revision,
            created: self.time.now(),
            state: SnapshotState::Live,
            pins: 0,
            locked_until: None,
            root,
        };
        let mut tree = self.head.clone();
        if let Some(root) = &snapshot.root {
            let covered = self.head.at_and_below(root.lin);
            tree.0.retain(|lin, _| covered.contains(lin) || root.ancestors.contains(lin));
        }
        let taken = ModelSnapshot { snapshot: snapshot.clone(), tree, whole: self.head.clone(), rows: 0..=u64::MAX };
        self.snapshots.insert(snapshot.id, taken);
        Ok(Outcome::Snapshot(snapshot))
    }

    fn resolve(&self, path: &RelativePath) -> Result<Option<Box<SnapshotRoot>>, OperationError> {
        let mut root = SnapshotRoot { lin: Lin::ROOT, path: path.clone(), ancestors: Vec::new() };
        let names = path.names();
        for name in &names {
            root.ancestors.push(root.lin);
            let found = self.head.entry(root.lin, name);
            let exists = found.is_some() && root.ancestors.len() == names.len();
            let directory = found.filter(|lin| self.head.0[lin].kind == FileKind::Directory);
            root.lin = directory.ok_or_else(|| OperationError::NoDirectory { path: path.to_string(), exists })?;
        }
        Ok((!path.is_root()).then(|| Box::new(root)))
    }

    pub fn pin(&mut self, id: SnapshotId, label: &str) -> OperationResult {
        let session = self.calling_session()?;
        let missing = OperationError::NoRecord { what: RecordKind::Snapshot, name: id.to_string() };
        let snapshot = self.live().find(|taken| taken.snapshot.id == id).ok_or(missing)?.snapshot.clone();
        self.pins.insert((session, id), label.to_owned());
        Ok(Outcome::Snapshot(snapshot))
    }

    /// Returns the first live session that pins a snapshot, with the pin's label.
    pub fn reader(&self, snapshot: SnapshotId) -> Option<(SessionId, &str)> {
        let readers = self.pins.iter().filter(|((_, pinned), _)| *pinned == snapshot);
        let mut readers = readers.map(|((session, _), label)| (*session, label.as_str()));
        readers.find(|(session, _)| !self.has_expired(*session))
    }

    /// Marks a snapshot as deleting unless it is pinned. Idempotent.
    pub fn delete(&mut self, id: SnapshotId) -> OperationResult {
        if let Some((session, label)) = self.reader(id) {
            let name = self.snapshots[&id].snapshot.name.clone();
            let label = label.to_owned();
            return Err(OperationError::SnapshotPinned { name, session, label });
        }
        let missing = OperationError::NoRecord { what: RecordKind::Snapshot, name: id.to_string() };
        let taken = self.snapshots.get_mut(&id).ok_or(missing)?;
        if taken.snapshot.state == SnapshotState::Live {
            taken.snapshot.state = SnapshotState::Deleting;
            let used: BTreeSet<BlockId> = self.head.blocks().collect();
            self.untouched.extend(taken.tree.blocks().filter(|block| !used.contains(block)));
        }
        Ok(Outcome::Done)
    }

    /// Checks the result of a drop step.
    pub fn drop_step(&mut self, id: SnapshotId, rows_max: u32, result: &OperationResult) {
        self.revision = self.revision.next();
        match self.snapshots.get(&id).map(|taken| &taken.snapshot) {
            None => assert_eq!(*result, Ok(Outcome::Remaining(0)), "snapshot {id} does not exist"),
            Some(Snapshot { state: SnapshotState::Live, name, .. }) => {
                let what = RecordKind::Snapshot;
                let by = UseKind::Live;
                let user = String::new();
                assert_eq!(*result, Err(OperationError::InUse { what, name: name.clone(), by, user }));
            }
            Some(Snapshot { state: SnapshotState::Deleting, .. }) => self.drop_rows(id, rows_max, result),
        }
    }

    /// Processes one drop step, deleting the snapshot if its deadlist is exhausted. Long tails weigh more than one row,
    /// so a step may drop fewer rows than its limit.
    fn drop_rows(&mut self, id: SnapshotId, rows_max: u32, result: &OperationResult) {
        let taken = self.snapshots.get_mut(&id).unwrap();
        let touched: BTreeSet<BlockId> = taken.tree.blocks().collect();
        self.untouched.retain(|block| !touched.contains(block));
        let limit = u64::from(rows_max.clamp(1, STEP_ROWS_MAX));
        let extra = taken.tree.weight_of_tails();
        let least = *taken.rows.start();
        let most = *taken.rows.end();
        match result {
            Ok(Outcome::Remaining(0)) if least < limit => drop(self.snapshots.remove(&id)),
            Ok(Outcome::Remaining(1)) if most > 0 && most.saturating_add(extra) >= limit => {
                taken.rows = least.saturating_sub(limit)..=most - limit.saturating_sub(extra).max(1);
            }
            other => panic!("{other:?} for a step of {limit} rows, but snapshot {id} has {:?}", taken.rows),
        }
    }

    /// Iterates over the live snapshots, oldest first.
    pub fn live(&self) -> impl Iterator<Item = &ModelSnapshot> {
        self.snapshots.values().filter(|taken| taken.snapshot.state == SnapshotState::Live)
    }

    /// Iterates over the dying snapshots.
    pub fn dying(&self) -> impl Iterator<Item = SnapshotId> {
        let dying = self.snapshots.values().filter(|taken| taken.snapshot.state == SnapshotState::Deleting);
        dying.map(|taken| taken.snapshot.id)
    }

    /// Returns the published blocks that neither the head nor a live snapshot uses.
    pub fn unused_blocks(&self) -> BTreeSet<BlockId> {
        let used: BTreeSet<BlockId> =
            self.live().map(|taken| &taken.tree).chain([&self.head]).flat_map(Tree::blocks).collect();
        &self.published - &used
    }

    /// Returns the unused blocks that no dying snapshot uses either.
    pub fn dead_blocks(&self) -> BTreeSet<BlockId> {
        let used: BTreeSet<BlockId> = self.snapshots.values().flat_map(|taken| taken.tree.blocks()).collect();
        &self.unused_blocks() - &used
    }
}
