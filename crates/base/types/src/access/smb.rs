//! The domain whose accounts SMB clients log in with. Its secrets are in the nodes' keystores.

use serde::{Deserialize, Serialize};

use crate::Record;

/// The cluster's membership of an Active Directory domain. There is at most one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmbDomain {
    /// The domain's DNS name, in upper case.
    pub realm: String,
    /// Its NetBIOS name.
    pub workgroup: String,
    /// Its security identifier.
    pub sid: String,
    /// The name of the cluster's computer account.
    pub computer: String,
    /// The domain controller to use, instead of those that DNS names.
    pub server: Option<String>,
    /// The random ID of the computer account's secrets.
    pub secret: u64,
}

impl Record for SmbDomain {
    const KIND: &'static str = "SMB domain";
}
