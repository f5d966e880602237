use types::{BlockId, BlockRange, Content, Extent, FileExtent, NewExtent, SessionId, Tail};

use super::field::Field;
use crate::invalid::each;
use crate::v1;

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
