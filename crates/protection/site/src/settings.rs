//! Validation of [`SiteSettings`], and their form in a recovery kit.

use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use runtime::{Files, error_chain};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use types::problem::{Remedy, Span, Text};
use types::{SiteSettings, text};
use url::Url;

use crate::location::is_word;
use crate::{Location, Provider, Result, SiteError};

/// Certificates go into the site's record and the kit, which are no place for a system bundle.
const CA_CERTIFICATES_MAX: usize = 8;
/// Each upload holds an object in memory.
const UPLOAD_CONCURRENCY_MAX: u32 = 64;
/// Nobody can shorten the period, so a typing error must not keep data for ever.
const SOFT_DELETE_MAX: Duration = Duration::from_hours(365 * 24);

/// Checks that the settings are well-formed and apply to the location.
///
/// # Errors
/// [`SiteError::Config`] names the option.
pub fn validate(location: &Location, settings: &SiteSettings) -> Result<()> {
    let require = |holds: bool, message: Text| if holds { Ok(()) } else { Err(SiteError::config(message)) };
    require(settings.soft_delete() <= SOFT_DELETE_MAX, text!("{} must be at most 365d", Span::setting("soft-delete")))?;
    require(
        settings.upload_concurrency.is_none_or(|uploads| (1..=UPLOAD_CONCURRENCY_MAX).contains(&uploads)),
        text!("{} must be between 1 and {}", Span::setting("upload-concurrency"), UPLOAD_CONCURRENCY_MAX),
    )?;
    let Some(provider) = location.provider() else {
        let plain = settings.portable();
        return require(
            *settings == plain,
            text!("object store options such as {} do not apply to a file:// site", Span::setting("endpoint")),
        );
    };
    for (option, value, applies) in [
        ("region", &settings.region, provider == Provider::S3),
        ("checksum", &settings.checksum, provider == Provider::S3),
        ("account", &settings.account, provider == Provider::Azure),
        ("storage-class", &settings.storage_class, true),
    ] {
        let Some(value) = value else { continue };
        require(applies, text!("{} does not apply to {}", Span::setting(option), Span::address(location)))?;
        require(is_word(value), text!("{} is not a valid {}", format!("{value:?}"), Span::setting(option)))?;
    }
    if let Some(endpoint) = &settings.endpoint
        && http_url(Span::setting("endpoint"), endpoint)?.scheme() != "https"
        && !settings.allow_http
    {
        let text = text!(
            "endpoint {} is not encrypted, so others on the network could see the credentials: \
             use https://",
            Span::address(endpoint)
        );
        return Err(SiteError::config(text.remedy(Remedy::allow_http())));
    }
    if let Some(proxy) = &settings.proxy {
        http_url(Span::setting("proxy"), proxy)?;
    }
    require(
        provider != Provider::Azure || settings.account.is_some(),
        text!("an az:// site needs a storage {}: give it, or set AZURE_STORAGE_ACCOUNT", Span::setting("account")),
    )?;
    require(
        matches!(settings.checksum.as_deref(), None | Some("crc64nvme" | "sha256" | "md5" | "none")),
        text!("{} must be crc64nvme, sha256, md5 or none", Span::setting("checksum")),
    )?;
    let class = settings.storage_class.as_deref().unwrap_or_default().to_uppercase();
    require(
        !matches!((provider, &*class), (Provider::S3, "GLACIER" | "DEEP_ARCHIVE") | (Provider::Azure, "ARCHIVE")),
        text!(
            "{} {} is offline, but a backup reads the footers of its objects: choose an online \
             class, and archive objects/ with a lifecycle rule",
            Span::setting("storage-class"),
            Span::value(&class)
        ),
    )
}

/// Parses a base URL. The error does not echo it, since it may hold a password.
pub(crate) fn http_url(what: Span, text: &str) -> Result<Url> {
    let is_plain = !text.contains(['@', '?', '#', '&']) && text.contains("://") && text.parse::<http::Uri>().is_ok();
    let url = Url::parse(text).ok().filter(|url| is_plain && matches!(url.scheme(), "http" | "https"));
    url.ok_or_else(|| SiteError::config(text!("{} must be http(s)://host[:port], without credentials or query", what)))
}

/// Splits a proxy URL into the part that may be shown and its `user:password@`, which is empty if there is none.
pub fn split_proxy(url: &str) -> (String, String) {
    let Some((scheme, rest)) = url.split_once("://") else { return (url.to_owned(), String::new()) };
    let (login, host) = rest.split_at(rest.rfind('@').map_or(0, |at| at + 1));
    (format!("{scheme}://{host}"), login.to_owned())
}

/// Reads [`SiteSettings::ca_certificates`] from a PEM file, leaving out any private key in it.
///
/// # Errors
/// [`SiteError::Config`]: the file is unreadable, or does not hold one to eight certificates.
pub fn read_certificates(path: &Path) -> Result<Vec<String>> {
    let pem = Files::real().read(path).map_err(|error| SiteError::config(error_chain(&error)))?;
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().unwrap_or_default();
    if !(1..=CA_CERTIFICATES_MAX).contains(&certificates.len()) {
        return Err(SiteError::config(format!("{path:?} must hold 1 to {CA_CERTIFICATES_MAX} PEM certificates")));
    }
    Ok(certificates.iter().map(|der| BASE64_STANDARD.encode(der)).collect())
}

/// The URL in a recovery kit: the site's, with what its requests need as a query, such as
/// `s3://bucket/prefix?endpoint=https://host&region=eu`. Valid settings need no escaping. The proxy is left out,
/// because it belongs to the cluster's network.
pub fn to_kit_url(url: &str, settings: &SiteSettings) -> String {
    let SiteSettings { endpoint, region, account, checksum, .. } = settings;
    let named = [("endpoint", endpoint), ("region", region), ("account", account), ("checksum", checksum)];
    let named = named.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value.as_ref()?)));
    let query: Vec<_> = named.chain(settings.ca_certificates.iter().map(|ca| format!("ca={ca}"))).collect();
    if query.is_empty() { url.to_owned() } else { format!("{url}?{}", query.join("&")) }
}

/// The inverse of [`to_kit_url`].
pub fn from_kit_url(url: &str) -> Result<(Location, SiteSettings)> {
    let (url, query) = url.split_once('?').filter(|_| !url.starts_with("file:")).unwrap_or((url, ""));
    let mut settings = SiteSettings::default();
    let unknown = || SiteError::config("a repository URL takes only endpoint, region, account, checksum and ca");
    for parameter in query.split_terminator('&') {
        match parameter.split_once('=') {
            Some(("endpoint", value)) => settings.endpoint = Some(value.to_owned()),
            Some(("region", value)) => settings.region = Some(value.to_owned()),
            Some(("account", value)) => settings.account = Some(value.to_owned()),
            Some(("checksum", value)) => settings.checksum = Some(value.to_owned()),
            Some(("ca", value)) => settings.ca_certificates.push(value.to_owned()),
            _ => return Err(unknown()),
        }
    }
    settings.allow_http = settings.endpoint.as_ref().is_some_and(|url| url.to_lowercase().starts_with("http:"));
    Ok((url.parse()?, settings))
}
