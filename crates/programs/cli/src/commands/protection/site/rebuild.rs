//! `holdfast site rebuild` and `site adopt`: bring a site back after its loss, or after that of the cluster.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use client::Client;
use repo::names::KEYS_PREFIX;
use repo::{KeyObject, PassphraseCost, ReaderKeys, RecoveryKit};
use runtime::{Seed, blocking};
use serde_json::json;
use site::settings::from_kit_url;
use types::{Site, SiteSettings};
use wire::v1;

use super::SiteOptions;
use crate::commands::cluster::job;
use crate::commands::protection::tiering_keys::{Needed, TieringKeyOptions, grant_for_tiered_data};
use crate::commands::recovery::repo::open::read_kit;
use crate::ui::confirmation::Confirmation;
use crate::ui::passphrase::{PassphraseSource, Prompt};
use crate::ui::{Format, Output, text, warn_of};
use crate::{CliError, Invocation, Result};

/// Arguments of `site rebuild`.
#[derive(Debug, Args)]
pub struct Rebuild {
    /// Site name
    name: String,
    /// Copy from the site of this recovery kit (repeatable); add the site's own kit if its repository is gone
    #[arg(long, value_name = "FILE", required = true)]
    kit: Vec<PathBuf>,
    #[command(flatten)]
    passphrase: PassphraseSource,
    /// Return as soon as the job has started
    #[arg(long)]
    detach: bool,
}

/// Arguments of `site adopt`.
#[derive(Debug, Args)]
pub struct Adopt {
    /// Site name
    name: String,
    /// The site's recovery kit
    #[arg(long, value_name = "FILE")]
    kit: PathBuf,
    /// Read credentials from this file, as `site add` does [default: the environment]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Use this AWS profile [default: AWS_PROFILE]
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// Use each node's instance role instead of storing credentials
    #[arg(long)]
    instance_role: bool,
    /// Use the site's saved address even if the kit has another
    #[arg(long)]
    trust_address: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl Rebuild {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let client = invocation.connect().await?;
        let started = client.rebuild_site(self.request(&client).await?).await?;
        let result = Box::pin(job::follow(&started, self.detach, &client, &mut invocation.output)).await;
        let format = invocation.output.format();
        if let Err(error) = Box::pin(self.grant_keys(&client, format)).await {
            let advice = "the nodes cannot read the new copies of tiered data until you run `holdfast fs tier` on it";
            warn_of(format, error.warning(advice));
        }
        result
    }

    /// The copies are new objects, whose keys the nodes do not have.
    async fn grant_keys(&self, client: &Client, format: Format) -> Result<()> {
        let sites = client.tiering_status().await?.sites;
        let Some(site) = sites.iter().find(|site| site.name == self.name && site.has_tiering_key) else {
            return Ok(());
        };
        if self.detach {
            return Err(CliError::usage("the job is detached"));
        }
        let keys = TieringKeyOptions { kit: self.kit.clone(), passphrase: PassphraseSource::default() };
        keys.grant(&[types::SiteId(site.site)], &Needed::tiered(), client, format).await
    }

    async fn request(&self, client: &Client) -> Result<v1::RebuildRequest> {
        let name = &self.name;
        let site = client.get_site(&self.name).await?;
        let usage = |message| Err(CliError::usage(message));
        if site.awaits_adoption() {
            return usage(format!(
                "site {name} has not been adopted: run `holdfast site adopt {name} --kit FILE` first"
            ));
        }
        let mut request = v1::RebuildRequest { site: site.id.0, ..Default::default() };
        let mut own = None;
        for file in &self.kit {
            let (source, kit) = site_of_kit(client, file).await?;
            if source.id == site.id {
                own = Some(kit);
            } else {
                request.private_keys.insert(source.id.0, Bytes::copy_from_slice(kit.private.expose()));
            }
        }
        if request.private_keys.is_empty() {
            return usage("there is nothing to copy from: add the --kit of another site".to_owned());
        }
        if client.key_objects(site.id).await?.objects.keys().any(|name| name.contains(KEYS_PREFIX)) {
            return Ok(request);
        }
        let Some(RecoveryKit { repository, private, .. }) = own else {
            return usage(format!(
                "site {name} has lost its keys: add its own --kit, or else add a new site and rebuild that"
            ));
        };
        let passphrase = self.passphrase.read(Prompt::Confirm).await?;
        let cost = PassphraseCost::for_new_passphrase();
        let key = blocking(move || KeyObject::wrap(&private, repository, &passphrase, cost, &Seed::from_os())).await?;
        Ok(v1::RebuildRequest { key_object: Some(key.encode()), ..request })
    }
}

/// Prints the report of a rebuild, and fails if the site is still incomplete.
pub fn print_rebuilt(job: &v1::Job, report: &v1::RebuildReport, output: &mut Output) -> Result<()> {
    let name = &job.subject;
    report.warnings.iter().for_each(|warning| output.warn_of(warning));
    let copied = text::plural(report.backups_copied, "backup");
    let value = json!({
        "job": job.name,
        "site": name,
        "backups_copied": report.backups_copied,
        "bytes_uploaded": report.bytes_uploaded,
        "damaged_objects": report.damaged_objects,
    });
    output.result(format!("site {name}: copied {copied}, uploaded {}", text::bytes(report.bytes_uploaded)), &value)?;
    match (report.skipped, report.damaged_objects) {
        (0, 0) => Ok(()),
        (0, findings) => {
            let advice = "`holdfast repo verify` lists it; to start afresh, recall any tiered files (`holdfast fs \
                          recall /`), move the site's contents away and rebuild";
            output.warn(format!("site {name} still has damage: {advice}"));
            Err(CliError::DamageFound { findings })
        }
        (failed, _) => Err(CliError::Partial { failed, what: "source" }),
    }
}

impl Adopt {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let Self { name, kit, credentials_file, profile, instance_role, trust_address, confirmation } = self;
        let client = invocation.connect().await?;
        let site = client.get_site(&name).await?;
        let found = read_kit(&kit)?.repository;
        if site.repository != found {
            return Err(CliError::usage(format!("{} is not the kit of site {name}", kit.display())));
        }
        confirmation
            .require(format!("Any other cluster that backs up to site {name} is fenced, and becomes read-only."))
            .await?;
        let options = SiteOptions { credentials_file, profile, instance_role, ..SiteOptions::default() };
        adopt(&client, &kit, options, trust_address).await?;
        grant_for_tiered_data(site.id, &kit, &client, invocation.output.format()).await;
        let before = site;
        let site = client.get_site(&name).await?;
        if site.generation > before.generation {
            let advice = "back up every policy now. After a revert or a promotion, backups that are newer than this cluster's \
                          files are held until `holdfast backup release`: see `holdfast backup list`";
            invocation.output.warn(advice);
        }
        let line = format!("this cluster owns site {name} as generation {}", site.generation);
        invocation.output.result(line, &super::value(&site))
    }
}

/// Adopts the site of a kit, and returns its name.
pub async fn adopt(client: &Client, kit: &Path, options: SiteOptions, trust_address: bool) -> Result<String> {
    let (site, kit) = site_of_kit(client, kit).await?;
    let keys = ReaderKeys::derive(kit.private).writer;
    let location = site.url.parse::<site::Location>()?;
    // An intruder in the cluster that saved the address may have changed it, in order to receive the credentials.
    if site.awaits_adoption()
        && location.provider().is_some()
        && !trust_address
        && let Some(detour) = find_detour(&site.url, &site.settings, &kit.url)?
    {
        return Err(CliError::usage(format!(
            "site {name} was saved with {detour}, which its kit lacks: if that is right, run `holdfast site adopt {name} \
             --kit FILE --trust-address`; otherwise move its policies to a new site with `holdfast policy update --site`",
            name = site.name
        )));
    }
    // The options may be meant for the other sites of a recovery.
    let options = if location.provider().is_some() { options } else { SiteOptions::default() };
    let credentials =
        if site.awaits_adoption() { options.credentials(&location)? } else { site::Credentials::default() };
    let request = v1::AdoptSiteRequest {
        site: site.id.0,
        metadata_key: Bytes::copy_from_slice(keys.metadata.expose()),
        digest_key: Bytes::copy_from_slice(keys.digest.expose()),
        credentials: Some(credentials.into()),
    };
    client.adopt_site(&request).await?;
    Ok(site.name)
}

/// Describes the settings through which a site's requests could reach another host than the one in its kit.
fn find_detour(url: &str, saved: &SiteSettings, kit_url: &str) -> Result<Option<String>> {
    let (location, kit) = from_kit_url(kit_url)?;
    let mut detours = Vec::from_iter((location.to_string() != url).then(|| format!("the URL {url:?}")));
    let mut compare = |name: &str, saved: Option<&str>, expected: Option<&str>| {
        detours.extend((saved != expected).then(|| format!("the {name} {:?}", saved.unwrap_or("default"))));
    };
    compare("endpoint", saved.endpoint.as_deref(), kit.endpoint.as_deref());
    compare("account", saved.account.as_deref(), kit.account.as_deref());
    // Kits name no proxy. With TLS, it cannot read the requests.
    compare("proxy", saved.proxy.as_deref().filter(|_| kit.allow_http), None);
    if saved.ca_certificates.iter().any(|certificate| !kit.ca_certificates.contains(certificate)) {
        detours.push("a private CA".to_owned());
    }
    Ok((!detours.is_empty()).then(|| detours.join(" and ")))
}

/// Reads a kit, and finds its site without opening the repository.
pub async fn site_of_kit(client: &Client, file: &Path) -> Result<(Site, RecoveryKit)> {
    let kit = read_kit(file)?;
    let site = client.sites().await?.into_iter().find(|site| site.repository == kit.repository);
    let missing =
        || CliError::NoMatch { what: format!("site of this cluster has the repository of {}", file.display()) };
    Ok((site.ok_or_else(missing)?, kit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detours_from_the_address_in_the_kit_are_found() {
        let has_detour = |saved: &str, kit: &str| {
            let (location, mut settings) = from_kit_url(saved).unwrap();
            settings.proxy = Some("http://proxy".to_owned());
            find_detour(&location.to_string(), &settings, kit).unwrap().is_some()
        };
        let kit = "s3://backups/nas";
        assert!(!has_detour("s3://backups/nas?checksum=md5", kit));
        for suffix in ["/other", "?endpoint=https://other", "?account=other", "?ca=AAAA"] {
            let saved = format!("{kit}{suffix}");
            assert!(has_detour(&saved, kit) && !has_detour(&saved, &saved), "{saved}");
        }
        let plain = "s3://backups/nas?endpoint=http://store";
        assert!(has_detour(plain, plain));
    }
}
