//! Services for administrators.

mod audit;
mod backups;
mod cluster;
mod diagnosis;
mod exports;
mod fsck;
mod nodes;
mod placement;
mod policies;
mod pools;
mod quotas;
mod repositories;
mod restores;
mod schedules;
mod sites;
mod snapshots;
mod users;
mod verification;

pub use self::audit::AuditService;
pub use self::backups::BackupsService;
pub use self::cluster::ClusterService;
pub use self::diagnosis::DiagnosisService;
pub use self::exports::ExportsService;
pub use self::nodes::NodesService;
pub use self::placement::PlacementService;
pub use self::policies::PoliciesService;
pub use self::pools::PoolsService;
pub use self::quotas::QuotasService;
pub use self::repositories::RepositoriesService;
pub use self::restores::RestoresService;
pub use self::schedules::SchedulesService;
pub use self::sites::SitesService;
pub use self::snapshots::SnapshotsService;
pub use self::users::UsersService;
pub use self::verification::VerificationService;
