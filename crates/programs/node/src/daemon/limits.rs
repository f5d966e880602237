//! The limits of all listeners (docs/protocols/base.md#fair-shares).

use std::time::Duration;

use auth::{AcceptorLimits, UserLimits};
use runtime::Metrics;
use runtime::limits::{ConnectionLimits, Connections, LimitMetrics};

use crate::config::LimitsConfig;

/// Enough for a rack to join at once. Each can hold about 256 KiB.
const UNAUTHENTICATED: ConnectionLimits = ConnectionLimits { total: 128, per_peer: 64 };
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const UNAUTHENTICATED_LIFETIME: Duration = Duration::from_secs(60);
const NFS_CONNECTIONS_MAX: usize = 1024;
/// A browser opens up to six.
const CONSOLE_CONNECTIONS_MAX: usize = 256;
const METRICS: ConnectionLimits = ConnectionLimits { total: 64, per_peer: 16 };

/// What users and addresses hold on this node.
pub struct Limits {
    pub metrics: LimitMetrics,
    pub acceptor: AcceptorLimits,
    pub users: UserLimits,
    pub nfs: Connections,
    pub console: Connections,
    pub share: Connections,
    pub scrapers: Connections,
}

impl Limits {
    pub fn new(config: &LimitsConfig, metrics: &Metrics) -> Self {
        let metrics = LimitMetrics::new(metrics);
        let connections = |name, total, per_peer: u32| {
            Connections::new(name, ConnectionLimits { total, per_peer: per_peer as usize }, &metrics)
        };
        let handshakes = config.handshakes_per_address;
        let open_files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
        Self {
            acceptor: AcceptorLimits {
                handshakes: connections("handshakes", 2 * handshakes as usize, handshakes),
                handshake_timeout: HANDSHAKE_TIMEOUT,
                unauthenticated: Connections::new("join_connections", UNAUTHENTICATED, &metrics),
                unauthenticated_timeout: UNAUTHENTICATED_LIFETIME,
            },
            users: UserLimits::new(config.user_shares(open_files), &metrics),
            nfs: connections("nfs_connections", NFS_CONNECTIONS_MAX, config.nfs_connections_per_address),
            console: connections("console_connections", CONSOLE_CONNECTIONS_MAX, config.http_connections_per_address),
            share: connections("share_connections", link::CONNECTIONS_MAX, config.http_connections_per_address),
            scrapers: Connections::new("metrics_connections", METRICS, &metrics),
            metrics,
        }
    }
}
