//! The clients of random runs.

mod admin;
pub(crate) mod backups;
mod deletions;
pub(crate) mod files;
pub(crate) mod nfs;
pub(crate) mod operator;
mod overwrites;
mod registers;
mod rotations;
mod snapshots;
mod streams;
mod undo;

pub use admin::Admin;
pub use backups::Backups;
pub(crate) use deletions::Deletions;
pub use files::Files;
pub use nfs::Nfs;
pub(crate) use overwrites::Overwrites;
pub use registers::Registers;
pub use rotations::Rotations;
pub use snapshots::Snapshots;
pub(crate) use streams::Streams;
use types::Name;
pub use undo::Undo;

pub(crate) fn name(text: &str) -> Name {
    Name::new(text.to_owned()).expect("the name is valid")
}
