//! Random numbers from the operating system or from a reproducible seed.

use std::sync::Arc;

use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use uuid::Uuid;

/// A source of random numbers. Clones share one stream; [`Seed::child`] derives an independent one.
#[derive(Clone, derive_more::Debug)]
#[debug("Seed({source:?})")]
pub struct Seed {
    source: Source,
}

#[derive(Clone, derive_more::Debug)]
enum Source {
    #[debug("system")]
    System(SystemRandom),
    #[debug("fixed")]
    Fixed { key: [u8; 32], stream: Arc<Mutex<blake3::OutputReader>> },
}

impl Seed {
    /// Returns the operating system's generator, which is suitable for keys.
    pub fn from_os() -> Self {
        Self { source: Source::System(SystemRandom::new()) }
    }

    /// Creates a deterministic generator for tests and simulations. Never use it for keys.
    pub fn fixed(seed: u64) -> Self {
        Self::from_key(blake3::derive_key("holdfast runtime fixed seed", &seed.to_le_bytes()))
    }

    fn from_key(key: [u8; 32]) -> Self {
        let stream = blake3::Hasher::new_keyed(&key).finalize_xof();
        Self { source: Source::Fixed { key, stream: Arc::new(Mutex::new(stream)) } }
    }

    /// Derives a named source. With a fixed seed the result depends only on the seed and the name, so draws in one
    /// component do not affect another.
    pub fn child(&self, name: &str) -> Self {
        match &self.source {
            Source::System(_) => self.clone(),
            Source::Fixed { key, .. } => Self::from_key(*blake3::keyed_hash(key, name.as_bytes()).as_bytes()),
        }
    }

    /// Fills `buffer` with random bytes.
    pub fn fill(&self, buffer: &mut [u8]) {
        match &self.source {
            Source::System(system) => system.fill(buffer).expect("getrandom(2) cannot fail on supported kernels"),
            Source::Fixed { stream, .. } => stream.lock().fill(buffer),
        }
    }

    /// Returns `N` random bytes.
    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.fill(&mut bytes);
        bytes
    }

    /// Returns a random `u64`.
    pub fn u64(&self) -> u64 {
        u64::from_le_bytes(self.bytes())
    }

    /// Returns a number in `0..bound`, or zero if `bound` is zero. The bias is less than `bound` / 2⁶⁴.
    pub fn below(&self, bound: u64) -> u64 {
        ((u128::from(self.u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a random (version 4) UUID.
    pub fn uuid(&self) -> Uuid {
        uuid::Builder::from_random_bytes(self.bytes()).into_uuid()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_seed_is_reproducible() {
        let draw = |seed: u64| {
            let source = Seed::fixed(seed);
            [source.u64(), source.u64(), source.below(1000), source.child("a").u64()]
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn child_is_independent_of_earlier_draws() {
        let source = Seed::fixed(7);
        let before = source.child("network").u64();
        let _ = source.u64();
        assert_eq!(source.child("network").u64(), before);
        assert_ne!(source.child("disk").u64(), before);
    }

    #[test]
    fn clones_draw_from_one_stream() {
        let source = Seed::fixed(7);
        assert_ne!(source.u64(), source.clone().u64());
    }

    #[test]
    fn below_respects_bound() {
        let source = Seed::fixed(7);
        assert!((0..1000).all(|_| source.below(3) < 3));
        assert_eq!(source.below(0), 0);
    }

    #[test]
    fn uuids_are_random_and_of_version_4() {
        let source = Seed::from_os();
        assert_ne!(source.uuid(), source.uuid());
        assert_eq!(source.uuid().get_version_num(), 4);
    }
}
