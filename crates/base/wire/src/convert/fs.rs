//! Attributes, locks, quotas and extents.

use types::{
    Account, AttributeChanges, Attributes, BlockId, BlockRange, Content, Device, Extent, FileExtent, HeldLock, Limits,
    Lock, LockRange, NewExtent, Quota, SessionId, Tail,
};

use super::field::Field;
use crate::invalid::each;
use crate::v1;

same_fields!(Device: major, minor);
message!(Attributes: lin, kind, mode, uid, gid, nlink, size, allocated, atime, mtime, ctime, revision, xattrs);
message!(AttributeChanges: mode, uid, gid, size, atime, mtime);

same_fields!(LockRange: start, end);
message!(Lock: kind, owner, range, mode);
message!(HeldLock: session, lock; blank: label);

same_fields!(Limits: bytes, inodes);
oneof!(Account in account as account::Account: Directory, User, Group);
// The service fills in the path.
message!(Quota: account, limits, used_bytes, used_inodes, state; blank: path);

message!(Extent: offset, length, block, block_offset, block_length, digest, pg);
same_fields!(Tail: offset, bytes);
message!(NewExtent: extent, pg_version, acknowledged);
oneof!(FileExtent in data as file_extent::Data: Block, Tail);
oneof!(Content in content as content::Content: Inline, Extents, Device; empty: Empty);
field!(Vec<NewExtent> as v1::NewExtents, |new| v1::NewExtents { extents: Field::encode(new) }, |_, new| {
    each(new.extents)
});

impl From<BlockId> for v1::BlockId {
    fn from(id: BlockId) -> Self {
        Self { session: id.session.0, sequence: id.sequence }
    }
}

impl From<Option<BlockRange>> for v1::BlockRange {
    fn from(range: Option<BlockRange>) -> Self {
        range.map_or_else(Self::default, |BlockRange { offset, length }| Self { offset, length })
    }
}

impl From<v1::BlockRange> for Option<BlockRange> {
    fn from(v1::BlockRange { offset, length }: v1::BlockRange) -> Self {
        (length > 0).then_some(BlockRange { offset, length })
    }
}

impl From<v1::BlockId> for BlockId {
    fn from(id: v1::BlockId) -> Self {
        Self { session: SessionId(id.session), sequence: id.sequence }
    }
}
