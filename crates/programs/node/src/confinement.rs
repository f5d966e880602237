//! What a remote admin may make the nodes access (docs/protocols/programs.md#confinement).
//!
//! The node that receives a request checks the directories and addresses that it names. An admin on the node's socket could access
//! them without the node, and is not confined. Host names are checked whenever they are resolved, by [`runtime::net::resolve`].

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use auth::Caller;
use runtime::{Files, blocking, net};
use serde::Deserialize;
use site::Location;
use types::problem::Remedy;
use types::{ErrorKind, Network, SiteCredentials, SiteIdentity, SiteSettings};
use url::{Host, Url};
use wire::{ErrorCode, Failure};

const RESOLVER_CONFIGURATION: &str = "/etc/resolv.conf";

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
    /// The Active Directory domains that they may join, besides the host's DNS search domains.
    pub realms: Vec<String>,
    /// Whether this node serves no share links unless it has a `[share]` table, whatever an admin has turned on.
    pub forbid_links: bool,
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

    /// Returns the domains that a remote admin may join, in lower case.
    pub(crate) async fn realms(&self, files: &Files) -> Vec<String> {
        let files = files.clone();
        let resolver = blocking(move || files.read(Path::new(RESOLVER_CONFIGURATION))).await.unwrap_or_default();
        let resolver = String::from_utf8_lossy(&resolver);
        let all = self.realms.iter().map(String::as_str).chain(search_domains(&resolver));
        BTreeSet::from_iter(all.map(normal_realm).filter(|realm| !realm.is_empty())).into_iter().collect()
    }

    /// Checks a request to join a domain. Samba runs as root and trusts its controller, so only the host may say which that is.
    pub(crate) async fn check_domain(&self, files: &Files, realm: &str, controller: &str) -> Result<(), Failure> {
        if !controller.is_empty() {
            let message = "a remote admin may not name a domain controller: leave it to DNS to locate one";
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::Confined, message).remedy(Remedy::use_node_socket()));
        }
        if self.realms(files).await.contains(&normal_realm(realm)) {
            return Ok(());
        }
        Err(confined(&format!(
            "join {realm:?}, which is not a DNS search domain of the node: list it in confinement.realms"
        )))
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

/// Returns the search list of `resolv.conf(5)`, in which the last `search` or `domain` line counts.
fn search_domains(configuration: &str) -> Vec<&str> {
    let lines = configuration.lines().map(|line| line.split(['#', ';']).next().unwrap_or_default().split_whitespace());
    let mut lists = lines.filter_map(|mut words| matches!(words.next(), Some("search" | "domain")).then_some(words));
    lists.next_back().map(Iterator::collect).unwrap_or_default()
}

fn normal_realm(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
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
    fn last_search_line_of_the_resolver_counts() {
        let configuration =
            "domain old.example\nnameserver 192.0.2.1\nsearch ad.example. lab.example # search no.example\n";
        assert_eq!(search_domains(configuration), ["ad.example.", "lab.example"]);
        assert!(search_domains("# search no.example\nresearch no.example").is_empty());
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
