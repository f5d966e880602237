//! What a message says about the cluster that sends it.

use jiff::tz::TimeZone;
use namespace::{StoreError, View};
use types::ClusterId;
use url::{Host, Url};

/// The name of a cluster lists at most this many of its nodes.
const NAMES_MAX: usize = 3;

/// The sender of a message.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub cluster: ClusterId,
    /// A cluster has no name of its own, but its administrator knows those of its nodes.
    pub name: String,
    /// The time zone in which the message gives times.
    pub zone: TimeZone,
    /// The URL of the sending node's console.
    pub console_url: Option<String>,
}

impl Origin {
    /// Describes the cluster. Performs blocking I/O.
    ///
    /// Servers are often left in UTC, so the time zone of a schedule says more about where its administrator is.
    pub fn read(view: &View, cluster: ClusterId, console_url: Option<String>) -> Result<Self, StoreError> {
        let names = view.nodes()?.into_iter().map(|node| node.name).collect();
        let mut zones = view.schedules()?.into_iter().filter_map(|schedule| schedule.spec.timezone);
        let zone = zones.find_map(|zone| TimeZone::get(&zone).ok()).unwrap_or_else(TimeZone::system);
        Ok(Self { cluster, name: name(names), zone, console_url })
    }

    /// Describes a cluster whose state cannot be read. That must not keep a message from being sent.
    pub fn unknown(cluster: ClusterId, console_url: Option<String>) -> Self {
        Self { cluster, name: cluster.to_string(), zone: TimeZone::UTC, console_url }
    }

    /// Returns the last lines of a message.
    pub fn footer(&self) -> String {
        let link = self.console_url.iter().map(|url| {
            let reach = if is_loopback(url) { " (only on the server itself, or through an SSH tunnel)" } else { "" };
            format!("Console: {url}/{reach}\n")
        });
        std::iter::once(format!("Holdfast on {}\n", self.name)).chain(link).collect()
    }
}

fn name(mut nodes: Vec<String>) -> String {
    nodes.sort_unstable();
    match nodes.first() {
        Some(first) if nodes.len() > NAMES_MAX => format!("{first} and {} other nodes", nodes.len() - 1),
        _ => nodes.join(", "),
    }
}

fn is_loopback(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        _ => false,
    })
}
