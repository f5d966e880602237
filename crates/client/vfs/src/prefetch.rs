//! Prefetching the extended attributes of listed files. Samba reads those of each entry that it sends to a client.
//!
//! A listing alone fetches nothing, because Samba also lists a directory to search it for a name.

use std::collections::VecDeque;

use client::Parts;
use parking_lot::Mutex;
use types::FileKind;

use crate::{DirectoryEntry, Node, Vfs};

/// The files in one request.
const GROUP_FILES: usize = 128;
const GROUPS_MAX: usize = 128;
/// Files with more extended attributes are left out, which bounds the size of a response.
const XATTRS_PER_FILE_MAX: u32 = 8;

/// Groups of neighbours from the latest listings, oldest first.
#[derive(Default)]
pub struct ListedFiles(Mutex<VecDeque<Vec<Node>>>);

impl ListedFiles {
    fn add(&self, files: &[Node]) {
        let mut groups = self.0.lock();
        groups.extend(files.chunks(GROUP_FILES).map(<[Node]>::to_vec));
        let excess = groups.len().saturating_sub(GROUPS_MAX);
        groups.drain(..excess);
    }

    fn take_group_of(&self, file: Node) -> Option<Vec<Node>> {
        let mut groups = self.0.lock();
        let index = groups.iter().rposition(|group| group.contains(&file))?;
        groups.remove(index)
    }
}

impl Vfs {
    /// Remembers the files of a listing whose extended attributes are not cached. Reading those of a subdirectory could recall
    /// another client's lease.
    pub(crate) fn note_listed(&self, entries: &[DirectoryEntry]) {
        let is_wanted = |DirectoryEntry { node, attributes, .. }: &&DirectoryEntry| {
            attributes.kind == FileKind::File
                && (1..=XATTRS_PER_FILE_MAX).contains(&attributes.xattrs)
                && self.cached_details(*node, attributes).is_none()
        };
        if self.is_smb_server() {
            self.listed.add(&entries.iter().filter(is_wanted).map(|entry| entry.node).collect::<Vec<_>>());
        }
    }

    /// Caches the extended attributes of a listed file and of its neighbours. The caller's own request reports any error.
    pub(crate) async fn prefetch_xattrs(&self, file: Node) {
        let Some(group) = self.listed.take_group_of(file) else { return };
        let lins: Vec<_> = group.iter().map(|node| node.lin).collect();
        let stamp = self.attributes.stamp();
        let describe = self.client.describe_all(&lins, Parts { xattrs: true, content: false }, file.snapshot());
        for inode in Box::pin(describe).await.into_iter().flatten().flatten() {
            let node = Node { lin: inode.attributes.lin, ..file };
            if let Some(current) = self.remember(node, &inode.attributes, stamp) {
                self.remember_details(node, self.version(&current), &inode, stamp);
            }
        }
    }
}
