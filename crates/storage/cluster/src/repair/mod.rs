//! Restores lost block replicas.
//!
//! Every missing replica is a row in the replicated state, so repair never has to compare nodes. Rows are added when
//! a block is published without one of its replicas, when a placement group gains a replica, and when a node
//! reports a loss:
//!
//! - `damage` reports the blocks that a volume knows to be corrupt or unreadable;
//! - `reconcile` finds the blocks that a volume has lost without knowing which;
//! - `losses` throttles those reports;
//! - `repairer` fetches the missing replicas and removes the rows;
//! - `lost` gives up the blocks that cannot be repaired;
//! - `given_up` notices when a backup or a returning volume has such a block after all;
//! - `activity` measures its rate.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

mod activity;
mod damage;
mod given_up;
mod losses;
mod lost;
mod reconcile;
mod repairer;

pub use activity::Activity;
pub(crate) use activity::ScrubState;
pub use damage::DamageReporter;
pub(crate) use damage::{discount_unneeded_damage, doubtful_volumes};
pub(crate) use given_up::revive;
pub use given_up::{Evidence, Restorable};
pub use losses::LossReporter;
pub(crate) use losses::MISSING_MAX;
pub(crate) use lost::losses_in;
pub use lost::{AcceptedLoss, LossAcceptor, find_blocks, losses, losses_without, unreadable};
pub use reconcile::Reconciler;
pub(crate) use repairer::Uncopied;
pub use repairer::{Lanes, RepairContext, Repairer};
