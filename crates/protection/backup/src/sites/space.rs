//! What the cluster knows about the space at a site.
//!
//! Every node must compute the same alerts without a request to the site, so that knowledge is a record. The leader
//! measures directories, and whichever node has a write refused notes that.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use control::{By, StateError, Supervisor, Task};
use namespace::{StoreError, View};
use repo::names::BOOTSTRAP_NAME;
use runtime::{Clock, Space};
use serde::{Deserialize, Serialize};
use site::{Location, SiteError};
use types::problem::{Problem, Remedy, Span, Text};
use types::{Epoch, Record, Site, SiteId, Timestamp, text};
use wire::{AlertCode, v1};

use crate::{BackupContext, Maintainer};

/// Time between two measurements.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a vain look for a disk is at least this many times its duration, since a mount may hang.
const AWAY_PAUSE_FACTOR: u32 = 100;
/// The used percentage from which a site is nearly full, like a disk.
const NEARLY_FULL_PERCENT: u64 = 85;

/// The shortage of space at a site, if any. The record's name is the site ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SiteSpace {
    /// The used percentage of a directory's file system, if it is nearly full.
    used_percent: Option<u64>,
    /// Why the site refused a write, until a backup succeeds or a prune deletes something.
    refusal: Option<String>,
    /// The backups that are still listed, although data was deleted ahead of their removal
    /// (docs/protocols/protection-repository.md#full-sites).
    pub half_deleted: BTreeSet<Epoch>,
}

impl Record for SiteSpace {
    const KIND: &'static str = "site space";
}

impl SiteSpace {
    pub fn of(view: &View, site: SiteId) -> Result<Self, StoreError> {
        Ok(view.record(&site.to_string())?.map(|stored| stored.value).unwrap_or_default())
    }

    pub const fn has_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// A full directory is also nearly full, so that the warning does not clear when things get worse.
    pub fn alerts(&self, site: &str, next_purge: Option<Timestamp>) -> Vec<v1::Alert> {
        let no_space = (self.used_percent == Some(100)).then(|| text!("its file system has no space left"));
        let held = || next_purge.map(|time| text!("; {}", super::history::held_space(time))).unwrap_or_default();
        let full = |reason: Text| {
            AlertCode::SiteFull.alert(site, text!("Site {} is full: {}{}.", Span::site(site), reason, held()))
        };
        let nearly_full = |percent: u64| {
            let summary = text!("The file system of site {} is {}% full{}.", Span::site(site), percent, held());
            AlertCode::SiteNearlyFull.alert(site, summary)
        };
        let reason = self.refusal.clone().map(Text::from).or(no_space);
        reason.map(full).into_iter().chain(self.used_percent.map(nearly_full)).collect()
    }

    /// Forgets how full the store is, because the site has left it.
    pub fn forget_store(&mut self) {
        (self.used_percent, self.refusal) = (None, None);
    }

    /// Describes the half-deleted backups.
    pub fn damage(&self, site: &str) -> Option<Problem> {
        let first = self.half_deleted.first()?;
        let backups = Vec::from_iter(self.half_deleted.iter().map(Epoch::to_string)).join(", ");
        let text = text!(
            "an unfinished deletion may have removed data of backups that are still listed ({}): \
             delete each",
            Span::value(backups)
        );
        Some(wire::ErrorCode::Damaged.problem(text).remedy(Remedy::delete_backup(first, site)))
    }

    /// Notes that the site has refused a write, if that is what `error` says.
    pub async fn note_refusal(context: &BackupContext, site: SiteId, error: Option<&SiteError>) {
        if let Some(SiteError::Full { reason, .. }) = error {
            Self::update(context, site, |record| _ = record.refusal.get_or_insert_with(|| reason.clone())).await;
        }
    }

    /// Notes that the site accepts writes.
    pub async fn clear_refusal(context: &BackupContext, site: SiteId) {
        Self::update(context, site, |record| record.refusal = None).await;
    }

    /// A failure costs only the accuracy of an alert, so it must not stop the caller.
    pub async fn update(context: &BackupContext, site: SiteId, change: impl Fn(&mut Self) + Send + Sync) {
        if let Err(error) = Box::pin(context.state.update(&site.to_string(), By::NODE, change)).await {
            tracing::warn!(%site, %error, "cannot record the state of the site's space");
        }
    }
}

/// Measures a `file://` site. Returns `None` for a bucket, or if the repository is not mounted on this node.
pub(crate) async fn measure(context: &BackupContext, site: &Site) -> Option<Space> {
    let files = context.files.clone();
    let bootstrap = directory(site)?.join(BOOTSTRAP_NAME);
    // Some network file systems report a size of zero.
    runtime::blocking(move || files.free_space(&bootstrap)).await.ok().filter(|space| space.total > 0)
}

impl Maintainer {
    /// Returns whether a site is a disk that is not mounted and need not be, because all its policies can make their copies
    /// elsewhere. Scheduled maintenance waits for such a disk instead of failing.
    pub(crate) async fn is_away(&self, site: &Site) -> bool {
        let id = site.id;
        let is_spare = move |view: View| -> Result<bool, StateError> {
            let policies = view.policies_at(id)?;
            let has_others = policies.iter().all(|policy| policy.spec.required_copies() < policy.spec.sites.len());
            Ok(!policies.is_empty() && has_others && !view.tiered_usage()?.contains_key(&id))
        };
        let started = self.context.clock.now().into_std();
        if self.away_until.lock().get(&id).is_some_and(|until| started < *until) {
            return true;
        }
        let is_away = directory(site).is_some()
            && self.context.state.read_local(is_spare).await.unwrap_or(false)
            && Box::pin(self.context.site_problem(site, &self.options)).await.is_some();
        if is_away {
            let pause = INTERVAL.max((self.context.clock.now().into_std() - started) * AWAY_PAUSE_FACTOR);
            self.away_until.lock().insert(id, started + pause);
        }
        is_away
    }
}

pub(super) fn directory(site: &Site) -> Option<PathBuf> {
    if let Ok(Location::File(path)) = site.url.parse() { Some(path) } else { None }
}

/// Measures directories on the leader, each in a task of its own, because a mount may hang.
pub(crate) struct SpaceMonitor {
    pub context: BackupContext,
    pub sites: Supervisor<(SiteId, types::Generation)>,
}

impl Task for SpaceMonitor {
    type Error = StateError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, StateError> {
        let context = &self.context;
        let mut sites = context.state.read_local(|view| view.sites()).await?;
        sites.retain(|site| context.state.is_leader() && !site.is_read_only() && directory(site).is_some());
        let wanted = sites.into_iter().map(|site| ((site.id, site.generation), site)).collect();
        self.sites.reconcile(wanted, |(id, _), site| (format!("space-{id}"), watch(context.clone(), site)));
        Ok(INTERVAL)
    }
}

async fn watch(context: BackupContext, site: Site) -> Result<(), Infallible> {
    loop {
        if let Some(Space { free, total }) = measure(&context, &site).await {
            let used = u64::try_from(u128::from(total.saturating_sub(free)) * 100 / u128::from(total)).ok();
            let used = used.filter(|percent| *percent >= NEARLY_FULL_PERCENT);
            let id = site.id;
            let known = context.state.read_local(move |view| SiteSpace::of(&view, id)).await;
            let is_here = context.state.peek(|view| view.site(id)).is_ok_and(|now| now.url == site.url);
            if known.is_ok_and(|known| known.used_percent != used) && is_here {
                SiteSpace::update(&context, id, |record| record.used_percent = used).await;
            }
        }
        context.clock.sleep(INTERVAL).await;
    }
}
