//! A cache of the verified blocks that several extents share.
//!
//! After random writes, hundreds of extents may point into one packed or partly overwritten block. The packer stores the
//! block once, and this cache keeps it from being read and hashed for each of them.

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder};
use repo::MemberCodec;
use types::{Digest, Extent};

use super::packer::Content;
use super::pipeline::verify;

const CAPACITY_BYTES: u64 = 64 << 20;
/// Compressible blocks of up to this many bytes are always compressed again, together with their neighbours. Small files
/// often resemble each other, so this saves the most space for the least CPU time.
const SMALL_LENGTH_MAX: u32 = 32 << 10;

/// Blocks by their verified digest and length.
pub struct SharedBlocks {
    cache: Cache<(Digest, u32), Bytes, StoredLength>,
    codec: MemberCodec,
}

#[derive(Clone)]
struct StoredLength;

impl Weighter<(Digest, u32), Bytes> for StoredLength {
    fn weight(&self, _: &(Digest, u32), stored: &Bytes) -> u64 {
        stored.len().max(4096) as u64
    }
}

impl SharedBlocks {
    /// Creates a cache that returns blocks in the encoding `codec`, except for small ones.
    pub fn new(codec: MemberCodec) -> Self {
        // One shard, so that the largest block fits however many cores there are.
        let options =
            OptionsBuilder::new().shards(1).estimated_items_capacity(256).weight_capacity(CAPACITY_BYTES).build();
        let options = options.expect("the options are constants");
        let cache =
            Cache::with_options(options, StoredLength, DefaultHashBuilder::default(), DefaultLifecycle::default());
        Self { cache, codec }
    }

    /// Returns an extent's verified block, or `None` if it is unreadable or corrupt. Awaits `read` unless it is cached.
    pub async fn load<E>(
        &self,
        extent: &Extent,
        read: impl Future<Output = Result<Option<Bytes>, E>>,
    ) -> Result<Option<Content>, E> {
        let mut vacancy = None;
        if extent.length < extent.block_length {
            match self.cache.get_value_or_guard_async(&(extent.digest, extent.block_length)).await {
                Ok(bytes) => return Ok(Some(Content::Verified(self.codec, bytes))),
                Err(guard) => vacancy = Some(guard),
            }
        }
        let Some(stored) = read.await? else { return Ok(None) };
        let extent = extent.clone();
        let is_small = vacancy.is_none() && extent.block_length <= SMALL_LENGTH_MAX;
        let is_compressible = stored.len() < extent.block_length as usize / 4 * 3;
        let codec = if is_small && is_compressible { MemberCodec::Plain } else { self.codec };
        let verified = runtime::blocking(move || {
            verify(&extent, &stored).map(|plain| if codec == MemberCodec::Plain { plain } else { stored })
        });
        let Some(bytes) = verified.await else { return Ok(None) };
        if let Some(vacancy) = vacancy {
            let _removed = vacancy.insert(bytes.clone());
        }
        Ok(Some(Content::Verified(codec, bytes)))
    }
}
