//! The dirty pages of shared mappings, after a conflict, in holes, and at the end of a mount.
//!
//! The kernel discards dirty pages beyond a file's size, so it must write them before it learns the size of another client's
//! version. It learns a size from the attributes in a reply ([`State::attr`]) and from a short read ([`State::read`]).
//! An invalidation loses nothing, because the kernel writes each dirty page before it drops it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fuser::{FileAttr, INodeNo};
use runtime::Clock;
use rustix::io::Errno;
use types::Seek;
use vfs::{Node, Result, Stat};

use super::inodes::Stale;
use super::{Filesystem, State};
use crate::convert;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel writes one page at a time, and in an outage each would wait for the whole timeout.
const CHECKS_WITHOUT_CONTACT: u32 = 120;

impl State {
    /// Returns the attributes for a reply, once the kernel has written the dirty pages that belong in a conflict copy.
    ///
    /// This would deadlock in a truncation, during which the kernel writes no pages. Other requests hold at most the inode's
    /// lock, which writing pages does not need.
    pub(super) async fn attr(&self, stat: &Stat) -> Result<FileAttr> {
        let ino = self.numbers.number(stat.node)?;
        if self.may_have_conflicting_pages(ino, stat.node) {
            Box::pin(self.revalidate(ino, stat)).await;
        }
        Ok(convert::file_attr(ino, &stat.attributes, stat.device))
    }

    /// Reads from a file. A read that fills the page cache fails with `EIO` if it would cut off pages that belong in a conflict
    /// copy. It cannot wait until they have been written, because the kernel keeps the pages of the read locked.
    pub(super) async fn read(
        self: &Arc<Self>,
        ino: INodeNo,
        handle: fuser::FileHandle,
        offset: u64,
        length: u32,
        fills_cache: bool,
    ) -> Result<Vec<Bytes>> {
        let file = self.files.get(handle)?;
        let parts = self.vfs.read(&file.handle, offset, length).await?;
        let returned: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let shrinks = fills_cache && returned < u64::from(length) && self.inodes.extends_beyond(ino, offset + returned);
        if shrinks && self.may_have_conflicting_pages(ino, file.handle.node()) {
            let stat = Box::pin(self.stat(ino)).await?;
            if self.inodes.is_open_with_stale_pages(ino, stat.version) {
                self.revalidate_later(ino, stat);
                return Err(Errno::IO.into());
            }
        }
        Ok(parts)
    }

    /// Makes the kernel write a file's dirty pages before a program asks where its holes are. Otherwise `cp` and `tar --sparse`
    /// would skip the pages that have filled one. Samba maps no files.
    pub(super) async fn fill_mapped_holes(&self, ino: INodeNo) {
        if !self.is_for_server && self.inodes.is_open_for_writing(ino) {
            self.invalidate(ino, Stale::AttributesAndPages).await;
        }
    }

    /// Finds the next data or hole at or after a byte offset.
    pub(super) async fn seek(&self, ino: INodeNo, handle: fuser::FileHandle, offset: u64, what: Seek) -> Result<u64> {
        let file = self.files.get(handle)?;
        self.fill_mapped_holes(ino).await;
        self.vfs.seek(&file.handle, offset, what).await
    }

    fn may_have_conflicting_pages(&self, ino: INodeNo, node: Node) -> bool {
        self.inodes.is_open_for_writing(ino) && self.vfs.may_divert_pages(node)
    }
}

impl Filesystem {
    /// Makes the kernel write its dirty pages, which it does before it drops them. `syncfs` would not wait for that.
    pub async fn write_back_mappings(&self, interruption: impl Future<Output = ()> + Send) {
        let mut written = pin!(async {
            for ino in self.0.inodes.open_for_writing() {
                self.0.invalidate(ino, Stale::AttributesAndPages).await;
            }
        });
        tokio::select! {
            biased;
            () = &mut written => return,
            () = interruption => {}
            () = self.long_outage() => {}
        }
        tracing::error!("giving up on the files that are still open: changes to their shared mappings may be lost");
        // A process cannot exit while one of its threads waits in the kernel for a request that it has to answer.
        self.0.abandoned.cancel();
        written.await;
    }

    async fn long_outage(&self) {
        let mut checks = 0;
        while checks < CHECKS_WITHOUT_CONTACT {
            Clock::real().sleep(CHECK_INTERVAL).await;
            checks = if self.0.vfs.is_connected() { 0 } else { checks + 1 };
        }
    }
}
