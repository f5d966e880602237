//! Moves a site to a copy of its repository (docs/protocols/protection-repository.md#moves).
//!
//! The durable steps, in order:
//!
//! 1. What the new place lacks is copied from the old one, first without and then under the maintenance lock, and verified.
//! 2. The new place gets the owner object of the next generation.
//! 3. Raft records the new place. Until then, the cluster and the old place are unchanged.
//! 4. The old place gets a pointer and the same owner object, and the new one a commit.
//!
//! After a crash the job starts again, or continues with step 4.

use std::collections::BTreeSet;
use std::time::Duration;

use auth::Keystore;
use control::StateError;
use control::hold::Cause;
use control::job::{JobError, JobKind, Progress};
use namespace::View;
use parking_lot::Mutex;
use repo::names::{COMMITS_PREFIX, KEYS_PREFIX, MIRROR_PREFIX, Name};
use repo::{CommitKind, Inventory, ObjectNumber, OwnerObject, RepoError, Repository};
use serde::{Deserialize, Serialize};
use site::settings::to_kit_url;
use site::{Config, Credentials, Site, SiteError};
use types::encoding::Feature;
use types::{Action, MaintenanceStep, SiteState};
use wire::{Failure, invalid_setting, v1};

use super::admin::expect_repository;
use super::maintenance::session::{ClaimedSite, Lock};
use super::maintenance::{Maintainer, MaintenanceError, tiered};
use super::revert::{ProbedStore, is_ahead};
use super::upkeep::SiteUpkeep;
use super::{SiteAdmin, SiteHistory, SiteSpace, Verification, site_credentials};
use crate::{Activity, BackupContext};

/// After this time without an answer, a place counts as unreachable.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a move waits for backups that have finished uploading to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_mins(10);
/// The damaged objects that a refusal names.
const NAMED_MAX: usize = 3;

/// The job that moves a site. Its records lack their state.
#[derive(Debug, Serialize, Deserialize)]
pub struct Move {
    from: types::Site,
    to: types::Site,
}

/// What moves need from their node.
pub struct Mover {
    /// Its access to sites.
    pub maintainer: Maintainer,
    /// Its credentials.
    pub keystore: Keystore,
}

impl SiteAdmin {
    /// Starts to move a site to the URL, settings and labels of `to`. The caller has shown the recovery kit.
    pub async fn start_move(&self, to: types::Site, credentials: Credentials) -> Result<v1::Job, Failure> {
        self.require(Feature::SiteMoves, "moving a site").await?;
        self.check_limit(&to.settings).await?;
        let from = types::Site { state: SiteState::default(), ..self.record(to.id).await? };
        if from.url == to.url && !to.settings.reroutes(&from.settings) {
            return Err(invalid_setting(format!("site {} is already at {}", from.name, from.url)));
        }
        if from.is_read_only() {
            return Err(refusal(&from, "this cluster has not adopted its repository").into());
        }
        if self.context().state.read(|view| Cause::MetadataReverted.is_held(&view)).await? {
            return Err(refusal(&from, "the metadata has been reverted: see `holdfast cluster holds`").into());
        }
        let types::Site { url, organization, location, settings, .. } = to;
        let credentials = self.store_credentials(&credentials, &Credentials::default()).await?;
        let generation = from.generation.next();
        let to = types::Site { url, organization, location, settings, credentials, generation, ..from.clone() };
        self.context().jobs().start(self.principal.clone(), &Move { from, to }).await
    }

    /// Fails unless the new `settings` of a site lead to the same store, and raises the alert about them. If the old route is dead,
    /// only a proxy can be replaced without a move, or anything while there are no moves.
    pub(super) async fn admit_route(
        &self,
        record: &types::Site,
        settings: &types::SiteSettings,
        new: &Site,
    ) -> Result<(), MaintenanceError> {
        let context = self.context();
        let compare = async {
            let old = context.repositories(&self.maintainer.options.impatient()).open_site(record).await.ok()?;
            new.is_same_store(&old, &context.seed.uuid().to_string()).await.ok()
        };
        let mut is_same = context.clock.timeout(CONTACT_TIMEOUT, Box::pin(compare)).await.ok().flatten();
        let keeps_address =
            (&settings.endpoint, &settings.account) == (&record.settings.endpoint, &record.settings.account);
        if is_same.is_none() && (keeps_address || !context.state.peek(|view| view.has_feature(Feature::SiteMoves))?) {
            check_lock(context, record, None, new).await?;
            let head = record.state.head.as_ref().map_or(KEYS_PREFIX, |head| head.name.as_str());
            is_same = Some(!new.list(head, None, 1).await?.is_empty());
        }
        if is_same != Some(true) {
            let command = format!("holdfast site move {} {} --kit FILE", record.name, record.url);
            return Err(refusal(
                record,
                format!("that is not known to be the same store: run `{command}` with the same options"),
            ));
        }
        Ok(SiteHistory::note_departure(context, record).await?)
    }
}

impl JobKind for Move {
    const NAME: &'static str = "move";
    const ACTION: Action = Action::MoveSite;

    type Context = Mover;
    type Report = v1::SiteMoveReport;

    fn subject(&self) -> String {
        self.from.name.clone()
    }

    /// A move that is refused has changed nothing, and one that is not has its own alerts.
    fn is_dry_run(&self) -> bool {
        true
    }

    async fn run(&self, mover: &Mover, progress: &Progress) -> Result<v1::SiteMoveReport, JobError> {
        let error = match Box::pin(self.attempt(mover, progress)).await {
            Ok(report) => return Ok(report),
            Err(error) => error,
        };
        let id = self.from.id;
        let current =
            mover.maintainer.context.state.read(move |view| view.site(id)).await.map_err(MaintenanceError::from)?;
        // Once the site has moved, the last step must not be given up.
        Err(if has_arrived(&current, &self.to) { JobError::Interrupted(error.to_string()) } else { error.into() })
    }
}

fn has_arrived(current: &types::Site, to: &types::Site) -> bool {
    (current.state.arrival, &current.url, current.credentials) == (to.generation, &to.url, to.credentials)
}

impl Move {
    /// Returns the IDs of the credentials that open moves need.
    pub(super) fn credentials(view: &View) -> Result<Vec<u64>, StateError> {
        let moves = control::job::open_values::<Self>(view, Self::NAME)?;
        Ok(moves.iter().flat_map(|job| [job.from.credentials, job.to.credentials]).flatten().collect())
    }

    async fn attempt(&self, mover: &Mover, progress: &Progress) -> Result<v1::SiteMoveReport, MaintenanceError> {
        let (Self { from, to }, maintainer) = (self, &mover.maintainer);
        let context = &maintainer.context;
        let keys = context.repositories(&maintainer.options).keys(from).await?;
        let (old, new) = futures::join!(Box::pin(mover.open(from)), Box::pin(mover.open(to)));
        let new =
            new.map_err(|error| refusal(from, format!("the new place needs a copy of its repository: {error}")))?;
        let new = Repository::with_keys(&new, to.repository, &keys);
        let report = Mutex::new(v1::SiteMoveReport { url: to.url.clone(), ..Default::default() });
        let attempt = Attempt { from, to, maintainer, context, old, new, progress, report, read: Mutex::default() };
        Box::pin(attempt.run()).await?;
        Ok(attempt.report.into_inner())
    }
}

impl Mover {
    /// Opens a place, whether or not the site is there now, and checks that it holds the repository.
    async fn open(&self, record: &types::Site) -> Result<Site, SiteError> {
        let Maintainer { context, options, .. } = &self.maintainer;
        let (keystore, owned, location) = (self.keystore.clone(), record.clone(), record.url.parse()?);
        site::settings::validate(&location, &record.settings)?;
        let load =
            move || Ok(Config { credentials: site_credentials(&keystore, &owned)?, settings: *owned.settings.clone() });
        let open = async {
            let site = runtime::blocking(move || Site::connect(&location, load)).await?;
            let site = context.sites.meter().count(&site, record.repository, Activity::Move);
            expect_repository(&context.repositories(&options.impatient()).with_retries(&site), record).await?;
            Ok(context.repositories(options).with_retries(&site))
        };
        let silent = |_| SiteError::Config(format!("{} did not respond within {CONTACT_TIMEOUT:?}", record.url));
        context.clock.timeout(CONTACT_TIMEOUT, Box::pin(open)).await.map_err(silent)?
    }
}

/// One attempt of a move.
struct Attempt<'a> {
    from: &'a types::Site,
    to: &'a types::Site,
    maintainer: &'a Maintainer,
    context: &'a BackupContext,
    /// The old place, which a complete copy can do without.
    old: Result<Site, SiteError>,
    new: Repository,
    progress: &'a Progress,
    report: Mutex<v1::SiteMoveReport>,
    /// The objects with tiered data that have been read at the new place.
    read: Mutex<BTreeSet<ObjectNumber>>,
}

impl Attempt<'_> {
    async fn run(&self) -> Result<(), MaintenanceError> {
        let current = self.record().await?;
        let (site, keys) = (self.new.site().clone(), self.new.keys().clone());
        let session = ClaimedSite::over(self.maintainer, current.clone(), site, keys);
        let mut held = None;
        if !has_arrived(&current, self.to) {
            Box::pin(self.check_history()).await?;
            check_lock(self.context, self.from, self.old.as_ref().ok(), self.new.site()).await?;
            Box::pin(self.complete(u64::MAX)).await?;
            let lock = session.lock().await?;
            if let Err(error) = Box::pin(self.switch(&lock)).await {
                lock.release(false).await?;
                return Err(error);
            }
            held = Some(lock);
        }
        SiteSpace::update(self.context, self.to.id, SiteSpace::forget_store).await;
        if let Err(error) = Box::pin(self.leave()).await {
            self.report.lock().warning = format!(
                "the old place may not say that the repository has moved ({error}): replace every recovery kit, and repoint \
                 every standby with `holdfast cluster follow`, or they will use outdated backups without warning; also check \
                 `holdfast repo key list` for passphrases that you have removed since the copy was made"
            );
        }
        if self.record().await?.state.head.is_some() {
            // The commit renews the lock, so that no block is tiered on the strength of a read at the old place.
            drop(held);
            Box::pin(self.maintainer.commit_unchanged(self.to.id, CommitKind::Adopt)).await?;
        } else if let Some(lock) = held {
            lock.release(false).await?;
        }
        Ok(())
    }

    async fn record(&self) -> Result<types::Site, StateError> {
        let id = self.from.id;
        self.context.state.read(move |view| view.site(id)).await
    }

    /// Fails unless this cluster owns both places, and the new one has no commit or passphrase of its own.
    async fn check_history(&self) -> Result<(), MaintenanceError> {
        let (new, id, keys) = (self.new.site(), self.new.id(), self.new.keys());
        let diverged = |cause| refusal(self.from, format!("the copy has diverged: {cause}; copy to an empty place"));
        if let Some(cluster) = self.rival(new).await? {
            return Err(diverged(format!("cluster {cluster} has adopted it")));
        }
        if let Ok(old) = &self.old {
            Repository::with_keys(old, id, keys).check_not_moved().await?;
            repo::check_owner(old, id, self.from.generation).await?;
            let current = key_objects(old).await?;
            if let Some(name) = key_objects(new).await?.difference(&current).next().filter(|_| !current.is_empty()) {
                let advice = format!("delete {name} and {MIRROR_PREFIX}{name} there");
                return Err(refusal(self.from, format!("the copy has a passphrase that has been removed: {advice}")));
            }
            if is_ahead(repo::newest_commit(old, id, keys).await?.as_deref(), &self.record().await?.state) {
                return Err(RepoError::Ahead { site: self.from.name.clone() }.into());
            }
        }
        let Some(newest) = repo::newest_commit(new, id, keys).await? else { return Ok(()) };
        let state = self.record().await?.state;
        let mut known = Vec::from_iter(state.head.iter().map(|head| head.name.clone()));
        if let Ok(old) = &self.old {
            known.extend(old.list(COMMITS_PREFIX, None, old.page_max()).await?.into_iter().map(|commit| commit.name));
        }
        let number = |name: &str| if let Ok(Name::Commit { number, .. }) = name.parse() { Some(number) } else { None };
        let is_fork = !known.contains(&newest) && known.iter().any(|name| number(name) == number(&newest));
        if is_fork || is_ahead(Some(&newest), &state) {
            return Err(diverged(format!("this cluster did not write its {newest}")));
        }
        Ok(())
    }

    /// Returns the cluster that has adopted a place, other than by an earlier attempt of this move.
    async fn rival(&self, site: &Site) -> Result<Option<types::ClusterId>, RepoError> {
        match repo::check_owner(site, self.new.id(), self.from.generation).await {
            Err(RepoError::Fenced { cluster, generation, .. }) => {
                Ok(((cluster, generation) != (self.context.cluster, self.to.generation)).then_some(cluster))
            }
            checked => checked.map(|()| None),
        }
    }

    async fn copy(&self) -> Result<(), MaintenanceError> {
        let Ok(old) = &self.old else { return Ok(()) };
        self.progress.begin_transfer("copying", 0);
        let count = |bytes: u64| {
            let mut report = self.report.lock();
            (report.objects_copied, report.bytes_copied) = (report.objects_copied + 1, report.bytes_copied + bytes);
            self.progress.set_bytes(report.bytes_copied);
        };
        self.new.complete_from(old, &count).await.map_err(|error| self.explain(error))
    }

    /// Completes the copy, and checks the size of every object. Reads tiered data, and `metadata_budget` bytes of tables.
    /// Losses that the site already had are accepted.
    async fn complete(&self, metadata_budget: u64) -> Result<(), MaintenanceError> {
        let view = self.context.state.latest().await?;
        let (head, known) = (view.site(self.from.id)?.state.head, Verification::of(&view, self.from)?);
        Box::pin(self.copy()).await?;
        self.progress.begin("verifying");
        let head = head.as_ref().map(|head| head.name.as_str());
        let inventory = Box::pin(Inventory::open(self.new.site(), self.new.id(), self.new.keys(), head)).await;
        let inventory = inventory.map_err(|error| self.explain(error))?;
        let (mut damage, _) = Box::pin(inventory.repair_metadata("", metadata_budget)).await?;
        damage.retain(|damage| !damage.has_intact_copy && !known.damaged_metadata.contains(&damage.to_string()));
        let mut lost = Box::pin(inventory.list_objects()).await.map_err(|error| self.explain(error))?.lost;
        lost.retain(|object, _| !known.lost.contains(object));
        damage.extend(lost.into_values());
        if damage.is_empty() {
            let mut objects = Box::pin(tiered::objects(view, self.from.id, &inventory)).await?;
            objects.retain(|object| !known.lost.contains(&object.number) && self.read.lock().insert(object.number));
            self.progress.begin_transfer("reading tiered data", objects.iter().map(|object| object.size).sum());
            let mut read = 0;
            for object in objects {
                damage.extend(inventory.read_object(&object).await?);
                read += object.size;
                self.progress.set_bytes(read);
            }
        }
        let named =
            Vec::from_iter(damage.iter().take(NAMED_MAX).map(|found| format!("{}: {}", found.name, found.reason)));
        if named.is_empty() {
            Ok(())
        } else {
            Err(self.incomplete(&format!("{}; {} in all", named.join("; "), damage.len())))
        }
    }

    fn explain(&self, error: RepoError) -> MaintenanceError {
        if error.is_damage() { self.incomplete(&error.to_string()) } else { error.into() }
    }

    fn incomplete(&self, what: &str) -> MaintenanceError {
        let advice = match &self.old {
            Ok(_) => "delete what is damaged in the copy, and thaw or heal (`holdfast repo verify`) what the old place cannot supply".to_owned(),
            Err(error) => format!("the old place cannot complete it ({error})"),
        };
        refusal(self.from, format!("the copy at {} is incomplete ({what}): {advice}", self.to.url))
    }

    /// Takes steps 1 to 3 under the lock, which stops prunes, tiering and new backups.
    async fn switch(&self, lock: &Lock<'_>) -> Result<(), MaintenanceError> {
        let Self { from, to, context, new, .. } = self;
        let probed = new.site().probe(&context.seed.uuid().to_string()).await?;
        Box::pin(lock.interrupt_jobs()).await?;
        let stopped = context.clock.timeout(COMMIT_TIMEOUT, Box::pin(lock.wait_for_jobs())).await;
        stopped.map_err(|_| refusal(from, "a backup is still committing: see `holdfast job list`"))??;
        Box::pin(self.complete(0)).await?;
        Box::pin(self.check_history()).await?;
        if (types::Site { state: SiteState::default(), ..self.record().await? }) != **from {
            return Err(refusal(from, "it was changed during the move: try again"));
        }
        let has_lock = check_lock(context, from, self.old.as_ref().ok(), new.site()).await?;
        self.claim(new, None).await?;
        SiteHistory::note_departure(context, from).await?;
        // What has been read or locked at the old place says nothing about the new one.
        let forget =
            |record: &mut Verification| (record.data_read, record.pass, record.accepts_presence) = (None, None, false);
        Verification::update(context, to, forget).await?;
        SiteUpkeep::update(&*context.state, to.id, |record| record.lock_cursor = None).await?;
        let step = MaintenanceStep::Move { fence: lock.writer().fence, to: Box::new((*to).clone()) };
        if self.maintainer.step(from.id, step).await?.arrival != to.generation {
            return Err(MaintenanceError::LockLost { site: from.name.clone() });
        }
        SiteHistory::note_object_lock(context, to.id, has_lock).await;
        Ok(ProbedStore::note(context, to, probed.conditional_create).await?)
    }

    /// Writes a pointer, and the owner object of the new generation, which fences every earlier writer.
    async fn claim(&self, place: &Repository, url: Option<&str>) -> Result<(), RepoError> {
        place.write_pointer(self.to.generation, url, &self.context.seed).await?;
        let owner = OwnerObject::new(place.id(), self.to.generation, self.context.cluster);
        Ok(repo::mirror::put(place.site(), &owner.name().to_string(), owner.encode()).await?)
    }

    /// Closes the old place, and fetches the last journal entries and withdrawals, whose writers take no lock.
    async fn leave(&self) -> Result<(), String> {
        let old = self.old.as_ref().map_err(ToString::to_string)?;
        if let Some(cluster) = self.rival(old).await.map_err(|error| error.to_string())? {
            return Err(format!("cluster {cluster} has just adopted it"));
        }
        let (old, url) =
            (Repository::with_keys(old, self.new.id(), self.new.keys()), to_kit_url(&self.to.url, &self.to.settings));
        let claimed = self.claim(&old, Some(&url)).await.map_err(|error| error.to_string());
        claimed.and(Box::pin(self.copy()).await.map_err(|error| error.to_string()))
    }
}

/// Returns the names of the key objects of which a place has either copy.
async fn key_objects(site: &Site) -> Result<BTreeSet<String>, SiteError> {
    let mut listed = Vec::new();
    for prefix in repo::mirror::names(KEYS_PREFIX) {
        listed.extend(site.list(&prefix, None, site.page_max()).await?);
    }
    let names = listed.iter().map(|object| object.name.trim_start_matches(MIRROR_PREFIX));
    Ok(names.filter(|name| name.parse::<Name>().is_ok()).map(str::to_owned).collect())
}

/// Fails if the Object Lock of `new` is weaker than the site's. Returns whether it has one.
async fn check_lock(
    context: &BackupContext,
    record: &types::Site,
    old: Option<&Site>,
    new: &Site,
) -> Result<bool, MaintenanceError> {
    let before = if let Some(old) = old { old.default_lock().await? } else { None };
    let after = new.default_lock().await?;
    let needed = match before {
        Some(before) if after.is_none_or(|after| after.mode < before.mode || after.period < before.period) => {
            format!(" of at least {} in {:?} mode", policy::exact_duration(before.period), before.mode)
        }
        None if after.is_none() && context.state.peek(|view| SiteHistory::of(&view, record.id))?.has_object_lock => {
            String::new()
        }
        _ => return Ok(after.is_some()),
    };
    Err(refusal(record, format!("the new place has a weaker Object Lock: give its bucket a default retention{needed}")))
}

fn refusal(site: &types::Site, reason: impl Into<String>) -> MaintenanceError {
    MaintenanceError::CannotMove { site: site.name.clone(), reason: reason.into() }
}
