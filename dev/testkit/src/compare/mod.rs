//! Compares two trees: type, mode, owner, mtime, extended attributes, hard links, holes and content.
//!
//! Ignores atime, ctime, inode numbers and directory layout, which a restore cannot reproduce.

mod difference;
mod holes;
mod pair;
mod walk;

pub use difference::{Aspect, Difference};
pub use walk::{CompareOptions, Comparison, compare};
