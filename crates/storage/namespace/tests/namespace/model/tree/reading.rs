//! Reads a view into the model's representation.

use std::collections::BTreeSet;
use std::sync::Arc;

use namespace::{StoredContent, View};
use types::{FileExtent, FileKind, Lin, Name, Revision};

use super::content::{put_block, put_bytes};
use super::{ByteSource, Inode, Tree};

/// Extents per page; small enough that large files need several.
const PAGE: usize = 1000;

impl Tree {
    /// Returns a directory and all inodes below it.
    pub fn at_and_below(&self, directory: Lin) -> BTreeSet<Lin> {
        let below = self.0[&directory].entries.values().flat_map(|lin| self.at_and_below(*lin));
        below.chain([directory]).collect()
    }

    /// Reads a view's entire tree.
    pub fn read(view: &View) -> Self {
        let lins = view.lins(None, usize::MAX).unwrap();
        let tree = Self(lins.into_iter().map(|lin| (lin, Arc::new(read_inode(view, lin)))).collect());
        for &lin in tree.0.keys() {
            let found = view.attributes(lin).unwrap();
            let data = tree.0[&lin].bytes.iter().flatten().count() as u64;
            assert!((data..=found.size).contains(&found.allocated), "{lin} has {data} bytes of data: {found:?}");
            let found = types::Attributes { allocated: found.size, ..found };
            assert_eq!(found, tree.attributes(lin).unwrap(), "attributes of {lin}");
            let links: BTreeSet<(Lin, Name)> = view.links(lin).unwrap().into_iter().collect();
            assert_eq!(links, tree.links(lin), "links of {lin}");
        }
        tree
    }
}

pub fn read_inode(view: &View, lin: Lin) -> Inode {
    let file = view.file(lin).unwrap();
    let attributes = file.attributes;
    let mut inode = Inode::new(attributes.kind, attributes.mode, attributes.ctime);
    (inode.uid, inode.gid) = (attributes.uid, attributes.gid);
    (inode.atime, inode.mtime) = (attributes.atime, attributes.mtime);
    inode.revision = attributes.revision;
    inode.xattrs = view.xattrs(lin).unwrap().into_iter().collect();
    if attributes.kind == FileKind::File {
        inode.bytes.resize(usize::try_from(attributes.size).unwrap(), None);
    }
    match file.content {
        StoredContent::Entries => {
            let entries = view.read_directory(lin, None, usize::MAX).unwrap();
            inode.entries = entries.into_iter().map(|entry| (entry.name, entry.lin)).collect();
        }
        StoredContent::Target(target) => inode.target = target,
        StoredContent::Inline(bytes) => inode.inline = bytes,
        StoredContent::Nothing => {}
        StoredContent::Device(device) => inode.device = Some(device),
        StoredContent::Extents => read_extents(view, lin, file.changed, &mut inode.bytes),
    }
    inode
}

/// Reads a file's extents page by page.
fn read_extents(view: &View, lin: Lin, changed: Revision, bytes: &mut [Option<ByteSource>]) {
    let mut next = Some(0);
    while let Some(offset) = next {
        let page = view.list_extents(lin, offset, PAGE).unwrap();
        assert_eq!(page.changed, changed, "the last change of {lin}");
        for run in page.extents {
            let range = usize::try_from(run.offset()).unwrap()..usize::try_from(run.end()).unwrap();
            let holes = &mut bytes[range];
            match run {
                FileExtent::Block(extent) => put_block(holes, extent.block, extent.block_offset),
                FileExtent::Tail(tail) => put_bytes(holes, &tail.bytes),
            }
        }
        next = page.next;
    }
}
