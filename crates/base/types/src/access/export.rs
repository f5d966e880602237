//! Exports: the directory trees that clients may access.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Credentials, Lin, Network, Principal, Record};

/// Only root can bind a port below this one: `IPPORT_RESERVED`.
pub const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// A directory tree that is shared with users in the client role, and optionally with NFS clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// The name, which is also the name of its record.
    pub name: String,
    /// A random ID, so that a later export of the same name or path has a different one.
    pub id: u64,
    /// The root directory. The export follows it when it is renamed.
    pub root: Lin,
    /// The path that the root had when it was exported, by which NFS clients mount it.
    pub path: String,
    /// The networks that clients may connect from. If there are none, clients with a certificate may connect from anywhere.
    pub clients: Vec<Network>,
    /// Whether changes are rejected.
    pub read_only: bool,
    /// Whether root is mapped to [`Credentials::NOBODY`].
    pub root_squash: bool,
    /// Whether NFS clients are admitted, which do not authenticate.
    #[serde(default)]
    pub nfs: bool,
    /// Whether NFS clients may use unprivileged source ports, like `insecure` in `exports(5)`.
    #[serde(default)]
    pub insecure: bool,
    /// The floating address at which it is an SMB share, or [`Self::OWN_ADDRESS`], if it is one.
    #[serde(default)]
    pub smb_address: Option<IpAddr>,
    /// Whether SMB clients must encrypt.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub smb_encrypt: bool,
    /// Whether SMB clients get no leases, oplocks or durable handles.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub smb_no_caching: bool,
    /// Whether the file audit records reads.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub audit_reads: bool,
    /// The networks that are refused even if `clients` has them; at most 256.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub blocked: Vec<Network>,
    /// Whether a writer that is suspected of being ransomware is blocked automatically.
    #[serde(rename = "blocks_suspects", default, skip_serializing_if = "crate::encoding::is_default")]
    pub block_suspects: bool,
    /// Whether its clients can neither list nor read snapshots.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub no_snapshots: bool,
    /// Whether each SMB user gets a private directory below the root, and sees only that.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub homes: bool,
    /// How long the files that SMB users delete stay in their recycle bins, if they have any.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub recycle_bin: Option<Duration>,
    /// The size limit, in bytes, of each home that has no quota of its own.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub home_quota: Option<u64>,
}

/// An export without a name or a directory, which has the settings that `holdfast export create` uses without options.
impl Default for Export {
    fn default() -> Self {
        Self {
            name: String::new(),
            id: 0,
            root: Lin(0),
            path: String::new(),
            clients: Vec::new(),
            read_only: false,
            root_squash: true,
            nfs: false,
            insecure: false,
            smb_address: None,
            smb_encrypt: false,
            smb_no_caching: false,
            audit_reads: false,
            blocked: Vec::new(),
            block_suspects: false,
            no_snapshots: false,
            homes: false,
            recycle_bin: None,
            home_quota: None,
        }
    }
}

/// Why an export does not admit an NFS client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum NfsRefusal {
    /// The export is only for clients with a certificate.
    #[error("the export is not served over NFS")]
    Disabled,
    /// The address is in none of the client networks.
    #[error("the address is not among the export's clients")]
    Address,
    /// Any user of the client machine could have sent the call.
    #[error("the source port is not privileged: mount with `resvport`, or allow that for the export")]
    Port,
    /// The address is in one of the blocked networks.
    #[error("the address is blocked")]
    Blocked,
}

impl Record for Export {
    const KIND: &'static str = "export";
}

impl Export {
    /// The name of the directory that holds the users' recycle bins. It is in the root of a share, or in each home.
    pub const RECYCLE_BINS: &str = "Recycle Bin";
    /// The extended attribute of the directories that a node has created for recycle bins. Only root can set it. No quota
    /// prevents their creation, so that a user who is over quota can still delete.
    pub const RECYCLE_MARK: &[u8] = b"trusted.holdfast.recycle";
    /// The wildcard address. As `smb_address`, it stands for all the addresses that one node has of its own.
    pub const OWN_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

    /// Returns whether an address is in one of the client networks.
    pub fn admits(&self, address: IpAddr) -> bool {
        self.clients.iter().any(|network| network.contains(address))
    }

    /// Returns whether an address is in one of the blocked networks.
    pub fn blocks(&self, address: IpAddr) -> bool {
        self.blocked.iter().any(|network| network.contains(address))
    }

    /// Checks whether an NFS call from `client` is admitted.
    pub fn check_nfs(&self, client: SocketAddr) -> Result<(), NfsRefusal> {
        if !self.nfs {
            Err(NfsRefusal::Disabled)
        } else if !self.admits(client.ip()) {
            Err(NfsRefusal::Address)
        } else if self.blocks(client.ip()) {
            Err(NfsRefusal::Blocked)
        } else if !self.insecure && client.port() >= FIRST_UNPRIVILEGED_PORT {
            Err(NfsRefusal::Port)
        } else {
            Ok(())
        }
    }

    /// Returns the subject for a request that asserts `credentials`.
    pub fn subject(&self, credentials: Credentials) -> Subject {
        let credentials = if self.root_squash { credentials.squashed() } else { credentials };
        Subject {
            root: self.root,
            read_only: self.read_only,
            credentials,
            principal: None,
            skips_ancestors: false,
            hides_snapshots: self.no_snapshots,
            unconfirmed_groups: Vec::new(),
        }
    }
}

/// A caller that has been admitted to an export, whose every access is subject to a permission check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The export's root directory. Inodes that are not beneath it appear not to exist.
    pub root: Lin,
    /// Whether changes are rejected.
    pub read_only: bool,
    /// The credentials, after squashing.
    pub credentials: Credentials,
    /// The authenticated caller, if any. Unlinked inodes remain accessible while one of its sessions has them open.
    pub principal: Option<Principal>,
    /// Whether the attributes of an inode can be read without search permission on the directories above it. An NFS client
    /// revalidates its handles with any user's credentials.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub skips_ancestors: bool,
    /// Whether snapshots appear not to exist.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub hides_snapshots: bool,
    /// The groups of the cluster that the caller's host asserts, but that its account is not in. Access lists ignore them.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub unconfirmed_groups: Vec<u32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_network_overrides_the_client_networks() {
        let stored = r#"{"name":"a","id":1,"root":2,"path":"/a","clients":["192.0.2.0/24"],"read_only":false,
            "root_squash":true,"nfs":true}"#;
        let open: Export = serde_json::from_str(stored).unwrap();
        let export = Export { blocked: vec!["192.0.2.7".parse().unwrap()], ..open };
        assert_eq!(export.check_nfs("192.0.2.7:700".parse().unwrap()), Err(NfsRefusal::Blocked));
        assert_eq!(export.check_nfs("192.0.2.8:700".parse().unwrap()), Ok(()));
    }
}
