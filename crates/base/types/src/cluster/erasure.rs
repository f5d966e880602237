//! Erasure coding: schemes, the setting of a pool, and the IDs of shards
//! (docs/protocols/storage-data.md#erasure-coding).

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{BlockId, PoolId, Record};

/// How many shards a block is split into. Any `data` of them rebuild it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{data}+{parity}")]
pub struct ErasureScheme {
    /// The shards that hold the block's bytes.
    pub data: u8,
    /// The additional shards, and thus the losses that the block survives.
    pub parity: u8,
}

impl ErasureScheme {
    /// The most shards of one block. It leaves room in a [`crate::ReplicaSet`] to move all parity shards at once.
    pub const SHARDS_MAX: u8 = 12;

    /// Returns whether the scheme is supported.
    pub const fn is_valid(self) -> bool {
        matches!((self.data, self.parity), (2..=8, 1..=4))
    }

    /// Returns the number of shards, each of which needs a node of its own.
    pub const fn shards(self) -> u8 {
        self.data.saturating_add(self.parity)
    }
}

/// Text that is not a supported [`ErasureScheme`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("invalid erasure scheme {0:?}: expected 2 to 8 data shards and 1 to 4 parity shards, such as 4+2, or `off`")]
pub struct InvalidScheme(String);

impl FromStr for ErasureScheme {
    type Err = InvalidScheme;

    fn from_str(text: &str) -> Result<Self, InvalidScheme> {
        let parse =
            |(data, parity): (&str, &str)| Some(Self { data: data.parse().ok()?, parity: parity.parse().ok()? });
        let scheme = text.split_once('+').and_then(parse).filter(|scheme| scheme.is_valid());
        scheme.ok_or_else(|| InvalidScheme(text.to_owned()))
    }
}

/// Which blocks of a pool are converted to shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasurePolicy {
    /// The scheme.
    pub scheme: ErasureScheme,
    /// How long a file must have been unchanged.
    pub after_seconds: u64,
    /// Whether a scheme with one parity shard also applies to files without a verified backup.
    pub without_backup: bool,
}

impl ErasurePolicy {
    /// Shorter blocks stay replicated. In bytes, before compression.
    pub const BLOCK_LENGTH_MIN: u32 = 128 << 10;
    /// The default of `after_seconds`.
    pub const AFTER_SECONDS: u64 = 3600;

    /// Returns whether only files with a verified backup are converted.
    pub const fn needs_backup(self) -> bool {
        self.scheme.parity == 1 && !self.without_backup
    }
}

/// What makes a pool a *shard pool*: it holds the coded blocks of another pool, for one scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPool {
    /// The replicated pool.
    pub parent: PoolId,
    /// The scheme.
    pub scheme: ErasureScheme,
}

/// A request to convert the blocks of a file. The record's name is the LIN, or [`ErasureCheck::ALL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureCheck {}

impl ErasureCheck {
    /// The name of the request to search all files.
    pub const ALL: &'static str = "all";
}

impl Record for ErasureCheck {
    const KIND: &'static str = "erasure check";
}

/// The result of checking that the blocks with a single parity shard still have a verified backup. The record exists
/// only while there are blocks that need one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParityBackup {
    /// Describes the data that lacks a backup; `None` if there is none.
    pub problem: Option<crate::problem::Problem>,
}

impl ParityBackup {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
}

impl Record for ParityBackup {
    const KIND: &'static str = "parity backup";
}

impl BlockId {
    /// The sequence number of a coded block is a multiple of this. Its shards have the numbers that follow.
    pub const CODED_STRIDE: u64 = 16;

    /// Returns the ID under which volumes store a shard of this coded block.
    #[must_use]
    pub const fn shard(self, index: u8) -> Self {
        Self { session: self.session, sequence: self.sequence.saturating_add(1 + index as u64) }
    }

    /// Returns the block and the index that this ID names if it is a shard's, which only the state can tell.
    pub fn as_shard(self) -> Option<(Self, u8)> {
        let rest = self.sequence % Self::CODED_STRIDE;
        let index = u8::try_from(rest).ok()?.checked_sub(1)?;
        Some((Self { session: self.session, sequence: self.sequence - rest }, index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SessionId;

    #[test]
    fn only_supported_schemes_parse() {
        assert_eq!("8+4".parse().map(ErasureScheme::shards), Ok(ErasureScheme::SHARDS_MAX));
        for text in ["", "4", "1+1", "4+0", "9+1", "2+5", "4+2+1", "300+1"] {
            assert!(text.parse::<ErasureScheme>().is_err(), "{text}");
        }
    }

    #[test]
    fn shard_ids_name_their_block() {
        let block = BlockId { session: SessionId(7), sequence: 3 * BlockId::CODED_STRIDE };
        assert_eq!(block.as_shard(), None);
        for index in 0..ErasureScheme::SHARDS_MAX {
            assert_eq!(block.shard(index).as_shard(), Some((block, index)));
        }
    }
}
