//! What a user may read in a snapshot (docs/protocols/storage-cluster.md#authorization), worked out on copies of the tree.

use types::{Credentials, Export, FileKind, Lin, Name, Subject};

use super::{Inode, Model, ModelSnapshot, Tree};

/// A user who is not root and owns nothing.
#[derive(Clone, Copy, Debug)]
pub struct User {
    pub gid: u32,
}

impl User {
    pub fn subject(self) -> Subject {
        let credentials = Credentials { uid: 77, gid: self.gid, groups: Vec::new() };
        Export { root: Lin::ROOT, ..Export::default() }.subject(credentials)
    }

    /// Returns whether the mode lets the user search a directory, or read or execute anything else.
    pub const fn may_use(self, inode: &Inode) -> bool {
        let class = if inode.gid == self.gid { inode.mode >> 3 } else { inode.mode };
        class & if matches!(inode.kind, FileKind::Directory) { 0o1 } else { 0o5 } != 0
    }

    fn may_use_by_some_path(self, tree: &Tree, lin: Lin) -> bool {
        let is_reached =
            lin == Lin::ROOT || tree.links(lin).iter().any(|(parent, _)| self.may_use_by_some_path(tree, *parent));
        is_reached && self.may_use(&tree.0[&lin])
    }
}

impl Model {
    /// Returns whether a user has not lost the use of an inode since a snapshot. A removed inode is judged by its final
    /// permissions, by its last known directory, and by whatever has its name there today.
    pub fn is_still_open(&self, user: User, taken: &ModelSnapshot, mut lin: Lin) -> bool {
        let mut removed: Vec<(Name, FileKind)> = Vec::new();
        let mut last = taken;
        while !self.head.is_named(lin) {
            let has_it = |later: &&ModelSnapshot| later.tree.0.contains_key(&lin) && later.whole.is_named(lin);
            last = self.live().filter(|later| later.snapshot.id >= last.snapshot.id).filter(has_it).last().unwrap();
            if !user.may_use(&self.removed[&lin]) {
                return false;
            }
            let (parent, name) = last.links(lin).pop_first().unwrap();
            removed.push((name, self.removed[&lin].kind));
            lin = parent;
        }
        let mut is_open = user.may_use_by_some_path(&self.head, lin);
        for (name, kind) in removed.iter().rev() {
            let Some(namesake) = self.head.entry(lin, name).filter(|lin| self.head.0[lin].kind == *kind) else { break };
            is_open &= user.may_use(&self.head.0[&namesake]);
            lin = namesake;
        }
        is_open
    }
}
