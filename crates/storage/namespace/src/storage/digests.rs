//! A cache of block digests.
//!
//! Below format level 3, only extents record a block's digest, and no index leads to them. The cache saves most searches. It is
//! not part of the replicated state. An entry never becomes wrong, because a block ID is published only once.

use std::collections::HashMap;

use parking_lot::Mutex;
use types::{BlockId, Digest};

/// At least this many of the latest entries are kept, and at most twice as many, which take 25 MiB.
const GENERATION_LENGTH: usize = 200_000;

/// Digests by the ID under which the placement group stores the block.
#[derive(Default)]
pub struct DigestCache(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    current: HashMap<BlockId, Digest>,
    previous: HashMap<BlockId, Digest>,
}

impl DigestCache {
    pub fn get(&self, block: BlockId) -> Option<Digest> {
        let generations = self.0.lock();
        generations.current.get(&block).or_else(|| generations.previous.get(&block)).copied()
    }

    pub fn insert(&self, block: BlockId, digest: Digest) {
        let mut generations = self.0.lock();
        if generations.current.len() >= GENERATION_LENGTH {
            generations.previous = std::mem::take(&mut generations.current);
        }
        generations.current.insert(block, digest);
    }
}
