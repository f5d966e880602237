//! The first stages of a recovery.
//!
//! The owner object is written before the backups are chosen, so the old cluster is fenced by then. The new
//! generation's first commit then fixes the head, in case the old cluster still had one in flight.

use std::collections::BTreeSet;

use backup::Configuration;
use backup::sites::DivergentBackups;
use control::optional;
use namespace::View;
use repo::{BackupInfo, CommitKind, NewCommit, Omission, RepoError, Repository, Writer};
use restore::sites::is_before;
use types::problem::{Problem, Remedy, Text};
use types::{CommitReference, CommitTicket, ErrorKind, Generation, Incarnation, SiteState, Timestamp, text};

use crate::grant::Grant;
use crate::job::{Job, SPARE_LINS, Source};
use crate::journal::{self, Promoted};
use crate::{ImportContext, ImportError, Restorer, Result, configure, repeat, space};

/// The fewest LINs that a promotion leaves to the former primary, which may go on creating files until it notices.
pub const SKIPPED_LINS: u64 = 1 << 38;
/// The LINs that a recovery skips if it leaves out the end of a journal. A standby may have files with them.
const JOURNAL_LINS: u64 = 1 << 30;

/// Checks that the accounts and the data fit, adopts the repository if the job asks for it, chooses the backups and reserves their LINs.
/// Returns the commit of the adoption.
pub async fn run(restorer: &Restorer, job: &mut Job, grant: &Grant) -> Result<Option<CommitTicket>> {
    let Restorer { context, scratch } = restorer;
    let mut repository = grant.open(job, context).await?;
    // The request checked this too, but only since then are clients unable to write.
    let view = context.view().await?;
    runtime::blocking(move || check_empty(&view, recovery_advice())).await?;
    job.sources = choose_sources(&repository, job.scope.until())?;
    let settings = read_configuration(&repository, &job.sources).await?;
    Box::pin(configure::check_ids(context, &settings)).await?;
    Box::pin(space::check_recovery(context, job, &repository, &settings)).await?;
    if job.scope.adopts() {
        // A kit that was exported before the checksum was chosen lacks it, and so does a plain URL.
        if let Some(checksum) = saved_checksum(&repository).await? {
            inherit_checksum(&mut job.site, Some(checksum));
            repository = grant.open(job, context).await?;
        }
        job.site.generation = adopt(context, &repository).await.map_err(adoption_error)?;
        repository = grant.open(job, context).await?;
        job.sources = choose_sources(&repository, job.scope.until())?;
    }
    let mut configuration = read_configuration(&repository, &job.sources).await?;
    // The adoption of a journal saves this configuration as the newest, which must not undo a withdrawal.
    job.warn_all(configure::apply_withdrawals(&repository, &mut configuration).await?);
    leave_out_divergent(job, &configuration);
    Box::pin(inherit_omissions(job, &repository)).await?;
    configuration.omissions.clone_from(&job.omissions);
    let newest = job.sources.first().map(|source| repository.at(source.set, source.epoch)).transpose()?;
    job.configuration_time = newest.map(|backup| backup.info().snapshot_time);
    let has_kit = job.site.state.kit_exported;
    job.site.state = site_state(&repository, &configuration);
    if job.scope.until().is_some() {
        // The later backups remain, so their set IDs and epochs stay in use.
        let latest = choose_sources(&repository, None)?;
        let newest = read_configuration(&repository, &latest).await?;
        (job.site.state, configuration.revision) = (site_state(&repository, &newest), newest.revision);
        warn_about_later_policies(job, &latest);
    }
    check_location(job, &configuration, has_kit);
    job.commit = repository.head().map(|head| head.number);
    describe_sources(job, &configuration);
    let promoted = Box::pin(journal::extend_sources(context, scratch, &repository, job, &mut configuration)).await?;
    let mut adoption = None;
    if !job.site.is_read_only() {
        adoption = Some(Box::pin(prepare_adoption(context, job, &repository, promoted, &configuration)).await?);
    }
    job.warn_all(restore::sites::unfinished_warnings(&repository, None).await);
    for suspect in repository.suspects() {
        job.warn(format!("{} does not authenticate: backup {} may be lost", suspect.commit, suspect.epoch));
    }
    let spare = (job.sources.len() as u64).saturating_sub(1) * SPARE_LINS;
    let highest = configure::highest_lin(&configuration);
    let skipped = if job.scope.until().is_some() || job.report.failed > 0 { JOURNAL_LINS } else { 0 };
    let before = context.reserve_lins(job, highest.saturating_add(spare + skipped)).await?;
    (job.lin_offset, job.lins_end) = (Some(0), before + highest + 1);
    repeat::enable(job);
    Ok(adoption)
}

/// Prepares the first copy of a standby.
pub async fn follow(context: &ImportContext, job: &mut Job, repository: &Repository) -> Result<()> {
    let standby = job.standby().cloned().unwrap_or_default();
    let view = context.view().await?;
    runtime::blocking(move || check_empty(&view, "only a new cluster can follow")).await?;
    job.sources = vec![Source::of(standby.newest_backup(repository)?)];
    job.commit = repository.head().map(|head| head.number);
    let configuration = read_configuration(repository, &job.sources).await?;
    Box::pin(configure::check_ids(context, &configuration)).await?;
    Box::pin(space::check_recovery(context, job, repository, &configuration)).await?;
    let before = context.reserve_lins(job, configuration.revision.0).await?;
    (job.lin_offset, job.lins_end) = (Some(0), before + configuration.revision.0 + 1);
    Ok(())
}

/// Prepares the adoption by a standby, which has written its owner object and applied everything since.
pub async fn promote(context: &ImportContext, job: &mut Job, repository: &Repository) -> Result<CommitTicket> {
    let standby = job.standby().cloned().unwrap_or_default();
    let backup = standby.newest_backup(repository)?;
    let snapshot = standby.base.filter(|base| base.epoch == backup.epoch).map(|base| base.snapshot);
    let snapshot = match snapshot {
        Some(id) => context.state.read(move |view| optional(view.at(id))).await?.map(|_| id),
        None => None,
    };
    job.sources =
        vec![Source { snapshot, is_exact: snapshot.is_some(), time: standby.served.time(), ..Source::of(backup) }];
    job.configuration_time = Some(backup.snapshot_time);
    let configuration = latest_configuration(repository).await?;
    let has_kit = job.site.state.kit_exported;
    job.site.state = site_state(repository, &configuration);
    check_location(job, &configuration, has_kit);
    if let Some(problem) = standby.damage.map(|damage| damage.reason).or(standby.obstacle) {
        let tails = Box::pin(repository.journals()).await?.tails();
        let newest = tails.into_iter().rfind(|tail| tail.journal.anchor == backup.epoch);
        let interval = newest.map(|interval| interval.time);
        let omission =
            Omission { site: job.site.url.clone(), policy: backup.policy.clone(), backup: backup.epoch, interval };
        job.omit(omission, &format!("later changes were left out ({problem})"));
    }
    Box::pin(inherit_omissions(job, repository)).await?;
    let adoption = Box::pin(prepare_adoption(context, job, repository, Promoted::default(), &configuration)).await?;
    let behind = configuration.revision.0.saturating_sub(context.view().await?.revision().0);
    context.reserve_lins(job, behind.saturating_add(context.random_gap(SKIPPED_LINS))).await.map(|_| adoption)
}

/// Writes this cluster's owner object, which fences the former owner. Returns the new generation.
pub async fn adopt(context: &ImportContext, repository: &Repository) -> Result<Generation, RepoError> {
    repository.check_not_moved().await?;
    let newest = repository.head().map_or(Generation::default(), |head| head.writer.generation);
    repo::adopt(repository.site(), repository.id(), context.cluster, newest).await
}

/// Returns the upload checksum with which the repository was last written.
pub async fn saved_checksum(repository: &Repository) -> Result<Option<String>> {
    let saved = latest_configuration(repository).await?.sites;
    Ok(saved.into_iter().find(|site| site.repository == repository.id()).and_then(|site| site.settings.checksum))
}

/// Gives an S3 site that has no upload checksum of its own an earlier one.
pub fn inherit_checksum(site: &mut types::Site, earlier: Option<String>) {
    let provider = site.url.parse().ok().as_ref().and_then(site::Location::provider);
    if site.settings.checksum.is_none() && provider == Some(site::Provider::S3) {
        site.settings.checksum = earlier;
    }
}

/// Ends the job if the site rejects a request of the adoption as invalid, which it would do again.
pub fn end_if_misconfigured(error: ImportError) -> ImportError {
    match error {
        ImportError::Repository(RepoError::Site(error)) if error.kind() == ErrorKind::InvalidRequest => {
            ImportError::rejected(ErrorKind::InvalidRequest, error.explain().context("cannot adopt the repository"))
        }
        error => error,
    }
}

/// Ends the job if its credentials cannot write. The cluster is still empty, so another job can follow.
fn adoption_error(error: RepoError) -> ImportError {
    if error.kind() != ErrorKind::Denied {
        return error.into();
    }
    let problem = error.explain().context("cannot adopt the repository");
    ImportError::rejected(
        ErrorKind::Denied,
        problem.with_remedies([Remedy::give_write_credentials(), Remedy::rehearse_recovery()]),
    )
}

/// Returns what to do about a cluster that is not empty enough to be recovered.
pub fn recovery_advice() -> Problem {
    Text::from("recover into a new cluster").remedy(Remedy::restore_path())
}

/// Warns if the repository is not where its last owner had it. Without a kit for the new place, backups must wait for one.
fn check_location(job: &mut Job, configuration: &Configuration, has_kit: bool) {
    let place = |site: &types::Site| (site.url.clone(), site.settings.endpoint.clone(), site.settings.account.clone());
    let saved = configuration.sites.iter().find(|saved| saved.repository == job.site.repository);
    let Some(saved) = saved.filter(|saved| job.scope.adopts() && place(saved) != place(&job.site)) else { return };
    let endpoint = saved.settings.endpoint.as_ref().map(|endpoint| format!(" on {endpoint}")).unwrap_or_default();
    job.warn(format!(
        "the repository used to be at {}{endpoint}: if this is a copy, the old cluster is not fenced there, and \
         earlier recovery kits lead to the original, which gets no backups of this cluster",
        saved.url
    ));
    if !has_kit {
        job.site.state.kit_exported = false;
        let name = &saved.name;
        job.warn(Text::from("no backup starts until you export a new kit").remedy(Remedy::export_kit(name)));
    }
}

/// Drops the sources whose LINs may denote other files in the newest one
/// (docs/protocols/protection-repository.md#reverted-owner).
fn leave_out_divergent(job: &mut Job, configuration: &Configuration) {
    let repository = job.site.repository.to_string();
    let mut records = configure::saved_records::<DivergentBackups>(configuration);
    let Some((_, divergent)) = records.find(|(name, _)| *name == repository) else { return };
    let dropped = Vec::from_iter(job.sources.extract_if(.., |source| divergent.epochs.contains(&source.epoch)));
    for Source { policy, epoch, .. } in dropped {
        let reason = "the cluster was reverted to before this backup, so it cannot be merged with the later ones";
        job.omit(Omission { site: job.site.url.clone(), policy, backup: epoch, interval: None }, reason);
    }
}

/// Reports the files that the sources lack because they are backups of an incompletely restored cluster.
async fn inherit_omissions(job: &mut Job, repository: &Repository) -> Result<(), RepoError> {
    for (index, source) in job.sources.clone().into_iter().enumerate() {
        for omission in repository.omissions(repository.at(source.set, source.epoch)?.info()).await? {
            // The newest backup knows better about the other policies.
            if index == 0 || omission.policy == source.policy {
                job.omit(omission, "the later backups may lack files of it, which an earlier restore had left out");
            }
        }
    }
    Ok(())
}

fn warn_about_later_policies(job: &mut Job, latest: &[Source]) {
    for Source { policy, .. } in latest {
        if job.sources.iter().all(|source| source.policy != *policy) {
            job.warn(format!("the files of policy {policy:?} were not restored: it has no backup that old"));
        }
    }
}

/// Adds what the configuration knows about each source.
fn describe_sources(job: &mut Job, configuration: &Configuration) {
    let site = configuration.sites.iter().find(|site| site.repository == job.site.repository).map(|site| site.id);
    let mut warnings = Vec::new();
    for Source { policy, epoch, definition, .. } in &mut job.sources {
        let saved = configuration.policies.iter().find(|saved| saved.spec.name == *policy);
        let target = saved.zip(site).and_then(|(saved, site)| saved.target(site));
        match (saved, target) {
            (_, Some(target)) if target.base == Some(*epoch) => definition.clone_from(&target.base_definition),
            (Some(saved), _) => *definition = Some(saved.spec.definition.clone()),
            (None, _) => {
                warnings.push(format!("policy {policy:?} had been deleted: its files are as old as backup {epoch}"))
            }
        }
    }
    job.warn_all(warnings);
}

/// Returns unused names for what the adoption writes.
pub fn writer(context: &ImportContext, site: &types::Site) -> Writer {
    let SiteState { epoch, fence, .. } = site.state;
    // No process has this incarnation, and each attempt draws its own sequence number.
    let incarnation = Incarnation(0);
    let sequence = context.seed.u64() / 2;
    Writer { generation: site.generation, epoch, fence, node: context.node, incarnation, sequence }
}

/// Builds the commit that adopts the repository, and makes it the head of the job's site.
async fn prepare_adoption(
    context: &ImportContext,
    job: &mut Job,
    repository: &Repository,
    promoted: Promoted,
    configuration: &Configuration,
) -> Result<CommitTicket> {
    let writer = writer(context, &job.site);
    let time = context.view().await?.state_time();
    let mut commit = NewCommit::after(repository.head_state(), repository.id(), writer, CommitKind::Adopt, time);
    if job.standby().is_some() {
        commit.manifest.promotion = Some(job.site.generation);
    }
    // The next backups build on them.
    job.sources.iter().for_each(|source| commit.manifest.undelete(source.epoch));
    if !promoted.backups.is_empty() {
        let json = serde_json::to_vec(configuration).expect("the configuration serializes to JSON");
        let reference = repository.write_state(writer, &context.seed, &json).await?;
        for backup in promoted.backups {
            commit.add_numbered(BackupInfo { state: Some(reference), ..backup });
        }
        commit.manifest.runs.extend(promoted.runs);
    }
    let ticket = commit.prepare(repository.site(), repository.keys(), &context.seed).await?;
    job.commit = Some(ticket.commit.number);
    job.site.state.head = Some(ticket.commit.clone());
    Ok(ticket)
}

/// Uploads the commit that [`run`] has prepared.
pub async fn upload_adoption(job: &Job, ticket: &CommitTicket, repository: &Repository) -> Result<(), RepoError> {
    check_owner(job, repository).await?;
    Ok(repo::mirror::put(repository.site(), &ticket.commit.name, ticket.bytes.clone()).await?)
}

/// Fails if another owner has fenced the generation with which the job adopts the repository.
pub async fn check_owner(job: &Job, repository: &Repository) -> Result<(), RepoError> {
    repo::check_owner(repository.site(), repository.id(), job.site.generation).await
}

/// Fails unless the cluster is new. Restored inodes keep their LINs, so no trace of any other inode may exist.
pub fn check_empty(view: &View, advice: impl Into<Problem>) -> Result<()> {
    let contents = [
        (view.usage().inodes > 1 || view.has_deferred_work(), "files"),
        (!view.snapshots()?.is_empty(), "snapshots"),
        (!view.snapshot_schedules()?.is_empty(), "snapshot schedules"),
        (!view.sites()?.is_empty(), "sites"),
    ];
    let found: Vec<_> = contents.into_iter().filter_map(|(exists, what)| exists.then_some(what)).collect();
    if found.is_empty() {
        return Ok(());
    }
    Err(ImportError::conflict(
        advice.into().context(text!("the cluster is not empty (it has {})", Text::join(found, ", "))),
    ))
}

/// Returns the newest backup of each policy up to the time `until`, newest first. An older backup never silently
/// replaces a lost one.
pub fn choose_sources(repository: &Repository, until: Option<Timestamp>) -> Result<Vec<Source>> {
    let is_newest = |lost: &&repo::LostBackup| repository.head().is_none_or(|head| lost.number > head.number);
    if let Some(lost) = repository.lost().iter().find(is_newest) {
        return Err(lost.error().into());
    }
    // In the repository's order: a rebuild gives new epochs to old backups, and a wrong clock gives them late dates.
    let mut backups: Vec<_> = repository.backups().iter().collect();
    let mut policies = BTreeSet::new();
    backups.retain(|backup| until.is_none_or(|until| is_before(backup.snapshot_time, until)));
    backups.retain(|backup| policies.insert(&backup.policy));
    backups.sort_by_key(|backup| std::cmp::Reverse((backup.snapshot_time, backup.epoch)));
    let sources: Vec<_> = backups.into_iter().map(Source::of).collect();
    if sources.is_empty() {
        let when = if until.is_some() { " at or before that time" } else { "" };
        let has_deleted = repository.manifest().backups.len() > repository.backups().len();
        let message = Problem::from(text!("the repository has no backups to recover from{}", when))
            .with_remedies(until.map(|_| Remedy::list_repository()))
            .with_remedies(has_deleted.then(Remedy::use_deleted_backups))
            .remedy(Remedy::restore_unfinished_backup());
        return Err(ImportError::rejected(ErrorKind::NotFound, message));
    }
    Ok(sources)
}

/// Returns whether the last backup that was committed is a source. If it has been deleted, its rows may remain in any set,
/// and an incremental backup would inherit them.
pub fn has_last_backup(repository: &Repository, job: &Job) -> bool {
    let last = repository.manifest().last_backup;
    let backup = repository.backups().iter().find(|backup| Some(backup.number) == last);
    backup.is_some_and(|backup| job.sources.iter().any(|source| source.epoch == backup.epoch))
}

/// Reads the newest configuration that the sources saved. After a rebuild, that need not be the last one committed.
pub async fn read_configuration(repository: &Repository, sources: &[Source]) -> Result<Configuration, RepoError> {
    let is_source = |epoch| sources.iter().any(|source| source.epoch == epoch);
    let sources = repository.backups().iter().filter(|backup| is_source(backup.epoch));
    let states: Vec<_> = sources.filter_map(|backup| backup.state).collect();
    let name = || "the saved configuration".to_owned();
    let mut saved = Vec::<Configuration>::new();
    for state in states {
        let json = repository.read_state(state).await?;
        let malformed = |_| RepoError::Damaged { name: name(), reason: "malformed or of another release" };
        saved.push(serde_json::from_slice(&json).map_err(malformed)?);
    }
    let newest = saved.into_iter().max_by_key(|configuration| configuration.revision);
    newest.ok_or_else(|| RepoError::Missing { name: name(), needed_by: "a cluster recovery".to_owned() })
}

/// Reads the configuration that a recovery or a promotion restores.
///
/// A journal goes on while the next backup runs, so it can overtake that backup. The files then come from the backup before and
/// its journal, but the overtaken backup has the newer configuration.
pub async fn restored_configuration(repository: &Repository, job: &Job) -> Result<Configuration> {
    let mut sources = job.sources.clone();
    let replayed = Vec::from_iter(job.sources.iter().filter(|source| source.interval.is_some()));
    if !replayed.is_empty() {
        let newest = choose_sources(repository, job.scope.until())?;
        sources
            .extend(newest.into_iter().filter(|backup| replayed.iter().any(|source| source.policy == backup.policy)));
    }
    Ok(read_configuration(repository, &sources).await?)
}

/// Reads the configuration of the newest backups, whichever ones a job restores.
pub async fn latest_configuration(repository: &Repository) -> Result<Configuration> {
    Ok(read_configuration(repository, &choose_sources(repository, None)?).await?)
}

/// Returns the state in which this cluster continues the repository, with counters above all that are in use.
fn site_state(repository: &Repository, configuration: &Configuration) -> SiteState {
    let mut state = SiteState { kit_exported: true, ..SiteState::default() };
    let saved = configuration.sites.iter().filter(|site| site.repository == repository.id());
    let writers = repository.head().map(|head| (head.writer.epoch, head.writer.fence));
    for (epoch, fence) in saved.map(|site| (site.state.epoch, site.state.fence)).chain(writers) {
        (state.epoch, state.fence) = (state.epoch.max(epoch), state.fence.max(fence));
    }
    state.head = repository.head().map(|head| CommitReference { number: head.number, name: head.name().to_string() });
    state
}
