//! Opens a site with its keys, and verifies its identity.
//!
//! A URL does not prove that the repository is mounted: an unmounted mount point is an empty directory that accepts
//! writes. The bootstrap object is therefore checked before the first upload and again before the commit.

use std::sync::Arc;
use std::time::Duration;

use repo::names::BOOTSTRAP_NAME;
use repo::{Bootstrap, RepoError, WriterKeys};
use runtime::blocking;
use site::{Retry, Site, SiteError};
use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::{ErrorKind, RepositoryId, text};

use crate::{BackupContext, Options};

/// An error that prevents this node from using a site.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum OpenError {
    /// A request to the site failed.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The keystore lacks the repository's keys.
    #[error("node {node} has no keys for site {site:?}: try another node")]
    NoKeys { site: String, node: Box<str> },
    /// No node has the keys, because the site awaits its adoption.
    #[error("this cluster has not adopted site {site:?}")]
    NotAdopted { site: String },
    /// The site timed out.
    #[error("site {site:?} at {url} did not respond within {limit:?} on node {node}: check the mount on that node")]
    Timeout { site: String, url: String, node: Box<str>, limit: Duration },
    /// The URL does not hold the expected repository.
    #[error(
        "site {site:?} on node {node}: {url} {found}, expected repository {expected}; mount the correct volume and \
         run the backup again, or if objects were deleted, see docs/sites.md#restore-after-an-attack"
    )]
    WrongRepository {
        /// The site name.
        site: String,
        /// The site URL.
        url: String,
        /// This node.
        node: Box<str>,
        /// A description of what the URL holds.
        found: String,
        /// The expected repository.
        expected: RepositoryId,
    },
}

impl OpenError {
    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        match self {
            Self::Site(error) => error.explain(),
            Self::NotAdopted { site } => Problem::opaque(self.to_string()).remedy(Remedy::adopt_own_site(site)),
            Self::NoKeys { site, .. } => Problem::opaque(self.to_string()).remedy(Remedy::test_site(site)),
            Self::Timeout { site, url, node, limit } => text!(
                "site \"{}\" at {} did not respond within {} on node {}: check the mount on that node",
                Span::site(site),
                Span::address(url),
                Span::value(format!("{limit:?}")),
                Span::node(node)
            )
            .remedy(Remedy::test_site(site)),
            Self::WrongRepository { site, url, node, found, expected } => text!(
                "site \"{}\" on node {}: {} {}, expected repository {}; mount the correct volume and run the backup again, \
                 or if objects were deleted, see docs/sites.md#restore-after-an-attack",
                Span::site(site),
                Span::node(node),
                Span::address(url),
                Span::detail(found),
                Span::value(expected)
            )
            .remedy(Remedy::test_site(site)),
        }
    }

    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Site(error) => error.kind(),
            Self::NoKeys { .. } | Self::Timeout { .. } => ErrorKind::Unavailable,
            Self::NotAdopted { .. } | Self::WrongRepository { .. } => ErrorKind::Conflict,
        }
    }

    /// Describes the error for a per-node list of site problems.
    pub(crate) fn problem(&self) -> Problem {
        match self {
            Self::Site(error) => error.explain(),
            Self::NoKeys { .. } | Self::NotAdopted { .. } => "no keys for the repository".into(),
            Self::Timeout { url, limit, .. } => {
                text!("{} did not respond within {}", Span::address(url), Span::value(format!("{limit:?}"))).into()
            }
            Self::WrongRepository { url, found, .. } => text!("{} {}", Span::address(url), Span::detail(found)).into(),
        }
    }
}

/// Opens repositories on this node. Callers that cannot wait for long override the deadlines and retries.
pub(crate) struct Repositories {
    pub context: Arc<BackupContext>,
    /// The timeout and the retries for connecting to a site and reading its bootstrap object.
    pub opening: (Duration, Retry),
    /// The timeout and the retries for each later request.
    pub requests: (Duration, Retry),
}

/// A site that was found to hold its repository.
#[derive(Clone)]
pub struct OpenRepository {
    /// The site's record at that time.
    pub record: types::Site,
    /// The site, with deadlines, retries and bandwidth limits.
    pub site: Site,
    /// The site without them.
    pub bare: Site,
    /// The repository's keys.
    pub keys: WriterKeys,
}

impl BackupContext {
    /// Returns an opener with the deadlines and retries of `options`.
    pub(crate) fn repositories(&self, options: &Options) -> Repositories {
        let opening = (options.check_deadline, options.retry(&self.clock));
        let requests = (options.request_deadline, options.retry(&self.clock));
        Repositories { context: Arc::new(self.clone()), opening, requests }
    }

    /// Probes a site and returns why this node cannot use it, or `None` if it can.
    pub async fn site_problem(&self, site: &types::Site, options: &Options) -> Option<Problem> {
        // Brief retries, so that one 503 does not disqualify the node.
        let opening = (options.check_deadline / 3, Retry::new(&self.clock, 5, options.retry_first / 10));
        let repositories = Repositories { opening, ..self.repositories(options) };
        repositories.open_site(site).await.err().map(|error| error.problem())
    }
}

impl Repositories {
    /// Opens a site with its keys.
    pub async fn open(&self, record: &types::Site) -> Result<OpenRepository, OpenError> {
        let keys = self.keys(record).await?;
        let bare = self.open_bare(record).await?;
        let site = self.context.limited(self.with_retries(&bare), record.id);
        Ok(OpenRepository { record: record.clone(), site, bare, keys })
    }

    /// Opens a site whose keys are not needed, or come from elsewhere.
    pub async fn open_site(&self, record: &types::Site) -> Result<Site, OpenError> {
        Ok(self.context.limited(self.with_retries(&self.open_bare(record).await?), record.id))
    }

    /// Opens a site that may hold anything.
    pub async fn open_unchecked(&self, record: &types::Site) -> Result<Site, OpenError> {
        Ok(self.with_retries(&self.connect(record).await?))
    }

    /// Returns the site's write keys, if they match its fingerprint.
    pub async fn keys(&self, record: &types::Site) -> Result<WriterKeys, OpenError> {
        let store = Arc::clone(&self.context.keys);
        let repository = record.repository;
        match blocking(move || store.writer_keys(repository)).await {
            Some(keys) if keys.fingerprint() == record.keys_fingerprint => return Ok(keys),
            Some(_) => tracing::warn!(site = %record.name, "ignoring keys that do not match the site's fingerprint"),
            None if record.awaits_adoption() => return Err(OpenError::NotAdopted { site: record.name.clone() }),
            None => {}
        }
        Err(OpenError::NoKeys {
            site: record.name.clone(),
            node: self.context.node_subject(self.context.node).text.into(),
        })
    }

    /// Verifies that a site holds the expected repository.
    pub async fn check(&self, record: &types::Site, site: &Site) -> Result<(), OpenError> {
        let found = match self.in_time(record, Box::pin(Bootstrap::new(record.repository).confirm(site))).await? {
            Ok(()) => return Ok(()),
            Err(RepoError::Site(error)) => return Err(error.into()),
            Err(RepoError::Foreign { found, .. }) => format!("holds repository {found}"),
            Err(RepoError::Missing { .. }) => format!("holds no repository: it has no {BOOTSTRAP_NAME}"),
            Err(error) => format!("holds no recognized repository ({error})"),
        };
        let site = record.name.clone();
        let url = record.url.clone();
        Err(OpenError::WrongRepository {
            site,
            url,
            node: self.context.node_subject(self.context.node).text.into(),
            found,
            expected: record.repository,
        })
    }

    /// Applies the deadline and the retries for requests.
    pub fn with_retries(&self, site: &Site) -> Site {
        let (deadline, retry) = &self.requests;
        site.with_retries(*deadline, retry.clone())
    }

    async fn open_bare(&self, record: &types::Site) -> Result<Site, OpenError> {
        let open = || async {
            let site = self.connect(record).await?;
            self.check(record, &site).await?;
            Ok(site)
        };
        let (_, retry) = &self.opening;
        Box::pin(retry.run("open the site", OpenError::kind, open)).await
    }

    /// A thread blocked on a hung mount cannot be cancelled and is leaked.
    async fn connect(&self, record: &types::Site) -> Result<Site, OpenError> {
        let sites = Arc::clone(&self.context.sites);
        let owned = record.clone();
        let site = self.in_time(record, blocking(move || sites.open(&owned))).await??;
        Ok(self.context.sites.meter().count(&site, record.repository, self.context.traffic.activity))
    }

    async fn in_time<T>(&self, record: &types::Site, step: impl Future<Output = T>) -> Result<T, OpenError> {
        let (limit, _) = self.opening;
        let node = || self.context.node_subject(self.context.node).text.into();
        let timeout =
            |_| OpenError::Timeout { site: record.name.clone(), url: record.url.clone(), node: node(), limit };
        self.context.clock.timeout(limit, step).await.map_err(timeout)
    }
}
