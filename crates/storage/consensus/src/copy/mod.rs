//! Copies of a member's metadata on other disks (docs/protocols/storage-cluster.md#copies-of-the-metadata).
//!
//! A copy is a verified checkpoint of the state store, the committed entries since, and a label that names both. It has no vote, and
//! takes no part in Raft. The caller decides where copies are kept; this module writes them from the member's own log, and reads them
//! back for a repair or an import.

mod checkpoint;
mod label;
mod restore;
mod running;
mod writer;

pub(crate) use label::VERSION as LABEL_VERSION;
pub use restore::{FoundCopy, RestoredState};
pub(crate) use running::Copies;
pub use running::CopyStatus;
pub use writer::{CopyHistory, CopyOptions, OpenCopy};
