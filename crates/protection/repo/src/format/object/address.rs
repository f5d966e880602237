//! Self-contained block addresses, with which a cluster reads a tiered block in one request
//! (docs/protocols/storage-data.md#block-locations).

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use site::Site;
use types::{Digest, RepositoryId, encoding};

use super::key::open_slot;
use super::{CopiedSlot, OpenedSlot, SlotKey};
use crate::requests::confirming_damage;
use crate::tables::rows::{Location, MemberCodec, ObjectRow};
use crate::{PrivateKey, RepoError, Result, WriterKeys};

/// Everything needed to read a block, besides a key. It holds no secret, and is valid until a prune repacks the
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

    /// Downloads the slot that holds the block.
    pub async fn fetch_slot(&self, site: &Site) -> Result<SealedSlot> {
        if !self.location.is_within_limits() {
            return Err(RepoError::damaged(self.object.name(), "slot is larger than the format allows"));
        }
        let bytes = self.fetch(site, self.location.slot_range()).await?;
        Ok(SealedSlot { key: self.key_in(&bytes), address: self.clone(), bytes })
    }

    /// Returns what [`SealedSlot::key`] would be. That costs two small requests if a prune wrote the object, and else none.
    pub async fn slot_key(&self, site: &Site) -> Result<SlotKey> {
        if !self.object.number.is_repacked() {
            return Ok(SlotKey::of(&self.object));
        }
        let Range { start, end } = self.location.slot_range();
        let end = end.min(start.saturating_add(CopiedSlot::KEY_LENGTH_MAX));
        let read = || Box::pin(confirming_damage(site, move || self.fetch(site, start..end)));
        // Nothing authenticates these bytes, so two answers must agree, or else a third decides.
        let (first, second) = futures::try_join!(read(), read())?;
        if first == second {
            return Ok(self.key_in(&first));
        }
        site.reconnect();
        Ok(self.key_in(&read().await?))
    }

    fn key_in(&self, start: &[u8]) -> SlotKey {
        CopiedSlot::key_in(&self.object, start).unwrap_or_else(|| SlotKey::of(&self.object))
    }

    async fn fetch(&self, site: &Site, range: Range<u64>) -> Result<Bytes> {
        site.get_range(&self.object.name(), range).await.map_err(|error| RepoError::missing(error, "a block"))
    }

    /// Verifies the block in its slot, and returns it in the block store's encoding. Blocks.
    pub fn extract(&self, slot: &OpenedSlot, digest: &Digest, keys: &WriterKeys) -> Result<Bytes> {
        let damaged = |reason: &'static str| RepoError::damaged(self.object.name(), reason);
        let plain = slot.member(&self.location, &keys.keyed(digest), keys).map_err(damaged)?;
        let stored = match self.location.codec {
            MemberCodec::Frames => slot.stored(&self.location),
            MemberCodec::Plain => block::encode(&plain).ok().map(|encoded| encoded.stored),
        };
        stored.ok_or_else(|| damaged("block is larger than the format allows"))
    }
}

/// A slot that has been downloaded.
#[derive(derive_more::Debug)]
#[debug("SealedSlot({address:?})")]
pub struct SealedSlot {
    /// Its key, wrapped to the data key.
    pub key: SlotKey,
    address: BlockAddress,
    bytes: Bytes,
}

impl SealedSlot {
    /// Decrypts the slot, given its key as it is wrapped to `private`. Blocks.
    pub fn open(&self, id: RepositoryId, key: &SlotKey, private: &PrivateKey) -> Result<OpenedSlot> {
        open_slot(&self.address.object, id, &key.unwrap(id, private)?, self.address.location.slot, &self.bytes)
    }
}
