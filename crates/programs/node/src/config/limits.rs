//! The limits on what one user or address may hold (docs/limits.md).

use auth::UserShares;
use runtime::limits::Shares;
use serde::Deserialize;

use super::mebibytes;

/// Limits on users and addresses. Each node applies its own.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// Users' connections to the TLS port.
    pub connections: SharesConfig,
    /// Memory for their requests and responses, in MiB.
    pub request_mib: SharesConfig,
    /// The sessions that they open through this node.
    pub sessions: SharesConfig,
    /// Unfinished TLS handshakes from one address. All addresses together may have twice as many.
    pub handshakes_per_address: u32,
    /// NFS connections from one address.
    pub nfs_connections_per_address: u32,
    /// Connections from one address to the console, and to the listener for share links.
    pub http_connections_per_address: u32,
    /// Audited actions by one user who is no admin.
    pub actions_per_hour: u32,
}

/// How much of a resource may be held.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharesConfig {
    /// By one user.
    pub per_user: u32,
    /// From one address.
    pub per_address: u32,
    /// By all users who are no admins.
    pub total: u32,
}

impl Default for LimitsConfig {
    /// A busy mount has one session, up to 81 connections to a node, and up to 120 MiB in flight.
    fn default() -> Self {
        Self {
            connections: SharesConfig { per_user: 1024, per_address: 2048, total: 8192 },
            request_mib: SharesConfig { per_user: 256, per_address: 512, total: 1024 },
            sessions: SharesConfig { per_user: 1024, per_address: 4096, total: 16_384 },
            handshakes_per_address: 512,
            nfs_connections_per_address: 256,
            http_connections_per_address: 64,
            actions_per_hour: 3600,
        }
    }
}

impl LimitsConfig {
    /// Returns the users' shares. Their connections, and those of the admins, each get at most a quarter of `open_files`, because
    /// the node exits if it runs out.
    pub(crate) fn user_shares(&self, open_files: u64) -> UserShares {
        UserShares {
            connections: self.connections.scaled(|count| u64::from(count).min(open_files / 4)),
            memory: self.request_mib.scaled(mebibytes),
            sessions: self.sessions.scaled(u64::from),
        }
    }
}

impl SharesConfig {
    fn scaled(self, scale: impl Fn(u32) -> u64) -> Shares {
        Shares { per_user: scale(self.per_user), per_address: scale(self.per_address), total: scale(self.total) }
    }
}
