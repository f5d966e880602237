//! Hashes rows, for the digests that nodes compare.

use crate::schema::family::Family;

/// BLAKE3 hashes up to sixteen chunks of 1 KiB at once, but only if it gets them in one call.
const BUFFER_BYTES: usize = 64 << 10;

/// Hashes a sequence of rows and deletions with an unambiguous encoding.
#[derive(Default)]
pub struct RowHasher {
    hasher: blake3::Hasher,
    /// Input that the hasher has not had yet.
    buffer: Vec<u8>,
}

impl RowHasher {
    /// Adds a row, or its deletion if there is no value.
    pub fn add(&mut self, family: Family, key: &[u8], value: Option<&[u8]>) {
        self.buffer.extend_from_slice(&[family.tag(), u8::from(value.is_some())]);
        for bytes in [key, value.unwrap_or_default()] {
            self.buffer.extend_from_slice(&(bytes.len() as u64).to_be_bytes());
            self.buffer.extend_from_slice(bytes);
        }
        if self.buffer.len() >= BUFFER_BYTES {
            self.drain();
        }
    }

    /// Returns the hash, and starts anew.
    pub fn finish(&mut self) -> [u8; 32] {
        self.drain();
        let hash = self.hasher.finalize();
        self.hasher.reset();
        hash.into()
    }

    fn drain(&mut self) {
        self.hasher.update(&self.buffer);
        self.buffer.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases compare these hashes.
    #[test]
    fn hash_is_that_of_the_encoded_rows_whatever_their_size() {
        let mut hasher = RowHasher::default();
        let tag = Family::Inode.tag();
        for length in [0, BUFFER_BYTES, 1] {
            let value = vec![7; length];
            hasher.add(Family::Inode, b"k", Some(&value));
            hasher.add(Family::Inode, b"k", None);
            let put = [&[tag, 1][..], &1_u64.to_be_bytes(), b"k", &(length as u64).to_be_bytes(), &value].concat();
            let deleted = [&[tag, 0][..], &1_u64.to_be_bytes(), b"k", &0_u64.to_be_bytes()].concat();
            assert_eq!(&hasher.finish(), blake3::hash(&[put, deleted].concat()).as_bytes(), "{length} bytes");
        }
    }
}
