//! The results of namespace reads.

use bytes::Bytes;
use types::{Attributes, Device, FileExtent, FileKind, Lin, Name, Revision, Timestamp};
use wire::v1::{self, stored_content};
use wire::{Failure, InvalidMessage, Numbered, each};

/// An inode and its associated data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inode {
    /// Its attributes.
    pub attributes: Attributes,
    /// The target of a symbolic link; empty for other types.
    pub target: Bytes,
    /// The device number of a device file.
    pub device: Option<Device>,
    /// The extended attributes, if requested.
    pub xattrs: Vec<(Bytes, Bytes)>,
    /// When the file was last read through a mount or gateway, accurate to an hour. Fetched with the extended attributes.
    pub last_access: Option<Timestamp>,
    /// The number of a regular file's extents, including tails, if its inode counts them. Fetched with the extended attributes.
    pub extent_count: Option<u64>,
    /// The content of a regular file, if requested.
    pub content: Option<StoredContent>,
}

/// The location of a file's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredContent {
    /// Stored in the inode.
    Inline(Bytes),
    /// Stored in blocks and tails.
    Extents {
        /// The first page of extents, sorted by offset.
        extents: Vec<FileExtent>,
        /// The offset at which to continue listing, if there are more.
        next_offset: Option<u64>,
        /// The revision that created the content.
        since: Revision,
    },
}

/// A consistent page of a file's extents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtentPage {
    /// The extents, sorted by offset.
    pub extents: Vec<FileExtent>,
    /// The offset at which to continue listing, if there are more.
    pub next_offset: Option<u64>,
    /// The revision of the file's last change.
    pub changed: Revision,
    /// Like `changed`, apart from rewrites, which move the same bytes to other blocks.
    pub modified: Revision,
    /// The length of the file, in bytes.
    pub size: u64,
    /// The revision that created the content, which changes when the file is emptied. 0 for inline content.
    pub since: Revision,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its name.
    pub name: Name,
    /// The inode that it refers to.
    pub lin: Lin,
    /// The inode's type.
    pub kind: FileKind,
    /// The inode's attributes, if requested.
    pub attributes: Option<Attributes>,
}

/// The capacity and usage of the file system or of a directory quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatFs {
    /// The total capacity in logical bytes.
    pub capacity_bytes: u64,
    /// The logical bytes that can still be written.
    pub available_bytes: u64,
    /// The sum of file lengths.
    pub used_bytes: u64,
    /// The number of inodes.
    pub inodes: u64,
    /// The directory whose quota is reported; `None` for the whole file system.
    pub quota: Option<Lin>,
}

/// An inode as returned by one RPC.
#[derive(Clone, Debug)]
pub struct Described {
    pub inode: Inode,
    /// Whether more extended attributes follow.
    pub more_xattrs: bool,
}

pub fn described(result: v1::DescribeResult) -> Result<Result<Described, Failure>, InvalidMessage> {
    use v1::describe_result::Result as WireResult;
    let inode = match result.result.ok_or(InvalidMessage::Missing { field: "result" })? {
        WireResult::Error(error) => return Ok(Err(error.try_into()?)),
        WireResult::Inode(inode) => inode,
    };
    let attributes = inode.attributes.ok_or(InvalidMessage::Missing { field: "attributes" })?;
    let more_xattrs = inode.more_xattrs;
    let inode = Inode {
        attributes: attributes.try_into()?,
        target: inode.target,
        device: inode.device.map(Into::into),
        xattrs: inode.xattrs.into_iter().map(Into::into).collect(),
        last_access: inode.last_access.map(|time| Timestamp { seconds: time.seconds, nanoseconds: 0 }),
        extent_count: inode.extent_count,
        content: inode.content.map(content).transpose()?,
    };
    Ok(Ok(Described { inode, more_xattrs }))
}

fn content(content: v1::StoredContent) -> Result<StoredContent, InvalidMessage> {
    Ok(match content.content.ok_or(InvalidMessage::Missing { field: "content" })? {
        stored_content::Content::Inline(bytes) => StoredContent::Inline(bytes),
        stored_content::Content::Extents(v1::FileExtents { extents }) => StoredContent::Extents {
            extents: each(extents)?,
            next_offset: content.next_offset,
            since: Revision(content.since),
        },
    })
}

pub fn entry(entry: v1::DirectoryEntry) -> Result<Entry, InvalidMessage> {
    let name = Name::new(entry.name).map_err(|source| InvalidMessage::Name { field: "entry.name", source })?;
    let kind = FileKind::from_number("entry.kind", entry.kind)?;
    Ok(Entry { name, lin: Lin(entry.lin), kind, attributes: entry.attributes.map(Attributes::try_from).transpose()? })
}
