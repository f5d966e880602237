//! Bounds the total time for which one holder delays others.
//!
//! The deadline of a recall is not enough. A request that walks a path meets one lease after another, and a holder could answer
//! each recall just in time, or take the next lease meanwhile. So slow answers are added up. At [`BUDGET`] the leader recalls all
//! of the holder's leases, whose deadlines then run together, and an untrusted holder gets no new ones for a while.
//!
//! Recalls are replicated, so each node keeps these accounts by itself, in memory.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use control::Task;
use namespace::{SessionState, StoreError, View};
use runtime::Clock;
use tokio::time::Instant;
use types::{LeaseOperation, Principal, Revision, SessionId};

use super::revoker::{INTERVAL, directory_recalls};
use crate::{ClusterError, ReplicatedState, Result};

/// A recall that is answered within this time is not charged. It allows for the expiry of the kernel's cached names.
const FREE_TIME: Duration = Duration::from_millis(500);
/// Together with the deadline of a recall, this stays below 15 seconds.
const BUDGET: Duration = Duration::from_secs(3);
/// Charges are forgotten after this long without another.
const MEMORY: Duration = Duration::from_secs(15);
/// How long a client that has used up its budget gets no leases.
const BAR: Duration = Duration::from_secs(60);

/// Who is charged for a delay.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Party {
    /// All sessions of a user with the client role at one address, since it could open a new one for each lease.
    Client { user: String, address: String },
    /// Any other session.
    Session(SessionId),
}

impl Party {
    fn of(session: &SessionState) -> Self {
        match (&session.owner, &session.address) {
            (Some(Principal::Client(user)), Some(address)) => {
                Self::Client { user: user.clone(), address: address.clone() }
            }
            _ => Self::Session(session.id),
        }
    }
}

struct Account {
    charged: Duration,
    charged_until: Instant,
    barred_until: Instant,
}

/// The accounts of the holders that have been slow recently.
#[derive(Default)]
pub struct Delays {
    /// When each outstanding recall was first seen, by the revision that issued it.
    seen: BTreeMap<Revision, Instant>,
    accounts: BTreeMap<Party, Account>,
}

impl Delays {
    /// Takes the oldest outstanding recall of each session. Returns the parties that have just used up their budget.
    fn observe(&mut self, now: Instant, recalls: &[(Party, Revision)]) -> Vec<Party> {
        let before = std::mem::take(&mut self.seen);
        self.accounts.retain(|_, account| now < account.barred_until.max(account.charged_until + MEMORY));
        let mut exhausted = Vec::new();
        for (party, issued) in recalls {
            let seen = before.get(issued).copied().unwrap_or(now);
            self.seen.insert(*issued, seen);
            if now - seen < FREE_TIME {
                continue;
            }
            let new = Account { charged: Duration::ZERO, charged_until: seen, barred_until: seen };
            let account = self.accounts.entry(party.clone()).or_insert(new);
            account.charged += now - account.charged_until.max(seen);
            account.charged_until = now;
            if account.charged >= BUDGET {
                account.charged = Duration::ZERO;
                account.barred_until = now + BAR;
                exhausted.push(party.clone());
            }
        }
        exhausted
    }

    fn is_barred(&self, party: &Party, now: Instant) -> bool {
        self.accounts.get(party).is_some_and(|account| now < account.barred_until)
    }
}

impl ReplicatedState {
    /// Records the address from which a session asks for leases, and returns whether it may get any. `client` is the caller's
    /// name, if it has the client role.
    ///
    /// # Errors
    /// Raft failed.
    pub async fn may_get_leases(&self, session: SessionId, client: Option<String>, address: IpAddr) -> Result<bool> {
        let address = address.to_canonical().to_string();
        let party = client.map(|user| Party::Client { user, address: address.clone() });
        let is_barred = party.is_some_and(|party| self.lease_delays.lock().is_barred(&party, self.clock.now()));
        if is_barred {
            return Ok(false);
        }
        let recorded = self.peek(|view| view.session(session))?.and_then(|session| session.address);
        if recorded.as_ref() != Some(&address) {
            self.propose_lease_operation(LeaseOperation::SetAddress { session, address }).await?;
        }
        Ok(true)
    }
}

/// The task that charges holders for slow answers. Runs on every node.
#[derive(derive_more::Constructor)]
pub struct DelayLimiter {
    state: ReplicatedState,
}

impl Task for DelayLimiter {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let state = &self.state;
        let is_idle = state.lease_counts.borrow().outstanding == 0;
        let recalls = if is_idle { Vec::new() } else { state.read_local(|view| oldest_recalls(&view)).await? };
        let exhausted = state.lease_delays.lock().observe(clock.now(), &recalls);
        if exhausted.is_empty() || !state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let is_exhausted = move |session: &SessionState| exhausted.contains(&Party::of(session));
        let sessions = state.read_local(move |view| view.find_sessions(is_exhausted)).await?;
        let recall = |SessionState { id: session, label, .. }: SessionState| {
            tracing::warn!(%session, %label, "recalling all leases of a client that is slow to return them");
            state.propose_lease_operation(LeaseOperation::RecallSession(session))
        };
        let recalls: Vec<_> = sessions.into_iter().map(recall).collect();
        futures::future::try_join_all(recalls).await?;
        Ok(INTERVAL)
    }
}

fn oldest_recalls(view: &View) -> Result<Vec<(Party, Revision)>, StoreError> {
    let mut oldest = Vec::new();
    for (id, recalls) in directory_recalls(view)? {
        let party = view.session(id)?.as_ref().map(Party::of);
        oldest.extend(party.zip(recalls.iter().map(|recall| recall.issued).min()));
    }
    Ok(oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTY: Party = Party::Session(SessionId(1));

    /// A holder answers each recall after `answer` intervals, and gets the next after `pause` more. Returns after how many
    /// intervals it has used up its budget.
    fn exhausted_after(answer: u32, pause: u32) -> Option<u32> {
        let start = Clock::real().now();
        let mut delays = Delays::default();
        (0..3000_u32).find(|&step| {
            let recall = (PARTY, Revision((step / (answer + pause)).into()));
            let recalls = Vec::from_iter((step % (answer + pause) < answer).then_some(recall));
            !delays.observe(start + INTERVAL * step, &recalls).is_empty()
        })
    }

    #[test]
    fn slow_answers_add_up() {
        assert_eq!(exhausted_after(49, 0), Some(15));
        assert_eq!(exhausted_after(10, 0), Some(16));
        assert_eq!(exhausted_after(4, 0), Some(19));
    }

    #[test]
    fn prompt_or_rare_answers_cost_nothing() {
        assert_eq!(exhausted_after(3, 0), None);
        assert_eq!(exhausted_after(10, 100), None);
    }

    #[test]
    fn bar_concerns_one_party_and_ends() {
        let start = Clock::real().now();
        let mut delays = Delays::default();
        delays.observe(start, &[(PARTY, Revision(1))]);
        let now = start + BUDGET;
        assert_eq!(delays.observe(now, &[(PARTY, Revision(1))]), [PARTY]);
        delays.observe(now + BAR / 2, &[]);
        assert!(delays.is_barred(&PARTY, now + BAR / 2));
        assert!(!delays.is_barred(&Party::Session(SessionId(2)), now));
        delays.observe(now + BAR, &[]);
        assert!(delays.accounts.is_empty() && delays.seen.is_empty());
    }
}
