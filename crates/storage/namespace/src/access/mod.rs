//! Authorization of a [`Subject`]: confinement to its export, then path, access lists, mode bits and ACL
//! (docs/protocols/storage-cluster.md#authorization).
//!
//! Requests name inodes by LIN, which is easy to guess, so every check walks from the inode up to the export's root, like
//! `subtree_check` in `exports(5)`. An inode outside the export is reported exactly like one that does not exist. A subject
//! that [skips ancestors](Subject::skips_ancestors) can read attributes without permission on the directories of that walk.
//!
//! Reads are checked on the view that serves them. Changes are checked as they are applied, so no other operation can come
//! between the check and the change, and a retry returns the first result.

mod change;
mod conflicts;
mod lists;
mod snapshots;

pub use change::authorize_change;
pub use conflicts::{Accessor, check_targets, modified_by};
pub use lists::AliasScope;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use types::{
    AccessLists, Acl, Attributes, FileKind, LeaseMode, Lin, OperationError, Permissions, RecordKind, SessionId,
    SnapshotId, Subject,
};

use crate::error::{Failure, Result, no_record, unless_rejected};
use crate::fs::standby;
use crate::schema::keys::XattrKey;
use crate::schema::rows::Stamped;
use crate::schema::tables::{Leases, Opens, Sessions, Snapshots, Xattrs};
use crate::storage::tree::DIRECTORIES_MAX;
use crate::storage::{Read as _, ReadPoint, Rows, access_lists, tree, version};

/// What a subject wants to do with an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Read its attributes or link target, which takes no permission on the inode itself.
    Attributes,
    /// Look up a name in a directory.
    Search,
    /// List a directory.
    List,
    /// Read a file's data.
    Read,
    /// Write a file's data.
    Write,
    /// Hold a handle or a lock, which takes permission to read or to write.
    Open,
}

/// An inode with its access ACL, in which the alias of an access list has been expanded.
pub struct Protected {
    pub attributes: Attributes,
    pub acl: Option<Acl>,
}

/// Checks the accesses of one subject to one version of the file system.
#[derive(Clone)]
pub struct Guard<'a> {
    rows: &'a dyn Rows,
    point: ReadPoint,
    /// Whether that is the head, or the snapshot that a standby serves in its place.
    is_current: bool,
    subject: &'a Subject,
    /// The rows read so far, for the apply budget.
    cost: &'a Cell<usize>,
    /// The session that makes a change.
    session: Option<SessionId>,
    lists: Arc<AccessLists>,
    /// Whether a change is checked, and not a read.
    is_change: bool,
}

impl<'a> Guard<'a> {
    /// Fails for a snapshot that is hidden from clients, unless a standby serves it. Confines a snapshot to what it covers.
    pub fn new(
        rows: &'a dyn Rows,
        mut point: ReadPoint,
        subject: &'a Subject,
        cost: &'a Cell<usize>,
    ) -> Result<Self, Failure> {
        let mut is_current = true;
        if let ReadPoint::At { revision, .. } = point {
            let id = SnapshotId(revision.0);
            is_current = standby::served(rows)? == Some(id);
            let row = rows.row::<Snapshots>(&id)?;
            let row = row.filter(|row| is_current || (!subject.hides_snapshots && row.snapshot.is_visible()));
            point = ReadPoint::of(&row.ok_or_else(|| no_record(RecordKind::Snapshot, id))?.snapshot);
        }
        let lists = access_lists(rows)?;
        Ok(Self { rows, point, is_current, subject, cost, session: None, lists, is_change: false })
    }

    /// Checks the path to an inode and the permission on it.
    pub fn authorize(&self, lin: Lin, need: Need) -> Result<Protected, Failure> {
        let inode = self.inode(lin)?;
        self.check_path(&inode.attributes, need)?;
        self.authorize_entry(&inode, need)?;
        Ok(inode)
    }

    /// Like [`Self::authorize`], for an inode whose path has been checked.
    pub fn authorize_entry(&self, inode: &Protected, need: Need) -> Result<(), Failure> {
        self.check(inode, need)?;
        self.check_limits(&inode.attributes, need)
    }

    /// Checks what overrides an inode's own permissions: the access lists and, in a snapshot, today's permissions.
    fn check_limits(&self, file: &Attributes, need: Need) -> Result<(), Failure> {
        self.check_lists(file, need)?;
        if self.is_current { Ok(()) } else { self.check_today(file.lin, need) }
    }

    /// Returns the most that an inode's mode bits and ACL can grant to the subject.
    pub fn limit(&self, file: &Attributes) -> Result<Permissions, Failure> {
        let needs = match file.kind {
            FileKind::Directory => [Need::List, Need::Write, Need::Search],
            _ => [Need::Read, Need::Write, Need::Read],
        };
        let mut limit = Permissions::NONE;
        for (need, permission) in needs.into_iter().zip([Permissions::READ, Permissions::WRITE, Permissions::EXECUTE]) {
            if unless_rejected(self.check_limits(file, need))?.is_some() {
                limit = limit | permission;
            }
        }
        Ok(limit)
    }

    /// Checks only the mode bits and the ACL of an inode.
    fn check(&self, inode: &Protected, need: Need) -> Result<(), OperationError> {
        let who = &self.subject.credentials;
        let file = &inode.attributes;
        let acl = inode.acl.as_ref();
        let may_access = |wanted| who.may_access_data(file, acl, wanted);
        let is_allowed = match need {
            Need::Attributes => true,
            Need::Search | Need::List if file.kind != FileKind::Directory => {
                return Err(OperationError::NotDirectory { lin: file.lin });
            }
            Need::Search => who.may(file, acl, Permissions::EXECUTE),
            Need::List => who.may(file, acl, Permissions::READ),
            Need::Read => may_access(Permissions::READ),
            Need::Write => self.check_writable().map(|()| may_access(Permissions::WRITE))?,
            Need::Open => who.may_open(file, acl),
        };
        if is_allowed { Ok(()) } else { Err(OperationError::AccessDenied { lin: file.lin }) }
    }

    const fn check_writable(&self) -> Result<(), OperationError> {
        if self.subject.read_only { Err(OperationError::ReadOnlyExport) } else { Ok(()) }
    }

    /// Loads an inode without any check.
    pub fn inode(&self, lin: Lin) -> Result<Protected, Failure> {
        self.load(&self.alias_scope(), self.point, lin)
    }

    /// Loads a directory above an inode that has been loaded. A directory snapshot has all of those, so none is looked for again.
    fn inode_in(&self, scope: &AliasScope<'_>, lin: Lin) -> Result<Protected, Failure> {
        self.load(scope, self.point.unconfined(), lin)
    }

    fn load(&self, scope: &AliasScope<'_>, point: ReadPoint, lin: Lin) -> Result<Protected, Failure> {
        self.cost.set(self.cost.get() + 2);
        let Stamped { revision, row } = tree::inode(self.rows, point, lin)?;
        let acl = if row.xattrs == 0 { None } else { self.xattr(lin, Acl::ACCESS)? };
        self.protect(scope, row.attributes(lin, revision), acl)
    }

    /// Decodes a stored access ACL, and expands its alias.
    fn protect(&self, scope: &AliasScope<'_>, file: Attributes, acl: Option<Bytes>) -> Result<Protected, Failure> {
        let acl = acl.and_then(|value| Acl::decode(&value)).map(|acl| scope.confine(&file, acl)).transpose()?;
        Ok(Protected { attributes: file, acl: acl.map(|acl| self.lists.expand(acl)) })
    }

    fn xattr(&self, lin: Lin, name: &'static [u8]) -> Result<Option<Bytes>> {
        let key = XattrKey { lin, name: Bytes::from_static(name) };
        Ok(version::<Xattrs>(self.rows, self.point, &key)?.map(|value| value.row))
    }

    /// Checks that the inode has a path from the export's root, and one that the subject may search. The inode's owner may
    /// also pass the directories that it owns, and keeps a file that it has open.
    fn check_path(&self, file: &Attributes, need: Need) -> Result<(), Failure> {
        let lin = file.lin;
        let Subject { root, credentials, .. } = self.subject;
        let may_skip = !self.is_change && matches!(need, Need::Attributes | Need::Open);
        // In a snapshot, a directory may be below a private one that it has left since, and hold files that were never shared.
        let skips_ancestors = self.subject.skips_ancestors && may_skip && self.is_current;
        let scope = self.alias_scope();
        let is_owner = credentials.owns(file);
        let is_searchable = |lin| {
            if skips_ancestors || credentials.is_root() {
                return Ok(true);
            }
            let directory = self.inode_in(&scope, lin)?;
            let owns_both = is_owner && credentials.owns(&directory.attributes);
            let is_listed = self.lists.limit(lin, self.subject).contains(Permissions::EXECUTE);
            Ok(is_listed && (owns_both || self.check(&directory, Need::Search).is_ok()))
        };
        let search = PathSearch { lin, has_one_link: file.nlink == 1, root: *root };
        let has_path = |admits: Admits<'_>| search.run(self.rows, self.point, self.cost, admits);
        if has_path(&is_searchable)? || (file.nlink == 0 && self.has_handle(lin)?) {
            return Ok(());
        }
        let is_inside = has_path(&|_| Ok(true))?;
        if is_inside && (self.has_exclusive_lease(lin)? || (is_owner && self.has_handle(lin)?)) {
            return Ok(());
        }
        Err(if is_inside { OperationError::AccessDenied { lin } } else { OperationError::NoInode { lin } }.into())
    }

    /// Returns whether the session has an exclusive lease that covers an inode. Like an open directory, a lease keeps working
    /// when an ancestor loses its search permission: its holder is not told, and has acknowledged changes already.
    fn has_exclusive_lease(&self, lin: Lin) -> Result<bool, Failure> {
        let Some(session) = self.session else { return Ok(false) };
        for directory in conflicts::covering_directories(self.rows, lin)? {
            self.cost.set(self.cost.get() + 2);
            let lease = self.rows.row::<Leases>(&directory)?;
            if lease.is_some_and(|lease| lease.mode == LeaseMode::Exclusive && lease.holders.contains(&session)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a session of the subject has the inode open in this export.
    fn has_handle(&self, lin: Lin) -> Result<bool> {
        if self.subject.principal.is_none() || !self.is_current {
            return Ok(false);
        }
        for open in self.rows.rows_of::<Opens>(lin) {
            self.cost.set(self.cost.get() + 2);
            let (open, export_root) = open?;
            if export_root == Some(self.subject.root)
                && self.rows.row::<Sessions>(&open.session)?.is_some_and(|row| row.owner == self.subject.principal)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Decides whether a path may lead through a directory.
type Admits<'a> = &'a dyn Fn(Lin) -> Result<bool, Failure>;

/// Returns whether `lin` is `root`, or has a link beneath it.
pub fn is_beneath(rows: &dyn Rows, point: ReadPoint, lin: Lin, root: Lin, cost: &Cell<usize>) -> Result<bool, Failure> {
    PathSearch { lin, has_one_link: false, root }.run(rows, point, cost, &|_| Ok(true))
}

/// The search for a path from `root` to `lin`.
#[derive(Clone, Copy)]
struct PathSearch {
    lin: Lin,
    /// `false` if that is unknown. It changes neither the result nor the cost.
    has_one_link: bool,
    root: Lin,
}

impl PathSearch {
    /// Returns whether `lin` is `root`, or has a link beneath it whose directories up to and including `root` are all admitted.
    fn run(self, rows: &dyn Rows, point: ReadPoint, cost: &Cell<usize>, admits: Admits<'_>) -> Result<bool, Failure> {
        let Self { lin, has_one_link, root } = self;
        if lin == root {
            return Ok(true);
        }
        // A directory that an earlier link led through is a dead end.
        let mut visited = BTreeSet::new();
        for parent in tree::parents(rows, point, lin, has_one_link)? {
            let mut next = Some(parent?);
            while let Some(directory) = next {
                cost.set(cost.get() + 1);
                if !visited.insert(directory) || !admits(directory)? {
                    break;
                }
                if directory == root {
                    return Ok(true);
                }
                if visited.len() >= DIRECTORIES_MAX {
                    return Err(OperationError::TooDeep { lin, limit: DIRECTORIES_MAX as u64 }.into());
                }
                next = tree::parent_of_directory(rows, point, directory)?;
            }
        }
        Ok(false)
    }
}
