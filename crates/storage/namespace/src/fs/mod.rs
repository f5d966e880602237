//! File system operations, following POSIX and Linux semantics.
//!
//! A file's data is either inline in its inode or in an extent map. An extent refers to a range of a block, or holds a
//! [tail](tails) of recently appended bytes. Operations that may touch unbounded numbers of extents either process a
//! prefix and return what remains ([`clear`], [`clone`]) or defer the cleanup ([`truncate`]).
//!
//! Changes note the [`fragmentation`] that they cause. The defragmenter then flushes tails and merges short extents with a
//! [`rewrite`].

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

pub mod access;
pub mod allocation;
pub mod clear;
pub mod clone;
pub mod create;
mod extents;
pub mod fragmentation;
pub mod import;
pub mod inode;
pub mod link;
pub mod rename;
pub mod rewrite;
pub mod set_attributes;
mod shared;
pub mod standby;
pub mod tails;
pub mod truncate;
pub mod write;
pub mod xattr;

/// A pattern for the variants of `Change` that alter no file. Unlike `_`, it keeps a match exhaustive.
macro_rules! bookkeeping {
    () => {
        Change::OpenHandle { .. }
            | Change::CloseHandle { .. }
            | Change::Lock { .. }
            | Change::Unlock { .. }
            | Change::ReserveLins { .. }
            | Change::AcquireLeases { .. }
            | Change::ReleaseLeases { .. }
            | Change::CreateSnapshot { .. }
            | Change::DeleteSnapshot { .. }
            | Change::DropStep { .. }
            | Change::PinSnapshot { .. }
            | Change::UnpinSnapshot { .. }
            | Change::AcknowledgeFreed { .. }
    };
}
pub(crate) use bookkeeping;
