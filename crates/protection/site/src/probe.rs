//! Probes a store's behaviour and the permissions of its credentials.

use bytes::Bytes;
use futures::try_join;
use types::ErrorKind;

use crate::{Put, Result, Site, SiteError};

pub const PROBE_PREFIX: &str = "probe/";

/// What a probe observed at a usable site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeReport {
    /// Whether the store rejected creating an existing object. Writers never share a name, so this is only a safeguard.
    pub conditional_create: bool,
    /// Whether an existing object could be replaced.
    pub can_overwrite: bool,
    /// Whether an object could be deleted. Backup credentials should not allow it (writers cannot delete).
    pub can_delete: bool,
}

impl Site {
    /// Tests the [`crate::Backend`] guarantees and the credentials' permissions, using the object `probe/<token>`. The object
    /// remains if deletion is not permitted.
    ///
    /// # Errors
    /// [`SiteError::Probe`] names the failed check, or a request failed.
    pub async fn probe(&self, token: &str) -> Result<ProbeReport> {
        let name = format!("{PROBE_PREFIX}{token}");
        let require =
            |holds, broken| if holds { Ok(()) } else { Err(SiteError::Probe { site: self.url().to_owned(), broken }) };
        let content = Bytes::from(format!("holdfast probe {token}"));
        self.put_same(&name, content.clone()).await?;
        let (whole, range, size, listed) =
            try_join!(self.get(&name), self.get_range(&name, 9..14), self.size(&name), self.list(&name, None, 1))?;
        require(whole == content, "it does not return what was written")?;
        require(range == content.slice(9..14), "it does not return the requested range")?;
        require(size == content.len() as u64, "it reports a wrong size")?;
        require(listed.iter().any(|listed| listed.name == name), "its listing omits a new object")?;

        let second = if_permitted(self.put_new(&name, Bytes::from_static(b"second")).await)?;
        if_permitted(self.backend().overwrite(&name, b"overwritten").await)?;
        Ok(ProbeReport {
            conditional_create: second != Some(Put::Created),
            can_overwrite: self.get(&name).await? != content,
            can_delete: if_permitted(self.backend().delete(&name).await)?.is_some(),
        })
    }

    /// Returns whether `other` is this very store under another address, rather than a copy. Uses the object `probe/<token>`,
    /// which remains if deletion is not permitted.
    pub async fn is_same_store(&self, other: &Self, token: &str) -> Result<bool> {
        let name = format!("{PROBE_PREFIX}{token}");
        self.put_same(&name, Bytes::from_static(b"holdfast probe")).await?;
        let listed = other.list(&name, None, 1).await;
        if_permitted(self.backend().delete(&name).await)?;
        Ok(!listed?.is_empty())
    }
}

/// Stores reject by policy, retention rule or missing feature, each with its own status, so any permanent error counts.
fn if_permitted<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::InvalidRequest) => Ok(None),
        result => result.map(Some),
    }
}
