//! Rebuilds a site from the others, history included (docs/protocols/protection-backups.md#independent-copies).
//!
//! The durable steps, in order:
//!
//! 1. If the site has lost all commits, Raft drops its head and bases, and the repository is created again with the
//!    same ID and keys.
//! 2. Under the maintenance lock, each backup that the site lacks is copied and committed, oldest first.
//!
//! A rebuild that is interrupted keeps the backups that it has committed, and the next one skips them.
//!
//! The private keys of the job's sources stay in the memory of the node that was asked
//! (docs/protocols/protection-repository.md#write-only-nodes), so no other node can continue it.

use std::collections::{BTreeMap, BTreeSet};

use control::StateError;
use control::job::{JobError, JobKind, NeedsSecret, Progress, Secrets};
use namespace::View;
use repo::names::BOOTSTRAP_NAME;
use repo::{
    Backup, BackupCopier, BackupInfo, Bootstrap, CommitKind, Fallback, Inventory, KeyObject, NewCommit, ObjectNumber,
    OwnerObject, RecoveryKit, RepoError, Repository, RunOptions, StateReference, Unlock, mirror,
};
use runtime::Tasks;
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy, Span, Text};
use types::{Action, Epoch, ErrorKind, MaintenanceStep, PolicyTarget, Principal, SetId, Site, SiteId, text};
use wire::v1::RebuildReport;
use wire::{ErrorCode, Failure, v1};

use crate::sites::maintenance::session::{ClaimedSite, Lock};
use crate::sites::maintenance::{Maintainer, MaintenanceError, Result, tiered};
use crate::sites::{Repositories, Verification};
use crate::verify::{ReadData, job_error};

/// The sets of copied backups are numbered from here, far above the revisions that number all others.
const FIRST_SET: u64 = 1 << 52;
/// Reasons for skipping a source or a backup that are reported.
const WARNINGS_MAX: usize = 20;

/// Another site, opened with its kit.
struct Source {
    name: String,
    repository: Repository,
}

/// A backup at another site, and that site's name.
type Candidate = (Backup, String);

/// The newest backup that this rebuild has copied for a policy.
struct Previous {
    source: Backup,
    set: SetId,
    epoch: Epoch,
}

struct Copying<'a> {
    lock: Lock<'a>,
    sources: Vec<Source>,
    lost: BTreeSet<ObjectNumber>,
    previous: BTreeMap<String, Previous>,
    progress: &'a Progress,
    /// The share of the total that the backups handled so far have, in bytes.
    bytes_done: u64,
    report: RebuildReport,
}

impl Maintainer {
    /// Copies to a site the backups of its policies that the sources in `keys` have and it lacks.
    /// Dropping the future is safe at any point.
    async fn rebuild(&self, site: SiteId, keys: RebuildKeys, progress: &Progress) -> Result<RebuildReport> {
        let read = move |view: View| Ok::<_, StateError>((view.site(site)?, view.sites()?));
        let (record, sites) = self.context.state.read(read).await?;
        let mut sources = Vec::new();
        let mut problems = Vec::new();
        for kit in keys.sources {
            let Some(other) = sites.iter().find(|other| other.repository == kit.repository) else { continue };
            match Box::pin(self.open_source(&record, other, kit)).await {
                Ok(repository) => sources.push(Source { name: other.name.clone(), repository }),
                Err(error) => {
                    problems.push(error.explain().context(text!("cannot copy from site {}", Span::site(&other.name))))
                }
            }
        }
        if sources.is_empty() {
            return Err(MaintenanceError::CannotRebuild { site: record.name, reason: Problem::join(problems, "; ") });
        }
        Box::pin(self.recreate(&record, keys.key_object)).await?;
        let session = Box::pin(ClaimedSite::open(self, site)).await?;
        let lock = session.lock().await?;
        let previous = BTreeMap::new();
        let report = RebuildReport::default();
        let mut rebuild = Copying { lock, sources, lost: BTreeSet::new(), previous, progress, bytes_done: 0, report };
        problems.into_iter().for_each(|problem| rebuild.skip(problem));
        let result = Box::pin(rebuild.run()).await;
        rebuild.lock.release(false).await?;
        Box::pin(tiered::update_addresses(&session)).await;
        result.map(|()| rebuild.report).map_err(|error| match error {
            MaintenanceError::UnexpectedHead { site } => {
                let reason = Text::from(
                    "it has lost only some of its commits: recall any files that are tiered to it, then \
             move its contents away, and try again",
                );
                MaintenanceError::CannotRebuild { site, reason: reason.remedy(Remedy::recall_files()) }
            }
            error => error,
        })
    }

    async fn open_source(&self, target: &Site, source: &Site, kit: RecoveryKit) -> Result<Repository> {
        let repositories = self.context.repositories(&self.options);
        if repositories.shares_storage(target, source).await {
            let reason = format!("it is on the same storage system as site {}", source.name);
            return Err(MaintenanceError::CannotRebuild { site: target.name.clone(), reason: reason.into() });
        }
        let opening = self.context.repositories(&self.options.impatient()).opening;
        let site = Repositories { opening, ..repositories }.open_site(source).await?;
        let repository = Box::pin(Repository::open_head(&site, Unlock::Kit(kit))).await?;
        match repository.lost().first() {
            Some(lost) if repository.backups().is_empty() => Err(lost.error().into()),
            _ => Ok(repository),
        }
    }

    /// Creates the repository again if it is lost. `record` must have been read before this lists the site.
    async fn recreate(&self, record: &Site, key: Option<KeyObject>) -> Result<()> {
        let id = record.repository;
        let cluster = self.context.cluster;
        let repositories = self.context.repositories(&self.options.impatient());
        let keys = repositories.keys(record).await?;
        let site = repositories.open_unchecked(record).await?;
        let has_bootstrap = match Box::pin(Bootstrap::new(id).confirm(&site)).await {
            Err(RepoError::Missing { .. }) => false,
            confirmed => confirmed.map(|()| true)?,
        };
        Box::pin(repo::check_owner(&site, id, record.generation)).await?;
        let has_commits = Box::pin(repo::newest_commit(&site, id, &keys)).await?.is_some();
        let is_lost = !has_commits && (record.state.head.is_some() || !has_bootstrap);
        if is_lost {
            let target = record.id;
            let mut policies = self.context.state.read(move |view| view.policies_at(target)).await?;
            policies.retain(|policy| policy.target.base.is_some());
            let note = |known: &mut Verification| {
                known.lost_policies.extend(policies.iter().map(|policy| policy.spec.name.clone()));
            };
            Box::pin(Verification::update(&self.context, record, note)).await?;
            self.step(record.id, MaintenanceStep::Reset).await?;
        }
        if let Some(key) = key.filter(|key| (key.repository(), key.data_public_key()) == (id, &keys.data_public)) {
            mirror::put(&site, &key.name(1, cluster).to_string(), key.encode()).await?;
        }
        if is_lost || !has_bootstrap {
            let owner = OwnerObject::new(id, record.generation, cluster);
            mirror::put(&site, &owner.name().to_string(), owner.encode()).await?;
            // Last, because it lets jobs use the site.
            mirror::put(&site, BOOTSTRAP_NAME, Bootstrap::new(id).encode()).await?;
        }
        Ok(())
    }
}

impl Copying<'_> {
    fn skip(&mut self, reason: Problem) {
        self.report.skipped += 1;
        if self.report.warnings.len() < WARNINGS_MAX {
            self.report.warnings.push(reason.or_code(ErrorCode::Damaged).into());
        }
    }

    async fn run(&mut self) -> Result<()> {
        self.progress.begin("waiting for backups");
        self.lock.wait_for_jobs().await?;
        self.progress.begin("comparing");
        let (inventory, policies) = Box::pin(self.inventory()).await?;
        let session @ ClaimedSite { record, .. } = self.lock.session;
        let site = record.id;
        self.lost = Verification::read(session.state(), record).await?.lost;
        self.lost.extend(Box::pin(inventory.list_objects(&repo::UploadDates::default())).await?.lost.into_keys());
        let damaged = Box::pin(self.damaged_backups()).await?;
        let missing = missing_backups(&self.sources, inventory.backups(), &damaged, &policies)?;
        let is_base = |epoch: &Epoch| policies.iter().any(|policy| policy.target.base == Some(*epoch));
        if damaged.iter().any(is_base) && !missing.is_empty() {
            session.maintainer.step(site, MaintenanceStep::DropBases).await?;
        }
        // An estimate: a backup whose predecessors have expired needs more than it once uploaded.
        let size =
            |copies: &Vec<Candidate>| copies.first().map_or(0, |(backup, _)| backup.info().totals.bytes_uploaded);
        self.progress.begin_transfer("copying", missing.iter().map(size).fold(0, u64::saturating_add));
        for candidates in missing {
            let bytes = size(&candidates);
            Box::pin(self.copy_any(candidates)).await?;
            self.bytes_done = self.bytes_done.saturating_add(bytes);
            self.progress.set_bytes(self.bytes_done);
        }
        let (inventory, _) = Box::pin(self.inventory()).await?;
        let view = self.lock.session.view().await?;
        let (_, blocks) = Box::pin(tiered::locate(view, site, &inventory, &self.lost)).await?;
        let copied: BTreeSet<String> = inventory.backups().iter().map(|backup| backup.policy.clone()).collect();
        let note = |known: &mut Verification| {
            known.missing_tiered_blocks = blocks;
            known.lost_policies.retain(|policy| !copied.contains(policy));
        };
        Box::pin(Verification::update(&session.maintainer.context, record, note)).await?;
        match blocks {
            0 => Ok(()),
            blocks => Err(MaintenanceError::TieredBlocksLost { site: record.name.clone(), blocks }),
        }
    }

    /// Returns the site's backups that have file data in lost objects.
    async fn damaged_backups(&self) -> Result<BTreeSet<Epoch>, RepoError> {
        let mut damaged = BTreeSet::new();
        if self.lost.is_empty() {
            return Ok(damaged);
        }
        let repository = Box::pin(self.lock.session.repository().list()).await?;
        for info in repository.backups() {
            let backup = repository.at(info.set, info.epoch)?;
            let mut extents = Box::pin(backup.extents()).await?;
            while let Some(row) = Box::pin(extents.next()).await? {
                let is_lost = row.extent.is_some_and(|extent| self.lost.contains(&extent.location.object));
                if is_lost && backup.inode(row.lin).await?.is_some() {
                    damaged.insert(info.epoch);
                    break;
                }
            }
        }
        Ok(damaged)
    }

    async fn inventory(&self) -> Result<(Inventory, Vec<PolicyTarget>)> {
        let (head, policies) = self.lock.session.head().await?;
        Ok((Inventory::at(self.lock.session.repository(), head), policies))
    }

    /// Copies a backup from the first of its sources that is intact.
    async fn copy_any(&mut self, candidates: Vec<Candidate>) -> Result<()> {
        let mut problems = Vec::new();
        for (source, site) in candidates {
            match Box::pin(self.copy(&source)).await {
                Ok(copy) => {
                    self.report.backups_copied += 1;
                    self.report.bytes_uploaded += copy.totals.bytes_uploaded;
                    return Ok(());
                }
                Err(MaintenanceError::Repository(error)) if error.is_damage() || error.archived_object().is_some() => {
                    let state = if error.is_damage() { "damaged" } else { "archived" };
                    let verify = error.is_damage().then(|| Remedy::verify_site(&site));
                    problems.push(error.explain().with_remedies(verify).context(text!(
                        "cannot copy backup {} of site {}, because it is {} there",
                        Span::value(source.info().epoch),
                        Span::site(site),
                        state
                    )));
                }
                Err(error) => return Err(error),
            }
        }
        self.skip(Problem::join(problems, "; "));
        Ok(())
    }

    async fn copy(&mut self, source: &Backup) -> Result<BackupInfo> {
        let epoch = self.lock.next_epoch().await?;
        let (existing, policies) = Box::pin(self.inventory()).await?;
        let context = self.lock.session.resources();
        let previous = self.previous.get(&source.info().policy);
        let set = previous.map_or(SetId(FIRST_SET + epoch.0), |previous| previous.set);
        let base = previous.map(|previous| previous.epoch);
        let before = previous.map(|previous| &previous.source);
        let fallbacks: Vec<_> = self.sources.iter().map(|other| Fallback::new(&other.repository)).collect();
        let objects = self.lock.session.maintainer.object_options(&policies);
        let share = source.info().totals.bytes_uploaded;
        let uploaded = &|bytes: u64| self.progress.set_bytes(self.bytes_done.saturating_add(bytes.min(share)));
        let copier =
            BackupCopier { uploaded, context, existing: &existing, lost: &self.lost, fallbacks: &fallbacks, objects };
        let copied = Box::pin(copier.copy(source, before, set, self.lock.writer())).await?;
        let state = Box::pin(self.copy_configuration(source)).await?;
        let compact = repo::compact(context, self.lock.writer(), existing.runs().to_vec(), RunOptions::default());
        let runs = [Box::pin(compact).await?, copied.runs].concat();
        let copy = BackupInfo { epoch, set, base, totals: copied.totals, state, ..source.info().clone() };
        let add = |commit: &mut NewCommit<'_>, policies: &[PolicyTarget]| {
            commit.manifest.runs.clone_from(&runs);
            add_in_order(commit, copy.clone(), policies);
            Ok(())
        };
        Box::pin(self.lock.commit(CommitKind::Backup, &add)).await?;
        self.previous.insert(copy.policy.clone(), Previous { source: source.clone(), set, epoch });
        Ok(copy)
    }

    async fn copy_configuration(&self, source: &Backup) -> Result<Option<StateReference>, RepoError> {
        let from = self.sources.iter().find(|other| other.repository.keys().data_public == source.keys().data_public);
        let (Some(Source { repository: from, .. }), Some(state)) = (from, source.info().state) else { return Ok(None) };
        let plain = from.read_state(state).await?;
        let to = self.lock.session.repository();
        let seed = &self.lock.session.maintainer.context.seed;
        let plain = crate::Configuration::reseal(&plain, from, &to, seed).unwrap_or(plain);
        to.write_state(self.lock.writer(), seed, &plain).await.map(Some)
    }
}

/// Returns the backups of `policies` that are not `present` or are `damaged`, oldest first, each with its sources, the
/// best first. A damaged backup is replaced only by a copy that lacks no further files.
fn missing_backups(
    sources: &[Source],
    present: &[BackupInfo],
    damaged: &BTreeSet<Epoch>,
    policies: &[PolicyTarget],
) -> Result<Vec<Vec<Candidate>>, RepoError> {
    let mut own = BTreeMap::<_, Vec<&BackupInfo>>::new();
    for backup in present {
        own.entry(backup.origin.map(|origin| origin.uuid)).or_default().push(backup);
    }
    let is_wanted = |copy: &BackupInfo| {
        let mut own = own.get(&copy.origin.map(|origin| origin.uuid)).into_iter().flatten();
        own.all(|own| damaged.contains(&own.epoch) && copy.unreadable.is_subset(&own.unreadable))
    };
    let mut missing = BTreeMap::<_, Vec<Candidate>>::new();
    for Source { name, repository } in sources {
        for backup in repository.backups() {
            let Some(origin) = backup.origin.filter(|_| is_wanted(backup)) else { continue };
            if policies.iter().any(|policy| policy.spec.name == backup.policy) {
                let candidates = missing.entry((backup.snapshot_time, origin.snapshot, origin.uuid)).or_default();
                candidates.push((repository.at(backup.set, backup.epoch)?, name.clone()));
                candidates.sort_by_key(|(backup, _)| backup.info().unreadable.len());
            }
        }
    }
    Ok(missing.into_values().collect())
}

/// Adds a backup at the place of its snapshot's time. It replaces a damaged copy, unless a job may build on that.
fn add_in_order(commit: &mut NewCommit<'_>, mut backup: BackupInfo, policies: &[PolicyTarget]) {
    let backups = &mut commit.manifest.backups;
    backup.held |= backups.iter().any(|old| old.held && old.has_same_origin(&backup));
    let is_base = |epoch| policies.iter().any(|policy| policy.target.base == Some(epoch));
    backups.retain(|old| !old.has_same_origin(&backup) || is_base(old.epoch));
    let later = backups.iter().position(|old| old.snapshot_time > backup.snapshot_time);
    commit.add_backup(backup);
    if let Some(later) = later.and_then(|index| commit.manifest.backups.get_mut(index..)) {
        later.rotate_right(1);
    }
}

/// Copies to a site the backups that it lacks, and then verifies it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rebuild {
    site: SiteId,
    site_name: String,
    /// Identifies its [`RebuildKeys`].
    keys: u64,
}

/// The secrets that a rebuild needs.
#[derive(Clone)]
pub struct RebuildKeys {
    /// The kits of the sites to copy from.
    pub sources: Vec<RecoveryKit>,
    /// Replaces the site's key objects if they are lost.
    pub key_object: Option<KeyObject>,
}

/// Starts and runs the rebuilds of one node.
#[derive(Clone)]
pub struct Rebuilder {
    pub(crate) maintainer: Maintainer,
    pub(crate) keys: Secrets<Rebuild>,
}

impl Rebuilder {
    /// Starts a job, and a task in `tasks` that holds its keys until it has ended.
    pub async fn start(
        &self,
        principal: Principal,
        site: Site,
        keys: RebuildKeys,
        tasks: &Tasks,
    ) -> Result<v1::Job, Failure> {
        let context = &self.maintainer.context;
        let rebuild = Rebuild { site: site.id, site_name: site.name, keys: context.seed.u64() };
        self.keys.start(context.jobs(), principal, &rebuild, keys, tasks).await
    }
}

impl NeedsSecret for Rebuild {
    type Secret = RebuildKeys;

    fn secret_id(&self) -> u64 {
        self.keys
    }
}

impl JobKind for Rebuild {
    const NAME: &'static str = "rebuild";
    const ACTION: Action = Action::RebuildSite;

    type Context = Rebuilder;
    type Report = RebuildReport;

    fn subject(&self) -> String {
        self.site_name.clone()
    }

    fn is_partial(report: &RebuildReport) -> bool {
        report.skipped > 0 || report.damaged_objects > 0
    }

    async fn run(&self, rebuilder: &Rebuilder, progress: &Progress) -> Result<RebuildReport, JobError> {
        let Some(keys) = rebuilder.keys.of(self).as_deref().cloned() else {
            let message = "the keys of the other sites were lost with the node that had them: start the \
             rebuild again, which keeps the backups that have been copied";
            return Err(JobError::Failed(Failure::new(ErrorKind::Conflict, ErrorCode::NoGrant, message)));
        };
        let report = Box::pin(rebuilder.maintainer.rebuild(self.site, keys, progress)).await?;
        // This also replaces what the cluster knows about the site's old contents.
        let verified =
            Box::pin(rebuilder.maintainer.verify(self.site, ReadData::Bytes(0), progress)).await.map_err(job_error)?;
        let damaged_objects = verified.findings.iter().filter(|found| !found.healed).count() as u64;
        Ok(RebuildReport { damaged_objects, ..report })
    }
}
