//! Directory leases, which let a client that is alone work without the cluster.
//!
//! Under a *shared* lease, lookups, listings, attributes and opens are answered from the [`tree`]. Under an *exclusive* one,
//! changes are [applied](apply) to the tree and appended to the [change log](crate::log). Leases are requested when a
//! directory is first used, and kept until the cluster [recalls](recall) them or the cache is full.
//!
//! Leases may be used only for [`LEASE_VALIDITY`] after the client last made sure that none had been recalled. The cluster waits
//! twice as long before it revokes them.

#[cfg(test)]
mod agreement_tests;
mod apply;
pub mod client_caches;
mod recall;
#[cfg(test)]
pub mod tests;
pub mod tree;

use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use client::Attachment;
use tokio::time::Instant;
use types::{Attributes, Change, Create, FileKind, LEASE_VALIDITY, LeaseMode, Lin, Name, Outcome, SessionId};

use self::tree::{Entry, LeasedTree};
use crate::cache::Stamp;
use crate::fail_stop::LostNames;
use crate::file::GrantedLocks;
use crate::log::Losses;
use crate::log::queue::{Body, Queue, Record};
use crate::{CACHE_TTL, Job, Node, Requester, Vfs, View};

/// How long the front end may cache a name in a leased directory. A recall waits for that, because invalidating the kernel's
/// entries needs locks that a blocked system call may hold.
const NAME_TTL: Duration = Duration::from_millis(250);
/// Like [`NAME_TTL`], in a directory that another client has changed recently and will probably change again.
const CONTENDED_NAME_TTL: Duration = Duration::from_millis(10);
/// How long a directory counts as contended after a recall for a change.
const CONTENTION_TTL: Duration = Duration::from_secs(60);
/// How long a directory is not requested again after a refusal or recall.
const REFUSAL_TTL: Duration = Duration::from_secs(5);
/// Like [`REFUSAL_TTL`], after the recall of a directory that was not contended. It outlasts the cluster's cooldown for
/// shared leases.
const FIRST_RECALL_TTL: Duration = Duration::from_secs(1);
/// After this long, an operation proceeds without the lease that it has requested.
const GRANT_WAIT_MAX: Duration = Duration::from_secs(1);
/// The removal of a directory this recently suggests that a whole tree is being removed.
const RECURSIVE_REMOVAL_WINDOW: Duration = Duration::from_secs(1);
const DIRECTORIES_PER_REQUEST: usize = types::ACQUIRED_LEASES_MAX;
const LINS_PER_RESERVATION: u32 = 4096;

/// Above these sizes the least recently used leases are released. An entry with its inode takes about 350 bytes.
const DIRECTORIES_TARGET: usize = 12_000;
const ENTRIES_TARGET: usize = 200_000;
/// At these sizes the cache stops growing. The cluster allows 16,384 leases.
const DIRECTORIES_MAX: usize = 15_000;
const ENTRIES_MAX: usize = 250_000;

/// A period during which a session's leases have not been revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Epoch {
    pub session: SessionId,
    pub number: u64,
}

/// A lease that has been requested through the log.
#[derive(Clone, Copy)]
struct Request {
    sequence: u64,
    mode: LeaseMode,
    deadline: Instant,
}

#[derive(Clone, Copy)]
struct Refusal {
    /// This mode and any stronger one.
    mode: LeaseMode,
    until: Instant,
}

/// Whether any export audits reads.
#[derive(Clone, Copy)]
pub struct ReadAudit {
    pub is_on: bool,
    /// When the cluster must be asked again.
    pub until: Instant,
}

/// The leases and the change log, which change together.
pub struct Local {
    pub tree: LeasedTree,
    pub log: Queue,
    pub locks: GrantedLocks,
    pub losses: Losses,
    pub lost_names: LostNames,
    /// The export's settings as of the last poll.
    pub attachment: Option<Attachment>,
    /// Only for a mount without an export.
    pub read_audit: Option<ReadAudit>,
    /// The files that are losing a name at the moment. They must not be opened without telling the cluster.
    pub unlinking: Vec<Lin>,
    pub last_rmdir: Option<Instant>,
    /// `None` while the log is replayed.
    epoch: Option<Epoch>,
    /// Comparable with [`Vfs::moment`].
    valid_until: Instant,
    requests: HashMap<Lin, Request>,
    refusals: HashMap<Lin, Refusal>,
    /// The open files that were under an exclusive lease when the client began to return leases, until the release is in the log.
    recalled: HashSet<Lin>,
    /// The same files from then on, until the release has been committed.
    returning: HashSet<Lin>,
    /// The directories that have been recalled for a change, and until when that counts.
    contended: HashMap<Lin, Instant>,
    /// When the names expire that the front end has cached from directories that are no longer in the tree.
    names_expire: Instant,
    /// The unused parts of the reserved ranges of LINs.
    lins: VecDeque<Range<u64>>,
    /// The record that reserves the next range.
    reserving: Option<u64>,
}

impl Local {
    pub fn new(session: SessionId, attachment: Option<Attachment>, now: Instant) -> Self {
        Self {
            tree: LeasedTree::default(),
            log: Queue::default(),
            locks: GrantedLocks::new(session),
            losses: Losses::default(),
            lost_names: LostNames::default(),
            attachment,
            read_audit: None,
            unlinking: Vec::new(),
            last_rmdir: None,
            epoch: Some(Epoch { session, number: 0 }),
            valid_until: now + LEASE_VALIDITY,
            requests: HashMap::new(),
            refusals: HashMap::new(),
            recalled: HashSet::new(),
            returning: HashSet::new(),
            contended: HashMap::new(),
            names_expire: now,
            lins: VecDeque::new(),
            reserving: None,
        }
    }

    pub fn forget_leases(&mut self) {
        self.epoch = None;
        self.tree = LeasedTree::default();
        self.requests.clear();
        self.recalled.clear();
        self.returning.clear();
        self.lins.clear();
        self.reserving = None;
    }

    /// Returns whether an open file has an exclusive lease whose release is not in the log, so that a new record precedes it.
    pub fn is_unreleased(&self, lin: Lin) -> bool {
        self.tree.is_exclusive(lin) || self.recalled.contains(&lin)
    }

    /// Returns whether the end of the epoch takes an exclusive lease on an open file from the client.
    pub fn may_lose_lease_on(&self, lin: Lin) -> bool {
        self.is_unreleased(lin) || self.returning.contains(&lin)
    }

    /// Allows leases again. The cluster had none for this client at `since`.
    pub fn start_epoch(&mut self, epoch: Epoch, since: Instant) {
        self.epoch = Some(epoch);
        self.valid_until = since + LEASE_VALIDITY;
    }

    pub const fn has_room(&self) -> bool {
        self.tree.entry_count() < ENTRIES_MAX
    }

    fn has_room_for_directories(&self) -> bool {
        self.has_room() && self.tree.directory_count() + self.requests.len() < DIRECTORIES_MAX
    }

    /// Stops using a lease. The cluster may still record it, and then recalls it as usual.
    pub fn forget_lease(&mut self, directory: Lin) {
        self.requests.remove(&directory);
        if let Some(directory) = self.tree.release(directory) {
            self.names_expire = self.names_expire.max(directory.names_expire);
        }
    }

    /// Processes the outcome of a logged change at `now`.
    pub fn learn_outcome(&mut self, sequence: u64, change: &Change, outcome: &Outcome, now: Stamp) {
        match change {
            Change::AcquireLeases { directories, mode } => {
                // The outcome of a record that was sent twice is unknown, which is as good as a refusal.
                let granted = if let Outcome::Leases(granted) = outcome { granted.as_slice() } else { &[] };
                for directory in directories {
                    // A recall may have overtaken the grant.
                    if self.requests.get(directory).is_none_or(|request| request.sequence != sequence) {
                        continue;
                    }
                    self.requests.remove(directory);
                    if granted.contains(directory) {
                        self.tree.grant(*directory, *mode, now);
                    } else {
                        self.refuse(*directory, *mode, now.time);
                    }
                }
            }
            Change::ReserveLins { count } => {
                self.reserving = None;
                if let Outcome::Lin(first) = outcome {
                    self.lins.push_back(first.0..first.0 + u64::from(*count));
                } else {
                    // The cluster keeps only the latest reservations, so unknown ones could displace those in use.
                    self.lins.clear();
                }
            }
            _ => {}
        }
    }

    /// Processes the rejection of a logged change that affects no inode.
    pub fn learn_rejection(&mut self, change: &Change) {
        match change {
            Change::AcquireLeases { directories, .. } => self.requests.retain(|lin, _| !directories.contains(lin)),
            Change::ReserveLins { .. } => self.reserving = None,
            _ => {}
        }
    }

    fn refuse(&mut self, directory: Lin, mode: LeaseMode, now: Instant) {
        self.refusals.insert(directory, Refusal { mode, until: now + REFUSAL_TTL });
    }

    /// Returns whether a lease on a directory has been refused or recalled in the last few seconds.
    pub fn is_refused(&self, directory: Lin) -> bool {
        self.refusals.contains_key(&directory)
    }

    /// Records that a directory has been given back for another client's change.
    fn note_contention(&mut self, directory: Lin, now: Instant) {
        if self.contended.insert(directory, now + CONTENTION_TTL).is_none() {
            self.refusals.insert(directory, Refusal { mode: LeaseMode::Shared, until: now + FIRST_RECALL_TTL });
        }
    }

    fn name_lifetime(&self, directory: Lin) -> Duration {
        if self.contended.contains_key(&directory) { CONTENDED_NAME_TTL } else { NAME_TTL }
    }

    fn holds(&self, directory: Lin, mode: LeaseMode) -> bool {
        self.tree.directory(directory).is_some_and(|directory| directory.mode >= mode)
    }

    fn should_request(&self, directory: Lin, mode: LeaseMode, now: Instant) -> bool {
        !self.holds(directory, mode)
            && self.requests.get(&directory).is_none_or(|request| request.mode < mode)
            && self.refusals.get(&directory).is_none_or(|refusal| mode < refusal.mode || refusal.until <= now)
    }

    fn is_removing_a_tree(&self, now: Instant) -> bool {
        self.last_rmdir.is_some_and(|time| now < time + RECURSIVE_REMOVAL_WINDOW)
    }

    fn next_lin(&mut self) -> Option<Lin> {
        self.lins.pop_front_if(|range| range.is_empty());
        self.lins.front_mut()?.next().map(Lin)
    }
}

impl Vfs {
    /// Returns the time on a monotonic clock that keeps running while the machine is suspended.
    pub(crate) fn moment(&self) -> Instant {
        self.clock.now() + self.clock.suspended()
    }

    /// Returns the leases and the log, if leases may be used at the moment.
    pub(crate) fn leases(&self) -> Option<parking_lot::MutexGuard<'_, Local>> {
        self.front_end.strongest_lease()?;
        let local = self.local.lock();
        (local.epoch.is_some() && self.moment() < local.valid_until).then_some(local)
    }

    /// Returns whether the cluster has answered within the last few seconds.
    pub fn is_connected(&self) -> bool {
        self.leases().is_some()
    }

    /// Requests leases without waiting for them.
    fn request_leases(&self, local: &mut Local, mut directories: Vec<Lin>, mode: LeaseMode) {
        let now = self.clock.now();
        directories.retain(|directory| local.should_request(*directory, mode, now));
        directories.truncate(DIRECTORIES_PER_REQUEST);
        if directories.is_empty() || !local.has_room_for_directories() {
            return;
        }
        let sequence = self.append_control(local, Change::AcquireLeases { directories: directories.clone(), mode });
        let request = Request { sequence, mode, deadline: now + GRANT_WAIT_MAX };
        local.requests.extend(directories.into_iter().map(|directory| (directory, request)));
        self.expedite(local, sequence);
    }

    /// Requests leases on the subdirectories in a listing, which a program that walks the tree needs next. In a contended
    /// `parent` they would keep their creators from getting exclusive ones.
    pub(crate) fn request_subdirectories(&self, parent: Lin, directories: Vec<Lin>) {
        if let Some(mut local) = self.leases().filter(|local| !local.contended.contains_key(&parent)) {
            let is_removing = local.is_removing_a_tree(self.clock.now());
            let mode = self.front_end.strongest_lease().filter(|_| is_removing).unwrap_or(LeaseMode::Shared);
            self.request_leases(&mut local, directories, mode);
        }
    }

    /// Tries to get a lease, and returns whether the client has it.
    pub(crate) async fn acquire(&self, directory: Lin, mode: LeaseMode) -> bool {
        let request = {
            let Some(mut local) = self.leases().filter(|_| self.front_end.strongest_lease() >= Some(mode)) else {
                return false;
            };
            let now = self.clock.now();
            if let Some(held) = local.tree.directory_mut(directory).filter(|held| held.mode >= mode) {
                held.last_used = now;
                return true;
            }
            if local.should_request(directory, mode, now) {
                let is_removing = mode == LeaseMode::Exclusive && local.is_removing_a_tree(now);
                let limit = if is_removing { DIRECTORIES_PER_REQUEST } else { 1 };
                let directories = local.tree.subtree(directory, limit);
                if mode == LeaseMode::Exclusive {
                    self.reserve_lins(&mut local);
                }
                self.request_leases(&mut local, directories, mode);
            }
            local.requests.get(&directory).copied()
        };
        let Some(request) = request else { return false };
        tokio::select! {
            _ = self.wait_for_log(|_| Some(request.sequence)) => {}
            () = self.clock.sleep_until(request.deadline) => {}
        }
        self.leases().is_some_and(|local| local.holds(directory, mode))
    }

    /// Asks for a shared lease although it has just been refused or recalled. Returns `false` if it has not, or is refused again.
    pub(crate) async fn acquire_despite_refusal(&self, directory: Lin) -> bool {
        let now = self.clock.now();
        let is_in_force = |refusal: &&mut Refusal| refusal.mode == LeaseMode::Shared && now < refusal.until;
        match self.local.lock().refusals.get_mut(&directory).filter(is_in_force) {
            Some(refusal) => refusal.mode = LeaseMode::Exclusive,
            None => return false,
        }
        self.acquire(directory, LeaseMode::Shared).await
    }

    /// Tries to make sure that changes to an inode can be logged: its lease is exclusive, its attributes are cached, and the
    /// log has room. Returns the attributes.
    pub(crate) async fn own(&self, lin: Lin) -> Option<Attributes> {
        let directory = self.leases()?.tree.covered(lin)?.directory;
        // A server gains only where it creates files. Elsewhere, the lease would just delay other readers.
        if self.is_smb_server() && !self.leases()?.tree.is_exclusive(lin) {
            return None;
        }
        self.own_in(directory, lin).await
    }

    /// Like [`Self::own`], for a directory, which need not have a lease yet.
    pub(crate) async fn own_directory(&self, directory: Lin) -> Option<Attributes> {
        self.own_in(directory, directory).await
    }

    async fn own_in(&self, directory: Lin, lin: Lin) -> Option<Attributes> {
        let is_writable = self.leases()?.attachment.as_ref().is_none_or(|export| !export.read_only);
        if !is_writable || self.stopped_by().is_some() || !self.has_allowance().await {
            return None;
        }
        let who = self.credentials();
        if let Some(who) = &who {
            self.is_listed(who, types::Permissions::WRITE).await.then_some(())?;
        }
        self.acquire(directory, LeaseMode::Exclusive).await.then_some(())?;
        self.wait_for_room().await.ok()?;
        self.current_attributes(Node::head(lin)).await.ok()?;
        if who.is_some() {
            // Cache the ACL for the permission check.
            self.access_acl(Node::head(lin)).await.ok()?;
        }
        self.leases()?.tree.owned(lin).cloned()
    }

    fn reserve_lins(&self, local: &mut Local) {
        let reserved: u64 = local.lins.iter().map(|range| range.end - range.start).sum();
        if local.reserving.is_none() && reserved < u64::from(LINS_PER_RESERVATION) / 2 {
            local.reserving = Some(self.append_control(local, Change::ReserveLins { count: LINS_PER_RESERVATION }));
        }
    }

    /// Applies a change locally and appends it to the log, if it can be. The caller has reserved the room that it takes.
    pub(crate) fn log_change(&self, change: &Change) -> Option<Logged> {
        self.log_claim(change, None)
    }

    /// Like [`Self::log_change`], with a [`Record::claimant`].
    pub(crate) fn log_claim(&self, change: &Change, claimant: Option<Job>) -> Option<Logged> {
        self.ensure_unblocked().ok()?;
        let who = self.credentials();
        let mut local = self.leases().filter(|_| self.allowance.is_open())?;
        // Checked under the lock, so that no change slips in after the final drain or after a loss.
        self.sessions.ensure_open().and(self.ensure_writable()).and(self.ensure_unfenced()).ok()?;
        let time = self.now();
        let mut change = change.clone();
        if let Some(who) = &who {
            self.lists_permit(who, &change).then_some(())?;
            local.tree.authorize(who, &mut change, |inode| self.cached_acl(inode), time)?;
        }
        if let Change::Create(Create { lin, inode, open, .. }) = &mut change {
            self.reserve_lins(&mut local);
            if !local.has_room() || (inode.kind == FileKind::Directory && !local.has_room_for_directories()) {
                return None;
            }
            *lin = Some(local.next_lin()?);
            *open = false;
            inode.atime.get_or_insert(time);
            inode.mtime.get_or_insert(time);
        }
        let affected = self.apply(&mut local.tree, &change, time)?;
        let attributes = affected.first().and_then(|lin| local.tree.attributes(*lin)).cloned();
        let record = Record { claimant, ..Record::new(Body::Change(change), time, Requester::current(), affected) };
        self.append_record(&mut local, record);
        Some(Logged { attributes })
    }

    /// Returns how long the front end may cache that a name refers to `node`, or to nothing. Without a lease, it may not: the
    /// next system call would act on a file that another client has renamed.
    pub fn name_ttl(&self, parent: Node, name: &Name, node: Option<Node>) -> Duration {
        if node.is_some_and(|node| node.view != View::Head) {
            return CACHE_TTL;
        }
        let Some(mut local) = self.leases().filter(|_| parent.view == View::Head) else { return Duration::ZERO };
        let lifetime = local.name_lifetime(parent.lin);
        let ttl = lifetime.min(local.valid_until.saturating_duration_since(self.moment()));
        let Some(directory) = local.tree.directory_mut(parent.lin) else { return Duration::ZERO };
        let is_current = match directory.entry(name) {
            Entry::Present { lin, .. } => node == Some(Node::head(lin)),
            Entry::Absent => node.is_none(),
            Entry::Unknown => false,
        };
        if !is_current {
            return Duration::ZERO;
        }
        directory.names_expire = directory.names_expire.max(self.clock.now() + lifetime);
        ttl
    }

    /// Returns whether the front end may keep a cached name that a rename has moved into a directory, until it expires.
    pub fn keep_moved_name(&self, directory: Node) -> bool {
        let Some(mut local) = self.leases() else { return false };
        let Some(directory) = local.tree.directory_mut(directory.lin) else { return false };
        directory.names_expire = self.clock.now() + NAME_TTL;
        true
    }
}

/// A change that has been logged.
pub struct Logged {
    /// The new attributes of the inode concerned, unless it has been deleted.
    pub attributes: Option<Attributes>,
}
