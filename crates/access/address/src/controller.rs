//! The task that assigns addresses. It watches the renewals on every node, so that a new leader need not start its timers again,
//! and acts on the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::membership::{Mode, NodeStates};
use cluster::{ClusterError, ReplicatedState};
use control::Task;
use namespace::View;
use runtime::Clock;
use tokio::time::Instant;
use types::{Condition, Export, FloatingAddress, NodeId, RecordUpdate, Revision, Stored};

use crate::host::{self, Connections, Holding, Host, Table};
use crate::plan::{Candidate, Lease, SmbAddresses, Step, next_step};
use crate::{IDLE_INTERVAL, POLL_INTERVAL, Result, TAKEOVER};

/// A node that has not renewed for this long gets no further addresses.
const LATE: Duration = Duration::from_millis(2500);
/// How long a node must have been able to host before working addresses move to it.
const STEADY: Duration = Duration::from_mins(1);
/// How long the nodes get to examine a new address, and to renew with a new leader.
const GRACE: Duration = Duration::from_millis(1500);

/// Assigns, recalls and expires addresses.
pub struct Controller {
    state: ReplicatedState,
    observed: BTreeMap<NodeId, Observed>,
    /// When each address was first seen, by the revision that created it.
    first_seen: BTreeMap<Revision, Instant>,
    /// The term in which this node leads, and since when.
    leading: Option<(u64, Instant)>,
}

/// The renewals of one node.
struct Observed {
    renewals: u64,
    /// When that count was first seen, which is after the node sent it.
    changed: Instant,
    /// Since when it has renewed on time with the same number of obstacles. `None` until a renewal has been seen.
    regular_since: Option<Instant>,
    obstacles: usize,
}

impl Observed {
    fn new(before: Option<Self>, host: &Host, now: Instant) -> Self {
        let obstacles = host.reports.iter().filter(|(_, obstacle)| obstacle.is_some()).count();
        let regular_since = match before {
            Some(before) if before.renewals == host.renewals => return before,
            Some(before) if now < before.changed + LATE && before.obstacles == obstacles => {
                before.regular_since.or(Some(now))
            }
            Some(_) => Some(now),
            None => None,
        };
        Self { renewals: host.renewals, changed: now, regular_since, obstacles }
    }

    fn lease(&self, now: Instant) -> Lease {
        match self.regular_since {
            _ if now >= self.changed + TAKEOVER => Lease::Expired,
            Some(since) if now < self.changed + LATE && now >= since + STEADY => Lease::Steady,
            Some(_) if now < self.changed + LATE => Lease::Current,
            _ => Lease::Late,
        }
    }
}

impl Controller {
    /// Creates the task.
    pub const fn new(state: ReplicatedState) -> Self {
        Self { state, observed: BTreeMap::new(), first_seen: BTreeMap::new(), leading: None }
    }

    fn observe(&mut self, table: &Table, now: Instant) {
        let mut before = std::mem::take(&mut self.observed);
        for (node, host) in &table.hosts {
            self.observed.insert(*node, Observed::new(before.remove(node), &host.value, now));
        }
        let first_seen = |created| (created, self.first_seen.get(&created).copied().unwrap_or(now));
        self.first_seen = table.addresses.iter().map(|address| first_seen(address.created)).collect();
        let raft = self.state.consensus.status();
        let continued = self.leading.filter(|(term, _)| *term == raft.term);
        self.leading = raft.is_leader().then(|| continued.unwrap_or((raft.term, now)));
    }

    async fn execute(&self, table: &Table, step: Step) -> Result<()> {
        match step {
            Step::Expire(node) => {
                let host = Host { held: Vec::new(), ..table.host(node) };
                host::free(&self.state, node, &[], table.update(node, &host)).await?;
                tracing::warn!(%node, "freed the floating addresses of a node that has stopped renewing its lease");
            }
            Step::Assign(address, node) => {
                let mut host = table.host(node);
                let interface = String::new();
                host.held.push(Holding { address: address.clone(), is_up: false, is_recalled: false, interface });
                // Every assignment rewrites the address's own record, so of two that are based on one view, only one applies.
                let as_read = Condition::as_read(table.addresses.iter().find(|stored| stored.value == address));
                let update = table.update(node, &host).put(&address.ip.to_string(), &address, as_read);
                self.state.propose(update).await?;
                tracing::info!(%address, %node, "assigned a floating address");
            }
            Step::Recall(address, node) => {
                let mut host = table.host(node);
                host.held.iter_mut().for_each(|holding| holding.is_recalled |= holding.address == address);
                self.state.propose(table.update(node, &host)).await?;
            }
        }
        Ok(())
    }
}

/// Returns the mode of each registered node.
fn modes(view: &View) -> Result<BTreeMap<NodeId, Mode>> {
    let states = NodeStates::read(view)?;
    Ok(view.nodes()?.iter().map(|node| (node.id, states.of(node.id).mode)).collect())
}

fn smb_addresses(view: &View) -> Result<SmbAddresses> {
    let mut smb = SmbAddresses::default();
    for ip in view.records::<Export>()?.into_iter().filter_map(|stored| stored.value.smb_address) {
        if smb.all.insert(ip) && !Connections::read(view, ip)?.0.is_empty() {
            smb.in_use.insert(ip);
        }
    }
    Ok(smb)
}

impl Task for Controller {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let table = Table::read_local(&self.state).await?;
        let now = clock.now();
        self.observe(&table, now);
        let interval = if table.addresses.is_empty() { IDLE_INTERVAL } else { POLL_INTERVAL };
        let Some((_, elected)) = self.leading.filter(|_| !table.hosts.is_empty()) else { return Ok(interval) };
        let modes = self.state.read_local(|view| modes(&view)).await?;

        let is_removed = |node: &NodeId, host: &Host| !modes.contains_key(node) && host.held.is_empty();
        if let Some((_, host)) = table.hosts.iter().find(|(node, host)| is_removed(node, &host.value)) {
            let update = RecordUpdate::default().delete::<Host>(&host.name, Condition::Unchanged(host.modified));
            self.state.propose(update).await?;
            return Ok(Duration::ZERO);
        }

        let candidate = |(node, observed): (&NodeId, &Observed)| {
            // Nobody could renew during the election.
            let lease = if now < elected + GRACE { observed.lease(now).min(Lease::Late) } else { observed.lease(now) };
            let is_in_service = modes.get(node) == Some(&Mode::InService);
            Candidate { node: *node, host: table.host(*node), lease, is_in_service }
        };
        let nodes: Vec<_> = self.observed.iter().map(candidate).collect();
        // Otherwise the first node to report would get all new addresses.
        let is_examined = |address: &&Stored<FloatingAddress>| {
            let reporters = nodes.iter().filter(|node| node.lease <= Lease::Current);
            reporters.filter(|node| node.host.report(&address.value).is_some()).count() >= modes.len()
                || self.first_seen.get(&address.created).is_some_and(|seen| now >= *seen + GRACE)
        };
        let addresses: Vec<_> = table.addresses.iter().filter(is_examined).map(|stored| &stored.value).collect();
        // The shares only ever prevent or redirect a step, so they need not be read while all is settled.
        if next_step(&addresses, &nodes, &SmbAddresses::default()).is_none() {
            return Ok(interval);
        }
        let smb = self.state.read_local(|view| smb_addresses(&view)).await?;
        let Some(step) = next_step(&addresses, &nodes, &smb) else { return Ok(interval) };
        self.execute(&table, step).await.map(|()| Duration::ZERO)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        if host::is_conflict(error) {
            return POLL_INTERVAL;
        }
        tracing::info!(%error, "cannot move a floating address; retrying");
        IDLE_INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lease_expires_without_renewals_and_is_steady_only_after_regular_ones() {
        let start = Clock::real().now();
        let at = |second: u64| start + Duration::from_secs(second);
        let renew = |before, second| Observed::new(before, &Host { renewals: second, ..Host::default() }, at(second));
        let first = renew(None, 0);
        assert_eq!(first.lease(at(0)), Lease::Late, "the record may be old");
        let regular = (1..=61).fold(first, |before, second| renew(Some(before), second));
        let unchanged = Observed::new(Some(regular), &Host { renewals: 61, ..Host::default() }, at(66));
        assert_eq!(
            [61, 66, 67].map(|second| unchanged.lease(at(second))),
            [Lease::Steady, Lease::Late, Lease::Expired]
        );
        assert_eq!(renew(Some(unchanged), 70).lease(at(70)), Lease::Current);
    }
}
