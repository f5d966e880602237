//! The block data path: quorum writes to a placement group, and reads from any node that has the block.

mod acknowledgements;
mod in_flight;
mod read;
mod write;

pub use acknowledgements::Acknowledgements;
pub(crate) use read::SearchScope;
pub use read::{BlockReader, to_message};
pub use write::{BlockWriter, Put, StoredBlock};
