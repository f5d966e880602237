//! What a cluster needs to add a site with a new repository.

use bytes::Bytes;
use runtime::Seed;
use types::{ClusterId, Generation, RepositoryId, Site};

use crate::{KeyObject, NewKeys, NewRepository, PassphraseCost, ReaderKeys, Result};

const FIRST_GENERATION: Generation = Generation(1);

/// A site that has not been registered yet.
#[derive(Debug)]
pub struct NewSite {
    /// The site's record, with default settings and no labels.
    pub record: Site,
    /// The repository's keys. Nodes receive only the writer's.
    pub keys: ReaderKeys,
    /// The names and contents of the repository's initial objects, in upload order.
    pub objects: Vec<(String, Bytes)>,
}

impl NewSite {
    /// Generates the repository's ID and keys. Blocks while it derives a key from the passphrase.
    ///
    /// # Errors
    /// [`RepoError::ShortPassphrase`](crate::RepoError::ShortPassphrase).
    pub fn generate(name: String, url: String, cluster: ClusterId, passphrase: &str, seed: &Seed) -> Result<Self> {
        let repository = RepositoryId(seed.uuid());
        let cost = PassphraseCost::for_new_passphrase();
        let NewKeys { keys, object } = KeyObject::create(repository, passphrase, cost, seed)?;
        let mut record = Site::proposed(name, url, repository, FIRST_GENERATION);
        record.data_key_public = keys.writer.data_public;
        record.keys_fingerprint = keys.writer.fingerprint();
        let objects = NewRepository { repository, cluster, generation: FIRST_GENERATION, keys: object }.objects();
        Ok(Self { record, keys, objects })
    }
}
