//! Opens the repositories of several kits, and finds the copies of one backup in them
//! (docs/protocols/protection-backups.md#independent-copies).

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use repo::Repository;
use restore::sites::{self, Choice, Newest};
use runtime::Clock;
use types::Timestamp;
use types::problem::Problem;

use super::open::{BackupOptions, RepositoryOptions};
use crate::commands::recovery::thaw::ArchivedJournal;
use crate::ui::{Output, text};
use crate::{CliError, Result};

/// How long the other sites may take once one has answered.
const GRACE: Duration = Duration::from_secs(20);

/// A repository that answered.
pub struct Opened {
    /// The position of its kit on the command line.
    pub index: usize,
    pub options: RepositoryOptions,
    pub repository: Repository,
}

/// The places to restore one backup from.
pub struct Copies {
    /// Selects each copy, the preferred one first.
    pub sources: Vec<BackupOptions>,
    /// All readable repositories, if there are several kits.
    pub opened: Vec<Opened>,
}

/// Opens repositories concurrently, and warns about those that fail or lag. Fails only if all do.
async fn open_all(kits: &[RepositoryOptions], output: &Output) -> Result<Vec<Opened>> {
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
                output.warn_of(failure_at(&label(&options), &error));
                failure.get_or_insert(error);
            }
            Ok(None) => break,
            Err(_) => {
                output.warn("continuing without the sites that do not answer, which may have newer backups");
                break;
            }
        }
    }
    opened.sort_by_key(|opened| opened.index);
    failure.filter(|_| opened.is_empty()).map_or(Ok(opened), Err)
}

/// Finds the newest backup that matches at any site, and its other copies. A number refers to the first kit.
pub async fn find_copies(wanted: &BackupOptions, output: &Output) -> Result<Copies> {
    let kits = wanted.repository.each()?;
    if kits.len() < 2 {
        return Ok(Copies { sources: vec![wanted.clone()], opened: Vec::new() });
    }
    let opened = open_all(&kits, output).await?;
    let mut found = Vec::new();
    let mut backups = Vec::new();
    let mut failure = None;
    for site in opened.iter().filter(|site| site.index == 0 || !wanted.is_numbered()) {
        let source = wanted.at_repository(site.options.clone(), None);
        match Box::pin(source.open(ArchivedJournal::Skip, output)).await {
            Ok(point) => {
                found.push((site.index, source));
                backups.push(point.backup.info().clone());
            }
            Err(error @ CliError::Usage { .. }) => return Err(error),
            Err(error) => {
                output.warn_of(failure_at(&label(&site.options), &error));
                failure.get_or_insert(error);
            }
        }
    }
    let newest = sites::newest_backup(&backups);
    let Some((best, (index, source))) = newest.and_then(|newest| backups.get(newest).zip(found.get(newest))) else {
        return Err(failure
            .unwrap_or_else(|| CliError::usage("--backup is a number at the first kit's site: give another first")));
    };
    if backups.iter().any(|info| info.policy != best.policy) {
        return Err(CliError::usage("the repositories have backups of several policies: choose one with --policy"));
    }
    let mut sources = vec![source.clone()];
    for site in opened.iter().filter(|site| site.index != *index) {
        let copy = sites::copy_of(best, &site.repository);
        sources.extend(copy.map(|epoch| wanted.at_repository(site.options.clone(), Some(epoch))));
    }
    Ok(Copies { sources, opened })
}

/// Returns the warning that the repository of a kit has failed, with the remedies of its error.
pub fn failure_at(kit: &str, error: &CliError) -> Problem {
    error.explain().context(kit.to_owned())
}

/// Names a repository in messages.
pub fn label(options: &RepositoryOptions) -> String {
    options.kit().ok().flatten().map_or_else(|| "the repository".to_owned(), |kit| kit.display().to_string())
}

/// Returns the index of the kit to recover a cluster from, and of the others whose sites have answered.
pub async fn newest_site(
    kits: &[RepositoryOptions],
    until: Option<Timestamp>,
    output: &Output,
) -> Result<(usize, Vec<usize>)> {
    let show = |warning: String| output.warn(warning);
    let opened = open_all(kits, output).await?;
    let mut surveyed = Vec::new();
    let mut candidates = Vec::new();
    for site in &opened {
        match Box::pin(sites::survey(label(&site.options), &site.repository, until, show)).await {
            Ok(candidate) => {
                surveyed.push(site);
                candidates.push(candidate);
            }
            Err(error) => {
                let problem = failure_at(&label(&site.options), &error.into());
                output.warn_of(Problem::join([problem, "it may have newer recovery points".into()], "; "));
            }
        }
    }
    let describe = |Newest { policy, kit, time }: &Newest| {
        format!("policy {policy} is newest at {kit} ({})", text::exact_time(*time))
    };
    let choice = sites::newest_site(&candidates).map_err(|error| {
        CliError::usage(format!(
            "{error}: {}. Run `holdfast cluster recover --kit {}`, then for the other policies `holdfast restore --kit \
             KIT --policy NAME --to-cluster PATH` and `holdfast site adopt`",
            error.newest.iter().map(describe).collect::<Vec<_>>().join("; "),
            error.best
        ))
    })?;
    let mut chosen = 0;
    if let Some(Choice { index, behind }) = choice
        && let Some(site) = surveyed.get(index)
    {
        chosen = site.index;
        for state in &behind {
            show(format!("{}: {} may lack the changes of its last interval", describe(state), label(&site.options)));
        }
    }
    Ok((chosen, opened.iter().map(|site| site.index).filter(|index| *index != chosen).collect()))
}
