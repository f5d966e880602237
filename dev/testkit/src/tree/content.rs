//! Generates file content.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use runtime::Seed;

use crate::error::{Context, FileOperation, TestkitError};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// The product's size thresholds: inline data, frames, bundles and blocks.
const THRESHOLDS: [u64; 7] = [4 * KIB, 64 * KIB, 128 * KIB, 256 * KIB, MIB, 4 * MIB, 5 * MIB];

/// Returns a random length up to `length_max`: usually small, sometimes within one byte of a threshold.
pub(super) fn length(seed: &Seed, length_max: u64) -> u64 {
    let length = match seed.below(20) {
        0 => 0,
        1..=7 => seed.below(4 * KIB),
        8..=13 => seed.below(128 * KIB),
        14..=16 => seed.below(MIB),
        17 => seed.below(6 * MIB),
        _ => {
            let pick = usize::try_from(seed.below(7)).unwrap_or_default();
            THRESHOLDS.get(pick).copied().unwrap_or(MIB) - 1 + seed.below(3)
        }
    };
    length.min(length_max)
}

/// Returns bytes that are incompressible, text-like or all zeros.
pub(super) fn bytes(seed: &Seed, length: u64) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(length).expect("a generated file fits in memory")];
    match seed.below(5) {
        0 => {}
        1 | 2 => seed.fill(&mut bytes),
        _ => {
            let word: [u8; 48] = seed.bytes();
            for (number, chunk) in bytes.chunks_mut(64).enumerate() {
                let line = [word.as_slice(), format!("{number:015}\n").as_bytes()].concat();
                chunk.copy_from_slice(line.get(..chunk.len()).unwrap_or_default());
            }
        }
    }
    bytes
}

/// Writes a mostly sparse file and returns the number of data bytes written.
pub(super) fn write_sparse(path: &Path, seed: &Seed, length: u64) -> Result<u64, TestkitError> {
    let file = File::create_new(path).context(FileOperation::Create, path)?;
    file.set_len(length).context(FileOperation::Write, path)?;
    let mut written = 0;
    for _ in 0..seed.below(4) {
        let offset = seed.below(length);
        let mut data = bytes(seed, seed.below(96 * KIB).min(length - offset));
        // Avoid zero bytes, so that data is distinguishable from holes by content.
        data.iter_mut().for_each(|byte| *byte |= 1);
        file.write_all_at(&data, offset).context(FileOperation::Write, path)?;
        written += data.len() as u64;
    }
    Ok(written)
}
