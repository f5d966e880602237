//! A Raft group that orders all metadata operations and applies them to the `namespace` state machine.
//!
//! openraft provides elections and replication, and no other crate depends on it. The rest of a node uses a [`Handle`]
//! to propose, read and change membership, and supplies a [`Transport`] for messages.
//!
//! | module | role |
//! | --- | --- |
//! | `member` | the running member: startup, [`Handle`], routing to the leader, message server, log purging |
//! | `repair` | replacing a damaged or unconverted log and state while the member is stopped |
//! | `copy` | checkpoints and committed entries on other disks, for a repair or an import |
//! | `propose` | group commit, and forwarding from followers |
//! | `read` | read index batching and leader leases |
//! | `leader` | leadership transfer, stall detection, membership changes |
//! | `net` | [`Transport`], wire messages, openraft's network client, the comparison of histories |
//! | `apply` | openraft's state machine interface, and replay at startup |
//! | `snapshot` | caching and receiving Raft snapshots; tracking of lagging members |
//! | `state` | the current RocksDB store, its checkpoints and its replacement |
//! | `log` | the Raft log, vote and commit hint on disk |
//! | `raft` | openraft type configuration and shared types |
//!
//! # Durability
//!
//! Proposals are batched into an entry, synced to the logs of a majority, and then applied on each node in one write
//! batch. The state store has no WAL: a crash reverts it to its last flush, and later entries are replayed from the
//! log. An entry is therefore purged only after a flush that began after it was applied has succeeded
//! (docs/protocols/storage-cluster.md#write-ahead-log).
//!
//! A client that saw no result may retry a request with a key, and receives the original result if it was applied.
//! [`Options`] bounds the queues, entry size, entries in flight and retained log.

mod apply;
mod copy;
mod error;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
#[path = "../tests/internal/fuzzing.rs"]
pub mod fuzzing;
mod leader;
mod log;
mod member;
mod metrics;
mod net;
mod options;
mod propose;
mod raft;
mod read;
mod repair;
mod snapshot;
mod state;

pub use copy::{CopyHistory, CopyOptions, CopyStatus, FoundCopy, OpenCopy, RestoredState};
pub use error::ConsensusError;
pub(crate) use error::Result;
#[doc(hidden)]
pub use log::BareLog;
pub use log::LogError;
pub use member::Handle;
pub use member::rollback::Rollback;
pub use member::start::{Context, Stopped, create, start};
pub use net::{MessageKind, Transport, TransportError};
pub use options::{Batching, Options, Retention, Timing};
pub use raft::RequestResult;
pub use raft::position::Position;
pub use raft::status::{Member, Role, Status, Vote};
pub use repair::{Conversion, Damage, DamagedState, Healing, LossyRepair, StateSource, fetch_state, heal};
#[doc(hidden)]
pub use snapshot::{BareSnapshot, BareState};
pub use state::StateError;

/// The names and versions of this crate's disk and wire formats, as shown by `--version`.
pub const FORMATS: [(&str, u32); 6] = [
    ("Raft log segment", log::SEGMENT_VERSION as u32),
    ("Raft log record", log::RECORD_VERSION as u32),
    ("Raft vote", log::VOTE_VERSION as u32),
    ("Raft entry", raft::payload::VERSION as u32),
    ("Raft message", net::message::VERSION as u32),
    ("metadata copy", copy::LABEL_VERSION as u32),
];
