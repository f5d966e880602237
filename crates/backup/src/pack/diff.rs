//! Computes the repository rows that take an inode from the base to the snapshot.
//!
//! An inode that left the set counts as deleted, and one that entered it as new. A deleted inode needs no extent
//! tombstones. One that lives on outside the set does: it may return, and its old extents must not return with it.

use std::collections::HashSet;

use namespace::{Failure, StoredContent, View};
use repo::{EntryRecord, InodeRecord};
use types::{FileKind, Job, Lin, Name};

use super::{Piece, Pieces};
use crate::plan::Item;
use crate::set::{Membership, if_there};

/// A difference, which becomes a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// The inode is new or has other attributes; `None` if it is gone.
    Inode {
        /// Which.
        lin: Lin,
        /// Its attributes.
        record: Option<InodeRecord>,
    },
    /// A name is new or stands for something else; `None` if it is gone.
    Entry {
        /// The directory.
        parent: Lin,
        /// The name.
        name: Name,
        /// What it stands for.
        record: Option<EntryRecord>,
    },
    /// A piece of a file is new.
    Piece {
        /// The file.
        lin: Lin,
        /// The file's length, which decides whether the piece is bundled.
        size: u64,
        /// The piece.
        piece: Piece,
    },
    /// No piece begins at that offset any more.
    PieceGone {
        /// The file.
        lin: Lin,
        /// The offset.
        offset: u64,
    },
}

/// Compares LINs between the base of a job and its snapshot. Its calls block.
pub struct Differ {
    now: Membership,
    base: Option<Membership>,
    /// Extents that the base lacks, by file and offset.
    retries: HashSet<(Lin, u64)>,
}

/// An inode of the set, with its names in the set.
struct Member {
    record: InodeRecord,
    links: Vec<(Lin, Name)>,
}

impl Differ {
    /// Compares the set at the snapshot with the set at the base; without a base everything is new. So are
    /// `retries`, the extents (file and offset) that the base could not read.
    #[must_use]
    pub fn new(now: Membership, base: Option<Membership>, retries: &[(Lin, u64)]) -> Self {
        Self { now, base, retries: retries.iter().copied().collect() }
    }

    /// Goes on with a newer view of the job's snapshots (see [`Membership::renew`]).
    ///
    /// # Errors
    /// A snapshot is gone: the job has ended.
    pub fn renew(&mut self, view: &View, job: &Job) -> Result<(), Failure> {
        self.now.renew(view.at(job.snapshot)?);
        if let Some((base, snapshot)) = self.base.as_mut().zip(job.base_snapshot) {
            base.renew(view.at(snapshot)?);
        }
        Ok(())
    }

    /// Gives the differences of an item to `emit`, the pieces in the order of their offsets.
    ///
    /// # Errors
    /// Those of `emit`, or the store failed.
    pub fn diff<E: From<Failure>>(
        &mut self,
        item: Item,
        emit: &mut impl FnMut(Difference) -> Result<(), E>,
    ) -> Result<(), E> {
        let lin = item.lin;
        let now = member(&mut self.now, lin)?;
        let before = match &mut self.base {
            Some(base) => member(base, lin)?,
            None => None,
        };
        if item.has_metadata() {
            self.metadata(lin, before.as_ref(), now.as_ref(), emit)?;
        }
        let gone_for_good = now.is_none() && if_there(self.now.view().attributes(lin))?.is_none();
        if gone_for_good {
            return Ok(());
        }
        let size = now.as_ref().map_or(0, |member| member.record.size);
        let mut now = pieces(self.now.view(), now.as_ref(), item)?;
        let mut before = match &self.base {
            Some(base) => pieces(base.view(), before.as_ref(), item)?,
            None => Pieces::none(self.now.view(), lin),
        };
        content(lin, size, &mut before, &mut now, &self.retries, emit)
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
        let (links_before, links_now) = (links(before), links(now));
        for (parent, name) in links_before.iter().filter(|link| !links_now.contains(link)) {
            if !self.is_taken(*parent, name)? {
                emit(Difference::Entry { parent: *parent, name: name.clone(), record: None })?;
            }
        }
        let Some(kind) = record_now.map(|record| record.kind) else { return Ok(()) };
        for (parent, name) in links_now.iter().filter(|link| !links_before.contains(link)) {
            emit(Difference::Entry { parent: *parent, name: name.clone(), record: Some(EntryRecord { lin, kind }) })?;
        }
        Ok(())
    }

    /// Whether the name stands for something else now. That LIN's row then replaces the old one; a row that says the
    /// name is gone would contradict it within one epoch.
    fn is_taken(&mut self, parent: Lin, name: &Name) -> Result<bool, Failure> {
        if self.now.scope(parent)?.is_outside() {
            return Ok(false);
        }
        let entry = if_there(self.now.view().lookup(parent, name))?;
        entry.map_or(Ok(false), |entry| self.now.holds_entry(parent, name, entry.lin))
    }
}

fn links(member: Option<&Member>) -> &[(Lin, Name)] {
    member.map_or(&[], |member| &member.links)
}

fn member(set: &mut Membership, lin: Lin) -> Result<Option<Member>, Failure> {
    let links = set.links(lin)?;
    if links.is_empty() && lin != Lin::ROOT {
        return Ok(None);
    }
    let file = set.view().file(lin)?;
    let attributes = file.attributes;
    let nlink = match attributes.kind {
        FileKind::Directory if set.holds_all_entries(lin)? => attributes.nlink,
        // Counting the included entries would cost a scan of the directory for every change in it.
        FileKind::Directory => InodeRecord::UNCOUNTED,
        _ => u32::try_from(links.len()).unwrap_or(u32::MAX),
    };
    let target = match file.content {
        StoredContent::Target(target) => target,
        StoredContent::Device(device) => device.to_string().into(),
        _ => bytes::Bytes::new(),
    };
    let record = InodeRecord {
        kind: attributes.kind,
        mode: attributes.mode,
        uid: attributes.uid,
        gid: attributes.gid,
        nlink,
        size: attributes.size,
        atime: attributes.atime,
        mtime: attributes.mtime,
        ctime: attributes.ctime,
        target,
        xattrs: set.view().xattrs(lin)?,
    };
    Ok(Some(Member { record, links }))
}

fn pieces(view: &View, member: Option<&Member>, item: Item) -> Result<Pieces, Failure> {
    match member {
        Some(member) if member.record.kind == FileKind::File => Pieces::new(view, item),
        _ => Ok(Pieces::none(view, item.lin)),
    }
}

/// Merges the pieces of both moments by offset.
fn content<E: From<Failure>>(
    lin: Lin,
    size: u64,
    before: &mut Pieces,
    now: &mut Pieces,
    retries: &HashSet<(Lin, u64)>,
    emit: &mut impl FnMut(Difference) -> Result<(), E>,
) -> Result<(), E> {
    loop {
        let next_before = before.peek()?.map(Piece::offset);
        let Some(piece) = now.peek()? else {
            let Some(offset) = next_before else { return Ok(()) };
            before.take()?;
            emit(Difference::PieceGone { lin, offset })?;
            continue;
        };
        let offset = piece.offset();
        if let Some(gone) = next_before.filter(|&gone| gone < offset) {
            before.take()?;
            emit(Difference::PieceGone { lin, offset: gone })?;
            continue;
        }
        let same_place = next_before == Some(offset);
        let old = if same_place { before.take()? } else { None };
        if let Some(piece) = now.take()?.filter(|piece| old.as_ref() != Some(piece) || retries.contains(&(lin, offset)))
        {
            emit(Difference::Piece { lin, size, piece })?;
        }
    }
}
