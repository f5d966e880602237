//! Where directories and new files were last found. Each permission check walks up to the root of its export, and looking up a known link
//! costs a fraction of a scan for it.
//!
//! A hint is verified before each use, so nothing invalidates it, and all versions of the state share the hints.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use types::{FileKind, Lin};

use crate::schema::keys::LinkKey;

/// Maximum hints; on overflow they are all dropped.
const HINTS_MAX: usize = 4096;

#[derive(Default)]
pub struct LinkHints(Mutex<BTreeMap<Lin, (LinkKey, FileKind)>>);

impl LinkHints {
    /// Returns a link that is the inode's only one if it still exists. Unless the inode is known to have one link, that holds only
    /// for a directory.
    pub fn get(&self, lin: Lin, has_one_link: bool) -> Option<LinkKey> {
        let hints = self.0.lock();
        hints.get(&lin).filter(|(_, kind)| has_one_link || *kind == FileKind::Directory).map(|(link, _)| link.clone())
    }

    pub fn insert(&self, link: LinkKey, kind: FileKind) {
        let mut hints = self.0.lock();
        if hints.len() >= HINTS_MAX {
            hints.clear();
        }
        hints.insert(link.lin, (link, kind));
    }
}
