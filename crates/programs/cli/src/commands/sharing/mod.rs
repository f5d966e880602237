//! Commands that give others access, and charge for it.

mod account;
pub mod address;
pub mod billing;
pub mod export;
pub mod group;
pub mod link;
pub mod smb;
pub mod user;
