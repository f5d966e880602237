//! Creates and reads files as a client would.

use blockstore::NewBlock;
use bytes::Bytes;
use namespace::View;
use types::{
    BlockId, Change, Content, Create, Extent, FileExtent, FileKind, Lin, Name, NewExtent, NewInode, Outcome,
    ReplicaSet, Timestamp,
};

use super::Cluster;

impl Cluster {
    pub fn mkdir(&self, parent: Lin, name: &str) -> Lin {
        self.create(parent, name, FileKind::Directory, Content::Empty, 0, "")
    }

    pub fn symlink(&self, parent: Lin, name: &str, target: &str) -> Lin {
        self.create(parent, name, FileKind::Symlink, Content::Empty, 0, target)
    }

    /// Creates a file: inline if short, otherwise in blocks.
    pub async fn file(&mut self, parent: Lin, name: &str, content: &[u8]) -> Lin {
        let stored = self.content(0, content).await;
        self.create(parent, name, FileKind::File, stored, content.len() as u64, "")
    }

    /// Stores bytes as blocks and returns content to publish at `offset`.
    pub async fn content(&mut self, offset: u64, content: &[u8]) -> Content {
        if content.len() <= 1000 && offset == 0 {
            return Content::Inline(Bytes::copy_from_slice(content));
        }
        let group = self.view().placement_groups().unwrap().remove(0);
        let mut extents = Vec::new();
        let mut blocks = Vec::new();
        let mut at = offset;
        for plain in content.chunks(300_000) {
            let encoded = block::encode(plain).unwrap();
            self.sequence += 1;
            let id = BlockId { session: self.session, sequence: self.sequence };
            let length = u32::try_from(plain.len()).unwrap();
            let extent = Extent {
                offset: at,
                length,
                block: id,
                block_offset: 0,
                block_length: length,
                digest: encoded.digest,
                pg: group.id,
            };
            let acknowledged = ReplicaSet(0b111);
            extents.push(NewExtent { extent, pg_version: group.version, acknowledged });
            blocks.push(NewBlock { id, pg: group.id, digest: encoded.digest, stored: encoded.stored });
            at += plain.len() as u64;
        }
        self.shared.blocks.put(blocks).await.unwrap();
        Content::Extents(extents)
    }

    /// Stores a block under a forged digest, as a malicious client could.
    pub async fn content_with_digest(&mut self, content: &[u8], digest: types::Digest) -> Content {
        let group = self.view().placement_groups().unwrap().remove(0);
        self.sequence += 1;
        let id = BlockId { session: self.session, sequence: self.sequence };
        let length = u32::try_from(content.len()).unwrap();
        let offset = 0;
        let block_offset = 0;
        let block_length = length;
        let pg = group.id;
        let extent = Extent { offset, length, block: id, block_offset, block_length, digest, pg };
        let stored = block::encode(content).unwrap().stored;
        self.shared.blocks.put(vec![NewBlock { id, pg, digest, stored }]).await.unwrap();
        Content::Extents(vec![NewExtent { extent, pg_version: group.version, acknowledged: ReplicaSet(0b111) }])
    }

    pub fn create(&self, parent: Lin, name: &str, kind: FileKind, content: Content, size: u64, target: &str) -> Lin {
        let uid = rustix::process::getuid().as_raw();
        let gid = rustix::process::getgid().as_raw();
        let mtime = Some(Timestamp { seconds: 1_600_000_000, nanoseconds: 123_456_789 });
        let target = Bytes::from(target.to_owned());
        let inode = NewInode { uid, gid, mtime, target, content, size, ..NewInode::new(kind, 0o750) };
        let name = Name::new(name.to_owned()).unwrap();
        match self.change(Change::Create(Create::new(parent, name, inode))) {
            Outcome::Inode(attributes) => attributes.lin,
            other => panic!("{other:?}"),
        }
    }

    /// Reads an entire file from a view.
    pub async fn read(&self, view: &View, lin: Lin) -> Vec<u8> {
        let file = view.file(lin).unwrap();
        let mut content = vec![0; usize::try_from(file.attributes.size).unwrap()];
        match file.content {
            namespace::StoredContent::Inline(bytes) => content[..bytes.len()].copy_from_slice(&bytes),
            namespace::StoredContent::Extents => {
                for piece in view.list_extents(lin, 0, usize::MAX).unwrap().extents {
                    let extent = match piece {
                        FileExtent::Block(extent) => extent,
                        FileExtent::Tail(tail) => {
                            let to = usize::try_from(tail.offset).unwrap();
                            content[to..to + tail.bytes.len()].copy_from_slice(&tail.bytes);
                            continue;
                        }
                    };
                    let stored = match view.block_location(extent.block).unwrap() {
                        Some(types::BlockLocation::Cloud(copy)) => {
                            let (cloud, _dir) = self.cloud();
                            Box::pin(cloud.read(&copy)).await.unwrap()
                        }
                        _ => self.shared.blocks.get(extent.block).await.unwrap().unwrap().stored,
                    };
                    let plain = block::decode(&stored, &extent.digest).unwrap();
                    let to = usize::try_from(extent.offset).unwrap();
                    let from = extent.block_offset as usize;
                    let length = extent.length as usize;
                    content[to..to + length].copy_from_slice(&plain[from..from + length]);
                }
            }
            other => panic!("{other:?}"),
        }
        content
    }
}
