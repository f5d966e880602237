//! The stages of a recovery that make the next backups incremental and bring back the configuration.
//!
//! Each step skips what an earlier attempt has done.

mod accounts;
mod credentials;
mod ids;
mod links;
mod mirror;
mod placement;
mod records;
mod users;
mod withdrawals;

use backup::sites::ReadKey;
use backup::{Configuration, SavedQuota};
use cluster::ClusterError;
use control::secrets::SharedSecret;
use control::{StateError, optional};
use repo::{Listed, Repository};
use site::Credentials;
use tiering::AccessesReset;
use types::{
    Action, Change, Condition, ErrorKind, Generation, ImportStep, Operation, Outcome, Policy, PolicySpec,
    QuotaOperation, RecordUpdate, Registration, ScheduleOperation, Site, SiteId, SiteSettings, SiteState, Target,
};

pub use self::credentials::UserCredentials;
pub use self::ids::{FirstId, check_ids};
pub use self::links::saved_directory;
pub use self::mirror::mirror;
pub use self::records::{needs_access_lists, saved_records};
pub use self::withdrawals::{
    apply_withdrawals, highest_lin, narrow, newest_configuration, policies_at, report_withdrawals, spare_own_admins,
};
use crate::context::import;
use crate::grant::Grant;
use crate::job::{Job, Source};
use crate::prepare::{has_last_backup, read_configuration};
use crate::standby::snapshots;
use crate::{ImportContext, ImportError};

/// Quotas set concurrently.
const QUOTAS_PER_BATCH: usize = 256;

/// Takes the snapshot that follows a restored backup.
pub async fn snapshot(context: &ImportContext, source: &mut Source) -> Result<(), ImportError> {
    let name = format!("backup-{}-{}-recovered", source.policy, source.epoch);
    source.snapshot = Some(context.ensure_snapshot(name).await?);
    Ok(())
}

/// In an instant recovery, adds the site before the files, because their blocks will name it.
pub async fn attach_early(context: &ImportContext, job: &mut Job, grant: &Grant) -> Result<(), ImportError> {
    if !job.scope.is_instant() {
        return Ok(());
    }
    // The adoption may have added backups.
    let repository = &grant.open(job, context).await?;
    let saved = read_configuration(repository, &job.sources).await?;
    let old_site = saved.sites.iter().find(|site| site.repository == repository.id());
    let configurer = Configurer { context, job, repository };
    let site = configurer.attach_site(old_site, grant).await?;
    // The record comes first, because nodes delete a key that has none.
    let update = RecordUpdate::default().put(&site.repository.to_string(), &ReadKey, Condition::Any);
    context.state.propose(update.audited(Action::GrantReadKey, site.name.clone())).await?;
    (job.site.id, job.site.name) = (site.id, site.name);
    send_read_key(context, job, grant).await
}

async fn send_read_key(context: &ImportContext, job: &Job, grant: &Grant) -> Result<(), ImportError> {
    let key = grant.private.expose().to_vec();
    context.host.distribute(SharedSecret::ReadKey(job.site.repository), key).await?;
    Ok(())
}

/// Restores the pool settings, and the placement rules of the directories that exist, so that files are written in their final
/// form and only to allowed nodes.
pub async fn add_placement_early(
    context: &ImportContext,
    job: &Job,
    repository: &Repository<Listed>,
) -> Result<(), ImportError> {
    if !job.scope.is_recovery() || job.scope.is_instant() || job.is_repetition() {
        return Ok(());
    }
    let saved = read_configuration(repository, &job.sources).await?;
    // Warnings are left to `run`, because a later source may bring a directory that is missing now.
    let job = &mut job.clone();
    let mut configurer = Configurer { context, job, repository };
    Box::pin(configurer.add_placement(&saved)).await
}

/// Restores the saved configuration.
pub async fn run(
    context: &ImportContext,
    job: &mut Job,
    grant: &Grant,
    repository: &Repository<Listed>,
) -> Result<(), ImportError> {
    let mut saved = read_configuration(repository, &job.sources).await?;
    apply_withdrawals(repository, &mut saved).await?.into_iter().for_each(|warning| job.warn(warning));
    spare_own_admins(context, &mut saved).await?;
    let old_site = saved.sites.iter().find(|site| site.repository == repository.id());
    if job.scope.is_instant() {
        // A node that lagged has rejected it the first time, and must have it before clients come.
        send_read_key(context, job, grant).await?;
    }
    if job.standby().is_some() {
        // The steps below replace nothing, and the standby may not have taken a step to this backup.
        Box::pin(mirror(context, job, &saved, repository, grant)).await?;
    }
    let mut configurer = Configurer { context, job, repository };
    let secrets = saved.secrets(repository.id(), &grant.private);
    Box::pin(configurer.add_placement(&saved)).await?;
    Box::pin(configurer.add_blocks(&saved)).await?;
    Box::pin(configurer.add_users(&saved, &secrets, &grant.private)).await?;
    Box::pin(configurer.add_records(&saved, &secrets)).await?;
    configurer.add_settings(&saved).await?;
    let site = configurer.attach_site(old_site, grant).await?;
    let old_id = old_site.map(|old| old.id);
    for policy in &saved.policies {
        if let Some(target) = old_id.and_then(|id| policy.target(id)) {
            let sites = configurer.attach_other_sites(policy, &saved, &site).await?;
            configurer.add_policy(PolicySpec { sites, ..policy.spec.clone() }, target, &site).await?;
        } else {
            configurer.job.warn(format!("policy {:?} was not restored: it backs up to another site", policy.spec.name));
        }
    }
    configurer.delete_unused_snapshots().await?;
    if job.standby().is_some() { snapshots::delete_working(context, |_| true).await } else { Ok(()) }
}

struct Configurer<'a> {
    context: &'a ImportContext,
    job: &'a mut Job,
    repository: &'a Repository<Listed>,
}

impl Configurer<'_> {
    /// Adds the site as it was saved, but with the URL, access settings and credentials of the recovery.
    async fn attach_site(&self, saved: Option<&Site>, grant: &Grant) -> Result<Site, ImportError> {
        let ImportContext { state, host, seed, .. } = self.context;
        let id = self.repository.id();
        let keys = self.repository.keys();
        if let Some(site) = state.read(|view| view.sites()).await?.into_iter().find(|site| site.repository == id) {
            return Ok(site);
        }
        let mut site = self.job.site.clone();
        site.name = saved.map_or("recovered", |saved| &saved.name).to_owned();
        (site.data_key_public, site.keys_fingerprint) = (keys.data_public, keys.fingerprint());
        if let Some(saved) = saved {
            (site.organization, site.location) = (saved.organization.clone(), saved.location.clone());
            let SiteSettings { storage_class, checksum, upload_concurrency, .. } = (*saved.settings).clone();
            let checksum = site.settings.checksum.clone().or(checksum);
            let tuned = SiteSettings { storage_class, checksum, upload_concurrency, ..(*site.settings).clone() };
            // They do not apply if the repository has moved to another kind of store.
            if site.url.parse().is_ok_and(|url| site::settings::validate(&url, &tuned).is_ok()) {
                *site.settings = tuned;
            }
            site.settings.soft_delete_seconds = saved.settings.soft_delete_seconds;
            if state.peek(|view| view.has_feature(types::encoding::Feature::SiteTraffic))? {
                site.settings.bandwidth_limit.clone_from(&saved.settings.bandwidth_limit);
                site.settings.bandwidth_timezone.clone_from(&saved.settings.bandwidth_timezone);
            }
        }
        host.distribute(SharedSecret::Repository(id), keys.to_bytes().to_vec()).await?;
        if grant.credentials != Credentials::default() {
            let version = *site.credentials.insert(seed.u64());
            host.distribute(SharedSecret::Credentials(version), grant.credentials.encode()).await?;
        }
        match state.propose(import(self.job, ImportStep::AttachSite(Box::new(site)))).await? {
            Outcome::Site(site) => Ok(site),
            other => Err(ClusterError::unexpected("AttachSite", &other).into()),
        }
    }

    /// Adds the other sites of a policy, to await adoption with their own kits. Returns the new IDs of all its sites.
    async fn attach_other_sites(
        &mut self,
        policy: &Policy,
        saved: &Configuration,
        adopted: &Site,
    ) -> Result<Vec<SiteId>, ImportError> {
        let state = &self.context.state;
        let mut ids = Vec::new();
        for &id in &policy.spec.sites {
            let Some(old) = saved.sites.iter().find(|site| site.id == id) else { continue };
            if old.repository != adopted.repository {
                let counters = SiteState { epoch: old.state.epoch, fence: old.state.fence, ..SiteState::default() };
                let site =
                    Site { generation: Generation::READ_ONLY, credentials: None, state: counters, ..old.clone() };
                let attach = import(self.job, ImportStep::AttachSite(Box::new(site)));
                self.add(format!("site {:?}", old.name), attach).await?;
            }
            let sites = state.read(|view| view.sites()).await?;
            ids.extend(sites.iter().find(|site| site.repository == old.repository).map(|site| site.id));
        }
        Ok(ids)
    }

    /// Creates a policy. It continues its set only if a snapshot holds exactly its last backup.
    async fn add_policy(&mut self, mut spec: PolicySpec, saved: &Target, site: &Site) -> Result<(), ImportError> {
        let state = &self.context.state;
        let name = spec.name.clone();
        spec.schedule.paused |= site.is_read_only();
        if self.job.standby().is_some_and(|standby| standby.policy != name) {
            // Its backups would lack its files, and retention would expire the ones that have them.
            spec.schedule.paused = true;
            self.job.warn(format!(
                "policy {name:?} is paused, because the standby did not follow it: restore its files with `holdfast restore \
                 --to-cluster`, then run `holdfast policy resume {name}`"
            ));
        }
        self.add(format!("policy {name:?}"), Operation::Register(Registration::CreatePolicy(spec))).await?;
        let policies = state.read(|view| view.policies()).await?;
        let Some(created) = policies.into_iter().find(|created| created.spec.name == name) else { return Ok(()) };
        let is_base = |source: &&Source| {
            source.is_exact && source.interval.is_none() && saved.base == Some(source.epoch) && saved.set == source.set
        };
        let may_continue = !saved.needs_full && has_last_backup(self.repository, self.job);
        let Some(source) = self.job.sources.iter().find(is_base).filter(|_| may_continue) else {
            if saved.base.is_some() {
                self.job.warn(format!(
                    "the next backup of policy {name:?} is a full one, because its files differ from its last backup; \
                     until then, its changes are not protected"
                ));
            }
            return Ok(());
        };
        let taken = self.repository.at(source.set, source.epoch)?.info().snapshot_time;
        let target = Box::new(Target { site: site.id, base_snapshot: source.snapshot, ..saved.clone() });
        let set_base = import(self.job, ImportStep::SetBase { policy: created.id, target, taken });
        self.add(format!("the base of policy {name:?}"), set_base).await
    }

    async fn add_settings(&mut self, saved: &Configuration) -> Result<(), ImportError> {
        for schedule in &saved.snapshot_schedules {
            let create = Operation::Schedule(ScheduleOperation::Create(schedule.clone()));
            self.add(format!("snapshot schedule {:?}", schedule.name), create).await?;
        }
        let now = self.context.view().await?.state_time();
        let reset = RecordUpdate::default().put(AccessesReset::NAME, &AccessesReset(now), Condition::Any);
        self.context.state.propose(reset).await?;
        for quotas in saved.quotas.chunks(QUOTAS_PER_BATCH) {
            let state = &self.context.state;
            let set = |&SavedQuota { account, limits, .. }: &SavedQuota| {
                state.propose(Operation::Quota(QuotaOperation::Set { account, limits }))
            };
            let results = futures::future::join_all(quotas.iter().map(set).collect::<Vec<_>>()).await;
            for (quota, result) in quotas.iter().zip(results) {
                let owner = quota.path.clone().unwrap_or_else(|| quota.account.to_string());
                self.check(format!("the quota of {owner}"), result)?;
            }
        }
        if saved.quotas_left_out > 0 {
            self.job
                .warn(format!("{} quotas were not restored: the backup had no space for them", saved.quotas_left_out));
        }
        Ok(())
    }

    async fn delete_unused_snapshots(&self) -> Result<(), ImportError> {
        for source in &self.job.sources {
            let Some(snapshot) = source.snapshot else { continue };
            let found = self.context.state.read(move |view| optional(view.snapshot(snapshot))).await?;
            if found.is_some_and(|found| found.pins == 0) {
                self.context.try_propose(Operation::Change(Change::DeleteSnapshot { snapshot })).await?;
            }
        }
        Ok(())
    }

    async fn add(&mut self, what: String, operation: Operation) -> Result<(), ImportError> {
        let result = self.context.state.propose(operation).await;
        self.check(what, result)
    }

    /// Turns a rejection into a warning, so that one setting cannot fail the recovery.
    fn check(&mut self, what: String, result: Result<Outcome, StateError>) -> Result<(), ImportError> {
        match result {
            Err(StateError::Rejected(error)) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(StateError::Rejected(error)) => self.job.warn(format!("{what} was not restored: {error}")),
            result => drop(result?),
        }
        Ok(())
    }
}
