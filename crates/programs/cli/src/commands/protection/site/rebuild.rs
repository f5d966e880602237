//! `holdfast site rebuild` and `site adopt`: bring a site back after its loss, or after that of the cluster.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use client::{Client, ClientError};
use repo::names::KEYS_PREFIX;
use repo::{KeyObject, PassphraseCost, ReaderKeys, RecoveryKit};
use runtime::{Seed, blocking};
use serde_json::json;
use site::settings::from_kit_url;
use types::problem::{Problem, Remedy, Span, Text};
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
    /// Use this address, if the site has moved since both the kit and the last backup
    #[arg(long, value_name = "URL", conflicts_with = "trust_address")]
    url: Option<String>,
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
        let Self { name, kit, credentials_file, profile, instance_role, trust_address, url, confirmation } = self;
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
        let address = url.map_or(if trust_address { Address::Saved } else { Address::OfKit }, Address::Given);
        Box::pin(adopt(&client, &kit, options, address)).await?;
        grant_for_tiered_data(site.id, &kit, &client, invocation.output.format()).await;
        let before = site;
        let site = client.get_site(&name).await?;
        if site.generation > before.generation {
            let advice = "back up every policy now. After a revert or a promotion, backups that are newer than this cluster's \
                          files are held until `holdfast backup release`: see `holdfast backup list`";
            invocation.output.warn(advice);
        }
        if !before.is_at(&site.url, &site.settings) {
            let (old, new) = (Span::address(&before.url), Span::address(&site.url));
            let moved = types::text!("site {} was saved at {}, and is now at {}", Span::site(&name), old, new);
            invocation.output.warn_of(Problem::from(moved));
        }
        let line = format!("this cluster owns site {name} as generation {}", site.generation);
        invocation.output.result(line, &super::value(&site))
    }
}

/// Where to adopt a site that a recovery or a promotion has added.
pub enum Address {
    /// Where its kit says. The site may have moved since the backup that saved it.
    OfKit,
    /// Where the former cluster had it.
    Saved,
    /// At a URL in the form of a kit.
    Given(String),
}

/// Adopts the site of a kit, and returns its name.
pub async fn adopt(client: &Client, kit: &Path, options: SiteOptions, address: Address) -> Result<String> {
    let (site, kit) = site_of_kit(client, kit).await?;
    let keys = ReaderKeys::derive(kit.private).writer;
    let mut request = v1::AdoptSiteRequest {
        site: site.id.0,
        metadata_key: Bytes::copy_from_slice(keys.metadata.expose()),
        digest_key: Bytes::copy_from_slice(keys.digest.expose()),
        credentials: Some(site::Credentials::default().into()),
        ..Default::default()
    };
    let mut alternative = None;
    if site.awaits_adoption() {
        let place = match &address {
            Address::OfKit => at_url(&site, &kit.url)?,
            Address::Saved => site.clone(),
            Address::Given(url) => at_url(&site, url)?,
        };
        let location = place.url.parse::<site::Location>()?;
        // The options may be meant for the other sites of a recovery.
        let options = if location.provider().is_some() { options } else { SiteOptions::default() };
        let (of_kit, kit_settings) = from_kit_url(&kit.url)?;
        let is_elsewhere = matches!(address, Address::OfKit) && !site.is_at(&place.url, &place.settings);
        alternative = is_elsewhere.then(|| Remedy::trust_saved_address(&site.name, &site.url));
        request.credentials = Some(options.credentials(&location)?.into());
        request.kit_outdated = !place.is_at(&of_kit.to_string(), &kit_settings);
        request.place = Some(place.into());
    } else if let Address::Given(url) = &address {
        let problem =
            types::text!("site {} has been adopted, so only a move changes its address", Span::site(&site.name));
        return Err(CliError::Advised(problem.remedy(Remedy::move_site(&site.name, url))));
    }
    let mut adopted = client.adopt_site(&request).await;
    if let Err(ClientError::Rejected { failure, .. }) = &mut adopted {
        failure.remedies.extend(alternative);
    }
    adopted?;
    Ok(site.name)
}

/// Returns a saved site at a URL in the form of a kit, with those of its settings that apply there.
///
/// An intruder in the cluster that saved the site may have changed its settings, in order to receive the credentials. So this
/// fails if they could lead its requests to another host than the URL's.
fn at_url(saved: &Site, url: &str) -> Result<Site> {
    let (location, given) = from_kit_url(url)?;
    // Kits name no proxy. With TLS, it cannot read the requests.
    let proxy = saved.settings.proxy.clone().filter(|_| location.provider().is_some() && !given.allow_http);
    if !saved.is_at(&location.to_string(), &given) {
        let SiteSettings { endpoint, region, account, allow_http, ca_certificates, checksum, .. } = given;
        let portable = saved.settings.portable();
        let settings =
            SiteSettings { endpoint, region, account, allow_http, ca_certificates, proxy, checksum, ..portable };
        return Ok(Site { url: location.to_string(), settings: Box::new(settings), ..saved.clone() });
    }
    let has_other_authority = saved.settings.ca_certificates.iter().any(|ca| !given.ca_certificates.contains(ca));
    let detour = match &saved.settings.proxy {
        Some(other) if proxy.is_none() => types::text!("the proxy {}", Span::address(other)),
        _ if has_other_authority => Text::from("a private CA"),
        _ => return Ok(saved.clone()),
    };
    let problem = types::text!("site {} was saved with {}, which its kit lacks", Span::site(&saved.name), detour);
    let trust = Remedy::trust_saved_address(&saved.name, &saved.url);
    Err(CliError::Advised(problem.remedy(trust).with_remedies([Remedy::add_other_site(), Remedy::move_policies()])))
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
    use site::settings::to_kit_url;

    use super::*;

    #[test]
    fn saved_settings_never_lead_away_from_the_address_in_the_kit() {
        let adopted = |saved: &str, kit: &str| {
            let (location, settings) = from_kit_url(saved).unwrap();
            let settings = Box::new(SiteSettings { proxy: Some("http://proxy".to_owned()), ..settings });
            let repository = types::RepositoryId(Seed::from_os().uuid());
            let site = Site::proposed("b".to_owned(), location.to_string(), repository, types::Generation::READ_ONLY);
            let place = at_url(&Site { settings, ..site }, kit).ok()?;
            Some((to_kit_url(&place.url, &place.settings), place.settings.proxy.is_some()))
        };
        let kit = "s3://backups/nas";
        let tuned = "s3://backups/nas?checksum=md5";
        assert_eq!(adopted(tuned, kit), Some((tuned.to_owned(), true)));
        for suffix in ["/other", "?endpoint=https://other", "?account=other", "/other?ca=AAAA"] {
            let saved = format!("{kit}{suffix}");
            assert_eq!(adopted(&saved, kit), Some((kit.to_owned(), true)), "{saved}");
            assert_eq!(adopted(&saved, &saved), Some((saved.clone(), true)));
        }
        assert_eq!(adopted("s3://backups/nas?ca=AAAA", kit), None);
        let plain = "s3://backups/nas?endpoint=http://store";
        assert_eq!(adopted(plain, plain), None);
        assert_eq!(adopted(kit, plain), Some((plain.to_owned(), false)));
    }
}
