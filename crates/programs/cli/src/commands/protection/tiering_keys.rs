//! Grants the nodes the keys of the objects that tiering needs. The site's private key stays in this process
//! (docs/protocols/protection-backups.md#tiering-keys).

use std::path::{Path, PathBuf};

use clap::Args;
use client::{Client, FilePath, LastLink};
use futures::TryStreamExt as _;
use repo::{PrivateKey, SlotKey, Unlock};
use runtime::Seed;
use types::{Lin, PolicySpec, Site, SiteId, SnapshotId};
use wire::v1;

use crate::commands::recovery::repo::kit::{key_objects, open_registered};
use crate::commands::recovery::repo::open::read_kit;
use crate::ui::passphrase::{PassphraseSource, Prompt};
use crate::ui::{Format, notify, warn_of};
use crate::{CliError, Result};

/// Keys granted with one request.
const BATCH: usize = 512;

/// The blocks whose keys are needed.
pub struct Needed {
    pub roots: Vec<Lin>,
    pub snapshot: Option<SnapshotId>,
    /// Whether blocks that have replicas are ignored. The root directory then stands for all tiered blocks.
    pub tiered_only: bool,
}

impl Needed {
    /// Selects all tiered blocks.
    pub fn tiered() -> Self {
        Self { roots: vec![Lin::ROOT], snapshot: None, tiered_only: true }
    }
}

/// Options that unlock a site's private key, if the nodes lack keys.
#[derive(Clone, Debug, Default, Args)]
pub struct TieringKeyOptions {
    /// For tiering, take the site's key from this recovery kit instead of using the passphrase (repeatable)
    #[arg(long, value_name = "FILE")]
    pub kit: Vec<PathBuf>,
    #[command(flatten)]
    pub passphrase: PassphraseSource,
}

impl TieringKeyOptions {
    /// Grants the keys of what is backed up of a policy's files, if it tiers. Its later backups grant their own.
    pub async fn grant_for(&self, spec: &PolicySpec, client: &Client, format: Format) -> Result<()> {
        if !spec.tiers() {
            return Ok(());
        }
        let mut roots = Vec::new();
        for path in &spec.definition.paths {
            // The policy may outlive one of its roots.
            let found = client.resolve(&FilePath::new(path.clone())?, LastLink::Follow, None).await;
            roots.extend(found.ok().map(|found| found.lin));
        }
        self.grant(&spec.sites, &Needed { roots, snapshot: None, tiered_only: false }, client, format).await
    }

    /// Returns the sites that the given kits are for.
    pub async fn sites_of_kits(&self, client: &Client) -> Result<Vec<SiteId>> {
        let kits = self.kit.iter().map(|file| read_kit(file)).collect::<Result<Vec<_>, _>>()?;
        let mut sites = client.sites().await?;
        sites.retain(|site| kits.iter().any(|kit| kit.repository == site.repository));
        Ok(sites.iter().map(|site| site.id).collect())
    }

    /// Grants the keys that are missing at `sites`. One site is enough, so failing to unlock another is only a warning.
    /// So is a site that cannot be read, which the job or policy reports if it matters.
    pub async fn grant(&self, sites: &[SiteId], needed: &Needed, client: &Client, format: Format) -> Result<()> {
        let mut has_any = false;
        let mut failures = Vec::new();
        for site in client.sites().await?.iter().filter(|site| sites.contains(&site.id)) {
            let request = v1::PrepareTieringKeyRequest { site: site.id.0, replace: false };
            let public = client.prepare_tiering_key(request).await?.public_key;
            let public = public.as_ref().try_into().map_err(|_| malformed())?;
            let missing = Box::pin(missing_keys(site, needed, client)).await.unwrap_or_else(|error| {
                warn_of(format, error.explain());
                Vec::new()
            });
            if missing.is_empty() {
                has_any = true;
                continue;
            }
            match Box::pin(self.unlock(site, client, format)).await {
                Ok(private) => {
                    send(site, &missing, &private, &public, client, format).await?;
                    has_any = true;
                }
                Err(error) => {
                    let path = format!("tiering needs the passphrase or the --kit of site {}", site.name);
                    failures.push(CliError::At { path, source: error.into() });
                }
            }
        }
        let fatal = if has_any { None } else { failures.pop() };
        failures.iter().for_each(|failure| warn_of(format, failure.explain()));
        fatal.map_or(Ok(()), Err)
    }

    async fn unlock(&self, site: &Site, client: &Client, format: Format) -> Result<PrivateKey> {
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
        inform(format, &format!("unlocking the key of site {} for tiering", site.name));
        let unlock = Unlock::Passphrase(self.passphrase.read(Prompt::Once).await?);
        let repository = open_registered(site, &objects, unlock).await?;
        let missing = || CliError::usage("the repository was opened without its private key");
        repository.private_key().cloned().ok_or_else(missing)
    }
}

/// Grants the keys that the nodes lack for the data that is tiered to a site, as after a revert to before a prune. A failure is
/// only a warning, because verification reports what remains unreadable.
pub async fn grant_for_tiered_data(site: SiteId, kit: &Path, client: &Client, format: Format) {
    let grant = async {
        let sites = client.tiering_status().await?.sites;
        if !sites.iter().any(|status| status.site == site.0 && status.has_tiering_key) {
            return Ok(());
        }
        let keys = TieringKeyOptions { kit: vec![kit.to_owned()], ..TieringKeyOptions::default() };
        keys.grant(&[site], &Needed::tiered(), client, format).await
    };
    let granted: Result<()> = Box::pin(grant).await;
    if let Err(error) = granted {
        warn_of(format, error.warning("the nodes may lack keys of tiered data"));
    }
}

async fn missing_keys(site: &Site, needed: &Needed, client: &Client) -> Result<Vec<SlotKey>> {
    let request = v1::ListMissingKeysRequest {
        site: site.id.0,
        lins: needed.roots.iter().map(|lin| lin.0).collect(),
        snapshot: needed.snapshot.map(SnapshotId::get),
        tiered_only: needed.tiered_only,
    };
    let keys = client.missing_keys(request).await?.try_concat().await?;
    keys.iter().map(|key| SlotKey::decode(key).ok_or_else(malformed)).collect()
}

async fn send(
    site: &Site,
    missing: &[SlotKey],
    private: &PrivateKey,
    public: &[u8; 32],
    client: &Client,
    format: Format,
) -> Result<()> {
    let seed = Seed::from_os();
    for batch in missing.chunks(BATCH) {
        let mut keys = Vec::new();
        for key in batch {
            match key.rewrap(site.repository, private, public, &seed) {
                Ok(key) => keys.push(key.encode().into()),
                Err(error) => warn_of(format, error.explain()),
            }
        }
        client.grant_keys(v1::GrantKeysRequest { site: site.id.0, keys }).await?;
    }
    let objects = crate::ui::text::plural(missing.len() as u64, "more object");
    inform(format, &format!("the nodes can now read {objects} at site {}", site.name));
    Ok(())
}

fn malformed() -> CliError {
    CliError::usage("the node sent a malformed key: use the release of `holdfast` that it runs")
}

/// Prints a note for people; scripts find the grant in `holdfast audit`.
fn inform(format: Format, note: &str) {
    if format == Format::Text {
        notify(format, &note);
    }
}
