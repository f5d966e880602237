//! The sites that hold repositories: how they are opened, added and adopted, and what the cluster knows about them.

mod admin;
mod adopt;
pub(crate) mod bandwidth;
mod granted_keys;
mod head;
pub(crate) mod history;
mod lock_alerts;
pub(crate) mod maintenance;
mod moves;
mod open;
pub(crate) mod promotion;
pub(crate) mod revert;
mod secrets;
pub(crate) mod space;
mod storage_system;
pub(crate) mod unfinished;
pub(crate) mod upkeep;
pub(crate) mod usage;
pub(crate) mod verification;

pub use admin::{SiteAdmin, SiteUpdate};
pub use adopt::{PendingPromotion, UnfencedSite};
pub use granted_keys::{GrantedKey, ReadKey, TieringKey};
pub(crate) use head::SavedCommit;
pub use head::SiteHead;
pub(crate) use history::SiteHistory;
pub use moves::{Move, Mover};
pub(crate) use open::Repositories;
pub use open::{OpenError, OpenRepository};
pub use revert::DivergentBackups;
pub use secrets::{Secrets, site_credentials};
pub(crate) use space::SiteSpace;
pub(crate) use storage_system::is_in_cluster;
pub use usage::save_usage;
pub use verification::Verification;
