//! The allowance: what the cluster has promised to accept, and the client may therefore acknowledge before it is committed
//! (docs/protocols/access.md#allowances).
//!
//! The client counts an upper bound of each change against the allowance. When that is used up or outdated, the client stops
//! accepting changes, commits all that it has accepted, and asks for the next *generation*. What no allowance covers is
//! committed by its own system call, which thus reports `EDQUOT` or `ENOSPC`.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use client::Attachment;
use parking_lot::Mutex;
use tokio::time::Instant;
use types::{ALLOWANCE_BYTES, ALLOWANCE_CHANGES, FileOwner, Headroom, LeaseMode, Lin, NewInode, Place, xattr_length};
use wire::{Requester, v1};

use crate::Vfs;
use crate::file::Purpose;

/// After this long, the client asks about a place again. That is how it learns of a recall, and of the pool's free space.
pub const PLACE_TTL: Duration = Duration::from_secs(1);
/// Like [`PLACE_TTL`], for changes that take no room. It is longer because a holder of exclusive leases gets a flush
/// request when its terms change.
const OPEN_TTL: Duration = Duration::from_secs(10);
/// How long the client does not ask again after it was refused an allowance.
const REFUSAL_TTL: Duration = Duration::from_secs(1);
/// Shares of quotas that have not been used for this long are returned.
const IDLE_MAX: Duration = Duration::from_secs(1);
pub const RELEASE_INTERVAL: Duration = Duration::from_millis(250);
const PLACES_MAX: usize = 4096;
/// The client stops at half of an allowance. The rest is for the buffers that are yet to be logged.
const BYTES_MAX: u64 = ALLOWANCE_BYTES / 2;
const RECORDS_MAX: u64 = ALLOWANCE_CHANGES / 2;

/// Returns an upper bound of what a new inode is charged.
pub fn charge_of(inode: &NewInode) -> Headroom {
    let xattrs: u64 = inode.xattrs.iter().map(|(name, value)| xattr_length(name, value)).sum();
    Headroom { bytes: inode.target.len() as u64 + xattrs, inodes: 1 }
}

/// What one generation has been used for. This type does no I/O.
#[derive(Default)]
pub struct Ledger {
    bytes: u64,
    quotas: HashMap<String, Headroom>,
    /// The bytes of synchronous writes. The cluster pays for them from shares too, and the client does not know from which.
    written_through: u64,
    /// The fewest bytes that accepted changes have left of any share.
    least_left: Option<u64>,
}

impl Ledger {
    /// Counts a change, if it fits `space` bytes of the pool and all reservations. Returns whether it does.
    pub fn take(&mut self, wanted: Headroom, space: u64, reservations: &[v1::QuotaReservation]) -> bool {
        let fits = |reservation: &v1::QuotaReservation| {
            let used = self.quotas.get(&reservation.account).copied().unwrap_or_default();
            wanted.bytes <= reservation.bytes.saturating_sub(used.bytes + self.written_through)
                && wanted.inodes <= reservation.inodes.saturating_sub(used.inodes)
        };
        if wanted.bytes > space.min(BYTES_MAX).saturating_sub(self.bytes) || !reservations.iter().all(fits) {
            return false;
        }
        self.bytes += wanted.bytes;
        for reservation in reservations {
            let used = self.quotas.entry(reservation.account.clone()).or_default();
            used.bytes += wanted.bytes;
            used.inodes += wanted.inodes;
            let left = reservation.bytes.saturating_sub(used.bytes);
            self.least_left = Some(self.least_left.map_or(left, |least| least.min(left)));
        }
        true
    }

    fn count_write_through(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.written_through += bytes;
    }

    /// Returns whether synchronous writes may spend what accepted changes need.
    fn is_overdrawn(&self) -> bool {
        self.bytes > BYTES_MAX || self.least_left.is_some_and(|left| self.written_through > left)
    }
}

/// The bytes of a synchronous write. They count against each generation that begins before this is dropped.
pub type WriteThrough = Arc<u64>;

#[derive(Clone, Copy, Default)]
enum Phase {
    /// No change may be accepted before the next generation.
    #[default]
    Closed,
    /// Changes may be accepted.
    Open { confirmed_until: Instant },
    /// The cluster has refused an allowance.
    Refused { until: Instant },
}

/// What the cluster has granted at a place.
struct Cover {
    space: u64,
    reservations: Vec<v1::QuotaReservation>,
    expires: Instant,
}

#[derive(Default)]
struct State {
    generation: u64,
    phase: Phase,
    ledger: Ledger,
    /// The length of the log when the generation began.
    first_record: u64,
    /// The cluster's answers, keyed by the inode whose quotas and pool apply and by the owner.
    places: HashMap<(Lin, FileOwner), Cover>,
    /// Incremented to invalidate the responses to requests in flight.
    version: u64,
    /// Whether changes may have been accepted that are not known to be committed.
    is_in_use: bool,
    /// When to return the allowance, if it keeps room from others or has outdated terms.
    release_at: Option<Instant>,
    /// How long the cluster's confirmation of the allowance holds, if that is limited.
    period: Option<Duration>,
    write_throughs: Vec<Weak<u64>>,
}

impl State {
    const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
    }

    fn forget_places(&mut self) {
        self.places.clear();
        self.version += 1;
    }

    fn close(&mut self) {
        self.phase = Phase::Closed;
        self.forget_places();
    }

    fn count_write_through(&mut self, bytes: u64) -> WriteThrough {
        // The limit keeps the sums from overflowing.
        let write = Arc::new(bytes.min(ALLOWANCE_BYTES));
        self.ledger.count_write_through(*write);
        self.write_throughs.retain(|write| write.strong_count() > 0);
        self.write_throughs.push(Arc::downgrade(&write));
        write
    }

    fn start_generation(&mut self, first_record: u64) {
        let mut ledger = Ledger::default();
        ledger.count_write_through(self.write_throughs.iter().filter_map(Weak::upgrade).map(|bytes| *bytes).sum());
        *self = Self {
            generation: self.generation + 1,
            version: self.version + 1,
            first_record,
            ledger,
            // The cluster keeps the old allowance if it refuses the next.
            release_at: self.release_at,
            write_throughs: std::mem::take(&mut self.write_throughs),
            ..Self::default()
        };
    }

    /// Decides whether a change may be accepted, and counts it. Returns `None` if the cluster must be asked.
    fn take(&mut self, place: Option<Place>, records: u64, now: Instant) -> Option<bool> {
        let has_room = records.saturating_sub(self.first_record) < RECORDS_MAX;
        let confirmed_until = match self.phase {
            Phase::Open { confirmed_until } if has_room => confirmed_until,
            Phase::Refused { until } if now < until => return Some(false),
            _ => return None,
        };
        let Some(Place { lin, owner, wanted }) = place else { return (now < confirmed_until).then_some(true) };
        let cover = self.places.get(&(lin, owner)).filter(|cover| now < cover.expires)?;
        self.ledger.take(wanted, cover.space, &cover.reservations).then_some(())?;
        if !cover.reservations.is_empty() {
            self.release_at = Some(now + IDLE_MAX);
        }
        Some(true)
    }

    /// Processes a response. Returns whether the place has been refused, which the next generation would not change.
    fn learn(&mut self, place: Option<Place>, response: v1::HeadroomResponse, now: Instant) -> bool {
        let Some(grant) = response.grant.filter(|grant| grant.open) else {
            self.phase = if self.is_open() { Phase::Closed } else { Phase::Refused { until: now + REFUSAL_TTL } };
            self.forget_places();
            return false;
        };
        self.phase = Phase::Open { confirmed_until: now + self.period.unwrap_or(OPEN_TTL).min(OPEN_TTL) };
        self.is_in_use = true;
        let Some(Place { lin, owner, .. }) = place else { return false };
        if self.places.len() >= PLACES_MAX {
            self.places.clear();
        }
        if grant.reserved {
            let cover = Cover { space: response.bytes, reservations: grant.reservations, expires: now + PLACE_TTL };
            self.places.insert((lin, owner), cover);
        }
        !grant.reserved
    }
}

#[derive(Default)]
pub struct Allowance {
    state: Mutex<State>,
    /// Held from the end of one generation to the start of the next.
    renewal: tokio::sync::Mutex<()>,
}

impl Allowance {
    /// Returns whether changes may be logged or buffered. Call it with the log or the file locked, so that the final flush
    /// includes the change.
    pub fn is_open(&self) -> bool {
        self.state.lock().is_open()
    }

    /// Makes the next change ask the cluster.
    pub fn forget(&self, now: Instant) {
        let mut state = self.state.lock();
        state.forget_places();
        state.phase = if state.is_open() { Phase::Open { confirmed_until: now } } else { Phase::Closed };
    }

    /// Accepts no more changes before the next generation. The cluster drops the allowance whenever an epoch ends.
    pub fn close(&self) {
        self.state.lock().close();
    }

    /// Forgets the place of a file that no lease covers, so that an open sees new quotas.
    pub fn forget_file(&self, lin: Lin, owner: FileOwner) {
        self.state.lock().places.remove(&(lin, owner));
    }
}

impl Vfs {
    /// Accepts a change to an inode of `owner`, or in a directory for `owner`, if the allowance is known to cover it.
    pub(crate) fn try_reserve(&self, lin: Lin, owner: FileOwner, wanted: Headroom) -> bool {
        self.take(Some(Place { lin, owner, wanted })) == Some(true)
    }

    /// Like [`Self::try_reserve`], but asks the cluster if necessary.
    pub(crate) async fn reserve(&self, lin: Lin, owner: FileOwner, wanted: Headroom) -> bool {
        self.obtain(Some(Place { lin, owner, wanted })).await
    }

    /// Counts a synchronous write. If it does not fit beside the accepted changes, commits those and returns the allowance.
    pub(crate) async fn prepare_write_through(&self, bytes: u64) -> WriteThrough {
        let write = self.allowance.state.lock().count_write_through(bytes);
        let is_overdrawn = || {
            let state = self.allowance.state.lock();
            state.is_in_use && state.ledger.is_overdrawn()
        };
        if is_overdrawn() {
            let _renewal = self.allowance.renewal.lock().await;
            // Another task may have ended the generation meanwhile.
            if is_overdrawn() {
                self.release_allowance().await;
            }
        }
        write
    }

    /// Tries to get an allowance, without which no change may be logged. Returns whether the client has one.
    pub(crate) async fn has_allowance(&self) -> bool {
        self.front_end.strongest_lease() == Some(LeaseMode::Exclusive) && self.obtain(None).await
    }

    /// Records the export's current settings. An allowance that was granted under others ends.
    pub(crate) fn learn_attachment(&self, current: Option<Attachment>) {
        let mut local = self.local.lock();
        if local.attachment.as_ref().zip(current.as_ref()).is_some_and(|(known, now)| !known.has_same_terms(now)) {
            let mut state = self.allowance.state.lock();
            state.close();
            if state.is_in_use {
                state.release_at = Some(self.clock.now());
            }
        }
        local.attachment = current;
    }

    /// Returns the place with the same quotas and pool that exists in the cluster.
    fn origin_of(&self, place: Place) -> Place {
        let local = self.local.lock();
        let directory = local.tree.covering(place.lin).filter(|directory| directory.mode == LeaseMode::Exclusive);
        Place { lin: directory.map_or(place.lin, |directory| directory.origin), ..place }
    }

    fn take(&self, place: Option<Place>) -> Option<bool> {
        let place = place.map(|place| self.origin_of(place));
        let records = self.local.lock().log.appended();
        self.allowance.state.lock().take(place, records, self.clock.now())
    }

    async fn obtain(&self, place: Option<Place>) -> bool {
        if let Some(is_covered) = self.take(place) { is_covered } else { Box::pin(self.negotiate(place)).await }
    }

    async fn negotiate(&self, place: Option<Place>) -> bool {
        let mut asked = None;
        let _renewal = loop {
            let (generation, is_open) = {
                let state = self.allowance.state.lock();
                (state.generation, state.is_open())
            };
            if is_open && asked != Some(generation) {
                asked = Some(generation);
                if let Some(is_covered) = self.ask(place, false).await {
                    return is_covered;
                }
            }
            let renewal = self.allowance.renewal.lock().await;
            if let Some(is_covered) = self.take(place) {
                return is_covered;
            }
            let state = self.allowance.state.lock();
            // Otherwise another task has started a generation meanwhile.
            if !state.is_open() || asked == Some(state.generation) {
                break renewal;
            }
        };
        self.end_generation().await.is_some() && self.ask(place, true).await == Some(true)
    }

    /// Asks the cluster about the current generation, which must be open unless `is_new`. Returns `None` if there is no
    /// usable answer.
    async fn ask(&self, place: Option<Place>, is_new: bool) -> Option<bool> {
        let origin = place.map(|place| self.origin_of(place));
        let (generation, version) = {
            let state = self.allowance.state.lock();
            (is_new || state.is_open()).then_some((state.generation, state.version))?
        };
        let session = self.sessions.current();
        // A server's allowance serves all of its exports. It records the settings of none, so the current ones always apply.
        let requester = Requester::current().filter(|_| !self.is_smb_server());
        let request = Box::pin(session.request_allowance(generation, origin));
        let Ok(response) = Requester::scope_of(requester, request).await else {
            // Another client may have removed the origin, after moving the directory out of it.
            self.local.lock().tree.reset_origin_of(place?.lin);
            return None;
        };
        if response.grant.as_ref().is_some_and(|grant| !grant.reservations.is_empty()) {
            self.allowance.state.lock().release_at.get_or_insert(self.clock.now() + IDLE_MAX);
        }
        if is_new && self.front_end.strongest_lease() == Some(LeaseMode::Exclusive) {
            // Permissions must be checked under the settings that the cluster has recorded with the allowance.
            let current = Box::pin(self.client.current_attachment()).await.ok()?;
            self.learn_attachment(current);
        }
        let is_refused = {
            let mut state = self.allowance.state.lock();
            state.period = session.allowance_period();
            state.version == version && state.learn(origin, response, self.clock.now())
        };
        if is_refused { Some(false) } else { self.take(place) }
    }

    /// Commits all that has been accepted, and returns the number of the next generation. The caller holds `renewal`.
    async fn end_generation(&self) -> Option<u64> {
        let is_in_use = {
            let mut state = self.allowance.state.lock();
            state.close();
            state.is_in_use
        };
        if is_in_use {
            // A failed write is reported to its file. Only a log that is still pending needs the allowance.
            let _ = Box::pin(self.flush_all_for(Purpose::EndAllowance)).await;
            self.local.lock().log.is_clean().then_some(())?;
        }
        let first_record = self.local.lock().log.appended();
        let mut state = self.allowance.state.lock();
        state.start_generation(first_record);
        Some(state.generation)
    }

    /// Commits all that has been accepted, and returns the allowance. The caller holds `renewal`.
    async fn release_allowance(&self) {
        let Some(generation) = Box::pin(self.end_generation()).await else { return };
        self.allowance.state.lock().release_at = None;
        let session = self.sessions.current();
        // If this fails, the cluster revokes the shares when another client needs them.
        let _ = Box::pin(session.release_allowance(generation)).await;
    }

    /// Returns an allowance whose shares of quotas are idle, or whose terms are outdated.
    pub(crate) async fn release_allowance_if_due(self: Arc<Self>) {
        let _renewal = self.allowance.renewal.lock().await;
        let is_due = self.allowance.state.lock().release_at.is_some_and(|due| due <= self.clock.now());
        if is_due {
            self.release_allowance().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: Place =
        Place { lin: Lin(2), owner: FileOwner { uid: 1, gid: 1 }, wanted: Headroom { bytes: 60, inodes: 0 } };

    fn granted() -> v1::HeadroomResponse {
        let reservations = vec![v1::QuotaReservation { account: "user 1".to_owned(), bytes: 100, inodes: 1 }];
        let grant = Some(v1::AllowanceGrant { open: true, reserved: true, reservations });
        v1::HeadroomResponse { bytes: 1000, inodes: 0, grant }
    }

    #[test]
    fn places_with_a_common_quota_share_its_reservation() {
        let now = runtime::Clock::real().now();
        let other = Place { lin: Lin(3), ..PLACE };
        let mut state = State::default();
        state.learn(Some(PLACE), granted(), now);
        assert_eq!(state.take(Some(PLACE), 0, now), Some(true));
        state.learn(Some(other), granted(), now);
        assert_eq!(state.take(Some(other), 0, now), None);
        assert_eq!((state.take(None, 0, now), state.take(None, RECORDS_MAX, now)), (Some(true), None));
    }

    #[test]
    fn write_through_counts_against_the_shares_of_each_generation_that_it_overlaps() {
        let now = runtime::Clock::real().now();
        let accepts = |state: &mut State| {
            state.learn(Some(PLACE), granted(), now);
            state.take(Some(PLACE), 0, now) == Some(true)
        };
        let mut state = State::default();
        assert!(accepts(&mut state));
        drop(state.count_write_through(40));
        assert!(!state.ledger.is_overdrawn());
        let write = state.count_write_through(41);
        assert!(state.ledger.is_overdrawn());
        state.start_generation(0);
        assert!(!accepts(&mut state));
        drop(write);
        assert!(!accepts(&mut state));
        state.start_generation(0);
        assert!(accepts(&mut state));
    }

    #[test]
    fn confirmation_lasts_no_longer_than_a_session_lease() {
        let now = runtime::Clock::real().now();
        let lease = Duration::from_secs(2);
        let mut state = State { period: Some(lease), ..State::default() };
        state.learn(None, granted(), now);
        assert_eq!((state.take(None, 0, now + lease / 2), state.take(None, 0, now + lease)), (Some(true), None));
    }
}
