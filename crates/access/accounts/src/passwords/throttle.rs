//! Limits the number of wrong passwords from each address and for each user name, in order to slow down guessing.

use std::collections::HashMap;
use std::time::Duration;

use runtime::limits::PeerAddress;
use tokio::time::Instant;

/// How long the failures of an address or name are counted, starting with the first. The count then begins again at
/// zero.
pub const WINDOW: Duration = Duration::from_mins(15);
const FAILURES_PER_ADDRESS: u32 = 10;
/// The limit for one user name. It is higher than that for one address, so that a single attacker cannot lock a user
/// out.
const FAILURES_PER_NAME: u32 = 30;
const ENTRIES_MAX: usize = 1 << 16;

/// The address or user name against which a failed attempt is counted.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    Address(PeerAddress),
    /// A name is counted whether or not a user has it, so that the limit does not reveal which users exist.
    Name(String),
}

struct Tally {
    failures: u32,
    ends: Instant,
}

/// The number of recent failed sign-ins on this node, for each address and name.
#[derive(Default)]
pub struct Throttle(HashMap<Subject, Tally>);

impl Throttle {
    /// Counts an attempt as failed in advance, so that concurrent ones cannot exceed a limit. Returns false, and counts
    /// nothing, if a subject has reached its limit.
    pub fn charge(&mut self, subjects: &[Subject], now: Instant) -> bool {
        if self.0.len() >= ENTRIES_MAX {
            self.0.retain(|_, tally| now < tally.ends);
        }
        if !subjects.iter().all(|subject| self.admits(subject, now)) {
            return false;
        }
        for subject in subjects {
            let fresh = || Tally { failures: 0, ends: now + WINDOW };
            let tally = self.0.entry(subject.clone()).or_insert_with(fresh);
            if tally.ends <= now {
                *tally = fresh();
            }
            tally.failures += 1;
        }
        true
    }

    /// Takes back the charge of an attempt that has succeeded. Earlier failures still count.
    pub fn refund(&mut self, subjects: &[Subject]) {
        for subject in subjects {
            if let Some(tally) = self.0.get_mut(subject) {
                tally.failures = tally.failures.saturating_sub(1);
            }
        }
    }

    fn admits(&self, subject: &Subject, now: Instant) -> bool {
        let limit = match subject {
            Subject::Address(_) => FAILURES_PER_ADDRESS,
            Subject::Name(_) => FAILURES_PER_NAME,
        };
        match self.0.get(subject) {
            Some(tally) => tally.ends <= now || tally.failures < limit,
            // A full table refuses new names and addresses. Evicting an entry instead would let an attacker flood the
            // table to reset the count of the name under attack.
            None => self.0.len() < ENTRIES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_names_resets_no_limit_and_ends_with_the_window() {
        let now = runtime::Clock::real().now();
        let name = |name: &str| [Subject::Name(name.to_owned())];
        let mut throttle = Throttle::default();
        assert!((0..FAILURES_PER_NAME).all(|_| throttle.charge(&name("ada"), now)));
        let admitted = (0..ENTRIES_MAX).filter(|number| throttle.charge(&name(&number.to_string()), now)).count();
        assert_eq!(admitted, ENTRIES_MAX - 1);
        assert!(!throttle.charge(&name("ada"), now));
        assert!(throttle.charge(&name("ada"), now + WINDOW));
        assert_eq!(throttle.0.len(), 1);
    }
}
