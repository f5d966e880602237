//! The features and limits that the mount agrees on with the kernel.

use std::sync::atomic::Ordering;

use fuser::{InitFlags, KernelConfig};

use super::Filesystem;

const CAPABILITIES: InitFlags = InitFlags::FUSE_POSIX_LOCKS
    .union(InitFlags::FUSE_FLOCK_LOCKS)
    .union(InitFlags::FUSE_POSIX_ACL)
    // The umask does not apply under a default ACL.
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_DO_READDIRPLUS)
    .union(InitFlags::FUSE_READDIRPLUS_AUTO)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_EXPORT_SUPPORT)
    .union(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP)
    // Otherwise the kernel completes each queued direct read or write before it submits the next.
    .union(InitFlags::FUSE_ASYNC_DIO)
    // Saves the kernel from asking for a file's capabilities before every write.
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    // Makes reads of a file that stays open revalidate its attributes.
    .union(InitFlags::FUSE_AUTO_INVAL_DATA);
const WRITE_BYTES_MAX: u32 = 1 << 20;
const BACKGROUND_REQUESTS_MAX: u16 = 64;

impl Filesystem {
    pub(super) fn negotiate(&self, config: &mut KernelConfig) {
        // With this capability the kernel would check permissions in spite of the mount options.
        let mut unwanted = if self.is_pinned() { InitFlags::FUSE_POSIX_ACL } else { InitFlags::empty() };
        // Samba examines every entry that it lists, which would otherwise take a lookup each.
        unwanted.set(InitFlags::FUSE_READDIRPLUS_AUTO, self.0.is_for_server);
        // Each call fails only for a value that the kernel or the library does not support.
        let _ = config.add_capabilities(CAPABILITIES.difference(unwanted) & config.capabilities());
        let _ = config.set_max_write(WRITE_BYTES_MAX);
        let _ = config.set_max_background(BACKGROUND_REQUESTS_MAX);
        let is_coherent = config.capabilities().contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);
        self.0.has_coherent_direct_io.store(is_coherent, Ordering::Relaxed);
    }
}
