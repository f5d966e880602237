//! The change log of a lease holder, and the LINs that it reserves in order to create inodes without waiting.
//!
//! Logged changes apply strictly in order, so one position per session replaces the cached results. A rejection does not
//! advance it, which rejects everything that follows: the state always reflects a prefix of the log.

use std::cmp::Ordering;

use types::{Lin, LoggedChange, OperationError, Quantity, Timestamp};

use crate::error::Failure;
use crate::schema::tables::Sessions;
use crate::schema::validate::check_times;
use crate::storage::Transaction;

/// How far the time of a logged change may be from the leader's clock, in seconds.
const CLOCK_TOLERANCE_SECONDS: i64 = 60;
/// The most LINs in one reservation.
const RESERVED_LINS_MAX: u32 = 65_536;
/// The reservations that a session keeps. It asks for the next while it still uses the previous one.
pub const RESERVATIONS_MAX: usize = 4;

impl Transaction<'_> {
    /// Advances the session's log over a change and renews the session. Returns `false` if the change was applied before.
    pub fn admit_logged(&mut self, logged: &LoggedChange) -> Result<bool, Failure> {
        let &LoggedChange { session, position, time, .. } = logged;
        let mut row = self.unfenced_session(session)?;
        let next = row.leases.next;
        if position.epoch != next.epoch {
            return Err(OperationError::LogFenced { session, given: position.epoch, current: next.epoch }.into());
        }
        match position.index.cmp(&next.index) {
            Ordering::Less => return Ok(false),
            Ordering::Equal => check_times(&[Some(time)])?,
            Ordering::Greater => {
                return Err(OperationError::LogGap { session, given: position.index, next: next.index }.into());
            }
        }
        row.leases.next.index += 1;
        match &mut row.leases.replay {
            Some(replay) if logged.precondition.is_some() => replay.add_own(self.revision()),
            replay => *replay = None,
        }
        self.precondition = logged.precondition;
        row.renewed = self.progress.ticks;
        row.used = self.now();
        self.put::<Sessions>(&session, &row);
        let clock = self.leader_clock;
        let bound = |offset| Timestamp { seconds: clock.seconds.saturating_add(offset), ..clock };
        self.client_time = Some(time.clamp(bound(-CLOCK_TOLERANCE_SECONDS), bound(CLOCK_TOLERANCE_SECONDS)));
        Ok(true)
    }

    /// Reserves LINs for the calling session and returns the first.
    pub fn reserve_lins(&mut self, count: u32) -> Result<Lin, Failure> {
        if !(1..=RESERVED_LINS_MAX).contains(&count) {
            let limit = RESERVED_LINS_MAX.into();
            return Err(OperationError::OutOfRange { what: Quantity::ReservedLins, value: count.into(), limit }.into());
        }
        let session = self.calling_session()?;
        let mut row = self.session(session)?;
        let first = self.skip_revisions(count.into())?.next();
        if row.leases.reserved.len() >= RESERVATIONS_MAX {
            row.leases.reserved.remove(0);
        }
        row.leases.reserved.push((first.0, first.0 + u64::from(count)));
        self.put::<Sessions>(&session, &row);
        Ok(first)
    }

    /// Takes a LIN, and all lower ones, out of the calling session's reservations, so that none is used twice.
    pub fn use_reserved_lin(&mut self, lin: Lin) -> Result<(), Failure> {
        let session = self.calling_session()?;
        let mut row = self.session(session)?;
        let reserved = &mut row.leases.reserved;
        if !reserved.iter().any(|&(start, end)| (start..end).contains(&lin.0)) {
            return Err(OperationError::LinNotReserved { lin }.into());
        }
        reserved.retain_mut(|(start, end)| {
            *start = (*start).max(lin.0 + 1);
            start < end
        });
        self.put::<Sessions>(&session, &row);
        Ok(())
    }
}
