//! A model of the directory tree.

mod content;
mod reading;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use types::{
    AttributeChanges, Attributes, BlockId, Change, Content, Create, Device, FileKind, Lin, Name, OperationError,
    Outcome, Removal, Rename, RenameMode, Revision, Timestamp, XattrMode,
};

pub use self::reading::read_inode;
use super::OperationResult;

type Checked<T = ()> = Result<T, OperationError>;

const UNSTAMPED: Revision = Revision(0);

/// The source of one byte of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByteSource {
    /// A block and an offset in it.
    Block(BlockId, u32),
    /// A literal byte in a tail.
    Tail(u8),
}

/// An inode with all its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inode {
    pub kind: FileKind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub atime: Timestamp,
    pub mtime: Timestamp,
    pub ctime: Timestamp,
    /// [`UNSTAMPED`] from a change until the end of its operation.
    pub revision: Revision,
    /// Directories only.
    pub entries: BTreeMap<Name, Lin>,
    /// Symbolic links only.
    pub target: Bytes,
    /// Device files only.
    pub device: Option<Device>,
    /// Inline files only.
    pub inline: Bytes,
    /// The source of each byte; `None` for holes and inline data.
    pub bytes: Vec<Option<ByteSource>>,
    pub xattrs: BTreeMap<Bytes, Bytes>,
}

/// All inodes, copy-on-write because files can be large.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tree(pub BTreeMap<Lin, Arc<Inode>>);

impl Inode {
    pub fn new(kind: FileKind, mode: u32, times: Timestamp) -> Self {
        Self {
            kind,
            mode,
            uid: 0,
            gid: 0,
            atime: times,
            mtime: times,
            ctime: times,
            revision: UNSTAMPED,
            entries: BTreeMap::new(),
            target: Bytes::new(),
            device: None,
            inline: Bytes::new(),
            bytes: Vec::new(),
            xattrs: BTreeMap::new(),
        }
    }

    /// Updates timestamps and privileges after a write.
    fn written(&mut self, mtime: Timestamp, now: Timestamp) {
        self.mtime = mtime;
        self.changed(now);
        // No export confines the histories, so writes keep the set-ID bits.
        self.xattrs.remove(b"security.capability".as_slice());
    }

    fn changed(&mut self, now: Timestamp) {
        self.ctime = now;
        self.revision = UNSTAMPED;
    }

    /// Clears the set-ID bits and capabilities.
    fn drop_privileges(&mut self) {
        let group_may_run_it = self.mode & 0o010 != 0;
        if self.kind != FileKind::Directory {
            self.mode &= if group_may_run_it { 0o1777 } else { 0o3777 };
            self.xattrs.remove(b"security.capability".as_slice());
        }
    }
}

impl Tree {
    pub fn new() -> Self {
        let root =
            Inode { revision: namespace::GENESIS, ..Inode::new(FileKind::Directory, 0o755, Timestamp::default()) };
        Self(BTreeMap::from([(Lin::ROOT, Arc::new(root))]))
    }

    /// Gives the inodes that an operation has changed its revision.
    pub fn stamp(&mut self, revision: Revision) {
        let changed = self.0.values_mut().filter(|inode| inode.revision == UNSTAMPED);
        changed.for_each(|inode| Arc::make_mut(inode).revision = revision);
    }

    pub fn inode(&self, lin: Lin) -> Checked<&Inode> {
        self.0.get(&lin).map(Arc::as_ref).ok_or(OperationError::NoInode { lin })
    }

    fn inode_mut(&mut self, lin: Lin) -> Checked<&mut Inode> {
        self.0.get_mut(&lin).map(Arc::make_mut).ok_or(OperationError::NoInode { lin })
    }

    fn directory(&mut self, lin: Lin) -> Checked<&mut Inode> {
        let inode = self.inode_mut(lin)?;
        if inode.kind == FileKind::Directory { Ok(inode) } else { Err(OperationError::NotDirectory { lin }) }
    }

    /// Fails unless the LIN is a linked directory.
    fn expect_named_directory(&mut self, lin: Lin) -> Checked {
        self.directory(lin)?;
        if self.is_named(lin) { Ok(()) } else { Err(OperationError::Unlinked { lin }) }
    }

    /// Returns whether a LIN is the root or has a link.
    pub fn is_named(&self, lin: Lin) -> bool {
        lin == Lin::ROOT || !self.links(lin).is_empty()
    }

    /// Returns a LIN's links as (parent, name).
    pub fn links(&self, lin: Lin) -> BTreeSet<(Lin, Name)> {
        let named = |(parent, inode): (&Lin, &Arc<Inode>)| {
            let entries = inode.entries.iter().filter(|(_, named)| **named == lin);
            entries.map(|(name, _)| (*parent, name.clone())).collect::<Vec<_>>()
        };
        self.0.iter().flat_map(named).collect()
    }

    pub fn attributes(&self, lin: Lin) -> Checked<Attributes> {
        let inode = self.inode(lin)?;
        let links = u32::try_from(self.links(lin).len()).unwrap();
        let subdirectories = inode.entries.values().filter(|named| self.0[named].kind == FileKind::Directory).count();
        let (nlink, size) = match inode.kind {
            FileKind::Directory if links == 0 && lin != Lin::ROOT => (0, 0),
            FileKind::Directory => (2 + u32::try_from(subdirectories).unwrap(), inode.entries.len()),
            FileKind::File => (links, inode.bytes.len()),
            FileKind::Symlink => (links, inode.target.len()),
            _ => (links, 0),
        };
        let Inode { kind, mode, uid, gid, atime, mtime, ctime, revision, .. } = *inode;
        Ok(Attributes {
            lin,
            kind,
            mode,
            uid,
            gid,
            nlink,
            size: size as u64,
            allocated: size as u64,
            atime,
            mtime,
            ctime,
            revision,
            xattrs: u32::try_from(inode.xattrs.len()).unwrap(),
        })
    }

    /// Iterates over the blocks in use, possibly with repeats.
    pub fn blocks(&self) -> impl Iterator<Item = BlockId> + '_ {
        let block = |byte: &Option<ByteSource>| match byte {
            Some(ByteSource::Block(block, _)) => Some(*block),
            Some(ByteSource::Tail(_)) | None => None,
        };
        let of_one = move |byte: &Option<ByteSource>, next: &Option<ByteSource>| block(byte) == block(next);
        let parts = self.0.values().flat_map(move |inode| inode.bytes.chunk_by(of_one));
        parts.filter_map(move |bytes| block(&bytes[0]))
    }

    /// Runs the checks that a create makes before validating content.
    pub fn prepare_create(&mut self, create: &Create) -> Checked {
        self.expect_named_directory(create.parent)?;
        if let Some(existing) = self.entry(create.parent, &create.name) {
            if !create.replace {
                return Err(exists(create.parent, &create.name));
            }
            if self.inode(existing)?.kind == FileKind::Directory {
                return Err(OperationError::IsDirectory { lin: existing });
            }
        }
        Ok(())
    }

    pub fn create(&mut self, create: &Create, revision: Revision, now: Timestamp) -> OperationResult {
        self.prepare_create(create)?;
        if self.entry(create.parent, &create.name).is_some() {
            self.unlink(create.parent, &create.name, now)?;
        }
        let new = &create.inode;
        let mut inode = Inode::new(new.kind, new.mode, now);
        (inode.uid, inode.gid) = (new.uid, new.gid);
        inode.atime = new.atime.unwrap_or(now);
        inode.mtime = new.mtime.unwrap_or(now);
        inode.target = new.target.clone();
        inode.xattrs = new.xattrs.iter().cloned().collect();
        if new.kind == FileKind::File {
            inode.bytes.resize(usize::try_from(new.size).unwrap(), None);
        }
        match &new.content {
            Content::Empty => {}
            Content::Inline(bytes) => inode.inline = bytes.clone(),
            Content::Extents(extents) => content::put_extents(&mut inode, extents),
            Content::Device(device) => inode.device = Some(*device),
        }
        let lin = create.lin.unwrap_or(Lin(revision.0));
        self.0.insert(lin, Arc::new(inode));
        self.add(create.parent, &create.name, lin, now)?;
        self.attributes(lin).map(Outcome::Inode)
    }

    pub fn change(&mut self, change: &Change, now: Timestamp) -> OperationResult {
        match change {
            Change::Link { lin, parent, name } => self.link(*lin, *parent, name, now),
            Change::Remove { parent, name, expect } => self.remove(*parent, name, *expect, now),
            Change::Rename(rename) => self.rename(rename, now).map(|()| Outcome::Done),
            Change::SetAttributes { lin, changes } => self.set_attributes(*lin, changes, now),
            Change::SetXattr { lin, name, value, mode } => {
                let inode = self.inode_mut(*lin)?;
                match (inode.xattrs.contains_key(name), mode) {
                    (true, XattrMode::Create) => {
                        return Err(OperationError::XattrExists { lin: *lin, name: printable(name) });
                    }
                    (false, XattrMode::Replace) => return Err(no_xattr(*lin, name)),
                    _ => inode.xattrs.insert(name.clone(), value.clone()),
                };
                inode.changed(now);
                Ok(Outcome::Done)
            }
            Change::RemoveXattr { lin, name } => {
                let inode = self.inode_mut(*lin)?;
                inode.xattrs.remove(name).ok_or_else(|| no_xattr(*lin, name))?;
                inode.changed(now);
                Ok(Outcome::Done)
            }
            Change::ClearRange { lin, offset, length, clearing, mtime } => {
                self.clear(*lin, (*offset, *length), *clearing, mtime.unwrap_or(now), now)
            }
            Change::Write { lin, content, mtime } => self.write(*lin, content, mtime.unwrap_or(now), now),
            Change::Patch { lin, pieces, mtime } => self.patch(*lin, pieces, mtime.unwrap_or(now), now),
            other => panic!("{other:?} is not a tree change"),
        }
    }

    fn link(&mut self, lin: Lin, parent: Lin, name: &Name, now: Timestamp) -> OperationResult {
        self.expect_named_directory(parent)?;
        let kind = self.inode(lin)?.kind;
        if self.entry(parent, name).is_some() {
            return Err(exists(parent, name));
        }
        if kind == FileKind::Directory {
            return Err(OperationError::DirectoryLink { lin });
        }
        if self.links(lin).is_empty() {
            return Err(OperationError::Unlinked { lin });
        }
        self.add(parent, name, lin, now)?;
        self.attributes(lin).map(Outcome::Inode)
    }

    fn remove(&mut self, parent: Lin, name: &Name, expect: Removal, now: Timestamp) -> OperationResult {
        let lin = self.existing(parent, name)?;
        match (expect, self.inode(lin)?.kind) {
            (Removal::NotDirectory, FileKind::Directory) => return Err(OperationError::IsDirectory { lin }),
            (Removal::Directory, kind) if kind != FileKind::Directory => {
                return Err(OperationError::NotDirectory { lin });
            }
            _ => self.unlink(parent, name, now)?,
        }
        Ok(Outcome::Done)
    }

    fn rename(&mut self, rename: &Rename, now: Timestamp) -> Checked {
        self.directory(rename.from_parent)?;
        self.expect_named_directory(rename.to_parent)?;
        let from = (rename.from_parent, &rename.from_name);
        let to = (rename.to_parent, &rename.to_name);
        let moved = self.existing(from.0, from.1)?;
        let target = self.entry(to.0, to.1);
        match (rename.mode, target) {
            (RenameMode::NoReplace, Some(_)) => return Err(exists(to.0, to.1)),
            (RenameMode::Exchange, None) => return Err(no_entry(to.0, to.1)),
            (_, Some(target)) if target == moved => return Ok(()),
            _ => {}
        }
        self.reject_cycle(moved, to.0)?;
        if let (RenameMode::Replace, Some(target)) = (rename.mode, target) {
            match (self.inode(moved)?.kind, self.inode(target)?.kind) {
                (FileKind::Directory, FileKind::Directory) => {}
                (FileKind::Directory, _) => return Err(OperationError::NotDirectory { lin: target }),
                (_, FileKind::Directory) => return Err(OperationError::IsDirectory { lin: target }),
                _ => {}
            }
        }
        match (rename.mode, target) {
            (RenameMode::Exchange, Some(target)) => {
                self.reject_cycle(target, from.0)?;
                self.take(from.0, from.1, now)?;
                self.take(to.0, to.1, now)?;
                self.add(from.0, from.1, target, now)?;
            }
            (_, Some(_)) => {
                self.unlink(to.0, to.1, now)?;
                self.take(from.0, from.1, now)?;
            }
            (_, None) => {
                self.take(from.0, from.1, now)?;
            }
        }
        self.add(to.0, to.1, moved, now)
    }

    /// Rejects moving a directory into its own subtree.
    fn reject_cycle(&self, moved: Lin, into: Lin) -> Checked {
        let mut below = BTreeSet::from([moved]);
        let mut found = 1;
        while found > 0 {
            let next = below.iter().filter_map(|lin| self.0.get(lin)).flat_map(|inode| inode.entries.values());
            let next: Vec<Lin> = next.copied().collect();
            found = next.into_iter().filter(|lin| below.insert(*lin)).count();
        }
        let directory = self.inode(moved)?.kind == FileKind::Directory;
        if directory && below.contains(&into) { Err(OperationError::Cycle { lin: moved }) } else { Ok(()) }
    }

    fn set_attributes(&mut self, lin: Lin, changes: &AttributeChanges, now: Timestamp) -> OperationResult {
        let inode = self.inode_mut(lin)?;
        if let Some(size) = changes.size {
            match inode.kind {
                FileKind::File => {}
                FileKind::Directory => return Err(OperationError::IsDirectory { lin }),
                kind => return Err(OperationError::WrongKind { lin, kind }),
            }
            let size = usize::try_from(size).unwrap();
            inode.bytes.resize(size, None);
            inode.inline.truncate(size);
            inode.written(now, now);
        }
        if changes.uid.is_some() || changes.gid.is_some() {
            inode.drop_privileges();
        }
        inode.mode = changes.mode.unwrap_or(inode.mode);
        inode.uid = changes.uid.unwrap_or(inode.uid);
        inode.gid = changes.gid.unwrap_or(inode.gid);
        inode.atime = changes.atime.unwrap_or(inode.atime);
        inode.mtime = changes.mtime.unwrap_or(inode.mtime);
        inode.changed(now);
        self.attributes(lin).map(Outcome::Inode)
    }

    pub fn file(&self, lin: Lin) -> Checked<&Inode> {
        let inode = self.inode(lin)?;
        match inode.kind {
            FileKind::File => Ok(inode),
            FileKind::Directory => Err(OperationError::IsDirectory { lin }),
            kind => Err(OperationError::WrongKind { lin, kind }),
        }
    }

    pub fn entry(&self, parent: Lin, name: &Name) -> Option<Lin> {
        self.0.get(&parent)?.entries.get(name).copied()
    }

    fn existing(&mut self, parent: Lin, name: &Name) -> Checked<Lin> {
        self.directory(parent)?;
        self.entry(parent, name).ok_or_else(|| no_entry(parent, name))
    }

    /// Adds an entry and updates the timestamps of both inodes.
    fn add(&mut self, parent: Lin, name: &Name, lin: Lin, now: Timestamp) -> Checked {
        let directory = self.directory(parent)?;
        directory.entries.insert(name.clone(), lin);
        directory.mtime = now;
        directory.changed(now);
        self.inode_mut(lin)?.changed(now);
        Ok(())
    }

    fn take(&mut self, parent: Lin, name: &Name, now: Timestamp) -> Checked<Lin> {
        let lin = self.existing(parent, name)?;
        let directory = self.directory(parent)?;
        directory.entries.remove(name);
        directory.mtime = now;
        directory.changed(now);
        self.inode_mut(lin)?.changed(now);
        Ok(lin)
    }

    fn unlink(&mut self, parent: Lin, name: &Name, now: Timestamp) -> Checked {
        let lin = self.existing(parent, name)?;
        if !self.inode(lin)?.entries.is_empty() {
            return Err(OperationError::NotEmpty { lin });
        }
        self.take(parent, name, now).map(drop)
    }

    /// Deletes inodes without links or handles.
    pub fn delete_unreferenced(&mut self, held: &BTreeSet<Lin>) {
        let named: BTreeSet<Lin> = self.0.values().flat_map(|inode| inode.entries.values().copied()).collect();
        self.0.retain(|lin, _| *lin == Lin::ROOT || named.contains(lin) || held.contains(lin));
    }
}

fn exists(parent: Lin, name: &Name) -> OperationError {
    OperationError::EntryExists { parent, name: name.to_string() }
}

fn no_entry(parent: Lin, name: &Name) -> OperationError {
    OperationError::NoEntry { parent, name: name.to_string() }
}

fn no_xattr(lin: Lin, name: &Bytes) -> OperationError {
    OperationError::NoXattr { lin, name: printable(name) }
}

fn printable(name: &Bytes) -> String {
    name.escape_ascii().to_string()
}
