//! Compares directory snapshots with the model's copies of their subtrees.

use std::collections::BTreeSet;

use namespace::{ChangeFlags, Failure, Family, Need, View};
use types::{Credentials, Export, Lin, OperationError, SnapshotRoot};

use super::History;
use crate::model::{ModelSnapshot, read_inode};

impl History {
    pub(super) fn compare_directory_snapshots(&mut self, view: &View) {
        let live: Vec<_> = self.model.live().collect();
        for taken in &live {
            let Some(root) = &taken.snapshot.root else { continue };
            let then = view.at_covered(taken.snapshot.id).unwrap();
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
    let user =
        Export { root: Lin::ROOT, ..Export::default() }.subject(Credentials { uid: 77, gid: 77, groups: Vec::new() });
    for (&lin, inode) in taken.whole.0.iter().filter(|(lin, _)| !root.ancestors.contains(lin)) {
        let is_missing = |result| matches!(result, Err(Failure::Rejected(OperationError::NoInode { .. })));
        let is_hidden = is_missing(then.authorize(&user, lin, Need::Attributes));
        assert_eq!(is_hidden, !covered.contains(&lin), "{lin} in snapshot {}", taken.snapshot.id);
        if is_hidden {
            assert!(is_missing(then.attributes(lin).map(drop)));
            continue;
        }
        assert_eq!(read_inode(then, lin), **inode, "{lin} in snapshot {}", taken.snapshot.id);
        let mut links = taken.whole.links(lin);
        links.retain(|(parent, _)| lin == root.lin || covered.contains(parent));
        assert_eq!(BTreeSet::from_iter(then.links(lin).unwrap()), links, "the links of {lin}");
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
