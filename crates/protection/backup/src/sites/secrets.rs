//! The keys and credentials of sites, and the secrets of notifications, SMB and former clusters, in this node's keystore.
//!
//! Each version of a site's credentials is immutable and has a random ID. It is stored on the nodes first, and takes
//! effect when Raft commits that ID, so a failed rotation leaves the previous version in force.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use auth::{Keystore, KeystoreError, RepositoryKeys};
use control::secrets::{SharedSecret, SiteSecrets};
use control::{State, StateError};
use futures::future::BoxFuture;
use namespace::View;
use parking_lot::Mutex;
use repo::WriterKeys;
use runtime::{Clock, blocking};
use site::{Config, Credentials, Operation, Site, SiteError, Veto};
use tokio::time::Instant;
use types::problem::{Remedy, Span};
use types::{ClusterRole, ErrorKind, RepositoryId, Timestamp, text};
use wire::{AlertCode, ErrorCode, Failure, v1};

use super::revert::ProbedStore;
use super::{Move, ReadKey, TieringKey};
use crate::{Keys, Meter, Sites};

/// Why the requests to a site fail that was opened before its move.
const JUST_MOVED: &str = "the site has just moved: try again";
/// Why a former primary cannot write even to a site at which it has not been fenced.
const NOT_PRIMARY: &str = "this cluster is not the primary, so its files may be outdated";
/// How long credentials may wait for their commit; far longer than a request lives.
const UNCOMMITTED_GRACE: Duration = Duration::from_mins(30);
/// How long a site's credentials from before this process may wait; longer than a proposal lives. If their request is still
/// running, its node has not restarted and keeps them, and the others fetch them again after the commit.
const RESTART_GRACE: Duration = Duration::from_secs(20);

/// How long before their end a site's credentials raise an alert.
const EXPIRY_NOTICE: Duration = Duration::from_hours(30 * 24);

/// Stores the secrets of sites, and opens sites with them.
#[derive(Clone)]
pub struct Secrets {
    state: Arc<dyn State>,
    keystore: Keystore,
    clock: Clock,
    /// When each version of credentials may be deleted, if no site refers to it.
    expiry: Arc<Mutex<BTreeMap<u64, Instant>>>,
    meter: Meter,
}

impl Secrets {
    /// Creates the store.
    pub fn new(state: Arc<dyn State>, keystore: Keystore, clock: Clock) -> Self {
        Self { state, keystore, clock, expiry: Arc::default(), meter: Meter::default() }
    }

    /// Returns an alert for each site whose stored credentials end within 30 days of the wall clock time `now`. Blocks.
    pub fn expiry_alerts(&self, view: &View, now: Timestamp) -> Result<Vec<v1::Alert>, StateError> {
        let alert = |record: types::Site| {
            let identity = stored(&self.keystore, record.credentials?)?.identity?;
            let end = site::expiry_of(&identity).filter(|end| *end <= now.plus(EXPIRY_NOTICE))?;
            let tense = if end <= now { "expired" } else { "expire" };
            let summary =
                text!("The credentials of site {} {} at {}.", Span::site(&record.name), tense, Span::time(end));
            Some(AlertCode::SiteCredentialsExpiring.alert(&record.name, summary))
        };
        Ok(view.sites()?.into_iter().filter_map(alert).collect())
    }

    /// Returns the credentials that were replaced, whose site was removed, or that were never committed, and the
    /// repositories whose read keys are no longer granted. Blocks.
    fn unused(&self, view: &View) -> Result<(Vec<u64>, Vec<RepositoryId>), Failure> {
        // The end of a standby's test brings back records that refer to earlier passwords. The standby is unsettled until then.
        let role = view.role().map_err(StateError::from)?;
        let keeps_all =
            matches!(role, Some(ClusterRole::Testing { .. } | ClusterRole::Standby { is_settled: false, .. }));
        let sites = view.sites().map_err(StateError::from)?;
        let others = [configured_secrets(view)?, tiering_keys(view)?, Move::credentials(view)?].concat();
        let now = self.clock.now();
        let mut credentials = self.keystore.site_credential_ids().map_err(failure)?;
        let is_used = |id: u64| sites.iter().any(|site| site.credentials == Some(id)) || others.contains(&id);
        for &id in credentials.iter().filter(|&&id| !is_used(id) && self.predates_process(id)) {
            self.expiry.lock().entry(id).or_insert(now + RESTART_GRACE);
        }
        let mut expiries = self.expiry.lock();
        // `install` adds an entry before its file.
        expiries.retain(|id, expiry| *expiry > now || credentials.contains(id));
        credentials.retain(|&id| {
            let expiry = expiries.entry(id).or_insert(now + UNCOMMITTED_GRACE);
            if is_used(id) {
                *expiry = now;
                return false;
            }
            *expiry <= now && !keeps_all
        });
        drop(expiries);
        let mut revoked = Vec::new();
        for repository in self.keystore.readable_repositories().map_err(failure)? {
            revoked.extend((!ReadKey::is_granted(view, repository).map_err(StateError::from)?).then_some(repository));
        }
        Ok((credentials, revoked))
    }

    /// Returns whether these are a site's credentials that this process has neither stored nor seen. A killed node may replay
    /// both their commit and their replacement before its first sweep. Blocks.
    fn predates_process(&self, id: u64) -> bool {
        let is_known = self.expiry.lock().contains_key(&id);
        // Other secrets, such as tiering keys, do not decode, or decode as the default.
        !is_known && stored(&self.keystore, id).is_some_and(|stored| stored != Credentials::default())
    }

    fn remove_unused(&self, view: &View) -> Result<(), Failure> {
        let (credentials, revoked) = self.unused(view)?;
        credentials.into_iter().try_for_each(|id| self.keystore.remove_site_credentials(id)).map_err(failure)?;
        revoked.into_iter().try_for_each(|repository| self.keystore.remove_read_key(repository)).map_err(failure)
    }
}

impl SiteSecrets for Secrets {
    fn missing(&self, view: &View) -> Result<Vec<SharedSecret>, Failure> {
        let mut missing = Vec::new();
        for site in view.sites().map_err(StateError::from)?.into_iter().filter(|site| !site.awaits_adoption()) {
            let id = site.repository;
            if !self.keystore.repository(id).map_err(failure)?.is_some_and(|keys| keys_match(&site, &keys)) {
                missing.push(SharedSecret::Repository(id));
            }
            if ReadKey::is_granted(view, id).map_err(StateError::from)? && self.read_key(id).is_none() {
                missing.push(SharedSecret::ReadKey(id));
            }
            let absent = site.credentials.filter(|id| stored(&self.keystore, *id).is_none());
            missing.extend(absent.map(SharedSecret::Credentials));
        }
        let absent = tiering_keys(view)?.into_iter().filter(|id| self.tiering_key(*id).is_none());
        missing.extend(absent.map(SharedSecret::TieringKey));
        for secret in SharedSecret::configured(view).map_err(StateError::from)? {
            missing.extend(self.export(secret).ok().flatten().is_none().then_some(secret));
        }
        Ok(missing)
    }

    fn export(&self, name: SharedSecret) -> Result<Option<Vec<u8>>, Failure> {
        let keystore = &self.keystore;
        Ok(match name {
            SharedSecret::Authority | SharedSecret::NextAuthority => None,
            SharedSecret::Credentials(id) => stored(keystore, id).map(|stored| stored.encode()),
            SharedSecret::Notification(id) | SharedSecret::Smb(id) | SharedSecret::Login(id) => {
                keystore.site_credentials(id).map_err(failure)?.map(|json| json.expose().as_bytes().to_vec())
            }
            SharedSecret::TieringKey(id) => self.tiering_key(id).as_ref().map(TieringKey::encode_secret),
            SharedSecret::Server(cluster) => {
                keystore.server(cluster).map_err(failure)?.map(|server| server.to_pem().expose().as_bytes().to_vec())
            }
            SharedSecret::Grant(job) => {
                keystore.grant(job).map_err(failure)?.map(|grant| grant.expose().as_bytes().to_vec())
            }
            SharedSecret::ReadKey(id) => keystore.read_key(id).map_err(failure)?.map(|key| key.expose().to_vec()),
            SharedSecret::Repository(id) => {
                keystore.repository(id).map_err(failure)?.map(|keys| keys.expose().to_vec())
            }
        })
    }

    fn install(&self, view: &View, name: SharedSecret, bytes: &[u8]) -> Result<(), Failure> {
        let keystore = &self.keystore;
        let site_of = |repository| {
            Ok::<_, StateError>(view.sites()?.into_iter().find(|site: &types::Site| site.repository == repository))
        };
        let written = match name {
            SharedSecret::Authority | SharedSecret::NextAuthority => return Err(name.mismatch()),
            SharedSecret::Credentials(id) => {
                let offered = Credentials::decode(bytes).ok_or_else(|| name.mismatch())?;
                if stored(keystore, id).is_some_and(|stored| stored != offered) {
                    return Err(name.mismatch());
                }
                self.expiry.lock().insert(id, self.clock.now() + UNCOMMITTED_GRACE);
                keystore.put_site_credentials(id, &offered.encode())
            }
            SharedSecret::Notification(id) | SharedSecret::Smb(id) | SharedSecret::Login(id) => {
                if self.export(name).ok().flatten().is_some_and(|stored| stored != bytes) {
                    return Err(name.mismatch());
                }
                keystore.put_site_credentials(id, bytes)
            }
            SharedSecret::TieringKey(id) => {
                let offered = TieringKey::decode_secret(bytes).ok_or_else(|| name.mismatch())?;
                if self.tiering_key(id).is_some_and(|stored| stored.public() != offered.public()) {
                    return Err(name.mismatch());
                }
                keystore.put_site_credentials(id, bytes)
            }
            SharedSecret::Server(cluster) => {
                let parsed = str::from_utf8(bytes).ok().and_then(|pem| auth::Credentials::from_pem(pem).ok());
                keystore.put_server(cluster, &parsed.ok_or_else(|| name.mismatch())?)
            }
            SharedSecret::Grant(job) => keystore.put_grant(job, bytes),
            SharedSecret::ReadKey(repository) => {
                let key = site_of(repository)?.and_then(|site| ReadKey::verify(&site, bytes));
                keystore.put_read_key(repository, &key.ok_or_else(|| name.mismatch())?)
            }
            SharedSecret::Repository(repository) => {
                let keys = RepositoryKeys::new(bytes.try_into().map_err(|_| name.mismatch())?);
                // Keys arrive before the site is registered; until then they must not replace different ones.
                let accepted = match (site_of(repository)?, keystore.repository(repository).map_err(failure)?) {
                    (Some(site), _) => keys_match(&site, &keys),
                    (None, stored) => stored.is_none_or(|stored| stored == keys),
                };
                if !accepted {
                    return Err(name.mismatch());
                }
                keystore.put_repository(repository, &keys)
            }
        };
        written.map_err(failure)
    }

    fn sweep(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let this = self.clone();
            let view = self.state.view()?;
            let (credentials, revoked) = blocking(move || this.unused(&view)).await?;
            if credentials.is_empty() && revoked.is_empty() {
                return Ok(());
            }
            // The linearizable read rules out that this node merely lags.
            let this = self.clone();
            let view = self.state.latest().await?;
            blocking(move || this.remove_unused(&view)).await
        })
    }
}

impl Keys for Secrets {
    fn writer_keys(&self, repository: RepositoryId) -> Option<WriterKeys> {
        let read = self.keystore.repository(repository);
        let keys = read.inspect_err(|error| tracing::error!(%repository, %error, "failed to read repository keys"));
        WriterKeys::from_bytes(keys.ok()??.expose())
    }

    /// A damaged file counts as missing, so that it is fetched again.
    fn read_key(&self, repository: RepositoryId) -> Option<repo::PrivateKey> {
        let key =
            self.keystore.read_key(repository).inspect_err(|error| tracing::warn!(%error, "cannot read a read key"));
        Some(repo::PrivateKey::new(repo::Secret::new(*key.ok()??.expose())))
    }

    /// A damaged file counts as missing, so that it is fetched again.
    fn tiering_key(&self, id: u64) -> Option<repo::PrivateKey> {
        let read = self.keystore.site_credentials(id);
        let json = read.inspect_err(|error| tracing::warn!(%error, "cannot read a tiering key")).ok()??;
        TieringKey::decode_secret(json.expose().as_bytes())
    }
}

impl Sites for Secrets {
    fn meter(&self) -> Meter {
        self.meter.clone()
    }

    /// The site follows later updates of its record, but not a move, after which it only finishes reads of file data.
    fn open(&self, record: &types::Site) -> Result<Site, SiteError> {
        let this = self.clone();
        let opened = record.clone();
        let site = Site::connect(&record.url.parse()?, move || {
            let current = this.state.view().ok().and_then(|view| view.site(opened.id).ok());
            let record = current.filter(|now| now.state.arrival <= opened.generation).unwrap_or_else(|| opened.clone());
            Ok(Config { credentials: site_credentials(&this.keystore, &record)?, settings: *record.settings })
        })?;
        let site = match self.state.peek(|view| view.record::<ProbedStore>(&record.repository.to_string())) {
            Ok(None) => site,
            Ok(Some(probed)) if !probed.value.overwrites => site,
            _ => site.with_checked_puts(),
        };
        let state = Arc::clone(&self.state);
        let types::Site { id, generation, .. } = *record;
        let veto = move |operation| {
            if matches!(operation, Operation::GetRange | Operation::GetLock) {
                return None;
            }
            let (now, role) = state.peek(|view| Ok::<_, StateError>((view.site(id)?.state, view.role()?))).ok()?;
            // A prepared commit is never abandoned.
            let is_write = matches!(operation, Operation::Put | Operation::Delete) && !now.has_pending_commit();
            let is_stale = is_write && !super::promotion::writes_to_sites(role.as_ref());
            let moved = (now.arrival > generation).then(|| ErrorCode::SiteMoved.problem(JUST_MOVED));
            let stale = || is_stale.then(|| ErrorCode::NotPrimary.problem(NOT_PRIMARY).remedy(Remedy::show_status()));
            Some(Veto { kind: ErrorKind::Conflict, reason: moved.or_else(stale)? })
        };
        Ok(if record.is_read_only() { site.read_only() } else { site.guarded(veto) })
    }
}

/// Returns the current credentials of a site. Blocks.
///
/// # Errors
/// This node has not received them.
pub fn site_credentials(keystore: &Keystore, record: &types::Site) -> Result<Credentials, SiteError> {
    let Some(id) = record.credentials else { return Ok(Credentials::default()) };
    let advice = || "this node has not received them; if that persists, set them again".to_owned();
    stored(keystore, id).ok_or_else(|| SiteError::NoCredentials { site: record.url.clone(), advice: advice() })
}

/// Reads credentials. A damaged file counts as missing, so that it is fetched again. Blocks.
fn stored(keystore: &Keystore, id: u64) -> Option<Credentials> {
    let read = keystore.site_credentials(id).inspect_err(|error| tracing::warn!(%error, "cannot read credentials"));
    let json = read.ok()?.filter(|json| !json.expose().is_empty())?;
    Credentials::decode(json.expose().as_bytes())
}

/// Returns the IDs of the secrets of notifications, SMB and logins. They are stored and deleted like credentials.
fn configured_secrets(view: &View) -> Result<Vec<u64>, StateError> {
    let id = |secret| match secret {
        SharedSecret::Notification(id) | SharedSecret::Smb(id) | SharedSecret::Login(id) => Some(id),
        _ => None,
    };
    Ok(SharedSecret::configured(view)?.into_iter().filter_map(id).collect())
}

/// Returns the IDs of all versions of tiering keys. They are stored and deleted like credentials.
fn tiering_keys(view: &View) -> Result<Vec<u64>, StateError> {
    Ok(view.records::<TieringKey>()?.into_iter().flat_map(|record| record.value.versions).collect())
}

fn keys_match(site: &types::Site, keys: &RepositoryKeys) -> bool {
    WriterKeys::from_bytes(keys.expose()).is_some_and(|keys| keys.fingerprint() == site.keys_fingerprint)
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failure(error: KeystoreError) -> Failure {
    Failure::new(error.kind(), ErrorCode::Keystore, error.to_string())
}

#[cfg(test)]
mod tests {
    use control::LocalCluster;
    use runtime::Files;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_site_credentials_from_before_the_process_expire_early() {
        let dir = tempfile::tempdir().unwrap();
        let keystore = Keystore::open(Files::real(), dir.path().join("keys")).unwrap();
        let cluster = LocalCluster::default();
        let clock = Clock::real();
        let credentials = Credentials { proxy_login: Some("a:b@".to_owned()), ..Credentials::default() }.encode();
        keystore.put_site_credentials(1, &credentials).unwrap();
        keystore.put_site_credentials(2, br#"{"url":"https://chat.example"}"#).unwrap();
        let secrets = Secrets::new(cluster.state(1), keystore.clone(), clock.clone());
        secrets.install(&cluster.view(), SharedSecret::Credentials(3), &credentials).unwrap();

        for (wait, kept) in
            [(Duration::ZERO, vec![1_u64, 2, 3]), (RESTART_GRACE, vec![2, 3]), (UNCOMMITTED_GRACE, Vec::new())]
        {
            clock.sleep(wait).await;
            secrets.remove_unused(&cluster.view()).unwrap();
            let mut ids = keystore.site_credential_ids().unwrap();
            ids.sort_unstable();
            assert_eq!(ids, kept, "after {wait:?}");
        }
    }
}
