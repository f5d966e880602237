//! The row of a live block, and the progress of the pass that added digests to older rows.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::{Digest, PgId};

/// A live block. Without a digest it is encoded as a bare [`PgId`], as clusters did below format level 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRow {
    pub pg: PgId,
    /// The digest of the whole uncompressed block, even if it is stored as shards.
    pub digest: Option<Digest>,
}

impl Serialize for BlockRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.digest {
            Some(digest) => (self.pg, digest).serialize(serializer),
            None => self.pg.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for BlockRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (pg, TrailingDigest(digest)) = Deserialize::deserialize(deserializer)?;
        Ok(Self { pg, digest })
    }
}

struct TrailingDigest(Option<Digest>);

impl<'de> Deserialize<'de> for TrailingDigest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Serde reports the end of the input only as an error.
        Ok(Self(Digest::deserialize(deserializer).ok()))
    }
}

/// How far [the digests have been copied](crate::blocks::digests) from the extents into the rows of their blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DigestPass {
    #[default]
    NotStarted,
    /// It continues at this key of `extent`.
    Head(Vec<u8>),
    /// It continues at this key of `extent_history`.
    History(Vec<u8>),
    Complete,
}
