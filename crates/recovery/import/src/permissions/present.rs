//! Finds what has become of a saved inode in the cluster. All functions perform blocking I/O.

use std::collections::BTreeSet;

use cluster::ClusterError;
use control::optional;
use namespace::{Failure, View};
use types::{Acl, Export, FileKind, Lin, Permissions, Snapshot, SnapshotId, Trustee};

use super::{Decision, Inode, PermissionCheck, SHARED_BITS};

/// The cluster's files since a snapshot or a backup was taken.
#[derive(Clone)]
pub struct Present {
    /// The live files.
    pub live: View,
    /// The view in which snapshots are read, so that none is deleted meanwhile.
    pub snapshots: View,
    /// The oldest of the snapshots in between.
    pub first_later: Option<SnapshotId>,
    /// Compares the versions.
    pub check: PermissionCheck,
    /// Whether the restore goes to another path, where no access list follows it.
    pub is_elsewhere: bool,
}

impl Present {
    /// Prepares for a restore in place. `is_later` selects the snapshots that are newer than its source.
    pub fn new(live: View, may_widen: bool, is_later: impl Fn(&Snapshot) -> bool) -> Result<Self, ClusterError> {
        let first_later = live.snapshots()?.into_iter().find(is_later).map(|found| found.id);
        let check = PermissionCheck::new(&live, may_widen)?;
        Ok(Self { check, snapshots: live.clone(), live, first_later, is_elsewhere: false })
    }

    /// Decides on an inode that has its LIN from this cluster. `replaced` are the live inodes whose names it takes.
    pub fn decide(&self, saved: Inode, replaced: &[Lin]) -> Result<Decision, Failure> {
        let lin = saved.file.lin;
        let mut last = self.last_view_with(lin)?;
        if last.is_none() {
            // The newest snapshot before those in between has the final permissions of its inodes that have been removed.
            let earlier = self.snapshots.snapshots_covering(lin)?.into_iter().rfind(|id| !self.is_later(*id));
            last = earlier.map_or(Ok(None), |earlier| self.view_with(earlier, lin))?;
        }
        self.decide_against(saved, last.as_ref(), replaced)
    }

    /// `last` is the newest view that has the inode.
    fn decide_against(&self, saved: Inode, last: Option<&View>, replaced: &[Lin]) -> Result<Decision, Failure> {
        let lin = saved.file.lin;
        let mut namesakes = Vec::new();
        for other in replaced.iter().filter(|other| **other != lin) {
            namesakes.extend(optional(Inode::read(&self.live, *other))?);
        }
        let latest = last.map(|view| Inode::read_final(view, lin)).transpose()?;
        let mut decision = self.check.decide(saved, latest.as_ref(), &namesakes);
        if !replaced.contains(&lin) && (self.is_elsewhere || exists(&self.live, lin)?) {
            let unlisted = self.unlisted(lin, &decision.inode);
            self.make_private(&mut decision, unlisted);
        }
        Ok(decision)
    }

    /// Like [`Self::decide`], for one name of an inode of a snapshot. One that has since been moved into a more restricted directory becomes
    /// private, because that directory will no longer protect it.
    pub fn decide_in(&self, saved: &View, lin: Lin, replaced: Option<Lin>) -> Result<Decision, Failure> {
        let last = self.last_view_with(lin)?;
        let last = last.as_ref();
        let mut decision = self.decide_against(Inode::read(saved, lin)?, last.or(Some(saved)), replaced.as_slice())?;
        let Some((view, former)) = last.zip(only_parent(saved, lin)?) else { return Ok(decision) };
        let mut next = only_parent(view, lin)?;
        let mut excluded = BTreeSet::new();
        while let Some(directory) = next
            && !saved.is_beneath(former, directory)?
        {
            if !is_top_of_bin(view, directory)? {
                excluded.extend(self.check.gainers(&Inode::read(saved, former)?, &Inode::read(view, directory)?));
            }
            excluded.extend(self.unlisted(directory, &decision.inode));
            next = only_parent(view, directory)?;
        }
        self.make_private(&mut decision, excluded);
        Ok(decision)
    }

    /// Returns the newest view in which an inode has a name. Of the snapshots that cover it, those that have one are consecutive.
    fn last_view_with(&self, lin: Lin) -> Result<Option<View>, Failure> {
        if exists(&self.live, lin)? {
            return Ok(Some(self.live.clone()));
        }
        let mut covering = self.snapshots.snapshots_covering(lin)?;
        covering.retain(|id| self.is_later(*id));
        let mut last = None;
        let mut unknown = covering.as_slice();
        while let (earlier, [middle, later @ ..]) = unknown.split_at(unknown.len() / 2) {
            let found = self.view_with(*middle, lin)?;
            unknown = if found.is_some() { later } else { earlier };
            last = found.or(last);
        }
        Ok(last)
    }

    fn is_later(&self, snapshot: SnapshotId) -> bool {
        self.first_later.is_some_and(|first| snapshot >= first)
    }

    /// Returns the view of a snapshot if an inode has a name in it.
    fn view_with(&self, snapshot: SnapshotId, lin: Lin) -> Result<Option<View>, Failure> {
        let view = self.snapshots.at_covered(snapshot)?;
        Ok(exists(&view, lin)?.then_some(view))
    }

    /// Returns those to whom an inode gives more than the access list of a directory does.
    fn unlisted(&self, directory: Lin, inode: &Inode) -> BTreeSet<Trustee> {
        let Some(list) = self.check.lists.of(directory) else { return BTreeSet::new() };
        let rights = self.check.rights(inode);
        let is_limited = |trustee: &Trustee| {
            let who = self.check.accounts.representative(*trustee);
            !list.limit(&Export::default().subject(who.clone())).contains(rights.of(&who))
        };
        rights.trustees().into_iter().chain(list.entries.iter().map(|entry| entry.trustee)).filter(is_limited).collect()
    }

    /// Leaves an inode to its owner alone, if it admits any of `excluded`.
    fn make_private(&self, decision: &mut Decision, mut excluded: BTreeSet<Trustee>) {
        let inode = &decision.inode;
        excluded.retain(|trustee| {
            let who = self.check.accounts.representative(*trustee);
            let is_admitted = self.check.rights(inode).of(&who) != Permissions::NONE;
            is_admitted && !who.is_root() && inode.file.kind != FileKind::Symlink
        });
        decision.admitted.extend(excluded.take(&Trustee::User(inode.file.uid)));
        self.check.refuse(decision, excluded, |inode| {
            let mode = inode.file.mode & !SHARED_BITS;
            inode.set_acl(&inode.acl().map_or_else(|| Acl::of_mode(mode), |acl| acl.with_mode(mode)));
        });
    }
}

fn exists(view: &View, lin: Lin) -> Result<bool, Failure> {
    Ok(optional(view.attributes(lin))?.is_some_and(|file| file.nlink > 0))
}

/// Returns whether a directory is a user's recycle bin, or holds those. A bin is private, but a deletion withdraws nobody's access.
/// The directories inside it have the permissions of their originals.
fn is_top_of_bin(view: &View, directory: Lin) -> Result<bool, Failure> {
    let is_marked = |lin| Ok::<_, Failure>(optional(view.xattr(lin, &Export::RECYCLE_MARK.into()))?.is_some());
    let grandparent = only_parent(view, directory)?.map(|parent| only_parent(view, parent)).transpose()?.flatten();
    Ok(is_marked(directory)? && !grandparent.map_or(Ok(false), is_marked)?)
}

/// Returns the directory of an inode that has one name.
fn only_parent(view: &View, lin: Lin) -> Result<Option<Lin>, Failure> {
    let file = view.attributes(lin)?;
    if file.kind != FileKind::Directory && file.nlink > 1 {
        return Ok(None);
    }
    Ok(view.links_of(&file)?.pop().map(|(parent, _)| parent))
}
