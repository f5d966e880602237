//! Shares the time of each disk between clients and background work (docs/protocols/storage-data.md#disk-time).
//!
//! The requests in progress divide the elapsed time by their weights, so none is charged for waiting behind another. Background
//! work that has had more than its share waits, but only for as long as clients keep using the disk.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use runtime::{ByteBudget, BytePermit, Clock, LastPage};
use tokio::time::Instant;
use types::{BlockId, PlacementGroup, RecoverySettings, VolumeId};

use super::{Volume, VolumeError, Volumes};
use crate::StoredBlock;
use crate::sequential::SEQUENTIAL_BYTES;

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
/// The duration of a background read with more blocks says less about the disk than about the CPU.
const MEASURED_BLOCKS_MAX: u64 = 32;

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
    /// Ends a background read. Only a long one is measured, because the seeks of a short one are unknown.
    pub(super) fn served_in_sequence(self, blocks: u64, bytes: u64) {
        if bytes >= SEQUENTIAL_BYTES / 2 && blocks <= MEASURED_BLOCKS_MAX {
            self.served();
        }
    }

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

    /// Sets the percentage of a disk's time that background work gets while clients keep it busy.
    pub fn set_background_share(&self, volume: VolumeId, percent: u32) {
        if let Ok(found) = self.volume(volume) {
            found.load.account.lock().share_percent = percent.clamp(1, 100);
        }
    }

    /// Reads up to 8 MiB of blocks in disk order, from the first working volume that returns any. Leaves out those that cannot be
    /// read; [`Volumes::get`] tells why.
    pub async fn read_background(&self, ids: &[BlockId], requester: Requester) -> Vec<(BlockId, StoredBlock)> {
        let volumes = self.all();
        let mut reads: FuturesUnordered<_> = volumes.iter().map(|from| self.read_page(from, ids, requester)).collect();
        loop {
            match reads.next().await {
                Some(None) => {}
                found => return found.flatten().unwrap_or_default(),
            }
        }
    }

    async fn read_page(&self, from: &Volume, ids: &[BlockId], by: Requester) -> Option<Vec<(BlockId, StoredBlock)>> {
        let store = from.check_writable().and_then(|()| from.check_responsive()).and_then(|()| from.store()).ok()?;
        let bytes = self.stored_bytes(from.id, ids.to_vec()).await.ok().filter(|bytes| *bytes > 0)?;
        let request = from.load.admit_read(&self.opener.clock, by, bytes.min(SEQUENTIAL_BYTES)).await;
        from.check_responsive().ok()?;
        let completed = store.completed_reads();
        let wanted = ids.to_vec();
        let reading = store.read(move |reader| reader.read_in_disk_order(wanted, &mut LastPage::default()));
        let found = self.with_read_timeout(from, reading).await;
        if matches!(found, Err(VolumeError::Timeout { .. })) {
            from.record_timeout(*ids.first()?, completed);
        }
        let found = found.ok().filter(|found| !found.is_empty())?;
        let bytes = found.iter().map(|(_, block)| block.stored.len() as u64).sum();
        request.served_in_sequence(found.len() as u64, bytes);
        store.inner.metrics.get_bytes.inc_by(bytes);
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use types::{PgId, PgVersion, PoolId};

    use super::super::fixture::{Fixture, id};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn shards_yield_to_a_client_but_the_replicas_of_a_quorum_write_do_not() {
        let clock = Clock::real();
        let load = Load::new();
        let background = load.admit_read(&clock, Requester::Background, 1).await;
        clock.sleep(SECOND).await;
        drop(background);
        let _client = load.begin(&clock, Requester::Client, 1);
        for (scheme, seconds) in [(None, 0), ("2+1".parse().ok(), 2)] {
            let group = PlacementGroup {
                id: PgId(1),
                pool: PoolId::DEFAULT,
                version: PgVersion(1),
                replicas: Vec::new(),
                scheme,
            };
            let started = clock.now();
            load.admit_write(&clock, Requester::of_put(&group), 1).await.served();
            assert_eq!((clock.now() - started).as_secs(), seconds, "{scheme:?}");
        }
    }

    #[tokio::test]
    async fn stalled_disk_does_not_delay_background_reads_from_another() {
        let fixture = Fixture::with_bad_sector(testkit::tasks()).await;
        fixture.put(fixture.second, 3).await.unwrap();
        let stalled = fixture.volumes.volume(fixture.first).unwrap();
        let store = stalled.store().unwrap();
        let ids = [id(3)];
        let reads =
            (0..64).map(|_| store.read(|reader| reader.read_in_disk_order(vec![id(1)], &mut LastPage::default())));
        let reads = tokio::task::unconstrained(reads.collect::<FuturesUnordered<_>>().count());
        tokio::select! {
            biased;
            _ = reads => panic!("the disk has not stalled"),
            result = fixture.volumes.list(fixture.first, None, 1) => panic!("the read outlasted {result:?}"),
            found = fixture.volumes.read_background(&ids, Requester::Background) => assert_eq!(found.len(), 1),
        }
        fixture.close().await;
    }

    #[tokio::test]
    async fn compaction_is_charged_to_the_disk() {
        let fixture = Fixture::with(testkit::tasks(), |opener| opener.segment_bytes = 0).await;
        join_all([1, 2].map(|sequence| fixture.put(fixture.first, sequence))).await;
        fixture.volumes.remove_from_volume(fixture.first, &[id(1)]).await.unwrap();
        let volume = fixture.volumes.volume(fixture.first).unwrap();
        let search = fixture.volumes.compact(fixture.first, None, 1).await.unwrap();
        let before = volume.load.account.lock().charged;
        fixture.volumes.compact(fixture.first, search.next, 1).await.unwrap();
        assert!(volume.load.account.lock().charged > before, "{search:?}");
        fixture.close().await;
    }
}
