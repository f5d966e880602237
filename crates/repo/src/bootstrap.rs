//! `holdfast.json`: the one object with a known name. It says that this is a repository, of which format, and which one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use site::Site;
use types::RepositoryId;

use crate::mirror::{self, DamageLog};
use crate::names::BOOTSTRAP_NAME;
use crate::{RepoError, json};

/// The version of the format of repositories.
pub(crate) const VERSION: u32 = 1;

/// The bootstrap object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bootstrap {
    format_version: u32,
    /// The repository.
    pub repository: RepositoryId,
}

impl Bootstrap {
    /// The bootstrap of a new repository.
    #[must_use]
    pub const fn new(repository: RepositoryId) -> Self {
        Self { format_version: VERSION, repository }
    }

    /// The bytes that go to the site.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        json::encode(self)
    }

    /// The inverse of [`Bootstrap::encode`].
    ///
    /// # Errors
    /// [`RepoError::Damaged`] or [`RepoError::Version`].
    pub fn decode(bytes: &[u8]) -> Result<Self, RepoError> {
        json::decode(BOOTSTRAP_NAME, bytes, VERSION, "it is not a bootstrap")
    }

    /// Confirms that the site holds this repository. One intact copy of the bootstrap suffices.
    ///
    /// # Errors
    /// [`RepoError::Foreign`] names the repository found instead; both copies are missing or damaged; or the site failed.
    pub async fn confirm(self, site: &Site) -> Result<(), RepoError> {
        let read = |copy: String| async move { self.verify(&mirror::get(site, &copy).await?) };
        mirror::read_either(BOOTSTRAP_NAME, &DamageLog::default(), read).await
    }

    pub(crate) fn verify(self, bytes: &[u8]) -> Result<(), RepoError> {
        let (found, expected) = (Self::decode(bytes)?.repository, self.repository);
        if found == expected {
            Ok(())
        } else {
            Err(RepoError::Foreign { name: BOOTSTRAP_NAME.into(), found, expected })
        }
    }
}
