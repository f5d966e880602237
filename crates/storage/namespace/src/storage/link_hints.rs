//! Where directories were last found. Each permission check walks up to the root of its export, and looking up a known link
//! costs a fraction of a scan for it.
//!
//! A hint is verified before each use, so nothing invalidates it, and all versions of the state share the hints.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use types::Lin;

use crate::schema::keys::LinkKey;

/// Maximum hints; on overflow they are all dropped.
const HINTS_MAX: usize = 4096;

#[derive(Default)]
pub struct LinkHints(Mutex<BTreeMap<Lin, LinkKey>>);

impl LinkHints {
    pub fn get(&self, directory: Lin) -> Option<LinkKey> {
        self.0.lock().get(&directory).cloned()
    }

    /// Remembers the link of a directory. Other inodes may have several, so finding one of those would not replace the scan.
    pub fn insert(&self, link: LinkKey) {
        let mut hints = self.0.lock();
        if hints.len() >= HINTS_MAX {
            hints.clear();
        }
        hints.insert(link.lin, link);
    }
}
