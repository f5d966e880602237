//! Upload objects: encrypted blocks, an encrypted footer of rows, and a cleartext check trailer.
//!
//! One worker builds an object in memory ([`ObjectWriter`]) and uploads it once. Each part needs a different key:
//! - *Slots* hold a large block or a bundle of small ones (its *members*). They are encrypted with the object's own
//!   key, which only the repository's private key unwraps.
//! - The *footer* holds the worker's table rows and is encrypted with the metadata key.
//! - The *trailer* holds checksums and needs no key.
//!
//! `FORMAT.md` specifies the layout.

pub(crate) mod address;
mod checksums;
mod copied_slot;
pub(crate) mod footer;
mod key;
mod parts;
mod reader;
mod slot;
mod slot_key;
mod stored_block;
mod trailer;
mod writer;

pub use address::{BlockAddress, SealedSlot};
pub use key::ObjectKey;
pub(crate) use reader::ObjectReader;
pub use slot::OpenedSlot;
pub use slot_key::SlotKey;
pub use stored_block::{BlockIdentity, StoredBlock};
pub use trailer::{STRIPE_LENGTH, Trailer};
pub use writer::{ObjectOptions, ObjectSummary, ObjectWriter, SealedObject};

pub(crate) use copied_slot::CopiedSlot;
pub(crate) use footer::{Directory, FooterCursor};

/// Upload object format version.
pub const OBJECT_VERSION: u8 = 1;
