//! Paths and listings with the permissions of a link's creator.
//!
//! A path is a list of [`Name`]s, which excludes `.`, `..` and `/`. Each is looked up among the stored entries of a directory,
//! so symbolic links are not followed and `.snapshot` does not exist. One view serves all lookups, so no rename comes between.
//! What a mount may have changed without telling the cluster yet fails with [`OperationError::Leased`], for the caller to recall.

use namespace::{Accessor, Failure, File, Need, View};
use types::{Attributes, FileKind, Lin, Name, OperationError, Permissions, Subject};

use crate::link::unless_rejected;

/// The entries that one page examines.
const PAGE_ENTRIES: usize = 200;

/// Reads one view as one subject.
pub struct Reader<'a> {
    pub view: &'a View,
    pub subject: Subject,
}

/// One page of a directory.
pub struct Listing {
    /// The files and directories that can be read.
    pub entries: Vec<(Name, Attributes)>,
    /// The name after which the next page begins, if there is one.
    pub next: Option<Name>,
}

impl Reader<'_> {
    /// Checks that an inode is inside the subject's export, reachable by path, and readable.
    pub fn check_root(&self, root: &Attributes) -> Result<(), Failure> {
        self.view.authorize(&self.subject, root.lin, Need::Attributes)?;
        self.check_readable(root)
    }

    /// Returns the readable file or directory at a path beneath `root`.
    pub fn resolve(&self, root: Lin, path: &[Name]) -> Result<File, Failure> {
        let mut lin = root;
        for name in path {
            self.check_leases([lin])?;
            self.view.authorize_entry(&self.subject, lin, Need::Search)?;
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
        self.view.check_leases(Accessor { session: None, root: Some(self.subject.root) }, lins)
    }

    /// Stricter than [`Need::Read`], which also admits whoever owns or may execute a file, as NFS requires.
    fn check_readable(&self, file: &Attributes) -> Result<(), Failure> {
        let Attributes { lin, kind, .. } = *file;
        let may = |wanted| self.view.permits(&self.subject, lin, wanted);
        let is_readable = match kind {
            FileKind::File => may(Permissions::READ)?,
            FileKind::Directory => may(Permissions::READ)? && may(Permissions::EXECUTE)?,
            _ => return Err(OperationError::WrongKind { lin, kind }.into()),
        };
        if is_readable { Ok(()) } else { Err(OperationError::AccessDenied { lin }.into()) }
    }
}
