//! Starts jobs on behalf of clients.

use std::mem::swap;

use backup::sites::{ReadKey, site_credentials};
use bytes::Bytes;
use control::job::shared;
use control::secrets::SharedSecret;
use control::{By, optional};
use namespace::View;
use repo::{Interval, Omission, PrivateKey, RepoError, Repository, Secret};
use roles::{Event, Refusal, Role};
use site::Credentials;
use types::problem::{Problem, Remedy, Span};
use types::{Action, Epoch, ErrorKind, Generation, Lin, Name, Principal, Site, SiteId, UseKind, text};
use wire::v1::start_restore_request::Scope as Requested;
use wire::{InvalidMessage, JobName, RequestId, v1};

use crate::download::Download;
use crate::grant::{Access, Grant};
use crate::job::{Job, PathRestore, PathStage, Recovery, Scope, Source};
use crate::plan::components;
use crate::standby::{self, Standby};
use crate::{ImportContext, ImportError, Result, parents, prepare, repeat};

/// Each running job takes memory on every node.
const RUNNING_MAX: usize = 4;
/// Each may have to be searched for every lost block.
const FALLBACKS_MAX: usize = 16;

/// Converts the error of the check for a move. A recovery that has asked for the outdated copy must also not adopt it.
fn refuse_outdated_copy(error: RepoError, would_adopt: bool) -> ImportError {
    if !would_adopt || !matches!(error, RepoError::Moved { .. }) {
        return error.into();
    }
    let mut failure = ImportError::from(error).into_failure();
    failure.remedies.retain(|remedy| *remedy != Remedy::read_old_location());
    failure.remedies.sort_by_key(|remedy| *remedy != Remedy::recover_outdated_copy());
    ImportError::Start(failure.context("a recovery may not adopt an outdated copy"))
}

impl ImportContext {
    /// Starts a job, or finds an equal one that is running. Returns its name.
    ///
    /// # Errors
    /// The repository cannot be opened, it lacks the backup or path, or the destination is not empty.
    pub async fn start(&self, principal: Principal, mut request: v1::StartRestoreRequest) -> Result<JobName> {
        if !request.passphrase.is_empty() {
            Box::pin(self.unlock(&mut request)).await?;
        }
        let download = Download::of(&request);
        let is_recovery = matches!(request.scope, Some(Requested::Cluster(_)));
        if is_recovery {
            let jobs = self.state.read(|view| shared::list::<Job>(&view)).await?;
            if let Some(last) = repeat::last_attempt(&jobs) {
                prefer(&mut request, &last.site.repository.to_string());
            }
        }
        let (grant, mut site) = match request.site {
            Some(id) => self.site_grant(SiteId(id), &request).await?,
            None => parse(&request)?,
        };
        // Opened as a rehearsal, which cannot write.
        let rehearsal = Job::new(Scope::Cluster(Recovery::default()), site.clone());
        let repository = grant.open(&rehearsal, self).await?;
        let is_rehearsal = matches!(request.scope, Some(Requested::Cluster(v1::RecoverCluster { adopt: false, .. })));
        let only_reads = is_rehearsal || matches!(request.scope, Some(Requested::Path(_)));
        if !(only_reads && request.old_location) {
            let would_adopt = is_recovery && request.old_location;
            repository.check_not_moved().await.map_err(|error| refuse_outdated_copy(error, would_adopt))?;
        }
        let mut job = match request.scope.ok_or(InvalidMessage::Missing { field: "scope" })? {
            Requested::Cluster(v1::RecoverCluster { adopt, instant, at, has_kit, new_authority, deleted }) => {
                let repository = if deleted { repository.clone().with_deleted() } else { repository.clone() };
                let at = at.map(types::Timestamp::try_from).transpose()?;
                prepare::choose_sources(&repository, at)?;
                site.state.kit_exported = has_kit;
                let recovery = Recovery { adopt, instant, at, new_authority, deleted, ..Recovery::default() };
                Job::new(Scope::Cluster(recovery), site)
            }
            Requested::Follow(v1::FollowRepository { has_kit, policy }) => {
                site.state.kit_exported = has_kit;
                Job::new(Scope::Standby(Box::new(Standby { policy, ..Standby::default() })), site)
            }
            Requested::Path(path) => self.path_job(path, site, &repository.clone().with_deleted()).await?,
        };
        let jobs = self.state.read(|view| shared::list::<Job>(&view)).await?;
        let request = RequestId::current().map(|request| request.to_string());
        if let Some(repeated) = jobs.iter().find(|old| !old.is_open && request.is_some() && old.request == request) {
            return Ok(JobName::restore(repeated.value.id));
        }
        if let Some(last) = repeat::last_attempt(&jobs).filter(|_| is_recovery) {
            job = Box::pin(repeat::repetition(self, last, job)).await?;
        }
        job.download = download;
        let running: Vec<_> =
            jobs.iter().filter(|old| old.is_open && !old.value.has_ended()).map(|old| &old.value).collect();
        let job = match running.iter().find(|other| other.is_like(&job)) {
            Some(equal) => self.join(equal, &job).await?,
            None => {
                check_exclusion(&job, &running)?;
                if let Some(wanted) = job.standby_mut() {
                    *wanted = Box::pin(standby::admit(self, &principal, &repository, &wanted.policy)).await?;
                    // The job replaces these settings, so its first record must have them.
                    job.warnings = Box::pin(standby::unsent_settings(self, &repository)).await?;
                }
                self.create(principal, job, &jobs).await?
            }
        };
        // Only now, so that a node may delete any grant whose job is not running.
        if job.is_importing() {
            self.host.distribute(SharedSecret::Grant(job.id), grant.encode()).await?;
        }
        Ok(JobName::restore(job.id))
    }

    /// Replaces the passphrase of a request by the ID and the private key of the repository that it opens.
    async fn unlock(&self, request: &mut v1::StartRestoreRequest) -> Result<()> {
        // The URL of a request that names a site has not been checked against the node's confinement.
        if request.site.is_some() {
            return Err(ImportError::rejected(
                ErrorKind::InvalidRequest,
                "a passphrase needs a URL in place of a site",
            ));
        }
        let passphrase = std::mem::take(&mut request.passphrase);
        let settings = request.settings.clone().unwrap_or_default().into();
        let credentials = request.credentials.clone().map(Credentials::from).unwrap_or_default();
        let opening = async {
            let site = crate::grant::connect(&request.url, site::Config { settings, credentials }, &self.clock).await?;
            Repository::open(&site.read_only(), repo::Unlock::Passphrase(passphrase.into())).await
        };
        let repository = Box::pin(opening).await.map_err(ImportError::Open)?;
        request.repository = repository.id().to_string();
        request.private_key = repository.private_key().map(|key| key.expose().to_vec()).unwrap_or_default().into();
        Ok(())
    }

    /// Gives the `running` job the location, settings and limits of an equal job that was `requested`.
    async fn join(&self, running: &Job, requested: &Job) -> Result<Job> {
        if running.site.id != SiteId(0) && running.site.url != requested.site.url {
            let name = JobName::restore(running.id);
            let message = format!("job {name} has already added the site at {}", running.site.url);
            return Err(ImportError::conflict(message));
        }
        let relocate = |job: &mut Job| {
            job.apply(&Event::Follow)?;
            job.download = requested.download;
            let before = job.site.clone();
            (job.site.url, job.site.settings) = (requested.site.url.clone(), requested.site.settings.clone());
            prepare::inherit_checksum(&mut job.site, before.settings.checksum.clone());
            if let Scope::Standby(standby) = &mut job.scope {
                standby.damage = None;
                // The request may bring the credentials that were missing.
                job.problem = None;
                if job.site != before {
                    standby.caught_up = None;
                }
            }
            Ok::<_, Refusal>(())
        };
        let (job, joined) = self.update(running.id, relocate).await?;
        Ok(joined.map(|()| job)?)
    }

    /// Builds the grant for one of the cluster's sites, with the key in the request.
    async fn site_grant(&self, id: SiteId, request: &v1::StartRestoreRequest) -> Result<(Grant, Site)> {
        if !matches!(request.scope, Some(Requested::Path(_))) {
            return Err(ImportError::rejected(ErrorKind::InvalidRequest, "only a path can be restored by site ID"));
        }
        let record = self.state.read(move |view| view.site(id)).await?;
        let keystore = self.keystore.clone();
        let given = request.private_key.clone();
        runtime::blocking(move || {
            let private = ReadKey::verify(&record, &given).map(|key| PrivateKey::new(Secret::new(*key.expose())));
            let problem = if given.is_empty() { "the nodes do not hold the key" } else { "that is not the key" };
            let message = format!("{problem} of site {:?}: use the site's recovery kit", record.name);
            let private = private.ok_or_else(|| ImportError::rejected(ErrorKind::Denied, message))?;
            let credentials = site_credentials(&keystore, &record).map_err(|error| ImportError::Open(error.into()))?;
            let mut site = Site::proposed(String::new(), record.url, record.repository, Generation::READ_ONLY);
            site.settings = record.settings;
            Ok((Grant { private, credentials, fallbacks: Vec::new() }, site))
        })
        .await
    }

    /// Starts a new job. `jobs` are the existing ones, newest first.
    async fn create(&self, principal: Principal, mut job: Job, jobs: &[shared::Listed<Job>]) -> Result<Job> {
        let view = self.view().await?;
        let recovered = jobs.iter().find(|old| old.value.scope.is_recovery() && old.value.is_finished());
        let is_new_recovery = job.scope.is_recovery() && job.standby().is_none() && !job.is_repetition();
        if let Some(old) = recovered.filter(|_| is_new_recovery && view.usage().inodes > 1) {
            let name = JobName::restore(old.value.id);
            let message = Problem::from(text!(
                "the cluster is not empty, because job {} has already recovered it",
                Span::job(&name)
            ))
            .with_remedies([
                Remedy::wait_for_job(&name),
                Remedy::restore_path(),
                Remedy::adopt_other_sites(),
            ]);
            return Err(ImportError::conflict(message));
        }
        job.id = jobs.first().map_or(1, |newest| newest.value.id + 1);
        let checked = job.clone();
        let (action, resource) = runtime::blocking(move || check_destination(&view, &checked)).await?;
        let by = By::user(principal, action, resource);
        self.jobs().start_shared(by, job.id, &job).await.map_err(ImportError::Start)?;
        Ok(job)
    }

    async fn path_job(&self, request: v1::RestorePath, site: Site, repository: &Repository) -> Result<Job> {
        let v1::RestorePath {
            backup,
            interval,
            path,
            destination,
            overwrite,
            skip_existing,
            dry_run,
            restore_permissions,
        } = request;
        let overwrite = overwrite || skip_existing;
        let not_found = |message: String| ImportError::rejected(ErrorKind::NotFound, message);
        let info = repository.backups().iter().find(|info| info.epoch == Epoch(backup));
        let info = info.ok_or_else(|| not_found(format!("the repository has no backup {backup}")))?;
        let mut source = Source::of(info);
        if let Some(time) = interval {
            let is_wanted =
                |found: &Interval| found.journal.anchor == info.epoch && v1::Timestamp::from(found.time) == time;
            let found = repository.journals().await?.intervals().iter().copied().rfind(is_wanted);
            let found =
                found.ok_or_else(|| not_found(format!("the journal of backup {backup} has no such interval")))?;
            (source.interval, source.time) = (Some(found), Some(found.time));
        } else if repository.at(info.set, info.epoch)?.lookup(components(&path)).await?.is_none() {
            let problem = Problem::opaque(format!("{} is not in backup {backup}", String::from_utf8_lossy(&path)));
            return Err(ImportError::rejected(ErrorKind::NotFound, problem.remedy(Remedy::list_backup_files())));
        }
        let names = destination_names(&destination)?;
        let stage = match (overwrite, dry_run) {
            (_, true) => PathStage::DryRun,
            (false, false) => PathStage::Create,
            (true, false) => PathStage::Compare,
        };
        let parent = if stage == PathStage::Create {
            Some(Box::pin(parents::create(self, &names, &repository.at(info.set, info.epoch)?, &path)).await?)
        } else {
            // The job creates what is missing, once it has checked the quotas.
            parents::find(self, &names).await?
        };
        if let Some(parent) = parent.filter(|_| dry_run && !overwrite) {
            check_absent(&self.view().await?, parent, &names, &destination)?;
        }
        let scope = Scope::Path(PathRestore {
            backup: info.epoch,
            interval: source.time,
            path,
            destination,
            names,
            stage,
            parent: parent.unwrap_or(Lin::ROOT),
            restores_permissions: restore_permissions,
            skips_existing: skip_existing,
            ..PathRestore::default()
        });
        let commit = repository.head().map(|head| head.number);
        let time = source.time.unwrap_or(info.snapshot_time);
        let age = restore::sites::age_warning(repository, info, time, control::wall_time(&self.clock)).await;
        let warnings = repository.omissions(info).await?.iter().map(Omission::warning).chain(age).collect();
        Ok(Job { sources: vec![source], commit, warnings, ..Job::new(scope, site) })
    }
}

/// Makes a repository the source of a request, if it is one of its fallbacks.
fn prefer(request: &mut v1::StartRestoreRequest, repository: &str) {
    let Some(other) = request.fallbacks.iter_mut().find(|other| other.repository == repository) else { return };
    swap(&mut request.url, &mut other.url);
    swap(&mut request.settings, &mut other.settings);
    swap(&mut request.repository, &mut other.repository);
    swap(&mut request.private_key, &mut other.private_key);
    swap(&mut request.credentials, &mut other.credentials);
}

fn parse(request: &v1::StartRestoreRequest) -> Result<(Grant, Site)> {
    let v1::StartRestoreRequest { url, settings, repository, private_key, credentials, fallbacks, .. } =
        request.clone();
    if fallbacks.len() > FALLBACKS_MAX {
        let message = format!("a restore reads from at most {FALLBACKS_MAX} further sites: give fewer kits");
        return Err(ImportError::rejected(ErrorKind::InvalidRequest, message));
    }
    let fallbacks = fallbacks.into_iter().map(parse_access).collect::<Result<_, _>>()?;
    let Access { url, settings, repository, private_key, credentials } =
        parse_access(v1::RepositoryGrant { url, settings, repository, private_key, credentials })?;
    let mut site = Site::proposed(String::new(), url, repository, Generation::READ_ONLY);
    *site.settings = settings;
    Ok((Grant { private: PrivateKey::new(Secret::new(private_key)), credentials, fallbacks }, site))
}

pub fn parse_access(grant: v1::RepositoryGrant) -> Result<Access> {
    let invalid = |message: String| ImportError::rejected(ErrorKind::InvalidRequest, message);
    let length = InvalidMessage::Length { field: "private_key", found: grant.private_key.len(), expected: 32 };
    Ok(Access {
        private_key: grant.private_key.as_ref().try_into().map_err(|_| length)?,
        credentials: grant.credentials.map(Credentials::from).unwrap_or_default(),
        repository: grant.repository.parse().map_err(|error| invalid(format!("invalid repository ID: {error}")))?,
        url: grant.url,
        settings: grant.settings.unwrap_or_default().into(),
    })
}

fn destination_names(destination: &[u8]) -> Result<Vec<Name>> {
    let invalid = |reason: String| {
        let message = format!("invalid destination {}: {reason}", String::from_utf8_lossy(destination));
        ImportError::rejected(ErrorKind::InvalidRequest, message)
    };
    if !destination.starts_with(b"/") {
        return Err(invalid("it must be an absolute path".to_owned()));
    }
    if components(destination).contains(&b".snapshot".as_slice()) {
        return Err(invalid("the name \".snapshot\" is reserved for browsing snapshots".to_owned()));
    }
    let name = |name| Name::new(Bytes::copy_from_slice(name)).map_err(|error| invalid(error.to_string()));
    components(destination).into_iter().map(name).collect()
}

/// A recovery runs alone, and other jobs are limited in number.
fn check_exclusion(job: &Job, running: &[&Job]) -> Result<()> {
    let running: Vec<_> = running.iter().copied().filter(|job| job.is_importing()).collect();
    let has_recovery = running.iter().chain([&job]).any(|job| job.scope.is_recovery());
    let message = match running.last() {
        Some(Job { scope: Scope::Standby(standby), site, .. }) if standby.role() != Role::Copying => {
            let policy = &standby.policy;
            format!("this cluster is a standby, and follows policy {policy:?} at {}: promote it first", site.url).into()
        }
        Some(Job { id, .. }) if has_recovery || running.len() >= RUNNING_MAX => {
            let name = JobName::restore(*id);
            text!("job {} is running", Span::job(&name))
                .remedy(Remedy::wait_for_job(&name))
                .remedy(Remedy::cancel_job(&name))
        }
        _ => return Ok(()),
    };
    Err(ImportError::conflict(message))
}

/// Fails if the job would overwrite something without being asked to. Otherwise returns the action and resource for the audit log.
fn check_destination(view: &View, job: &Job) -> Result<(Action, String)> {
    match &job.scope {
        Scope::Standby(_) => Ok((Action::FollowRepository, job.site.url.clone())),
        _ if view.role()?.is_some() => Err(ImportError::conflict(UseKind::NotPrimary.explain())),
        Scope::Cluster(_) => {
            if !job.is_repetition() {
                prepare::check_empty(view, prepare::recovery_advice())?;
            }
            Ok((Action::RecoverCluster, job.site.url.clone()))
        }
        Scope::Path(PathRestore { destination, names, parent, stage: PathStage::Create, .. }) => {
            check_absent(view, *parent, names, destination)?;
            Ok((Action::StartRestore, job.scope.subject()))
        }
        Scope::Path(_) => Ok((Action::OverwriteFiles, job.scope.subject())),
    }
}

/// Fails if the last of `names` exists in `parent`.
fn check_absent(view: &View, parent: Lin, names: &[Name], destination: &[u8]) -> Result<()> {
    if let Some(name) = names.last()
        && optional(view.lookup(parent, name))?.is_none()
    {
        return Ok(());
    }
    let destination = String::from_utf8_lossy(destination);
    let message = text!("{} already exists in the cluster: restore to a new path", Span::path(destination))
        .remedy(Remedy::overwrite_files());
    Err(ImportError::rejected(ErrorKind::AlreadyExists, message))
}
