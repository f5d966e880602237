//! Reads backups, using only the repository and its key: restores them to a local directory, or [browses](browse) them.
//!
//! [`Plan::build`] resolves the selection and sorts its paths by LIN. [`run()`] then restores the files into a
//! [`LocalTarget`] in *windows*: batches of up to 32,768 files or 512 MiB. Each window's reads are sorted by object and
//! offset and merged, with up to 32 in flight overall. Every block is verified against its digest, and the target is
//! synced before success is reported.
//!
//! [`sites`] chooses among the copies at several sites, [`archive`] thaws objects, and a [`drill`] tests a backup without writing it.
//!
//! Memory use does not depend on the number of files or directories, whose paths spill to disk. Concurrency scales down
//! with `RLIMIT_NOFILE` (see [`RestoreOptions`]).

pub mod archive;
pub mod browse;
pub mod drill;
mod error;
mod estimate;
mod filter;
mod keyed;
mod metadata;
mod options;
mod plan;
mod report;
mod run;
mod selection;
pub mod sites;
mod spool;
mod target;

pub use error::RestoreError;
use error::Result;
pub use estimate::Estimate;
pub use filter::{Filter, Matcher};
pub use keyed::Keyed;
pub use metadata::{Metadata, Warnings};
pub use options::RestoreOptions;
pub use plan::{Plan, Source, Summary};
pub use report::{Counts, FailedPath, PathFailure, Progress, Report};
pub use run::run;
pub use selection::Selection;
pub use spool::Spool;
pub use target::{Existing, Found, LocalFile, LocalTarget, NewFile, TargetError};
pub use types::RelativePath;
