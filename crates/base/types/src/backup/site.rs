//! Sites: backup destinations.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{CommitReference, Epoch, Fence, Generation, JobId, Maintenance, RepositoryId, SiteId, Timestamp};

/// A backup destination and the repository stored there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// The site ID.
    pub id: SiteId,
    /// The name, unique in the cluster.
    pub name: String,
    /// An `s3://`, `az://`, `gs://` or `file://` URL.
    pub url: String,
    /// How to reach and use the store.
    pub settings: Box<SiteSettings>,
    /// The random ID of its current credentials in the keystores; `None` for a directory.
    pub credentials: Option<u64>,
    /// The organization that operates it.
    pub organization: String,
    /// Its physical location.
    pub location: String,
    /// The repository at the site.
    pub repository: RepositoryId,
    /// The generation under which this cluster owns the repository.
    pub generation: Generation,
    /// The public half of the repository's data key (X25519).
    pub data_key_public: [u8; 32],
    /// BLAKE3 of the metadata and digest keys, against which a node verifies its keystore.
    pub keys_fingerprint: [u8; 32],
    /// Counters and the newest commit.
    pub state: SiteState,
}

impl Site {
    /// Returns whether this URL and these settings name the store and the prefix of the site, by whichever route.
    pub fn is_at(&self, url: &str, settings: &SiteSettings) -> bool {
        self.url == url && self.settings.endpoint == settings.endpoint && self.settings.account == settings.account
    }

    /// Returns whether the site comes from a recovery rehearsal, which must never write to it
    /// (docs/protocols/protection-repository.md#repository-owner).
    pub fn is_read_only(&self) -> bool {
        self.generation == Generation::READ_ONLY
    }

    /// Returns whether a recovered cluster knows the site only from its saved configuration, and lacks its keys.
    pub fn awaits_adoption(&self) -> bool {
        self.is_read_only() && !self.state.kit_exported
    }

    /// Returns a site to be registered. The state machine assigns its ID and state.
    pub fn proposed(name: String, url: String, repository: RepositoryId, generation: Generation) -> Self {
        Self {
            id: SiteId(0),
            name,
            url,
            settings: Box::default(),
            credentials: None,
            organization: String::new(),
            location: String::new(),
            repository,
            generation,
            data_key_public: [0; 32],
            keys_fingerprint: [0; 32],
            state: SiteState::default(),
        }
    }
}

/// The part of a site's record that jobs update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteState {
    /// The last epoch assigned to a job.
    pub epoch: Epoch,
    /// The last fencing token issued.
    pub fence: Fence,
    /// The newest commit that is known to be in the repository.
    pub head: Option<CommitReference>,
    /// The job whose commit is prepared but not yet confirmed. A prepared commit is never abandoned
    /// (docs/protocols/protection-repository.md#commit-protocol).
    pub pending: Option<JobId>,
    /// Whether the recovery kit has been exported. No backup may start until it has
    /// (docs/protocols/protection-repository.md#write-only-nodes).
    pub kit_exported: bool,
    /// The maintenance lock, while a node holds it. Not sent to clients.
    pub maintenance: Option<Box<Maintenance>>,
    /// When the last prune ended or, before the first, when the first backup did; in state time. Not sent to clients.
    pub pruned: Option<Timestamp>,
    /// The revision of the last update of the site's settings. An update must quote it.
    #[serde(default)]
    pub modified: crate::Revision,
    /// The revision that last changed the URL, endpoint, account or proxy, and so perhaps the store. Not sent to clients.
    #[serde(default)]
    pub rerouted: crate::Revision,
    /// The generation that began with the last move of the site. Earlier ones wrote to another place. For a site that a
    /// recovery has added, it is the last generation that is known to have written to its address. Not sent to clients.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub arrival: Generation,
    /// Whether the address has changed since the recovery kit was last exported.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub kit_outdated: bool,
}

impl SiteState {
    /// Returns whether the job with this epoch must wait for the maintenance lock to be released
    /// (docs/protocols/protection-repository.md#mark-and-sweep).
    pub fn is_queued(&self, epoch: Epoch) -> bool {
        self.maintenance.as_ref().is_some_and(|lock| epoch > lock.epoch)
    }

    /// Returns whether a job or the holder of the maintenance lock has prepared a commit that is not yet confirmed.
    pub fn has_pending_commit(&self) -> bool {
        self.pending.is_some() || self.maintenance.as_ref().is_some_and(|lock| lock.ticket.is_some())
    }
}

/// The settings of a site besides its URL; `None` selects the default. They hold no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteSettings {
    /// The base URL of the service, without the bucket.
    pub endpoint: Option<String>,
    /// The S3 region.
    pub region: Option<String>,
    /// The Azure storage account.
    pub account: Option<String>,
    /// Whether the endpoint may be plain HTTP.
    pub allow_http: bool,
    /// Certificates to trust besides the system's, each as DER in base64.
    pub ca_certificates: Vec<String>,
    /// The URL of an HTTP proxy, without user name and password.
    pub proxy: Option<String>,
    /// The storage class of data objects, as the provider spells it.
    pub storage_class: Option<String>,
    /// The S3 upload checksum: `crc64nvme`, `sha256`, `md5` or `none`.
    pub checksum: Option<String>,
    /// Uploads in flight per node and job.
    pub upload_concurrency: Option<u32>,
    /// For how long deleted backups stay restorable.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub soft_delete_seconds: Option<u64>,
    /// The bandwidth limit of the whole cluster: a rate or a timetable.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub bandwidth_limit: Option<String>,
    /// The IANA time zone of that timetable; UTC by default.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub bandwidth_timezone: Option<String>,
}

impl SiteSettings {
    /// Returns only the settings that apply to every kind of store.
    #[must_use]
    pub fn portable(&self) -> Self {
        let Self { upload_concurrency, soft_delete_seconds, bandwidth_limit, bandwidth_timezone, .. } = self.clone();
        Self { upload_concurrency, soft_delete_seconds, bandwidth_limit, bandwidth_timezone, ..Self::default() }
    }

    /// Returns whether requests with these settings may reach another store than with `former`.
    pub fn reroutes(&self, former: &Self) -> bool {
        self.endpoint != former.endpoint || self.account != former.account || self.proxy != former.proxy
    }

    /// Returns the configured soft-delete period. The repository keeps to a longer one until that has passed.
    pub fn soft_delete(&self) -> Duration {
        self.soft_delete_seconds.map_or(Duration::from_hours(7 * 24), Duration::from_secs)
    }
}
