//! Applies today's permissions to a snapshot, so that closing a file also closes its earlier versions.
//!
//! An inode that still exists is checked where it is now. A removed one is checked with its final permissions, at its place in the
//! newest snapshot that has it. So is whatever has its name today, because programs save a file by replacing it.
//! The same goes for the directories above it. A file in a recycle bin counts as removed, since the bin is private.

use types::{Acl, Attributes, Export, FileKind, Lin, Name, OperationError, Revision, Subject};

use super::{DIRECTORIES_MAX, Guard, Need, Protected};
use crate::error::{Failure, unless_rejected};
use crate::fs::standby;
use crate::schema::keys::{EntryKey, Key as _};
use crate::schema::tables::{Inodes, Versioned as _};
use crate::snapshot::SnapshotTable;
use crate::storage::keepers::{NEVER, RowVersion, Walks};
use crate::storage::{ReadPoint, tree, version};

/// A component of a path whose inode no longer exists.
struct Removed {
    name: Name,
    kind: FileKind,
    need: Need,
}

impl Guard<'_> {
    /// Checks that the subject has not lost its access to an inode since the snapshot.
    pub(super) fn check_today(&self, lin: Lin, need: Need) -> Result<(), Failure> {
        if self.subject.credentials.is_root() {
            return Ok(());
        }
        let subject = Subject { skips_ancestors: false, principal: None, ..self.subject.clone() };
        let point = standby::served(self.rows)?.map_or(ReadPoint::Head, |id| ReadPoint::at(Revision(id.0)));
        let today = Guard { point, is_current: true, subject: &subject, session: None, ..self.clone() };
        Ok(unless_rejected(self.check_successors(&today, lin, need))?.ok_or(OperationError::AccessDenied { lin })?)
    }

    fn check_successors(&self, today: &Guard<'_>, mut lin: Lin, mut need: Need) -> Result<(), Failure> {
        let mut removed = Vec::new();
        let mut last = self.clone();
        while !self.is_linked(lin, today.point)? {
            last.point = last.newest_snapshot_with(lin)?;
            let inode = last.as_removed(lin, today)?;
            last.check(&inode, need)?;
            last.check_lists(&inode.attributes, need)?;
            let (parent, name) = last.link_in_export(lin)?;
            removed.push(Removed { name, kind: inode.attributes.kind, need });
            if removed.len() >= DIRECTORIES_MAX {
                return Err(OperationError::TooDeep { lin, limit: DIRECTORIES_MAX as u64 }.into());
            }
            (lin, need) = (parent, Need::Search);
        }
        today.authorize(lin, need)?;
        for Removed { name, kind, need } in removed.into_iter().rev() {
            let entry = tree::entry(self.rows, today.point, &EntryKey { parent: lin, name })?;
            let namesake = entry.map(|entry| today.inode(entry.lin)).transpose()?;
            let Some(namesake) = namesake.filter(|namesake| namesake.attributes.kind == kind) else { break };
            today.authorize_entry(&namesake, need)?;
            lin = namesake.attributes.lin;
        }
        Ok(())
    }

    /// Loads a removed inode with the permissions that it had at the end.
    fn as_removed(&self, lin: Lin, today: &Guard<'_>) -> Result<Protected, Failure> {
        let inode = self.inode(lin)?;
        if let Some(recycled) = version::<Inodes>(self.rows, today.point, &lin)?.filter(|now| now.row.nlink > 0) {
            let row = recycled.row;
            let attributes = Attributes { mode: row.mode, uid: row.uid, gid: row.gid, ..inode.attributes };
            return self.protect(&self.alias_scope(), attributes, today.xattr(lin, Acl::ACCESS)?);
        }
        let Some(last) = tree::inode(self.rows, self.point, lin)?.row.final_permissions else { return Ok(inode) };
        let attributes = Attributes { mode: last.mode, uid: last.uid, gid: last.gid, ..inode.attributes };
        self.protect(&self.alias_scope(), attributes, last.access_acl)
    }

    fn is_linked(&self, lin: Lin, point: ReadPoint) -> Result<bool, Failure> {
        self.cost.set(self.cost.get() + 1);
        let Some(row) = version::<Inodes>(self.rows, point, &lin)?.map(|inode| inode.row) else { return Ok(false) };
        let may_be_recycled = row.nlink == 1 && row.kind != FileKind::Directory;
        Ok(row.nlink > 0 && !(may_be_recycled && self.is_recycled(lin, point)?))
    }

    /// Returns whether a file is below the directory of the recycle bins, in directories that a node has created for it.
    fn is_recycled(&self, lin: Lin, point: ReadPoint) -> Result<bool, Failure> {
        let then = Guard { point, ..self.clone() };
        let mut next = tree::parent(self.rows, point, lin)?;
        while let Some(directory) = next {
            self.cost.set(self.cost.get() + 1);
            if then.xattr(directory, Export::RECYCLE_MARK)?.is_none() {
                break;
            }
            let Some((parent, name)) = tree::links(self.rows, point, directory).next().transpose()? else { break };
            if name.as_bytes() == Export::RECYCLE_BINS.as_bytes()
                && tree::inode(self.rows, point, directory)?.row.uid == 0
            {
                return Ok(true);
            }
            next = Some(parent);
        }
        Ok(false)
    }

    /// Returns the parent and name of an inode's first link inside the export.
    fn link_in_export(&self, lin: Lin) -> Result<(Lin, Name), Failure> {
        for link in tree::links(self.rows, self.point, lin).take(DIRECTORIES_MAX) {
            let (parent, name) = link?;
            if super::is_beneath(self.rows, self.point, parent, self.subject.root, self.cost)? {
                return Ok((parent, name));
            }
        }
        Err(OperationError::NoInode { lin }.into())
    }

    /// Returns the last snapshot, from this one on, in which an inode has a name. It is found by bisection, so for a file that
    /// has returned from a recycle bin it is the last before any one of its removals. A directory snapshot that does not cover
    /// the inode is skipped: that it lacks the inode says nothing.
    fn newest_snapshot_with(&self, lin: Lin) -> Result<ReadPoint, Failure> {
        let mut newest = self.point;
        let ReadPoint::At { revision, .. } = newest else { return Ok(newest) };
        let table = SnapshotTable::of(self.rows)?;
        let mut walks = Walks::default();
        let inode = RowVersion { family: Inodes::HISTORY, key: &lin.encode(), lifetime: revision.next()..NEVER };
        let keepers = table.live.keepers(self.rows, &mut walks, &inode)?;
        self.cost.set(self.cost.get() + walks.cost);
        if !keepers.is_exact {
            return Err(OperationError::AccessDenied { lin }.into());
        }
        let keepers = keepers.sorted();
        let mut unknown = keepers.as_slice();
        while let (earlier, [middle, later @ ..]) = unknown.split_at(unknown.len() / 2) {
            let point = table.get(*middle).map_or(newest, ReadPoint::of);
            if self.is_linked(lin, point)? {
                newest = point;
                unknown = later;
            } else {
                unknown = earlier;
            }
        }
        Ok(newest)
    }
}
