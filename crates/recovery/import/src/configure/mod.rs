//! The stages of a recovery that make the next backups incremental and bring back the configuration.
//!
//! Each step skips what an earlier attempt has done.

mod accounts;
mod credentials;
mod ids;
pub mod kept;
mod links;
mod merge;
mod mirror;
mod outdated;
mod placement;
mod policies;
mod records;
pub mod rewind;
mod users;
mod withdrawals;

use std::collections::BTreeMap;

use backup::sites::{PendingPromotion, ReadKey};
use backup::{Configuration, SavedQuota};
use cluster::ClusterError;
use control::secrets::SharedSecret;
use control::{StateError, optional};
use repo::{ReaderKeys, Repository};
use site::Credentials;
use tiering::AccessesReset;
use types::problem::{Problem, Remedy, Span, Text};
use types::{
    Action, Change, Condition, ErrorKind, Generation, ImportStep, Operation, Outcome, Policy, PolicySpec,
    QuotaOperation, RecordUpdate, Registration, ScheduleOperation, Site, SiteId, SiteSettings, SiteState, Target, text,
};

pub use self::credentials::{UserCredentials, WithdrawnTokens};
pub use self::ids::{FirstId, check_ids};
pub use self::links::saved_directory;
pub use self::merge::merge_withdrawals;
pub use self::mirror::mirror;
use self::policies::add_later_policies;
pub use self::records::saved_records;
pub use self::withdrawals::{
    apply_withdrawals, highest_lin, narrow, newest_configuration, policies_at, report_withdrawals, spare_own_admins,
};
use crate::context::import;
use crate::grant::Grant;
use crate::job::{Job, Source};
use crate::prepare::{SKIPPED_LINS, has_last_backup, latest_configuration, restored_configuration};
use crate::standby::snapshots;
use crate::{ImportContext, Result};

/// The name of the job's site if no saved configuration has it.
const DEFAULT_SITE_NAME: &str = "recovered";
/// Quotas set concurrently.
const QUOTAS_PER_BATCH: usize = 256;

type Secrets = BTreeMap<SharedSecret, String>;

/// Decrypts the secrets of a configuration. There are none without a grant.
fn saved_secrets(saved: &Configuration, job: &Job, grant: Option<&Grant>) -> Secrets {
    grant.map(|grant| saved.secrets(job.site.repository, &grant.private)).unwrap_or_default()
}

/// Takes the snapshot that follows a restored backup.
pub async fn snapshot(context: &ImportContext, source: &mut Source) -> Result<()> {
    let name = format!("backup-{}-{}-recovered", source.policy, source.epoch);
    source.snapshot = Some(context.ensure_snapshot(name).await?);
    Ok(())
}

/// In an instant recovery, adds the site before the files, because their blocks will name it.
pub async fn attach_early(context: &ImportContext, job: &mut Job, grant: &Grant) -> Result<()> {
    if !job.scope.is_instant() {
        return Ok(());
    }
    // The adoption may have added backups.
    let repository = &grant.open(job, context).await?;
    let saved = restored_configuration(repository, job).await?;
    let old_site = saved.sites.iter().find(|site| site.repository == repository.id());
    let site = Configurer { context, job }.attach_site(old_site, grant, repository).await?;
    // The record comes first, because nodes delete a key that has none.
    let update = RecordUpdate::default().put(&site.repository.to_string(), &ReadKey, Condition::Any);
    context.state.propose(update.audited(Action::GrantReadKey, site.name.clone())).await?;
    (job.site.id, job.site.name) = (site.id, site.name);
    send_read_key(context, job, grant).await
}

async fn send_read_key(context: &ImportContext, job: &Job, grant: &Grant) -> Result<()> {
    let key = grant.private.expose().to_vec();
    Ok(context.host.distribute(SharedSecret::ReadKey(job.site.repository), key).await?)
}

/// Restores the pool settings, and the placement rules of the directories that exist, so that files are written in their final
/// form and only to allowed nodes.
pub async fn add_placement_early(context: &ImportContext, job: &Job, repository: &Repository) -> Result<()> {
    if !job.scope.is_recovery() || job.scope.is_instant() || job.is_repetition() {
        return Ok(());
    }
    let saved = restored_configuration(repository, job).await?;
    // Warnings are left to `run`, because a later source may bring a directory that is missing now.
    Box::pin(Configurer { context, job: &mut job.clone() }.add_placement(&saved)).await
}

/// The newest configuration in a repository, and what a standby has taken from it.
pub struct CaughtUp {
    pub newest: Configuration,
    /// They name the withdrawals of access, and damaged configurations.
    pub warnings: Vec<Problem>,
}

/// Applies the withdrawals and adds the policies of the repository's newest configuration to `saved`, as a standby does.
#[runtime::boxed]
pub async fn catch_up(repository: &Repository, saved: &mut Configuration) -> Result<CaughtUp> {
    let (newest, mut warnings) = newest_configuration(repository).await?;
    warnings.extend(narrow(saved, &newest));
    add_later_policies(saved, &newest);
    Ok(CaughtUp { newest, warnings })
}

/// Restores the saved configuration.
pub async fn run(context: &ImportContext, job: &mut Job, grant: &Grant, repository: &Repository) -> Result<()> {
    let mut saved = restored_configuration(repository, job).await?;
    job.warn_all(if job.standby().is_some() {
        catch_up(repository, &mut saved).await?.warnings
    } else {
        apply_withdrawals(repository, &mut saved).await?
    });
    if job.scope.is_instant() {
        // A node that lagged has rejected it the first time, and must have it before clients come.
        send_read_key(context, job, grant).await?;
    }
    let newest = if job.scope.until().is_some() { Some(latest_configuration(repository).await?) } else { None };
    let mut configurer = Configurer { context, job };
    Box::pin(configurer.add_all_but_backups(&mut saved, newest, Some(grant))).await?;
    let old_site = saved.sites.iter().find(|site| site.repository == repository.id());
    let site = configurer.attach_site(old_site, grant, repository).await?;
    for policy in &saved.policies {
        let target = old_site.and_then(|old| policy.target(old.id));
        if target.is_none() && configurer.job.standby().is_none() {
            configurer.job.warn(format!("policy {:?} was not restored: it backs up to another site", policy.spec.name));
            continue;
        }
        configurer.add_policy(policy, &saved).await?;
        if let Some(target) = target {
            configurer.set_base(&policy.spec.name, target, &site, repository).await?;
        }
    }
    configurer.finish_promotion(&saved, Some(site.id)).await?;
    configurer.restart_journals().await?;
    configurer.delete_unused_snapshots().await?;
    if job.standby().is_some() { snapshots::delete_working(context, |_| true).await } else { Ok(()) }
}

/// Like [`run`], for a promotion that does not adopt the repository. It needs neither the bucket nor the grant.
pub async fn detach(context: &ImportContext, job: &mut Job) -> Result<()> {
    context.reserve_lins(job, context.random_gap(SKIPPED_LINS)).await?;
    let grant = Grant::load(context, job.id).await.ok();
    let Some(mut saved) = kept::of_primary(context, job).await? else {
        job.warn(
            Text::from(
                "the primary's certificates, schedules, sites and policies cannot be read: adopt the \
             sites, and create what is missing",
            )
            .remedy(Remedy::list_sites()),
        );
        let mut own = context.state.read(|view| Configuration::current(&view)).await?;
        context.state.propose(FirstId::after(&own, job)).await?;
        if job.scope.has_new_authority() {
            withdrawals::shut_out_intruder(job, &mut own);
            Box::pin(mirror(context, job, &own, None)).await?;
        }
        let mut own = kept::load(context, kept::BEFORE_RETURN).await?.unwrap_or(own);
        // Only the adoption of the followed site can fence the primary.
        own.sites.extend(grant.map(|grant| {
            let keys = ReaderKeys::derive(grant.private).writer;
            let name = DEFAULT_SITE_NAME.to_owned();
            Site { name, data_key_public: keys.data_public, keys_fingerprint: keys.fingerprint(), ..job.site.clone() }
        }));
        return Configurer { context, job }.finish_detached(&own).await;
    };
    for site in saved.sites.iter_mut().filter(|site| site.repository == job.site.repository) {
        (site.url, *site.settings) = (job.site.url.clone(), tuned(&job.site, &site.settings));
    }
    let mut configurer = Configurer { context, job };
    Box::pin(configurer.add_all_but_backups(&mut saved, None, grant.as_ref())).await?;
    configurer.finish_detached(&saved).await
}

/// Returns the settings with which a job reaches its site, completed with the saved ones that concern uploads.
fn tuned(site: &Site, saved: &SiteSettings) -> SiteSettings {
    let SiteSettings { storage_class, checksum, upload_concurrency, .. } = saved.clone();
    let checksum = site.settings.checksum.clone().or(checksum);
    let mut tuned = SiteSettings { storage_class, checksum, upload_concurrency, ..(*site.settings).clone() };
    // They do not apply if the repository has moved to another kind of store.
    if !site.url.parse().is_ok_and(|url| site::settings::validate(&url, &tuned).is_ok()) {
        tuned.clone_from(&site.settings);
    }
    tuned.soft_delete_seconds = saved.soft_delete_seconds;
    tuned.bandwidth_limit.clone_from(&saved.bandwidth_limit);
    tuned.bandwidth_timezone.clone_from(&saved.bandwidth_timezone);
    tuned
}

struct Configurer<'a> {
    context: &'a ImportContext,
    job: &'a mut Job,
}

impl Configurer<'_> {
    /// Returns whether this cluster replaces the one that saved the configuration, which a rehearsal does not.
    fn is_final(&self) -> bool {
        self.job.scope.adopts() || self.job.standby().is_some()
    }

    /// Adds everything but the sites and the policies.
    async fn add_all_but_backups(
        &mut self,
        saved: &mut Configuration,
        newest: Option<Configuration>,
        grant: Option<&Grant>,
    ) -> Result<()> {
        spare_own_admins(self.context, saved).await?;
        if self.job.scope.has_new_authority() {
            withdrawals::shut_out_intruder(self.job, saved);
        }
        if self.job.standby().is_some() {
            // The steps below replace nothing, and the standby may not have taken a step to this backup.
            Box::pin(mirror(self.context, self.job, saved, grant)).await?;
            Box::pin(self.retire_outdated(saved)).await?;
        }
        let secrets = saved_secrets(saved, self.job, grant);
        Box::pin(self.add_placement(saved)).await?;
        Box::pin(self.add_blocks(saved)).await?;
        Box::pin(self.add_users(saved, &secrets, newest, grant)).await?;
        Box::pin(self.add_records(saved, &secrets)).await?;
        self.add_settings(saved).await
    }

    /// Adds the saved policies and sites, all of which await their adoption.
    async fn finish_detached(&mut self, saved: &Configuration) -> Result<()> {
        for policy in &saved.policies {
            self.add_policy(policy, saved).await?;
        }
        self.finish_promotion(saved, None).await?;
        self.restart_journals().await
    }

    /// On a standby, marks all sites but the `adopted` one, and pauses the policies that it did not follow. That includes
    /// those which a former primary has kept.
    async fn finish_promotion(&mut self, saved: &Configuration, adopted: Option<SiteId>) -> Result<()> {
        let Some(standby) = self.job.standby().cloned() else { return Ok(()) };
        let state = &self.context.state;
        for site in &saved.sites {
            self.attach_unadopted(site).await?;
        }
        for site in state.read(|view| view.sites()).await? {
            if Some(site.id) != adopted {
                state.propose(PendingPromotion::mark(RecordUpdate::default(), &site, standby.served.time())).await?;
            }
        }
        for Policy { mut spec, modified, .. } in state.read(|view| view.policies()).await? {
            let name = spec.name.clone();
            if name != standby.policy {
                // Its backups would lack its files, and retention would expire the ones that have them.
                spec.schedule.paused = true;
                state.propose(Operation::Register(Registration::UpdatePolicy { spec, modified })).await?;
                let text = text!(
                    "policy {} is paused, because the standby did not follow it: restore its files, and \
             then resume it",
                    Span::policy(&name)
                );
                self.job.warn(text.remedy(Remedy::restore_path()).remedy(Remedy::resume_policy(&name)));
            }
        }
        Ok(())
    }

    /// Adds the site as it was saved, but with the URL, access settings and credentials of the recovery.
    async fn attach_site(&self, saved: Option<&Site>, grant: &Grant, repository: &Repository) -> Result<Site> {
        let ImportContext { state, host, seed, .. } = self.context;
        let id = repository.id();
        let keys = repository.keys();
        if let Some(site) = self.context.site_of(id).await? {
            return Ok(site);
        }
        let mut site = self.job.site.clone();
        site.name = saved.map_or(DEFAULT_SITE_NAME, |saved| &saved.name).to_owned();
        (site.data_key_public, site.keys_fingerprint) = (keys.data_public, keys.fingerprint());
        if let Some(saved) = saved {
            (site.organization, site.location) = (saved.organization.clone(), saved.location.clone());
            *site.settings = tuned(&site, &saved.settings);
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

    /// Adds a saved site to await adoption with its own kit, unless the cluster has it. Returns its ID here.
    async fn attach_unadopted(&mut self, old: &Site) -> Result<Option<SiteId>> {
        if self.context.site_of(old.repository).await?.is_none() {
            let SiteState { epoch, fence, arrival, .. } = old.state;
            let counters = SiteState { epoch, fence, arrival: arrival.max(old.generation), ..SiteState::default() };
            let site = Site { generation: Generation::READ_ONLY, credentials: None, state: counters, ..old.clone() };
            let attach = import(self.job, ImportStep::AttachSite(Box::new(site)));
            self.add(format!("site {:?}", old.name), attach).await?;
        }
        Ok(self.context.site_of(old.repository).await?.map(|site| site.id))
    }

    /// Creates a saved policy, and those of its sites that are missing.
    async fn add_policy(&mut self, policy: &Policy, saved: &Configuration) -> Result<()> {
        let mut spec = PolicySpec { sites: Vec::new(), ..policy.spec.clone() };
        for &id in &policy.spec.sites {
            let Some(old) = saved.sites.iter().find(|site| site.id == id) else { continue };
            spec.sites.extend(self.attach_unadopted(old).await?);
        }
        spec.schedule.paused |= !self.is_final();
        self.add(format!("policy {:?}", spec.name), Operation::Register(Registration::CreatePolicy(spec))).await
    }

    /// Lets a policy continue its set, if a snapshot holds exactly its last backup.
    async fn set_base(&mut self, name: &str, saved: &Target, site: &Site, repository: &Repository) -> Result<()> {
        let policies = self.context.state.read(|view| view.policies()).await?;
        let Some(created) = policies.into_iter().find(|created| created.spec.name == name) else { return Ok(()) };
        let is_base = |source: &&Source| {
            source.is_exact && source.interval.is_none() && saved.base == Some(source.epoch) && saved.set == source.set
        };
        let may_continue = !saved.needs_full && has_last_backup(repository, self.job);
        let Some(source) = self.job.sources.iter().find(is_base).filter(|_| may_continue) else {
            if saved.base.is_some() {
                let is_followed = self.job.standby().is_none_or(|standby| standby.policy == name);
                let starts = is_followed && self.restarts_journal_of(&created.spec);
                let until = if starts { "it starts by itself" } else { "until then, its changes are not protected" };
                self.job.warn(format!(
                    "the next backup of policy {name:?} is a full one, because its files differ from its last backup; {until}"
                ));
            }
            return Ok(());
        };
        let taken = repository.at(source.set, source.epoch)?.info().snapshot_time;
        let target = Box::new(Target { site: site.id, base_snapshot: source.snapshot, ..saved.clone() });
        let set_base = import(self.job, ImportStep::SetBase { policy: created.id, target, taken });
        self.add(format!("the base of policy {name:?}"), set_base).await
    }

    async fn add_settings(&mut self, saved: &Configuration) -> Result<()> {
        for schedule in &saved.snapshot_schedules {
            let create = Operation::Schedule(ScheduleOperation::Create(schedule.clone()));
            self.add(format!("snapshot schedule {:?}", schedule.name), create).await?;
        }
        let now = self.context.view().await?.state_time();
        let reset = RecordUpdate::default().put(AccessesReset::NAME, &AccessesReset(now), Condition::Any);
        self.context.state.propose(reset).await?;
        for quotas in saved.quotas.chunks(QUOTAS_PER_BATCH) {
            let set = |&SavedQuota { account, limits, .. }: &SavedQuota| {
                self.context.state.propose(Operation::Quota(QuotaOperation::Set { account, limits }))
            };
            let results = futures::future::join_all(quotas.iter().map(set).collect::<Vec<_>>()).await;
            for (quota, result) in quotas.iter().zip(results) {
                let owner = quota.path.clone().unwrap_or_else(|| quota.account.to_string());
                self.check(format!("the quota of {owner}"), result)?;
            }
        }
        if let count @ 1.. = saved.quotas_left_out {
            self.job.warn(format!("{count} quotas were not restored: the backup had no space for them"));
        }
        Ok(())
    }

    async fn delete_unused_snapshots(&self) -> Result<()> {
        for source in &self.job.sources {
            let Some(snapshot) = source.snapshot else { continue };
            let found = self.context.state.read(move |view| optional(view.snapshot(snapshot))).await?;
            if found.is_some_and(|found| found.pins == 0) {
                self.context.try_propose(Operation::Change(Change::DeleteSnapshot { snapshot })).await?;
            }
        }
        Ok(())
    }

    async fn add(&mut self, what: String, operation: Operation) -> Result<()> {
        self.check(what, self.context.state.propose(operation).await)
    }

    /// Turns a rejection into a warning, so that one setting cannot fail the recovery.
    fn check(&mut self, what: String, result: Result<Outcome, StateError>) -> Result<()> {
        match result {
            Err(StateError::Rejected(error)) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(StateError::Rejected(error)) => self.job.warn(format!("{what} was not restored: {error}")),
            result => drop(result?),
        }
        Ok(())
    }
}
