//! Restores a backup to a local directory, using only the repository and its key.
//!
//! [`Plan::build`] resolves the selection and sorts its entries by LIN. [`run()`] then restores the files into a
//! [`LocalTarget`] in *windows*: batches of up to 16,384 files or 64 MiB. Each window's reads are sorted by object and
//! offset and merged, with up to 32 in flight overall. Every block is verified against its digest, and the target is
//! synced before success is reported.
//!
//! Memory use is about 100 bytes per selected directory plus a few windows of data; file names spill to disk.
//! Concurrency scales down with `RLIMIT_NOFILE` (see [`RestoreOptions`]).

mod error;
mod metadata;
mod options;
mod plan;
mod relative_path;
mod report;
mod run;
mod selection;
mod target;

pub use error::RestoreError;
pub use metadata::{Metadata, Warnings};
pub use options::RestoreOptions;
pub use plan::{Plan, Source, Summary};
pub use relative_path::RelativePath;
pub use report::{FailedPath, Progress, Report};
pub use run::run;
pub use selection::Selection;
pub use target::{Existing, Found, LocalFile, LocalTarget, NewFile, TargetError};
