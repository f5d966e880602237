//! The task on every node that runs a server for each of its addresses that has shares: each floating one, and all its own together.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster::ClusterError;
use cluster::membership::{Health, Mode, NodeStates};
use control::secrets::SharedSecret;
use control::{Supervisor, Task, TaskRunner};
use gateway::{AddressLease, Gateway};
use namespace::View;
use runtime::{Clock, blocking};
use tokio::sync::{mpsc, watch};
use types::{
    Action, AuditEvent, Auditor, Condition, Export, FileAuditor, FloatingAddress, NodeId, Observation, Operation,
    Principal, RecordUpdate, SessionId, SmbDomain,
};

use crate::changes::Feed;
use crate::connections::{self, Admitted, Connection};
use crate::discovery::Wsdd;
use crate::logins::{Guesses, Lockouts};
use crate::open_files::Request;
use crate::process::{Order, Process, Reply, UNEXPECTED, check_prerequisites, samba_version};
use crate::settings::Settings;
use crate::status::{self, Abandoned, DOMAIN, Host, OwnServer, Plan, Report};
use crate::{NO_COMPUTER_ACCOUNT, POLL_INTERVAL, PORT, Problem, Result, Smb, cannot, features};

const RESTART_PAUSE: Duration = Duration::from_secs(3);
/// For a server's start, and for each update.
const ORDER_TIMEOUT: Duration = Duration::from_mins(1);
/// Between the checks of a running server. Each reads all users and the kernel's table of connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A failed login ends that wait after this fraction of it, so that few guesses pass before a lockout applies.
const CHECK_STEPS: u32 = 10;
/// While the cluster has neither floating addresses nor shares.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts and stops this node's servers, and publishes their state.
pub struct Servers {
    context: Context,
    children: Supervisor<IpAddr>,
}

#[derive(Clone)]
struct Context {
    smb: Smb,
    gateway: Arc<Gateway>,
    auditor: Arc<dyn Auditor>,
    file_auditor: Arc<dyn FileAuditor>,
    machine: address::Machine,
    is_serving: watch::Receiver<bool>,
    socket: PathBuf,
    clock: Clock,
    reports: watch::Sender<BTreeMap<IpAddr, Report>>,
}

/// What a server's clients have used of their limits.
#[derive(Default)]
struct Limits {
    guesses: Guesses,
    admitted: Admitted,
    lockouts: Lockouts,
}

/// What a step needs from the replicated state.
struct Situation {
    /// The addresses that have shares.
    addresses: BTreeSet<IpAddr>,
    own_shares: OwnShares,
    abandoned: Option<Abandoned>,
    is_member: bool,
    /// Those that another node in service can host and serve.
    with_substitute: BTreeSet<IpAddr>,
    published: Option<Host>,
}

/// Who serves the shares on a node's own addresses.
enum OwnShares {
    Here,
    /// Another node does or will, or there are none.
    NotHere,
    /// Nobody does, and this node is the oldest that may. Has the condition for its claim.
    Claimable(Condition),
}

impl OwnShares {
    fn read(view: &View, node: NodeId, states: &NodeStates) -> Result<Self> {
        if let Some(server) = OwnServer::read(view)? {
            return Ok(if server.id == node { Self::Here } else { Self::NotHere });
        }
        for older in view.nodes()?.iter().filter(|other| other.id < node) {
            // One that has not reported yet is about to.
            let is_able = Host::read(view, older.id)?.is_none_or(|host| host.obstacle.is_none());
            if is_able && is_available(states, older.id) {
                return Ok(Self::NotHere);
            }
        }
        Ok(Self::Claimable(Condition::as_read(view.record::<OwnServer>(OwnServer::NAME)?.as_ref())))
    }
}

fn is_available(states: &NodeStates, node: NodeId) -> bool {
    states.of(node).health == Health::Up && states.of(node).mode == Mode::InService
}

impl Situation {
    /// Returns `None` if the cluster has neither addresses nor shares, and this node reports no server.
    fn read(view: &View, node: NodeId) -> Result<Option<Self>> {
        let published = Host::read(view, node)?;
        let floating: Vec<FloatingAddress> = view.records()?.into_iter().map(|stored| stored.value).collect();
        let shares = status::shares(view)?;
        let addresses: BTreeSet<_> = shares.iter().filter_map(|share| share.smb_address).collect();
        if floating.is_empty() && addresses.is_empty() && published.as_ref().is_none_or(|host| host.servers.is_empty())
        {
            return Ok(None);
        }
        let states = NodeStates::read(view)?;
        let has_own_shares = addresses.contains(&Export::OWN_ADDRESS);
        let own_shares = if has_own_shares { OwnShares::read(view, node, &states)? } else { OwnShares::NotHere };
        let mut with_substitute = BTreeSet::new();
        for other in view.nodes()?.iter().filter(|other| other.id != node) {
            let is_able = Host::read(view, other.id)?.is_some_and(|host| host.obstacle.is_none());
            if !is_able || !is_available(&states, other.id) {
                continue;
            }
            for address in floating.iter().filter(|address| addresses.contains(&address.ip)) {
                if address::can_host(view, other.id, address)? {
                    with_substitute.insert(address.ip);
                }
            }
        }
        let is_member = view.record::<SmbDomain>(DOMAIN)?.is_some();
        let abandoned = status::abandoned(view, &states, &shares)?;
        Ok(Some(Self { addresses, own_shares, abandoned, is_member, with_substitute, published }))
    }
}

impl Servers {
    /// Creates the task. The servers reach the cluster through `socket`, the node's admin socket. The one on the node's own
    /// addresses stops when `is_serving` becomes false.
    #[expect(clippy::too_many_arguments, reason = "each is a different part of the node")]
    pub fn new(
        runner: &TaskRunner,
        smb: Smb,
        gateway: Arc<Gateway>,
        machine: address::Machine,
        auditor: Arc<dyn Auditor>,
        file_auditor: Arc<dyn FileAuditor>,
        is_serving: watch::Receiver<bool>,
        socket: PathBuf,
    ) -> Self {
        let clock = runner.clock.clone();
        let reports = watch::Sender::default();
        let context = Context { smb, gateway, auditor, file_auditor, machine, is_serving, socket, clock, reports };
        Self { context, children: runner.supervisor(RESTART_PAUSE) }
    }
}

impl Task for Servers {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let Context { smb: Smb { state, .. }, gateway, machine, reports, .. } = &self.context;
        let node = state.node;
        let Some(situation) = state.read_local(move |view| Situation::read(&view, node)).await? else {
            gateway.end_lease(Export::OWN_ADDRESS);
            self.children.reconcile(BTreeMap::new(), |ip, lease| self.context.child(*ip, lease));
            return Ok(IDLE_INTERVAL);
        };
        let Situation { addresses, own_shares, abandoned, is_member, with_substitute, published } = situation;
        let obstacle = blocking(move || check_prerequisites(is_member)).await.err();
        // Without a substitute the address stays, for its NFS clients.
        machine.decline(with_substitute.into_iter().filter_map(|ip| Some((ip, obstacle.clone()?))).collect());

        Box::pin(self.context.lease_own_addresses(own_shares, obstacle.is_none())).await?;

        let wanted: BTreeMap<_, _> = addresses.into_iter().filter_map(|ip| Some((ip, gateway.lease(ip)?))).collect();
        let stopped: Vec<_> = self.children.keys().copied().filter(|ip| !wanted.contains_key(ip)).collect();
        reports.send_modify(|reports| reports.retain(|ip, _| wanted.contains_key(ip)));
        self.children.reconcile(wanted, |ip, lease| self.context.child(*ip, lease));
        for ip in stopped {
            // Otherwise their locks and leases would delay other clients until they expire.
            let sessions = state.read(move |view| sessions_at(&view, ip, &[node])).await?;
            self.context.close(sessions).await?;
        }

        let host = Host { obstacle, servers: reports.borrow().clone() };
        if published.as_ref() != Some(&host) {
            state.propose(RecordUpdate::default().put(&node.to_string(), &host, Condition::Any)).await?;
        }
        if let Some(Abandoned { node, ip, removal }) = abandoned {
            let sessions = state.read(move |view| sessions_at(&view, ip, &[node])).await?;
            self.context.close(sessions).await?;
            state.propose(removal).await?;
        }
        Ok(POLL_INTERVAL)
    }
}

impl Context {
    /// Claims the shares on the node's own addresses if it may and `is_able`. While it serves them, it holds a lease on the wildcard
    /// address. No other node waits for that to expire, since the claim ends only with the node's membership.
    async fn lease_own_addresses(&self, shares: OwnShares, is_able: bool) -> Result<()> {
        let is_serving = *self.is_serving.borrow();
        match shares {
            OwnShares::Here if is_serving => {
                self.gateway.extend_lease(Export::OWN_ADDRESS, AddressLease::now(&self.clock) + ORDER_TIMEOUT);
            }
            // At a shutdown the server first commits what its clients have written, and then ends the lease itself.
            OwnShares::Here => {}
            OwnShares::Claimable(condition) if is_serving && is_able => {
                let claim = OwnServer { node: self.smb.state.node };
                self.smb.state.propose(RecordUpdate::default().put(OwnServer::NAME, &claim, condition)).await?;
            }
            OwnShares::Claimable(_) | OwnShares::NotHere => self.gateway.end_lease(Export::OWN_ADDRESS),
        }
        Ok(())
    }

    fn is_stopping(&self, ip: IpAddr) -> bool {
        ip == Export::OWN_ADDRESS && !*self.is_serving.borrow()
    }

    fn child(&self, ip: IpAddr, lease: AddressLease) -> (String, impl Future<Output = Result<(), Problem>> + use<>) {
        let this = self.clone();
        let name = if ip == Export::OWN_ADDRESS { "SMB".to_owned() } else { format!("SMB at {ip}") };
        let serving = async move {
            let result = AddressLease::unless_ended(Some(&lease), Box::pin(this.serve(ip, &lease))).await;
            this.machine.set_caching(ip, false);
            if this.is_stopping(ip) {
                this.gateway.end_lease(ip);
            }
            let result = result.unwrap_or(Ok(()));
            this.reports.send_modify(|reports| match &result {
                Ok(()) => drop(reports.remove(&ip)),
                Err(problem) => {
                    drop(reports.insert(ip, Report { problem: Some(problem.clone()), ..Report::default() }))
                }
            });
            result
        };
        (name, serving)
    }

    /// Runs a server until it fails, or must start again.
    async fn serve(&self, ip: IpAddr, lease: &AddressLease) -> Result<(), Problem> {
        let mut plan = self.plan(ip).await?;
        let domain = plan.domain.clone();
        let is_member = domain.is_some();
        blocking(move || check_prerequisites(is_member)).await?;

        let former = move |view: View| {
            let nodes: Vec<_> = view.nodes()?.iter().map(|node| node.id).collect();
            sessions_at(&view, ip, &nodes)
        };
        let former = self.smb.state.read(former).await.map_err(cannot("find the former server's session"))?;
        let mut process = Process::spawn()?;
        let label = gateway::address_session_label(self.smb.state.node, ip);
        let buffer_bytes = self.gateway.client_options().buffer_bytes;
        let reply = self.call(&mut process, Order::Open { socket: self.socket.clone(), label, buffer_bytes }).await?;
        let Reply::Opened(session) = reply else { return Err(UNEXPECTED.to_owned()) };
        // In this order: the address's move then fences the session, and no successor's session is among the former ones.
        while lease.remaining().is_zero() {
            self.clock.sleep(POLL_INTERVAL).await;
        }
        self.close(former).await.map_err(cannot("close the former server's session"))?;

        let mut applied: Option<Settings> = None;
        let mut report = Report { samba: samba_version().await, ..Report::default() };
        let mut limits = Limits::default();
        let mut requests = self.smb.running.register(ip);
        let mut feed = Feed::default();
        let mut _connections = Vec::new();
        let mut wsdd = None;
        let is_foreign = |client: &Connection| client.server != ip && self.gateway.lease(client.server).is_some();
        let is_unusable = || self.smb.state.peek(|view| gateway::is_unusable(&view, session)).unwrap_or(false);
        while plan.domain == domain && !is_unusable() {
            // The wildcard also gets the clients of a floating address whose server is not listening yet. They must connect again.
            let all = blocking(move || connections::list(ip)).await.into_iter();
            let (foreign, clients): (Vec<_>, Vec<_>) = all.partition(is_foreign);
            _connections = clients.iter().map(|connection| lease.for_connection((PORT, connection.client))).collect();
            let mut unwanted = self.enforce(&mut limits, &mut process, &plan, &clients);
            unwanted.extend(foreign.iter().map(|connection| connection.socket));
            if !unwanted.is_empty() {
                self.call(&mut process, Order::Disconnect(unwanted)).await?;
            }
            feed = Box::pin(self.announce_changes(&mut process, feed, &plan)).await?;
            let digest = Some(plan.digest());
            let has_other_lockouts = applied.as_ref().is_some_and(|settings| settings.lockouts != limits.lockouts);
            if digest != report.applied || report.problem.is_some() || has_other_lockouts {
                if !report.samba.as_deref().is_some_and(features::can_break_leases) {
                    plan.caching.clear();
                }
                let (settings, problem) = self.settings(ip, plan, limits.lockouts.clone()).await?;
                let shares = settings.shares.iter().map(|share| share.id).collect();
                if applied.as_ref() != Some(&settings) {
                    self.machine.set_caching(ip, !settings.caching.is_empty());
                    self.call(&mut process, Order::Apply(Box::new(settings.clone()))).await?;
                    applied = Some(settings);
                }
                report = Report { applied: digest, problem, shares, ..report };
            }
            if ip == Export::OWN_ADDRESS {
                wsdd.get_or_insert_with(Wsdd::start);
                report.host = blocking(address::primary_address).await.or(report.host);
            }
            self.reports.send_modify(|reports| drop(reports.insert(ip, report.clone())));
            self.watch(&mut process, &mut requests).await?;
            self.audit_files(&mut process).await?;
            if let Some(settings) = &mut applied {
                Box::pin(self.prepare_move(&mut process, settings)).await?;
            }
            if self.is_stopping(ip) {
                return self.call(&mut process, Order::Flush).await.map(drop);
            }
            plan = self.plan(ip).await?;
        }
        Ok(())
    }

    /// Follows the server's log, and passes on the admins' requests, until the next check is due.
    async fn watch(&self, process: &mut Process, requests: &mut mpsc::Receiver<Request>) -> Result<(), Problem> {
        for _ in 0..CHECK_STEPS {
            if let Ok(unasked) = self.clock.timeout(CHECK_INTERVAL / CHECK_STEPS, process.receive()).await {
                return unasked.and(Err(UNEXPECTED.to_owned()));
            }
            if let Ok(Request { order, reply }) = requests.try_recv()
                && !reply.is_closed()
            {
                // The caller may give up meanwhile.
                let _ = reply.send(self.call(process, order).await?);
                break;
            }
            if !process.failures.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Ends caching if the address has been recalled, or the node stops. A client with a lease may not have sent or closed a file that its program has closed.
    async fn prepare_move(&self, process: &mut Process, applied: &mut Settings) -> Result<(), Problem> {
        let ip = applied.address;
        let state = &self.smb.state;
        let is_recalled = state.peek(|view| address::is_recalled(&view, state.node, ip)).unwrap_or(false);
        if (is_recalled || self.is_stopping(ip)) && !applied.caching.is_empty() {
            applied.caching.clear();
            self.call(process, Order::Apply(Box::new(applied.clone()))).await?;
            self.call(process, Order::Flush).await?;
            self.machine.set_caching(ip, false);
        }
        Ok(())
    }

    /// Tells the server what has changed through other protocols, and returns the advanced feed.
    async fn announce_changes(&self, process: &mut Process, mut feed: Feed, plan: &Plan) -> Result<Feed, Problem> {
        let shares = plan.shares.clone();
        let read = move |view: View| feed.read(&view, &shares).map(|changes| (feed, changes));
        let (feed, changes) = self.smb.state.read_local(read).await.map_err(cannot("read the file audit"))?;
        if !changes.is_empty() {
            self.call(process, Order::Announce(changes)).await?;
        }
        Ok(feed)
    }

    /// Takes the server's reads and denials to the file audit.
    async fn audit_files(&self, process: &mut Process) -> Result<(), Problem> {
        let reply = self.call(process, Order::TakeAccesses).await?;
        let Reply::Accesses(accesses) = reply else { return Err(UNEXPECTED.to_owned()) };
        if accesses.is_empty() {
            return Ok(());
        }
        let state = self.smb.state.clone();
        let select = move |view: View| accesses.into_audited(&view, &*state.directory(&view)?);
        for access in self.smb.state.read_local(select).await.map_err(cannot("read the accounts and exports"))? {
            self.file_auditor.observe(access);
        }
        Ok(())
    }

    /// Counts and audits the failed logins, updates the lockouts, and returns the sockets to close. A blocked host keeps the
    /// connections on which no login fails, since they may have open files.
    fn enforce(
        &self,
        limits: &mut Limits,
        process: &mut Process,
        plan: &Plan,
        clients: &[Connection],
    ) -> BTreeSet<u64> {
        let now = self.clock.now();
        let failures = std::mem::take(&mut process.failures);
        for failure in &failures {
            let name = failure.name(plan.domain.as_ref());
            limits.guesses.count(failure, plan.users.get(&name), now);
            self.audit(failure.client.ip(), &format!("SMB user {name}"), failure.reason());
        }
        let lockouts = limits.guesses.lockouts(&plan.users, now);
        for host in lockouts.hosts.difference(&limits.lockouts.hosts) {
            self.audit(*host, "SMB", "the host is blocked after too many wrong passwords");
        }
        let mut unwanted = limits.admitted.excess(clients);
        for connection in &unwanted {
            let reason = "the host has too many connections";
            let host = Some(connection.client.ip());
            self.auditor.observe(Observation::denial(Principal::Anonymous, host, "SMB", reason));
        }
        let failing: BTreeSet<_> = failures.iter().map(|failure| failure.client).collect();
        let blocked = clients.iter().filter(|connection| lockouts.hosts.contains(&connection.client.ip()));
        unwanted.extend(blocked.filter(|connection| failing.contains(&connection.client)));
        limits.lockouts = lockouts;
        unwanted.iter().map(|connection| connection.socket).collect()
    }

    fn audit(&self, host: IpAddr, resource: &str, reason: &str) {
        self.auditor.observe(Observation {
            principal: Principal::Anonymous,
            address: Some(host),
            event: AuditEvent { action: Action::SmbLogIn, resource: resource.to_owned() },
            denial: Some(reason.to_owned()),
        });
    }

    async fn plan(&self, ip: IpAddr) -> Result<Plan, Problem> {
        self.smb.state.read_local(move |view| Plan::read(&view, ip)).await.map_err(cannot("read the shares"))
    }

    async fn call(&self, process: &mut Process, order: Order) -> Result<Reply, Problem> {
        let reply = self.clock.timeout(ORDER_TIMEOUT, Box::pin(process.call(&order))).await;
        reply.map_err(|_| "Samba does not respond: see the node's log")?
    }

    /// Adds the secrets to a plan. A user whose password has not reached this node is left out, and is the problem returned.
    async fn settings(
        &self,
        address: IpAddr,
        plan: Plan,
        lockouts: Lockouts,
    ) -> Result<(Settings, Option<Problem>), Problem> {
        let domain_users = self.smb.state.read_local(|view| crate::domain::enabled_users(&view)).await;
        let domain_users = domain_users.map_err(cannot("read the domain's users"))?;
        let own_server = self.smb.state.read_local(|view| OwnServer::read(&view)).await;
        let has_own_server =
            own_server.map_err(cannot("read the shares"))?.is_some_and(|node| node.id == self.smb.state.node);
        let secrets = Arc::clone(&self.smb.secrets);
        blocking(move || {
            let secret = |id| String::from_utf8(secrets.export(SharedSecret::Smb(id)).ok()??).ok();
            let mut settings = Settings {
                address,
                has_own_server,
                shares: plan.shares,
                users: BTreeMap::new(),
                groups: plan.groups,
                domain: None,
                domain_members: plan.domain_members,
                domain_users,
                audiences: plan.audiences,
                lockouts,
                blocked: plan.blocked,
                caching: plan.caching,
                access_version: plan.access_version,
            };
            if let Some(domain) = plan.domain {
                let dump = secret(domain.secret).ok_or(NO_COMPUTER_ACCOUNT)?;
                settings.domain = Some((domain, dump));
            }
            let mut problem = None;
            for (name, user) in plan.users {
                let Some(id) = user.secret else { continue };
                if let Some(hash) = secret(id) {
                    settings.users.insert(name, (user, hash));
                } else {
                    problem = Some(format!("the password of {name} has not arrived: if that persists, set it again"));
                }
            }
            Ok((settings, problem))
        })
        .await
    }

    async fn close(&self, sessions: Vec<SessionId>) -> Result<()> {
        let closings = sessions.into_iter().map(|session| Operation::CloseSession { session }).collect();
        <dyn control::State>::submit_all(&self.smb.state, closings).await?;
        Ok(())
    }
}

/// Waits until this node has no server on its own addresses, which its [`Servers`] see to once the node has stopped serving.
pub async fn stopped(gateway: &Gateway, clock: &Clock) {
    while gateway.lease(Export::OWN_ADDRESS).is_some() {
        clock.sleep(CHECK_INTERVAL / CHECK_STEPS).await;
    }
}

/// Returns the sessions that servers on some nodes have opened for an address, including fenced ones.
fn sessions_at(view: &View, ip: IpAddr, nodes: &[NodeId]) -> Result<Vec<SessionId>> {
    let labels: BTreeSet<_> = nodes.iter().map(|node| gateway::address_session_label(*node, ip)).collect();
    let found = view.find_sessions(|session| labels.contains(&session.label))?;
    Ok(found.iter().map(|session| session.id).collect())
}
