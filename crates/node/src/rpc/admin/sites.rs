//! The `Sites` service: manages backup destinations.
//!
//! Adding a site probes it, distributes its secrets, creates the repository's first objects, and only then registers
//! it. Updates follow the same order. Every step is idempotent, so a failed request can be repeated.

use std::sync::Arc;
use std::time::Duration;

use auth::RepositoryKeys;
use cluster::ClusterError;
use cluster::net::{Traffic, timed_out};
use cluster::secrets::{SharedSecret, keys_match, open_site, site_credentials};
use futures::future::join_all;
use repo::names::{BOOTSTRAP_NAME, KEYS_PREFIX};
use repo::{Bootstrap, RepoError, Repository, Secret, WriterKeys};
use runtime::blocking;
use site::{Config, Credentials, Retry, Site, SiteError};
use tonic::{Request, Response, Status};
use types::{
    Action, ClusterId, CommitReference, Epoch, ErrorKind, Generation, JobOperation, MaintenanceStep, Node, Operation,
    Outcome, RecordUpdate, Registration, SiteId,
};
use wire::v1::sites_server::Sites;
use wire::{Failure, InvalidMessage, v1};

use crate::daemon::Member;
use crate::rpc::{idempotency_key, is_from_node, principal, service, too_many};

/// The bootstrap object, the owner and a few keys.
const FIRST_OBJECTS_MAX: usize = 16;
/// A key object has about 1 KiB; anything much longer is foreign.
const KEY_OBJECT_LENGTH_MAX: u64 = 16 << 10;
/// A probe is a handful of requests; slow stores take a second for each.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// An admin is waiting, so transient errors are retried for only about three seconds.
const PROBE_RETRIES: u32 = 7;
const PROBE_RETRY_FIRST: Duration = Duration::from_millis(25);

service!(SitesService);

#[tonic::async_trait]
impl Sites for SitesService {
    async fn add(&self, request: Request<v1::AddSiteRequest>) -> Result<Response<v1::Site>, Status> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::AddSiteRequest { site, objects, metadata_key, digest_key, credentials, .. } = request.into_inner();
        let mut record = types::Site::try_from(site.ok_or(InvalidMessage::Missing { field: "site" })?)?;
        if objects.len() > FIRST_OBJECTS_MAX {
            return Err(too_many("objects", objects.len()).into());
        }
        let keys = writer_keys(&record, &metadata_key, &digest_key)?;
        check_name_free(member, &record).await?;
        let credentials = Credentials::decode(&credentials).map_err(|error| failure(member, &error))?;
        let site = with_timeout(member, async {
            let site = open_proposed(member, &record, credentials.clone()).await?;
            // Read first: a store that ignores conditional writes would let us replace another repository's bootstrap.
            if holds_repository(&site, &record).await? == Some(false) {
                return Ok(None);
            }
            probe(member, &site).await?;
            Ok(Some(site))
        })
        .await?
        .ok_or_else(|| occupied(&record.url))?;
        member.keyring.distribute(SharedSecret::Repository(record.repository), keys.expose().to_vec()).await?;
        record.credentials = store_credentials(member, &credentials, &Credentials::default()).await?;
        for object in objects {
            with_timeout(member, site.put_same(&object.name, object.bytes)).await?;
        }
        let add = Operation::Register(Registration::AddSite(record.into()));
        match key.scope(member.state.propose_for(principal, add)).await? {
            Outcome::Site(site) => Ok(Response::new(site.into())),
            other => Err(ClusterError::unexpected("AddSite", &other).into()),
        }
    }

    async fn update(&self, request: Request<v1::UpdateSiteRequest>) -> Result<Response<v1::Site>, Status> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::UpdateSiteRequest { site, organization, location, settings, credentials } = request.into_inner();
        let settings = Box::new(settings.ok_or(InvalidMessage::Missing { field: "settings" })?.into());
        let current = member.state.read(move |view| view.site(SiteId(site))).await?;
        let record = types::Site { organization, location, settings, ..current.clone() };
        let (credentials, stored) = with_timeout(member, async {
            let given = Credentials::decode(&credentials)?;
            let keystore = member.keystore.clone();
            let current = current.clone();
            let stored = blocking(move || site_credentials(&keystore, &current)).await;
            // A rotation must also repair a site whose credentials are lost.
            let stored = if given.identity.is_some() { stored.unwrap_or_default() } else { stored? };
            let credentials = given.or(stored.clone());
            let site = open_proposed(member, &record, credentials.clone()).await?;
            expect_repository(&site, &record).await?;
            probe(member, &site).await?;
            Ok((credentials, stored))
        })
        .await?;
        let credentials = store_credentials(member, &credentials, &stored).await?;
        if credentials.is_none() && record == current {
            return Ok(Response::new(current.into()));
        }
        let types::Site { id: site, organization, location, settings, .. } = record;
        let update = Registration::UpdateSite { site, organization, location, settings, credentials };
        match member.state.propose_for(principal, Operation::Register(update)).await? {
            Outcome::Site(site) => Ok(Response::new(site.into())),
            other => Err(ClusterError::unexpected("UpdateSite", &other).into()),
        }
    }

    async fn adopt(&self, request: Request<v1::AdoptSiteRequest>) -> Result<Response<v1::Site>, Status> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::AdoptSiteRequest { site, metadata_key, digest_key, credentials } = request.into_inner();
        let id = SiteId(site);
        let starting = || Failure::new(ErrorKind::Unavailable, "starting", "the node is starting");
        let maintainer = member.maintainer.get().ok_or_else(starting)?;
        let record = member.state.read(move |view| view.site(id)).await?;
        let keys = writer_keys(&record, &metadata_key, &digest_key)?;
        let parsed = WriterKeys::from_bytes(keys.expose()).ok_or(InvalidMessage::Missing { field: "metadata_key" })?;
        if !record.awaits_adoption() {
            if let Some(step) = Box::pin(take_back(member, &record, &parsed)).await? {
                let audit = RecordUpdate::default().audited(Action::AdoptSite, record.name);
                member.state.propose_for(principal, audit.into()).await?;
                member.state.propose(Operation::Job(JobOperation::Maintain { site: id, step })).await?;
                let committed = Box::pin(maintainer.commit_adoption(id)).await;
                committed.map_err(|error| Failure::new(error.kind(), "site", error.to_string()))?;
            }
            return Ok(Response::new(member.state.read(move |view| view.site(id)).await?.into()));
        }
        let credentials = Credentials::decode(&credentials).map_err(|error| failure(member, &error))?;
        let writable = types::Site { generation: Generation(1), ..record.clone() };
        let site = with_timeout(member, open_proposed(member, &writable, credentials.clone())).await?;
        if with_timeout(member, holds_repository(&site, &record)).await? == Some(false) {
            return Err(occupied(&record.url).into());
        }
        let repository = Repository::with_keys(&site, record.repository, &parsed);
        let taken = Box::pin(take_over(repository, member.identity.cluster)).await;
        let (generation, epoch, head) = taken.map_err(|error| Failure::new(error.kind(), "site", error.to_string()))?;
        member.keyring.distribute(SharedSecret::Repository(record.repository), keys.expose().to_vec()).await?;
        let credentials = store_credentials(member, &credentials, &Credentials::default()).await?;
        let audit = RecordUpdate::default().audited(Action::AdoptSite, record.name);
        member.state.propose_for(principal, audit.into()).await?;
        let has_commits = head.is_some();
        let step = MaintenanceStep::Adopt { generation, credentials, epoch, head };
        member.state.propose(Operation::Job(JobOperation::Maintain { site: id, step })).await?;
        if has_commits {
            let committed = Box::pin(maintainer.commit_adoption(id)).await;
            committed.map_err(|error| Failure::new(error.kind(), "site", error.to_string()))?;
        }
        Ok(Response::new(member.state.read(move |view| view.site(id)).await?.into()))
    }

    async fn list(&self, _request: Request<v1::ListSitesRequest>) -> Result<Response<v1::ListSitesResponse>, Status> {
        let sites = self.daemon.member()?.state.read(|view| view.sites()).await?;
        Ok(Response::new(v1::ListSitesResponse { sites: sites.into_iter().map(Into::into).collect() }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveSiteRequest>,
    ) -> Result<Response<v1::RemoveSiteResponse>, Status> {
        let principal = principal(&request)?;
        let remove = Registration::RemoveSite { site: SiteId(request.into_inner().site) };
        self.daemon.member()?.state.propose_for(principal, Operation::Register(remove)).await?;
        Ok(Response::new(v1::RemoveSiteResponse {}))
    }

    async fn test(&self, request: Request<v1::TestSiteRequest>) -> Result<Response<v1::TestSiteResponse>, Status> {
        let member = self.daemon.member()?;
        let is_forwarded = is_from_node(&request);
        let id = SiteId(request.into_inner().site);
        let record = member.state.read(move |view| view.site(id)).await?;
        let mut nodes = vec![test_local(member, &record).await?];
        if !is_forwarded {
            let others = member.peers.others().into_iter();
            nodes.extend(join_all(others.map(|node| test_remote(member, node, id))).await);
            nodes.sort_by_key(|test| test.node);
        }
        Ok(Response::new(v1::TestSiteResponse { nodes }))
    }

    async fn read_key_objects(
        &self,
        request: Request<v1::ReadKeyObjectsRequest>,
    ) -> Result<Response<v1::ReadKeyObjectsResponse>, Status> {
        let member = self.daemon.member()?;
        let id = SiteId(request.into_inner().site);
        let record = member.state.read(move |view| view.site(id)).await?;
        let reading = async {
            let site = open(member, &record).await?;
            let mut response = v1::ReadKeyObjectsResponse::default();
            for prefix in [BOOTSTRAP_NAME, KEYS_PREFIX].map(repo::mirror::names).as_flattened() {
                let listed = site.list(prefix, None, site::LIST_LIMIT_MAX).await?;
                for object in listed.into_iter().filter(|object| (1..=KEY_OBJECT_LENGTH_MAX).contains(&object.size)) {
                    match site.get(&object.name).await {
                        Err(SiteError::BadName { .. } | SiteError::NotFound { .. }) => {}
                        read => drop(response.objects.insert(object.name, read?)),
                    }
                }
            }
            Ok(Response::new(response))
        };
        Ok(with_timeout(member, reading).await?)
    }

    async fn kit_exported(
        &self,
        request: Request<v1::KitExportedRequest>,
    ) -> Result<Response<v1::KitExportedResponse>, Status> {
        let principal = principal(&request)?;
        let exported = Registration::KitExported { site: SiteId(request.into_inner().site) };
        self.daemon.member()?.state.propose_for(principal, Operation::Register(exported)).await?;
        Ok(Response::new(v1::KitExportedResponse {}))
    }
}

/// Fences a repository's old owner (docs/protocols.md#repository-owner). Returns the new generation, and then the
/// largest epoch and the head.
async fn take_over(
    repository: Repository,
    cluster: ClusterId,
) -> Result<(Generation, Epoch, Option<CommitReference>), RepoError> {
    let newest = repository.clone().list().await?.head().map_or(Generation(0), |head| head.writer.generation);
    let generation = repo::adopt(repository.site(), repository.id(), cluster, newest).await?;
    let repository = repository.list().await?;
    if let Some(lost) = repository.lost().first() {
        return Err(lost.error());
    }
    let of_runs = repository.manifest().runs.iter().map(|run| run.epochs.1);
    let of_backups = repository.backups().iter().map(|backup| backup.epoch);
    let epoch = of_runs.chain(of_backups).chain(repository.head().map(|head| head.writer.epoch)).max();
    let head = repository.head().map(|head| CommitReference { number: head.number, name: head.name().to_string() });
    Ok((generation, epoch.unwrap_or_default(), head))
}

/// If another cluster has adopted a site's repository, fences that one in turn, and returns the step that records it.
async fn take_back(
    member: &Arc<Member>,
    record: &types::Site,
    keys: &WriterKeys,
) -> Result<Option<MaintenanceStep>, Failure> {
    let failed = |error: RepoError| Failure::new(error.kind(), "site", error.to_string());
    let site = with_timeout(member, open(member, record)).await?;
    match repo::check_owner(&site, record.repository, record.generation).await {
        Err(RepoError::Fenced { .. }) => {}
        owned => return owned.map(|()| None).map_err(failed),
    }
    let repository = Repository::with_keys(&site, record.repository, keys);
    let (generation, epoch, head) = take_over(repository.clone(), member.identity.cluster).await.map_err(failed)?;
    let repository = repository.list().await.map_err(failed)?;
    let policies = member.state.read(|view| view.policies()).await?;
    let manifest = repository.manifest();
    let known = record.state.head.as_ref().map(|head| head.number);
    let mut bases = policies.iter().filter(|policy| policy.spec.site == record.id).filter_map(|policy| policy.base);
    let is_unchanged = manifest.last_backup.max(manifest.pruned) <= known
        && bases.all(|base| manifest.backups.iter().any(|backup| backup.epoch == base));
    let last_set = manifest.backups.iter().map(|backup| backup.set).max().unwrap_or(types::SetId(0));
    Ok(Some(MaintenanceStep::Readopt { generation, epoch, head, last_set: (!is_unchanged).then_some(last_set) }))
}

/// Assembles the new repository's keys and verifies them against the record's fingerprint.
fn writer_keys(record: &types::Site, metadata: &[u8], digest: &[u8]) -> Result<RepositoryKeys, Failure> {
    let key = |field, bytes: &[u8]| {
        let invalid = || InvalidMessage::Length { field, found: bytes.len(), expected: 32 };
        <[u8; 32]>::try_from(bytes).map(Secret::new).map_err(|_| invalid())
    };
    let keys = WriterKeys {
        data_public: record.data_key_public,
        metadata: key("metadata_key", metadata)?,
        digest: key("digest_key", digest)?,
    };
    let encoded = keys.to_bytes();
    let invalid =
        || Failure::new(ErrorKind::InvalidRequest, "wrong_keys", "the keys do not match the site's fingerprint");
    let keys_bytes = RepositoryKeys::new(encoded.as_slice().try_into().map_err(|_| invalid())?);
    if keys_match(record, &keys_bytes) { Ok(keys_bytes) } else { Err(invalid()) }
}

/// Fails early, before anything is written, if another repository's site has the name. The state machine makes the
/// final check and recognizes retries.
async fn check_name_free(member: &Arc<Member>, record: &types::Site) -> Result<(), ClusterError> {
    let is_another = |site: &types::Site| site.name == record.name && site.repository != record.repository;
    match member.state.read(|view| view.sites()).await?.iter().any(is_another) {
        true => {
            let what = types::RecordKind::Site;
            let name = record.name.clone();
            Err(types::OperationError::RecordExists { what, name }.into())
        }
        false => Ok(()),
    }
}

/// Distributes credentials under a new ID, unless they equal the current ones.
async fn store_credentials(
    member: &Arc<Member>,
    new: &Credentials,
    current: &Credentials,
) -> Result<Option<u64>, ClusterError> {
    if new == current {
        return Ok(None);
    }
    let id = member.platform.seed.u64();
    member.keyring.distribute(SharedSecret::Credentials(id), new.encode()).await?;
    Ok(Some(id))
}

/// Opens a site with settings and credentials that are not in effect yet.
async fn open_proposed(member: &Member, record: &types::Site, credentials: Credentials) -> Result<Site, SiteError> {
    let location = record.url.parse()?;
    site::settings::validate(&location, &record.settings)?;
    let config = Config { settings: (*record.settings).clone(), credentials };
    let site = blocking(move || Site::connect(&location, move || Ok(config.clone()))).await?;
    Ok(with_retries(member, &if record.is_read_only() { site.read_only() } else { site }))
}

/// Opens a registered site.
async fn open(member: &Arc<Member>, record: &types::Site) -> Result<Site, SiteError> {
    let state = member.state.clone();
    let keystore = member.keystore.clone();
    let record = record.clone();
    Ok(with_retries(member, &blocking(move || open_site(&state, &keystore, &record)).await?))
}

fn with_retries(member: &Member, site: &Site) -> Site {
    site.with_retries(PROBE_TIMEOUT, Retry::new(&member.platform.clock, PROBE_RETRIES, PROBE_RETRY_FIRST))
}

async fn probe(member: &Member, site: &Site) -> Result<site::ProbeReport, SiteError> {
    site.probe(&member.platform.seed.uuid().to_string()).await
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
async fn expect_repository(site: &Site, record: &types::Site) -> Result<(), SiteError> {
    let found = match holds_repository(site, record).await? {
        Some(true) => return Ok(()),
        Some(false) => "another",
        None => "no",
    };
    let types::Site { url, repository, .. } = record;
    Err(SiteError::Config(format!("{url} does not hold repository {repository}: it has {found} {BOOTSTRAP_NAME}")))
}

/// Applies the probe timeout to site requests and names this node in errors.
async fn with_timeout<T>(member: &Member, requests: impl Future<Output = Result<T, SiteError>>) -> Result<T, Failure> {
    let timeout = |_| {
        let message = format!("node {}: the site did not respond within {PROBE_TIMEOUT:?}", member.node());
        Failure::new(ErrorKind::Unavailable, "site", message)
    };
    let result = member.platform.clock.timeout(PROBE_TIMEOUT, Box::pin(requests)).await.map_err(timeout)?;
    result.map_err(|error| failure(member, &error))
}

fn occupied(url: &str) -> Failure {
    let message = format!(
        "{url} already holds a repository: `holdfast restore` can read it, but a new site needs an empty prefix"
    );
    Failure::new(ErrorKind::Conflict, "site", message)
}

async fn test_local(member: &Arc<Member>, record: &types::Site) -> Result<v1::SiteTest, ClusterError> {
    let keystore = member.keystore.clone();
    let repository = record.repository;
    let keys = blocking(move || keystore.repository(repository)).await?;
    let mut test = v1::SiteTest {
        node: member.node().0,
        has_keys: keys.is_some_and(|keys| keys_match(record, &keys)),
        ..Default::default()
    };
    // Check before probing, so that nothing is written to a wrong or missing mount.
    let found = match member.backups.get() {
        Some(backups) => backups.site_problem(record, &backup::Options::default()).await,
        None => Some("the node is still starting".to_owned()),
    };
    if let Some(problem) = found {
        return Ok(v1::SiteTest { problem, ..test });
    }
    let probing = async { probe(member, &open(member, record).await?).await };
    match member.platform.clock.timeout(PROBE_TIMEOUT, probing).await {
        Ok(Ok(site::ProbeReport { conditional_create, can_overwrite, can_delete })) => {
            test = v1::SiteTest { conditional_create, can_overwrite, can_delete, ..test }
        }
        Ok(Err(error)) => test.problem = error.to_string(),
        Err(timeout) => test.problem = timeout.to_string(),
    }
    if test.problem.is_empty() && !test.has_keys {
        test.problem = "the node lacks the repository's keys".to_owned();
    }
    Ok(test)
}

async fn test_remote(member: &Member, node: Node, site: SiteId) -> v1::SiteTest {
    let testing = async {
        let mut client = member.peers.channel(&node, Traffic::Urgent)?.sites();
        let request = v1::TestSiteRequest { site: site.0 };
        let response = member.peers.call(node.id, PROBE_TIMEOUT * 2, client.test(request)).await?;
        response.nodes.into_iter().next().ok_or_else(|| timed_out(node.id))
    };
    testing.await.unwrap_or_else(|error: Failure| v1::SiteTest {
        node: node.id.0,
        problem: error.to_string(),
        ..Default::default()
    })
}

fn failure(member: &Member, error: &SiteError) -> Failure {
    Failure::new(error.kind(), "site", format!("node {}: {error}", member.node()))
}
