//! `holdfast repo drill`: restores a random sample, compares it with the cluster, and records the result there.
//!
//! The sample is read as in a disaster, with the kit and this machine's credentials, and is never written to disk.

use std::collections::BTreeSet;

use clap::Args;
use client::{Client, FilePath, LastLink, Parts, Session, printable};
use futures::{StreamExt as _, stream};
use repo::{BackupInfo, Journals, Repository};
use restore::browse::BlockCache;
use restore::drill::{self, Checker, choose};
use restore::{RelativePath, Spool};
use runtime::Tasks;
use serde_json::json;
use types::problem::{Remedy, Span};
use types::{ErrorKind, Lin, PolicyTarget, Site, SnapshotId};
use wire::v1;

use super::open::RepositoryOptions;
use crate::commands::protection::site::site_of_kit;
use crate::commands::recovery::thaw::unread;
use crate::ui::{Output, text};
use crate::{CliError, Invocation, Result};

/// Paths that are checked concurrently.
const CHECKS_MAX: usize = 8;

/// Arguments of `repo drill`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Check this many paths of each policy's newest backup
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    sample: u32,
    /// Restore at most this much of each backup; of larger files, a random part
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = text::parse_bytes)]
    max_bytes: u64,
}

/// The drill of one site.
struct Drill<'a> {
    arguments: &'a Arguments,
    session: &'a Session,
    tasks: &'a Tasks,
    output: &'a Output,
    totals: Totals,
}

#[derive(Default)]
struct Totals {
    paths: u64,
    bytes: u64,
    /// Paths that were verified against their digests only, because the cluster no longer has their snapshot.
    uncompared: u64,
    /// Paths and journals that could not be read, because their data is in an offline storage class.
    archived: u64,
    failures: Vec<String>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let session = invocation.open_session().await?;
    let mut findings = 0;
    let mut without_findings = Ok(());
    for options in arguments.repository.each()? {
        let site = match options.kit()? {
            Some(kit) => Some(site_of_kit(session.client(), kit).await?.0),
            None => Box::pin(options.named_site()).await?,
        };
        let site = site.ok_or_else(|| CliError::usage("a drill needs --kit or --site"))?;
        let (tasks, output) = (&invocation.tasks, &invocation.output);
        let mut drill = Drill { arguments: &arguments, session: &session, tasks, output, totals: Totals::default() };
        let result = Box::pin(drill.run(&options, &site)).await;
        drill.note(&site.url, result)?;
        let Totals { paths, bytes, uncompared, archived, failures } = drill.totals;
        if archived > 0 && bytes == 0 && failures.is_empty() {
            output.warn(format!("site {}: the whole sample is archived", site.name));
            without_findings = Err(CliError::ArchivedData);
            continue;
        }
        let failure = failures.first().map(|first| match failures.len() {
            1 => first.clone(),
            count => format!("{first}; and {} more", count - 1),
        });
        let outcome = if failure.is_none() { "passed" } else { "FAILED" };
        let drill = Some(v1::Drill { time: None, paths, bytes, failure });
        session.client().record_drill(v1::RecordDrillRequest { site: site.id.0, drill }).await?;
        let sample = format!("{}, {}{}", text::plural(paths, "path"), text::bytes(bytes), unread(archived, "item"));
        let value = json!({
            "site": site.name, "passed": failures.is_empty(), "paths": paths, "bytes": bytes,
            "paths_not_compared": uncompared, "archived": archived, "failures": failures,
        });
        invocation.output.result(format!("site {}: drill {outcome} on a sample of {sample}", site.name), &value)?;
        if !failures.is_empty() {
            let risk = types::text!("restores from site {} with this kit may fail", Span::site(&site.name));
            let warning = risk.remedy(Remedy::verify_site(&site.name)).remedy(Remedy::repeat_drill(&site.name));
            invocation.output.warn_of(warning.or_code(wire::ErrorCode::DamageFound));
        }
        findings += failures.len() as u64;
    }
    session.close().await?;
    if findings == 0 { without_findings } else { Err(CliError::DamageFound { findings }) }
}

impl Drill<'_> {
    async fn run(&mut self, options: &RepositoryOptions, site: &Site) -> Result<()> {
        let policies = self.session.client().policies().await?;
        let policies: Vec<_> = policies.iter().filter_map(|policy| policy.at(site.id)).collect();
        let repository = Box::pin(options.open_head(self.output)).await?;
        for policy in &policies {
            let Some(base) = policy.target.base else { continue };
            if !repository.backups().iter().any(|backup| backup.policy == policy.spec.name && backup.epoch >= base) {
                self.fail(format!("backup {base} of policy {} is missing", policy.spec.name));
            }
        }
        let mut names = BTreeSet::new();
        let newest: Vec<_> = repository.backups().iter().filter(|backup| names.insert(&backup.policy)).collect();
        if newest.is_empty() && self.totals.failures.is_empty() {
            return Err(CliError::NoMatch { what: format!("backups at site {} yet", site.name) });
        }
        let journals = Box::pin(repository.journals()).await?;
        for backup in newest {
            let snapshot = self.pin_snapshot(backup, &policies).await?;
            let result = Box::pin(self.check_backup(&repository, None, backup, snapshot)).await;
            self.note(&format!("backup {}", backup.epoch), result)?;
            // A restore uses the newest recovery point by default.
            let result = Box::pin(self.check_journal(&repository, &journals, backup)).await;
            self.note(&format!("policy {}", backup.policy), result)?;
        }
        Ok(())
    }

    /// Replays the journal after a backup, and restores a sample of what it has changed. Its snapshots are not kept, so only
    /// digests are verified.
    async fn check_journal(&mut self, repository: &Repository, journals: &Journals, backup: &BackupInfo) -> Result<()> {
        let Some(interval) = journals.newest(backup, None)? else { return Ok(()) };
        let (replayed, _) = Box::pin(journals.replay(repository, interval, &Spool::for_replay())).await?;
        Box::pin(self.check_backup(&replayed, Some(repository), backup, None)).await
    }

    /// Pins the snapshot that a backup is a copy of, if the cluster still has it.
    async fn pin_snapshot(&self, backup: &BackupInfo, policies: &[PolicyTarget]) -> Result<Option<SnapshotId>> {
        let cluster = self.session.client().status().await?.cluster;
        let original =
            backup.origin.filter(|origin| origin.cluster.to_string() == cluster).map(|origin| origin.snapshot);
        // A recovered cluster has a snapshot of its own with the same contents.
        let policy = policies.iter().find(|policy| policy.target.base == Some(backup.epoch));
        let base = policy.and_then(|policy| policy.target.base_snapshot);
        let pinned = match original.or(base) {
            Some(snapshot) => match self.session.pin_snapshot(snapshot, "holdfast repo drill").await {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                result => result.map(|()| Some(snapshot))?,
            },
            None => None,
        };
        if pinned.is_none() {
            let note =
                format!("the cluster no longer has the snapshot of backup {}: verifying digests only", backup.epoch);
            self.output.warn(note);
        }
        Ok(pinned)
    }

    async fn check_backup(
        &mut self,
        repository: &Repository,
        without_journal: Option<&Repository>,
        info: &BackupInfo,
        snapshot: Option<SnapshotId>,
    ) -> Result<()> {
        let Arguments { sample, max_bytes, .. } = *self.arguments;
        let sample = Box::pin(choose(repository, without_journal, info, sample as usize, max_bytes)).await?;
        let backup = repository.at(info.set, info.epoch)?;
        let cache = BlockCache::new(self.tasks.clone());
        let original = snapshot.map(|snapshot| Original { client: self.session.client().clone(), snapshot });
        let checker = &Checker { backup, cache, snapshot: original };
        let checks = stream::iter(&sample).map(|item| async move { (item, Box::pin(checker.check(item)).await) });
        let place = if without_journal.is_some() { "the journal after backup" } else { "backup" };
        let mut checks = checks.buffer_unordered(CHECKS_MAX);
        while let Some((item, result)) = checks.next().await {
            if self.skips(&result) {
                continue;
            }
            self.totals.paths += 1;
            self.totals.uncompared += u64::from(snapshot.is_none());
            self.totals.bytes += item.range.end - item.range.start;
            let subject = format!("{} in {place} {}", printable(&item.path.absolute()), info.epoch);
            match result {
                Ok(Some(difference)) => self.fail(format!("{subject}: {difference}")),
                // After this, the remaining paths would each wait for the site in vain.
                Err(CliError::Repository(error)) if error.kind() == ErrorKind::Unavailable => return Err(error.into()),
                result => self.note(&subject, result.map(drop))?,
            }
        }
        Ok(())
    }

    /// Counts an error of the repository as a failure. Any other leaves the drill without a result.
    fn note(&mut self, subject: &str, result: Result<()>) -> Result<()> {
        match result {
            _ if self.skips(&result) => Ok(()),
            Err(error @ (CliError::Repository(_) | CliError::Restore(_) | CliError::Site(_))) => {
                self.fail(format!("{subject}: {error}"));
                Ok(())
            }
            result => result,
        }
    }

    /// Returns whether something could not be read because its data is archived, and counts it if so.
    fn skips<T>(&mut self, result: &Result<T>) -> bool {
        let Err(CliError::Repository(error)) = result else { return false };
        let is_archived = error.archived_object().is_some_and(|name| name.starts_with(site::DATA_PREFIX));
        self.totals.archived += u64::from(is_archived);
        is_archived
    }

    fn fail(&mut self, failure: String) {
        self.output.warn(&failure);
        self.totals.failures.push(failure);
    }
}

/// A snapshot in the cluster.
struct Original {
    client: Client,
    snapshot: SnapshotId,
}

impl drill::Snapshot for Original {
    type Error = CliError;

    async fn inode(&self, path: &RelativePath) -> Result<Option<drill::Inode>> {
        let snapshot = Some(self.snapshot);
        let found = match self.client.resolve(&FilePath::new(path.absolute())?, LastLink::Keep, snapshot).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => found?,
        };
        let client::Inode { attributes, target, device, xattrs, .. } =
            self.client.describe(found.lin, Parts { xattrs: true, content: false }, snapshot).await?;
        Ok(Some(drill::Inode { attributes, target, device, xattrs }))
    }

    async fn read(&self, lin: Lin, start: u64, length: u32) -> Result<Vec<u8>> {
        let mut reader =
            self.client.read_file(lin, Some(self.snapshot)).await?.within(start..start + u64::from(length));
        let mut bytes = Vec::with_capacity(length as usize);
        while let Some(piece) = reader.next().await? {
            bytes.resize(usize::try_from(piece.offset - start).unwrap_or_default(), 0);
            bytes.extend_from_slice(&piece.bytes);
        }
        bytes.resize(length as usize, 0);
        Ok(bytes)
    }
}
