//! Naming and creating conflict copies.

use std::collections::HashSet;

use client::{ClientError, Parts, Session};
use types::{
    Acl, Append, Change, Content, Create, ErrorKind, FileKind, Lin, Name, NewInode, OperationError, Timestamp,
};
use wire::{ErrorCode, Requester};

use super::COLLISIONS_MAX;
use super::guard::unless_refused;
use super::plan::{Kind, conflict_name, make_private};
use crate::fail_stop::{Location, utc_label};
use crate::lease::tree::Entry;
use crate::log::queue::{Body, Link, Record};
use crate::log::sender::ACTION;
use crate::{Result, Vfs};

/// A conflict copy that is yet to be made.
pub struct NewCopy {
    /// The file whose current content it starts with.
    pub source: Option<Lin>,
    /// Has the name and the modification time of the original.
    pub create: Create,
}

impl NewCopy {
    /// Creates the copy under a free conflict name. `time` identifies it, in case the response to an earlier call was lost.
    pub async fn make(&self, session: &Session, time: Timestamp) -> Result<(Lin, Link), ClientError> {
        let mut collisions = 0;
        loop {
            let name = conflict_name(&self.create.name, &conflict_tag(time), collisions);
            let link = Link { parent: self.create.parent, name: name.clone() };
            let mut create = Create { name, ..self.create.clone() };
            create.inode.mtime = Some(time);
            let created = match self.source {
                Some(source) => session.clone_file(source, None, create).await,
                None => session.execute_on_inode(ACTION, Change::Create(create)).await,
            };
            match created {
                Err(error) if error.code() == ErrorCode::EntryExists && collisions < COLLISIONS_MAX => collisions += 1,
                result => return Ok((result?.lin, link)),
            }
            let found = session.client().lookup(link.parent, std::slice::from_ref(&link.name), None).await?.pop();
            if let Some(earlier) = found.filter(|file| file.mtime == time) {
                return Ok((earlier.lin, link));
            }
        }
    }
}

impl Vfs {
    /// Clones a file under a conflict name outside a replay, and reports the conflict. Returns the copy.
    pub(crate) async fn create_conflict_copy(&self, lin: Lin) -> Result<Lin> {
        let new = &self.after_log(|session| async move { self.describe_copy(&session, lin).await }).await?;
        let time = self.now();
        let stamp = self.attributes.stamp();
        let made = self.after_log(|session| async move { new.make(&session, time).await }).await;
        self.invalidate_attributes(new.create.parent);
        let (copy, link) = made.inspect_err(|_| self.local.lock().forget_lease(new.create.parent))?;
        self.replace_entry(link.parent, &link.name, stamp, Ok(Entry::Present { lin: copy, kind: FileKind::File }));
        self.local.lock().losses.record_conflict(Requester::current().as_ref().and_then(Requester::user));
        self.report_conflict(Location::new(copy, Some(link), Requester::current()), "");
        Ok(copy)
    }

    /// Describes a private directory that stands in for one that is gone, in its nearest known ancestor that remains. Returns `None`
    /// if the directory exists. Anything less private could expose what the removed directories have protected.
    pub(super) async fn describe_substitute(&self, directory: Lin, uid: u32) -> Result<Option<NewCopy>, ClientError> {
        let mut gone = HashSet::new();
        let mut parent = directory;
        while parent != self.root() && !gone.contains(&parent) {
            match self.client.links(parent, None).await {
                Ok(links) if !links.is_empty() => break,
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => gone.insert(parent),
            };
            parent = self.former_link(parent).map_or(self.root(), |(link, _)| link.parent);
        }
        let name = self.former_link(directory).map(|(link, _)| link.name);
        let name = name.or_else(|| Name::new(format!("inode-{directory}")).ok()).filter(|_| !gone.is_empty());
        let inode = NewInode { uid, ..NewInode::new(FileKind::Directory, 0o700) };
        Ok(name.map(|name| NewCopy { source: None, create: Create::new(parent, name, inode) }))
    }

    /// Describes a copy with the directory, owner and permissions of a file. If the file is gone, the copy is empty and private.
    pub(super) async fn describe_copy(&self, session: &Session, lin: Lin) -> Result<NewCopy, ClientError> {
        let former = self.former_link(lin);
        let original = match session.client().describe(lin, Parts { xattrs: true, content: false }, None).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let (Link { parent, name }, uid) = former.ok_or(error)?;
                let inode = NewInode { uid, ..NewInode::new(FileKind::File, 0o600) };
                return Ok(NewCopy { source: None, create: Create::new(parent, name, inode) });
            }
            result => result?,
        };
        let link = session.client().links(lin, None).await?.pop();
        let link = link.and_then(|(parent, name)| Some(Link { parent, name: Name::new(name).ok()? }));
        let Some(Link { parent, name }) = link.or(former.map(|(link, _)| link)) else {
            return Err(ClientError::Rejected { action: ACTION, failure: OperationError::NoInode { lin }.into() });
        };
        let mut inode = NewInode {
            uid: original.attributes.uid,
            gid: original.attributes.gid,
            mtime: Some(original.attributes.mtime),
            xattrs: original.xattrs.into_iter().filter(|(name, _)| name == Acl::ACCESS).collect(),
            ..NewInode::new(FileKind::File, original.attributes.mode & 0o777)
        };
        // The cluster would give the copy one of the user's groups instead, and with it the rights of the file's group.
        let changes_group = self.credentials().is_some_and(|who| !who.is_root() && !who.is_in_group(inode.gid));
        if changes_group && (inode.mode >> 3) & 0o7 != inode.mode & 0o7 {
            make_private(&mut inode);
        }
        Ok(NewCopy { source: Some(lin), create: Create::new(parent, name, inode) })
    }
}

impl super::Replay {
    /// Returns whether any remaining step changes a file's data.
    pub(super) fn will_write(&self, lin: Lin) -> bool {
        let mut records = self.steps.iter().map(|step| &step.record);
        records.any(|record| record.lin() == lin && matches!(Kind::of(record), Kind::Write | Kind::Truncate))
    }

    /// Skips the first step, a rename or a link, and leaves a conflict copy at its destination. The program believes the file to
    /// be there, and may go on to remove or reuse the old name.
    pub(super) async fn skip_move(&mut self) -> Result<(), ClientError> {
        let Some(first) = self.steps.front().map(|step| step.record.clone()) else { return Ok(()) };
        let mut of_file = self.steps.iter().map(|step| &step.record).filter(|record| record.lin() == first.lin());
        let is_temporary = of_file.any(|record| record.removed_link() == first.added_link());
        if self.will_write(first.lin()) {
            // The copy that takes those writes makes the move instead.
            self.plan.note_skipped(&first);
            return self.copy().await;
        }
        if !is_temporary {
            self.copy_to_destination(first).await?;
        }
        self.settle(super::Action::Skip);
        Ok(())
    }

    /// What cannot be copied, such as a directory, is protected under its old name instead.
    async fn copy_to_destination(&mut self, first: Record) -> Result<(), ClientError> {
        let Some(Link { parent, name }) = first.added_link() else { return Ok(()) };
        let new = unless_refused(self.vfs.describe_copy(&self.session, first.lin()).await)?;
        let Some(mut new) = new.filter(|new| new.source.is_some()) else { return Ok(()) };
        let origin = Link { parent: new.create.parent, name: std::mem::replace(&mut new.create.name, name) };
        new.create.parent = parent;
        // The file's directory may protect what another client has written since.
        if self.plan.saves_privately || origin.parent != parent {
            make_private(&mut new.create.inode);
        }
        match unless_refused(new.make(&self.session, *self.copy_time.get_or_insert(self.vfs.now())).await)? {
            Some((copy, link)) => self.vfs.report_conflict(Location::new(copy, Some(link), first.requester), ""),
            None => self.vfs.local.lock().lost_names.protect(origin),
        }
        Ok(())
    }
}

/// Returns the host and the time, for conflict names.
pub fn conflict_tag(time: Timestamp) -> String {
    let host = rustix::system::uname().nodename().to_string_lossy().replace(['/', char::REPLACEMENT_CHARACTER], "-");
    format!("{host}-{}", utc_label(time))
}

/// Turns a write of consecutive bytes into an append of them.
pub fn into_append(write: Change) -> Change {
    match write {
        Change::Patch { lin, pieces, mtime } => {
            let bytes: Vec<u8> = pieces.into_iter().flat_map(|piece| piece.bytes).collect();
            Change::Append(Append { lin, content: Content::Inline(bytes.into()), mtime })
        }
        Change::Write { lin, content: Content::Extents(mut extents), mtime } => {
            let start = extents.iter().map(|new| new.extent.offset).min().unwrap_or(0);
            extents.iter_mut().for_each(|new| new.extent.offset -= start);
            Change::Append(Append { lin, content: Content::Extents(extents), mtime })
        }
        Change::Create(_)
        | Change::Link { .. }
        | Change::Remove { .. }
        | Change::Rename(_)
        | Change::SetAttributes { .. }
        | Change::SetXattr { .. }
        | Change::RemoveXattr { .. }
        | Change::Write { .. }
        | Change::CreateSnapshot { .. }
        | Change::DeleteSnapshot { .. }
        | Change::DropStep { .. }
        | Change::AcknowledgeFreed { .. }
        | Change::ClearRange { .. }
        | Change::Clone(_)
        | Change::OpenHandle { .. }
        | Change::CloseHandle { .. }
        | Change::Append(_)
        | Change::Rewrite(_)
        | Change::Lock { .. }
        | Change::Unlock { .. }
        | Change::PinSnapshot { .. }
        | Change::UnpinSnapshot { .. }
        | Change::WriteInline { .. }
        | Change::ReserveLins { .. }
        | Change::AcquireLeases { .. }
        | Change::ReleaseLeases { .. }
        | Change::MarkRead { .. } => write,
    }
}

/// Makes a record change `copy` instead of `original`. Returns whether it concerns that file.
pub fn redirect(record: &mut Record, original: Lin, copy: Lin) -> bool {
    if matches!(Kind::of(record), Kind::Lock | Kind::Handle) || !record.affected.contains(&original) {
        return false;
    }
    record.affected.iter_mut().filter(|lin| **lin == original).for_each(|lin| *lin = copy);
    match &mut record.body {
        Body::Write(update) => {
            update.lin = copy;
            update.created_in = None;
        }
        Body::Change(Change::SetAttributes { lin, .. } | Change::SetXattr { lin, .. } | Change::Link { lin, .. }) => {
            *lin = copy
        }
        Body::Change(_) => {}
    }
    true
}
