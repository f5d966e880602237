//! Opens a job's site and verifies its identity.
//!
//! A URL does not prove that the repository is mounted: an unmounted mount point is an empty directory that accepts
//! writes. The bootstrap object is therefore checked before the first upload and again before the commit.

use std::sync::Arc;
use std::time::Duration;

use repo::names::BOOTSTRAP_NAME;
use repo::{Bootstrap, RepoError};
use site::{Site, SiteError};
use thiserror::Error;
use types::{ErrorKind, NodeId, RepositoryId};

use crate::{BackupContext, Options};

/// An error that prevents this node from using a site.
#[derive(Debug, Error)]
pub enum OpenError {
    /// A request to the site failed.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The site timed out.
    #[error("site {site:?} at {url} did not respond within {limit:?} on node {node}: check the mount on that node")]
    Timeout {
        /// The site name.
        site: String,
        /// The site URL.
        url: String,
        /// This node.
        node: NodeId,
        /// The timeout.
        limit: Duration,
    },
    /// The URL does not hold the expected repository.
    #[error(
        "site {site:?} on node {node}: {url} {found}, expected repository {expected}; mount the correct volume and \
         run the backup again"
    )]
    WrongRepository {
        /// The site name.
        site: String,
        /// The site URL.
        url: String,
        /// This node.
        node: NodeId,
        /// A description of what the URL holds.
        found: String,
        /// The expected repository.
        expected: RepositoryId,
    },
}

impl OpenError {
    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Site(error) => error.kind(),
            Self::Timeout { .. } => ErrorKind::Unavailable,
            Self::WrongRepository { .. } => ErrorKind::Conflict,
        }
    }

    /// Describes the error for a per-node list of site problems.
    pub(crate) fn problem(&self) -> String {
        match self {
            Self::Site(error) => error.to_string(),
            Self::Timeout { url, limit, .. } => format!("{url} did not respond within {limit:?}"),
            Self::WrongRepository { url, found, .. } => format!("{url} {found}"),
        }
    }
}

impl BackupContext {
    /// Opens a site, without retries, and verifies that it holds the expected repository.
    ///
    /// A thread blocked on a hung mount cannot be cancelled and is leaked.
    pub(crate) async fn open_site(&self, record: &types::Site, options: &Options) -> Result<Site, OpenError> {
        let sites = Arc::clone(&self.sites);
        let owned = record.clone();
        let opening = runtime::blocking(move || sites.open(&owned));
        let opened = self.clock.timeout(options.check_deadline, opening).await;
        let site = opened.map_err(|elapsed| self.timed_out(record, elapsed.limit))??;
        self.check_site(record, &site, options).await?;
        Ok(site)
    }

    /// Like [`Self::open_site`], but retries transient errors.
    pub(crate) async fn open_site_with_retries(
        &self,
        record: &types::Site,
        options: &Options,
    ) -> Result<Site, OpenError> {
        let open = || self.open_site(record, options);
        options.retry(&self.clock).run("open the site", OpenError::kind, open).await
    }

    /// Probes a site and returns why this node cannot use it, or `None` if it can.
    pub async fn site_problem(&self, site: &types::Site, options: &Options) -> Option<String> {
        // Brief retries, so that one 503 does not disqualify the node.
        let options = Options {
            retries_max: 5,
            retry_first: options.retry_first / 10,
            check_deadline: options.check_deadline / 3,
            ..*options
        };
        self.open_site_with_retries(site, &options).await.err().map(|error| error.problem())
    }

    /// Verifies that a site holds the expected repository.
    pub(crate) async fn check_site(
        &self,
        record: &types::Site,
        site: &Site,
        options: &Options,
    ) -> Result<(), OpenError> {
        let read =
            self.clock.timeout(options.check_deadline, Box::pin(Bootstrap::new(record.repository).confirm(site))).await;
        let found = match read.map_err(|elapsed| self.timed_out(record, elapsed.limit))? {
            Ok(()) => return Ok(()),
            Err(RepoError::Site(error)) => return Err(error.into()),
            Err(RepoError::Foreign { found, .. }) => format!("holds repository {found}"),
            Err(RepoError::Missing { .. }) => format!("holds no repository: it has no {BOOTSTRAP_NAME}"),
            Err(error) => format!("holds no recognized repository ({error})"),
        };
        let site = record.name.clone();
        let url = record.url.clone();
        let expected = record.repository;
        Err(OpenError::WrongRepository { site, url, node: self.node, found, expected })
    }

    fn timed_out(&self, record: &types::Site, limit: Duration) -> OpenError {
        OpenError::Timeout { site: record.name.clone(), url: record.url.clone(), node: self.node, limit }
    }
}
