//! The paths of lost changes. Records name inodes, some of which the cluster has never heard of.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use client::ClientError;
use types::{Change, ErrorKind, Lin, Name};
use wire::Requester;

use crate::Vfs;
use crate::log::queue::{Body, Record};

/// No path that fits in `PATH_MAX` is deeper.
const DEPTH_MAX: usize = 2048;

/// A file or directory, as a path from an inode that the cluster has.
#[derive(Clone, Debug)]
pub struct Location {
    base: Lin,
    /// Empty, or starts with a slash.
    below: String,
    /// Who made the change, and so may look up the path.
    requester: Option<Requester>,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "(inode {}){}", self.base, self.below)
    }
}

/// Returns what consecutive records change, and the files whose `buffered` writes follow them, each once. Locks, leases and
/// handles change nothing.
pub fn locations_of(records: &[Record], buffered: Vec<(Lin, Option<Requester>)>) -> Vec<Location> {
    let mut created = HashMap::<Lin, (Lin, String)>::new();
    let mut changed = BTreeMap::new();
    for record in records {
        let inode = |lin: Lin| created.get(&lin).cloned().unwrap_or((lin, String::new()));
        let entry = |parent: Lin, name: &Name| {
            let (base, below) = inode(parent);
            (base, format!("{below}/{name}"))
        };
        let (paths, new_inode) = match &record.body {
            Body::Write(update) => (vec![inode(update.lin)], None),
            Body::Change(Change::SetAttributes { lin, .. }) => (vec![inode(*lin)], None),
            Body::Change(Change::Create(create)) => (vec![entry(create.parent, &create.name)], create.lin),
            Body::Change(Change::Link { parent, name, .. } | Change::Remove { parent, name, .. }) => {
                (vec![entry(*parent, name)], None)
            }
            Body::Change(Change::Rename(rename)) => {
                let paths =
                    vec![entry(rename.from_parent, &rename.from_name), entry(rename.to_parent, &rename.to_name)];
                (paths, record.affected.first().copied().filter(|moved| created.contains_key(moved)))
            }
            Body::Change(_) => continue,
        };
        created.extend(new_inode.zip(paths.last().cloned()));
        changed.extend(paths.into_iter().map(|path| (path, record.requester.clone())));
    }
    for (lin, writer) in buffered {
        changed.insert(created.remove(&lin).unwrap_or((lin, String::new())), writer);
    }
    changed.into_iter().map(|((base, below), requester)| Location { base, below, requester }).collect()
}

/// Asks the cluster for the paths of inodes.
pub struct Resolver<'a> {
    vfs: &'a Vfs,
    /// The directory and name of each inode that has been looked up, unless the cluster would not tell.
    links: HashMap<Lin, Option<(Lin, String)>>,
}

impl<'a> Resolver<'a> {
    pub fn new(vfs: &'a Vfs) -> Self {
        Self { vfs, links: HashMap::new() }
    }

    /// Returns the path from the root of the mount, or else from the highest inode that can be found.
    ///
    /// # Errors
    /// The cluster is unavailable.
    pub async fn path_of(&mut self, location: &Location) -> Result<String, ClientError> {
        let mut location = location.clone();
        for _ in 0..DEPTH_MAX {
            if location.base == self.vfs.root() {
                return Ok(if location.below.is_empty() { "/".to_owned() } else { location.below });
            }
            let Some((parent, name)) = self.link_of(&location).await? else { break };
            location = Location { base: parent, below: format!("/{name}{}", location.below), ..location };
        }
        Ok(location.to_string())
    }

    async fn link_of(&mut self, location: &Location) -> Result<Option<(Lin, String)>, ClientError> {
        if let Some(link) = self.links.get(&location.base) {
            return Ok(link.clone());
        }
        let request = Box::pin(self.vfs.client.links(location.base, None));
        let links = match Requester::scope_of(location.requester.clone(), request).await {
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            links => links.unwrap_or_default(),
        };
        let link = links.first().map(|(parent, name)| (*parent, String::from_utf8_lossy(name).into_owned()));
        self.links.insert(location.base, link.clone());
        Ok(link)
    }
}

#[cfg(test)]
mod tests {
    use types::{AttributeChanges, FileKind, LockKind, LockRange, Rename, RenameMode};

    use super::*;
    use crate::lease::tests::{DIRECTORY, FILE, NOW, create};

    fn locations(changes: Vec<(Lin, Change)>) -> Vec<String> {
        let record = |(lin, change)| Record {
            sequence: 0,
            body: Body::Change(change),
            time: NOW,
            requester: None,
            affected: vec![lin],
        };
        let records: Vec<_> = changes.into_iter().map(record).collect();
        locations_of(&records, Vec::new()).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn lost_inodes_are_located_from_a_directory_that_the_cluster_has() {
        let [new, file] = [Lin(20), Lin(21)];
        let [from_name, to_name] = ["f.part", "f"].map(|name| Name::new(name).unwrap());
        let rename = Rename { from_parent: new, from_name, to_parent: new, to_name, mode: RenameMode::Replace };
        let touch = |lin| (lin, Change::SetAttributes { lin, changes: AttributeChanges::default() });
        let changes = vec![
            (new, create(new, DIRECTORY, "new", FileKind::Directory)),
            (file, create(file, new, "f.part", FileKind::File)),
            (file, Change::Rename(rename)),
            touch(file),
            touch(FILE),
        ];
        assert_eq!(locations(changes), ["(inode 10)/new", "(inode 10)/new/f", "(inode 10)/new/f.part", "(inode 11)"]);
    }

    #[test]
    fn locks_are_not_lost_changes() {
        let unlock = Change::Unlock { lin: FILE, kind: LockKind::Whole, owner: 1, range: LockRange::ALL };
        assert!(locations(vec![(FILE, unlock)]).is_empty());
    }
}
