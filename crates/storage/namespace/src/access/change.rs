//! The permissions that each change needs.

use std::cell::Cell;
use std::sync::Arc;

use types::{
    ACQUIRED_LEASES_MAX, Append, Attributes, Change, CloneRange, Create, FileKind, LeaseMode, Lin, Name,
    OperationError, Permissions, Rename, Revision, Rewrite, Subject, Timestamp,
};

use super::{Guard, Need, Protected};
use crate::error::{Failure, unless_rejected};
use crate::schema::keys::EntryKey;
use crate::storage::{ReadPoint, Transaction, tree};

/// Checks a change, and returns it with the owner, mode and times that the subject is entitled to set.
pub fn authorize_change(tx: &mut Transaction<'_>, subject: &Subject, change: &Change) -> Result<Change, Failure> {
    let mut change = change.clone();
    let cost = Cell::new(0);
    let now = tx.client_time.unwrap_or(tx.leader_clock);
    let reader = Guard::new(&*tx, ReadPoint::Head, subject, &cost)?;
    let guard = Guard { session: tx.caller, is_change: true, ..reader };
    let mut result = guard.change(&mut change, now);
    // A lease holder has reported a logged change as successful, perhaps just before it learned of a narrower list.
    let is_logged = tx.client_time.is_some();
    if is_logged
        && matches!(result, Err(Failure::Rejected(_)))
        && let Some(former) = guard.lists.former(tx.leader_clock)
    {
        result = Guard { lists: Arc::new(former), ..guard.clone() }.change(&mut change, now);
    }
    drop(guard);
    tx.budget.charge(cost.get());
    result?;
    // Another session's unpublished block holds data that the subject has no right to read.
    let foreign =
        change.new_extents().iter().map(|new| new.extent.block).find(|block| Some(block.session) != tx.caller);
    foreign.map_or(Ok(change), |block| Err(OperationError::StaleBlock { block }.into()))
}

impl Guard<'_> {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn change(&self, change: &mut Change, now: Timestamp) -> Result<(), Failure> {
        let who = &self.subject.credentials;
        match change {
            Change::Create(create) => self.create(create),
            Change::Link { lin, parent, name } => {
                let Protected { attributes, acl } = self.authorize(*lin, Need::Attributes)?;
                self.add_entry(*parent, name)?;
                if attributes.nlink > 0 {
                    self.check_same_lists(*lin, *parent)?;
                }
                Ok(who.check_link(&attributes, acl.as_ref())?)
            }
            Change::Remove { parent, name, .. } => self.remove_entry(*parent, name).map(drop),
            Change::Rename(rename) => self.rename(rename),
            Change::SetAttributes { lin, changes } => {
                let Protected { attributes, acl } = self.modify(*lin)?;
                Ok(who.prepare_attributes(&attributes, acl.as_ref(), changes, now)?)
            }
            Change::SetXattr { lin, name, value, .. } => self.change_xattr(*lin, name, Some(&value[..])),
            Change::RemoveXattr { lin, name } => self.change_xattr(*lin, name, None),
            Change::Write { lin, mtime, .. }
            | Change::WriteInline { lin, mtime, .. }
            | Change::Patch { lin, mtime, .. }
            | Change::ClearRange { lin, mtime, .. }
            | Change::Append(Append { lin, mtime, .. }) => self.write(*lin, mtime, now),
            Change::Rewrite(Rewrite { lin, .. }) => self.rewrite(*lin),
            Change::Clone(CloneRange { from, snapshot, to, mtime, .. }) => {
                let point = snapshot.map_or(ReadPoint::Head, |id| ReadPoint::at(Revision(id.0)));
                Guard::new(self.rows, point, self.subject, self.cost)?.authorize(*from, Need::Read)?;
                self.write(*to, mtime, now)
            }
            Change::OpenHandle { lin } | Change::Lock { lin, .. } => self.authorize(*lin, Need::Open).map(drop),
            // Reported in batches that combine the reads of many users.
            Change::MarkRead { lin } => {
                let is_inside = super::is_beneath(self.rows, self.point, *lin, self.subject.root, self.cost)?;
                if is_inside { Ok(()) } else { Err(OperationError::NoInode { lin: *lin }.into()) }
            }
            Change::AcquireLeases { directories, mode } => self.retain_leasable(directories, *mode),
            // These affect only what the calling session holds.
            Change::ReserveLins { .. }
            | Change::ReleaseLeases { .. }
            | Change::CloseHandle { .. }
            | Change::Unlock { .. }
            | Change::UnpinSnapshot { .. } => Ok(()),
            // A pin would let a client block the deletion of a snapshot.
            Change::PinSnapshot { .. }
            | Change::CreateSnapshot { .. }
            | Change::DeleteSnapshot { .. }
            | Change::DropStep { .. }
            | Change::AcknowledgeFreed { .. } => Err(OperationError::NotPermitted { lin: self.subject.root }.into()),
        }
    }

    /// Removes the directories that the subject may not search or, for an exclusive lease, change.
    fn retain_leasable(&self, directories: &mut Vec<Lin>, mode: LeaseMode) -> Result<(), Failure> {
        for lin in std::mem::take(directories).into_iter().take(ACQUIRED_LEASES_MAX) {
            let checked = self.authorize(lin, Need::Search).and_then(|directory| match mode {
                LeaseMode::Shared => Ok(()),
                LeaseMode::Exclusive => self.change_entry(&directory, None),
            });
            directories.extend(unless_rejected(checked)?.map(|()| lin));
        }
        Ok(())
    }

    fn create(&self, create: &mut Create) -> Result<(), Failure> {
        let parent = match create.replace {
            true => self.replace_entry(create.parent, &create.name)?.0,
            false => self.add_entry(create.parent, &create.name)?,
        };
        Ok(self.subject.credentials.prepare_inode(&parent, &mut create.inode)?)
    }

    fn rename(&self, rename: &Rename) -> Result<(), Failure> {
        let source = self.remove_entry(rename.from_parent, &rename.from_name)?;
        let (_, target) = self.replace_entry(rename.to_parent, &rename.to_name)?;
        let exchanged = target.filter(|_| rename.mode == types::RenameMode::Exchange);
        if rename.from_parent != rename.to_parent {
            self.check_same_lists(source.attributes.lin, rename.to_parent)?;
            exchanged.iter().try_for_each(|target| self.check_same_lists(target.attributes.lin, rename.from_parent))?;
        }
        // Moving a directory to another parent changes its `..` entry.
        for moved in std::iter::once(source).chain(exchanged) {
            if moved.attributes.kind == FileKind::Directory && rename.from_parent != rename.to_parent {
                self.require(&moved, Permissions::WRITE)?;
            }
        }
        Ok(())
    }

    /// Checks the creation of a name, and returns its directory. As on Linux, `EEXIST` takes precedence over `EACCES`.
    fn add_entry(&self, parent: Lin, name: &Name) -> Result<Attributes, Failure> {
        let (directory, existing) = self.lookup(parent, name)?;
        if existing.is_some() {
            return Err(OperationError::EntryExists { parent, name: name.to_string() }.into());
        }
        self.change_entry(&directory, None)?;
        Ok(directory.attributes)
    }

    /// Checks the removal of a name, and returns its inode. As on Linux, `ENOENT` takes precedence over `EACCES`.
    fn remove_entry(&self, parent: Lin, name: &Name) -> Result<Protected, Failure> {
        let (directory, existing) = self.lookup(parent, name)?;
        let existing = existing.ok_or_else(|| OperationError::NoEntry { parent, name: name.to_string() })?;
        self.change_entry(&directory, Some(&existing))?;
        Ok(existing)
    }

    /// Checks the creation of a name that may exist, and returns its directory and its current inode.
    fn replace_entry(&self, parent: Lin, name: &Name) -> Result<(Attributes, Option<Protected>), Failure> {
        let (directory, existing) = self.lookup(parent, name)?;
        self.change_entry(&directory, existing.as_ref())?;
        Ok((directory.attributes, existing))
    }

    fn lookup(&self, parent: Lin, name: &Name) -> Result<(Protected, Option<Protected>), Failure> {
        let directory = self.authorize(parent, Need::Search)?;
        let entry = tree::entry(self.rows, self.point, &EntryKey { parent, name: name.clone() })?;
        Ok((directory, entry.map(|entry| self.inode(entry.lin)).transpose()?))
    }

    fn change_entry(&self, directory: &Protected, existing: Option<&Protected>) -> Result<(), Failure> {
        self.check_writable()?;
        self.check_lists(&directory.attributes, Need::Write)?;
        let existing = existing.map(|file| &file.attributes);
        // Otherwise an outsider could put a directory of his own in the place of one that has a list.
        if let Some(listed) = existing.filter(|file| self.lists.of(file.lin).is_some()) {
            self.check_lists(listed, Need::Write)?;
        }
        Ok(self.subject.credentials.check_entry_change(&directory.attributes, directory.acl.as_ref(), existing)?)
    }

    fn require(&self, Protected { attributes, acl }: &Protected, wanted: Permissions) -> Result<(), OperationError> {
        let is_allowed = self.subject.credentials.may(attributes, acl.as_ref(), wanted);
        if is_allowed { Ok(()) } else { Err(OperationError::AccessDenied { lin: attributes.lin }) }
    }

    /// Loads an inode whose metadata is to be changed.
    fn modify(&self, lin: Lin) -> Result<Protected, Failure> {
        let inode = self.authorize(lin, Need::Attributes)?;
        self.check_writable()?;
        self.check_lists(&inode.attributes, Need::Write)?;
        Ok(inode)
    }

    fn change_xattr(&self, lin: Lin, name: &[u8], value: Option<&[u8]>) -> Result<(), Failure> {
        let Protected { attributes, acl } = self.modify(lin)?;
        Ok(self.subject.credentials.check_xattr_change(&attributes, acl.as_ref(), name, value)?)
    }

    /// Checks a write, and discards a modification time that the subject may not set.
    fn write(&self, lin: Lin, mtime: &mut Option<Timestamp>, now: Timestamp) -> Result<(), Failure> {
        let file = self.authorize(lin, Need::Write)?.attributes;
        *mtime = mtime.filter(|time| self.subject.credentials.may_set_time(&file, *time, now));
        Ok(())
    }

    /// Only the log of release 0.4.0 has rewrites by clients.
    ///
    /// A rewrite keeps the set-ID bits and capabilities that a write would drop, and nothing verifies that it keeps the bytes. It
    /// must therefore not let a subject choose the contents of a program that runs with someone else's privileges.
    fn rewrite(&self, lin: Lin) -> Result<(), Failure> {
        let file = self.authorize(lin, Need::Write)?.attributes;
        let is_privileged = file.mode & 0o4000 != 0
            || file.mode & 0o2010 == 0o2010
            || self.xattr(lin, types::XATTR_CAPABILITY.as_bytes())?.is_some();
        match is_privileged && !self.subject.credentials.is_root() {
            true => Err(OperationError::NotPermitted { lin }.into()),
            false => Ok(()),
        }
    }
}
