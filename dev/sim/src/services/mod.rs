//! What nodes find outside the cluster: object stores, their kernels' addresses, and the receivers of notifications.

mod addresses;
mod directory;
mod inbox;
mod sites;

pub use self::addresses::Kernels;
pub use self::inbox::Inbox;
pub(crate) use self::sites::{Gate, Passage};
pub use self::sites::{SiteFault, SiteProblem, Sites, Store};
