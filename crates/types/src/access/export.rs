//! Exports: the directory trees that clients may access.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{Credentials, Lin, Network, Principal, Record};

/// A directory tree that is shared with NFS clients and with users in the client role.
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
    /// The networks that clients may connect from. If there are none, only clients with a certificate are admitted.
    pub clients: Vec<Network>,
    /// Whether changes are rejected.
    pub read_only: bool,
    /// Whether root is mapped to [`Credentials::NOBODY`].
    pub root_squash: bool,
}

impl Record for Export {
    const KIND: &'static str = "export";
}

impl Export {
    /// Returns whether an address is in one of the client networks.
    pub fn admits(&self, address: IpAddr) -> bool {
        self.clients.iter().any(|network| network.contains(address))
    }

    /// Returns the subject for a request that asserts `credentials`.
    pub fn subject(&self, credentials: Credentials) -> Subject {
        let credentials = if self.root_squash { credentials.squashed() } else { credentials };
        Subject { root: self.root, read_only: self.read_only, credentials, principal: None }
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
}
