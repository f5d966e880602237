//! Keeps the cluster's secrets beside each copy of the metadata, sealed to the key of each site
//! (docs/protocols/storage-cluster.md#import).
//!
//! Data disks leave the building, so no secret reaches one unsealed. They can also be edited, so the sealed text includes the sites'
//! addresses: an import gives a site its credentials only at the address for which they were meant.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use auth::Keystore;
use backup::Keys as _;
use backup::sites::Secrets;
use blockstore::volumes::Volumes;
use cluster::{ClusterError, ReplicatedState};
use control::Task;
use repo::{RecoveryKit, SealedSecrets};
use runtime::{Clock, Files, blocking};
use serde::{Deserialize, Serialize};
use types::{ClusterId, RepositoryId, Site, VolumeId};
use zeroize::{Zeroize as _, Zeroizing};

use crate::daemon::{Member, Platform};

const FILE_NAME: &str = "keystore.sealed";
const INTERVAL: Duration = Duration::from_secs(1);

/// The content of the file, in TOML.
#[derive(Default, Serialize, Deserialize)]
pub struct SealedKeystore {
    /// The same [`Contents`] for each repository.
    sealed: BTreeMap<String, SealedSecrets>,
}

/// What is sealed, in TOML.
#[derive(Serialize, Deserialize)]
pub struct Contents {
    pub cluster: ClusterId,
    /// The address of each site, by the ID of its repository.
    addresses: BTreeMap<String, String>,
    /// The text of each file of the keystore, by name.
    pub files: BTreeMap<String, String>,
}

impl Drop for Contents {
    fn drop(&mut self) {
        self.files.values_mut().for_each(String::zeroize);
    }
}

impl Contents {
    /// Returns whether the secrets were meant for a site at its present address.
    pub fn knows(&self, site: &Site) -> bool {
        self.addresses.get(&site.repository.to_string()) == Some(&address(site))
    }
}

fn address(site: &Site) -> String {
    let url = site::settings::to_kit_url(&site.url, &site.settings);
    site.settings.proxy.as_ref().map_or_else(|| url.clone(), |proxy| format!("{url} through {proxy}"))
}

impl SealedKeystore {
    /// Reads the file in the directory of a copy. One that is missing or damaged is empty. Blocks.
    pub fn read(files: &Files, dir: &Path) -> Self {
        let bytes = files.read(&dir.join(FILE_NAME)).unwrap_or_default();
        toml::from_str(&String::from_utf8_lossy(&bytes)).unwrap_or_default()
    }

    /// Returns whether it is sealed to the key of this repository.
    pub fn is_sealed_to(&self, repository: RepositoryId) -> bool {
        self.sealed.contains_key(&repository.to_string())
    }

    /// Returns the secrets, if the kit opens them.
    pub fn open(&self, kit: &RecoveryKit) -> Option<Contents> {
        let plain = self.sealed.get(&kit.repository.to_string())?.open(kit.repository, &kit.private)?;
        toml::from_str(str::from_utf8(&plain).ok()?).ok()
    }
}

/// The task that writes the file again after each change of the keystore or the sites.
pub struct KeystoreSealer {
    sealer: Arc<Sealer>,
    state: ReplicatedState,
    volumes: Arc<Volumes>,
    /// The generation of the keystore and the addresses of the sites at the last look.
    seen: Option<(u64, Vec<String>)>,
    /// The volumes that have what was seen.
    written: BTreeSet<VolumeId>,
    /// The text that was sealed last.
    plain: Zeroizing<String>,
}

struct Sealer {
    cluster: ClusterId,
    keystore: Keystore,
    secrets: Arc<Secrets>,
    platform: Platform,
}

impl Sealer {
    /// Returns the text to seal. Blocks.
    fn plain(&self, sites: &[Site]) -> Result<Zeroizing<String>, ClusterError> {
        let addresses = sites.iter().map(|site| (site.repository.to_string(), address(site))).collect();
        let files = self.keystore.shared_files()?.into_iter().map(|(name, text)| (name, text.expose().to_owned()));
        let contents = Contents { cluster: self.cluster, addresses, files: files.collect() };
        Ok(Zeroizing::new(toml::to_string(&contents).expect("the fields are representable in TOML")))
    }

    /// Durably replaces the file in `dir`. Blocks.
    fn write(&self, dir: &Path, sites: &[Site], plain: &str) -> Result<(), ClusterError> {
        let Platform { files, seed, .. } = &self.platform;
        let seal = |site: &Site| {
            let keys = self.secrets.writer_keys(site.repository)?;
            Some((site.repository.to_string(), SealedSecrets::seal(site.repository, &keys, plain.as_bytes(), seed)?))
        };
        let file = SealedKeystore { sealed: sites.iter().filter_map(seal).collect() };
        if sites.is_empty() {
            files.remove_if_exists(&dir.join(FILE_NAME))?;
        } else if !file.sealed.is_empty() {
            let text = toml::to_string(&file).expect("the fields are representable in TOML");
            files.write_atomic(&dir.join(FILE_NAME), text.as_bytes(), 0o600)?;
        }
        Ok(())
    }
}

impl KeystoreSealer {
    pub fn new(member: &Member) -> Self {
        let sealer = Arc::new(Sealer {
            cluster: member.identity.cluster,
            keystore: member.keystore.clone(),
            secrets: Arc::clone(&member.secrets),
            platform: member.platform.clone(),
        });
        let (state, volumes) = (member.state.clone(), Arc::clone(&member.volumes));
        Self { sealer, state, volumes, seen: None, written: BTreeSet::new(), plain: Zeroizing::default() }
    }
}

impl Task for KeystoreSealer {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        let mut copies = self.state.consensus.copies();
        copies.retain(|_, status| status.lag().is_some());
        self.written.retain(|volume| copies.contains_key(volume));
        if copies.is_empty() {
            return Ok(INTERVAL);
        }
        let sites = Arc::new(self.state.read_local(|view| view.sites()).await?);
        let seen = Some((blocking(Keystore::generation).await, sites.iter().map(address).collect()));
        if seen != self.seen {
            let (sealer, sites) = (Arc::clone(&self.sealer), Arc::clone(&sites));
            let plain = blocking(move || sealer.plain(&sites)).await?;
            if plain != self.plain {
                self.written.clear();
            }
            (self.seen, self.plain) = (seen, plain);
        }
        for volume in copies.into_keys() {
            // A failing disk has alerts of its own.
            if !self.written.contains(&volume)
                && let Ok(place) = self.volumes.metadata_place(volume).await
            {
                let (sealer, sites, plain) = (Arc::clone(&self.sealer), Arc::clone(&sites), self.plain.clone());
                blocking(move || sealer.write(&place.dir, &sites, &plain)).await?;
                self.written.insert(volume);
            }
        }
        Ok(INTERVAL)
    }
}
