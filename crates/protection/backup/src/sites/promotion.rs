//! Makes a cluster read-only once it finds that a standby has been promoted (docs/protocols/protection-standby.md#the-former-primary).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use control::hold::Cause;
use control::{By, StateError, Supervisor, Task, TaskRunner};
use namespace::View;
use parking_lot::Mutex;
use repo::{RepoError, Repository};
use roles::{Event, Role, Takeover};
use runtime::{Clock, Shutdown};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use types::problem::Span;
use types::{Action, ClusterId, ClusterRole, Condition, RecordUpdate, Site, SiteId, text};
use wire::{AlertCode, v1};

use super::maintenance::Result;
use super::upkeep::SiteUpkeep;
use super::{PendingPromotion, UnfencedSite};
use crate::{BackupContext, Maintainer, Options};

/// Time between two checks of a site. Each costs one read and two listings.
const INTERVAL: Duration = Duration::from_mins(1);
/// For how long a check is retried, and how often, before the owner counts as unknown.
const PATIENCE: Duration = Duration::from_secs(25);
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// How long a starting node waits for all sites. After that, one answer suffices.
const ALL_SITES_MAX: Duration = Duration::from_secs(10);
/// How often the list of sites is read, normally and while changes wait.
const POLL: Duration = Duration::from_secs(5);
const POLL_STARTING: Duration = Duration::from_millis(50);

/// Who owns the repository of a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Owner {
    /// This cluster does.
    This,
    /// That cluster has adopted it.
    Other(ClusterId),
    /// That cluster has written an owner object, but not yet the commit that shows whether this is a promotion.
    Adopting(ClusterId),
    /// The site cannot be read.
    Unknown,
    /// This cluster has adopted it under a generation that its metadata does not have. Only the record of a check has this.
    LaterSelf,
}

/// Returns whether a cluster with this role writes to its sites.
pub(crate) const fn writes_to_sites(role: Option<&ClusterRole>) -> bool {
    matches!(role, None | Some(ClusterRole::Demoting | ClusterRole::Demoted))
}

/// Finds the owner of a site, and makes the cluster read-only if that is a promoted standby.
pub(crate) async fn check_owner(context: &BackupContext, options: &Options, site: SiteId) -> Owner {
    Box::pin(find_owner(context, options, site)).await.unwrap_or_else(|error| {
        tracing::info!(%site, %error, "cannot tell whether a standby has been promoted");
        Owner::Unknown
    })
}

pub(super) async fn find_owner(context: &BackupContext, options: &Options, site: SiteId) -> Result<Owner> {
    let record = context.state.read(move |view| view.site(site)).await?;
    let open = context.repositories(&options.without_retries()).open(&record).await?;
    let owner = match repo::check_owner(&open.site, record.repository, record.generation).await {
        Err(RepoError::Fenced { cluster, .. }) => cluster,
        checked => return Ok(checked.map(|()| Owner::This)?),
    };
    // Anyone who may write to the bucket can add an owner object, so only an authenticated commit counts.
    let repository = Box::pin(Repository::with_keys(&open.site, record.repository, &open.keys).list()).await?;
    let has_committed = repository.head().is_some_and(|head| head.writer.generation > record.generation);
    if repository.manifest().promotion > Some(record.generation) {
        let read = move |view: &View| supersede(view, &record, owner);
        context.state.transact(By::NODE, read, |update| Ok::<_, StateError>((update, ()))).await?;
    }
    Ok(if has_committed || owner == context.cluster { Owner::Other(owner) } else { Owner::Adopting(owner) })
}

/// Returns the update that makes the cluster read-only. It is empty if this cluster has been promoted after `owner`.
fn supersede(view: &View, site: &Site, owner: ClusterId) -> Result<RecordUpdate, StateError> {
    let role = view.record::<ClusterRole>(ClusterRole::NAME)?;
    let is_overruled = view.site(site.id)?.generation != site.generation
        || PendingPromotion::of(view, site.id)?.is_some_and(|pending| pending.generation == site.generation);
    let next = Role::from(view.role()?).after(&Event::Supersede(Takeover { site: site.name.clone(), owner }));
    let (next, lock) = match next.ok().and_then(Role::record).filter(|_| !is_overruled) {
        Some(next) if role.is_some() => (next, Condition::Any),
        Some(next) if !view.is_recovering()? => (next, Condition::Absent),
        _ => return Ok(RecordUpdate::default()),
    };
    let update = next.assume(lock, Condition::as_read(role.as_ref()));
    Ok(update.audited(Action::DemoteCluster, format!("{}: superseded by cluster {owner}", site.name)))
}

/// Returns what the last check of a site's owner has found. Performs blocking I/O.
pub(crate) fn recorded_owner(view: &View, site: &Site) -> Result<Owner, StateError> {
    let found = SiteUpkeep::of(view, site.id)?.owner.filter(|(generation, _)| *generation == site.generation);
    Ok(found.map_or(Owner::This, |(_, owner)| owner))
}

/// Reports the sites that a primary does not own, and that it cannot reach any. Performs blocking I/O.
pub(crate) fn alerts(view: &View) -> Result<Vec<v1::Alert>, StateError> {
    let (mut alerts, mut unknown, mut has_answer) = (Vec::new(), Vec::new(), false);
    let is_primary = view.role()?.is_none() && !view.is_recovering()?;
    for site in view.sites()?.iter().filter(|_| is_primary) {
        let name = &site.name;
        let owner = recorded_owner(view, site)?;
        let not_owned = |summary| AlertCode::SiteNotOwned.alert(name, summary);
        if let Owner::Other(cluster) | Owner::Adopting(cluster) = owner {
            let id = Span::value(cluster);
            alerts.push(not_owned(text!(
                "Another cluster has taken over site {}. Its ID is {}.",
                Span::site(name),
                id
            )));
        } else if owner == Owner::LaterSelf {
            // A forced cluster locks the former members out first, and records its new generation afterwards.
            if view.record::<UnfencedSite>(&site.id.to_string())?.is_none() {
                alerts.push(not_owned(text!(
                    "Site {} was last adopted with newer metadata than this cluster now has.",
                    Span::site(name)
                )));
            }
        } else if PendingPromotion::of(view, site.id)?.is_some() {
            alerts.push(not_owned(text!("The promotion has not adopted site {}.", Span::site(name))));
        } else if owner == Owner::Unknown {
            let summary =
                text!("The cluster cannot check that it still owns site {}, and reaches no other.", Span::site(name));
            unknown.push(AlertCode::SiteOwnerUnknown.alert(name, summary));
        }
        has_answer |= owner != Owner::Unknown && !site.is_read_only();
    }
    Ok(if has_answer { alerts } else { [alerts, unknown].concat() })
}

impl Maintainer {
    /// Checks the owners of all sites now, signals `checked`, and repeats the check every minute while this node is the leader.
    pub fn watch_owners(self, tasks: &TaskRunner, checked: Shutdown) {
        let (sites, started) = (tasks.supervisor(RETRY_DELAY), tasks.clock.now());
        let monitor =
            OwnerMonitor { maintainer: self, checked, sites, started, is_active: false, answered: Arc::default() };
        tasks.spawn("site-owners", monitor);
    }

    /// Checks one site for ever, first after `delay`, and adds it to `answered` once its owner is known.
    async fn watch_owner(self, site: Site, mut delay: Duration, answered: Answered) -> Result<(), Infallible> {
        let context @ BackupContext { clock, .. } = &self.context;
        let mut options = Options { request_deadline: PATIENCE, check_deadline: ALL_SITES_MAX, ..self.options };
        if super::space::directory(&site).is_some() {
            // Each request to a hung mount that was given up would leak a thread.
            let day = Duration::from_hours(24);
            (options.request_deadline, options.check_deadline) = (day, day);
        }
        let mut deadline = clock.now() + delay + PATIENCE;
        loop {
            clock.sleep(delay).await;
            let mut check = Box::pin(check_owner(context, &options, site.id));
            let owner = if let Ok(owner) = clock.timeout(PATIENCE, &mut check).await {
                owner
            } else {
                self.note_owner(&site, Owner::Unknown).await;
                check.await
            };
            delay = INTERVAL;
            if matches!(owner, Owner::This | Owner::Other(_)) {
                answered.lock().insert(site.id);
                deadline = clock.now() + INTERVAL + PATIENCE;
            } else if clock.now() + RETRY_DELAY < deadline {
                delay = RETRY_DELAY;
                continue;
            }
            self.note_owner(&site, owner).await;
        }
    }

    /// On the leader, records the result of a check for the alerts, and completes an interrupted adoption.
    async fn note_owner(&self, site: &Site, owner: Owner) {
        let owner = if owner == Owner::Other(self.context.cluster) { Owner::LaterSelf } else { owner };
        let note = async {
            // Reverted metadata may use no site, so a failed check says nothing about the site.
            let is_held = |view: View| Cause::MetadataReverted.is_held(&view);
            if owner == Owner::Unknown && self.context.state.read(is_held).await? {
                return Ok(());
            }
            let set =
                |record: &mut SiteUpkeep| record.owner = (owner != Owner::This).then_some((site.generation, owner));
            self.context.state.update(&site.id.to_string(), By::NODE, set).await?;
            if owner == Owner::This { self.commit_adoption(site.id, false).await } else { Ok(()) }
        };
        if self.context.state.is_leader()
            && let Err(error) = Box::pin(note).await
        {
            tracing::info!(site = %site.name, %error, "cannot record the owner of the site");
        }
    }
}

/// The sites whose owners this process has found.
type Answered = Arc<Mutex<BTreeSet<SiteId>>>;

/// Watches each site in a task of its own, because a mount may hang.
struct OwnerMonitor {
    maintainer: Maintainer,
    checked: Shutdown,
    sites: Supervisor<(SiteId, types::Generation)>,
    started: Instant,
    /// Whether this node was watching at the last step. A site that is new since then has just been added or adopted.
    is_active: bool,
    answered: Answered,
}

impl Task for OwnerMonitor {
    type Error = StateError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, StateError> {
        let state = &self.maintainer.context.state;
        let read = |view: View| Ok::<_, StateError>((view.role()?, view.sites()?));
        let (role, mut sites) =
            if self.checked.is_cancelled() { state.read_local(read).await? } else { state.read(read).await? };
        let age = clock.now() - self.started;
        let delay = if self.is_active { INTERVAL } else { Duration::ZERO };
        self.is_active =
            writes_to_sites(role.as_ref()) && (state.is_leader() || age < PATIENCE || !self.checked.is_cancelled());
        sites.retain(|site| self.is_active && !site.is_read_only());
        let answers = self.answered.lock().len();
        if answers >= sites.len() || (answers > 0 && age >= ALL_SITES_MAX) {
            self.checked.cancel();
        }
        let wanted = sites.into_iter().map(|site| ((site.id, site.generation), site)).collect();
        self.sites.reconcile(wanted, |(id, _), site| {
            (format!("owner-{id}"), self.maintainer.clone().watch_owner(site, delay, Arc::clone(&self.answered)))
        });
        Ok(if self.checked.is_cancelled() { POLL } else { POLL_STARTING })
    }
}
