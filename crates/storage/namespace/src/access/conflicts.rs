//! Finds the directory leases that a change or a read conflicts with.
//!
//! This precedes all other checks, because their outcome may depend on changes that a holder has not sent yet.

use std::cell::Cell;

use types::{
    Anchor, Append, Change, CloneRange, Create, FileKind, ImportStep, LEASED_LINKS_MAX, LeaseConflict, Lin, Name,
    OperationError, Rename, SessionId, StandbyStep, Subject,
};

use super::is_beneath;
use crate::error::Failure;
use crate::fs::bookkeeping;
use crate::schema::keys::EntryKey;
use crate::schema::tables::{Inodes, Leases, Sessions};
use crate::storage::{Read as _, ReadPoint, Rows, Transaction, tree, version};

/// Who makes a request, as far as leases are concerned.
#[derive(Clone, Copy, Debug, Default)]
pub struct Accessor {
    /// The session whose own leases do not conflict.
    pub session: Option<SessionId>,
    /// The root of the export that confines the request. It cannot cause recalls by naming inodes outside.
    pub root: Option<Lin>,
}

/// An inode that a request names and, for a directory, the entry whose inode it affects too.
pub type Target<'a> = (Lin, Option<&'a Name>);

/// Fails with [`OperationError::Leased`] if another session's lease covers a target. `keep_shared` denotes a read. Adds the
/// rows that it reads to `cost`.
pub fn check_targets<'a>(
    rows: &dyn Rows,
    accessor: Accessor,
    targets: impl IntoIterator<Item = Target<'a>>,
    keep_shared: bool,
    cost: &Cell<usize>,
) -> Result<(), Failure> {
    let mut directories = Vec::new();
    for (lin, name) in targets {
        let entry = name.map(|name| tree::entry(rows, ReadPoint::Head, &EntryKey { parent: lin, name: name.clone() }));
        let mut covering = covering_directories(rows, lin)?;
        if let Some(entry) = entry.transpose()?.flatten() {
            covering.extend(covering_directories(rows, entry.lin)?);
        }
        cost.set(cost.get() + 1 + 2 * covering.len());
        let mut leased = Vec::new();
        for directory in covering {
            let lease = rows.row::<Leases>(&directory)?;
            if lease.is_some_and(|lease| lease.conflicting(accessor.session, keep_shared).next().is_some()) {
                leased.push(directory);
            }
        }
        // Authorization rejects a request that names an inode outside its export.
        let is_inside = |root| is_beneath(rows, ReadPoint::Head, lin, root, cost);
        if !leased.is_empty() && accessor.root.map_or(Ok(true), is_inside)? {
            directories.extend(leased);
        }
    }
    if directories.is_empty() {
        return Ok(());
    }
    directories.sort_unstable();
    directories.dedup();
    Err(OperationError::Leased(LeaseConflict { directories, keep_shared, requester: accessor.session, moved: None })
        .into())
}

/// Returns the directories whose leases cover an inode.
pub fn covering_directories(rows: &dyn Rows, lin: Lin) -> Result<Vec<Lin>, Failure> {
    match version::<Inodes>(rows, ReadPoint::Head, &lin)?.map(|inode| inode.row) {
        Some(inode) if inode.kind == FileKind::Directory => Ok(vec![lin]),
        Some(inode) if inode.nlink <= LEASED_LINKS_MAX => {
            tree::links(rows, ReadPoint::Head, lin).take(inode.nlink as usize).map(|link| Ok(link?.0)).collect()
        }
        _ => Ok(Vec::new()),
    }
}

impl Transaction<'_> {
    /// Fails if a change has to wait for another session's lease.
    pub fn check_leases(&mut self, subject: Option<&Subject>, change: &Change) -> Result<(), Failure> {
        if !self.others_have_leases()? {
            return Ok(());
        }
        let accessor = Accessor { session: self.caller, root: subject.map(|subject| subject.root) };
        self.check_targets(accessor, modified_by(change), false)?;
        if let Change::Rename(rename) = change
            && self.has_level_4()?
        {
            self.check_departures(accessor, rename)?;
        }
        let read = match *change {
            // An SMB client that caches a file grants locks on it by itself.
            Change::Lock { lin, .. } if self.is_leased_to_smb_server(lin)? => {
                return self.check_targets(accessor, vec![(lin, None)], false);
            }
            Change::OpenHandle { lin }
            | Change::Lock { lin, .. }
            | Change::Clone(CloneRange { from: lin, snapshot: None, .. }) => vec![(lin, None)],
            _ => Vec::new(),
        };
        self.check_targets(accessor, read, true)
    }

    fn is_leased_to_smb_server(&self, lin: Lin) -> Result<bool, Failure> {
        for directory in covering_directories(self, lin)? {
            for holder in self.row::<Leases>(&directory)?.into_iter().flat_map(|lease| lease.holders) {
                if Some(holder) != self.caller && self.is_smb_server(holder)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Fails if a step of a restore has to wait for a lease.
    pub fn check_leases_for_import(&mut self, step: &ImportStep, overwrite: bool) -> Result<(), Failure> {
        if !self.others_have_leases()? {
            return Ok(());
        }
        let modified = match *step {
            ImportStep::Create { lin: Lin::ROOT, .. } => vec![(Lin::ROOT, None)],
            ImportStep::Create { anchor: Anchor::Entry(parent, ref name), .. } => {
                vec![(parent, overwrite.then_some(name))]
            }
            ImportStep::AddXattrs { lin, .. } => vec![(lin, None)],
            ImportStep::Link { lin, parent, ref name, .. } => vec![(lin, None), (parent, overwrite.then_some(name))],
            ImportStep::Standby(ref step) => match *step {
                StandbyStep::Rename { parent, from: ref name, .. } | StandbyStep::Remove { parent, ref name } => {
                    vec![(parent, Some(name))]
                }
                StandbyStep::MoveDirectory { lin, parent, .. } => vec![(lin, None), (parent, None)],
                StandbyStep::Update { lin, .. }
                | StandbyStep::SetXattrs { lin, .. }
                | StandbyStep::RestoreExtent { lin, .. }
                | StandbyStep::Write { lin, .. } => vec![(lin, None)],
                StandbyStep::CloneExtent(ref clone) => vec![(clone.to, None)],
                StandbyStep::Snapshot { .. } => Vec::new(),
            },
            // No lease covers a file without a name.
            ImportStep::Create { anchor: Anchor::Handle(_), .. }
            | ImportStep::Extend { .. }
            | ImportStep::ReserveLins { .. }
            | ImportStep::AttachSite(_)
            | ImportStep::SetBase { .. } => Vec::new(),
        };
        self.check_targets(Accessor::default(), modified, false)
    }

    /// Fails if another session may have buffered changes in one of these directories.
    pub fn check_exclusive_leases(&mut self, directories: &[Lin]) -> Result<(), Failure> {
        if !self.others_have_leases()? {
            return Ok(());
        }
        let accessor = Accessor { session: self.caller, root: None };
        self.check_targets(accessor, directories.iter().map(|&lin| (lin, None)).collect(), true)
    }

    /// Spares a client that is alone the search for the directories of each file.
    fn others_have_leases(&self) -> Result<bool, Failure> {
        let all = self.progress.leases.held.all;
        let Some(caller) = self.caller.filter(|_| all > 0) else { return Ok(all > 0) };
        Ok(self.row::<Sessions>(&caller)?.is_none_or(|row| row.leases.held.all < all))
    }

    /// Like [`check_targets`], and charges the cost.
    pub fn check_targets(
        &mut self,
        accessor: Accessor,
        targets: Vec<Target<'_>>,
        keep_shared: bool,
    ) -> Result<(), Failure> {
        let cost = Cell::new(0);
        let result = check_targets(self, accessor, targets, keep_shared, &cost);
        self.budget.charge(cost.get());
        result
    }
}

/// Returns what a change modifies in a way that a holder could notice.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn modified_by(change: &Change) -> Vec<Target<'_>> {
    match change {
        Change::Create(Create { parent, name, replace, .. }) => vec![(*parent, replace.then_some(name))],
        Change::Link { lin, parent, .. } => vec![(*lin, None), (*parent, None)],
        Change::Remove { parent, name, .. } => vec![(*parent, Some(name))],
        Change::Rename(Rename { from_parent, from_name, to_parent, to_name, .. }) => {
            vec![(*from_parent, Some(from_name)), (*to_parent, Some(to_name))]
        }
        Change::SetAttributes { lin, .. }
        | Change::SetXattr { lin, .. }
        | Change::RemoveXattr { lin, .. }
        | Change::Write { lin, .. }
        | Change::WriteInline { lin, .. }
        | Change::Patch { lin, .. }
        | Change::ClearRange { lin, .. }
        | Change::Append(Append { lin, .. })
        | Change::Clone(CloneRange { to: lin, .. }) => vec![(*lin, None)],
        Change::Rewrite(_) | Change::MarkRead { .. } | bookkeeping!() => Vec::new(),
    }
}
