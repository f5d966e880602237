//! The secrets that nodes share outside Raft (docs/protocols/storage-cluster.md#secrets), and the interfaces between
//! their transport and their users.

use std::str::FromStr;

use futures::future::BoxFuture;
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::{ClusterId, ErrorKind, LocalUser, Record, RepositoryId, SmbDomain, User};
use wire::{ErrorCode, Failure};

/// The name of a secret shared between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum SharedSecret {
    /// The CA's private key, held only by voters.
    #[display("authority")]
    Authority,
    /// The private key that a rotation of the CA is about to switch to, held only by voters.
    #[display("next-authority")]
    NextAuthority,
    /// The keys of a repository, in the encoding of the `repo` crate.
    #[display("repository/{_0}")]
    Repository(RepositoryId),
    /// One version of a site's credentials.
    #[display("credentials/{_0}")]
    Credentials(u64),
    /// The private key and site credentials that a restore job may use until it ends.
    #[display("grant/{_0}")]
    Grant(u64),
    /// The private key of a repository that an instant recovery reads from.
    #[display("read-key/{_0}")]
    ReadKey(RepositoryId),
    /// One version of the private half of a site's tiering key.
    #[display("tiering-key/{_0}")]
    TieringKey(u64),
    /// The URL and login of a notification, in the encoding of the `notify` crate.
    #[display("notification/{_0}")]
    Notification(u64),
    /// One version of the password hash of a [`LocalUser`], or of the computer account of the [`SmbDomain`], as text.
    #[display("smb/{_0}")]
    Smb(u64),
    /// One version of the password hash and the key for one-time codes of a [`types::Login`], as text.
    #[display("login/{_0}")]
    Login(u64),
    /// A certificate and key with which a node answers to the name of a cluster, in PEM. Nodes keep those of each
    /// [`FormerCluster`]. Voters issue one for their own cluster on request, for backups.
    #[display("server/{_0}")]
    Server(ClusterId),
}

/// A cluster that this one was recovered from, and whose users it accepts
/// (docs/protocols/storage-cluster.md#former-clusters). The record has the cluster's ID as its name, and makes every
/// node keep a [`SharedSecret::Server`].
#[derive(Serialize, Deserialize)]
pub struct FormerCluster;

impl Record for FormerCluster {
    const KIND: &'static str = "former cluster";
}

/// Makes every node keep a [`SharedSecret::Notification`]. The record has the name of the notification.
#[derive(Serialize, Deserialize)]
pub struct NotificationSecret {
    /// The secret's random ID.
    pub id: u64,
}

impl Record for NotificationSecret {
    const KIND: &'static str = "notification secret";
}

impl FromStr for SharedSecret {
    type Err = Failure;

    fn from_str(name: &str) -> Result<Self, Failure> {
        let unknown =
            || Failure::new(ErrorKind::NotFound, ErrorCode::NoSecret, format!("unknown shared secret {name:?}"));
        match name.split_once('/') {
            Some(("credentials", id)) => id.parse().map(Self::Credentials).map_err(|_| unknown()),
            Some(("notification", id)) => id.parse().map(Self::Notification).map_err(|_| unknown()),
            Some(("smb", id)) => id.parse().map(Self::Smb).map_err(|_| unknown()),
            Some(("login", id)) => id.parse().map(Self::Login).map_err(|_| unknown()),
            Some(("tiering-key", id)) => id.parse().map(Self::TieringKey).map_err(|_| unknown()),
            Some(("server", cluster)) => cluster.parse().map(Self::Server).map_err(|_| unknown()),
            Some(("grant", job)) => job.parse().map(Self::Grant).map_err(|_| unknown()),
            Some(("read-key", repository)) => repository.parse().map(Self::ReadKey).map_err(|_| unknown()),
            Some(("repository", repository)) => repository.parse().map(Self::Repository).map_err(|_| unknown()),
            None if name == "authority" => Ok(Self::Authority),
            None if name == "next-authority" => Ok(Self::NextAuthority),
            _ => Err(unknown()),
        }
    }
}

impl SharedSecret {
    /// Returns the secrets that records of the configuration refer to. Every node keeps them, and backups save them.
    pub fn configured(view: &View) -> Result<Vec<Self>, StoreError> {
        let notifications = view.records::<NotificationSecret>()?.into_iter().map(|record| record.value.id);
        let clusters = view.records::<FormerCluster>()?.into_iter().filter_map(|record| record.name.parse().ok());
        let users = view.records::<LocalUser>()?.into_iter().filter_map(|record| record.value.secret);
        let domains = view.records::<SmbDomain>()?.into_iter().map(|record| record.value.secret);
        let smb = users.chain(domains).map(Self::Smb);
        let logins = view.records::<User>()?.into_iter().filter_map(|user| Some(Self::Login(user.value.login?.secret)));
        Ok(notifications.map(Self::Notification).chain(clusters.map(Self::Server)).chain(smb).chain(logins).collect())
    }

    /// Returns the error for a value that is not this secret.
    pub fn mismatch(self) -> Failure {
        Failure::new(ErrorKind::Denied, ErrorCode::WrongSecret, format!("{self} does not match the cluster's secret"))
    }
}

/// Sends secrets to the nodes.
pub trait Distributor: Send + Sync + 'static {
    /// Stores a secret on this node and all reachable ones; the others fetch it when they return.
    fn distribute(&self, name: SharedSecret, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), Failure>>;
}

/// This node's store of all secrets but the keys of the CA.
pub trait SiteSecrets: Send + Sync + 'static {
    /// Returns the secrets that this node should have but lacks. Blocks.
    fn missing(&self, view: &View) -> Result<Vec<SharedSecret>, Failure>;

    /// Returns a secret, if this node has it. Blocks.
    fn export(&self, name: SharedSecret) -> Result<Option<Vec<u8>>, Failure>;

    /// Verifies and stores a secret. Blocks.
    fn install(&self, view: &View, name: SharedSecret, bytes: &[u8]) -> Result<(), Failure>;

    /// Deletes the secrets that are no longer in use.
    fn sweep(&self) -> BoxFuture<'_, Result<(), Failure>>;
}
