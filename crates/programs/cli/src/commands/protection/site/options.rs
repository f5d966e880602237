//! Site options, shared by the command line and `apply` files.

use std::path::PathBuf;

use clap::Args;
use policy::{Period, Timetable};
use serde::Deserialize;
use site::settings::{read_certificates, split_proxy, validate};
use site::{Credentials, Environment, Identity, Location, SiteError};
use types::{Site, SiteSettings};

const ACCESS_HEADING: &str = "Object store access";

/// Everything about a site except its name and URL. An empty string resets an option to its default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SiteOptions {
    /// Use this URL of a compatible or private service [default: AWS_ENDPOINT_URL, or the provider's]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Allow an http:// endpoint
    #[arg(long)]
    pub allow_http: bool,
    /// Use this S3 region [default: AWS_REGION, the profile's, or us-east-1]
    #[arg(long)]
    pub region: Option<String>,
    /// Use this Azure storage account [default: AZURE_STORAGE_ACCOUNT]
    #[arg(long)]
    pub account: Option<String>,
    /// Trust the private CA in this PEM file
    #[arg(long, value_name = "FILE", aliases = ["ca-bundle", "ca-cert"])]
    pub ca_file: Option<PathBuf>,
    /// Connect through this HTTP proxy; a password in the URL is stored as a credential
    #[arg(long, value_name = "URL")]
    pub proxy: Option<String>,
    /// Read an AWS credentials file, a file of AZURE_* variables or a Google service account key [default: the
    /// environment]
    #[arg(long, value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// Use this AWS profile [default: AWS_PROFILE]
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// Use each node's instance role instead of storing credentials
    #[arg(long)]
    pub instance_role: bool,
    /// Store data objects in this class, such as STANDARD_IA, Cool or NEARLINE
    #[arg(long, value_name = "CLASS")]
    pub storage_class: Option<String>,
    /// Send this S3 upload checksum: crc64nvme, sha256, md5 or none [default: crc64nvme]
    #[arg(long, value_name = "KIND")]
    pub checksum: Option<String>,
    /// Run this many uploads per node and job, each holding one object in memory [default: 2]
    #[arg(long, value_name = "N")]
    pub upload_concurrency: Option<u32>,
    /// Limit the whole cluster's backups, journals, prunes and verifications to a rate such as 2MiB/s, or a timetable
    ///
    /// As in rclone: "08:00,1MiB/s 19:00,off Sat-08:00,pause". `off` is no limit, and `pause` stops transfers.
    #[arg(long, value_name = "TIMETABLE")]
    pub bandwidth_limit: Option<String>,
    /// Read the timetable in this time zone, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", alias = "timezone")]
    #[serde(alias = "timezone")]
    pub bandwidth_timezone: Option<String>,
    /// Keep deleted and expired backups restorable for this long; 0s turns that off [default: 7d]
    ///
    /// A shorter period takes effect only when the previous one has passed.
    #[arg(long, value_name = "DURATION")]
    pub soft_delete: Option<Period>,
    /// Label the site with its operator
    #[arg(long)]
    pub organization: Option<String>,
    /// Label the site with its location
    #[arg(long)]
    pub location: Option<String>,
}

/// The [`SiteOptions`] that matter for using a repository without a cluster.
#[derive(Clone, Debug, Default, Args)]
pub struct AccessOptions {
    /// Use this URL of a compatible or private service [default: from the kit]
    #[arg(long, help_heading = ACCESS_HEADING, value_name = "URL")]
    endpoint: Option<String>,
    /// Allow an http:// endpoint
    #[arg(long, help_heading = ACCESS_HEADING)]
    allow_http: bool,
    /// Use this S3 region [default: from the kit]
    #[arg(long, help_heading = ACCESS_HEADING)]
    region: Option<String>,
    /// Use this Azure storage account [default: from the kit]
    #[arg(long, help_heading = ACCESS_HEADING)]
    account: Option<String>,
    /// Trust the private CA in this PEM file [default: from the kit]
    #[arg(long, help_heading = ACCESS_HEADING, value_name = "FILE", aliases = ["ca-bundle", "ca-cert"])]
    ca_file: Option<PathBuf>,
    /// Connect through this HTTP proxy [default: HTTPS_PROXY]
    #[arg(long, help_heading = ACCESS_HEADING, value_name = "URL")]
    proxy: Option<String>,
    /// Read an AWS credentials file, a file of AZURE_* variables or a Google service account key [default: the
    /// environment]; with several kits, give one for all or one for each
    #[arg(long, help_heading = ACCESS_HEADING, value_name = "FILE")]
    credentials_file: Vec<PathBuf>,
    /// Use this AWS profile [default: AWS_PROFILE]
    #[arg(long, help_heading = ACCESS_HEADING, value_name = "NAME")]
    profile: Option<String>,
    /// Send this S3 upload checksum: crc64nvme, sha256, md5 or none [default: from the kit]
    #[arg(long, help_heading = ACCESS_HEADING, value_name = "KIND")]
    checksum: Option<String>,
    /// Read a versioned S3 bucket as it was at this time, ignoring later overwrites and delete markers
    #[arg(long, help_heading = ACCESS_HEADING, value_name = "TIME", value_parser = crate::ui::text::parse_local_time)]
    pub version_at: Option<types::Timestamp>,
}

impl AccessOptions {
    /// Returns the options for one of several kits.
    pub fn for_kit(&self, index: usize) -> Self {
        let file = self.credentials_file.get(index).or(self.credentials_file.last());
        Self { credentials_file: file.into_iter().cloned().collect(), ..self.clone() }
    }
}

impl From<AccessOptions> for SiteOptions {
    fn from(options: AccessOptions) -> Self {
        let AccessOptions { endpoint, allow_http, region, account, ca_file, proxy, profile, checksum, .. } = options;
        let credentials_file = options.credentials_file.into_iter().next();
        let credentials = Self { credentials_file, profile, ..Self::default() };
        Self { endpoint, allow_http, region, account, ca_file, proxy, checksum, ..credentials }
    }
}

/// The part of a site's record that an admin chooses. It holds no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteSpec {
    pub url: String,
    pub organization: String,
    pub location: String,
    pub settings: SiteSettings,
}

impl From<&Site> for SiteSpec {
    fn from(site: &Site) -> Self {
        let Site { url, organization, location, settings, .. } = site.clone();
        Self { url, organization, location, settings: *settings }
    }
}

/// Leading or trailing spaces would make a label count as a separate failure domain.
fn trimmed(label: Option<&str>) -> Option<String> {
    label.map(|label| label.trim().to_owned())
}

/// Rounds up, so that a short period does not turn soft delete off.
fn whole_seconds(period: &Period) -> u64 {
    period.0.as_secs().saturating_add(u64::from(period.0.subsec_nanos() > 0))
}

impl SiteOptions {
    /// Returns the site that these options declare, with defaults from the environment. Reads only local files.
    pub fn resolve(&self, url: &str) -> Result<SiteSpec, SiteError> {
        let url: Location = url.parse()?;
        Ok(SiteSpec {
            url: url.to_string(),
            organization: trimmed(self.organization.as_deref()).unwrap_or_default(),
            location: trimmed(self.location.as_deref()).unwrap_or_default(),
            settings: self.settings(&url, SiteSettings::default())?,
        })
    }

    /// Returns `current` with the given options applied. Ignores the environment.
    pub fn amend(&self, current: SiteSpec) -> Result<SiteSpec, SiteError> {
        let settings = self.overlay(current.settings)?;
        validate(&current.url.parse()?, &settings)?;
        Ok(SiteSpec {
            url: current.url,
            organization: trimmed(self.organization.as_deref()).unwrap_or(current.organization),
            location: trimmed(self.location.as_deref()).unwrap_or(current.location),
            settings,
        })
    }

    /// Returns validated settings from these options, falling back to `base` and then the environment.
    pub fn settings(&self, url: &Location, base: SiteSettings) -> Result<SiteSettings, SiteError> {
        let mut settings = self.overlay(base)?;
        if let Some(provider) = url.provider() {
            settings = self.environment().complete(provider, settings)?;
        }
        validate(url, &settings)?;
        Ok(settings)
    }

    /// Returns whether the options specify a source of credentials.
    pub const fn specifies_credentials(&self) -> bool {
        self.instance_role || self.credentials_file.is_some() || self.profile.is_some()
    }

    /// Loads the credentials that the options specify, or else those in the environment.
    pub fn credentials(&self, url: &Location) -> Result<Credentials, SiteError> {
        let invalid = |message: &str| Err(SiteError::config(message.to_owned()));
        let identity = match url.provider() {
            None if self.specifies_credentials() => return invalid("a file:// site does not use credentials"),
            None => None,
            Some(provider) if !self.instance_role => Some(self.environment().identity(provider)?),
            Some(_) if self.credentials_file.is_none() && self.profile.is_none() => Some(Identity::Ambient),
            Some(_) => return invalid("--instance-role cannot be used with --credentials-file or --profile"),
        };
        Ok(Credentials { identity, ..self.proxy_credentials() })
    }

    /// Returns credentials that contain only the login from `--proxy`.
    pub fn proxy_credentials(&self) -> Credentials {
        Credentials { identity: None, proxy_login: self.proxy.as_deref().map(|proxy| split_proxy(proxy).1) }
    }

    fn environment(&self) -> Environment {
        Environment::new(self.credentials_file.clone(), self.profile.clone())
    }

    fn overlay(&self, base: SiteSettings) -> Result<SiteSettings, SiteError> {
        let over = |given: &Option<String>, base| given.clone().or(base).filter(|value| !value.is_empty());
        let bandwidth_limit = over(&self.bandwidth_limit, base.bandwidth_limit).filter(|limit| limit != "off");
        let bandwidth_timezone = over(&self.bandwidth_timezone, base.bandwidth_timezone);
        Timetable::parse(bandwidth_limit.as_deref(), bandwidth_timezone.as_deref()).map_err(SiteError::config)?;
        Ok(SiteSettings {
            bandwidth_limit,
            bandwidth_timezone,
            endpoint: over(&self.endpoint, base.endpoint),
            region: over(&self.region, base.region),
            account: over(&self.account, base.account),
            allow_http: self.allow_http || base.allow_http,
            ca_certificates: self.ca_file.as_deref().map_or(Ok(base.ca_certificates), read_certificates)?,
            proxy: over(&self.proxy, base.proxy).map(|proxy| split_proxy(&proxy).0),
            storage_class: over(&self.storage_class, base.storage_class),
            checksum: over(&self.checksum, base.checksum).map(|kind| kind.to_lowercase()),
            upload_concurrency: self.upload_concurrency.or(base.upload_concurrency),
            soft_delete_seconds: self.soft_delete.as_ref().map(whole_seconds).or(base.soft_delete_seconds),
        })
    }
}
