//! The state shared by all parts of a running command.

use std::time::Duration;

use client::{Client, Options, Session};
use runtime::Tasks;

use crate::config::ClusterOptions;
use crate::error::CliError;
use crate::ui::output::Output;

/// Time allowed for closing the session of a failed or interrupted command.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster selection, output and tasks of a command.
pub struct Invocation {
    pub cluster: ClusterOptions,
    pub output: Output,
    pub tasks: Tasks,
    /// Kept for cleanup after a failure. A command that succeeds closes its session itself.
    session: Option<Session>,
}

impl Invocation {
    pub fn new(cluster: ClusterOptions, output: Output) -> Self {
        Self { cluster, output, tasks: Tasks::new("holdfast"), session: None }
    }

    /// Connects to the selected cluster.
    pub async fn connect(&self) -> Result<Client, CliError> {
        let options = Options::new(self.cluster.endpoints()?, self.tasks.clone());
        Ok(Client::connect(options).await?)
    }

    /// Connects and opens a session, which writes require.
    pub async fn open_session(&mut self) -> Result<Session, CliError> {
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
