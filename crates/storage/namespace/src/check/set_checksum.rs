//! Compares two multisets in constant memory.
//!
//! Items are hashed into buckets. One scan adds each hash to its bucket and the other subtracts it. A nonzero bucket
//! means that the scans disagree; the caller then rescans only that bucket's items to find the culprit.

/// With 10⁹ items, each bucket has about 60,000.
const BUCKETS: usize = 1 << 14;

/// The difference of two multisets; all buckets are zero if they are equal.
pub struct SetChecksum(Vec<u128>);

impl Default for SetChecksum {
    fn default() -> Self {
        Self(vec![0; BUCKETS])
    }
}

impl SetChecksum {
    pub fn add(&mut self, item: &[u8]) {
        let hash = hash(item);
        if let Some(sum) = self.0.get_mut(index(hash)) {
            *sum = sum.wrapping_add(hash);
        }
    }

    pub fn subtract(&mut self, item: &[u8]) {
        let hash = hash(item);
        if let Some(sum) = self.0.get_mut(index(hash)) {
            *sum = sum.wrapping_sub(hash);
        }
    }

    /// Returns the first nonzero bucket.
    pub fn first_mismatch(&self) -> Option<usize> {
        self.0.iter().position(|sum| *sum != 0)
    }
}

pub fn bucket_of(item: &[u8]) -> usize {
    index(hash(item))
}

fn hash(item: &[u8]) -> u128 {
    let hash = blake3::hash(item);
    hash.as_bytes().first_chunk().copied().map_or(0, u128::from_be_bytes)
}

fn index(hash: u128) -> usize {
    usize::try_from(hash % BUCKETS as u128).unwrap_or(0)
}
