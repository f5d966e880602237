//! Blocks as input to an object writer.

use types::Digest;

/// A block in the block store's encoding.
#[derive(Clone, Copy, Debug)]
pub struct StoredBlock<'a> {
    pub(super) identity: BlockIdentity,
    pub(super) stored: &'a [u8],
}

/// The deduplication key of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockIdentity {
    pub(super) digest: Digest,
    pub(super) plain_length: u32,
}

impl<'a> StoredBlock<'a> {
    /// Wraps a block's stored bytes with the digest and length of its plaintext, which the caller must have verified:
    /// other files will be deduplicated against this block (docs/protocols/protection-repository.md#deduplication).
    pub const fn new(digest: Digest, plain_length: u32, stored: &'a [u8]) -> Self {
        Self { identity: BlockIdentity { digest, plain_length }, stored }
    }

    /// Returns the block's deduplication key.
    pub const fn identity(&self) -> BlockIdentity {
        self.identity
    }
}
