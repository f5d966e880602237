//! Finds the primary's withdrawals of access when the follower cannot: during a long step, in a test, and after a promotion
//! that has not adopted the site (docs/protocols/protection-standby.md#late-withdrawals).

use std::convert::Infallible;
use std::time::Duration;

use backup::Configuration;
use backup::sites::{PendingPromotion, site_credentials};
use repo::{RepoError, Repository, WriterKeys};
use site::{Config, Credentials};
use types::problem::{Remedy, Span};
use types::{ErrorKind, Policy, Site, text};

use crate::configure::{kept, merge_withdrawals, newest_configuration};
use crate::grant::{Grant, connect};
use crate::job::Job;
use crate::{ImportContext, ImportError, Result};

/// The longest pause between two listings of the withdrawals. Each costs two requests.
pub const POLL_MAX: Duration = Duration::from_secs(10);

/// Runs `work`, and meanwhile applies the withdrawals that reach the followed site. A failure of that does not disturb it.
pub async fn during<T>(context: &ImportContext, job: &Job, work: impl Future<Output = T>) -> T {
    let watching = async {
        loop {
            context.clock.sleep(POLL_MAX).await;
            let Err(error) = Box::pin(watch(context, job)).await;
            tracing::info!(job = job.id, %error, "cannot apply the primary's withdrawals of access");
        }
    };
    tokio::select! {
        biased;
        result = work => result,
        never = watching => never,
    }
}

async fn watch(context: &ImportContext, job: &Job) -> Result<Infallible> {
    let grant = Grant::load(context, job.id).await?;
    loop {
        let repository = grant.open(job, context).await?;
        let interim = repository.interim_states().await?;
        if let Some(known) = kept::load(context, kept::PRIMARY).await?
            && let Some(later) = successor(&known, &repository).await?
        {
            merge_withdrawals(context, known, &later).await?;
        }
        loop {
            context.clock.sleep(POLL_MAX).await;
            if repository.may_be_outdated().await? || repository.interim_states().await? != interim {
                break;
            }
        }
    }
}

/// Returns the repository's newest configuration, if that is later than `known`.
async fn successor(known: &Configuration, repository: &Repository) -> Result<Option<Configuration>> {
    match newest_configuration(repository).await {
        Ok((later, _)) => Ok(Some(later).filter(|later| later.revision > known.revision)),
        Err(ImportError::Rejected { kind: ErrorKind::NotFound, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

impl ImportContext {
    /// Applies the withdrawals at a site that a promoted standby is about to adopt, and warns about them.
    pub async fn apply_unseen_withdrawals(
        &self,
        record: &Site,
        keys: &WriterKeys,
        credentials: &Credentials,
    ) -> Result<()> {
        let id = record.id;
        let pending = self.state.read(move |view| PendingPromotion::of(&view, id)).await?;
        let Some(known) = pending.and(kept::load(self, kept::PRIMARY).await?) else { return Ok(()) };
        let site = self.connect(record, record.awaits_adoption().then(|| credentials.clone())).await?;
        let repository = Box::pin(Repository::with_keys(&site, record.repository, keys).list()).await?;
        let later = match successor(&known, &repository).await {
            Err(error) if error.is_damage() => {
                wire::warning::add(format!("repeat the old primary's last withdrawals of access: {error}"));
                None
            }
            later => later?.filter(|later| later.cluster == known.cluster),
        };
        let Some(later) = later else { return Ok(()) };
        let is_new = |policy: &&Policy| known.policies.iter().all(|known| known.spec.name != policy.spec.name);
        for Policy { spec, .. } in later.policies.iter().filter(is_new) {
            let name = Span::policy(&spec.name);
            let text =
                text!("the old primary has since created policy {}: restore its files, and create it here", name);
            wire::warning::add(text.remedy(Remedy::restore_path()));
        }
        merge_withdrawals(self, known, &later).await?.into_iter().for_each(wire::warning::add);
        Ok(())
    }

    /// Connects to one of the cluster's sites, with its stored credentials unless others are given.
    pub(super) async fn connect(&self, record: &Site, given: Option<Credentials>) -> Result<site::Site, RepoError> {
        let keystore = self.keystore.clone();
        let copy = record.clone();
        let credentials =
            runtime::blocking(move || given.map_or_else(|| site_credentials(&keystore, &copy), Ok)).await?;
        Ok(connect(&record.url, Config { settings: (*record.settings).clone(), credentials }, &self.clock).await?)
    }
}
