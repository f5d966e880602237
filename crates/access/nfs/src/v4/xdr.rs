//! The encoding of results, and the small types that arguments and results share.

use runtime::buffers::Buffer;
use types::Timestamp;

use super::status::{Result, Status};
use crate::rpc::Decoder;

/// Writes XDR (RFC 4506).
pub struct Encoder(pub Buffer);

impl Default for Encoder {
    fn default() -> Self {
        /// Most replies without file or directory data fit.
        const USUAL_BYTES: usize = 512;
        Self(Buffer::with_capacity(USUAL_BYTES))
    }
}

impl Encoder {
    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.u32(value.into())
    }

    /// Writes bytes that are already encoded, or whose length is fixed.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn opaque(&mut self, bytes: &[u8]) -> &mut Self {
        self.u32(bytes.len() as u32).raw(bytes);
        self.0.resize(self.0.len().next_multiple_of(4));
        self
    }

    pub fn time(&mut self, time: Timestamp) -> &mut Self {
        self.raw(&time.seconds.to_be_bytes()).u32(time.nanoseconds)
    }

    pub fn bitmap(&mut self, Bitmap(bits): Bitmap) -> &mut Self {
        let words = (u128::BITS - bits.leading_zeros()).div_ceil(32);
        self.u32(words);
        (0..words).fold(self, |output, word| output.u32((bits >> (32 * word)) as u32))
    }

    pub fn state_id(&mut self, id: StateId) -> &mut Self {
        self.u32(id.sequence).u32(id.other.0).u64(id.other.1)
    }

    /// Writes `change_info4`. Other clients may have changed the object in between, so it never claims to be atomic.
    pub fn change_info(&mut self, (before, after): (u64, u64)) -> &mut Self {
        self.bool(false).u64(before).u64(after)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Overwrites a word that has been written.
    pub fn set_u32(&mut self, position: usize, value: u32) {
        let word = self.0.get_mut(position..position + 4).expect("the word has been written");
        word.copy_from_slice(&value.to_be_bytes());
    }
}

/// A set of attribute numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bitmap(u128);

impl Bitmap {
    const WORDS_MAX: u32 = 16;
    /// Stands for every number that does not fit.
    const OVERFLOW: u128 = 1 << 127;

    pub fn of(numbers: &[u32]) -> Self {
        Self(numbers.iter().fold(0, |bits, number| bits | 1 << number))
    }

    pub fn decode(input: &mut Decoder) -> Result<Self> {
        let words = input.fixed::<u32>()?;
        if words > Self::WORDS_MAX {
            return Err(Status::BADXDR);
        }
        let mut bits = 0;
        for index in 0..words {
            let word = u128::from(input.fixed::<u32>()?);
            bits |= word.checked_shl(32 * index).unwrap_or(if word == 0 { 0 } else { Self::OVERFLOW });
        }
        Ok(Self(bits))
    }

    pub const fn contains(self, number: u32) -> bool {
        self.0 >> number & 1 == 1
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the numbers in ascending order, which is that of the values in `fattr4`.
    pub fn numbers(self) -> impl Iterator<Item = u32> {
        (0..u128::BITS).filter(move |number| self.contains(*number))
    }
}

/// The twelve bytes of a state ID that stay the same.
pub type StateKey = (u32, u64);

/// `stateid4`, with the special values of RFC 8881, section 8.2.3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateId {
    pub sequence: u32,
    pub other: StateKey,
}

impl StateId {
    pub const ANONYMOUS: Self = Self { sequence: 0, other: (0, 0) };
    pub const READ_BYPASS: Self = Self { sequence: u32::MAX, other: (u32::MAX, u64::MAX) };
    pub const CURRENT: Self = Self { sequence: 1, other: (0, 0) };
    pub const INVALID: Self = Self { sequence: u32::MAX, other: (0, 0) };
}
