//! Content-defined chunking with FastCDC (Xia et al., 2020).
//!
//! Chunk boundaries leak information about the content to anyone who knows the gear table, so the table is derived from
//! a secret cluster seed. Boundaries depend only on the data and the seed, not on how the input is split across calls.
//!
//! The chunker buffers at most twice the maximum chunk length.

use std::collections::VecDeque;

use bytes::Bytes;
use fastcdc::v2020::{Normalization, cut_gear, select_masks};
use types::BLOCK_LENGTH_MAX;

/// Minimum chunk length in bytes. The last chunk of a stream may be shorter.
pub const CHUNK_LENGTH_MIN: usize = 256 << 10;
/// Target average chunk length in bytes.
pub const CHUNK_LENGTH_AVERAGE: usize = 1 << 20;
/// Maximum chunk length in bytes.
pub const CHUNK_LENGTH_MAX: usize = BLOCK_LENGTH_MAX as usize;

/// The rolling hash shifts by one bit for each byte, so it depends only on this many of the latest bytes.
const HASH_WINDOW: usize = u64::BITS as usize;

const GEAR_CONTEXT: &str = "holdfast block gear table v1";

/// Parameters that determine chunk boundaries.
#[derive(Clone, Copy, derive_more::Debug, PartialEq, Eq)]
#[debug("ChunkerOptions {{ seed: secret }}")]
pub struct ChunkerOptions {
    /// The secret cluster seed from which the gear table is derived.
    pub seed: u64,
}

/// Splits one stream into chunks. Feed it with [`Chunker::push`], then call [`Chunker::finish`].
#[derive(derive_more::Debug)]
#[debug("Chunker {{ buffered_bytes: {:?}, .. }}", buffer.len())]
pub struct Chunker {
    gear: Gear,
    buffer: Vec<u8>,
}

/// FastCDC parameters. `shifted` is `table << 1`, which `cut_gear` needs to process two bytes per step.
struct Gear {
    table: [u64; 256],
    shifted: [u64; 256],
    mask_strict: u64,
    mask_loose: u64,
}

impl Chunker {
    /// Creates a chunker for a new stream.
    pub fn new(options: ChunkerOptions) -> Self {
        Self { gear: Gear::new(options.seed), buffer: Vec::new() }
    }

    /// Appends `bytes` to the stream and returns the completed chunks in order.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<Bytes> {
        let mut chunks = Vec::new();
        for part in bytes.chunks(CHUNK_LENGTH_MAX) {
            self.buffer.extend_from_slice(part);
            // A boundary is final only once a maximum-length chunk is buffered.
            self.drain_chunks(CHUNK_LENGTH_MAX, &mut chunks);
        }
        chunks
    }

    /// Ends the stream and returns the remaining chunks.
    pub fn finish(mut self) -> Vec<Bytes> {
        let mut chunks = Vec::new();
        self.drain_chunks(1, &mut chunks);
        chunks
    }

    /// Splits a buffer that starts at a chunk boundary, without copying. Returns the chunks whose end does not depend on
    /// the bytes that may follow, and the remainder.
    pub fn split(options: ChunkerOptions, mut bytes: Bytes) -> (Vec<Bytes>, Bytes) {
        let mut chunks = Vec::new();
        if bytes.len() <= CHUNK_LENGTH_MIN {
            return (chunks, bytes);
        }
        let gear = Gear::new(options.seed);
        loop {
            let length = gear.boundary(&bytes);
            if length == bytes.len() && length < CHUNK_LENGTH_MAX {
                return (chunks, bytes);
            }
            chunks.push(bytes.split_to(length));
        }
    }

    /// Returns the lengths of the chunks that [`Self::split`] would find in the concatenation of `parts`, which is not made.
    pub fn lengths<'a>(options: ChunkerOptions, parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<usize> {
        let mut parts: VecDeque<&[u8]> = parts.into_iter().collect();
        let mut lengths = Vec::new();
        if parts.iter().map(|part| part.len()).sum::<usize>() <= CHUNK_LENGTH_MIN {
            return lengths;
        }
        let gear = Gear::new(options.seed);
        while let Some(length) = gear.boundary_across(parts.make_contiguous()) {
            lengths.push(length);
            let mut consumed = length;
            while let Some(part) = parts.pop_front_if(|part| part.len() <= consumed) {
                consumed -= part.len();
            }
            if let Some(part) = parts.front_mut() {
                *part = part.split_at(consumed).1;
            }
        }
        lengths
    }

    fn drain_chunks(&mut self, length_min: usize, chunks: &mut Vec<Bytes>) {
        let mut begin = 0;
        while let Some(rest) = self.buffer.get(begin..).filter(|rest| rest.len() >= length_min) {
            let (chunk, _) = rest.split_at(self.gear.boundary(rest));
            // Copy, so that a long-lived chunk does not pin the buffer of its neighbours.
            chunks.push(Bytes::copy_from_slice(chunk));
            begin += chunk.len();
        }
        self.buffer.drain(..begin);
    }
}

impl Gear {
    fn new(seed: u64) -> Self {
        let mut stream = blake3::Hasher::new_derive_key(GEAR_CONTEXT).update(&seed.to_le_bytes()).finalize_xof();
        let table = std::array::from_fn(|_| {
            let mut word = [0; 8];
            stream.fill(&mut word);
            u64::from_le_bytes(word)
        });
        let (mask_strict, mask_loose) = select_masks(CHUNK_LENGTH_AVERAGE, Normalization::Level1);
        Self { table, shifted: table.map(|word| word << 1), mask_strict, mask_loose }
    }

    /// Returns the length of the first chunk, which is in `1..=bytes.len()` for non-empty input.
    fn boundary(&self, bytes: &[u8]) -> usize {
        let (_, length) = cut_gear(
            bytes,
            CHUNK_LENGTH_MIN,
            CHUNK_LENGTH_AVERAGE,
            CHUNK_LENGTH_MAX,
            self.mask_strict,
            self.mask_loose,
            self.mask_strict << 1,
            self.mask_loose << 1,
            &self.table,
            &self.shifted,
        );
        length
    }

    /// Returns the length of the first chunk in consecutive parts, or `None` if it depends on the bytes that follow them.
    fn boundary_across(&self, parts: &[&[u8]]) -> Option<usize> {
        let first = parts.first()?;
        let length = self.boundary(first);
        if length < first.len() || length == CHUNK_LENGTH_MAX {
            return Some(length);
        }
        // `cut_gear` examines pairs of bytes, and so ignores an odd last one.
        let paired = |length: usize| length - length % 2;
        let total: usize = parts.iter().map(|part| part.len()).sum();
        let unexamined = paired(first.len());
        let start = unexamined.saturating_sub(HASH_WINDOW).max(CHUNK_LENGTH_MIN);
        let end = paired(total).min(CHUNK_LENGTH_MAX);
        let mut hash = 0_u64;
        #[expect(clippy::indexing_slicing, reason = "the table has an entry for each value of a byte")]
        let is_boundary = |&(index, byte): &(usize, &u8)| {
            hash = (hash << 1).wrapping_add(self.table[usize::from(*byte)]);
            let mask = if index < CHUNK_LENGTH_AVERAGE { self.mask_strict } else { self.mask_loose };
            hash & mask == 0 && index >= unexamined
        };
        let found = parts.iter().copied().flatten().enumerate().take(end).skip(start).find(is_boundary);
        found.map(|(index, _)| index).or((total >= CHUNK_LENGTH_MAX).then_some(CHUNK_LENGTH_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noise(seed: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
        bytes
    }

    fn split(seed: u64, bytes: &[u8], step: usize) -> Vec<Bytes> {
        let mut chunker = Chunker::new(ChunkerOptions { seed });
        let mut chunks: Vec<_> = bytes.chunks(step).flat_map(|part| chunker.push(part)).collect();
        chunks.extend(chunker.finish());
        chunks
    }

    #[test]
    fn chunks_cover_stream_and_respect_length_limits() {
        let bytes = noise(1, 20 << 20);
        let chunks = split(7, &bytes, 1 << 20);
        assert_eq!(chunks.concat(), bytes);
        let (last, others) = chunks.split_last().unwrap();
        assert!(others.iter().all(|chunk| (CHUNK_LENGTH_MIN..=CHUNK_LENGTH_MAX).contains(&chunk.len())));
        assert!((1..=CHUNK_LENGTH_MAX).contains(&last.len()));
        let average = bytes.len() / chunks.len();
        assert!((CHUNK_LENGTH_AVERAGE / 2..CHUNK_LENGTH_AVERAGE * 2).contains(&average), "{average}");
    }

    #[test]
    fn boundaries_do_not_depend_on_push_size() {
        let bytes = noise(2, 11 << 20);
        let expected = split(7, &bytes, usize::MAX);
        assert!([65_536, 100_003, 5 << 20].iter().all(|step| split(7, &bytes, *step) == expected));
    }

    #[test]
    fn split_with_carried_remainder_matches_stream() {
        for bytes in [noise(2, 11 << 20), vec![0; 9 << 20]] {
            let mut chunks = Vec::new();
            let mut rest = Bytes::new();
            for batch in bytes.chunks(1_000_003) {
                let complete;
                (complete, rest) = Chunker::split(ChunkerOptions { seed: 7 }, [&rest[..], batch].concat().into());
                chunks.extend(complete);
            }
            chunks.push(rest);
            assert!(chunks == split(7, &bytes, 1 << 20));
        }
    }

    #[test]
    fn lengths_do_not_depend_on_how_the_bytes_are_divided() {
        let options = ChunkerOptions { seed: 7 };
        for bytes in [noise(2, 11 << 20), vec![0; 8 << 20]] {
            let (chunks, _) = Chunker::split(options, bytes.clone().into());
            let expected: Vec<_> = chunks.iter().map(Bytes::len).collect();
            let near_a_boundary = [-65, -1, 0, 1, 2, 3].map(|distance| expected[0].saturating_add_signed(distance));
            for step in [40, 100_003, 1 << 20, 5 << 20, usize::MAX].into_iter().chain(near_a_boundary) {
                assert_eq!(Chunker::lengths(options, bytes.chunks(step)), expected, "parts of {step} bytes");
            }
        }
    }

    #[test]
    fn boundaries_depend_on_seed() {
        let bytes = noise(3, 9 << 20);
        assert_ne!(split(7, &bytes, 1 << 20), split(8, &bytes, 1 << 20));
    }

    /// Changing the boundaries would re-chunk unmodified files and defeat deduplication.
    #[test]
    fn boundaries_are_stable_across_releases() {
        let lengths: Vec<_> = split(7, &noise(4, 6 << 20), 1 << 20).iter().map(Bytes::len).collect();
        assert_eq!(lengths, [1_484_515, 1_717_971, 681_768, 1_262_148, 1_145_054]);
    }

    #[test]
    fn insertion_moves_few_boundaries() {
        let bytes = noise(5, 16 << 20);
        let changed = [&bytes[..5 << 20], b"inserted", &bytes[5 << 20..]].concat();
        let before = split(7, &bytes, 1 << 20);
        let kept = split(7, &changed, 1 << 20).iter().filter(|chunk| before.contains(chunk)).count();
        assert!(kept + 3 >= before.len(), "{kept} of {}", before.len());
    }

    #[test]
    fn uniform_input_yields_max_length_chunks() {
        let lengths: Vec<_> = split(7, &vec![0; (8 << 20) + 1], 1 << 20).iter().map(Bytes::len).collect();
        assert_eq!(lengths, [CHUNK_LENGTH_MAX, CHUNK_LENGTH_MAX, 1]);
    }

    #[test]
    fn empty_and_short_streams() {
        assert!(split(7, b"", 1).is_empty());
        assert_eq!(split(7, b"short", 2), ["short"]);
    }

    #[test]
    fn buffer_stays_below_max_chunk_length() {
        let mut chunker = Chunker::new(ChunkerOptions { seed: 7 });
        for part in noise(6, 12 << 20).chunks(3 << 20) {
            let _ = chunker.push(part);
            assert!(chunker.buffer.len() < CHUNK_LENGTH_MAX);
        }
    }

    #[test]
    fn debug_output_hides_seed() {
        assert_eq!(format!("{:?}", ChunkerOptions { seed: 77 }), "ChunkerOptions { seed: secret }");
    }
}
