//! The replicated state on disk: the current `namespace` store, its checkpoints and its atomic replacement.
//!
//! The store runs without a WAL. Entries applied since its last flush are replayed from the log after a crash.

mod checkpoint;
mod error;
mod store;

pub(crate) use checkpoint::{Checkpoint, FileEntry, Manifest, check_space, copy_file, digest_of, verify_store};
pub use error::StateError;
pub(crate) use store::{AppliedState, StateStore, StoreDirs, read_applied};
#[cfg(feature = "fuzzing")]
pub(crate) use store::{decode_pointer, encode_pointer};
