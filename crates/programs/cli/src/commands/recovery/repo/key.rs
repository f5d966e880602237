//! `holdfast repo key`: manages the passphrases of a repository.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use repo::{NewPassphrase, Opened, PassphraseCost, Repository, StoredKey, Unlock};
use runtime::{Clock, Seed};
use serde_json::json;
use types::Timestamp;

use super::open::{RepositoryOptions, warn_about_damage};
use crate::commands::examples;
use crate::ui::passphrase::read_new;
use crate::ui::{Output, row, text};
use crate::{CliError, Result};

/// Key commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the passphrases that open a repository
    #[command(after_help = examples(&["holdfast repo key list --kit cloud.kit"]))]
    List(RepositoryOptions),
    /// Add a passphrase, or change one
    ///
    /// The data keys stay the same, so recovery kits remain valid, as does a key that was copied before.
    #[command(after_help = examples(&[
        "holdfast repo key create --kit cloud.kit --label alice",
        "holdfast repo key create --replace --site cloud",
    ]))]
    Create(NewKey),
    /// Delete a passphrase, other than the last one or the one in use
    #[command(after_help = examples(&["holdfast repo key delete --kit cloud.kit 5c1f09aa"]))]
    Delete {
        #[command(flatten)]
        repository: RepositoryOptions,
        /// The ID that `repo key list` shows, or a unique prefix of it
        id: String,
    },
}

/// Arguments of `repo key create`.
#[derive(Debug, Args)]
pub struct NewKey {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Read the new passphrase from the first line of this file [default: $HOLDFAST_NEW_PASSPHRASE, or a prompt]
    #[arg(long, value_name = "FILE")]
    new_passphrase_file: Option<PathBuf>,
    /// Note whose passphrase it is; the label is not encrypted
    #[arg(long)]
    label: Option<String>,
    /// Delete the passphrase that opens the repository once the new one is stored
    #[arg(long)]
    replace: bool,
}

pub async fn run(command: Command, output: &mut Output) -> Result<()> {
    match command {
        Command::List(options) => Box::pin(list(&options, output)).await,
        Command::Create(new) if new.replace => Box::pin(change(new, output)).await,
        Command::Create(new) => Box::pin(add(new, output)).await,
        Command::Delete { repository, id } => Box::pin(remove(&repository, &id, output)).await,
    }
}

/// Opens the repository and lists its keys, each with whether the passphrase in use opens it.
async fn open(options: &RepositoryOptions, output: &Output) -> Result<(Repository<Opened>, Vec<(StoredKey, bool)>)> {
    let site = options.site().await?;
    let unlock = options.unlock().await?;
    let repository = Repository::open(&site, unlock.clone()).await?;
    repository.check_not_moved().await?;
    warn_about_damage(&repository, output);
    let mut keys = Vec::new();
    for key in repository.passphrases().await? {
        let is_current = matches!(&unlock, Unlock::Passphrase(passphrase) if key.opens_with(passphrase).await);
        keys.push((key, is_current));
    }
    Ok((repository, keys))
}

async fn list(options: &RepositoryOptions, output: &mut Output) -> Result<()> {
    let (_, keys) = open(options, output).await?;
    let row = |(key, is_current): &(StoredKey, bool)| {
        let label = key.object.label.as_deref();
        let created = key.object.created;
        let value =
            json!({ "id": key.id, "current": is_current, "created": created.map(text::exact_time), "label": label });
        let label = client::printable(label.unwrap_or("-").as_bytes());
        (row![key.id, if *is_current { "yes" } else { "-" }, text::or_dash(created.map(text::time)), label], value)
    };
    output.table(&["ID", "IN USE", "CREATED", "LABEL"], keys.iter().rev().map(row))
}

impl NewKey {
    async fn add_to(self, repository: &Repository<Opened>) -> Result<StoredKey> {
        let passphrase = read_new(self.new_passphrase_file.as_deref()).await?;
        let now = Clock::real().wall();
        let created = Timestamp { seconds: now.seconds, nanoseconds: 0 };
        let new = NewPassphrase { passphrase, label: self.label, created, cost: PassphraseCost::for_new_passphrase() };
        Ok(repository.add_passphrase(new, &Seed::from_os()).await?)
    }
}

async fn add(new: NewKey, output: &mut Output) -> Result<()> {
    let repository = Repository::open(&new.repository.site().await?, new.repository.unlock().await?).await?;
    repository.check_not_moved().await?;
    let id = new.add_to(&repository).await?.id;
    output.summary(format!("added passphrase {id}"), &json!({ "id": id }))
}

async fn change(mut new: NewKey, output: &mut Output) -> Result<()> {
    let (repository, mut old) = open(&new.repository, output).await?;
    // With a kit, the passphrase to remove is unambiguous only if there is just one.
    if old.len() > 1 {
        old.retain(|(_, is_current)| *is_current);
    }
    let Some((first, _)) = old.first() else {
        let message = "a kit does not say which passphrase to change: use `repo key create` and `repo key delete`";
        return Err(CliError::usage(message));
    };
    new.label = new.label.take().or_else(|| first.object.label.clone());
    let id = new.add_to(&repository).await?.id;
    for (key, _) in &old {
        let warning = format!("added passphrase {id}, but the old one, {}, may still open the repository", key.id);
        repository.remove_passphrase(key).await.inspect_err(|_| output.warn(&warning))?;
    }
    output.summary(format!("changed the passphrase; its ID is now {id}"), &json!({ "id": id }))
}

async fn remove(options: &RepositoryOptions, id: &str, output: &mut Output) -> Result<()> {
    let (repository, keys) = open(options, output).await?;
    let (matching, others): (Vec<_>, Vec<_>) = keys.into_iter().partition(|(key, _)| key.id.starts_with(id));
    let usage = |message: String| Err(CliError::usage(message));
    match &matching[..] {
        [] => Err(CliError::NotFound { what: "passphrase", name: id.to_owned() }),
        [(_, true)] if others.iter().all(|(_, is_current)| !is_current) => {
            usage(format!("passphrase {id} is in use: open the repository with another one or with the kit"))
        }
        [(key, _)] => {
            repository.remove_passphrase(key).await?;
            output.summary(format!("removed passphrase {}", key.id), &json!({ "id": key.id }))
        }
        _ => usage(format!("several passphrases have an ID that starts with {id:?}")),
    }
}
