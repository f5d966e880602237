//! Self-contained block addresses, with which a cluster reads a tiered block in one request
//! (docs/protocols.md#block-locations).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use site::Site;
use types::{Digest, RepositoryId, encoding};

use super::{ObjectKey, OpenedSlot};
use crate::names::Name;
use crate::rows::{Location, MemberCodec, ObjectRow};
use crate::{PrivateKey, RepoError, WriterKeys};

/// Everything needed to read a block, besides the private key. It holds no secret, and is valid until a prune repacks the
/// object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockAddress {
    /// The block's place in the object.
    pub location: Location,
    /// The object.
    pub object: ObjectRow,
}

impl BlockAddress {
    /// Encodes the address for [`types::CloudCopy::address`], in about 200 bytes.
    pub fn encode(&self) -> Bytes {
        encoding::encode(self).into()
    }

    /// Parses the output of [`BlockAddress::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        encoding::decode(bytes).ok()
    }

    /// Downloads and decrypts the slot that holds the block.
    pub async fn read_slot(&self, site: &Site, id: RepositoryId, key: &PrivateKey) -> Result<OpenedSlot, RepoError> {
        let location = self.location;
        let object = self.object.clone();
        let key = key.clone();
        if !location.is_within_limits() {
            return Err(RepoError::damaged(self.name(), "slot is larger than the format allows"));
        }
        let range = location.slot_range();
        let sealed = site.get_range(&self.name(), range).await.map_err(|error| RepoError::missing(error, "a block"))?;
        runtime::blocking(move || ObjectKey::unwrap(&object, id, &key)?.open(location.slot, &sealed)).await
    }

    /// Verifies the block in its slot, and returns it in the block store's encoding. Blocks.
    pub fn extract(&self, slot: &OpenedSlot, digest: &Digest, keys: &WriterKeys) -> Result<Bytes, RepoError> {
        let damaged = |reason: &'static str| RepoError::damaged(self.name(), reason);
        let plain = slot.member(&self.location, &keys.keyed(digest), keys).map_err(damaged)?;
        let stored = match self.location.codec {
            MemberCodec::Frames => slot.stored(&self.location),
            MemberCodec::Plain => block::encode(&plain).ok().map(|encoded| encoded.stored),
        };
        stored.ok_or_else(|| damaged("block is larger than the format allows"))
    }

    fn name(&self) -> String {
        Name::Object(self.object.writer).to_string()
    }
}
