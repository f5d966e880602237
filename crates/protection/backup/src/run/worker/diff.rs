//! Computes the repository rows that take an inode from the base to the snapshot.
//!
//! An inode that left the set counts as deleted, and one that entered it as new. A deleted inode needs no extent
//! tombstones. One that lives on outside the set does: it may return, and its old extents must not return with it.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is backed up")]

use std::collections::HashSet;

use control::optional;
use namespace::{Failure, StoredContent, View};
use repo::{EntryRecord, InodeRecord};
use types::{FileKind, Job, Lin, Name};

use crate::plan::{Item, Membership, Piece, Pieces, inode_record};

/// A change, which becomes one repository row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// An inode was created, modified or deleted.
    Inode {
        /// The inode.
        lin: Lin,
        /// Its attributes, or `None` if it was deleted.
        record: Option<InodeRecord>,
    },
    /// A directory entry was created, replaced or deleted.
    Entry {
        /// The directory.
        parent: Lin,
        /// The name.
        name: Name,
        /// The entry's target, or `None` if it was deleted.
        record: Option<EntryRecord>,
    },
    /// A file has a new piece.
    Piece {
        /// The file.
        lin: Lin,
        /// The file's length, which decides whether the piece is bundled.
        size: u64,
        /// The piece.
        piece: Piece,
    },
    /// No piece starts at this offset any more.
    PieceRemoved {
        /// The file.
        lin: Lin,
        /// The offset.
        offset: u64,
    },
}

/// Differences that pass through a pipeline together.
pub type Batch = Vec<Difference>;

/// Compares inodes between a job's base and its snapshot. All calls block.
pub struct Differ {
    now: Membership,
    base: Option<Membership>,
    /// Extents that the base lacks, by file and offset.
    retries: HashSet<(Lin, u64)>,
    extents_read: u64,
}

/// An inode of the set, with its sorted names in the set.
struct Member {
    record: InodeRecord,
    links: Vec<(Lin, Name)>,
    content: StoredContent,
}

impl Differ {
    /// Creates a differ. Without a base, everything is new. The extents in `retries` (file and offset), which the base
    /// could not read, always count as new.
    pub fn new(now: Membership, base: Option<Membership>, retries: &[(Lin, u64)]) -> Self {
        Self { now, base, retries: retries.iter().copied().collect(), extents_read: 0 }
    }

    /// Returns the number of extents read, in both snapshots, since the last call.
    pub fn take_extents_read(&mut self) -> u64 {
        std::mem::take(&mut self.extents_read)
    }

    /// Switches to a newer view of the job's snapshots (see [`Membership::renew`]).
    ///
    /// # Errors
    /// A snapshot was deleted, which means that the job has finished.
    pub fn renew(&mut self, view: &View, job: &Job) -> Result<(), Failure> {
        self.now.renew(view.at(job.snapshot)?);
        if let Some((base, snapshot)) = self.base.as_mut().zip(job.base_snapshot) {
            base.renew(view.at(snapshot)?);
        }
        Ok(())
    }

    /// Announces the items that will be compared next.
    pub fn read_ahead(&mut self, items: &[Item]) {
        for set in std::iter::once(&mut self.now).chain(&mut self.base) {
            set.read_ahead(items.iter().map(|item| item.lin));
        }
    }

    /// Passes an item's differences to `emit`, with pieces in offset order.
    pub fn diff<E: From<Failure>>(
        &mut self,
        item: Item,
        emit: &mut impl FnMut(Difference) -> Result<(), E>,
    ) -> Result<(), E> {
        let lin = item.lin;
        let now = member(&mut self.now, item)?;
        let before = self.base.as_mut().map_or(Ok(None), |base| member(base, item))?;
        if item.has_metadata() {
            self.metadata(lin, before.as_ref(), now.as_ref(), emit)?;
        }
        let is_deleted = now.is_none() && optional(self.now.view().attributes(lin))?.is_none();
        if is_deleted {
            return Ok(());
        }
        let size = now.as_ref().map_or(0, |member| member.record.size);
        let mut now = pieces(self.now.view(), now, item);
        let mut before = pieces(self.base.as_ref().unwrap_or(&self.now).view(), before, item);
        // Merge the old and new pieces by offset.
        loop {
            let next = now.peek()?.map(Piece::offset);
            let is_removed = |old: &u64| next.is_none_or(|next| *old < next);
            while let Some(offset) = before.peek()?.map(Piece::offset).filter(is_removed) {
                before.take()?;
                emit(Difference::PieceRemoved { lin, offset })?;
            }
            let Some(piece) = now.take()? else { break };
            let old = if before.peek()?.map(Piece::offset) == next { before.take()? } else { None };
            if old.as_ref() != Some(&piece) || self.retries.contains(&(lin, piece.offset())) {
                emit(Difference::Piece { lin, size, piece })?;
            }
        }
        self.extents_read += before.rows_read() + now.rows_read();
        Ok(())
    }

    fn metadata<E: From<Failure>>(
        &mut self,
        lin: Lin,
        before: Option<&Member>,
        now: Option<&Member>,
        emit: &mut impl FnMut(Difference) -> Result<(), E>,
    ) -> Result<(), E> {
        let record_before = before.map(|member| &member.record);
        let record_now = now.map(|member| &member.record);
        if record_before != record_now {
            emit(Difference::Inode { lin, record: record_now.cloned() })?;
        }
        let links_before = links(before);
        let links_now = links(now);
        for (parent, name) in links_before.iter().filter(|link| links_now.binary_search(link).is_err()) {
            if !self.is_reused(*parent, name)? {
                emit(Difference::Entry { parent: *parent, name: name.clone(), record: None })?;
            }
        }
        let Some(kind) = record_now.map(|record| record.kind) else { return Ok(()) };
        for (parent, name) in links_now.iter().filter(|link| links_before.binary_search(link).is_err()) {
            emit(Difference::Entry { parent: *parent, name: name.clone(), record: Some(EntryRecord { lin, kind }) })?;
        }
        Ok(())
    }

    /// Returns whether the name now refers to another inode. That inode's row replaces the old one, and a tombstone in
    /// the same epoch would contradict it.
    fn is_reused(&mut self, parent: Lin, name: &Name) -> Result<bool, Failure> {
        if self.now.scope(parent)?.is_outside() {
            return Ok(false);
        }
        let entry = optional(self.now.view().lookup(parent, name))?;
        entry.map_or(Ok(false), |entry| self.now.contains_entry(parent, name, entry.lin))
    }
}

fn links(member: Option<&Member>) -> &[(Lin, Name)] {
    member.map_or(&[], |member| &member.links)
}

/// A file may have thousands of items, so those without its metadata get one name and no extended attributes.
fn member(set: &mut Membership, item: Item) -> Result<Option<Member>, Failure> {
    let lin = item.lin;
    let Some(file) = optional(set.view().file(lin))? else { return Ok(None) };
    let attributes = &file.attributes;
    let links = if item.has_metadata() { set.links_of(attributes)? } else { Vec::from_iter(set.first_link(lin)?) };
    if links.is_empty() && lin != Lin::ROOT {
        return Ok(None);
    }
    let nlink = match attributes.kind {
        FileKind::Directory if set.contains_all_entries(lin)? => attributes.nlink,
        // Counting the included entries would cost a scan of the directory for every change in it.
        FileKind::Directory => InodeRecord::UNCOUNTED,
        FileKind::File
        | FileKind::Symlink
        | FileKind::Pipe
        | FileKind::Socket
        | FileKind::CharDevice
        | FileKind::BlockDevice => u32::try_from(links.len()).unwrap_or(u32::MAX),
    };
    let xattrs = if item.has_metadata() && attributes.xattrs > 0 { set.view().xattrs(lin)? } else { Vec::new() };
    let record = InodeRecord { nlink, ..inode_record(&file, xattrs) };
    Ok(Some(Member { record, links, content: file.content }))
}

fn pieces(view: &View, member: Option<Member>, item: Item) -> Pieces {
    Pieces::of_content(view, item, member.map_or(StoredContent::Nothing, |member| member.content))
}
