//! Enforces the access lists of the directories from the subject's export down to an inode. They bind owners, handles and leases.

use types::{Attributes, Lin, OperationError, Permissions};

use super::{Guard, Need, PathSearch};
use crate::error::Failure;
use crate::storage::tree;

impl Guard<'_> {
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
            _ => search.run(self.rows, self.point, self.cost, &|directory| Ok(admits(directory)))?,
        };
        if has_path && admits(file.lin) { Ok(()) } else { Err(OperationError::AccessDenied { lin: file.lin }.into()) }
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
