//! `holdfast.json`, the only object with a fixed name. It identifies the repository and its format version.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use site::Site;
use types::RepositoryId;

use crate::format::json;
use crate::mirror::{self, DamageLog};
use crate::names::BOOTSTRAP_NAME;
use crate::{RepoError, Result};

/// Repository format version.
pub(crate) const VERSION: u32 = 1;

/// The bootstrap object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bootstrap {
    format_version: u32,
    /// Repository ID.
    pub repository: RepositoryId,
}

impl Bootstrap {
    /// Creates the bootstrap object for a repository.
    pub const fn new(repository: RepositoryId) -> Self {
        Self { format_version: VERSION, repository }
    }

    /// Encodes the object as JSON.
    pub fn encode(&self) -> Bytes {
        json::encode(self)
    }

    /// Decodes the output of [`Bootstrap::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        json::decode(BOOTSTRAP_NAME, bytes, VERSION, "invalid bootstrap object")
    }

    /// Confirms that the site holds this repository. One intact copy of the bootstrap suffices.
    ///
    /// # Errors
    /// [`RepoError::Foreign`] if it holds another one. Also fails if neither copy is intact or a site request fails.
    pub async fn confirm(self, site: &Site) -> Result<()> {
        let read = |copy: String| async move { self.verify(&mirror::get(site, &copy).await?) };
        mirror::read_either(site, BOOTSTRAP_NAME, &DamageLog::default(), read).await
    }

    pub(crate) fn verify(self, bytes: &[u8]) -> Result<()> {
        let found = Self::decode(bytes)?.repository;
        let foreign = || RepoError::Foreign { name: BOOTSTRAP_NAME.into(), found, expected: self.repository };
        if found == self.repository { Ok(()) } else { Err(foreign()) }
    }
}
