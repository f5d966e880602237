//! Services for administrators.

mod audit;
mod billing;
mod cluster;
mod diagnosis;
mod exports;
mod fsck;
mod jobs;
mod nodes;
mod placement;
mod pools;
mod protection;
mod quotas;
mod shares;
mod users;

pub use self::audit::AuditService;
pub use self::billing::BillingService;
pub use self::cluster::ClusterService;
pub use self::diagnosis::DiagnosisService;
pub use self::exports::ExportsService;
pub use self::jobs::JobsService;
pub use self::nodes::NodesService;
pub use self::placement::PlacementService;
pub use self::pools::PoolsService;
pub use self::protection::backups::BackupsService;
pub use self::protection::policies::PoliciesService;
pub use self::protection::repositories::RepositoriesService;
pub use self::protection::restores::RestoresService;
pub use self::protection::schedules::SchedulesService;
pub use self::protection::sites::SitesService;
pub use self::protection::snapshots::SnapshotsService;
pub use self::protection::tiering::TieringService;
pub use self::protection::verification::VerificationService;
pub use self::quotas::QuotasService;
pub use self::shares::SharesService;
pub use self::users::UsersService;
