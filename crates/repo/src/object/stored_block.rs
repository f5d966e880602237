//! Blocks as input to an object writer.

use types::Digest;

/// A block in the block store's encoding.
#[derive(Clone, Copy, Debug)]
pub struct StoredBlock<'a> {
    pub(super) identity: BlockIdentity,
    pub(super) stored: &'a [u8],
}

/// The deduplication key of a block.
///
/// Digest and length are unverified claims of the client that published the block. If they sufficed, a client could
/// publish other bytes under the digest of a future file and replace that file's content in every backup. The stored
/// bytes must therefore match too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockIdentity {
    pub(super) digest: Digest,
    pub(super) plain_length: u32,
    /// BLAKE3 of the stored bytes.
    pub(super) stored: [u8; 32],
}

impl<'a> StoredBlock<'a> {
    /// Wraps a block's stored bytes with the claimed digest and length of its plaintext.
    #[must_use]
    pub fn new(digest: Digest, plain_length: u32, stored: &'a [u8]) -> Self {
        let hash = *blake3::hash(stored).as_bytes();
        Self { identity: BlockIdentity { digest, plain_length, stored: hash }, stored }
    }

    /// Returns the block's deduplication key.
    #[must_use]
    pub const fn identity(&self) -> BlockIdentity {
        self.identity
    }
}
