//! What nodes find outside the cluster: object stores, their kernels' addresses, and the receivers of notifications.

mod addresses;
mod directory;
mod inbox;
mod sites;

pub use self::addresses::Kernels;
pub use self::inbox::Inbox;
pub use self::sites::{Gate, Passage, SiteFault, SiteProblem, Sites, Store};
