//! Sites: the stores that hold backups, behind one narrow interface.
//!
//! A [`Site`] holds immutable named objects: create, read, read a range, size, list in order, delete. It offers no
//! overwrite, append or rename, because a repository is write-once (law 6).
//!
//! The backends are a directory (`file://`), S3 and compatible stores (`s3://`), Azure Blob Storage (`az://`) and Google
//! Cloud Storage (`gs://`). Each implements [`Medium`] and passes the [`conformance`] suite. [`Environment`] finds
//! credentials, and [`Site::steady`] adds timeouts and retries. [`Memory`], [`Recording`], [`Faulty`] and [`Flaky`] are
//! for tests.

mod cloud;
mod credentials;
mod dir;
mod environment;
mod error;
mod faulty;
mod flaky;
mod location;
mod medium;
mod memory;
mod probe;
mod recording;
mod retry;
mod site;
mod steady;

pub mod conformance;
pub mod settings;

pub use cloud::Config;
pub use credentials::{Credentials, Identity};
pub use dir::Dir;
pub use environment::Environment;
pub use error::{Operation, SiteError};
pub use faulty::{FaultPlan, Faulty};
pub use flaky::Flaky;
pub use location::{Bucket, Location, Provider};
pub use medium::{Medium, Reply};
pub use memory::Memory;
pub use probe::ProbeReport;
pub use recording::{Recording, Requests};
pub use retry::Retry;
pub use site::{DATA_PREFIX, LIST_LIMIT_MAX, Listed, Put, READ_LENGTH_MAX, Site};
