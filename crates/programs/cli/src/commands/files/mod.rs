//! Commands for files: access to them, their quotas and their placement.

pub mod fs;
pub mod mount;
mod mount_record;
pub mod placement;
pub mod quota;
mod unmount;
