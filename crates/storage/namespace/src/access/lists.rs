//! Enforces the access lists of the directories from the subject's export down to an inode. They bind owners, handles and leases.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use types::{AccessLists, Acl, Attributes, FileKind, Lin, OperationError, Permissions};

use super::{DIRECTORIES_MAX, Guard, Need, PathSearch, is_beneath};
use crate::error::Failure;
use crate::schema::tables::Inodes;
use crate::storage::{ReadPoint, Rows, tree, version};

/// Confines the alias of an enforced list to the inodes at or below its directory.
pub struct AliasScope<'a> {
    pub rows: &'a dyn Rows,
    pub point: ReadPoint,
    pub lists: &'a AccessLists,
    pub cost: &'a Cell<usize>,
    /// A directory that is known to contain the inodes.
    pub root: Lin,
    /// Whether a list's directory contains another. It keeps the check of a path linear in its length.
    pub known: RefCell<BTreeMap<(Lin, Lin), bool>>,
}

impl AliasScope<'_> {
    /// Removes the alias from the stored ACL of an inode that is outside its scope.
    pub fn confine(&self, file: &Attributes, acl: Acl) -> Result<Acl, Failure> {
        let list = acl.alias().and_then(|alias| self.lists.by_alias.get(&alias));
        let Some(top) = list.filter(|list| list.is_enforced).map(|list| list.directory) else { return Ok(acl) };
        let is_inside = top == self.root || file.nlink == 0 || self.contains(top, file)? || self.is_newer(top)?;
        Ok(if is_inside { acl } else { acl.without_alias() })
    }

    /// Returns whether a snapshot precedes a directory. One that has been restored since has another LIN there.
    fn is_newer(&self, directory: Lin) -> Result<bool, Failure> {
        Ok(match self.point {
            ReadPoint::Head => false,
            ReadPoint::At { root: None, .. } => version::<Inodes>(self.rows, self.point, &directory)?.is_none(),
            // A directory snapshot also lacks older ones. A LIN is at most its creation revision.
            ReadPoint::At { revision, root: Some(_) } => directory.0 > revision.0,
        })
    }

    fn contains(&self, top: Lin, file: &Attributes) -> Result<bool, Failure> {
        if file.kind != FileKind::Directory {
            return is_beneath(self.rows, self.point, file.lin, top, self.cost);
        }
        let mut known = self.known.borrow_mut();
        known.insert((top, top), true);
        let mut walked = Vec::new();
        let mut next = Some(file.lin);
        while let Some(directory) = next.filter(|directory| !known.contains_key(&(top, *directory))) {
            if known.len() + walked.len() > DIRECTORIES_MAX {
                return Err(OperationError::TooDeep { lin: file.lin, limit: DIRECTORIES_MAX as u64 }.into());
            }
            self.cost.set(self.cost.get() + 1);
            walked.push(directory);
            next = tree::parent_of_directory(self.rows, self.point, directory)?;
        }
        let is_inside = next.is_some_and(|directory| known.get(&(top, directory)) == Some(&true));
        known.extend(walked.into_iter().map(|directory| ((top, directory), is_inside)));
        Ok(is_inside)
    }
}

impl Guard<'_> {
    pub(super) fn alias_scope(&self) -> AliasScope<'_> {
        let Self { rows, point, cost, .. } = *self;
        AliasScope { rows, point, lists: &self.lists, cost, root: self.subject.root, known: RefCell::default() }
    }

    fn is_exempt(&self) -> bool {
        self.subject.credentials.is_root() || self.lists.enforced().next().is_none()
    }

    /// Checks that an inode has a path on which every list allows `need`.
    pub(super) fn check_lists(&self, file: &Attributes, need: Need) -> Result<(), Failure> {
        // A client needs attributes to mount an export and to close its files.
        if need == Need::Attributes || self.is_exempt() {
            return Ok(());
        }
        let wanted = if need == Need::Write { Permissions::WRITE } else { Permissions::READ };
        let admits = |directory| self.lists.limit(directory, self.subject).contains(wanted);
        let search = PathSearch { lin: file.lin, has_one_link: file.nlink == 1, root: self.subject.root };
        let has_path = match file.nlink {
            0 => admits(search.root),
            2.. if need == Need::Write && file.kind != FileKind::Directory => self.has_writable_link(search)?,
            _ => search.run(self.rows, self.point, self.cost, &|directory| Ok(admits(directory)))?,
        };
        if has_path && admits(file.lin) { Ok(()) } else { Err(OperationError::AccessDenied { lin: file.lin }.into()) }
    }

    /// Returns whether the lists allow writing through one of a file's hard links. A link that the subject cannot reach counts
    /// only if it can reach none, and is thus using a handle or a lease.
    fn has_writable_link(&self, search: PathSearch) -> Result<bool, Failure> {
        let scope = self.alias_scope();
        let allows = |directory, wanted| self.lists.limit(directory, self.subject).contains(wanted);
        let has_open_path = |wanted| {
            search.run(self.rows, self.point, self.cost, &|directory| {
                Ok(allows(directory, wanted) && self.check(&self.inode_in(&scope, directory)?, Need::Search).is_ok())
            })
        };
        let is_writable = |directory| Ok(allows(directory, Permissions::WRITE));
        Ok(has_open_path(Permissions::WRITE)?
            || (!has_open_path(Permissions::READ)? && search.run(self.rows, self.point, self.cost, &is_writable)?))
    }

    /// Checks that a new name in `parent` leaves an inode under the lists that one of its names is under already.
    pub(super) fn check_same_lists(&self, lin: Lin, parent: Lin) -> Result<(), Failure> {
        if self.is_exempt() {
            return Ok(());
        }
        let root = self.innermost_listed(parent)?;
        let is_no_boundary = |directory| Ok(directory == root || !self.has_list(directory));
        let search = PathSearch { lin, has_one_link: false, root };
        match search.run(self.rows, self.point, self.cost, &is_no_boundary)? {
            true => Ok(()),
            false => Err(OperationError::CrossesAccessList { lin }.into()),
        }
    }

    /// Returns the nearest directory that has a list or is the export's root. `directory` must have been authorized, which
    /// bounds its depth.
    fn innermost_listed(&self, mut directory: Lin) -> Result<Lin, Failure> {
        while directory != self.subject.root && !self.has_list(directory) {
            self.cost.set(self.cost.get() + 1);
            directory = tree::parent_of_directory(self.rows, self.point, directory)?.unwrap_or(self.subject.root);
        }
        Ok(directory)
    }

    fn has_list(&self, directory: Lin) -> bool {
        self.lists.of(directory).is_some_and(|list| list.is_enforced)
    }
}
