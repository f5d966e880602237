//! The block data path: quorum writes to a placement group, and reads from any node that has the block.

mod acknowledgements;
mod background;
mod forward;
mod in_flight;
mod mover;
mod prefetch;
mod previous;
mod read;
mod shards;
mod uploads;
mod write;

pub use acknowledgements::Acknowledgements;
pub use background::priority_of;
pub use mover::BlockMover;
pub(crate) use mover::MoveTarget;
pub use previous::{PreviousBlocks, ReusedBlock};
pub use read::{BlockReader, CloudSource, given_up_digest, to_message};
pub(crate) use read::{SearchScope, not_found};
pub(crate) use shards::invalid_block;
pub use uploads::{Uploads, VerifiedBlock, verify_blocks};
pub use write::{BlockWriter, Put, StoredBlock};
