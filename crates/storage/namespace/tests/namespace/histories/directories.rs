//! Compares directory snapshots with the model's copies of their subtrees.

use std::collections::BTreeSet;

use namespace::{ChangeFlags, Failure, Family, Need, View};
use types::{FileKind, Lin, OperationError, SnapshotRoot};

use super::History;
use crate::model::{Model, ModelSnapshot, User, read_inode};

impl History {
    pub(super) fn compare_directory_snapshots(&mut self, view: &View) {
        let live: Vec<_> = self.model.live().collect();
        for taken in &live {
            let then = view.at_covered(taken.snapshot.id).unwrap();
            // One user is in the group of new inodes, and one is not.
            for gid in [8, 77] {
                let reads = resolve_as(User { gid }, &then, &self.model, taken);
                self.user_reads.extend(reads.into_iter().filter(|_| taken.snapshot.root.is_some()));
            }
            let Some(root) = &taken.snapshot.root else { continue };
            assert!(is_not_covered(view.at(taken.snapshot.id)));
            compare_path(&then, taken, root);
            self.covered += compare_inodes(&then, taken, root);
            for later in live.iter().filter(|later| later.snapshot.id > taken.snapshot.id) {
                if later.snapshot.root.as_ref().is_none_or(|other| other.lin == root.lin) {
                    compare_difference(view, taken, later, root.lin);
                }
            }
        }
        for &lin in self.model.head.0.keys() {
            let covers = |taken: &&&ModelSnapshot| {
                taken.snapshot.root.as_ref().is_none_or(|root| taken.whole.at_and_below(root.lin).contains(&lin))
            };
            let expected = Vec::from_iter(live.iter().filter(covers).map(|taken| taken.snapshot.id));
            assert_eq!(view.snapshots_covering(lin).unwrap(), expected, "the snapshots that cover {lin}");
        }
        self.compare_old_inodes(view);
    }

    /// Checks that no version of an inode is left that no snapshot keeps. The comparison of freed blocks does so for extents.
    fn compare_old_inodes(&self, view: &View) {
        if self.model.dying().next().is_some() {
            return;
        }
        let versions = self.model.live().flat_map(|taken| &taken.tree.0).map(|(lin, inode)| (*lin, inode.revision));
        let is_old =
            |(lin, revision): &(Lin, _)| self.model.head.0.get(lin).is_none_or(|now| now.revision != *revision);
        let expected = BTreeSet::from_iter(versions.filter(is_old)).len() as u64;
        let stored = view.row_counts().unwrap().into_iter().find(|(family, _)| *family == Family::InodeHistory);
        assert_eq!(stored, Some((Family::InodeHistory, expected)));
    }
}

fn is_not_covered<T>(result: Result<T, Failure>) -> bool {
    matches!(result, Err(Failure::Rejected(OperationError::NotCovered { .. })))
}

/// What became of a user's attempt to use an inode below the root of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserRead {
    Allowed,
    AllowedAfterRemoval,
    DeniedThen,
    ClosedSince,
}

/// Follows every path of a snapshot from `/` name by name, as far as a user may. Whatever the user may use must have its content.
fn resolve_as(user: User, then: &View, model: &Model, taken: &ModelSnapshot) -> BTreeSet<UserRead> {
    let subject = user.subject();
    let above = taken.snapshot.root.as_ref().map_or(&[][..], |root| &root.ancestors);
    let mut reads = BTreeSet::new();
    let mut pending = vec![Lin::ROOT];
    while let Some(lin) = pending.pop() {
        let inode = &taken.whole.0[&lin];
        let read = match (user.may_use(inode), model.is_still_open(user, taken, lin)) {
            (false, _) => UserRead::DeniedThen,
            (true, false) => UserRead::ClosedSince,
            (true, true) if model.head.is_named(lin) => UserRead::Allowed,
            (true, true) => UserRead::AllowedAfterRemoval,
        };
        reads.extend((!above.contains(&lin)).then_some(read));
        let need = if inode.kind == FileKind::Directory { Need::Search } else { Need::Read };
        match (then.authorize(&subject, lin, need), read) {
            (Ok(()), UserRead::Allowed | UserRead::AllowedAfterRemoval) => {}
            (
                Err(Failure::Rejected(OperationError::AccessDenied { .. })),
                UserRead::DeniedThen | UserRead::ClosedSince,
            ) => continue,
            (result, _) => {
                panic!("{user:?} uses {lin} in snapshot {}: {result:?} instead of {read:?}", taken.snapshot.id)
            }
        }
        assert!(above.contains(&lin) || read_inode(then, lin) == **inode);
        for (name, child) in &inode.entries {
            let is_shown = taken.tree.0.contains_key(child) && taken.links(*child).contains(&(lin, name.clone()));
            assert_eq!(then.lookup(lin, name).ok().map(|entry| entry.lin), is_shown.then_some(*child));
            pending.extend(is_shown.then_some(*child));
        }
    }
    reads
}

/// The directories above the root lead to it, and show nothing else.
fn compare_path(then: &View, taken: &ModelSnapshot, root: &SnapshotRoot) {
    let mut directory = Lin::ROOT;
    for name in root.path.names() {
        let saved = &taken.whole.0[&directory];
        assert_eq!(then.attributes(directory).unwrap(), taken.whole.attributes(directory).unwrap());
        assert!(then.xattrs(directory).unwrap().into_iter().eq(saved.xattrs.clone()));
        assert!(is_not_covered(then.read_directory(directory, None, 1)));
        assert!(
            saved
                .entries
                .keys()
                .filter(|other| **other != name)
                .all(|other| is_not_covered(then.lookup(directory, other)))
        );
        directory = then.lookup(directory, &name).unwrap().lin;
    }
    assert_eq!(directory, root.lin);
    assert_eq!(then.directory_path(root.lin).unwrap().unwrap(), root.path.absolute());
}

/// Asks for every inode of that time by its number, as a forged file handle would. Returns the number that are covered.
fn compare_inodes(then: &View, taken: &ModelSnapshot, root: &SnapshotRoot) -> usize {
    let covered = taken.whole.at_and_below(root.lin);
    let user = User { gid: 77 }.subject();
    for (&lin, inode) in taken.whole.0.iter().filter(|(lin, _)| !root.ancestors.contains(lin)) {
        let is_missing = |result| matches!(result, Err(Failure::Rejected(OperationError::NoInode { .. })));
        let is_hidden = is_missing(then.authorize(&user, lin, Need::Attributes));
        assert_eq!(is_hidden, !covered.contains(&lin), "{lin} in snapshot {}", taken.snapshot.id);
        if is_hidden {
            assert!(is_missing(then.attributes(lin).map(drop)));
            continue;
        }
        assert_eq!(read_inode(then, lin), **inode, "{lin} in snapshot {}", taken.snapshot.id);
        assert_eq!(BTreeSet::from_iter(then.links(lin).unwrap()), taken.links(lin), "the links of {lin}");
    }
    covered.len()
}

/// A diff lists the inodes below the root that have changed themselves, and no others.
fn compare_difference(view: &View, base: &ModelSnapshot, to: &ModelSnapshot, root: Lin) {
    let covered =
        |taken: &ModelSnapshot| taken.whole.0.get(&root).map(|_| taken.whole.at_and_below(root)).unwrap_or_default();
    let [before, after] = [base, to].map(covered);
    let revision = |taken: &ModelSnapshot, lin| taken.whole.0.get(&lin).map(|inode| inode.revision);
    let page = view.changed_since(Some(base.snapshot.id), to.snapshot.id, None, usize::MAX).unwrap();
    for change in &page.changes {
        assert_eq!(change.flags.contains(ChangeFlags::CREATED), !before.contains(&change.lin), "{change:?}");
        assert_eq!(change.flags.contains(ChangeFlags::REMOVED), !after.contains(&change.lin), "{change:?}");
    }
    for &lin in before.union(&after).filter(|lin| revision(base, **lin) != revision(to, **lin)) {
        assert!(page.changes.iter().any(|change| change.lin == lin), "{lin} is missing from the diff");
    }
}
