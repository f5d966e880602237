//! Serves a member that looks for a replacement of its damaged metadata; see [`crate::fetch_state`].

use std::sync::Arc;

use bytes::Bytes;
use runtime::blocking;

use super::LocalMember;
use crate::Rollback;
use crate::snapshot::CHUNK_BYTES;
use crate::state::{Manifest, StateError};

impl LocalMember {
    /// Verifies a new checkpoint as it is on the disk. If it is intact, keeps it for [`Self::read_state`] and describes it.
    pub(super) async fn verify_state(&self) -> Option<Manifest> {
        if self.store.damage().is_some() || *self.rollback.lock() == Some(Rollback::CatchingUp) {
            return None;
        }
        let store = self.store.clone();
        let verified = self.verified.clone();
        let verify = move || {
            let checkpoint = store.checkpoint()?;
            checkpoint.verify()?;
            let manifest = checkpoint.manifest()?.clone();
            verified.put(Arc::new(checkpoint));
            Ok::<_, StateError>(manifest)
        };
        let manifest = blocking(verify).await;
        manifest.inspect_err(|error| tracing::warn!(%error, "cannot offer the state to another node")).ok()
    }

    /// Returns a chunk of a file of the verified checkpoint, or nothing if there is no such file.
    pub(super) async fn read_state(&self, digest: [u8; 32], offset: u64) -> Result<Bytes, StateError> {
        let Some(checkpoint) = self.verified.get() else { return Ok(Bytes::new()) };
        blocking(move || {
            checkpoint.mark_used();
            let found = checkpoint.manifest()?.files.iter().find(|entry| entry.digest == digest);
            let Some(entry) = found else { return Ok(Bytes::new()) };
            let length = CHUNK_BYTES.min(entry.length.saturating_sub(offset));
            Ok(checkpoint.open_file(&entry.name)?.read_exact_at(offset, length as usize)?.into())
        })
        .await
    }
}
