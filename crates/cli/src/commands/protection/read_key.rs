//! Grants the cluster the private keys that it needs to read tiered data.

use std::path::PathBuf;

use clap::Args;
use client::Client;
use repo::{PrivateKey, Unlock};
use types::{PolicySpec, Site, SiteId};

use crate::commands::recovery::repo::kit::{key_objects, open_registered};
use crate::commands::recovery::repo::open::read_kit;
use crate::error::CliError;
use crate::ui::output::{Format, notify, warn};
use crate::ui::passphrase::{PassphraseSource, Prompt};

/// Options that unlock a site's private key, if the cluster does not hold it yet.
#[derive(Clone, Debug, Default, Args)]
pub struct ReadKeyOptions {
    /// For tiering, take the site's key from this recovery kit instead of using the passphrase (repeatable)
    #[arg(long, value_name = "FILE")]
    kit: Vec<PathBuf>,
    #[command(flatten)]
    passphrase: PassphraseSource,
}

impl From<PassphraseSource> for ReadKeyOptions {
    fn from(passphrase: PassphraseSource) -> Self {
        Self { kit: Vec::new(), passphrase }
    }
}

impl ReadKeyOptions {
    /// Grants the keys of a policy's sites, if it tiers.
    pub async fn grant_for(&self, spec: &PolicySpec, client: &Client, format: Format) -> Result<(), CliError> {
        if spec.tier_after.is_none() && spec.tier_watermark.is_none() {
            return Ok(());
        }
        self.grant(&spec.sites, client, format).await
    }

    /// Returns the sites that the given kits are for.
    pub async fn sites_of_kits(&self, client: &Client) -> Result<Vec<SiteId>, CliError> {
        let kits = self.kit.iter().map(|file| read_kit(file)).collect::<Result<Vec<_>, _>>()?;
        let mut sites = client.sites().await?;
        sites.retain(|site| kits.iter().any(|kit| kit.repository == site.repository));
        Ok(sites.iter().map(|site| site.id).collect())
    }

    /// Grants the missing keys of `sites`. One key is enough to tier, so failing to unlock another is only a warning.
    pub async fn grant(&self, sites: &[SiteId], client: &Client, format: Format) -> Result<(), CliError> {
        let status = client.tiering_status().await?;
        let records = client.sites().await?;
        let has_key = |id: SiteId| status.sites.iter().any(|site| site.site == id.0 && site.has_read_key);
        let mut has_any = sites.iter().any(|id| has_key(*id));
        let mut failures = Vec::new();
        for site in records.iter().filter(|site| sites.contains(&site.id) && !has_key(site.id)) {
            match Box::pin(self.unlock(site, client, format)).await {
                Ok(key) => {
                    client.grant_read_key(site.id, key.expose().to_vec().into()).await?;
                    inform(
                        format,
                        &format!("the nodes now hold the read key of site {}, and can read its backups", site.name),
                    );
                    has_any = true;
                }
                Err(error) => {
                    let path = format!("tiering needs the passphrase or the --kit of site {}", site.name);
                    failures.push(CliError::At { path, source: error.into() });
                }
            }
        }
        let fatal = if has_any { None } else { failures.pop() };
        failures.iter().for_each(|failure| warn(format, failure));
        fatal.map_or(Ok(()), Err)
    }

    async fn unlock(&self, site: &Site, client: &Client, format: Format) -> Result<PrivateKey, CliError> {
        for file in &self.kit {
            let kit = read_kit(file)?;
            if kit.repository == site.repository {
                return Ok(kit.private);
            }
        }
        if !self.kit.is_empty() {
            return Err(CliError::usage("no --kit is for its repository"));
        }
        let objects = key_objects(client, site).await?;
        inform(format, &format!("unlocking the read key of site {} for tiering", site.name));
        let unlock = Unlock::Passphrase(self.passphrase.read(Prompt::Once).await?);
        let repository = open_registered(site, &objects, unlock).await?;
        let missing = || CliError::usage("the repository was opened without its private key");
        repository.private_key().cloned().ok_or_else(missing)
    }
}

/// Prints a note for people; scripts find the key in `holdfast status`.
fn inform(format: Format, note: &str) {
    if format == Format::Text {
        notify(format, &note);
    }
}
