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
use crate::homes::subdirectories;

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
    /// Whether nodes have created the directory and all above it in the bin. These may belong to other users than the bin does.
    is_from_node: bool,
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

/// Returns the root of each user's recycle bin in an export, whether or not that still keeps deleted files.
pub(crate) fn bins_of(view: &View, export: &Export) -> Result<Vec<Attributes>, ClusterError> {
    let mut bins = Vec::new();
    for top in if export.homes { subdirectories(view, export.root)? } else { vec![export.root] } {
        for root in parent_of_bins(view, top)?.map_or(Ok(Vec::new()), |parent| subdirectories(view, parent))? {
            bins.extend(marked(view, root)?);
        }
    }
    Ok(bins)
}

/// Returns the directory that holds the recycle bins of a share or a home, if there is one.
pub(crate) fn parent_of_bins(view: &View, top: Lin) -> Result<Option<Lin>, ClusterError> {
    let name = Name::new(Export::RECYCLE_BINS).map_err(types::OperationError::from)?;
    let Some(entry) = optional(view.lookup(top, &name))? else { return Ok(None) };
    Ok(marked(view, entry.lin)?.filter(|parent| parent.uid == 0).map(|parent| parent.lin))
}

impl Bin {
    /// Returns the bins of the writable exports. There are none on a standby, during a recovery or after a jump of the clock.
    fn all(view: &View) -> Result<Vec<Self>, ClusterError> {
        let mut bins = Vec::new();
        if view.is_recovering()? || view.time_jump().is_some() {
            return Ok(bins);
        }
        for export in view.records::<Export>()?.into_iter().map(|stored| stored.value) {
            let Some(retention) = export.recycle_bin.filter(|_| !export.read_only) else { continue };
            bins.extend(bins_of(view, &export)?.into_iter().map(|bin| Self {
                root: bin.lin,
                owner: bin.uid,
                retention,
            }));
        }
        Ok(bins)
    }

    /// Each removal is confined to the bin, so the cluster rejects that of what has been moved out meanwhile. In a directory that
    /// the owner has moved in, it is made as the owner, who may not have been allowed to delete its files. The owner's undo brings
    /// the files back.
    async fn empty(self, context: &ExportContext) -> Result<(), ClusterError> {
        let origin = Origin { uid: Some(self.owner), ..Origin::INTERNAL };
        let mut pending = vec![Cursor { directory: self.root, after: None, is_from_node: true }];
        while let Some(cursor) = pending.pop() {
            let credentials =
                Credentials::new(if cursor.is_from_node { 0 } else { self.owner }, Credentials::NOBODY.gid);
            let subject: Subject =
                Export { root: self.root, root_squash: false, ..Export::default() }.subject(credentials);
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
    fn page(self, view: &View, cursor: &Cursor) -> Result<Page, ClusterError> {
        let Cursor { directory, after, .. } = cursor;
        let has_passed = |since: Timestamp, period| since.plus(period) <= view.time_excluding_jumps(period);
        let exports = view.records::<Export>()?;
        let entries = optional(view.read_directory(*directory, after.as_ref(), PAGE_ENTRIES))?.unwrap_or_default();
        let mut page = Page::default();
        let rest = |last: &namespace::DirectoryEntry| Cursor { after: Some(last.name.clone()), ..*cursor };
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
            } else {
                // The files of a directory that has been moved here whole do not show when that was. Such a directory has no
                // mark, or at least a later `ctime`.
                let is_marked = marked(view, file.lin)?.is_some();
                let below = Cursor { directory: file.lin, after: None, is_from_node: cursor.is_from_node && is_marked };
                page.next.extend((is_expired || (is_marked && file.ctime == file.mtime)).then_some(below));
            }
        }
        if !page.removals.is_empty() {
            view.check_leases(Accessor::default(), [*directory])?;
        }
        Ok(page)
    }
}
