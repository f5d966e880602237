//! Options that select and unlock a repository and one of its backups.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use client::Client;
use repo::{Backup, BackupInfo, PrivateKey, RecoveryKit, Repository, Unlock};
use restore::Spool;
use restore::archive::{self, Objects};
use restore::sites::{is_before, unfinished_warnings};
use runtime::{Clock, Files, Tasks, blocking};
use site::settings::{from_kit_url, to_kit_url};
use site::{Config, Retry, Site, SiteError};
use types::{Epoch, RepositoryId, Timestamp};
use wire::v1::start_restore_request::Scope;
use wire::v1::{RepositoryGrant, StartRestoreRequest};
use zeroize::Zeroizing;

use crate::commands::protection::site::{AccessOptions, SiteOptions, site_of_kit};
use crate::commands::recovery::thaw::{self, ArchivedJournal};
use crate::config::ClusterOptions;
use crate::ui::passphrase::{PassphraseSource, Prompt};
use crate::ui::{Output, text};
use crate::{CliError, Result};

/// Retries per request. With backoff they span about two minutes, so that a long restore survives a short outage.
const RETRIES: u32 = 8;
/// Retries while the site has never answered: about eight seconds.
const RETRIES_BEFORE_CONTACT: u32 = 4;
/// Initial backoff; it doubles with each retry.
const RETRY_FIRST: Duration = Duration::from_millis(500);
/// Request timeout: enough for the largest object at 2 Mbit/s.
const REQUEST_DEADLINE: Duration = Duration::from_mins(5);

/// Options that select a repository.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = true, args = ["kit", "url", "site_name"])]
pub struct RepositoryOptions {
    /// Locate and unlock the repository with this recovery kit; `restore`, `cluster recover` and `repo drill` take several
    #[arg(long, value_name = "FILE", conflicts_with = "passphrase_file")]
    kit: Vec<PathBuf>,
    /// Open the repository at this URL with its passphrase; with --kit, override the kit's URL
    #[arg(long)]
    url: Option<String>,
    /// Open the repository of this site of the cluster with its passphrase, and with your own credentials
    #[arg(long = "site", value_name = "NAME", conflicts_with_all = ["kit", "url"])]
    site_name: Option<String>,
    #[command(flatten)]
    cluster: SelectedCluster,
    /// Read the repository as of this commit, which shows backups that later commits removed
    #[arg(long, value_name = "NUMBER")]
    at_commit: Option<u64>,
    /// Include the deleted backups that are not purged yet; --backup finds those in any case
    #[arg(long)]
    pub deleted: bool,
    /// Read the outdated copy that `site move` has left behind
    #[arg(long)]
    old_location: bool,
    #[command(flatten)]
    passphrase: PassphraseSource,
    #[command(flatten)]
    access: Box<AccessOptions>,
}

/// The global options that select the cluster in which `--site` is looked up.
#[derive(Clone, Debug, Args)]
struct SelectedCluster {
    #[arg(from_global)]
    socket: Option<PathBuf>,
    #[arg(from_global)]
    context: Option<String>,
    #[arg(from_global)]
    config: Option<PathBuf>,
}

/// A site of the cluster, for the commands that the cluster runs.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct SiteSelector {
    /// Site name
    site: Option<String>,
    /// Select the site by its recovery kit instead
    #[arg(long, value_name = "FILE")]
    pub kit: Option<PathBuf>,
}

impl SiteSelector {
    pub async fn find(&self, client: &Client) -> Result<types::Site> {
        match &self.kit {
            Some(kit) => Ok(site_of_kit(client, kit).await?.0),
            None => Ok(client.get_site(self.site.as_deref().unwrap_or_default()).await?),
        }
    }
}

/// Options that select a backup in a repository.
#[derive(Clone, Debug, Args)]
pub struct BackupOptions {
    #[command(flatten)]
    pub repository: RepositoryOptions,
    #[command(flatten)]
    backup: BackupSelector,
}

/// A backup that has been opened, with its journal replayed over it.
pub struct RecoveryPoint {
    pub repository: Repository,
    pub backup: Backup,
    /// The archived objects of a journal that was skipped because of them.
    pub skipped: Objects,
}

/// Options that select any number of backups in a repository.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("epoch", |arg| arg.help("Use only the backup with this number")))]
#[command(mut_arg("policy", |arg| arg.help("Use only the backups of this policy")))]
#[command(mut_arg("at", |arg| arg.help("Use only the backups taken at or before this time")))]
pub struct BackupsOptions {
    #[command(flatten)]
    options: BackupOptions,
}

/// Conditions on a backup.
#[derive(Clone, Debug, Default, Args)]
pub struct BackupSelector {
    /// Use the backup with this number [default: the newest, with the changes in its journal]
    #[arg(long = "backup", value_name = "NUMBER")]
    epoch: Option<u64>,
    /// Use a backup of this policy; required if the repository has several policies
    #[arg(long)]
    policy: Option<String>,
    /// Use the newest backup or journal interval at or before this time, such as 2027-01-05T10:41:07Z or '2027-01-05 10:41'
    #[arg(long, value_name = "TIME", conflicts_with = "epoch", value_parser = text::parse_local_time)]
    at: Option<Timestamp>,
    /// The path that is wanted. If only one of several policies covers it, that one is used.
    #[arg(skip)]
    wanted_path: Option<Vec<u8>>,
    /// Whether to choose among the unfinished backups instead of the retained ones.
    #[arg(skip)]
    is_partial: bool,
}

impl RepositoryOptions {
    /// Returns the options for each kit alone.
    pub fn each(&self) -> Result<Vec<Self>> {
        if self.kit.len() < 2 {
            return Ok(vec![self.clone()]);
        }
        if self.url.is_some() || self.at_commit.is_some() {
            return Err(CliError::usage("--url and --at-commit apply to a single --kit"));
        }
        let alone = |(index, kit): (usize, &PathBuf)| Self {
            kit: vec![kit.clone()],
            access: Box::new(self.access.for_kit(index)),
            ..self.clone()
        };
        Ok(self.kit.iter().enumerate().map(alone).collect())
    }

    /// Returns whether any option names a repository.
    pub const fn is_selected(&self) -> bool {
        !self.kit.is_empty() || self.url.is_some() || self.site_name.is_some()
    }

    /// Returns the path of the kit, if there is one.
    pub fn kit(&self) -> Result<Option<&Path>> {
        if self.kit.len() > 1 {
            return Err(CliError::usage("this command takes a single --kit"));
        }
        Ok(self.kit.first().map(PathBuf::as_path))
    }

    /// Returns the cluster's record of the site that `--site` names.
    pub async fn named_site(&self) -> Result<Option<types::Site>> {
        let Some(name) = &self.site_name else { return Ok(None) };
        let SelectedCluster { socket, context, config } = self.cluster.clone();
        let endpoints = ClusterOptions { socket, context, config }.endpoints()?;
        let client = Client::connect(client::Options::new(endpoints, Tasks::new("site lookup"))).await?;
        Ok(Some(client.get_site(name).await?))
    }

    /// Returns the URL of `--url` or `--site`.
    async fn given_url(&self) -> Result<Option<String>> {
        let named = Box::pin(self.named_site()).await?;
        Ok(named.map(|site| to_kit_url(&site.url, &site.settings)).or_else(|| self.url.clone()))
    }

    /// Returns the options that name credentials.
    pub fn access(&self) -> SiteOptions {
        (*self.access).clone().into()
    }

    /// Reads the kit or the passphrase.
    pub async fn unlock(&self) -> Result<Unlock> {
        Ok(match self.kit()? {
            Some(file) => Unlock::Kit(read_kit(file)?),
            None => Unlock::Passphrase(self.passphrase.read(Prompt::Once).await?),
        })
    }

    /// Connects to the repository's site.
    pub async fn site(&self) -> Result<Site> {
        let in_kit = self.kit()?.map(read_kit).transpose()?.map(|kit| kit.url);
        let url = self.given_url().await?.or_else(|| in_kit.clone());
        let url = url.ok_or_else(|| CliError::usage("specify --kit, --site or --url"))?;
        open_site(&url, in_kit.as_deref(), &self.access).await
    }

    /// Builds the request that lets the nodes read the repository for one job. `key` is the repository's ID and
    /// private key, if it has been opened. With a kit, this machine needs no access to the site.
    pub async fn grant(&self, key: Option<(RepositoryId, PrivateKey)>, scope: Scope) -> Result<StartRestoreRequest> {
        let RepositoryGrant { url, settings, repository, private_key, credentials } = self.access_to(key).await?;
        let options = StartRestoreRequest { scope: Some(scope), old_location: self.old_location, ..Default::default() };
        Ok(StartRestoreRequest { url, settings, repository, private_key, credentials, ..options })
    }

    /// Like [`Self::grant`], without a scope. A job reads the blocks that its own repository has lost through such grants.
    pub async fn access_to(&self, key: Option<(RepositoryId, PrivateKey)>) -> Result<RepositoryGrant> {
        if self.at_commit.is_some() || self.access.version_at.is_some() {
            let message = "--at-commit and --version-at apply only to restores into a local directory; see --at";
            return Err(CliError::usage(message));
        }
        let kit = self.kit()?.map(read_kit).transpose()?;
        let in_kit = kit.as_ref().map(|kit| kit.url.as_str());
        let usage = || CliError::usage("specify --kit, --site or --url");
        let url = self.given_url().await?;
        let (location, settings) = locate(url.as_deref().or(in_kit).ok_or_else(usage)?, in_kit, &self.access)?;
        let (repository, private) = match key.or(kit.map(|kit| (kit.repository, kit.private))) {
            Some(key) => key,
            None => {
                let opened = Repository::open(&self.site().await?, self.unlock().await?).await?;
                (opened.id(), opened.private_key().ok_or_else(usage)?.clone())
            }
        };
        Ok(RepositoryGrant {
            url: location.to_string(),
            settings: Some(settings.into()),
            repository: repository.to_string(),
            private_key: private.expose().to_vec().into(),
            credentials: Some(self.access().credentials(&location)?.into()),
        })
    }

    /// Opens the repository and reads its commits.
    pub async fn list(&self) -> Result<Repository> {
        let repository = Repository::open(&self.site().await?, self.unlock().await?).await?;
        self.check_place(&repository).await?;
        Ok(self.shown(match self.at_commit {
            None => repository.list().await?,
            Some(number) => repository.list_at(number).await?,
        }))
    }

    async fn check_place<S>(&self, repository: &Repository<S>) -> Result<()> {
        if self.old_location { Ok(()) } else { Ok(repository.check_not_moved().await?) }
    }

    fn shown(&self, repository: Repository) -> Repository {
        if self.deleted { repository.with_deleted() } else { repository }
    }

    /// Opens the repository and reads its newest commit, warning about any damage found.
    pub async fn open_head(&self, output: &Output) -> Result<Repository> {
        self.open_head_at(&self.site().await?, output).await
    }

    async fn open_head_at(&self, site: &Site, output: &Output) -> Result<Repository> {
        let unlock = self.unlock().await?;
        let repository = match self.at_commit {
            None => Box::pin(Repository::open_head(site, unlock)).await?,
            Some(number) => Repository::open(site, unlock).await?.list_at(number).await?,
        };
        self.check_place(&repository).await?;
        warn_about_damage(&repository, output);
        warn_about_suspects(&repository, output);
        Ok(self.shown(repository))
    }
}

impl BackupOptions {
    /// Selects a policy's newest recovery point at or before `at`.
    pub fn of_policy(repository: RepositoryOptions, policy: &str, at: Option<Timestamp>) -> Self {
        Self { repository, backup: BackupSelector { policy: Some(policy.to_owned()), at, ..BackupSelector::default() } }
    }

    /// Selects the same backup, or the one with `number`, in another repository.
    pub fn at_repository(&self, repository: RepositoryOptions, number: Option<Epoch>) -> Self {
        let backup = number.map_or_else(|| self.backup.clone(), |number| BackupSelector::numbered(number.0));
        Self { repository, backup }
    }

    /// Lets `path` choose among several policies.
    pub fn for_path(&self, path: Option<&[u8]>) -> Self {
        let backup = BackupSelector { wanted_path: path.map(<[u8]>::to_vec), ..self.backup.clone() };
        Self { repository: self.repository.clone(), backup }
    }

    /// Selects an unfinished backup if `is_partial`.
    pub const fn partial(mut self, is_partial: bool) -> Self {
        self.backup.is_partial = is_partial;
        self
    }

    /// Returns whether the backup is selected by its number, which is specific to one repository.
    pub const fn is_numbered(&self) -> bool {
        self.backup.epoch.is_some()
    }

    /// Opens the repository and the backup, warning about any damage found.
    pub async fn open(&self, if_archived: ArchivedJournal, output: &Output) -> Result<RecoveryPoint> {
        Box::pin(self.open_at(&self.repository.site().await?, if_archived, output)).await
    }

    /// Like [`Self::open`], through a given connection. Unless a backup was named, the newest matching interval of a
    /// journal is replayed over it.
    pub async fn open_at(&self, site: &Site, if_archived: ArchivedJournal, output: &Output) -> Result<RecoveryPoint> {
        let mut skipped = Objects::new();
        let mut repository = self.backup.reveal(self.repository.open_head_at(site, output).await?);
        if self.backup.is_partial {
            let what = "unfinished backup matches: leave out --partial to use a finished one".to_owned();
            let found =
                self.backup.choose(&repository.unfinished_backups().await?)?.ok_or(CliError::NoMatch { what })?;
            let repository = repository.open_unfinished(found.clone(), &Spool::for_replay()).await?;
            return Ok(RecoveryPoint { backup: repository.at(found.set, found.epoch)?, repository, skipped });
        }
        let found = self.backup.find(&repository);
        if matches!(found, Err(CliError::NoMatch { .. })) {
            warn_about_unfinished(&repository, output).await;
        }
        let mut found = found?;
        if self.backup.epoch.is_none() && (self.repository.at_commit.is_none() || self.backup.at.is_some()) {
            let journals = Box::pin(repository.journals()).await?;
            if let Some(interval) = journals.newest(&found, self.backup.at)? {
                let objects = async || Box::pin(journals.read(interval)).await.map(|chain| chain.objects());
                if let ArchivedJournal::Thaw(tier) = if_archived {
                    thaw::thaw(site, objects().await?, tier, output).await?;
                }
                let replayed = Box::pin(journals.replay(&repository, interval, &Spool::for_replay())).await;
                if replayed.as_ref().is_err_and(|error| error.archived_object().is_some()) {
                    skip_journal(&found, if_archived, output)?;
                    skipped = archive::offline(site, objects().await?).await?;
                } else {
                    repository = replayed?.0;
                    found = journals.anchor(interval.journal).cloned().unwrap_or(found);
                }
            }
        }
        let backup = repository.at(found.set, found.epoch)?;
        Ok(RecoveryPoint { repository, backup, skipped })
    }
}

/// Warns that the journal after `backup` is left out, or fails if it must not be.
fn skip_journal(backup: &BackupInfo, if_archived: ArchivedJournal, output: &Output) -> Result<()> {
    let epoch = backup.epoch;
    let time = text::time(backup.snapshot_time);
    if if_archived != ArchivedJournal::Skip {
        return Err(CliError::ArchivedJournal { epoch, time });
    }
    output.warn(format!("leaving out the changes after backup {epoch} ({time}): their journal is archived"));
    Ok(())
}

impl BackupsOptions {
    /// Opens the repository and returns the matching backups, oldest first. Fails if a condition leaves none.
    pub async fn open(&self, output: &Output) -> Result<(Repository, Vec<BackupInfo>)> {
        let BackupOptions { repository, backup: selector } = &self.options;
        let repository = selector.reveal(repository.open_head(output).await?);
        let matching: Vec<_> = selector.matching(repository.backups()).into_iter().cloned().collect();
        if matching.is_empty() && (selector.epoch.is_some() || selector.policy.is_some() || selector.at.is_some()) {
            return Err(selector.not_found(deleted_backups_hint(&repository)));
        }
        repository.lost().iter().for_each(|lost| output.warn_of(lost.error().explain()));
        Ok((repository, matching))
    }
}

impl BackupSelector {
    /// Selects the backup with a number.
    pub fn numbered(number: u64) -> Self {
        Self { epoch: Some(number), ..Self::default() }
    }

    /// Shows the deleted backups if one of them was asked for by its number.
    fn reveal(&self, repository: Repository) -> Repository {
        let is_deleted = self.epoch.is_some_and(|epoch| repository.manifest().deletion(Epoch(epoch)).is_some());
        if is_deleted { repository.with_deleted() } else { repository }
    }

    /// Returns the matching backups, oldest first. Policies are matched by name, because a recreated policy has a new
    /// set ID.
    fn matching<'a>(&self, backups: &'a [BackupInfo]) -> Vec<&'a BackupInfo> {
        let matching = backups.iter().rev().filter(|backup| {
            self.epoch.is_none_or(|epoch| backup.epoch == Epoch(epoch))
                && self.policy.as_ref().is_none_or(|policy| backup.policy == *policy)
                && self.at.is_none_or(|at| is_before(backup.snapshot_time, at))
        });
        matching.collect()
    }

    /// Finds the newest matching backup.
    pub fn find(&self, repository: &Repository) -> Result<BackupInfo> {
        self.check_not_lost(repository, self.matching(repository.backups()).last().copied())?;
        self.choose(repository.backups())?.ok_or_else(|| self.not_found(deleted_backups_hint(repository)))
    }

    /// Returns the first of `backups` that matches. Fails if that would be a choice among several policies.
    fn choose(&self, backups: &[BackupInfo]) -> Result<Option<BackupInfo>> {
        let mut matching = self.matching(backups);
        let policies: BTreeSet<_> = matching.iter().map(|backup| backup.policy.as_str()).collect();
        if policies.len() > 1 {
            if let Some(policy) = self.only_covering_policy(&matching) {
                return Self { policy: Some(policy.to_owned()), ..self.clone() }.choose(backups);
            }
            let policies = Vec::from_iter(policies).join(", ");
            let message =
                format!("the repository has backups of several policies: choose one with --policy ({policies})");
            return Err(CliError::usage(message));
        }
        Ok(matching.pop().cloned())
    }

    /// Returns the policy that has a root at, above or below the wanted path, if there is exactly one.
    fn only_covering_policy<'a>(&self, backups: &[&'a BackupInfo]) -> Option<&'a str> {
        let path = self.wanted_path.as_ref()?;
        let overlaps = |root: &[u8]| {
            let wanted = types::path_components(path).filter(|name| *name != b".");
            types::path_components(root).zip(wanted).all(|(left, right)| left == right)
        };
        let covering = backups.iter().filter(|backup| backup.roots.iter().any(|root| overlaps(&root.path)));
        let mut policies = covering.map(|backup| backup.policy.as_str());
        let first = policies.next()?;
        policies.all(|policy| policy == first).then_some(first)
    }

    /// Fails if the requested backup is known to be lost, so that an older one is never silently substituted.
    fn check_not_lost(&self, repository: &Repository, found: Option<&BackupInfo>) -> Result<()> {
        let is_requested = |lost: &&repo::LostBackup| match (self.epoch, found) {
            (Some(epoch), None) => lost.epoch == Epoch(epoch),
            (Some(_), Some(_)) => false,
            (None, _) => repository.head().is_none_or(|head| lost.number > head.number),
        };
        match (repository.lost().iter().find(is_requested), found) {
            (None, _) => Ok(()),
            (Some(lost), None) => Err(lost.error().into()),
            (Some(lost), Some(found)) => Err(CliError::NewestLost { source: lost.error(), readable: found.epoch }),
        }
    }

    fn not_found(&self, hint: Option<String>) -> CliError {
        let hint = hint.unwrap_or_else(|| "`holdfast repo list` shows the available backups".to_owned());
        let of_policy = self.policy.as_ref().map(|policy| format!(" of policy {policy:?}")).unwrap_or_default();
        let number = self.epoch.map(|epoch| format!(" {epoch}")).unwrap_or_default();
        let at = self.at.map(|at| format!(" at or before {}", text::exact_time(at))).unwrap_or_default();
        CliError::NoMatch { what: format!("backup{number}{of_policy}{at} in the repository: {hint}") }
    }
}

/// Returns a site's location and settings. A plain `url` inherits the settings in `kit_url` if both have the same
/// provider.
pub fn locate(
    url: &str,
    kit_url: Option<&str>,
    access: &AccessOptions,
) -> Result<(site::Location, types::SiteSettings), SiteError> {
    let (location, mut settings) = from_kit_url(url)?;
    if let Some((original, remembered)) = kit_url.map(from_kit_url).transpose()?
        && original.provider() == location.provider()
        && settings == types::SiteSettings::default()
    {
        settings = remembered;
    }
    let settings = SiteOptions::from(access.clone()).settings(&location, settings)?;
    Ok((location, settings))
}

/// Opens a site with this user's credentials, timeouts and retries.
pub async fn open_site(url: &str, kit_url: Option<&str>, access: &AccessOptions) -> Result<Site> {
    let (location, settings) = locate(url, kit_url, access)?;
    let options = SiteOptions::from(access.clone());
    let url = location.clone();
    let load = move || Ok(Config { settings: settings.clone(), credentials: options.credentials(&url)? });
    let retry = Retry::new(&Clock::real(), RETRIES, RETRY_FIRST).before_contact(RETRIES_BEFORE_CONTACT);
    let open = || {
        let location = location.clone();
        let load = load.clone();
        let version_at = access.version_at;
        blocking(move || match version_at {
            Some(time) => Site::connect_at(&location, time, load),
            None => Site::connect(&location, load),
        })
    };
    let site = retry.run("open the site", SiteError::kind, open).await?;
    Ok(site.with_retries(REQUEST_DEADLINE, retry))
}

/// Says how to get at the deleted backups, if the repository has any that it does not show.
pub fn deleted_backups_hint(repository: &Repository) -> Option<String> {
    let hidden = repository.manifest().backups.len().saturating_sub(repository.backups().len());
    (hidden > 0).then(|| {
        format!(
            "{} can still be restored: list them with `holdfast repo list --deleted`, and pass `--backup NUMBER` to \
             `holdfast restore`",
            text::plural(hidden as u64, "deleted backup")
        )
    })
}

/// Says how to restore the unfinished backups.
pub async fn warn_about_unfinished(repository: &Repository, output: &Output) {
    unfinished_warnings(repository, None).await.into_iter().for_each(|warning| output.warn_of(warning));
}

/// Warns about the damaged metadata skipped since the last call.
pub fn warn_about_damage<S>(repository: &Repository<S>, output: &Output) {
    repository.take_damage().iter().for_each(|damage| output.warn(damage));
}

/// Warns about unauthenticated objects that may be the damaged commit of a newer backup.
pub fn warn_about_suspects(repository: &Repository, output: &Output) {
    for suspect in repository.suspects() {
        let warning = format!(
            "THE NEWEST BACKUP MAY BE MISSING: {} is named like a newer commit but does not authenticate; \
             unless it is a stray file, backup {} is lost",
            suspect.commit, suspect.epoch
        );
        output.warn(warning);
    }
}

/// Reads a recovery kit.
pub fn read_kit(file: &Path) -> Result<RecoveryKit> {
    let bytes = Zeroizing::new(Files::real().read(file)?);
    let text = std::str::from_utf8(&bytes).unwrap_or_default();
    text.parse().map_err(|source| CliError::Kit { file: file.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_backup_error_repeats_the_selection() {
        let message = |epoch, policy: Option<&str>| {
            let choice = BackupSelector { epoch, policy: policy.map(str::to_owned), ..BackupSelector::default() };
            choice.not_found(None).to_string().split(" in the").next().unwrap_or_default().to_owned()
        };
        assert_eq!(message(None, None), "no backup");
        assert_eq!(message(Some(4), None), "no backup 4");
        assert_eq!(message(Some(4), Some("daily")), "no backup 4 of policy \"daily\"");
    }
}
