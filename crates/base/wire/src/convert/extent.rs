use types::{BlockId, BlockRange, Content, Extent, FileExtent, NewExtent, SessionId, Tail};

use crate::invalid::{each, required};
use crate::v1::content::Content as Kind;
use crate::{InvalidMessage, v1};

message!(Extent: offset, length, block, block_offset, block_length, digest, pg);
same_fields!(Tail: offset, bytes);
message!(NewExtent: extent, pg_version, acknowledged);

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

impl From<FileExtent> for v1::FileExtent {
    fn from(extent: FileExtent) -> Self {
        let data = match extent {
            FileExtent::Block(extent) => v1::file_extent::Data::Block(extent.into()),
            FileExtent::Tail(tail) => v1::file_extent::Data::Tail(tail.into()),
        };
        Self { data: Some(data) }
    }
}

impl TryFrom<v1::FileExtent> for FileExtent {
    type Error = InvalidMessage;

    fn try_from(extent: v1::FileExtent) -> Result<Self, InvalidMessage> {
        Ok(match required("data", extent.data)? {
            v1::file_extent::Data::Block(extent) => Self::Block(extent.try_into()?),
            v1::file_extent::Data::Tail(tail) => Self::Tail(tail.into()),
        })
    }
}

impl From<Content> for v1::Content {
    fn from(content: Content) -> Self {
        let kind = match content {
            Content::Empty => Kind::Empty(v1::Empty {}),
            Content::Inline(bytes) => Kind::Inline(bytes),
            Content::Extents(extents) => {
                Kind::Extents(v1::NewExtents { extents: extents.into_iter().map(Into::into).collect() })
            }
            Content::Device(device) => Kind::Device(device.into()),
        };
        Self { content: Some(kind) }
    }
}

impl TryFrom<v1::Content> for Content {
    type Error = InvalidMessage;

    fn try_from(content: v1::Content) -> Result<Self, InvalidMessage> {
        Ok(match required("content", content.content)? {
            Kind::Empty(v1::Empty {}) => Self::Empty,
            Kind::Inline(bytes) => Self::Inline(bytes),
            Kind::Extents(new) => Self::Extents(each(new.extents)?),
            Kind::Device(device) => Self::Device(device.into()),
        })
    }
}
