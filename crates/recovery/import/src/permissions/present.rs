//! Finds what has become of a saved inode in the cluster. All functions perform blocking I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::ClusterError;
use control::optional;
use namespace::{Failure, View};
use types::{Acl, Export, FileKind, Lin, Permissions, Snapshot, SnapshotState, Trustee};

use super::{Decision, Inode, PermissionCheck, SHARED_BITS};

/// The cluster's files since a snapshot or a backup was taken.
#[derive(Clone)]
pub struct Present {
    /// The live files.
    pub live: View,
    /// The snapshots in between, oldest first.
    pub later: Arc<[View]>,
    /// The newest snapshot before those. It has the final permissions of its inodes that have been removed.
    pub earlier: Option<View>,
    /// Compares the versions.
    pub check: PermissionCheck,
    /// Whether the restore goes to another path, where no access list follows it.
    pub is_elsewhere: bool,
}

impl Present {
    /// Prepares for a restore in place. `is_later` selects the snapshots that are newer than its source.
    pub fn new(live: View, may_widen: bool, is_later: impl Fn(&Snapshot) -> bool) -> Result<Self, ClusterError> {
        let snapshots = live.snapshots()?.into_iter().filter(|found| found.state == SnapshotState::Live);
        let (later, earlier): (Vec<_>, Vec<_>) = snapshots.partition(is_later);
        let earlier = earlier.last().map(|found| live.at(found.id)).transpose()?;
        let later = later.iter().map(|found| live.at(found.id)).collect::<Result<_, _>>()?;
        Ok(Self { check: PermissionCheck::new(&live, may_widen)?, live, later, earlier, is_elsewhere: false })
    }

    /// Decides on an inode that has its LIN from this cluster. `replaced` are the live inodes whose names it takes.
    pub fn decide(&self, saved: Inode, replaced: &[Lin]) -> Result<Decision, Failure> {
        let lin = saved.file.lin;
        let last = match (self.last_view_with(lin)?, &self.earlier) {
            (None, Some(earlier)) if exists(earlier, lin)? => Some(earlier),
            (last, _) => last,
        };
        self.decide_against(saved, last, replaced)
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
        let mut decision = self.decide_against(Inode::read(saved, lin)?, last.or(Some(saved)), replaced.as_slice())?;
        let Some((view, former)) = last.zip(only_parent(saved, lin)?) else { return Ok(decision) };
        let mut next = only_parent(view, lin)?;
        let mut excluded = BTreeSet::new();
        while let Some(directory) = next
            && !saved.is_beneath(former, directory)?
        {
            excluded.extend(self.check.gainers(&Inode::read(saved, former)?, &Inode::read(view, directory)?));
            excluded.extend(self.unlisted(directory, &decision.inode));
            next = only_parent(view, directory)?;
        }
        self.make_private(&mut decision, excluded);
        Ok(decision)
    }

    /// Returns the newest view in which an inode has a name. The snapshots that have one are consecutive.
    fn last_view_with(&self, lin: Lin) -> Result<Option<&View>, Failure> {
        if exists(&self.live, lin)? {
            return Ok(Some(&self.live));
        }
        let mut result = Ok(());
        let count =
            self.later.partition_point(|view| exists(view, lin).map_err(|error| result = Err(error)) == Ok(true));
        result.map(|()| self.later.get(count.checked_sub(1)?))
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

/// Returns the directory of an inode that has one name.
fn only_parent(view: &View, lin: Lin) -> Result<Option<Lin>, Failure> {
    let file = view.attributes(lin)?;
    if file.kind != FileKind::Directory && file.nlink > 1 {
        return Ok(None);
    }
    Ok(view.links_of(&file)?.pop().map(|(parent, _)| parent))
}
