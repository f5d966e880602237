//! Shares the time of each disk between clients and background work (docs/protocols/storage-data.md#disk-time).
//!
//! The requests in progress divide the elapsed time by their weights, so none is charged for waiting behind another. Background
//! work that has had more than its share waits, but only for as long as clients keep using the disk.

use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use runtime::{ByteBudget, BytePermit, Clock, LastPage};
use tokio::time::Instant;
use types::{BlockId, PlacementGroup, RecoverySettings, VolumeId};

use super::{Volume, VolumeError, Volumes};
use crate::StoredBlock;

/// A disk waits this long for a client's next request, which usually follows within a round trip or a commit. After
/// a request that took longer, it waits for as long as that took.
const ANTICIPATION: Duration = Duration::from_millis(50);
/// Background work starts after this time regardless, so that neither a hung request nor a tiny share makes it time out.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Bounds the background writes that a client's request can find ahead of it. Several must fit, to share a sync.
const BACKGROUND_BYTES_MAX: u64 = 32 << 20;
const URGENT_SHARE_PERCENT: u32 = 75;
/// The latency is a moving average over about this many requests.
const LATENCY_REQUESTS: u32 = 16;

/// On whose behalf a disk works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// Is never delayed.
    Client,
    /// Gets the volume's background share, and the time that clients leave idle.
    Background,
    /// The repair of blocks that one more failure would lose. Its share is at least three quarters.
    Urgent,
}

impl Requester {
    /// Returns whom a put into a group counts for. Only shards yield, because their writer awaits every member. A delayed replica
    /// would miss its quorum write, and then count as lagging for clients too.
    pub const fn of_put(group: &PlacementGroup) -> Self {
        if group.scheme.is_some() { Self::Background } else { Self::Client }
    }
}

/// The measured use of one disk.
pub(super) struct Load {
    background: ByteBudget,
    account: Mutex<Account>,
}

#[derive(Default)]
struct Account {
    share_percent: u32,
    updated: Option<Instant>,
    /// The total weights of the requests in progress.
    client: u32,
    background: u32,
    urgent: u32,
    /// The time that a request of weight 1 would have been charged, had it always been in progress.
    charged: Duration,
    /// How long background work must pause to be within its share.
    debt: Duration,
    /// Until when a client's next request is expected.
    client_due: Option<Instant>,
    latency: Option<Duration>,
}

/// A request that is in progress until it is dropped.
pub(super) struct Request<'a> {
    load: &'a Load,
    clock: &'a Clock,
    requester: Requester,
    weight: u32,
    charged_before: Duration,
    permit: Option<BytePermit>,
}

impl Account {
    fn advance(&mut self, now: Instant) -> &mut Self {
        let elapsed = self.updated.replace(now).map_or(Duration::ZERO, |updated| now - updated);
        let part = elapsed.checked_div(self.client + self.background + self.urgent).unwrap_or_default();
        let owed = part * self.background * 100 / self.share_percent
            + part * self.urgent * 100 / self.share_percent.max(URGENT_SHARE_PERCENT);
        self.charged += part;
        self.debt = (self.debt + owed).saturating_sub(elapsed).min(WAIT_MAX);
        self
    }

    const fn weight_of(&mut self, requester: Requester) -> &mut u32 {
        match requester {
            Requester::Client => &mut self.client,
            Requester::Background => &mut self.background,
            Requester::Urgent => &mut self.urgent,
        }
    }
}

impl Load {
    pub(super) fn new() -> Self {
        let account = Account { share_percent: RecoverySettings::default().share_percent, ..Account::default() };
        Self { background: ByteBudget::new(BACKGROUND_BYTES_MAX), account: Mutex::new(account) }
    }

    /// Starts to measure a request. Its `weight` is the number of MiB that it transfers, or else of blocks.
    pub(super) fn begin<'a>(&'a self, clock: &'a Clock, requester: Requester, weight: u32) -> Request<'a> {
        let mut account = self.account.lock();
        *account.advance(clock.now()).weight_of(requester) += weight;
        Request { load: self, clock, requester, weight, charged_before: account.charged, permit: None }
    }

    /// Waits until a write of `bytes` may start.
    pub(super) async fn admit_write<'a>(&'a self, clock: &'a Clock, requester: Requester, bytes: u64) -> Request<'a> {
        self.admit(clock, requester, bytes, bytes).await
    }

    /// Waits until a read of `bytes` may start. It excludes other background work, which would make the disk seek.
    pub(super) async fn admit_read<'a>(&'a self, clock: &'a Clock, requester: Requester, bytes: u64) -> Request<'a> {
        self.admit(clock, requester, bytes, BACKGROUND_BYTES_MAX).await
    }

    async fn admit<'a>(&'a self, clock: &'a Clock, requester: Requester, bytes: u64, reserved: u64) -> Request<'a> {
        let mut permit = None;
        if requester != Requester::Client {
            permit = Box::pin(clock.timeout(WAIT_MAX, self.wait_for_turn(clock, reserved))).await.ok();
        }
        let mut request = self.begin(clock, requester, bytes.div_ceil(1 << 20).max(1) as u32);
        request.permit = permit;
        request
    }

    async fn wait_for_turn(&self, clock: &Clock, bytes: u64) -> BytePermit {
        let permit = self.background.acquire(bytes).await;
        while let Some(pause) = self.pause(clock.now()) {
            clock.sleep(pause).await;
        }
        permit
    }

    /// Returns when to ask again, unless background work may start. Time that clients have left idle is not owed to them.
    fn pause(&self, now: Instant) -> Option<Duration> {
        let mut account = self.account.lock();
        if account.advance(now).client == 0 && account.client_due.is_none_or(|due| now >= due) {
            account.debt = Duration::ZERO;
        }
        Some(account.debt.min(ANTICIPATION / 4)).filter(|pause| !pause.is_zero())
    }
}

impl Request<'_> {
    /// Ends a request that has transferred data. One that has failed or found nothing says little about the disk.
    pub(super) fn served(self) {
        let mut account = self.load.account.lock();
        let time = account.advance(self.clock.now()).charged - self.charged_before;
        account.latency = Some((account.latency.unwrap_or(time) * (LATENCY_REQUESTS - 1) + time) / LATENCY_REQUESTS);
        if self.requester == Requester::Client {
            account.client_due = account.client_due.max(Some(self.clock.now() + ANTICIPATION.max(time * self.weight)));
        }
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        *self.load.account.lock().advance(self.clock.now()).weight_of(self.requester) -= self.weight;
    }
}

impl Volumes {
    /// Returns the disk's recent service time for a block or a MiB, without queueing, once it has served a request.
    pub fn latency(&self, volume: VolumeId) -> Option<Duration> {
        self.volume(volume).ok()?.load.account.lock().latency
    }

    /// Returns whether any volume has read or written a block for a client in the last few seconds.
    pub fn serves_clients(&self) -> bool {
        let due = self.all().iter().filter_map(|volume| volume.load.account.lock().client_due).max();
        due.is_some_and(|due| (self.opener.clock.now() - due).as_secs() < 3)
    }

    /// Sets the percentage of a disk's time that background work gets while clients keep it busy.
    pub fn set_background_share(&self, volume: VolumeId, percent: u32) {
        if let Ok(found) = self.volume(volume) {
            found.load.account.lock().share_percent = percent.clamp(1, 100);
        }
    }

    /// Reads up to 8 MiB of blocks in disk order, from the working volume that has most of them. Leaves out those that cannot be
    /// read; [`Volumes::get`] tells why.
    pub async fn read_background(&self, ids: &[BlockId], requester: Requester) -> Vec<(BlockId, StoredBlock)> {
        let volumes = self.all();
        let lengths = join_all(volumes.iter().map(|volume| self.readable_bytes(volume, ids))).await;
        let lengths = lengths.into_iter().map(Result::unwrap_or_default);
        let Some((bytes @ 1.., volume)) = lengths.zip(&volumes).max_by_key(|(bytes, _)| *bytes) else {
            return Vec::new();
        };
        let request = volume.load.admit_read(&self.opener.clock, requester, bytes).await;
        let (Ok(store), None, Some(&first)) = (volume.store(), volume.hung_on(), ids.first()) else {
            return Vec::new();
        };
        let completed = store.completed_reads();
        let ids = ids.to_vec();
        let found = self
            .with_read_timeout(
                volume,
                store.read(move |reader| reader.read_in_disk_order(ids, &mut LastPage::default())),
            )
            .await;
        drop(request);
        if matches!(found, Err(VolumeError::Timeout { .. })) {
            volume.record_timeout(first, completed);
        }
        let found = found.unwrap_or_default();
        store.metrics().get_bytes.inc_by(found.iter().map(|(_, block)| block.stored.len() as u64).sum());
        found
    }

    async fn readable_bytes(&self, volume: &Volume, ids: &[BlockId]) -> Result<u64, VolumeError> {
        volume.check_writable().and_then(|()| volume.check_responsive())?;
        self.with_read_timeout(volume, volume.store()?.stored_bytes(ids.to_vec())).await
    }
}
