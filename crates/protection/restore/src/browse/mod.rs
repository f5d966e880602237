//! Looking into backups without restoring them: searching, comparing, and reading parts of files.

mod diff;
mod find;
mod reader;

pub use diff::{Change, Diff, Difference};
pub use find::{FileVersion, Matches, Pattern};
pub use reader::{BlockCache, FileReader};
