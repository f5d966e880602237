//! Routine upkeep of volumes (scrub, compaction, retries) and of the replicated state (scrub, consistency checks,
//! deferred work, free space).

mod base_release;
mod compact;
mod consistency;
mod housekeeping;
mod metadata_scrub;
mod metadata_space;
mod pool_scrub;
mod reopen;
mod requested_scrub;
mod scrub;
mod space_meter;

pub use base_release::BaseReleaser;
pub use compact::Compactor;
pub use consistency::{ConsistencyChecker, StateSamples};
pub use housekeeping::Housekeeper;
pub use metadata_scrub::{MetadataRestarter, MetadataScrub, MetadataScrubber};
pub use metadata_space::MetadataSpace;
pub use pool_scrub::{Scrub, ScrubContext, Totals, scrub_node};
pub use reopen::Reopener;
pub use requested_scrub::RequestedScrub;
pub use scrub::Scrubber;
pub use space_meter::SpaceMeter;
