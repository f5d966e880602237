//! Compares a backup with the files that it overwrites.
//!
//! Directories are matched by name and kept. Any other entry that differs is replaced, never changed in place, because it may
//! have links outside the path. A file that cannot be read differs, whatever its digests say. All functions block. Memory grows with the hard-linked files.

use backup::{Item, Pieces};
use namespace::{StoredContent, View};
use repo::{InodeRecord, KeyedDigest, WriterKeys};
use serde::{Deserialize, Serialize};
use types::{Account, Attributes, FileKind, Lin, Name, Revision};

use crate::in_place::{Difference, Findings, lookup, quotas_in};
use crate::{Result, Unreadable};

/// A path in the cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    /// Empty for the root directory.
    path: String,
    /// The inode that has it now.
    pub inode: Option<Lin>,
    /// The directory quotas that cover it.
    quotas: Vec<Account>,
}

impl Place {
    pub fn memory_size(&self) -> usize {
        size_of::<Self>() + self.path.len() + size_of_val(&*self.quotas)
    }

    fn path(&self) -> &str {
        if self.path.is_empty() { "/" } else { &self.path }
    }
}

/// A directory whose entries are compared.
pub struct Parent(Place);

/// A hash of a file's extents. Files with the same one have the same content, which size and mtime cannot prove.
#[derive(Default)]
pub struct ContentHash {
    hasher: blake3::Hasher,
    /// The length of the extents.
    bytes: u64,
}

impl ContentHash {
    pub fn add(&mut self, offset: u64, length: u64, digest: &KeyedDigest, block_offset: u32) {
        self.hasher.update(&offset.to_be_bytes()).update(&length.to_be_bytes());
        self.hasher.update(&digest.0).update(&block_offset.to_be_bytes());
        self.bytes = self.bytes.saturating_add(length);
    }
}

/// The files in the cluster, and how the restore changes them.
pub struct Existing {
    pub view: View,
    pub keys: WriterKeys,
    /// The revision of the backup's snapshot, if this cluster took it.
    pub backed_up: Option<Revision>,
    /// `None` if the job's comparison has found all files readable that equal the backup.
    pub unreadable: Option<Unreadable>,
    /// Whether the restore only adds what is missing.
    pub is_kept: bool,
    pub findings: Findings,
}

impl Existing {
    /// Finds the destination, without following symbolic links.
    pub fn destination(&mut self, names: &[Name]) -> Result<Place> {
        let mut place = Place { path: String::new(), inode: Some(Lin::ROOT), quotas: Vec::new() };
        for name in names {
            place = self.entry(&self.enter(place)?, name)?;
        }
        self.findings.differences.is_missing = place.inode.is_none();
        Ok(place)
    }

    pub fn enter(&self, place: Place) -> Result<Parent> {
        let inode = self.directory_at(&place)?.map(|directory| directory.lin);
        Ok(Parent(Place { inode, quotas: quotas_in(&self.view, inode, &place.quotas)?, ..place }))
    }

    pub fn entry(&self, Parent(parent): &Parent, name: &Name) -> Result<Place> {
        let inode = parent.inode.map(|lin| lookup(&self.view, lin, name)).transpose()?.flatten();
        let path = format!("{}/{}", parent.path, String::from_utf8_lossy(name.as_bytes()));
        Ok(Place { path, inode, quotas: parent.quotas.clone() })
    }

    /// Returns whether the restore leaves out an entry of the backup, with all below it, because its place is taken.
    pub fn skips(&self, place: &Place, kind: FileKind) -> Result<bool> {
        let is_taken = self.is_kept && place.inode.is_some();
        Ok(is_taken && (kind != FileKind::Directory || self.directory_at(place)?.is_none()))
    }

    /// Returns the directory at `place` and whether it needs the metadata of `saved`, or `None` if one must be created.
    pub fn keep_directory(&mut self, place: &Place, saved: &InodeRecord) -> Result<Option<(Lin, bool)>> {
        let Some(found) = self.directory_at(place)? else {
            self.replace(std::slice::from_ref(place), saved)?;
            return Ok(None);
        };
        let differs = !self.is_kept && !self.has_same_metadata(&found, saved)?;
        if differs {
            self.findings.update_directory(place.path(), &saved.attributes(found.lin), &found);
        }
        Ok(Some((found.lin, differs)))
    }

    /// Returns whether all `places` are names of one file that equals `saved`, the backup's inode `source`. `content` is `None` if
    /// the backup lacks it.
    pub fn keep_file(
        &mut self,
        places: &[Place],
        source: Lin,
        saved: &InodeRecord,
        content: Option<&ContentHash>,
    ) -> Result<bool> {
        let first = places.first().and_then(|place| place.inode);
        if let Some((lin, content)) = first.filter(|_| places.iter().all(|place| place.inode == first)).zip(content) {
            let found = self.view.attributes(lin)?;
            if self.has_same_metadata(&found, saved)?
                && self.has_same_content(&found, source, saved, content)?
                && self.check_readable(lin)?
                && self.findings.keep(&found)
            {
                return Ok(true);
            }
        }
        self.replace(places, saved)?;
        Ok(false)
    }

    /// Returns whether a file can be read, and counts it if not.
    fn check_readable(&mut self, lin: Lin) -> Result<bool> {
        let Some(unreadable) = &self.unreadable else { return Ok(true) };
        let is_affected = unreadable.affects(&self.view, lin)?;
        self.findings.differences.unreadable += u64::from(is_affected);
        Ok(!is_affected)
    }

    /// Records that a new inode gets these names.
    fn replace(&mut self, places: &[Place], saved: &InodeRecord) -> Result<()> {
        for place in places {
            let found = place.inode.map(|lin| self.view.attributes(lin)).transpose()?;
            let difference = if found.is_some() { Difference::Modified } else { Difference::Added };
            self.findings.differences.record(difference, place.path());
            if let Some(found) = found.filter(|found| found.kind != FileKind::Directory) {
                self.findings.growth.unlink(&found, &place.quotas);
            }
        }
        let quotas = places.first().map_or(&[][..], |place| &place.quotas);
        self.findings.growth.add(&saved.attributes(Lin::default()), quotas);
        Ok(())
    }

    fn directory_at(&self, place: &Place) -> Result<Option<Attributes>> {
        let found = place.inode.map(|lin| self.view.attributes(lin)).transpose()?;
        Ok(found.filter(|found| found.kind == FileKind::Directory))
    }

    fn has_same_metadata(&self, found: &Attributes, saved: &InodeRecord) -> Result<bool> {
        Ok(found.is_like(&saved.attributes(found.lin))
            && ((found.xattrs == 0 && saved.xattrs.is_empty()) || self.view.xattrs(found.lin)? == saved.xattrs))
    }

    /// Returns whether the defragmenter, and nothing else, has changed a file since the backup. Revisions alone cannot tell,
    /// because reverted metadata uses them again.
    fn is_only_rewritten(&self, found: &Attributes, source: Lin, saved: &InodeRecord) -> Result<bool> {
        let Some(backed_up) = self.backed_up.filter(|backed_up| found.revision > *backed_up) else { return Ok(false) };
        Ok(found.lin == source && found.ctime == saved.ctime && self.view.is_unmodified_since(source, backed_up)?)
    }

    fn has_same_content(
        &self,
        found: &Attributes,
        source: Lin,
        saved: &InodeRecord,
        content: &ContentHash,
    ) -> Result<bool> {
        let mut pieces = match self.view.content(found.lin)? {
            StoredContent::Target(target) => return Ok(target == saved.target),
            StoredContent::Device(device) => return Ok(Some(device) == saved.device()),
            StoredContent::Nothing | StoredContent::Entries => return Ok(true),
            data @ (StoredContent::Inline(_) | StoredContent::Extents) => {
                Pieces::of_content(&self.view, Item::whole(found.lin), data)
            }
        };
        let mut hash = ContentHash::default();
        while let Some(piece) = pieces.take()? {
            let (length, digest, block_offset) = backup::piece_fingerprint(&piece, &self.keys);
            hash.add(piece.offset(), length, &digest, block_offset);
        }
        Ok(hash.hasher.finalize() == content.hasher.finalize()
            || (hash.bytes == content.bytes && self.is_only_rewritten(found, source, saved)?))
    }
}
