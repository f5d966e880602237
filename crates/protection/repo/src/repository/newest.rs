//! Finding the newest commit before writing the next one.

use futures::TryStreamExt;
use site::Site;
use types::{ErrorKind, RepositoryId};

use super::list::CommitName;
use crate::names::COMMITS_PREFIX;
use crate::{Commit, Opened, Repository, Result, WriterKeys, mirror, requests};

/// Names per listing request. The newest sort first, so one page nearly always suffices.
const PAGE: usize = 16;

/// Returns the name of the newest commit that authenticates. Anyone with write access to the site can add names, so the
/// others are skipped.
///
/// # Errors
/// [`RepoError::Fork`](crate::RepoError::Fork), or a site request failed.
pub async fn newest_commit(site: &Site, repository: RepositoryId, keys: &WriterKeys) -> Result<Option<String>> {
    let repository = Repository::with_keys(site, repository, keys);
    let [primary, mirror] = mirror::names(COMMITS_PREFIX).map(|prefix| newest_under(&repository, prefix));
    let (mut newest, mirrored) = futures::try_join!(primary, mirror)?;
    newest.extend(mirrored);
    newest.sort_unstable();
    newest.dedup();
    CommitName::check_no_fork(&newest)?;
    Ok(newest.into_iter().next().map(|commit| commit.name))
}

/// Returns the authentic commits with the highest generation and number under one prefix.
async fn newest_under(repository: &Repository<Opened>, prefix: String) -> Result<Vec<CommitName>> {
    let mut newest: Vec<CommitName> = Vec::new();
    let mut objects = requests::list_all(repository.site(), prefix, PAGE);
    while let Some(object) = objects.try_next().await? {
        let Some(commit) = CommitName::parse(&object.name) else { continue };
        if newest.first().is_some_and(|found| !found.conflicts_with(&commit)) {
            break;
        }
        match Commit::read(&repository.shared, &commit.name).await {
            Ok(_) => newest.push(commit),
            // The caller compares the result with the head that it knows, so skipping hides no loss.
            Err(error) if error.is_damage() || error.kind() == ErrorKind::Denied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(newest)
}
