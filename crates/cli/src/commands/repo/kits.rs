//! Opens the repositories of several kits, and finds the copies of one backup in them
//! (docs/protocols.md#independent-copies).

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use repo::{BackupInfo, Listed, Repository};
use runtime::Clock;

use super::open::{BackupOptions, RepositoryOptions};
use crate::error::CliError;
use crate::ui::output::{Output, warn};

/// How long the other sites may take once one has answered.
const GRACE: Duration = Duration::from_secs(20);

/// A repository that answered.
pub struct Opened {
    /// The position of its kit on the command line.
    pub index: usize,
    pub options: RepositoryOptions,
    pub repository: Repository<Listed>,
}

/// The places to restore one backup from.
pub struct Copies {
    /// Selects each copy, the preferred one first.
    pub sources: Vec<BackupOptions>,
    /// All readable repositories, if there are several kits.
    pub repositories: Vec<Repository<Listed>>,
}

/// Opens repositories concurrently, and warns about those that fail or lag. Fails only if all do.
pub async fn open_all(kits: &[RepositoryOptions], output: &Output) -> Result<Vec<Opened>, CliError> {
    let open = |(index, options): (usize, RepositoryOptions)| async move {
        let repository = Box::pin(options.open_head(output)).await;
        (index, options, repository)
    };
    let mut pending: FuturesUnordered<_> = kits.iter().cloned().enumerate().map(open).collect();
    let mut opened = Vec::new();
    let mut failure = None;
    loop {
        let limit = if opened.is_empty() { Duration::from_hours(24) } else { GRACE };
        match Clock::real().timeout(limit, pending.next()).await {
            Ok(Some((index, options, Ok(repository)))) => opened.push(Opened { index, options, repository }),
            Ok(Some((_, options, Err(error)))) => {
                warn(output.format(), &format!("{}: {error}", label(&options)));
                failure.get_or_insert(error);
            }
            Ok(None) => break,
            Err(_) => {
                warn(output.format(), &"continuing without the sites that do not answer, which may have newer backups");
                break;
            }
        }
    }
    opened.sort_by_key(|opened| opened.index);
    match failure {
        Some(error) if opened.is_empty() => Err(error),
        _ => Ok(opened),
    }
}

/// Finds the newest backup that matches at any site, and its other copies. A number refers to the first kit.
pub async fn find_copies(wanted: &BackupOptions, output: &Output) -> Result<Copies, CliError> {
    let kits = wanted.repository.each()?;
    if kits.len() < 2 {
        return Ok(Copies { sources: vec![wanted.clone()], repositories: Vec::new() });
    }
    let opened = open_all(&kits, output).await?;
    let mut found = Vec::<(BackupInfo, usize, BackupOptions)>::new();
    let mut failure = None;
    for site in opened.iter().filter(|site| site.index == 0 || !wanted.is_numbered()) {
        let source = wanted.at_repository(site.options.clone(), None);
        match Box::pin(source.open(output)).await {
            Ok((_, backup)) => found.push((backup.info().clone(), site.index, source)),
            Err(error @ CliError::Usage { .. }) => return Err(error),
            Err(error) => {
                warn(output.format(), &format!("{}: {error}", label(&site.options)));
                failure.get_or_insert(error);
            }
        }
    }
    let usage = |message: &str| CliError::Usage { message: message.to_owned() };
    let rank = |(info, index, _): &&(BackupInfo, usize, BackupOptions)| {
        (std::cmp::Reverse(info.snapshot_time), info.unreadable.len(), *index)
    };
    let Some((best, index, source)) = found.iter().min_by_key(rank) else {
        return Err(
            failure.unwrap_or_else(|| usage("--backup is a number at the first kit's site: give another first"))
        );
    };
    if found.iter().any(|(info, ..)| info.policy != best.policy) {
        return Err(usage("the repositories have backups of several policies: choose one with --policy"));
    }
    let mut sources = vec![source.clone()];
    for site in opened.iter().filter(|site| site.index != *index) {
        let is_copy = |info: &&BackupInfo| info.has_same_origin(best) && info.snapshot_time == best.snapshot_time;
        let copy = site.repository.backups().iter().find(is_copy);
        sources.extend(copy.map(|copy| wanted.at_repository(site.options.clone(), Some(copy.epoch))));
    }
    Ok(Copies { sources, repositories: opened.into_iter().map(|site| site.repository).collect() })
}

/// Names a repository in messages.
pub fn label(options: &RepositoryOptions) -> String {
    options.kit().ok().flatten().map_or_else(|| "the repository".to_owned(), |kit| kit.display().to_string())
}
