//! Opens sites with the credentials in this node's keystore, and deletes credentials that are no longer used.
//!
//! Each version of a site's credentials is immutable and has a random ID. It is stored on the nodes first, and takes
//! effect when Raft commits that ID, so a failed rotation leaves the previous version in force.

use std::collections::BTreeMap;
use std::time::Duration;

use auth::Keystore;
use runtime::blocking;
use site::{Config, Credentials, Site, SiteError};
use tokio::time::Instant;

use crate::{ClusterError, ReplicatedState};

/// How long credentials may wait for their commit; far longer than a request lives.
const UNCOMMITTED_GRACE: Duration = Duration::from_mins(30);

/// Opens a site that follows later updates of its record. Blocks.
///
/// # Errors
/// The URL or the settings are invalid, or this node lacks the credentials.
pub fn open_site(state: &ReplicatedState, keystore: &Keystore, record: &types::Site) -> Result<Site, SiteError> {
    let state = state.clone();
    let keystore = keystore.clone();
    let opened = record.clone();
    let site = Site::connect(&record.url.parse()?, move || {
        let current = state.consensus.local_view().ok().and_then(|view| view.site(opened.id).ok());
        let record = current.unwrap_or_else(|| opened.clone());
        Ok(Config { credentials: site_credentials(&keystore, &record)?, settings: *record.settings })
    })?;
    Ok(if record.is_read_only() { site.read_only() } else { site })
}

/// Returns the current credentials of a site. Blocks.
///
/// # Errors
/// This node has not received them.
pub fn site_credentials(keystore: &Keystore, record: &types::Site) -> Result<Credentials, SiteError> {
    let Some(id) = record.credentials else { return Ok(Credentials::default()) };
    stored(keystore, id).ok_or_else(|| SiteError::NoCredentials {
        site: record.url.clone(),
        advice: format!(
            "this node has not received them; if that persists, run `holdfast site update {}`",
            record.name
        ),
    })
}

/// Reads credentials. A damaged file counts as missing, so that it is fetched again. Blocks.
pub fn stored(keystore: &Keystore, id: u64) -> Option<Credentials> {
    let read = keystore.site_credentials(id).inspect_err(|error| tracing::warn!(%error, "cannot read credentials"));
    let json = read.ok()?.filter(|json| !json.expose().is_empty())?;
    Credentials::decode(json.expose().as_bytes()).ok()
}

/// Deletes credentials that were replaced, whose site was removed, or that were never committed.
#[derive(Default)]
pub struct Sweeper {
    /// When each version may be deleted, if no site refers to it.
    expiry: BTreeMap<u64, Instant>,
}

impl Sweeper {
    pub async fn sweep(
        &mut self,
        state: &ReplicatedState,
        keystore: &Keystore,
        now: Instant,
    ) -> Result<(), ClusterError> {
        let is_used = |sites: &[types::Site], id| sites.iter().any(|site| site.credentials == Some(id));
        let view = state.consensus.local_view()?;
        let store = keystore.clone();
        let (sites, ids) =
            blocking(move || Ok::<_, ClusterError>((view.sites()?, store.site_credential_ids()?))).await?;
        for id in ids {
            let expiry = self.expiry.entry(id).or_insert(now + UNCOMMITTED_GRACE);
            if is_used(&sites, id) {
                *expiry = now;
            } else if *expiry <= now && !is_used(&state.read(|view| view.sites()).await?, id) {
                // The linearizable read rules out that this node merely lags.
                let keystore = keystore.clone();
                blocking(move || keystore.remove_site_credentials(id)).await?;
                self.expiry.remove(&id);
            }
        }
        Ok(())
    }
}
