//! Paths and listings with the permissions of a link's creator.
//!
//! A path is a list of [`Name`]s, which excludes `.`, `..` and `/`. Each is looked up among the stored entries of a directory,
//! so symbolic links are not followed and `.snapshot` does not exist. One view serves all lookups, so no rename comes between.
//! What a mount may have changed without telling the cluster yet fails with [`OperationError::Leased`], for the caller to recall.

use std::collections::BTreeSet;

use namespace::{Accessor, Failure, File, Need, View};
use types::{Acl, Attributes, Export, FileKind, Grant, Lin, Name, OperationError, Permissions, Subject};

use crate::link::{Confinement, unless_rejected};

/// The entries that one page examines.
const PAGE_ENTRIES: usize = 200;

/// Reads one view, and finds only what each of its subjects may read.
pub struct Reader<'a> {
    pub view: &'a View,
    /// The directory to which the subjects are confined.
    pub root: Lin,
    /// There is at least one.
    subjects: Vec<Subject>,
    /// Whether the subjects stand for all users of an export.
    is_common: bool,
}

/// One page of a directory.
pub struct Listing {
    /// The files and directories that can be read.
    pub entries: Vec<(Name, Attributes)>,
    /// The name after which the next page begins, if there is one.
    pub next: Option<Name>,
}

impl<'a> Reader<'a> {
    /// Returns `None` without subjects.
    pub fn new(view: &'a View, subjects: Vec<Subject>, confinement: Option<&Confinement>) -> Option<Self> {
        let is_common = confinement.is_some_and(|confinement| confinement.readers.is_some());
        Some(Self { view, root: subjects.first()?.root, subjects, is_common })
    }

    /// Checks that an inode is inside the subject's export, reachable by path, and readable.
    pub fn check_root(&self, root: &Attributes) -> Result<(), Failure> {
        self.subjects.iter().try_for_each(|subject| self.view.authorize(subject, root.lin, Need::Attributes))?;
        let mut above = if self.is_common { self.view.links_of(root)? } else { Vec::new() };
        let mut seen = BTreeSet::from([self.root]);
        while let Some((directory, _)) = above.pop().filter(|_| root.lin != self.root) {
            if seen.insert(directory) {
                self.check_common(directory, Permissions::EXECUTE)?;
                above.extend(self.view.links(directory)?);
            }
        }
        self.check_readable(root)
    }

    /// Returns the readable file or directory at a path beneath `root`.
    pub fn resolve(&self, root: Lin, path: &[Name]) -> Result<File, Failure> {
        let mut lin = root;
        for name in path {
            self.check_leases([lin])?;
            self.subjects.iter().try_for_each(|subject| self.view.authorize_entry(subject, lin, Need::Search))?;
            self.check_common(lin, Permissions::EXECUTE)?;
            lin = self.view.lookup(lin, name)?.lin;
        }
        self.check_leases([lin])?;
        let file = self.view.file(lin)?;
        self.check_readable(&file.attributes)?;
        Ok(file)
    }

    /// Lists a directory from [`Self::resolve`].
    pub fn list(&self, directory: Lin, after: Option<&Name>) -> Result<Listing, Failure> {
        let mut page = self.view.read_directory(directory, after, PAGE_ENTRIES + 1)?;
        let has_more = page.len() > PAGE_ENTRIES;
        page.truncate(PAGE_ENTRIES);
        let next = page.last().filter(|_| has_more).map(|entry| entry.name.clone());
        self.check_leases(page.iter().filter(|entry| entry.kind == FileKind::File).map(|entry| entry.lin))?;
        let mut entries = Vec::new();
        for entry in page {
            let attributes = self.view.attributes(entry.lin)?;
            if unless_rejected(self.check_readable(&attributes))?.is_some() {
                entries.push((entry.name, attributes));
            }
        }
        Ok(Listing { entries, next })
    }

    fn check_leases(&self, lins: impl IntoIterator<Item = Lin>) -> Result<(), Failure> {
        self.view.check_leases(Accessor { session: None, root: Some(self.root) }, lins)
    }

    /// Refuses what the subjects of an export's users would overlook: an entry that shuts out one member of a group, and the recycle bins,
    /// which are private even if the export has a single user.
    fn check_common(&self, lin: Lin, wanted: Permissions) -> Result<(), Failure> {
        if !self.is_common || lin == self.root {
            return Ok(());
        }
        let xattr = |name: &'static [u8]| unless_rejected(self.view.xattr(lin, &name.into()));
        let mode = self.view.attributes(lin)?.mode;
        let grants =
            xattr(Acl::ACCESS)?.and_then(|value| Acl::decode(&value)).map(|acl| acl.without_alias().grants(mode));
        let shuts_out = |grant: &Grant| grant.trustee.is_named() && !grant.permissions.contains(wanted);
        if grants.iter().flatten().any(shuts_out) || xattr(Export::RECYCLE_MARK)?.is_some() {
            return Err(OperationError::AccessDenied { lin }.into());
        }
        Ok(())
    }

    /// Stricter than [`Need::Read`], which also admits whoever owns or may execute a file, as NFS requires.
    fn check_readable(&self, file: &Attributes) -> Result<(), Failure> {
        let Attributes { lin, kind, .. } = *file;
        let may = |wanted| {
            self.check_common(lin, wanted)?;
            self.subjects
                .iter()
                .try_fold(true, |may, subject| Ok::<_, Failure>(may && self.view.permits(subject, lin, wanted)?))
        };
        let is_readable = match kind {
            FileKind::File => may(Permissions::READ)?,
            FileKind::Directory => may(Permissions::READ)? && may(Permissions::EXECUTE)?,
            _ => return Err(OperationError::WrongKind { lin, kind }.into()),
        };
        if is_readable { Ok(()) } else { Err(OperationError::AccessDenied { lin }.into()) }
    }
}
