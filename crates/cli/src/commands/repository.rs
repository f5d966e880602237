//! Which repository is meant, and what opens it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use repo::{Backup, CatalogEntry, Commit, Listed, RecoveryKit, Repository, Unlock};
use runtime::{Clock, Files, blocking};
use site::settings::from_kit_url;
use site::{Config, Retry, Site, SiteError};
use types::Epoch;
use zeroize::Zeroizing;

use super::site_options::{AccessOptions, SiteOptions};
use crate::error::CliError;
use crate::output::{Output, complain};
use crate::passphrase::{PassphraseSource, Typed};

/// How often a request to a site is tried again: with the pauses some two minutes, because a restore of hours must not
/// end with a line that was down for one.
const RETRIES: u32 = 8;
/// Retries while the site has never answered: about eight seconds.
const RETRIES_BEFORE_CONTACT: u32 = 4;
/// The first pause; it doubles.
const RETRY_FIRST: Duration = Duration::from_millis(500);
/// How long a request may take before it counts as failed: the largest object at 2 Mbit/s.
const REQUEST_DEADLINE: Duration = Duration::from_mins(5);

/// Which repository is meant.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = true, args = ["kit", "url"])]
pub struct RepositoryChoice {
    /// The recovery kit: it names the repository and opens it
    #[arg(long, value_name = "FILE", conflicts_with = "passphrase_file")]
    kit: Option<PathBuf>,
    /// Where the repository is, to be opened with the passphrase; or with --kit, if it is elsewhere by now
    #[arg(long)]
    url: Option<String>,
    #[command(flatten)]
    passphrase: PassphraseSource,
    #[command(flatten)]
    access: Box<AccessOptions>,
}

/// Which backup of which repository is meant.
#[derive(Clone, Debug, Args)]
pub struct BackupSource {
    #[command(flatten)]
    repository: RepositoryChoice,
    #[command(flatten)]
    backup: BackupChoice,
}

/// Which of a repository's backups is meant.
#[derive(Clone, Debug, Default, Args)]
struct BackupChoice {
    /// The number of the backup [default: the newest]
    #[arg(long, value_name = "NUMBER")]
    epoch: Option<u64>,
    /// The policy that made it, if there are several
    #[arg(long)]
    policy: Option<String>,
}

impl RepositoryChoice {
    async fn unlock(&self) -> Result<Unlock, CliError> {
        Ok(match &self.kit {
            Some(file) => Unlock::Kit(read_kit(file)?),
            None => Unlock::Passphrase(self.passphrase.read(Typed::Known).await?),
        })
    }

    /// The place where it is.
    pub async fn site(&self) -> Result<Site, CliError> {
        let in_kit = self.kit.as_deref().map(read_kit).transpose()?.map(|kit| kit.url);
        let url = self.url.as_ref().or(in_kit.as_ref());
        let url = url.ok_or_else(|| CliError::Usage { message: "give --kit or --url".to_owned() })?;
        open_site(url, in_kit.as_deref(), &self.access).await
    }

    /// Opens it and reads its commits.
    pub async fn list(&self) -> Result<Repository<Listed>, CliError> {
        Ok(Repository::open(&self.site().await?, self.unlock().await?).await?.list().await?)
    }
}

impl BackupSource {
    /// Opens the repository and finds the backup, warning about damage on the way.
    pub async fn open(&self, output: &Output) -> Result<(Repository<Listed>, Backup), CliError> {
        let (site, unlock) = (self.repository.site().await?, self.repository.unlock().await?);
        let mut repository = Box::pin(Repository::open_head(&site, unlock)).await?;
        warn_of_damage(&repository, output);
        warn_of_suspects(&repository, output);
        let backup = repository.load(&self.backup.find(&repository)?).await?;
        Ok((repository, backup))
    }
}

impl BackupChoice {
    /// Finds the newest matching backup. Policies are told apart by name: one name may have had several sets.
    fn find(&self, repository: &Repository<Listed>) -> Result<CatalogEntry, CliError> {
        let mut matching = repository.head().map(Commit::catalog).unwrap_or_default();
        matching.retain(|backup| {
            self.epoch.is_none_or(|epoch| backup.epoch == Epoch(epoch))
                && self.policy.as_ref().is_none_or(|policy| backup.policy == *policy)
        });
        self.refuse_lost(repository, matching.last())?;
        let policies: BTreeSet<_> = matching.iter().map(|backup| backup.policy.as_str()).collect();
        if policies.len() > 1 {
            let policies = Vec::from_iter(policies).join(", ");
            let message = format!("several policies have backups here: choose one with --policy ({policies})");
            return Err(CliError::Usage { message });
        }
        matching.pop().ok_or_else(|| self.nothing())
    }

    /// Never substitutes an older backup for one that is known to be lost.
    fn refuse_lost(&self, repository: &Repository<Listed>, found: Option<&CatalogEntry>) -> Result<(), CliError> {
        let is_meant = |lost: &&repo::LostBackup| match (self.epoch, found) {
            (Some(epoch), None) => lost.epoch == Epoch(epoch),
            (Some(_), Some(_)) => false,
            (None, _) => repository.head().is_none_or(|head| lost.number > head.number),
        };
        match (repository.lost().iter().find(is_meant), found) {
            (None, _) => Ok(()),
            (Some(lost), None) => Err(lost.error().into()),
            (Some(lost), Some(found)) => Err(CliError::NewestLost { source: lost.error(), readable: found.epoch }),
        }
    }

    fn nothing(&self) -> CliError {
        let of_policy = self.policy.as_ref().map(|policy| format!(" of policy {policy:?}")).unwrap_or_default();
        let number = self.epoch.map(|epoch| format!(" {epoch}")).unwrap_or_default();
        CliError::Nothing {
            what: format!("backup{number}{of_policy} in the repository: `holdfast repo list` shows what it has"),
        }
    }
}

/// Opens a site with this user's credentials, timeouts and retries. A plain `url` inherits the settings in `kit_url` if
/// both have the same provider.
pub async fn open_site(url: &str, kit_url: Option<&str>, access: &AccessOptions) -> Result<Site, CliError> {
    let (location, mut settings) = from_kit_url(url)?;
    if let Some((original, remembered)) = kit_url.map(from_kit_url).transpose()?
        && original.provider() == location.provider()
        && settings == types::SiteSettings::default()
    {
        settings = remembered;
    }
    let options = SiteOptions::from(access.clone());
    let (settings, url) = (options.settings(&location, settings)?, location.clone());
    let load = move || Ok(Config { settings: settings.clone(), credentials: options.credentials(&url)? });
    let retry = Retry::new(&Clock::real(), RETRIES, RETRY_FIRST).before_contact(RETRIES_BEFORE_CONTACT);
    let open = || {
        let (location, load) = (location.clone(), load.clone());
        blocking(move || Site::connect(&location, load))
    };
    let site = retry.run("open the site", SiteError::kind, open).await?;
    Ok(site.steady(REQUEST_DEADLINE, retry))
}

/// Warns about the damaged metadata skipped since the last call.
pub fn warn_of_damage<S>(repository: &Repository<S>, output: &Output) {
    for damage in repository.take_damage() {
        complain(output.format(), "warning", &format_args!("warning: {damage}"));
    }
}

/// Warns about objects that may be what is left of a newer backup.
pub fn warn_of_suspects(repository: &Repository<Listed>, output: &Output) {
    for suspect in repository.suspects() {
        let warning = format!(
            "WARNING: THE NEWEST BACKUP MAY BE MISSING: {} is named like a newer commit but does not authenticate; unless it is \
             a stray file, backup {} is lost",
            suspect.commit, suspect.epoch
        );
        complain(output.format(), "warning", &warning);
    }
}

/// Reads a recovery kit.
pub fn read_kit(file: &Path) -> Result<RecoveryKit, CliError> {
    let bytes = Zeroizing::new(Files::real().read(file)?);
    let text = std::str::from_utf8(&bytes).unwrap_or_default();
    text.parse().map_err(|source| CliError::Kit { file: file.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_not_there_is_named_as_it_was_asked_for() {
        let told = |epoch, policy: Option<&str>| {
            let choice = BackupChoice { epoch, policy: policy.map(str::to_owned) };
            choice.nothing().to_string().split(" in the").next().unwrap_or_default().to_owned()
        };
        assert_eq!(told(None, None), "there is no backup");
        assert_eq!(told(Some(4), None), "there is no backup 4");
        assert_eq!(told(Some(4), Some("daily")), "there is no backup 4 of policy \"daily\"");
    }
}
