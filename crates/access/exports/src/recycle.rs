//! Empties the recycle bins, which the SMB servers fill (docs/protocols/access.md#homes-and-recycle-bins).

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::sync::Arc;
use std::time::Duration;

use cluster::ClusterError;
use control::{Task, optional};
use namespace::{Accessor, View};
use runtime::Clock;
use types::{
    Attributes, Change, Credentials, Export, FileKind, Lin, Name, Operation, Origin, Removal, Subject, Timestamp,
};

use crate::ExportContext;
use crate::acl;
use crate::homes::HOMES_MAX;

/// Between two passes. A quarter of the shortest retention is used if that is less.
const INTERVAL_MAX: Duration = Duration::from_hours(1);
const INTERVAL_MIN: Duration = Duration::from_secs(30);
/// An empty directory stays this long, because a server may be about to move a file into it.
const EMPTY_DIRECTORY_GRACE: Duration = Duration::from_mins(1);
/// The most entries that are read and removed in one batch.
const PAGE_ENTRIES: usize = 256;

/// The leader's task that removes the files whose time in a recycle bin is over.
pub struct BinEmptier(pub Arc<ExportContext>);

/// One user's recycle bin.
#[derive(Clone, Copy)]
struct Bin {
    root: Lin,
    owner: u32,
    retention: Duration,
}

/// The entries of a directory that remain to be visited.
#[derive(Clone)]
struct Cursor {
    directory: Lin,
    after: Option<Name>,
}

#[derive(Default)]
struct Page {
    removals: Vec<Change>,
    next: Vec<Cursor>,
}

impl Task for BinEmptier {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        if !self.0.state.consensus.is_leader() {
            return Ok(INTERVAL_MIN);
        }
        let bins = self.0.state.read_local(|view| Bin::all(&view)).await?;
        for bin in &bins {
            Box::pin(bin.empty(&self.0)).await?;
        }
        let shortest = bins.iter().map(|bin| bin.retention).min().unwrap_or_default();
        Ok((shortest / 4).clamp(INTERVAL_MIN, INTERVAL_MAX))
    }
}

/// Returns the attributes of a directory that a node has created for recycle bins.
pub(crate) fn marked(view: &View, lin: Lin) -> Result<Option<Attributes>, ClusterError> {
    let mark = optional(view.xattr(lin, &Export::RECYCLE_MARK.into()))?;
    Ok(mark.map(|_| view.attributes(lin)).transpose()?)
}

fn subdirectories(view: &View, lin: Lin) -> Result<Vec<Lin>, ClusterError> {
    let entries = optional(view.read_directory(lin, None, HOMES_MAX))?.unwrap_or_default();
    Ok(entries.into_iter().filter(|entry| entry.kind == FileKind::Directory).map(|entry| entry.lin).collect())
}

impl Bin {
    /// Returns the bins of the writable exports. There are none on a standby, during a recovery or after a jump of the clock.
    fn all(view: &View) -> Result<Vec<Self>, ClusterError> {
        let mut bins = Vec::new();
        if view.is_recovering()? || view.time_jump().is_some() {
            return Ok(bins);
        }
        let name = Name::new(Export::RECYCLE_BINS).map_err(types::OperationError::from)?;
        for export in view.records::<Export>()?.into_iter().map(|stored| stored.value) {
            let Some(retention) = export.recycle_bin.filter(|_| !export.read_only) else { continue };
            for top in if export.homes { subdirectories(view, export.root)? } else { vec![export.root] } {
                let Some(parent) = optional(view.lookup(top, &name))? else { continue };
                if marked(view, parent.lin)?.is_none_or(|parent| parent.uid != 0) {
                    continue;
                }
                for root in subdirectories(view, parent.lin)? {
                    bins.extend(marked(view, root)?.map(|bin| Self { root, owner: bin.uid, retention }));
                }
            }
        }
        Ok(bins)
    }

    /// Removes as the owner, confined to the bin. So the cluster rejects the removal of what has been moved out meanwhile, or
    /// what the owner has moved in without being allowed to delete it. The owner's undo brings the files back.
    async fn empty(self, context: &ExportContext) -> Result<(), ClusterError> {
        let credentials = Credentials::new(self.owner, Credentials::NOBODY.gid);
        let subject: Subject = Export { root: self.root, root_squash: false, ..Export::default() }.subject(credentials);
        let origin = Origin { uid: Some(self.owner), ..Origin::INTERNAL };
        let mut pending = vec![Cursor { directory: self.root, after: None }];
        while let Some(cursor) = pending.pop() {
            let Page { removals, next } = acl::read(context, move |view, _| self.page(view, &cursor)).await?;
            pending.extend(next);
            if !removals.is_empty() {
                let confined = |change| Operation::ChangeAs { subject: Box::new(subject.clone()), change };
                acl::propose_from(context, origin, removals.into_iter().map(confined).collect()).await?;
            }
        }
        Ok(())
    }

    /// A move sets the `ctime` of a file, which is therefore no earlier than its deletion.
    fn page(self, view: &View, Cursor { directory, after }: &Cursor) -> Result<Page, ClusterError> {
        let has_passed = |since: Timestamp, period| since.plus(period) <= view.time_excluding_jumps(period);
        let exports = view.records::<Export>()?;
        let entries = optional(view.read_directory(*directory, after.as_ref(), PAGE_ENTRIES))?.unwrap_or_default();
        let mut page = Page::default();
        let rest = |last: &namespace::DirectoryEntry| Cursor { directory: *directory, after: Some(last.name.clone()) };
        page.next.extend(entries.get(PAGE_ENTRIES - 1).map(rest));
        for entry in entries {
            let file = view.attributes(entry.lin)?;
            let is_expired = has_passed(file.ctime, self.retention);
            let remove = |expect| Change::Remove { parent: *directory, name: entry.name.clone(), expect };
            if file.kind != FileKind::Directory {
                page.removals.extend(is_expired.then(|| remove(Removal::NotDirectory)));
            } else if exports.iter().any(|export| export.value.root == file.lin) {
                // It has been moved here by mistake.
            } else if file.size == 0 {
                page.removals.extend(has_passed(file.ctime, EMPTY_DIRECTORY_GRACE).then(|| remove(Removal::Directory)));
            } else if is_expired || (marked(view, file.lin)?.is_some() && file.ctime == file.mtime) {
                // The files of a directory that has been moved here whole do not show when that was. Such a directory has no
                // mark, or at least a later `ctime`.
                page.next.push(Cursor { directory: file.lin, after: None });
            }
        }
        if !page.removals.is_empty() {
            view.check_leases(Accessor::default(), [*directory])?;
        }
        Ok(page)
    }
}
