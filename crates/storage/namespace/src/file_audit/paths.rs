//! The paths in events.

use bytes::Bytes;
use types::{EventPlace, Lin};

use crate::error::StoreError;
use crate::storage::event_cache::DirectoryPath;
use crate::storage::history::ReadPoint;
use crate::storage::transaction::Transaction;
use crate::storage::tree;

/// Bounds the walk to the root: twice the depth at which a directory can be created.
const DEPTH_MAX: usize = 8192;
/// Stands for the path of a directory that is deeper, or that has no name.
static UNKNOWN: DirectoryPath = DirectoryPath { path: Bytes::from_static(b"/..."), depth: DEPTH_MAX + 1 };

impl Transaction<'_> {
    /// Returns the place of a name in a directory.
    pub(super) fn place_in(&mut self, parent: Lin, name: &[u8]) -> Result<EventPlace, StoreError> {
        let directory = self.path_of_directory(parent)?;
        // The cost of an uncached walk.
        self.budget.charge(directory.depth);
        Ok(join(parent, &directory.path, name))
    }

    /// Returns the place of an inode's first link, or `None` if it has no name.
    pub(super) fn place_of(&mut self, lin: Lin) -> Result<Option<EventPlace>, StoreError> {
        if lin == Lin::ROOT {
            return Ok(Some(EventPlace::new(lin, Bytes::from_static(b"/"))));
        }
        let link = tree::links(&*self, ReadPoint::Head, lin).next().transpose()?;
        link.map(|(parent, name)| self.place_in(parent, name.as_bytes())).transpose()
    }

    /// Each path is derived from its parent's, so the result is the same whichever ancestor is cached.
    fn path_of_directory(&mut self, directory: Lin) -> Result<DirectoryPath, StoreError> {
        let mut below = Vec::new();
        let mut above = directory;
        let mut known = loop {
            if above == Lin::ROOT {
                break DirectoryPath::default();
            }
            if let Some(known) = self.event_cache.paths.get(&above) {
                break known.clone();
            }
            let link = tree::links(&*self, ReadPoint::Head, above).next().transpose()?;
            let Some((parent, name)) = link.filter(|_| below.len() < DEPTH_MAX) else { return Ok(UNKNOWN.clone()) };
            below.push((above, name));
            above = parent;
        };
        if known.depth + below.len() > DEPTH_MAX {
            return Ok(UNKNOWN.clone());
        }
        for (lin, name) in below.into_iter().rev() {
            known = DirectoryPath { path: join(lin, &known.path, name.as_bytes()).path, depth: known.depth + 1 };
            self.event_cache.insert_path(lin, known.clone());
        }
        Ok(known)
    }
}

/// Appends a name to a directory's path.
pub fn join(parent: Lin, directory: &[u8], name: &[u8]) -> EventPlace {
    EventPlace::new(parent, [directory.strip_suffix(b"/").unwrap_or(directory), b"/", name].concat())
}
