//! Fences the primary at the sites that a standby does not follow. `site adopt` completes that once the cluster is writable.

use std::time::Duration;

use repo::RepoError;
use types::problem::{Remedy, Span};
use types::text;
use wire::v1;

use crate::configure::kept;
use crate::grant::Access;
use crate::job::Job;
use crate::requests::parse_access;
use crate::{ImportContext, Result, prepare};

/// One unreachable site must not delay a promotion for longer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The result for one site of the primary.
pub struct SiteFence {
    pub name: String,
    /// Why the primary is not fenced there, or would not be.
    pub problem: Option<String>,
}

/// Writes this cluster's owner object at each other site of the primary for which `grants` has a kit, and warns about the rest.
/// A dry run only tries the kits and credentials.
pub async fn fence_others(
    context: &ImportContext,
    job: &Job,
    grants: &[v1::RepositoryGrant],
    dry_run: bool,
) -> Result<Vec<SiteFence>> {
    let grants = &grants.iter().cloned().map(parse_access).collect::<Result<Vec<_>, _>>()?;
    let mut sites = kept::of_primary(context, job).await?.map(|saved| saved.sites).unwrap_or_default();
    sites.retain(|site| site.repository != job.site.repository && !site.is_read_only());
    let fence_one = |types::Site { name, repository, .. }| async move {
        let access = grants.iter().find(|access| access.repository == repository).cloned();
        let problem = match access {
            None => Some("no kit was given for it".to_owned()),
            Some(access) => match context.clock.timeout(TIMEOUT, Box::pin(fence(context, access, dry_run))).await {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(timeout) => Some(timeout.to_string()),
            },
        };
        if let Some(problem) = problem.as_ref().filter(|_| !dry_run) {
            wire::warning::add(
                text!(
                    "the old primary is not fenced at site {} until this cluster adopts it: {}",
                    Span::site(&name),
                    Span::detail(problem)
                )
                .remedy(Remedy::adopt_own_site(&name)),
            );
        }
        SiteFence { name, problem }
    };
    Ok(futures::future::join_all(Vec::from_iter(sites.into_iter().map(fence_one))).await)
}

async fn fence(context: &ImportContext, access: Access, dry_run: bool) -> Result<(), RepoError> {
    let repository = access.open(context.clock.clone(), true).await?;
    if !dry_run {
        return prepare::adopt(context, &repository).await.map(drop);
    }
    repository.check_not_moved().await?;
    Ok(repository.site().probe(&context.seed.uuid().to_string()).await.map(drop)?)
}
