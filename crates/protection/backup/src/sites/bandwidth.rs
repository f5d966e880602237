//! Enforces the bandwidth limits of sites and policies (docs/protocols/protection-backups.md#bandwidth-limits).
//!
//! Before a transfer, a node reserves its length with the one node that paces the limit, so the limit holds however unevenly
//! the work is spread. It reserves a second's worth at a time, so that a large object holds up no other work, and a new
//! limit applies at once.

use std::num::NonZeroU64;
use std::time::Duration;

use futures::future::BoxFuture;
use namespace::{Failure, View};
use policy::Timetable;
use repo::names::{CHECKPOINTS_PREFIX, MIRROR_PREFIX, OBJECTS_PREFIX, TABLES_PREFIX};
use site::{Operation, Pacer, Site, Throttle};
use types::{ClusterRole, Job, NodeId, SiteId, SiteSettings};

use crate::rpc::{Budget, Reservation};
use crate::{Activity, BackupContext};

/// Target object size, in seconds of transfer at the limit.
const OBJECT_SECONDS: u64 = 2;
/// Bytes per second for what a commit needs during a pause.
const PAUSED_COMMIT_RATE: u64 = 1 << 20;
/// Longer reads are of file data rather than of footers.
const FOOTER_READ_MAX: u64 = 1 << 20;
/// How soon the end of a pause is noticed.
const PAUSE_POLL: Duration = Duration::from_secs(1);
/// A node that gets no reservation in this time keeps to the limit on its own.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a site's timetable. It is in UTC on a node that lacks its time zone.
pub(crate) fn timetable(settings: &SiteSettings) -> Timetable {
    let parse = |zone| Timetable::parse(settings.bandwidth_limit.as_deref(), zone);
    let parsed = parse(settings.bandwidth_timezone.as_deref()).or_else(|_| parse(None));
    parsed.unwrap_or_else(|_| Timetable::constant(Timetable::OFF))
}

/// The limits of some work at one site.
struct Limits {
    site: Timetable,
    /// The policy's limit for uploads, in bytes per second.
    policy: u64,
    job: Option<Job>,
}

impl Limits {
    fn none() -> Self {
        Self { site: Timetable::constant(Timetable::OFF), policy: Timetable::OFF, job: None }
    }

    fn read(view: &View, site: SiteId, activity: Activity) -> Result<Self, Failure> {
        // Nobody can write until the last changes have reached the standby.
        if matches!(view.role()?, Some(ClusterRole::Demoting | ClusterRole::Demoted)) {
            return Ok(Self::none());
        }
        let (policy, job) = match activity {
            Activity::Backup(job) => view.job(job).map(|job| (Some(job.policy), Some(job)))?,
            Activity::Journal(policy) => (Some(policy), None),
            _ => (None, None),
        };
        let policy = policy.map(|id| view.policy(id)).transpose()?.and_then(|policy| policy.spec.bandwidth_limit);
        Ok(Self { site: timetable(&view.site(site)?.settings), policy: policy.unwrap_or(Timetable::OFF), job })
    }
}

impl BackupContext {
    /// Returns the same site, under the limits of this context's work.
    pub(crate) fn limited(&self, site: Site, id: SiteId) -> Site {
        let limiter = || Limiter { context: self.clone(), site: id, turn: Default::default() };
        if self.traffic.activity.is_limited() { site.throttled(limiter()) } else { site }
    }

    /// Returns the limits for uploads: at each time, the lower of the site's and the policy's.
    pub(crate) fn upload_limits(&self, site: SiteId) -> Timetable {
        let Limits { site, policy, .. } = self.limits(site);
        site.map(|limit| limit.min(policy))
    }

    /// Returns the length in bytes at which objects are closed, which keeps bursts short under a limit.
    pub(crate) fn object_length(&self, site: SiteId) -> usize {
        let Limits { site, policy, job } = self.limits(site);
        // Below 1 MiB the cost per request would dominate. A prune uploads objects below 4 MiB again, so those must be few.
        // After 256 GiB they have their full size, or terabytes would take millions.
        let uploaded = job.map_or(0, |job| job.totals.bytes_uploaded);
        let least = (uploaded / 16).clamp(1 << 20, 5 << 20).max(uploaded / 4096);
        let length = site.limit_at(self.now()).min(policy).saturating_mul(OBJECT_SECONDS);
        length.max(least).try_into().unwrap_or(usize::MAX)
    }

    /// Work whose records cannot be read is about to stop anyway.
    fn limits(&self, site: SiteId) -> Limits {
        self.state.peek(|view| Limits::read(&view, site, self.traffic.activity)).unwrap_or_else(|_| Limits::none())
    }
}

/// Delays the transfers of one open site.
struct Limiter {
    context: BackupContext,
    site: SiteId,
    /// Lets one transfer wait at a time, so that they do not all start together. The pacer is that of a journal, whose
    /// policy's limit no other node shares.
    turn: tokio::sync::Mutex<Pacer>,
}

impl Throttle for Limiter {
    fn admit<'a>(&'a self, operation: Operation, name: &'a str, bytes: u64) -> BoxFuture<'a, ()> {
        let is_upload = operation == Operation::Put;
        let is_data = name.starts_with(OBJECTS_PREFIX);
        let is_in = |prefix: &str| name.trim_start_matches(MIRROR_PREFIX).starts_with(prefix);
        let is_table = is_upload && (is_in(TABLES_PREFIX) || is_in(CHECKPOINTS_PREFIX));
        let mut left = if is_data || is_table { bytes } else { 0 };
        Box::pin(async move {
            while left > 0 {
                let precedes_commit = is_table || (!is_upload && self.reads_footer(bytes));
                let while_paused = if precedes_commit { PAUSED_COMMIT_RATE } else { Timetable::PAUSE };
                left = self.wait(left, is_upload && is_data, while_paused).await;
                if left > 0 {
                    self.context.clock.sleep(PAUSE_POLL).await;
                }
            }
        })
    }
}

impl Limiter {
    /// Returns whether a read of `bytes` is part of a backup, or of maintenance under the lock, which others may be waiting for.
    fn reads_footer(&self, bytes: u64) -> bool {
        let BackupContext { state, node, traffic, .. } = &self.context;
        let lock = || state.peek(|view| view.site(self.site)).ok()?.state.maintenance;
        matches!(traffic.activity, Activity::Backup(_))
            || (bytes <= FOOTER_READ_MAX && lock().is_some_and(|lock| lock.node == *node))
    }

    /// Waits until `left` bytes may pass, or a pause stops them. Returns the bytes that still have to wait.
    async fn wait(&self, mut left: u64, is_under_policy: bool, while_paused: u64) -> u64 {
        let context = &self.context;
        let mut own = self.turn.lock().await;
        let rate = |limit| NonZeroU64::new(limit).filter(|limit| limit.get() != Timetable::OFF);
        while left > 0 {
            let Limits { site, policy, job } = context.limits(self.site);
            let site = NonZeroU64::new(site.limit_at(context.now())).map_or(while_paused, NonZeroU64::get);
            let policy = if is_under_policy { policy } else { Timetable::OFF };
            let bytes = left.min(site).min(policy);
            if bytes == 0 {
                break;
            }
            let mut wait = match (rate(policy), job.map(|job| (job.coordinator, Budget::Job(job.id)))) {
                (Some(limit), Some((node, budget))) => self.reserve(node, Reservation { budget, bytes, limit }).await,
                (Some(limit), None) => own.reserve(bytes, limit, &context.clock),
                (None, _) => Duration::ZERO,
            };
            if let Some(limit) = rate(site) {
                let reservation = Reservation { budget: Budget::Site(self.site), bytes, limit };
                wait = wait.max(self.reserve(self.first_live_node(), reservation).await);
            }
            if !wait.is_zero() {
                context.clock.sleep(wait).await;
            }
            left -= bytes;
        }
        left
    }

    fn first_live_node(&self) -> NodeId {
        let BackupContext { state, peers, node, .. } = &self.context;
        let nodes = state.peek(|view| view.nodes()).unwrap_or_default();
        nodes.iter().map(|other| other.id).filter(|other| peers.is_alive(*other)).fold(*node, NodeId::min)
    }

    async fn reserve(&self, pacing: NodeId, reservation: Reservation) -> Duration {
        let BackupContext { node, peers, clock, traffic, .. } = &self.context;
        let ask = async { peers.work(pacing)?.reserve(reservation).await };
        if pacing != *node
            && let Ok(Ok(wait)) = clock.timeout(RESERVATION_TIMEOUT, ask).await
        {
            return wait;
        }
        traffic.reserve(reservation, clock)
    }
}
