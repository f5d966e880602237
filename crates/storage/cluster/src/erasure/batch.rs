//! The blocks that are converted together.

use std::collections::BTreeMap;

use types::{BlockId, Digest};

/// A batch goes to one placement group, and is closed at this many bytes before compression.
pub const BATCH_BYTES: u64 = 16 << 20;

/// A block to convert.
#[derive(Clone, Copy)]
pub struct Candidate {
    /// `None` if it is coded.
    pub digest: Option<Digest>,
    /// Before compression.
    pub bytes: u64,
}

#[derive(Default)]
pub struct Batch {
    blocks: BTreeMap<BlockId, Candidate>,
    pub bytes: u64,
    /// Whether every block may be coded with a single parity shard.
    pub is_backed_up: bool,
}

impl Batch {
    pub fn add(&mut self, block: BlockId, candidate: Candidate, is_backed_up: bool) {
        self.is_backed_up = is_backed_up && (self.is_backed_up || self.blocks.is_empty());
        if self.blocks.insert(block, candidate).is_none() {
            self.bytes += candidate.bytes;
        }
    }

    /// Returns blocks of up to `bytes_max` together, but at least one. Each turn starts with another block, so that one
    /// which does not fit cannot hold back the others.
    pub fn step(&self, turn: u64, bytes_max: u64) -> BTreeMap<BlockId, Option<Digest>> {
        let count = self.blocks.len();
        let first = turn.checked_rem(count as u64).and_then(|first| usize::try_from(first).ok()).unwrap_or_default();
        let mut step = BTreeMap::new();
        let mut bytes = 0;
        for (block, candidate) in self.blocks.iter().cycle().skip(first).take(count) {
            bytes += candidate.bytes;
            if bytes > bytes_max && !step.is_empty() {
                break;
            }
            step.insert(*block, candidate.digest);
        }
        step
    }
}

#[cfg(test)]
mod tests {
    use types::SessionId;

    use super::*;

    #[test]
    fn step_fits_the_free_space_but_is_never_empty() {
        let mut batch = Batch::default();
        for sequence in 0..4 {
            batch.add(BlockId { session: SessionId(1), sequence }, Candidate { digest: None, bytes: 10 }, true);
        }
        let step =
            |turn, bytes_max| Vec::from_iter(batch.step(turn, bytes_max).into_keys().map(|block| block.sequence));
        assert_eq!(step(1, u64::MAX), [0, 1, 2, 3]);
        assert_eq!(step(3, 29), [0, 3]);
        assert_eq!([step(1, 0), step(6, 0)], [[1], [2]]);
    }
}
