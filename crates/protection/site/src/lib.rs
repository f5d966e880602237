//! Sites: the stores that hold backups, behind one narrow interface.
//!
//! A [`Site`] holds immutable named objects: create, read, read a range, size, list in order, delete. It offers no
//! overwrite, append or rename, because repository objects are write-once.
//!
//! The backends are a directory (`file://`), S3 and compatible stores (`s3://`), Azure Blob Storage (`az://`) and
//! Google Cloud Storage (`gs://`). Each implements [`Backend`] and passes `tests/conformance`. [`Environment`]
//! finds credentials, and [`Site::with_retries`] adds timeouts and retries. [`Memory`] keeps objects in memory, and
//! [`Recording`] counts requests.

mod backend;
mod cloud;
mod dir;
mod environment;
mod error;
mod expiry;
mod guard;
mod location;
mod lock;
mod memory;
mod probe;
mod retry;
mod site;
mod usage;

pub mod settings;

pub use backend::{Backend, Reply};
pub use cloud::Config;
pub use dir::Dir;
pub use environment::Environment;
use error::Result;
pub use error::{Operation, SiteError};
pub use expiry::expiry_of;
pub use guard::{Pacer, Throttle, Veto};
pub use location::{Bucket, Location, Provider};
pub use lock::{DefaultLock, Lock, LockMode};
pub use memory::Memory;
pub use probe::ProbeReport;
pub use retry::Retry;
pub use site::{Connector, DATA_PREFIX, LIST_LIMIT_MAX, Listed, Put, READ_LENGTH_MAX, Site, ThawTier};
pub use types::{SiteCredentials as Credentials, SiteIdentity as Identity};
pub use usage::{Prices, Recording, Requests, Usage};
