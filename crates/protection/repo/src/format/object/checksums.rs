//! The CRC-32s and the hash of a new object, computed stripe by stripe on several threads.
//!
//! BLAKE3 hashes a binary tree. A stripe's length is a power of two, so each full stripe is a subtree that can be hashed alone.

use blake3::Hasher;
use blake3::hazmat::{self, ChainingValue, HasherExt as _, Mode};

use super::trailer::STRIPE_LENGTH;

/// The checksums of an object's body, which is everything before its trailer.
pub(super) struct Checksums {
    /// The CRC-32 of each stripe.
    pub crcs: Vec<u32>,
    /// The subtree hash of each full stripe.
    subtrees: Vec<ChainingValue>,
}

impl Checksums {
    pub fn of(body: &[u8]) -> Self {
        let stripes = body.chunks(STRIPE_LENGTH).enumerate().collect();
        let sums = runtime::map_in_parallel(stripes, |(index, stripe): (usize, &[u8])| {
            let subtree = (stripe.len() == STRIPE_LENGTH).then(|| hash_stripe(stripe, index * STRIPE_LENGTH));
            (crc32fast::hash(stripe), subtree)
        });
        Self {
            crcs: sums.iter().map(|(crc, _)| *crc).collect(),
            subtrees: sums.iter().filter_map(|(_, subtree)| *subtree).collect(),
        }
    }

    /// Returns the BLAKE3 of `object`, which must begin with the body. It reads only what follows the body's full stripes.
    pub fn hash(&self, object: &[u8]) -> [u8; 32] {
        if object.len() <= STRIPE_LENGTH {
            return blake3::hash(object).into();
        }
        let [left, right] = self.children(object, 0);
        hazmat::merge_subtrees_root(&left, &right, Mode::Hash).into()
    }

    /// Returns the hashes of the two children of the subtree `bytes`, which starts at `offset` in the object.
    fn children(&self, bytes: &[u8], offset: usize) -> [ChainingValue; 2] {
        let (left, right) = bytes.split_at(hazmat::left_subtree_len(bytes.len() as u64) as usize);
        [self.subtree(left, offset), self.subtree(right, offset + left.len())]
    }

    fn subtree(&self, bytes: &[u8], offset: usize) -> ChainingValue {
        if bytes.len() <= STRIPE_LENGTH {
            return self.subtrees.get(offset / STRIPE_LENGTH).copied().unwrap_or_else(|| hash_stripe(bytes, offset));
        }
        let [left, right] = self.children(bytes, offset);
        hazmat::merge_subtrees_non_root(&left, &right, Mode::Hash)
    }
}

fn hash_stripe(stripe: &[u8], offset: usize) -> ChainingValue {
    Hasher::new().set_input_offset(offset as u64).update(stripe).finalize_non_root()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_equal_those_of_one_pass() {
        const TRAILER: usize = 160;
        let mut bytes = vec![0; 6 * STRIPE_LENGTH];
        Hasher::new().finalize_xof().fill(&mut bytes);
        for stripes in 1..=5 {
            for missing in [STRIPE_LENGTH - 1, TRAILER + 1, TRAILER, TRAILER - 1, 1, 0] {
                let length = stripes * STRIPE_LENGTH - missing;
                let (body, object) = (&bytes[..length], &bytes[..length + TRAILER]);
                let checksums = Checksums::of(body);
                assert_eq!(checksums.hash(object), *blake3::hash(object).as_bytes(), "a body of {length} bytes");
                assert_eq!(checksums.crcs, body.chunks(STRIPE_LENGTH).map(crc32fast::hash).collect::<Vec<_>>());
            }
        }
    }
}
