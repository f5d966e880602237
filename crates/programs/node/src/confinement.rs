//! What a remote admin may make the nodes access (docs/protocols/programs.md#confinement).
//!
//! The node that receives a request checks the directories and addresses that it names. An admin on the node's socket could access
//! them without the node, and is not confined. Host names are checked whenever they are resolved, by [`runtime::net::resolve`].

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use auth::Caller;
use runtime::{blocking, net};
use serde::Deserialize;
use site::Location;
use types::problem::Remedy;
use types::{ErrorKind, Network, SiteCredentials, SiteIdentity, SiteSettings};
use url::{Host, Url};
use wire::{ErrorCode, Failure};

/// What remote admins may name. By default, nothing of the node's own.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Confinement {
    /// The directories in which they may put `file://` sites, or restore from them.
    pub directories: Vec<PathBuf>,
    /// The loopback, link-local and metadata addresses that endpoints, proxies and notifications may lead to.
    pub networks: Vec<Network>,
    /// Whether they may choose the endpoint, proxy or CA for credentials that they have not supplied.
    pub lend_credentials: bool,
    /// The networks in which they may create floating addresses. Without the list, they may take any unused address in the
    /// nodes' subnets.
    pub addresses: Option<Vec<Network>>,
}

impl Confinement {
    /// Returns the confinement of a request's caller, unless it is local.
    pub(crate) fn of_caller<T>(&self, request: &tonic::Request<T>) -> Option<&Self> {
        (!matches!(request.extensions().get(), Some(Caller::Local { .. }))).then_some(self)
    }

    pub(crate) fn allows(&self, address: IpAddr) -> bool {
        !net::is_host_local(address) || self.networks.iter().any(|network| network.contains(address.to_canonical()))
    }

    /// Checks a new floating address. The nodes' probes protect only the machines that are running.
    pub(crate) fn check_floating(&self, address: IpAddr) -> Result<(), Failure> {
        if self.addresses.as_ref().is_none_or(|networks| networks.iter().any(|network| network.contains(address))) {
            return Ok(());
        }
        Err(confined(&format!("make the nodes take the address {address}: list it in confinement.addresses")))
    }

    /// Checks a site that the caller describes in full.
    pub(crate) async fn check_site(
        &self,
        url: &str,
        settings: &SiteSettings,
        credentials: &SiteCredentials,
    ) -> Result<(), Failure> {
        if let Ok(Location::File(path)) = url.parse() {
            let this = self.clone();
            return blocking(move || this.check_directory(&path)).await;
        }
        self.check_change(&SiteSettings::default(), settings, credentials)
    }

    /// Checks a change of the way in which a site is reached. `credentials` are those that the caller supplies.
    pub(crate) fn check_change(
        &self,
        old: &SiteSettings,
        new: &SiteSettings,
        credentials: &SiteCredentials,
    ) -> Result<(), Failure> {
        for (old, new) in [(&old.endpoint, &new.endpoint), (&old.proxy, &new.proxy)] {
            new.iter().filter(|_| old != new).try_for_each(|url| self.check_url(url))?;
        }
        let route = |settings: &SiteSettings| {
            (settings.endpoint.clone(), settings.proxy.clone(), settings.ca_certificates.clone())
        };
        let would_lend = match credentials.identity {
            // The stored credentials or, for a new site, the node's.
            None => route(new) != route(old),
            Some(SiteIdentity::Ambient) => route(new) != route(&SiteSettings::default()),
            Some(_) => false,
        };
        if would_lend && !self.lend_credentials {
            let what = "send the nodes' credentials to another endpoint or proxy: supply credentials";
            return Err(confined(&format!("{what}, set confinement.lend_credentials")));
        }
        Ok(())
    }

    /// Checks the host of a URL. A malformed one is left to its user, which rejects it.
    pub(crate) fn check_url(&self, url: &str) -> Result<(), Failure> {
        let Ok(url) = Url::parse(url) else { return Ok(()) };
        // Only for HTTP does `Url` normalize forms such as `0x7f.1`.
        let address = match Host::parse(url.host_str().unwrap_or_default()) {
            Ok(Host::Ipv4(address)) => address.into(),
            Ok(Host::Ipv6(address)) => address.into(),
            Ok(Host::Domain(name)) if net::is_localhost(&name) => IpAddr::from([127, 0, 0, 1]),
            Ok(Host::Domain(_)) | Err(_) => return Ok(()),
        };
        if self.allows(address) {
            return Ok(());
        }
        Err(confined(&format!("make the nodes connect to {address}: list it in confinement.networks")))
    }

    /// Follows symbolic links, and blocks. The error does not tell whether the path exists.
    fn check_directory(&self, path: &Path) -> Result<(), Failure> {
        let existing = path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok()).unwrap_or_default();
        let mut allowed = self.directories.iter().filter_map(|allowed| allowed.canonicalize().ok());
        if allowed.any(|allowed| existing.starts_with(allowed)) {
            return Ok(());
        }
        Err(confined(&format!("use {} on the nodes: list it in confinement.directories", path.display())))
    }
}

fn confined(what: &str) -> Failure {
    let advice = "in the nodes' configuration";
    Failure::new(ErrorKind::Denied, ErrorCode::Confined, format!("a remote admin may not {what} {advice}"))
        .remedy(Remedy::use_node_socket())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_local_address_is_confined() {
        let confinement = Confinement { networks: vec!["127.0.0.9".parse().unwrap()], ..Default::default() };
        for host in ["127.0.0.1", "0x7f.1", "2130706433", "0", "[::ffff:127.0.0.1]", "a.LOCALHOST.", "169.254.169.254"]
        {
            for scheme in ["http", "smtp"] {
                assert!(confinement.check_url(&format!("{scheme}://user@{host}:25/x")).is_err(), "{scheme} {host}");
            }
        }
        for host in ["127.0.0.9", "10.0.0.1", "example.org"] {
            confinement.check_url(&format!("https://{host}")).unwrap();
        }
    }

    #[test]
    fn credentials_go_only_where_their_supplier_has_sent_them() {
        let at = |endpoint: &str| SiteSettings { endpoint: Some(endpoint.to_owned()), ..Default::default() };
        let allows = |new: &SiteSettings, identity| {
            let credentials = SiteCredentials { identity, proxy_login: None };
            Confinement::default().check_change(&at("https://old"), new, &credentials).is_ok()
        };
        assert!(allows(&at("https://old"), None));
        assert!(!allows(&at("https://new"), None));
        assert!(allows(&at("https://new"), Some(SiteIdentity::AzureKey("key".into()))));
        assert!(!allows(&at("https://old"), Some(SiteIdentity::Ambient)));
        assert!(allows(&SiteSettings::default(), Some(SiteIdentity::Ambient)));
    }
}
