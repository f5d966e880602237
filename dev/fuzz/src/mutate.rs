//! Random mutations of valid encodings.

use runtime::Seed;

/// Boundary values for lengths and counts.
const BOUNDARY_VALUES: [u64; 8] = [0, 1, 0x7f, 0xff, 0xffff, 0x7fff_ffff, 0xffff_ffff, u64::MAX];

/// Returns a random example with one to four mutations applied.
pub fn mutated(examples: &[Vec<u8>], seed: &Seed) -> Vec<u8> {
    let mut bytes = one_of(examples, seed).to_vec();
    for _ in 0..=seed.below(4) {
        mutate(&mut bytes, examples, seed);
    }
    bytes
}

fn mutate(bytes: &mut Vec<u8>, examples: &[Vec<u8>], seed: &Seed) {
    let offset = below(seed, bytes.len() + 1);
    match seed.below(7) {
        0 => bytes.truncate(offset),
        1 => drop(bytes.drain(offset..(offset + 1 + below(seed, 8)).min(bytes.len()).max(offset))),
        2 => drop(bytes.splice(offset..offset, seed.bytes::<4>())),
        3 => flip(bytes, offset, 1 << seed.below(8)),
        4 => flip(bytes, offset, seed.bytes::<1>()[0]),
        5 => write_number(bytes, offset, seed),
        _ => {
            let other = one_of(examples, seed);
            bytes.truncate(offset);
            bytes.extend_from_slice(other.get(below(seed, other.len() + 1)..).unwrap_or_default());
        }
    }
}

fn flip(bytes: &mut [u8], offset: usize, bits: u8) {
    if let Some(byte) = bytes.get_mut(offset) {
        *byte ^= bits;
    }
}

/// Overwrites one to eight bytes with a boundary value, in either byte order.
fn write_number(bytes: &mut [u8], offset: usize, seed: &Seed) {
    let number = BOUNDARY_VALUES.get(below(seed, BOUNDARY_VALUES.len())).copied().unwrap_or_default();
    let width = 1 << seed.below(4);
    let mut written = number.to_le_bytes().into_iter().take(width).collect::<Vec<_>>();
    if seed.below(2) == 0 {
        written.reverse();
    }
    bytes.iter_mut().skip(offset).zip(written).for_each(|(byte, written)| *byte = written);
}

fn one_of<'a>(examples: &'a [Vec<u8>], seed: &Seed) -> &'a [u8] {
    examples.get(below(seed, examples.len())).map_or(&[], Vec::as_slice)
}

fn below(seed: &Seed, bound: usize) -> usize {
    usize::try_from(seed.below(bound as u64)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_differ_and_are_reproducible() {
        let examples = [b"one example".to_vec(), b"and another one".to_vec()];
        let draw = |seed: Seed| (0..100).map(|_| mutated(&examples, &seed)).collect::<Vec<_>>();
        let drawn = draw(Seed::fixed(1));
        assert_eq!(drawn, draw(Seed::fixed(1)));
        assert!(drawn.iter().filter(|bytes| !examples.contains(bytes)).count() > 80);
        assert!(mutated(&[Vec::new()], &Seed::fixed(3)).len() < 64);
    }
}
