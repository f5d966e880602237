//! Owner objects (`owner/`), which record the one cluster allowed to write
//! (docs/protocols/protection-repository.md#repository-owner).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{ClusterId, Generation, RepositoryId};

use crate::format::json;
use crate::names::Name;
use crate::{RepoError, Result};

/// Owner object format version.
pub(crate) const VERSION: u32 = 1;

/// Declares a cluster the repository's owner, starting at a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnerObject {
    format_version: u32,
    /// Repository ID.
    pub repository: RepositoryId,
    /// The generation.
    pub generation: Generation,
    /// The cluster.
    pub cluster: ClusterId,
}

impl OwnerObject {
    /// Creates an owner object.
    pub const fn new(repository: RepositoryId, generation: Generation, cluster: ClusterId) -> Self {
        Self { format_version: VERSION, repository, generation, cluster }
    }

    /// Returns the object name.
    pub const fn name(&self) -> Name {
        Name::Owner { generation: self.generation, cluster: self.cluster }
    }

    /// Encodes the object as JSON.
    pub fn encode(&self) -> Bytes {
        json::encode(self)
    }

    /// Decodes the output of [`OwnerObject::encode`].
    ///
    /// # Errors
    /// [`RepoError::Damaged`] (also if the contents do not match `name`), [`RepoError::Version`] or
    /// [`RepoError::Foreign`].
    pub fn decode(name: &str, bytes: &[u8], repository: RepositoryId) -> Result<Self> {
        let owner: Self = json::decode(name, bytes, VERSION, "invalid owner object")?;
        if owner.repository != repository {
            return Err(RepoError::Foreign { name: name.to_owned(), found: owner.repository, expected: repository });
        }
        let matches_name = owner.name().to_string() == name;
        if matches_name { Ok(owner) } else { Err(RepoError::damaged(name, "contents do not match the object name")) }
    }
}
