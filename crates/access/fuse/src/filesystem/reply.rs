//! Replies to the kernel.

use std::sync::Arc;

use bytes::Bytes;
use fuser::{ReplyEntry, ReplyStatfs, ReplyXattr};
use types::NAME_LENGTH_MAX;
use vfs::CACHE_TTL;

use super::{Found, GENERATION, State};

const STATFS_BLOCK_BYTES: u32 = 4096;
/// There is no inode table to exhaust, but `df -i` and some installers need a number.
const FREE_INODES: u64 = 1 << 30;

/// Runs `$operation` for `$call`. It may use `?` and `.await`. Replies with its error, or by `$respond`.
macro_rules! serve {
    ($call:expr, $reply:ident, |$state:ident| $operation:expr, |$value:pat_param| $respond:expr) => {{
        let call = $call;
        let $state = std::sync::Arc::clone(&call.state);
        #[allow(unused_variables, reason = "only some responses need the state")]
        call.run(async move { $operation }, move |$state, result: vfs::Result<_>| match result {
            Ok($value) => $respond,
            Err(error) => $reply.error($crate::convert::errno(error)),
        })
    }};
    ($call:expr, $reply:ident, |$state:ident| $operation:expr) => {
        serve!($call, $reply, |$state| $operation, |()| $reply.ok())
    };
}

pub(super) use serve;

pub(super) fn entry(state: &Arc<State>, found: &Found, reply: ReplyEntry) {
    state.hand_out(found);
    reply.entry_with_ttls(&CACHE_TTL, &found.name_ttl, &found.attr, GENERATION);
}

/// Replies to `getxattr` or `listxattr`, for which a buffer size of zero asks for the length.
pub fn xattr(reply: ReplyXattr, value: &[u8], buffer_size: u32) {
    match buffer_size as usize {
        0 => reply.size(value.len() as u32),
        size if size < value.len() => reply.error(fuser::Errno::ERANGE),
        _ => reply.data(value),
    }
}

/// Replies to `listxattr`. Only root sees the names in the `trusted` namespace.
pub fn xattr_names(reply: ReplyXattr, xattrs: &[(Bytes, Bytes)], is_root: bool, buffer_size: u32) {
    let visible = xattrs.iter().map(|(name, _)| name).filter(|name| is_root || !name.starts_with(b"trusted."));
    xattr(reply, &visible.flat_map(|name| name.iter().copied().chain([0])).collect::<Vec<_>>(), buffer_size);
}

pub(super) fn statfs(reply: ReplyStatfs, usage: &vfs::StatFs) {
    let total = usage.capacity_bytes / u64::from(STATFS_BLOCK_BYTES);
    let free = usage.available_bytes / u64::from(STATFS_BLOCK_BYTES);
    let inodes = usage.inodes + FREE_INODES;
    let name_max = NAME_LENGTH_MAX as u32;
    reply.statfs(total, free, free, inodes, FREE_INODES, STATFS_BLOCK_BYTES, name_max, STATFS_BLOCK_BYTES);
}
