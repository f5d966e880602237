//! How to reach and use an object store.

use serde::{Deserialize, Serialize};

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
    /// The S3 upload checksum: `crc64nvme`, `sha256` or `none`.
    pub checksum: Option<String>,
    /// Uploads in flight per node and job.
    pub upload_concurrency: Option<u32>,
}
