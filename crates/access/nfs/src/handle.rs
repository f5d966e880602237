//! File handles: an export, an inode and a version of the file system, with a message authentication code.
//!
//! A handle is four big-endian 64-bit words: the export's ID, the LIN, the snapshot's ID (0 for the live file system, all
//! ones for `.snapshot`), and a keyed BLAKE3 hash of the first three. LINs are never reused, so there is no generation
//! number. The hash only hinders guessing; every call still checks that the inode is inside the export.
//!
//! Once a standby has ended a test, a fifth word has the revision at which it last did (docs/protocols/protection-standby.md#tests).

use std::sync::atomic::{AtomicU64, Ordering};

use nfs3_types::nfs3::nfsstat3;
use types::{Lin, Revision, SnapshotId};
use vfs::{Node, View};

use crate::convert::{Result, Status};

const HEAD: u64 = 0;
const SNAPSHOT_LIST: u64 = u64::MAX;

pub struct Handles {
    key: [u8; 32],
    last_test: AtomicU64,
}

impl Handles {
    pub fn new(secret: &[u8]) -> Self {
        Self { key: blake3::derive_key("holdfast nfs file handle", secret), last_test: AtomicU64::new(0) }
    }

    /// Makes new handles differ from those of a test that has ended at this revision.
    pub fn note_test(&self, end: Revision) {
        self.last_test.fetch_max(end.0, Ordering::Relaxed);
    }

    /// Returns whether a handle was issued before the end of the last test.
    pub fn predates_test(&self, handle: &[u8]) -> bool {
        let issued = handle.as_chunks::<8>().0.get(4).map_or(0, |word| u64::from_be_bytes(*word));
        issued < self.last_test.load(Ordering::Relaxed)
    }

    pub fn encode(&self, export_id: u64, node: Node) -> Vec<u8> {
        let words = [export_id, node.lin.get(), view_number(node.view)];
        let last_test = Some(self.last_test.load(Ordering::Relaxed)).filter(|end| *end > 0);
        words.into_iter().chain([self.hash(words)]).chain(last_test).flat_map(u64::to_be_bytes).collect()
    }

    /// Returns the export's ID and the inode. A forged handle is indistinguishable from a stale one.
    pub fn decode(&self, handle: &[u8]) -> Result<(u64, Node)> {
        let (&[export_id, lin, view, hash] | &[export_id, lin, view, hash, _], []) = handle.as_chunks::<8>() else {
            return Err(Status(nfsstat3::NFS3ERR_BADHANDLE));
        };
        let words @ [export_id, lin, view] = [export_id, lin, view].map(u64::from_be_bytes);
        if self.hash(words) != u64::from_be_bytes(hash) {
            return Err(Status::STALE);
        }
        let view = match view {
            HEAD => View::Head,
            SNAPSHOT_LIST => View::SnapshotList,
            id => View::Snapshot(SnapshotId(id)),
        };
        Ok((export_id, Node { lin: Lin(lin), view }))
    }

    /// Returns the inode number that clients see. Old versions get their own, or `cp` would refuse to restore a file from a
    /// snapshot onto "the same file".
    pub fn file_id(&self, node: Node) -> u64 {
        match node.view {
            View::Head => node.lin.get(),
            view => self.hash([0, node.lin.get(), view_number(view)]) | 1 << 63,
        }
    }

    fn hash(&self, words: [u64; 3]) -> u64 {
        keyed_hash(&self.key, words.map(u64::to_be_bytes).as_flattened())
    }
}

const fn view_number(view: View) -> u64 {
    match view {
        View::Head => HEAD,
        View::Snapshot(id) => id.0,
        View::SnapshotList => SNAPSHOT_LIST,
    }
}

/// Returns the first 64 bits of a keyed BLAKE3 hash.
pub fn keyed_hash(key: &[u8; 32], input: &[u8]) -> u64 {
    let mut hash = [0; 8];
    blake3::Hasher::new_keyed(key).update(input).finalize_xof().fill(&mut hash);
    u64::from_be_bytes(hash)
}
