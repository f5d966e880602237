//! Adds, updates and tests sites.
//!
//! Adding a site probes it, distributes its secrets, creates the repository's first objects, and only then registers
//! it. Updates follow the same order. Every step is idempotent, so a failed request can be repeated.

use std::sync::Arc;
use std::time::Duration;

use auth::Keystore;
use bytes::Bytes;
use control::StateError;
use control::secrets::{Distributor, SharedSecret};
use repo::names::{BOOTSTRAP_NAME, COMMITS_PREFIX, KEYS_PREFIX, MIRROR_PREFIX, OWNER_PREFIX};
use repo::{Bootstrap, CommitKind, RepoError, Secret, WriterKeys};
use runtime::blocking;
use site::{Config, Credentials, Retry, Site, SiteError};
use types::problem::{Problem, Remedy, Span};
use types::{
    ErrorKind, Operation, OperationError, Outcome, Principal, RecordKind, Registration, SiteId, SiteSettings, text,
};
use wire::{ErrorCode, Failure, InvalidMessage, invalid_setting, v1};

use super::bandwidth::with_limit_of;
use super::maintenance::Maintainer;
use super::revert::ProbedStore;
use super::{OpenError, Repositories, SiteHistory, site_credentials};
use crate::BackupContext;

/// A result whose error is a [`Failure`], unless it names another.
pub(super) type Result<T, E = Failure> = std::result::Result<T, E>;

/// A key object has about 1 KiB; anything much longer is foreign.
const KEY_OBJECT_LENGTH_MAX: u64 = 16 << 10;
/// A probe is a handful of requests; slow stores take a second for each.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// An admin is waiting, so transient errors are retried for only about three seconds.
const PROBE_RETRIES: u32 = 7;
const PROBE_RETRY_FIRST: Duration = Duration::from_millis(25);

/// Changes the cluster's sites on behalf of an administrator.
pub struct SiteAdmin {
    /// This node's access to sites.
    pub maintainer: Maintainer,
    /// This node's keystore.
    pub keystore: Keystore,
    /// Sends keys and credentials to the other nodes.
    pub keyring: Arc<dyn Distributor>,
    /// The administrator.
    pub principal: Principal,
}

/// The new properties of a site.
pub struct SiteUpdate {
    /// Who operates it.
    pub organization: String,
    /// Where it is.
    pub location: String,
    /// How it is reached.
    pub settings: SiteSettings,
    /// The credentials that change; the others are kept.
    pub credentials: Credentials,
    /// The revision of the settings that these replace.
    pub modified: types::Revision,
}

impl SiteAdmin {
    /// Assembles a repository's write keys and verifies them against the record's fingerprint.
    pub fn writer_keys(record: &types::Site, metadata: &[u8], digest: &[u8]) -> Result<WriterKeys> {
        let key = |field, bytes: &[u8]| {
            let invalid = || InvalidMessage::Length { field, found: bytes.len(), expected: 32 };
            <[u8; 32]>::try_from(bytes).map(Secret::new).map_err(|_| invalid())
        };
        let metadata = key("metadata_key", metadata)?;
        let keys = WriterKeys { data_public: record.data_key_public, metadata, digest: key("digest_key", digest)? };
        if keys.fingerprint() != record.keys_fingerprint {
            let message = "the keys do not match the site's fingerprint";
            return Err(Failure::new(ErrorKind::InvalidRequest, ErrorCode::WrongKeys, message));
        }
        Ok(keys)
    }

    /// Creates a repository from its first `objects`, given by name, and registers its site.
    pub async fn add(
        &self,
        mut record: types::Site,
        keys: &WriterKeys,
        credentials: Credentials,
        objects: Vec<(String, Bytes)>,
    ) -> Result<types::Site> {
        check_limit(&record.settings)?;
        // Fails before anything is written. The state machine makes the final check and recognizes retries.
        let sites = self.context().state.read(|view| view.sites()).await?;
        if sites.iter().any(|site| site.name == record.name && site.repository != record.repository) {
            return Err(OperationError::RecordExists { what: RecordKind::Site, name: record.name }.into());
        }
        // Other keys for a known repository would replace its own, and make all of its objects look unreferenced.
        let known = sites.iter().find(|site| site.repository == record.repository);
        if known.is_some_and(|site| site.name != record.name || site.keys_fingerprint != record.keys_fingerprint) {
            return Err(occupied(&record.url));
        }
        if let Some((name, _)) = objects.iter().find(|(name, _)| !is_initial_object(name)) {
            return Err(invalid_setting(format!("{name:?} is not one of the first objects of a repository")));
        }
        // Read first: a store that ignores conditional writes would let us replace another repository's bootstrap.
        let site = self.open_unless_occupied(&record, credentials.clone()).await?;
        if known.is_none() && !self.in_time(site.list(COMMITS_PREFIX, None, 1)).await?.is_empty() {
            return Err(occupied(&record.url));
        }
        let probed = self.in_time(self.probe(&site)).await?;
        ProbedStore::note(self.context(), &record, probed.conditional_create).await?;
        record.credentials = self.distribute(&record, keys, &credentials).await?;
        for (name, bytes) in objects {
            self.in_time(site.put_same(&name, bytes)).await?;
        }
        let added = self.register(Registration::AddSite(record.into())).await?;
        self.check_object_lock(added.id, &site).await;
        Ok(added)
    }

    /// Changes a site, if it is usable afterwards.
    pub async fn update(&self, id: SiteId, update: SiteUpdate) -> Result<types::Site> {
        let SiteUpdate { organization, location, settings, credentials: given, modified } = update;
        let current = self.record(id).await?;
        let record = types::Site { organization, location, settings: Box::new(settings), ..current.clone() };
        check_limit(&record.settings)?;
        // A limit may be needed most while the link is unusable.
        let is_only_limit = record.settings != current.settings
            && with_limit_of(&record.settings, &current.settings) == current.settings
            && given == Credentials::default();
        let check = || async {
            let keystore = self.keystore.clone();
            let owned = current.clone();
            let stored = blocking(move || site_credentials(&keystore, &owned)).await;
            // A rotation must also repair a site whose credentials are lost.
            let stored = if given.identity.is_some() { stored.unwrap_or_default() } else { stored? };
            // The password of one proxy is not for another.
            let proxy_login = stored.proxy_login.clone().filter(|_| record.settings.proxy == current.settings.proxy);
            let credentials = given.clone().or(types::SiteCredentials { proxy_login, ..stored.clone() });
            let site = self.open_proposed(&record, credentials.clone()).await?;
            expect_repository(&site, &record).await?;
            self.probe(&site).await?;
            Ok((credentials, stored))
        };
        let (credentials, stored) = if is_only_limit { Default::default() } else { self.in_time(check()).await? };
        if record.settings.reroutes(&current.settings) {
            let site = self.in_time(self.open_proposed(&record, credentials.clone())).await?;
            Box::pin(self.admit_route(&current, &record.settings, &site)).await?;
        }
        let credentials = self.store_credentials(&credentials, &stored).await?;
        if credentials.is_none() && record == current {
            return Ok(current);
        }
        let types::Site { organization, location, settings, .. } = record;
        let update = Registration::UpdateSite { site: id, organization, location, settings, credentials, modified };
        let updated = self.register(update).await?;
        // Every commit records the soft-delete setting in the repository, which starts the wait for a lower one.
        let has_new_period = updated.settings.soft_delete() != current.settings.soft_delete();
        if has_new_period
            && updated.state.head.is_some()
            && let Err(error) = Box::pin(self.maintainer.commit_unchanged(id, CommitKind::Catalog)).await
        {
            tracing::warn!(site = %updated.name, %error, "the next commit will record the soft-delete period");
        }
        Ok(updated)
    }

    /// Returns whether the site is known to have Object Lock, and records the store's answer if it gives one.
    async fn check_object_lock(&self, id: SiteId, site: &Site) -> bool {
        let Ok(lock) = self.in_time(site.default_lock()).await else { return false };
        SiteHistory::note_object_lock(self.context(), id, lock.is_some()).await;
        lock.is_some()
    }

    /// Tests whether this node can use a site.
    pub async fn test(&self, id: SiteId) -> Result<v1::SiteTest> {
        let context = self.context();
        let record = self.record(id).await?;
        let has_keys = self.repositories().keys(&record).await.is_ok();
        let test = v1::SiteTest { node: context.node.0, has_keys, ..Default::default() };
        let coded = |problem: Problem| Some(v1::Problem::from(problem.or_code(ErrorCode::Site)));
        // Check before probing, so that nothing is written to a wrong or missing mount.
        if let Some(problem) = context.site_problem(&record, &self.maintainer.options).await {
            return Ok(v1::SiteTest { problem: coded(problem), ..test });
        }
        let probing = async {
            let site = self.repositories().open_unchecked(&record).await?;
            Ok::<_, OpenError>((self.probe(&site).await?, self.check_object_lock(id, &site).await))
        };
        Ok(match context.clock.timeout(PROBE_TIMEOUT, Box::pin(probing)).await {
            Ok(Ok((site::ProbeReport { conditional_create, can_overwrite, can_delete }, has_object_lock))) => {
                ProbedStore::note(context, &record, conditional_create).await?;
                let problem = (!has_keys).then(|| "the node lacks the repository's keys".into()).and_then(coded);
                v1::SiteTest { conditional_create, can_overwrite, can_delete, has_object_lock, problem, ..test }
            }
            Ok(Err(error)) => v1::SiteTest { problem: coded(error.explain()), ..test },
            Err(timeout) => v1::SiteTest { problem: coded(timeout.to_string().into()), ..test },
        })
    }

    /// Returns the bootstrap and key objects of a site and their mirrors, by name.
    pub async fn key_objects(&self, id: SiteId) -> Result<Vec<(String, Bytes)>> {
        let site = self.open(&self.record(id).await?).await?;
        let objects = self.in_time(read_key_objects(&site)).await?;
        let is_mirrored = |bytes: &Bytes| objects.iter().filter(|(_, other)| other == bytes).count() > 1;
        if objects.iter().any(|(name, _)| name.starts_with(KEYS_PREFIX))
            && objects.iter().all(|(_, bytes)| is_mirrored(bytes))
        {
            return Ok(objects);
        }
        // The caller works on a copy, and so cannot read again (docs/protocols/protection-repository.md#second-reads).
        site.reconnect();
        self.in_time(read_key_objects(&site)).await
    }

    pub(super) const fn context(&self) -> &BackupContext {
        &self.maintainer.context
    }

    pub(super) async fn record(&self, id: SiteId) -> Result<types::Site, StateError> {
        self.context().state.read(move |view| view.site(id)).await
    }

    async fn register(&self, registration: Registration) -> Result<types::Site> {
        match self.context().state.submit(Some(self.principal.clone()), Operation::Register(registration)).await? {
            Outcome::Site(site) => Ok(site),
            other => Err(site_failure(ErrorKind::Internal, format!("registering a site returned {other:?}"))),
        }
    }

    /// Distributes the secrets of a site that has none yet, and returns the ID of its credentials.
    pub(super) async fn distribute(
        &self,
        record: &types::Site,
        keys: &WriterKeys,
        credentials: &Credentials,
    ) -> Result<Option<u64>> {
        self.keyring.distribute(SharedSecret::Repository(record.repository), keys.to_bytes().to_vec()).await?;
        self.store_credentials(credentials, &Credentials::default()).await
    }

    /// Distributes credentials under a new ID, unless they equal the current ones.
    pub(super) async fn store_credentials(&self, new: &Credentials, current: &Credentials) -> Result<Option<u64>> {
        if new == current {
            return Ok(None);
        }
        let id = self.context().seed.u64();
        self.keyring.distribute(SharedSecret::Credentials(id), new.encode()).await?;
        Ok(Some(id))
    }

    pub(super) fn repositories(&self) -> Repositories {
        let requests = (PROBE_TIMEOUT, Retry::new(&self.context().clock, PROBE_RETRIES, PROBE_RETRY_FIRST));
        Repositories { requests, ..self.context().repositories(&self.maintainer.options) }
    }

    /// Opens a registered site.
    pub(super) async fn open(&self, record: &types::Site) -> Result<Site> {
        self.repositories().open_unchecked(record).await.map_err(|error| self.failure(error.kind(), error.explain()))
    }

    /// Opens a site with settings and credentials that are not in effect yet.
    async fn open_proposed(&self, record: &types::Site, credentials: Credentials) -> Result<Site, SiteError> {
        let site = connect(record, credentials).await?;
        Ok(self.repositories().with_retries(&if record.is_read_only() { site.read_only() } else { site }))
    }

    /// Like [`Self::open_proposed`], but fails if the site holds another repository.
    pub(super) async fn open_unless_occupied(&self, record: &types::Site, credentials: Credentials) -> Result<Site> {
        let site = self.in_time(self.open_proposed(record, credentials)).await?;
        if self.in_time(holds_repository(&site, record)).await? == Some(false) {
            return Err(occupied(&record.url));
        }
        Ok(site)
    }

    async fn probe(&self, site: &Site) -> Result<site::ProbeReport, SiteError> {
        site.probe(&self.context().seed.uuid().to_string()).await
    }

    /// Applies the probe timeout to site requests.
    async fn in_time<T>(&self, requests: impl Future<Output = Result<T, SiteError>>) -> Result<T> {
        let timeout =
            |_| self.failure(ErrorKind::Unavailable, format!("the site did not respond within {PROBE_TIMEOUT:?}"));
        let result = self.context().clock.timeout(PROBE_TIMEOUT, Box::pin(requests)).await.map_err(timeout)?;
        result.map_err(|error| self.failure(error.kind(), error.explain()))
    }

    /// Names this node, since the others may well reach the site.
    fn failure(&self, kind: ErrorKind, problem: impl Into<Problem>) -> Failure {
        site_failure(kind, problem.into().context(text!("node {}", self.context().node_subject(self.context().node))))
    }
}

/// Connects to the place that a record names, whether or not the site is there now.
pub(super) async fn connect(record: &types::Site, credentials: Credentials) -> Result<Site, SiteError> {
    let location = record.url.parse()?;
    site::settings::validate(&location, &record.settings)?;
    let config = Config { settings: (*record.settings).clone(), credentials };
    blocking(move || Site::connect(&location, move || Ok(config.clone()))).await
}

/// Fails if the bandwidth limit or its time zone is malformed.
pub(super) fn check_limit(settings: &SiteSettings) -> Result<()> {
    let SiteSettings { bandwidth_limit: limit, bandwidth_timezone: zone, .. } = settings;
    policy::Timetable::parse(limit.as_deref(), zone.as_deref()).map(drop).map_err(invalid_setting)
}

pub(super) fn site_failure(kind: ErrorKind, problem: impl Into<Problem>) -> Failure {
    Failure::explained(kind, ErrorCode::Site, problem)
}

fn occupied(url: &str) -> Failure {
    let message = text!(
        "{} already holds a repository, from which you can restore, but a new site needs an \
             empty prefix",
        Span::address(url)
    )
    .remedy(Remedy::list_repository());
    site_failure(ErrorKind::Conflict, message)
}

/// Other names could plant commits in a repository, with the nodes' access to it.
fn is_initial_object(name: &str) -> bool {
    let name = name.strip_prefix(MIRROR_PREFIX).unwrap_or(name);
    let is_in = |prefix| name.strip_prefix(prefix).is_some_and(|rest: &str| !rest.contains('/'));
    name == BOOTSTRAP_NAME || is_in(KEYS_PREFIX) || is_in(OWNER_PREFIX)
}

/// Returns whether the site holds the record's repository, or `None` if it holds none.
async fn holds_repository(site: &Site, record: &types::Site) -> Result<Option<bool>, SiteError> {
    match Bootstrap::new(record.repository).confirm(site).await {
        Err(RepoError::Site(error)) => Err(error),
        Err(RepoError::Missing { .. }) => Ok(None),
        confirmed => Ok(Some(confirmed.is_ok())),
    }
}

/// Precedes the probe, so that nothing is written to an empty mount point or a wrong endpoint.
pub(super) async fn expect_repository(site: &Site, record: &types::Site) -> Result<(), SiteError> {
    let found = match holds_repository(site, record).await? {
        Some(true) => return Ok(()),
        Some(false) => "another",
        None => "no",
    };
    let types::Site { url, repository, .. } = record;
    Err(SiteError::config(format!("{url} does not hold repository {repository}: it has {found} {BOOTSTRAP_NAME}")))
}

async fn read_key_objects(site: &Site) -> Result<Vec<(String, Bytes)>, SiteError> {
    let mut objects = Vec::new();
    for prefix in [BOOTSTRAP_NAME, KEYS_PREFIX].map(repo::mirror::names).as_flattened() {
        let listed = site.list(prefix, None, site::LIST_LIMIT_MAX).await?;
        for object in listed.into_iter().filter(|object| (1..=KEY_OBJECT_LENGTH_MAX).contains(&object.size)) {
            match site.get(&object.name).await {
                Err(SiteError::BadName { .. } | SiteError::NotFound { .. }) => {}
                read => objects.push((object.name, read?)),
            }
        }
    }
    Ok(objects)
}
