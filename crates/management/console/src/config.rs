//! The `[console]` section of a node's configuration.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use axum::http::uri::Authority;
use serde::Deserialize;

/// The console's listener. It uses HTTPS unless it is on a loopback address and has no certificate.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Whether the node serves the console.
    pub enabled: bool,
    /// The address to bind. By default `127.0.0.1:7480`, or a free port if that one is taken.
    pub listen: Option<SocketAddr>,
    /// The `host:port` in login links. By default the bound address, with the node's advertised host for a wildcard.
    pub advertise: Option<String>,
    /// A PEM certificate chain. By default the node generates a self-signed certificate.
    pub certificate: Option<PathBuf>,
    /// The certificate's PEM private key.
    pub key: Option<PathBuf>,
}

impl Default for Config {
    fn default() -> Self {
        Self { enabled: true, listen: None, advertise: None, certificate: None, key: None }
    }
}

impl Config {
    pub(crate) const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7480);

    /// Validates the values.
    ///
    /// # Errors
    /// The first invalid key, and the reason.
    pub fn check(&self) -> Result<(), (&'static str, &'static str)> {
        let is_address = |text: &str| !text.contains('@') && text.parse::<Authority>().is_ok();
        match (&self.certificate, &self.key) {
            _ if !self.advertise.as_deref().is_none_or(is_address) => Err(("console.advertise", "must be host:port")),
            (Some(_), None) => Err(("console.key", "is required with console.certificate")),
            (None, Some(_)) => Err(("console.certificate", "is required with console.key")),
            _ => Ok(()),
        }
    }

    /// Resolves relative paths against `dir`.
    pub fn resolve_paths(&mut self, dir: &Path) {
        self.certificate.iter_mut().chain(&mut self.key).for_each(|path| *path = dir.join(&*path));
    }
}
