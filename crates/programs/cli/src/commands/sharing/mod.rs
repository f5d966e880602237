//! Commands that give others access, and charge for it.

pub mod address;
pub mod billing;
pub mod export;
pub mod share;
pub mod smb;
pub mod user;
