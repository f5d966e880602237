//! Snapshot diffs, by inode and by path.
//!
//! Every change to a LIN writes its inode, so a LIN differs between two snapshots exactly if they see different inode
//! versions. The change index supplies the candidates: all LINs whose row is newer than the base. The cost is
//! proportional to the changes, not to the size of the tree.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use types::{
    Attributes, FileKind, Lin, Name, OperationError, Principal, Quantity, Revision, SessionId, Snapshot, SnapshotId,
};

use super::View;
use crate::error::{Failure, Result};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{ChangedKey, Key as _, KeyRange, next_key};
use crate::schema::rows::ChangedRow;
use crate::schema::tables::{Changes, Inodes, Links, Sessions};
use crate::session::closed::{self, ClosedSession};
use crate::storage::keepers::Walks;
use crate::storage::{Read as _, ReadPoint, tree, version, versions};

/// A LIN that differs between two snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The LIN.
    pub lin: Lin,
    /// What may have changed. [`ChangeFlags::CREATED`] and [`ChangeFlags::REMOVED`] are exact.
    pub flags: ChangeFlags,
}

/// A position in a snapshot diff. It remains valid across views: a LIN that changes meanwhile may be repeated, but none
/// is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeCursor(ChangedKey);

impl ChangeCursor {
    /// Returns the position after all inodes that have not changed since a snapshot.
    pub const fn end_of(snapshot: SnapshotId) -> Self {
        // A snapshot's ID is its revision.
        Self(ChangedKey { revision: Revision(snapshot.0), lin: Lin(u64::MAX) })
    }

    /// Returns the inode at this position.
    pub const fn lin(self) -> Lin {
        self.0.lin
    }
}

/// One page of a snapshot diff.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangePage {
    /// The changes.
    pub changes: Vec<Change>,
    /// The cursor for the next page, or `None` at the end.
    pub next: Option<ChangeCursor>,
    /// Rows read for this page: change index rows, or inodes if there is no base.
    pub rows_read: u64,
}

/// Who created a file or last changed its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    /// The session.
    pub session: SessionId,
    /// The user ID that it asserted, if an export confined it.
    pub uid: Option<u32>,
    /// Who opened the session, if that is still known.
    pub owner: Option<Principal>,
    /// How the session described itself; empty if that is no longer known.
    pub label: String,
}

/// A path that was added (only `new`), removed (only `old`), modified (both equal) or renamed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathChange {
    /// The path in the older snapshot.
    pub old: Option<Bytes>,
    /// The path in the newer snapshot.
    pub new: Option<Bytes>,
    /// The type of the inode.
    pub kind: FileKind,
}

type Link = (Lin, Name);

impl View {
    /// Returns the last writer of a file at the head, or `None` if the file is gone or no session wrote it.
    pub fn writer(&self, lin: Lin) -> Result<Option<Writer>> {
        let Some(inode) = version::<Inodes>(&*self.rows, ReadPoint::Head, &lin)? else { return Ok(None) };
        let row = self.rows.row::<Changes>(&ChangedKey { revision: inode.row.changed, lin })?.unwrap_or_default();
        let Some(session) = row.session else { return Ok(None) };
        let (owner, label) = match self.rows.row::<Sessions>(&session)? {
            Some(open) => (open.owner, open.label),
            None => {
                let closed = self.record::<ClosedSession>(&closed::slot(session))?.map(|stored| stored.value);
                let closed = closed.filter(|closed| closed.id == session);
                closed.map(|closed| (closed.owner, closed.label)).unwrap_or_default()
            }
        };
        Ok(Some(Writer { session, uid: row.uid, owner, label }))
    }

    /// Returns a page of the LINs that differ between `base` and `to`, reading at most `limit` index rows. Without a
    /// base, returns all LINs in `to` as created.
    ///
    /// LINs that neither snapshot sees are omitted. Read a LIN at both snapshots to find out exactly what changed. Directory snapshots
    /// are compared as [`Self::pair`] describes.
    ///
    /// # Errors
    /// Fails if a snapshot is missing or being deleted, if `base` is newer than `to`, or if the store cannot be read.
    pub fn changed_since(
        &self,
        base: Option<SnapshotId>,
        to: SnapshotId,
        after: Option<ChangeCursor>,
        limit: usize,
    ) -> Result<ChangePage, Failure> {
        let Some(base) = base else { return Ok(self.all_as_created(self.at(to)?.revision(), after, limit)?) };
        let [older, newer] = self.pair(base, to)?;
        if base > to {
            return Err(OperationError::OutOfRange { what: Quantity::BaseRevision, value: base.0, limit: to.0 }.into());
        }
        self.changes_between(older.point, newer.point, after, limit)
    }

    /// Returns views of two snapshots, both confined to the innermost directory that either covers. An inode that has moved into or
    /// out of that directory counts as created or removed, and what is below it does not count as changed.
    ///
    /// # Errors
    /// Fails if a snapshot is missing or being deleted, or if the store cannot be read.
    pub fn pair(&self, first: SnapshotId, second: SnapshotId) -> Result<[Self; 2], Failure> {
        let [first, second] = [self.snapshot(first)?, self.snapshot(second)?];
        Ok([self.paired(&first, &second)?, self.paired(&second, &first)?])
    }

    /// Returns the view of `own` in a comparison with `other`.
    fn paired(&self, own: &Snapshot, other: &Snapshot) -> Result<Self, Failure> {
        let view = self.at_covered(own.id)?;
        let Some(inner) = &other.root else { return Ok(view) };
        let is_outer = own.path() != inner.path && own.covers(&inner.path.absolute());
        if is_outer && !view.covers(inner.lin)? {
            // The inner directory was elsewhere at that time, or did not exist. No inode has LIN 0, so this view is empty.
            return Ok(Self { point: ReadPoint::At { revision: view.revision(), root: Some(Lin(0)) }, ..view });
        }
        view.narrowed(Some(inner.lin))
    }

    /// Confines the view to `root`, unless it covers only a directory that does not contain that.
    fn narrowed(&self, root: Option<Lin>) -> Result<Self, Failure> {
        let is_narrower = root.map_or(Ok(false), |root| self.covers(root))?;
        let root = if is_narrower { root } else { self.point.root() };
        Ok(Self { point: ReadPoint::At { revision: self.revision(), root }, ..self.clone() })
    }

    /// Like [`Self::changed_since`], but compares `base` with this view instead of a second snapshot.
    ///
    /// # Errors
    /// Fails if the snapshot is missing or being deleted, or if the store cannot be read.
    pub fn changed_after(
        &self,
        base: SnapshotId,
        after: Option<ChangeCursor>,
        limit: usize,
    ) -> Result<ChangePage, Failure> {
        let base = self.at_covered(base)?.point;
        self.changes_between(base, self.narrowed(base.root())?.point, after, limit)
    }

    /// Returns up to `limit` positions of the change index, after `after` and up to `last`. The index lists all inodes, and
    /// some removed ones, by their last change. Changes between the same two snapshots are in no particular order.
    pub fn change_index(
        &self,
        after: Option<ChangeCursor>,
        last: ChangeCursor,
        limit: usize,
    ) -> Result<Vec<ChangeCursor>> {
        let range = KeyRange { start: Vec::new(), end: Some(next_key(&last.0.encode())) };
        let range = range.after_cursor(after.map(|cursor| cursor.0));
        if range.is_empty() {
            return Ok(Vec::new());
        }
        self.rows.rows::<Changes>(range).take(limit).map(|row| row.map(|(key, _)| ChangeCursor(key))).collect()
    }

    /// Sorts positions of the change index by the roots of the directory snapshots that cover their inode, or one of its present
    /// directories. With [`Self::changes_at`], one pass over the index then serves the snapshots of any number of directories.
    pub fn sort_by_root(
        &self,
        positions: &[ChangeCursor],
        by_root: &mut BTreeMap<Lin, Vec<ChangeCursor>>,
    ) -> Result<()> {
        let live = &self.snapshot_table()?.live;
        let mut walks = Walks::default();
        for position in positions {
            let mut roots = BTreeSet::new();
            for lin in crate::rules::parents(&*self.rows, position.lin())?.into_iter().chain([position.lin()]) {
                roots.extend(live.roots_above(&*self.rows, &mut walks, lin)?);
            }
            roots.into_iter().for_each(|root| by_root.entry(root).or_default().push(*position));
        }
        Ok(())
    }

    /// Like [`Self::changed_after`], but considers only the given positions of this view's change index.
    ///
    /// # Errors
    /// Fails if the snapshot is missing or being deleted, or if the store cannot be read.
    pub fn changes_at(&self, base: SnapshotId, positions: &[ChangeCursor]) -> Result<Vec<Change>, Failure> {
        let older = self.at_covered(base)?.point;
        let newer = self.narrowed(older.root())?.point;
        let mut changes = Vec::new();
        for ChangeCursor(key) in positions.iter().filter(|position| position.0.revision.0 > base.0) {
            let Some(row) = self.rows.row::<Changes>(key)? else { continue };
            changes.extend(self.change_of(*key, row, older, newer)?);
        }
        Ok(changes)
    }

    /// Returns the parent of a directory and the revision that gave it its present name, unless it has none.
    pub fn last_move(&self, directory: Lin) -> Result<Option<(Lin, Revision)>> {
        let link = versions::<Links>(&*self.rows, self.point, KeyRange::of(directory)).next();
        Ok(link.transpose()?.map(|(key, version)| (key.parent, version.revision)))
    }

    fn all_as_created(&self, to: Revision, after: Option<ChangeCursor>, limit: usize) -> Result<ChangePage> {
        let range = KeyRange::all().after_cursor(after.map(ChangeCursor::lin));
        let mut page = ChangePage::default();
        for row in versions::<Inodes>(&*self.rows, ReadPoint::at(to), range).take(limit) {
            let (lin, _) = row?;
            page.changes.push(Change { lin, flags: ChangeFlags::ALL.without(ChangeFlags::REMOVED) });
            page.step(ChangedKey { revision: Revision(0), lin });
        }
        Ok(page.finish(limit))
    }

    fn changes_between(
        &self,
        base: ReadPoint,
        to: ReadPoint,
        after: Option<ChangeCursor>,
        limit: usize,
    ) -> Result<ChangePage, Failure> {
        let first = ChangedKey { revision: self.revision_at(base).next(), lin: Lin(0) };
        let range = KeyRange::all().from(&first).after_cursor(after.map(|cursor| cursor.0));
        let mut page = ChangePage::default();
        let rows = self.rows.rows::<Changes>(range).take(limit).collect::<Result<Vec<_>, _>>()?;
        let ahead = self.with_read_ahead(rows.iter().map(|(key, _)| key.lin));
        for (key, row) in rows {
            page.changes.extend(ahead.change_of(key, row, base, to)?);
            page.step(key);
        }
        Ok(page.finish(limit))
    }

    /// Verifies a candidate from the index against the inode at both snapshots.
    fn change_of(
        &self,
        key: ChangedKey,
        row: ChangedRow,
        base: ReadPoint,
        to: ReadPoint,
    ) -> Result<Option<Change>, Failure> {
        let ChangedKey { revision, lin } = key;
        let is_covered = |point| tree::is_covered(&*self.rows, point, lin);
        let birth = |point| match version::<Inodes>(&*self.rows, point, &lin)? {
            Some(inode) if is_covered(point)? => Ok::<_, Failure>(Some(inode.revision)),
            _ => Ok(None),
        };
        let flags = ChangeFlags::from_bits(row.flags);
        let is_tombstone = flags.contains(ChangeFlags::REMOVED);
        // A LIN is at most its creation revision, so this inode is younger than `base`. It is older than `to`, and still exists.
        if lin.0 > self.revision_at(base).0 && revision <= self.revision_at(to) && !is_tombstone {
            return Ok(is_covered(to)?.then_some(Change { lin, flags: flags | ChangeFlags::CREATED }));
        }
        // A LIN that a standby has created again has a row for each of its inodes.
        let is_own = |birth: Revision| row.recreated <= Some(birth) && (!is_tombstone || birth <= revision);
        let lifecycle = ChangeFlags::CREATED | ChangeFlags::REMOVED;
        let flags = flags.without(lifecycle);
        let flags = match (birth(base)?, birth(to)?) {
            (before, now) if before == now || !before.or(now).is_some_and(is_own) => return Ok(None),
            (Some(_), Some(now)) if !is_own(now) => ChangeFlags::ALL.without(lifecycle),
            (None, _) => flags | ChangeFlags::CREATED,
            (_, None) => flags | ChangeFlags::REMOVED,
            _ => flags,
        };
        Ok(Some(Change { lin, flags }))
    }

    /// Describes by path how an inode that [`View::changed_since`] reported differs between this view and `newer`. As in
    /// `zfs diff`, a renamed directory is one change, whatever it contains.
    pub fn path_changes(&self, newer: &Self, lin: Lin) -> Result<Vec<PathChange>, Failure> {
        let modified = self.last_modification(lin)?;
        if modified.is_some() && modified == newer.last_modification(lin)? {
            return Ok(Vec::new());
        }
        let (before, old_links) = self.with_links(lin)?;
        let (after, new_links) = newer.with_links(lin)?;
        let Some(kind) = before.as_ref().or(after.as_ref()).map(|attributes| attributes.kind) else {
            return Ok(Vec::new());
        };
        let mut removed = old_links.difference(&new_links).map(|link| self.path_of(link));
        let mut added = new_links.difference(&old_links).map(|link| newer.path_of(link));
        let mut changes = Vec::new();
        while let (old, new) = (removed.next().transpose()?, added.next().transpose()?)
            && (old.is_some() || new.is_some())
        {
            changes.push(PathChange { old, new, kind });
        }
        if let (Some(before), Some(after)) = (before, after)
            && (changes.is_empty() || self.differs_beyond_links(newer, &before, &after)?)
        {
            let root = (lin == Lin::ROOT).then(|| Ok(Bytes::from_static(b"/")));
            for path in new_links.iter().map(|link| newer.path_of(link)).chain(root) {
                let path = Some(path?);
                changes.push(PathChange { old: path.clone(), new: path, kind });
            }
        }
        Ok(changes)
    }

    /// Returns the path of an inode's first link, or `<inode N>` if it has none.
    pub(super) fn first_path(&self, lin: Lin) -> Result<Bytes, Failure> {
        self.links(lin)?.first().map_or_else(|| Ok(format!("<inode {lin}>").into()), |link| self.path_of(link))
    }

    fn with_links(&self, lin: Lin) -> Result<(Option<Attributes>, BTreeSet<Link>), Failure> {
        match self.attributes(lin) {
            Ok(attributes) => Ok((Some(attributes), self.links(lin)?.into_iter().collect())),
            Err(Failure::Rejected(OperationError::NoInode { .. })) => Ok((None, BTreeSet::new())),
            Err(error) => Err(error),
        }
    }

    /// Returns whether more has changed than a rename or link would change.
    fn differs_beyond_links(&self, newer: &Self, before: &Attributes, after: &Attributes) -> Result<bool, Failure> {
        let lin = before.lin;
        if *after != (Attributes { nlink: after.nlink, ctime: after.ctime, revision: after.revision, ..before.clone() })
            || self.content(lin)? != newer.content(lin)?
            || self.xattrs(lin)? != newer.xattrs(lin)?
        {
            return Ok(true);
        }
        // A program may have overwritten data and then reset the modification time.
        let mut offset = (before.kind == FileKind::File).then_some(0);
        while let Some(start) = offset {
            let old = self.list_extents(lin, start, 1024)?;
            let new = newer.list_extents(lin, start, 1024)?;
            if old.extents != new.extents {
                return Ok(true);
            }
            offset = old.next.or(new.next);
        }
        Ok(false)
    }

    /// Returns the path of a link. A directory whose path exceeds `PATH_MAX` is named by its inode number.
    fn path_of(&self, (parent, name): &Link) -> Result<Bytes, Failure> {
        let directory = self.directory_path(*parent)?.unwrap_or_else(|| format!("<inode {parent}>").into());
        Ok([directory.strip_suffix(b"/").unwrap_or(&directory), b"/", name.as_bytes()].concat().into())
    }
}

impl ChangePage {
    fn step(&mut self, key: ChangedKey) {
        self.rows_read += 1;
        self.next = Some(ChangeCursor(key));
    }

    /// Clears the cursor if the page is short, and therefore the last.
    fn finish(mut self, limit: usize) -> Self {
        if usize::try_from(self.rows_read).is_ok_and(|rows| rows < limit) {
            self.next = None;
        }
        self
    }
}
