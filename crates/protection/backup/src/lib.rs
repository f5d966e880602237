//! Backs up a set of files and directories to a repository, using workers on all nodes.
//!
//! | module | responsibility |
//! | --- | --- |
//! | [`sites`] | opening, adding and adopting sites; their secrets, health and maintenance lock |
//! | [`plan`], [`rpc`], [`run`] | one backup: its work units, the protocol that hands them out, its coordinator and workers |
//! | [`continuous`], [`exposure`] | the changes between backups: uploading them, and measuring those that no site has |
//! | [`retention`], [`prune`] | which backups expire, and reclaiming their space |
//! | [`scheduler`] | starting the backups and snapshots that are due |
//! | [`ransomware`] | noticing that files are being encrypted, and protecting what precedes that |
//! | [`withdrawals`] | uploading the configuration between backups, when access has been withdrawn |
//! | [`conversion`] | giving the records of earlier releases their present form, in a saved configuration or a cluster |
//! | [`verify`] | finding and healing damage |
//! | [`rebuild`] | copying backups from other sites |
//!
//! No two modules depend on each other, which `cargo xtask verify` checks.

mod alerts;
mod catalog;
mod configuration;
mod context;
mod continuous;
pub mod conversion;
mod coverage;
mod exposure;
mod fallback;
#[cfg(test)]
#[path = "../tests/internal/fixture.rs"]
mod fixture;
#[cfg(feature = "fuzzing")]
#[path = "../tests/internal/fuzzing.rs"]
pub mod fuzzing;
pub mod jobs;
mod metrics;
mod options;
mod parity;
mod plan;
mod prune;
mod ransomware;
mod rebuild;
mod restores;
mod retention;
mod rpc;
mod run;
mod runner;
mod saved_record;
pub mod scheduler;
pub mod sites;
mod traffic;
pub mod verify;
mod withdrawals;

pub use alerts::{AlertCache, alerts};
pub use catalog::CatalogService;
pub use configuration::{
    BILLING_SETTINGS, Configuration, NEXT_UID, NOTIFICATION, SHARE_FIGURES, SHARE_LINK, SavedPool, SavedQuota,
};
pub use context::{BackupContext, BlockExcerpt, BlockReadError, BlockSource, Keys, Peers, Sites};
pub use coverage::VerifiedCoverage;
pub use exposure::exposures;
pub use fallback::Fallback;
pub use metrics::BackupMetrics;
pub use options::Options;
pub use parity::ParityMonitor;
pub use plan::{
    Item, Piece, Pieces, PlanError, PlanTotals, SpoolPosition, SpoolReader, Unit, UnitName, UnitOptions, UnitSpool,
    inode_record, left_out_files, members, piece_fingerprint,
};
pub use prune::{Edit, Pruned};
pub use ransomware::{Incidents, incident as ransomware_incident};
pub use retention::{Decision, Reason};
pub use rpc::{
    Budget, PeerError, PullRequest, PullResponse, Report, Reservation, Work, WorkClient, WorkService, WorkerId,
};
pub use run::coordinator::{Dispatcher, Dispatchers};
pub use run::dedup::{IndexCache, IndexFile};
pub use runner::Runner;
pub use saved_record::SavedRecord;
pub use sites::maintenance::{Maintainer, MaintenanceError};
pub use traffic::{Activity, Meter, Traffic};
