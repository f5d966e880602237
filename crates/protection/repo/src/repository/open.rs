//! Creating and opening a repository.

use std::sync::Arc;

use bytes::Bytes;
use runtime::{Seed, blocking};
use site::Site;
use types::{ClusterId, Generation, RepositoryId};
use zeroize::Zeroizing;

use super::verify::{Verifier, fetch_series};
use super::{Repository, Shared};
use crate::error::unless_damaged;
use crate::format::keys::KeyObject;
use crate::mirror::{self, Copies, DamageLog};
use crate::names::{BOOTSTRAP_NAME, COMMITS_PREFIX, KEYS_PREFIX, OWNER_PREFIX};
use crate::{
    Bootstrap, NewKeys, OwnerObject, PassphraseCost, PrivateKey, ReaderKeys, RecoveryKit, RepoError, Result, WriterKeys,
};

/// State of a [`Repository`] whose keys have been verified but whose commits have not been read.
#[derive(Clone, Copy, Debug)]
pub struct Opened;

/// A credential that opens a repository.
#[derive(Clone, Debug)]
pub enum Unlock {
    /// The passphrase. Grants full read access.
    Passphrase(Zeroizing<String>),
    /// The private key. Grants full read access.
    PrivateKey(PrivateKey),
    /// The recovery kit. Grants full read access.
    Kit(RecoveryKit),
    /// A node's keys. They can read tables but not file data.
    Writer(WriterKeys),
}

/// Parameters of a new repository.
#[derive(Clone, Debug)]
pub struct NewRepository {
    /// A random ID chosen by the caller.
    pub repository: RepositoryId,
    /// The owning cluster.
    pub cluster: ClusterId,
    /// Owner generation; 1 for a new repository.
    pub generation: Generation,
    /// The initial key object.
    pub keys: KeyObject,
}

impl NewRepository {
    /// Returns the names and contents of the initial objects, in upload order. The bootstrap comes first, so that only
    /// one of two concurrent creators proceeds.
    pub fn objects(&self) -> Vec<(String, Bytes)> {
        let owner = OwnerObject::new(self.repository, self.generation, self.cluster);
        let objects = [
            (BOOTSTRAP_NAME.to_owned(), Bootstrap::new(self.repository).encode()),
            (self.keys.name(1, self.cluster).to_string(), self.keys.encode()),
            (owner.name().to_string(), owner.encode()),
        ];
        objects.iter().flat_map(|(name, bytes)| mirror::names(name).map(|copy| (copy, bytes.clone()))).collect()
    }
}

impl Repository<Opened> {
    /// Creates a repository at a site. Idempotent.
    ///
    /// # Errors
    /// [`site::SiteError::Different`] if the site holds another repository, or a site request failed.
    pub async fn create(site: &Site, new: &NewRepository) -> Result<()> {
        for (name, bytes) in new.objects() {
            site.put_same(&name, bytes).await?;
        }
        Ok(())
    }

    /// Opens a repository. A kit needs neither bootstrap nor key object; any other secret needs one intact key object.
    /// Damaged objects are skipped; see [`Repository::take_damage`].
    ///
    /// # Errors
    /// [`RepoError::NoRepository`]; [`RepoError::Foreign`] for the kit of another repository; the secret is wrong; no
    /// key object is intact; or a site request failed.
    #[runtime::boxed]
    pub async fn open(site: &Site, unlock: Unlock) -> Result<Self> {
        let headers = Headers::fetch(site).await?;
        let repository = match unlock {
            Unlock::Kit(kit) => Self::with_kit(site, kit),
            unlock => match headers.unlock(site, &unlock).await {
                Ok(repository) => repository,
                // The matching key object may be one that could not be fetched.
                Err(error) => return Err(headers.keys.into_iter().find_map(Copies::site_error).unwrap_or(error)),
            },
        };
        headers.verify(&repository.shared).await?;
        Ok(repository)
    }

    /// Opens a repository and reads its head, concurrently if `unlock` is a kit.
    #[runtime::boxed]
    pub async fn open_head(site: &Site, unlock: Unlock) -> Result<Repository> {
        let Unlock::Kit(kit) = unlock else { return Self::open(site, unlock).await?.list().await };
        let repository = Self::with_kit(site, kit);
        let verified = async { Headers::fetch(site).await?.verify(&repository.shared).await };
        Ok(futures::try_join!(verified, repository.clone().list())?.1)
    }

    /// Opens a repository with a node's keys, which the caller knows to be the right ones. Sends no request.
    pub fn with_keys(site: &Site, id: RepositoryId, keys: &WriterKeys) -> Self {
        Self::new(site, id, keys.clone(), None)
    }

    fn with_kit(site: &Site, kit: RecoveryKit) -> Self {
        let ReaderKeys { writer, private } = ReaderKeys::derive(kit.private);
        Self::new(site, kit.repository, writer, Some(private))
    }

    fn new(site: &Site, id: RepositoryId, keys: WriterKeys, private: Option<PrivateKey>) -> Self {
        let shared =
            Shared { site: site.clone(), id, keys, private, damage: DamageLog::default(), groups: Arc::default() };
        Self { shared: Arc::new(shared), state: Opened }
    }

    /// Reads the newest intact owner object.
    ///
    /// # Errors
    /// [`RepoError::TwoOwners`]; none is intact; or a site request failed.
    pub async fn owner(&self) -> Result<OwnerObject> {
        let missing = || RepoError::Missing { name: OWNER_PREFIX.into(), needed_by: BOOTSTRAP_NAME.into() };
        super::owner::sole_owner(&Verifier::read_only(&self.shared).owners().await?)?.ok_or_else(missing)
    }
}

/// The objects that identify a repository, not yet verified.
pub(super) struct Headers {
    pub(super) bootstrap: Copies,
    pub(super) keys: Vec<Copies>,
}

impl Headers {
    pub(super) async fn fetch(site: &Site) -> Result<Self> {
        let (bootstrap, keys) =
            futures::join!(Copies::fetch(site, BOOTSTRAP_NAME.into()), fetch_series(site, KEYS_PREFIX));
        Ok(Self { bootstrap, keys: keys? })
    }

    /// Tries the secret on each intact key object, newest first.
    async fn unlock(&self, site: &Site, unlock: &Unlock) -> Result<Repository<Opened>> {
        let bootstraps: Vec<_> = self.bootstrap.contents().filter_map(|bytes| Bootstrap::decode(bytes).ok()).collect();
        let mut rejection = None;
        let mut damage = None;
        for copies in &self.keys {
            let decoded = copies.contents().map(|bytes| KeyObject::decode(&copies.name, bytes)).reduce(Result::or);
            let Some(Ok(object)) = decoded else {
                damage = damage.or(decoded.and_then(Result::err));
                continue;
            };
            // A stray key object of another repository may well have the same passphrase.
            if bootstraps.is_empty() || bootstraps.contains(&Bootstrap::new(object.repository())) {
                let site = site.clone();
                let name = copies.name.clone();
                let unlock = unlock.clone();
                match blocking(move || unlock_with(&site, name, &object, unlock)).await {
                    Ok(repository) => return Ok(repository),
                    Err(error) => rejection.get_or_insert(error),
                };
            }
        }
        Err(rejection.or(damage).unwrap_or_else(|| match self.bootstrap.contents().next() {
            Some(_) => {
                RepoError::Missing { name: KEYS_PREFIX.into(), needed_by: "any reader without the recovery kit".into() }
            }
            None => RepoError::NoRepository { site: site.url().to_owned() },
        }))
    }

    /// Records damage. Fails only if nothing at the site suggests that it holds this repository.
    async fn verify(self, shared: &Shared) -> Result<()> {
        let verifier = Verifier::read_only(shared);
        let has_key = verifier.keys(self.keys).await?;
        match verifier.bootstrap(self.bootstrap).await {
            Err(error @ RepoError::Foreign { .. }) if !has_key => Err(error),
            Err(RepoError::Missing { .. })
                if !has_key && mirror::list(&shared.site, COMMITS_PREFIX).await?.is_empty() =>
            {
                Err(RepoError::NoRepository { site: shared.site.url().to_owned() })
            }
            result => unless_damaged(result).map(drop),
        }
    }
}

fn unlock_with(site: &Site, name: String, object: &KeyObject, unlock: Unlock) -> Result<Repository<Opened>> {
    let split = |keys: ReaderKeys| (keys.writer, Some(keys.private));
    let (keys, private) = match unlock {
        Unlock::Passphrase(passphrase) => split(object.open_with_passphrase(&name, &passphrase)?),
        Unlock::PrivateKey(private) | Unlock::Kit(RecoveryKit { private, .. }) => split(ReaderKeys::derive(private)),
        Unlock::Writer(keys) => (keys, None),
    };
    if keys.data_public != *object.data_public_key() {
        return Err(RepoError::WrongKey { name });
    }
    Ok(Repository::new(site, object.repository(), keys, private))
}

const FIRST_GENERATION: Generation = Generation(1);

/// A site that has not been registered yet.
#[derive(Debug)]
pub struct NewSite {
    /// The site's record, with default settings and no labels.
    pub record: types::Site,
    /// The repository's keys. Nodes receive only the writer's.
    pub keys: ReaderKeys,
    /// The names and contents of the repository's initial objects, in upload order.
    pub objects: Vec<(String, Bytes)>,
}

impl NewSite {
    /// Generates the repository's ID and keys. Blocks while it derives a key from the passphrase.
    ///
    /// # Errors
    /// [`RepoError::ShortPassphrase`].
    pub fn generate(name: String, url: String, cluster: ClusterId, passphrase: &str, seed: &Seed) -> Result<Self> {
        let repository = RepositoryId(seed.uuid());
        let cost = PassphraseCost::for_new_passphrase();
        let NewKeys { keys, object } = KeyObject::create(repository, passphrase, cost, seed)?;
        let mut record = types::Site::proposed(name, url, repository, FIRST_GENERATION);
        record.data_key_public = keys.writer.data_public;
        record.keys_fingerprint = keys.writer.fingerprint();
        let objects = NewRepository { repository, cluster, generation: FIRST_GENERATION, keys: object }.objects();
        Ok(Self { record, keys, objects })
    }
}
