//! State objects (`state/`): the cluster's configuration at the time of a backup. The contents are opaque to this
//! crate.

use bytes::Bytes;
use runtime::Seed;
use types::RepositoryId;

use crate::metadata::manifest::StateReference;
use crate::metadata::sealed::Kind;
use crate::mirror::{self, DamageLog};
use crate::names::{Name, Writer};
use crate::{RepoError, WriterKeys};

const KIND: Kind = Kind { magic: b"HFstate", version: 1, purpose: "holdfast repository state v1" };

/// An encrypted cluster configuration, ready for upload.
#[derive(Clone, Debug)]
pub struct SealedState {
    /// The reference to store in the commit.
    pub reference: StateReference,
    /// Object name.
    pub name: String,
    /// Object contents.
    pub bytes: Bytes,
}

impl SealedState {
    /// Reads and decrypts whichever copy of a configuration is intact.
    pub async fn read(
        site: &site::Site,
        writer: Writer,
        repository: RepositoryId,
        keys: &WriterKeys,
    ) -> Result<Vec<u8>, RepoError> {
        let read = |copy: String| async move { Self::open(writer, repository, keys, &mirror::get(site, &copy).await?) };
        mirror::read_either(&Name::State(writer).to_string(), &DamageLog::default(), read).await
    }

    /// Compresses and encrypts a configuration.
    ///
    /// # Errors
    /// [`RepoError::Limit`] if it exceeds 64 MiB.
    pub fn seal(
        writer: Writer,
        repository: RepositoryId,
        keys: &WriterKeys,
        seed: &Seed,
        plain: &[u8],
    ) -> Result<Self, RepoError> {
        let name = Name::State(writer).to_string();
        let bytes = KIND.seal(&name, repository, keys, seed, plain)?;
        let size = bytes.len() as u64;
        let hash = *blake3::hash(&bytes).as_bytes();
        Ok(Self { reference: StateReference { writer, size, hash }, name, bytes })
    }

    /// Decrypts a configuration read from the site.
    pub fn open(
        writer: Writer,
        repository: RepositoryId,
        keys: &WriterKeys,
        bytes: &[u8],
    ) -> Result<Vec<u8>, RepoError> {
        KIND.open(&Name::State(writer).to_string(), repository, keys, bytes)
    }
}
