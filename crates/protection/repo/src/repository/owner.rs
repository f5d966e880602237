//! Changing and checking the repository's owner (docs/protocols/protection-repository.md#repository-owner).

use site::Site;
use types::{ClusterId, Generation, RepositoryId};

use crate::error::unless_damaged;
use crate::mirror::{self, DamageLog};
use crate::names::{Name, OWNER_PREFIX};
use crate::{OwnerObject, RepoError, Result};

/// Fails unless `generation` may write to the repository. Costs two listings.
///
/// # Errors
/// [`RepoError::Fenced`], [`RepoError::NotAdopted`], or a site request failed.
pub async fn check_owner(site: &Site, repository: RepositoryId, generation: Generation) -> Result<()> {
    let url = site.url().to_owned();
    if generation == Generation::READ_ONLY {
        return Err(RepoError::NotAdopted { site: url });
    }
    let Some(owner) = owners_after(site, repository, generation).await?.into_iter().next() else { return Ok(()) };
    let cluster = owner.cluster;
    let is_same_cluster = site.size(&Name::Owner { generation, cluster }.to_string()).await.is_ok();
    Err(RepoError::Fenced { site: url, cluster, generation: owner.generation, is_same_cluster })
}

/// Makes `cluster` the owner under a generation above `newest`, that of the newest commit, and returns it. Idempotent
/// until the cluster commits.
///
/// # Errors
/// [`RepoError::TwoOwners`] or [`RepoError::Fenced`] if another cluster has adopted the repository at the same time, and has
/// won; or a site request failed.
pub async fn adopt(site: &Site, id: RepositoryId, cluster: ClusterId, newest: Generation) -> Result<Generation> {
    let owners = owners_after(site, id, newest).await?;
    let mut generation = match sole_owner(&owners) {
        Ok(Some(owner)) if owner.cluster == cluster => owner.generation,
        _ => owners.first().map_or(newest, |owner| owner.generation).next(),
    };
    let claim = |generation| async move {
        let owner = OwnerObject::new(id, generation, cluster);
        mirror::put(site, &owner.name().to_string(), owner.encode()).await?;
        owners_after(site, id, newest).await
    };
    let mut owners = claim(generation).await?;
    // Both clusters may see a tie. They list it in the same order, so exactly one of them goes on.
    let is_first = owners.first().is_some_and(|first| first.cluster == cluster && first.generation == generation);
    if is_first && sole_owner(&owners).is_err() {
        generation = generation.next();
        owners = claim(generation).await?;
    }
    sole_owner(&owners)?;
    check_owner(site, id, generation).await.map(|()| generation)
}

/// Returns the first of `owners`, unless it shares its generation.
pub(super) fn sole_owner(owners: &[OwnerObject]) -> Result<Option<OwnerObject>> {
    match owners {
        [first, second, ..] if first.generation == second.generation => {
            Err(RepoError::TwoOwners { first: first.name().to_string(), second: second.name().to_string() })
        }
        _ => Ok(owners.first().copied()),
    }
}

/// Returns the intact owner objects of later generations, newest first.
async fn owners_after(site: &Site, repository: RepositoryId, after: Generation) -> Result<Vec<OwnerObject>> {
    let mut owners = Vec::new();
    let log = DamageLog::default();
    for name in mirror::list(site, OWNER_PREFIX).await?.into_keys() {
        if matches!(name.parse(), Ok(Name::Owner { generation, .. }) if generation > after) {
            let name = name.as_str();
            let read =
                |copy: String| async move { OwnerObject::decode(name, &mirror::get(site, &copy).await?, repository) };
            owners.extend(unless_damaged(mirror::read_either(site, name, &log, read).await)?);
        }
    }
    Ok(owners)
}
