//! Grants: the secrets that a job may use until it ends (docs/protocols/protection-repository.md#write-only-nodes).

use std::time::Duration;

use control::secrets::SharedSecret;
use repo::{Fallback, PrivateKey, RecoveryKit, RepoError, Repository, Secret, Unlock};
use runtime::{Clock, blocking};
use serde::{Deserialize, Serialize};
use site::{Config, Credentials, Retry, Site};
use types::{RepositoryId, SiteSettings};

use crate::download::Limiter;
use crate::job::{Job, Source};
use crate::{ImportContext, ImportError, Result};

/// Enough for the largest read, of 8 MiB, at 2 Mbit/s.
const REQUEST_DEADLINE: Duration = Duration::from_mins(1);
/// About six seconds. After that the work goes to other nodes, and the job shows the error.
const RETRIES: u32 = 6;
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// A new job's grant is sent right after its record is committed.
const LOAD_ATTEMPTS: u32 = 100;
const LOAD_PAUSE: Duration = Duration::from_millis(25);

/// A repository's private key and its site's credentials.
pub struct Grant {
    pub private: PrivateKey,
    pub credentials: Credentials,
    /// The repositories that supply lost blocks.
    pub fallbacks: Vec<Access>,
}

/// Everything needed to read a repository.
#[derive(Clone, Serialize, Deserialize)]
pub struct Access {
    pub url: String,
    pub settings: SiteSettings,
    pub repository: RepositoryId,
    pub private_key: [u8; 32],
    pub credentials: Credentials,
}

/// The format in the keystore.
#[derive(Serialize, Deserialize)]
struct Encoded {
    private_key: [u8; 32],
    credentials: Credentials,
    fallbacks: Vec<Access>,
}

impl Grant {
    pub fn encode(&self) -> Vec<u8> {
        let encoded = Encoded {
            private_key: *self.private.expose(),
            credentials: self.credentials.clone(),
            fallbacks: self.fallbacks.clone(),
        };
        serde_json::to_vec(&encoded).expect("a grant serializes to JSON")
    }

    /// Returns a hash that tells this grant from an earlier one of the same job.
    pub fn fingerprint(&self) -> [u8; 32] {
        blake3::derive_key("holdfast grant fingerprint v1", &self.encode())
    }

    /// Reads a job's grant from the keystore, or fetches it from another node.
    pub async fn load(context: &ImportContext, id: u64) -> Result<Self> {
        for attempt in 0..LOAD_ATTEMPTS {
            let keystore = context.keystore.clone();
            if let Some(grant) =
                blocking(move || keystore.grant(id)).await?.and_then(|json| Self::decode(json.expose()))
            {
                return Ok(grant);
            }
            match attempt % 10 {
                9 => context.host.request(SharedSecret::Grant(id)).await,
                _ => context.clock.sleep(LOAD_PAUSE).await,
            }
        }
        Err(ImportError::NoGrant)
    }

    pub fn decode(json: &str) -> Option<Self> {
        let Encoded { private_key, credentials, fallbacks } = serde_json::from_str(json).ok()?;
        Some(Self { private: PrivateKey::new(Secret::new(private_key)), credentials, fallbacks })
    }

    /// Opens a job's repository at its newest commit, unless that lacks a source. It is
    /// read-only unless the job adopts it.
    pub async fn open(&self, job: &Job, context: &ImportContext) -> Result<Repository> {
        let url = job.site.url.clone();
        let repository = job.site.repository;
        let config = Config { settings: (*job.site.settings).clone(), credentials: self.credentials.clone() };
        let opening = async {
            let site = connect(&url, config, &context.clock).await?;
            let site = context.meter.count(&site, repository, backup::Activity::Restore);
            let site = site.throttled(Limiter { context: context.clone(), job: job.id, pacer: Default::default() });
            let site = if job.scope.adopts() { site } else { site.read_only() };
            let kit = RecoveryKit { url, repository, private: self.private.clone() };
            let head = Repository::open_head(&site, Unlock::Kit(kit.clone())).await?;
            let is_deleted = |source: &Source| head.manifest().deletion(source.epoch).is_some();
            let uses_deleted = job.scope.uses_deleted() || job.sources.iter().any(is_deleted);
            let head = if uses_deleted { head.with_deleted() } else { head };
            let is_retained = |source: &Source| head.backups().iter().any(|backup| backup.epoch == source.epoch);
            let Some(commit) = job.commit.filter(|_| !job.sources.iter().all(is_retained)) else { return Ok(head) };
            match Repository::open(&site, Unlock::Kit(kit)).await?.list_at(commit).await {
                Err(RepoError::NoCommit { .. }) => Ok(head),
                earlier => earlier,
            }
        };
        Box::pin(opening).await.map_err(ImportError::Open)
    }

    /// Returns the other repositories, which are opened when a block is first lost.
    pub fn fallbacks(&self, clock: &Clock) -> Vec<Fallback> {
        let on_demand = |access: &Access| {
            let access = access.clone();
            let clock = clock.clone();
            Fallback::on_demand(move || Box::pin(access.clone().open(clock.clone(), false)))
        };
        self.fallbacks.iter().map(on_demand).collect()
    }
}

impl Access {
    pub async fn open(self, clock: Clock, is_writable: bool) -> Result<Repository, RepoError> {
        let Self { url, settings, repository, private_key, credentials } = self;
        let site = connect(&url, Config { settings, credentials }, &clock).await?;
        let site = if is_writable { site } else { site.read_only() };
        let kit = RecoveryKit { url, repository, private: PrivateKey::new(Secret::new(private_key)) };
        Repository::open_head(&site, Unlock::Kit(kit)).await
    }
}

pub async fn connect(url: &str, config: Config, clock: &Clock) -> Result<Site, site::SiteError> {
    let location: site::Location = url.parse()?;
    site::settings::validate(&location, &config.settings)?;
    let site = blocking(move || Site::connect(&location, move || Ok(config.clone()))).await?;
    Ok(site.with_retries(REQUEST_DEADLINE, Retry::new(clock, RETRIES, RETRY_FIRST)))
}
