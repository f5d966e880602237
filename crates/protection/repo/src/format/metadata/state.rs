//! State objects (`state/`): the cluster's configuration at the time of a backup. The contents are opaque to this
//! crate.

use runtime::Seed;

use crate::format::metadata::manifest::StateReference;
use crate::format::metadata::sealed::Kind;
use crate::mirror::{self, DamageLog};
use crate::names::{Name, Writer};
use crate::{RepoError, Repository};

const KIND: Kind = Kind { magic: b"HFstate", version: 1, purpose: "holdfast repository state v1" };

impl<S> Repository<S> {
    /// Reads and decrypts whichever copy of a configuration is intact.
    pub async fn read_state(&self, state: StateReference) -> Result<Vec<u8>, RepoError> {
        let name = &Name::State(state.writer).to_string();
        let read = |copy: String| async move {
            KIND.open(name, self.id(), self.keys(), &mirror::get(self.site(), &copy).await?)
        };
        mirror::read_either(name, &DamageLog::default(), read).await
    }

    /// Compresses, encrypts and uploads a configuration. Returns the reference to store in the commit.
    ///
    /// # Errors
    /// [`RepoError::Limit`] if it exceeds 64 MiB, or a site request failed.
    pub async fn write_state(&self, writer: Writer, seed: &Seed, plain: &[u8]) -> Result<StateReference, RepoError> {
        let name = Name::State(writer).to_string();
        let bytes = KIND.seal(&name, self.id(), self.keys(), seed, plain)?;
        let reference = StateReference { writer, size: bytes.len() as u64, hash: *blake3::hash(&bytes).as_bytes() };
        mirror::put(self.site(), &name, bytes).await?;
        Ok(reference)
    }
}
