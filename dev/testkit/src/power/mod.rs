//! A simulated disk that loses unsynced changes on power loss.
//!
//! Killing a process loses nothing that it wrote, because the kernel still has it. Only a disk that drops unsynced data
//! shows whether a program syncs what it relies on. [`Disk::after_power_loss`] returns one of the possible outcomes,
//! chosen by a seed. A [`Recorder`] mirrors a program's `runtime::Files` calls onto a disk and keeps every intermediate
//! state; the `lossyfs` crate mounts a disk for entire processes.
//!
//! # Durability model
//!
//! POSIX guarantees hold, and the seed decides the rest:
//!
//! - `fsync` and `fdatasync` of a file persist its content and length, but *not* its name.
//! - `fsync` of a directory persists its entries, and earlier changes to the same names.
//! - A 4 KiB page written since the last sync reverts to any of its versions since then, or tears between two of them
//!   at a 512-byte sector boundary. Pages and the length are independent of each other.
//! - Of the unsynced directory operations, either a prefix survives (as with the ext4 and XFS journals) or any subset
//!   (as POSIX allows). A rename is atomic.
//! - Each power loss picks survival probabilities for data and for names separately, including all and nothing, so that
//!   corner cases such as an old name with new data are common.
//!
//! The device can also fail and recover ([`Disk::set_device_state`]). As on Linux, the sync after a failed one succeeds
//! but persists only what was written since.
//!
//! The approach of checking all permitted crash states follows ALICE (Pillai et al., *All File Systems Are Not Created
//! Equal*, OSDI 2014).
//!
//! # Limits
//!
//! Synced data is never corrupted, and permission changes are immediately durable. There are no symlinks, special files
//! or extended attributes. Only a few versions of each page are kept between syncs.

mod disk;
mod error;
mod file;
mod names;
mod recorder;
mod survival;

pub use disk::{DeviceState, Disk, InodeNumber, OnConflict, ROOT, Status};
pub use error::FsError;
pub use file::PAGE;
pub use names::Entries;
pub use recorder::{Moment, Recorder, dir};
