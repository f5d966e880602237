//! The envelope of commits, manifests and states, which are encrypted in one piece under the metadata key.
//!
//! | bytes | field |
//! | --- | --- |
//! | 1 | version |
//! | 7 | magic |
//! | 16 | repository id |
//! | 16 | salt |
//! | 4 | plaintext length |
//! | … | zstd frame, sealed with AES-256-GCM under HKDF(metadata key, salt, purpose, name) |
//!
//! Each key is used once, so the nonce is zero. The header is the associated data.

use bytes::Bytes;
use runtime::Seed;
use types::RepositoryId;
use uuid::Uuid;

use crate::format::keys::{Sealer, WriterKeys, derive};
use crate::{RepoError, Result};

const HEADER_LENGTH: usize = 1 + 7 + 16 + 16 + 4;
const NONCE: [u8; 12] = [0; 12];
/// Maximum plaintext size, ample for a manifest that lists 150,000 backups.
const LENGTH_MAX: usize = 64 << 20;

/// Envelope parameters for one type of object.
pub struct Kind {
    pub magic: &'static [u8; 7],
    pub version: u8,
    pub purpose: &'static str,
}

impl Kind {
    /// Compresses and encrypts `plain` as the object `name`.
    pub fn seal(&self, name: &str, id: RepositoryId, keys: &WriterKeys, seed: &Seed, plain: &[u8]) -> Result<Bytes> {
        let length = u32::try_from(plain.len()).ok().filter(|_| plain.len() <= LENGTH_MAX);
        let length = length.ok_or_else(|| RepoError::limit(name, "64 MiB"))?;
        let salt: [u8; 16] = seed.bytes();
        let mut header = [&[self.version][..], self.magic, id.0.as_bytes(), &salt, &length.to_be_bytes()].concat();
        let mut payload = zstd::bulk::compress(plain, 3).expect("in-memory zstd compression cannot fail");
        Sealer::new(&derive(&keys.metadata, &salt, self.purpose, name)).seal(NONCE, &header, &mut payload);
        header.extend_from_slice(&payload);
        Ok(header.into())
    }

    /// Authenticates, decrypts and decompresses the object `name`.
    pub fn open(&self, name: &str, repository: RepositoryId, keys: &WriterKeys, bytes: &[u8]) -> Result<Vec<u8>> {
        let damaged = |reason| RepoError::damaged(name, reason);
        let (header, payload) = bytes.split_first_chunk::<HEADER_LENGTH>().ok_or_else(|| damaged("truncated"))?;
        let [version, rest @ ..] = header;
        let (magic, rest) = rest.split_first_chunk::<7>().ok_or_else(|| damaged("truncated"))?;
        if magic != self.magic {
            return Err(damaged("bad magic number"));
        }
        if *version != self.version {
            let found = u32::from(*version);
            return Err(RepoError::Version { name: name.to_owned(), found, supported: self.version.into() });
        }
        let (found, salt, length) = parse_header(rest).ok_or_else(|| damaged("truncated"))?;
        if found != repository {
            return Err(RepoError::Foreign { name: name.to_owned(), found, expected: repository });
        }
        let mut payload = payload.to_vec();
        let opened = Sealer::new(&derive(&keys.metadata, &salt, self.purpose, name)).open(NONCE, header, &mut payload);
        opened.map_err(|_| damaged("authentication failed (modified data or wrong metadata key)"))?;
        let plain = zstd::bulk::decompress(&payload, length.min(LENGTH_MAX));
        let plain = plain.map_err(|_| damaged("decompression failed"))?;
        if plain.len() == length { Ok(plain) } else { Err(damaged("length mismatch")) }
    }
}

fn parse_header(rest: &[u8]) -> Option<(RepositoryId, [u8; 16], usize)> {
    let (repository, rest) = rest.split_first_chunk()?;
    let (salt, rest) = rest.split_first_chunk()?;
    let length = u32::from_be_bytes(*rest.first_chunk()?);
    Some((RepositoryId(Uuid::from_bytes(*repository)), *salt, usize::try_from(length).ok()?))
}
