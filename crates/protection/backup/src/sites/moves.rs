//! Moves a site to a copy of its repository (docs/protocols/protection-repository.md#moves).
//!
//! The durable steps, in order:
//!
//! 1. What the new place lacks is copied from the old one, first without and then under the maintenance lock, and verified.
//! 2. The new place gets the owner object of the next generation.
//! 3. Raft records the new place. Until then, the cluster and the old place are unchanged.
//! 4. The old place gets a pointer and the same owner object, and the new one a commit.
//!
//! After a crash the job starts again, or continues with step 4. So does a repeated move, until that step has succeeded.

use std::collections::BTreeSet;
use std::time::Duration;

use auth::Keystore;
use control::hold::Cause;
use control::job::{JobError, JobKind, Progress};
use control::{By, StateError};
use namespace::View;
use parking_lot::Mutex;
use repo::mirror::Damage;
use repo::names::{COMMITS_PREFIX, KEYS_PREFIX, MIRROR_PREFIX, Name};
use repo::{CommitKind, Inventory, ObjectNumber, Opened, OwnerObject, RepoError, Repository, UploadDates};
use serde::{Deserialize, Serialize};
use site::settings::to_kit_url;
use site::{Credentials, Site, SiteError};
use types::problem::{Problem, Remedy, Span, Text};
use types::{Action, CommitReference, MaintenanceStep, SiteId, SiteSettings, SiteState, text};
use wire::{Failure, invalid_setting, v1};

use super::admin::{check_limit, connect, expect_repository};
use super::bandwidth::with_limit_of;
use super::maintenance::session::{ClaimedSite, Lock};
use super::maintenance::{Maintainer, MaintenanceError, Result, tiered};
use super::revert::{ProbedStore, is_ahead};
use super::{SiteAdmin, SiteHead, SiteHistory, SiteSpace, Verification, site_credentials};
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
    /// Whether to give up the commits that neither place can supply.
    accepts_older: bool,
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
    pub async fn start_move(
        &self,
        to: types::Site,
        credentials: Credentials,
        accepts_older: bool,
    ) -> Result<v1::Job, Failure> {
        let view = self.context().state.latest().await?;
        check_limit(&to.settings)?;
        let mut from = self.record(to.id).await?;
        let arrival = std::mem::take(&mut from.state).arrival;
        let is_repeated = is_same_place(&from, &to) && !accepts_older;
        if is_repeated && place_without_pointer(&view, to.id)?.is_none() {
            return Err(invalid_setting(format!("site {} is already at {}", from.name, from.url)));
        }
        if from.is_read_only() {
            return Err(refusal(&from, "this cluster has not adopted its repository").into());
        }
        if self.context().state.read(|view| Cause::MetadataReverted.is_held(&view)).await? {
            return Err(
                refusal(&from, Text::from("the metadata has been reverted").remedy(Remedy::list_holds())).into()
            );
        }
        let types::Site { url, organization, location, settings, .. } = to;
        let credentials = self.store_credentials(&credentials, &Credentials::default()).await?;
        let generation = if is_repeated { arrival } else { from.generation.next() };
        let to = types::Site { url, organization, location, settings, credentials, generation, ..from.clone() };
        self.context().jobs().start(self.principal.clone(), &Move { from, to, accepts_older }).await
    }

    /// Fails unless the new `settings` of a site lead to the same store, and raises the alert about them. If the old route is dead,
    /// only a proxy can be replaced without a move.
    pub(super) async fn admit_route(&self, record: &types::Site, settings: &SiteSettings, new: &Site) -> Result<()> {
        let context = self.context();
        let compare = async {
            let old = context.repositories(&self.maintainer.options.impatient()).open_site(record).await.ok()?;
            new.is_same_store(&old, &context.seed.uuid().to_string()).await.ok()
        };
        let mut is_same = context.clock.timeout(CONTACT_TIMEOUT, Box::pin(compare)).await.ok().flatten();
        let keeps_address =
            (&settings.endpoint, &settings.account) == (&record.settings.endpoint, &record.settings.account);
        if is_same.is_none() && keeps_address {
            check_lock(context, record, None, new).await?;
            let head = record.state.head.as_ref().map_or(KEYS_PREFIX, |head| head.name.as_str());
            is_same = Some(!new.list(head, None, 1).await?.is_empty());
        }
        if is_same != Some(true) {
            let remedy = Remedy::move_site(&record.name, &record.url);
            return Err(refusal(record, Text::from("that is not known to be the same store").remedy(remedy)));
        }
        Ok(SiteHistory::note_departure(context, record, false).await?)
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
    fn is_quiet(&self) -> bool {
        true
    }

    async fn run(&self, mover: &Mover, progress: &Progress) -> Result<v1::SiteMoveReport, JobError> {
        match Box::pin(self.attempt(mover, progress)).await {
            // Once the site has moved, the last step must not be given up.
            Err(error) if self.has_arrived(&mover.record(self.to.id).await?) => {
                Err(JobError::Interrupted(error.to_string()))
            }
            result => Ok(result?),
        }
    }
}

fn is_same_place(one: &types::Site, other: &types::Site) -> bool {
    one.url == other.url && !one.settings.reroutes(&other.settings)
}

/// Returns the place that a site has left, unless step 4 has succeeded.
fn place_without_pointer(view: &View, site: SiteId) -> Result<Option<Box<types::Site>>, StateError> {
    let arrival = view.site(site)?.state.arrival;
    Ok(SiteHistory::of(view, site)?.left.filter(|left| left.generation < arrival))
}

impl Move {
    /// Returns the IDs of the credentials that unfinished moves need.
    pub(super) fn credentials(view: &View) -> Result<Vec<u64>, StateError> {
        let moves = control::job::open_values::<Self>(view, Self::NAME)?;
        let mut ids = Vec::from_iter(moves.iter().flat_map(|job| [job.from.credentials, job.to.credentials]).flatten());
        for site in view.sites()? {
            ids.extend(place_without_pointer(view, site.id)?.and_then(|left| left.credentials));
        }
        Ok(ids)
    }

    fn has_arrived(&self, current: &types::Site) -> bool {
        current.state.arrival == self.to.generation && is_same_place(current, &self.to)
    }

    async fn attempt(&self, mover: &Mover, progress: &Progress) -> Result<v1::SiteMoveReport> {
        let Self { from, to, .. } = self;
        let (old, new) = futures::join!(Box::pin(mover.open(from)), Box::pin(mover.open(to)));
        let new = new
            .map_err(|error| refusal(from, error.explain().context("the new place needs a copy of its repository")))?;
        let report = Mutex::new(v1::SiteMoveReport { url: to.url.clone(), ..Default::default() });
        let attempt = Attempt { job: self, mover, old, new, progress, report, read: Mutex::default() };
        Box::pin(attempt.run()).await?;
        Ok(attempt.report.into_inner())
    }
}

impl Mover {
    async fn record(&self, id: SiteId) -> Result<types::Site> {
        Ok(self.maintainer.context.state.read(move |view| view.site(id)).await?)
    }

    /// Opens a place, whether or not the site is there now, and checks that it holds the repository.
    async fn open(&self, record: &types::Site) -> Result<Repository<Opened>> {
        let Maintainer { context, options, .. } = &self.maintainer.clone().doing(Activity::Move);
        let keystore = self.keystore.clone();
        let owned = record.clone();
        let open = async {
            let site = connect(record, runtime::blocking(move || site_credentials(&keystore, &owned)).await?).await?;
            let site = context.sites.meter().count(&site, record.repository, Activity::Move);
            expect_repository(&context.repositories(&options.impatient()).with_retries(&site), record).await?;
            let site = context.limited(context.repositories(options).with_retries(&site), record.id);
            Ok(Repository::with_keys(&site, record.repository, &context.repositories(options).keys(record).await?))
        };
        let silent = |_| SiteError::config(format!("{} did not respond within {CONTACT_TIMEOUT:?}", record.url));
        context.clock.timeout(CONTACT_TIMEOUT, Box::pin(open)).await.map_err(silent)?
    }
}

/// One attempt of a move.
struct Attempt<'a> {
    job: &'a Move,
    mover: &'a Mover,
    /// The old place, which a complete copy can do without.
    old: Result<Repository<Opened>>,
    new: Repository<Opened>,
    progress: &'a Progress,
    report: Mutex<v1::SiteMoveReport>,
    /// The objects with tiered data that have been read at the new place.
    read: Mutex<BTreeSet<ObjectNumber>>,
}

impl Attempt<'_> {
    async fn run(&self) -> Result<()> {
        let maintainer @ Maintainer { context, .. } = &self.mover.maintainer;
        let id = self.job.to.id;
        let current = self.mover.record(id).await?;
        let session = ClaimedSite::over(maintainer, current, self.new.site().clone(), self.new.keys().clone());
        let mut held = None;
        if !self.job.has_arrived(&session.record) {
            Box::pin(self.check()).await?;
            Box::pin(self.complete(u64::MAX)).await?;
            let lock = session.lock().await?;
            if let Err(error) = Box::pin(self.switch(&lock)).await {
                lock.release(false).await?;
                return Err(error);
            }
            held = Some(lock);
        }
        SiteSpace::update(context, id, SiteSpace::forget_store).await;
        let left = Box::pin(self.leave()).await;
        if self.mover.record(id).await?.state.head.is_some() {
            // The commit renews the lock, so that no block is tiered on the strength of a read at the old place.
            drop(held);
            Box::pin(maintainer.commit_unchanged(id, CommitKind::Adopt)).await?;
        } else if let Some(lock) = held {
            lock.release(false).await?;
        }
        Box::pin(tiered::update_addresses(&session)).await;
        let finish = |record: &mut SiteHistory| record.left = None;
        let Err(error) = left else {
            return Ok(Box::pin(context.state.update(&id.to_string(), By::NODE, finish)).await?);
        };
        let text = text!(
            "the old place may not say that the repository has moved ({}): repeat the move if it \
             returns; replace every recovery kit, and give the new one to every standby, or they \
             will use outdated backups without warning",
            Span::detail(error)
        );
        let remedies = [Remedy::export_kit(&self.job.to.name), Remedy::list_passphrases()];
        self.report.lock().warning = Some(wire::ErrorCode::SiteMoved.problem(text).with_remedies(remedies).into());
        Ok(())
    }

    /// Fails unless the site is unchanged but for its limit, this cluster owns both places, and the new one has no commit or
    /// passphrase of its own, and no weaker Object Lock. Returns whether it has one.
    async fn check(&self) -> Result<bool> {
        let Self { job: Move { from, .. }, mover, new, .. } = self;
        let current = mover.record(from.id).await?;
        let settings = with_limit_of(&current.settings, &from.settings);
        if (types::Site { state: SiteState::default(), settings, ..current }) != *from {
            return Err(refusal(from, "it was changed during the move: try again"));
        }
        let diverged = |cause| refusal(from, format!("the copy has diverged: {cause}; copy to an empty place"));
        match self.check_owner(new, from).await {
            Err(RepoError::Fenced { cluster, .. }) => {
                return Err(diverged(format!("cluster {cluster} has adopted it")));
            }
            checked => checked?,
        }
        let newest = repo::newest_commit(new.site(), new.id(), new.keys()).await?;
        let state = mover.record(from.id).await?.state;
        let mut known = Vec::from_iter(state.head.iter().map(|head| head.name.clone()));
        if let Ok(old) = &self.old {
            Box::pin(self.check_old_place(old)).await?;
            let commits = old.site().list(COMMITS_PREFIX, None, old.site().page_max()).await?;
            known.extend(commits.into_iter().map(|commit| commit.name));
        }
        let is_fork = |name: &String| !known.contains(name) && known.iter().any(|own| number(own) == number(name));
        if let Some(name) = newest.filter(|name| is_fork(name) || is_ahead(Some(name), &state)) {
            return Err(diverged(format!("this cluster did not write its {name}")));
        }
        check_lock(&mover.maintainer.context, from, self.old.as_ref().ok().map(Repository::site), new.site()).await
    }

    async fn check_old_place(&self, old: &Repository<Opened>) -> Result<()> {
        let from = &self.job.from;
        // Without a later owner, a pointer has only been copied here.
        if repo::check_owner(old.site(), old.id(), from.generation).await.is_err() {
            old.check_not_moved().await?;
            self.check_owner(old, from).await?;
        }
        let current = key_objects(old.site()).await?;
        let copied = key_objects(self.new.site()).await?;
        if let Some(name) = copied.difference(&current).next().filter(|_| !current.is_empty()) {
            let advice = format!("delete {name} and {MIRROR_PREFIX}{name} there");
            return Err(refusal(from, format!("the copy has a passphrase that has been removed: {advice}")));
        }
        SiteHead::new(&*self.mover.maintainer.context.state, from, old.site(), old.keys()).check_known().await
    }

    /// Fails if a place has been adopted since `record`, other than by an earlier attempt of this move.
    async fn check_owner(&self, place: &Repository<Opened>, record: &types::Site) -> Result<(), RepoError> {
        let own = (self.mover.maintainer.context.cluster, self.job.to.generation);
        match repo::check_owner(place.site(), place.id(), record.generation).await {
            Err(RepoError::Fenced { cluster, generation, .. }) if (cluster, generation) == own => Ok(()),
            checked => checked,
        }
    }

    async fn copy(&self) -> Result<()> {
        let Ok(old) = &self.old else { return Ok(()) };
        self.progress.begin_transfer("copying", 0);
        let count = |bytes: u64| {
            let mut report = self.report.lock();
            (report.objects_copied, report.bytes_copied) = (report.objects_copied + 1, report.bytes_copied + bytes);
            self.progress.set_bytes(report.bytes_copied);
        };
        self.new.complete_from(old.site(), &count).await.map_err(|error| self.explain(error))
    }

    /// Completes the copy, and checks the size of every object. Reads tiered data, and `metadata_budget` bytes of tables.
    /// Losses that the site already had are accepted. Returns the copy's head if that is older than the site's.
    async fn complete(&self, metadata_budget: u64) -> Result<Option<CommitReference>> {
        let Self { job: Move { from, accepts_older, .. }, mover, new, .. } = self;
        let view = mover.maintainer.context.state.latest().await?;
        let head = view.site(from.id)?.state.head;
        let known = Verification::of(&view, from)?;
        Box::pin(self.copy()).await?;
        self.progress.begin("verifying");
        let newest = repo::newest_commit(new.site(), new.id(), new.keys()).await?;
        let newest = newest.and_then(|name| Some(CommitReference { number: number(&name)?, name }));
        let older = newest.filter(|newest| head.as_ref().is_some_and(|head| newest.number < head.number));
        if older.is_some() && !accepts_older {
            return Err(self.incomplete_unless("it lacks the newest commits", Some(Remedy::accept_older_copy())));
        }
        let head = older.as_ref().or(head.as_ref()).map(|head| head.name.as_str());
        let inventory = Box::pin(Inventory::open(new.site(), new.id(), new.keys(), head)).await;
        let inventory = inventory.map_err(|error| self.explain(error))?;
        // The dates of a copy say nothing about its contents.
        let dates = UploadDates::default();
        let mut damage = Box::pin(inventory.repair_metadata("", metadata_budget, &dates)).await?.damage;
        damage.retain(|damage| !damage.has_intact_copy && !known.damaged_metadata.contains(&damage.to_string()));
        let mut lost = Box::pin(inventory.list_objects(&dates)).await.map_err(|error| self.explain(error))?.lost;
        lost.retain(|object, _| !known.lost.contains(object));
        damage.extend(lost.into_values());
        self.refuse_damage(&damage)?;
        let (objects, missing) = Box::pin(tiered::locate(view, from.id, &inventory, &BTreeSet::new())).await?;
        if older.is_some() && missing > known.missing_tiered_blocks {
            let text = text!(
                "the copy lacks tiered blocks ({}): recall the files, and delete those that cannot \
             be read, with their snapshots",
                Span::value(missing)
            );
            return Err(refusal(from, text.remedy(Remedy::recall_files())));
        }
        let mut unread = Vec::new();
        for (number, location) in objects {
            if !known.lost.contains(&number) && self.read.lock().insert(number) {
                unread.extend(inventory.address(location).await?.map(|address| address.object));
            }
        }
        self.progress.begin_transfer("reading tiered data", unread.iter().map(|object| object.size).sum());
        let mut read = 0;
        for object in unread {
            damage.extend(inventory.read_object(&object).await?);
            read += object.size;
            self.progress.set_bytes(read);
        }
        self.refuse_damage(&damage).map(|()| older)
    }

    fn refuse_damage(&self, damage: &[Damage]) -> Result<()> {
        let named = damage.iter().take(NAMED_MAX).map(|found| format!("{}: {}", found.name, found.reason));
        let named = Vec::from_iter(named).join("; ");
        if named.is_empty() { Ok(()) } else { Err(self.incomplete(&format!("{named}; {} in all", damage.len()))) }
    }

    fn explain(&self, error: RepoError) -> MaintenanceError {
        if error.is_damage() { self.incomplete(&error.to_string()) } else { error.into() }
    }

    fn incomplete(&self, what: &str) -> MaintenanceError {
        self.incomplete_unless(what, None)
    }

    /// Like [`Self::incomplete`], with a remedy that accepts the copy as it is.
    fn incomplete_unless(&self, what: &str, acceptance: Option<Remedy>) -> MaintenanceError {
        let advice = match &self.old {
            Ok(_) => {
                Text::from("delete what is damaged in the copy, and thaw or heal what the old place cannot supply")
                    .remedy(Remedy::verify_site(&self.job.from.name))
            }
            Err(error) => text!("the old place cannot complete it ({})", Span::detail(error)).into(),
        };
        let problem = advice.context(text!(
            "the copy at {} is incomplete ({})",
            Span::address(&self.job.to.url),
            Span::detail(what)
        ));
        refusal(&self.job.from, problem.with_remedies(acceptance))
    }

    /// Takes steps 1 to 3 under the lock, which stops prunes, tiering and new backups.
    async fn switch(&self, lock: &Lock<'_>) -> Result<()> {
        let Self { job: Move { from, to, .. }, mover, new, .. } = self;
        let context = &mover.maintainer.context;
        let probed = new.site().probe(&context.seed.uuid().to_string()).await?;
        Box::pin(lock.interrupt_jobs()).await?;
        let stopped = context.clock.timeout(COMMIT_TIMEOUT, Box::pin(lock.wait_for_jobs())).await;
        stopped
            .map_err(|_| refusal(from, Text::from("a backup is still committing").remedy(Remedy::list_jobs())))??;
        let older_head = Box::pin(self.complete(0)).await?;
        self.report.lock().was_older = older_head.is_some();
        let has_lock = Box::pin(self.check()).await?;
        self.claim(new, None).await?;
        SiteHistory::note_departure(context, from, !is_same_place(from, to)).await?;
        // What has been read at the old place says nothing about the new one.
        let forget = |record: &mut Verification| {
            (record.data_read, record.pass, record.accepts_presence) = (None, None, false);
        };
        Verification::update(context, to, forget).await?;
        let current = mover.record(from.id).await?.settings;
        let settings = with_limit_of(&to.settings, if current == from.settings { &to.settings } else { &current });
        let moved = Box::new(types::Site { settings, ..to.clone() });
        let step = MaintenanceStep::Move { fence: lock.writer().fence, to: moved, older_head };
        if mover.maintainer.step(from.id, step).await?.arrival != to.generation {
            return Err(MaintenanceError::LockLost { site: from.name.clone() });
        }
        SiteHistory::note_object_lock(context, to.id, has_lock).await;
        Ok(ProbedStore::note(context, to, probed.conditional_create).await?)
    }

    /// Writes a pointer, and the owner object of the new generation, which fences every earlier writer.
    async fn claim(&self, place: &Repository<Opened>, url: Option<&str>) -> Result<(), RepoError> {
        let BackupContext { seed, cluster, .. } = &self.mover.maintainer.context;
        place.write_pointer(self.job.to.generation, url, seed).await?;
        let owner = OwnerObject::new(place.id(), self.job.to.generation, *cluster);
        Ok(repo::mirror::put(place.site(), &owner.name().to_string(), owner.encode()).await?)
    }

    /// Closes the old place, and fetches the last journal entries and withdrawals, whose writers take no lock.
    async fn leave(&self) -> Result<()> {
        let Move { from, to, accepts_older } = self.job;
        let view = self.mover.maintainer.context.state.latest().await?;
        let Some(left) = place_without_pointer(&view, to.id)? else { return Ok(()) };
        let old = Box::pin(self.mover.open(&left)).await?;
        self.check_owner(&old, &left).await?;
        let claimed = self.claim(&old, Some(&to_kit_url(&to.url, &to.settings))).await;
        // A later job would bring back what has been deleted or given up since.
        if *left == *from && !accepts_older {
            Box::pin(self.copy()).await?;
        }
        Ok(claimed?)
    }
}

fn number(commit: &str) -> Option<u64> {
    if let Ok(Name::Commit { number, .. }) = commit.parse() { Some(number) } else { None }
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
async fn check_lock(context: &BackupContext, record: &types::Site, old: Option<&Site>, new: &Site) -> Result<bool> {
    let before = if let Some(old) = old { old.default_lock().await? } else { None };
    let after = new.default_lock().await?;
    let needed = match before {
        Some(before) if after.is_none_or(|after| !after.covers(before)) => {
            format!(" of at least {} in {:?} mode", policy::exact_duration(before.period), before.mode)
        }
        None if after.is_none() && context.state.peek(|view| SiteHistory::of(&view, record.id))?.has_object_lock => {
            String::new()
        }
        _ => return Ok(after.is_some()),
    };
    Err(refusal(record, format!("the new place has a weaker Object Lock: give its bucket a default retention{needed}")))
}

fn refusal(site: &types::Site, reason: impl Into<Problem>) -> MaintenanceError {
    MaintenanceError::CannotMove { site: site.name.clone(), reason: reason.into() }
}
