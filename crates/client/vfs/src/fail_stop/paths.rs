//! The paths of changes that the cluster has not applied. Some of their inodes exist only in the client.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use types::{Change, ErrorKind, Lin, Name};
use wire::Requester;

use crate::Vfs;
use crate::lease::tree::{Entry, LeasedTree};
use crate::log::queue::{Body, Link, Record};

/// No path that fits in `PATH_MAX` is deeper.
const DEPTH_MAX: usize = 2048;
/// Above this many names or owners, those of earlier incidents are forgotten.
const REMEMBERED_MAX: usize = 100_000;
/// How long a rescue waits for the cluster to name an inode.
const LOOKUP_WAIT: Duration = Duration::from_secs(3);

/// A file or directory, as a path from an inode whose own name is unknown.
#[derive(Clone, Debug)]
pub struct Location {
    base: Lin,
    /// The last name comes first.
    below: Vec<Name>,
    /// Who made the change, and so may look up the path.
    requester: Option<Requester>,
}

impl Location {
    /// Returns the location of `link`, or of any name of the inode if there is none.
    pub fn new(lin: Lin, link: Option<Link>, requester: Option<Requester>) -> Self {
        let base = link.as_ref().map_or(lin, |link| link.parent);
        Self { base, below: link.into_iter().map(|link| link.name).collect(), requester }
    }
}

/// What the client knew about inodes when it lost its leases, so that a rescue needs no cluster.
#[derive(Default)]
pub struct Names {
    pub links: HashMap<Lin, Link>,
    pub owners: HashMap<Lin, u32>,
}

impl Names {
    /// Learns the latest names and owners of `others` and of what consecutive records affect, and the names of their ancestors.
    pub fn learn(&mut self, tree: &LeasedTree, records: &[Record], others: &[Lin]) {
        self.limit_size();
        records.iter().for_each(|record| self.learn_record(record));
        let mut cached = HashMap::new();
        for parent in tree.by_last_use() {
            for (name, entry) in tree.directory(parent).into_iter().flat_map(|known| known.entries_after(None)) {
                if let Entry::Present { lin, .. } = entry {
                    cached.insert(*lin, (parent, name));
                }
            }
        }
        for mut lin in records.iter().flat_map(|record| &record.affected).chain(others).copied() {
            self.owners.extend(tree.attributes(lin).map(|inode| (inode.lin, inode.uid)));
            while let Some((parent, name)) = cached.remove(&lin) {
                self.links.insert(lin, Link { parent, name: name.clone() });
                lin = parent;
            }
        }
    }

    fn learn_record(&mut self, record: &Record) {
        let (Body::Change(change), Some(&lin)) = (&record.body, record.affected.first()) else { return };
        match change {
            Change::Create(create) => self.owners.extend([(lin, create.inode.uid)]),
            Change::SetAttributes { changes, .. } => self.owners.extend(changes.uid.map(|uid| (lin, uid))),
            // Keep the known name, because it may be another link than the removed one.
            Change::Remove { .. } if self.links.contains_key(&lin) => return,
            _ => {}
        }
        self.links.extend(record.replaced().zip(record.added_link()));
        self.links.extend(record.added_link().or(record.removed_link()).map(|link| (lin, link)));
    }

    /// Learns the names of the `wanted` entries of a directory whose lease is about to be forgotten.
    pub fn learn_entries(&mut self, tree: &LeasedTree, parent: Lin, wanted: impl Fn(Lin) -> bool) {
        self.limit_size();
        for (name, entry) in tree.directory(parent).into_iter().flat_map(|known| known.entries_after(None)) {
            if let Entry::Present { lin, .. } = *entry
                && wanted(lin)
            {
                self.links.insert(lin, Link { parent, name: name.clone() });
                self.owners.extend(tree.attributes(lin).map(|inode| (lin, inode.uid)));
            }
        }
    }

    fn limit_size(&mut self) {
        if self.links.len().max(self.owners.len()) > REMEMBERED_MAX {
            *self = Self::default();
        }
    }

    /// Returns the owner of an inode, or else the `user` who has changed it, or else the user who mounts.
    pub fn owner_of(&self, lin: Lin, user: Option<u32>) -> u32 {
        self.owners.get(&lin).copied().or(user).unwrap_or(rustix::process::geteuid().as_raw())
    }

    /// Extends a location upwards, by the latest names that are known.
    pub fn locate(&self, mut location: Location) -> Location {
        while let Some(link) = self.links.get(&location.base).filter(|_| location.below.len() < DEPTH_MAX) {
            location.below.push(link.name.clone());
            location.base = link.parent;
        }
        location
    }
}

/// Completes partial paths by asking the cluster, for as long as it answers.
pub struct Resolver<'a> {
    vfs: &'a Vfs,
    /// The directory and name of each inode that has been looked up, unless the cluster would not tell.
    links: HashMap<Lin, Option<(Lin, Name)>>,
    is_offline: bool,
}

impl<'a> Resolver<'a> {
    pub fn new(vfs: &'a Vfs) -> Self {
        Self { vfs, links: HashMap::new(), is_offline: false }
    }

    /// Returns the path relative to the root of the mount. It starts with `inode-N` if no name of that inode can be found.
    pub async fn path_of(&mut self, mut location: Location) -> PathBuf {
        while location.base != self.vfs.root() && location.below.len() < DEPTH_MAX {
            let Some((parent, name)) = self.link_of(&location).await else { break };
            location.below.push(name);
            location.base = parent;
        }
        let mut path = PathBuf::new();
        if location.base != self.vfs.root() {
            path.push(format!("inode-{}", location.base));
        }
        path.extend(location.below.iter().rev().map(|name| Path::new(OsStr::from_bytes(name.as_bytes()))));
        path
    }

    async fn link_of(&mut self, location: &Location) -> Option<(Lin, Name)> {
        if self.is_offline || self.links.contains_key(&location.base) {
            return self.links.get(&location.base).cloned().flatten();
        }
        let request = Box::pin(self.vfs.client.links(location.base, None));
        let answer =
            self.vfs.clock.timeout(LOOKUP_WAIT, Requester::scope_of(location.requester.clone(), request)).await;
        let link = match answer {
            Ok(Ok(mut links)) => links.pop().and_then(|(parent, name)| Some((parent, Name::new(name).ok()?))),
            Ok(Err(error)) if error.kind() != ErrorKind::Unavailable => None,
            _ => {
                self.is_offline = true;
                None
            }
        };
        self.links.insert(location.base, link.clone());
        link
    }
}

#[cfg(test)]
mod tests {
    use types::{FileKind, Rename, RenameMode};

    use super::*;
    use crate::lease::tests::{DIRECTORY, NOW, create, name};

    #[test]
    fn new_inodes_are_located_under_their_latest_name_from_a_directory_that_the_cluster_has() {
        let [new, file] = [Lin(20), Lin(21)];
        let [from_name, to_name] = ["f.part", "f"].map(name);
        let rename = Rename { from_parent: new, from_name, to_parent: new, to_name, mode: RenameMode::Replace };
        let records = [
            (new, create(new, DIRECTORY, "new", FileKind::Directory)),
            (file, create(file, new, "f.part", FileKind::File)),
            (file, Change::Rename(rename)),
        ]
        .map(|(lin, change)| Record {
            sequence: 0,
            body: Body::Change(change),
            is_append: false,
            claimant: None,
            time: NOW,
            requester: None,
            affected: vec![lin],
        });
        let mut names = Names::default();
        names.learn(&LeasedTree::default(), &records, &[]);
        let location = names.locate(Location::new(file, None, None));
        assert_eq!((location.base, location.below), (DIRECTORY, vec![name("f"), name("new")]));
    }
}
