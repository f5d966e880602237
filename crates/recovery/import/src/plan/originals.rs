//! Finds the files that repeat a block of an earlier one, as clones do (docs/protocols/protection-repository.md#shared-blocks).
//!
//! The repository does not record clones. The first file that uses a block is its *original*, and the others are restored after it.

use std::collections::BTreeMap;

use repo::{ExtentRecord, InodeRecord, KeyedDigest};
use types::Lin;

use crate::standby::clones::{ENTRIES_MAX, FILE_LENGTH_MIN, Position};

/// The files of one generation are restored at the same time, after those of the previous one. Each waits for its largest file, so
/// there are few. The files of the last generation share only with those that happen to be complete.
pub const GENERATION_MAX: u8 = 3;

/// The first use of each block. A full index keeps the lowest digests, which are a sample of every large file.
#[derive(Default)]
pub struct Originals {
    blocks: BTreeMap<KeyedDigest, Original>,
    /// The files that are not of generation 0.
    generations: BTreeMap<Lin, u8>,
}

struct Original {
    position: Position,
    /// Whether another file uses the block.
    is_repeated: bool,
}

/// Where a block was seen before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    Nowhere,
    InSameFile,
    InOther(Lin),
}

impl Originals {
    /// Records an extent of a file.
    pub fn add(&mut self, file: &InodeRecord, position: Position, extent: &ExtentRecord) -> Seen {
        if file.size < FILE_LENGTH_MIN {
            return Seen::Nowhere;
        }
        match self.blocks.get_mut(&extent.digest) {
            Some(original) if original.position.lin == position.lin => Seen::InSameFile,
            Some(original) => {
                original.is_repeated = true;
                Seen::InOther(original.position.lin)
            }
            None => {
                if self.blocks.len() >= ENTRIES_MAX {
                    self.blocks.pop_last();
                }
                self.blocks.insert(extent.digest, Original { position, is_repeated: false });
                Seen::Nowhere
            }
        }
    }

    /// Returns the generation of a file that repeats blocks of `originals`, and records it.
    pub fn assign_generation(&mut self, lin: Lin, originals: &[Lin]) -> u8 {
        let latest = originals.iter().map(|original| self.generations.get(original).copied().unwrap_or_default()).max();
        let generation = latest.map_or(0, |latest| GENERATION_MAX.min(latest + 1));
        if generation > 0 && self.generations.len() < ENTRIES_MAX {
            self.generations.insert(lin, generation);
        }
        generation
    }

    /// Keeps only what [`Self::position`] needs.
    pub fn finish(mut self) -> Self {
        self.blocks.retain(|_, original| original.is_repeated);
        Self { blocks: self.blocks, generations: BTreeMap::new() }
    }

    /// Returns the first use of a block that several files have.
    pub fn position(&self, digest: &KeyedDigest) -> Option<Position> {
        self.blocks.get(digest).map(|original| original.position)
    }
}
