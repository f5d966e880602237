//! The Holdfast client library: sessions, namespace operations, file I/O and administration.
//!
//! **Writes** take three steps: data is chunked and encoded into blocks, the blocks are stored on a quorum of a
//! placement group, and only then does one change publish the metadata. A crash leaves orphaned blocks,
//! never a file with missing data.
//!
//! **Retries** fail over between endpoints until [`Options::retry_timeout`] expires. They are safe: changes are
//! deduplicated by session and sequence number, and administrative requests by request ID.
//!
//! **Sessions** are kept alive in the background. A client that is disconnected or suspended for longer than the lease
//! (one hour by default) gets [`ClientError::SessionExpired`]; changes in flight may or may not have been applied.
//!
//! **Memory** is bounded: a request holds at most 256 changes, 8 MiB of metadata or a few MiB of blocks, and a fixed
//! number of requests are in flight.

#[macro_use]
mod rpc;

mod admin;
mod blocks;
mod connection;
mod error;
mod file;
mod namespace;
mod session;

pub use admin::mount_commands::{MountCommands, SmbShare};
pub use admin::policies::Protection;
pub use admin::quotas::NamedQuota;
pub use admin::repositories::LostBlocks;
pub use admin::restores::ExistingFiles;
pub use blocks::fetch::block_extents;
pub use blocks::pack::{concatenate, runs};
pub use connection::{Client, Options, Pending};
pub use error::{ClientError, PathError};
pub use file::random_access::ExtentMap;
pub use file::reader::{FileReader, Piece};
pub use file::small::{SMALL_FILE_LENGTH_MAX, SmallFile};
pub use file::temporary::{TEMPORARY_PREFIX, is_temporary, temporary_name};
pub use file::update::{FileUpdate, PATCH_LENGTH_MAX, Published, StagedUpdate, UPDATE_RANGES_MAX};
pub use file::writer::FileWriter;
pub use namespace::Parts;
pub use namespace::export::{Attachment, TaggedSnapshots};
pub use namespace::inheritance::Inheritance;
pub use namespace::inode::{Entry, ExtentPage, Inode, StatFs, StoredContent};
pub use namespace::locks::NamedLock;
pub use namespace::metadata::metadata_changes;
pub use namespace::path::{FilePath, LastLink, printable};
pub use placement::PlacementKey;
pub use session::directory_leases::{Recalls, ReplayedChange};
pub use session::{CHANGES_MAX, ChangeResult, Session, attributes_of};

use error::Result;
