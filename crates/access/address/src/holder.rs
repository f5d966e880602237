//! The task on every node that renews its lease, and adds and removes its addresses.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterError, ReplicatedState};
use control::Task;
use gateway::{AddressLease, Gateway};
use runtime::{Clock, TaskReporter, Tasks, blocking};
use tokio::sync::watch;
use tokio::time::Instant;
use types::{Condition, ErrorKind, FloatingAddress, NodeId};
use wire::{ErrorCode, Failure};

use crate::host::{self, Connections, Holding, Host, Obstacle, Table};
use crate::kernel::{self, Interfaces, Machine};
use crate::{IDLE_INTERVAL, LEASE, POLL_INTERVAL, RENEWAL_INTERVAL, Result};

/// An address is announced with this many renewals, in case a frame is lost.
const ANNOUNCEMENTS: u32 = 4;
/// By how much an address may outlive its lease in the kernel, besides the kernel's own delay.
const LATENESS_MAX: Duration = Duration::from_millis(250);
/// How long a node declines an address that the kernel has refused.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
/// How long a recalled address stays for its SMB clients to write what they have cached.
const RECALL_DELAY_MAX: Duration = Duration::from_secs(5);

/// Keeps this node's interfaces in line with its record.
pub struct Holder {
    state: ReplicatedState,
    gateway: Arc<Gateway>,
    machine: Machine,
    is_serving: watch::Receiver<bool>,
    /// The addresses that this process has added.
    added: BTreeMap<FloatingAddress, Added>,
    failures: BTreeMap<FloatingAddress, (Instant, Obstacle)>,
    tasks: Tasks,
    /// The outcomes of adding each address. They are apart from the steps, which succeed between two failed attempts.
    reporters: BTreeMap<FloatingAddress, TaskReporter>,
    /// When the last successful renewal was sent.
    renewed: Option<Instant>,
}

#[derive(Default)]
struct Added {
    /// The interface that has it.
    interface: String,
    /// How many are still to be sent.
    announcements: u32,
    /// Those of the former holder, until the last announcement.
    inherited: Connections,
    /// As in the replicated state.
    recorded: Connections,
    /// When its recall was first seen.
    recalled: Option<Instant>,
}

impl Holder {
    /// Creates the task. It releases all addresses while `is_serving` is false, and reports each address to `tasks`.
    pub const fn new(
        state: ReplicatedState,
        gateway: Arc<Gateway>,
        machine: Machine,
        is_serving: watch::Receiver<bool>,
        tasks: Tasks,
    ) -> Self {
        Self {
            state,
            gateway,
            machine,
            is_serving,
            added: BTreeMap::new(),
            failures: BTreeMap::new(),
            tasks,
            reporters: BTreeMap::new(),
            renewed: None,
        }
    }

    /// Records an attempt to add an address.
    fn record(&mut self, address: FloatingAddress, result: io::Result<()>, clock: &Clock) {
        let create = || self.tasks.reporter(&format!("address {address}"), clock.clone());
        let reporter = self.reporters.entry(address.clone()).or_insert_with(create);
        let Err(error) = result else { return reporter.succeeded() };
        tracing::warn!(%address, %error, "cannot add a floating address");
        reporter.failed(&format!("cannot add the address: {error}"));
        self.failures.insert(address, (clock.now(), Obstacle::Failed(error.to_string())));
    }

    /// Ends the reports of the addresses that are deleted, or that another node serves and this one does not decline.
    fn prune_reports(&mut self, table: &Table) {
        self.reporters.retain(|address, _| {
            let is_elsewhere = table.serving(address).is_some_and(|node| node != self.state.node);
            table.addresses.iter().any(|stored| stored.value == *address)
                && (!is_elsewhere || self.failures.contains_key(address))
        });
    }

    /// Returns what this node's record should be, apart from recalls.
    async fn examine(&self, table: &Table, before: &Host, interfaces: &Arc<Interfaces>) -> Host {
        let floating = self.floating(before);
        let mut reports = Vec::new();
        for stored in &table.addresses {
            let failure = self.failures.get(&stored.value).map(|(_, obstacle)| obstacle.clone());
            let known = if *self.is_serving.borrow() { failure } else { Some(Obstacle::Stopped) };
            reports.push((stored.value.clone(), known));
        }
        let machine = self.machine.clone();
        let interfaces = Arc::clone(interfaces);
        let check = move |(address, known): (FloatingAddress, Option<Obstacle>)| {
            let obstacle = known.or_else(|| machine.obstacle(&interfaces, &address, &floating));
            (address, obstacle)
        };
        let reports = blocking(move || reports.into_iter().map(check).collect()).await;
        let mut host = Host { renewals: before.renewals, held: Vec::new(), reports };
        let kept = before.held.iter().filter(|holding| keeps(table, self.state.node, &host, &holding.address));
        let current = |holding: &Holding| {
            let interface = self.added.get(&holding.address).map(|added| added.interface.clone());
            Holding { is_up: interface.is_some(), interface: interface.unwrap_or_default(), ..holding.clone() }
        };
        host.held = kept.map(current).collect();
        host
    }

    /// Declines the free addresses that this node has just become able to host, if another machine has them. That covers an
    /// address that a recovery has brought back, or that was given away while no node had it.
    async fn probe(
        &mut self,
        table: &Table,
        host: &mut Host,
        interfaces: &Arc<Interfaces>,
        clock: &Clock,
    ) -> Result<()> {
        let before = table.host(self.state.node);
        let floating = self.floating(&before);
        let new = host.reports.iter_mut().filter(|(address, obstacle)| {
            obstacle.is_none() && !before.can_host(address) && !table.is_held(address.ip)
        });
        let mut probes = Vec::new();
        for (address, obstacle) in new {
            let (located, interfaces, clock) =
                (interfaces.locate(address, &floating), Arc::clone(interfaces), clock.clone());
            probes
                .push(async move { (address, obstacle, blocking(move || interfaces.probe(&located?, &clock)).await) });
        }
        for (address, obstacle, found) in futures::future::join_all(probes).await {
            // The answer may have come from a node that has been given the address meanwhile.
            if let Some(found) = found
                && !Table::read_local(&self.state).await?.is_held(address.ip)
            {
                self.failures.insert(address.clone(), (clock.now(), found.clone()));
                *obstacle = Some(found);
            }
        }
        Ok(())
    }

    fn delays_recall(&mut self, address: &FloatingAddress, now: Instant) -> bool {
        let Some(added) = self.added.get_mut(address) else { return false };
        self.machine.is_caching(address.ip) && now < *added.recalled.get_or_insert(now) + RECALL_DELAY_MAX
    }

    /// Includes the addresses that an earlier process may have left.
    fn possibly_present(&self, host: &Host) -> BTreeSet<FloatingAddress> {
        host.held.iter().map(|holding| &holding.address).chain(self.added.keys()).cloned().collect()
    }

    fn floating(&self, host: &Host) -> BTreeSet<IpAddr> {
        self.possibly_present(host).iter().map(|address| address.ip).collect()
    }

    async fn remove(&mut self, address: FloatingAddress, interfaces: &Arc<Interfaces>) -> Result<()> {
        let interfaces = Arc::clone(interfaces);
        let removed = address.clone();
        let result = blocking(move || interfaces.remove(&removed)).await;
        self.gateway.end_lease(address.ip);
        result.map_err(|error| network_error(&format!("remove {address}"), &error))?;
        if self.added.remove(&address).is_some() {
            tracing::info!(%address, "released a floating address");
        }
        Ok(())
    }

    /// Returns the connections of the held addresses, where they differ from those on record.
    fn changed_connections(&self) -> Vec<(FloatingAddress, Connections)> {
        let changed = |(address, added): (&FloatingAddress, &Added)| {
            let mut current = self.gateway.connections_to(address.ip);
            current.extend(&added.inherited.0);
            (current != added.recorded.0).then(|| (address.clone(), Connections(current)))
        };
        self.added.iter().filter_map(changed).collect()
    }

    /// Adds or extends an address for the rest of a lease. `located` names its interface.
    async fn add(
        &mut self,
        address: &FloatingAddress,
        located: FloatingAddress,
        until: Instant,
        interfaces: &Arc<Interfaces>,
    ) -> io::Result<()> {
        let ip = address.ip;
        let added = match self.added.entry(address.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                tracing::info!(%address, "taking a floating address");
                let recorded = self.state.read_local(move |view| Connections::read(&view, ip)).await;
                let recorded = recorded.map_err(io::Error::other)?;
                let inherited = recorded.clone();
                entry.insert(Added { announcements: ANNOUNCEMENTS, inherited, recorded, ..Added::default() })
            }
        };
        added.interface.clone_from(&located.interface);
        if !interfaces.has(ip) {
            added.announcements = ANNOUNCEMENTS;
        }
        if added.announcements == 0 {
            added.inherited = Connections::default();
        }
        let to_reset = (added.announcements > 0).then(|| added.inherited.clone());
        added.announcements = added.announcements.saturating_sub(1);
        let lease = self.gateway.extend_lease(ip, until);
        let machine = self.machine.clone();
        let interfaces = Arc::clone(interfaces);
        let address = located;
        blocking(move || {
            let seconds = lease.remaining().as_secs();
            if seconds == 0 {
                return Ok(());
            }
            interfaces.add(&address, seconds as u32)?;
            // The kernel counts from the system call, before which this thread may have been paused.
            if lease.remaining() + LATENESS_MAX < Duration::from_secs(seconds) {
                return Interfaces::list()?.remove(&address);
            }
            if let Some(connections) = to_reset
                && let Err(error) =
                    machine.announce(&interfaces, &address).and(kernel::reset_connections(ip, &connections))
            {
                tracing::warn!(%address, %error, "cannot announce a floating address");
            }
            Ok(())
        })
        .await
    }
}

impl Task for Holder {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let node = self.state.node;
        let table = Table::read_local(&self.state).await?;
        let before = table.host(node);
        self.prune_reports(&table);
        if table.addresses.is_empty() && before.reports.is_empty() && self.possibly_present(&before).is_empty() {
            return Ok(IDLE_INTERVAL);
        }
        self.failures.retain(|_, (at, _)| clock.now() < *at + FAILURE_PAUSE);
        let interfaces = Arc::new(list_interfaces().await?);
        let mut host = self.examine(&table, &before, &interfaces).await;
        Box::pin(self.probe(&table, &mut host, &interfaces, clock)).await?;
        host.held.retain(|holding| !holding.is_recalled || self.delays_recall(&holding.address, clock.now()));
        for address in self.possibly_present(&before) {
            if host.held.iter().all(|holding| holding.address != address) {
                self.remove(address, &interfaces).await?;
            }
        }

        let sent = AddressLease::now(clock);
        let is_candidate = !host.held.is_empty() || host.reports.iter().any(|(_, obstacle)| obstacle.is_none());
        let is_due = self.renewed.is_none_or(|renewed| sent >= renewed + RENEWAL_INTERVAL);
        let connections = self.changed_connections();
        let is_pending = |holding: &Holding| !holding.is_up && host.can_host(&holding.address);
        let has_news = host != before || !connections.is_empty() || host.held.iter().any(is_pending);
        if !(has_news || (is_candidate && is_due)) {
            return Ok(POLL_INTERVAL);
        }
        host.renewals += 1;
        let mut update = table.update(node, &host);
        for (address, connections) in &connections {
            update = update.put(&address.ip.to_string(), connections, Condition::Any);
        }
        let committing = async {
            match host.held.len() < before.held.len() {
                true => host::free(&self.state, node, &host.held, update).await,
                false => self.state.propose(update).await.map(drop),
            }
        };
        // A later answer would be of no use.
        let Ok(result) = clock.timeout(LEASE, Box::pin(committing)).await else { return Ok(POLL_INTERVAL) };
        result?;
        self.renewed = Some(sent);
        for (address, connections) in connections {
            self.added.entry(address).and_modify(|added| added.recorded = connections);
        }
        let floating = self.floating(&host);
        for Holding { address, .. } in &host.held {
            // Without its network the address may expire in the kernel. Its connections outlast that.
            if let Some(located) = interfaces.locate(address, &floating).filter(|_| host.can_host(address)) {
                let result = self.add(address, located, sent + LEASE, &interfaces).await;
                self.record(address.clone(), result, clock);
            }
        }
        Ok(POLL_INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        // Other tasks report an unavailable cluster, and this one retries too often to do so.
        if host::is_conflict(error) || matches!(error, ClusterError::Consensus(_)) {
            return POLL_INTERVAL;
        }
        tracing::warn!(%error, "cannot renew the floating addresses");
        IDLE_INTERVAL
    }
}

/// Returns whether `node`, whose new reports are in `host`, keeps an address. It does so through a loss of its network if no
/// other node could take over, since a release would close its clients' files for nothing.
fn keeps(table: &Table, node: NodeId, host: &Host, address: &FloatingAddress) -> bool {
    let is_offline = matches!(host.report(address), Some(Some(Obstacle::NoLink(_) | Obstacle::NoSubnet(_))));
    let has_substitute = table.hosts.iter().any(|(other, host)| *other != node && host.value.can_host(address));
    host.can_host(address) || (is_offline && !has_substitute)
}

pub async fn list_interfaces() -> Result<Interfaces, Failure> {
    blocking(Interfaces::list).await.map_err(|error| network_error("list the interfaces", &error))
}

fn network_error(action: &str, error: &io::Error) -> Failure {
    Failure::new(ErrorKind::Internal, ErrorCode::Network, format!("cannot {action}: {error}"))
}

/// Waits until this node holds no address, which its [`Holder`] sees to once the node has stopped serving.
pub async fn released(state: &ReplicatedState, clock: &Clock) {
    while Table::read_local(state).await.is_ok_and(|table| !table.host(state.node).held.is_empty()) {
        clock.sleep(POLL_INTERVAL).await;
    }
}
