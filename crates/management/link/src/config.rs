//! The `[share]` table of a node's configuration, and the record that stands in for it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use types::{Network, Record};
use url::Url;
use web::Admission;

/// The region of an address that is in none of the configured networks.
const UNKNOWN_REGION: &str = "unknown";
const REGION_LENGTH_MAX: usize = 64;

/// The listener for share links.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The TCP address to bind.
    pub listen: SocketAddr,
    /// The scheme, host and port at which visitors reach the listener, such as that of a proxy.
    url: Option<String>,
    /// A PEM file with the TLS certificate chain. Without it the listener speaks plain HTTP.
    pub(crate) certificate: Option<PathBuf>,
    /// A PEM file with the certificate's private key.
    pub(crate) key: Option<PathBuf>,
    /// The proxies whose `X-Forwarded-For` header is believed.
    #[serde(default)]
    trusted_proxies: Vec<Network>,
    /// The networks of each region.
    #[serde(default)]
    regions: BTreeMap<String, Vec<Network>>,
}

/// The record with which an admin has turned links on, for the nodes that have no `[share]` table.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ListenerSetting {
    /// The TCP port.
    pub port: u16,
}

impl Record for ListenerSetting {
    const KIND: &'static str = "link listener";
}

impl ListenerSetting {
    /// The name of the only record.
    pub const NAME: &str = "default";
}

impl Config {
    /// Returns the settings of a listener that has no table. It trusts no proxy.
    pub(crate) const fn of_address(listen: SocketAddr) -> Self {
        Self { listen, url: None, certificate: None, key: None, trusted_proxies: Vec::new(), regions: BTreeMap::new() }
    }

    /// Validates the values.
    ///
    /// # Errors
    /// Returns the first invalid key, and the reason.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        if self.listen.port() == 0 {
            return Err(("share.listen", "the port must not be 0".to_owned()));
        }
        if let Some(url) = self.url.as_ref().filter(|url| origin(url).is_none()) {
            return Err(("share.url", format!("{url:?} is not an http or https URL without a path")));
        }
        if self.certificate.is_some() != self.key.is_some() {
            return Err(("share.key", "set both share.certificate and share.key, or neither".to_owned()));
        }
        let is_valid = |name: &str| (1..=REGION_LENGTH_MAX).contains(&name.len()) && !name.contains(char::is_control);
        match self.regions.keys().find(|name| !is_valid(name)) {
            Some(name) => Err(("share.regions", format!("{name:?} is not 1 to {REGION_LENGTH_MAX} bytes of text"))),
            None => Ok(()),
        }
    }

    /// Resolves relative paths against `dir`.
    pub fn resolve_paths(&mut self, dir: &Path) {
        self.certificate.iter_mut().chain(&mut self.key).for_each(|path| *path = dir.join(&*path));
    }

    /// Returns what links begin with. `host` stands in for a wildcard address, if no URL is configured.
    pub fn public_url(&self, host: &str) -> String {
        let scheme = if self.certificate.is_some() { "https" } else { "http" };
        self.url.as_deref().and_then(origin).unwrap_or_else(|| match self.listen.ip().is_unspecified() {
            true => format!("{scheme}://{host}:{}", self.listen.port()),
            false => format!("{scheme}://{}", self.listen),
        })
    }

    /// Limits the connections of each visitor. A proxy carries those of many, and must limit them itself.
    pub(crate) fn admission(&self, peer: IpAddr) -> Admission {
        if self.is_proxy(peer) { Admission::Unlimited } else { Admission::unless_loopback(peer) }
    }

    fn is_proxy(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|proxy| proxy.contains(address))
    }

    /// Returns the visitor's address, or `None` if a proxy has given a malformed one.
    ///
    /// `forwarded` lists the addresses in `X-Forwarded-For`, last first. Each is believed only if a trusted proxy added it.
    pub(crate) fn visitor<'a>(&self, peer: IpAddr, mut forwarded: impl Iterator<Item = &'a str>) -> Option<IpAddr> {
        let mut visitor = peer;
        while self.is_proxy(visitor)
            && let Some(address) = forwarded.next()
        {
            visitor = address.trim().parse().ok()?;
        }
        Some(visitor)
    }

    /// Returns the region of the longest prefix that matches a visitor's address.
    pub(crate) fn region(&self, visitor: Option<IpAddr>) -> &str {
        let Some(visitor) = visitor else { return UNKNOWN_REGION };
        let networks = self.regions.iter().flat_map(|(name, networks)| networks.iter().map(move |one| (name, one)));
        let matches = networks.filter(|(_, network)| network.contains(visitor));
        matches.max_by_key(|(_, network)| network.prefix_length()).map_or(UNKNOWN_REGION, |(name, _)| name.as_str())
    }
}

/// Returns the normal form of a URL that has only an `http` or `https` scheme, a host and a port.
fn origin(text: &str) -> Option<String> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    let origin = url.origin().ascii_serialization();
    (url.as_str().strip_suffix('/') == Some(origin.as_str())).then_some(origin)
}
