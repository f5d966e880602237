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
use repo::names::{CHECKPOINTS_PREFIX, FOOTERS_PREFIX, MIRROR_PREFIX, OBJECTS_PREFIX, TABLES_PREFIX};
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

/// Returns `settings` with the timetable of `other`.
pub(super) fn with_limit_of(settings: &SiteSettings, other: &SiteSettings) -> Box<SiteSettings> {
    let SiteSettings { bandwidth_limit, bandwidth_timezone, .. } = other.clone();
    Box::new(SiteSettings { bandwidth_limit, bandwidth_timezone, ..settings.clone() })
}

/// The limits of some work at one site.
struct Limits {
    site: Timetable,
    /// The policy's limit for uploads, in bytes per second. A prune has the lowest of them, unless the site has a limit.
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
        let settings = view.site(site)?.settings;
        let job = if let Activity::Backup(job) = activity { Some(view.job(job)?) } else { None };
        let policy = match (activity, &job) {
            (_, &Some(Job { policy, .. })) | (Activity::Journal(policy), _) => {
                view.policy(policy)?.spec.bandwidth_limit
            }
            (Activity::Prune, _) if settings.bandwidth_limit.is_none() => {
                view.policies_at(site)?.iter().filter_map(|policy| policy.spec.bandwidth_limit).min()
            }
            _ => None,
        };
        Ok(Self { site: timetable(&settings), policy: policy.unwrap_or(Timetable::OFF), job })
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
        object_length(site.limit_at(self.now()).min(policy), job.map_or(0, |job| job.totals.bytes_uploaded))
    }

    /// Work whose records cannot be read is about to stop anyway.
    fn limits(&self, site: SiteId) -> Limits {
        self.state.peek(|view| Limits::read(&view, site, self.traffic.activity)).unwrap_or_else(|_| Limits::none())
    }
}

fn object_length(limit: u64, uploaded: u64) -> usize {
    // Below 1 MiB the cost per request would dominate. A prune uploads objects below 4 MiB again, so those must be few.
    // After 256 GiB they have their full size, or terabytes would take millions.
    let least = (uploaded / 16).clamp(1 << 20, 5 << 20).max(uploaded / 4096);
    limit.saturating_mul(OBJECT_SECONDS).max(least).try_into().unwrap_or(usize::MAX)
}

/// Returns the bytes per second of a transfer during a pause, or `None` if no limit applies to it. A pause stops neither what a
/// commit needs, nor what would keep others waiting for the maintenance lock.
fn paused_rate(activity: Activity, has_lock: bool, is_upload: bool, name: &str, bytes: u64) -> Option<u64> {
    if !name.starts_with(OBJECTS_PREFIX) {
        let is_in = |prefix: &str| name.trim_start_matches(MIRROR_PREFIX).starts_with(prefix);
        // An object is not reported before its footer is copied, so a small one does not wait behind the next object.
        let is_large_footer = is_in(FOOTERS_PREFIX) && bytes > 32 << 10;
        let is_table = is_upload && (is_in(TABLES_PREFIX) || is_in(CHECKPOINTS_PREFIX) || is_large_footer);
        return is_table.then_some(PAUSED_COMMIT_RATE);
    }
    let goes_on = match activity {
        Activity::Backup(_) => !is_upload,
        Activity::Move => has_lock,
        _ => has_lock && !is_upload && bytes <= FOOTER_READ_MAX,
    };
    Some(if goes_on { PAUSED_COMMIT_RATE } else { Timetable::PAUSE })
}

/// Delays the transfers of one open site.
struct Limiter {
    context: BackupContext,
    site: SiteId,
    /// Lets one transfer wait at a time, so that they do not all start together. The pacer is that of a journal or a prune, whose
    /// policy's limit no other node shares.
    turn: tokio::sync::Mutex<Pacer>,
}

impl Throttle for Limiter {
    fn admit<'a>(&'a self, operation: Operation, name: &'a str, bytes: u64) -> BoxFuture<'a, ()> {
        let is_upload = operation == Operation::Put;
        let BackupContext { state, node, traffic, clock, .. } = &self.context;
        let holder = move || Some(state.peek(|view| view.site(self.site)).ok()?.state.maintenance?.node);
        Box::pin(async move {
            let mut left = bytes;
            while let Some(rate) = paused_rate(traffic.activity, holder() == Some(*node), is_upload, name, bytes) {
                left = self.wait(left, is_upload && name.starts_with(OBJECTS_PREFIX), rate).await;
                if left == 0 {
                    break;
                }
                clock.sleep(PAUSE_POLL).await;
            }
        })
    }
}

impl Limiter {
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

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn objects_grow_to_their_full_size_under_any_limit() {
        let lengths = [0, 80 * MIB, 256 << 30].map(|uploaded| object_length(MIB / 2, uploaded) >> 20);
        assert_eq!(lengths, [1, 5, 64]);
    }

    #[test]
    fn pause_slows_tables_and_checkpoints_down_and_stops_file_data() {
        let upload = |name| paused_rate(Activity::Backup(types::JobId(1)), false, true, name, MIB);
        assert_eq!(["tables/a", "mirror/tables/a", "checkpoints/a"].map(upload), [Some(MIB); 3]);
        assert_eq!(["objects/a", "commits/a"].map(upload), [Some(Timetable::PAUSE), None]);
    }

    #[test]
    fn pause_does_not_stop_the_holder_of_the_lock() {
        let reads = |activity, bytes| {
            [false, true].map(|lock| paused_rate(activity, lock, false, "objects/a", bytes) > Some(0))
        };
        assert_eq!(reads(Activity::Prune, 4096), [false, true]);
        assert_eq!(reads(Activity::Verify, 4096), [false, true]);
        assert_eq!(reads(Activity::Verify, 8 * MIB), [false, false]);
        assert_eq!(reads(Activity::Move, 8 * MIB), [false, true]);
    }
}
