//! The listener for share links. A `[share]` table in the configuration fixes it. Without one, an admin turns it on and off.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use control::Task;
use link::{Listener, ListenerSetting};
use runtime::{Clock, Tasks, blocking, error_chain};
use tokio::sync::{Mutex, watch};
use types::{Action, Condition, ErrorKind, FIRST_UNPRIVILEGED_PORT, Principal, RecordUpdate};
use wire::{ErrorCode, Failure, invalid_setting, v1};

use super::{Daemon, Member, Platform};
use crate::config::Config;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Enough for the listener to end its responses and to store its figures.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of the listener.
pub struct LinkListener {
    /// What links begin with, while this node serves them.
    pub url: watch::Sender<Option<String>>,
    /// The one that an admin has turned on. The lock is held while it starts or stops.
    switched: Mutex<Option<Running>>,
}

struct Running {
    port: u16,
    tasks: Tasks,
}

impl LinkListener {
    pub fn new(config: &Config) -> Self {
        Self { url: watch::Sender::new(config.share_url()), switched: Mutex::new(None) }
    }
}

impl Daemon {
    /// Returns a handle for managing share links.
    pub fn share_links(&self) -> Result<link::Links, Failure> {
        Ok(self.member()?.links(self.links.url.borrow().clone()))
    }

    /// Serves links until `tasks` shuts down.
    pub fn serve_links(&self, member: &Member, listener: Listener, tasks: &Tasks) {
        let Platform { clock, seed, .. } = member.platform.clone();
        let (state, gateway) = (member.state.clone(), Arc::clone(&member.gateway));
        let (connections, auditor) = (self.limits.share.clone(), Arc::clone(&self.observations));
        listener.spawn(link::Context { state, gateway, connections, auditor, clock, seed }, tasks);
    }

    /// Returns whether the configuration leaves the listener to the admins.
    pub const fn may_switch_links(&self) -> bool {
        self.config.share.is_none() && !self.config.confinement.forbid_links
    }

    pub async fn describe_link_listener(&self) -> Result<v1::LinkListener, Failure> {
        let setting = self.member()?.state.read(|view| view.record::<ListenerSetting>(ListenerSetting::NAME)).await?;
        let url = match self.share_links()?.public_url().await.map_err(Failure::from) {
            Err(failure) if failure.code == ErrorCode::SharingDisabled => String::new(),
            url => url?,
        };
        let port = setting.map_or(0, |setting| setting.value.port.into());
        Ok(v1::LinkListener { url, port, is_switchable: self.may_switch_links() })
    }

    /// Has all nodes listen on a port, or on none if that is 0. It changes nothing unless this node can.
    pub async fn switch_links(&self, principal: Principal, port: u32) -> Result<(), Failure> {
        let update = if port == 0 {
            RecordUpdate::default().delete::<ListenerSetting>(ListenerSetting::NAME, Condition::Any)
        } else {
            let setting = ListenerSetting { port: self.check_link_port(port).await? };
            RecordUpdate::default().put(ListenerSetting::NAME, &setting, Condition::Any)
        };
        let summary = if port == 0 { "off".to_owned() } else { format!("port {port}") };
        let state = &self.member()?.state;
        state.propose_for(principal, update.audited(Action::SetLinkListener, summary).into()).await?;
        // This waits until the node has applied the change.
        state.read(|_| Ok::<_, Failure>(())).await?;
        self.follow_link_setting().await
    }

    async fn check_link_port(&self, port: u32) -> Result<u16, Failure> {
        if !self.may_switch_links() {
            let reason =
                if self.config.share.is_some() { "has its own [share] table" } else { "sets confinement.forbid_links" };
            let message = format!("links cannot be turned on here, because the configuration of this node {reason}");
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::Confined, message));
        }
        let port = u16::try_from(port).ok().filter(|port| *port >= FIRST_UNPRIVILEGED_PORT);
        let port = port.ok_or_else(|| invalid_setting("the port of links must be from 1024 to 65535"))?;
        if self.links.switched.lock().await.as_ref().is_none_or(|running| running.port != port) {
            drop(self.bind_links(port).await?);
        }
        Ok(port)
    }

    /// Starts or stops the listener, as the local state says.
    async fn follow_link_setting(&self) -> Result<(), Failure> {
        if !self.may_switch_links() {
            return Ok(());
        }
        let member = self.member()?;
        let mut running = self.links.switched.lock().await;
        let setting = member.state.read_local(|view| view.record::<ListenerSetting>(ListenerSetting::NAME)).await?;
        let wanted = setting.map(|setting| setting.value.port);
        if let Some(Running { tasks, .. }) = running.take_if(|running| Some(running.port) != wanted) {
            self.links.url.send_replace(None);
            // A download that takes longer is aborted.
            let _ = tasks.close(CLOSE_TIMEOUT).await;
        }
        if let Some(port) = wanted.filter(|_| running.is_none()) {
            let tasks = member.file_servers.child("links");
            self.serve_links(member, self.bind_links(port).await?, &tasks);
            *running = Some(Running { port, tasks });
            self.links.url.send_replace(Some(format!("https://{}:{port}", self.public_host())));
        }
        Ok(())
    }

    /// The listener has the address of the node's own port, and the console's certificate.
    async fn bind_links(&self, port: u16) -> Result<Listener, Failure> {
        let unusable = |reason: String| {
            Failure::new(ErrorKind::Conflict, ErrorCode::SharingDisabled, format!("cannot serve links: {reason}"))
        };
        let (files, path) = (self.platform.files.clone(), self.dir.console_certificate.clone());
        let (configured, host) =
            (self.console.configured_tls(), self.public_host().trim_matches(['[', ']']).to_owned());
        let tls = blocking(move || configured.map_or_else(|| web::Tls::self_signed(&files, &path, &host), Ok)).await;
        let tls = tls.map_err(|error| unusable(error_chain(&error)))?;
        let address = SocketAddr::new(self.config.network.listen.ip(), port);
        Listener::bind_https(address, tls)
            .await
            .map_err(|error| unusable(format!("{}: choose another port", error_chain(&error))))
    }

    /// Returns the name that the console's certificate is for.
    fn public_host(&self) -> &str {
        console::host_of(self.config.console.advertise.as_ref().unwrap_or(&self.config.network.advertise))
    }
}

/// The task that starts and stops the listener when an admin has switched it through another node.
pub struct LinkSwitch(pub Arc<Daemon>);

impl Task for LinkSwitch {
    type Error = Failure;

    async fn step(&mut self, _: &Clock) -> Result<Duration, Failure> {
        self.0.follow_link_setting().await.map(|()| POLL_INTERVAL)
    }
}
