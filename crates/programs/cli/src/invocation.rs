//! The state shared by all parts of a running command.

use std::time::Duration;

use client::{Client, ClientError, Options, Session};
use runtime::{Clock, Tasks};
use rustix::process::{getegid, geteuid, getgroups};
use types::Credentials;
use wire::{ConnectError, Endpoint, Requester};

use crate::certificate::CertificateKeeper;
use crate::config::ClusterOptions;
use crate::ui::{Output, notify, warn_of};
use crate::{CliError, Result};

/// Time allowed for closing the session of a failed or interrupted command.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Long enough to ask the other nodes, one of which may be on the majority's side of a partition.
const NO_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
/// The command's own requests report a node that does not respond.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// A renewal needs a quorum, which the command may not. The old certificate keeps working.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a node that is starting to accept connections.
const START_TIMEOUT: Duration = Duration::from_mins(2);
const START_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The cluster selection, output and tasks of a command.
pub struct Invocation {
    pub cluster: ClusterOptions,
    pub output: Output,
    pub tasks: Tasks,
    /// The export that confines file commands, and the credentials of this process.
    requester: Option<Requester>,
    /// Kept for cleanup after a failure. A command that succeeds closes its session itself.
    session: Option<Session>,
}

impl Invocation {
    pub fn new(cluster: ClusterOptions, output: Output) -> Self {
        Self { cluster, output, tasks: Tasks::new("holdfast"), requester: None, session: None }
    }

    /// Confines later connections to the named export, or else to the default export of the context, if it has one.
    pub fn select_export(&mut self, name: Option<String>) -> Result<()> {
        let default = self.cluster.selected()?.and_then(|(_, context)| context.export);
        let Some(export) = name.or(default) else { return Ok(()) };
        let groups = getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw()).collect();
        let credentials = Credentials { uid: geteuid().as_raw(), gid: getegid().as_raw(), groups };
        self.requester = Some(Requester { export, credentials, relay: None, caller: None });
        Ok(())
    }

    /// Returns whether an export has been selected, which confines requests.
    pub const fn has_export(&self) -> bool {
        self.requester.is_some()
    }

    /// Connects to the selected cluster.
    pub async fn connect(&self) -> Result<Client> {
        let defaults = Options::new(self.cluster.endpoints()?, self.tasks.clone());
        let client = self.connect_with(Options { no_quorum_timeout: Some(NO_QUORUM_TIMEOUT), ..defaults }).await?;
        if let Some(socket) = self.cluster.selected()?.and_then(|(_, context)| context.socket) {
            client.set_local_socket(socket);
        }
        self.update_context(&client).await;
        Ok(client)
    }

    /// Like [`Self::connect`], for a node that may still be starting.
    pub async fn wait_for_node(&self) -> Result<Client> {
        let clock = Clock::real();
        let deadline = clock.now() + START_TIMEOUT;
        let mut has_notified = false;
        loop {
            let reason = match self.connect().await {
                Err(CliError::Unreachable { source, .. }) if clock.now() < deadline => source.to_string(),
                Err(CliError::NoCluster { .. }) if clock.now() < deadline => "no node runs on this machine".to_owned(),
                connected => return connected,
            };
            if !std::mem::replace(&mut has_notified, true) {
                notify(self.output.format(), &format!("{reason}; waiting for a node to start"));
            }
            clock.sleep(START_POLL_INTERVAL).await;
        }
    }

    /// Unless a context is selected, waits until the node on this machine accepts connections and its cluster has formed. It
    /// is for the commands that scripts run right after they have started that node.
    pub async fn wait_for_local_node(&self) -> Result<()> {
        if self.cluster.selected()?.is_some() {
            return Ok(());
        }
        let client = self.wait_for_node().await?;
        let clock = Clock::real();
        let deadline = clock.now() + START_TIMEOUT;
        // A cluster has no pool until it has formed. After the deadline, the command's own request reports that.
        while client.status().await?.pools.is_empty() && clock.now() < deadline {
            clock.sleep(START_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Stores the nodes' addresses in the context, so that later commands outlive the nodes that it lists now, follows
    /// a rotation of the CA, and renews the certificate. Best effort, since the configuration may be read-only.
    pub async fn update_context(&self, client: &Client) {
        if self.cluster.socket.is_none()
            && let Ok(Some(context)) = self.cluster.selected()
            && let Ok(Ok(nodes)) = tokio::time::timeout(DISCOVERY_TIMEOUT, client.node_addresses()).await
        {
            let _ = self.cluster.follow_nodes(&nodes.addresses);
            if let Some(keeper) = CertificateKeeper::new(client, &self.cluster, context) {
                let _ = tokio::time::timeout(RENEWAL_TIMEOUT, Box::pin(keeper.follow_rotation(&nodes))).await;
                let _ = tokio::time::timeout(RENEWAL_TIMEOUT, Box::pin(keeper.renew_if_due(&nodes))).await;
            }
        }
    }

    /// Like [`Self::connect`], with other endpoints or timeouts.
    pub async fn connect_with(&self, options: Options) -> Result<Client> {
        let advice = if matches!(options.endpoints.first(), Some(Endpoint::Unix(_))) {
            "check that holdfastd is running, and that you may use its socket"
        } else {
            "no node of the context answers: start one, add the address of a running node to `endpoints` in the \
             configuration file, or use --socket on a node"
        };
        let client = Client::connect(options).await.map_err(|source| match source {
            ClientError::Connect { source: ConnectError::Unreachable { .. } } => {
                CliError::Unreachable { source: Box::new(source), advice }
            }
            source => source.into(),
        })?;
        let format = self.output.format();
        client.on_warning(move |warning| warn_of(format, warning.clone()));
        if let Some(requester) = &self.requester {
            client.attach(requester.clone()).await?;
        }
        Ok(client)
    }

    /// Connects and opens a session, which writes require.
    pub async fn open_session(&mut self) -> Result<Session> {
        let label = format!("holdfast, process {}", std::process::id());
        let session = self.connect().await?.open_session(&label).await?;
        self.session = Some(session.clone());
        Ok(session)
    }

    /// Closes the session of a failed command, so that its unpublished blocks can be garbage collected.
    pub async fn abort_session(&mut self) {
        if let Some(session) = self.session.take() {
            // Best effort: a session that is not closed expires.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, session.close()).await;
        }
    }
}
