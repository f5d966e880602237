//! Allowances: room that is reserved for the changes that a session has acknowledged but not sent
//! (docs/protocols/access.md#allowances).
//!
//! A session's row has its allowance, with a share of each quota that it has asked for. A change that the allowance pays for is
//! not checked against any limit. Every other change must leave room for all shares. A quota's row only lists the sessions to
//! look at, so an allowance can end without touching it.

use std::time::Duration;

use types::{
    ALLOWANCE_BYTES, ALLOWANCE_CHANGES, Account, AllowanceOperation, AllowanceRequest, Change, Headroom, Limits,
    OperationError, Place, Reservation, Revision, SessionId,
};

use super::enforcement::{Enforcement, saturated};
use crate::error::{Failure, Result};
use crate::schema::rows::{AccountUsage, AllowanceRow, ProgressRow, QuotaRow, QuotaShare, inodes_max};
use crate::schema::tables::{Quotas, Scopes, Sessions, Usages};
use crate::session::LEASE_TICKS;
use crate::storage::{Read as _, ReadPoint, Rows, Transaction, tree};

/// An allowance is replaced after one session lease. It then lasts long enough for a holder that was paused for another.
const VALID_TICKS: u64 = 3 * LEASE_TICKS;
/// The most shares of one allowance. A place has up to 67 quotas.
const SHARES_MAX: usize = 128;
/// The most sessions with a share of one quota. A change that no allowance pays for reads all of their rows.
const HOLDERS_MAX: usize = 64;
/// How long a recall bars new shares. It exceeds the time that a node waits for the holders.
const RECALL_PERIOD: Duration = Duration::from_secs(10);
/// How long the bar lasts once the shares are gone, so that the request that needed the room gets it.
const COOLDOWN: Duration = Duration::from_secs(2);

/// The answer to a request for an allowance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// The allowance covers the request, within these reservations.
    Granted(Vec<Reservation>),
    /// The allowance is in force, but a quota of the place has no room to reserve.
    Refused,
    /// The holder must commit its changes and ask for the next generation.
    Outdated,
}

/// The effect of a request.
pub struct Plan {
    pub coverage: Coverage,
    /// The session's allowance afterwards, if it changes.
    pub allowance: Option<AllowanceRow>,
}

impl AllowanceRow {
    fn new(request: &AllowanceRequest, progress: &ProgressRow) -> Self {
        let counted = match progress.quotas.recounts {
            0 => progress.revision,
            _ => Revision(progress.quotas.recounting_since.0.saturating_sub(1)),
        };
        Self {
            generation: request.generation,
            issued: progress.revision,
            counted,
            tick: progress.ticks,
            terms: request.terms.clone(),
            bytes: ALLOWANCE_BYTES,
            changes: ALLOWANCE_CHANGES,
            shares: Vec::new(),
            is_recalled: false,
        }
    }

    /// Returns whether it pays for changes.
    pub const fn is_valid(&self, ticks: u64) -> bool {
        self.changes > 0 && ticks.saturating_sub(self.tick) <= VALID_TICKS
    }

    /// Returns whether its holder may accept further changes.
    const fn is_open(&self, ticks: u64) -> bool {
        self.changes > 0 && !self.is_recalled && ticks.saturating_sub(self.tick) <= LEASE_TICKS
    }

    /// Returns whether the holder could not know of a quota when it got the allowance.
    fn predates(&self, account: Account, quota: &QuotaRow) -> bool {
        quota.since > if matches!(account, Account::Directory(_)) { self.counted } else { self.issued }
    }

    fn share(&self, account: Account) -> Option<QuotaShare> {
        self.shares.iter().find(|share| share.reservation.account == account).copied()
    }

    fn set_left(&mut self, account: Account, left: AccountUsage) {
        self.shares.iter_mut().filter(|share| share.reservation.account == account).for_each(|share| share.left = left);
    }
}

/// Returns what limits leave after `used`. A missing limit leaves `u64::MAX`.
pub fn room(limits: Limits, used: AccountUsage) -> AccountUsage {
    AccountUsage {
        bytes: limits.bytes.map_or(u64::MAX, |limit| limit.saturating_sub(saturated(used.bytes))).into(),
        inodes: inodes_max(limits).map_or(u64::MAX, |limit| limit.saturating_sub(used.inodes)),
    }
}

const fn fits(amount: AccountUsage, room: AccountUsage) -> bool {
    amount.bytes <= room.bytes && amount.inodes <= room.inodes
}

/// Returns the unused shares of a quota, by session.
pub fn shares_of(
    rows: &dyn Rows,
    ticks: u64,
    account: Account,
    quota: &QuotaRow,
) -> Result<Vec<(SessionId, AccountUsage)>> {
    let mut shares = Vec::new();
    for &session in &quota.holders {
        let row = rows.row::<Sessions>(&session)?.filter(|row| !row.has_expired(ticks));
        let allowance = row.map(|row| row.leases.allowance).filter(|allowance| allowance.is_valid(ticks));
        let left = allowance.and_then(|allowance| allowance.share(account)).map(|share| share.left);
        shares.extend(left.filter(|left| *left != AccountUsage::default()).map(|left| (session, left)));
    }
    Ok(shares)
}

/// Decides a request. A node calls this on a view, and proposes the request only if it changes something.
pub fn plan(rows: &dyn Rows, progress: &ProgressRow, request: &AllowanceRequest) -> Result<Plan, Failure> {
    let session = request.session;
    let row = rows.row::<Sessions>(&session)?.filter(|row| !row.has_expired(progress.ticks));
    let held = row.ok_or(OperationError::NoSession { session })?.leases.allowance;
    let mut allowance = if request.generation > held.generation {
        AllowanceRow::new(request, progress)
    } else if request.generation == held.generation && held.is_open(progress.ticks) {
        held.clone()
    } else {
        return Ok(Plan { coverage: Coverage::Outdated, allowance: None });
    };
    let coverage = match &request.place {
        Some(place) => Planner { rows, progress, session, place }.extend(&mut allowance)?,
        None => Coverage::Granted(Vec::new()),
    };
    Ok(Plan { coverage, allowance: (allowance != held).then_some(allowance) })
}

/// Extends an allowance to a place.
struct Planner<'a> {
    rows: &'a dyn Rows,
    progress: &'a ProgressRow,
    session: SessionId,
    place: &'a Place,
}

impl Planner<'_> {
    /// Adds a share of each quota of the place, or of none.
    fn extend(&self, allowance: &mut AllowanceRow) -> Result<Coverage, Failure> {
        let mut reservations = Vec::new();
        let mut added = Vec::new();
        for account in self.accounts()? {
            let Some(quota) = self.rows.row::<Quotas>(&account)? else { continue };
            if !quota.is_enforced(account, self.progress.quotas) {
                return Ok(Coverage::Refused);
            }
            let free = room(quota.limits, self.rows.row::<Usages>(&account)?.unwrap_or_default());
            let held = allowance.share(account);
            let is_lowered = held.is_some_and(|share| !fits(share.left, free));
            if is_lowered || allowance.predates(account, &quota) {
                return Ok(Coverage::Outdated);
            }
            if let Some(share) = held {
                reservations.push(share.reservation);
                continue;
            }
            let Some(share) = self.new_share(account, &quota, free)? else { return Ok(Coverage::Refused) };
            reservations.push(share.reservation);
            added.push(share);
        }
        if allowance.shares.len() + added.len() > SHARES_MAX {
            return Ok(Coverage::Outdated);
        }
        allowance.shares.extend(added);
        Ok(Coverage::Granted(reservations))
    }

    fn accounts(&self) -> Result<Vec<Account>, Failure> {
        let Place { lin, owner, .. } = *self.place;
        tree::inode(self.rows, ReadPoint::Head, lin)?;
        let mut accounts = vec![Account::User(owner.uid), Account::Group(owner.gid)];
        let mut next = Some(lin);
        while let Some(lin) = next {
            accounts.push(Account::Directory(lin));
            next = self.rows.row::<Scopes>(&lin)?;
        }
        Ok(accounts)
    }

    /// Returns half of the room that other sessions have not reserved, if that covers the request.
    fn new_share(&self, account: Account, quota: &QuotaRow, free: AccountUsage) -> Result<Option<QuotaShare>> {
        let now = self.progress.time.now;
        // A later time is from before state time was set back.
        if now < quota.reservable_from && quota.reservable_from <= now.plus(RECALL_PERIOD) {
            return Ok(None);
        }
        let mut others = shares_of(self.rows, self.progress.ticks, account, quota)?;
        // The session's own share belongs to the allowance that is being replaced.
        others.retain(|(holder, _)| *holder != self.session);
        let free = others.iter().fold(free, |free, (_, left)| free.minus(*left));
        let bytes = (saturated(free.bytes) / 2).min(ALLOWANCE_BYTES / 2);
        let inodes = (free.inodes / 2).min(ALLOWANCE_CHANGES / 2);
        let wanted = self.place.wanted;
        let is_useful = wanted.bytes <= bytes && wanted.inodes <= inodes && (bytes > 0 || inodes > 0);
        let reservation = Reservation { account, granted: Headroom { bytes, inodes } };
        let share = QuotaShare { reservation, left: AccountUsage { bytes: bytes.into(), inodes } };
        Ok((is_useful && others.len() < HOLDERS_MAX).then_some(share))
    }
}

/// Applies an operation.
pub fn perform(tx: &mut Transaction<'_>, operation: &AllowanceOperation) -> Result<(), Failure> {
    match *operation {
        AllowanceOperation::Grant(ref request) => tx.grant_allowance(request),
        AllowanceOperation::Release { session, generation } => tx.update_allowance(session, |allowance| {
            if allowance.generation < generation {
                *allowance = AllowanceRow { generation, ..AllowanceRow::default() };
            }
        }),
        AllowanceOperation::Recall(account) => {
            tx.update_holders(account, RECALL_PERIOD, |allowance| allowance.is_recalled = true)
        }
        AllowanceOperation::Revoke(account) => tx.update_holders(account, COOLDOWN, |allowance| {
            if allowance.is_recalled {
                allowance.set_left(account, AccountUsage::default());
            }
        }),
    }
}

impl Transaction<'_> {
    /// Charges a change that has been applied to the caller's allowance, and returns whether limits still apply to it. An
    /// allowance pays for logged changes and for writes, which are all that a client buffers.
    pub fn spend_allowance(&mut self, change: &Change) -> Result<Enforcement, Failure> {
        let is_logged = self.client_time.is_some();
        let is_write = matches!(
            change,
            Change::Write { .. } | Change::WriteInline { .. } | Change::Patch { .. } | Change::Append(_)
        );
        let Some(session) = self.caller.filter(|_| is_logged || is_write) else { return Ok(Enforcement::Enforced) };
        let ticks = self.progress.ticks;
        let row = self.row::<Sessions>(&session)?.filter(|row| row.leases.allowance.is_valid(ticks));
        let Some(mut row) = row else { return Ok(Enforcement::Enforced) };
        // Any other client is told of a rejection by `close`, and would not hear of a new quota at once.
        let may_predate = is_logged || row.leases.held.exclusive > 0;
        let allowance = &mut row.leases.allowance;
        let growths = self.accounts.values().map(|pending| saturated(pending.growth().bytes));
        let bytes = growths.fold(change.written_bytes(), u64::max);
        let paid = self.paid_from(allowance, may_predate && bytes <= allowance.bytes)?;
        let enforcement = if paid.is_some() { Enforcement::Skip } else { Enforcement::Enforced };
        paid.into_iter().flatten().for_each(|(account, left)| allowance.set_left(account, left));
        allowance.bytes = allowance.bytes.saturating_sub(bytes);
        allowance.changes -= u64::from(is_logged);
        self.put::<Sessions>(&session, &row);
        Ok(enforcement)
    }

    /// Returns what the operation's charges leave of each share, or `None` if the allowance does not cover all of them.
    fn paid_from(&self, allowance: &AllowanceRow, may_predate: bool) -> Result<Option<Vec<(Account, AccountUsage)>>> {
        let mut paid = Vec::new();
        for (&account, pending) in &self.accounts {
            let growth = pending.growth();
            let Some(quota) = self.enforced_quota(account, growth)? else { continue };
            let predates = allowance.predates(account, &quota);
            match allowance.share(account) {
                _ if predates && may_predate => {}
                Some(share) if !predates && fits(growth, share.left) => paid.push((account, share.left.minus(growth))),
                _ => return Ok(None),
            }
        }
        Ok(Some(paid))
    }

    fn grant_allowance(&mut self, request: &AllowanceRequest) -> Result<(), Failure> {
        let session = request.session;
        let Plan { coverage, allowance } = plan(&*self, &self.progress, request)?;
        let Some(granted) = allowance else { return Ok(()) };
        self.update_allowance(session, |allowance| *allowance = granted)?;
        let Coverage::Granted(reservations) = coverage else { return Ok(()) };
        for Reservation { account, .. } in reservations {
            let Some(quota) = self.row::<Quotas>(&account)? else { continue };
            self.budget.charge(2 + 2 * quota.holders.len());
            let shares = shares_of(&*self, self.progress.ticks, account, &quota)?;
            let others = shares.into_iter().map(|(holder, _)| holder).filter(|holder| *holder != session);
            self.put::<Quotas>(&account, &QuotaRow { holders: others.chain([session]).collect(), ..quota });
        }
        Ok(())
    }

    fn update_allowance(&mut self, session: SessionId, update: impl FnOnce(&mut AllowanceRow)) -> Result<(), Failure> {
        let mut row = self.session(session)?;
        update(&mut row.leases.allowance);
        self.put::<Sessions>(&session, &row);
        Ok(())
    }

    /// Updates the allowances that have an unused share of a quota, and bars new shares for `period`.
    fn update_holders(
        &mut self,
        account: Account,
        period: Duration,
        update: impl Fn(&mut AllowanceRow),
    ) -> Result<(), Failure> {
        let Some(quota) = self.row::<Quotas>(&account)? else { return Ok(()) };
        self.budget.charge(1 + 2 * quota.holders.len());
        let shares = shares_of(&*self, self.progress.ticks, account, &quota)?;
        for (session, _) in shares {
            self.update_allowance(session, &update)?;
        }
        let reservable_from = self.now().plus(period);
        self.put::<Quotas>(&account, &QuotaRow { reservable_from, ..quota });
        Ok(())
    }
}
